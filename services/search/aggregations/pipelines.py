"""Computes pipeline aggregations from reduced results."""

import math
from collections.abc import Callable
from functools import reduce
from graphlib import CycleError, TopologicalSorter
from operator import mul
from typing import Any

from services.search.aggregations import kinds
from services.search.aggregations.formats import key_text, with_texts
from services.search.aggregations.metrics import metric_value, percentiles_result, statistics
from services.search.aggregations.paths import Path, resolve
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.execution.ranking import sort_items
from services.search.plan import Aggregation, Partial, SortKey

Bucket = dict[str, Any]
READ_BUCKETS_MAX = 500_000
"""The limit on the buckets that the paths of one request read. Only formatting checks the deadline."""
WINDOW_VALUES_MAX = 2_000_000
"""The limit on the values that the moving functions of one request read."""
WINDOW_FUNCTIONS: dict[str, Callable[[list[float], float], float]] = {
    "min": lambda values, _: min(values),
    "max": lambda values, _: max(values),
    "sum": lambda values, _: sum(values),
    "unweightedAvg": lambda values, _: sum(values) / len(values),
    # OpenSearch's total weight is one more than the sum of the weights.
    "linearWeightedAvg": lambda values, _: (
        sum(map(mul, values, range(1, len(values) + 1))) / (1 + len(values) * (len(values) + 1) / 2)
    ),
    "ewma": lambda values, alpha: reduce(lambda average, value: alpha * value + (1 - alpha) * average, values),
}


def evaluation_order(siblings: list[Aggregation]) -> list[tuple[Aggregation, list[Path]]]:
    """Returns the pipeline aggregations with their paths, each after those that it reads. Raises SearchError."""
    found = {
        each.name: (each, [resolve(siblings, text) for text in each.options["paths"]])
        for each in siblings
        if each.kind in kinds.PIPELINES
    }
    if not found:
        return []
    graph = {name: [path.steps[0][0].name for path in paths if path.steps] for name, (_, paths) in found.items()}
    try:
        ordered = [found[name] for name in TopologicalSorter(graph).static_order() if name in found]
    except CycleError as error:
        raise SearchError(
            ILLEGAL_ARGUMENT, f"Cyclical dependency found with pipeline aggregator [{error.args[1][0]}]"
        ) from None
    return sorted(ordered, key=lambda pair: pair[0].kind == "bucket_sort")


def _keyed_buckets(result: dict[str, Any]) -> list[tuple[str, Bucket]]:
    buckets = result["buckets"]
    return list(buckets.items()) if isinstance(buckets, dict) else [(key_text(each), each) for each in buckets]


