"""`Topics.Search`: merges the matching records of a topic's partitions by timestamp, from this broker's replicas.

A call keeps no state. Each partition has a range of offsets that remain to be examined, which shrinks from its start
or, for `newest_first`, from its end. The response returns that side of each range as a position.
"""

import asyncio
import heapq
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

from grpc import StatusCode

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.replica import ReplicaError
from runtime.pacing import CooperativeYielder
from services.broker.api.grpc.consuming import READ_BYTES, find_topic, is_aborted
from services.broker.api.grpc.errors import GrpcStatusError, invalid_argument
from services.broker.api.grpc.listing import (
    SEARCH_S,
    Headers,
    any_header_contains,
    excerpt,
    header_excerpts,
    response_limits,
)
from services.broker.catalog import Topic
from services.broker.node import CATALOG_REFRESH_TIMEOUT_S, BrokerNode
from services.broker.shard.partitions import Partition
from services.broker.shard.timestamp_lookup import find_by_timestamp
from services.broker.time_seek import LATE_OFFSETS_MAX
from services.broker.wire.batch import (
    BatchHeader,
    ChecksumMismatch,
    iter_batches,
    parse_batch_header,
    verified_record_bytes,
)
from services.broker.wire.codec import MalformedMessage
from services.broker.wire.compression import BatchDecompressor, Compression
from services.broker.wire.records import RecordSpan, decode_headers, iter_record_spans, record_timestamp, skip_records
from storage.log import OffsetOutOfRange

BUFFERED_BYTES_MAX = 8 << 20
"""The bytes of values that wait to be merged. Keys and headers can each take as many."""
BUFFERED_RECORD_BYTES_MIN = 256
READ_BYTES_MIN = 4096
WINDOW_BYTES_MAX = 1 << 20
"""The size of the batches that a backward search holds at once, to which one read can add."""
SKIPPED_RECORDS_MAX = 25_000
"""The records of a batch that are skipped without yielding."""
RECORD_US = 3
"""The estimated time to examine a record, a header or a batch."""
RESULT_US = 50
"""The estimated time to convert a matching record."""
READ_US = 100
"""The estimated time to start a read."""
_SCANNED_BYTES_PER_US = 100
_SKIPPED_RECORDS_PER_US = 5
_TIMESTAMP_MS_MAX = (1 << 63) - 1
_COMMIT_MARKER_KEY = b"\0\0\0\1"
_COMPRESSION_NAMES = {codec.value: codec.name.lower() for codec in Compression}

_Batch = tuple[BatchHeader, memoryview]


