"""A process's watched copy of one lock's queue, which notifies the entries of its sessions.

One kv watch serves all of the process's sessions that hold or wait for a lock. Each process therefore receives one
event per release, however many of its sessions are waiting, and wakes only those that are granted. The rejected
alternative, in which each waiter watches its predecessor, costs an additional watch and read per handover
(docs/decisions/0016-lock-service.md).

A view may lag behind kv. `services/lock/queue.py` explains why that is safe.

Values can be large, so they are read only when needed: all of them for listeners that can share the lock, and the
leader's for observers.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Protocol

from cluster.clients.kv import KvClient, KvError, Watch, prefix_end
from cluster.clients.kv.recipes import lock_name_of_entry, queue_prefix
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest
from cluster.pb.etcd.mvccpb.kv_pb2 import Event, KeyValue
from services.lock.metrics import LockCounters
from services.lock.queue import LockQueue, QueueEntry
from services.lock.records import to_queue_entry
from services.lock.store import read_lock_queue

LINGER_S = 1.0
"""Seconds for which an unused lock queue stays watched, so that the watch can be reused."""
REREAD_PAUSE_S = 0.2

_log = logging.getLogger(__name__)


class EntryListener(Protocol):
    """A queue entry of a local session, which is notified when it is granted or removed."""

    key: bytes
    create_revision: int

    @property
    def is_shareable(self) -> bool:
        """Whether the entry can hold the lock together with other entries, so that their lock modes matter."""

    def on_granted(self, oldest: QueueEntry) -> None:
        """Called when the lock is granted to the queue entry. `oldest` is the entry of the oldest current holder."""

    def on_removed(self) -> None:
        """Called when another party removes the key. This is the last notification."""


class ElectionObserver(Protocol):
    """A subscriber to an election's leader changes."""

    def on_leader_changed(self, head: KeyValue | None) -> None:
        """Called when the head of the election queue or its value changes. `head` is None for an empty queue."""


