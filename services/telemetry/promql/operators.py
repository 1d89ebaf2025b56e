"""The binary operators and vector matching."""

from collections.abc import Callable

import numpy as np

from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.execution import (
    SAMPLES_PER_LABEL_SET,
    Floats,
    Integers,
    Mask,
    QueryExecution,
    Table,
    row_slices,
)
from services.telemetry.promql.literals import format_labels
from services.telemetry.promql.native_histograms import combine_histograms
from services.telemetry.promql.syntax import Binary
from services.telemetry.promql.tables import (
    assign_groups,
    concatenate,
    count_group_samples,
    group_key,
    merge_equal_rows,
    nonempty_step_mask,
    relabel,
    without_metric_name,
)
from services.telemetry.series import Labels

_ARITHMETIC: dict[str, Callable[[Floats, Floats], Floats]] = {
    "+": np.add,
    "-": np.subtract,
    "*": np.multiply,
    "/": np.divide,
    "%": np.fmod,
    "^": np.power,
    "atan2": np.arctan2,
}
_COMPARISONS: dict[str, Callable[[Floats, Floats], Mask]] = {
    "==": np.equal,
    "!=": np.not_equal,
    "<": np.less,
    "<=": np.less_equal,
    ">": np.greater,
    ">=": np.greater_equal,
}


def _is_filtering_comparison(node: Binary) -> bool:
    return node.operator in _COMPARISONS and not node.returns_bool


def apply_binary_operator(operator: str, left: Floats, right: Floats) -> Floats:
    """Applies an arithmetic operator, or a comparison with the `bool` modifier."""
    if operator in _COMPARISONS:
        return _COMPARISONS[operator](left, right).astype(np.float64)
    return _ARITHMETIC[operator](left, right)


async def _apply_to_samples(
    execution: QueryExecution, node: Binary, left: Floats, right: Floats, present: Mask
) -> Floats | Mask:
    """Returns an operator's results, or the mask of a filtering comparison. Removes undefined ones from `present`."""
    results: Floats | Mask
    if _is_filtering_comparison(node):
        results = _COMPARISONS[node.operator](left, right)
    else:
        results = apply_binary_operator(node.operator, left, right)
    if execution.histograms:
        mask, values = await combine_histograms(execution, node.operator, left, right, present)
        results[mask] = values
    return results


async def combine_with_scalar(execution: QueryExecution, node: Binary, table: Table, scalar: Floats) -> Table:
    """Applies an operator between a vector and a scalar, in the order that `node` specifies."""
    for rows in row_slices(*table.values.shape):
        await execution.yield_if_due()
        if node.left.type == "scalar":
            results = await _apply_to_samples(execution, node, scalar, table.values[rows], table.present[rows])
        else:
            results = await _apply_to_samples(execution, node, table.values[rows], scalar, table.present[rows])
        if _is_filtering_comparison(node):
            table.present[rows] &= results.astype(np.bool_, copy=False)
        else:
            table.values[rows] = results
    if _is_filtering_comparison(node):
        return table
    return await relabel(execution, table, without_metric_name)


async def combine_vectors(execution: QueryExecution, node: Binary, left: Table, right: Table) -> Table:
    """Applies an operator between two vectors."""
    if node.group == "right":
        left, right = right, left
    groups: dict[Labels, int] = {}
    key = group_key(node.matching)
    left_groups = await assign_groups(execution, left.labels, key, groups)
    right_groups = await assign_groups(execution, right.labels, key, groups)
    if node.operator == "or":
        await _filter_samples_by_match(
            execution, right, right_groups, left, left_groups, len(groups), keeps_matches=False
        )
        union = await concatenate(execution, [left, right], left.values.shape[1])
        return await merge_equal_rows(execution, union)
    if node.operator in ("and", "unless"):
        await _filter_samples_by_match(
            execution, left, left_groups, right, right_groups, len(groups), keeps_matches=node.operator == "and"
        )
        return left
    await _check_unique_matches(execution, node, left, right, right_groups, list(groups))
    return await _join_match_groups(execution, node, left, left_groups, right, right_groups, len(groups))


async def _filter_samples_by_match(
    execution: QueryExecution,
    table: Table,
    row_groups: Integers,
    other: Table,
    other_row_groups: Integers,
    group_count: int,
    keeps_matches: bool,
) -> None:
    """Keeps the samples of `table` that have a match in `other` if `keeps_matches`, otherwise those without."""
    counts = await count_group_samples(execution, other.present, other_row_groups, group_count)
    for rows in row_slices(*table.present.shape):
        await execution.yield_if_due()
        has_match = counts[row_groups[rows]] > 0
        table.present[rows] &= has_match == keeps_matches


