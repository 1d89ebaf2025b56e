"""The store's records in an on-disk engine, which receives each applied batch as one write.

A batch must become durable atomically, or a crash could leave a revision without the lease that it was written under.
Puts are therefore buffered, and served to readers from the buffer, until `end_batch` writes them together with the
resulting metadata.

Record keys start with an int64 revision, so their first byte is below 0x80. Metadata keys start at RECORD_KEYS_END.
"""

from collections.abc import Iterable, Iterator
from itertools import chain

from cluster.replica.engine_state import ThrottledEngine
from services.kv.mvcc.revision import is_tombstone
from storage.engine import WriteBatch

RECORD_KEYS_END = b"\xff"
PARTIAL_BATCH_KEY = RECORD_KEYS_END + b"cut off"
"""The key of a marker that exists while the engine may hold a partially written batch. After a crash, those records are
ahead of the applied state; replaying their commands rewrites the same records.
"""
STATE_KEY = RECORD_KEYS_END + b"state"
REMOVED_TOMBSTONE_PREFIX = RECORD_KEYS_END + b"gone"
PENDING_MAX = 10_000
"""The maximum number of buffered records. A larger transaction is written to the engine in parts."""


class BatchedRecords:
    """The implementation of the MVCC store's `RecordStorage` that writes batches to a `DurableEngine`."""

    def __init__(self, paced: ThrottledEngine) -> None:
        self.engine = engine = paced.engine
        self.snapshot = engine.snapshot
        """The engine's snapshot function. A snapshot includes metadata keys and may include a partial batch."""
        self.used_bytes = engine.used_bytes
        self.flush = engine.flush
        self.compact = engine.compact
        self._write_paced = paced.write
        self._pending: dict[bytes, bytes] = {}
        self._is_partly_written = False
        """Whether part of the current batch is already in the engine."""
        self.written = 0
        """The number of records written since the key index was last saved to the engine."""
        self.kept_from: bytes | None = None
        """The lowest engine key at which a removed tombstone is kept as a copy for index recovery, or None."""

    def get(self, key: bytes) -> bytes | None:
        pending = self._pending.get(key) if self._pending else None
        return self.engine.get(key) if pending is None else pending

    def scan(
        self, low: bytes | None = None, high: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        high = RECORD_KEYS_END if high is None else min(high, RECORD_KEYS_END)
        stored = self.engine.scan(low, high, reverse=reverse)
        if not self._pending:
            return stored
        # Buffered records are in key order and sort after all records in the engine.
        pending = [(key, value) for key, value in self._pending.items() if (low is None or key >= low) and key < high]
        return chain(reversed(pending), stored) if reverse else chain(stored, pending)

    def put(self, key: bytes, value: bytes) -> None:
        self._pending[key] = value
        self._flush_if_buffer_full()

    def append(self, keys: list[bytes], values: list[bytes]) -> None:
        """Adds records to the pending write batch. `keys` must be in ascending order."""
        self._pending.update(zip(keys, values, strict=True))
        self._flush_if_buffer_full()

    def _flush_if_buffer_full(self) -> None:
        if len(self._pending) >= PENDING_MAX:
            self._write_pending([(PARTIAL_BATCH_KEY, b"")])
            self._is_partly_written = True

    def delete(self, key: bytes) -> None:
        """Removes a compacted record from the engine immediately. No write batch may be pending."""
        assert not self._pending, "records may be removed only between batches"
        batch = WriteBatch()
        if self.kept_from is not None and is_tombstone(key) and key >= self.kept_from:
            record = self.engine.get(key)
            if record is not None:
                batch.put(REMOVED_TOMBSTONE_PREFIX + key, record)
        batch.delete(key)
        self.engine.write(batch)

    @property
    def size_bytes(self) -> int:
        return self.engine.size_bytes

    def end_batch(self, beside: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Writes the batch's records and the metadata pairs in `beside` (keys >= RECORD_KEYS_END; None deletes)."""
        if self._is_partly_written:
            beside = [*beside, (PARTIAL_BATCH_KEY, None)]
        self._write_pending(beside)
        self._is_partly_written = False

    def _write_pending(self, beside: Iterable[tuple[bytes, bytes | None]]) -> None:
        batch = WriteBatch()
        batch.operations.extend(self._pending.items())
        batch.operations.extend(beside)
        self.written += len(self._pending)
        self._pending = {}
        self._write_paced(batch)
