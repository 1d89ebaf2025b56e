"""Separates OTLP streams that are translated to the same series."""

import zlib
from collections.abc import Generator
from typing import NamedTuple

from services.telemetry.series import Labels
from services.telemetry.tsdb.index import LabelIndex
from services.telemetry.tsdb.labels import make_labels
from services.telemetry.tsdb.otlp_labels import STREAM_LABEL, Attribute

_SAMPLES_PER_STEP = 2000


class Stream(NamedTuple):
    """The parts of an OTLP stream's identity that its translation to labels can lose."""

    name: str
    unit: str
    kind: str
    is_delta: bool
    scope: tuple[str, ...]
    attributes: tuple[tuple[str, str], ...] = ()
    """The key and the value type of each attribute."""

    def label(self) -> tuple[str, str]:
        """Returns a label that is the same in every request."""
        return STREAM_LABEL, f"{self.name[:64]}#{zlib.crc32(repr(tuple(self)).encode()):08x}"


_StreamLabels = dict[Stream, tuple[str, str]]


class ResourceStreams:
    """The streams of one resource in a request. Its generators yield the converter's work units."""

    def __init__(self, stored: LabelIndex, labels: list[Labels]) -> None:
        """`labels` has the series of the request's samples. The caller appends those of the resource to it."""
        self._stored = stored
        self._labels = labels
        self._first = len(labels)
        self._streams: dict[tuple[Stream, tuple[tuple[str, str], ...]], Stream] = {}
        self.of_samples: list[Stream] = []
        """The stream of each sample of the resource."""

    def stream_of(self, metric: Stream, attributes: list[Attribute]) -> Stream:
        """Returns the stream of a metric's data point."""
        types = tuple([(key, value_type) for key, _, value_type in attributes])
        if (stream := self._streams.get((metric, types))) is None:
            stream = self._streams[metric, types] = metric._replace(attributes=types)
        return stream

    def separate(self) -> Generator[int, None, bool]:
        """Adds STREAM_LABEL to the streams that share a series or have shared one. Returns whether there are any."""
        separated = (yield from self._find_colliding_streams()) | (yield from self._find_separated_streams())
        for position, stream in enumerate(self.of_samples, self._first) if separated else ():
            if stream in separated:
                self._labels[position] = make_labels([*self._labels[position], separated[stream]])
            yield 1
        return bool(separated)

    def _find_colliding_streams(self) -> Generator[int, None, _StreamLabels]:
        """Returns the streams that share a series in this request. Deltas can share a total."""
        distinct: set[Labels] = set()
        for start in range(self._first, len(self._labels), _SAMPLES_PER_STEP):
            distinct.update(part := self._labels[start : start + _SAMPLES_PER_STEP])
            yield len(part) // 10
        if len(distinct) == len(self.of_samples):
            return {}
        owners: dict[Labels, Stream] = {}
        colliding: _StreamLabels = {}
        for position, stream in enumerate(self.of_samples, self._first):
            owner = owners.setdefault(self._labels[position], stream)
            if owner != stream and not (owner.is_delta and stream.is_delta):
                colliding |= {each: each.label() for each in (owner, stream) if each not in colliding}
            if not position % 100:
                yield 10
        return colliding

    def _find_separated_streams(self) -> Generator[int, None, _StreamLabels]:
        """Returns the streams that are stored with STREAM_LABEL. A collector can send them in different requests."""
        values = self._stored.postings.get(STREAM_LABEL, {})
        candidates: _StreamLabels = {}
        for stream in self._streams.values() if values else ():
            if (label := stream.label())[1] in values:
                candidates[stream] = label
            yield 1 + len(stream.attributes) // 10
        separated: _StreamLabels = {}
        for position, stream in enumerate(self.of_samples, self._first) if candidates else ():
            # The label does not identify the resource, so it can belong to another process.
            if stream in candidates and make_labels([*self._labels[position], candidates[stream]]) in self._stored.ids:
                separated[stream] = candidates.pop(stream)
            yield 1
        return separated