class LockQueueCache:
    """A local copy of one lock's queue, kept current by a kv watch."""

    def __init__(
        self, name: str, kv: KvClient, counters: LockCounters, on_idle: Callable[["LockQueueCache"], None]
    ) -> None:
        self.name = name
        self._lock = name.encode()
        self._kv = kv
        self._counters = counters
        self._on_idle = on_idle
        self._queue = LockQueue()
        self._has_modes = False
        """Whether the lock mode of every queue entry is known. If not, initially read entries count as exclusive."""
        self._listeners: dict[bytes, EntryListener] = {}
        self._waiting: set[bytes] = set()
        """The keys of the listeners that have not been granted the lock."""
        self._observers: dict[ElectionObserver, tuple[bytes, int] | None] = {}
        """The key and revision of the last leader entry sent to each election observer; None if none was sent."""
        self._head: KeyValue | None = None
        """The most recently read first entry of the queue, with its value."""
        self._head_reader: asyncio.Task[None] | None = None
        """The task that is reading the value of the first entry, or None."""
        self._revision = 0
        """The revision up to which the queue is current, or 0 before the initial read."""
        self._watch: Watch | None = None
        """The kv watch, or None while the queue is not loaded."""
        self._reader: asyncio.Task[None] | None = None
        """The task that is loading the queue and will then start the watch, or None."""
        self._idle_timer: asyncio.TimerHandle | None = None

    def is_loaded(self, *, with_modes: bool) -> bool:
        """Returns whether the lock queue is loaded, including each entry's lock mode if `with_modes`."""
        return self._watch is not None and (self._has_modes or not with_modes)

    def entries(self) -> list[QueueEntry]:
        return list(self._queue)

    @property
    def waiter_count(self) -> int:
        return len(self._waiting)

    def add_listener(self, listener: EntryListener, *, is_granted: bool) -> None:
        self._listeners[listener.key] = listener
        if not is_granted:
            self._waiting.add(listener.key)
            if listener.is_shareable and not self._has_modes:
                self._restart_watch()
        self._ensure_watching()
        if self._revision >= listener.create_revision:
            self._drop_if_removed(listener)
            self._notify_granted()

    def remove_listener(self, listener: EntryListener) -> None:
        if self._listeners.get(listener.key) is listener:
            del self._listeners[listener.key]
            self._waiting.discard(listener.key)
            self._schedule_idle_close()

    def add_observer(self, observer: ElectionObserver) -> None:
        """Subscribes an observer to leader changes, and sends it the current leader if that is known."""
        self._observers[observer] = None
        self._ensure_watching()
        self._notify_observers()

    def remove_observer(self, observer: ElectionObserver) -> None:
        self._observers.pop(observer, None)
        self._schedule_idle_close()

    def close(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        for reader in (self._reader, self._head_reader):
            if reader is not None:
                reader.cancel()
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None

    # ---- kv events

    def on_events(self, events: Sequence[Event], revision: int) -> None:
        removed = False
        self._counters.watch_events += len(events)
        for event in events:
            pair = event.kv
            if event.type == Event.DELETE or lock_name_of_entry(pair.key, pair.lease) != self._lock:
                # A key detached from its lease is no longer an entry. Most other such keys never were entries.
                if self._queue.remove(pair.key) is not None:
                    removed = True
                listener = self._listeners.get(pair.key)
                if listener is not None and listener.create_revision < pair.mod_revision:
                    self._drop_listener(listener)
            else:
                self._queue.put(to_queue_entry(pair))
                if self._observers:
                    first = next(iter(self._queue))
                    if pair.key == first.key:
                        self._head = pair
        self._revision = max(self._revision, revision)
        if removed or self._waiting:
            self._notify_granted()
        self._notify_observers()

    def on_gap(self) -> None:
        self._watch = None
        # If kv has returned to a savepoint, it will use the known revisions again for other entries.
        self._revision = 0
        self._head = None
        self._restart_watch()

    # ---- internals

    def _ensure_watching(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
            self._idle_timer = None
        if self._watch is None and self._reader is None:
            self._reader = asyncio.create_task(self._load_and_watch(), name=f"view of {self.name}")

    def _schedule_idle_close(self) -> None:
        if not self._listeners and not self._observers and self._idle_timer is None:
            self._idle_timer = asyncio.get_running_loop().call_later(LINGER_S, self._on_idle, self)

    def _restart_watch(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None
        if self._reader is None and (self._listeners or self._observers):
            self._reader = asyncio.create_task(self._load_and_watch(), name=f"view of {self.name}")

    async def _load_and_watch(self) -> None:
        while True:
            with_modes = self._has_shared_mode_waiter()
            try:
                snapshot = await read_lock_queue(self._kv, self.name, with_modes=with_modes)
            except KvError as error:
                _log.warning(
                    "failed to read a lock queue; retrying", extra={"lock": self.name, "reason": error.message}
                )
                await asyncio.sleep(REREAD_PAUSE_S)
                continue
            # Read again if a waiter that needs the modes arrived during the read.
            if with_modes or not self._has_shared_mode_waiter():
                break
        self._reader = None
        self._queue = LockQueue(snapshot.entries)
        self._revision = snapshot.revision
        self._has_modes = with_modes
        prefix = queue_prefix(self._lock)
        self._watch = self._kv.watch(prefix, prefix_end(prefix), self._revision + 1, self)
        for listener in tuple(self._listeners.values()):
            if listener.create_revision <= self._revision:
                self._drop_if_removed(listener)
        self._notify_granted()
        self._notify_observers()

    def _has_shared_mode_waiter(self) -> bool:
        return any(self._listeners[key].is_shareable for key in self._waiting)

    def _drop_if_removed(self, listener: EntryListener) -> None:
        entry = self._queue.get(listener.key)
        if entry is None or entry.create_revision != listener.create_revision:
            self._drop_listener(listener)

    def _drop_listener(self, listener: EntryListener) -> None:
        del self._listeners[listener.key]
        self._waiting.discard(listener.key)
        self._schedule_idle_close()
        listener.on_removed()

    def _notify_granted(self) -> None:
        if not self._waiting:
            return
        oldest: QueueEntry | None = None
        for entry in self._queue.holders():
            oldest = oldest or entry
            if entry.key in self._waiting and self._listeners[entry.key].create_revision == entry.create_revision:
                self._waiting.discard(entry.key)
                self._listeners[entry.key].on_granted(oldest)

    def _notify_observers(self) -> None:
        if not self._observers or self._watch is None:
            return
        first = next(iter(self._queue), None)
        head = self._head
        if first is None:
            self._head = None
        elif head is None or (head.key, head.create_revision) != (first.key, first.create_revision):
            # The value of the new first entry is unknown. The reader notifies the observers when it has the value.
            if self._head_reader is None:
                self._head_reader = asyncio.create_task(self._read_queue_head(first), name=f"head of {self.name}")
            return
        current = (self._head.key, self._head.mod_revision) if self._head is not None else (b"", 0)
        for observer, last_sent in tuple(self._observers.items()):
            if last_sent != current:
                self._observers[observer] = current
                observer.on_leader_changed(self._head)

    async def _read_queue_head(self, first: QueueEntry) -> None:
        """Reads the value of the entry that has reached the head of the lock queue, and notifies the observers."""
        pairs: Sequence[KeyValue] = ()
        is_read = True
        try:
            response = await self._kv.range(RangeRequest(key=first.key))
            pairs = response.kvs
        except KvError as error:
            _log.warning(
                "failed to read an election leader; retrying", extra={"lock": self.name, "reason": error.message}
            )
            await asyncio.sleep(REREAD_PAUSE_S)
            is_read = False
        self._head_reader = None
        if pairs and pairs[0].create_revision == first.create_revision:
            self._head = pairs[0]
        elif is_read:
            # The entry was already removed. The watch will report that, and the next head.
            return
        self._notify_observers()


class LockQueueCaches:
    """This process's watched copies of lock queues, by lock name."""

    def __init__(self, kv: KvClient, counters: LockCounters) -> None:
        self._kv = kv
        self._counters = counters
        self._views: dict[str, LockQueueCache] = {}

    def __len__(self) -> int:
        return len(self._views)

    @property
    def waiter_count(self) -> int:
        return sum(view.waiter_count for view in self._views.values())

    def get_or_create(self, name: str) -> LockQueueCache:
        view = self._views.get(name)
        if view is None:
            view = self._views[name] = LockQueueCache(name, self._kv, self._counters, self._close)
        return view

    def find(self, name: str) -> LockQueueCache | None:
        return self._views.get(name)

    def close(self) -> None:
        for view in tuple(self._views.values()):
            self._close(view)

    def _close(self, view: LockQueueCache) -> None:
        if self._views.get(view.name) is view:
            del self._views[view.name]
        view.close()
