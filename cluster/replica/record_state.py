"""A state stored as key-value records in an engine, as commands and queries see it. See also `record_machine.py`.

A command's writes are buffered, and take effect only if it succeeds. All commands of one applied batch are written
atomically, together with the log index of the last one. After a crash the state is therefore that after some command,
and replayed commands up to that index are skipped. Reads see all earlier commands, but not the current command's own
writes.
"""

from collections.abc import Iterator, Mapping
from typing import ClassVar, Protocol

from storage.engine import EngineReader, MergeOperator, Snapshot, WriteBatch
from storage.merge_operators import CounterOperator

INDEX_KEY = b"\xffindex"
"""The key that stores the log index of the last applied command."""
METADATA_KEY = b"\xffnote"
"""The key that stores a log index and the replica's metadata. All keys that commands write sort below it."""

_MISSING = object()


class RecordEngine(EngineReader, Protocol):
    """The engine operations that a record state needs. The engine's merge operator must be that of the state."""

    def scan_page(self, low: bytes, high: bytes) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """Returns the first pairs of a range, and the key at which the rest starts."""

    def write(self, batch: WriteBatch) -> None:
        """Applies a batch atomically."""

    def snapshot(self) -> Snapshot:
        """Returns a point-in-time snapshot."""


class RecordState:
    """A state machine's key-value records, including changes not yet written to the storage engine."""

    merge_operator: ClassVar[MergeOperator] = CounterOperator()
    """The operator for `merge`. `add` and `count` require the default. It cannot change once data is stored."""

    def __init__(self, engine: RecordEngine) -> None:
        self.engine = engine
        stored = engine.get(INDEX_KEY)
        self.index = 0 if stored is None else int.from_bytes(stored, "big")
        """The Raft log index of the last command that was applied to the state."""
        self.sequence = self.index
        """The Raft log index of the command that is being applied, or else of the last one."""
        self._writes: dict[bytes, bytes | None] = {}
        """The writes of the current command."""
        self._counts: dict[bytes, int] = {}
        """The counter increments of the current command."""
        self._deleted_ranges: list[tuple[bytes, bytes]] = []
        self._merges: list[tuple[bytes, bytes]] = []
        self._batch_writes: dict[bytes, bytes | None] = {}
        """The writes of earlier commands that are not yet in the engine."""
        self._batch_counts: dict[bytes, int] = {}
        """The counter increments of earlier commands that are not yet in the engine."""

    def get(self, key: bytes) -> bytes | None:
        if key in self._batch_counts:
            self.write_batch()  # The engine adds the increments to the stored value.
        elif self._batch_writes:
            value = self._batch_writes.get(key, _MISSING)
            if value is not _MISSING:
                return value  # type: ignore[return-value]
        return self.engine.get(key)

    def scan(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Returns records in key order. The caller must consume them before the next command is applied."""
        if self._batch_writes or self._batch_counts:
            self.write_batch()
        return self.engine.scan(low, high, reverse=reverse)

    def count(self, counter: bytes) -> int:
        """Returns the value of a counter, or 0 if it does not exist. The caller may delete the counter afterwards."""
        stored = self.get(counter)
        return 0 if stored is None else CounterOperator.decode(stored)

    # For commands

    def put(self, key: bytes, value: bytes) -> None:
        """Buffers the write of a record. The write takes effect only if the current command succeeds."""
        self._writes[key] = value

    def delete(self, key: bytes) -> None:
        """Stages the deletion of a record, which takes effect only if the current command succeeds."""
        self._writes[key] = None

    def add(self, counter: bytes, number: int) -> None:
        """Adds `number` to a counter. The change is buffered and applied only if the current command succeeds."""
        self._counts[counter] = self._counts.get(counter, 0) + number

    def delete_range(self, low: bytes, high: bytes) -> None:
        """Buffers the deletion of the records with low <= key < high. It precedes the command's other writes."""
        self._deleted_ranges.append((low, high))

    def merge(self, key: bytes, operand: bytes) -> None:
        """Buffers an operand for `merge_operator`. It follows the command's puts and deletions."""
        self._merges.append((key, operand))

    # For the state machine

    def begin_command(self, index: int) -> None:
        self.sequence = index

    def commit_command(self) -> None:
        if self._deleted_ranges or self._merges:
            self._write_command()
        if self._writes:
            if self._batch_counts:
                # A write replaces earlier increments, whether or not the engine has them yet.
                for key in self._writes:
                    self._batch_counts.pop(key, None)
            self._batch_writes.update(self._writes)
            self._writes = {}
        if self._counts:
            _add_counts(self._batch_counts, self._counts)
            self._counts = {}
        self.index = self.sequence

    def _write_command(self) -> None:
        """Writes the current command to the engine at once, because buffered reads cannot reflect its operations."""
        self.write_batch()
        batch = WriteBatch()
        for low, high in self._deleted_ranges:
            batch.delete_range(low, high)
        batch.operations.extend(self._writes.items())
        for key, operand in self._merges:
            batch.merge(key, operand)
        for counter, number in self._counts.items():
            batch.merge(counter, CounterOperator.encode(number))
        batch.put(INDEX_KEY, self.sequence.to_bytes(8, "big"))
        self.engine.write(batch)
        self._writes = {}
        self._counts = {}
        self._deleted_ranges = []
        self._merges = []

    def abort_command(self) -> None:
        self._writes = {}
        self._counts = {}
        self._deleted_ranges = []
        self._merges = []
        self.index = self.sequence

    def write_batch(self) -> None:
        """Writes the buffered changes of all applied commands, and the applied index, to the engine in one batch."""
        batch = WriteBatch()
        operations = batch.operations
        operations.extend(self._batch_writes.items())
        operations.append((INDEX_KEY, self.index.to_bytes(8, "big")))
        for counter, number in self._batch_counts.items():
            # Write zeros too, so that replicas have identical records regardless of how commands were batched.
            batch.merge(counter, CounterOperator.encode(number))
        self.engine.write(batch)
        self._batch_writes = {}
        self._batch_counts = {}


def _add_counts(counts: dict[bytes, int], more: Mapping[bytes, int]) -> None:
    for counter, number in more.items():
        counts[counter] = counts.get(counter, 0) + number
