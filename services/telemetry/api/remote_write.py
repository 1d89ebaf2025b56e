"""Prometheus remote write 1.0: `POST /api/v1/write`.

Prometheus sends one sample per `TimeSeries` message, so a message is its encoded labels followed by a tail of 18 bytes,
or 9 if the value is zero. The fast path decodes all tails with numpy and looks the rest up in a cache. Any other
message is parsed in full. Both paths give the same result, because protobuf messages can be split between fields.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, compress

import numpy as np
from cramjam import DecompressionError, snappy
from google.protobuf.message import DecodeError
from numpy.typing import NDArray

from cluster.pb.orrery.telemetry.v1 import remote_write_pb2 as pb
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import WRITE
from cluster.pipeline.rest import RestDispatcher
from cluster.replica import ReplicaError
from net.http import HttpError, Request, Response
from net.http.message import text_error_response
from runtime.pacing import CooperativeYielder
from services.telemetry.drops import PARTIAL_WRITE
from services.telemetry.histogram import Histogram, make_histogram
from services.telemetry.records.wire import InvalidPayload, iter_fields
from services.telemetry.series import STALE_BITS, Exemplar, Labels
from services.telemetry.tsdb.exemplars import EXEMPLAR_LABELS_MAX
from services.telemetry.tsdb.labels import LABEL_BYTES_MAX, LABELS_MAX, LabelCache, make_labels
from services.telemetry.tsdb.runs import EMPTY, STALE, Column
from services.telemetry.tsdb.state import FamilyMetadata
from services.telemetry.tsdb.store import TimeSeriesStore
from services.telemetry.tsdb.writer import SampleBatch, WriteResult

PATH = "/api/v1/write"
REQUEST_BYTES_MAX = 16 << 20
"""Maximum size of a request after decompression."""
REQUEST_SAMPLES_MAX = 500_000
REQUEST_METADATA_MAX = 20_000
REQUEST_HISTOGRAMS_MAX = 100_000
"""Maximum total number of native histograms and exemplars in a request."""
REQUEST_BUCKETS_MAX = 4_000_000
"""Maximum total number of non-empty buckets of the native histograms in a request."""
IN_FLIGHT_BYTES_MAX = 64 << 20
"""Maximum total decompressed size in bytes of all remote write requests in progress."""
SERIES_PER_STEP = 2048
STEP_BYTES = 256 << 10
"""Maximum total size in bytes of the series that are parsed between yields to the event loop."""
SERIES_BYTES_MAX = 1 << 20
"""The maximum size in bytes of one `TimeSeries` message, which is parsed without yielding."""
UNSPLIT_BYTES_MAX = 1 << 20
"""Maximum size of a request that is parsed in one step. A parsed message can be 40 times larger than its encoding."""

_METRIC_TYPES = dict(enumerate(("counter", "gauge", "histogram", "gaugehistogram", "summary", "info", "stateset"), 1))
_RETRY = (("retry-after", "1"),)
_CUSTOM_BUCKETS_SCHEMA = -53
_SENT_BUCKETS_MAX = 16_384
_TAIL_BYTES = 18
_ZERO_TAIL_BYTES = 9
_VARINT_WEIGHTS = 1 << (7 * np.arange(6))
"""The place value of each byte of a six-byte varint."""
_HISTOGRAM_COST_US = 100
_EXEMPLAR_COST_US = 10


class SamplesRejected(HttpError):
    """Some samples of a request were rejected, and the others are durable."""


@dataclass(slots=True)
class _Attachments:
    """The series of a request that have native histograms or exemplars, with their encoded messages."""

    series: list[tuple[Labels, bytes]] = field(default_factory=list)
    count: int = 0
    """The total number of histograms and exemplars."""


class RemoteWriteApi:
    """Serves remote write. A response of 204 or 400 means that all valid samples are durable."""

    def __init__(self, store: TimeSeriesStore) -> None:
        self._store = store
        self._cache = LabelCache(_parse_label_prefix)
        self._in_flight_bytes = 0

    def add_routes(self, rest: RestDispatcher) -> None:
        rest.add(f"POST {PATH}", "write", self._serve, WRITE)

    async def _serve(self, request: HttpRequest) -> Response:
        try:
            return await self.write(request.http)
        except SamplesRejected as error:
            request.set_error(PARTIAL_WRITE, error.message)
            return text_error_response(error)

    async def write(self, request: Request) -> Response:
        """Stores the samples of a request. Raises HttpError: 503 if a retry can succeed, and otherwise 4xx."""
        _check_headers(request)
        try:
            size = snappy.decompress_raw_len(request.body)
        except DecompressionError as error:
            raise HttpError(400, f"the body is not a snappy block: {error}") from None
        if size > REQUEST_BYTES_MAX:
            raise HttpError(413, f"the request exceeds {REQUEST_BYTES_MAX} bytes after decompression")
        if self._in_flight_bytes + size > IN_FLIGHT_BYTES_MAX:
            raise HttpError(503, "too many writes are in progress", _RETRY)
        self._in_flight_bytes += size
        try:
            invalid = WriteResult()
            batch = await self.parse(bytes(snappy.decompress_raw(request.body)), invalid)
            result = await self._store.write(batch)
        except (DecompressionError, DecodeError, InvalidPayload) as error:
            raise HttpError(400, f"the body is not a snappy-compressed WriteRequest: {error}") from None
        except ReplicaError as error:
            raise HttpError(503, f"the samples could not be replicated: {error}", _RETRY) from None
        finally:
            self._in_flight_bytes -= size
        self._store.count_dropped("samples", invalid)
        if count := (result.rejected + invalid.rejected).total():
            raise SamplesRejected(400, f"{count} samples were rejected: {result.message or invalid.message}")
        return Response(204, content_type="")

    async def parse(self, data: bytes, invalid: WriteResult) -> SampleBatch:
        """Parses a `WriteRequest`, and counts its invalid histograms in `invalid`. Raises DecodeError, InvalidPayload,
        and HttpError if it is too large.
        """
        timeseries, descriptions = await _parse_request(data)
        labels = list[Labels]()
        attachments = _Attachments()
        times_ms = [EMPTY]
        values = [EMPTY.view(np.float64)]
        for number, messages in enumerate(_split_into_batches(timeseries)):
            if number:
                await asyncio.sleep(0)
            part = self._parse_series(messages, len(labels), attachments)
            labels += part.labels
            times_ms.append(part.times_ms)
            values.append(part.values)
        attached = await _convert_attachments(attachments, len(labels), invalid)
        labels += attached.labels
        times_ms.append(attached.times_ms)
        values.append(attached.values)
        return SampleBatch(
            labels,
            np.concatenate(times_ms),
            np.concatenate(values),
            descriptions,
            histograms=attached.histograms,
            exemplars=attached.exemplars,
        )

    def _parse_series(self, messages: Sequence[bytes], earlier_samples: int, attachments: _Attachments) -> SampleBatch:
        """Returns the float samples of encoded `TimeSeries` messages, and adds the rest to `attachments`."""
        joined = b"".join([message[-_TAIL_BYTES:].rjust(_TAIL_BYTES, b"\xff") for message in messages])
        tails = np.frombuffer(joined, np.uint8).reshape(-1, _TAIL_BYTES)
        # With a value, the tail is 12 10 09 <value> 10 <time>. The value is in bytes 3 to 10, and the time in 12 to 17.
        # With a zero, it is 12 07 10 <time>, which starts at byte 9.
        # The time is a varint of six bytes: all but the last have the continuation bit.
        has_time = (tails[:, 11] == 0x10) & (tails[:, 12:17] >= 0x80).all(axis=1) & (tails[:, 17] < 0x80)
        has_value = has_time & (tails[:, 0] == 0x12) & (tails[:, 1] == 0x10) & (tails[:, 2] == 0x09)
        is_zero = has_time & (tails[:, 9] == 0x12) & (tails[:, 10] == 0x07)
        zero_cuts = np.where(is_zero, -_ZERO_TAIL_BYTES, 0)
        # Each cut is the end of a message's labels. It is 0 for an unknown tail, which results in empty labels.
        cuts = np.where(has_value, -_TAIL_BYTES, zero_cuts).tolist()
        cache = self._cache
        labels = [cache[message[:cut]] for message, cut in zip(messages, cuts, strict=True)]
        times_ms = (tails[:, 12:] & 0x7F) @ _VARINT_WEIGHTS
        value_bits = tails[:, 3:11].copy().view("<i8")[:, 0]
        values = np.where(has_value, value_bits, 0).view(np.float64)
        if all(labels):
            return SampleBatch(labels, times_ms, values)

        # Keep the samples of the fast path, and parse the messages with empty labels in full.
        positions = [*compress(range(len(labels)), labels)]
        all_times_ms = times_ms[positions].tolist()
        all_values = values[positions].tolist()
        all_labels = [*filter(None, labels)]
        for position, cached in enumerate(labels):
            if not cached:
                series = pb.TimeSeries.FromString(messages[position])
                count = len(series.samples)
                _check_count(earlier_samples + len(positions) + count)
                if series.histograms or series.exemplars:
                    attachments.series.append((_labels_of(series), messages[position]))
                    attachments.count += len(series.histograms) + len(series.exemplars)
                    if attachments.count > REQUEST_HISTOGRAMS_MAX:
                        raise HttpError(413, f"the request has over {REQUEST_HISTOGRAMS_MAX} histograms and exemplars")
                positions += [position] * count
                all_labels += [_labels_of(series)] * count
                all_times_ms += [sample.timestamp for sample in series.samples]
                all_values += [sample.value for sample in series.samples]
        # Restore the order of the request, because the first of two duplicates wins.
        order = np.argsort(np.array(positions, np.int64), kind="stable")
        all_labels = [*map(all_labels.__getitem__, order.tolist())]
        return SampleBatch(all_labels, np.array(all_times_ms, np.int64)[order], np.array(all_values, np.float64)[order])


async def _convert_attachments(attachments: _Attachments, first_position: int, invalid: WriteResult) -> SampleBatch:
    """Returns the histograms, whose positions start at `first_position`, and the exemplars."""
    labels = list[Labels]()
    times_ms = list[int]()
    values = list[float]()
    pacer = CooperativeYielder()
    histograms = dict[int, Histogram]()
    exemplars = list[tuple[Labels, Exemplar]]()
    buckets = 0
    for series, data in attachments.series:
        message = pb.TimeSeries.FromString(data)
        await pacer.record_work(len(data) // 20)
        for encoded in message.histograms:
            await pacer.record_work(_HISTOGRAM_COST_US)
            is_stale = np.float64(encoded.sum).view(np.int64) == STALE_BITS
            try:
                if not is_stale:
                    histogram = _convert_histogram(encoded)
                    histograms[first_position + len(labels)] = histogram
                    buckets += len(histogram.counts)
            except ValueError as error:
                invalid.reject("invalid_point", str(error))
                continue
            labels.append(series)
            times_ms.append(encoded.timestamp)
            values.append(STALE if is_stale else 0.0)
        if buckets > REQUEST_BUCKETS_MAX:
            raise HttpError(413, f"the histograms of the request have more than {REQUEST_BUCKETS_MAX} buckets")
        for exemplar in message.exemplars:
            await pacer.record_work(_EXEMPLAR_COST_US)
            pairs = {label.name: label.value for label in exemplar.labels[: 4 * EXEMPLAR_LABELS_MAX]}
            exemplars.append((series, Exemplar(exemplar.timestamp, exemplar.value, make_labels(pairs.items()))))
    columns = np.array(times_ms, np.int64), np.array(values, np.float64)
    return SampleBatch(labels, *columns, histograms=histograms, exemplars=exemplars)


def _convert_histogram(message: pb.Histogram) -> Histogram:
    """Returns a native histogram. Raises ValueError."""
    if message.schema == _CUSTOM_BUCKETS_SCHEMA:
        raise ValueError("native histograms with custom buckets are not supported; send them as classic histograms")
    return make_histogram(
        message.schema,
        message.count_float or float(message.count_int),
        message.sum,
        (message.zero_threshold, message.zero_count_float or float(message.zero_count_int)),
        _convert_buckets(message.negative_spans, message.negative_deltas, message.negative_counts),
        _convert_buckets(message.positive_spans, message.positive_deltas, message.positive_counts),
    )


def _convert_buckets(
    spans: Sequence[pb.BucketSpan], deltas: Sequence[int], floats: Sequence[float]
) -> tuple[Column, NDArray[np.float64]]:
    """Returns the indexes and counts of the buckets on one side of zero. Raises ValueError."""
    if max(len(spans), len(deltas), len(floats)) > _SENT_BUCKETS_MAX:
        raise ValueError(f"a histogram has more than {_SENT_BUCKETS_MAX} buckets")
    counts = np.array(floats[:], np.float64) if floats else np.array(deltas[:], np.float64).cumsum()
    span_rows = np.array([(span.offset, span.length) for span in spans], np.int64).reshape(-1, 2)
    offsets, lengths = span_rows.T
    if lengths.sum() != len(counts) or (offsets[1:] < 0).any():
        raise ValueError("the spans of a histogram overlap, or do not match its number of buckets")
    # A span's offset is the gap after the previous span, so an index is the bucket's position plus all gaps before it.
    gaps = offsets.cumsum().repeat(lengths)
    return gaps + np.arange(len(counts)), counts


async def _parse_request(data: bytes) -> tuple[list[bytes], list[tuple[str, FamilyMetadata]]]:
    """Returns the encoded series and the metadata of a `WriteRequest`."""
    timeseries = list[bytes]()
    descriptions = list[tuple[str, FamilyMetadata]]()
    for number, piece in enumerate(_split_request(data)):
        if number:
            await asyncio.sleep(0)
        message = pb.WriteRequest.FromString(piece)
        _check_count(len(timeseries) + len(message.timeseries))
        timeseries += message.timeseries[:]
        for metadata in message.metadata[: REQUEST_METADATA_MAX - len(descriptions)]:
            metric_type = _METRIC_TYPES.get(metadata.type, "unknown")
            descriptions.append((metadata.metric_family_name, (metric_type, metadata.help, metadata.unit)))
    return timeseries, descriptions


def _split_request(data: bytes) -> Iterator[bytes]:
    """Splits a large message between its fields. Each piece is a valid message."""
    start = 0
    if len(data) > UNSPLIT_BYTES_MAX:
        for count, (_, _, end) in enumerate(iter_fields(data, 0, len(data)), 1):
            if count % SERIES_PER_STEP == 0:
                _check_count(count - REQUEST_METADATA_MAX)
                yield data[start:end]
                start = end
    yield data[start:]


def _split_into_batches(messages: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
    for first in range(0, len(messages), SERIES_PER_STEP):
        rest = messages[first : first + SERIES_PER_STEP]
        while rest:
            cumulative_bytes = [*accumulate(map(len, rest))]
            count = max(1, bisect_right(cumulative_bytes, STEP_BYTES))
            if len(rest[0]) > SERIES_BYTES_MAX:
                raise HttpError(413, f"a series in the request exceeds {SERIES_BYTES_MAX} bytes")
            yield rest[:count]
            rest = rest[count:]


def _check_headers(request: Request) -> None:
    media_type, _, parameters = request.headers.get("content-type", "application/x-protobuf").partition(";")
    _, _, proto_parameter = parameters.partition("proto=")
    message = proto_parameter.partition(";")[0].strip(' "')
    if media_type.strip().lower() != "application/x-protobuf" or message not in ("", "prometheus.WriteRequest"):
        raise HttpError(415, "only remote write 1.0 (prometheus.WriteRequest) is supported")
    if request.headers.get("content-encoding", "snappy").lower() != "snappy":
        raise HttpError(415, "the content encoding must be snappy")


def _check_count(samples: int) -> None:
    if samples > REQUEST_SAMPLES_MAX:
        raise HttpError(413, f"the request has more than {REQUEST_SAMPLES_MAX} series or samples")


def _labels_of(series: pb.TimeSeries) -> Labels:
    if len(series.labels) > LABELS_MAX:
        # The store rejects the series, so there is no need to convert all of its labels.
        return (("", ""),) * (LABELS_MAX + 1)
    return make_labels([(label.name, label.value) for label in series.labels])


def _parse_label_prefix(prefix: bytes) -> Labels:
    """Parses the labels at the start of an encoded `TimeSeries`. Returns () if `prefix` holds anything else."""
    if len(prefix) > 2 * LABEL_BYTES_MAX:
        return ()
    try:
        series = pb.TimeSeries.FromString(prefix)
    except DecodeError:
        return ()
    if series.samples or series.histograms or series.exemplars:
        return ()
    return _labels_of(series)
