"""The free-page map, in memory and on disk.

In memory, one byte per page marks it as used, free or waiting. A commit frees the pages that its tree no longer uses,
and they wait until no snapshot or on-disk meta record refers to them. On disk the map has one bit per page. Its pages
are copy-on-write like all others, and only changed ones are written. Writing the map allocates and frees pages, which
changes more bits, but this terminates because each map page moves at most once per commit.

One byte per page lets `find` search for free pages in C: scanning the map of a 10 GB file takes 0.1 ms.
"""

import errno
import struct
from collections import deque
from collections.abc import Iterable

from storage.btree.page import HEAD_BYTES, MAP, MAP_INDEX, PageHeader, PageInvalid, encode_page

USED = 0
FREE = 1
WAITING = 2
_TO_DIGITS = bytes.maketrans(b"\0\1\2", b"011")
_FROM_DIGITS = bytes.maketrans(b"01", b"\0\1")
_CHUNK = struct.Struct("<QI")


class SpaceMap:
    """The page allocator of one file. Every call except `encode` and the constructor is O(1) or a search in C."""

    def __init__(self, page_bytes: int, reserved: int) -> None:
        self._page_bytes = page_bytes
        self.chunk_pages = (page_bytes - HEAD_BYTES) * 8
        """Number of file pages that one map page covers."""
        self.pages_max = (page_bytes - HEAD_BYTES) // _CHUNK.size * self.chunk_pages
        self.state = bytearray(reserved)
        """USED, FREE or WAITING for each page of the file. The first pages hold the meta records."""
        self.free_pages = 0
        self.waiting_pages = 0
        self._waiting: deque[tuple[int, list[int]]] = deque()
        """The number of each commit and the waiting pages that it freed, oldest first."""
        self._freed: list[int] = []
        """The pages freed since the last `end_commit`."""
        self._cursor = 0
        """The page at which the next search for free pages starts."""
        self.chunks: list[tuple[int, int]] = [(0, 0)]
        """The page number and checksum of each page of the space map. The number is 0 for an unwritten page."""
        self.index = 0
        """The page number of the map index, or 0 if it is unwritten."""
        self._changed: set[int] = {0}
        """The positions in `chunks` of the map pages that the next commit must write."""

    def allocate(self, count: int = 1) -> int:
        """Allocates `count` contiguous pages and returns the first. Raises OSError (ENOSPC)."""
        state = self.state
        page = -1  # Negative until free pages are found. Without them, the file is extended.
        if self.free_pages >= count:
            wanted = b"\1" * count
            page = state.find(wanted, self._cursor)
            if page < 0:
                page = state.find(wanted)
        if page < 0:
            page = len(state)
            if page + count > self.pages_max:
                raise OSError(
                    errno.ENOSPC,
                    f"the file has reached its maximum of {self.pages_max} pages of {self._page_bytes} bytes",
                )
            state.extend(bytes(count))
            while len(self.chunks) * self.chunk_pages < len(state):
                self._changed.add(len(self.chunks))
                self.chunks.append((0, 0))
        else:
            state[page : page + count] = bytes(count)
            self.free_pages -= count
            self._cursor = page + count
        self._changed.update(range(page // self.chunk_pages, (page + count - 1) // self.chunk_pages + 1))
        return page

    def free(self, page: int, count: int = 1) -> None:
        assert self.state[page : page + count] == bytes(count), f"page {page} is not in use"
        self.state[page : page + count] = bytes((WAITING,)) * count
        self.waiting_pages += count
        self._freed.extend(range(page, page + count))
        self._changed.update(range(page // self.chunk_pages, (page + count - 1) // self.chunk_pages + 1))

    def end_commit(self, commit: int) -> None:
        """Records the pages freed since the last call as freed by commit number `commit`."""
        if self._freed:
            self._waiting.append((commit, self._freed))
            self._freed = []

    def reclaim_through(self, commit: int) -> None:
        """Makes the pages freed by `commit` and earlier commits reusable."""
        state = self.state
        released = False
        while self._waiting:
            freed_by, pages = self._waiting[0]
            if freed_by > commit:
                break
            self._waiting.popleft()
            for page in pages:
                state[page] = FREE
            self.free_pages += len(pages)
            self.waiting_pages -= len(pages)
            released = True
        if released:
            # Restart at the front, so that live data stays near the start of a partly empty file.
            self._cursor = 0

    def encode(self, commit: int) -> tuple[list[tuple[int, bytes]], int, int]:
        """Returns the map pages to write, the page number of the map index, and the index's checksum."""
        if self.index:
            self.free(self.index)
        self.index = self.allocate()
        moved: set[int] = set()
        while unmoved := self._changed - moved:
            for chunk in sorted(unmoved):
                moved.add(chunk)
                old_page, _checksum = self.chunks[chunk]
                if old_page:
                    self.free(old_page)
                self.chunks[chunk] = (self.allocate(), 0)
        pages = []
        for chunk in sorted(moved):
            page, _checksum = self.chunks[chunk]
            data, checksum = encode_page(MAP, 0, chunk, page, commit, self._encode_bitmap(chunk), self._page_bytes)
            self.chunks[chunk] = (page, checksum)
            pages.append((page, data))
        body = b"".join(_CHUNK.pack(page, checksum) for page, checksum in self.chunks)
        data, checksum = encode_page(MAP_INDEX, 0, len(self.chunks), self.index, commit, body, self._page_bytes)
        pages.append((self.index, data))
        self._changed.clear()
        return pages, self.index, checksum

    def _encode_bitmap(self, chunk: int) -> bytes:
        """Encodes page `chunk` of the space map: one bit per file page, zero-padded past the file's end."""
        digits = self.state[chunk * self.chunk_pages : (chunk + 1) * self.chunk_pages].translate(_TO_DIGITS)
        bitmap = int(digits.ljust(self.chunk_pages, b"0"), 2)
        return bitmap.to_bytes(self.chunk_pages // 8, "big")

    def load(self, index: int, chunks: list[tuple[int, int]], state: bytearray) -> None:
        self.index = index
        self.chunks = chunks
        self.state = state
        self.free_pages = state.count(FREE)
        self._changed.clear()

    def protect_previous_commit(self, previous: bytearray, commit: int) -> None:
        """Prevents reuse of free pages that the previous commit uses, because its meta record is still on disk."""
        state = self.state
        page = state.find(FREE)
        while page >= 0:
            if page < len(previous) and previous[page] == USED:
                state[page] = WAITING
                self._freed.append(page)
            page = state.find(FREE, page + 1)
        self.free_pages -= len(self._freed)
        self.waiting_pages += len(self._freed)
        self.end_commit(commit)


def expand_bitmaps(bits: Iterable[bytes], chunk_pages: int, pages: int) -> bytearray:
    """Expands the space map's bitmaps to one byte per file page: USED or FREE."""
    bitmaps = (int.from_bytes(chunk, "big") for chunk in bits)
    digits = b"".join(format(bitmap, f"0{chunk_pages}b").encode() for bitmap in bitmaps)
    return bytearray(digits[:pages].translate(_FROM_DIGITS))


def decode_map_index(head: PageHeader, data: bytes, chunk_pages: int, pages: int) -> list[tuple[int, int]]:
    """Returns the page number and checksum of each map page. Raises PageInvalid."""
    if head.kind != MAP_INDEX or head.body_bytes != head.count * _CHUNK.size:
        raise PageInvalid("it is not a map index")
    if head.count != -(-pages // chunk_pages):
        raise PageInvalid(f"it counts {head.count} pages of the map, which do not fit {pages} pages of the file")
    return list(_CHUNK.iter_unpack(data[HEAD_BYTES : HEAD_BYTES + head.body_bytes]))


def decode_bitmap(head: PageHeader, data: bytes, chunk: int, chunk_pages: int) -> bytes:
    """Returns the bitmap of one map page. Raises PageInvalid."""
    if head.kind != MAP or head.count != chunk or head.body_bytes * 8 != chunk_pages:
        raise PageInvalid(f"it is not page {chunk} of the map")
    return data[HEAD_BYTES : HEAD_BYTES + head.body_bytes]
