"""Combines the partial aggregations of several shards into the `aggregations` object of a response."""

from bisect import bisect_right
from itertools import combinations
from math import inf
from typing import Any

from msgspec import Struct
from msgspec.json import encode
from msgspec.structs import replace

from services.search.aggregations import kinds
from services.search.aggregations.formats import double_text, formatted, key_fields, key_text
from services.search.aggregations.grids import cell_key
from services.search.aggregations.intervals import AUTO_UNITS, BUCKETS_MAX, Intervals, auto_intervals, too_many_buckets
from services.search.aggregations.metrics import metric_value, reduce_metric
from services.search.aggregations.paths import Path, resolve
from services.search.aggregations.pipelines import Bucket, Pipelines, evaluation_order
from services.search.aggregations.significance import significance
from services.search.execution.hits import merge_hits
from services.search.execution.ranking import sort_items
from services.search.mapping.fields import display_value
from services.search.plan import Aggregation, Partial, SortKey
from services.search.result_size import ITEM_BYTES, ResultSize

AGGREGATIONS_BYTES_MAX = 100 << 20
"""The maximum size of the reduced aggregations, without their hits and terms, which the shards have counted."""
_TYPE_NAMES = {
    **dict.fromkeys((*kinds.SEQUENCE_PIPELINES, "avg_bucket", "sum_bucket"), "simple_value"),
    **dict.fromkeys(("min_bucket", "max_bucket"), "bucket_metric_value"),
    "derivative": "derivative",
}
_Groups = dict[Any, list[Partial]]
"""The buckets of all shards by key."""


def _grouped(partials: list[Partial]) -> _Groups:
    groups: _Groups = {}
    for partial in partials:
        for key, bucket in partial.buckets:
            groups.setdefault(tuple(key) if type(key) is list else key, []).append(bucket)
    return groups


def _count(partials: list[Partial]) -> int:
    return partials[0].count if len(partials) == 1 else sum([each.count for each in partials])


def _is_plain_terms(aggregation: Aggregation) -> bool:
    options = aggregation.options
    if aggregation.kind != "terms" or aggregation.children or "shows_errors" in options:
        return False
    return options["min_doc_count"] <= 1 and options["order"] in kinds.BY_COUNT


def _typed_name(aggregation: Aggregation) -> str:
    kind = aggregation.kind
    letter = "d" if kinds.is_float(aggregation) else "l" if aggregation.key[:1] == "i" else "s"
    if kind in kinds.TERMS:
        kind = {"terms": "{}terms", "rare_terms": "{}rareterms"}.get(kind, "sig{}terms").format(letter)
    elif kind in ("percentiles", "percentile_ranks"):
        kind = f"{aggregation.options.get('method', 'tdigest')}_{kind}"
    return f"{_TYPE_NAMES.get(kind, kind)}#{aggregation.name}"


def prefer_mapped(first: list[Aggregation], second: list[Aggregation]) -> list[Aggregation]:
    """Combines the aggregations compiled for two indexes. An index that maps a field determines its type and format."""

    def preference(aggregation: Aggregation) -> tuple[bool, bool]:
        return aggregation.options.get("is_mapped", True), kinds.is_float(aggregation)

    return [
        replace(
            max(own, other, key=preference),
            children=prefer_mapped(own.children, other.children),
            sources=prefer_mapped(own.sources, other.sources),
        )
        for own, other in zip(first, second, strict=True)
    ]


def _result_bytes(aggregation: Aggregation) -> int:
    """Estimates the size of one result without its buckets. It repeats the names and options of the request."""
    options = aggregation.options
    texts = [aggregation.name, aggregation.meta, options.get("ranges"), [name for name, _ in aggregation.filters]]
    values = len(options.get("percents", ())) + 20 * aggregation.kind.startswith("extended_stats")
    if aggregation.kind in kinds.METRICS or aggregation.kind in kinds.PIPELINES:
        pattern = options["format"] if aggregation.type in kinds.DATES else options.get("number_format", "")
        texts.append(pattern * (values or (4 if aggregation.kind.startswith("stats") else 1)))
    return ITEM_BYTES * (1 + values) + len(encode(texts))


class _Level(Struct, frozen=True):
    """The sub-aggregations of one parent, prepared for its many buckets."""

    result_bytes: int
    collected: list[tuple[int, str, Aggregation]]
    """The position and the name of each aggregation that the shards collect."""
    pipelines: list[tuple[Aggregation, list[Path]]]


