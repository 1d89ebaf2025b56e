"""Evaluates a syntax tree at all steps at once. A scalar is an array of steps, and an instant vector is a table."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from typing import NamedTuple, TypeAlias

import numpy as np

from services.telemetry.histogram import is_reference, to_numbers, to_references
from services.telemetry.promql.aggregations import aggregate, count_values
from services.telemetry.promql.elementwise import ELEMENTWISE_FUNCTIONS
from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.execution import (
    SLICE_ROWS,
    SLICE_SAMPLES,
    Floats,
    Integers,
    Mask,
    QueryExecution,
    Table,
    row_slices,
    slices_by_sample_count,
    too_many_samples_error,
)
from services.telemetry.promql.histogram_windows import (
    ANY_SAMPLE_FUNCTIONS,
    HISTOGRAM_FUNCTIONS,
    compute_histogram_windows,
)
from services.telemetry.promql.histograms import histogram_fraction, histogram_quantile, histogram_quantiles
from services.telemetry.promql.labels import absent_labels, label_join, label_replace, natural_sort_order
from services.telemetry.promql.native_histograms import HISTOGRAM_STATISTICS, map_histograms, remove_histograms
from services.telemetry.promql.operators import apply_binary_operator, combine_vectors, combine_with_scalar
from services.telemetry.promql.results import Series
from services.telemetry.promql.segments import warn_if_quantile_out_of_range
from services.telemetry.promql.step_ranges import evaluate_in_ranges
from services.telemetry.promql.syntax import (
    Aggregation,
    Binary,
    Call,
    Expression,
    NumberLiteral,
    RangeSelector,
    StringLiteral,
    Subquery,
    VectorSelector,
)
from services.telemetry.promql.tables import concatenate, nonempty_step_mask, relabel, take_rows, without_metric_name
from services.telemetry.promql.windows import WINDOW_FUNCTIONS, Windows, find_windows
from services.telemetry.series import STALE_BITS, Labels, SeriesBlock, SeriesSource

FUNCTIONS = frozenset(
    {*ELEMENTWISE_FUNCTIONS, *WINDOW_FUNCTIONS, *HISTOGRAM_STATISTICS}
    | {"absent", "absent_over_time", "histogram_fraction", "histogram_quantile", "label_join", "label_replace"}
    | {"pi", "scalar", "sort", "sort_desc", "time", "timestamp", "vector"}
    | {
        "end",
        "histogram_quantiles",
        "max_of",
        "min_of",
        "range",
        "sort_by_label",
        "sort_by_label_desc",
        "start",
        "step",
    }
)

_Windowed: TypeAlias = VectorSelector | RangeSelector | Subquery
_Consumer: TypeAlias = Callable[[SeriesBlock], Awaitable[None]]


class QueryTimeRange(NamedTuple):
    """The time parameters of a query. The step of an instant query is 0."""

    start_ms: int
    end_ms: int
    step_ms: int
    lookback_ms: int
    """The maximum age of the sample that an instant vector selector returns."""


class Evaluator:
    """Evaluates the nodes of one query. Each method takes the evaluation times in ascending order."""

    def __init__(self, source: SeriesSource, execution: QueryExecution, span: QueryTimeRange) -> None:
        self._source = source
        self._execution = execution
        self._span = span

    async def scalar(self, node: Expression, times_ms: Integers) -> Floats:
        await self._execution.yield_if_due()
        match node:
            case NumberLiteral():
                return np.full(len(times_ms), node.value)
            case Binary():
                left = await self.scalar(node.left, times_ms)
                right = await self.scalar(node.right, times_ms)
                return apply_binary_operator(node.operator, left, right)
            case Call(function="time"):
                return times_ms / 1e3
            case Call(function="pi"):
                return np.full(len(times_ms), np.pi)
            case Call(function="start" | "end" | "step" | "range"):
                start_ms, end_ms, step_ms, _ = self._span
                values_ms = {"start": start_ms, "end": end_ms, "step": step_ms, "range": end_ms - start_ms}
                return np.full(len(times_ms), values_ms[node.function] / 1e3)
            case Call(function="min_of" | "max_of"):
                first, second = [await self.scalar(argument, times_ms) for argument in node.arguments]
                return np.minimum(first, second) if node.function == "min_of" else np.maximum(first, second)
            case Call(function="scalar"):
                return await self._evaluate_to_scalar(node.arguments[0], times_ms)
        raise QueryError("bad_data", f"expected type scalar, got {node.type}")

    async def vector(self, node: Expression, times_ms: Integers) -> Table:
        await self._execution.yield_if_due()
        samples = self._execution.samples
        match node:
            case VectorSelector():
                table = await self._apply_over_windows(node, "last_over_time", times_ms)
            case Binary():
                table = await self._evaluate_binary(node, times_ms)
            case Aggregation():
                table = await self._evaluate_aggregation(node, times_ms)
            case Call():
                table = await self._evaluate_call(node, times_ms)
            case _:
                raise QueryError("bad_data", f"expected type instant vector, got {node.type}")
        # The operands have been freed.
        self._execution.samples = samples + table.values.size
        return table

    async def series(self, node: Expression, times_ms: Integers) -> list[Series]:
        """Returns the samples of an instant vector expression at several times, in any order of series."""
        return await evaluate_in_ranges(self._execution, partial(self.vector, node), times_ms)

    async def matrix(self, node: RangeSelector | Subquery, time_ms: int) -> list[Series]:
        """Returns the samples of a range vector expression at one time."""
        series: list[Series] = []

        async def collect(block: SeriesBlock) -> None:
            if isinstance(node, RangeSelector):
                block = await self._load_histograms(block)
            self._execution.reserve_samples(len(block.values))
            offsets = block.offsets.tolist()
            times_ms = block.times_ms.copy()
            values = block.values.copy()
            for labels, start, stop in zip(block.labels, offsets, offsets[1:], strict=False):
                if start < stop:
                    series.append(Series(labels, times_ms[start:stop], values[start:stop]))

        await self._read_window_samples(node, self._window_ends(node, np.array([time_ms])), collect)
        return series

    async def _evaluate_to_scalar(self, node: Expression, times_ms: Integers) -> Floats:
        samples = self._execution.samples
        table = await self.vector(node, times_ms)
        await remove_histograms(self._execution, table)
        counts = np.zeros(len(times_ms), np.int64)
        sums = np.zeros(len(times_ms))
        for rows in row_slices(*table.values.shape):
            await self._execution.yield_if_due()
            counts += table.present[rows].sum(axis=0)
            sums += table.values[rows].sum(axis=0, where=table.present[rows])
        self._execution.samples = samples
        return np.where(counts == 1, sums, np.nan)

    async def _evaluate_binary(self, node: Binary, times_ms: Integers) -> Table:
        if node.left.type == node.right.type:
            left = await self.vector(node.left, times_ms)
            right = await self.vector(node.right, times_ms)
            return await combine_vectors(self._execution, node, left, right)
        if node.left.type == "scalar":
            scalar_node, vector_node = node.left, node.right
        else:
            vector_node, scalar_node = node.left, node.right
        table = await self.vector(vector_node, times_ms)
        scalar = await self.scalar(scalar_node, times_ms)
        return await combine_with_scalar(self._execution, node, table, scalar)

    async def _evaluate_aggregation(self, node: Aggregation, times_ms: Integers) -> Table:
        table = await self.vector(node.operand, times_ms)
        if isinstance(node.parameter, StringLiteral):
            return await count_values(self._execution, table, node.grouping, node.parameter.value)
        parameter = None if node.parameter is None else await self.scalar(node.parameter, times_ms)
        return await aggregate(self._execution, node.operator, table, node.grouping, parameter)

    async def _evaluate_call(self, node: Call, times_ms: Integers) -> Table:
        execution = self._execution
        name = node.function
        scalars = [await self.scalar(argument, times_ms) for argument in node.arguments if argument.type == "scalar"]
        operand = next((argument for argument in node.arguments if argument.type in ("vector", "matrix")), None)
        if operand is None:
            # This is `vector(s)`, or a date function whose argument defaults to `vector(time())`.
            values = scalars[0] if scalars else times_ms / 1e3
            table = self._single_series_table((), values)
            if name == "vector":
                return table
            return await self._evaluate_elementwise(name, table, [])
        if name == "timestamp" and isinstance(operand, VectorSelector):
            return await self._apply_over_windows(operand, "ts_of_last_over_time", times_ms)
        if not isinstance(operand, RangeSelector | Subquery):
            table = await self.vector(operand, times_ms)
            return await self._call_vector_function(node, operand, table, scalars, times_ms)
        if name == "absent_over_time":
            table = await self._apply_over_windows(operand, "last_over_time", times_ms)
            return await self._evaluate_absent(operand, table)
        if name == "quantile_over_time":
            warn_if_quantile_out_of_range(execution, scalars[0])
        return await self._apply_over_windows(operand, name, times_ms, *scalars)

    async def _call_vector_function(
        self, node: Call, operand: Expression, table: Table, scalars: list[Floats], times_ms: Integers
    ) -> Table:
        execution = self._execution
        strings = [argument.value for argument in node.arguments if isinstance(argument, StringLiteral)]
        match node.function:
            case "absent":
                return await self._evaluate_absent(operand, table)
            case "histogram_quantile":
                return await histogram_quantile(execution, table, *scalars)
            case "histogram_fraction":
                return await histogram_fraction(execution, table, *scalars)
            case "histogram_quantiles":
                return await histogram_quantiles(execution, table, strings[0], scalars)
            case "label_replace":
                return await label_replace(execution, table, strings)
            case "label_join":
                return await label_join(execution, table, strings)
            case "sort" | "sort_desc" | "sort_by_label" | "sort_by_label_desc":
                return await self._sort(node.function, table, strings)
            case "timestamp":
                return await self._evaluate_elementwise("timestamp", table, [times_ms / 1e3])
            case name if name in HISTOGRAM_STATISTICS:
                results = await map_histograms(execution, table, HISTOGRAM_STATISTICS[name])
                return await relabel(execution, results, without_metric_name)
        await remove_histograms(execution, table)
        return await self._evaluate_elementwise(node.function, table, scalars)

    def _single_series_table(self, labels: Labels, values: Floats) -> Table:
        table = self._execution.allocate_table([labels], len(values))
        table.values[0] = values
        table.present[0] = True
        return table

    async def _evaluate_absent(self, operand: Expression, table: Table) -> Table:
        result = self._single_series_table(absent_labels(operand), np.ones(table.values.shape[1]))
        result.present[0] = ~await nonempty_step_mask(self._execution, table)
        return result

    async def _sort(self, name: str, table: Table, label_names: list[str]) -> Table:
        if self._span.step_ms:
            self._execution.add_warning(
                "sort is ineffective for range queries since results are always ordered by labels"
            )
        is_by_label = name.startswith("sort_by_label")
        if not is_by_label:
            await remove_histograms(self._execution, table)
        if table.values.shape[1] != 1:
            return table
        sign = -1 if name.endswith("_desc") else 1
        if is_by_label:
            ascending = await natural_sort_order(self._execution, table, label_names)
            order = np.array(ascending, np.int64)[::sign]
        else:
            order = (table.values[:, 0] * sign).argsort(kind="stable")
        return await take_rows(self._execution, table, order)

    async def _evaluate_elementwise(self, name: str, table: Table, scalars: list[Floats]) -> Table:
        for rows in row_slices(*table.values.shape):
            await self._execution.yield_if_due()
            if name == "clamp":
                minimum, maximum = scalars
                table.present[rows] &= ~(maximum < minimum)
            if name == "timestamp":
                table.values[rows] = scalars[0]
            else:
                table.values[rows] = ELEMENTWISE_FUNCTIONS[name](table.values[rows], *scalars)
        return await relabel(self._execution, table, without_metric_name)

    def _range_ms(self, node: _Windowed) -> int:
        return self._span.lookback_ms if isinstance(node, VectorSelector) else node.range_ms

    def _window_ends(self, node: _Windowed, times_ms: Integers) -> Integers:
        if node.at is None:
            return times_ms - node.offset_ms
        if isinstance(node.at, int):
            at_ms = node.at
        elif node.at == "start":
            at_ms = self._span.start_ms
        else:
            at_ms = self._span.end_ms
        return np.full(len(times_ms), at_ms - node.offset_ms)

    async def _apply_over_windows(self, node: _Windowed, name: str, times_ms: Integers, *parameters: Floats) -> Table:
        """Applies a function to the window of each series at each step. Series without a result are omitted."""
        execution = self._execution
        ends_ms = self._window_ends(node, times_ms)
        range_ms = self._range_ms(node)
        function = WINDOW_FUNCTIONS[name]
        takes_only_floats = name not in ANY_SAMPLE_FUNCTIONS and name not in HISTOGRAM_FUNCTIONS
        parts = list[Table]()

        async def consume(block: SeriesBlock) -> None:
            first_histogram = execution.next_histogram
            earlier_parts = len(parts)
            if isinstance(node, VectorSelector) and is_reference(block.values).any():
                block = _last_samples(block, ends_ms, range_ms)
            if not isinstance(node, Subquery):
                block = await self._load_histograms(block)
            if execution.histograms and takes_only_floats:
                block = self._without_histograms(block)
            if len(block.values):
                await apply(block)
            await execution.release_histograms(first_histogram, *parts[earlier_parts:])

        async def apply(block: SeriesBlock) -> None:
            starts, stops = find_windows(block, ends_ms, range_ms)
            present = stops - starts >= function.samples_min
            if isinstance(node, VectorSelector):
                last_sample_bits = block.values.view(np.int64)[stops - 1]
                present &= last_sample_bits != STALE_BITS
            rows = np.flatnonzero(present.any(axis=1))
            if not len(rows):
                return
            steps = np.broadcast_to(np.arange(len(times_ms)), present.shape)[present]
            first = starts[present]
            last = stops[present] - 1
            windows = Windows(
                block.times_ms, block.values, first, last, ends_ms[steps], range_ms, steps, times_ms, parameters
            )
            part = execution.allocate_table([block.labels[row] for row in rows.tolist()], len(times_ms))
            part.present[:] = present[rows]
            results = await function.compute(execution, windows)
            if execution.histograms and name in HISTOGRAM_FUNCTIONS:
                is_defined = await compute_histogram_windows(execution, name, windows, results)
                part.present[present[rows]] = is_defined
                results = results[is_defined]
            part.values[part.present] = results
            parts.append(part)

        await self._read_window_samples(node, ends_ms, consume)
        table = await concatenate(execution, parts, len(times_ms))
        return table if function.keeps_name else await relabel(execution, table, without_metric_name)

    async def _load_histograms(self, block: SeriesBlock) -> SeriesBlock:
        """Replaces the source's references to histograms with the query's own, and removes expired histograms."""
        (positions,) = is_reference(block.values).nonzero()
        if not len(positions):
            return block
        execution = self._execution
        stored = to_numbers(block.values[positions])
        order = stored.argsort()
        numbers = []
        for number in stored[order].tolist():
            await execution.yield_if_due()
            histogram = self._source.read_histogram(number)
            if histogram is None:
                numbers.append(-1)  # The histogram has expired.
            else:
                execution.count_read_samples(histogram.size_bytes // 8)
                numbers.append(execution.hold_histogram(histogram))
        values = block.values.copy()
        is_expired = np.zeros(len(block.values), np.bool_)
        values[positions[order]] = to_references(numbers)
        is_expired[positions[order]] = np.less(numbers, 0)
        return _remove_samples(block._replace(values=values), is_expired)

    def _without_histograms(self, block: SeriesBlock) -> SeriesBlock:
        floats = _remove_samples(block, is_reference(block.values))
        float_counts = np.diff(floats.offsets)
        is_mixed = (float_counts > 0) & (float_counts < np.diff(block.offsets))
        if is_mixed.any():
            self._execution.add_info_annotation("ignored histograms in a range containing both floats and histograms")
        return floats

    async def _read_window_samples(self, node: _Windowed, ends_ms: Integers, consume: _Consumer) -> None:
        """Passes the samples of all range windows to `consume`, in non-empty blocks of a few milliseconds' work."""
        if not len(ends_ms):
            return
        start_ms = int(ends_ms[0]) - self._range_ms(node) + 1
        end_ms = int(ends_ms[-1])
        rows_max = max(1, min(SLICE_ROWS, SLICE_SAMPLES // len(ends_ms)))
        if isinstance(node, Subquery):
            await self._read_subquery(node, start_ms, end_ms, rows_max, consume)
            return
        blocks = self._source.select(node.matchers, start_ms, end_ms)
        try:
            async for block in blocks:
                self._execution.count_read_samples(len(block.values))
                self._execution.reserve_cells(len(block.values))
                for rows in slices_by_sample_count(block.offsets, rows_max):
                    await self._execution.yield_if_due()
                    part = _slice_block(block, rows, keeps_stale=isinstance(node, VectorSelector))
                    if len(part.values):
                        await consume(part)
                self._execution.samples -= len(block.values)
        finally:
            if isinstance(blocks, AsyncGenerator):
                await blocks.aclose()

    async def _read_subquery(
        self, node: Subquery, start_ms: int, end_ms: int, rows_max: int, consume: _Consumer
    ) -> None:
        # A subquery is evaluated at the multiples of its step, from the start rounded up to the end rounded down.
        first = -(-start_ms // node.step_ms)
        last = end_ms // node.step_ms
        if last - first >= self._execution.limits.subquery_steps_max:
            raise too_many_samples_error()
        if first > last:
            return
        series = await self.series(node.operand, np.arange(first, last + 1) * node.step_ms)
        offsets = np.cumsum([0, *[len(item.values) for item in series]])
        self._execution.count_read_samples(int(offsets[-1]))
        for rows in slices_by_sample_count(offsets, rows_max):
            await self._execution.yield_if_due()
            labels, times_ms, values, _ = zip(*series[rows], strict=True)
            bounds = offsets[rows.start : rows.stop + 1] - offsets[rows.start]
            await consume(SeriesBlock(labels, bounds, np.concatenate(times_ms), np.concatenate(values)))


def _slice_block(block: SeriesBlock, rows: slice, keeps_stale: bool) -> SeriesBlock:
    """Returns the series in `rows` of a block. Stale markers are removed unless `keeps_stale` is set."""
    samples = slice(block.offsets[rows.start], block.offsets[rows.stop])
    offsets = block.offsets[rows.start : rows.stop + 1] - samples.start
    part = SeriesBlock(block.labels[rows], offsets, block.times_ms[samples], block.values[samples])
    if keeps_stale:
        return part
    return _remove_samples(part, part.values.view(np.int64) == STALE_BITS)


def _last_samples(block: SeriesBlock, ends_ms: Integers, range_ms: int) -> SeriesBlock:
    """Returns the samples that are the last of a window. An instant vector selector needs no others."""
    starts, stops = find_windows(block, ends_ms, range_ms)
    is_unused = np.ones(len(block.values), np.bool_)
    last_indexes = stops[stops > starts] - 1
    is_unused[last_indexes] = False
    return _remove_samples(block, is_unused)


def _remove_samples(block: SeriesBlock, mask: Mask) -> SeriesBlock:
    if not mask.any():
        return block
    removed_before = np.flatnonzero(mask).searchsorted(block.offsets)
    offsets = block.offsets - removed_before
    return SeriesBlock(block.labels, offsets, block.times_ms[~mask], block.values[~mask])
