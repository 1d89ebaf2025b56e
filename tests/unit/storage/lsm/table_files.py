"""In-memory files and table builders for tests."""

from collections.abc import Coroutine, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import TypeVar

from storage.lsm.block import Block
from storage.lsm.columns import Entry, ExpiringValue, KeyEntryColumns, LsmLayer, MergeOperands
from storage.lsm.merge_windows import iter_merge_windows
from storage.lsm.table_reader import TableReader
from storage.lsm.table_writer import TableWriter
from structures.clock_cache import ClockCache

T = TypeVar("T")


@dataclass
class MemoryFile:
    """A `runtime.disk.File` whose bytes a test can inspect and corrupt."""

    data: bytearray = field(default_factory=bytearray)
    reads: int = 0
    closed: bool = False

    async def pread(self, length: int, offset: int) -> bytes:
        return self.pread_blocking(length, offset)

    def pread_blocking(self, length: int, offset: int) -> bytes:
        assert not self.closed
        self.reads += 1
        return bytes(self.data[offset : offset + length])

    async def pwrite(self, parts: Sequence[bytes], offset: int, *, sync: bool = False, cache: bool = True) -> None:
        self.pwrite_blocking(parts, offset)

    def pwrite_blocking(self, parts: Sequence[bytes], offset: int, *, sync: bool = False) -> float:
        data = b"".join(parts)
        self.data[offset : offset + len(data)] = data
        return 0.0

    async def sync(self) -> None:
        pass

    async def rewrite_and_sync(self, start: int, end: int) -> None:
        pass

    async def truncate(self, size: int) -> None:
        del self.data[size:]

    async def size(self) -> int:
        return len(self.data)

    async def close(self) -> None:
        self.closed = True

    def close_blocking(self) -> None:
        self.closed = True


def run_sync(coroutine: Coroutine[object, object, T]) -> T:
    """Runs a coroutine that never suspends and returns its result. This is about 100 times faster than an
    event loop.
    """
    try:
        coroutine.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    raise AssertionError("it waited")


class Tables:
    """A factory for in-memory tables."""

    def __init__(self, cache_bytes: int = 1 << 20) -> None:
        self.cache: ClockCache[Block] = ClockCache(cache_bytes)
        self.next_id = 1

    def encode(
        self,
        keys: Sequence[bytes],
        entries: Sequence[Entry],
        ranges: Sequence[tuple[bytes, bytes]] = (),
        *,
        block_bytes: int = 256,
        chunk: int = 7,
        table_id: int | None = None,
    ) -> bytes:
        """Returns the bytes of a table file, built by adding `chunk` keys at a time."""
        if table_id is None:
            table_id = self.next_id
            self.next_id += 1
        writer = TableWriter(table_id=table_id, block_bytes=block_bytes, created_ms=5)
        parts: list[bytes] = []
        for start in range(0, len(keys), chunk):
            part = list(entries[start : start + chunk])
            plain = all(isinstance(entry, bytes) for entry in part)
            parts += chain.from_iterable(writer.add(KeyEntryColumns(list(keys[start : start + chunk]), part, plain)))
        writer.add_range_deletes(ranges)
        parts += chain.from_iterable(writer.finish())
        data = b"".join(parts)
        assert len(data) == writer.written_bytes
        return data

    async def open(self, data: bytes, *, table_id: int | None = None) -> TableReader:
        return await TableReader.open(MemoryFile(bytearray(data)), "t.table", self.cache, table_id=table_id)

    async def make(
        self,
        pairs: dict[bytes, Entry],
        ranges: Sequence[tuple[bytes, bytes]] = (),
        *,
        block_bytes: int = 256,
    ) -> TableReader:
        keys = sorted(pairs)
        data = self.encode(keys, [pairs[key] for key in keys], ranges, block_bytes=block_bytes)
        return await self.open(data)


def columns_of(
    layer: LsmLayer, low: bytes | None, high: bytes | None, *, reverse: bool = False
) -> list[KeyEntryColumns]:
    """Returns a layer's columns for each nonempty window."""
    found = [layer.read(*window) for window in iter_merge_windows([layer], low, high, reverse=reverse)]
    return [columns for columns in found if columns.keys]


def comparable(entry: object) -> object:
    """Converts an entry to a value that compares by content."""
    if isinstance(entry, MergeOperands):
        return ("operands", tuple(entry.operands))
    if isinstance(entry, ExpiringValue):
        return ("expiring", entry.value, entry.expires_ms)
    return entry
