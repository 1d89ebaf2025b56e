"""Encodes ascending columns as a table file. It performs no I/O, but yields the bytes to write in order.

The caller controls when and how fast to write, and what runs in between. For columns of a few thousand keys, each step
of `add` and `finish` takes a few milliseconds regardless of the value size.
"""

import struct
import sys
from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import accumulate
from operator import add

from xxhash import xxh3_64_digest

from storage.lsm.block import common_prefix_length, encode_block
from storage.lsm.block_layout import BlockKind
from storage.lsm.columns import Entry, ExpiringValue, KeyEntryColumns, MergeOperands, entry_size
from storage.lsm.table_format import BLOCK_BYTES, FILTER_BITS_PER_KEY, Footer, TableProperties
from structures.blocked_bloom import BlockedBloomBuilder
from structures.range_set import RangeSet

_FILTER_SLICE_BYTES = 8 * 8192
"""The bytes of 8-byte key hashes added to the Bloom filter between yields: about two milliseconds of work."""
_BLOCKS_SLICE_BYTES = 1 << 20
"""The bytes of keys and values encoded between yields: about a millisecond of work for large values."""
_OFFSET = struct.Struct("<Q")
_INDEX_ENTRY_BYTES = 24
"""The estimated size of a data block's separator and offset in the index."""


