"""Combines the partial aggregations of several shards into the `aggregations` object of a response."""

from collections import Counter
from typing import Any

from msgspec.json import encode
from msgspec.structs import replace

from services.search.aggregations.compiler import STATISTICS
from services.search.aggregations.intervals import BUCKETS_MAX, Intervals, too_many_buckets
from services.search.execution.hits import merge_hits
from services.search.execution.ranking import sort_items
from services.search.mapping.dates import format_date, time_zone
from services.search.mapping.fields import display_value
from services.search.plan import Aggregation, Partial, SortKey
from services.search.result_size import ITEM_BYTES, ResultSize

AGGREGATIONS_BYTES_MAX = 100 << 20
"""The maximum size of the reduced aggregations, without their hits and terms, which the shards have counted."""


def _date_text(aggregation: Aggregation, ms: float) -> str:
    return format_date(int(ms), aggregation.options["format"], time_zone(aggregation.options.get("zone", "")))


def _key_fields(aggregation: Aggregation, key: Any) -> dict[str, Any]:
    if aggregation.type == "date" or aggregation.kind == "date_histogram":
        return {"key_as_string": _date_text(aggregation, key), "key": key}
    if aggregation.type == "boolean":
        return {"key": key, "key_as_string": "true" if key else "false"}
    return {"key": display_value(aggregation.type, key)}


