"""A simulated cluster: three kv members, three registry processes, and clients that register, send and stop heartbeats,
and query.

Only time, randomness, disk and network are simulated. The processes are those of `services.kv.main` and
`services.registry.main`.
"""

import asyncio
from collections.abc import Awaitable
from collections.abc import Set as AbstractSet
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypeVar

import grpc
import grpc.aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest, PutRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryStub
from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import GuaranteeViolation
from runtime import Runtime
from runtime.sim import World
from services.registry.simulation.ledger import ExpectedInstance, InstanceLedger

if TYPE_CHECKING:
    from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryAsyncStub

T = TypeVar("T")
MEMBERS = ("kv-1", "kv-2", "kv-3")
PROCESSES = ("registry-1", "registry-2", "registry-3")
CLIENTS = ("client-1", "client-2", "client-3")
SERVICES = ("web", "db")
NODE = "orrery"
"""The catalogue node that all registry processes share, so clients can register and heartbeat at any one."""
TTL_MS = 3000
BEAT_S = 0.7
CALL_S_MAX = 4.0
HEARTBEAT_TIMEOUT_S = 1.0
"""The timeout of a heartbeat call. It is below the TTL, so that a client can retry at another process."""
SETTINGS = {
    "registry.shared_node": NODE,
    "registry.shared_address": "10.0.0.1",
    "dns.listen": (),
    # Mass failures are frequent here, so disable flap damping and self-preservation, which are not under test.
    "checks.flap_half_life_ms": 1000,
    "checks.flap_suppress": 100.0,
    "checks.preserve_share": 1.0,
}
INSTANCES_MAX = 6
_NO_ANSWER = frozenset(
    {
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.CANCELLED,
        grpc.StatusCode.UNKNOWN,
        grpc.StatusCode.INTERNAL,
    }
)


@dataclass(slots=True)
class WatchedEndpoints:
    """The endpoints as reported by one process's watch stream."""

    endpoints: dict[tuple[str, str], pb.Endpoint] = field(default_factory=dict)
    index: int = 0
    streams: int = 0


class RegistryCluster(SimCluster):
    """A simulated registry cluster, with a ledger of the responses that its clients received."""

    def __init__(self, world: World) -> None:
        super().__init__(world, {"kv": len(MEMBERS), "registry": len(PROCESSES)}, CLIENTS, {"registry": SETTINGS})
        self.watcher = world.host("watcher")
        self.user = world.host("user")
        self.emptied = 0
        """The number of times that a simulated client has deleted all keys in kv's user keyspace."""
        self.ledger = InstanceLedger()
        self.watched = {process: WatchedEndpoints() for process in PROCESSES}
        self.is_calm = False
        """Whether simulated clients must stop changing their service instances and only send heartbeats."""
        self.stopping = False

    def boot_clients(self) -> "list[asyncio.Future[None]]":
        """Starts the clients, the watcher and the kv user. They exit when `stopping` is set."""
        return [
            *(host.boot(RegistryClient(self, host.name).run) for host in self.clients),
            self.watcher.boot(self._watch_all),
            self.user.boot(self._delete_user_keys_loop),
        ]

    async def _delete_user_keys_loop(self, runtime: Runtime) -> None:
        """Repeatedly puts a key and deletes all user keys, to check that the registry's keys are unaffected."""
        async with self.channel(runtime, MEMBERS[0]) as channel:
            kv = KVStub(channel)
            while not self.stopping:
                await asyncio.sleep(1)
                if await _response_or_none(kv.Put(PutRequest(key=b"a"), timeout=CALL_S_MAX)) is None:
                    continue
                everything = DeleteRangeRequest(key=b"\0", range_end=b"\0")
                response = await _response_or_none(kv.DeleteRange(everything, timeout=CALL_S_MAX))
                if response is not None:
                    if response.deleted > 1:
                        raise GuaranteeViolation(f"{response.deleted} keys were in the user keyspace; expected one")
                    self.emptied += 1

    async def _watch_all(self, runtime: Runtime) -> None:
        async with asyncio.TaskGroup() as group:
            for process in PROCESSES:
                group.create_task(self._watch(runtime, process))

    async def _watch(self, runtime: Runtime, process: str) -> None:
        """Follows one process's watch stream, and reconnects when it breaks."""
        watched = self.watched[process]
        async with self.channel(runtime, process) as channel:
            while not self.stopping:
                call = RegistryStub(channel).Watch(pb.WatchRequest())
                watched.streams += 1
                try:
                    await self._read_watch_stream(process, watched, call)
                except (grpc.aio.AioRpcError, TimeoutError):
                    await asyncio.sleep(0.3)
                finally:
                    call.cancel()

    async def _read_watch_stream(
        self,
        process: str,
        watched: WatchedEndpoints,
        call: "grpc.aio.UnaryStreamCall[pb.WatchRequest, pb.WatchResponse]",
    ) -> None:
        while not self.stopping:
            async with asyncio.timeout(20):
                response = await call.read()
            if not isinstance(response, pb.WatchResponse):
                return
            if response.is_snapshot:
                watched.endpoints.clear()
            for endpoint in response.changed:
                watched.endpoints[endpoint.instance.node, endpoint.instance.id] = endpoint
            for key in response.removed:
                watched.endpoints.pop((key.node, key.id), None)
            if response.freshness.index:
                self.ledger.record_index(process, "the watch of all", response.freshness.index)
                watched.index = response.freshness.index


