"""Serves one session's requests and responses on one stream.

A session is a kv lease whose TTL is the session's TTL plus its lock-delay. The session expires after its own TTL, but
its locks stay held until the lease expires. kv's clock therefore enforces the lock-delay, and clients of etcd's recipes
also respect it.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec
from grpc import StatusCode

from cluster.clients.kv import KvClient, KvError, prefix_end
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from runtime.tasks import TaskScope
from services.lock import limits, validation
from services.lock.entry import SessionEntry
from services.lock.holds import LockServiceContext, SessionLocks
from services.lock.permissions import requested_lock_name
from services.lock.records import AUDIT, AuditRecord, SessionRecord, decode_record, lock_name_of, session_key
from services.lock.store import SessionVersion

if TYPE_CHECKING:
    from cluster.users.access import Principal

TIME_STEP_S = 0.01
"""The minimum time in seconds for which the session expiry timer sleeps."""
AUDIT_SEARCH_MAX = 64
"""Number of recent audit records searched for the cause of a lost lock."""
LOSS_LOOKUP_TIMEOUT_S = 0.5
"""Timeout in seconds for finding why a lock was lost. After it, the client is notified without a cause."""
_REASONS: dict["pb.LossReason.ValueType", str] = {
    pb.LOSS_REASON_SESSION_EXPIRED: "session_expired",
    pb.LOSS_REASON_FORCED: "forced",
    pb.LOSS_REASON_HELD_TOO_LONG: "held_too_long",
    pb.LOSS_REASON_KEY_REMOVED: "key_removed",
}
_log = logging.getLogger(__name__)


class SessionOutbox:
    """The queue of responses to send to the client.

    The request reader awaits `wait_for_capacity` before each request. A client that does not read its responses cannot
    send more requests, so the queue is bounded.
    """

    def __init__(self) -> None:
        self._responses: deque[pb.SessionResponse] = deque()
        self._changed = asyncio.Event()
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()
        self.is_closed = False
        """True once no more responses are accepted. Queued responses are still sent."""

    def put(self, answer: pb.SessionResponse) -> None:
        if self.is_closed:
            return
        self._responses.append(answer)
        self._changed.set()
        if len(self._responses) >= limits.QUEUED_RESPONSES_MAX:
            self._has_capacity.clear()

    def close(self) -> None:
        """Ends the stream after the queued responses are sent."""
        self.is_closed = True
        self._changed.set()
        self._has_capacity.set()

    async def wait_for_capacity(self) -> None:
        """Waits until the queue has capacity or the stream is closing."""
        await self._has_capacity.wait()

    async def get(self) -> pb.SessionResponse | None:
        """Waits for the next response. Returns None at the end of the stream."""
        while not self._responses:
            if self.is_closed:
                return None
            self._changed.clear()
            await self._changed.wait()
        answer = self._responses.popleft()
        if len(self._responses) < limits.QUEUED_RESPONSES_MAX:
            self._has_capacity.set()
        return answer


@dataclass(frozen=True, slots=True)
class SessionState:
    """A session's state in kv."""

    version: SessionVersion
    record: SessionRecord
    is_resumed: bool


async def open_session(
    kv: KvClient, request: pb.Open, client: "Principal | None" = None, *, is_ending: bool = False
) -> SessionState:
    """Creates a session, or resumes and renews an existing one. Raises LockRequestError or KvError.

    With `is_ending`, the client may resume its session although it may no longer hold one of its locks.
    """
    validation.check_open_request(request)
    if request.session_id:
        return await _resume_session(kv, request.session_id, client, is_ending=is_ending)
    return await _create_session(kv, request, _owner_id(client))


def _owner_id(client: "Principal | None") -> str:
    """Returns the ID that a session records for its client. Only anonymous clients have none."""
    if client is None:
        return ""
    return client.name if client.holds_cluster_key else client.user_id


async def _create_session(kv: KvClient, request: pb.Open, user_id: str) -> SessionState:
    lease = await kv.grant(request.ttl_s + request.lock_delay_s)
    # kv may have extended the TTL so that the lease outlasts a leader change.
    ttl_s = lease.TTL - request.lock_delay_s
    record = SessionRecord(ttl_s, request.lock_delay_s, request.owner, user_id or msgspec.UNSET)
    key = session_key(lease.ID)
    revision = await _write_session_record(kv, key, lease.ID, msgspec.json.encode(record), mod_revision=0)
    if revision is None:
        raise limits.LockRequestError(StatusCode.ABORTED, "another client wrote the session's record")
    return SessionState(SessionVersion(lease.ID, key, revision), record, is_resumed=False)