def _statistics(aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
    count, rows = sum(each.count for each in partials), [each.values for each in partials if each.count]
    total = sum((row[0] for row in rows), 0.0)
    values = {
        "min": min((row[1] for row in rows), default=None),
        "max": max((row[2] for row in rows), default=None),
        "avg": total / count if count else None,
        "sum": total,
    }
    result = {"count": count, **values} if aggregation.kind == "stats" else {"value": values[aggregation.kind]}
    if aggregation.type == "date" and count and aggregation.kind != "sum":
        dated = [name for name in ("min", "max", "avg", "value") if name in result]
        return result | {f"{name}_as_string": _date_text(aggregation, result[name] or 0) for name in dated}
    return result


def _percentile(counts: list[tuple[float, int]], percent: float) -> float | None:
    """Returns an exact percentile of sorted values, interpolated between the two nearest values."""
    if not counts:
        return None
    position, seen, lower = percent / 100 * (sum(count for _, count in counts) - 1), 0, None
    for value, count in counts:
        seen += count
        lower = value if lower is None and seen > position // 1 else lower
        if lower is not None and seen > position // 1 + 1:
            return lower + (value - lower) * (position % 1)
    return float(counts[-1][0])


def _grouped(partials: list[Partial]) -> dict[Any, list[Partial]]:
    """Returns the buckets of all shards by key."""
    groups: dict[Any, list[Partial]] = {}
    for partial in partials:
        for key, bucket in partial.buckets:
            groups.setdefault(tuple(key) if isinstance(key, list) else key, []).append(bucket)
    return groups


def _typed_name(aggregation: Aggregation) -> str:
    names = {
        "terms": {"i": "l", "f": "d"}.get(aggregation.key[:1], "s") + "terms",
        "percentiles": "tdigest_percentiles",
    }
    return f"{names.get(aggregation.kind, aggregation.kind)}#{aggregation.name}"


def prefer_mapped(first: list[Aggregation], second: list[Aggregation]) -> list[Aggregation]:
    """Combines the aggregations compiled for two indexes. An index that maps a field determines its type and format."""
    return [
        replace(
            own if own.options.get("is_mapped", True) else other,
            children=prefer_mapped(own.children, other.children),
            sources=prefer_mapped(own.sources, other.sources),
        )
        for own, other in zip(first, second, strict=True)
    ]


def _result_bytes(aggregation: Aggregation) -> int:
    """Estimates the size of one result without its buckets. It repeats the names and options of the request."""
    options = aggregation.options
    texts = [aggregation.name, aggregation.meta, options.get("ranges"), [name for name, _ in aggregation.filters]]
    if aggregation.type == "date" and aggregation.kind in STATISTICS:
        texts += [options["format"]] * (3 if aggregation.kind == "stats" else 1)
    return ITEM_BYTES * (1 + len(options.get("percents", ()))) + len(encode(texts))


class Reducer:
    """Reduces the aggregations of one request. With `typed_keys`, each name has its type as a prefix."""

    def __init__(self, typed_keys: bool) -> None:
        self._typed_keys = typed_keys
        self._buckets = 0
        self._size = ResultSize("aggregations", AGGREGATIONS_BYTES_MAX)
        self._result_bytes: dict[int, int] = {}
        """The results of `_result_bytes`, by the aggregation's object ID."""

    def reduce(self, aggregations: list[Aggregation], shards: list[list[Partial]]) -> dict[str, Any]:
        results = {}
        for at, aggregation in enumerate(aggregations):
            if id(aggregation) not in self._result_bytes:
                self._result_bytes[id(aggregation)] = _result_bytes(aggregation)
            self._size.add(self._result_bytes[id(aggregation)])
            result = self._reduce(aggregation, [shard[at] for shard in shards if shard])
            results[self._name(aggregation)] = (
                result if aggregation.meta is None else {"meta": aggregation.meta, **result}
            )
        return results

    def _name(self, aggregation: Aggregation) -> str:
        return _typed_name(aggregation) if self._typed_keys else aggregation.name

    def _count_buckets(self, count: int) -> None:
        self._buckets += count
        if self._buckets > BUCKETS_MAX:
            raise too_many_buckets()

    def _bucket(self, aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
        self._count_buckets(1)
        children = self.reduce(aggregation.children, [each.children for each in partials])
        return {**children, "doc_count": sum(each.count for each in partials)}

    def _reduce(self, aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
        kind, options = aggregation.kind, aggregation.options
        if kind in STATISTICS:
            return _statistics(aggregation, partials)
        if aggregation.page is not None:
            return {"hits": merge_hits(aggregation.page, [each.hits for each in partials if each.hits], 2**63)}
        if kind == "terms":
            return self._terms(aggregation, partials)
        groups = _grouped(partials)
        match kind:
            case "value_count":
                return {"value": sum(each.count for each in partials)}
            case "cardinality":
                return {"value": len({value for each in partials for value, _ in each.values})}
            case "percentiles":
                counts = sorted(sum((Counter(dict(each.values)) for each in partials), Counter[Any]()).items())
                return {
                    "values": {str(float(percent)): _percentile(counts, percent) for percent in options["percents"]}
                }
            case "histogram" | "date_histogram":
                # As in OpenSearch, the offset of a date histogram also moves its extended bounds.
                shift = options["offset"] if aggregation.kind == "date_histogram" else 0
                intervals = Intervals(options)
                lows, highs = (
                    [*groups] if n is None else [*groups, intervals.key(n + shift)] for n in options["bounds"]
                )
                if options["min_doc_count"] == 0 and lows and highs:
                    if (edges := intervals.edges(min(lows), max(highs), BUCKETS_MAX)) is None:
                        raise too_many_buckets()
                    groups = {edge: [] for edge in edges[:-1]} | groups
                buckets = self._ordered(aggregation, groups)
                keyed = {str(bucket.get("key_as_string", bucket["key"])): bucket for bucket in buckets}
                return {"buckets": keyed if options["keyed"] else buckets}
            case "range" | "date_range":
                buckets = [
                    _range_fields(aggregation, *each) | self._bucket(aggregation, groups.get(at, []))
                    for at, each in enumerate(options["ranges"])
                ]
                return {"buckets": {bucket.pop("key"): bucket for bucket in buckets} if options["keyed"] else buckets}
            case "composite":
                return self._composite(aggregation, groups)
        named = {
            name: self._bucket(aggregation, groups.get(at, [])) for at, (name, _) in enumerate(aggregation.filters)
        }
        return {"buckets": named if options["keyed"] else list(named.values())} if kind == "filters" else named[""]

    def _terms(self, aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
        counts: dict[Any, int] = {}
        for partial in partials:
            for key, bucket in partial.buckets:
                counts[key] = counts.get(key, 0) + bucket.count
        if [*map(tuple, aggregation.options["order"])] == [("_count", True)]:
            buckets = self._most_frequent(aggregation, partials, counts)
        else:
            buckets = self._ordered(aggregation, _grouped(partials))[: aggregation.options["size"]]
        minimum = aggregation.options["min_doc_count"]  # As in OpenSearch, rarer terms are not "other" terms.
        total = sum([each.count for each in partials]) + sum([count for count in counts.values() if count >= minimum])
        return {
            "doc_count_error_upper_bound": sum(each.values[0] for each in partials) if len(partials) > 1 else 0,
            "sum_other_doc_count": total - sum([bucket["doc_count"] for bucket in buckets]),
            "buckets": buckets,
        }

    def _most_frequent(
        self, aggregation: Aggregation, partials: list[Partial], counts: dict[Any, int]
    ) -> list[dict[str, Any]]:
        """Returns the buckets in the default order, in which only those in the response have to be reduced."""
        options = aggregation.options
        rows = sorted([(-count, type(key) is str, key) for key, count in counts.items()])[: options["size"]]
        keys = [key for negated, _, key in rows if -negated >= options["min_doc_count"]]
        if aggregation.children:
            groups = _grouped(partials)
            return [_key_fields(aggregation, key) | self._bucket(aggregation, groups[key]) for key in keys]
        self._count_buckets(len(keys))
        if aggregation.type == "keyword":
            return [{"key": key, "doc_count": counts[key]} for key in keys]
        return [_key_fields(aggregation, key) | {"doc_count": counts[key]} for key in keys]

    def _ordered(self, aggregation: Aggregation, groups: dict[Any, list[Partial]]) -> list[dict[str, Any]]:
        order = [*aggregation.options["order"], ("_key", False)]
        names = {child.name: self._name(child) for child in aggregation.children}

        def value(key: Any, bucket: dict[str, Any], path: str) -> Any:
            if path in ("_key", "_count"):
                return key if path == "_key" else bucket["doc_count"]
            name, _, metric = (path, "", "value") if path in names else path.rpartition(".")
            return bucket[names[name]].get(metric, bucket[names[name]].get("doc_count"))

        rows = []
        for key, partials in groups.items():
            bucket = self._bucket(aggregation, partials)
            if bucket["doc_count"] >= aggregation.options["min_doc_count"]:
                rows.append(([value(key, bucket, path) for path, _ in order], _key_fields(aggregation, key) | bucket))
        sort_items(rows, [SortKey("", "", descending) for _, descending in order], lambda row: row[0])
        return [bucket for _, bucket in rows]

    def _composite(self, aggregation: Aggregation, groups: dict[Any, list[Partial]]) -> dict[str, Any]:
        def shown(source: Aggregation, value: Any) -> Any:
            if value is None or source.type != "date":
                return None if value is None else display_value(source.type, value)
            return _date_text(source, value) if source.options["formatted"] else value

        keys, directions = list(groups), [source.options["descending"] for source in aggregation.sources]
        sort_items(keys, [SortKey("", "", descending, missing_first=not descending) for descending in directions], list)
        keys = keys[: aggregation.options["size"]]
        names_bytes = sum(len(source.name) for source in aggregation.sources)
        # The shards have counted a value once, although it is repeated in each of its buckets.
        self._size.add(len(keys) * names_bytes + sum(len(part) for key in keys for part in key if type(part) is str))
        buckets = [
            {"key": {source.name: shown(source, value) for source, value in zip(aggregation.sources, key, strict=True)}}
            | self._bucket(aggregation, groups[key])
            for key in keys
        ]
        return {"after_key": buckets[-1]["key"], "buckets": buckets} if buckets else {"buckets": []}


def _range_fields(aggregation: Aggregation, lower: Any, upper: Any, key: str) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    texts = []
    for name, bound in (("from", lower), ("to", upper)):
        if bound is not None:
            fields[name] = float(bound)
            if aggregation.type == "date":
                fields[f"{name}_as_string"] = _date_text(aggregation, bound)
        texts.append(str(fields.get(f"{name}_as_string", fields.get(name, "*"))))
    return {"key": key or "-".join(texts), **fields}
