"""The commands of the scheduler, its policies, its stored format and its worker slots."""

import pytest
from msgspec.structs import replace

from cluster.delivery import HttpTarget, QueueTarget
from cluster.replica import CommandRefused
from cluster.replica.record_format import decode_record
from cluster.replica.record_machine import in_memory_state_machine
from services.scheduler.commands import DeleteSchedule, DueRun, PutSchedule, RecordAttempts, StartRuns
from services.scheduler.pool import SHARED_WORKERS_MAX, TARGET_WORKERS_MAX, WORKERS_MAX, WorkerSlots
from services.scheduler.schedule import Progress, Run, Schedule
from services.scheduler.state import HISTORY_RUNS, PENDING_RUNS_MAX, Cursor, SchedulerState
from services.scheduler.timing import NEVER

JOB = Schedule("job", "every 1s", QueueTarget("jobs"))


class Machine:
    def __init__(self, **fields):
        self._machine = in_memory_state_machine(SchedulerState)
        self.state = self._machine.state
        self.apply(PutSchedule(replace(JOB, **fields), 1000, 0))

    def apply(self, command):
        return self._machine.apply([(self.state.index + 1, self._machine.codec.encode(command))])[0]

    def decision(self):
        cursor = self.state.cursors["job"]
        return StartRuns([DueRun("job", cursor.revision, cursor.due_ms, True, cursor.due_ms + 1000)], 1)

    def finish_all(self):
        runs = [replace(run, state="succeeded", attempts=1) for run in self.state.pending["job"].values()]
        self.apply(RecordAttempts(runs))


@pytest.mark.parametrize(
    ("overlap", "pending", "due_ms"),
    [("allow", PENDING_RUNS_MAX, 1000 * PENDING_RUNS_MAX + 1000), ("wait", 1, 2000), ("skip", 1, 31_000)],
)
def test_overlap_policies(overlap, pending, due_ms):
    machine = Machine(overlap=overlap)
    for _ in range(30):
        machine.apply(machine.decision())
    assert (len(machine.state.pending["job"]), machine.state.cursors["job"].due_ms) == (pending, due_ms)
    assert [run.state for run in machine.state.history("job")] == ["skipped"] * (HISTORY_RUNS * (overlap == "skip"))
    machine.finish_all()
    assert machine.state.due.by_key == {"job": due_ms}


@pytest.mark.parametrize(
    ("missed", "expected"), [("all", (True, 2000)), ("once", (True, 941_000)), ("skip", (False, 941_000))]
)
def test_policies_for_missed_runs(missed, expected):
    schedule = replace(JOB, missed=missed)
    assert schedule.advance(1000, 1_000_500) == expected
    assert schedule.advance(1000, 61_000) == (True, 2000)


def test_a_change_is_rejected_if_a_run_has_started_meanwhile():
    machine = Machine()
    machine.apply(machine.decision())
    changed = replace(JOB, end_ms=9000)
    assert isinstance(machine.apply(PutSchedule(changed, 1000, 0, expected_due_ms=1000)), CommandRefused)
    assert machine.apply(PutSchedule(changed, 2000, 0, expected_due_ms=2000)) == 2000


@pytest.mark.parametrize("expression", ["rate(1 hour)", "every 1h"])
def test_a_new_end_time_keeps_the_phase_of_an_interval(expression):
    old = replace(JOB, expression=expression)
    assert replace(old, end_ms=10**10).first_due_ms(5000, Progress(old, 3_601_000, 1000)) == 3_601_000


@pytest.mark.parametrize("expression", ["rate(1 hour)", "every 1h"])
@pytest.mark.parametrize(("now_ms", "due_ms"), [(5000, 3_601_000), (4_000_000, 7_201_000)])
def test_resuming_keeps_the_phase_of_an_interval(expression, now_ms, due_ms):
    schedule = replace(JOB, expression=expression)
    assert schedule.first_due_ms(now_ms, Progress(replace(schedule, paused=True), NEVER, 1000)) == due_ms