async def _resume_session(kv: KvClient, lease: int, client: "Principal | None", *, is_ending: bool) -> SessionState:
    key = session_key(lease)
    for _ in range(limits.CAS_ATTEMPTS_MAX):
        response = await kv.range(RangeRequest(key=key))
        record = decode_record(response.kvs[0].value, SessionRecord) if response.kvs else None
        if record is None:
            raise limits.SessionGone("there is no such session")
        if client is not None:
            is_owner = (record.user_id or "") == _owner_id(client)
            if not is_owner and not client.authorize("write"):
                raise limits.LockRequestError(StatusCode.PERMISSION_DENIED, "the session belongs to another user")
            if not is_ending:
                await _require_grants_for_locks(kv, lease, client)
        lease_status = await kv.time_to_live(lease)
        remaining_s = lease_status.TTL
        if remaining_s < record.lock_delay_s:
            raise limits.SessionGone("the session is over; its locks are in their lock-delay")
        renewed_ttl_s = await kv.renew(lease)
        if renewed_ttl_s <= 0:
            raise limits.SessionGone("the session is over")
        # Rewriting the record fences off any in-flight writes of earlier streams.
        pair = response.kvs[0]
        revision = await _write_session_record(kv, key, lease, pair.value, pair.mod_revision)
        if revision is not None:
            return SessionState(SessionVersion(lease, key, revision), record, is_resumed=True)
    raise limits.LockRequestError(StatusCode.ABORTED, "too many streams are resuming this session")


async def _require_grants_for_locks(kv: KvClient, lease: int, client: "Principal") -> None:
    """Raises SessionGone if a session holds or awaits a lock that its client may no longer write.

    The lock is not released, because its holder may still be working. It ends when the unrenewed lease expires.
    """
    if client.allows("write"):
        return
    lease_status = await kv.time_to_live(lease, keys=True)
    for key in lease_status.keys:
        name = lock_name_of(key, lease)
        if name is not None and key != session_key(lease) and not client.authorize("write", name):
            raise limits.SessionGone(f"the session cannot be renewed: its user may no longer hold the lock {name!r}")


async def _write_session_record(kv: KvClient, key: bytes, lease: int, value: bytes, mod_revision: int) -> int | None:
    """Writes a session's record if it is still at `mod_revision`. Returns its new revision, or None."""
    unchanged = Compare(key=key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=mod_revision)
    put = PutRequest(key=key, value=value, lease=lease)
    answer = await kv.txn(
        TxnRequest(
            compare=[unchanged],
            success=[RequestOp(request_put=put)],
            failure=[RequestOp(request_range=RangeRequest(key=key))],
        )
    )
    if answer.response.succeeded:
        return answer.response.header.revision
    pairs = answer.response.responses[0].response_range.kvs
    # No other client knows a new lease, so an existing record came from an earlier attempt of this write.
    return pairs[0].mod_revision if pairs and mod_revision == 0 else None


