"""Computes pipeline aggregations from reduced results."""

import math
from collections.abc import Callable, Iterator
from graphlib import CycleError, TopologicalSorter
from operator import itemgetter, mul
from typing import Any, NamedTuple

from services.search.aggregations import kinds
from services.search.aggregations.formats import key_text, with_texts
from services.search.aggregations.metrics import metric_value, percentiles_result, statistics
from services.search.aggregations.paths import Path, resolve
from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.execution.ranking import sort_items
from services.search.plan import Aggregation, Partial, SortKey

Bucket = dict[str, Any]
_Results = Iterator[tuple[int, float | None]]
"""The position of each bucket that gets a result, with its value."""
WINDOW_FUNCTIONS = ("min", "max", "sum", "unweightedAvg", "linearWeightedAvg", "ewma")


class Pipeline(NamedTuple):
    """A pipeline aggregation with its resolved paths. Only a `bucket_sort` can have more or fewer than one."""

    aggregation: Aggregation
    paths: list[Path]


def evaluation_order(siblings: list[Aggregation]) -> list[Pipeline]:
    """Returns the pipeline aggregations, each after those that it reads. Raises SearchError."""
    pipelines = {}
    inputs = {}
    for aggregation in siblings:
        if aggregation.kind in kinds.PIPELINES:
            paths = [resolve(siblings, text) for text in aggregation.options["paths"]]
            pipelines[aggregation.name] = Pipeline(aggregation, paths)
            inputs[aggregation.name] = [path.steps[0].aggregation.name for path in paths if path.steps]
    if not pipelines:
        return []
    try:
        names = list(TopologicalSorter(inputs).static_order())
    except CycleError as error:
        _, cycle = error.args
        reason = f"Cyclical dependency found with pipeline aggregator [{cycle[0]}]"
        raise SearchError(ILLEGAL_ARGUMENT, reason) from None
    ordered = [pipelines[name] for name in names if name in pipelines]
    # A sort removes buckets, so it follows all others.
    return sorted(ordered, key=lambda pipeline: pipeline.aggregation.kind == "bucket_sort")


class Pipelines:
    """Computes the pipeline aggregations of one request. `name` returns the key of an aggregation in its bucket."""

    def __init__(self, name: Callable[[Aggregation], str]) -> None:
        self._name = name

    def value(self, bucket: Bucket, path: Path) -> Any:
        """Returns the value at a path, or None if there is none."""
        check_deadline()
        for aggregation, key in path.steps:
            result = bucket.get(self._name(aggregation))
            if result is not None and key is not None:
                result = dict(_keyed_buckets(result)).get(key)
            if result is None:
                return None
            bucket = result
        match path.metric:
            case "_count":
                return bucket["doc_count"]
            case "_key":
                return bucket.get("key")
            case "_bucket_count":
                return len(bucket["buckets"])
        return metric_value(path.steps[-1].aggregation, bucket, path.metric)

    def _input(self, bucket: Bucket, path: Path, gap_policy: str) -> float | None:
        """Returns the number at a path. An empty bucket is a gap, unless the path is its document count."""
        value = self.value(bucket, path)
        if not isinstance(value, int | float | None):
            raise SearchError(ILLEGAL_ARGUMENT, "buckets_path must reference a number value")
        is_document_count = path.metric == "_count" and not path.steps
        is_gap = not bucket["doc_count"] and gap_policy != "keep_values" and not is_document_count
        if is_gap or value is None or not math.isfinite(value):
            return 0.0 if gap_policy == "insert_zeros" else None
        return float(value)

    def sibling(self, aggregation: Aggregation, path: Path, results: dict[str, Any]) -> dict[str, Any]:
        """Returns the result of an aggregation such as `max_bucket`. `results` has those of its siblings."""
        options = aggregation.options
        buckets = _keyed_buckets(results[self._name(path.steps[0].aggregation)])
        path_in_bucket = Path(path.steps[1:], path.metric)
        inputs = [(key, self._input(bucket, path_in_bucket, options["gaps"])) for key, bucket in buckets]
        values = sorted(value for _, value in inputs if value is not None)
        if aggregation.kind == "percentiles_bucket":
            return percentiles_result(aggregation, [_nearest_rank(values, percent) for percent in options["percents"]])
        summary = []
        if values:
            lowest = values[0]
            highest = values[-1]
            sum_of_squares = sum(map(mul, values, values))
            summary = [sum(values), lowest, highest, sum_of_squares]
        result = statistics(aggregation, [Partial(len(values), summary)])
        if aggregation.kind in ("min_bucket", "max_bucket"):
            result["keys"] = [key for key, value in inputs if value is not None and value == result["value"]]
        return result

    def sort(self, aggregation: Aggregation, paths: list[Path], buckets: list[Bucket]) -> list[Bucket]:
        """Returns the buckets that a `bucket_sort` keeps. It drops those that have a gap."""
        options = aggregation.options
        rows = []
        for bucket in buckets:
            values = [self._sort_value(bucket, path, options["gaps"]) for path in paths]
            if None not in values:
                rows.append((values, bucket))
        sort_keys = [SortKey("", "", descending) for descending in options["descending"]]
        sort_items(rows, sort_keys, itemgetter(0))
        start = options["start"]
        return [bucket for _, bucket in rows[start : start + options["size"]]]

    def _sort_value(self, bucket: Bucket, path: Path, gap_policy: str) -> Any:
        if path.metric == "_key":
            return self.value(bucket, path)
        return self._input(bucket, path, gap_policy)

    def extend(self, aggregation: Aggregation, path: Path, buckets: list[Bucket]) -> None:
        """Adds the values of an aggregation such as `derivative` to the buckets of a histogram."""
        options = aggregation.options
        name = self._name(aggregation)
        gap_policy = options["gaps"]
        if aggregation.kind == "cumulative_sum":  # It accepts any policy, but an empty bucket always adds nothing.
            gap_policy = "skip"
        inputs = [self._input(bucket, path, gap_policy) for bucket in buckets]
        if aggregation.kind == "cumulative_sum":
            results = _cumulative_sums(inputs)
        elif aggregation.kind in ("moving_avg", "moving_fn"):
            results = _moving_values(aggregation, inputs)
        else:
            results = _differences(aggregation, inputs)
        for position, value in results:
            result: dict[str, Any] = {"value": value}
            if "unit_ms" in options:
                interval_ms = buckets[position]["key"] - buckets[position - 1]["key"]
                units = interval_ms / (options["unit_ms"] or 1)
                result["normalized_value"] = None if value is None else value / units
            with_texts(aggregation, result)
            if aggregation.meta is not None:
                result["meta"] = aggregation.meta
            buckets[position][name] = result


