"""An in-memory engine on the B+tree from `structures`. Its durability comes from the log that it is replayed from.

A snapshot is an O(1) clone of the tree. Each node that is written while the snapshot is open is copied once.
"""

from itertools import islice
from typing import Self

from storage.engine import (
    SCAN_PAGE_PAIRS,
    DeleteRange,
    Merge,
    MergeOperator,
    NoMergeOperator,
    PinnedSnapshot,
    Snapshot,
    WriteBatch,
    combine_operands,
)
from structures.btree import BTree

ENTRY_OVERHEAD_BYTES = 82
"""Memory overhead per entry on 64-bit CPython: two 33-byte `bytes` headers and two pointers in a leaf."""


class MemoryEngine:
    """An in-memory `Engine` with O(log n) operations."""

    __slots__ = ("_operator", "_size_bytes", "_tree", "get", "scan")

    def __init__(self, operator: MergeOperator | None = None) -> None:
        self._operator = operator
        self._size_bytes = 0
        self._set_tree(BTree())

    @classmethod
    def from_tree(cls, tree: BTree[bytes, bytes], data_bytes: int) -> Self:
        """Returns an engine that takes ownership of `tree`, whose keys and values total `data_bytes`."""
        engine = cls()
        engine._set_tree(tree)
        engine._size_bytes = data_bytes + ENTRY_OVERHEAD_BYTES * len(tree)
        return engine

    def _set_tree(self, tree: BTree[bytes, bytes]) -> None:
        self._tree = tree
        # Bind the tree's methods directly, because reads are the services' hottest calls.
        self.get = tree.get
        self.scan = tree.items

    def put(self, key: bytes, value: bytes) -> None:
        before = self._tree.get(key)
        self._tree.set(key, value)
        if before is None:
            self._size_bytes += len(key) + len(value) + ENTRY_OVERHEAD_BYTES
        else:
            self._size_bytes += len(value) - len(before)

    def append(self, keys: list[bytes], values: list[bytes]) -> None:
        """Appends pairs whose keys are ascending and greater than all existing keys."""
        self._tree.set_all(keys, values)
        self._size_bytes += sum(map(len, keys)) + sum(map(len, values)) + ENTRY_OVERHEAD_BYTES * len(keys)

    def delete(self, key: bytes) -> None:
        before = self._tree.delete(key)
        if before is not None:
            self._size_bytes -= len(key) + len(before) + ENTRY_OVERHEAD_BYTES

    def write(self, batch: WriteBatch) -> None:
        """Applies a batch atomically. Raises NoMergeOperator, before any change, if a merge has no operator."""
        if not batch.plain and self._operator is None:
            has_merge = any(type(operation) is Merge for _key, operation in batch.operations)
            if has_merge:
                raise NoMergeOperator
        for key, operation in batch.operations:
            if operation is None:
                self.delete(key)
            elif isinstance(operation, bytes):
                self.put(key, operation)
            elif isinstance(operation, DeleteRange):
                for deleted_key, _value in list(self.scan(key, operation.high)):
                    self.delete(deleted_key)
            else:
                before = self.get(key)
                operands = [operation.operand] if before is None else [before, operation.operand]
                self.put(key, combine_operands(self._operator, operands))

    def scan_page(self, low: bytes, high: bytes) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        pairs = list(islice(self.scan(low, high), SCAN_PAGE_PAIRS))
        if len(pairs) < SCAN_PAGE_PAIRS:
            return pairs, None
        last_key, _value = pairs[-1]
        return pairs, last_key + b"\0"

    def snapshot(self) -> Snapshot:
        """Returns a snapshot of the current contents. O(1)."""
        tree = self._tree.clone()
        return PinnedSnapshot(tree.get, tree.items, lambda: None)

    @property
    def count(self) -> int:
        return len(self._tree)

    @property
    def size_bytes(self) -> int:
        return self._size_bytes

    def used_bytes(self, pairs: int) -> int:
        """Returns the size of the live data, which equals `size_bytes` because deletions free memory immediately."""
        return self._size_bytes

    async def flush(self) -> None:
        """Does nothing, because there is no disk."""

    async def compact(self) -> None:
        """Does nothing, because deletions free memory immediately."""
