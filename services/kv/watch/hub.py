"""Delivers changes to watchers.

A watcher is either *live* or *behind*. Live watchers are indexed by key, or in an interval tree for ranges; each change
is serialized once and appended to the pending list of every matching watcher. A slow stream uses bounded memory: past a
limit its list is dropped and the watcher is behind. Such watchers read from the store in bounded batches, at their
client's pace, and become live in the same event-loop iteration in which they reach the current revision, so no event is
lost or duplicated. A revision is never split across batches: if one transaction is larger than a batch, its events are
only measured, and are read again when the memory budget allows writing them.

Everything runs on the event loop between applied batches, so all watchers see the same current revision.
"""

from collections.abc import Callable, Sequence
from itertools import islice

from services.kv.mvcc.responses import UNIT_BYTES, Steps, WorkBudget
from services.kv.mvcc.revision import is_tombstone, main_revision, revision_start_key
from services.kv.mvcc.store import KvChange, MvccStore
from services.kv.mvcc.views import ReadView
from services.kv.mvcc.wire import key_of_record
from services.kv.state_machine import ChangeObserver
from services.kv.watch.events import (
    LARGE_BYTES,
    EventBatch,
    LargeEvents,
    StoredEvent,
    encode_event,
    encoded_event_bytes,
    previous_record_key,
)
from services.kv.watch.watcher import Watcher, WatcherSyncState
from structures.interval_tree import IntervalTree

PENDING_BYTES_MAX = 1024 * 1024
"""Unsent event bytes above which a live watcher switches to catch-up. The last transaction may exceed it."""
PENDING_EVENTS_MAX = 10_000
"""The number of pending events above which a synced watcher is marked as behind. It complements the byte limit, because
small events have a high memory overhead.
"""
CATCH_UP_BYTES = 512 * 1024
"""The approximate size in bytes of an event batch for a lagging watcher. A transaction is never split."""
RECORDS_PER_STEP = 200
CATCH_UP_RECORDS = 2000
"""Maximum records examined per batch for a watcher that is behind, so that other watchers are not starved."""


class HistoryCompacted(Exception):
    """The revision that a watcher needs next has been compacted."""


