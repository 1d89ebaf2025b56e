"""The state of one running query, and the table in which it holds an instant vector at all steps.

Every loop over series or samples works on slices and calls `QueryExecution.yield_if_due` between them. A slice takes a
few milliseconds, so a query never blocks the event loop for long.
"""

import asyncio
import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple, TypeAlias, TypeVar

import numpy as np
from numpy.typing import NDArray

from runtime.runtime import Clock
from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.limits import QueryLimits
from services.telemetry.series import Labels

Floats: TypeAlias = NDArray[np.float64]
Integers: TypeAlias = NDArray[np.int64]
Mask: TypeAlias = NDArray[np.bool_]
ItemT = TypeVar("ItemT")
ResultT = TypeVar("ResultT")

SLICE_SAMPLES = 65_536
SLICE_ROWS = 512
YIELD_INTERVAL_S = 0.005
SAMPLES_PER_LABEL_SET = 32
"""The number of samples that each new label set counts as toward the query's sample limit."""
ANNOTATIONS_MAX = 10
"""Maximum number of warnings, and of infos, in a result."""


class Table(NamedTuple):
    """An instant vector at all steps, with one row per series and one column per step.

    A value is undefined where `present` is false. A table has one consumer, which may modify it in place.
    """

    labels: list[Labels]
    values: Floats
    present: Mask


def row_slices(rows: int, steps: int) -> Iterator[slice]:
    """Splits a table's rows into ranges that each take a few milliseconds to process."""
    size = max(1, min(SLICE_ROWS, SLICE_SAMPLES // max(1, steps)))
    return (slice(start, min(start + size, rows)) for start in range(0, rows, size))


def slices_by_sample_count(offsets: Integers, items_max: int) -> Iterator[slice]:
    """Yields slices of up to `items_max` items and about SLICE_SAMPLES samples. `offsets` delimits the items."""
    start, count = 0, len(offsets) - 1
    while start < count:
        end = int(offsets.searchsorted(offsets[start] + SLICE_SAMPLES, "right")) - 1
        end = max(start + 1, min(end, start + items_max))
        yield slice(start, end)
        start = end


def too_many_samples_error() -> QueryError:
    """Returns the error for a query that exceeds the sample limit."""
    return QueryError("execution", "query processing would load too many samples into memory in query execution")


class QueryExecution:
    """Enforces the time and memory limits of a query, and collects its annotations."""

    def __init__(self, clock: Clock, limits: QueryLimits, deadline_s: float) -> None:
        self.limits = limits
        self.samples = 0
        """The number of samples that the query currently holds in memory."""
        self.warnings: list[str] = []
        self.infos: list[str] = []
        self._retained = 0
        self._now_s = clock.monotonic_s
        self._deadline_s = deadline_s
        self._yield_at_s = self._now_s()

    async def yield_if_due(self) -> None:
        """Yields to the event loop if the time slice is used up. Raises TimeoutError after the deadline."""
        now_s = self._now_s()
        if now_s >= self._yield_at_s:
            if now_s > self._deadline_s:
                raise TimeoutError
            await asyncio.sleep(0)
            self._yield_at_s = self._now_s() + YIELD_INTERVAL_S

    def reserve_samples(self, samples: int) -> None:
        """Counts samples toward the query's `samples_max` before allocation. Raises QueryError above that limit."""
        self.samples += samples
        if self.samples + self._retained > self.limits.samples_max:
            raise too_many_samples_error()

    def reserve_until_query_ends(self, samples: int) -> None:
        """Accounts for memory that may stay in use until the query ends, such as computed labels."""
        self._retained += samples
        self.reserve_samples(0)

    def allocate_table(self, labels: list[Labels], steps: int) -> Table:
        """Allocates a series-by-step result table in which no sample is present."""
        self.reserve_samples(len(labels) * steps)
        return Table(labels, np.zeros((len(labels), steps)), np.zeros((len(labels), steps), np.bool_))

    def add_warning(self, text: str) -> None:
        _add_annotation(self.warnings, f"PromQL warning: {text}")

    def add_info_annotation(self, text: str) -> None:
        _add_annotation(self.infos, f"PromQL info: {text}")

    async def map(self, function: Callable[[ItemT], ResultT], items: Sequence[ItemT]) -> list[ResultT]:
        """Returns `function(item)` for each item, yielding to the event loop. Each call should take microseconds."""
        results: list[ResultT] = []
        for rows in row_slices(len(items), 1):
            await self.yield_if_due()
            results += map(function, items[rows])
        return results

    async def sort_order(self, keys: Sequence[Any]) -> list[int]:
        """Returns the indexes of `keys` in ascending order of the keys."""
        runs = []
        for rows in row_slices(len(keys), 1):
            await self.yield_if_due()
            runs.append(sorted(range(rows.start, rows.stop), key=keys.__getitem__))
        merged = heapq.merge(*runs, key=keys.__getitem__)
        order: list[int] = []
        for _ in runs:
            await self.yield_if_due()
            order += islice(merged, SLICE_ROWS)
        return order


def _add_annotation(annotations: list[str], text: str) -> None:
    if len(annotations) < ANNOTATIONS_MAX and text not in annotations:
        annotations.append(text)
