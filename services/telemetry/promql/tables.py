"""Operations on the rows of tables: grouping by labels, reordering, concatenating and merging."""

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.execution import Integers, Mask, QueryExecution, Table, row_slices
from services.telemetry.promql.syntax import Grouping
from services.telemetry.series import NAME_LABEL, Labels

SAME_LABELS = "vector cannot contain metrics with the same labelset"


def label_value(labels: Labels, name: str) -> str:
    """Returns the value of a label, or an empty string if the label is missing."""
    for label, value in labels:
        if label == name:
            return value
    return ""


def with_label(labels: Labels, name: str, value: str) -> Labels:
    """Returns the label set with one label set to `value`. An empty value removes the label."""
    others = [pair for pair in labels if pair[0] != name]
    if not value:
        return tuple(others)
    return tuple(sorted([*others, (name, value)]))


def without_metric_name(labels: Labels) -> Labels:
    """Returns the label set without the metric name."""
    if labels and labels[0][0] == NAME_LABEL:
        return labels[1:]
    return tuple([pair for pair in labels if pair[0] != NAME_LABEL])


def group_key(grouping: Grouping) -> Callable[[Labels], Labels]:
    """Returns a function that reduces a label set to the labels that `by` or `without` groups it by."""
    if grouping.excludes:
        names = grouping.names | {NAME_LABEL}
        return lambda labels: tuple([pair for pair in labels if pair[0] not in names])
    names = grouping.names
    return lambda labels: tuple([pair for pair in labels if pair[0] in names])


async def assign_groups(
    execution: QueryExecution, rows: list[Labels], key: Callable[[Labels], Labels], groups: dict[Labels, int]
) -> Integers:
    """Returns the group number of each row. New groups are added to `groups` and numbered consecutively."""
    numbers = await execution.map(lambda labels: groups.setdefault(key(labels), len(groups)), rows)
    return np.array(numbers, np.int64)


async def count_group_samples(
    execution: QueryExecution, present: Mask, numbers: Integers, groups: int
) -> NDArray[np.uint8]:
    """Returns the number of samples of each group at each step: 0, 1, or 2 for more than one."""
    steps = present.shape[1]
    counts = np.zeros((groups, steps), np.uint8)
    for rows in row_slices(len(numbers), steps):
        await execution.yield_if_due()
        order = numbers[rows].argsort()
        distinct, starts = np.unique(numbers[rows][order], return_index=True)
        added = present[rows][order].astype(np.int32)
        if len(distinct) < len(order):
            added = np.add.reduceat(added, starts, axis=0)
        counts[distinct] = np.minimum(counts[distinct] + added, 2)
    return counts


async def concatenate(execution: QueryExecution, parts: list[Table], steps: int) -> Table:
    """Concatenates tables whose samples already count toward the query's limit. Empties `parts`."""
    if len(parts) == 1:
        return parts.pop()
    count = sum(len(part.labels) for part in parts)
    table = Table([], np.empty((count, steps)), np.empty((count, steps), np.bool_))
    parts.reverse()
    while parts:
        part = parts.pop()
        for rows in row_slices(len(part.labels), steps):
            await execution.yield_if_due()
            target = slice(len(table.labels), len(table.labels) + rows.stop - rows.start)
            table.values[target] = part.values[rows]
            table.present[target] = part.present[rows]
            table.labels.extend(part.labels[rows])
    return table


async def take_rows(execution: QueryExecution, table: Table, order: Integers) -> Table:
    """Returns the given rows of a table in the given order."""
    steps = table.values.shape[1]
    labels = await execution.map(table.labels.__getitem__, order.tolist())
    result = execution.allocate_table(labels, steps)
    for rows in row_slices(len(order), steps):
        await execution.yield_if_due()
        result.values[rows] = table.values[order[rows]]
        result.present[rows] = table.present[order[rows]]
    return result


async def nonempty_step_mask(execution: QueryExecution, table: Table) -> Mask:
    """Returns a mask that shows, for each evaluation step, whether any series in the table has a sample."""
    has_sample = np.zeros(table.present.shape[1], np.bool_)
    for rows in row_slices(*table.present.shape):
        await execution.yield_if_due()
        has_sample |= table.present[rows].any(axis=0)
    return has_sample


async def relabel(
    execution: QueryExecution, table: Table, change: Callable[[Labels], Labels], conflict: str = SAME_LABELS
) -> Table:
    """Changes the labels of each row, and merges rows whose labels become equal.

    Raises QueryError with the message `conflict` if two such rows have a sample at the same step.
    """
    groups: dict[Labels, int] = {}
    numbers = await assign_groups(execution, table.labels, change, groups)
    if len(groups) == len(numbers):
        return Table(list(groups), table.values, table.present)
    steps = table.values.shape[1]
    counts = await count_group_samples(execution, table.present, numbers, len(groups))
    if counts.max(initial=0) > 1:
        raise QueryError("execution", conflict)
    merged = execution.allocate_table(list(groups), steps)
    for rows in row_slices(len(numbers), steps):
        await execution.yield_if_due()
        sample_rows, sample_steps = table.present[rows].nonzero()
        sample_groups = numbers[rows][sample_rows]
        merged.values[sample_groups, sample_steps] = table.values[rows][sample_rows, sample_steps]
        merged.present[sample_groups, sample_steps] = True
    return merged


async def merge_equal_rows(execution: QueryExecution, table: Table, conflict: str = SAME_LABELS) -> Table:
    """Merges rows that have equal labels. Raises QueryError if two of them have a sample at the same step."""
    return await relabel(execution, table, lambda labels: labels, conflict)
