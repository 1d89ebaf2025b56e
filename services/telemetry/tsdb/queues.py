"""Queues of compressed records, which hold the data that does not fit into a sample: histograms and exemplars.

A record has a list of items that one command added. Records are numbered consecutively, never change, and are deleted
oldest first. The sample of a histogram refers to its item by `record number << POSITION_BITS | position`.
"""

from collections.abc import Sequence
from typing import Generic, TypeVar

import msgspec
import zstandard

from cluster.replica.batching import split_batches
from cluster.replica.record_format import decode_record, encode_record
from cluster.replica.record_state import RecordState

ItemT = TypeVar("ItemT")

POSITION_BITS = 10
RECORD_BYTES_MAX = 128 << 10
"""The uncompressed size at which items continue in another record. Reading one item decompresses its record."""
DROP_RECORDS_MAX = 100
_RECORD_OVERHEAD_BYTES = 64


class QueueTotals(msgspec.Struct, array_like=True):
    """The range of a queue's record numbers, and the size of these records."""

    first: int = 0
    next: int = 0
    size_bytes: int = 0


class _Record(msgspec.Struct, array_like=True):
    received_ms: int
    items: bytes


_compress = zstandard.ZstdCompressor(level=1).compress
_decompress = zstandard.ZstdDecompressor().decompress
_split_items = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class RecordQueue(Generic[ItemT]):
    """One queue in a state. Its totals are stored under `prefix`, and each record under `prefix` and its number."""

    def __init__(self, state: RecordState, prefix: bytes, item_type: type[ItemT]) -> None:
        self._state = state
        self._prefix = prefix
        self._decode_item = msgspec.msgpack.Decoder(item_type).decode
        stored = state.get(prefix)
        self.totals = decode_record(stored, QueueTotals) if stored else QueueTotals()
        self._cached_number = -1
        self._cached_items: list[msgspec.Raw] = []
        """The encoded items of the record `_cached_number`, which may have been dropped since it was read."""

    def append(self, items: Sequence[ItemT], received_ms: int) -> list[int]:
        """Adds items in a command, and returns their numbers."""
        numbers = list[int]()
        totals = self.totals
        encoded = [msgspec.Raw(msgspec.msgpack.encode(item)) for item in items]
        for part in split_batches(encoded, items_max=1 << POSITION_BITS, bytes_max=RECORD_BYTES_MAX, size=len):
            record = _Record(received_ms, _compress(msgspec.msgpack.encode(part)))
            value = encode_record(record)
            self._state.put(self._key(totals.next), value)
            first_number = totals.next << POSITION_BITS
            numbers += range(first_number, first_number + len(part))
            totals.next += 1
            totals.size_bytes += len(value) + _RECORD_OVERHEAD_BYTES
            self._save_totals()
        return numbers

    def first_to_keep(self, received_before_ms: int, bytes_max: int) -> int:
        """Returns the argument of `drop` that deletes a limited number of records that have expired or do not fit.

        A command must not call it, because compressed sizes can differ between replicas.
        """
        number = self.totals.first
        size_bytes = self.totals.size_bytes
        while number < self.totals.first + DROP_RECORDS_MAX:
            record = self._read(number)
            if record is None:
                break
            if record.received_ms >= received_before_ms and size_bytes <= bytes_max:
                break
            size_bytes -= self._size_bytes(number)
            number += 1
        return number

    def drop(self, first_kept: int) -> None:
        """Deletes the records before a record number in a command."""
        totals = self.totals
        for number in range(totals.first, min(first_kept, totals.next)):
            totals.size_bytes -= self._size_bytes(number)
            self._state.delete(self._key(number))
            totals.first += 1
            self._save_totals()

    def read_item(self, number: int) -> ItemT | None:
        """Returns an item, or None if it does not exist. The most recently used record stays decompressed."""
        record_number, position = divmod(number, 1 << POSITION_BITS)
        if self._cached_number != record_number or record_number < self.totals.first:
            if (record := self._read(record_number)) is None:
                return None
            self._cached_items = _split_items(_decompress(record.items))
            self._cached_number = record_number
        if position >= len(self._cached_items):
            return None
        return self._decode_item(self._cached_items[position])

    def read_record(self, record_number: int) -> tuple[int, list[ItemT]] | None:
        """Returns the time at which a record was received and its items, or None if it does not exist."""
        if (record := self._read(record_number)) is None:
            return None
        encoded = _split_items(_decompress(record.items))
        return record.received_ms, list(map(self._decode_item, encoded))

    def _read(self, record_number: int) -> _Record | None:
        if not self.totals.first <= record_number < self.totals.next:
            return None
        value = self._state.get(self._key(record_number))
        return None if value is None else decode_record(value, _Record)

    def _size_bytes(self, record_number: int) -> int:
        return len(self._state.get(self._key(record_number)) or b"") + _RECORD_OVERHEAD_BYTES

    def _key(self, record_number: int) -> bytes:
        return self._prefix + record_number.to_bytes(8, "big")

    def _save_totals(self) -> None:
        self._state.put(self._prefix, encode_record(self.totals))
