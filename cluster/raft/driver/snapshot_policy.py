"""Decides when to take a snapshot, based on the replay cost at startup and the cost of the last snapshot.

Log size alone is not enough: 64 MiB may be 64 large values, or half a million small ones that take a minute to apply.
"""

from typing import NamedTuple


class SnapshotPolicy(NamedTuple):
    """Limits on the log since the latest snapshot. Reaching any one of them triggers a snapshot."""

    entries: int
    size_bytes: int
    """The log size in bytes at which a snapshot is due."""
    apply_s: float
    """The total time in seconds spent applying log entries at which a snapshot is due."""
    size_factor: float
    """The log growth, as a multiple of the snapshot size, until which a full snapshot is deferred."""
    wait_bytes_max: int
    """The log growth in bytes after which a snapshot is no longer deferred, because a full log stops all writes."""

    def is_due(self, since: "SnapshotStats", now_s: float) -> bool:
        if not (since.entries >= self.entries or since.size_bytes >= self.size_bytes or since.apply_s >= self.apply_s):
            return False
        if since.size_bytes >= self.wait_bytes_max:
            return True
        # Wait at least as long as the last snapshot took, so that a slow disk is not snapshotting continuously.
        rested = now_s - since.finished_s >= since.took_s
        return rested and since.size_bytes >= self.size_factor * since.snapshot_bytes


class SnapshotStats:
    """The work that a Raft group has applied since its latest snapshot started, and that snapshot's cost."""

    __slots__ = ("apply_s", "entries", "finished_s", "size_bytes", "snapshot_bytes", "took_s")

    def __init__(self) -> None:
        self.took_s = 0.0
        self.finished_s = float("-inf")
        self.snapshot_bytes = 0
        """The size of the last snapshot file in bytes, or 0 if the state is persisted incrementally."""
        self.reset()

    def reset(self) -> None:
        self.entries = 0
        self.size_bytes = 0
        self.apply_s = 0.0

    def record_applied(self, entries: int, size_bytes: int, seconds: float) -> None:
        self.entries += entries
        self.size_bytes += size_bytes
        self.apply_s += seconds

    def record_snapshot(self, began_s: float, now_s: float, snapshot_bytes: int) -> None:
        self.took_s = now_s - began_s
        self.finished_s = now_s
        self.snapshot_bytes = snapshot_bytes
