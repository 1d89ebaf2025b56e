"""The replicated state of the scheduler: records on disk, and indexes in memory that are rebuilt from them.

| key | value |
|---|---|
| `s` NAME | the `Schedule` |
| `c` NAME | its `Cursor` |
| `p` RUN_ID | a pending `Run` |
| `h` NAME NUL SLOT | a finished `Run`, in a ring of HISTORY_RUNS slots |
| `g` GROUP | a `Group` |

Invariant: the cursor passes a due time in the same command that stores its run, so a crash loses no run.
"""

from collections.abc import Callable, Iterator

from msgspec import Struct

from cluster.replica import CommandRefused
from cluster.replica.record_format import decode_record, encode_record
from cluster.replica.record_state import RecordEngine, RecordState
from services.scheduler.schedule import Overlap, Run, Schedule
from structures.deadline_heap import DeadlineHeap

SCHEDULE = b"s"
CURSOR = b"c"
PENDING = b"p"
HISTORY = b"h"
GROUP = b"g"
DEFAULT_GROUP = "default"
"""The group of the schedules whose names have no group. It always exists."""
HISTORY_RUNS = 20
PENDING_RUNS_MAX = 16
"""The number of pending runs at which a schedule's cursor stops advancing."""


class Cursor(Struct, array_like=True, gc=False):
    """The progress of a schedule, with the parts of its definition that every run needs."""

    revision: int
    """The log index of the schedule's last change."""
    due_ms: int
    """The next due time, or 0 if the schedule is paused or has ended."""
    overlap: Overlap
    delete_when_done: bool
    finished_runs: int
    created_ms: int
    modified_ms: int


class Group(Struct, frozen=True):
    """An EventBridge schedule group."""

    name: str
    created_ms: int
    tags: dict[str, str] = {}
    client_token: str = ""
    region: str = ""
    """The region in which it was created. If empty, its ARN names the region of each request."""


class SchedulerState(RecordState):
    """All schedules, their pending runs and their history."""

    def __init__(self, engine: RecordEngine) -> None:
        super().__init__(engine)
        self.cursors = {key[1:].decode(): decode_record(value, Cursor) for key, value in self.scan_prefix(CURSOR)}
        self.groups = {key[1:].decode(): decode_record(value, Group) for key, value in self.scan_prefix(GROUP)}
        self.groups.setdefault(DEFAULT_GROUP, Group(DEFAULT_GROUP, 0))
        self.pending: dict[str, dict[str, Run]] = {}
        """The pending runs, by schedule and run ID."""
        self.due = DeadlineHeap[str]()
        """The due time of each schedule that may start a run. The leader pops entries, and no command reads it."""
        self.attempts = DeadlineHeap[str]()
        """The time of each pending run's next attempt, by run ID. The leader pops entries, and no command reads it."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when an entry is added to either heap."""
        for _, value in self.scan_prefix(PENDING):
            run = decode_record(value, Run)
            self.pending.setdefault(run.schedule, {})[run.id] = run
        self.index_all_schedules()

    def scan_prefix(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(prefix, prefix + b"\xff")

    def schedule(self, name: str) -> Schedule | None:
        data = self.get(SCHEDULE + name.encode())
        return None if data is None else decode_record(data, Schedule)

    def schedule_region(self, name: str) -> str | None:
        """Returns the region of the schedule with a stored name, or None."""
        schedule = self.schedule(name)
        return None if schedule is None else schedule.region

    def group_region(self, name: str) -> str | None:
        """Returns the region of the group with a stored name, or None."""
        group = self.groups.get(name)
        return None if group is None else group.region

    def require_cursor(self, name: str) -> Cursor:
        """Returns the cursor of a schedule. Raises CommandRefused if the schedule does not exist."""
        if name not in self.cursors:
            raise CommandRefused("NotFound", f"schedule {name[:130]!r} does not exist")
        return self.cursors[name]

    def require_group(self, name: str) -> Group:
        """Returns a schedule group. Raises CommandRefused if it does not exist."""
        if name not in self.groups:
            raise CommandRefused("NotFound", f"schedule group {name[:64]!r} does not exist")
        return self.groups[name]

    def history(self, name: str) -> list[Run]:
        return [decode_record(value, Run) for _, value in self.scan_prefix(_history_prefix(name))]

    def index_all_schedules(self) -> None:
        for name in self.cursors:
            self.index_schedule(name)

    def index_schedule(self, name: str) -> None:
        """Updates the entry of a schedule in `due`."""
        cursor = self.cursors.get(name)
        if cursor is not None and cursor.due_ms and self.has_capacity(name):
            if self.due.get(name) != cursor.due_ms:
                self.due.set(name, cursor.due_ms)
                # A follower never pops entries. Discarding the stale ones now avoids one long pause later.
                self.due.next_deadline()
                self.on_change()
        else:
            self.due.remove(name)

    def index_pending_runs(self) -> None:
        """Adds every pending run to `attempts`, including those that an earlier leader was delivering."""
        for runs in self.pending.values():
            for run in runs.values():
                self.attempts.set(run.id, run.time_ms)

    def has_capacity(self, name: str) -> bool:
        """Returns whether a schedule may have another pending run."""
        runs_max = 1 if self.cursors[name].overlap == "wait" else PENDING_RUNS_MAX
        return len(self.pending.get(name, ())) < runs_max

    def pending_run(self, run_id: str) -> Run | None:
        name, _, _ = run_id.partition("@")
        return self.pending.get(name, {}).get(run_id)

    # For commands

    def save_cursor(self, name: str) -> None:
        """Stores a changed cursor, or deletes the schedule if it has ended and asks for deletion."""
        cursor = self.cursors[name]
        has_ended = cursor.finished_runs > 0 and not cursor.due_ms
        if cursor.delete_when_done and has_ended and name not in self.pending:
            self.delete_schedule(name)
        else:
            self.put(CURSOR + name.encode(), encode_record(cursor))
            self.index_schedule(name)

    def save_run(self, run: Run) -> None:
        """Stores a pending run, or moves a finished one to the history. The caller then calls `save_cursor`."""
        name = run.schedule
        if run.state == "pending":
            self.pending.setdefault(name, {})[run.id] = run
            self.put(PENDING + run.id.encode(), encode_record(run))
            self.attempts.set(run.id, run.time_ms)
            self.on_change()
            return
        self._delete_pending_run(name, run.id)
        cursor = self.cursors[name]
        slot = cursor.finished_runs % HISTORY_RUNS
        self.put(_history_prefix(name) + bytes([slot]), encode_record(run))
        cursor.finished_runs += 1

    def delete_schedule(self, name: str) -> None:
        cursor = self.cursors.pop(name)
        self.delete(SCHEDULE + name.encode())
        self.delete(CURSOR + name.encode())
        for slot in range(min(cursor.finished_runs, HISTORY_RUNS)):
            self.delete(_history_prefix(name) + bytes([slot]))
        for run_id in [*self.pending.get(name, ())]:
            self._delete_pending_run(name, run_id)
        self.due.remove(name)

    def _delete_pending_run(self, name: str, run_id: str) -> None:
        if self.pending.get(name, {}).pop(run_id, None) is not None:
            self.delete(PENDING + run_id.encode())
            self.attempts.remove(run_id)
            if not self.pending[name]:
                del self.pending[name]


def _history_prefix(name: str) -> bytes:
    return HISTORY + name.encode() + b"\0"
