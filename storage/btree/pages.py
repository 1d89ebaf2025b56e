"""The page file: reads, verifies and decodes pages, and keeps decoded nodes in a bounded cache.

The cache has two generations, each a dict. A hit in the old generation promotes the node. When the young generation
reaches half the capacity, it replaces the old one, whose nodes are evicted. A hit costs one dict lookup, whereas an LRU
list would need an update on every hit.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from runtime import File
from storage.btree.nodes import COUNT_MASK, LARGE_BIT, Branch, Leaf, Node, OverflowValue, memory_bytes
from storage.btree.page import (
    PageHeader,
    PageInvalid,
    decode_branch,
    decode_header,
    decode_leaf,
    decode_overflow_value,
    overflow_page_count,
)
from storage.engine import Corruption

WRITE_BYTES_MAX = 1 << 20
"""Maximum size of one write call for contiguous pages."""
CONCURRENT_WRITES_MAX = 16
"""Maximum concurrent writes of non-contiguous pages. Sequential thread handoffs would dominate a small commit."""


@dataclass(slots=True)
class PageStatistics:
    """I/O and cache counters since the file was opened."""

    pages_read: int = 0
    bytes_read: int = 0
    bytes_written: int = 0
    evictions: int = 0
    """Number of times that the old cache generation was evicted."""


class PageFile:
    """An open page file and its node cache."""

    __slots__ = (
        "_old",
        "_young_bytes",
        "cache_bytes_max",
        "file",
        "page_bytes",
        "path",
        "pending",
        "statistics",
        "young",
    )

    def __init__(self, file: File, path: str, page_bytes: int, cache_bytes_max: int) -> None:
        self.file = file
        self.path = path
        self.page_bytes = page_bytes
        self.cache_bytes_max = cache_bytes_max
        self.young: dict[int, Node] = {}
        """The recently used nodes in the cache, by page number. Hot paths check this before calling `fetch`."""
        self._old: dict[int, Node] = {}
        self._young_bytes = 0
        self.pending: dict[int, Node] = {}
        """Nodes that have a page number, but that the current commit has not written yet."""
        self.statistics = PageStatistics()

    def fetch(self, page: int, seal: int) -> Node:
        """Returns a page's node from pending writes, the old cache generation or disk. Raises Corruption, OSError."""
        node = self.pending.get(page)
        if node is not None:
            return node
        node = self._old.pop(page, None)
        if node is None:
            node = self.read_node(page, seal)
        self.cache_node(page, node)
        return node

    def cache_node(self, page: int, node: Node) -> None:
        self._young_bytes += memory_bytes(node)
        if self._young_bytes * 2 > self.cache_bytes_max:
            self._old = self.young
            self.young = {}
            self._young_bytes = memory_bytes(node)
            self.statistics.evictions += 1
        self.young[page] = node

    def evict(self, page: int) -> None:
        node = self.young.pop(page, None)
        if node is not None:
            self._young_bytes -= memory_bytes(node)
        else:
            self._old.pop(page, None)

    def read_node(self, page: int, seal: int) -> Node:
        """Reads a node from the file, bypassing the cache."""
        checksum = seal >> 32  # See `pack_child_summary`.
        head, data = self.read_page(page, checksum)
        try:
            node = decode_leaf(head, data) if head.level == 0 else decode_branch(head, data)
            # The checksum proves that this is the page the parent refers to. The entry count must also match.
            if node.seal != seal:
                count_bits = COUNT_MASK | LARGE_BIT
                raise PageInvalid(f"it counts {node.seal & count_bits}, not {seal & count_bits}")
        except PageInvalid as error:
            raise self.corruption_error(page, str(error)) from error
        return node

    def read_page(self, page: int, checksum: int) -> tuple[PageHeader, bytes]:
        """Reads a page and verifies it against the checksum from its parent. Raises Corruption."""
        data = self.file.pread_blocking(self.page_bytes, page * self.page_bytes)
        return self._verify_page(page, checksum, data), data

    def read_overflow_pages(self, large: OverflowValue) -> tuple[PageHeader, bytes]:
        """Reads the overflow pages of a large value. Raises Corruption."""
        assert large.page is not None
        length = overflow_page_count(large.length, self.page_bytes) * self.page_bytes
        data = self.file.pread_blocking(length, large.page * self.page_bytes)
        if len(data) < length:
            raise self.corruption_error(large.page, "the file ends within it")
        return self._verify_page(large.page, large.checksum, data), data

    def _verify_page(self, page: int, checksum: int, data: bytes) -> PageHeader:
        self.statistics.pages_read += 1
        self.statistics.bytes_read += len(data)
        try:
            head = decode_header(data, page, self.page_bytes)
            if head.checksum != checksum:
                raise PageInvalid("it is not the one that its parent refers to: a write was lost or misplaced")
        except PageInvalid as error:
            raise self.corruption_error(page, str(error)) from error
        return head

    def load_value(self, value: bytes | OverflowValue) -> bytes:
        """Returns the bytes of a leaf value, reading overflow pages if necessary. Raises Corruption."""
        if type(value) is bytes:
            return value
        assert type(value) is OverflowValue
        if value.value is not None:
            return value.value
        head, data = self.read_overflow_pages(value)
        try:
            return decode_overflow_value(head, data, value.length)
        except PageInvalid as error:
            assert value.page is not None
            raise self.corruption_error(value.page, str(error)) from error

    def load_node(self, reference: int | Leaf | Branch, seal: int) -> Node:
        if not isinstance(reference, int):
            return reference
        node = self.young.get(reference)
        return self.fetch(reference, seal) if node is None else node

    async def write(self, pages: Sequence[tuple[int, bytes]]) -> None:
        """Writes (page number, data) pairs, coalescing contiguous pages. Raises OSError."""
        runs: list[tuple[int, list[bytes]]] = []
        parts: list[bytes] = []
        run_end = 0
        run_bytes = 0
        for page, data in sorted(pages):
            offset = page * self.page_bytes
            if not runs or offset != run_end or run_bytes >= WRITE_BYTES_MAX:
                parts = []
                runs.append((offset, parts))
                run_bytes = 0
            parts.append(data)
            run_end = offset + len(data)
            run_bytes += len(data)
        for start in range(0, len(runs), CONCURRENT_WRITES_MAX):
            await self._write_page_runs(runs[start : start + CONCURRENT_WRITES_MAX])

    async def _write_page_runs(self, runs: list[tuple[int, list[bytes]]]) -> None:
        self.statistics.bytes_written += sum(len(part) for _offset, parts in runs for part in parts)
        if len(runs) == 1:
            offset, parts = runs[0]
            await self.file.pwrite(parts, offset)
            return
        writes = [self.file.pwrite(parts, offset) for offset, parts in runs]
        # Wait for all writes before raising, so that none lands after another owner has opened the file.
        for outcome in await asyncio.gather(*writes, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome

    def corruption_error(self, page: int, what: str) -> Corruption:
        return Corruption(self.path, page * self.page_bytes, f"page {page}: {what}")
