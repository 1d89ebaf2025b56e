"""Recognizes polling and N+1 loops among requests.

The rule for N+1 follows Sentry's detector: a source query, and then at least five executions of another one. It differs
in two ways. Other reads may lie between the executions, as when a serializer loads several relations of each row. And
it needs no minimum duration, because a local server responds much faster than one in production.
"""

from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import median
from typing import NamedTuple

import msgspec

REPETITIONS_MIN = 5
"""The number of executions that makes a loop, or a series of polls."""
PAUSE_S_MAX = 0.1
"""The longest pause within a loop that has no trace ID."""
POLL_INTERVAL_S_MIN = 0.05
POLL_JITTER_MAX = 0.25
"""The share of the median interval by which a regular interval differs from it."""
REGULAR_SHARE_MIN = 0.75
"""The share of a poller's intervals that are regular. A worker does not pause after it has found a job."""
SOURCE_DISTANCE_MAX = 100
"""The number of reads before a loop among which its source is searched."""
EARLY_EXECUTIONS_MAX = 3
"""The number of a loop's reads that may precede its source, as that of the current user precedes a list of authors.
It is below REPETITIONS_MIN, so those reads never count as a loop."""


class Shape(NamedTuple):
    """The attributes that the requests of a group share."""

    protocol: str
    operation: str
    statement_id: str = ""
    statement: str = ""
    key_patterns: tuple[str, ...] = ()
    """Empty if there is a statement."""

    def __str__(self) -> str:
        return self.statement or " ".join((f"{self.protocol}:{self.operation}", *self.key_patterns))


class Execution(NamedTuple):
    """One request, without the attributes that a summary does not need."""

    time: float
    duration_s: float
    shape: Shape
    connection: tuple[str, str]
    """The node, and the client's address."""
    trace_id: str
    is_statement: bool
    is_lookup: bool
    """Whether it reads a named resource."""
    is_poll: bool
    is_selected: bool
    """Whether it matches the user's filters. The other requests can still start or end a loop."""


class Loop(msgspec.Struct, frozen=True):
    """The repetitions of a read."""

    repetitions: int
    """The greatest number of executions after one execution of the source."""
    source: str
    """The read that precedes the loop, which has probably returned its items."""
    trace_id: str


def find_polls(executions: Sequence[Execution]) -> set[int]:
    """Returns the positions of the protocols' own polls, and of requests that a connection repeats at a steady pace."""
    polls: set[int] = set()
    series = defaultdict[tuple[object, Shape], list[int]](list)
    for position, execution in enumerate(executions):
        if execution.is_poll:
            polls.add(position)
        series[execution.connection, execution.shape].append(position)
    for positions in series.values():
        if _is_periodic([executions[position].time for position in positions]):
            polls.update(positions)
    return polls


def _is_periodic(times: Sequence[float]) -> bool:
    if len(times) < REPETITIONS_MIN:
        return False
    intervals_s = [later - earlier for earlier, later in pairwise(times)]
    usual_s = median(intervals_s)
    regular_count = sum(abs(each - usual_s) <= POLL_JITTER_MAX * usual_s for each in intervals_s)
    return usual_s >= POLL_INTERVAL_S_MIN and regular_count >= REGULAR_SHARE_MIN * len(intervals_s)


def find_loops(executions: Sequence[Execution]) -> dict[Shape, Loop]:
    """Returns the longest N+1 loop of each shape that has one. The executions must be in chronological order."""
    longest: dict[Shape, Loop] = {}
    for reads in _split_into_scopes(executions):
        for shape, loop in _find_loops_in_scope(reads):
            if shape not in longest or loop.repetitions > longest[shape].repetitions:
                longest[shape] = loop
    return longest


def _split_into_scopes(executions: Sequence[Execution]) -> Iterator[list[Execution]]:
    """Yields the reads of each trace, and each run of a connection's other reads.

    A run stands for one request to the application. It ends at a pause, a write or the end of a transaction.
    """
    traces = defaultdict[str, list[Execution]](list)
    runs: dict[tuple[str, str], list[Execution]] = {}
    for execution in executions:
        if execution.trace_id:
            if execution.is_lookup:
                traces[execution.trace_id].append(execution)
            continue
        run = runs.setdefault(execution.connection, [])
        if run and not (execution.is_lookup and _follows(run[-1], execution)):
            yield run
            run = []
            runs[execution.connection] = run
        if execution.is_lookup:
            run.append(execution)
    yield from traces.values()
    yield from runs.values()


def _follows(earlier: Execution, later: Execution) -> bool:
    """Returns whether a request starts soon after another has finished. Requests in a pipeline overlap instead."""
    pause_s = later.time - (earlier.time + earlier.duration_s)
    return 0 <= pause_s <= PAUSE_S_MAX


def _find_loops_in_scope(reads: Sequence[Execution]) -> Iterator[tuple[Shape, Loop]]:
    """Yields each read that runs REPETITIONS_MIN times before an earlier one recurs. The nearest such is its source."""
    positions = defaultdict[Shape, list[int]](list)
    for position, read in enumerate(reads):
        positions[read.shape].append(position)
    for shape, repeated in positions.items():
        first = repeated[0]
        if len(repeated) < REPETITIONS_MIN or reads[first].is_poll:
            continue
        candidates: list[Execution] = []
        for start in repeated[: EARLY_EXECUTIONS_MAX + 1]:
            candidates += reversed(reads[max(0, start - SOURCE_DISTANCE_MAX) : start])
        for source in dict.fromkeys(read.shape for read in candidates):
            counts_by_source_execution = Counter(bisect(positions[source], position) for position in repeated)
            repetitions = max(counts_by_source_execution.values())
            if repetitions >= REPETITIONS_MIN:
                yield shape, Loop(repetitions, str(source), reads[first].trace_id)
                break
