"""One session's entry in a lock queue, and the holds that share it.

The states are `absent` → `waiting` → `granted`, and each can move to `gone`. An entry that is removed while other
holds still want the lock returns to `absent`, and is then recreated as a new key with a new token.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Literal

import msgspec
from grpc import StatusCode

from cluster.clients.kv import KvUnavailable
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from services.lock.limits import LockRequestError
from services.lock.queue import QueueEntry, iter_holders
from services.lock.records import EntryRecord, decode_entry, encode_entry
from services.lock.view import LockQueueCache

State = Literal["absent", "waiting", "granted", "gone"]
_LAST_IN_QUEUE = 1 << 62
"""A create revision above that of any existing entry."""


@dataclass(eq=False, slots=True)
class LockAcquisition:
    """One granted or pending acquisition of a lock by a client."""

    id: int
    done: "asyncio.Future[None]"
    """Completes when the lock is granted, or fails with LockRequestError if it never will be."""
    is_told: bool = False
    """Whether the client has been notified of the grant."""

    def fail(self, refused: LockRequestError) -> None:
        if not self.done.done():
            self.done.set_exception(refused)
            # Mark the exception as retrieved, since there may be no waiter left.
            self.done.exception()


@dataclass(eq=False)
class SessionEntry:
    """A session's key in the queue of one lock, shared by the session's acquisitions of that lock."""

    name: str
    key: bytes
    lease: int
    wanted: EntryRecord | None
    """The entry record to store in kv, without its `holds`. None for an election, whose client sets the value."""
    tell_gone: Callable[["SessionEntry"], None]
    """The callback for the removal of the key by another party."""
    holds: dict[int, LockAcquisition] = field(default_factory=dict)
    state: State = "absent"
    create_revision: int = 0
    mod_revision: int = 0
    record: EntryRecord | None = None
    """The record that kv stores at `mod_revision`. None for an election, and while the key is absent."""
    value: bytes = b""
    oldest_token: int = 0
    """The token of the oldest holder at the time of the grant, or 0 before the grant."""
    writing: asyncio.Lock = field(default_factory=asyncio.Lock)
    """The mutex that is held while this entry's key in kv is being modified."""
    write_failure: KvUnavailable | None = None
    """The error of the last write to which kv did not respond."""
    view: LockQueueCache | None = None
    """The watched lock queue that notifies this entry of changes, or None if not subscribed."""
    timers: dict[str, asyncio.TimerHandle] = field(default_factory=dict)
    """Timers by name: `watch` starts watching the lock queue, and `limit` revokes a lock held too long."""

    @property
    def is_election_candidate(self) -> bool:
        return self.wanted is None

    @property
    def is_shareable(self) -> bool:
        """Whether this queue entry can hold the lock together with others (shared or semaphore mode)."""
        return self.wanted is not None and self.wanted.mode != "exclusive"

    @property
    def is_granted(self) -> bool:
        return self.state == "granted"

    @property
    def mode(self) -> str:
        """The requested lock mode, or "campaign" for an election, as shown in messages and metrics."""
        return self.wanted.mode if self.wanted is not None else "campaign"

    @asynccontextmanager
    async def write_turn(self) -> AsyncIterator[None]:
        """Holds `writing` for a request. Raises KvUnavailable if an earlier write times out while it waits."""
        failure_before_wait = self.write_failure
        async with self.writing:
            failure = self.write_failure
            if failure is not None and failure is not failure_before_wait:
                raise KvUnavailable(failure.code, failure.message, definite=True)
            try:
                yield
            except KvUnavailable as error:
                self.write_failure = error
                raise

    def is_compatible(self, wanted: EntryRecord | None) -> bool:
        if wanted is None or self.wanted is None:
            return wanted is self.wanted
        return (wanted.mode, wanted.limit, wanted.permits) == (self.wanted.mode, self.wanted.limit, self.wanted.permits)

    def load_from_kv(self, pair: KeyValue) -> None:
        """Loads the entry from the kv key-value `pair`. Raises LockRequestError if its lock mode is incompatible."""
        record = decode_entry(pair.value)
        matches_request = self.is_election_candidate if record is None else self.is_compatible(record)
        if not matches_request:
            queued_as = record.mode if record is not None else "an election or a lock of another client"
            raise LockRequestError(
                StatusCode.FAILED_PRECONDITION,
                f"this session is already queued for that lock as {queued_as}, so it cannot also queue as {self.mode}",
            )
        self.record = record
        self.value = pair.value
        self.create_revision = pair.create_revision
        self.mod_revision = pair.mod_revision
        if self.state == "absent":
            self.state = "waiting"

    def live_holds(self) -> set[int]:
        """Returns the IDs of the holds stored in kv that the current session stream has requested.

        Any other holds in kv are orphans, because a new stream starts by requesting every hold that it still wants.
        """
        return set(self.record.holds) & self.holds.keys() if self.record is not None else set()

    def encode_with_hold_ids(self, holds: Collection[int]) -> bytes:
        record = self.record or self.wanted
        assert record is not None
        return encode_entry(msgspec.structs.replace(record, holds=tuple(sorted(holds))))

    def grant_if_holder(self, entries: Iterable[QueueEntry]) -> None:
        if self.state != "waiting":
            return
        oldest: QueueEntry | None = None
        for entry in iter_holders(entries):
            oldest = oldest or entry
            if entry.key == self.key and entry.create_revision == self.create_revision:
                self.on_granted(oldest)
                return

    def would_be_granted(self, entries: Iterable[QueueEntry]) -> bool:
        """Returns whether the entry would be granted immediately if it were queued after `entries`."""
        wanted = self.wanted
        if wanted is None:
            return not list(entries)
        candidate = QueueEntry(self.key, _LAST_IN_QUEUE, 0, self.lease, wanted.mode, wanted.permits, wanted.limit)
        return any(entry is candidate for entry in iter_holders([*entries, candidate]))

    def has_limit_conflict(self, entries: Iterable[QueueEntry]) -> bool:
        """Returns whether an older queue entry has a different semaphore limit, which rejects this entry."""
        wanted = self.wanted
        if wanted is None or wanted.mode != "semaphore":
            return False
        for entry in entries:
            is_older = entry.create_revision < self.create_revision
            if is_older and entry.mode == "semaphore" and entry.limit != wanted.limit:
                return True
        return False

    def on_granted(self, oldest: QueueEntry) -> None:
        if self.state != "waiting":
            return
        self.state = "granted"
        self.oldest_token = oldest.create_revision
        for hold in self.holds.values():
            if not hold.done.done():
                hold.done.set_result(None)

    def on_removed(self) -> None:
        self.view = None
        self.tell_gone(self)

    def subscribe(self, view: LockQueueCache) -> None:
        if self.view is None and self.state in ("waiting", "granted"):
            self.view = view
            view.add_listener(self, is_granted=self.state == "granted")

    def unsubscribe(self) -> None:
        """Stops receiving changes of the lock queue, and cancels all timers."""
        for timer in self.timers.values():
            timer.cancel()
        self.timers.clear()
        if self.view is not None:
            self.view.remove_listener(self)
            self.view = None

    def reset(self) -> None:
        """Resets this lock queue entry after its kv key was removed, so that it can create a new key."""
        self.unsubscribe()
        self.state = "absent"
        self.record = None
        self.value = b""
        self.create_revision = self.mod_revision = self.oldest_token = 0

    def mark_removed(self) -> None:
        self.state = "gone"
        self.unsubscribe()
