"""Schedules and runs, and the policies that decide when a run is due. Their field names are stored on disk."""

import re
from typing import Literal, NamedTuple, TypeAlias

from msgspec import Struct

from cluster.delivery import SnsTarget, Target
from cluster.delivery.sender import TIMEOUT_S_MAX
from services.scheduler.timing import NEVER, TIME_MS_MAX, Interval, OneTime, format_time, parse_timing

SNS_RESERVED_BYTES = 2048
"""The room for the attributes of a run, which count toward the size of an SNS message."""
BODY_BYTES_MAX = 256 * 1024
DEAD_LETTER_BYTES_MAX = 1000 * 1024
"""The largest body that fits into a queue message together with the attributes of a dead letter."""
DESCRIPTION_CHARACTERS_MAX = 512
ATTEMPTS_MAX = 1000
MISSED_AFTER_MS = 60_000
"""The delay after which a run counts as missed. A shorter outage, such as an election, only makes runs late."""
NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")

Overlap: TypeAlias = Literal["allow", "wait", "skip"]
Missed: TypeAlias = Literal["once", "all", "skip"]
RunState: TypeAlias = Literal["pending", "succeeded", "failed", "dead-lettered", "skipped", "missed"]


class Schedule(Struct, frozen=True, omit_defaults=True):
    """The definition of a schedule. `scheduler.proto` documents the fields."""

    name: str
    expression: str
    target: Target
    body: str = ""
    time_zone: str = "UTC"
    description: str = ""
    start_ms: int = 0
    end_ms: int = 0
    paused: bool = False
    overlap: Overlap = "allow"
    missed: Missed = "once"
    timeout_s: int = 30
    attempts_max: int = 10
    age_s_max: int = 0
    """The age of a run after which it is no longer retried, or 0 for no limit."""
    dead_letter: Target | None = None
    delete_when_done: bool = False
    eventbridge: bytes = b""
    """The JSON input of the EventBridge API. Empty for a schedule from another API."""
    region: str = ""
    """The region in which the EventBridge API created it. If empty, its ARN names the region of each request."""

    @property
    def targets(self) -> tuple[Target, ...]:
        """The target and the dead-letter target."""
        return (self.target,) if self.dead_letter is None else (self.target, self.dead_letter)

    @property
    def has_sns_target(self) -> bool:
        return any(isinstance(target, SnsTarget) for target in self.targets)

    def __repr__(self) -> str:
        return f"Schedule({self.name!r}, {self.expression!r}, {self.target!r})"

    def validate(self) -> None:
        """Raises ValueError with the field that is invalid."""
        validate_name(self.name.removeprefix(f"{self.region}:") if self.region else self.name)
        parse_timing(self.expression, self.time_zone)
        self.target.validate()
        if self.dead_letter is not None:
            self.dead_letter.validate()
        if self.has_sns_target and not self.body:
            raise ValueError("a schedule with an SNS target needs a body, because SNS rejects empty messages")
        bytes_max = BODY_BYTES_MAX - (SNS_RESERVED_BYTES if self.has_sns_target else 0)
        if len(self.body.encode()) > bytes_max:
            raise ValueError(f"the body is larger than {bytes_max} bytes")
        if len(self.description) > DESCRIPTION_CHARACTERS_MAX:
            raise ValueError(f"the description is longer than {DESCRIPTION_CHARACTERS_MAX} characters")
        if not 1 <= self.timeout_s <= TIMEOUT_S_MAX:
            raise ValueError(f"timeout_s must be from 1 to {TIMEOUT_S_MAX}")
        if not 1 <= self.attempts_max <= ATTEMPTS_MAX:
            raise ValueError(f"attempts_max must be from 1 to {ATTEMPTS_MAX}")
        if self.end_ms and self.end_ms < self.start_ms:
            raise ValueError("the end time is before the start time")

    def render_body(self, run: "Run") -> bytes:
        """Returns the message of an attempt, with EventBridge's context attributes replaced.

        A dead letter keeps the placeholders if their values would make it too large for a queue.
        """
        body = self.body
        if self.eventbridge:
            values = {
                "scheduled-time": format_time(run.due_ms // 1000 * 1000),
                "execution-id": run.id,
                "attempt-number": str(run.attempts),
            }
            for attribute, value in values.items():
                body = body.replace(f"<aws.scheduler.{attribute}>", value)
        rendered = body.encode()
        if run.exhausted and len(rendered) > DEAD_LETTER_BYTES_MAX:
            return self.body.encode()
        return rendered

    def has_same_timing(self, other: "Schedule") -> bool:
        fields = ("expression", "time_zone", "start_ms", "end_ms", "paused")
        return all(getattr(self, field) == getattr(other, field) for field in fields)

    def first_due_ms(self, now_ms: int, previous: "Progress | None" = None, *, resuming: bool = False) -> int:
        """Returns the first due time of a new, changed or resumed schedule, or NEVER.

        It is later than every run that has started, unless the expression changes to an `at` time that has had no run.
        It is in the past only for a past `at` time, for a past start time with `missed=all` before the first run, or if
        the previous definition has overdue runs.
        """
        timing = parse_timing(self.expression, self.time_zone)
        if self.paused:
            return NEVER
        old, next_ms, last_ms, started_ms = previous or Progress(self, NEVER, NEVER)
        has_same_expression = self.expression == old.expression
        is_enabled_by_update = old.paused and not resuming
        if isinstance(timing, OneTime) and (not has_same_expression or is_enabled_by_update):
            due_ms = self.due_after(self.start_ms - 1, 0)
            # Without `started_ms`, manual runs may have displaced the run of this expression from the history.
            may_have_run = has_same_expression and not started_ms and due_ms <= last_ms
            if due_ms in started_ms or may_have_run:
                return NEVER
            return due_ms

        catches_up_from_start = self.missed == "all" and self.start_ms > 0 and not last_ms
        backfills = isinstance(timing, OneTime) or catches_up_from_start
        if backfills and not resuming:
            earliest_ms = 0
        elif next_ms:
            earliest_ms = min(now_ms, next_ms)
        else:
            earliest_ms = now_ms

        # The anchor is the time from which intervals are counted.
        phase_ms = next_ms or last_ms  # A paused or ended schedule has no next due time.
        if self.start_ms:
            anchor_ms = self.start_ms
        elif phase_ms and has_same_expression and not old.start_ms:
            anchor_ms = phase_ms
        elif isinstance(timing, Interval) and not timing.starts_immediately:
            anchor_ms = now_ms + timing.interval_ms
        else:
            anchor_ms = now_ms

        # `due_after` excludes its bound, and a run may be due at exactly `start_ms` or `earliest_ms`.
        after_ms = max(self.start_ms - 1, earliest_ms - 1, last_ms)
        return self.due_after(after_ms, anchor_ms)

    def due_after(self, after_ms: int, anchor_ms: int) -> int:
        """Returns the first due time after `after_ms`, or NEVER. Intervals are counted from `anchor_ms`."""
        due_ms = parse_timing(self.expression, self.time_zone).next_after(after_ms, anchor_ms)
        return due_ms if due_ms <= (self.end_ms or TIME_MS_MAX) else NEVER

    def advance(self, due_ms: int, now_ms: int) -> tuple[bool, int]:
        """Applies the policy for missed runs. Returns whether the run at `due_ms` starts, and the next due time."""
        if self.missed == "all" or now_ms - due_ms <= MISSED_AFTER_MS:
            return True, self.due_after(due_ms, due_ms)
        # The run is missed. Later missed runs are skipped, and `once` starts this one in their place.
        last_missed_ms = now_ms - MISSED_AFTER_MS - 1
        return self.missed == "once", self.due_after(last_missed_ms, due_ms)


class Progress(NamedTuple):
    """The stored definition of a schedule, and how far it has run."""

    schedule: Schedule
    next_due_ms: int
    last_due_ms: int
    """The latest due time that has had its run, or NEVER."""
    started_ms: frozenset[int] = frozenset()
    """The due times of the pending runs and of those in the history."""


class Run(Struct, frozen=True, omit_defaults=True, gc=False):
    """One pending or finished run of a schedule."""

    id: str
    due_ms: int
    state: RunState = "pending"
    attempts: int = 0
    """The number of attempts whose result was recorded. An attempt that a leader change interrupts is not counted."""
    error: str = ""
    time_ms: int = 0
    """The earliest time of the next attempt while the run is pending, and afterwards the time at which it finished."""
    exhausted: bool = False
    """Whether the target has failed permanently, so that further attempts go to the dead-letter target."""
    dead_letter_attempts: int = 0

    @property
    def schedule(self) -> str:
        return self.id.partition("@")[0]

    @property
    def is_manual(self) -> bool:
        return "@manual-" in self.id


def run_id(schedule: str, due_ms: int) -> str:
    """Returns the ID of a scheduled run, which is the same on every member and in every attempt."""
    return f"{schedule}@{format_time(due_ms)}"


def validate_name(name: str) -> None:
    """Raises ValueError unless `name` is NAME or GROUP/NAME."""
    has_valid_parts = all(NAME.fullmatch(part) for part in name.split("/", 1))
    if not has_valid_parts or name.startswith("default/"):
        raise ValueError("a schedule name has 1 to 64 letters, digits, dots, hyphens and underscores")
