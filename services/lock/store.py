"""The lock service's kv transactions.

Each transaction is idempotent, so it can be retried. An entry is written only if it is unchanged since it was read.

A transaction cannot distinguish a lock's entries from other keys under its name; it can only count them all. If there
is one key, its owner holds the lock. Otherwise the queue must be read (`read_lock_queue`) or watched (`view.py`).

There may be many such keys, and a candidate's value may be large, so keys are read first and values only as needed.
"""

import asyncio
import logging
from functools import lru_cache

import msgspec

from cluster.clients.kv import KvClient, KvError, prefix_end
from cluster.clients.kv.client import TxnResult
from cluster.clients.kv.recipes import collect_lock_queue_entries, lock_name_of_entry, queue_prefix, queue_range_request
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from runtime.tasks import TaskScope
from services.lock.limits import LockRequestError, SessionGone, SessionSuperseded
from services.lock.queue import QueueEntry
from services.lock.records import decode_entry, encode_entry, to_queue_entry

PAUSE_S = 1.0
ORPHAN_REMOVAL_S = 20.0
"""Seconds to keep deleting a lock entry whose write timed out in kv (7 s), since it may still commit."""
CONCURRENT_REMOVALS_MAX = 10_000
"""Maximum orphaned holds being removed concurrently. Others remain until their session ends."""
CACHED_TRANSACTIONS_MAX = 256
"""The number of serialized acquire and release transactions that are cached. Sessions usually take the same locks
repeatedly, and parsing a transaction is much cheaper than building its nested messages.
"""

_log = logging.getLogger(__name__)


class QueueSnapshot(msgspec.Struct, frozen=True):
    """All entries of a lock's queue, oldest first."""

    entries: list[QueueEntry]
    revision: int
    """The kv revision up to which `entries` includes all changes. It may also include later changes."""


async def read_lock_queue(kv: KvClient, name: str, *, with_modes: bool) -> QueueSnapshot:
    """Reads a lock's queue. Unless `with_modes`, every entry is treated as exclusive. Raises KvError."""
    lock = name.encode()
    queue = await collect_lock_queue_entries(kv.pages(queue_range_request(lock)), lock)
    if not with_modes:
        return QueueSnapshot([to_queue_entry(pair) for pair in queue.oldest_first()], queue.revision)
    entries: list[QueueEntry] = []
    for run in queue.runs:
        async for page in kv.pages(pb.RangeRequest(key=run[0].key, range_end=run[-1].key + b"\0")):
            pairs = [pair for pair in page.kvs if lock_name_of_entry(pair.key, pair.lease) == lock]
            entries.extend(map(to_queue_entry, pairs))
    return QueueSnapshot(sorted(entries, key=lambda entry: entry.create_revision), queue.revision)


async def read_leader(kv: KvClient, name: str) -> KeyValue | None:
    """Returns the oldest entry of a queue with its value, or None if the queue is empty. Raises KvError."""
    lock = name.encode()
    while True:
        queue = await collect_lock_queue_entries(kv.pages(queue_range_request(lock)), lock)
        pairs = queue.oldest_first()
        if not pairs:
            return None
        oldest = pairs[0]
        current = _first_key_value(await kv.range(pb.RangeRequest(key=oldest.key)))
        # Retry if the entry was deleted or recreated between the two reads.
        if current is not None and current.create_revision == oldest.create_revision:
            return current


class EnqueueResult(msgspec.Struct, frozen=True):
    """The result of enqueuing for a lock: the new or existing queue entry, and the queue's key count."""

    pair: KeyValue
    keys: int
    """The number of keys in the lock's queue when the entry was enqueued, including the entry's own."""


class CasSuccess(msgspec.Struct, frozen=True):
    """The result of a successful compare-and-swap update or removal of a lock queue entry."""

    mod_revision: int


class CasConflict(msgspec.Struct, frozen=True):
    """The result of a failed comparison: the entry was not at the expected revision."""

    pair: KeyValue | None
    is_repeated: bool
    """True if the transaction was retried, so an earlier attempt may have made the change."""


class SessionVersion(msgspec.Struct, frozen=True):
    """The version of a session's record that the current stream owns.

    A stream that resumes a session rewrites the record. Delayed transactions from earlier streams then fail their
    comparison with the old version and have no effect.
    """

    lease: int
    key: bytes
    revision: int
    """The modification revision of the session's record in kv."""


