"""Parses Prometheus's text format and OpenMetrics.

Most lines are a known series, a space and a value, so the text before the last space is looked up among the series of
the previous scrape. Errors never quote the response, which may come from a server that the reader cannot access.
"""

import asyncio
import re
from dataclasses import dataclass, field

from services.telemetry.series import NAME_LABEL, Exemplar, Labels
from services.telemetry.tsdb.bounds import BOUND_LABELS, normalize_bound
from services.telemetry.tsdb.labels import LABEL_BYTES_MAX, LABELS_MAX, make_labels
from services.telemetry.tsdb.runs import TIME_MS_MAX
from services.telemetry.tsdb.state import FamilyMetadata

LINE_BYTES_MAX = 4 * LABEL_BYTES_MAX
STEP_BYTES = 32 << 10
"""The number of scraped bytes that the parser processes before it yields to the event loop."""

_NAME = re.compile(rb"[ \t]*+([a-zA-Z_:][a-zA-Z0-9_:]*+)?([ \t]*+\{)?")
_LABEL = re.compile(
    rb'[ \t]*+(?:([a-zA-Z_][a-zA-Z0-9_]*+)|"((?>[^"\\]++|\\.)*+)")[ \t]*+'
    rb'(?>=[ \t]*+"((?>[^"\\]++|\\.)*+)"[ \t]*+)?+(?:,|(?=\}))'
)
_END = re.compile(rb"[ \t]*+\}")
_ESCAPE = re.compile(r'\\([\\"n])')
_TYPES = frozenset({"counter", "gauge", "histogram", "gaugehistogram", "summary", "info", "stateset"})


@dataclass(slots=True)
class _Family:
    """The metadata that the comments of a response give for a metric family."""

    type: str = "unknown"
    help: str = ""
    unit: str = ""


@dataclass(slots=True)
class Exposition:
    """The parsed samples and metadata of one scrape response."""

    labels: list[Labels] = field(default_factory=list)
    values: list[float] = field(default_factory=list)
    times_ms: dict[int, int] = field(default_factory=dict)
    """The timestamp in milliseconds of each sample that has an explicit one, by its index in `values`."""
    descriptions: list[tuple[str, FamilyMetadata]] = field(default_factory=list)
    exemplars: list[tuple[Labels, Exemplar]] = field(default_factory=list)
    """The exemplars with their series. The time of one without a timestamp is 0."""
    invalid_exemplars: int = 0


class ExpositionParser:
    """Parses the responses of one target, and adds its labels. A conflicting label is prefixed with `exported_`."""

    def __init__(self, target_labels: Labels, samples_max: int) -> None:
        self._target_labels = target_labels
        self._samples_max = samples_max
        self._known: dict[bytes, Labels] = {}

    async def parse(self, body: bytes, *, is_openmetrics: bool) -> Exposition:
        """Parses a response. Raises ValueError if any part of it is invalid or exceeds a limit."""
        if is_openmetrics and not body.rstrip(b"\n").endswith(b"# EOF"):
            raise ValueError("the OpenMetrics response does not end with # EOF")
        result = Exposition()
        known = self._known
        seen = dict[bytes, Labels]()
        families: dict[bytes, _Family] = {}
        start = 0
        number = 0
        while start < len(body):
            end = body.find(b"\n", start + STEP_BYTES)
            if end < 0:
                end = len(body)
            for line in body[start:end].split(b"\n"):
                number += 1
                key, _, text = line.rpartition(b" ")
                labels = known.get(key)
                try:
                    if labels is not None and text.strip() and b"\t" not in text:
                        value = float(text)
                    else:
                        stripped = line.strip()
                        if not stripped or stripped.startswith(b"#"):
                            _parse_comment(stripped, families)
                            continue
                        key, labels, value = self._parse_sample(
                            stripped, families, result, is_openmetrics=is_openmetrics
                        )
                except (ValueError, OverflowError):
                    raise ValueError(f"line {number} of the response is invalid or too long") from None
                seen[key] = labels
                result.labels.append(labels)
                result.values.append(value)
            if max(len(result.labels), len(families)) > self._samples_max:
                raise ValueError(f"the response has more than {self._samples_max} samples (scrape.samples_max)")
            start = end + 1
            await asyncio.sleep(0)
        self._known = seen
        for name, family in families.items():
            result.descriptions.append((name.decode(errors="replace"), (family.type, family.help, family.unit)))
        return result

    def _parse_sample(
        self, line: bytes, families: dict[bytes, _Family], result: Exposition, *, is_openmetrics: bool
    ) -> tuple[bytes, Labels, float]:
        """Parses a sample line into its series text, labels and value. Records any timestamp and exemplar."""
        if len(line) > LINE_BYTES_MAX:
            raise ValueError
        pairs, end = _parse_series(line)
        if not pairs.get(NAME_LABEL):
            raise ValueError
        _normalize_bound(pairs, families)
        for name, value in self._target_labels:
            if exposed := pairs.get(name):
                renamed = f"exported_{name}"
                while renamed in pairs:
                    renamed = f"exported_{renamed}"
                pairs[renamed] = exposed
            pairs[name] = value
        sample, _, exemplar = line[end:].partition(b" #")
        text, *timestamp = sample.split()
        is_value_separated = line[end : end + 1].isspace() or line.endswith(b"}", 0, end)
        if len(timestamp) > 1 or not is_value_separated:
            raise ValueError
        if timestamp:
            time_ms = round(float(timestamp[0]) * 1000) if is_openmetrics else int(timestamp[0])
            result.times_ms[len(result.labels)] = _clamp_time(time_ms)
        labels = make_labels(pairs.items())
        if exemplar:
            try:
                result.exemplars.append((labels, _parse_exemplar(exemplar)))
            except (ValueError, OverflowError):
                result.invalid_exemplars += 1
        return line[:end], labels, float(text)


