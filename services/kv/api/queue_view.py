"""This member's view of one lock's queue, shared by all its clients that wait for the lock.

One watch serves all of them, so neither a new waiter nor a handover reads the entire queue. The view may be stale. That
is safe: no entry is ever inserted before an existing one, so an entry seen as the oldest is the oldest if it still
exists.
"""

import asyncio
from contextlib import aclosing
from typing import NamedTuple

from cluster.clients.kv.ranges import prefix_end
from cluster.clients.kv.recipes import lock_name_of_entry, queue_prefix
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from services.kv.api.local_client import LocalKvClient
from services.kv.errors import RequestRejected


class QueueEntry(NamedTuple):
    """The key that represents one holder or waiter in a lock's queue."""

    key: bytes
    create_revision: int


class QueueEntryStatus(NamedTuple):
    """The state of a lock queue entry, as last seen by this member's watch."""

    oldest: QueueEntry | None
    """The oldest entry of the queue, or None if the observed entry was deleted."""
    revision: int
    """The revision up to which this member's watch has observed all changes to the lock queue."""


class LockQueueView:
    """A local copy of one lock's queue, which `run` keeps current with a watch."""

    def __init__(self, services: LocalKvClient, name: bytes) -> None:
        self.users = 0
        """The number of callers that share this copy of the lock queue."""
        self._services = services
        self._name = name
        self._create_revisions: dict[bytes, int] = {}
        """The create revision of each key in the lock queue, oldest first."""
        self._revision = 0
        self._waiting: dict[bytes, dict[asyncio.Future[QueueEntryStatus], tuple[QueueEntry, bool]]] = {}
        """The waiting futures by key, each with its queue entry and whether it waits to become the oldest entry."""
        self._refused: RequestRejected | None = None

    async def run(self) -> None:
        """Reads the lock queue and then watches it, until the task is cancelled or a request fails."""
        prefix = queue_prefix(self._name)
        try:
            while True:
                queue = await self._services.read_lock_queue(self._name)
                self._create_revisions = {pair.key: pair.create_revision for pair in queue.oldest_first()}
                self._revision = queue.revision
                for key in tuple(self._waiting):
                    self._wake_waiters(key)
                async with aclosing(self._services.watch_events(queue.revision, prefix, prefix_end(prefix))) as events:
                    async for _, event in events:
                        self._apply_event(event)
        except RequestRejected as refused:
            self.fail(refused)

    def fail(self, refused: RequestRejected) -> None:
        """Fails the current and all later waits."""
        self._refused = refused
        for waiting in self._waiting.values():
            for future in waiting:
                if not future.done():
                    future.set_exception(refused)

    async def wait_for_entry(self, place: QueueEntry, *, until_oldest: bool) -> QueueEntryStatus:
        """Waits until the entry `place` is observed or, with `until_oldest`, is first in the queue or deleted. Raises
        RequestRejected.
        """
        if self._refused is not None:
            raise self._refused
        future: asyncio.Future[QueueEntryStatus] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(place.key, {})[future] = (place, until_oldest)
        self._wake_waiters(place.key)
        try:
            return await future
        finally:
            del self._waiting[place.key][future]
            if not self._waiting[place.key]:
                del self._waiting[place.key]

    def _apply_event(self, event: Event) -> None:
        pair = event.kv
        if event.type == Event.DELETE or lock_name_of_entry(pair.key, pair.lease) != self._name:
            self._create_revisions.pop(pair.key, None)
        elif self._create_revisions.get(pair.key) != pair.create_revision:
            self._create_revisions.pop(pair.key, None)
            self._create_revisions[pair.key] = pair.create_revision
        self._revision = pair.mod_revision
        self._wake_waiters(pair.key)
        if self._create_revisions:
            self._wake_waiters(next(iter(self._create_revisions)))

    def _wake_waiters(self, key: bytes) -> None:
        for future, (entry, until_oldest) in self._waiting.get(key, {}).items():
            if future.done() or self._revision < entry.create_revision:
                continue
            if self._create_revisions.get(key) != entry.create_revision:
                future.set_result(QueueEntryStatus(None, self._revision))
                continue
            oldest = QueueEntry(*next(iter(self._create_revisions.items())))
            if oldest == entry or not until_oldest:
                future.set_result(QueueEntryStatus(oldest, self._revision))
