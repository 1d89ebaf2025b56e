"""Writes to kv: plans become transactions, and TTL checks use leases.

Concurrent plans are batched into one transaction, which costs kv one log entry. Each plan is a nested transaction with
its own comparisons. kv evaluates all comparisons before it writes, so two plans are batched only if neither writes a
key that the other writes or compares. Otherwise both could succeed although the second would fail in serial order.

One transaction is in flight at a time, and the plans that arrive meanwhile form the next batch. A second one would
halve the batches, and each batch costs a round of replication and a watch response to every process.
When kv does not respond to a transaction, the queued plans fail with it, so that none waits for two timeouts.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

import grpc

from cluster.clients.kv import KvClient, KvError, KvRefused, KvUnavailable, prefix_end
from cluster.clients.kv.client import TxnResult
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.orrery.kv.v1.leased_txn_pb2 import GrantAndTxnRequest
from net.trace_context import CURRENT_TRACE
from net.tracing import Span
from services.registry.interface import InvalidRequest, RegistryError, StoreUnavailable
from services.registry.limits import RECORD_BYTES_MAX
from services.registry.mirror import CatalogueMirror
from services.registry.records import PREFIX, KeyKind, encode_key, encode_value, node_key_prefix
from services.registry.store import CommitOutcome, LeaseExpired
from services.registry.write_plans import PlannedKvWrite, WritePlan

PLANS_MAX = 32
"""Maximum `WritePlan`s per kv transaction. Even the largest plans stay below kv's limit of 128 operations."""
BYTES_MAX = 512 * 1024
"""The maximum size in bytes of a kv transaction that batches several write plans."""

# Reading an enum value from a protobuf class searches its descriptor each time.
_MOD = pb.Compare.MOD
_EQUAL = pb.Compare.EQUAL
_EMPTY_READ = pb.RequestOp(request_range=pb.RangeRequest(key=PREFIX, keys_only=True))
"""The operation of a transaction without writes: an empty read that forces a round trip to the leader."""
QUEUED_REVOCATIONS_MAX = 65_536
"""Maximum number of leases queued for revocation. Further ones are left to expire."""
REVOKE_WORKERS = 8

_log = logging.getLogger(__name__)


class ConditionalWrite(NamedTuple):
    """A kv transaction, with the keys that determine whether it can be batched with another."""

    request: pb.TxnRequest
    writes: AbstractSet[Hashable]
    touches: AbstractSet[Hashable]
    """The keys that the transaction writes or compares."""
    is_alone: bool
    """Whether it cannot be batched: it uses a key range, which conflict detection omits."""
    grants: Sequence[pb.LeaseGrantRequest] = ()
    """The new leases that the transaction's puts use."""


class _QueuedPlan:
    """A queued write and the future for its outcome."""

    __slots__ = ("answer", "grants", "is_alone", "request", "size", "touches", "trace", "writes")

    def __init__(self, write: ConditionalWrite) -> None:
        self.request = write.request
        self.size = write.request.ByteSize()
        self.writes = write.writes
        self.touches = write.touches
        self.is_alone = write.is_alone
        self.grants = write.grants
        self.trace = CURRENT_TRACE.get()
        self.answer: asyncio.Future[CommitOutcome] = asyncio.get_running_loop().create_future()