class _Matcher:
    """Finds and converts the matching records of batches."""

    def __init__(self, request: pb.SearchRecordsRequest, decompressor: BatchDecompressor, excerpt_bytes: int) -> None:
        self._key = request.key_contains
        self._value = request.value_contains
        self._header = request.header_contains
        longest_header_part = max(self._header.split(b"="), key=len)
        self._required = {self._key, self._value, longest_header_part} - {b""}
        """The byte strings that a batch must contain. Most batches of a search are rejected without being parsed."""
        is_backward_seek = request.newest_first and request.HasField("timestamp_ms")
        self._timestamp_ms_max = request.timestamp_ms if is_backward_seek else None
        self._decompressor = decompressor
        self._excerpt_bytes = excerpt_bytes
        self.yielder = CooperativeYielder()
        self._deadline_s = asyncio.get_running_loop().time() + SEARCH_S

    @property
    def is_overdue(self) -> bool:
        return asyncio.get_running_loop().time() >= self._deadline_s

    def extend_deadline(self, remaining_s_min: float) -> None:
        self._deadline_s = max(self._deadline_s, asyncio.get_running_loop().time() + remaining_s_min)

    async def find(
        self, partition: Partition, header: BatchHeader, batch: memoryview, offsets: range
    ) -> AsyncGenerator[pb.StoredRecord, None]:
        """Yields the matches of a batch that are at `offsets`. Raises GrpcStatusError."""
        _, partition_index = partition.key
        try:
            payload = await self._decompressor.decompress(header.compression, verified_record_bytes(batch, header))
            await self.yielder.record_work(RECORD_US + len(payload) // _SCANNED_BYTES_PER_US)
            if not all(text in payload for text in self._required):
                return
            payload, remaining = await self._skip_to(offsets.start, header, payload)
            transaction = _transaction_state(partition, header)
            for span in iter_record_spans(payload, header._replace(record_count=remaining)):
                offset = header.base_offset + span.offset_delta
                cost_us = RECORD_US
                if offset >= offsets.stop:
                    return
                if offset >= offsets.start and self._matches_without_headers(header, payload, span):
                    headers, problem = _try_decode_headers(payload, span)
                    cost_us += RECORD_US * len(headers)
                    if not self._header or any_header_contains(headers, self._header):
                        cost_us += RESULT_US
                        record = self._convert(partition_index, header, payload, span, transaction)
                        record.headers.extend(header_excerpts(headers, self._excerpt_bytes))
                        record.header_count = len(headers)
                        record.error = problem
                        yield record
                if self.yielder.should_yield(cost_us):
                    await asyncio.sleep(0)
        except ChecksumMismatch as error:
            raise GrpcStatusError(StatusCode.UNAVAILABLE, f"offset {header.base_offset}: {error}") from error
        except MalformedMessage as error:
            last = header.base_offset + header.last_offset_delta
            if last in offsets:
                message = f"cannot decode offsets {header.base_offset} to {last}: {error}"
                yield pb.StoredRecord(
                    partition=partition_index, offset=last, timestamp_ms=header.max_timestamp, error=message
                )

    async def _skip_to(self, offset: int, header: BatchHeader, payload: bytes) -> tuple[bytes, int]:
        """Returns records that include all from `offset` on, and their number. Raises MalformedMessage."""
        # A record's position in the batch follows from its offset, unless compaction has removed records.
        is_dense = header.record_count == header.last_offset_delta + 1
        skipped = max(0, offset - header.base_offset) if is_dense else 0
        position = 0
        for done in range(0, skipped, SKIPPED_RECORDS_MAX):
            count = min(SKIPPED_RECORDS_MAX, skipped - done)
            position = skip_records(payload, position, count)
            await self.yielder.record_work(count // _SKIPPED_RECORDS_PER_US)
        return payload[position:], header.record_count - skipped

    def _matches_without_headers(self, header: BatchHeader, payload: bytes, span: RecordSpan) -> bool:
        if self._timestamp_ms_max is not None and record_timestamp(header, span) > self._timestamp_ms_max:
            return False
        if self._key not in (span.key or b""):
            return False
        value_end = span.value_start + max(0, span.value_bytes)
        return payload.find(self._value, span.value_start, value_end) >= 0

    def _convert(
        self, number: int, header: BatchHeader, payload: bytes, span: RecordSpan, transaction: str
    ) -> pb.StoredRecord:
        value = memoryview(payload)[span.value_start : span.value_start + span.value_bytes]
        if header.is_control:
            transaction = "committed" if span.key == _COMMIT_MARKER_KEY else "aborted"
        return pb.StoredRecord(
            partition=number,
            offset=header.base_offset + span.offset_delta,
            timestamp_ms=max(-1, record_timestamp(header, span)),
            key=excerpt(span.key, self._excerpt_bytes),
            value=excerpt(value if span.value_bytes >= 0 else None, self._excerpt_bytes),
            compression=_COMPRESSION_NAMES[header.compression],
            producer_id=header.producer_id,
            transaction=transaction,
            control=header.is_control,
        )


def _try_decode_headers(payload: bytes, span: RecordSpan) -> tuple[Headers, str]:
    """Returns a record's headers, or none and an error message. Producers can store names that are not UTF-8."""
    try:
        return decode_headers(payload, span), ""
    except MalformedMessage as error:
        return [], f"cannot decode the record: {error}"


def _transaction_state(partition: Partition, header: BatchHeader) -> str:
    if not header.is_transactional:
        return ""
    producers = partition.producers
    offset = header.base_offset
    open_since = producers.transactions.get(header.producer_id)
    if open_since is not None and open_since <= offset:
        return "open"
    if is_aborted(header, producers.aborted_transactions(offset, offset)):
        return "aborted"
    return "committed"


class _PartitionReader:
    """Reads the range of one partition in steps. Each step may buffer twice as many matches as the previous one."""

    def __init__(
        self,
        partition: Partition,
        offsets: range,
        capacity: int,
        capacity_max: int,
        read_bytes: int,
        *,
        newest_first: bool,
    ) -> None:
        _, self.number = partition.key
        self.unread = offsets
        self.matches: deque[pb.StoredRecord] = deque()
        """The matches before `unread`, in the order of the search."""
        self._partition = partition
        self._newest_first = newest_first
        self._capacity = min(capacity, capacity_max)
        self._capacity_max = capacity_max
        self._read_bytes = read_bytes
        self._window = self._capacity
        """The number of offsets of the next backward read."""
        self._reached_ms = _TIMESTAMP_MS_MAX if newest_first else 0
        """The bound of the timestamps in `unread`, provided that the partition's timestamps increase."""

    @property
    def has_more(self) -> bool:
        """Whether any match or unexamined offset remains."""
        return bool(self.matches or self.unread)

    @property
    def merge_key(self) -> tuple[int, int]:
        """The rank of the next match or, if there is none, of the next read."""
        timestamp_ms = self.matches[0].timestamp_ms if self.matches else self._reached_ms
        return (-timestamp_ms, -self.number) if self._newest_first else (timestamp_ms, self.number)

    @property
    def position(self) -> int:
        """The edge of the offsets whose matches have not been taken from `matches`."""
        if self._newest_first:
            return self.matches[0].offset + 1 if self.matches else self.unread.stop
        return self.matches[0].offset if self.matches else self.unread.start

    async def read(self, matcher: _Matcher) -> None:
        """Examines the next part of `unread`, which is a single batch if the search is overdue.

        `matches` must be empty. Raises GrpcStatusError and LogCorrupted.
        """
        try:
            if self._newest_first:
                await self._read_backward(matcher)
            else:
                await self._read_forward(matcher)
        except OffsetOutOfRange:  # Retention has deleted records.
            self.unread = range(max(self.unread.start, self._partition.log.start), self.unread.stop)
        self._capacity = min(2 * self._capacity, self._capacity_max)

    async def _read_forward(self, matcher: _Matcher) -> None:
        offsets = self.unread
        batches = await self._read_batches(offsets, matcher.yielder)
        if not batches:
            self.unread = range(offsets.stop, offsets.stop)
        for header, batch in batches:
            async with aclosing(matcher.find(self._partition, header, batch, offsets)) as records:
                async for record in records:
                    self.matches.append(record)
                    if len(self.matches) == self._capacity:
                        self.unread = range(record.offset + 1, offsets.stop)
                        self._reached_ms = record.timestamp_ms
                        return
            self.unread = range(_end_offset(header), offsets.stop)
            self._reached_ms = header.max_timestamp
            if matcher.is_overdue:
                return

    async def _read_backward(self, matcher: _Matcher) -> None:
        start = self.unread.start
        window, batches = await self._read_window(matcher.yielder)
        for header, batch in reversed(batches):
            newest = deque[pb.StoredRecord](maxlen=self._capacity - len(self.matches))
            async for record in matcher.find(self._partition, header, batch, window):
                newest.appendleft(record)  # A full buffer drops its oldest match.
            self.matches += newest
            if len(self.matches) == self._capacity:
                oldest_match = self.matches[-1]
                self.unread = range(start, oldest_match.offset)
                self._reached_ms = oldest_match.timestamp_ms
                self._window = max(len(window), 2 * self._capacity)
                return
            self.unread = range(start, max(window.start, header.base_offset))
            self._reached_ms = header.max_timestamp
            if matcher.is_overdue:
                return
        self.unread = range(start, window.start)
        self._window = 4 * len(window)

    async def _read_window(self, yielder: CooperativeYielder) -> tuple[range, list[_Batch]]:
        """Returns the last offsets of `unread`, at least one, and their batches. A log can be read only forward."""
        log = self._partition.log
        end = self.unread.stop
        fitting_offsets = WINDOW_BYTES_MAX * (log.end - log.start) // max(1, log.size_bytes)
        length = max(1, min(self._window, fitting_offsets))
        first = max(self.unread.start, end - length)
        position = first
        batches = list[_Batch]()
        size = 0
        while position < end:
            next_batches = await self._read_batches(range(position, end), yielder)
            if not next_batches:
                break
            batches += next_batches
            size += sum(len(batch) for _, batch in next_batches)
            last_header, _ = next_batches[-1]
            position = _end_offset(last_header)
            if size > WINDOW_BYTES_MAX and position < end:
                # These records are larger than the average, so start again with a shorter window.
                length = max(1, (position - first) // 2)
                first = max(position, end - length)
                position = first
                batches = []
                size = 0
        return range(first, end), batches

    async def _read_batches(self, offsets: range, yielder: CooperativeYielder) -> list[_Batch]:
        """Returns the first batches that overlap `offsets`, or none if compaction has removed them all."""
        log = self._partition.log
        start = offsets.start
        end = offsets.stop
        parts = await log.read(start, self._read_bytes, end)
        if not parts:
            # That read omits a batch that extends past the range. This one returns just that batch.
            parts = await log.read(start, 1, log.end)
        data = memoryview(b"".join(parts))
        batches = []
        for header, position in iter_batches(data):
            if header.base_offset < end:
                batches.append((header, data[position : position + header.size]))
        await yielder.record_work(READ_US + RECORD_US * len(batches))
        return batches


def _end_offset(header: BatchHeader) -> int:
    return header.base_offset + header.last_offset_delta + 1


async def search_records(
    node: BrokerNode, request: pb.SearchRecordsRequest, unpacker: BatchDecompressor
) -> pb.SearchRecordsResponse:
    """Returns the next matches of a search. Raises GrpcStatusError and LogCorrupted."""
    if request.timestamp_ms < 0:
        raise invalid_argument("the time must not be before 1970")
    await node.refresh_catalog()
    topic = find_topic(node, request.topic)
    response = pb.SearchRecordsResponse()
    await _catch_up(node, topic)
    ranges = await _find_ranges(node, topic, request, response)
    limit, excerpt_bytes = response_limits(request)
    # The partitions share the buffer and the limit equally. Capacities are numbers of buffered matches.
    partition_count = max(1, len(ranges))
    share_bytes = max(BUFFERED_RECORD_BYTES_MIN, BUFFERED_BYTES_MAX // partition_count)
    capacity = 1 + limit // partition_count
    records_per_share = share_bytes // max(excerpt_bytes, BUFFERED_RECORD_BYTES_MIN)
    capacity_max = max(1, min(limit, records_per_share))
    read_bytes = min(READ_BYTES, max(READ_BYTES_MIN, share_bytes))
    readers = {}
    for partition, offsets in ranges:
        reader = _PartitionReader(
            partition, offsets, capacity, capacity_max, read_bytes, newest_first=request.newest_first
        )
        readers[reader.number] = reader
    matcher = _Matcher(request, unpacker, min(excerpt_bytes, share_bytes))
    response.records.extend(await _merge(readers, matcher, limit))
    for (_, offsets), reader in zip(ranges, readers.values(), strict=True):
        response.positions[reader.number] = reader.position
        first_position = offsets.stop if request.newest_first else offsets.start
        response.scanned += abs(reader.position - first_position)
    if not any(reader.has_more for reader in readers.values()):
        response.positions.clear()
    return response


async def _catch_up(node: BrokerNode, topic: Topic) -> None:
    """Waits until this broker has the acknowledged records. Without a leader, it serves the records that it has."""
    topic_shards = [node.shards[number] for number in set(topic.shards)]
    shards = [shard for shard in topic_shards if shard.leadership.leader]
    with suppress(ReplicaError):
        await asyncio.gather(*(shard.replica.read_barrier(timeout_s=CATALOG_REFRESH_TIMEOUT_S) for shard in shards))


async def _find_ranges(
    node: BrokerNode, topic: Topic, request: pb.SearchRecordsRequest, response: pb.SearchRecordsResponse
) -> list[tuple[Partition, range]]:
    """Returns the partitions that have offsets to examine. Sets `end_offsets` and the initial `positions`."""
    ranges = []
    yielder = CooperativeYielder()
    requested_partitions = dict.fromkeys(request.partitions) or range(len(topic.shards))
    for number in requested_partitions:
        if number >= len(topic.shards):
            raise GrpcStatusError(StatusCode.NOT_FOUND, f"{topic.name} has no partition {number}")
        await yielder.record_work(RESULT_US)
        shard = node.shards[topic.shards[number]]
        partition = shard.partitions.get(topic.id, number)
        if partition is None:
            continue
        start = max(partition.log.start, request.start_offsets.get(number, 0))
        end = partition.log.end
        response.end_offsets[number] = max(start, end)
        position = await _first_position(partition, request)
        if position is not None:
            if request.newest_first:
                end = min(end, position)
            else:
                start = max(start, position)
        response.positions[number] = end if request.newest_first else start
        if start < end:
            ranges.append((partition, range(start, end)))
    return ranges


async def _first_position(partition: Partition, request: pb.SearchRecordsRequest) -> int | None:
    """Returns the position at which the search begins, or None. A backward search excludes that offset."""
    _, partition_index = partition.key
    position = request.positions.get(partition_index)
    if position is not None:
        return position
    match request.WhichOneof("from"):
        case "offset":
            return request.offset + 1 if request.newest_first else request.offset
        case "timestamp_ms":
            await asyncio.sleep(0)  # A lookup decompresses a batch on the event loop.
            timestamp_ms = request.timestamp_ms + 1 if request.newest_first else request.timestamp_ms
            _, offset = await find_by_timestamp(partition.log, timestamp_ms)
            if offset < 0:
                return partition.log.end
            if request.newest_first:
                return await _include_late_records(partition, offset, request.timestamp_ms)
            return offset
        case _:
            return None


async def _include_late_records(partition: Partition, offset: int, timestamp_ms: int) -> int:
    """Returns the edge of a backward seek, given the offset of the first record after `timestamp_ms`."""
    log = partition.log
    edge = offset + LATE_OFFSETS_MAX
    if edge >= log.end:
        return log.end
    try:
        data = b"".join(await log.read(edge, 1, log.end))
    except OffsetOutOfRange:
        return log.end
    # If the records there are still not later, the one at `offset` came from a clock that is ahead.
    if data and parse_batch_header(data).base_timestamp > timestamp_ms:
        return edge
    return log.end


async def _merge(readers: dict[int, _PartitionReader], matcher: _Matcher, limit: int) -> list[pb.StoredRecord]:
    """Takes up to `limit` matches. Each partition is read at least once, so that every call makes progress."""
    records: list[pb.StoredRecord] = []
    for reader in readers.values():
        await reader.read(matcher)
    matcher.extend_deadline(SEARCH_S / 2)  # With many partitions, the first reads alone can take all of the time.
    heap = [(reader.merge_key, reader.number) for reader in readers.values() if reader.has_more]
    heapq.heapify(heap)
    while heap and len(records) < limit:
        _, number = heapq.heappop(heap)
        reader = readers[number]
        if reader.matches:
            records.append(reader.matches.popleft())
        elif not matcher.is_overdue:
            await reader.read(matcher)
        else:
            break
        if reader.has_more:
            heapq.heappush(heap, (reader.merge_key, reader.number))
    return records