class WatchHub(ChangeObserver):
    """Holds all watchers of this member, and delivers each key change to those that match it."""

    def __init__(self, store: Callable[[], MvccStore]) -> None:
        self._store = store
        self._by_key: dict[bytes, dict[Watcher, None]] = {}
        self._by_range: IntervalTree[Watcher] = IntervalTree()
        self._live: dict[Watcher, None] = {}
        self._behind: dict[Watcher, None] = {}
        self._watchers_to_wake: dict[Watcher, None] = {}
        self.is_mid_revision = False
        """Whether live watchers have received only part of the current revision, and must wait for the rest."""
        self.on_revision: dict[Callable[[], None], None] = {}
        """Callbacks for each new revision, registered by streams that wait for a future one."""

    @property
    def revision(self) -> int:
        return self._store().revision

    @property
    def compact_revision(self) -> int:
        return self._store().compact_revision

    @property
    def watcher_count(self) -> int:
        return len(self._live) + len(self._behind)

    @property
    def slow_watcher_count(self) -> int:
        return len(self._behind)

    # ---- watchers

    def add(self, watcher: Watcher) -> None:
        """Adds a watcher. If it starts at a past revision, it first catches up from the store."""
        start = watcher.interest.start_revision
        if start == 0 or start > self.revision:
            watcher.next_revision = start or self.revision + 1  # 0 starts at the next revision.
            self._mark_caught_up(watcher)
        else:
            self._behind[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        """Removes a watcher, or does nothing if it was already removed."""
        if watcher.sync is WatcherSyncState.LIVE:
            self._remove_from_index(watcher)
        self._behind.pop(watcher, None)
        watcher.sync = WatcherSyncState.CLOSED
        watcher.drop_pending()

    def next_batch(self, watcher: Watcher) -> Steps[EventBatch]:
        """Returns the next batch of events for a watcher. Raises HistoryCompacted."""
        if watcher.sync is WatcherSyncState.BEHIND:
            return (yield from self._catch_up(watcher))
        if self.is_mid_revision:
            self._watchers_to_wake[watcher] = None
            return EventBatch([], watcher.next_revision - 1)
        events = watcher.pending
        watcher.drop_pending()
        watcher.next_revision = max(watcher.next_revision, self.revision + 1)
        return EventBatch(events, self.revision)

    # ---- state machine callbacks

    def on_changes(self, changes: Sequence[KvChange], *, more: bool = False) -> None:
        """Queues each change for the matching live watchers, and wakes each of their streams once."""
        self.is_mid_revision = more
        to_wake = self._watchers_to_wake
        by_key = self._by_key
        by_range = self._by_range
        store = self._store()
        if not len(by_range):
            # Filter first: few keys of a large deletion are watched.
            changes = [change for change in changes if change.key in by_key] if by_key else []
        for change in changes:
            event: bytes | None = None
            event_with_previous: bytes | None = None
            is_delete = change.is_delete
            interested = list(by_key.get(change.key, ()))
            if len(by_range):
                interested.extend(by_range.stab(change.key))
            for watcher in interested:
                interest = watcher.interest
                wants_event_type = interest.wants_deletes if is_delete else interest.wants_puts
                if change.revision < watcher.next_revision or not wants_event_type:
                    continue
                if interest.wants_previous:
                    if event_with_previous is None:
                        previous = previous_record_key(store, change.key, change.record, change.revision, is_delete)
                        event_with_previous = b"".join(encode_event(store, change.record_key, change.record, previous))
                    data = event_with_previous
                else:
                    if event is None:
                        event = b"".join(encode_event(store, change.record_key, change.record, None))
                    data = event
                watcher.pending.append(data)
                watcher.pending_bytes += len(data)
                to_wake[watcher] = None
                if watcher.pending_bytes > PENDING_BYTES_MAX or len(watcher.pending) > PENDING_EVENTS_MAX:
                    # Do it immediately, so that the rest of a large transaction is not buffered per watcher.
                    self._mark_unsynced(watcher)
        if more:
            return
        self._watchers_to_wake = {}
        for watcher in to_wake:
            watcher.wake(watcher)
        for callback in list(self.on_revision):
            callback()

    def on_restored(self) -> None:
        """Makes all watchers catch up from the store after a snapshot has replaced it."""
        for watcher in list(self._live):
            self._mark_unsynced(watcher)
        for watcher in list(self._behind):
            watcher.wake(watcher)
        for callback in list(self.on_revision):
            callback()

    # ---- internals

    def _mark_caught_up(self, watcher: Watcher) -> None:
        self._behind.pop(watcher, None)
        self._live[watcher] = None
        watcher.sync = WatcherSyncState.LIVE
        low = watcher.interest.low
        high = watcher.interest.high
        if high == low + b"\0":
            self._by_key.setdefault(low, {})[watcher] = None
        else:
            self._by_range.add(low, high, watcher)

    def _remove_from_index(self, watcher: Watcher) -> None:
        del self._live[watcher]
        low = watcher.interest.low
        high = watcher.interest.high
        if high == low + b"\0":
            watchers = self._by_key[low]
            del watchers[watcher]
            if not watchers:
                del self._by_key[low]
        else:
            self._by_range.remove(low, high, watcher)

    def _mark_unsynced(self, watcher: Watcher) -> None:
        self._remove_from_index(watcher)
        watcher.drop_pending()
        watcher.sync = WatcherSyncState.BEHIND
        self._behind[watcher] = None

    def _catch_up(self, watcher: Watcher) -> Steps[EventBatch]:
        """Reads a watcher's next batch from the store, and makes it live if it has reached the current revision."""
        store = self._store()
        if watcher.next_revision < store.compact_revision:
            raise HistoryCompacted
        view = ReadView(store.begin_transaction(), revision_start_key(watcher.next_revision))
        effort = WorkBudget()
        position = view.bound
        events: list[bytes] = []
        stored: list[StoredEvent] = []
        size = 0
        visited = 0
        revision = 0
        while True:
            # Writes may occur between steps, so each step starts a new scan.
            end = revision_start_key(store.revision + 1)
            records = list(islice(store.engine.scan(position, end), RECORDS_PER_STEP))
            if not records:
                break
            for name, record in records:
                starts_revision = main_revision(name) != revision
                if starts_revision:
                    is_batch_full = size >= CATCH_UP_BYTES or visited >= CATCH_UP_RECORDS
                    if is_batch_full:
                        watcher.next_revision = revision + 1
                        batch_events = events if size <= LARGE_BYTES else LargeEvents(view, stored, size)
                        return EventBatch(batch_events, revision)
                    revision = main_revision(name)
                visited += 1
                key = key_of_record(record)
                is_delete = is_tombstone(name)
                units = 1
                if watcher.matches(key, is_delete=is_delete):
                    previous = None
                    if watcher.interest.wants_previous:
                        previous = previous_record_key(store, key, record, revision, is_delete)
                    event = encode_event(store, name, record, previous)
                    length = sum(map(len, event))
                    stored.append(StoredEvent(name, previous, length))
                    size += encoded_event_bytes(length)
                    if size <= LARGE_BYTES:
                        events.append(b"".join(event))
                    units += 3 + length // UNIT_BYTES
                if effort.should_yield(units):
                    yield
                    if watcher.sync is not WatcherSyncState.BEHIND or store.is_replaced:
                        # The watcher was removed, or will resume from the same revision in the new store.
                        return EventBatch([], watcher.next_revision - 1)
            last_name, _ = records[-1]
            position = last_name + b"\0"
        watcher.next_revision = max(watcher.next_revision, store.revision + 1)
        self._mark_caught_up(watcher)
        batch_events = events if size <= LARGE_BYTES else LargeEvents(view, stored, size)
        return EventBatch(batch_events, store.revision)
