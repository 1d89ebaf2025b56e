"""Checks convergence after healing: every member serves and has the same data, and unrenewed leases expire.

Finally everything that clients wrote is read back, so that lost writes show in the histories.
"""

import asyncio

import grpc
import grpc.aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import HashKVRequest, HashKVResponse, PutRequest, RangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, MaintenanceStub
from lab.checkers.history import Json
from lab.sim.scenario_config import InvariantViolation, liveness_deadline, poll_until
from runtime import Runtime
from services.kv.simulation import etcd, leasing, locking, registers
from services.kv.simulation.cluster import CALL_TIMEOUT_S, connect
from services.kv.simulation.lists import ListAppendClient
from services.kv.simulation.member_channels import MemberChannels
from services.kv.simulation.recording import RecordedClient
from services.kv.simulation.watching import WatchClient
from services.kv.simulation.workload import KvWorkload

LAST_WATCH_S = 20.0
COMPARE_S = 1.0
"""Seconds between comparisons of the members' store hashes, and between checks of their leases."""


async def check_convergence(workload: KvWorkload) -> None:
    """Waits for the cluster to recover, and reads back all data. Raises InvariantViolation."""
    world = workload.cluster.world
    started_s = world.virtual_s
    asker = world.host("asker")
    async with liveness_deadline(world, workload.cluster.patience_s, "the cluster has not recovered"):
        await asker.boot(lambda runtime: _ConvergenceChecker(runtime, workload).run())
    asker.record_event(f"converged in {world.virtual_s - started_s:.3f} s")


class _ConvergenceChecker:
    """The dedicated client that performs the final checks."""

    def __init__(self, runtime: Runtime, workload: KvWorkload) -> None:
        self._runtime = runtime
        self._workload = workload
        self._read_attempts = 0
        self._revision = 0
        """The revision of the last read of all registers."""

    async def run(self) -> None:
        """Runs the checks in sequence, while continuously comparing hashes, because divergence is permanent."""
        async with asyncio.TaskGroup() as group:
            comparing = group.create_task(self._compare_hashes_loop(), name="compare")
            await self._run_checks()
            comparing.cancel()

    async def _run_checks(self) -> None:
        cluster = self._workload.cluster
        for member in cluster.names:
            await poll_until(lambda member=member: self._try_put(member))  # type: ignore[misc]
        await self._workload.wait_until_stopped()
        access = MemberChannels(self._runtime, cluster.names, cluster.world.random_stream("asker"))
        await poll_until(lambda: self._leases_have_expired(access), every_s=COMPARE_S)
        await poll_until(lambda: self._read_registers(access))
        await poll_until(lambda: self._read_all_lists(access))
        await self._watch_all_registers(access)
        await access.close()
        await poll_until(self._hashes_match)

    async def _compare_hashes_loop(self) -> None:
        while True:
            await self._collect_hashes(0)
            await asyncio.sleep(COMPARE_S)

    async def _try_put(self, member: str) -> bool:
        channel = connect(self._runtime, member)
        try:
            await KVStub(channel).Put(PutRequest(key=b"final", value=member.encode()), timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return False
        finally:
            await channel.close()
        return True

    async def _leases_have_expired(self, access: MemberChannels) -> bool:
        for prefix in (leasing.PREFIX, locking.PREFIX):
            try:
                response = await access.kv.Range(etcd.prefix_range_request(prefix), timeout=CALL_TIMEOUT_S)
            except grpc.aio.AioRpcError:
                return False
            if any(pair.lease for pair in response.kvs):
                return False
        return True

    async def _read_registers(self, access: MemberChannels) -> bool:
        """Reads all registers in one request, and records each as a separate read."""
        workload = self._workload
        self._read_attempts += 1
        keys = [key for group in workload.groups.all for key in group.keys]
        invoked = [workload.registers.invoke(f"asker-{self._read_attempts}/{key}", "get", key) for key in keys]
        try:
            response = await access.kv.Range(etcd.prefix_range_request(registers.PREFIX), timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return False
        pairs_by_key = {pair.key.decode(): pair for pair in response.kvs}
        self._revision = response.header.revision
        for key, invocation in zip(keys, invoked, strict=True):
            result = etcd.to_get_result(pairs_by_key.get(key), self._revision, versions=workload.mix.tells_versions)
            workload.registers.ok(invocation, result)
        return True

    async def _read_all_lists(self, access: MemberChannels) -> bool:
        process = RecordedClient("asker", self._workload.transactions, self._workload.refusals)
        reads: list[Json] = [["r", name, None] for name in self._workload.lists.all]
        source = self._workload.cluster.world.random
        client = ListAppendClient(process, access, self._workload.lists, source)
        result = await client.transact(reads)
        return result.outcome == "ok"

    async def _watch_all_registers(self, access: MemberChannels) -> None:
        watcher = WatchClient("asker/watch", self._workload.registers, access, registers.PREFIX, 1)
        while watcher.next <= self._revision:
            await watcher.watch(LAST_WATCH_S, asks_progress=False, until=self._revision)

    async def _hashes_match(self) -> bool:
        channel = connect(self._runtime, self._workload.cluster.names[0])
        try:
            response = await KVStub(channel).Range(RangeRequest(key=b"final"), timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return False
        finally:
            await channel.close()
        hashes = await self._collect_hashes(response.header.revision)
        return len(hashes) == len(self._workload.cluster.names) and len(set(hashes.values())) == 1

    async def _collect_hashes(self, revision: int) -> dict[str, tuple[int, int]]:
        """Returns each member's compacted revision and its hash up to `revision`.

        0 means the newest revision that all responding members have. Unresponsive and lagging members are omitted.
        Raises InvariantViolation if two members with the same compacted revision have different hashes.
        """
        names = self._workload.cluster.names
        if revision == 0:
            newest = [await self._member_hash(name, 0) for name in names]
            revision = min((response.hash_revision for response in newest if response is not None), default=0)
        if revision == 0:
            return {}
        hashes: dict[str, tuple[int, int]] = {}
        for name in names:
            response = await self._member_hash(name, revision)
            if response is not None:
                hashes[name] = (response.compact_revision, response.hash)
        first_checksums: dict[int, int] = {}
        for compacted, checksum in hashes.values():
            expected = first_checksums.setdefault(compacted, checksum)
            if checksum != expected:
                listed = _format_hashes(hashes, compacted)
                message = f"members have different hashes at revision {revision}: {listed}"
                raise InvariantViolation("convergence", message)
        return hashes

    async def _member_hash(self, member: str, revision: int) -> HashKVResponse | None:
        channel = connect(self._runtime, member)
        try:
            return await MaintenanceStub(channel).HashKV(HashKVRequest(revision=revision), timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return None
        finally:
            await channel.close()


def _format_hashes(hashes: dict[str, tuple[int, int]], compact_revision: int) -> str:
    """Lists the hashes of the members that are compacted at `compact_revision`."""
    return ", ".join(
        f"{name} {checksum:08x}" for name, (compacted, checksum) in hashes.items() if compacted == compact_revision
    )
