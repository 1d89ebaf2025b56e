"""Translates an OTLP data point to its series and their values.

An exporter repeats the same points at every interval, so the series are cached.
"""

from array import array
from bisect import bisect_left
from collections.abc import Hashable, Sequence
from hashlib import blake2b
from itertools import accumulate
from typing import Any, NamedTuple

from services.telemetry.promql import format_value
from services.telemetry.series import NAME_LABEL, Labels
from services.telemetry.tsdb.labels import CACHE_BYTES_MAX, LABEL_BYTES_MAX, LABELS_MAX, make_labels
from services.telemetry.tsdb.otlp_labels import (
    STREAM_LABEL,
    attribute_labels,
    read_attributes,
    rename_reserved,
    text_size_bytes,
    truncate_labels,
)
from services.telemetry.tsdb.otlp_streams import Stream, stable_hash

EXPONENTIAL = "exponential_histogram"
BUCKETS_MAX = 1000
"""Maximum number of buckets or quantiles of a data point."""
_TOO_MANY_BUCKETS = f"a data point has more than {BUCKETS_MAX} buckets or quantiles"
_ENTRY_BYTES = 550
_ATTRIBUTE_BYTES = 240
_SERIES_BYTES = 64
_LABEL_BYTES = 32
"""The estimated memory of a cache entry, and of each of its attributes, series and labels, without their text."""
_BOUND_LABELS = {"histogram": ("le",), "summary": ("quantile",)}
_ADDED_BYTES_MAX = 256
"""The room that a name's suffix, a bound and STREAM_LABEL can take in a series."""
_Shape = tuple[tuple[str, str, int], ...]
"""The key and value type of each attribute of a point and, if labels join or omit values, the length of each value."""
_Layout = list[tuple[str, dict[str, str]]]
"""The name suffix and the additional labels of each series of a point."""


class Scope(NamedTuple):
    """An instrumentation scope."""

    name: str
    library: int
    """A hash of the name and the attributes."""
    version: int
    """A hash of the version and the schema URL."""


class Origin(NamedTuple):
    """The resource and scope of data points."""

    identity: dict[str, str]
    """The labels `job` and `instance`."""
    scope: Scope
    digest: bytes
    """A hash of the encoded resource and scope."""


class Metric:
    """The properties that the data points of a metric share."""

    def __init__(self, origin: Origin, otlp_name: str, name: str, unit: str, kind: str, *, is_delta: bool) -> None:
        self.origin = origin
        self.otlp_name = otlp_name
        self.name = name
        self.kind = kind
        self.is_delta = is_delta
        self.digest = blake2b(origin.digest + repr((otlp_name, unit, kind, is_delta)).encode(), digest_size=16).digest()
        """A hash of all properties."""
        self.text_bytes = sum(map(len, origin.identity.values()))
        """The length of the label values that come from the resource."""
        self._unit = unit
        self._streams: dict[_Shape, Stream] = {}

    def stream(self, shape: _Shape) -> Stream:
        """Returns the stream of the points whose attributes have a shape."""
        stream = self._streams.get(shape)
        if stream is None:
            scope = self.origin.scope
            instrument = stable_hash((scope.library, self.otlp_name, [key for key, _, _ in shape]))
            stream_id = 0 if self.is_delta else stable_hash((instrument, scope.version, self._unit, self.kind, shape))
            stream = Stream(scope.name, instrument, stream_id)
            self._streams[shape] = stream
        return stream


class PointSeries(NamedTuple):
    """The series of a data point."""

    labels: tuple[Labels, ...]
    """The series of each value."""
    owned: tuple[Labels, ...]
    """The series that have an owner: all but buckets and quantiles."""
    stream: Stream
    has_renamed_labels: bool


class PointTranslator:
    """Translates data points, with a cache of their series. The cache is cleared when it is full."""

    def __init__(self) -> None:
        self._cache: dict[Hashable, PointSeries] = {}
        self._bytes = 0

    def translate(self, point: Any, metric: Metric, *, is_stale: bool) -> tuple[PointSeries, list[float]]:
        """Returns the series of a data point and their values. Raises ValueError."""
        attributes = point.attributes
        if len(attributes) > LABELS_MAX:
            raise ValueError(f"a data point has more than {LABELS_MAX} attributes")
        values, has_sum, bounds = _read_values(point, metric.kind, is_stale=is_stale)
        encoded = tuple([attribute.SerializeToString() for attribute in attributes])
        packed_bounds = array("d", bounds).tobytes() if bounds else b""
        key = (metric.digest, has_sum, len(values), packed_bounds, encoded)
        series = self._cache.get(key)
        if series is None:
            series = _find_series(point, metric, has_sum=has_sum)
            attribute_bytes = _ATTRIBUTE_BYTES * len(encoded) + 2 * sum(map(len, encoded))
            bytes_per_series = _SERIES_BYTES + len(metric.name) + _LABEL_BYTES * len(series.labels[0])
            size = _ENTRY_BYTES + metric.text_bytes + attribute_bytes + len(values) * bytes_per_series
            if self._bytes + size > CACHE_BYTES_MAX:
                self._cache = {}
                self._bytes = 0
            self._cache[key] = series
            self._bytes += size
        return series, values


