"""The server side of etcd's lock and election recipes.

An entry is a key that is created once (`cluster.clients.kv.recipes`), and the oldest entry holds the lock. Everything
is done through calls to this member's own services, as a client would make them, so `etcdctl lock`, the lock service
and the clients of every member share the same queues.

A caller that disconnects while waiting is removed from the queue, unless its entry has become the oldest: the same
client may have retried on another member with the same lease, and may hold the lock through that entry.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass

from grpc import StatusCode

from cluster.clients.kv.ranges import prefix_end
from cluster.clients.kv.recipes import entry_key, lock_name_of_entry, queue_prefix
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import Event, KeyValue
from runtime.tasks import TaskScope
from services.kv.api.local_client import LocalKvClient
from services.kv.api.queue_view import LockQueueView, QueueEntry
from services.kv.errors import NOT_ELECTED, ROLLED_BACK, STOPPED, EtcdError, RequestRejected

LEASE_S = 60
"""TTL of the lease created for a client without one, as in etcd. It is never renewed."""
RETRY_S = 0.5


@dataclass(frozen=True, slots=True)
class ClientEntry:
    """The key that represents a client in the queue of a lock or an election."""

    place: QueueEntry
    lease: int
    entered_revision: int
    """The store's revision when the client asked to join the lock or election queue."""
    is_alone: bool
    """Whether the client's key was the only key under the lock's prefix."""


@dataclass(frozen=True, slots=True)
class AcquiredEntry:
    """A lock queue entry that holds the lock, because it is the oldest in its queue."""

    entry: ClientEntry
    revision: int
    """The kv revision at which this entry was observed to be the oldest in the lock queue."""


@dataclass(frozen=True, slots=True)
class ElectionLeader:
    """The key and value of an election's leader, as of a kv revision."""

    pair: KeyValue
    revision: int


