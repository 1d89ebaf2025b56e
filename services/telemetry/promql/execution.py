"""The state of one running query, and the table in which it holds an instant vector at all steps.

Every loop over series or samples works on slices and calls `QueryExecution.yield_if_due` between them. A slice takes a
few milliseconds, so a query never blocks the event loop for long.
"""

import asyncio
import heapq
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice, takewhile
from typing import Any, NamedTuple, TypeAlias, TypeVar

import numpy as np
from numpy.typing import NDArray

from runtime.runtime import Clock
from services.telemetry.histogram import Histogram, is_reference, to_numbers, to_references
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
RANGE_CELLS = 2_000_000
CELLS_PER_SAMPLE = 4
"""The tables of a range of steps may have this many cells for each sample that it has read, or else RANGE_CELLS."""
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
    start = 0
    count = len(offsets) - 1
    while start < count:
        end = int(offsets.searchsorted(offsets[start] + SLICE_SAMPLES, "right")) - 1
        end = max(start + 1, min(end, start + items_max))
        yield slice(start, end)
        start = end


def too_many_samples_error() -> QueryError:
    """Returns the error for a query that exceeds the sample limit."""
    return QueryError("execution", "query processing would load too many samples into memory in query execution")


class TooManySteps(Exception):
    """The tables of the current range of steps are too large. The range must be split."""


@dataclass(slots=True)
class RangeUsage:
    """The memory, in samples, that the evaluation of one range of steps uses."""

    can_split: bool
    earlier: int
    """The memory that the query held before the range."""
    read: int = 0
    """The samples that selectors and subqueries have returned."""
    has_room: bool = True
    """Whether the tables have stayed small enough for a range with twice as many steps."""
    computed_labels: int = 0
    """The size of the label values that functions have created. It is set when the range ends."""


class QueryExecution:
    """Enforces the time and memory limits of a query, and collects its annotations."""

    def __init__(self, clock: Clock, limits: QueryLimits, deadline_s: float) -> None:
        self.limits = limits
        self.samples = 0
        """The number of samples that the query currently holds in memory."""
        self.warnings: list[str] = []
        self.infos: list[str] = []
        self.histograms: dict[int, Histogram] = {}
        """The histograms to which the query's values refer, by ascending number."""
        self.next_histogram = 0
        """The number that the next held histogram gets."""
        self._histogram_samples = 0
        """The size of `histograms`, in samples of 8 bytes."""
        self._retained = 0
        """The memory, in samples, that is reserved until its range of steps ends."""
        self._range = RangeUsage(can_split=False, earlier=0)
        """The usage of the innermost range of steps that is being evaluated."""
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
        if self._held_samples() > self.limits.samples_max:
            raise too_many_samples_error()

    def reserve_cells(self, cells: int) -> None:
        """Reserves samples whose number grows with the steps. Raises TooManySteps if fewer steps should be tried."""
        usage = self._range
        if usage.can_split:
            available = (self.limits.samples_max - usage.earlier) // 2
            cells_max = min(available, max(RANGE_CELLS, CELLS_PER_SAMPLE * usage.read))
            used = self._held_samples() + cells - usage.earlier
            if used > cells_max:
                raise TooManySteps
            if 4 * used > cells_max:
                usage.has_room = False
        self.reserve_samples(cells)

    def reserve_until_range_ends(self, samples: int) -> None:
        """Accounts for memory that can outlive the table for which it was allocated, such as computed labels."""
        self._retained += samples
        self.reserve_samples(0)  # Checks the limit.

    def count_read_samples(self, samples: int) -> None:
        self._range.read += samples

    @contextmanager
    def step_range(self, steps: int) -> Iterator[RangeUsage]:
        """Accounts for the evaluation of a range of steps. Its tables no longer count afterwards."""
        outer = self._range
        samples = self.samples
        retained = self._retained
        usage = RangeUsage(can_split=steps > 1, earlier=self._held_samples())
        self._range = usage
        try:
            yield usage
        finally:
            usage.computed_labels = self._retained - retained
            self._range = outer
            self.samples = samples
            self._retained = retained

    def _held_samples(self) -> int:
        return self.samples + self._retained + self._histogram_samples

    def hold_histogram(self, histogram: Histogram) -> int:
        """Keeps a histogram until it is released, and returns its number. It counts toward the sample limit."""
        number = self.next_histogram
        self.histograms[number] = histogram
        self.next_histogram += 1
        self._histogram_samples += histogram.size_bytes // 8
        self.reserve_cells(0)  # Checks the limits.
        return number

    def refer_to(self, histogram: Histogram) -> float:
        """Holds a histogram, and returns the sample value that refers to it."""
        number = self.hold_histogram(histogram)
        return float(to_references([number])[0])

    def histograms_at(self, references: Floats) -> list[Histogram]:
        return [*map(self.histograms.__getitem__, to_numbers(references).tolist())]

    def release_histogram(self, number: int) -> Histogram:
        histogram = self.histograms.pop(number)
        self._histogram_samples -= histogram.size_bytes // 8
        return histogram

    async def release_histograms(self, first_number: int, *kept: Table) -> None:
        """Releases the histograms from `first_number` on, except those to which the tables `kept` refer."""
        if first_number == self.next_histogram:
            return
        # The numbers are in ascending order, so those from `first_number` on are at the end.
        unused = set(takewhile(first_number.__le__, reversed(self.histograms)))
        for table in kept:
            for rows in row_slices(*table.values.shape):
                await self.yield_if_due()
                values = table.values[rows][table.present[rows]]
                unused.difference_update(to_numbers(values[is_reference(values)]).tolist())
        for count, number in enumerate(unused):
            if count % SLICE_ROWS == 0:
                await self.yield_if_due()
            self.release_histogram(number)

    def allocate_table(self, labels: list[Labels], steps: int) -> Table:
        """Allocates a series-by-step result table in which no sample is present."""
        self.reserve_cells(len(labels) * steps)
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
