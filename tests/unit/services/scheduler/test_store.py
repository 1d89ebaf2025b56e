"""The deletion of a schedule group, which takes several commands."""

import random

import pytest

from cluster.aws.regions import Regions
from cluster.delivery import QueueTarget
from cluster.replica import CommandRefused, LocalReplica
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.state import StateReplica
from services.scheduler.commands import DELETE_BATCH_MAX, CreateGroup, PutSchedule
from services.scheduler.schedule import Schedule
from services.scheduler.state import Group, SchedulerState
from services.scheduler.store import ScheduleStore


def new_store():
    machine = in_memory_state_machine(SchedulerState)
    return ScheduleStore(StateReplica(LocalReplica(machine), machine), None, random.Random(1), str, Regions())


async def create_group(store, created_ms, schedules):
    await store.replicas.propose(CreateGroup(Group("g", created_ms)))
    for number in range(schedules):
        await store.replicas.propose(PutSchedule(Schedule(f"g/{number}", "every 1h", QueueTarget("q")), 1000, 0))


async def test_deletion_does_not_continue_in_a_recreated_group(monkeypatch):
    store = new_store()
    await create_group(store, 1, DELETE_BATCH_MAX + 1)

    async def propose_then_recreate(command):
        monkeypatch.undo()
        result = await store.replicas.propose(command)
        await store.delete_group("g")  # The client's retry, at another member.
        await create_group(store, 2, 1)
        return result

    monkeypatch.setattr(store.replicas, "propose", propose_then_recreate)
    with pytest.raises(CommandRefused, match="NotFound"):
        await store.delete_group("g")
    assert list(store.shard.state.cursors) == ["g/0"]