class EntryStore:
    """Reads and writes queue entries. Methods raise KvError, or SessionSuperseded if another stream resumed the
    session.
    """

    def __init__(self, kv: KvClient) -> None:
        self._kv = kv

    async def enqueue(self, name: str, key: bytes, version: SessionVersion, value: bytes) -> EnqueueResult:
        """Appends an entry to a lock's wait queue, or returns the existing entry with this key."""
        request = pb.TxnRequest.FromString(_encode_enqueue(name, key, version))
        request.success[0].request_put.value = value
        result = await self._kv.txn(request)
        response = result.response
        key_count = response.responses[-1].response_range.count  # Both branches end with the count.
        if response.succeeded:
            return EnqueueResult(_new_key_value(key, value, version.lease, response), key_count)
        entry, session, _ = response.responses
        _check_session_version(version, session.response_range)
        return EnqueueResult(entry.response_range.kvs[0], key_count)

    async def enqueue_if_empty(
        self, name: str, key: bytes, version: SessionVersion, value: bytes
    ) -> EnqueueResult | None:
        """Creates a queue entry only if the lock's prefix has no keys. Otherwise returns None."""
        prefix = queue_prefix(name.encode())
        empty = pb.Compare(
            key=prefix,
            range_end=prefix_end(prefix),
            target=pb.Compare.CREATE,
            result=pb.Compare.EQUAL,
            create_revision=0,
        )
        answer = await self._kv.txn(
            pb.TxnRequest(
                compare=[empty, _mod_revision_equals(version.key, version.revision)],
                success=[_put_op(key, value, version.lease)],
                failure=[_get_op(version.key)],
            )
        )
        response = answer.response
        if response.succeeded:
            return EnqueueResult(_new_key_value(key, value, version.lease, response), keys=1)
        _check_session_version(version, response.responses[0].response_range)
        return None

    async def find(self, name: str, key: bytes) -> EnqueueResult | None:
        """Returns the queue entry at `key` and the number of keys under the lock's prefix, or None."""
        answer = await self._kv.txn(pb.TxnRequest(success=[_get_op(key), _count_op(name)]))
        entry, count = answer.response.responses
        pair = _first_key_value(entry.response_range)
        return EnqueueResult(pair, count.response_range.count) if pair is not None else None

    async def read_entries(self, name: str, *, with_modes: bool) -> list[QueueEntry]:
        """Returns a lock's entries, oldest first. Unless `with_modes`, every entry is treated as exclusive."""
        snapshot = await read_lock_queue(self._kv, name, with_modes=with_modes)
        return snapshot.entries

    async def compare_and_swap(
        self, key: bytes, lease: int, value: bytes, mod_revision: int
    ) -> CasSuccess | CasConflict:
        answer = await self._kv.txn(
            pb.TxnRequest(
                compare=[_mod_revision_equals(key, mod_revision)],
                success=[_put_op(key, value, lease)],
                failure=[_get_op(key)],
            )
        )
        return _to_cas_result(answer)

    async def compare_and_delete(self, key: bytes, mod_revision: int) -> CasSuccess | CasConflict:
        request = pb.TxnRequest.FromString(_encode_delete(key))
        request.compare[0].mod_revision = mod_revision
        return _to_cas_result(await self._kv.txn(request))

    async def read(self, key: bytes) -> KeyValue | None:
        return _first_key_value(await self._kv.range(pb.RangeRequest(key=key)))

    async def remove_hold(self, key: bytes, version: SessionVersion, hold_id: int) -> bool:
        """Removes one acquisition, and its queue key if none remain. Returns False on a concurrent change."""
        answer = await self._kv.txn(pb.TxnRequest(success=[_get_op(key), _get_op(version.key)]))
        entry, session = answer.response.responses
        _check_session_version(version, session.response_range)
        pair = _first_key_value(entry.response_range)
        record = decode_entry(pair.value) if pair is not None else None
        if pair is None or record is None or hold_id not in record.holds:
            return True
        holds = tuple(hold for hold in record.holds if hold != hold_id)
        if holds:
            value = encode_entry(msgspec.structs.replace(record, holds=holds))
            result = await self.compare_and_swap(key, pair.lease, value, pair.mod_revision)
        else:
            result = await self.compare_and_delete(key, pair.mod_revision)
        return isinstance(result, CasSuccess)


