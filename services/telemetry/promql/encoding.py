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
_INCLUDES_UPPER = 0
_INCLUDES_LOWER = 1
_INCLUDES_BOTH = 3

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
    if time_ms % 1000:
        return b"%.3f" % (time_ms / 1000)
    return b"%d" % (time_ms // 1000)


def _format_values(values: Floats) -> list[bytes]:
    """Formats values as Prometheus does: shortest digits, with an exponent only below 1e-6 and from 1e21."""
    numbers = values.tolist()
    terminated = _encode(numbers)[1:-1] + b","
    texts = terminated.replace(b".0,", b",").split(b",")[:-1]
    # msgspec is many times faster than repr, but its notation differs outside this range.
    magnitudes = np.abs(values)
    is_large_or_nan = ~(magnitudes < 1e15)
    is_tiny = (magnitudes < 1e-4) & (magnitudes > 0)
    for index in np.flatnonzero(is_large_or_nan | is_tiny).tolist():
        number = numbers[index]
        has_exponent = abs(number) < 1e-6 or 1e21 <= abs(number) < np.inf
        text = repr(number) if has_exponent else format_value(number)
        texts[index] = text.encode()
    return texts


def _encode_histogram(histogram: Histogram) -> bytes:
    """Encodes a histogram. Each bucket starts with the rule that says which of its bounds it includes."""
    count, total = _format_values(np.array([histogram.count, histogram.sum]))
    lower, upper, counts = histogram.buckets()
    buckets = b""
    if len(counts):
        starts_at_zero = (lower == 0) & (upper > histogram.zero_threshold)
        rules = np.select(
            [lower > 0, upper < 0, starts_at_zero], [_INCLUDES_UPPER, _INCLUDES_LOWER, _INCLUDES_UPPER], _INCLUDES_BOTH
        )
        columns = zip(rules.tolist(), *map(_format_values, (lower, upper, counts)), strict=True)
        buckets = b',"buckets":[%b]' % b",".join([b'[%d,"%b","%b","%b"]' % bucket for bucket in columns])
    return b'{"count":"%b","sum":"%b"%b}' % (count, total, buckets)


def _encode_samples(samples: Sequence[Sample], time: bytes) -> Iterator[bytes]:
    if not any([isinstance(sample.value, Histogram) for sample in samples]):  # noqa: C419 - a list is faster
        yield from _encode_float_samples(samples, time)
        return
    for index, (labels, value) in enumerate(samples):
        if index:
            yield b","
        if isinstance(value, Histogram):
            yield b'{"metric":%b,"histogram":[%b,%b]}' % (_encode(dict(labels)), time, _encode_histogram(value))
        else:
            yield from _encode_float_samples([Sample(labels, value)], time)


def _encode_float_samples(samples: Sequence[Sample], time: bytes) -> Iterator[bytes]:
    for start in range(0, len(samples), PIECE_SERIES):
        part = samples[start : start + PIECE_SERIES]
        texts = _format_values(np.array([sample.value for sample in part]))
        objects = [
            b'{"metric":%b,"value":[%b,"%b"]}' % (_encode(dict(sample.labels)), time, text)
            for sample, text in zip(part, texts, strict=True)
        ]
        separator = b"," if start else b""
        yield separator + b",".join(objects)


def _encode_series(series: Sequence[Series]) -> Iterator[bytes]:
    # Most series of a range query have the same times, so they share the templates that contain the times.
    shared_times_ms: Integers | None = None
    templates: dict[int, bytes] = {}
    for index, (labels, times_ms, values, histograms) in enumerate(series):
        if times_ms is not shared_times_ms:
            shared_times_ms = times_ms
            templates = {}
        separator = b"," if index else b""
        yield b'%b{"metric":%b' % (separator, _encode(dict(labels)))
        if histograms:
            yield from _encode_histogram_points(histograms)
        if not len(values):
            yield b"]}"
            continue
        yield b'],"values":[' if histograms else b',"values":['
        for start in range(0, len(values), PIECE_POINTS):
            end = start + PIECE_POINTS
            if start not in templates:
                templates[start] = _points_template(times_ms[start:end], is_first=start == 0)
            yield templates[start] % tuple(_format_values(values[start:end]))
        yield b"]}"


def _encode_histogram_points(points: Sequence[tuple[int, Histogram]]) -> Iterator[bytes]:
    """Yields the field `histograms` of a series, without its closing bracket."""
    prefix = b',"histograms":['
    previous = None
    encoded = b""
    for time_ms, histogram in points:
        if histogram is not previous:  # Steps can repeat a sample.
            encoded = _encode_histogram(histogram)
            previous = histogram
        yield b"%b[%b,%b]" % (prefix, _format_time(time_ms), encoded)
        prefix = b","


def _points_template(times_ms: Integers, *, is_first: bool) -> bytes:
    """Returns `[TIME,"%b"]` for each time, separated by commas."""
    opening = b"[" if is_first else b",["
    times = map(_format_time, times_ms.tolist())
    return opening + b',"%b"],['.join(times) + b',"%b"]'
