"""Reads one table file.

The index, filter and range deletions are loaded on open: about 4 bytes per key for 16-byte keys and 100-byte values.
Point lookups and short scans read data blocks through the cache. Long scans bypass it, because they would evict hot
blocks and they read hundreds of kilobytes per call anyway.
"""

import struct
import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Sequence
from itertools import accumulate

from xxhash import xxh3_64_intdigest

from runtime import ReadableFile
from storage.engine import Corruption
from storage.lsm.block import Block, decode_block
from storage.lsm.block_layout import BlockKind
from storage.lsm.columns import NOT_FOUND, Entry, KeyEntryColumns, NotFound, entry_size
from storage.lsm.statistics import Counters
from storage.lsm.table_format import FOOTER_BYTES, Footer, TableProperties
from structures.blocked_bloom import MASK_SHIFT, BlockedBloom, bloom_masks
from structures.clock_cache import ClockCache

BlockCache = ClockCache[Block]
CACHED_BLOCKS_MAX = 16
"""The maximum number of blocks in a read that uses the block cache. Longer reads bypass the cache."""
DECODED_BLOCKS_MAX = 32
"""Blocks decoded per step of a bulk read: about a thousand 100-byte keys. Larger steps are no faster."""
BULK_READ_BYTES = 1 << 20
_KEY_OVERHEAD_BYTES = 41
"""The memory overhead of a `bytes` object and a pointer to it."""
_WORD_BYTES = 8
"""The size of a block offset, a cache slot or a filter word."""