@lru_cache(CACHED_TRANSACTIONS_MAX)
def _encode_enqueue(name: str, key: bytes, version: SessionVersion) -> bytes:
    """Serializes the transaction of `EntryStore.enqueue`, without the entry's value."""
    return pb.TxnRequest(
        compare=[_create_revision_equals(key, 0), _mod_revision_equals(version.key, version.revision)],
        success=[_put_op(key, b"", version.lease), _count_op(name)],
        failure=[_get_op(key), _get_op(version.key), _count_op(name)],
    ).SerializeToString()


@lru_cache(CACHED_TRANSACTIONS_MAX)
def _encode_delete(key: bytes) -> bytes:
    """Serializes the transaction of `EntryStore.compare_and_delete`, without the expected revision."""
    return pb.TxnRequest(
        compare=[_mod_revision_equals(key, 0)],
        success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))],
        failure=[_get_op(key)],
    ).SerializeToString()


def _to_cas_result(answer: TxnResult) -> CasSuccess | CasConflict:
    if answer.response.succeeded:
        return CasSuccess(answer.response.header.revision)
    return CasConflict(_first_key_value(answer.response.responses[0].response_range), answer.is_repeated)


def _new_key_value(key: bytes, value: bytes, lease: int, response: pb.TxnResponse) -> KeyValue:
    revision = response.header.revision
    return KeyValue(key=key, value=value, lease=lease, create_revision=revision, mod_revision=revision)


def _check_session_version(version: SessionVersion, response: pb.RangeResponse) -> None:
    session = _first_key_value(response)
    if session is None:
        raise SessionGone("the session is over: its record is gone")
    if session.mod_revision != version.revision:
        raise SessionSuperseded


def _create_revision_equals(key: bytes, revision: int) -> pb.Compare:
    return pb.Compare(key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=revision)


def _mod_revision_equals(key: bytes, revision: int) -> pb.Compare:
    return pb.Compare(key=key, target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=revision)


def _put_op(key: bytes, value: bytes, lease: int) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))


def _get_op(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key))


def _count_op(name: str) -> pb.RequestOp:
    prefix = queue_prefix(name.encode())
    return pb.RequestOp(request_range=pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), count_only=True))


def _first_key_value(response: pb.RangeResponse) -> KeyValue | None:
    return response.kvs[0] if response.kvs else None


class OrphanedHoldRemover:
    """Removes orphaned holds that indeterminate kv transactions may create.

    kv may apply a timed-out transaction seconds later. The client has already received an error, so the resulting entry
    would block the lock until the session ends. The remover therefore polls for it for longer than kv can delay it.
    """

    def __init__(self, store: EntryStore) -> None:
        self._store = store
        self._scope: TaskScope | None = None
        self._removing: set[tuple[bytes, int]] = set()

    def __len__(self) -> int:
        return len(self._removing)

    def set_task_scope(self, scope: TaskScope) -> None:
        """Sets the task scope that runs the removal of orphaned holds. Removal does not start before this call."""
        self._scope = scope

    def remove_later(self, key: bytes, version: SessionVersion, hold_id: int) -> None:
        """Removes a lock hold in the background, even one created later, unless the client resumes its session."""
        if self._scope is None or (key, hold_id) in self._removing or len(self._removing) >= CONCURRENT_REMOVALS_MAX:
            return
        self._removing.add((key, hold_id))
        self._scope.spawn(self._poll_and_remove(key, version, hold_id), name="remove_later")

    async def _poll_and_remove(self, key: bytes, version: SessionVersion, hold_id: int) -> None:
        try:
            for _ in range(int(ORPHAN_REMOVAL_S / PAUSE_S)):
                try:
                    await self._store.remove_hold(key, version, hold_id)
                except LockRequestError:
                    # The session has ended, or a new stream has resumed it and fenced off this stream's writes.
                    return
                except KvError as error:
                    _log.debug("failed to remove an orphaned hold; retrying", extra={"reason": error.message})
                await asyncio.sleep(PAUSE_S)
        finally:
            self._removing.discard((key, hold_id))
