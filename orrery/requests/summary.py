"""Groups requests by normalized statement or key pattern, for `orrery requests --summary` and the console. No I/O."""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import lru_cache
from itertools import chain
from operator import attrgetter

import msgspec

from cluster.pipeline.log_entry import LogEntry
from orrery.explore.names import without_generated_parts
from orrery.requests.repetitions import Execution, Loop, Shape, find_loops, find_polls

SIBLINGS_MIN = 5
"""The number of keys that differ only in their last segment, from which that segment counts as a value."""
PATTERNS_MAX = 3
"""The number of a request's distinct key patterns that its group shows."""

_WORD = re.compile(r"[^\W_]++")
_SEPARATORS = ":/"
_ADDRESS_SEGMENT = re.compile(r"(?<![^:/])[^:/@]*+@[^:/]*+")
_GENERATED_WORD = re.compile(r"\d|[b-df-hj-np-tv-xz]{6}", re.IGNORECASE)
"""A digit, or more consecutive consonants than ordinary words have."""


class Group(msgspec.Struct, frozen=True):
    """The requests with one statement, or with one operation and key pattern."""

    protocol: str
    operation: str
    request: str
    """The normalized statement, or `PROTOCOL:OPERATION` and the key patterns."""
    count: int
    total_s: float
    slowest_s: float
    is_polling: bool
    """Whether most of the requests are polls."""
    n_plus_one: Loop | None
    """The longest loop that looks like N+1, or None."""


class Trace(msgspec.Struct, frozen=True):
    """The statements with one trace ID in their `traceparent` comment."""

    trace_id: str
    count: int
    total_s: float
    slowest_s: float
    most_repeated: str
    most_repeated_count: int


class Summary(msgspec.Struct, frozen=True):
    """The groups and the traces, each by descending total time."""

    count: int
    excluded_polls: int
    """The number of polls that were left out. `count` does not include them."""
    groups: list[Group]
    traces: list[Trace]


def to_executions(entries: Iterable[LogEntry], matches: Callable[[LogEntry], bool]) -> list[Execution]:
    """Returns the parts of entries that a summary needs. A stream or blocking call counts once, at its start."""
    return [_to_execution(entry, is_selected=matches(entry)) for entry in entries if not entry.ends_stream]


def summarize(executions: Iterable[Execution], *, excludes_polling: bool = False) -> Summary:
    """Returns the summary of requests, which may be in any order."""
    ordered = sorted(executions, key=attrgetter("time"))
    merged = _merge_shapes({each.shape for each in ordered})
    polls = find_polls(ordered)
    for position, execution in enumerate(ordered):
        ordered[position] = execution._replace(shape=merged[execution.shape], is_poll=position in polls)
    loops = find_loops(ordered)
    _share_batch_durations(ordered)
    selected = [each for each in ordered if each.is_selected]
    kept = [each for each in selected if not (each.is_poll and excludes_polling)]

    by_shape = defaultdict[Shape, list[Execution]](list)
    by_trace = defaultdict[str, list[Execution]](list)
    for execution in kept:
        by_shape[execution.shape].append(execution)
        if execution.trace_id:
            by_trace[execution.trace_id].append(execution)
    groups = [_new_group(members, loops.get(shape)) for shape, members in by_shape.items()]
    traces = [_new_trace(members) for members in by_trace.values()]
    groups.sort(key=attrgetter("total_s"), reverse=True)
    traces.sort(key=attrgetter("total_s"), reverse=True)
    return Summary(len(kept), len(selected) - len(kept), groups, traces)


def _to_execution(entry: LogEntry, *, is_selected: bool) -> Execution:
    statement = entry.statement or None
    if statement and statement.text:
        shape = Shape(entry.protocol, entry.operation, statement.id, statement.text)
    else:
        patterns = sorted(set(map(_key_pattern, entry.resources)))
        shape = Shape(entry.protocol, entry.operation, key_patterns=tuple(patterns))
    return Execution(
        time=entry.time,
        duration_s=entry.duration_s,
        shape=shape,
        connection=(entry.node, entry.connection),
        trace_id=statement.trace_id if statement else "",
        is_statement=statement is not None,
        is_lookup=entry.access == "read" and bool(entry.resources),
        is_poll=entry.is_poll,
        is_selected=is_selected,
    )


def _share_batch_durations(ordered: list[Execution]) -> None:
    """Divides the time of each query or pipeline among its statements, whose results the server sends together."""
    batches = defaultdict[object, list[list[int]]](list)
    end_times: dict[object, float] = {}
    for position, execution in enumerate(ordered):
        if execution.is_statement:
            connection = execution.connection
            if execution.time >= end_times.get(connection, execution.time):
                batches[connection].append([])
            batches[connection][-1].append(position)
            end_times[connection] = execution.time + execution.duration_s
    for batch in chain.from_iterable(batches.values()):
        first = ordered[batch[0]]
        last = ordered[batch[-1]]
        share_s = round((last.time - first.time + last.duration_s) / len(batch), 6)
        for position in batch:
            ordered[position] = ordered[position]._replace(duration_s=share_s)


@lru_cache(maxsize=4096)
def _key_pattern(name: str) -> str:
    """Returns a name with `*` for each UUID, date, email address and word that looks generated."""
    pattern = _ADDRESS_SEGMENT.sub("*", without_generated_parts(name))
    return _WORD.sub(lambda word: "*" if _GENERATED_WORD.search(word[0]) else word[0], pattern)


def _merge_shapes(shapes: Collection[Shape]) -> dict[Shape, Shape]:
    """Returns the shape of each shape's group. It joins keys without digits, such as `user:ann` and `user:bob`."""
    names = {name for shape in shapes for name in shape.key_patterns}
    sibling_counts = Counter(map(_without_last_segment, names))
    merged: dict[Shape, Shape] = {}
    for shape in shapes:
        patterns = set()
        for name in shape.key_patterns:
            pattern = _without_last_segment(name)
            patterns.add(pattern if sibling_counts[pattern] >= SIBLINGS_MIN else name)
        shown = sorted(patterns)
        if len(shown) > PATTERNS_MAX:
            shown[PATTERNS_MAX:] = ["…"]
        merged[shape] = shape._replace(key_patterns=tuple(shown))
    return merged


def _without_last_segment(name: str) -> str:
    """Returns a name with `*` after its last separator. A name without one, such as a table's, stays as it is."""
    end = max(map(name.rfind, _SEPARATORS))
    return name if end < 0 else f"{name[: end + 1]}*"


def _new_group(members: Sequence[Execution], loop: Loop | None) -> Group:
    shape = members[0].shape
    durations_s = [each.duration_s for each in members]
    poll_count = sum(each.is_poll for each in members)
    return Group(
        protocol=shape.protocol,
        operation=shape.operation,
        request=str(shape),
        count=len(members),
        total_s=round(sum(durations_s), 6),
        slowest_s=max(durations_s),
        is_polling=poll_count > len(members) / 2,
        n_plus_one=loop,
    )


def _new_trace(members: Sequence[Execution]) -> Trace:
    durations_s = [each.duration_s for each in members]
    [(shape, count)] = Counter(each.shape for each in members).most_common(1)
    return Trace(members[0].trace_id, len(members), round(sum(durations_s), 6), max(durations_s), str(shape), count)
