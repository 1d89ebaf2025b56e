"""Evaluates a range query or a subquery in consecutive ranges of steps, and keeps only the samples that exist.

A table has a cell for each series and step, which wastes memory if the series are short. The evaluation of a range is
therefore abandoned when its tables outgrow the samples that it has read, and repeated with half as many steps. The
result at a step does not depend on the other steps, so the ranges do not affect it.
"""

from collections.abc import Awaitable, Callable

import numpy as np

from services.telemetry.promql.execution import (
    SAMPLES_PER_LABEL_SET,
    Floats,
    Integers,
    QueryExecution,
    Table,
    TooManySteps,
    row_slices,
)
from services.telemetry.promql.results import Series
from services.telemetry.series import Labels


async def evaluate_in_ranges(
    execution: QueryExecution, evaluate: Callable[[Integers], Awaitable[Table]], times_ms: Integers
) -> list[Series]:
    """Returns the non-empty series of the tables that `evaluate` returns. They count toward the sample limit."""
    pieces: dict[Labels, list[tuple[Integers, Floats]]] = {}
    start = 0
    width = len(times_ms)
    while start < len(times_ms):
        range_ms = times_ms[start : start + width]
        first_histogram = execution.next_histogram
        try:
            with execution.step_range(len(range_ms)) as usage:
                table = await evaluate(range_ms)
        except TooManySteps:
            width = (len(range_ms) + 1) // 2
            await execution.release_histograms(first_histogram)
            continue
        await execution.release_histograms(first_histogram, table)
        await _collect(execution, table, range_ms, pieces, usage.computed_labels)
        del table
        start += len(range_ms)
        if usage.has_room:
            width *= 2
    series = []
    for labels, parts in pieces.items():
        await execution.yield_if_due()
        series.append(Series(labels, *_join_parts(parts)))
        parts.clear()
    return series


def _join_parts(parts: list[tuple[Integers, Floats]]) -> tuple[Integers, Floats]:
    """Returns the times and the values of a series' parts. A single part is not copied."""
    if len(parts) == 1:
        return parts[0]
    times_ms, values = zip(*parts, strict=True)
    return np.concatenate(times_ms), np.concatenate(values)


async def _collect(
    execution: QueryExecution,
    table: Table,
    times_ms: Integers,
    pieces: dict[Labels, list[tuple[Integers, Floats]]],
    computed_labels: int,
) -> None:
    """Copies the samples of a table to `pieces`. `computed_labels` bounds the size of labels that the query created."""
    for rows in row_slices(*table.values.shape):
        await execution.yield_if_due()
        counts = table.present[rows].sum(axis=1)
        execution.reserve_samples(int(counts.sum()))
        for row, count in enumerate(counts.tolist(), rows.start):
            if not count:
                continue
            labels = table.labels[row]
            present = table.present[row]
            parts = pieces.setdefault(labels, [])
            if parts:
                execution.reserve_samples(min(count, SAMPLES_PER_LABEL_SET))
            elif computed_labels:
                size = min(computed_labels, sum([len(value) for _, value in labels]) // 8)
                execution.reserve_until_range_ends(size)
                computed_labels -= size
            sample_times_ms = times_ms if count == len(times_ms) else times_ms[present]  # Full series share one array.
            parts.append((sample_times_ms, table.values[row, present]))
