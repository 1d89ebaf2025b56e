"""The kinds of aggregations, grouped by the way in which they are compiled, collected and reduced."""

from services.search.plan import Aggregation

DATES = ("date", "date_nanos")
"""The field types whose values an aggregation reads as milliseconds since the epoch."""
STATISTICS = ("min", "max", "sum", "avg", "stats")
DISTRIBUTIONS = ("percentiles", "percentile_ranks", "median_absolute_deviation")
NUMERIC_METRICS = (*STATISTICS, *DISTRIBUTIONS, "extended_stats", "weighted_avg", "value_count", "cardinality")
MULTI_VALUE_METRICS = ("stats", "extended_stats", "percentiles", "percentile_ranks")
METRICS = (*NUMERIC_METRICS, "geo_bounds", "geo_centroid", "top_hits")
SINGLE_BUCKET = ("filter", "missing", "global", "nested", "reverse_nested", "sampler")
SIGNIFICANT = ("significant_terms", "significant_text")
TERMS = ("terms", "rare_terms", *SIGNIFICANT)
HISTOGRAMS = ("histogram", "date_histogram", "auto_date_histogram")
RANGES = ("range", "date_range", "ip_range", "geo_distance")
GRIDS = ("geohash_grid", "geotile_grid")
SEQUENCE_PIPELINES = ("derivative", "cumulative_sum", "serial_diff", "moving_avg", "moving_fn")
"""The pipeline aggregations that add a value to each bucket of their parent, which is a histogram."""
PARENT_PIPELINES = (*SEQUENCE_PIPELINES, "bucket_sort")
SIBLING_PIPELINES = tuple(f"{each}_bucket" for each in (*STATISTICS, "extended_stats", "percentiles"))
PIPELINES = (*PARENT_PIPELINES, *SIBLING_PIPELINES)
BY_COUNT = ([("_count", True)], [["_count", True]])
"""The default order of terms, as it is compiled and as another node decodes it."""

_GROWING = frozenset((*HISTOGRAMS, *PIPELINES))
_INLINE_PERCENTS_MAX = 20
_INLINE_FORMAT_LENGTH_MAX = 64
_LISTED = frozenset((*RANGES, "filters"))
"""The kinds that have a bucket for each entry of the request, even without documents."""
_ORIGINAL_KINDS = frozenset((
    *STATISTICS, "value_count", "cardinality", "percentiles", "top_hits", "terms", "range", "date_range", "histogram",
    "date_histogram", "composite", "filter", "filters", "missing", "global", "nested", "reverse_nested",
))  # fmt: skip
_ADDED_OPTIONS = frozenset((
    "include_pattern", "exclude_pattern", "partition", "shard_min_doc_count", "hard_bounds", "range_keys",
    "missing_order", "ancestor",
))  # fmt: skip


def needs_marker(aggregation: Aggregation) -> bool:
    """Returns whether a node that knows only the original kinds and options would collect a wrong result."""
    return (
        aggregation.kind not in _ORIGINAL_KINDS
        or not _ADDED_OPTIONS.isdisjoint(aggregation.options)
        or aggregation.type == "date_nanos"
        or (aggregation.type == "double" and aggregation.key[0] == "i")
        or any(map(needs_marker, aggregation.sources))
    )


def _has_costly_format(aggregation: Aggregation) -> bool:
    options = aggregation.options
    return "number_format" in options or len(options.get("format") or "") > _INLINE_FORMAT_LENGTH_MAX


def may_grow_in_merge(aggregations: list[Aggregation], *, is_nested: bool = False) -> bool:
    """Returns whether merging small results can be costly, through empty buckets, pipelines or formats."""
    return any(
        each.kind in _GROWING
        or len(each.options.get("percents", ())) > _INLINE_PERCENTS_MAX
        or (each.kind in MULTI_VALUE_METRICS and each.type.startswith("date"))
        or any(map(_has_costly_format, (each, *each.sources)))
        or (is_nested and each.kind in _LISTED)
        or (each.children and (each.kind in _LISTED or may_grow_in_merge(each.children, is_nested=True)))
        for each in aggregations
    )


def is_float(aggregation: Aggregation) -> bool:
    """Returns whether the values are floats. A fractional `missing` value converts those of an integer field."""
    return aggregation.key[:1] == "f" or aggregation.type == "double"


def is_multi_bucket(aggregation: Aggregation) -> bool:
    """Returns whether the result has a list of buckets."""
    return aggregation.kind not in (*METRICS, *SINGLE_BUCKET, *PIPELINES)


def is_missing_first(source: Aggregation) -> bool:
    """Returns whether the documents without a value for a composite source precede the others."""
    return bool(source.options.get("missing_order", "last" if source.options["descending"] else "first") == "first")


def has_term_filter(aggregation: Aggregation) -> bool:
    """Returns whether the aggregation has an `include` or `exclude` option."""
    keys = ("include", "exclude", "include_pattern", "exclude_pattern", "partition")
    return any(aggregation.options.get(key) is not None for key in keys)
