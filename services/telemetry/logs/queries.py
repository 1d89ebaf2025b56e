"""Searches log records. A cursor is a record's position, which is the same on every replica."""

import heapq
from contextlib import aclosing
from dataclasses import replace
from typing import NamedTuple

from opentelemetry.proto.common.v1.common_pb2 import InstrumentationScope
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord
from opentelemetry.proto.resource.v1.resource_pb2 import Resource

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from services.telemetry.records.filters import Filter
from services.telemetry.records.scanning import BatchScanner, Record
from services.telemetry.records.values import SEVERITIES, format_attributes, format_value

QUERY_BYTES_MAX = 2 << 20
"""Maximum encoded size of the records that one query returns, counting the resource and scope of each."""


class FoundLogs(NamedTuple):
    """The result of a search."""

    records: list[pb.LogRecord]
    """The records, ordered by time and then by arrival."""
    position: int
    """The position after which a search for new records continues."""
    has_older: bool


async def search_logs(
    scanner: BatchScanner, where: Filter, limit: int, after: int | None = None, before: int | None = None
) -> FoundLogs:
    """Selects the first matches that arrived after the position `after` if that is given. Otherwise it selects those
    with the latest times, which must precede the record at the position `before` if that is given.
    """
    position = max(scanner.last_position, after or 0)
    has_older = False
    if after is None:
        matches = await _find_latest(scanner, where, limit, before)
        has_older = len(matches) == limit or sum(map(_size_bytes, matches)) >= QUERY_BYTES_MAX
        if has_older and len(matches) < limit:
            scanner.add_warning("the result is too large, so older log records are omitted")
    else:
        matches = []
        size = 0
        async with aclosing(scanner.records(where, after, with_data=True)) as records:
            async for record in records:
                matches.append(record)
                size += _size_bytes(record)
                if len(matches) == limit or size >= QUERY_BYTES_MAX:
                    position = record.position
                    break
    converted = []
    for record in sorted(matches, key=lambda record: (record.time_ns, record.position)):
        converted.append(_to_log_record_proto(record))
        await scanner.pacer.record_work(30 + _size_bytes(record) // 4)
    return FoundLogs(converted, position, has_older)


async def _find_latest(scanner: BatchScanner, where: Filter, limit: int, before: int | None) -> list[Record]:
    """Returns the matches with the latest times, up to `limit` and about QUERY_BYTES_MAX, in any order."""
    end = None  # The time and position that all matches must precede.
    # If retention has deleted the record at `before`, only the order of arrival is known.
    end_ns = None if before is None else scanner.time_at(before)
    if before is not None and end_ns is not None:
        if end_ns < where.start_ns:
            return []
        where = replace(where, end_ns=min(where.end_ns, end_ns))
        end = (end_ns, before)
        before = None
    # A min-heap of (time, position, record), so that latest[0] is the oldest match.
    latest: list[tuple[int, int, Record]] = []
    size = 0
    async with aclosing(scanner.records(where, None, before, with_data=True)) as records:
        async for record in records:
            if end is not None and (record.time_ns, record.position) >= end:
                continue
            heapq.heappush(latest, (record.time_ns, record.position, record))
            size += _size_bytes(record)
            while True:
                oldest_ns, _, oldest = latest[0]
                if len(latest) <= limit and size - _size_bytes(oldest) < QUERY_BYTES_MAX:
                    break
                heapq.heappop(latest)
                size -= _size_bytes(oldest)
            if len(latest) == limit or size >= QUERY_BYTES_MAX:
                scanner.oldest_ns = oldest_ns + 1  # The remaining records arrived earlier, so they lose a tie.
    return [record for _, _, record in latest]


def _size_bytes(record: Record) -> int:
    return len(record.data) + sum(map(len, record.origin))


def _to_log_record_proto(record: Record) -> pb.LogRecord:
    parsed = LogRecord.FromString(record.data)
    return pb.LogRecord(
        time_ns=record.time_ns,
        service=record.service,
        severity=SEVERITIES[(record.level - 1) // 4] if record.level else parsed.severity_text,
        severity_number=record.level,
        body=format_value(parsed.body) or parsed.event_name,
        attributes=format_attributes(parsed.attributes),
        resource=format_attributes(Resource.FromString(record.origin.resource).attributes),
        scope=InstrumentationScope.FromString(record.origin.scope).name,
        trace_id=f"{record.trace_id:032x}" if record.trace_id else "",
        span_id=f"{record.span_id:016x}" if record.span_id else "",
        cursor=str(record.position),
    )
