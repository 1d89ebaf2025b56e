"""A test, and the record of one of its runs."""

from dataclasses import dataclass, field
from typing import Literal, TypeAlias

import msgspec

from cluster.pipeline.log_entry import LogEntry

Status: TypeAlias = Literal["passed", "failed", "skipped", "hang", "missing", "incomplete"]
"""`missing` means that another process of the runner did not collect the test. `incomplete` stands for
the command's steps after its first pytest process, if they fail or start pytest again.
"""


@dataclass(frozen=True, slots=True)
class Target:
    """A test, or a command that is explored as a whole."""

    name: str
    command: tuple[str, ...]
    """The command that runs the test. Unless `needs_selection` is set, it runs no other."""
    is_pytest: bool = False
    needs_selection: bool = False
    """Whether the plugin must select the test, because the command does not end with pytest's arguments."""


@dataclass(frozen=True, slots=True)
class Caller:
    """The innermost frame of the application in the stack that has sent a request."""

    function: str
    """The qualified name, such as `Worker.claim`."""
    location: str
    """The `PATH:LINE` in that function."""
    outer_function: str = field(default="", compare=False)
    """The application's function that has called `function`, or empty."""


class CallRecord(msgspec.Struct, array_like=True):
    """A call from a pytest test into the application, during which the test made no other."""

    function: str
    number: int
    """The position among the test's calls of the same function, from 1."""
    start_s: float
    end_s: float
    """The Unix time of its return. `start_s` is a Unix time too."""
    result: str
    """A phrase such as `returns None` or `raises KeyError`."""
    location: str = ""
    """The `PATH:LINE` at which the function is defined."""
    object_id: int = 0
    """The identity of the object that the call constructs, or that is its only argument. It is 0 for other calls."""


class ErrorText(msgspec.Struct, frozen=True):
    """An exception in the test's process."""

    types: list[str]
    """The names of its class and of the base classes."""
    message: str


class Failure(msgspec.Struct, kw_only=True):
    """The first failure of a run."""

    phase: str = "call"
    """`setup`, `call` or `teardown`."""
    message: str
    location: str = ""
    source: str = ""
    """The line of code at `location`."""
    output: str = ""
    is_about_logs: bool = False
    """Whether the failed assertion checks only captured logs or the mock of a logger."""
    errors: list[ErrorText] = []
    """The exception that failed the test, then the others that reached it. Without any, only the output is known."""
    logged: list[ErrorText] = []
    """The exceptions that the application has logged."""


@dataclass(slots=True, kw_only=True)
class Observation:
    """The result of one run of a test, before it is classified."""

    status: Status = "passed"
    failure: Failure | None = None
    thread_errors: list[ErrorText] = field(default_factory=list)
    """The errors that have ended threads and tasks, except for `application_thread_errors`."""
    application_thread_errors: list[ErrorText] = field(default_factory=list)
    """The errors that have ended the threads that the application has started itself."""
    requests: list[LogEntry] = field(default_factory=list)
    """The requests of the test's body, in the order of their arrival."""
    has_lost_requests: bool = False
    """Whether a node has overwritten some of the requests, which `requests` then lacks."""
    own_requests: frozenset[int] = frozenset()
    """The positions in `requests` of those that the test's code sent directly through a client library."""
    direct_requests: frozenset[int] = frozenset()
    """The positions of those whose response the client library returns to the test function itself."""
    callers: dict[int, Caller] = field(default_factory=dict)
    """The known callers of the application's requests, by position.

    They are recorded under pytest, in baselines and under a rule that names a sender.
    """
    calls: list[CallRecord] = field(default_factory=list)
    """The test's calls in the order of their ends. Only baselines under pytest have them."""
    has_unknown_calls: bool = False
    """Whether `calls` is empty because the suite has run under another trace function, such as that of coverage.py."""
    has_sleep: bool = False
    """Whether the code of the test sleeps between its calls. It is known whenever `calls` is."""
    send_times: dict[int, list[float]] = field(default_factory=dict)
    """The Unix times of those runs' writes to Python's sockets, by the socket's local port."""
    limits_duration: bool = False
    """Whether the test has a time limit of its own, such as that of pytest-timeout."""
    hides_handled_errors: bool = False
    """Whether the runner reports neither the errors that the test has caught nor the code of a failed assertion."""
    hits: int = 0
    duration_s: float = 0.0
    setup_s: float = 0.0
    """The part of the duration before the body, with the session fixtures that no earlier test has used."""
    ended: float = 0.0
    """The Unix time at which the body ended."""
    output: str = ""
    """The output of a command that is not pytest."""
    exit_message: str = ""
    """The description of such a command's exit, if it has failed."""

    def is_sent_by(self, position: int, function: str) -> bool:
        """Returns whether a function has sent a request, directly or through one other function."""
        caller = self.callers.get(position)
        return caller is not None and function in (caller.function, caller.outer_function)
