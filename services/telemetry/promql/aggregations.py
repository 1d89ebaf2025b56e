"""The aggregation operators."""

from collections.abc import Callable

import msgspec
import numpy as np
import xxhash

from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.execution import (
    SAMPLES_PER_LABEL_SET,
    Floats,
    Integers,
    QueryExecution,
    Table,
    row_slices,
)
from services.telemetry.promql.labels import check_label_name
from services.telemetry.promql.literals import format_value
from services.telemetry.promql.native_histograms import aggregate_histograms, remove_histograms
from services.telemetry.promql.segments import STATISTICS, Segments, group_samples, warn_if_quantile_out_of_range
from services.telemetry.promql.syntax import Grouping
from services.telemetry.promql.tables import assign_groups, group_key, take_rows, with_label
from services.telemetry.series import Labels

_REDUCTIONS: dict[str, Callable[[Segments], Floats]] = {
    **STATISTICS,
    "count": lambda segments: segments.counts.astype(np.float64),
    "group": lambda segments: np.ones(len(segments.counts)),
}
AGGREGATIONS = frozenset({*_REDUCTIONS, "quantile", "topk", "bottomk", "limitk", "limit_ratio", "count_values"})
_SIGNS = {"topk": -1.0, "bottomk": 1.0, "limitk": 0.0}
"""The factor that makes the preferred values the smallest. With 0, finite values tie, so their labels decide."""


async def aggregate(
    execution: QueryExecution, operator: str, table: Table, grouping: Grouping, parameter: Floats | None
) -> Table:
    """Applies a PromQL aggregation except `count_values`. `parameter` holds its argument (such as k) per step."""
    if parameter is not None and operator == "limit_ratio":
        return await _select_ratio(execution, table, parameter)
    if operator not in ("sum", "avg", "count", "group", "limitk"):
        await remove_histograms(execution, table, operator)
    groups: dict[Labels, int] = {}
    row_groups = await assign_groups(execution, table.labels, group_key(grouping), groups)
    if parameter is not None and operator != "quantile":
        return await _select_top_or_bottom_k(execution, table, row_groups, parameter, _SIGNS[operator])
    if parameter is not None:
        warn_if_quantile_out_of_range(execution, parameter)
    result = execution.allocate_table(list(groups), table.values.shape[1])
    for part in group_samples(table, row_groups, row_groups.argsort(kind="stable")):
        await execution.yield_if_due()
        if parameter is None:
            part.store(result, _REDUCTIONS[operator](part.segments))
            if execution.histograms and operator in ("sum", "avg"):
                await aggregate_histograms(execution, part, result, is_mean=operator == "avg")
        else:
            part.store(result, part.segments.quantile(parameter[part.steps]))
    return result


async def _select_top_or_bottom_k(
    execution: QueryExecution, table: Table, row_groups: Integers, limits: Floats, sign: float
) -> Table:
    """Implements `bottomk` (`sign` 1) and `topk` (`sign` -1) for each group and step. NaN ranks last."""
    if np.isnan(limits).any():
        raise QueryError("execution", "Parameter value is NaN")
    if (limits >= 2.0**63).any():
        raise QueryError("execution", f"Scalar value {float(limits.max())} overflows int64")
    # Ties are decided by labels, so that the result does not depend on the order in which the store returns series.
    order = np.array(await execution.sort_order(table.labels), np.int64)
    order = order[row_groups[order].argsort(kind="stable")]
    for part in group_samples(table, row_groups, order):
        await execution.yield_if_due()
        segments = part.segments.with_values(part.segments.values * sign)
        ranks = np.arange(len(segments.values)) - segments.starts.repeat(segments.counts)
        is_beyond_limit = ranks + 1 > segments.broadcast_to_elements(limits[part.steps])
        dropped = segments.argsort()[is_beyond_limit]
        sample_steps = part.steps.repeat(segments.counts)
        table.present[part.sample_rows()[dropped], sample_steps[dropped]] = False
    has_samples = np.zeros(len(order), np.bool_)
    for rows in row_slices(*table.present.shape):
        await execution.yield_if_due()
        has_samples[rows] = table.present[rows].any(axis=1)
    order = order[has_samples[order]]
    if table.values.shape[1] == 1:
        # An instant query returns the series of each group in the order of their ranks.
        order = order[np.lexsort((table.values[order, 0] * sign, row_groups[order]))]
    return await take_rows(execution, table, order)