class RegistryClient:
    """A client that registers instances, sends their heartbeats, and queries services."""

    def __init__(self, cluster: RegistryCluster, name: str) -> None:
        self._cluster = cluster
        self._ledger = cluster.ledger
        self._name = name
        self._created_count = 0
        self._registered: dict[str, ExpectedInstance] = {}
        self._removed_ids: list[str] = []
        self._stubs: dict[str, RegistryAsyncStub] = {}

    async def run(self, runtime: Runtime) -> None:
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
            for process in PROCESSES:
                channel = await stack.enter_async_context(self._cluster.channel(runtime, process))
                self._stubs[process] = RegistryStub(channel)
            group.create_task(self._heartbeat_loop(runtime))
            group.create_task(self._mutate_loop(runtime))
            group.create_task(self._query_loop(runtime))

    def _random_process(self, runtime: Runtime) -> str:
        return PROCESSES[runtime.random.integer(0, len(PROCESSES))]

    async def _mutate_loop(self, runtime: Runtime) -> None:
        while not self._cluster.is_calm:
            await asyncio.sleep(runtime.random.random() * 0.8)
            draw = runtime.random.integer(0, 10)
            if draw < 5 and len(self._registered) < INSTANCES_MAX:
                await self._register(runtime)
            elif draw < 7 and self._registered:
                await self._deregister(runtime)
            elif draw < 8 and self._registered:
                # The instance crashes without deregistering.
                entries = list(self._registered.values())
                entry = entries[runtime.random.integer(0, len(entries))]
                entry.beats = False

    async def _register(self, runtime: Runtime) -> None:
        """Registers a new or previously removed instance, retrying until the registration is acknowledged."""
        if self._removed_ids and runtime.random.random() < 0.8:
            instance_id = self._removed_ids.pop()
        else:
            self._created_count += 1
            instance_id = f"{self._name}-{self._created_count}"
        service = SERVICES[self._created_count % len(SERVICES)]
        entry = self._ledger.get_or_add_entry((NODE, instance_id), service)
        entry.beats = True
        check = pb.CheckDefinition(id=instance_id, ttl=pb.TtlCheck(ttl_ms=TTL_MS), initial=pb.PASSING)
        instance = pb.Instance(service=entry.service, id=instance_id, address=self._name, port=80, checks=[check])
        while not self._cluster.stopping:
            stub = self._stubs[self._random_process(runtime)]
            response = await _response_or_none(stub.Register(pb.RegisterRequest(instance=instance), timeout=CALL_S_MAX))
            if response is not None:
                assert response.index > 0
                self._ledger.record_registration(entry)
                self._registered[instance_id] = entry
                return
            self._ledger.record_indeterminate(entry, removing=False)
            await asyncio.sleep(0.2)

    async def _deregister(self, runtime: Runtime) -> None:
        instance_id = list(self._registered)[runtime.random.integer(0, len(self._registered))]
        entry = self._registered.pop(instance_id)
        stub = self._stubs[self._random_process(runtime)]
        allowed = _NO_ANSWER
        if entry.in_doubt:
            allowed |= {grpc.StatusCode.NOT_FOUND}
        response = await _response_or_none(
            stub.Deregister(pb.DeregisterRequest(id=instance_id), timeout=CALL_S_MAX), allowed
        )
        if response is None:
            self._ledger.record_indeterminate(entry, removing=True)
        else:
            self._ledger.record_removal(entry)
            self._removed_ids.append(instance_id)
            if runtime.random.random() < 0.7:
                # Re-register immediately at a random process, which may not have seen the removal yet.
                await self._register(runtime)

    async def _heartbeat_loop(self, runtime: Runtime) -> None:
        while not self._cluster.stopping:
            await asyncio.sleep(BEAT_S)
            beating = [instance_id for instance_id, entry in self._registered.items() if entry.beats]
            if not beating:
                continue
            beats = [pb.Beat(check_id=instance_id) for instance_id in beating]
            stub = self._stubs[self._random_process(runtime)]
            response = await _response_or_none(
                stub.Heartbeat(pb.HeartbeatRequest(beats=beats), timeout=HEARTBEAT_TIMEOUT_S)
            )
            if response is not None:
                self._ledger.beats += sum(not result.code for result in response.results)

    async def _query_loop(self, runtime: Runtime) -> None:
        while not self._cluster.stopping:
            await asyncio.sleep(runtime.random.random() * 0.6)
            process = self._random_process(runtime)
            service = SERVICES[runtime.random.integer(0, len(SERVICES))]
            block = None
            if runtime.random.random() < 0.3:
                known = self._ledger.indexes.get((process, service), 0)
                block = pb.Block(index=known, wait_ms_max=1000)
            request = pb.ListInstancesRequest(service=service, block=block)
            response = await _response_or_none(self._stubs[process].ListInstances(request, timeout=CALL_S_MAX))
            if response is not None:
                # Responses can be reordered across clients, so the index must be monotonic only per client and process.
                self._ledger.record_index(f"{process} to {self._name}", service, response.freshness.index)


async def _response_or_none(call: Awaitable[T], allowed: AbstractSet[grpc.StatusCode] = _NO_ANSWER) -> T | None:
    """Returns the response, or None for a status in `allowed` or a full disk. Otherwise raises GuaranteeViolation."""
    try:
        return await call
    except grpc.aio.AioRpcError as error:
        if error.code() in allowed or "database space exceeded" in (error.details() or ""):
            return None
        raise GuaranteeViolation(f"refused: {error.code().name}: {error.details()}") from error
