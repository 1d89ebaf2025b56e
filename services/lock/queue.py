"""Computes a lock's holders from its queue entries, without I/O.

The queue is ordered by the keys' create revisions, as in etcd's recipes. The holders are always a prefix of it:

| first entry | other holders |
|---|---|
| exclusive | none |
| shared | the shared entries directly after it |
| semaphore | the semaphore entries directly after it, while their permits fit within the smallest of their limits |

This has two consequences. New entries are always last, so an entry only moves forward: a process with a stale view may
mistake a holder for a waiter, but never a waiter for a holder, as long as the key exists. Locks are also granted in
create revision order, so the create revision is a strictly increasing fencing token.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

import msgspec

Mode = Literal["exclusive", "shared", "semaphore"]

PERMITS_MAX = 1_000_000


class QueueEntry(msgspec.Struct, frozen=True):
    """An entry in a lock's queue, created by this service or by another client."""

    key: bytes
    create_revision: int
    mod_revision: int
    lease: int
    mode: Mode
    permits: int = 1
    limit: int = 1
    owner: str = ""
    holds: tuple[int, ...] = ()
    """The IDs of the session's acquisitions that share this key. Empty if another kind of client wrote the key."""
    until_ms: int = 0
    """The wall-clock time in milliseconds at which the lock is revoked, or 0 for never."""
    foreign: bool = False
    """Whether an etcd lock or election client, not this service, created the entry. Such an entry is exclusive."""


def iter_holders(entries: Iterable[QueueEntry]) -> Iterator[QueueEntry]:
    """Yields the entries that hold the lock, given all entries in queue order. O(holders)."""
    mode: Mode | None = None
    limit = PERMITS_MAX
    used = 0
    for entry in entries:
        if mode is None:
            mode = entry.mode
        elif entry.mode != mode or mode == "exclusive":
            return
        if mode == "semaphore":
            # Use the smallest limit among the holders, so that no holder's limit is exceeded. An entry with more
            # permits than that waits until it is alone.
            limit = min(limit, entry.limit)
            if used and used + entry.permits > limit:
                return
            used += entry.permits
        yield entry


def blockers_by_key(entries: Sequence[QueueEntry]) -> dict[bytes, bytes]:
    """Maps each waiting entry's key to the key of the entry that blocks it. O(n).

    An exclusive entry waits for its predecessor, and a shared entry for the last non-shared entry before it. A
    semaphore entry waits for the oldest holder, unless an entry of another mode precedes it.
    """
    blockers: dict[bytes, bytes] = {}
    holder_count = sum(1 for _ in iter_holders(entries))
    last_of_other_mode = entries[0].key if entries else b""
    for index, entry in enumerate(entries[1:], start=1):
        predecessor = entries[index - 1]
        if entry.mode != predecessor.mode:
            last_of_other_mode = predecessor.key
        if index >= holder_count:
            blockers[entry.key] = predecessor.key if entry.mode == "exclusive" else last_of_other_mode
    return blockers


class LockQueue:
    """The queue of one lock, updated from kv watch events. Duplicate events are harmless."""

    def __init__(self, entries: Iterable[QueueEntry] = ()) -> None:
        """Initializes the queue with `entries`, which must be in create revision order."""
        self._entries: OrderedDict[bytes, QueueEntry] = OrderedDict((entry.key, entry) for entry in entries)

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[QueueEntry]:
        return iter(self._entries.values())

    def get(self, key: bytes) -> QueueEntry | None:
        return self._entries.get(key)

    def put(self, entry: QueueEntry) -> None:
        """Appends an entry, or updates an existing one in place. O(1)."""
        known = self._entries.get(entry.key)
        if known is not None and known.create_revision != entry.create_revision:
            # The key was deleted and recreated, so it moves to the end.
            del self._entries[entry.key]
        self._entries[entry.key] = entry

    def remove(self, key: bytes) -> QueueEntry | None:
        """Removes and returns the queue entry with `key`, or returns None if there is none. O(1)."""
        return self._entries.pop(key, None)

    def holders(self) -> Iterator[QueueEntry]:
        """Yields the queue entries that currently hold the lock. O(holders)."""
        return iter_holders(self._entries.values())