class TableWriter:
    """Builds one table. Exhaust `add` for all columns and then `finish`, and write the yielded parts in order."""

    def __init__(
        self, *, table_id: int, block_bytes: int = BLOCK_BYTES, operator: str = "", created_ms: int = 0
    ) -> None:
        """Creates a writer. The 64-bit `table_id` must be unique, so that other tables' blocks fail validation."""
        self.properties = TableProperties(table_id=table_id, operator=operator, created_ms=created_ms)
        """The properties of the data added so far. They are complete once `finish` is exhausted."""
        self.written_bytes = 0
        """The total size in bytes of the parts yielded so far. After `finish`, it equals the file size."""
        self._table_id = table_id
        self._block_bytes = block_bytes
        self._keys: list[bytes] = []
        self._entries: list[Entry] = []
        self._plain = True
        """Whether the buffered `_entries`, which are in no block yet, are all ordinary values."""
        self._digests: list[bytes] = []
        self._separators: list[bytes] = []
        self._offsets: list[bytes] = []
        self._last_of_block: bytes | None = None
        """The last key of the latest data block, or None before the first block."""
        self._ranges: list[tuple[bytes, bytes]] = []

    @property
    def size_bytes(self) -> int:
        """The approximate file size so far, including the index and filter that are not written yet."""
        index_bytes = _INDEX_ENTRY_BYTES * len(self._offsets)
        return self.written_bytes + index_bytes + self.properties.count * FILTER_BITS_PER_KEY // 8

    def add(self, columns: KeyEntryColumns) -> Iterator[list[bytes]]:
        """Adds columns whose keys follow all earlier keys. Yields the parts to write now, often none. O(keys).

        Raises ValueError if the keys are out of order or an entry exceeds the format's limits.
        """
        keys = columns.keys
        if not keys:
            return iter(())
        properties = self.properties
        if not properties.count:
            properties.smallest = keys[0]
        elif keys[0] <= properties.largest:
            raise ValueError(f"key {keys[0]!r} does not follow {properties.largest!r}")
        properties.largest = keys[-1]
        properties.count += len(keys)
        if not columns.plain:
            self._count_entry_kinds(columns.entries)
            self._plain = False
        # Digests are big-endian bytes, which are joined and converted in bulk when the filter is built.
        self._digests.append(b"".join(map(xxh3_64_digest, keys)))
        self._keys += keys
        self._entries += columns.entries
        return self._emit_data_blocks(last=False)

    def add_range_deletes(self, ranges: Sequence[tuple[bytes, bytes]]) -> None:
        """Adds ranges (low, high) to delete from all older layers. They may be unsorted and may overlap."""
        self._ranges += ranges

    def finish(self) -> Iterator[list[bytes]]:
        """Yields the remaining parts of the file, some of them empty, with a few milliseconds of work per step."""
        yield from self._emit_data_blocks(last=True)
        filter_at = self.written_bytes
        builder = BlockedBloomBuilder(self.properties.count, FILTER_BITS_PER_KEY)
        digests = b"".join(self._digests)
        self._digests = []
        for start in range(0, len(digests), _FILTER_SLICE_BYTES):
            hashes = array("Q", digests[start : start + _FILTER_SLICE_BYTES])
            if sys.byteorder == "little":
                hashes.byteswap()
            builder.add(hashes)
            yield []
        yield [self._encode_block(BlockKind.FILTER, [b""], [builder.encode()])]
        ranges = RangeSet(self._ranges).ranges()
        self.properties.range_deletes = len(ranges)
        range_deletes_at = self.written_bytes
        yield [self._encode_block(BlockKind.RANGE_DELETES, [low for low, _ in ranges], [high for _, high in ranges])]
        index_at = self.written_bytes
        if self._last_of_block is not None:
            self._separators.append(self._last_of_block)
        yield [self._encode_block(BlockKind.INDEX, self._separators, self._offsets)]
        properties_at = self.written_bytes
        self.properties.data_blocks = len(self._offsets)
        self.properties.data_bytes = filter_at
        parts = [self._encode_block(BlockKind.PROPERTIES, *self.properties.encode())]
        footer = Footer(self._table_id, filter_at, range_deletes_at, index_at, properties_at).encode()
        self.written_bytes += len(footer)
        parts.append(footer)
        yield parts

    def _count_entry_kinds(self, entries: Sequence[Entry]) -> None:
        properties = self.properties
        counts = Counter(map(type, entries))
        properties.deletions += counts[type(None)]
        properties.operands += counts[MergeOperands]
        if counts[ExpiringValue]:
            expires_ms = [entry.expires_ms for entry in entries if isinstance(entry, ExpiringValue)]
            earliest = max(0, min(expires_ms))
            latest = max(0, *expires_ms)
            if properties.expiring:
                earliest = min(earliest, properties.expires_ms_min)
                latest = max(latest, properties.expires_ms_max)
            properties.expiring += len(expires_ms)
            properties.expires_ms_min = earliest
            properties.expires_ms_max = latest

    def _emit_data_blocks(self, *, last: bool) -> Iterator[list[bytes]]:
        """Encodes the full blocks at the start of the buffered entries, or all entries if `last`."""
        keys = self._keys
        entries = self._entries
        plain = self._plain
        if not keys:
            return
        key_lengths = set(map(len, keys))
        cumulative_bytes: Sequence[int]  # The total size of the keys and entries up to and including each position.
        if plain:
            values: list[bytes] = entries  # type: ignore[assignment] # a plain column holds only bytes
            value_lengths = set(map(len, values))
            lengths = (_uniform_length(key_lengths), _uniform_length(value_lengths))
            has_uniform_lengths = len(key_lengths) == len(value_lengths) == 1
            pair_bytes = sum(key_lengths) + sum(value_lengths)  # The size of each pair, if the lengths are uniform.
            if has_uniform_lengths and pair_bytes:
                cumulative_bytes = range(pair_bytes, pair_bytes * len(keys) + 1, pair_bytes)
            else:
                cumulative_bytes = list(accumulate(map(add, map(len, keys), map(len, values))))
        else:
            lengths = (_uniform_length(key_lengths), None)
            cumulative_bytes = list(accumulate(map(add, map(len, keys), map(entry_size, entries))))
        parts: list[bytes] = []
        start = 0
        block_bytes = self._block_bytes
        encoded_bytes = 0
        yielded_bytes = 0
        while True:
            end = bisect_left(cumulative_bytes, encoded_bytes + block_bytes, start) + 1
            if end > len(keys):
                if not last:
                    break
                end = len(keys)
            if start == end:
                break
            self._add_separator(keys[start])
            self._offsets.append(_OFFSET.pack(self.written_bytes))
            block_plain = plain or set(map(type, entries[start:end])) == {bytes}
            parts.append(self._encode_block(BlockKind.DATA, keys[start:end], entries[start:end], block_plain, lengths))
            self._last_of_block = keys[end - 1]
            encoded_bytes = cumulative_bytes[end - 1]
            start = end
            if encoded_bytes - yielded_bytes >= _BLOCKS_SLICE_BYTES:
                yield parts
                parts = []
                yielded_bytes = encoded_bytes
        self.properties.raw_bytes += encoded_bytes
        del keys[:start]
        del entries[:start]
        # Less than a block remains. Rechecking it keeps one tombstone from slowing down the rest of the table.
        self._plain = plain or set(map(type, entries)) <= {bytes}
        yield parts

    def _add_separator(self, first: bytes) -> None:
        """Adds a short index key that separates the previous block from the one that starts with `first`."""
        last = self._last_of_block
        if last is not None:
            shared = common_prefix_length(last, first)
            # A separator must be less than `first`, so only a proper prefix of `first` qualifies.
            is_proper_prefix = shared + 1 < len(first)
            self._separators.append(first[: shared + 1] if is_proper_prefix else last)

    def _encode_block(
        self,
        kind: BlockKind,
        keys: Sequence[bytes],
        entries: Sequence[Entry],
        plain: bool = True,
        lengths: tuple[int | None, int | None] = (None, None),
    ) -> bytes:
        block = encode_block(
            kind, keys, entries, plain=plain, table_id=self._table_id, offset=self.written_bytes, lengths=lengths
        )
        self.written_bytes += len(block)
        return block


def _uniform_length(lengths: set[int]) -> int | None:
    return next(iter(lengths)) if len(lengths) == 1 else None
