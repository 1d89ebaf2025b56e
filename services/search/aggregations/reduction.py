"""Combines the partial aggregations of several shards into the `aggregations` object of a response."""

from bisect import bisect_right
from itertools import combinations
from math import inf
from typing import Any

from msgspec import Struct
from msgspec.json import encode
from msgspec.structs import replace

from services.search.aggregations import kinds
from services.search.aggregations.formats import key_fields, key_text, range_fields, source_key, typed_name
from services.search.aggregations.grids import cell_key
from services.search.aggregations.intervals import AUTO_LEVELS, BUCKETS_MAX, Intervals, auto_intervals, too_many_buckets
from services.search.aggregations.metrics import metric_value, reduce_metric
from services.search.aggregations.paths import Path, resolve
from services.search.aggregations.pipelines import Bucket, Pipeline, Pipelines, evaluation_order
from services.search.aggregations.significance import significance
from services.search.engine.interface import COUNT_ALL
from services.search.execution.hits import merge_hits
from services.search.execution.ranking import sort_items
from services.search.plan import Aggregation, Partial, SortKey
from services.search.result_size import ITEM_BYTES, ResultSize

AGGREGATIONS_BYTES_MAX = 100 << 20
"""The maximum size of the reduced aggregations, without their hits and terms, which the shards have counted."""
_SINGLE_BUCKET_KEY = 0
"""The key under which a shard returns the bucket of a single-bucket aggregation."""
_FORMATTED_VALUES = {"stats": 4, "extended_stats": 20}
"""The number of values in the result of each kind that has several."""
_Groups = dict[Any, list[Partial]]
"""The buckets of all shards by key."""
_Row = tuple[Bucket, list[Partial]]
"""The fields of a bucket's key, and the bucket's result on each shard."""


class _Level(Struct, frozen=True):
    """The sub-aggregations of one parent, prepared for its many buckets."""

    result_bytes: int
    collected: list[tuple[int, str, Aggregation]]
    """The position and the name of each aggregation that the shards collect."""
    pipelines: list[Pipeline]


def prefer_mapped(first: list[Aggregation], second: list[Aggregation]) -> list[Aggregation]:
    """Combines the aggregations compiled for two indexes. An index that maps a field determines its type and format."""

    def preference(aggregation: Aggregation) -> tuple[bool, bool]:
        return aggregation.options.get("is_mapped", True), kinds.is_float(aggregation)

    combined = []
    for one, other in zip(first, second, strict=True):
        children = prefer_mapped(one.children, other.children)
        sources = prefer_mapped(one.sources, other.sources)
        preferred = max(one, other, key=preference)
        combined.append(replace(preferred, children=children, sources=sources))
    return combined


