"""The recorded results of attempts, and the state of a run after a failed attempt."""

import asyncio
import random

import pytest
from prometheus_client import CollectorRegistry

from cluster.delivery import DeliveryFailed, QueueTarget
from cluster.replica import LocalReplica
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.state import StateReplica
from runtime import clock_offset
from runtime.clock_offset import ClockOffset, Stage, Unfinished
from runtime.tasks import TaskScope
from services.scheduler.commands import DeleteSchedule, PutSchedule
from services.scheduler.dispatcher import MISSING_DEAD_LETTER_ATTEMPTS_MAX, Dispatcher, after_failure
from services.scheduler.metrics import SchedulerMetrics
from services.scheduler.schedule import Run, Schedule
from services.scheduler.state import SchedulerState
from tests.waiting import until


def test_run_waits_for_a_missing_dead_letter_queue():
    schedule = Schedule("s", "rate(1 minute)", QueueTarget("jobs"), dead_letter=QueueTarget("dead"))
    missing = DeliveryFailed("NOT_FOUND", retryable=False, is_target_missing=True)

    def fail(**fields):
        return after_failure(Run("s@1", 1, attempts=1, **fields), schedule, missing, 1000, random.Random(1))

    assert fail().exhausted
    waiting = fail(exhausted=True, dead_letter_attempts=1)
    assert (waiting.state, waiting.time_ms > 1000) == ("pending", True)
    assert fail(exhausted=True, dead_letter_attempts=MISSING_DEAD_LETTER_ATTEMPTS_MAX).state == "failed"


def test_a_dead_letter_keeps_placeholders_that_would_make_it_too_large():
    placeholder = "<aws.scheduler.execution-id>"
    run = Run("s" * 150, 1, attempts=1, exhausted=True)

    def render(body):
        return Schedule("s", "rate(1 minute)", QueueTarget("jobs"), body, eventbridge=b"{}").render_body(run).decode()

    assert render(placeholder) == run.id
    assert len(render(placeholder * 9000)) == len(placeholder) * 9000


class HeldSender:
    """A sender whose deliveries end when the test completes their futures."""

    def __init__(self):
        self.deliveries = {}

    async def send(self, target, *arguments, **options):
        self.deliveries[target.name] = asyncio.get_running_loop().create_future()
        await self.deliveries[target.name]


async def test_attempt_of_a_deleted_schedule_does_not_finish_the_run_of_a_new_one():
    machine = in_memory_state_machine(SchedulerState)
    sender = HeldSender()
    replicas = StateReplica(LocalReplica(machine), machine)
    state = machine.state
    metrics = SchedulerMetrics(CollectorRegistry())
    async with TaskScope("test") as scope:
        scope.spawn(Dispatcher(replicas, state, sender, lambda: 1000, random.Random(1), metrics).run(), name="run")
        await replicas.propose(PutSchedule(Schedule("s", "every 1h", QueueTarget("old")), 1000, 0))
        await until(lambda: "old" in sender.deliveries)
        await replicas.propose(DeleteSchedule("s"))
        await replicas.propose(PutSchedule(Schedule("s", "every 1h", QueueTarget("new")), 1000, 0))
        await until(lambda: "new" in sender.deliveries)
        sender.deliveries["old"].set_result(None)
        sender.deliveries["new"].set_exception(DeliveryFailed("rejected", retryable=False))
        await until(lambda: state.history("s"))
        scope.cancel()
    assert [(run.state, run.error) for run in state.history("s")] == [("failed", "rejected")]


class BlockedSender:
    """A sender whose deliveries succeed once `released` is set."""

    def __init__(self):
        self.released = asyncio.Event()
        self.run_ids = set()

    async def send(self, target, run_id, *arguments, **options):
        await self.released.wait()
        self.run_ids.add(run_id)


@pytest.mark.parametrize(
    ("overlap", "minutes", "run_count", "capped"),
    [("allow", [20], 20, []), ("skip", [3], 3, []), ("allow", [20, 20], 40, []), ("allow", [500], 101, ["schedule s"])],
)
async def test_an_advance_starts_its_runs_after_it_has_returned(monkeypatch, overlap, minutes, run_count, capped):
    monkeypatch.setattr(clock_offset, "DELIVERY_WAIT_S_MAX", 0)
    monkeypatch.setattr("services.scheduler.dispatcher.START_PAUSE_S", 0)
    monkeypatch.setattr("services.scheduler.dispatcher.RECORD_PAUSE_S", 0)
    machine = in_memory_state_machine(SchedulerState)
    replicas = StateReplica(LocalReplica(machine), machine)
    state = machine.state
    sender = BlockedSender()
    offset = ClockOffset(is_adjustable=True)

    def now_ms():
        return 1000 + int(offset.offset_s * 1000)

    metrics = SchedulerMetrics(CollectorRegistry())
    dispatcher = Dispatcher(replicas, state, sender, now_ms, random.Random(1), metrics, offset=offset)
    offset.on_advance(Stage.CONSEQUENCES, dispatcher.catch_up)
    schedule = Schedule("s", "every 60s", QueueTarget("jobs"), overlap=overlap, missed="skip")
    await replicas.propose(PutSchedule(schedule, 60_000, 0))
    async with TaskScope("test") as scope:
        scope.spawn(dispatcher.run(), name="run")
        results = [await offset.advance(count * 60) for count in minutes]
        await until(lambda: state.pending)
        sender.released.set()
        await until(lambda: state.cursors["s"].due_ms > now_ms() and not state.pending)
        assert await offset.advance(0) == Unfinished()
        scope.cancel()
    assert results[-1] == Unfinished(["schedule s"], capped)
    assert len(sender.run_ids) == run_count  # With the limit, the last run is on time.
