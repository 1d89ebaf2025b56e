"""The commands that change the scheduler's state.

The proposer computes all due times, so members with different time zone databases still apply commands identically.

Replacing, pausing or resuming a schedule never repeats a run: the next due time is later than that of every run that
has started. The exception is an `at` schedule with a new expression or time zone, which also runs for an earlier time
unless the history has a run for that time. Pending runs of a replaced schedule continue with the new target.
"""

from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from cluster.replica import Command, CommandRefused
from cluster.replica.record_format import encode_record
from services.scheduler.schedule import Run, Schedule, run_id
from services.scheduler.state import GROUP, SCHEDULE, Cursor, Group, SchedulerState

SCHEDULES_MAX = 1_000_000
GROUPS_MAX = 500
TAGS_MAX = 50
DELETE_BATCH_MAX = 200


class PutSchedule(Command[SchedulerState, int], tag="PutSchedule"):
    """Creates or replaces a schedule, and returns its next due time. Pending runs continue with the new target."""

    schedule: Schedule
    due_ms: int
    """The first due time. It is ignored if the schedule exists with the same timing, so a retry skips no run."""
    now_ms: int
    expected_revision: int | None = None
    """The revision that the schedule must have, 0 if it must not exist, or None for no condition."""
    expected_due_ms: int | None = None
    """The next due time that the schedule must have, so that no run has started since `due_ms` was computed."""

    def apply(self, state: SchedulerState) -> int:
        schedule = self.schedule
        name = self.schedule.name
        old = state.cursors.get(name)
        old_schedule = state.schedule(name)
        revision = old.revision if old else 0
        if self.expected_revision not in (None, revision):
            reason = "was changed concurrently" if self.expected_revision else "already exists"
            raise CommandRefused("Conflict", f"schedule {name!r} {reason}")
        if old is not None and self.expected_due_ms not in (None, old.due_ms):
            raise CommandRefused("Conflict", f"schedule {name!r} started a run concurrently")
        if "/" in name:
            group_name, _, _ = name.partition("/")
            state.require_group(group_name)
        if old is None and len(state.cursors) >= SCHEDULES_MAX:
            raise CommandRefused("LimitExceeded", f"there are already {SCHEDULES_MAX} schedules")
        due_ms = self.due_ms
        if old and old_schedule and schedule.has_same_timing(old_schedule):
            due_ms = old.due_ms
        state.put(SCHEDULE + name.encode(), encode_record(schedule))
        state.cursors[name] = Cursor(
            revision=state.sequence,
            due_ms=due_ms,
            overlap=schedule.overlap,
            delete_when_done=schedule.delete_when_done and not schedule.paused,
            finished_runs=old.finished_runs if old else 0,
            created_ms=old.created_ms if old else self.now_ms,
            modified_ms=self.now_ms,
        )
        state.save_cursor(name)
        return due_ms


class DeleteSchedule(Command[SchedulerState, None], tag="DeleteSchedule"):
    """Deletes a schedule with its pending runs and its history."""

    name: str

    def apply(self, state: SchedulerState) -> None:
        state.require_cursor(self.name)
        state.delete_schedule(self.name)


class DueRun(Struct, frozen=True, array_like=True, gc=False):
    """The leader's decision about one due time of a schedule."""

    name: str
    revision: int
    due_ms: int
    starts: bool
    """False if the policy for missed runs drops the run."""
    next_due_ms: int


class StartRuns(Command[SchedulerState, None], tag="StartRuns"):
    """Stores due runs and advances their cursors. A decision that was based on an outdated cursor is ignored."""

    runs: list[DueRun]
    now_ms: int

    def apply(self, state: SchedulerState) -> None:
        for due in self.runs:
            cursor = state.cursors.get(due.name)
            if cursor is None or (cursor.revision, cursor.due_ms) != (due.revision, due.due_ms):
                continue
            if not state.has_capacity(due.name):
                continue
            run = Run(run_id(due.name, due.due_ms), due.due_ms)
            if not due.starts:
                run = replace(run, state="missed", time_ms=self.now_ms)
            elif cursor.overlap == "skip" and due.name in state.pending:
                run = replace(run, state="skipped", time_ms=self.now_ms)
            if state.pending_run(run.id) is None:
                state.save_run(run)
            cursor.due_ms = due.next_due_ms
            state.save_cursor(due.name)