class Reducer:
    """Reduces the aggregations of one request. With `typed_keys`, each name has its type as a prefix."""

    def __init__(self, typed_keys: bool) -> None:
        self._typed_keys = typed_keys
        self._buckets = 0
        self._size = ResultSize("aggregations", AGGREGATIONS_BYTES_MAX)
        self._pipelines = Pipelines(self._name)
        self._levels: dict[int, _Level] = {}
        """The results of `_level`, by the object ID of the list of aggregations."""
        self._key_fields: dict[int, dict[Any, Bucket]] = {}
        """The formatted keys by the object ID of their aggregation. The buckets of its parent repeat them."""

    def reduce(self, aggregations: list[Aggregation], shards: list[list[Partial]]) -> dict[str, Any]:
        level = self._level(aggregations)
        self._size.add(level.result_bytes)
        results = {
            name: _with_meta(aggregation, self._reduce(aggregation, [shard[at] for shard in shards if shard]))
            for at, name, aggregation in level.collected
        }
        for each, paths in level.pipelines:
            if each.kind in kinds.SIBLING_PIPELINES:
                result = self._pipelines.sibling(each, paths[0], results)
                self._size.add(sum(map(len, result.get("keys", ()))))
                results[self._name(each)] = _with_meta(each, result)
        return results

    def _level(self, aggregations: list[Aggregation]) -> _Level:
        if (level := self._levels.get(id(aggregations))) is None:
            own = [
                (at, self._name(each), each) for at, each in enumerate(aggregations) if each.kind not in kinds.PIPELINES
            ]
            pipelines = evaluation_order(aggregations) if len(own) < len(aggregations) else []
            level = self._levels[id(aggregations)] = _Level(sum(map(_result_bytes, aggregations)), own, pipelines)
        return level

    def _name(self, aggregation: Aggregation) -> str:
        return _typed_name(aggregation) if self._typed_keys else aggregation.name

    def _buckets_of(self, aggregation: Aggregation, rows: list[tuple[Bucket, list[Partial]]]) -> list[Bucket]:
        """Completes the buckets, given the fields of each key and its partial results, and applies the pipelines."""
        self._buckets += len(rows)
        if self._buckets > BUCKETS_MAX:
            raise too_many_buckets()
        for bucket, partials in rows:
            bucket["doc_count"] = _count(partials)
        buckets = [bucket for bucket, _ in rows]
        if not (children := aggregation.children):
            return buckets
        for bucket, partials in rows:
            for name, result in self.reduce(children, [each.children for each in partials]).items():
                bucket.setdefault(name, result)
        for each, paths in self._level(children).pipelines:
            if each.kind == "bucket_sort":
                buckets = self._pipelines.sort(each, paths, buckets)
            elif each.kind in kinds.SEQUENCE_PIPELINES:
                self._pipelines.extend(each, paths[0], buckets)
        return buckets

    def _keyed(self, aggregation: Aggregation, keys: list[Any], groups: _Groups) -> list[Bucket]:
        known = self._key_fields.setdefault(id(aggregation), {})
        known.update({key: key_fields(aggregation, key) for key in keys if key not in known})
        return self._buckets_of(aggregation, [(known[key].copy(), groups[key]) for key in keys])

    def _reduce(self, aggregation: Aggregation, partials: list[Partial]) -> dict[str, Any]:
        kind = aggregation.kind
        options = aggregation.options
        if aggregation.page is not None:
            return {"hits": merge_hits(aggregation.page, [each.hits for each in partials if each.hits], 2**63)}
        if kind in kinds.METRICS:
            return reduce_metric(aggregation, partials)
        if len(partials) == 1 and aggregation.type == "keyword" and _is_plain_terms(aggregation):
            return self._most_frequent(partials[0], options["size"])
        groups = _grouped(partials)
        match kind:
            case "terms" | "multi_terms":
                return self._terms(aggregation, partials, groups)
            case "rare_terms":
                rare = {key: own for key, own in groups.items() if _count(own) <= options["max_doc_count"]}
                keys = self._ordered(aggregation, rare, [("_count", False)])
                return {"buckets": self._keyed(aggregation, keys, groups)}
            case "significant_terms" | "significant_text":
                return self._significant(aggregation, partials, groups)
            case "histogram" | "date_histogram":
                buckets = self._histogram(aggregation, groups)
                return {"buckets": {key_text(each): each for each in buckets} if options["keyed"] else buckets}
            case "auto_date_histogram":
                return self._auto_histogram(aggregation, partials, groups)
            case "geohash_grid" | "geotile_grid":
                codes = self._ordered(aggregation, groups, options["order"])[: options["size"]]
                rows = [({"key": cell_key(aggregation, code)}, groups[code]) for code in codes]
                return {"buckets": self._buckets_of(aggregation, rows)}
            case "composite":
                return self._composite(aggregation, groups)
        if kind in kinds.SINGLE_BUCKET:
            own = groups.get(0, [])
            return self.reduce(aggregation.children, [each.children for each in own]) | {"doc_count": _count(own)}
        return self._listed(aggregation, groups)

    def _listed(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        """Reduces an aggregation whose request lists the buckets. The keys in `groups` are their positions."""
        kind = aggregation.kind
        options = aggregation.options
        names = [name for name, _ in aggregation.filters]
        if kind == "adjacency_matrix":
            pairs = [*((name,) for name in names), *combinations(names, 2)]
            self._size.add(sum(len(options["separator"]) + sum(map(len, pairs[at])) for at in groups))
            rows = [({"key": options["separator"].join(pairs[at])}, own) for at, own in groups.items()]
            return {"buckets": self._buckets_of(aggregation, sorted(rows, key=lambda row: row[0]["key"]))}
        fields = [{"key": name} for name in names]
        fields += [_range_fields(aggregation, *each) for each in options.get("ranges", ())]
        buckets = self._buckets_of(aggregation, [(own, groups.get(at, [])) for at, own in enumerate(fields)])
        if not options["keyed"] and kind != "filters":
            return {"buckets": buckets}
        keyed = {bucket.pop("key"): bucket for bucket in buckets}
        return {"buckets": keyed if options["keyed"] else buckets}

    def _ordered(self, aggregation: Aggregation, groups: _Groups, order: list[tuple[str, bool]]) -> list[Any]:
        """Returns the keys in order. It reduces only the values that the order needs."""
        try:
            keys = sorted(groups)
        except TypeError:  # Indexes can map one name to different types.
            keys = sorted(groups, key=lambda key: (type(key) is str, key))
        for text, descending in reversed(order):
            if text == "_key":
                keys.sort(key=lambda key: (type(key) is str, key), reverse=descending)
            elif text == "_count":
                keys.sort(key={key: _count(own) for key, own in groups.items()}.__getitem__, reverse=descending)
            else:
                path = resolve(aggregation.children, text)
                values = {key: [_order_value(aggregation, path, own)] for key, own in groups.items()}
                sort_items(keys, [SortKey("", "", descending)], values.__getitem__)
        return keys

    def _terms(self, aggregation: Aggregation, partials: list[Partial], groups: _Groups) -> dict[str, Any]:
        options = aggregation.options
        if (minimum := options["min_doc_count"]) > 1:  # As in OpenSearch, rarer terms are not "other" terms.
            groups = {key: own for key, own in groups.items() if _count(own) >= minimum}
        ordered = self._ordered(aggregation, groups, options["order"])
        keys = ordered[: options["size"]]
        others = ordered[options["size"] :]
        errors = [each.values[0] for each in partials] if len(partials) > 1 else []
        rows = [(key_fields(aggregation, key), groups[key]) for key in keys]
        if "shows_errors" in options:
            returned = [_grouped([each]) for each in partials]
            for key, (bucket, _) in zip(keys, rows, strict=True):
                absent = sum(error for error, own in zip(errors, returned, strict=False) if key not in own)
                bucket["doc_count_error_upper_bound"] = -1 if -1 in errors else absent
        return {
            "doc_count_error_upper_bound": -1 if -1 in errors else sum(errors),
            "sum_other_doc_count": _count(partials) + sum([_count(groups[key]) for key in others]),
            "buckets": self._buckets_of(aggregation, rows),
        }

    def _most_frequent(self, partial: Partial, size: int) -> dict[str, Any]:
        """Does the work of `_terms` for the most common request, at a fraction of its cost."""
        rows = sorted([(-bucket.count, key) for key, bucket in partial.buckets])
        self._buckets += min(size, len(rows))
        if self._buckets > BUCKETS_MAX:
            raise too_many_buckets()
        return {
            "doc_count_error_upper_bound": 0,
            "sum_other_doc_count": partial.count - sum([count for count, _ in rows[size:]]),
            "buckets": [{"key": key, "doc_count": -count} for count, key in rows[:size]],
        }

    def _significant(self, aggregation: Aggregation, partials: list[Partial], groups: _Groups) -> dict[str, Any]:
        options = aggregation.options
        size = _count(partials)
        background_size = sum(each.values[0] for each in partials)
        rows = []
        for key in self._ordered(aggregation, groups, []):
            count = _count(groups[key])
            background_count = sum(each.values[0] for each in groups[key])
            score = significance(options, count, size, background_count, background_size)
            if score > 0 and count >= options["min_doc_count"]:
                rows.append(
                    (key_fields(aggregation, key) | {"score": score, "bg_count": background_count}, groups[key])
                )
        rows.sort(key=lambda row: -row[0]["score"])
        buckets = self._buckets_of(aggregation, rows[: options["size"]])
        return {"doc_count": size, "bg_count": background_size, "buckets": buckets}

    def _histogram(self, aggregation: Aggregation, groups: _Groups) -> list[Bucket]:
        options = aggregation.options
        intervals = Intervals(aggregation.options)
        # As in OpenSearch, the offset of a date histogram also moves its extended bounds.
        shift = options["offset"] if aggregation.kind == "date_histogram" else 0
        lows, highs = ([*groups] if n is None else [*groups, intervals.key(n + shift)] for n in options["bounds"])
        if options["min_doc_count"] > 1:
            groups = {key: own for key, own in groups.items() if _count(own) >= options["min_doc_count"]}
        elif options["min_doc_count"] == 0 and lows and highs:
            if (edges := intervals.edges(min(lows), max(highs), BUCKETS_MAX - self._buckets)) is None:
                raise too_many_buckets()
            groups = {edge: [] for edge in edges[:-1]} | groups
        return self._keyed(aggregation, self._ordered(aggregation, groups, options["order"]), groups)

    def _auto_histogram(self, aggregation: Aggregation, partials: list[Partial], groups: _Groups) -> dict[str, Any]:
        """Merges the shards' buckets into those of the first unit and multiple that give few enough buckets."""
        options = aggregation.options
        units = list(AUTO_UNITS.values())
        for level in range(max([options["level"], *(each.values[0] for each in partials)]), len(units)):
            unit, multiples = units[level]
            intervals = auto_intervals(options, level)
            limit = options["buckets"] * multiples[-1] if level < len(units) - 1 else BUCKETS_MAX
            if edges := intervals.edges(intervals.key(min(groups)), max(groups), limit) if groups else [0]:
                break
        else:
            raise too_many_buckets()
        starts = edges[:-1]
        multiple = next((each for each in multiples if len(starts) <= each * options["buckets"]), 1)
        merged: _Groups = {start: [] for start in starts[::multiple]}
        for key, own in groups.items():
            merged[starts[(bisect_right(starts, key) - 1) // multiple * multiple]] += own
        return {"buckets": self._keyed(aggregation, list(merged), merged), "interval": f"{multiple}{unit}"}

    def _composite(self, aggregation: Aggregation, groups: _Groups) -> dict[str, Any]:
        keys = list(groups)
        sources = aggregation.sources
        order = [
            SortKey("", "", each.options["descending"], missing_first=kinds.is_missing_first(each)) for each in sources
        ]
        sort_items(keys, order, list)
        keys = keys[: aggregation.options["size"]]
        names_bytes = sum(len(source.name) for source in sources)
        # The shards have counted a value once, although it is repeated in each of its buckets.
        self._size.add(len(keys) * names_bytes + sum(len(part) for key in keys for part in key if type(part) is str))
        rows = [
            (
                {"key": {each.name: _source_key(each, part) for each, part in zip(sources, key, strict=True)}},
                groups[key],
            )
            for key in keys
        ]
        after = {"after_key": rows[-1][0]["key"]} if rows else {}
        return after | {"buckets": self._buckets_of(aggregation, rows)}


def _order_value(parent: Aggregation, path: Path, partials: list[Partial]) -> Any:
    """Returns the value of an order path for one bucket of `parent`."""
    for step, _ in path.steps:
        at = next(at for at, each in enumerate(parent.children) if each is step)
        partials = [each.children[at] for each in partials if each.children]
        parent = step
        if step.kind in kinds.METRICS:
            value = metric_value(step, reduce_metric(step, partials), path.metric)
            name = step.kind if path.metric == "value" else path.metric
            return {"min": inf, "max": -inf}.get(name) if value is None else value
        partials = [bucket for each in partials for _, bucket in each.buckets]
    return _count(partials)


def _with_meta(aggregation: Aggregation, result: dict[str, Any]) -> dict[str, Any]:
    return result if aggregation.meta is None else {"meta": aggregation.meta, **result}


def _source_key(source: Aggregation, value: Any) -> Any:
    if value is None or source.kind == "geotile_grid":
        return None if value is None else cell_key(source, value)
    if source.options["formatted"] and type(value) is not str and (text := formatted(source, value)) is not None:
        return text
    return display_value(source.type, value) if source.type in ("ip", "boolean") else value


def _range_fields(aggregation: Aggregation, lower: Any, upper: Any, key: str) -> dict[str, Any]:
    fields: dict[str, Any] = {"from": 0.0} if aggregation.kind == "geo_distance" else {}
    texts = []
    for name, bound in (("from", lower), ("to", upper)):
        if bound is None or (aggregation.kind == "geo_distance" and name == "from" and not bound):
            texts.append("*")
        elif aggregation.kind == "ip_range":
            texts.append(fields.setdefault(name, display_value("ip", bound)))
        else:
            fields[name] = float(bound)
            if (text := formatted(aggregation, bound)) is not None:
                fields[f"{name}_as_string"] = text
            texts.append(text or double_text(bound))
    return {"key": key or "-".join(texts), **fields}
