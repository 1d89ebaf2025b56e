"""Reads a bbolt file as untrusted input, whose pages may even form cycles."""

import struct
from collections.abc import Iterator
from typing import BinaryIO

from storage.bolt.format import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    CHECKSUM,
    IS_BUCKET,
    LEAF,
    LEAF_ELEMENT,
    MAGIC,
    META,
    PAGE,
    VERSION,
    checksum,
)

DEPTH_MAX = 32
PAGE_BYTES_MIN = 512
PAGE_BYTES_MAX = 64 << 10
NODE_BYTES_MAX = 1 << 30
_META_PAGES = 2
"""The number of meta pages at the start of the file."""


class BadBoltFile(ValueError):
    """The file is corrupt or is not a bbolt file."""


class BoltFile:
    """An open bbolt file."""

    def __init__(self, file: BinaryIO) -> None:
        """Reads the meta pages. Raises BadBoltFile."""
        self._file = file
        metas = list(_valid_meta_pages(file))
        if not metas:
            raise BadBoltFile("it is not a bbolt file")
        # The newer meta page is current; the other belongs to the previous transaction.
        newest = max(metas, key=_transaction_id)
        _magic, _version, page_bytes, _flags, root, _sequence, _free_list, page_count, _transaction = newest
        self._page_bytes = page_bytes
        self._pages = page_count
        self._root = root

    @staticmethod
    def is_bolt_file(file: BinaryIO) -> bool:
        return any(_valid_meta_pages(file))

    def buckets(self) -> list[bytes]:
        elements = _require_ascending(self._iter_leaf_elements(self._root, 0))
        return [key for key, _, flags in elements if flags & IS_BUCKET]

    def records(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields a bucket's keys and values in order, or nothing if the bucket does not exist. Raises BadBoltFile."""
        for name, bucket_value, flags in _require_ascending(self._iter_leaf_elements(self._root, 0)):
            if name == bucket and flags & IS_BUCKET:
                root, _sequence = _unpack(BUCKET, bucket_value)
                if root:
                    elements = self._iter_leaf_elements(root, 0)
                else:
                    # An inline bucket stores its only page after the bucket header.
                    elements = self._page_elements(bucket_value[BUCKET.size :], 0)
                yield from ((key, value) for key, value, _ in _require_ascending(elements))
                return

    def _iter_leaf_elements(self, page: int, depth: int) -> Iterator[tuple[bytes, bytes, int]]:
        if not _META_PAGES <= page < self._pages or depth > DEPTH_MAX:
            raise BadBoltFile(f"page {page} cannot be part of a tree")
        self._file.seek(page * self._page_bytes)
        head = self._file.read(PAGE.size)
        _page, _kind, _count, overflow_pages = _unpack(PAGE, head)
        size = (overflow_pages + 1) * self._page_bytes
        if size > NODE_BYTES_MAX:
            raise BadBoltFile(f"page {page} has {size} bytes")
        yield from self._page_elements(head + self._file.read(size - PAGE.size), depth)

    def _page_elements(self, data: bytes, depth: int) -> Iterator[tuple[bytes, bytes, int]]:
        page, kind, count, _ = _unpack(PAGE, data)
        if depth and not count:
            raise BadBoltFile(f"page {page} is empty")
        for element_at in range(PAGE.size, PAGE.size + LEAF_ELEMENT.size * count, LEAF_ELEMENT.size):
            if kind == LEAF:
                flags, position, key_bytes, value_bytes = _unpack(LEAF_ELEMENT, data, element_at)
                key_at = element_at + position
                value_at = key_at + key_bytes
                end = value_at + value_bytes
                if end > len(data):
                    raise BadBoltFile(f"an element of page {page} is cut off")
                yield data[key_at:value_at], data[value_at:end], flags
            elif kind == BRANCH:
                _position, _key_bytes, child = _unpack(BRANCH_ELEMENT, data, element_at)
                yield from self._iter_leaf_elements(child, depth + 1)
            else:
                raise BadBoltFile(f"page {page} is neither leaf nor branch")


def _require_ascending(elements: Iterator[tuple[bytes, bytes, int]]) -> Iterator[tuple[bytes, bytes, int]]:
    """Raises BadBoltFile unless keys are strictly ascending, which also prevents reading a page repeatedly."""
    previous_key = None
    for element in elements:
        key, _value, _flags = element
        if previous_key is not None and key <= previous_key:
            raise BadBoltFile("keys are not in order")
        yield element
        previous_key = key


def _transaction_id(meta: tuple[int, ...]) -> int:
    return meta[-1]


def _valid_meta_pages(file: BinaryIO) -> Iterator[tuple[int, ...]]:
    """Yields the valid meta pages, trying every possible page size."""
    page_bytes = PAGE_BYTES_MIN
    while page_bytes <= PAGE_BYTES_MAX:
        for number in range(_META_PAGES):
            file.seek(number * page_bytes + PAGE.size)
            data = file.read(META.size + CHECKSUM.size)
            if len(data) == META.size + CHECKSUM.size:
                meta = META.unpack_from(data)
                magic, version, stored_page_bytes = meta[:3]
                (stored_checksum,) = CHECKSUM.unpack_from(data, META.size)
                is_intact = stored_checksum == checksum(data[: META.size])
                if is_intact and (magic, version, stored_page_bytes) == (MAGIC, VERSION, page_bytes):
                    yield meta
        page_bytes *= 2


def _unpack(layout: struct.Struct, data: bytes, at: int = 0) -> tuple[int, ...]:
    try:
        return layout.unpack_from(data, at)
    except struct.error as error:
        raise BadBoltFile("it is cut short") from error