class Pipelines:
    """Computes the pipeline aggregations of one request. `name` returns the key of an aggregation in its bucket."""

    def __init__(self, name: Callable[[Aggregation], str]) -> None:
        self._name = name
        self._window_values = 0
        self._read_buckets = 0

    def _count_buckets(self, count: int) -> None:
        self._read_buckets += count
        if self._read_buckets > READ_BUCKETS_MAX:
            reason = f"the pipeline aggregations read more than {READ_BUCKETS_MAX} buckets; request less at once"
            raise SearchError(ILLEGAL_ARGUMENT, reason)

    def value(self, bucket: Bucket, path: Path) -> Any:
        """Returns the value at a path, or None if there is none."""
        self._count_buckets(1)
        for aggregation, key in path.steps:
            found = bucket.get(self._name(aggregation))
            if found is not None and key is not None:
                self._count_buckets(len(found["buckets"]))
                found = dict(_keyed_buckets(found)).get(key)
            if found is None:
                return None
            bucket = found
        match path.metric:
            case "_count":
                return bucket["doc_count"]
            case "_key":
                return bucket.get("key")
            case "_bucket_count":
                return len(bucket["buckets"])
        return metric_value(path.steps[-1][0], bucket, path.metric)

    def _input(self, bucket: Bucket, path: Path, gaps: str) -> float | None:
        """Returns the number at a path. An empty bucket is a gap, unless the path is a document count."""
        value = self.value(bucket, path)
        if not isinstance(value, int | float | None):
            raise SearchError(ILLEGAL_ARGUMENT, "buckets_path must reference a number value")
        is_empty = not bucket["doc_count"] and gaps != "keep_values" and (path.metric != "_count" or path.steps)
        if value is None or is_empty or not math.isfinite(value):
            return 0.0 if gaps == "insert_zeros" else None
        return float(value)

    def sibling(self, aggregation: Aggregation, path: Path, results: dict[str, Any]) -> dict[str, Any]:
        """Returns the result of an aggregation such as `max_bucket`. `results` has those of its siblings."""
        options = aggregation.options
        inner = Path(path.steps[1:], path.metric)
        buckets = _keyed_buckets(results[self._name(path.steps[0][0])])
        inputs = [(key, self._input(bucket, inner, options["gaps"])) for key, bucket in buckets]
        values = sorted(value for _, value in inputs if value is not None)
        if aggregation.kind == "percentiles_bucket":
            positions = [math.floor(percent / 100 * (len(values) - 1) + 0.5) for percent in options["percents"]]
            return percentiles_result(aggregation, [values[at] if values else None for at in positions])
        summary = [sum(values), values[0], values[-1], sum(map(mul, values, values))] if values else []
        result = statistics(aggregation, [Partial(len(values), summary)])
        if aggregation.kind in ("min_bucket", "max_bucket"):
            result["keys"] = [key for key, value in inputs if value is not None and value == result["value"]]
        return result

    def sort(self, aggregation: Aggregation, paths: list[Path], buckets: list[Bucket]) -> list[Bucket]:
        """Returns the buckets that a `bucket_sort` keeps."""
        options = aggregation.options

        def values(bucket: Bucket) -> list[Any]:
            return [
                self.value(bucket, path) if path.metric == "_key" else self._input(bucket, path, options["gaps"])
                for path in paths
            ]

        rows = [(own, bucket) for bucket in buckets if None not in (own := values(bucket))]
        sort_items(rows, [SortKey("", "", each) for each in options["descending"]], lambda row: row[0])
        return [bucket for _, bucket in rows[options["start"] : options["start"] + options["size"]]]

    def extend(self, aggregation: Aggregation, path: Path, buckets: list[Bucket]) -> None:
        """Adds the values of an aggregation such as `derivative` to the buckets of a histogram."""
        options = aggregation.options
        name = self._name(aggregation)
        gaps = "insert_zeros" if aggregation.kind == "cumulative_sum" else options["gaps"]
        values = [self._input(bucket, path, gaps) for bucket in buckets]
        present = [value for value in values if value is not None]
        total = 0.0
        seen = 0
        for at, (bucket, value) in enumerate(zip(buckets, values, strict=True)):
            result: float | None
            if aggregation.kind == "cumulative_sum":
                result = total = total + (value or 0.0)
            elif "window" in options:
                seen += value is not None
                if value is None or (seen == 1 and aggregation.kind == "moving_avg"):
                    continue
                result = self._window(options, present, seen - 1 + options.get("shift", 0))
            elif at < (lag := options.get("lag", 1)):
                continue
            else:
                result = None if value is None or (earlier := values[at - lag]) is None else value - earlier
                if result is None and aggregation.kind == "serial_diff":
                    continue
            bucket[name] = {"value": result}
            if "unit_ms" in options:
                units = (bucket["key"] - buckets[at - 1]["key"]) / (options["unit_ms"] or 1)
                bucket[name]["normalized_value"] = None if result is None else result / units
            with_texts(aggregation, bucket[name])
            if aggregation.meta is not None:
                bucket[name]["meta"] = aggregation.meta

    def _window(self, options: dict[str, Any], values: list[float], end: int) -> float | None:
        window = values[max(0, end - options["window"]) : max(0, end)]
        self._window_values += len(window)
        if self._window_values > WINDOW_VALUES_MAX:
            reason = f"the moving functions read more than {WINDOW_VALUES_MAX} values; use a smaller [window]"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        if not window:
            return 0.0 if options["function"] == "sum" else None
        return WINDOW_FUNCTIONS[options["function"]](window, options["alpha"])