class TransactionBatcher:
    """Batches the conditional writes (`WritePlan`) of one process into shared kv transactions."""

    def __init__(self, kv: KvClient, *, repeat: bool = True) -> None:
        """Creates a batcher. With `repeat`, a transaction with an unknown outcome is sent again."""
        self._kv = kv
        self._repeat = repeat
        self._queue: deque[_QueuedPlan] = deque()
        self._sender: asyncio.Task[None] | None = None
        self.plans = 0
        self.transactions = 0

    async def commit(self, plan: WritePlan) -> CommitOutcome:
        """Commits a write plan to kv. Raises KvError, or InvalidRequest if a record is too large."""
        writes = set(plan.writes)
        touches = writes | plan.guards.keys()
        grants = [pb.LeaseGrantRequest(ID=plan.writes[key].lease, TTL=ttl_s) for key, ttl_s in plan.beats.items()]
        is_alone = bool(plan.empty_nodes)
        return await self.submit(ConditionalWrite(to_txn_request(plan), writes, touches, is_alone, grants))

    async def submit(self, write: ConditionalWrite) -> CommitOutcome:
        """Commits a transaction to kv. Raises KvError."""
        queued = _QueuedPlan(write)
        self._queue.append(queued)
        if self._sender is None or self._sender.done():
            self._sender = asyncio.create_task(self._send_queued(), name="registry-transactions")
        return await queued.answer

    async def _send_queued(self) -> None:
        while self._queue:
            await self._send_batch(list(self._take_batch()))

    def _take_batch(self) -> Iterator[_QueuedPlan]:
        """Dequeues and yields the first queued write plan, and the next ones that can share its kv transaction."""
        first = self._queue.popleft()
        yield first
        if first.is_alone:
            return
        writes = set(first.writes)
        touches = set(first.touches)
        size = first.size
        count = 1
        while self._queue and count < PLANS_MAX:
            following = self._queue[0]
            size += following.size
            if following.is_alone or size > BYTES_MAX:
                return
            if not following.writes.isdisjoint(touches) or not following.touches.isdisjoint(writes):
                return
            writes |= following.writes
            touches |= following.touches
            count += 1
            yield self._queue.popleft()

    async def _send_batch(self, batch: list[_QueuedPlan], *, is_repeated: bool = False) -> None:
        """Commits a batch and answers its plans. `is_repeated` means that an earlier batch may have applied them."""
        batch = [queued for queued in batch if not queued.answer.done()]
        if not batch:
            return
        # The task may have inherited another request's trace. A shared transaction joins its first recorded one.
        CURRENT_TRACE.set(None)
        for queued in batch:
            if isinstance(queued.trace, Span):
                CURRENT_TRACE.set(queued.trace)
                break
        self.plans += len(batch)
        self.transactions += 1
        responses: Sequence[pb.ResponseOp] = ()
        grants = [grant for queued in batch for grant in queued.grants]
        try:
            if len(batch) == 1:
                result = await self._send(batch[0].request, grants)
                responses = result.response.responses
                succeeded = [result.response.succeeded]
            else:
                request = pb.TxnRequest(success=[pb.RequestOp(request_txn=queued.request) for queued in batch])
                result = await self._send(request, grants)
                succeeded = [response.response_txn.succeeded for response in result.response.responses]
        except KvRefused as refused:
            # kv rejects the whole batch if one plan is invalid, and writes nothing. Retry each plan alone.
            if len(batch) > 1:
                is_repeated = self._repeat and not refused.definite
                await asyncio.gather(*(self._send_batch([queued], is_repeated=is_repeated) for queued in batch))
                return
            _fail_batch(batch, refused)
        except KvUnavailable as error:
            _fail_batch(batch, KvUnavailable(error.code, error.message, definite=error.definite and not is_repeated))
            _fail_batch(self._queue, KvUnavailable(error.code, error.message, definite=True))
            self._queue.clear()
        except BaseException as error:
            _fail_batch(batch, error)
            if not isinstance(error, Exception):
                _fail_batch(self._queue, error)
                raise
        else:
            revision = result.response.header.revision
            is_repeated = is_repeated or result.is_repeated
            for queued, done in zip(batch, succeeded, strict=True):
                if not queued.answer.done():
                    queued.answer.set_result(CommitOutcome(done, revision, is_repeated, responses))

    async def _send(self, request: pb.TxnRequest, grants: Sequence[pb.LeaseGrantRequest]) -> TxnResult:
        if grants:
            return await self._kv.grant_and_txn(GrantAndTxnRequest(grants=grants, txn=request), repeat=self._repeat)
        return await self._kv.txn(request, repeat=self._repeat)


def _fail_batch(batch: Iterable[_QueuedPlan], error: BaseException) -> None:
    for queued in batch:
        if queued.answer.done():
            continue
        if isinstance(error, asyncio.CancelledError):
            queued.answer.cancel()
        else:
            queued.answer.set_exception(error)


def to_txn_request(plan: WritePlan) -> pb.TxnRequest:
    """Converts a `WritePlan` to a kv transaction request."""
    # Filling the parts in place avoids a copy at each level of nesting.
    request = pb.TxnRequest()
    comparisons = request.compare
    for key, revision in plan.guards.items():
        comparisons.add(key=encode_key(key), target=_MOD, result=_EQUAL, mod_revision=revision)
    for node in plan.empty_nodes:
        comparisons.append(_node_is_empty_condition(node))
    operations = request.success
    for write in plan.writes.values():
        _fill_request_op(operations.add(), write)
    if not plan.writes:
        operations.append(_EMPTY_READ)
    return request


