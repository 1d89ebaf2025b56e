"""The replicated state of a span or log store: a queue of batches, indexed by segments.

Batches and segments have consecutive numbers. A segment summarizes a run of batches, so that a query can skip all of
them with one read. The batches after the last segment are not summarized yet. There is no index in memory.
"""

import msgspec

from cluster.replica import Command
from cluster.replica.record_state import RecordState
from runtime.failpoints import failpoint, register
from services.telemetry.records.batch import VERSION, Batch, Header, Operation, decode_header, strip_version
from structures.blocked_bloom import BlockedBloom, BlockedBloomBuilder

SEGMENT_BATCHES_MAX = 256
SEGMENT_HEADER_BYTES = 256 << 10
"""The total bytes of batch headers at which a segment is sealed, which bounds the time to seal it."""
BLOOM_BITS_PER_KEY = 16
DROP_BATCHES_MAX = 500
DROP_HEADER_BYTES_MAX = 1 << 20
"""The maximum total size in bytes of the headers of the batches that one retention command drops."""

SEGMENT_SEALED = register("telemetry.segment_sealed")

_TOTALS_KEY = b"t"
_BLOOM = b"b"
_COLUMNS = b"c"
_HEADER = b"h"
_PAYLOAD = b"p"
_SEGMENT = b"s"


class StoreTotals(msgspec.Struct, array_like=True):
    """The range of stored batches and the size of the span or log store."""

    first_batch: int = 1
    next_batch: int = 1
    first_segment: int = 0
    next_segment: int = 0
    first_unsealed_batch: int = 1
    unsealed_header_bytes: int = 0
    stored_bytes: int = 0
    records: int = 0


class Segment(msgspec.Struct, frozen=True, array_like=True):
    """Summarizes the record batches in [`first_batch`, `end_batch`): their time range and operations."""

    first_batch: int
    end_batch: int
    min_time_ns: int
    max_time_ns: int
    operations: list[Operation]


def _encode_key(kind: bytes, number: int) -> bytes:
    return kind + number.to_bytes(8, "big")


class BatchStoreState(RecordState):
    """The stored telemetry batches and segments. Lookups return None if retention has deleted the value."""

    def totals(self) -> StoreTotals:
        value = self.get(_TOTALS_KEY)
        if value is None:
            return StoreTotals()
        return msgspec.msgpack.decode(strip_version(value), type=StoreTotals)

    def stored_batch_bytes(self) -> int:
        """Returns the size of the stored batches."""
        return self.totals().stored_bytes

    def header(self, sequence: int) -> Header | None:
        value = self.get(_encode_key(_HEADER, sequence))
        return None if value is None else decode_header(value)

    def batch(self, sequence: int, header: Header) -> Batch | None:
        columns = self.get(_encode_key(_COLUMNS, sequence))
        payload = self.get(_encode_key(_PAYLOAD, sequence))
        if columns is None or payload is None:
            return None
        return Batch(sequence, header, columns, payload)

    def segment(self, number: int) -> Segment | None:
        value = self.get(_encode_key(_SEGMENT, number))
        return None if value is None else msgspec.msgpack.decode(strip_version(value), type=Segment)

    def bloom(self, number: int) -> BlockedBloom | None:
        """Returns the Bloom filter of the trace IDs in a segment."""
        value = self.get(_encode_key(_BLOOM, number))
        return None if value is None else BlockedBloom(strip_version(value))


class AppendBatch(Command[BatchStoreState, None], tag="records.append"):
    """The command that appends a batch of spans or log records, as encoded by `encode_batch`."""

    header: bytes
    columns: bytes
    payload: bytes

    def apply(self, state: BatchStoreState) -> None:
        totals = state.totals()
        header = decode_header(self.header)
        unsealed = totals.next_batch - totals.first_unsealed_batch
        if unsealed >= SEGMENT_BATCHES_MAX or totals.unsealed_header_bytes >= SEGMENT_HEADER_BYTES:
            _seal_segment(state, totals)
            failpoint(SEGMENT_SEALED)
        for kind, value in ((_HEADER, self.header), (_COLUMNS, self.columns), (_PAYLOAD, self.payload)):
            state.put(_encode_key(kind, totals.next_batch), value)
        totals.next_batch += 1
        totals.unsealed_header_bytes += len(self.header)
        totals.stored_bytes += len(self.header) + header.data_bytes
        totals.records += header.count
        state.put(_TOTALS_KEY, VERSION + msgspec.msgpack.encode(totals))


class DropBatches(Command[BatchStoreState, None], tag="records.drop"):
    """Deletes a limited number of the oldest batches, while they are expired or the store exceeds `bytes_max`."""

    received_before_s: float
    bytes_max: int

    def would_delete_batch(self, state: BatchStoreState) -> bool:
        """Returns whether the command would delete a batch."""
        totals = state.totals()
        header = state.header(totals.first_batch)
        return header is not None and self._should_drop(header, totals)

    def _should_drop(self, header: Header, totals: StoreTotals) -> bool:
        return header.received_s < self.received_before_s or totals.stored_bytes > self.bytes_max

    def apply(self, state: BatchStoreState) -> None:
        totals = state.totals()
        header_bytes = 0
        for sequence in range(totals.first_batch, totals.first_batch + DROP_BATCHES_MAX):
            value = state.get(_encode_key(_HEADER, sequence))
            if value is None or header_bytes > DROP_HEADER_BYTES_MAX:
                break
            header = decode_header(value)
            if not self._should_drop(header, totals):
                break
            for kind in (_HEADER, _COLUMNS, _PAYLOAD):
                state.delete(_encode_key(kind, sequence))
            header_bytes += len(value)
            totals.first_batch += 1
            totals.stored_bytes -= len(value) + header.data_bytes
            totals.records -= header.count
            if sequence == totals.first_unsealed_batch:
                totals.first_unsealed_batch += 1
                totals.unsealed_header_bytes -= len(value)
        while segment := state.segment(totals.first_segment):
            if segment.end_batch > totals.first_batch:
                break
            state.delete(_encode_key(_SEGMENT, totals.first_segment))
            state.delete(_encode_key(_BLOOM, totals.first_segment))
            totals.first_segment += 1
        state.put(_TOTALS_KEY, VERSION + msgspec.msgpack.encode(totals))


def _seal_segment(state: BatchStoreState, totals: StoreTotals) -> None:
    headers = [header for header in map(state.header, range(totals.first_unsealed_batch, totals.next_batch)) if header]
    segment = Segment(
        totals.first_unsealed_batch,
        totals.next_batch,
        min(header.min_time_ns for header in headers),
        max(header.max_time_ns for header in headers),
        list(dict.fromkeys(operation for header in headers for operation in header.operations)),
    )
    hashes = [value for header in headers for value in header.hashes]
    bloom = BlockedBloomBuilder(len(hashes), BLOOM_BITS_PER_KEY)
    bloom.add(hashes)
    state.put(_encode_key(_SEGMENT, totals.next_segment), VERSION + msgspec.msgpack.encode(segment))
    state.put(_encode_key(_BLOOM, totals.next_segment), VERSION + bloom.encode())
    totals.next_segment += 1
    totals.first_unsealed_batch = totals.next_batch
    totals.unsealed_header_bytes = 0
