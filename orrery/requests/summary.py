"""Groups requests by normalized statement or key pattern, for `orrery requests --summary` and the console. No I/O."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import lru_cache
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


class Group(msgspec.Struct, frozen=True):
    """The requests with one statement, or with one operation and key pattern."""

    protocol: str
    operation: str
    text: str
    """The normalized statement or the key patterns."""
    is_statement: bool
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


def to_executions(entries: Iterable[LogEntry]) -> list[Execution]:
    """Returns the parts of entries that a summary needs. A stream or blocking call counts once, at its start."""
    return [_to_execution(entry) for entry in entries if not entry.ends_stream]


def summarize(executions: Iterable[Execution], *, excludes_polling: bool = False) -> Summary:
    """Returns the summary of requests, which may be in any order."""
    ordered = sorted(executions, key=attrgetter("time"))
    merged = _merge_shapes(Counter(each.shape for each in ordered))
    polls = find_polls(ordered)
    kept: list[Execution] = []
    for position, execution in enumerate(ordered):
        is_poll = position in polls
        if not (is_poll and excludes_polling):
            kept.append(execution._replace(shape=merged[execution.shape], is_poll=is_poll))

    by_shape = defaultdict[Shape, list[Execution]](list)
    by_trace = defaultdict[str, list[Execution]](list)
    for execution in kept:
        by_shape[execution.shape].append(execution)
        if execution.trace_id:
            by_trace[execution.trace_id].append(execution)
    loops = find_loops(kept)
    groups = [_new_group(members, loops.get(shape)) for shape, members in by_shape.items()]
    traces = [_new_trace(members) for members in by_trace.values()]
    groups.sort(key=attrgetter("total_s"), reverse=True)
    traces.sort(key=attrgetter("total_s"), reverse=True)
    return Summary(len(kept), len(ordered) - len(kept), groups, traces)


def _to_execution(entry: LogEntry) -> Execution:
    statement = entry.statement or None
    if statement and statement.text:
        shape = Shape(entry.protocol, entry.operation, statement.id, (statement.text,))
    else:
        patterns = sorted(set(map(_key_pattern, entry.resources)))
        shape = Shape(entry.protocol, entry.operation, "", tuple(patterns))
    return Execution(
        time=entry.time,
        duration_s=entry.duration_s,
        shape=shape,
        connection=(entry.node, entry.connection),
        trace_id=statement.trace_id if statement else "",
        is_lookup=entry.access == "read" and bool(entry.resources),
        is_poll=entry.is_poll,
    )


@lru_cache(maxsize=4096)
def _key_pattern(name: str) -> str:
    """Returns a name with `*` for each UUID, date and word that contains a digit."""
    return _WORD.sub(lambda word: word[0] if word[0].isalpha() else "*", without_generated_parts(name))


def _merge_shapes(shapes: Iterable[Shape]) -> dict[Shape, Shape]:
    """Returns the shape of each shape's group. It joins the spellings of a statement, and keys such as `user:ann`."""
    first_spellings: dict[tuple[str, str], Shape] = {}
    siblings = defaultdict[str, set[str]](set)
    for shape in shapes:
        if shape.statement_id:
            first_spellings.setdefault((shape.protocol, shape.statement_id), shape)
        else:
            for name in shape.texts:
                siblings[_without_last_segment(name)].add(name)
    patterns: dict[str, str] = {}
    for pattern, names in siblings.items():
        if len(names) >= SIBLINGS_MIN:
            patterns |= dict.fromkeys(names, pattern)

    merged: dict[Shape, Shape] = {}
    for shape in shapes:
        if shape.statement_id:
            merged[shape] = first_spellings[shape.protocol, shape.statement_id]
        else:
            texts = sorted({patterns.get(name, name) for name in shape.texts})
            texts[PATTERNS_MAX:] = ["…"] if len(texts) > PATTERNS_MAX else []
            merged[shape] = shape._replace(texts=tuple(texts))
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
        text=" ".join(shape.texts),
        is_statement=bool(shape.statement_id),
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
