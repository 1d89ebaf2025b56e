"""A kv cluster of real processes survives kills, pauses and restarts under load.

Goal: no acknowledged write is lost, and outages are short while a majority is running. Method: the clients of `orrery
chaos` read and write through all members while a fault is injected. After healing, the cluster must be available, the
members must converge and each accept a write, all keys are read back, and the history must be linearizable. The test
also runs against etcd, to rule out bugs in the harness.
"""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.fault_harness import FaultContext, run_with_fault
from tests.conformance.clusters import NODES, Cluster, OrreryCluster

GAP_SECONDS_MAX = 3.0 if os.environ.get("STRICT") else 10.0
"""The longest time without an acknowledged write when the leader dies. STRICT=1 needs an otherwise idle machine.

tests/sim/services/kv/test_failover.py always checks the strict limit, in virtual time.
"""
START_SECONDS_MAX = 3.0
"""Startup time limit for three processes on two busy cores."""

pytestmark = pytest.mark.timeout(240)


async def kill_the_leader(context: FaultContext) -> None:
    leader = await context.leader()
    await context.run_action("kill", context.cluster.kill, leader)
    await context.wait_for_writes()
    await context.run_action("start", context.cluster.start, leader)
    await context.wait_for_writes()


async def kill_all_members(context: FaultContext) -> None:
    await context.run_action("kill", context.cluster.kill, *NODES)
    await context.run_action("start", context.cluster.start, *NODES)
    await context.wait_for_writes()


async def pause_the_leader(context: FaultContext) -> None:
    leader = await context.leader()
    await context.run_action("pause", command(context, "pause"), leader)
    await context.wait_for_writes()
    await context.run_action("resume", command(context, "resume"), leader)
    await context.wait_for_writes()


async def partition_the_leader(context: FaultContext) -> None:
    """Partitions the leader from its peers in both directions, then in one. Clients can still reach it."""
    leader = await context.leader()
    await context.run_action("partition", command(context, "partition"), leader)
    await context.wait_for_writes()
    await context.run_action("heal", command(context, "heal"))
    await context.wait_for_writes()
    leader = await context.leader()
    await context.run_action("partition", command(context, "partition"), leader, "--one-way")
    await context.wait_for_writes()
    await context.run_action("heal", command(context, "heal"))


def command(context: FaultContext, name: str) -> Callable[..., str]:
    assert isinstance(context.cluster, OrreryCluster)
    return partial(context.cluster.command, name)


async def restart_one_by_one(context: FaultContext) -> None:
    for node in NODES:
        await context.run_action("stop", context.cluster.stop, node)
        await context.wait_for_writes()
        await context.run_action("start", context.cluster.start, node)
        await context.wait_for_writes()


async def test_survives_leader_kill(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(orrery, kill_the_leader, tmp_path / "history.jsonl")
    assert unserved_s < GAP_SECONDS_MAX


async def test_survives_kill_of_all_members(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(orrery, kill_all_members, tmp_path / "history.jsonl")
    assert unserved_s < GAP_SECONDS_MAX + START_SECONDS_MAX


@pytest.mark.rotating
async def test_survives_leader_pause(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(orrery, pause_the_leader, tmp_path / "history.jsonl")
    assert unserved_s < GAP_SECONDS_MAX + 1.0, "the members' own timeouts, and a client's deadline before it moves"


async def test_survives_leader_partition(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(orrery, partition_the_leader, tmp_path / "history.jsonl")
    assert unserved_s < GAP_SECONDS_MAX + 1.0, "as when it is paused"


@pytest.mark.rotating
async def test_rolling_restart(orrery: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(orrery, restart_one_by_one, tmp_path / "history.jsonl")
    assert unserved_s < GAP_SECONDS_MAX


async def test_harness_passes_against_etcd(etcd: Cluster, tmp_path: Path) -> None:
    unserved_s = await run_with_fault(etcd, kill_the_leader, tmp_path / "history.jsonl")
    # etcd's election takes up to two seconds by default. This only verifies that the workload survives it.
    assert unserved_s < 2 * GAP_SECONDS_MAX
