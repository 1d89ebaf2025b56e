"""Runs the full workload and its final phase without faults. Every operation must complete and pass its checker."""

import asyncio

import pytest

from lab.sim.histories import HistoryCollection
from runtime.sim import SwarmOptions, World
from services.kv.simulation.cluster import KvCluster
from services.kv.simulation.scenarios import run_scenario
from services.kv.simulation.workload_mix import OPERATIONS, WorkloadMix

MIX = WorkloadMix(dict.fromkeys(OPERATIONS, 1.0), pause_s=0.4, watch_life_s=1.0, compaction_s=2.0)


async def _no_faults(cluster: KvCluster) -> None:
    await cluster.wait_for_leader()
    await asyncio.sleep(8)


@pytest.fixture(scope="module")
def histories(slow_fixture: None) -> HistoryCollection:
    world = World(5, options=SwarmOptions())
    histories = HistoryCollection(lambda: int(world.virtual_s * 1e9))

    async def play(world: World) -> None:
        await run_scenario(world, histories, _no_faults, MIX)

    world.run_scenario(play)
    return histories


def test_every_checker_runs_and_passes(histories: HistoryCollection) -> None:
    verdicts = {verdict.model: verdict for verdict in histories.check_all()}
    assert set(verdicts) == {"kv", "watch", "list-append", "lock", "lease"}
    assert {verdict.answer for verdict in verdicts.values()} == {"yes"}
    assert verdicts["kv"].steps == 0, "revisions determine the order without a search"


def test_final_phase_reads_every_key(histories: HistoryCollection) -> None:
    operations = histories.subjects["kv"].history().operations
    written = {operation.key for operation in operations if operation.f == "put"}
    last = {operation.key for operation in operations if str(operation.process).startswith("asker")}
    assert written <= last
    lists = histories.subjects["lists"].history().operations[-1]
    assert lists.process == "asker"
    assert lists.outcome == "ok"
