"""A packed list: each element is escaped as in a packed dict and terminated by 0xFF.

A short list is a single `bytes`. A long list is split into blocks, so that access is fast at both ends and in the
middle of a million elements.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Self

from services.cache.settings import Settings
from services.cache.values.value import OBJECT_BYTES, CollectionValue
from structures.packed_dict import escape_delimiters, unescape_delimiters

BLOCK_BYTES_MAX = 1024
"""Size above which a block of list elements is split, unless it has only one element."""
BLOCK_ELEMENTS_MAX = 512
_ESCAPE = 0xFD
_LISTPACK_BYTES = {-1: 4 << 10, -2: 8 << 10, -3: 16 << 10, -4: 32 << 10, -5: 64 << 10}
"""The size limit in bytes for each negative value of `list-max-listpack-size`."""
_HEAD = 0
_TAIL = -1


class _Blocks(list[bytes]):
    """The packed blocks that store the elements of a long list. No block is empty."""

    __slots__ = ("counts",)

    def __init__(self, blocks: Iterable[bytes], counts: Iterable[int]) -> None:
        super().__init__(blocks)
        self.counts = list(counts)

    def replace(self, span: slice, elements: Sequence[bytes]) -> None:
        """Replaces the blocks in `span`. A block that is too large is halved until its parts fit."""
        starts = range(0, len(elements), BLOCK_ELEMENTS_MAX)
        parts = [elements[start : start + BLOCK_ELEMENTS_MAX] for start in starts]
        parts.reverse()  # A stack, with the first part on top.
        blocks = list[bytes]()
        counts = list[int]()
        while parts:
            part = parts.pop()
            block = _pack_elements(part)
            half = len(part) // 2
            if half and len(block) > BLOCK_BYTES_MAX:
                parts += part[half:], part[:half]
            else:
                blocks.append(block)
                counts.append(len(part))
        self[span] = blocks
        self.counts[span] = counts


class ListValue(CollectionValue, gc=False, eq=False):
    """A list value. Callers must ensure that indexes are in range."""

    type_name = "list"
    _content: bytes | _Blocks = b""
    _count: int = 0

    @classmethod
    def from_elements(cls, elements: Sequence[bytes]) -> Self:
        value = cls()
        value.push(elements, is_first=False)
        return value

    @property
    def _blocks(self) -> _Blocks:
        content = self._content
        if isinstance(content, _Blocks):
            return content
        return _Blocks([content], [self._count]) if content else _Blocks([], [])

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        for block in self._blocks:
            yield from _unpack_elements(block)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ListValue) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]

    def encoding(self, settings: Settings) -> str:
        limit = settings.get_int("list-max-listpack-size")
        if limit >= 0:
            return "listpack" if self._count <= limit else "quicklist"
        bytes_left = _LISTPACK_BYTES.get(limit, 64 << 10)
        for element in self:
            bytes_left -= len(element) + 2
            if bytes_left < 0:
                return "quicklist"
        return "listpack"

    @property
    def estimated_bytes(self) -> int:
        content = self._content
        if isinstance(content, bytes):
            return OBJECT_BYTES + len(content)
        # The mean size of the first and the last block stands for that of all blocks.
        return OBJECT_BYTES + len(content) * (len(content[_HEAD]) + len(content[_TAIL])) // 2

    def copy(self) -> "ListValue":
        content = self._content
        return ListValue(content if isinstance(content, bytes) else _Blocks(content, content.counts), self._count)

    # ---- at the ends

    def _head_or_tail_block(self, end: int) -> tuple[bytes, int]:
        """Returns the block at `end`, which is _HEAD or _TAIL, and its element count."""
        content = self._content
        if isinstance(content, bytes):
            return content, self._count
        return content[end], content.counts[end]

    def _replace_head_or_tail_block(self, end: int, block: bytes, added: int) -> None:
        """Replaces the block at `end`, which is _HEAD or _TAIL, and adds `added` to the element counts."""
        content = self._content
        self._count += added
        if isinstance(content, bytes):
            self._content = block
        else:
            content[end] = block
            content.counts[end] += added

    def push(self, elements: Sequence[bytes], *, is_first: bool) -> int:
        """Adds elements one at a time at the head or the tail, and returns the new length."""
        end = _TAIL
        if is_first:
            end = _HEAD
            elements = elements[::-1]
        block, _ = self._head_or_tail_block(end)
        packed = _pack_elements(elements)
        if len(block) + len(packed) <= BLOCK_BYTES_MAX:
            self._replace_head_or_tail_block(end, packed + block if is_first else block + packed, len(elements))
        else:
            index = 0 if is_first else self._count
            self._replace(index, index, elements)
        return self._count

    def pop(self, count: int, *, is_first: bool) -> list[bytes]:
        """Removes up to `count` elements one at a time from the head or the tail, and returns them."""
        if count > self._count:
            count = self._count
        if count == 0:
            return []
        block, block_length = self._head_or_tail_block(_HEAD if is_first else _TAIL)
        if count >= block_length and isinstance(self._content, _Blocks):
            if is_first:
                return self._replace(0, count, ())
            return self._replace(self._count - count, self._count, ())[::-1]
        if is_first:
            remainder = block.split(b"\xff", count)[-1]
            self._replace_head_or_tail_block(_HEAD, remainder, -count)
            return _unpack_elements(block, count)
        # With the terminators moved in front of the elements, the first piece is as long as the remaining elements.
        shifted = b"\xff" + block[:-1]
        end = len(shifted.rsplit(b"\xff", count)[0])
        self._replace_head_or_tail_block(_TAIL, block[:end], -count)
        return _unpack_elements(block[end:])[::-1]

    def trim(self, begin: int, end: int) -> None:
        """Trims the list to the index range [`begin`, `end`)."""
        if begin >= end:
            begin = 0
            end = 0
        self.pop(self._count - end, is_first=False)
        self.pop(begin, is_first=True)

    # ---- anywhere

    def _locate_range(self, begin: int, end: int) -> tuple[_Blocks, slice, int]:
        """Returns the blocks, the slice of blocks that covers [`begin`, `end`), and `begin`'s offset in it."""
        blocks = self._blocks
        counts = blocks.counts
        # The search starts at the nearer end. `before` is the number of elements in the blocks before `first`.
        if 2 * begin < self._count:
            first = 0
            before = 0
            while before + counts[first] <= begin:
                before += counts[first]
                first += 1
        else:
            first = len(counts)
            before = self._count
            while before > begin:
                first -= 1
                before -= counts[first]
        stop = first
        reached = before
        while reached < end:
            reached += counts[stop]
            stop += 1
        return blocks, slice(first, stop), begin - before

    def _replace(self, begin: int, end: int, elements: Sequence[bytes]) -> list[bytes]:
        """Replaces the elements in [`begin`, `end`) and returns the old ones."""
        blocks, span, offset = self._locate_range(begin, end)
        changed = _unpack_elements(b"".join(blocks[span]))
        part = slice(offset, offset + end - begin)
        taken = changed[part]
        changed[part] = elements
        blocks.replace(span, changed)
        self._content = blocks if len(blocks) > 1 else b"".join(blocks)
        self._count += len(elements) - len(taken)
        return taken

    def __getitem__(self, index: int) -> bytes:
        return self.get_range(index, index + 1)[0]

    def __setitem__(self, index: int, element: bytes) -> None:
        self._replace(index, index + 1, [element])

    def get_range(self, begin: int, end: int) -> list[bytes]:
        """Returns the elements in [`begin`, `end`)."""
        if begin >= end:
            return []
        if isinstance(self._content, bytes):
            return _unpack_elements(self._content, end)[begin:]
        blocks, span, offset = self._locate_range(begin, end)
        return _unpack_elements(b"".join(blocks[span]), offset + end - begin)[offset:]

    def insert(self, index: int, element: bytes) -> None:
        """Inserts an element before `index`, which may equal the length."""
        if index == self._count:
            self.push([element], is_first=False)
        else:
            self._replace(index, index + 1, [element, self[index]])

    def indexes_of(self, element: bytes, length_max: int = 0, *, from_end: bool = False) -> Iterator[int]:
        """Yields the indexes of an element. A nonzero `length_max` limits the elements scanned, in whole blocks."""
        blocks = self._blocks
        packed = _pack_elements([element])
        passed = 0
        step = -1 if from_end else 1
        for block, count in zip(blocks[::step], blocks.counts[::step], strict=True):
            if length_max and passed >= length_max:
                return
            if packed in block:
                begin = self._count - passed - count if from_end else passed
                indexes = [index for index, other in enumerate(_unpack_elements(block), begin) if other == element]
                yield from indexes[::step]
            passed += count

    def remove(self, element: bytes, count: int) -> int:
        """Removes matching elements: the first `count`, the last `-count` if negative, or all for 0."""
        matches = self.indexes_of(element, from_end=count < 0)
        limit = min(abs(count), self._count) if count else None  # `islice` rejects 2**63.
        removed = set(islice(matches, limit))
        if removed:
            begin = min(removed)
            end = max(removed) + 1
            affected = enumerate(self.get_range(begin, end), begin)
            remaining = [other for index, other in affected if index not in removed]
            self._replace(begin, end, remaining)
        return len(removed)


def _unpack_elements(packed: bytes, limit: int = -1) -> list[bytes]:
    elements = packed.split(b"\xff", limit)[:-1]
    return list(map(unescape_delimiters, elements)) if _ESCAPE in packed else elements


def _pack_elements(elements: Sequence[bytes]) -> bytes:
    # ASCII contains no delimiters, and the test for it is faster than escaping.
    if len(elements) == 1:
        element = elements[0]
        if not element.isascii():
            element = escape_delimiters(element)
        return element + b"\xff"
    if b"".join(elements).isascii():
        return b"\xff".join([*elements, b""])
    return b"\xff".join([*map(escape_delimiters, elements), b""])
