"""Histories of client requests and responses, in Jepsen's format with one JSON object per line.

Every checker relies on these rules:

1. Line order is event order. `time` is only for timelines, because the clocks of different hosts disagree.
2. An invocation is written before the request is sent, and a completion after the response arrives. A line missing
   at the end is therefore an unobserved completion, never an effect without a request.
3. An `ok` operation took effect between its two lines. A `fail` operation never takes effect. An `info` operation, or
   one without a completion, may take effect at any time after its invocation, or never.
4. A process has one open operation at a time. It may continue after an `info`; that operation stays open forever.

Reference: jepsen.history, https://github.com/jepsen-io/history.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Literal, TypeAlias

import msgspec

from runtime.decode_errors import DECODE_ERRORS

Json: TypeAlias = "bool | int | float | str | list[Json] | dict[str, Json] | None"
Key: TypeAlias = str | int | None
Process: TypeAlias = str | int
Outcome: TypeAlias = Literal["ok", "fail", "info"]
EventType: TypeAlias = Literal["invoke", "ok", "fail", "info"]

NEVER = sys.maxsize
"""Completion line number of an indeterminate operation. It sorts after every real line."""
NEMESIS = "nemesis"
"""Name of the process that records injected faults. Checkers skip its lines."""


@dataclass(frozen=True, slots=True)
class HistoryLimits:
    """Input limits that keep a malformed history file from exhausting the machine's resources."""

    line_bytes_max: int = 1 << 20
    """Maximum line length, including the line terminator."""
    file_bytes_max: int = 1 << 30
    events_max: int = 2_000_000
    depth_max: int = 12
    """Maximum nesting depth of lists and objects in `value`."""


class HistoryUnreadable(ValueError):
    """The history is malformed. `line` is the 1-based line number and `problem` describes the error."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line
        self.problem = problem


class _HistoryLine(msgspec.Struct, forbid_unknown_fields=True):
    process: Process
    type: EventType
    f: Annotated[str, msgspec.Meta(min_length=1)]
    key: Key = None
    value: Any = None
    time: int = 0
    index: int | None = None
    error: Any = None


@dataclass(frozen=True, slots=True)
class Event:
    """One event of an operation history: an invocation or a completion, stored as one line."""

    line: int
    """1-based line number, which defines the event order."""
    process: Process
    type: EventType
    f: str
    """The operation's name, such as `read`, `put` or `txn`."""
    key: Key
    value: Json
    time_ns: int
    """Timestamp from the recorder's clock, or 0 if the line has none."""
    error: Json = None


@dataclass(frozen=True, slots=True)
class Operation:
    """An operation in a recorded history: an invocation paired with its outcome."""

    number: int
    """0-based index in invocation order, unique within a history."""
    process: Process
    f: str
    key: Key
    input: Json
    output: Json
    """The value in the operation's completion event, or None if there is no such value."""
    outcome: Outcome
    invoked: int
    """1-based line number of the invocation in the history file."""
    completed: int
    """Line number of the completion. NEVER for `info`, because the operation may take effect at any later time."""
    invoked_ns: int = 0
    completed_ns: int = 0

    def precedes(self, other: "Operation") -> bool:
        return self.completed < other.invoked

    @property
    def line_range(self) -> str:
        if self.completed == NEVER:
            return f"line {self.invoked}, no answer"
        return f"lines {self.invoked}-{self.completed}"


@dataclass(frozen=True, slots=True)
class History:
    """The operations of a history, in the order of their invocations, failed and open ones included."""

    operations: tuple[Operation, ...]
    name: str = "history"

    def __len__(self) -> int:
        return len(self.operations)


def canonical_json(value: Json) -> str:
    """Returns the value as JSON with sorted keys, for comparison as text (in Python, 1 == 1.0 == True)."""
    return msgspec.json.encode(value, order="sorted").decode()


def read_history(path: Path, limits: HistoryLimits | None = None) -> History:
    """Reads a history file. Raises HistoryUnreadable, or OSError if the file cannot be read."""
    limits = limits or HistoryLimits()
    with path.open("rb") as file:
        lines = iter(lambda: file.readline(limits.line_bytes_max + 1), b"")
        return pair_events(parse_events(lines, limits), path.name)


def parse_events(lines: Iterable[bytes], limits: HistoryLimits | None = None) -> Iterator[Event]:
    """Parses lines into events. Empty lines are skipped but keep their line numbers. Raises HistoryUnreadable."""
    limits = limits or HistoryLimits()
    total_bytes = events = 0
    last_index = -1
    decoder = msgspec.json.Decoder(_HistoryLine)
    for number, line in enumerate(lines, 1):
        total_bytes += len(line)
        if len(line) > limits.line_bytes_max:
            raise HistoryUnreadable(number, f"longer than {limits.line_bytes_max} bytes")
        if total_bytes > limits.file_bytes_max:
            raise HistoryUnreadable(number, f"the history is larger than {limits.file_bytes_max} bytes")
        if not line.strip():
            continue
        events += 1
        if events > limits.events_max:
            raise HistoryUnreadable(number, f"more than {limits.events_max} events")
        try:
            parsed = decoder.decode(line)
        except DECODE_ERRORS as error:
            raise HistoryUnreadable(number, f"not a valid JSON event: {error}") from error
        if parsed.index is not None:
            if parsed.index <= last_index:
                raise HistoryUnreadable(
                    number, f"index {parsed.index} is not greater than the previous index {last_index}"
                )
            last_index = parsed.index
        if _exceeds_nesting_depth(parsed.value, limits.depth_max):
            raise HistoryUnreadable(number, f"value is nested deeper than {limits.depth_max}")
        yield Event(number, parsed.process, parsed.type, parsed.f, parsed.key, parsed.value, parsed.time, parsed.error)