def _keyed_buckets(result: dict[str, Any]) -> list[tuple[str, Bucket]]:
    buckets = result["buckets"]
    if isinstance(buckets, dict):
        return list(buckets.items())
    return [(key_text(bucket), bucket) for bucket in buckets]


def _nearest_rank(ascending: list[float], percent: float) -> float | None:
    if not ascending:
        return None
    exact_rank = percent / 100 * (len(ascending) - 1)
    return ascending[math.floor(exact_rank + 0.5)]  # Unlike `round`, this rounds every half up.


def _cumulative_sums(inputs: list[float | None]) -> _Results:
    total = 0.0
    for position, value in enumerate(inputs):
        if value is not None:
            total += value
        yield position, total


def _differences(aggregation: Aggregation, inputs: list[float | None]) -> _Results:
    """Computes a `derivative` or a `serial_diff`. At a gap, the former has a null and the latter has no result."""
    lag = aggregation.options.get("lag", 1)
    for position in range(lag, len(inputs)):
        value = inputs[position]
        earlier = inputs[position - lag]
        if value is not None and earlier is not None:
            yield position, value - earlier
        elif aggregation.kind == "derivative":
            yield position, None


def _moving_values(aggregation: Aggregation, inputs: list[float | None]) -> _Results:
    """Computes a function of the values before each bucket. Gaps are skipped, and have no result."""
    options = aggregation.options
    positions = [position for position, value in enumerate(inputs) if value is not None]
    values = [value for value in inputs if value is not None]
    for rank, position in enumerate(positions):
        check_deadline()
        if rank == 0 and aggregation.kind == "moving_avg":
            continue
        end = max(0, rank + options.get("shift", 0))
        start = max(0, end - options["window"])
        yield position, _window_value(options, values[start:end])


def _window_value(options: dict[str, Any], window: list[float]) -> float | None:
    if not window:
        return 0.0 if options["function"] == "sum" else None
    match options["function"]:
        case "min":
            return min(window)
        case "max":
            return max(window)
        case "sum":
            return sum(window)
        case "unweightedAvg":
            return sum(window) / len(window)
        case "linearWeightedAvg":
            weights = range(1, len(window) + 1)
            weighted_sum: float = sum(map(mul, window, weights))
            return weighted_sum / (1 + sum(weights))  # OpenSearch's total weight is one too high.
    alpha: float = options["alpha"]
    average = window[0]
    for value in window[1:]:
        average = alpha * value + (1 - alpha) * average
    return average
