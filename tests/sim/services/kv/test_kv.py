"""kv's responses during startup, and its durability when all members lose power."""

import asyncio
import collections

import pytest

from lab.sim.faults.processes import Kill
from lab.sim.histories import HistoryCollection
from runtime.sim import SimulationFailed, SwarmOptions, World, run
from services.kv import main
from services.kv.simulation.cluster import ClusterShape, KvCluster
from services.kv.simulation.convergence import check_convergence
from services.kv.simulation.faults import sequential_faults
from services.kv.simulation.scenarios import run_scenario
from services.kv.simulation.workload import KvWorkload
from services.kv.simulation.workload_mix import WorkloadMix

REGISTERS = WorkloadMix({"put": 1.0, "get": 1.0}, pause_s=0.1, registers=1, lists=0, locks=0, leases=0)


def test_starting_member_never_returns_unimplemented() -> None:
    """Regression test: a member listened before registering its handlers, and clients got UNIMPLEMENTED."""
    heard: list[collections.Counter[str]] = []

    async def listen(world: World) -> None:
        heard.append(
            (
                await run_scenario(
                    world, HistoryCollection(lambda: 0), sequential_faults(lambda: Kill("all"), hold_s=1.0), REGISTERS
                )
            ).refusals
        )

    run(0, listen)
    assert "UNIMPLEMENTED" not in heard[0]
    assert "UNAVAILABLE" in heard[0]


async def _all_lose_power(world: World, histories: HistoryCollection, *, disks_lie: bool) -> None:
    cluster = KvCluster(world)
    cluster.boot_all()
    workload = KvWorkload(cluster, histories, REGISTERS)
    workload.start()
    await asyncio.sleep(3)
    for member in cluster.members:
        member.disk.lie_about_sync = disks_lie
    await asyncio.sleep(world.random.uniform(0.5, 2))
    for member in cluster.members:
        member.crash()
    await asyncio.sleep(world.random.uniform(0, 2))
    cluster.boot_all()
    await asyncio.sleep(2)
    workload.stop()
    cluster.heal()
    await check_convergence(workload)


def _verdicts(seed: int, *, disks_lie: bool) -> set[tuple[str, str]]:
    world = World(seed, options=SwarmOptions() if disks_lie else None)
    histories = HistoryCollection(lambda: int(world.virtual_s * 1e9))
    try:
        world.run_scenario(lambda world: _all_lose_power(world, histories, disks_lie=disks_lie))
    except SimulationFailed:
        # Members may detect the data loss themselves. The client history is checked regardless.
        if not disks_lie:
            raise
    return {(verdict.model, verdict.answer) for verdict in histories.check_all()}


def test_power_loss_on_all_members_loses_no_writes() -> None:
    for seed in range(3):
        assert {answer for _, answer in _verdicts(seed, disks_lie=False)} == {"yes"}


def test_checker_detects_disks_that_ignore_fsync() -> None:
    assert any(("kv", "no") in _verdicts(seed, disks_lie=True) for seed in range(20))


def test_switch_to_disk_engine_is_transparent_to_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(main, "MEMORY_BYTES_MAX", 4 << 10)
    histories = HistoryCollection(lambda: 0)
    refusals: list[dict[str, int]] = []

    async def outgrow(world: World) -> None:
        cluster = KvCluster(world, ClusterShape(engines=("auto",)))
        cluster.boot_all()
        await cluster.wait_for_leader()
        workload = KvWorkload(cluster, histories, REGISTERS)
        workload.start()
        while any(path.startswith("state/memory/") for member in cluster.members for path in member.disk.paths()):
            await asyncio.sleep(0.5)
        refusals.append(dict(workload.refusals))
        for member in cluster.members:
            member.crash()
        workload.stop()
        cluster.heal()
        await check_convergence(workload)

    run(1, outgrow)
    assert refusals == [{}]
    assert {verdict.answer for verdict in histories.check_all()} == {"yes"}
