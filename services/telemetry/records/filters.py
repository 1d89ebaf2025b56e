"""Search conditions, evaluated from cheapest to most expensive: summaries, columns, raw bytes, parsed records."""

import base64
import re
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, InstrumentationScope, KeyValue
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from runtime.pacing import CooperativeYielder
from services.telemetry.records.batch import Batch, Header, Operation, hash_rows, hash_trace_ids
from services.telemetry.records.decoding import NAME_CHARACTERS_MAX
from services.telemetry.records.state import Segment
from services.telemetry.records.values import ERROR_STATUS, format_value

TIME_NS_MAX = (1 << 64) - 1
ATTRIBUTES_MAX = 16
TEXT_CHARACTERS_MAX = 4096
ERROR_TAG = ("error", "true")
"""The tag with which Jaeger marks a failed span: one with the status `error`, or with this attribute."""

_NUMBER = re.compile(r"[-+]?(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:[eE][-+]?[0-9]++)?")
_HEXADECIMAL = re.compile("[0-9a-fA-F]+")


class InvalidQuery(ValueError):
    """A query has an invalid parameter."""


def parse_id(text: str, size: int) -> bytes:
    """Parses a trace or span ID of `size` bytes, whose leading zeros are optional. Raises InvalidQuery."""
    if len(text) > 2 * size or not _HEXADECIMAL.fullmatch(text) or not int(text, 16):
        raise InvalidQuery(f"{text[:64]!r} is not a non-zero ID of up to {2 * size} hexadecimal digits")
    return int(text, 16).to_bytes(size, "big")


class SearchableContent(NamedTuple):
    """The searchable parts of a record."""

    attributes: list[KeyValue]
    texts: list[str]
    values: list[AnyValue]
    """The values in which a text is sought, besides `texts`."""


def searchable_span_content(data: bytes) -> SearchableContent:
    """Returns the searchable parts of an encoded span."""
    span = Span.FromString(data)
    attributes = [*span.attributes]
    event_names = []
    for event in span.events:
        attributes += event.attributes
        event_names.append(event.name)
    error_key, error_value = ERROR_TAG
    tags = _jaeger_derived_tags(
        ("otel.status_description", span.status.message),
        (error_key, error_value if span.status.code == ERROR_STATUS else ""),
        ("w3c.tracestate", span.trace_state),
        *(("event", name) for name in event_names),
    )
    texts = [span.name, span.status.message, span.trace_state, *event_names]
    return SearchableContent(attributes + tags, texts, [attribute.value for attribute in attributes])


def _jaeger_derived_tags(*pairs: tuple[str, str]) -> list[KeyValue]:
    """Returns the fields that Jaeger's API shows as tags, so that a search can find every tag that it displays."""
    return [KeyValue(key=key, value=AnyValue(string_value=text)) for key, text in pairs if text]


def searchable_log_content(data: bytes) -> SearchableContent:
    """Returns the searchable parts of an encoded log record."""
    record = LogRecord.FromString(data)
    values = [record.body, *(attribute.value for attribute in record.attributes)]
    return SearchableContent(list(record.attributes), [record.event_name], values)