def _exceeds_nesting_depth(value: Json, depth: int) -> bool:
    if isinstance(value, list):
        return depth == 0 or any(_exceeds_nesting_depth(part, depth - 1) for part in value)
    if isinstance(value, dict):
        return depth == 0 or any(_exceeds_nesting_depth(part, depth - 1) for part in value.values())
    return False


def pair_events(events: Iterable[Event], name: str = "history") -> History:
    """Pairs invocations with their completions. Raises HistoryUnreadable if they do not match."""
    open_operations: dict[Process, tuple[int, Event]] = {}
    operations: list[Operation] = []
    for event in events:
        if event.process == NEMESIS:
            continue
        if event.type == "invoke":
            if event.process in open_operations:
                _, invocation = open_operations[event.process]
                line = invocation.line
                raise HistoryUnreadable(event.line, f"process {event.process!r} has an open operation from line {line}")
            open_operations[event.process] = (len(operations), event)
            operations.append(_pending_operation(len(operations), event))
            continue
        if event.process not in open_operations:
            raise HistoryUnreadable(event.line, f"{event.type} of process {event.process!r} has no invocation")
        number, invocation = open_operations.pop(event.process)
        has_matching_key = event.key is None or event.key == invocation.key
        if event.f != invocation.f or not has_matching_key:
            asked = f"{invocation.f} of key {invocation.key!r} in line {invocation.line}"
            raise HistoryUnreadable(event.line, f"{event.f} of key {event.key!r} completes {asked}")
        operations[number] = replace(
            operations[number],
            output=event.value,
            outcome=event.type,
            completed=NEVER if event.type == "info" else event.line,
            completed_ns=event.time_ns,
        )
    return History(tuple(operations), name)


def _pending_operation(number: int, event: Event) -> Operation:
    return Operation(
        number=number,
        process=event.process,
        f=event.f,
        key=event.key,
        input=event.value,
        output=None,
        outcome="info",
        invoked=event.line,
        completed=NEVER,
        invoked_ns=event.time_ns,
        completed_ns=event.time_ns,
    )


@dataclass(frozen=True, slots=True)
class Invocation:
    """A handle that `Recorder.invoke` returns and the completion methods accept."""

    process: Process
    f: str
    key: Key


class HistoryRecorder:
    """Writes a history as it happens. Call `invoke` before sending a request, and `ok`, `fail` or `info` afterwards.

    `append` receives each line as bytes and must store it before returning. `now_ns` returns the current time. Both are
    injected so that the simulator can record to memory in virtual time, and the chaos runner to a file.
    """

    def __init__(self, append: Callable[[bytes], object], now_ns: Callable[[], int]) -> None:
        self._append = append
        self._now_ns = now_ns
        self._index = 0
        self._busy: set[Process] = set()

    def invoke(self, process: Process, f: str, key: Key = None, value: Json = None) -> Invocation:
        """Records an invocation. Raises ValueError if the process already has an open operation."""
        if process in self._busy:
            raise ValueError(f"process {process!r} has an operation open")
        self._busy.add(process)
        invocation = Invocation(process, f, key)
        self._write(invocation, "invoke", value, None)
        return invocation

    def ok(self, invocation: Invocation, value: Json = None) -> None:
        self._complete(invocation, "ok", value, None)

    def fail(self, invocation: Invocation, value: Json = None, error: Json = None) -> None:
        """Records that the operation did not and will never take effect. Use it only for definite errors."""
        self._complete(invocation, "fail", value, error)

    def info(self, invocation: Invocation, value: Json = None, error: Json = None) -> None:
        """Records an indeterminate outcome: a timeout, a broken connection or any other indefinite error."""
        self._complete(invocation, "info", value, error)

    def record_fault(self, f: str, value: Json = None) -> None:
        """Records that a fault was injected or healed. Checkers skip the line."""
        self._write(Invocation(NEMESIS, f, None), "info", value, None)

    def _complete(self, invocation: Invocation, kind: EventType, value: Json, error: Json) -> None:
        if invocation.process not in self._busy:
            raise ValueError(f"process {invocation.process!r} has no open operation")
        self._busy.discard(invocation.process)
        self._write(invocation, kind, value, error)

    def _write(self, invocation: Invocation, kind: EventType, value: Json, error: Json) -> None:
        line: dict[str, Json] = {"index": self._index, "time": self._now_ns(), "process": invocation.process}
        line |= {"type": kind, "f": invocation.f}
        if invocation.key is not None:
            line["key"] = invocation.key
        line["value"] = value
        if error is not None:
            line["error"] = error
        self._append(msgspec.json.encode(line) + b"\n")
        self._index += 1


@contextmanager
def open_recorder(path: Path, now_ns: Callable[[], int]) -> Iterator[HistoryRecorder]:
    """Yields a recorder that writes to a new file. Writes are unbuffered, so a recorder crash loses no line.

    Raises FileExistsError instead of overwriting an existing history.
    """
    with path.open("xb", buffering=0) as file:
        yield HistoryRecorder(file.write, now_ns)
