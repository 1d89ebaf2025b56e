"""Splits an OTLP export request for spans or logs into validated chunks.

Both requests have the same outer structure: resources (field 1), each with scopes (field 2), each with records
(field 2). Python walks only these levels. The protobuf library validates each record, and the records are
stored as they arrived unless they are oversized, so the attributes of an ordinary record cost no Python code.
"""

from collections import Counter
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError, Message
from opentelemetry.proto.common.v1.common_pb2 import InstrumentationScope
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from runtime.pacing import CooperativeYielder
from services.telemetry.records.batch import Operation, RecordChunk, ResourceAndScope, pack_row
from services.telemetry.records.truncation import MESSAGE_FIELDS_MAX, Truncator
from services.telemetry.records.values import ERROR_STATUS
from services.telemetry.records.wire import InvalidPayload, PayloadTooLarge, is_invalid_utf8, iter_fields

FIELDS_MAX = 200_000
"""Maximum number of resources, scopes, records and sibling protobuf fields in one OTLP request."""
ORIGINS_MAX = 10_000
RECORD_BYTES_MAX = 256 << 10
ORIGIN_BYTES_MAX = 64 << 10
"""Maximum encoded size in bytes of an OTLP resource or instrumentation scope."""
EXPANDED_BYTES_MAX = 48 << 20
"""Maximum total bytes of a request after it is split into chunks, each with a copy of its OTLP resource."""
ELEMENTS_MAX = 4096
"""Maximum attributes, events, links and array items in a record or resource. It bounds the time to render one."""
NAME_CHARACTERS_MAX = 256
"""The number of leading characters of a service or span name that are indexed and compared in searches."""
CHUNK_BYTES = 128 << 10
CHUNK_RECORDS_MAX = 1024
UNKNOWN_SERVICE = "unknown_service"

_ELEMENT_COUNT_THRESHOLD_BYTES = 2 * ELEMENTS_MAX
"""The message size below which elements are not counted: such a message cannot exceed ELEMENTS_MAX."""
_SEVERITY_NUMBER_MAX = 24
_NO_TRACE = bytes(16)
_NO_SPAN = bytes(8)
_TOO_MANY_FIELDS = f"has over {MESSAGE_FIELDS_MAX} fields, or its request has too much to truncate"


class Rejection(NamedTuple):
    """The part of a request that was not stored, as OTLP's `partial_success` reports it."""

    records: int = 0
    reason: str = ""