class LockQueues:
    """All lock queues on this member. Requires `run` to be running. Its methods raise RequestRejected."""

    def __init__(self, services: LocalKvClient) -> None:
        self._services = services
        self._views: dict[bytes, tuple[LockQueueView, asyncio.Task[None]]] = {}
        self._scope: TaskScope | None = None
        """The scope of the background tasks, or None unless `run` is running."""

    async def run(self) -> None:
        """Runs the background tasks that watch contended lock queues and remove abandoned queue entries."""
        async with TaskScope("queues") as scope:
            self._scope = scope
            try:
                await asyncio.Event().wait()
            finally:
                self._scope = None

    async def acquire(self, name: bytes, lease: int, value: bytes | None = None) -> AcquiredEntry:
        """Queues a key for the lease and waits until it holds the lock. The key stores `value`, if given."""
        owns_lease = lease == 0
        if owns_lease:
            request = pb.LeaseGrantRequest(TTL=LEASE_S)
            granted = await self._services.call_unary("Lease/LeaseGrant", request, pb.LeaseGrantResponse)
            lease = granted.ID
        while True:
            if self._scope is None:
                raise RequestRejected(STOPPED)
            # Finish creating the entry even if the caller disconnects, because undoing it requires the result.
            entering = self._scope.spawn(self._create_entry(name, lease, value), name="enter")
            try:
                entry = await asyncio.shield(entering)
                if isinstance(entry, EtcdError):
                    raise RequestRejected(entry)
                if entry.is_alone:
                    return AcquiredEntry(entry, entry.entered_revision)
                async with self._shared_view(name) as view:
                    status = await view.wait_for_entry(entry.place, until_oldest=True)
                if status.oldest is not None:
                    return AcquiredEntry(entry, status.revision)
                # The entry was deleted. Recreate it at the end of the queue, unless the lease has also expired.
            except BaseException as error:
                if isinstance(error, RequestRejected) and error.refusal is ROLLED_BACK:
                    raise
                if self._scope is not None:
                    removal = self._remove_abandoned_entry(name, lease, entering, owns_lease=owns_lease)
                    self._scope.spawn(removal, name="withdraw")
                raise

    def on_rolled_back(self) -> None:
        """Fails all waiters, because the revisions of their entries may no longer exist."""
        for view, _ in self._views.values():
            view.fail(RequestRejected(ROLLED_BACK))
        self._views.clear()

    async def update_value(self, key: bytes, create_revision: int, value: bytes) -> int:
        put = pb.PutRequest(key=key, value=value, ignore_lease=True)
        response = await self._txn_if_exists(QueueEntry(key, create_revision), pb.RequestOp(request_put=put))
        if not response.succeeded:
            raise RequestRejected(NOT_ELECTED)
        return response.header.revision

    async def remove_entry(self, key: bytes, create_revision: int) -> int:
        """Deletes a client's key from a lock queue if it exists, and returns the store's revision."""
        delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        response = await self._txn_if_exists(QueueEntry(key, create_revision), delete)
        return response.header.revision

    async def delete_key(self, key: bytes) -> int:
        """Deletes a key unconditionally, and returns the store's revision after the deletion."""
        request = pb.DeleteRangeRequest(key=key)
        response = await self._services.call_unary("KV/DeleteRange", request, pb.DeleteRangeResponse)
        return response.header.revision

    async def get_leader(self, name: bytes) -> tuple[ElectionLeader | None, int]:
        """Returns the leader of election `name`, if any, and the revision at which it was read."""
        while True:
            queue = await self._services.read_lock_queue(name)
            pairs = queue.oldest_first()
            if not pairs:
                return None, queue.revision
            oldest = pairs[0]
            response = await self._services.call_unary("KV/Range", pb.RangeRequest(key=oldest.key), pb.RangeResponse)
            # Retry if the entry was deleted or recreated between the two reads.
            if response.kvs and response.kvs[0].create_revision == oldest.create_revision:
                revision = response.header.revision
                return ElectionLeader(response.kvs[0], revision), revision

    async def observe_leaders(self, name: bytes) -> AsyncGenerator[ElectionLeader, None]:
        """Yields the leader of election `name` once there is one, and again when it or its value changes."""
        prefix = queue_prefix(name)
        while True:
            leader, revision = await self.get_leader(name)
            if leader is None:
                async with aclosing(self._services.watch_events(revision, prefix, prefix_end(prefix))) as events:
                    async for _, event in events:
                        if event.type == Event.PUT and lock_name_of_entry(event.kv.key, event.kv.lease) == name:
                            break
                continue
            yield leader
            async with aclosing(self._services.watch_events(revision, leader.pair.key)) as events:
                async for revision, event in events:
                    if event.type == Event.DELETE or lock_name_of_entry(event.kv.key, event.kv.lease) != name:
                        break
                    yield ElectionLeader(event.kv, revision)

    # ---- internals

    async def _create_entry(self, name: bytes, lease: int, value: bytes | None) -> ClientEntry | EtcdError:
        """Creates or finds the queue entry of `lease`. Returns errors, because raising would end the task scope."""
        key = entry_key(name, lease)
        prefix = queue_prefix(name)
        count = pb.RequestOp(request_range=pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), count_only=True))
        request = pb.TxnRequest(
            compare=[_compare_entry_exists(QueueEntry(key, create_revision=0))],  # Succeeds if the key is absent.
            success=[pb.RequestOp(request_put=pb.PutRequest(key=key, value=value or b"", lease=lease)), count],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key)), count],
        )
        try:
            response = await self._services.call_unary("KV/Txn", request, pb.TxnResponse)
            created = revision = response.header.revision
            if not response.succeeded:
                existing = response.responses[0].response_range.kvs[0]
                created = existing.create_revision
                if value is not None and value != existing.value:
                    await self.update_value(key, created, value)
        except RequestRejected as refused:
            return refused.refusal
        queue_length = response.responses[1].response_range.count
        return ClientEntry(QueueEntry(key, created), lease, revision, is_alone=queue_length == 1)

    async def _remove_abandoned_entry(
        self, name: bytes, lease: int, entering: "asyncio.Task[ClientEntry | EtcdError]", *, owns_lease: bool
    ) -> None:
        """Removes an abandoned queue entry if it is waiting. If `owns_lease`, revokes the lease created for it."""
        entry = await entering
        while True:
            try:
                if owns_lease:
                    await self._services.call_unary(
                        "Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), pb.LeaseRevokeResponse
                    )
                    return
                if isinstance(entry, EtcdError):
                    place = await self._find_queue_entry(name, entry_key(name, lease))
                else:
                    place = entry.place
                if place is None:
                    return
                if await self._try_remove_waiter(name, place):
                    return
            except RequestRejected as refused:
                if refused.refusal.code is not StatusCode.UNAVAILABLE:
                    return
                await asyncio.sleep(RETRY_S)

    async def _try_remove_waiter(self, name: bytes, place: QueueEntry) -> bool:
        """Deletes the queue entry `place` unless it holds the lock. Returns False if the caller must retry."""
        async with self._shared_view(name) as view:
            status = await view.wait_for_entry(place, until_oldest=False)
        oldest = status.oldest
        if oldest is None or oldest == place:
            return True
        # While an older entry exists, this one cannot hold the lock.
        request = pb.TxnRequest(
            compare=[_compare_entry_exists(oldest), _compare_entry_exists(place)],
            success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=place.key))],
        )
        response = await self._services.call_unary("KV/Txn", request, pb.TxnResponse)
        return response.succeeded

    async def _find_queue_entry(self, name: bytes, key: bytes) -> QueueEntry | None:
        """Returns the lock queue entry at `key`, if a request with an unknown outcome created it."""
        queue = await self._services.read_lock_queue(name)
        for pair in queue.oldest_first():
            if pair.key == key:
                return QueueEntry(key, pair.create_revision)
        return None

    @asynccontextmanager
    async def _shared_view(self, name: bytes) -> AsyncIterator[LockQueueView]:
        """Yields the in-memory copy of lock `name`'s queue, which all of its local waiters share."""
        if self._scope is None:
            raise RequestRejected(STOPPED)
        view, task = self._views.get(name, (None, None))
        if view is None or task is None or task.done():
            view = LockQueueView(self._services, name)
            task = self._scope.spawn(view.run(), name="view")
            self._views[name] = (view, task)
        view.users += 1
        try:
            yield view
        finally:
            view.users -= 1
            if not view.users:
                task.cancel()
                if self._views.get(name) == (view, task):
                    del self._views[name]

    async def _txn_if_exists(self, place: QueueEntry, operation: pb.RequestOp) -> pb.TxnResponse:
        request = pb.TxnRequest(compare=[_compare_entry_exists(place)], success=[operation])
        return await self._services.call_unary("KV/Txn", request, pb.TxnResponse)


def _compare_entry_exists(place: QueueEntry) -> pb.Compare:
    return pb.Compare(
        key=place.key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=place.create_revision
    )