class Reducer:
    """Reduces the aggregations of one request. With `typed_keys`, each name has its type as a prefix."""

    def __init__(self, typed_keys: bool) -> None:
        self._typed_keys = typed_keys
        self._bucket_count = 0
        self._size = ResultSize("aggregations", AGGREGATIONS_BYTES_MAX)
        self._pipelines = Pipelines(self._name)
        self._levels: dict[int, _Level] = {}
        """The results of `_level`, by the object ID of the list of aggregations."""
        self._key_fields: dict[int, dict[Any, Bucket]] = {}
        """The formatted keys by the object ID of their aggregation. The buckets of its parent repeat them."""

    def reduce(self, aggregations: list[Aggregation], shards: list[list[Partial]]) -> dict[str, Any]:
        """Returns the results by name. Each shard has a partial result for every aggregation, or none at all."""
        level = self._level(aggregations)
        self._size.add(level.result_bytes)
        results = {}
        for position, name, aggregation in level.collected:
            partials = [shard[position] for shard in shards if shard]
            results[name] = _with_meta(aggregation, self._reduce(aggregation, partials))
        for aggregation, paths in level.pipelines:
            if aggregation.kind in kinds.SIBLING_PIPELINES:
                result = self._pipelines.sibling(aggregation, paths[0], results)
                bucket_keys = result.get("keys", ())
                self._size.add(sum(map(len, bucket_keys)))
                results[self._name(aggregation)] = _with_meta(aggregation, result)
        return results

    def _level(self, aggregations: list[Aggregation]) -> _Level:
        if (level := self._levels.get(id(aggregations))) is not None:
            return level
        collected = []
        for position, aggregation in enumerate(aggregations):
            if aggregation.kind not in kinds.PIPELINES:
                collected.append((position, self._name(aggregation), aggregation))
        has_pipelines = len(collected) < len(aggregations)
        pipelines = evaluation_order(aggregations) if has_pipelines else []
        result_bytes = sum(map(_result_bytes, aggregations))
        level = _Level(result_bytes, collected, pipelines)
        self._levels[id(aggregations)] = level
        return level

    def _name(self, aggregation: Aggregation) -> str:
        return typed_name(aggregation) if self._typed_keys else aggregation.name

    def _count_buckets(self, count: int) -> None:
        self._bucket_count += count
        if self._bucket_count > BUCKETS_MAX:
            raise too_many_buckets()

    def _buckets(self, aggregation: Aggregation, rows: list[_Row]) -> list[Bucket]:
        """Completes the buckets with their counts and sub-aggregations, and applies the pipelines."""
        self._count_buckets(len(rows))
        for bucket, partials in rows:
            bucket["doc_count"] = _count(partials)
        buckets = [bucket for bucket, _ in rows]
        if not aggregation.children:
            return buckets
        for bucket, partials in rows:
            results = self.reduce(aggregation.children, [partial.children for partial in partials])
            for name, result in results.items():
                bucket.setdefault(name, result)
        for pipeline, paths in self._level(aggregation.children).pipelines:
            if pipeline.kind == "bucket_sort":
                buckets = self._pipelines.sort(pipeline, paths, buckets)
            elif pipeline.kind in kinds.SEQUENCE_PIPELINES:
                self._pipelines.extend(pipeline, paths[0], buckets)
        return buckets

    def _buckets_for_keys(self, aggregation: Aggregation, keys: list[Any], groups: _Groups) -> list[Bucket]:
        fields = self._key_fields.setdefault(id(aggregation), {})
        for key in keys:
            if key not in fields:
                fields[key] = key_fields(aggregation, key)
        return self._buckets(aggregation, [(fields[key].copy(), groups[key]) for key in keys])

    def _reduce(self, aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
        if aggregation.page is not None:
            hits = [partial.hits for partial in partials if partial.hits]
            return {"hits": merge_hits(aggregation.page, hits, COUNT_ALL)}
        if aggregation.kind in kinds.METRICS:
            return reduce_metric(aggregation, partials)
        if len(partials) == 1 and _is_plain_terms(aggregation):
            return self._most_frequent(partials[0], aggregation.options["size"])
        groups = _grouped(partials)
        match aggregation.kind:
            case "terms" | "multi_terms":
                return self._terms(aggregation, partials, groups)
            case "rare_terms":
                return self._rare_terms(aggregation, groups)
            case "significant_terms" | "significant_text":
                return self._significant(aggregation, partials, groups)
            case "histogram" | "date_histogram":
                return self._histogram(aggregation, groups)
            case "auto_date_histogram":
                return self._auto_histogram(aggregation, partials, groups)
            case "geohash_grid" | "geotile_grid":
                return self._grid(aggregation, groups)
            case "composite":
                return self._composite(aggregation, groups)
            case "filters":
                return self._filters(aggregation, groups)
            case "adjacency_matrix":
                return self._adjacency_matrix(aggregation, groups)
            case "range" | "date_range" | "ip_range" | "geo_distance":
                return self._ranges(aggregation, groups)
        return self._single_bucket(aggregation, groups.get(_SINGLE_BUCKET_KEY, []))

    def _single_bucket(self, aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
        result = self.reduce(aggregation.children, [partial.children for partial in partials])
        result["doc_count"] = _count(partials)
        return result

    def _listed(self, aggregation: Aggregation, fields: list[Bucket], groups: _Groups) -> list[Bucket]:
        """Completes the buckets that a request lists. The keys in `groups` are their positions."""
        rows = [(bucket, groups.get(position, [])) for position, bucket in enumerate(fields)]
        return self._buckets(aggregation, rows)

    def _filters(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        buckets = self._listed(aggregation, [{"key": name} for name, _ in aggregation.filters], groups)
        by_name = {bucket.pop("key"): bucket for bucket in buckets}  # Anonymous filters have no key either.
        return {"buckets": by_name if aggregation.options["keyed"] else buckets}

    def _ranges(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        fields = [range_fields(aggregation, lower, upper, key) for lower, upper, key in aggregation.options["ranges"]]
        buckets = self._listed(aggregation, fields, groups)
        if aggregation.options["keyed"]:
            return {"buckets": {bucket.pop("key"): bucket for bucket in buckets}}
        return {"buckets": buckets}

    def _adjacency_matrix(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        separator = aggregation.options["separator"]
        names = [name for name, _ in aggregation.filters]
        names_by_code = [*combinations(names, 1), *combinations(names, 2)]
        rows = []
        for code, partials in groups.items():
            key = separator.join(names_by_code[code])
            self._size.add(len(key))
            rows.append(({"key": key}, partials))
        rows.sort(key=lambda row: row[0]["key"])
        return {"buckets": self._buckets(aggregation, rows)}

    def _terms(self, aggregation: Aggregation, partials: list[Partial], groups: _Groups) -> dict[str, Any]:
        options = aggregation.options
        groups = _at_least(groups, options["min_doc_count"])  # As in OpenSearch, rarer terms are not "other" terms.
        ordered = _ordered_keys(aggregation, groups, options["order"])
        keys = ordered[: options["size"]]
        omitted_keys = ordered[options["size"] :]
        omitted_by_shards = _count(partials)
        other_count = omitted_by_shards + sum([_count(groups[key]) for key in omitted_keys])
        rows = [(key_fields(aggregation, key), groups[key]) for key in keys]

        # A shard's error is the highest count of a term that it has omitted. The terms of a single shard are exact.
        shards = partials if len(partials) > 1 else []
        errors = [shard.values[0] for shard in shards]
        is_unknown = kinds.UNKNOWN_ERROR in errors
        if "shows_errors" in options:
            terms_by_shard = [_grouped([shard]) for shard in shards]
            for key, (bucket, _) in zip(keys, rows, strict=True):
                term_error = 0
                for shard_error, shard_terms in zip(errors, terms_by_shard, strict=True):
                    if key not in shard_terms:
                        term_error += shard_error
                bucket["doc_count_error_upper_bound"] = kinds.UNKNOWN_ERROR if is_unknown else term_error
        return {
            "doc_count_error_upper_bound": kinds.UNKNOWN_ERROR if is_unknown else sum(errors),
            "sum_other_doc_count": other_count,
            "buckets": self._buckets(aggregation, rows),
        }

    def _most_frequent(self, partial: Partial, size: int) -> dict[str, Any]:
        """Does the work of `_terms` for the most common request, at a fraction of its cost."""
        ranked = sorted([(-bucket.count, key) for key, bucket in partial.buckets])
        self._count_buckets(min(size, len(ranked)))
        omitted_count = sum([-negated_count for negated_count, _ in ranked[size:]])
        return {
            "doc_count_error_upper_bound": 0,
            "sum_other_doc_count": partial.count + omitted_count,
            "buckets": [{"key": key, "doc_count": -negated_count} for negated_count, key in ranked[:size]],
        }

    def _rare_terms(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        count_max = aggregation.options["max_doc_count"]
        rare = {key: partials for key, partials in groups.items() if _count(partials) <= count_max}
        keys = _ordered_keys(aggregation, rare, [("_count", False)])
        return {"buckets": self._buckets_for_keys(aggregation, keys, rare)}

    def _significant(self, aggregation: Aggregation, partials: list[Partial], groups: _Groups) -> dict[str, Any]:
        options = aggregation.options
        size = _count(partials)
        background_size = sum(partial.values[0] for partial in partials)
        rows = []
        for key in _ordered_keys(aggregation, groups, []):
            count = _count(groups[key])
            background_count = sum(bucket.values[0] for bucket in groups[key])
            score = significance(options, count, size, background_count, background_size)
            if score > 0 and count >= options["min_doc_count"]:
                fields = key_fields(aggregation, key) | {"score": score, "bg_count": background_count}
                rows.append((fields, groups[key]))
        rows.sort(key=lambda row: -row[0]["score"])
        buckets = self._buckets(aggregation, rows[: options["size"]])
        return {"doc_count": size, "bg_count": background_size, "buckets": buckets}

    def _grid(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        options = aggregation.options
        codes = _ordered_keys(aggregation, groups, options["order"])[: options["size"]]
        rows = [({"key": cell_key(aggregation, code)}, groups[code]) for code in codes]
        return {"buckets": self._buckets(aggregation, rows)}

    def _histogram(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        options = aggregation.options
        if options["min_doc_count"] == 0:
            empty_groups: _Groups = {key: [] for key in self._all_histogram_keys(aggregation, groups)}
            groups = empty_groups | groups
        groups = _at_least(groups, options["min_doc_count"])
        keys = _ordered_keys(aggregation, groups, options["order"])
        buckets = self._buckets_for_keys(aggregation, keys, groups)
        if options["keyed"]:
            return {"buckets": {key_text(bucket): bucket for bucket in buckets}}
        return {"buckets": buckets}

    def _all_histogram_keys(self, aggregation: Aggregation, groups: _Groups) -> list[Any]:
        """Returns the keys from the first to the last bucket that has documents or is within the extended bounds."""
        options = aggregation.options
        intervals = Intervals(options)
        # As in OpenSearch, the offset of a date histogram also moves its extended bounds.
        shift = options["offset"] if aggregation.kind == "date_histogram" else 0
        lower, upper = options["bounds"]
        first_candidates = list(groups)
        last_candidates = list(groups)
        if lower is not None:
            first_candidates.append(intervals.key(lower + shift))
        if upper is not None:
            last_candidates.append(intervals.key(upper + shift))
        if not first_candidates or not last_candidates:
            return []
        edges = intervals.edges(min(first_candidates), max(last_candidates), BUCKETS_MAX - self._bucket_count)
        if edges is None:
            raise too_many_buckets()
        return edges[:-1]

    def _auto_histogram(self, aggregation: Aggregation, partials: list[Partial], groups: _Groups) -> dict[str, Any]:
        """Merges the shards' buckets into those of the first unit and multiple that give few enough buckets."""
        options = aggregation.options
        shard_levels = [partial.values[0] for partial in partials]
        first_level = max([options["level"], *shard_levels])
        level, starts = _auto_units(options, groups, first_level)
        unit, multiples = AUTO_LEVELS[level]
        sufficient_multiples = (size for size in multiples if len(starts) <= size * options["buckets"])
        multiple = next(sufficient_multiples, 1)
        keys = starts[::multiple]
        merged: _Groups = {key: [] for key in keys}
        for start, buckets in groups.items():
            key = keys[bisect_right(keys, start) - 1]
            merged[key] += buckets
        return {"buckets": self._buckets_for_keys(aggregation, keys, merged), "interval": f"{multiple}{unit}"}

    def _composite(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        sources = aggregation.sources
        keys = list(groups)
        sort_items(keys, [_source_order(source) for source in sources], list)
        keys = keys[: aggregation.options["size"]]
        # The shards have counted a value once, although it is repeated in each of its buckets.
        repeated_bytes = len(keys) * sum(len(source.name) for source in sources)
        rows = []
        for key in keys:
            key_object = {}
            for source, part in zip(sources, key, strict=True):
                key_object[source.name] = source_key(source, part)
                if type(part) is str:
                    repeated_bytes += len(part)
            rows.append(({"key": key_object}, groups[key]))
        self._size.add(repeated_bytes)
        result: dict[str, Any] = {}
        if rows:
            last_bucket, _ = rows[-1]
            result["after_key"] = last_bucket["key"]
        result["buckets"] = self._buckets(aggregation, rows)
        return result


def _grouped(partials: list[Partial]) -> _Groups:
    groups: _Groups = {}
    for partial in partials:
        for key, bucket in partial.buckets:
            hashable_key = tuple(key) if type(key) is list else key
            groups.setdefault(hashable_key, []).append(bucket)
    return groups


def _count(partials: list[Partial]) -> int:
    if len(partials) == 1:
        return partials[0].count
    return sum([partial.count for partial in partials])


def _at_least(groups: _Groups, min_doc_count: int) -> _Groups:
    if min_doc_count <= 1:  # Shards return empty buckets only if the minimum is 0.
        return groups
    return {key: partials for key, partials in groups.items() if _count(partials) >= min_doc_count}


def _is_plain_terms(aggregation: Aggregation) -> bool:
    """Returns whether an aggregation requests only the most frequent keywords."""
    options = aggregation.options
    if aggregation.kind != "terms" or aggregation.type != "keyword" or aggregation.children:
        return False
    return "shows_errors" not in options and options["min_doc_count"] <= 1 and options["order"] in kinds.BY_COUNT


def _with_meta(aggregation: Aggregation, result: dict[str, Any]) -> dict[str, Any]:
    return result if aggregation.meta is None else {"meta": aggregation.meta, **result}


def _result_bytes(aggregation: Aggregation) -> int:
    """Returns the size of one result without its buckets. It repeats the names and options of the request."""
    options = aggregation.options
    filter_names = [name for name, _ in aggregation.filters]
    repeated_parts = [aggregation.name, aggregation.meta, options.get("ranges"), filter_names]
    size = ITEM_BYTES + len(encode(repeated_parts))
    if aggregation.kind not in kinds.METRICS and aggregation.kind not in kinds.PIPELINES:
        return size
    kind = aggregation.kind.removesuffix("_bucket")
    value_count = len(options["percents"]) if "percents" in options else _FORMATTED_VALUES.get(kind, 1)
    if kind == "extended_stats" or "percents" in options:
        size += value_count * ITEM_BYTES
    pattern = options["format"] if aggregation.type in kinds.DATES else options.get("number_format", "")
    return size + value_count * len(pattern.encode())


def _auto_units(options: dict[str, Any], groups: _Groups, first_level: int) -> tuple[int, list[int]]:
    """Returns the first level at which few enough units cover all keys, and the start of each of these units."""
    if not groups:
        return first_level, []
    for level in range(first_level, len(AUTO_LEVELS)):
        _, multiples = AUTO_LEVELS[level]
        is_last_level = level == len(AUTO_LEVELS) - 1
        limit = BUCKETS_MAX if is_last_level else options["buckets"] * multiples[-1]
        intervals = auto_intervals(options, level)
        edges = intervals.edges(intervals.key(min(groups)), max(groups), limit)
        if edges is not None:
            return level, edges[:-1]
    raise too_many_buckets()


def _source_order(source: Aggregation) -> SortKey:
    return SortKey("", "", source.options["descending"], missing_first=kinds.is_missing_first(source))


def _numbers_first(key: Any) -> tuple[bool, Any]:
    """Orders keys of mixed types, because indexes can map one name to different types."""
    return type(key) is str, key


def _ordered_keys(aggregation: Aggregation, groups: _Groups, order: kinds.Order) -> list[Any]:
    """Returns the keys in order, and ascending where they tie. It reduces only the values that the order needs."""
    try:
        keys = sorted(groups)
    except TypeError:
        keys = sorted(groups, key=_numbers_first)
    for path_text, descending in reversed(order):  # Each sort is stable, so the last one takes precedence.
        if path_text == "_key":
            keys.sort(key=_numbers_first, reverse=descending)
        elif path_text == "_count":
            counts = {key: _count(partials) for key, partials in groups.items()}
            keys.sort(key=counts.__getitem__, reverse=descending)
        else:
            path = resolve(aggregation.children, path_text)
            values = {key: [_order_value(aggregation, path, partials)] for key, partials in groups.items()}
            sort_items(keys, [SortKey("", "", descending)], values.__getitem__)
    return keys


def _order_value(parent: Aggregation, path: Path, buckets: list[Partial]) -> Any:
    """Returns the value of an order path for one bucket of `parent`, given its result on each shard."""
    for step, _ in path.steps:
        position = next(position for position, child in enumerate(parent.children) if child is step)
        partials = [bucket.children[position] for bucket in buckets if bucket.children]
        if step.kind in kinds.METRICS:
            return _metric_order_value(step, path.metric, partials)
        buckets = _grouped(partials).get(_SINGLE_BUCKET_KEY, [])
        parent = step
    return _count(buckets)


def _metric_order_value(metric: Aggregation, name: str, partials: list[Partial]) -> Any:
    value = metric_value(metric, reduce_metric(metric, partials), name)
    if value is not None:
        return value
    # The minimum and the maximum of no values are infinite, as they are on the shards.
    statistic = metric.kind if name == "value" else name
    return {"min": inf, "max": -inf}.get(statistic)