def _read_values(point: Any, kind: str, *, is_stale: bool) -> tuple[list[float], bool, Sequence[float]]:
    """Returns a point's values in the order of `_layout`, whether it has a sum, and its bounds or quantiles."""
    if kind == EXPONENTIAL:
        return [0.0], False, ()
    if kind in ("counter", "gauge"):
        if not is_stale and point.WhichOneof("value") is None:
            raise ValueError("a data point has no value")
        return [point.as_double or float(point.as_int)], False, ()
    if kind == "summary":
        quantiles = point.quantile_values
        if len(quantiles) > BUCKETS_MAX:
            raise ValueError(_TOO_MANY_BUCKETS)
        values = [float(point.count), point.sum]
        values += [quantile.value for quantile in quantiles]
        return values, True, [quantile.quantile for quantile in quantiles]
    if len(point.explicit_bounds) > BUCKETS_MAX:
        raise ValueError(_TOO_MANY_BUCKETS)
    counts = point.bucket_counts[:]
    bounds = point.explicit_bounds[:]
    if counts and len(counts) != len(bounds) + 1:
        raise ValueError("a histogram must have one more bucket than bounds")
    count = float(point.count)
    has_sum = point.HasField("sum")
    values = [count, point.sum] if has_sum else [count]
    values += map(float, accumulate(counts[:-1]))
    values.append(count)  # The bucket `+Inf`.
    return values, has_sum, bounds


def _layout(point: Any, kind: str, *, has_sum: bool) -> _Layout:
    if kind in ("counter", "gauge", EXPONENTIAL):
        return [("", {})]
    layout: _Layout = [("_count", {})]
    if has_sum:
        layout.append(("_sum", {}))
    if kind == "summary":
        return layout + [("", {"quantile": format_value(entry.quantile)}) for entry in point.quantile_values]
    bounds = point.explicit_bounds if point.bucket_counts else ()
    return layout + [("_bucket", {"le": format_value(bound)}) for bound in (*bounds, float("inf"))]


def _find_series(point: Any, metric: Metric, *, has_sum: bool) -> PointSeries:
    layout = _layout(point, metric.kind, has_sum=has_sum)
    attributes = read_attributes(point.attributes)
    identity = metric.origin.identity
    labels = attribute_labels(attributes)
    is_joined = len(labels) < len(attributes)
    if is_joined:
        shape = tuple([(key, value_type, len(value)) for key, value, value_type in attributes])
    else:
        shape = tuple([(key, value_type, 0) for key, _, value_type in attributes])
    reserved = (*identity, NAME_LABEL, STREAM_LABEL, *_BOUND_LABELS.get(metric.kind, ()))
    has_renamed_labels = rename_reserved(labels, reserved)
    labels = _fit_labels(labels, identity, metric.name, layout) | identity
    # All buckets share one sorted copy of the labels and the name.
    shared: dict[str, Labels] = {}
    for suffix, _ in layout:
        if suffix not in shared:
            named = {**labels, NAME_LABEL: metric.name + suffix}
            shared[suffix] = make_labels(named.items())
    series = tuple([_insert_labels(shared[suffix], extra) for suffix, extra in layout])
    stream = metric.stream(shape)
    if metric.is_delta and metric.kind == "histogram":
        stream = stream._replace(id=stable_hash(tuple(point.explicit_bounds)))
    elif metric.is_delta and metric.kind == EXPONENTIAL:
        stream = stream._replace(id=stable_hash(EXPONENTIAL))
    # Only buckets and quantiles have additional labels.
    owned = tuple([label_set for label_set, (_, extra) in zip(series, layout, strict=True) if not extra])
    return PointSeries(series, owned, stream, has_renamed_labels)


def _insert_labels(labels: Labels, extra: dict[str, str]) -> Labels:
    """Returns `labels` with additional ones, whose names it must not contain."""
    for pair in make_labels(extra.items()):
        position = bisect_left(labels, pair)
        labels = (*labels[:position], pair, *labels[position:])
    return labels


def _fit_labels(labels: dict[str, str], identity: dict[str, str], name: str, layout: _Layout) -> dict[str, str]:
    """Returns the labels of a point, truncated if one of its series would exceed the limit. Raises ValueError.

    The labels in `identity` are never truncated, because they join the series with `target_info`.
    """
    room = LABEL_BYTES_MAX - len(NAME_LABEL) - len(name) - text_size_bytes(identity)
    size = text_size_bytes(labels)
    if size + _ADDED_BYTES_MAX <= room:
        return labels
    added_bytes = max(len(suffix) + text_size_bytes(extra) for suffix, extra in layout)
    if size + added_bytes <= room:
        return labels
    return truncate_labels(labels, room - _ADDED_BYTES_MAX)
