"""Converts OTLP metrics to Prometheus series.

| OTLP | series |
|---|---|
| gauge, non-monotonic sum | `NAME` |
| monotonic sum | `NAME_total` |
| histogram | `NAME_bucket` (cumulative, by `le`), `NAME_sum`, `NAME_count` |
| summary | `NAME` (by `quantile`), `NAME_sum`, `NAME_count` |
| exponential histogram | `NAME`, with native histograms as samples |
| resource | the labels `job` and `instance`, and `target_info` with the other attributes |
| scope | no label, unless `otlp_streams` must separate two streams |

Points with delta temporality become increments, which the replicas add to a running total.

A parsed message can be 60 times larger than its encoding, so a request is parsed in pieces of limited size.
"""

import asyncio
import math
from bisect import bisect_left
from collections.abc import Generator, Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Any

import numpy as np
from google.protobuf.message import DecodeError
from opentelemetry.proto.metrics.v1 import metrics_pb2 as pb

from services.telemetry.histogram import Histogram, add, limit_buckets
from services.telemetry.records.truncation import truncate_text
from services.telemetry.records.wire import LENGTH_DELIMITED, PayloadTooLarge, is_invalid_utf8, iter_fields
from services.telemetry.series import Exemplar, Labels
from services.telemetry.tsdb.deltas import RECENT_DELTAS_MAX
from services.telemetry.tsdb.labels import LABEL_BYTES_MAX
from services.telemetry.tsdb.otlp_histograms import convert_exemplar, convert_exponential_histogram
from services.telemetry.tsdb.otlp_labels import read_attributes
from services.telemetry.tsdb.otlp_names import translate_metric_name, unit_suffixes
from services.telemetry.tsdb.otlp_resources import ATTRIBUTES_MAX, TARGET_INFO, convert_resource, target_info_times
from services.telemetry.tsdb.otlp_series import EXPONENTIAL, Metric, Origin, PointTranslator, Scope
from services.telemetry.tsdb.otlp_streams import StreamPoints, stable_hash
from services.telemetry.tsdb.runs import STALE
from services.telemetry.tsdb.state import FamilyMetadata
from services.telemetry.tsdb.writer import SampleBatch, WriteResult
from structures.varint import encode_varint

REQUEST_SAMPLES_MAX = 200_000
PIECE_BYTES_MAX = 256 << 10
"""Maximum size in bytes of an OTLP resource, data point or run of data points that is parsed in one step."""
MESSAGE_WORK = 10
"""The cost of reading a protobuf message, in work units. An attribute or a sample costs 1."""
WORK_PER_STEP = 2000
"""The number of work units (attributes or samples) converted between yields to the event loop."""
REQUEST_WORK_MAX = 6_000_000
_DATA_FIELDS = frozenset(field.number for field in pb.Metric.DESCRIPTOR.oneofs_by_name["data"].fields)
_RESOURCE_METRICS_FIELD = 1
_SCOPE_METRICS_FIELD = 2
_METRICS_FIELD = 2
_DATA_POINTS_FIELD = 1
"""The numbers of the repeated protobuf fields at each level of a request."""
_INCREMENT_ID_MAX = 2**63 - 1
_HISTOGRAM_WORK = 40
_EXEMPLAR_WORK = 40
_SCOPE_NAME_BYTES_MAX = 96
_SIMULTANEOUS_DELTAS_MAX = RECENT_DELTAS_MAX // 2
"""The number of deltas with one series and time in a request that get their own IDs. The last includes all others."""


