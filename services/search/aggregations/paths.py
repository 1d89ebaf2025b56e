"""Paths such as `sales>price.avg`, with which an order or a pipeline aggregation refers to another aggregation."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from msgspec import Struct

from services.search.aggregations import kinds
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.plan import Aggregation

STATISTIC_NAMES = ("count", "min", "max", "avg", "sum")
BOUND_NAMES = ("upper", "lower", "upper_population", "lower_population", "upper_sampling", "lower_sampling")
_EXTENDED_NAMES = (
    *STATISTIC_NAMES,
    "sum_of_squares",
    "variance",
    "variance_population",
    "variance_sampling",
    "std_deviation",
    "std_deviation_population",
    "std_deviation_sampling",
    *(f"std_{name}" for name in BOUND_NAMES),
)
_VALUE_NAMES = {"stats": STATISTIC_NAMES, "extended_stats": _EXTENDED_NAMES, "derivative": ("normalized_value",)}
_BUCKET_PROPERTIES = ("_count", "_key", "_bucket_count")
_SUBSCRIPT = re.compile(r"([^\[\]]*)\[([^\[\]]*)\]")
_PERCENT = re.compile(r"-?\d+(\.\d+)?")


class Step(NamedTuple):
    """An aggregation on a path. If it has several buckets, `key` selects one of them, or None selects all."""

    aggregation: Aggregation
    key: str | None

    @property
    def is_bucket_list(self) -> bool:
        return self.key is None and kinds.is_multi_bucket(self.aggregation)


class Path(Struct, frozen=True):
    """A resolved path.

    `metric` names a value of the last step, or is `_count`, `_key` or `_bucket_count` for the properties of buckets.
    It is empty if the path ends at a list of buckets.
    """

    steps: list[Step]
    metric: str


def _invalid(text: str, problem: str) -> SearchError:
    return SearchError(ILLEGAL_ARGUMENT, f"Invalid aggregation path [{text}]: {problem}")


def resolve(aggregations: list[Aggregation], text: str) -> Path:
    """Resolves a path that starts at one of `aggregations`, or at the bucket that has them. Raises SearchError."""
    steps: list[Step] = []
    parts = _split(text, aggregations)
    while parts and parts[0] not in _BUCKET_PROPERTIES:
        by_name = {aggregation.name: aggregation for aggregation in aggregations}
        name = parts.pop(0)
        if name not in by_name:
            follows_single_bucket = bool(steps) and steps[-1].aggregation.kind in kinds.SINGLE_BUCKET
            if name == "doc_count" and follows_single_bucket:
                break
            name, value_name = _split_value_name(name, by_name, text)
            parts.insert(0, value_name)
        aggregation = by_name[name]
        key = None
        if parts and _is_quoted(parts[0]) and kinds.is_multi_bucket(aggregation):
            key = parts.pop(0)[1:-1]
        steps.append(Step(aggregation, key))
        if aggregation.kind in kinds.METRICS or aggregation.kind in kinds.PIPELINES:
            return Path(steps, _metric(aggregation, ">".join(parts), text))
        aggregations = aggregation.children
    return Path(steps, _bucket_property(steps, parts, text))


def _split(text: str, aggregations: list[Aggregation]) -> list[str]:
    """Splits a path at each `>` and subscript, unless these characters belong to the name of an aggregation."""
    without_value_name = text.rpartition(".")[0]
    if any(aggregation.name in (text, without_value_name) for aggregation in aggregations):
        return [text]
    parts: list[str] = []
    for part in text.split(">"):
        if match := _SUBSCRIPT.fullmatch(part):
            parts += match.groups()
        else:
            parts.append(part)
    return parts


def _split_value_name(part: str, names: Iterable[str], text: str) -> tuple[str, str]:
    """Splits `NAME.VALUE` after the longest of `names`, because both a name and a percent can contain dots."""
    candidates = [name for name in names if part.startswith(f"{name}.")]
    if not candidates:
        raise SearchError(ILLEGAL_ARGUMENT, f"No aggregation [{part}] found for path [{text}]")
    name = max(candidates, key=len)
    return name, part.removeprefix(f"{name}.")


def _is_quoted(part: str) -> bool:
    return len(part) > 1 and part.startswith("'") and part.endswith("'")


def _bucket_property(steps: list[Step], rest: list[str], text: str) -> str:
    """Returns the `metric` of a path that ends at buckets. `rest` has the parts after its steps."""
    ends_at_list = bool(steps) and steps[-1].is_bucket_list
    if not rest:
        return "" if ends_at_list else "_count"
    name = rest[0]
    if len(rest) > 1 or (name == "_bucket_count" and not ends_at_list):
        raise _invalid(text, f"[{name}] is not valid at this position")
    if name == "_key" and steps and not kinds.is_multi_bucket(steps[-1].aggregation):
        raise _invalid(text, "a single-bucket aggregation has no key")
    return name


def _metric(aggregation: Aggregation, name: str, text: str) -> str:
    """Returns the `metric` of a path that ends at the value `name` of an aggregation. The name can be empty."""
    kind = aggregation.kind.removesuffix("_bucket")
    if kind not in kinds.NUMERIC_METRICS and kind not in kinds.SEQUENCE_PIPELINES:
        raise _invalid(text, f"the aggregation [{aggregation.name}] has no numeric value")
    if kind not in kinds.MULTI_VALUE_METRICS and name in ("", "value"):
        return "value"
    if not name:
        raise SearchError(
            ILLEGAL_ARGUMENT,
            "buckets_path must reference either a number value or a single value numeric metric aggregation, but "
            f"[{aggregation.name}] contains multiple values. Please specify which to use.",
        )
    if kind.startswith("percentile"):
        is_valid = _PERCENT.fullmatch(name) is not None and float(name) in aggregation.options["percents"]
    else:
        is_valid = name in _VALUE_NAMES.get(kind, ())
    if not is_valid:
        raise _invalid(text, f"the aggregation [{aggregation.name}] has no value [{name}]")
    return name


def check_order(aggregations: list[Aggregation], text: str) -> Path:
    """Resolves the path of an `order`, which can pass only through single-bucket aggregations."""
    try:
        path = resolve(aggregations, text)
    except SearchError as error:
        raise SearchError(ILLEGAL_ARGUMENT, f"Invalid aggregation order path [{text}]. {error.reason}") from None
    for aggregation, _ in path.steps:
        if aggregation.kind in kinds.PIPELINES or kinds.is_multi_bucket(aggregation):
            reason = "It can contain only single-bucket aggregations and end with a metric."
            raise SearchError(ILLEGAL_ARGUMENT, f"Invalid aggregation order path [{text}]. {reason}")
    return path
