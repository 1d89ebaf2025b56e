"""Idle nodes return the disk space of deleted data, and lose nothing if they crash meanwhile."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from types import MappingProxyType
from typing import NamedTuple

import pytest

from cluster.pb.orrery.replica.v1.snapshots_pb2 import ReadSnapshotRequest
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsStub
from cluster.replica import idle_reclaimer
from lab.sim.cluster import SimCluster
from runtime.sim import SwarmOptions, World, run
from services.broker.cleaning import cleaner
from services.objects.drives import local
from services.objects.protection import collector
from storage import garbage
from storage.volume import store
from tests.sim.services import deletion_clients as clients
from tests.sim.services.objects.test_lifecycle import SETTINGS
from tests.sim.services.test_backup import boot_idle_runtime

WITHIN_S = 120
START_S = 5
SETTLE_S = 40
"""The time in which an idle node moves new data from its Raft log to its other files."""
VALUES = 50
VALUE_BYTES = 200_000
WRITTEN_BYTES_MIN = VALUES * VALUE_BYTES // 3
REMAINDER_BYTES_MAX = 1 << 20


class Case(NamedTuple):
    service: str
    client: type[clients.Client]
    settings: Mapping[str, object] = MappingProxyType({})
    nodes: int = 3


CASES = {
    "kv": Case("kv", clients.Kv),
    "kv-lsm": Case("kv", clients.Kv, {"kv.engine": "lsm"}),
    "topics": Case("broker", clients.Topics),
    "tiered-topics": Case("broker", clients.TopicsOnThreeBrokers, nodes=5),
    "queues": Case("broker", clients.Queues),
    "objects": Case("objects", clients.Objects, SETTINGS["objects"]),
    "cache": Case("cache", clients.Cache),
    "documents": Case("documents", clients.Documents),
    "search": Case("search", clients.Search),
    "scheduler": Case("scheduler", clients.Schedules),
    "mail": Case("notifications", clients.Mail),
    "telemetry": Case("telemetry", clients.Logs, {"logs.retention_s": clients.LOG_RETENTION_S}),
}


class Scenario:
    def __init__(self, cluster: SimCluster, client: clients.Client) -> None:
        self.cluster = cluster
        self.client = client
        self.disks = [member.disk for member in cluster.members]

    def call(self, request: Awaitable) -> Awaitable:
        return self.cluster.clients[0].spawn(request, name="request")

    def values(self, count: int, size_bytes: int) -> list[str]:
        return [self.cluster.world.random.randbytes(size_bytes // 2).hex() for _ in range(count)]

    async def write_bulk(self) -> None:
        await self.call(self.client.write("bulk", self.values(VALUES, VALUE_BYTES)))
        await asyncio.sleep(SETTLE_S)
        assert max(self.used_bytes()) > WRITTEN_BYTES_MIN

    def assert_space_is_free(self) -> None:
        assert max(self.used_bytes()) < REMAINDER_BYTES_MAX

    def used_bytes(self) -> list[int]:
        """Returns the size of each node's files. `SimDisk.used_bytes` also counts removals that are not synced."""
        return [sum(len(disk.content(path)) for path in disk.paths()) for disk in self.disks]

    async def restart_after_power_loss(self) -> None:
        for member in self.cluster.members:
            member.crash()
        self.cluster.boot_all()
        await asyncio.sleep(START_S)


def simulate(name: str, test: Callable[[Scenario], Awaitable[None]], *, nodes: int | None = None) -> None:
    case = CASES[name]

    async def main(world: World) -> None:
        cluster = SimCluster(world, {case.service: nodes or case.nodes}, ["client"], {case.service: case.settings})
        cluster.boot_all()
        runtime = await boot_idle_runtime(cluster.clients[0])
        await asyncio.sleep(START_S)
        await test(Scenario(cluster, case.client(cluster, runtime)))
        assert not cluster.broken

    run(1, main, options=SwarmOptions())


@pytest.mark.parametrize("name", CASES)
def test_idle_nodes_free_the_space_of_deleted_data_and_then_write_nothing(name: str) -> None:
    async def test(scenario: Scenario) -> None:
        client = scenario.client
        kept = scenario.values(1, 100)
        await scenario.call(client.write("kept", kept))
        await scenario.write_bulk()
        await scenario.call(client.delete("bulk"))
        await asyncio.sleep(WITHIN_S)
        scenario.assert_space_is_free()
        if name == "telemetry":  # It keeps writing its own metrics, and all its records expire.
            return

        written_bytes = [disk.bytes_written for disk in scenario.disks]
        await asyncio.sleep(SETTLE_S)
        assert [disk.bytes_written for disk in scenario.disks] == written_bytes
        await scenario.restart_after_power_loss()
        assert await scenario.call(client.read("kept")) == kept

    simulate(name, test)


