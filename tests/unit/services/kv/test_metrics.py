"""Tests a member's storage metrics, with real engines on a simulated disk."""

import random
from collections.abc import Awaitable, Callable

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.registry import Collector

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest
from cluster.replica.engine_directory import EngineDirectory
from runtime import Clock
from runtime.sim import SeededRandomness, SimDisk
from services.kv import commands
from services.kv.backend.durable import OnDiskState
from services.kv.metrics import KvMetrics, backend_samples
from services.kv.state_machine import KvStateMachine
from storage.btree import BTreeEngine
from storage.engine import DurableEngine
from storage.lsm.engine import LsmEngine
from tests.local_kv import LocalNode

COMMIT = "etcd_disk_backend_commit_duration_seconds"


class SlowFlushClock:
    """A clock that advances by 3 ms on every read."""

    def __init__(self) -> None:
        self._now_s = 0.0

    def wall_s(self) -> float:
        return 1e9

    def monotonic_s(self) -> float:
        self._now_s += 0.003
        return self._now_s


async def lsm(disk: SimDisk, clock: Clock) -> Callable[[str], Awaitable[DurableEngine]]:
    async def open_engine(path: str) -> DurableEngine:
        return await LsmEngine.open(disk, path, clock=clock, random=SeededRandomness(random.Random(1)))

    return open_engine


async def btree(disk: SimDisk, clock: Clock) -> Callable[[str], Awaitable[DurableEngine]]:
    async def open_engine(path: str) -> DurableEngine:
        return await BTreeEngine.open(disk, path)

    return open_engine


@pytest.mark.parametrize(
    ("engine", "told"),
    [(lsm, ("orrery_lsm_flushes_total 1.0", "orrery_lsm_open_tables 1.0")), (btree, ("orrery_btree_free_pages",))],
)
async def test_commit_and_engine_metrics_are_exported(
    engine: Callable[[SimDisk, Clock], Awaitable[Callable[[str], Awaitable[DurableEngine]]]], told: tuple[str, ...]
) -> None:
    disk = SimDisk(random.Random(1))
    clock = SlowFlushClock()
    home = await EngineDirectory.open(disk, "state", await engine(disk, clock))
    durable = await OnDiskState.open(home, clock)
    machine = KvStateMachine(backend=durable)

    class Samples(Collector):
        def collect(self):  # type: ignore[no-untyped-def]
            return backend_samples(durable)

    registry = CollectorRegistry()
    registry.register(Samples())
    assert f"{COMMIT}_count 0.0" in generate_latest(registry).decode()
    machine.apply([(1, commands.encode(commands.PUT, PutRequest(key=b"a", value=b"1")))])
    durable.record_applied(1, lambda: b"note")
    assert f"{COMMIT}_count 0.0" in generate_latest(registry).decode(), "what is in memory only is no commit"
    await durable.persist()
    text = generate_latest(registry).decode()
    counts = {bound: f'{COMMIT}_bucket{{le="{bound}"}}' for bound in ("0.002", "8.192", "+Inf")}
    # At least 3 ms have passed, and possibly more, because engines also read the clock.
    assert f"{counts['0.002']} 0.0" in text
    for line in (f"{counts['8.192']} 1.0", f"{counts['+Inf']} 1.0", f"{COMMIT}_count 1.0", *told):
        assert line in text
    await home.close()


async def test_in_memory_state_reports_no_commits(node: LocalNode) -> None:
    registry = CollectorRegistry()
    KvMetrics(registry, node.node)
    text = generate_latest(registry).decode()
    assert "etcd_mvcc_db_total_size_in_bytes" in text
    assert f"{COMMIT}_count 0.0" in text, "etcd's dashboard finds the series, and no fast disk in it"
    assert "orrery_lsm" not in text