@dataclass(frozen=True, kw_only=True)
class Filter:
    """Conditions that a record must all satisfy. Ranges are inclusive. The constructor raises InvalidQuery."""

    service: str = ""
    operation: str = ""
    kind: int | None = None
    start_ns: int = 0
    end_ns: int = TIME_NS_MAX
    min_duration_ns: int = 0
    max_duration_ns: int = TIME_NS_MAX
    min_level: int = 0
    max_level: int = 255
    trace_ids: Sequence[bytes] = ()
    """The trace IDs to select, or empty for all. Matching is by hash, so the caller must compare the IDs."""
    span_id: bytes = b""
    attributes: Sequence[tuple[str, str]] = ()
    excluded_attributes: Sequence[tuple[str, str]] = ()
    """Attributes that the record itself must not have."""
    text: str = ""

    def __post_init__(self) -> None:
        if len(self.attributes) > ATTRIBUTES_MAX:
            raise InvalidQuery(f"a search may have at most {ATTRIBUTES_MAX} attributes")
        attribute_characters = sum(len(key) + len(value) for key, value in self.attributes)
        if len(self.text) + attribute_characters > TEXT_CHARACTERS_MAX:
            raise InvalidQuery(f"the text and attributes of a search may have at most {TEXT_CHARACTERS_MAX} characters")
        if not 0 <= self.start_ns <= self.end_ns <= TIME_NS_MAX:
            raise InvalidQuery("the time range is out of bounds or ends before it starts")
        if not 0 <= self.min_duration_ns <= self.max_duration_ns <= TIME_NS_MAX:
            raise InvalidQuery("the duration range is out of bounds, or its minimum exceeds its maximum")

    @property
    def needs_content(self) -> bool:
        """Whether some conditions cannot be evaluated on the columns."""
        return bool(self.attributes or self.excluded_attributes or self.text)

    @cached_property
    def trace_hashes(self) -> frozenset[int]:
        return frozenset(hash_trace_ids(self.trace_ids))

    def may_match(self, summary: Header | Segment) -> bool:
        """Returns False if the batch header or segment `summary` shows that none of its records can match."""
        if summary.max_time_ns < self.start_ns or summary.min_time_ns > self.end_ns:
            return False
        if self.trace_ids and isinstance(summary, Header) and self.trace_hashes.isdisjoint(summary.hashes):
            return False
        return any(map(self._matches_operation, summary.operations))

    def _matches_operation(self, operation: Operation) -> bool:
        service, name, kind = operation
        return (
            self.service[:NAME_CHARACTERS_MAX] in ("", service)
            and self.operation[:NAME_CHARACTERS_MAX] in ("", name)
            and self.kind in (None, kind)
        )

    def match_columns(self, batch: Batch) -> NDArray[np.intp]:
        """Returns the numbers of the rows that satisfy all conditions except `attributes` and `text`."""
        rows = batch.rows
        matches_by_operation = np.array([self._matches_operation(operation) for operation in batch.header.operations])
        mask = matches_by_operation[rows["operation"]]
        for name, low, high in (
            ("time_ns", self.start_ns, self.end_ns),
            ("duration_ns", self.min_duration_ns, self.max_duration_ns),
            ("level", self.min_level, self.max_level),
        ):
            mask &= (rows[name] >= low) & (rows[name] <= high)
        if self.trace_ids:
            mask &= np.isin(hash_rows(rows), np.fromiter(self.trace_hashes, np.uint64))
        if self.span_id:
            mask &= rows["span_id"] == int.from_bytes(self.span_id, "big")
        return np.flatnonzero(mask)


