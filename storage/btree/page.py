"""The page format. docs/decisions/0014-copy-on-write-b-tree.md gives the rationale.

All integers are little-endian. The CRC32C checksum covers the rest of the page (for a large value, the rest of its run
of pages), including the page number and unused bytes.

    header (32): checksum u32, kind u8, level u8, zero u16, count u32, body length u32, page u64, commit u64
    leaf:        key lengths u16 each, value lengths u16 each, keys, values;
                 a value length of 0xffff marks a reference: page u64, length u32, checksum u32
    branch:      separator lengths u16 each, children's pages u64 each, children's seals u64 each, separators
    large value: the value, over as many pages as it needs
    map:         one bit per page, the first page in the highest bit of the first byte; 1 is free
    map index:   page u64 each, checksum u32 each

Decoders accept arbitrary bytes, and raise only PageInvalid for invalid input.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate, pairwise

import google_crc32c

from storage.btree.nodes import (
    BRANCH_CHILD_BYTES,
    BRANCH_KEY_OVERHEAD_BYTES,
    COUNT_MASK,
    LARGE_BIT,
    LEAF_ENTRY_OVERHEAD_BYTES,
    Branch,
    Leaf,
    OverflowValue,
    Value,
    pack_child_summary,
    value_size_in_leaf,
)

HEAD_BYTES = 32
LEVEL_MAX = 32
"""Maximum tree height. No file reaches it, because a branch has at least two children."""
PAGE_BYTES_CHOICES = (4096, 8192, 16384, 32768)
VALUE_BYTES_MAX = 1 << 30

LEAF = 1
BRANCH = 2
LARGE = 3
MAP = 4
MAP_INDEX = 5
KIND_NAMES = {LEAF: "leaf", BRANCH: "branch", LARGE: "large value", MAP: "map of pages", MAP_INDEX: "index of the map"}

_CHECKSUM = struct.Struct("<I")
_REST = struct.Struct("<BBHIIQQ")
_REFERENCE = struct.Struct("<QII")
_LARGE_MARK = 0xFFFF
_FORMATS_MAX = 512


class PageInvalid(ValueError):
    """The bytes are not the expected page. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class PageHeader:
    """The header of a page in a B+tree file."""

    kind: int
    level: int
    count: int
    body_bytes: int
    page: int
    commit: int
    checksum: int


def entry_bytes_max(page_bytes: int) -> int:
    """Returns the maximum leaf entry size. Three fit in a page, so an overflowing leaf can always be split in two."""
    return (page_bytes - HEAD_BYTES) // 3


def key_bytes_max(page_bytes: int) -> int:
    """Returns the maximum key length for a page size."""
    return page_bytes // 4


