"""Paths such as `sales>price.avg`, with which an order or a pipeline aggregation refers to another aggregation."""

import re

from msgspec import Struct

from services.search.aggregations import kinds
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.plan import Aggregation

STATISTIC_NAMES = ("count", "min", "max", "avg", "sum")
BOUND_NAMES = [side + kind for kind in ("", "_population", "_sampling") for side in ("upper", "lower")]
_EXTENDED_NAMES = (
    *STATISTIC_NAMES,
    "sum_of_squares",
    *(name + kind for name in ("variance", "std_deviation") for kind in ("", "_population", "_sampling")),
    *(f"std_{name}" for name in BOUND_NAMES),
)
_STEP = re.compile(r"([^\[\]]*)\[([^\[\]]*)\]")
PATH_LENGTH_MAX = 1000


class Path(Struct, frozen=True):
    """A resolved path. Each step is an aggregation and, if it has several buckets, the key of one or None for all.

    `metric` names a value of the last step. It is `_count`, `_key` or `_bucket_count` for the properties of buckets.
    """

    steps: list[tuple[Aggregation, str | None]]
    metric: str


def _invalid(text: str, problem: str) -> SearchError:
    return SearchError(ILLEGAL_ARGUMENT, f"Invalid aggregation path [{text}]: {problem}")


def _parts(text: str) -> list[str]:
    parts: list[str] = []
    for each in text.split(">"):
        parts += [*match.groups()] if (match := _STEP.fullmatch(each)) else [each]
    return parts


def resolve(aggregations: list[Aggregation], text: str) -> Path:
    """Resolves a path that starts at one of `aggregations`, or at the bucket that has them. Raises SearchError."""
    if len(text) > PATH_LENGTH_MAX:
        raise _invalid(text[:100], f"it is longer than {PATH_LENGTH_MAX} characters")
    steps: list[tuple[Aggregation, str | None]] = []
    is_name = any(each.name in (text, text.rpartition(".")[0]) for each in aggregations)
    parts = [text] if is_name else _parts(text)  # A name can contain the separators of a path.
    while parts and parts[0] not in ("_count", "_key", "_bucket_count"):
        by_name = {each.name: each for each in aggregations}
        name = parts.pop(0)
        if steps and steps[-1][0].kind in kinds.SINGLE_BUCKET and name == "doc_count" and name not in by_name:
            break
        if name not in by_name and "." in name:  # A name can contain dots, and so can a percent.
            start = max((each for each in by_name if name.startswith(f"{each}.")), key=len, default=name)
            parts = [name[len(start) + 1 :], *parts]
            name = start
        if (found := by_name.get(name)) is None:
            raise SearchError(ILLEGAL_ARGUMENT, f"No aggregation [{name}] found for path [{text}]")
        has_key = kinds.is_multi_bucket(found) and parts and len(parts[0]) > 1 and parts[0][0] == parts[0][-1] == "'"
        steps.append((found, parts.pop(0)[1:-1] if has_key else None))
        if found.kind in kinds.METRICS or found.kind in kinds.PIPELINES:
            return Path(steps, _metric(found, ">".join(parts), text))
        aggregations = found.children
    last = steps[-1] if steps and kinds.is_multi_bucket(steps[-1][0]) else None
    if len(parts) > 1 or (parts == ["_bucket_count"] and (last is None or last[1] is not None)):
        raise _invalid(text, f"[{parts[0]}] is not valid at this position")
    if parts == ["_key"] and steps and last is None:
        raise _invalid(text, "a single-bucket aggregation has no key")
    return Path(steps, parts[0] if parts else "" if last is not None and last[1] is None else "_count")


def _metric(aggregation: Aggregation, name: str, text: str) -> str:
    kind = aggregation.kind.removesuffix("_bucket")
    if kind not in (*kinds.NUMERIC_METRICS, *kinds.SEQUENCE_PIPELINES):
        raise _invalid(text, f"the aggregation [{aggregation.name}] has no numeric value")
    if kind in kinds.MULTI_VALUE_METRICS and not name:
        raise SearchError(
            ILLEGAL_ARGUMENT,
            "buckets_path must reference either a number value or a single value numeric metric aggregation, but "
            f"[{aggregation.name}] contains multiple values. Please specify which to use.",
        )
    if kind.startswith("percentile"):
        is_valid = bool(re.fullmatch(r"-?\d+(\.\d+)?", name)) and float(name) in aggregation.options["percents"]
    else:
        names = {"stats": STATISTIC_NAMES, "extended_stats": _EXTENDED_NAMES, "derivative": ("normalized_value",)}
        is_valid = name in names.get(kind, ()) or (name in ("", "value") and kind not in kinds.MULTI_VALUE_METRICS)
    if not is_valid:
        raise _invalid(text, f"the aggregation [{aggregation.name}] has no value [{name}]")
    return name or "value"


def check_order(aggregations: list[Aggregation], text: str) -> Path:
    """Resolves the path of an `order`, which can pass only through single-bucket aggregations."""
    try:
        path = resolve(aggregations, text)
    except SearchError as error:
        raise SearchError(ILLEGAL_ARGUMENT, f"Invalid aggregation order path [{text}]. {error.reason}") from None
    if path.metric == "_bucket_count" or any(
        each.kind in kinds.PIPELINES or kinds.is_multi_bucket(each) for each, _ in path.steps
    ):
        reason = "It can contain only single-bucket aggregations and end with a metric."
        raise SearchError(ILLEGAL_ARGUMENT, f"Invalid aggregation order path [{text}]. {reason}")
    return path