class StartManualRun(Command[SchedulerState, None], tag="StartManualRun"):
    """Stores an additional run without moving the cursor."""

    run: Run

    def apply(self, state: SchedulerState) -> None:
        name = self.run.schedule
        cursor = state.require_cursor(name)
        would_be_skipped = cursor.overlap == "skip" and name in state.pending
        if would_be_skipped or not state.has_capacity(name):
            raise CommandRefused("Conflict", f"schedule {name!r} has pending runs; retry when they have finished")
        state.save_run(self.run)
        state.save_cursor(name)


class RecordAttempts(Command[SchedulerState, None], tag="RecordAttempts"):
    """Stores the state of runs after an attempt. The result of an attempt that is already recorded is ignored."""

    runs: list[Run]

    def apply(self, state: SchedulerState) -> None:
        for run in self.runs:
            old = state.pending_run(run.id)
            if old is None:
                continue
            recorded_attempts = old.attempts + old.dead_letter_attempts
            if run.attempts + run.dead_letter_attempts == recorded_attempts + 1:
                state.save_run(run)
                state.save_cursor(run.schedule)


class CreateGroup(Command[SchedulerState, None], tag="CreateGroup"):
    """Creates a schedule group. A retry with the same client token has no effect."""

    group: Group

    def apply(self, state: SchedulerState) -> None:
        if (old := state.groups.get(self.group.name)) is not None:
            if old.client_token and old.client_token == self.group.client_token:
                return
            raise CommandRefused("Conflict", f"schedule group {self.group.name!r} already exists")
        if len(state.groups) >= GROUPS_MAX:
            raise CommandRefused("LimitExceeded", f"there are already {GROUPS_MAX} schedule groups")
        _save_group(state, self.group)


class TagGroup(Command[SchedulerState, None], tag="TagGroup"):
    """Adds and removes tags of a schedule group."""

    name: str
    added: dict[str, str]
    removed: list[str]

    def apply(self, state: SchedulerState) -> None:
        group = state.require_group(self.name)
        tags = {key: value for key, value in (group.tags | self.added).items() if key not in self.removed}
        _save_group(state, replace(group, tags=tags))


class DeleteGroup(Command[SchedulerState, bool], tag="DeleteGroup"):
    """Deletes a batch of a group's schedules, and the group once it is empty. Returns whether the group is deleted."""

    name: str
    expected_created_ms: int | None = None
    """The creation time that the group must have, so that a deletion does not continue in a new group of its name."""

    def apply(self, state: SchedulerState) -> bool:
        group = state.require_group(self.name)
        if self.expected_created_ms not in (None, group.created_ms):
            raise CommandRefused("NotFound", f"schedule group {self.name!r} was deleted and created again")
        records = state.scan_prefix(SCHEDULE + f"{self.name}/".encode())
        keys = [key for key, _ in islice(records, DELETE_BATCH_MAX)]
        for key in keys:
            state.delete_schedule(key.removeprefix(SCHEDULE).decode())
        if len(keys) < DELETE_BATCH_MAX:
            del state.groups[self.name]
            state.delete(GROUP + self.name.encode())
        return self.name not in state.groups


def _save_group(state: SchedulerState, group: Group) -> None:
    if len(group.tags) > TAGS_MAX:
        raise CommandRefused("LimitExceeded", f"a schedule group has at most {TAGS_MAX} tags")
    state.groups[group.name] = group
    state.put(GROUP + group.name.encode(), encode_record(group))