@pytest.mark.parametrize("name", ["kv", "cache", "scheduler"])
def test_a_small_deletion_does_not_rewrite_the_remaining_data(name: str) -> None:
    async def test(scenario: Scenario) -> None:
        await scenario.write_bulk()
        await scenario.call(scenario.client.write("small", scenario.values(6, VALUE_BYTES)))
        await scenario.call(scenario.client.delete("small"))
        (disk,) = scenario.disks
        written_bytes = disk.bytes_written
        await asyncio.sleep(WITHIN_S)
        assert disk.bytes_written - written_bytes < 1000

    simulate(name, test, nodes=1)


def test_the_leader_keeps_its_log_for_a_member_that_is_down() -> None:
    async def test(scenario: Scenario) -> None:
        cluster = scenario.cluster
        absent = cluster.members[-1]
        absent.kill()
        await asyncio.sleep(START_S)
        await scenario.write_bulk()
        await scenario.call(scenario.client.delete("bulk"))
        await asyncio.sleep(WITHIN_S)
        cluster.boot(absent)
        await asyncio.sleep(WITHIN_S)
        assert cluster.services[absent.name].host.raft.counters.snapshots_installed == 0
        scenario.assert_space_is_free()

    simulate("scheduler", test)


def test_objects_are_kept_longer_while_a_node_cannot_report_its_reads() -> None:
    async def test(scenario: Scenario) -> None:
        await scenario.write_bulk()
        scenario.cluster.members[-1].kill()
        await scenario.call(scenario.client.delete("bulk"))
        await asyncio.sleep(WITHIN_S)
        assert min(scenario.used_bytes()) > WRITTEN_BYTES_MIN

    simulate("objects", test)


def test_objects_are_kept_while_a_backup_may_read_them() -> None:
    async def test(scenario: Scenario) -> None:
        async def read_metadata() -> None:
            channel = scenario.cluster.channel(scenario.client.runtime, "objects-1", "peer")
            assert [piece async for piece in SnapshotsStub(channel).Read(ReadSnapshotRequest(group=1))]

        await scenario.write_bulk()
        await scenario.call(read_metadata())
        await scenario.call(scenario.client.delete("bulk"))
        await asyncio.sleep(collector.UNKNOWN_READS_GRACE_MS / 1000 - 10)
        assert min(scenario.used_bytes()) > WRITTEN_BYTES_MIN
        await asyncio.sleep(WITHIN_S)
        scenario.assert_space_is_free()

    simulate("objects", test, nodes=1)


@pytest.fixture
def eager_reclamation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes nodes reclaim a few kilobytes within seconds."""
    for module in (garbage, idle_reclaimer, store, cleaner):
        monkeypatch.setattr(module, "GARBAGE_BYTES_MIN", 10_000)
    monkeypatch.setattr(idle_reclaimer, "LOG_BYTES_MIN", 10_000)
    monkeypatch.setattr(idle_reclaimer, "CHECK_INTERVAL_S", 2.0)
    monkeypatch.setattr(cleaner, "CLEAN_INTERVAL_S", 1.0)
    monkeypatch.setattr(local, "POLL_INTERVAL_S", 1.0)
    monkeypatch.setattr(collector, "GRACE_MS", 0)
    monkeypatch.setattr(collector, "COLLECT_INTERVAL_S", 1.0)


@pytest.mark.usefixtures("eager_reclamation")
@pytest.mark.parametrize("name", ["kv", "kv-lsm", "topics", "queues", "objects", "cache", "scheduler"])
def test_a_power_loss_at_any_sync_of_the_reclamation_loses_nothing(name: str) -> None:
    """The node has no peers, so that it cannot hide a loss by copying their data."""
    reclaim_s = 7

    async def wait_for_syncs(scenario: Scenario, count: int) -> bool:
        (disk,) = scenario.disks
        wanted = disk.syncs + count
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + reclaim_s
        while disk.syncs < wanted and loop.time() < deadline_s:
            await asyncio.sleep(disk.latency_s)
        return disk.syncs >= wanted

    async def test(scenario: Scenario) -> None:
        client = scenario.client
        scenario.disks[0].latency_s = 0.002
        kept: dict[str, list[str]] = {}
        was_interrupted = True
        while was_interrupted:
            number = len(kept) + 1
            values = kept[f"kept-{number}"] = scenario.values(1, 100)
            await scenario.call(client.write(f"kept-{number}", values))
            await scenario.call(client.write(f"bulk-{number}", scenario.values(2, VALUE_BYTES)))
            await asyncio.sleep(reclaim_s)
            await scenario.call(client.write(f"last-{number}", scenario.values(1, 20_000)))
            await scenario.call(client.delete(f"last-{number}"))
            await scenario.call(client.delete(f"bulk-{number}"))
            was_interrupted = await wait_for_syncs(scenario, number)
            await scenario.restart_after_power_loss()
            assert await scenario.call(client.read(f"kept-{number}")) == values
        assert len(kept) > 5, "the node reclaimed nothing"
        for collection, values in kept.items():
            assert await scenario.call(client.read(collection)) == values
        assert scenario.used_bytes()[0] < 2 * VALUE_BYTES

    simulate(name, test, nodes=1)