async def _check_unique_matches(
    execution: QueryExecution, node: Binary, many: Table, one: Table, row_groups: Integers, groups: list[Labels]
) -> None:
    """Raises QueryError if the "one" side has two samples in a match group at a step where the other side has any."""
    if np.bincount(row_groups).max(initial=0) < 2:
        return
    counts = await count_group_samples(execution, one.present, row_groups, len(groups))
    needed = await nonempty_step_mask(execution, many)
    for rows in row_slices(*counts.shape):
        await execution.yield_if_due()
        conflicts = np.argwhere((counts[rows] > 1) & needed)
        if len(conflicts):
            group_in_slice, step = conflicts[0]
            group = rows.start + group_in_slice
            duplicate_rows = np.flatnonzero((row_groups == group) & one.present[:, step])
            duplicates = ", ".join(sorted(format_labels(one.labels[row]) for row in duplicate_rows[:2]))
            side = "left" if node.group == "right" else "right"
            raise QueryError(
                "execution",
                f"found duplicate series for the match group {format_labels(groups[group])} on the "
                f"{side} hand-side of the operation: [{duplicates}];"
                "many-to-many matching not allowed: matching labels must be unique on one side",
            )


async def _join_match_groups(
    execution: QueryExecution,
    node: Binary,
    many: Table,
    many_groups: Integers,
    one: Table,
    one_groups: Integers,
    group_count: int,
) -> Table:
    """Computes one row for each pair of rows in the same match group.

    A group can have several rows on the "one" side if their samples are at different steps.
    """
    steps = many.values.shape[1]
    is_filter = _is_filtering_comparison(node)
    # The pairs are numbered consecutively, so those of row `i` of `many` end before `pair_ends[i]`.
    one_counts = np.bincount(one_groups, minlength=group_count)
    partner_counts = one_counts[many_groups]
    pair_ends = partner_counts.cumsum()
    pair_count = int(partner_counts.sum())
    # The pairs can far outnumber the series, and each has a label set.
    extra_label_sets = max(0, pair_count - len(many.labels))
    execution.reserve_cells(pair_count * steps + extra_label_sets * SAMPLES_PER_LABEL_SET)
    # In `one_order`, the rows of match group `g` end before `one_ends[g]`.
    one_order = one_groups.argsort(kind="stable")
    one_ends = one_counts.cumsum()
    result = Table([], np.empty((pair_count, steps)), np.empty((pair_count, steps), np.bool_))
    result_groups = np.empty(pair_count, np.int64)
    passes_filter = np.empty((pair_count if is_filter else 0, steps), np.bool_)
    result_labels = _result_labels(node)
    for rows in row_slices(pair_count, steps):
        await execution.yield_if_due()
        pair_numbers = np.arange(rows.start, rows.stop)
        many_rows = pair_ends.searchsorted(pair_numbers, "right")
        result_groups[rows] = many_groups[many_rows]
        distances_from_end = pair_ends[many_rows] - pair_numbers
        one_rows = one_order[one_ends[result_groups[rows]] - distances_from_end]
        left = many.values[many_rows]
        right = one.values[one_rows]
        if node.group == "right":
            left, right = right, left
        result.present[rows] = many.present[many_rows] & one.present[one_rows]
        results = await _apply_to_samples(execution, node, left, right, result.present[rows])
        if is_filter:
            passes_filter[rows] = results
            result.values[rows] = left
        else:
            result.values[rows] = results
        for many_row, one_row in zip(many_rows.tolist(), one_rows.tolist(), strict=True):
            result.labels.append(result_labels(many.labels[many_row], one.labels[one_row]))
    if node.group is None:
        await _check_one_to_one(execution, result, result_groups, group_count)
    # An ambiguous match is an error even if the comparison removes it.
    for rows in row_slices(*passes_filter.shape):
        await execution.yield_if_due()
        result.present[rows] &= passes_filter[rows]
    conflict = "multiple matches for labels: grouping labels must ensure unique matches"
    return await merge_equal_rows(execution, result, conflict)


async def _check_one_to_one(execution: QueryExecution, pairs: Table, row_groups: Integers, group_count: int) -> None:
    """Raises QueryError if a match group has more than one matched pair of series at an evaluation step."""
    if np.bincount(row_groups).max(initial=0) < 2:
        return
    counts = await count_group_samples(execution, pairs.present, row_groups, group_count)
    if counts.max() > 1:
        reason = "many-to-one matching must be explicit (group_left/group_right)"
        raise QueryError("execution", f"multiple matches for labels: {reason}")


def _result_labels(node: Binary) -> Callable[[Labels, Labels], Labels]:
    """Returns a function that computes result labels from the "many" and "one" operands of a vector match."""
    names = node.matching.names
    excludes = node.matching.excludes
    keeps_name = _is_filtering_comparison(node)
    included = frozenset(node.included)
    # A one-to-one match keeps only the labels in `on`, or drops those in `ignoring`.
    filters_labels = node.group is None and (bool(names) or not excludes)

    def result_labels(many: Labels, one: Labels) -> Labels:
        labels = many if keeps_name else without_metric_name(many)
        if filters_labels:
            if excludes:
                return tuple([pair for pair in labels if pair[0] not in names])
            return tuple([pair for pair in labels if pair[0] in names])
        if included:
            from_many = [pair for pair in labels if pair[0] not in included]
            from_one = [pair for pair in one if pair[0] in included]
            return tuple(sorted(from_many + from_one))
        return labels

    return result_labels
