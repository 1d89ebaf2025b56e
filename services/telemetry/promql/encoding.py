"""Encodes query results in the JSON format of Prometheus's HTTP API, in pieces that are quick to produce."""

from collections.abc import Iterator, Sequence

import msgspec
import numpy as np

from services.telemetry.histogram import Histogram
from services.telemetry.promql.execution import Floats, Integers
from services.telemetry.promql.literals import format_value
from services.telemetry.promql.results import Matrix, Sample, Scalar, Series, String, Vector

PIECE_POINTS = 4096
PIECE_SERIES = 256

_encode = msgspec.json.Encoder().encode


def encode_value(value: Scalar | String | Vector | Matrix) -> Iterator[bytes]:
    """Encodes a query result as the JSON `data` object of the response, and yields it in chunks."""
    if isinstance(value, Vector):
        yield b'{"resultType":"vector","result":['
        yield from _encode_samples(value.samples, _format_time(value.time_ms))
    elif isinstance(value, Matrix):
        yield b'{"resultType":"matrix","result":['
        yield from _encode_series(value.series)
    elif isinstance(value, Scalar):
        text = format_value(value.value)
        yield b'{"resultType":"scalar","result":[%b,%b' % (_format_time(value.time_ms), _encode(text))
    else:
        yield b'{"resultType":"string","result":[%b,%b' % (_format_time(value.time_ms), _encode(value.value))
    yield b"]}"


def _format_time(time_ms: int) -> bytes:
    return b"%.3f" % (time_ms / 1000) if time_ms % 1000 else b"%d" % (time_ms // 1000)


def _format_values(values: Floats) -> list[bytes]:
    """Formats values as Prometheus does: shortest digits, with an exponent only below 1e-6 and from 1e21."""
    numbers = values.tolist()
    texts = (_encode(numbers)[1:-1] + b",").replace(b".0,", b",").split(b",")[:-1]
    # msgspec is many times faster than repr, but its notation differs outside this range.
    magnitudes = np.abs(values)
    for index in np.flatnonzero(~(magnitudes < 1e15) | ((magnitudes < 1e-4) & (magnitudes > 0))).tolist():
        number = numbers[index]
        has_exponent = abs(number) < 1e-6 or 1e21 <= abs(number) < np.inf
        texts[index] = (repr(number) if has_exponent else format_value(number)).encode()
    return texts


def _encode_histogram(histogram: Histogram) -> bytes:
    """Encodes a histogram. A bucket starts with 0 if it includes its upper bound, 1 for lower, 3 for both."""
    count, total = _format_values(np.array([histogram.count, histogram.sum]))
    lower, upper, counts = histogram.buckets()
    buckets = b""
    if len(counts):
        rules = np.select([lower > 0, upper < 0, (lower == 0) & (upper > histogram.zero_threshold)], [0, 1, 0], 3)
        columns = zip(rules.tolist(), *map(_format_values, (lower, upper, counts)), strict=True)
        buckets = b',"buckets":[%b]' % b",".join([b'[%d,"%b","%b","%b"]' % each for each in columns])
    return b'{"count":"%b","sum":"%b"%b}' % (count, total, buckets)


def _encode_samples(samples: Sequence[Sample], time: bytes) -> Iterator[bytes]:
    floats = [sample for sample in samples if not isinstance(sample.value, Histogram)]
    if len(floats) < len(samples):
        for index, (labels, value) in enumerate(samples):
            yield b"," if index else b""
            if isinstance(value, Histogram):
                yield b'{"metric":%b,"histogram":[%b,%b]}' % (_encode(dict(labels)), time, _encode_histogram(value))
            else:
                yield from _encode_samples([Sample(labels, value)], time)
        return
    for start in range(0, len(samples), PIECE_SERIES):
        part = samples[start : start + PIECE_SERIES]
        texts = _format_values(np.array([sample.value for sample in part]))
        objects = [
            b'{"metric":%b,"value":[%b,"%b"]}' % (_encode(dict(sample.labels)), time, text)
            for sample, text in zip(part, texts, strict=True)
        ]
        yield (b"," if start else b"") + b",".join(objects)


def _encode_series(series: Sequence[Series]) -> Iterator[bytes]:
    # Most series of a range query have the same times, so they share the templates that contain the times.
    shared_times_ms: Integers | None = None
    templates: dict[int, bytes] = {}
    for index, (labels, times_ms, values, histograms) in enumerate(series):
        if times_ms is not shared_times_ms:
            shared_times_ms = times_ms
            templates = {}
        yield b'%b{"metric":%b' % (b"," if index else b"", _encode(dict(labels)))
        encoded = b""
        for position, (time_ms, histogram) in enumerate(histograms):
            if not position or histogram is not histograms[position - 1][1]:  # Steps can repeat a sample.
                encoded = _encode_histogram(histogram)
            yield b"%b[%b,%b]" % (b"," if position else b',"histograms":[', _format_time(time_ms), encoded)
        if not len(values):
            yield b"]}"
            continue
        yield b'],"values":[' if histograms else b',"values":['
        for start in range(0, len(values), PIECE_POINTS):
            if start not in templates:
                times = map(_format_time, times_ms[start : start + PIECE_POINTS].tolist())
                templates[start] = (b",[" if start else b"[") + b',"%b"],['.join(times) + b',"%b"]'
            yield templates[start] % tuple(_format_values(values[start : start + PIECE_POINTS]))
        yield b"]}"
