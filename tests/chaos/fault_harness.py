"""Fault injection harness: runs a workload, injects a fault, waits for convergence, and checks the history.

The workload is that of `orrery chaos`. It uses etcd's API, so the same test can run against etcd.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import grpc

from cluster.pb.etcd.etcdserverpb import rpc_pb2, rpc_pb2_grpc
from lab.checkers.check import check_history
from lab.checkers.history import read_history
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile
from runtime.real import real_runtime
from services.kv.operations.traffic import KvTraffic
from tests.conformance.clusters import NODES, Cluster
from tests.waiting import until

SERVED_WRITES = 100
"""Number of acknowledged writes that shows that the cluster is available."""
RECOVERY_SECONDS_MAX = 30.0
CONVERGENCE_SECONDS_MAX = 60.0


@dataclass(frozen=True)
class MemberStatus:
    """A member's role, revision and log indexes."""

    node: str
    leads: bool
    revision: int
    applied: int
    committed: int


class FaultContext:
    """The context passed to a fault: the cluster and the workload's history."""

    def __init__(self, cluster: Cluster, history: OperationHistoryFile) -> None:
        self.cluster = cluster
        self._history = history

    def record_event(self, what: str) -> None:
        """Records a nemesis event in the history."""
        self._history.record_fault(what)

    async def leader(self) -> str:
        """Waits for a leader and returns its name."""
        leaders: list[str] = []

        async def is_known() -> bool:
            leaders[:] = [position.node for position in await member_statuses(self.cluster) if position.leads]
            return bool(leaders)

        await until(is_known, "somebody leads", RECOVERY_SECONDS_MAX)
        return leaders[0]

    async def wait_for_writes(self) -> None:
        """Waits until `SERVED_WRITES` more writes are acknowledged."""
        acknowledged = self._history.acknowledged_ns
        wanted = len(acknowledged) + SERVED_WRITES
        await until(lambda: len(acknowledged) >= wanted, "writes are acknowledged", RECOVERY_SECONDS_MAX)

    async def run_action(self, what: str, call: Callable[..., object], *arguments: str) -> None:
        """Records an action and runs it in a thread while the workload continues."""
        self.record_event(" ".join([what, *arguments]))
        await asyncio.to_thread(call, *arguments)


Fault = Callable[[FaultContext], Awaitable[None]]


async def member_statuses(cluster: Cluster) -> list[MemberStatus]:
    """Returns the status of every member that responds."""
    found = []
    for node, address in zip(NODES, cluster.client_addresses, strict=True):
        async with grpc.aio.insecure_channel(address) as channel:
            with contextlib.suppress(grpc.aio.AioRpcError):
                status = await rpc_pb2_grpc.MaintenanceStub(channel).Status(rpc_pb2.StatusRequest(), timeout=1)
                leads = status.leader == status.header.member_id
                found.append(
                    MemberStatus(node, leads, status.header.revision, status.raftAppliedIndex, status.raftIndex)
                )
    return found


async def wait_for_convergence(cluster: Cluster) -> None:
    """Waits until all members have the same applied index and revision."""

    async def has_converged() -> bool:
        now = await member_statuses(cluster)
        indexes = {index for position in now for index in (position.applied, position.committed)}
        return len(now) == len(NODES) and len(indexes) == 1 and len({position.revision for position in now}) == 1

    await until(has_converged, "all members have applied the same", CONVERGENCE_SECONDS_MAX)


async def run_with_fault(cluster: Cluster, fault: Fault, path: Path) -> float:
    """Runs one fault, checks the history, and returns the longest gap between acknowledged writes, in seconds.

    `fault` must heal the cluster: every member must be running when it returns.
    """
    history = OperationHistoryFile(path)
    site = ClusterAccess(real_runtime(""), {"kv": cluster.client_addresses}, {}, "ordeal")
    traffic = KvTraffic(site, history)
    context = FaultContext(cluster, history)
    async with asyncio.TaskGroup() as group:
        for client in traffic.clients():
            group.create_task(client)
        await context.leader()
        await context.wait_for_writes()
        began_ns = time.monotonic_ns()
        await fault(context)
        context.record_event("healed")
        await context.wait_for_writes()
        unserved_s = history.longest_write_gap_s(began_ns, time.monotonic_ns())
        traffic.stop()
    await wait_for_convergence(cluster)
    await traffic.audit()
    history.close()
    verdict = check_history("kv", read_history(path))
    print(f"{cluster.name}: {verdict.summary}; {unserved_s:.2f} s without a write")
    assert verdict.answer == "yes", verdict
    return unserved_s
