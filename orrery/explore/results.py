"""The results of an exploration, which the explorer produces and the reports read."""

from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from cluster.pipeline.log_entry import LogEntry

RunOutcome: TypeAlias = Literal[
    "tolerated", "surfaced", "wrong-result", "wrong-state", "hang", "suspicion", "flaky", "not-reached"
]
FINDING_OUTCOMES: tuple[RunOutcome, ...] = ("wrong-result", "wrong-state", "hang")


@dataclass(frozen=True, slots=True)
class Difference:
    """A row, key, object or message that differs from that of a correct run."""

    place: str
    """The protocol and the table, key, bucket or queue, such as `postgres:tasks`."""
    actual: str
    """The differing values, such as `status=RUNNING`. It is empty if the entry is missing."""
    expected: str
    """The same values after a correct run. It is empty if that run has no such entry."""


@dataclass(frozen=True, slots=True)
class Interruption:
    """The point at which the application was stopped."""

    cause: Literal["crash", "error", "race", "expiry"]
    before: str
    """The last request that it had completed, such as `postgres:COMMIT`, or empty."""
    after: str
    """The request that it was about to send, or empty."""


@dataclass(slots=True, kw_only=True)
class Rerun:
    """The classified result of one test under one rule."""

    test: str
    """The runner's name of the test, or the whole command if it is explored as one."""
    rule: str
    outcome: RunOutcome
    replay: list[str]
    """The words of the command that repeats the run. Reports quote them for a POSIX shell."""
    duration_s: float
    message: str = ""
    """The failure in one line, such as `assert 20 == 10`."""
    location: str = ""
    """The `PATH:LINE` of the failure, or of the application's code in which a test hangs."""
    output: str = ""
    """The end of the traceback or of the command's output."""
    requests: list[LogEntry] = field(default_factory=list)
    """The requests around the faulted one, in time order, with hints. Findings, suspicions and warnings keep them."""
    was_retried: bool = False
    """Whether the client sent the faulted request again."""
    was_applied_twice: bool = False
    """Whether a write that is not idempotent was applied twice. In a passing test, this is a warning."""
    waits_without_limit: bool = False
    """Whether the client was still waiting or retrying at the end of a run under `silence` or `outage`.

    With the outcome `tolerated`, this is a warning.
    """
    has_lost_thread: bool = False
    """Whether the test hangs after the fault has ended a thread that the application has started."""
    doubt: str = ""
    """The reason that a suspicion is no finding, such as `the application has logged the error`."""
    function: str = ""
    """The application's function that sent the faulted request, such as `Worker.claim`, if it is known."""
    function_location: str = ""
    """The `PATH:LINE` of that request in the function."""
    interruption: Interruption | None = None
    differences: list[Difference] = field(default_factory=list)
    """The evidence of the outcome `wrong-state`."""

    @property
    def is_finding(self) -> bool:
        return self.outcome in FINDING_OUTCOMES

    @property
    def is_warning(self) -> bool:
        return self.outcome == "tolerated" and (self.was_applied_twice or self.waits_without_limit)


@dataclass(slots=True, kw_only=True)
class Exploration:
    """Everything that is known so far, also after an interruption."""

    command: list[str]
    tests: list[str] = field(default_factory=list)
    """The tests that pass without faults and send requests."""
    skipped_tests: dict[str, str] = field(default_factory=dict)
    """The reason for each other test, such as `it fails without faults`."""
    failing_tests: list[str] = field(default_factory=list)
    """The skipped tests that fail without faults. An exploration with any is never reported as clean."""
    incomplete_tests: dict[str, list[str]] = field(default_factory=dict)
    """The reasons for each passing test that could not be explored, or only in part. They rule out a clean result."""
    command_problem: str = ""
    """The reason that the tests are only a part of the command, or empty. It also rules out a clean result."""
    reruns: list[Rerun] = field(default_factory=list)
    unexplored: int = 0
    """The number of planned reruns that did not run."""
    stop_reason: str = ""
    """Why the exploration ended early or could not start, such as `interrupted`, or empty."""
    duration_s: float = 0.0