async def _select_ratio(execution: QueryExecution, table: Table, ratios: Floats) -> Table:
    """Implements `limit_ratio`: keeps the series with the lowest label hashes, or highest for a negative ratio."""
    if np.isnan(ratios).any():
        raise QueryError("execution", "Ratio value is NaN")
    out_of_range = ratios[np.abs(ratios) > 1]
    if len(out_of_range):
        ratio = float(out_of_range[0])
        capped = 1 if ratio > 0 else -1
        execution.add_warning(f"ratio value should be between -1 and 1, got {format_value(ratio)}, capping to {capped}")
    # The upper 53 bits of the hash, which a float holds exactly, give each series a position in [0, 1).
    hashes = await execution.map(lambda labels: xxhash.xxh64_intdigest(msgspec.json.encode(labels)) >> 11, table.labels)
    positions = np.array(hashes, np.float64)[:, None] / 2**53
    for rows in row_slices(*table.present.shape):
        await execution.yield_if_due()
        table.present[rows] &= np.where(ratios >= 0, positions[rows] < ratios, positions[rows] >= 1 + ratios)
    return table


async def count_values(execution: QueryExecution, table: Table, grouping: Grouping, name: str) -> Table:
    """Counts the samples of each group that have the same value, which becomes the label `name`."""
    check_label_name(name, "invalid label name {}")
    await remove_histograms(execution, table, "count_values")
    key = group_key(grouping)
    groups: dict[Labels, int] = {}
    row_groups = await assign_groups(execution, table.labels, lambda labels: with_label(key(labels), name, ""), groups)
    group_labels = list(groups)
    steps = table.values.shape[1]
    result_labels: list[Labels] = []
    result_rows: dict[tuple[int, str], int] = {}

    def result_row(group_and_value: tuple[int, float]) -> int:
        group, value = group_and_value
        text = format_value(value)
        if (group, text) not in result_rows:
            execution.reserve_cells(SAMPLES_PER_LABEL_SET)
            result_rows[group, text] = len(result_labels)
            result_labels.append(with_label(group_labels[group], name, text))
        return result_rows[group, text]

    # The first pass replaces each value with the number of its result row, and the second pass counts the numbers.
    for rows in row_slices(*table.values.shape):
        await execution.yield_if_due()
        present = table.present[rows]
        sample_bits = table.values[rows][present].view(np.int64)
        sample_groups = row_groups[rows].repeat(present.sum(axis=1))
        distinct_bits, value_numbers = np.unique(sample_bits, return_inverse=True)
        # A pair of a group and a value is encoded as one integer, so that `np.unique` finds the distinct pairs.
        value_count = len(distinct_bits)
        pairs, pair_numbers = np.unique(sample_groups * value_count + value_numbers, return_inverse=True)
        pair_groups = (pairs // value_count).tolist()
        pair_values = distinct_bits.view(np.float64)[pairs % value_count].tolist()
        pair_rows = await execution.map(result_row, list(zip(pair_groups, pair_values, strict=True)))
        table.values[rows][present] = np.array(pair_rows)[pair_numbers]
    result = execution.allocate_table(result_labels, steps)
    for rows in row_slices(*table.values.shape):
        await execution.yield_if_due()
        present = table.present[rows]
        sample_result_rows = table.values[rows][present].astype(np.int64)
        _, sample_steps = present.nonzero()
        cells = (sample_result_rows, sample_steps)
        np.add.at(result.values, cells, 1.0)
        result.present[cells] = True
    return result
