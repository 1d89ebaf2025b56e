"""The stable part of the Raft log, held in memory. The driver's write-ahead log makes it durable."""

from collections.abc import Sequence

from cluster.raft.core.sizes import entries_bytes, limit_entries_size
from cluster.raft.core.types import LogEntry, SnapshotMeta


class LogCompacted(Exception):
    """The requested entry was compacted; a snapshot is needed instead."""


class EntryUnavailable(Exception):
    """The requested entry is beyond the end of the log."""


class MemoryLog:
    """The in-memory Raft log: entries that the driver has taken from Ready batches, persisted or not.

    Indexes in `_entries` are contiguous and start at `_before_index + 1`, which is `snapshot.index + 1` until
    compaction. The term at `_before_index` is kept after that entry is removed.
    """

    def __init__(self, snapshot: SnapshotMeta | None = None, entries: Sequence[LogEntry] = ()) -> None:
        """Creates a log from a snapshot's metadata and the entries after it. A new log has no entries."""
        self._snapshot = snapshot if snapshot is not None else SnapshotMeta()
        self._before_index = self._snapshot.index
        self._before_term = self._snapshot.term
        self._entries: list[LogEntry] = []
        self.size_bytes = 0
        """The size in bytes of the entries' data, plus a fixed overhead per entry."""
        self.append(entries)

    def first_index(self) -> int:
        """Returns the oldest index that `entries` can return."""
        return self._before_index + 1

    def last_index(self) -> int:
        return self._before_index + len(self._entries)

    def term(self, index: int) -> int:
        """Returns the term of an entry, from `first_index() - 1` on. Raises LogCompacted or EntryUnavailable."""
        position = index - self._before_index - 1
        if position == -1:
            return self._before_term
        if position < 0:
            raise LogCompacted(f"term of {index}: the log starts at {self.first_index()}")
        if position >= len(self._entries):
            raise EntryUnavailable(f"term of {index}: the log ends at {self.last_index()}")
        return self._entries[position].term

    def entries(self, low: int, high: int, bytes_max: int) -> list[LogEntry]:
        """Returns the entries in [low, high), limited to `bytes_max`. Raises LogCompacted or EntryUnavailable."""
        if low <= self._before_index:
            raise LogCompacted(f"entries from {low}: the log starts at {self.first_index()}")
        if high > self.last_index() + 1:
            raise EntryUnavailable(f"entries below {high}: the log ends at {self.last_index()}")
        start = self._before_index + 1
        return limit_entries_size(self._entries[low - start : high - start], bytes_max)

    def snapshot(self) -> SnapshotMeta:
        """Returns the latest snapshot's metadata, or index 0 with the initial configuration if there is none."""
        return self._snapshot

    def append(self, entries: Sequence[LogEntry]) -> None:
        """Appends the entries of a Ready, replacing any suffix that they overlap.

        Entries at or below the compaction point are skipped. Raises ValueError on a gap.
        """
        if not entries:
            return
        position = entries[0].index - self._before_index - 1
        if position > len(self._entries):
            raise ValueError(f"a gap: {entries[0].index} after {self.last_index()}")
        if position < 0:
            self.append(entries[-position:])
            return
        if position < len(self._entries):
            self.size_bytes -= entries_bytes(self._entries[position:])
            del self._entries[position:]
        self._entries.extend(entries)
        self.size_bytes += entries_bytes(entries)

    def compact(self, index: int) -> None:
        """Discards entries up to and including `index`, which must not be beyond the latest snapshot.

        The driver retains some entries before the snapshot, so that a slow follower can catch up without one. Raises
        ValueError, or LogCompacted if `index` is already compacted.
        """
        if index > self._snapshot.index:
            raise ValueError(f"compacting to {index} needs a snapshot; the newest is at {self._snapshot.index}")
        if index < self._before_index:
            raise LogCompacted(f"compacting to {index}: the log starts at {self.first_index()}")
        if index == self._before_index:
            return
        term = self.term(index)
        self.size_bytes -= entries_bytes(self._entries[: index - self._before_index])
        del self._entries[: index - self._before_index]
        self._before_index = index
        self._before_term = term

    def set_snapshot(self, meta: SnapshotMeta) -> None:
        """Records a snapshot that this node took of its own state machine; the entries stay until `compact`.

        Raises ValueError when it is older than the present one or beyond the log.
        """
        if meta.index < self._snapshot.index:
            raise ValueError(f"snapshot at {meta.index} is older than the one at {self._snapshot.index}")
        if self.term(meta.index) != meta.term:
            raise ValueError(f"snapshot at {meta.index} has term {meta.term}, the log {self.term(meta.index)}")
        self._snapshot = meta

    def apply_snapshot(self, meta: SnapshotMeta) -> None:
        """Replaces the whole log by a snapshot received from the leader (`Ready.snapshot`)."""
        self._snapshot = meta
        self._before_index = meta.index
        self._before_term = meta.term
        self._entries.clear()
        self.size_bytes = 0
