"""The kinds of aggregations, grouped by the way in which they are compiled, collected and reduced."""

from services.search.engine import field_kinds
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
SIBLING_PIPELINES = tuple(f"{metric}_bucket" for metric in (*STATISTICS, "extended_stats", "percentiles"))
PIPELINES = (*PARENT_PIPELINES, *SIBLING_PIPELINES)

Order = list[tuple[str, bool]]
"""The paths by which buckets are ordered, each with whether it descends."""
UNKNOWN_ERROR = -1
"""The `doc_count_error_upper_bound` of terms whose order allows no bound."""
BY_COUNT = ([("_count", True)], [["_count", True]])
"""The default order of terms, as it is compiled and as another node decodes it."""

_GROWING = frozenset((*HISTOGRAMS, *PIPELINES))
"""The kinds whose merge creates buckets or values that no shard has returned."""
_LISTED = frozenset((*RANGES, "filters"))
"""The kinds that have a bucket for each entry of the request, even without documents."""
_WITHOUT_BUCKET_LIST = frozenset((*METRICS, *SINGLE_BUCKET, *PIPELINES))
_TERM_FILTERS = ("include", "exclude", "include_pattern", "exclude_pattern", "partition")


def _formats_many_values(aggregation: Aggregation) -> bool:
    if "percents" in aggregation.options or "number_format" in aggregation.options:
        return True
    if aggregation.kind in MULTI_VALUE_METRICS and aggregation.type in DATES:
        return True
    return any(map(_formats_many_values, aggregation.sources))


def may_grow_in_merge(aggregations: list[Aggregation], *, is_nested: bool = False) -> bool:
    """Returns whether merging small results can be costly, through empty buckets, pipelines or formats."""
    for aggregation in aggregations:
        if aggregation.kind in _GROWING or _formats_many_values(aggregation):
            return True
        if aggregation.kind in _LISTED and (is_nested or aggregation.children):
            return True
        if aggregation.children and may_grow_in_merge(aggregation.children, is_nested=True):
            return True
    return False


def is_float(aggregation: Aggregation) -> bool:
    """Returns whether the values are floats. A fractional `missing` value converts those of an integer field."""
    return field_kinds.is_float(aggregation.key) or aggregation.type == "double"


def is_multi_bucket(aggregation: Aggregation) -> bool:
    """Returns whether the result has a list of buckets."""
    return aggregation.kind not in _WITHOUT_BUCKET_LIST


def is_missing_first(source: Aggregation) -> bool:
    """Returns whether the documents without a value for a composite source precede the others."""
    if "missing_order" in source.options:
        return bool(source.options["missing_order"] == "first")
    return not source.options["descending"]


def has_term_filter(aggregation: Aggregation) -> bool:
    """Returns whether the aggregation has an `include` or `exclude` option."""
    return any(aggregation.options.get(key) is not None for key in _TERM_FILTERS)
