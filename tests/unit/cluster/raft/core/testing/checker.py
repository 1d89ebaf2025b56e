"""Checks a Raft group against the safety properties in figure 3 of the Raft paper.

The checker has a global view: every entry that any member applied, and the leader of every term.
"""

from collections.abc import Iterable

from cluster.raft.core.raft import Raft
from cluster.raft.core.storage import MemoryLog
from cluster.raft.core.types import LogEntry


class Violation(AssertionError):
    """A safety property was violated. The message names the property and the observed state."""


class Checker:
    """Checks the events that `Network` reports, and raises Violation if one breaks a safety property."""

    def __init__(self) -> None:
        self.leaders: dict[int, int] = {}
        """The leader of each term."""
        self.applied: dict[int, LogEntry] = {}
        """The first entry applied at each index."""
        self.applied_in_term: dict[int, int] = {}
        """The term of the member that applied it first: an upper bound of the term in which it was committed."""
        self.commit_max = 0
        """The highest commit index that any member has reached."""

    def on_leader(self, raft: Raft) -> None:
        """Checks Election Safety (one leader per term) and Leader Completeness (it has all entries committed in earlier
        terms).
        """
        known = self.leaders.setdefault(raft.term, raft.member_id)
        if known != raft.member_id:
            raise Violation(f"election safety: term {raft.term} has leaders {known} and {raft.member_id}")
        for index, entry in self.applied.items():
            if self.applied_in_term[index] >= raft.term or index < raft.first_index:
                continue
            term = raft.entry_term(index)
            if term != entry.term:
                raise Violation(
                    f"leader completeness: {raft.member_id} leads term {raft.term} with term {term} at {index}, "
                    f"where {entry.term} is committed"
                )

    def on_commit(self, raft: Raft) -> None:
        """Updates the highest observed commit index."""
        self.commit_max = max(self.commit_max, raft.commit_index)

    def on_apply(self, raft: Raft, expected: int, entry: LogEntry) -> None:
        """Checks State Machine Safety: all members apply the same entry at an index, and none skips an index."""
        if entry.index != expected:
            raise Violation(f"order: {raft.member_id} applies {entry.index} where {expected} is next")
        first = self.applied.setdefault(entry.index, entry)
        self.applied_in_term.setdefault(entry.index, raft.term)
        if first != entry:
            raise Violation(f"state machine safety: {raft.member_id} applies {entry}, somebody applied {first}")

    def forget_after(self, index: int) -> None:
        """Discards the applied entries after `index`, for faults that are allowed to lose them."""
        for later in [each for each in self.applied if each > index]:
            del self.applied[later], self.applied_in_term[later]
        self.commit_max = min(self.commit_max, index)

    def on_snapshot(self, raft: Raft, index: int) -> None:
        """Checks that some member has applied the snapshot's last entry."""
        if index not in self.applied:
            raise Violation(f"{raft.member_id} installs a snapshot at {index}, which nobody applied")

    def on_read(self, raft: Raft, index: int, committed_at_call: int) -> None:
        """Checks that a linearizable read's index covers all entries committed before the read was requested."""
        if index < committed_at_call:
            raise Violation(
                f"stale read at {raft.member_id}: index {index}, but {committed_at_call} was committed at the call"
            )

    def check_logs(self, logs: Iterable[MemoryLog]) -> None:
        """Checks Log Matching: two logs with the same term at an index are identical up to that index."""
        every = list(logs)
        for place, one in enumerate(every):
            for other in every[place + 1 :]:
                self._check_pair(one, other)

    @staticmethod
    def _check_pair(one: MemoryLog, other: MemoryLog) -> None:
        low = max(one.first_index(), other.first_index())
        high = min(one.last_index(), other.last_index())
        while high >= low and one.term(high) != other.term(high):
            high -= 1
        if high < low:
            return
        left = one.entries(low, high + 1, 1 << 40)
        right = other.entries(low, high + 1, 1 << 40)
        for first, second in zip(left, right, strict=False):
            if first != second:
                raise Violation(f"log matching: {first} against {second}, though the logs agree at {high}")

    def check_durable(self, logs: Iterable[MemoryLog], voters: int) -> None:
        """Checks that every applied entry is on the disks of a majority."""
        every = list(logs)
        for index, entry in self.applied.items():
            holders = sum(
                index < log.first_index() or (index <= log.last_index() and log.term(index) == entry.term)
                for log in every
            )
            if holders <= voters // 2:
                raise Violation(f"durability: committed {entry} is on {holders} disks of {voters}")