def _fill_request_op(operation: pb.RequestOp, write: PlannedKvWrite) -> None:
    key = encode_key(write.key)
    if write.value is None:
        operation.request_delete_range.key = key
        return
    value = encode_value(write.value)
    if len(value) > RECORD_BYTES_MAX:
        raise InvalidRequest(f"{write.key.id or write.key.name!r} takes {len(value)} bytes; at most {RECORD_BYTES_MAX}")
    put = operation.request_put
    put.key = key
    put.value = value
    put.lease = write.lease


def _node_is_empty_condition(node: str) -> pb.Compare:
    prefix = node_key_prefix(KeyKind.INSTANCE, node)
    return pb.Compare(
        key=prefix, range_end=prefix_end(prefix), target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=0
    )


class KvStore:
    """A `RegistryStore` backed by kv. `run` revokes unused leases and must be running."""

    def __init__(self, kv: KvClient, mirror: CatalogueMirror, *, within_s: float) -> None:
        """Creates the store. `within_s` is the timeout in seconds for a write to appear in `mirror`."""
        self._kv = kv
        self.batches = TransactionBatcher(kv)
        self._mirror = mirror
        self._within_s = within_s
        self._leases_to_revoke: deque[int] = deque()
        self._revocation_queued = asyncio.Event()

    async def commit(self, plan: WritePlan) -> CommitOutcome:
        try:
            outcome = await self.batches.commit(plan)
        except KvRefused as error:
            if error.code is grpc.StatusCode.NOT_FOUND and any(write.lease for write in plan.writes.values()):
                raise LeaseExpired from error
            raise to_registry_error(error) from error
        except KvError as error:
            raise _to_unavailable(error) from error
        # A read-only plan whose comparisons succeeded has nothing to wait for.
        if plan.writes or not outcome.done:
            wrote_nothing = not outcome.done and not outcome.is_repeated
            has_put = outcome.done and any(write.value is not None for write in plan.writes.values())
            await self.wait_for_revision(outcome.revision, definite=wrote_nothing, has_event=has_put)
        return outcome

    async def catch_up(self) -> None:
        try:
            response = await self._kv.range(pb.RangeRequest(key=PREFIX, keys_only=True))
        except KvError as error:
            raise _to_unavailable(error) from error
        await self.wait_for_revision(response.header.revision, definite=True)

    def new_lease_id(self) -> int:
        return self._kv.new_lease_id()

    async def grant_lease(self, ttl_s: int) -> int:
        try:
            return (await self._kv.grant(ttl_s)).ID
        except KvError as error:
            # If the lease was granted, no key is attached to it, and it expires.
            raise StoreUnavailable(f"kv: {error.message}", definite=True) from error

    async def renew_lease(self, lease: int) -> bool:
        try:
            return await self._kv.renew_batched(lease) > 0
        except KvError as error:
            raise _to_unavailable(error) from error

    def revoke_later(self, lease: int) -> None:
        if len(self._leases_to_revoke) < QUEUED_REVOCATIONS_MAX:
            self._leases_to_revoke.append(lease)
            self._revocation_queued.set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for _ in range(REVOKE_WORKERS):
                group.create_task(self._revoke_queued())

    async def _revoke_queued(self) -> None:
        while True:
            while not self._leases_to_revoke:
                self._revocation_queued.clear()
                await self._revocation_queued.wait()
            lease = self._leases_to_revoke.popleft()
            try:
                await self._kv.revoke(lease)
            except KvError as error:
                _log.debug(
                    "cannot revoke a lease; it will expire", extra={"lease": f"{lease:x}", "reason": error.message}
                )

    async def wait_for_revision(self, revision: int, *, definite: bool, has_event: bool = False) -> None:
        """Waits until the replica has all changes up to `revision`. Raises StoreUnavailable, with `definite`."""
        if not await self._mirror.wait_for_revision(revision, self._within_s, has_event=has_event):
            raise StoreUnavailable("this process is not receiving changes from kv", definite=definite)


def to_registry_error(error: KvError) -> RegistryError:
    """Converts the error of a kv transaction."""
    if error.code is grpc.StatusCode.INVALID_ARGUMENT:
        return InvalidRequest(f"the request exceeds kv's limits: {error.message}")
    if error.code is grpc.StatusCode.FAILED_PRECONDITION:  # The condition HAS_FREE_SPACE has failed.
        return RegistryError(f"kv: {error.message}")
    return _to_unavailable(error)


def _to_unavailable(error: KvError) -> StoreUnavailable:
    return StoreUnavailable(f"kv: {error.message}", definite=error.definite)