class RequestDecoder:
    """The base class that decodes one OTLP export request. Subclasses extract the columns of spans or logs."""

    _record_type: type[Message]

    def __init__(self, payload: bytes, now_ns: int) -> None:
        self._payload = payload
        self._now_ns = now_ns
        self._pacer = CooperativeYielder()
        self._truncator = Truncator(self._pacer)
        self._fields = 0
        self._expanded_bytes = 0
        self.chunks: list[RecordChunk] = []
        self.rejection = Rejection()
        self.rejected = Counter[str]()
        """The number of rejected records, by reason."""
        self.messages: dict[str, str] = {}
        """The error message of each reason."""
        self.truncated = Counter[str]()
        """The number of truncated messages, by kind: `record`, `resource` or `scope`."""

    async def decode(self) -> None:
        """Decodes the export request, and stores the result in `chunks` and `rejection`. Raises InvalidPayload."""
        origins = 0
        try:
            groups, _ = await self._find_field_bounds(0, len(self._payload))
            for bounds in groups:
                resources, scopes = await self._find_field_bounds(*bounds)
                resource = await self._read_resource_or_scope(resources, Resource)
                service = _service_name(Resource.FromString(resource))
                origins += max(1, len(scopes))
                if origins > ORIGINS_MAX:
                    raise PayloadTooLarge(f"the request has more than {ORIGINS_MAX} scopes; send smaller batches")
                for scope_bounds in scopes:
                    scope_parts, records = await self._find_field_bounds(*scope_bounds)
                    scope = await self._read_resource_or_scope(scope_parts, InstrumentationScope)
                    await self._add_records(ResourceAndScope(resource, scope), service, records)
        except DecodeError as error:
            raise InvalidPayload(f"the protobuf message is malformed or nested too deeply: {error}") from None

    async def _find_field_bounds(self, start: int, end: int) -> tuple[list[tuple[int, int]], list[tuple[int, int]]]:
        """Returns the (start, end) payload offsets of each value of protobuf field 1, and of field 2."""
        first = list[tuple[int, int]]()
        second = list[tuple[int, int]]()
        count = self._fields
        for number, value_start, value_end in iter_fields(self._payload, start, end):
            if number == 2:
                second.append((value_start, value_end))
            elif number == 1:
                first.append((value_start, value_end))
            count += 1
            if not count % 1000:
                if count > FIELDS_MAX:
                    raise PayloadTooLarge(f"the request has more than {FIELDS_MAX} records; send smaller batches")
                await self._pacer.record_work(1000)
        self._fields = count
        return first, second

    async def _read_resource_or_scope(self, parts: list[tuple[int, int]], kind: type[Message]) -> bytes:
        """Returns the validated bytes of an OTLP resource or scope, merging repeated occurrences as protobuf does."""
        data = b"".join([self._payload[start:end] for start, end in parts])
        if len(data) > ORIGIN_BYTES_MAX or _has_too_many_elements(kind.FromString(data), len(data)):
            message = await self._truncator.truncate(data, kind, ORIGIN_BYTES_MAX, ELEMENTS_MAX)
            if message is None:
                raise PayloadTooLarge(f"a resource or scope {_TOO_MANY_FIELDS}")
            self.truncated["resource" if kind is Resource else "scope"] += 1
            data = message.SerializeToString()
        await self._pacer.record_work(20 + len(data) // 2)
        return data

    async def _add_records(self, origin: ResourceAndScope, service: str, records: list[tuple[int, int]]) -> None:
        run: list[tuple[int, int]] = []
        size = 0
        for bounds in records:
            record_size = bounds[1] - bounds[0]
            if run and (size + record_size > CHUNK_BYTES or len(run) == CHUNK_RECORDS_MAX):
                await self._add_chunk(origin, service, run)
                run = []
                size = 0
            run.append(bounds)
            size += record_size
        if run:
            await self._add_chunk(origin, service, run)

    async def _add_chunk(self, origin: ResourceAndScope, service: str, run: list[tuple[int, int]]) -> None:
        payload = self._payload
        parse = self._record_type.FromString
        extract = self._extract_row
        operations: dict[tuple[str, int], int] = {}
        rows = list[bytes]()
        parts = list[bytes]()
        offset = 0
        record: Message | None
        for start, end in run:
            data = payload[start:end]
            size = end - start
            try:
                if size <= _ELEMENT_COUNT_THRESHOLD_BYTES:
                    record = parse(data)
                else:
                    record, data = await self._parse_large_record(data)
                    size = len(data)
            except DecodeError as error:
                if not is_invalid_utf8(error):
                    raise
                self._reject("invalid_utf8", "a record has text that is not valid UTF-8")
                continue
            if record is None:
                self._reject("too_large", f"a record {_TOO_MANY_FIELDS}")
            elif row := extract(record, offset, size, operations):
                rows.append(row)
                parts.append(data)
                offset += size
        if rows:
            table: list[Operation] = [(service, name, kind) for name, kind in operations]
            self.chunks.append(RecordChunk(origin, table, b"".join(rows), b"".join(parts)))
            self._expanded_bytes += self.chunks[-1].size
            if self._expanded_bytes > EXPANDED_BYTES_MAX:
                raise PayloadTooLarge("the request repeats large resources too often; send smaller batches")
        await self._pacer.record_work(3 * len(run) + offset // 100)

    async def _parse_large_record(self, data: bytes) -> tuple[Any, bytes]:
        """Returns a record within the limits and its encoding. The record is None if it cannot be truncated."""
        await self._pacer.record_work(2 * ELEMENTS_MAX)
        if len(data) <= RECORD_BYTES_MAX:
            parsed = self._record_type.FromString(data)
            if not _has_too_many_elements(parsed, len(data)):
                return parsed, data
        record = await self._truncator.truncate(data, self._record_type, RECORD_BYTES_MAX, ELEMENTS_MAX)
        if record is None:
            return None, b""
        self.truncated["record"] += 1
        return record, record.SerializeToString()

    def _reject(self, category: str, reason: str) -> None:
        self.rejected[category] += 1
        self.messages[category] = reason
        self.rejection = Rejection(self.rejection.records + 1, self.rejection.reason or reason)

    def _extract_row(self, record: Any, offset: int, size: int, operations: dict[tuple[str, int], int]) -> bytes:
        """Returns a record's packed row and adds its operation to `operations`. Returns b"" for a rejected record."""
        raise NotImplementedError


class SpanDecoder(RequestDecoder):
    """Decodes an ExportTraceServiceRequest."""

    _record_type = Span

    def _extract_row(self, record: Span, offset: int, size: int, operations: dict[tuple[str, int], int]) -> bytes:
        trace_id = record.trace_id
        span_id = record.span_id
        parent_id = record.parent_span_id
        if len(trace_id) != 16 or len(span_id) != 8 or trace_id == _NO_TRACE or span_id == _NO_SPAN:
            self._reject("invalid_id", "a span needs a non-zero trace ID of 16 bytes and a non-zero span ID of 8 bytes")
            return b""
        if parent_id and len(parent_id) != 8:
            self._reject("invalid_id", "a parent span ID must be empty or have 8 bytes")
            return b""
        start_ns = record.start_time_unix_nano
        end_ns = record.end_time_unix_nano
        code = record.status.code
        operation = operations.setdefault((record.name[:NAME_CHARACTERS_MAX], record.kind), len(operations))
        duration_ns = end_ns - start_ns if end_ns > start_ns else 0
        status = code if 0 <= code <= ERROR_STATUS else 0
        return pack_row(trace_id, span_id, parent_id, start_ns, duration_ns, offset, size, operation, 0, status)


class LogDecoder(RequestDecoder):
    """Decodes an ExportLogsServiceRequest. As OTLP specifies, a record with an invalid trace ID belongs to no trace."""

    _record_type = LogRecord

    def _extract_row(self, record: LogRecord, offset: int, size: int, operations: dict[tuple[str, int], int]) -> bytes:
        operations["", 0] = 0
        trace_id = record.trace_id if len(record.trace_id) == 16 else b""
        span_id = record.span_id if len(record.span_id) == 8 else b""
        time_ns = record.time_unix_nano or record.observed_time_unix_nano or self._now_ns
        severity = record.severity_number if 0 <= record.severity_number <= _SEVERITY_NUMBER_MAX else 0
        return pack_row(trace_id, span_id, b"", time_ns, 0, offset, size, 0, 0, severity)


def _service_name(resource: Resource) -> str:
    for attribute in resource.attributes:
        if attribute.key == "service.name":
            return attribute.value.string_value[:NAME_CHARACTERS_MAX] or UNKNOWN_SERVICE
    return UNKNOWN_SERVICE


def _has_too_many_elements(message: Message, size: int) -> bool:
    if size <= _ELEMENT_COUNT_THRESHOLD_BYTES:
        return False
    pending = [message]
    count = 0
    while pending:
        for field, value in pending.pop().ListFields():
            if field.is_repeated:
                count += len(value)
                if count > ELEMENTS_MAX:
                    return True
                if field.message_type is not None:
                    pending += value
            elif field.message_type is not None:
                pending.append(value)
    return False
