"""Scans a store for the records that match a filter. Commands may be applied between the steps of a scan."""

from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from cluster.replica.command_machine import CommandStateMachine
from runtime.pacing import CooperativeYielder
from services.telemetry.records.batch import Batch, Header, Operation, ResourceAndScope
from services.telemetry.records.filters import TIME_NS_MAX, ContentMatcher, Filter, InvalidQuery, SearchableContent
from services.telemetry.records.state import BatchStoreState, Segment

ROW_BITS = 20
"""The number of low bits of a record's position that hold its row number. The rest hold the batch number."""
OPERATIONS_MAX = 10_000
"""Maximum span operations in a listing. Beyond this limit, each further service lists only one operation."""
SERVICES_MAX = 5000
NO_ORIGIN = ResourceAndScope(b"", b"")


class Record(NamedTuple):
    """The decoded columns of a span or log record. IDs are integers; 0 means that the ID is absent."""

    position: int
    trace_id: int
    span_id: int
    parent_id: int
    time_ns: int
    duration_ns: int
    level: int
    service: str
    name: str
    origin: ResourceAndScope
    data: bytes
    """The encoded OTLP record. It and `origin` are empty unless the scan was asked for the data."""


def parse_cursor(text: str) -> int:
    """Returns the record position that a pagination cursor encodes. Raises InvalidQuery."""
    if len(text) > 20 or not text.isascii() or not text.isdigit():
        raise InvalidQuery(f"{text[:64]!r} is not a cursor; pass the cursor of an earlier response")
    return int(text)


