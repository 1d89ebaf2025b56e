"""The functions on labels: `label_replace`, `label_join`, `sort_by_label` and the labels of `absent`."""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from services.telemetry.promql.errors import QueryError
from services.telemetry.promql.execution import QueryExecution, Table
from services.telemetry.promql.literals import compile_pattern, is_utf8, quote
from services.telemetry.promql.syntax import Expression, RangeSelector, VectorSelector
from services.telemetry.promql.tables import label_value, merge_equal_rows, with_label
from services.telemetry.series import NAME_LABEL, Labels

VALUE_CHARACTERS_MAX = 16 * 1024
"""Maximum length of a computed label value. Without a limit, nested calls could grow a value exponentially."""

_DIGITS = re.compile(r"[0-9]+")
_REFERENCE = re.compile(r"\$(\$|\w++|\{\w++\})")


def check_label_name(name: str, message: str) -> None:
    """Raises QueryError if `name` is empty or not UTF-8. The quoted name replaces `{}` in `message`."""
    if not name or not is_utf8(name):
        raise QueryError("execution", message.format(quote(name)))


async def label_replace(execution: QueryExecution, table: Table, arguments: Sequence[str]) -> Table:
    """Implements PromQL's `label_replace`. The replacement is expanded as by Go's `Regexp.Expand`."""
    target, template, source, expression = arguments
    try:
        pattern = compile_pattern(expression, captures=True)
    except ValueError:
        raise QueryError("execution", f"invalid regular expression in label_replace(): {quote(expression)}") from None
    check_label_name(target, "invalid destination label name in label_replace(): {}")
    groups = {str(number): number for number in range(pattern.groups + 1)} | dict(pattern.groupindex)
    parts = _parse_replacement(template, groups)

    def expand(labels: Labels) -> list[str] | None:
        match = pattern.fullmatch(label_value(labels, source))
        if match is None:
            return None
        captured = {part: match.group(part) or "" for part in set(parts) if isinstance(part, int)}
        return [part if isinstance(part, str) else captured[part] for part in parts]

    return await _set_label(execution, table, target, "", expand)


def _parse_replacement(template: str, groups: Mapping[str, int]) -> list[str | int]:
    """Returns the literal texts and the group numbers of a replacement. An unknown group is an empty text."""
    parts: list[str | int] = []
    for index, text in enumerate(_REFERENCE.split(template)):
        is_reference = index % 2 == 1 and text != "$"  # `$$` is a dollar sign.
        if is_reference:
            parts.append(groups.get(text.strip("{}"), ""))
        else:
            parts.append(text)
    return parts


async def label_join(execution: QueryExecution, table: Table, arguments: Sequence[str]) -> Table:
    """Sets a label to the joined values of other labels."""
    target, separator, *sources = arguments
    for source in sources:
        check_label_name(source, "invalid source label name in label_join(): {}")
    check_label_name(target, "invalid destination label name in label_join(): {}")

    def source_label_values(labels: Labels) -> list[str]:
        by_name = dict(labels)
        return [by_name.get(source, "") for source in sources]

    return await _set_label(execution, table, target, separator, source_label_values)


async def _set_label(
    execution: QueryExecution, table: Table, name: str, separator: str, compute: Callable[[Labels], list[str] | None]
) -> Table:
    """Sets label `name` to `compute(labels)` joined by `separator`, skipping rows for which it returns None."""
    for row, labels in enumerate(table.labels):
        await execution.yield_if_due()
        if (parts := compute(labels)) is None:
            continue
        length = sum(map(len, parts)) + len(separator) * (len(parts) - 1)
        if length > VALUE_CHARACTERS_MAX:
            raise QueryError("execution", f"label {quote(name)} would exceed {VALUE_CHARACTERS_MAX} characters")
        execution.reserve_until_range_ends(length // 8)
        value = separator.join(parts)
        if not is_utf8(value):
            raise QueryError("execution", f"invalid label value {quote(value)}")
        table.labels[row] = with_label(labels, name, value)
    return await merge_equal_rows(execution, table)


async def natural_sort_order(execution: QueryExecution, table: Table, names: Sequence[str]) -> list[int]:
    """Returns the rows sorted by the given labels, whose digits compare as numbers, and then by all labels."""
    keys = []
    distinct = dict.fromkeys(names)
    for labels in table.labels:
        await execution.yield_if_due()
        values = dict(labels)
        natural_keys = [_natural_key(values[name]) if name in values else "" for name in distinct]
        keys.append((natural_keys, labels))
        execution.reserve_samples(len(distinct))
    return await execution.sort_order(keys)


def _natural_key(value: str) -> str:
    """Returns a natural sort key: each number is prefixed with its length, so that it sorts numerically."""
    return _DIGITS.sub(_prefix_with_length, value)


def _prefix_with_length(number: re.Match[str]) -> str:
    digits = number[0].lstrip("0")
    return f"{len(digits):05}{digits}"


def absent_labels(node: Expression) -> Labels:
    """Returns the labels of `absent`'s result: each label whose only matcher is a non-empty equality matcher."""
    if not isinstance(node, VectorSelector | RangeSelector):
        return ()
    counts = Counter(matcher.name for matcher in node.matchers)
    labels = []
    for matcher in node.matchers:
        is_fixed = matcher.operator == "=" and counts[matcher.name] == 1
        if is_fixed and matcher.value and matcher.name != NAME_LABEL:
            labels.append((matcher.name, matcher.value))
    return tuple(sorted(labels))