def _parse_series(line: bytes) -> tuple[dict[str, str], int]:
    """Returns the labels at the start of a line, and the position after them. Raises ValueError."""
    start = _NAME.match(line)
    assert start is not None
    metric_name, brace = start.groups()
    pairs = {NAME_LABEL: metric_name.decode()} if metric_name else {}
    position = start.end()
    if not brace:
        return pairs, position
    while (end := _END.match(line, position)) is None:
        label = _LABEL.match(line, position)
        if label is None:
            raise ValueError
        plain_name, quoted_name, value = label.groups()
        if value is not None:
            name = _unescape(plain_name or quoted_name)
        elif plain_name:
            raise ValueError
        else:  # A quoted string without a value is the metric name.
            name = NAME_LABEL
            value = quoted_name
        if name in pairs or len(pairs) >= LABELS_MAX:
            raise ValueError
        pairs[name] = _unescape(value)
        position = label.end()
    return pairs, end.end()


def _clamp_time(time_ms: int) -> int:
    """Limits a timestamp to a range that fits into 64 bits."""
    return max(-1, min(time_ms, TIME_MS_MAX))


def _normalize_bound(pairs: dict[str, str], families: dict[bytes, _Family]) -> None:
    """Normalizes the `le` of a histogram or the `quantile` of a summary."""
    name = pairs[NAME_LABEL].encode()
    family = families.get(name) or families.get(name.removesuffix(b"_bucket"))
    label = BOUND_LABELS.get(family.type) if family else None
    if label is not None and label in pairs:
        pairs[label] = normalize_bound(pairs[label])


def _parse_exemplar(text: bytes) -> Exemplar:
    """Parses the text after the `#` of a sample line. Raises ValueError and OverflowError."""
    pairs, end = _parse_series(text)
    value, *timestamp = text[end:].split()
    if NAME_LABEL in pairs or len(timestamp) > 1 or not text[:end].endswith(b"}"):
        raise ValueError
    time_ms = _clamp_time(round(float(timestamp[0]) * 1000)) if timestamp else 0
    return Exemplar(time_ms, float(value), make_labels(pairs.items()))


def _parse_comment(line: bytes, families: dict[bytes, _Family]) -> None:
    words = line[:LINE_BYTES_MAX].split(None, 3)
    if len(words) != 4:
        return
    _, keyword, quoted_name, escaped = words
    name = quoted_name.strip(b'"')
    text = _unescape(escaped, "replace")
    if keyword == b"TYPE" and text in _TYPES:
        families.setdefault(name, _Family()).type = text
    elif keyword == b"HELP":
        families.setdefault(name, _Family()).help = text
    elif keyword == b"UNIT":
        families.setdefault(name, _Family()).unit = text


def _unescape(data: bytes, errors: str = "strict") -> str:
    text = data.decode(errors=errors)
    if "\\" not in text:
        return text
    return _ESCAPE.sub(lambda escape: "\n" if escape[1] == "n" else escape[1], text)