class BatchScanner:
    """Scans the batches of spans or log records that existed when the scanner was created."""

    def __init__(
        self, machine: CommandStateMachine[BatchStoreState], parse: Callable[[bytes], SearchableContent]
    ) -> None:
        # A snapshot replaces `machine.state`, so no reference to the state is kept across an await.
        self._machine = machine
        self._parse = parse
        self._totals = machine.state.totals()
        self.pacer = CooperativeYielder()
        self.warnings: list[str] = []
        """The reasons why the query's result may be incomplete."""
        self.oldest_ns = 0
        """The time before which scans skip records. A search for the latest records raises it as it finds them."""

    @property
    def last_position(self) -> int:
        """A record position that is after every record that this scanner sees and before all later records."""
        return (self._totals.next_batch << ROW_BITS) - 1

    def add_warning(self, text: str) -> None:
        if text not in self.warnings:
            self.warnings.append(text)

    def time_at(self, position: int) -> int | None:
        """Returns the time of the record at a position, or None if there is no such record."""
        state = self._machine.state
        sequence, row = divmod(position, 1 << ROW_BITS)
        if position > self.last_position:
            return None
        header = state.header(sequence)
        if header is None or row >= header.count:
            return None
        batch = state.batch(sequence, header)
        if batch is None:
            return None
        return int(batch.rows["time_ns"][row])

    async def operations(self) -> list[Operation]:
        """Returns the distinct operations of the stored spans, sorted."""
        listed: set[Operation] = set()
        services: set[str] = set()
        for summary in self._summaries():
            operations = summary.operations if summary else []
            for operation in operations:
                service, _, _ = operation
                admits_service = service not in services and len(services) < SERVICES_MAX
                if len(listed) < OPERATIONS_MAX or admits_service:
                    listed.add(operation)
                    services.add(service)
                elif operation not in listed:
                    self.add_warning(f"only the newest {OPERATIONS_MAX} operations are listed")
            await self.pacer.record_work(30 + len(operations))
        return sorted(listed)

    def _summaries(self) -> Iterator[Header | Segment | None]:
        """Yields the unsealed batches' headers and then the segments, newest first. A removed one is None."""
        totals = self._totals
        for number in reversed(range(totals.first_unsealed_batch, totals.next_batch)):
            yield self._machine.state.header(number)
        for number in reversed(range(totals.first_segment, totals.next_segment)):
            yield self._machine.state.segment(number)

    async def batches(
        self, where: Filter, after: int | None = None, before: int | None = None
    ) -> AsyncGenerator[tuple[Batch, NDArray[np.intp]], None]:
        """Yields each batch with the indexes of its rows that match `where`. `after` and `before` are exclusive record
        positions. The order is oldest first if `after` is given, otherwise newest first.
        """
        low = 0 if after is None else after + 1
        high = self.last_position if before is None else min(self.last_position, before - 1)
        step = -1 if after is None else 1
        first_batch = low >> ROW_BITS
        end_batch = (high >> ROW_BITS) + 1
        runs = await self._candidate_batch_ranges(where, first_batch, end_batch)
        for run, max_time_ns in runs[::step]:
            if max_time_ns < self.oldest_ns:
                continue
            for sequence in run[::step]:
                header = self._machine.state.header(sequence)
                await self.pacer.record_work(30 + _header_scan_time_us(header))
                if not header or header.max_time_ns < self.oldest_ns or not where.may_match(header):
                    continue
                batch = self._machine.state.batch(sequence, header)
                if not batch:
                    continue
                rows = where.match_columns(batch)
                base = sequence << ROW_BITS
                rows = rows[(rows >= low - base) & (rows <= high - base)]
                await self.pacer.record_work(200 + header.data_bytes // 100)
                if len(rows):
                    yield batch, rows[::step]

    async def _candidate_batch_ranges(self, where: Filter, first: int, end: int) -> list[tuple[range, int]]:
        """Returns the ranges of batch numbers in [first, end) that may contain matching records, oldest first, each
        with an upper bound on the times of its records.
        """
        totals = self._totals
        first = max(first, totals.first_batch)
        unsealed_batches = range(max(first, totals.first_unsealed_batch), end)
        runs = [(unsealed_batches, TIME_NS_MAX)]
        for number in reversed(range(totals.first_segment, totals.next_segment)):
            state = self._machine.state
            segment = state.segment(number)
            if segment is None or segment.end_batch <= first:
                break
            may_match = segment.first_batch < end and where.may_match(segment)
            if may_match and where.trace_ids:
                bloom = state.bloom(number)
                may_match = bloom is not None and any(map(bloom.may_contain, where.trace_hashes))
            if may_match:
                segment_batches = range(max(first, segment.first_batch), min(end, segment.end_batch))
                runs.append((segment_batches, segment.max_time_ns))
            await self.pacer.record_work(100 + len(segment.operations) + len(where.trace_ids))
        return runs[::-1]

    async def records(
        self, where: Filter, after: int | None = None, before: int | None = None, *, with_data: bool
    ) -> AsyncGenerator[Record, None]:
        """Yields the records that match `where`, batch by batch, within the positions `after` and `before`."""
        trace_ids = {int.from_bytes(wanted, "big") for wanted in where.trace_ids}
        matcher = ContentMatcher(where, self._parse, self.pacer) if where.needs_content else None
        async with aclosing(self.batches(where, after, before)) as batches:
            async for batch, selected in batches:
                origins: Sequence[ResourceAndScope] = ()
                data = b""
                if with_data or matcher:
                    origins, data = batch.payload
                rows = selected
                if matcher:
                    rows = await matcher.select_candidates(batch, selected)
                await self.pacer.record_work(len(data) // 300 + len(rows))
                for row, columns in zip(rows.tolist(), batch.rows[rows].tolist(), strict=True):
                    high, low, span_id, parent_id, time_ns, duration_ns, start, size, operation, origin, level = columns
                    await self.pacer.record_work(3)
                    trace_id = (high << 64) | low
                    # The batch was filtered only by the hashes of the trace IDs, which can collide.
                    is_other_trace = trace_ids and trace_id not in trace_ids
                    if time_ns < self.oldest_ns or is_other_trace:
                        continue
                    if matcher is not None:
                        is_match = await matcher.matches(origin, data[start : start + size])
                        if not is_match:
                            continue
                    service, name, _ = batch.header.operations[operation]
                    content = (origins[origin], data[start : start + size]) if with_data else (NO_ORIGIN, b"")
                    position = (batch.sequence << ROW_BITS) | row
                    yield Record(
                        position, trace_id, span_id, parent_id, time_ns, duration_ns, level, service, name, *content
                    )


def _header_scan_time_us(header: Header | None) -> int:
    if header is None:
        return 0
    return len(header.operations) + len(header.trace_hashes) // 100