class TableReader:
    """Reads one SSTable file. Reads are synchronous and fetch one data block at a time."""

    __slots__ = (
        "_cache",
        "_file",
        "_masks",
        "_offsets",
        "_table_id",
        "counters",
        "filter_words",
        "path",
        "properties",
        "range_deletes",
        "separators",
        "shelf",
        "size_bytes",
    )

    def __init__(
        self,
        file: ReadableFile,
        path: str,
        cache: BlockCache,
        footer: Footer,
        size_bytes: int,
        properties: TableProperties,
        sections: tuple[list[bytes], "array[int]", BlockedBloom, list[tuple[bytes, bytes]]],
        counters: Counters,
    ) -> None:
        self.counters = counters
        self._file = file
        self._cache = cache
        self._masks = bloom_masks()
        self._table_id = footer.table_id
        self.separators, self._offsets, bloom, range_deletes = sections
        self.shelf = cache.new_slots(len(self.separators))
        """The table's slots in the block cache. `shelf.items` has each data block, or None if it is not cached."""
        self.filter_words = bloom.words
        self.path = path
        self.properties = properties
        self.range_deletes: list[tuple[bytes, bytes]] = range_deletes
        """Ranges (low, high), ascending and disjoint, that are deleted from all older layers."""
        self.size_bytes = size_bytes

    @staticmethod
    async def open(
        file: ReadableFile,
        path: str,
        cache: BlockCache,
        *,
        table_id: int | None = None,
        counters: Counters | None = None,
    ) -> "TableReader":
        """Opens the table in `file`, and takes ownership of the file. Raises Corruption and OSError.

        If `table_id` is given, a table with another id is treated as corrupt. `path` is used in messages.
        """
        size_bytes = await file.size()
        footer_at = size_bytes - FOOTER_BYTES
        footer = Footer.decode(await file.pread(FOOTER_BYTES, max(0, footer_at)), path=path, offset=footer_at)
        if table_id is not None and footer.table_id != table_id:
            raise Corruption(path, footer_at, f"footer: this is table {footer.table_id}, not {table_id}")
        start = footer.filter_at
        data = await file.pread(footer_at - start, start)

        def decode_section(kind: BlockKind, at: int, end: int) -> Block:
            return decode_block(
                data[at - start : end - start], path=path, offset=at, table_id=footer.table_id, kind=kind
            )

        filter_block = decode_section(BlockKind.FILTER, footer.filter_at, footer.range_deletes_at)
        ranges_block = decode_section(BlockKind.RANGE_DELETES, footer.range_deletes_at, footer.index_at)
        index_block = decode_section(BlockKind.INDEX, footer.index_at, footer.properties_at)
        properties_block = decode_section(BlockKind.PROPERTIES, footer.properties_at, footer_at)
        at = footer.filter_at  # The offset of the section that is being parsed, for the error.
        try:
            bloom = BlockedBloom(filter_block.value_column())
            at = footer.range_deletes_at
            range_deletes = metadata_pairs(ranges_block)
            at = footer.index_at
            separators = list(index_block.keys())
            offsets = decode_block_offsets(index_block.value_column(), len(separators), footer.filter_at)
            at = footer.properties_at
            properties = TableProperties.decode(dict(metadata_pairs(properties_block)))
        except ValueError as error:
            raise Corruption(path, at, str(error)) from error
        sections = (separators, offsets, bloom, range_deletes)
        return TableReader(file, path, cache, footer, size_bytes, properties, sections, counters or Counters())

    async def close(self) -> None:
        """Closes the file and evicts its cached blocks. Idempotent."""
        self._cache.clear(self.shelf)
        await self._file.close()

    @property
    def table_id(self) -> int:
        return self._table_id

    @property
    def memory_bytes(self) -> int:
        """The approximate memory size of the index and filter, excluding cached blocks."""
        separators_bytes = sum(map(len, self.separators)) + _KEY_OVERHEAD_BYTES * len(self.separators)
        words = len(self._offsets) + len(self.separators) + len(self.filter_words)
        return separators_bytes + _WORD_BYTES * words

    def find(self, key: bytes) -> Entry | NotFound:
        """Returns the entry of a key, or NOT_FOUND. Raises Corruption. O(log blocks); the filter rejects most
        misses.
        """
        key_hash = xxh3_64_intdigest(key)
        mask = self._masks[key_hash >> MASK_SHIFT]
        words = self.filter_words
        if words[key_hash % len(words)] & mask != mask:
            self.counters.filter_rejects += 1
            return NOT_FOUND
        entry: Entry | NotFound = NOT_FOUND
        position = bisect_left(self.separators, key)
        if position < len(self.separators):
            block = self.shelf.items[position]
            if block is None:
                block = self.load_block(position)
            else:
                block.used = True
                self.counters.block_cache_hits += 1
            try:
                entry = block.find(key)
            except ValueError as error:
                raise self.corruption_error(position, error) from error
        if entry is NOT_FOUND:
            self.counters.filter_false_positives += 1
        return entry

    def boundary_keys(self, low: bytes | None, high: bytes | None, count: int, *, reverse: bool = False) -> list[bytes]:
        separators = self.separators
        if not reverse:
            first = 0 if low is None else bisect_left(separators, low)
            return separators[first : first + count]
        # The smallest key after `key` is `key + b"\0"`.
        end = len(separators) if high is None else bisect_left(separators, high.removesuffix(b"\0"))
        return separators[max(0, end - count) : end]

    def read(self, low: bytes | None, high: bytes | None) -> KeyEntryColumns:
        first, end = self._block_range(low, high)
        if end - first > CACHED_BLOCKS_MAX:
            self.counters.blocks_past_cache += end - first
            return self._concatenate_blocks(first, self._read_blocks(first, end), low, high)
        blocks = self.shelf.items[first:end]
        if None in blocks:
            return self._concatenate_blocks(first, self._load_missing_blocks(first, blocks), low, high)
        self.counters.block_cache_hits += len(blocks)
        for block in blocks:
            block.used = True  # type: ignore[union-attr]  # none is missing
        return self._concatenate_blocks(first, blocks, low, high)  # type: ignore[arg-type]

    def entry_near(self, share: float) -> tuple[bytes, Entry]:
        """Returns the key and the entry that contain the byte at `share` of the data. Raises Corruption."""
        offsets = self._offsets
        offset = offsets[0] + int(share * (offsets[-1] - offsets[0]))
        position = bisect_right(offsets, offset) - 1
        columns = self._concatenate_blocks(position, self._read_blocks(position, position + 1), None, None)
        pairs = list(zip(columns.keys, columns.entries, strict=True))
        ends = list(accumulate(len(key) + entry_size(entry) for key, entry in pairs))
        block_share = (offset - offsets[position]) / (offsets[position + 1] - offsets[position])
        return pairs[bisect_left(ends, block_share * ends[-1])]

    def _load_missing_blocks(self, first: int, blocks: Sequence[Block | None]) -> list[Block]:
        """Returns `blocks` (starting at block `first`) with each None replaced by its block, in one disk read."""
        missing = [position for position, block in enumerate(blocks, first) if block is None]
        start = missing[0]
        loaded = self._read_blocks(start, missing[-1] + 1)
        self.counters.block_cache_hits += len(blocks) - len(missing)
        self.counters.block_cache_misses += len(missing)
        for position in missing:
            block = loaded[position - start]
            self._cache.put(self.shelf, position, block, block.charge_bytes)
        return [block or loaded[position - start] for position, block in enumerate(blocks, first)]

    async def iter_chunks(self) -> AsyncGenerator[KeyEntryColumns, None]:
        """Yields all columns for background work. Reads BULK_READ_BYTES at a time off the loop, bypassing the cache.

        Decodes DECODED_BLOCKS_MAX blocks per result. Raises Corruption.
        """
        first = 0
        end = len(self.separators)
        offsets = self._offsets
        while first < end:
            stop = first + 1
            while stop < end and offsets[stop + 1] - offsets[first] <= BULK_READ_BYTES:
                stop += 1
            data = await self._file.pread(offsets[stop] - offsets[first], offsets[first])
            for start in range(first, stop, DECODED_BLOCKS_MAX):
                blocks = self._decode_blocks(start, min(stop, start + DECODED_BLOCKS_MAX), data, offsets[first])
                yield self._concatenate_blocks(start, blocks, None, None)
            first = stop

    def _block_range(self, low: bytes | None, high: bytes | None) -> tuple[int, int]:
        """Returns the range (first, end) of the blocks that may hold keys with low <= key < high."""
        separators = self.separators
        first = 0 if low is None else bisect_left(separators, low)
        # A window ends directly after a separator, and no later block has keys up to that separator.
        last = len(separators) if high is None else bisect_left(separators, high.removesuffix(b"\0"))
        end = min(last + 1, len(separators))
        return first, end

    def load_block(self, position: int) -> Block:
        """Reads an uncached block and offers it to the cache. Raises Corruption."""
        # Inlined because calling `_read_blocks` makes a cold get 10% slower.
        start = self._offsets[position]
        data = self._file.pread_blocking(self._offsets[position + 1] - start, start)
        block = decode_block(data, path=self.path, offset=start, table_id=self._table_id)
        self.counters.block_cache_misses += 1
        self._cache.put(self.shelf, position, block, block.charge_bytes)
        return block

    def _read_blocks(self, first: int, end: int) -> list[Block]:
        start = self._offsets[first]
        data = self._file.pread_blocking(self._offsets[end] - start, start)
        return self._decode_blocks(first, end, data, start)

    def _decode_blocks(self, first: int, end: int, data: bytes, start: int) -> list[Block]:
        """Decodes blocks [first, end) from `data`, which was read at offset `start`."""
        offsets = self._offsets
        path = self.path
        table_id = self._table_id
        return [
            decode_block(
                data[offsets[position] - start : offsets[position + 1] - start],
                path=path,
                offset=offsets[position],
                table_id=table_id,
            )
            for position in range(first, end)
        ]

    def _concatenate_blocks(
        self, first: int, blocks: Sequence[Block], low: bytes | None, high: bytes | None
    ) -> KeyEntryColumns:
        """Concatenates the blocks' entries with low <= key < high."""
        keys: list[bytes] = []
        entries: list[Entry] = []
        plain = True
        position = first
        last = first + len(blocks) - 1
        try:
            for block in blocks:
                if first < position < last:
                    keys += block.keys()
                    entries += block.entries()
                else:
                    some_keys, some_entries = block.read_range(low, high)
                    keys += some_keys
                    entries += some_entries
                plain = plain and block.is_plain
                position += 1
        except ValueError as error:
            raise self.corruption_error(position, error) from error
        return KeyEntryColumns(keys, entries, plain)

    def corruption_error(self, position: int, error: ValueError) -> Corruption:
        """Returns the error for a block whose checksum is valid but whose contents are not."""
        return Corruption(self.path, self._offsets[position], f"data block {position}: {error}")


def metadata_pairs(block: Block) -> list[tuple[bytes, bytes]]:
    """Returns the pairs of a metadata block, which must contain only plain values. Raises ValueError."""
    if not block.is_plain:
        raise ValueError("it contains entries other than plain values")
    values = [entry for entry in block.entries() if isinstance(entry, bytes)]
    return list(zip(block.keys(), values, strict=True))


def decode_block_offsets(column: bytes, count: int, end: int) -> "array[int]":
    """Returns the offsets of all data blocks, followed by the end of the last. Raises ValueError."""
    if len(column) != count * 8:
        raise ValueError(f"{count} index keys have {len(column)} bytes of offsets")
    offsets = array("Q", column)
    if sys.byteorder == "big":
        offsets.byteswap()
    offsets.frombytes(struct.pack("=Q", end))
    has_leading_gap = count > 0 and offsets[0] != 0
    if has_leading_gap or any(map(int.__ge__, offsets, offsets[1:])):
        raise ValueError("the index's offsets do not ascend")
    return offsets