class Session:
    """A lock session whose client stream is connected to this process."""

    def __init__(
        self, kv: KvClient, context: LockServiceContext, terms: SessionState, client: "Principal | None" = None
    ) -> None:
        self._client = client
        self._checked_policy = None if client is None or terms.is_resumed else client.policy
        """The client's grants that are known to cover all locks of the session."""
        self.terms = terms
        self.outbox = SessionOutbox()
        self.on_error: Callable[[StatusCode, str, str], None] = lambda _code, _message, _name: None
        """The callback that gets the code, the message and the lock's name of each failed request and each loss."""
        self._kv = kv
        self._context = context
        self._scope: TaskScope | None = None
        self._locks = SessionLocks(
            context, terms.version, terms.record.owner, self._spawn, self.on_entry_removed, self._on_hold_timeout
        )
        self._in_flight_ids: set[int] = set()
        self._renewed_s = context.clock.monotonic_s()
        self._expiry_task: asyncio.Task[None] | None = None
        """The task that waits for the end of the TTL. It is set whenever `_scope` is."""
        self._is_over = False
        """Whether the session was closed, lost or resumed on another stream, so that no more requests are served."""

    async def run(self, requests: AsyncIterator[pb.SessionRequest]) -> None:
        """Serves requests until the client closes the stream or the session ends. Raises LockRequestError if
        rejected.
        """
        opened = pb.Opened(
            session_id=self.terms.version.lease,
            ttl_s=self.terms.record.ttl_s,
            lock_delay_s=self.terms.record.lock_delay_s,
            resumed=self.terms.is_resumed,
        )
        self.outbox.put(pb.SessionResponse(opened=opened))
        self._context.counters.sessions += 1
        try:
            async with TaskScope("session") as scope:
                self._scope = scope
                self._expiry_task = scope.spawn(self._expire_after_ttl(), name="time")
                async for request in requests:
                    await self.outbox.wait_for_capacity()
                    if self._is_over:
                        break
                    self._dispatch_request(request)
                scope.cancel()
        finally:
            self._scope = None
            self._locks.detach()
            self.outbox.close()
            self._context.counters.sessions -= 1

    async def catch_up(self) -> None:
        """Restarts the timers after an advance of the clock, and revokes the locks that are held for too long."""
        if self._expiry_task is None or self._scope is None:
            return
        if self._expiry_task.cancelling() or self._is_over:  # The session is ending.
            return
        self._expiry_task.cancel()
        self._expiry_task = self._scope.spawn(self._expire_after_ttl(), name="time")
        await self._locks.catch_up()

    def drain(self) -> None:
        """Asks the client to move to another process."""
        self.outbox.put(pb.SessionResponse(draining=pb.Draining()))

    # ---- requests

    def _dispatch_request(self, request: pb.SessionRequest) -> None:
        action = request.WhichOneof("action")
        if request.id == 0 or action is None or action == "open":
            error = limits.invalid_argument("a request needs a nonzero id and an action other than open")
            self._send_error(request, error)
            return
        if request.id in self._in_flight_ids:
            error = limits.LockRequestError(StatusCode.ALREADY_EXISTS, f"request {request.id} is already in progress")
            self._send_error(request, error)
            return
        if len(self._in_flight_ids) >= 2 * limits.HOLDS_PER_SESSION_MAX:
            error = limits.LockRequestError(StatusCode.RESOURCE_EXHAUSTED, "too many requests are in progress")
            self._send_error(request, error)
            return
        self._in_flight_ids.add(request.id)
        self._spawn(self._handle_request(request.id, action, request), action)

    def _authorize(self, name: str) -> None:
        if self._client is not None and not self._client.authorize("write", name):
            raise limits.LockRequestError(StatusCode.PERMISSION_DENIED, "permission denied")

    async def _acquire(self, request: pb.Acquire) -> pb.Granted:
        """Acquires a lock, and releases it again if the client lost its permission while it waited."""
        granted = await self._locks.acquire(request)
        try:
            self._authorize(request.name)
        except limits.LockRequestError:
            is_semaphore = request.HasField("semaphore")
            await self._locks.release(pb.Release(name=request.name, hold_id=request.hold_id, semaphore=is_semaphore))
            raise
        return granted

    async def _handle_request(self, request_id: int, action: str, request: pb.SessionRequest) -> None:
        response = pb.SessionResponse(id=request_id)
        if action != "keep_alive":
            self._context.counters.changes += 1
        try:
            if action in ("acquire", "proclaim"):
                self._authorize(getattr(request, action).name)
            if action == "acquire":
                response.granted.CopyFrom(await self._acquire(request.acquire))
            elif action == "release":
                await self._locks.release(request.release)
                response.released.CopyFrom(pb.Released())
            elif action == "keep_alive":
                await self._keep_alive()
                response.kept_alive.CopyFrom(pb.KeptAlive())
            elif action == "proclaim":
                await self._locks.proclaim(request.proclaim)
                response.proclaimed.CopyFrom(pb.Proclaimed())
            else:
                await self._close()
                response.released.CopyFrom(pb.Released())
        except (limits.LockRequestError, KvError) as error:
            refused = limits.to_request_error(error)
            self._send_error(request, refused)
            if isinstance(refused, limits.SessionGone):
                self._end_lost_session(refused.message)
            elif isinstance(refused, limits.SessionSuperseded):
                # Another stream owns the session now. No lock is lost, but this stream must not act any more.
                self._is_over = True
                self.outbox.close()
        else:
            self.outbox.put(response)
            if action == "close":
                self._is_over = True
                self.outbox.close()
        finally:
            self._in_flight_ids.discard(request_id)

    def _send_error(self, request: pb.SessionRequest, refused: limits.LockRequestError) -> None:
        self.on_error(refused.code, refused.message, requested_lock_name(request))
        code_number, _ = refused.code.value
        answer = pb.Refused(code=code_number, message=refused.message, definite=refused.definite)
        self.outbox.put(pb.SessionResponse(id=request.id, refused=answer))

    async def _keep_alive(self) -> None:
        requested_s = self._context.clock.monotonic_s()
        if requested_s - self._renewed_s > self.terms.record.ttl_s:
            # The client's own clock has already expired the session, even if kv still has the lease.
            raise limits.SessionGone("the session was not renewed in time")
        client = self._client
        if client is not None:
            policy = client.policy
            is_checked = policy is not None and policy is self._checked_policy
            if not is_checked:
                # A request in progress may have been authorized by earlier grants, and may still create its entry.
                is_only_request = len(self._in_flight_ids) == 1
                await _require_grants_for_locks(self._kv, self.terms.version.lease, client)
                self._checked_policy = policy if is_only_request else None
        ttl_s = await self._kv.renew(self.terms.version.lease)
        if ttl_s <= 0:
            raise limits.SessionGone("the session is over: its lease has ended")
        self._renewed_s = max(self._renewed_s, requested_s)

    async def _close(self) -> None:
        for entry, _ in self._locks.drop_all_entries():
            _log.debug("released by the end of the session", extra={"lock": entry.name})
        await self._kv.revoke(self.terms.version.lease)

    # ---- losses

    async def _expire_after_ttl(self) -> None:
        while True:
            left_s = self._renewed_s + self.terms.record.ttl_s - self._context.clock.monotonic_s()
            if left_s <= 0:
                self._end_lost_session("the session was not renewed in time")
                return
            # The loop has a different clock, on which a remaining nanosecond may round to zero.
            await asyncio.sleep(max(left_s, TIME_STEP_S))

    def _end_lost_session(self, why: str) -> None:
        if self._is_over:
            return
        self._is_over = True
        for entry, hold in self._locks.drop_all_entries():
            self._notify_lost(entry, [hold.id], pb.LOSS_REASON_SESSION_EXPIRED, why)
        self.on_error(StatusCode.NOT_FOUND, why, "")
        self.outbox.put(pb.SessionResponse(session_lost=pb.SessionLost(detail=why)))
        self.outbox.close()

    def on_entry_removed(self, entry: SessionEntry) -> None:
        holds = self._locks.drop_lost_entry(entry)
        self._spawn(self._report_loss_with_cause(entry, [hold.id for hold in holds]), "loss")

    def _on_hold_timeout(self, entry: SessionEntry) -> None:
        holds = [hold.id for hold in self._locks.drop_lost_entry(entry)]
        self._notify_lost(entry, holds, pb.LOSS_REASON_HELD_TOO_LONG, "the lock exceeded its maximum hold time")

    async def _report_loss_with_cause(self, entry: SessionEntry, holds: list[int]) -> None:
        """Notifies the client of a lost lock, with the cause if it can be found quickly."""
        reason = pb.LOSS_REASON_KEY_REMOVED
        detail = "another client removed the key"
        try:
            async with asyncio.timeout(LOSS_LOOKUP_TIMEOUT_S):
                forced = await self._find_forced_release(entry)
                if forced:
                    reason = pb.LOSS_REASON_FORCED
                    detail = forced
                else:
                    lease_status = await self._kv.time_to_live(self.terms.version.lease)
                    if lease_status.TTL < 0:
                        self._notify_lost(entry, holds, pb.LOSS_REASON_SESSION_EXPIRED, "the session's lease has ended")
                        self._end_lost_session("the session's lease has ended")
                        return
        except (TimeoutError, KvError):
            detail = "the key was removed; looking up the cause in kv failed"
        self._notify_lost(entry, holds, reason, detail)

    async def _find_forced_release(self, entry: SessionEntry) -> str:
        """Returns the operator and reason of the lock's forced release, or an empty string if there was none."""
        response = await self._kv.range(
            RangeRequest(
                key=AUDIT,
                range_end=prefix_end(AUDIT),
                sort_order=RangeRequest.DESCEND,
                sort_target=RangeRequest.KEY,
                limit=AUDIT_SEARCH_MAX,
            )
        )
        for pair in response.kvs:
            record = decode_record(pair.value, AuditRecord)
            if record is not None and (record.name, record.token) == (entry.name, entry.create_revision):
                return f"{record.who}: {record.why}"
        return ""

    def _notify_lost(
        self, entry: SessionEntry, holds: list[int], reason: "pb.LossReason.ValueType", detail: str
    ) -> None:
        for hold_id in holds:
            self._context.counters.losses[_REASONS[reason]] += 1
            self.on_error(StatusCode.ABORTED, f"the lock was lost: {detail}", entry.name)
            lost = pb.Lost(name=entry.name, hold_id=hold_id, token=entry.create_revision, reason=reason, detail=detail)
            self.outbox.put(pb.SessionResponse(lost=lost))

    def _spawn(self, work: Coroutine[object, object, None], name: str) -> None:
        if self._scope is not None:
            try:
                self._scope.spawn(work, name=name)
                return
            except RuntimeError:
                # The stream is closing and its tasks are being awaited. Do not raise: the caller may be a lock view
                # that other sessions share (test_a_loss_while_the_stream_ends_harms_nobody).
                pass
        work.close()