def overflow_page_count(length: int, page_bytes: int) -> int:
    """Returns the number of pages that a large value of `length` bytes occupies."""
    return -(-(HEAD_BYTES + length) // page_bytes)


def encode_page(
    kind: int, level: int, count: int, page: int, commit: int, body: bytes, page_bytes: int
) -> tuple[bytes, int]:
    """Returns the encoded page (several consecutive pages if the body does not fit) and its checksum."""
    rest = _REST.pack(kind, level, 0, count, len(body), page, commit)
    covered = b"".join((rest, body, bytes(-(HEAD_BYTES + len(body)) % page_bytes)))
    checksum: int = google_crc32c.value(covered)
    return _CHECKSUM.pack(checksum) + covered, checksum


def decode_header(data: bytes, page: int, page_bytes: int) -> PageHeader:
    """Verifies `data`, the page or run of pages that starts at `page`. Returns its header. Raises PageInvalid."""
    if len(data) < page_bytes:
        raise PageInvalid("the file ends within it")
    (checksum,) = _CHECKSUM.unpack_from(data)
    if google_crc32c.value(data[_CHECKSUM.size :]) != checksum:
        raise PageInvalid("its checksum is wrong")
    kind, level, zero, count, body_bytes, own, commit = _REST.unpack_from(data, _CHECKSUM.size)
    if own != page:
        raise PageInvalid(f"it is page {own}, misplaced")
    if kind not in KIND_NAMES or zero or level > LEVEL_MAX or body_bytes > len(data) - HEAD_BYTES:
        raise PageInvalid("its header is invalid")
    return PageHeader(kind, level, count, body_bytes, own, commit, checksum)


def encode_leaf(leaf: Leaf, page: int, commit: int, page_bytes: int) -> tuple[bytes, int]:
    """Returns the encoded page and its seal (checksum and entry count). Overflow values must already have pages."""
    keys = leaf.keys
    values = leaf.values
    large = False
    stored: Sequence[bytes]
    if leaf.large:
        stored = [value if type(value) is bytes else _encode_overflow_reference(value) for value in values]
        lengths = [len(value) if type(value) is bytes else _LARGE_MARK for value in values]
        large = _LARGE_MARK in lengths
        packed = struct.pack(f"<{2 * len(keys)}H", *map(len, keys), *lengths)
    else:
        stored = values  # type: ignore[assignment]  # without overflow values, all values are bytes
        packed = struct.pack(f"<{2 * len(keys)}H", *map(len, keys), *map(len, stored))
    body = b"".join((packed, *keys, *stored))
    data, checksum = encode_page(LEAF, 0, len(keys), page, commit, body, page_bytes)
    return data, pack_child_summary(checksum, len(keys), large=large)


def _encode_overflow_reference(value: Value) -> bytes:
    assert type(value) is OverflowValue
    assert value.page is not None, "a large value gets its pages before its leaf"
    return _REFERENCE.pack(value.page, value.length, value.checksum)


def decode_leaf(head: PageHeader, data: bytes) -> Leaf:
    """Decodes a leaf, given its decoded header. Raises PageInvalid."""
    count = head.count
    end = HEAD_BYTES + head.body_bytes
    if head.kind != LEAF or head.level:
        raise PageInvalid(f"it is a {KIND_NAMES[head.kind]}, not a leaf")
    start = HEAD_BYTES + LEAF_ENTRY_OVERHEAD_BYTES * count
    if start > end:
        raise PageInvalid("its entry count is invalid")
    lengths = struct.unpack_from(f"<{2 * count}H", data, HEAD_BYTES)
    key_lengths = lengths[:count]
    value_lengths = lengths[count:]
    large = _LARGE_MARK in value_lengths
    if large:
        value_lengths = tuple(_REFERENCE.size if length == _LARGE_MARK else length for length in value_lengths)
    middle = start + sum(key_lengths)
    if middle + sum(value_lengths) != end:
        raise PageInvalid("its lengths do not add up")
    keys = _split_by_lengths(data, start, key_lengths)
    values: list[Value] = list(_split_by_lengths(data, middle, value_lengths))
    if large:
        for position, length in enumerate(lengths[count:]):
            if length == _LARGE_MARK:
                values[position] = _decode_overflow_reference(values[position])
    leaf = Leaf(-1, keys, values, head.body_bytes, large)
    leaf.page = head.page
    leaf.seal = pack_child_summary(head.checksum, count, large=large)
    return leaf


def _decode_overflow_reference(reference: Value) -> OverflowValue:
    assert type(reference) is bytes
    page, length, checksum = _REFERENCE.unpack(reference)
    if length > VALUE_BYTES_MAX:
        raise PageInvalid("a large value exceeds the maximum length")
    return OverflowValue(None, length, page, checksum)


def encode_branch(branch: Branch, page: int, commit: int, page_bytes: int) -> tuple[bytes, int]:
    """Returns the encoded page and its seal (checksum and entry count). Every child must be a page number."""
    keys = branch.keys
    children = branch.children
    seals = branch.seals
    count = len(children)
    packed = struct.pack(f"<{count - 1}H{2 * count}Q", *map(len, keys), *children, *seals)
    data, checksum = encode_page(BRANCH, branch.level, count, page, commit, packed + b"".join(keys), page_bytes)
    entries = sum(seal & COUNT_MASK for seal in seals)
    if entries > COUNT_MASK:
        raise OverflowError(f"more than {COUNT_MASK} entries")
    large = any(seal & LARGE_BIT for seal in seals)
    return data, pack_child_summary(checksum, entries, large=large)


def decode_branch(head: PageHeader, data: bytes) -> Branch:
    """Decodes a branch, given its decoded header. Raises PageInvalid."""
    count = head.count
    end = HEAD_BYTES + head.body_bytes
    if head.kind != BRANCH or not head.level:
        raise PageInvalid(f"it is a {KIND_NAMES[head.kind]}, not a branch")
    start = HEAD_BYTES + BRANCH_KEY_OVERHEAD_BYTES * (count - 1) + BRANCH_CHILD_BYTES * count
    if not count or start > end:
        raise PageInvalid("its child count is invalid")
    numbers = struct.unpack_from(f"<{count - 1}H{2 * count}Q", data, HEAD_BYTES)
    lengths = numbers[: count - 1]
    if start + sum(lengths) != end:
        raise PageInvalid("its lengths do not add up")
    children = list(numbers[count - 1 : 2 * count - 1])
    seals = list(numbers[2 * count - 1 :])
    branch = Branch(-1, head.level, _split_by_lengths(data, start, lengths), children, seals, head.body_bytes)
    branch.page = head.page
    large = any(seal & LARGE_BIT for seal in seals)
    entries = sum(seal & COUNT_MASK for seal in seals) & COUNT_MASK
    branch.seal = pack_child_summary(head.checksum, entries, large=large)
    return branch


def decode_overflow_value(head: PageHeader, data: bytes, length: int) -> bytes:
    """Decodes a large value from its run of pages. Raises PageInvalid."""
    if head.kind != LARGE or head.body_bytes != length:
        raise PageInvalid(f"it is a {KIND_NAMES[head.kind]} of {head.body_bytes} bytes, not a value of {length}")
    return data[HEAD_BYTES : HEAD_BYTES + length]


def _split_by_lengths(data: bytes, start: int, lengths: Sequence[int]) -> list[bytes]:
    if not lengths:
        return []
    first = lengths[0]
    if first and lengths.count(first) == len(lengths):
        # Fast path: equal-length keys and values are common, and struct splits them much faster.
        return list(_fixed_length_struct(first, len(lengths)).unpack_from(data, start))
    return [data[low:high] for low, high in pairwise(accumulate(lengths, initial=start))]


@lru_cache(_FORMATS_MAX)
def _fixed_length_struct(length: int, count: int) -> struct.Struct:
    return struct.Struct(f"{length}s" * count)


def leaf_size(keys: list[bytes], values: list[Value], *, large: bool = True) -> int:
    """Returns a leaf's body size in bytes. `large=False` is faster, but no value may be an `OverflowValue`."""
    lengths = map(value_size_in_leaf, values) if large else map(len, values)  # type: ignore[arg-type]  # bytes only
    return sum(map(len, keys)) + sum(lengths) + LEAF_ENTRY_OVERHEAD_BYTES * len(keys)


def branch_size(keys: list[bytes], children: int) -> int:
    """Returns the size in bytes of the body of a B-tree branch page."""
    return sum(map(len, keys)) + BRANCH_KEY_OVERHEAD_BYTES * len(keys) + BRANCH_CHILD_BYTES * children