@pytest.mark.parametrize(
    ("last_ms", "started", "due_ms"),
    [(9000, [9000], 2000), (9000, [2000], NEVER), (9999, [], NEVER), (NEVER, [], 2000)],
)
def test_enabling_runs_a_past_at_time_that_has_had_no_run(last_ms, started, due_ms):
    schedule = replace(JOB, expression="at(1970-01-01T00:00:02)")
    progress = Progress(replace(schedule, paused=True), NEVER, last_ms, frozenset(started))
    assert schedule.first_due_ms(10_000, progress) == due_ms


def test_outdated_decisions_and_results_are_ignored():
    machine = Machine()
    decision = machine.decision()
    machine.apply(decision)
    (run,) = machine.state.pending["job"].values()
    machine.apply(RecordAttempts([replace(run, attempts=1, error="first")]))
    machine.apply(RecordAttempts([replace(run, attempts=1, state="failed")]))
    assert machine.state.pending_run(run.id).error == "first"
    machine.apply(RecordAttempts([replace(run, attempts=2, state="succeeded")]))
    machine.apply(decision)
    decision = machine.decision()
    machine.apply(PutSchedule(replace(JOB, expression="every 2s"), 2000, 0))
    machine.apply(decision)
    assert not machine.state.pending


def test_a_repeated_put_keeps_the_next_run_and_a_conditional_put_conflicts():
    machine = Machine()
    assert machine.apply(PutSchedule(replace(JOB, body="new"), 9000, 8000)) == 1000
    assert isinstance(machine.apply(PutSchedule(JOB, 9000, 8000, expected_revision=0)), CommandRefused)


def test_indexes_are_rebuilt_and_deletion_leaves_no_records():
    machine = Machine()
    machine.apply(machine.decision())
    machine.finish_all()
    machine.apply(machine.decision())
    state = machine.state
    rebuilt = SchedulerState(machine.state.engine)
    assert (rebuilt.cursors, rebuilt.pending, rebuilt.due.by_key) == (state.cursors, state.pending, {"job": 3000})
    machine.apply(DeleteSchedule("job"))
    assert ([*state.scan(b"a", b"z")], len(state.due), len(state.attempts)) == ([], 0, 0)


def test_recorded_values_are_readable():
    schedule = b"\x01\x83\xa4name\xa3job\xaaexpression\xa8every 1s\xa6target\x82\xa4type\xa5queue\xa4name\xa4jobs"
    assert decode_record(schedule, Schedule) == JOB
    assert decode_record(b"\x01\x97\x01\x02\xa4wait\xc2\x03\x04\x05", Cursor) == Cursor(1, 2, "wait", False, 3, 4, 5)
    assert decode_record(b"\x01\x82\xa2id\xa3a@b\xa6due_ms\x07", Run) == Run("a@b", 7)
    with pytest.raises(ValueError, match="format version"):
        decode_record(b"\x02\x80", Run)


def test_the_text_of_a_schedule_has_no_secrets():
    target = HttpTarget("http://hook/a?token=SECRET", headers=(("Authorization", "SECRET"),), secret="SECRET")
    assert "SECRET" not in f"{target} {PutSchedule(replace(JOB, target=target, body='SECRET'), 0, 0)}"


def test_hanging_targets_leave_workers_for_other_targets():
    slots = WorkerSlots()
    for number in range(100 * 50):
        slots.add(f"hanging-{number % 100}", str(number))
    assigned = slots.acquire()
    assert SHARED_WORKERS_MAX <= len(assigned) < WORKERS_MAX
    assert sum(target == "hanging-0" for target, _ in assigned) == TARGET_WORKERS_MAX
    for run in ("first", "second"):
        slots.add("healthy", run)
    assert slots.acquire() == [("healthy", "first")]
    slots.release("healthy")
    assert slots.acquire() == [("healthy", "second")]