class ContentMatcher:
    """Evaluates a filter's attributes and text in one scan. It parses only records that contain the search terms."""

    def __init__(self, where: Filter, parse: Callable[[bytes], SearchableContent], pacer: CooperativeYielder) -> None:
        self._attributes = where.attributes
        self._excluded = where.excluded_attributes
        self._text = where.text.encode().lower()
        self._scalars = _scalar_values(where.text.lower())
        self._parse = parse
        self._pacer = pacer
        self._missing: list[list[tuple[str, str]]] = []
        """The filter attributes that each OTLP resource and scope in the current batch lacks."""

    async def select_candidates(self, batch: Batch, rows: NDArray[np.intp]) -> NDArray[np.intp]:
        """Prepares to match `batch`, and returns those of `rows` whose raw bytes may match the filter."""
        origins, data = batch.payload
        self._missing = []
        for origin in origins:
            # Without attributes in the filter, nothing needs to be parsed.
            resource = Resource.FromString(origin.resource if self._attributes else b"")
            scope = InstrumentationScope.FromString(origin.scope if self._attributes else b"")
            tags = _jaeger_derived_tags(("otel.scope.name", scope.name), ("otel.scope.version", scope.version))
            self._missing.append(_missing_attributes(self._attributes, [*resource.attributes, *tags]))
            await self._pacer.record_work(10 + sum(map(len, origin)) // 4)
        ends = (batch.rows["offset"] + batch.rows["size"]).tolist()
        if self._text:
            encoded_scalars = [scalar.SerializeToString() for scalar in self._scalars]
            has_scalar = await self._find_rows(data, ends, encoded_scalars)
            has_text = await self._find_rows(data.lower(), ends, [self._text])
            may_match = has_scalar | has_text
            rows = rows[may_match[rows]]
        for pair in self._attributes:
            # A row's resource, scope or status can satisfy the condition. Only the other rows need the pattern.
            is_in_origin = np.array([pair not in missing for missing in self._missing])
            is_satisfied = is_in_origin[batch.rows["origin"]]
            if pair == ERROR_TAG:
                is_satisfied |= batch.rows["level"] == ERROR_STATUS
            if not is_satisfied[rows].all():
                has_pattern = await self._find_rows(data, ends, _attribute_search_patterns(*pair))
                may_match = is_satisfied | has_pattern
                rows = rows[may_match[rows]]
        return rows

    async def _find_rows(self, data: bytes, ends: list[int], needles: Iterable[bytes]) -> NDArray[np.bool_]:
        """Returns a mask of the rows in which one of `needles` starts. `ends` are the rows' end offsets."""
        mask = np.zeros(len(ends), np.bool_)
        for needle in needles:
            matching_rows = []
            position = data.find(needle)
            while 0 <= position < len(data):
                row = bisect_right(ends, position)
                matching_rows.append(row)
                position = data.find(needle, ends[row])
            mask[matching_rows] = True
            await self._pacer.record_work(len(matching_rows) + len(data) // 500)
        return mask

    async def matches(self, origin: int, data: bytes) -> bool:
        """Returns whether an encoded record of the current batch matches."""
        may_be_excluded = any(key.encode() in data for key, _ in self._excluded)
        if not self._missing[origin] and not self._text and not may_be_excluded:
            return True
        await self._pacer.record_work(10 + len(data) // 4)
        content = self._parse(data)
        if _missing_attributes(self._missing[origin], content.attributes):
            return False
        if may_be_excluded:
            absent = _missing_attributes(self._excluded, content.attributes)
            has_excluded_attribute = len(absent) < len(self._excluded)
            if has_excluded_attribute:
                return False
        return not self._text or self._has_text(content)

    def _has_text(self, content: SearchableContent) -> bool:
        if any(self._text in text.encode().lower() for text in content.texts):
            return True
        return any(
            self._text in value.string_value.encode().lower() or value in self._scalars
            for value in _iter_nested_values(content.values)
        )


def _scalar_values(text: str) -> list[AnyValue]:
    """Returns the numbers and booleans that a text denotes. A whole number can be stored as an integer or a float."""
    if text in ("true", "false"):
        return [AnyValue(bool_value=text == "true")]
    if not _NUMBER.fullmatch(text):
        return []
    values = []
    with suppress(ValueError, ArithmeticError):
        number = Decimal(text)
        if abs(number) <= 2**63 and number == int(number):
            values.append(AnyValue(int_value=int(number)))
    return [*values, AnyValue(double_value=float(text))]


def _missing_attributes(wanted: Sequence[tuple[str, str]], attributes: Iterable[KeyValue]) -> list[tuple[str, str]]:
    keys = {key for key, _ in wanted}
    present = [attribute for attribute in attributes if attribute.key in keys]
    missing = []
    for key, text in wanted:
        if not any(attribute.key == key and _equals(attribute.value, text) for attribute in present):
            missing.append((key, text))
    return missing


def _equals(value: AnyValue, text: str) -> bool:
    if format_value(value) == text:
        return True
    return not value.string_value and value in _scalar_values(text)


def _attribute_search_patterns(key: str, text: str) -> list[bytes]:
    """Returns byte patterns, at least one of which occurs in any record whose attribute `key` has value `text`."""
    if text in ("", "nan", "inf", "-inf", "true", "false") or text[0] in "[{":
        return [key.encode()]
    needles = [text.encode(), *(scalar.SerializeToString() for scalar in _scalar_values(text))]
    with suppress(ValueError):
        needles.append(base64.b64decode(text, validate=True))
    return needles


def _iter_nested_values(values: Iterable[AnyValue]) -> Iterator[AnyValue]:
    pending = [*values]
    while pending:
        value = pending.pop()
        yield value
        if not value.string_value:
            pending += [*value.array_value.values, *(entry.value for entry in value.kvlist_value.values)]