class OtlpConverter:
    """Converts one OTLP metrics export request to Prometheus series and samples."""

    def __init__(self, translator: PointTranslator, valid_times_ms: range) -> None:
        self._valid_times_ms = valid_times_ms
        self._translator = translator
        self.groups: dict[tuple[tuple[Labels, ...], int], StreamPoints] = {}
        """The converted points by their series and stream ID."""
        self.dropped = WriteResult()
        self.omitted_attributes = WriteResult()
        """The resource attributes that are in no series."""
        self.dropped_exemplars = WriteResult()
        self.exemplars: list[tuple[Labels, int, Exemplar]] = []
        """Each exemplar with its series, and the position of the sample whose series may replace it, or -1."""
        self._histograms: dict[int, Histogram] = {}
        self.points = 0
        """The number of data points that were converted."""
        self.labels: list[Labels] = []
        """The series of each sample. The converted batch refers to this list."""
        self._times_ms: list[int] = []
        self._values: list[float] = []
        self._increment_ids: list[int] = []
        """The ID of each delta sample, which is the same when it is retried, and 0 for every other sample."""
        self._increments: dict[tuple[Labels, int, bool], list[int]] = {}
        """The positions of the delta samples, by series, time in milliseconds, and whether they are floats."""
        self._descriptions: dict[str, FamilyMetadata] = {}

    async def convert(self, payload: bytes) -> SampleBatch:
        """Returns the samples of an `ExportMetricsServiceRequest`. Raises DecodeError, InvalidPayload."""
        work = 0
        yielded_at = 0
        for amount in self._convert_request(payload):
            work += amount
            if work - yielded_at >= WORK_PER_STEP:
                if work > REQUEST_WORK_MAX:
                    raise PayloadTooLarge("the request has too many data points or attributes; send smaller batches")
                yielded_at = work
                await asyncio.sleep(0)
        times_ms = np.array(self._times_ms, np.int64)
        values = np.array(self._values, np.float64)
        batch = SampleBatch(self.labels, times_ms, values, [*self._descriptions.items()], histograms=self._histograms)
        ids = np.array(self._increment_ids, np.int64)
        if not ids.any():
            return batch
        return batch._replace(is_increment=ids != 0, increment_ids=ids)

    def _convert_request(self, payload: bytes) -> Iterator[int]:
        """Converts the metrics of an OTLP request incrementally, yielding the amount of work done in each step."""
        resources, _ = yield from _split_repeated_field(payload, _RESOURCE_METRICS_FIELD)
        for resource in resources:
            yield from self._convert_resource(resource)

    def _convert_resource(self, data: bytes) -> Iterator[int]:
        scopes, rest = yield from _split_repeated_field(data, _SCOPE_METRICS_FIELD)
        resource = pb.ResourceMetrics.FromString(_check_size_limit(rest, "a resource")).resource
        identity, target_info, omitted = convert_resource(resource)
        first = len(self.labels)
        digest = blake2b(rest).digest()
        yield len(resource.attributes) + len(rest) // 10
        for scope in scopes:
            metrics, header = yield from _split_repeated_field(scope, _METRICS_FIELD)
            origin = Origin(identity, _parse_scope(header), blake2b(digest + header).digest())
            yield len(header) // 10
            for metric in metrics:
                pieces: Iterable[bytes] = [metric]
                if len(metric) > PIECE_BYTES_MAX:
                    pieces = yield from self._split_metric(metric)
                for piece in pieces:
                    yield len(piece) // 100
                    yield from self._convert_metric(piece, origin)
        has_samples = len(self.labels) > first
        if not has_samples:
            return
        if identity:
            self.omitted_attributes.reject("too_large", "a resource has too many attributes for target_info", omitted)
        else:
            self.omitted_attributes.reject(
                "no_service", "a resource has no service.name or service.instance.id", omitted
            )
        if target_info:
            for time_ms in target_info_times(self._times_ms[first:], self._valid_times_ms):
                yield MESSAGE_WORK
                self._add_samples((target_info,), time_ms, (1.0,))
                self._descriptions[TARGET_INFO] = ("gauge", "Target metadata", "")

    def _split_metric(self, data: bytes) -> Generator[int, None, Iterator[bytes]]:
        """Splits a metric into several encoded metrics, each with a subset of its data points."""
        data_field = 0  # The number of the field that holds the metric's data, or 0 if it has none.
        for number, _, _ in iter_fields(data, 0, len(data)):
            if number in _DATA_FIELDS:
                data_field = number
            yield MESSAGE_WORK
        bodies, header = yield from _split_repeated_field(data, data_field or -1)
        points, options = yield from _split_repeated_field(b"".join(bodies), _DATA_POINTS_FIELD)
        _check_size_limit(header + options, "the description of a metric")
        runs: list[bytearray] = []
        for point in points:
            yield 1
            if len(point) > PIECE_BYTES_MAX:
                self.dropped.reject("too_large", f"a data point exceeds {PIECE_BYTES_MAX} bytes")
                continue
            if not runs or len(runs[-1]) + len(point) > PIECE_BYTES_MAX:
                runs.append(bytearray(options))
            runs[-1] += _encode_field(_DATA_POINTS_FIELD, point)
        return (header + _encode_field(data_field, bytes(run)) for run in runs)

    def _convert_metric(self, encoded: bytes, origin: Origin) -> Iterator[int]:
        try:
            metric = pb.Metric.FromString(encoded)
        except DecodeError as error:
            if not is_invalid_utf8(error):
                raise
            self.dropped.reject("invalid_labels", "a metric has text that is not valid UTF-8")
            return
        field = metric.WhichOneof("data")
        if field is None:
            return
        data = getattr(metric, field)
        kind: str = field
        if field == "sum":
            kind = "counter" if data.is_monotonic else "gauge"
        is_short = len(metric.name) + len(metric.unit) <= LABEL_BYTES_MAX
        name = translate_metric_name(metric.name, metric.unit, kind) if is_short else ""
        if not name:
            self.dropped.reject("invalid_labels", "a metric name is empty or too long", len(data.data_points))
            return
        is_delta = getattr(data, "aggregation_temporality", None) == pb.AGGREGATION_TEMPORALITY_DELTA
        family_type = "histogram" if kind == EXPONENTIAL else kind
        self._descriptions[name] = (family_type, metric.description, "_".join(unit_suffixes(metric.unit)))
        shared = Metric(origin, metric.name, name, metric.unit, kind, is_delta=is_delta)
        for point in data.data_points:
            first_sample = len(self.labels)
            exemplars = () if kind == "summary" else point.exemplars
            series: Sequence[Labels] = ()
            if first_sample >= REQUEST_SAMPLES_MAX:
                self.dropped.reject("too_large", f"the request has more than {REQUEST_SAMPLES_MAX} samples")
            else:
                try:
                    series = self._convert_point(point, shared)
                    self.points += 1
                except ValueError as error:
                    self.dropped.reject("invalid_point", str(error))
            work = MESSAGE_WORK
            if kind == EXPONENTIAL:
                work += _HISTOGRAM_WORK + len(point.positive.bucket_counts) + len(point.negative.bucket_counts)
            added_samples = len(self.labels) - first_sample
            yield work + len(point.attributes) + added_samples
            if exemplars:
                yield from self._convert_exemplars(point, series, first_sample)

    def _convert_exemplars(self, point: Any, series: Sequence[Labels], first: int) -> Iterator[int]:
        """Adds the exemplars of a point with the given series, whose samples start at the position `first`."""
        if not series:
            self.dropped_exemplars.reject(
                "invalid_point", "the point of an exemplar was rejected", len(point.exemplars)
            )
            return
        # The buckets are the last series of a histogram, and an exemplar belongs to the one that contains its value.
        has_buckets = len(series) > 1 and point.bucket_counts
        bounds = point.explicit_bounds[:] if has_buckets else []
        first_bucket = len(series) - 1 - len(bounds)
        for message in point.exemplars:
            exemplar = convert_exemplar(message, point.time_unix_nano // 1_000_000)
            index = first_bucket + bisect_left(bounds, exemplar.value)
            is_added = len(self.labels) - first == len(series)  # A delta can be merged into an earlier sample.
            sample_position = first + index if is_added else -1
            self.exemplars.append((series[index], sample_position, exemplar))
            yield _EXEMPLAR_WORK + len(message.filtered_attributes)

    def _convert_point(self, point: Any, metric: Metric) -> Sequence[Labels]:
        """Adds the samples of a data point, and returns their series. Raises ValueError before adding any."""
        is_stale = bool(point.flags & pb.DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK)
        point_series, values = self._translator.translate(point, metric, is_stale=is_stale)
        series, owned, stream, has_renamed = point_series
        histogram = None
        if metric.kind == EXPONENTIAL and not is_stale:
            histogram = convert_exponential_histogram(point)
        time_ms = point.time_unix_nano // 1_000_000
        start_ms = point.start_time_unix_nano // 1_000_000
        new_group = StreamPoints(stream, owned, start_ms, time_ms, time_ms, has_renamed)
        group = self.groups.setdefault((owned, stream.id), new_group)
        if group is not new_group:
            group.first_ms = min(group.first_ms, time_ms)
            group.last_ms = max(group.last_ms, time_ms)
        first = len(self.labels)
        if metric.is_delta and not is_stale:
            data = metric.origin.digest + metric.otlp_name.encode() + point.SerializeToString()
            digest = blake2b(data, digest_size=8).digest()
            increment_id = int.from_bytes(digest) % _INCREMENT_ID_MAX + 1  # 0 means that a sample is not a delta.
            for labels, value in zip(series, values, strict=True):
                self._add_delta(labels, time_ms, value, increment_id, histogram)
        elif is_stale:
            self._add_samples(series, time_ms, [STALE] * len(series))
        else:
            self._add_samples(series, time_ms, values)
        if histogram is not None and len(self.labels) > first:
            self._histograms[first] = histogram
        group.positions += range(first, len(self.labels))
        return series

    def _add_delta(
        self, labels: Labels, time_ms: int, value: float, increment_id: int, histogram: Histogram | None
    ) -> None:
        """Adds a delta as a sample, or to an earlier delta with the same series and time."""
        total = value if histogram is None else histogram.sum
        if not math.isfinite(total):  # The running total would never recover.
            self.dropped.reject("invalid_point", "a delta is not a finite number")
            return
        # Each delta keeps its own ID, because a collector can retry the deltas of one request separately.
        is_float = histogram is None
        earlier = self._increments.setdefault((labels, time_ms, is_float), [])
        ids = self._increment_ids
        if len(earlier) >= _SIMULTANEOUS_DELTAS_MAX:
            last = earlier[-1]
            self._values[last] += value
            if histogram is not None:
                self._histograms[last] = limit_buckets(add([self._histograms[last], histogram]))
            ids[last] = (ids[last] + increment_id) % _INCREMENT_ID_MAX + 1
            return
        used = {ids[position] for position in earlier} if earlier else ()
        while increment_id in used:  # Equal points of one request are not retries of each other.
            increment_id = increment_id % _INCREMENT_ID_MAX + 1
        earlier.append(len(self.labels))
        self._add_samples((labels,), time_ms, (value,), increment_id)

    def _add_samples(
        self, series: Sequence[Labels], time_ms: int, values: Sequence[float], increment_id: int = 0
    ) -> None:
        self.labels += series
        self._values += values
        self._times_ms += [time_ms] * len(series)
        self._increment_ids += [increment_id] * len(series)


def _parse_scope(header: bytes) -> Scope:
    """Parses an encoded `ScopeMetrics` without metrics. An invalid or oversized scope is identified by its bytes."""
    try:
        if len(header) <= PIECE_BYTES_MAX:
            message = pb.ScopeMetrics.FromString(header)
            name = message.scope.name
            attributes = read_attributes(message.scope.attributes[:ATTRIBUTES_MAX])
            version = stable_hash((message.scope.version, message.schema_url))
            return Scope(truncate_text(name, _SCOPE_NAME_BYTES_MAX), stable_hash((name, attributes)), version)
    except DecodeError as error:
        if not is_invalid_utf8(error):
            raise
    return Scope("", stable_hash(blake2b(header).digest()), 0)


def _split_repeated_field(data: bytes, number: int) -> Generator[int, None, tuple[list[bytes], bytes]]:
    """Splits a protobuf message into the values of repeated field `number` and its other, encoded fields."""
    values = list[bytes]()
    rest = list[bytes]()
    field_start = 0
    for field_number, start, end in iter_fields(data, 0, len(data)):
        if field_number == number:
            values.append(data[start:end])
        else:
            rest.append(data[field_start:end])
        field_start = end
        yield MESSAGE_WORK
    return values, b"".join(rest)


def _encode_field(number: int, value: bytes) -> bytes:
    return bytes([number << 3 | LENGTH_DELIMITED]) + encode_varint(len(value)) + value


def _check_size_limit(data: bytes, subject: str) -> bytes:
    if len(data) > PIECE_BYTES_MAX:
        raise PayloadTooLarge(f"{subject} exceeds {PIECE_BYTES_MAX} bytes")
    return data
