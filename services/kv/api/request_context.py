"""Shared code of all servicers: proposals, read barriers, response headers and etcd's errors."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any, NoReturn, TypeAlias, TypeVar, cast

from google.protobuf.message import Message
from grpc import aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest, RangeRequest, ResponseHeader
from cluster.replica import interface
from cluster.service.members import ClusterIdentity
from net.rpc.response_budget import SMALL_RESPONSE_BYTES, ResponseBudget
from net.rpc.servicers import Behavior, Unary
from services.kv import commands, errors
from services.kv.config import KvSection
from services.kv.mvcc.ranges import key_range
from services.kv.mvcc.responses import (
    UNLIMITED,
    KvResponse,
    Part,
    Steps,
    WorkBudget,
    run_to_completion,
    serialize_parts,
)
from services.kv.mvcc.wire import HEADER, HEADER_REVISION, encode_field, varint
from services.kv.permissions import KeyAccess
from services.kv.quota import Quota
from services.kv.state_machine import KvStateMachine, Result
from services.kv.step_scheduler import StepScheduler

Context: TypeAlias = "aio.ServicerContext[Message, Message]"
AnswerT = TypeVar("AnswerT", bound=Message | KvResponse)

REQUIRE_LEADER = ("hasleader", "true")
"""The gRPC metadata with which a client asks a member to reject the call if the member has no leader."""
SPACE_CONSUMING_TAGS = frozenset({commands.PUT, commands.LEASE_GRANT})
"""Tags of the requests that are rejected when the disk is full, as in etcd. So are transactions that may put."""
DIRECT_JOIN_PARTS_MAX = 8
"""The number of encoded parts below which a response is joined into one buffer directly."""
LEADERLESS_ELECTIONS = 3
"""The number of election timeouts without a leader after which streams that require a leader are closed."""


async def _no_members() -> Collection[int]:
    return ()


def to_etcd_error(error: interface.ReplicaError) -> errors.EtcdError:
    """Maps a replica error to the etcd error for the client."""
    if isinstance(error, interface.NoLeader):
        return errors.NO_LEADER
    if isinstance(error, interface.Overloaded):
        return errors.TOO_MANY_REQUESTS
    if isinstance(error, interface.ReplicaStopped):
        return errors.STOPPED
    return errors.TIMED_OUT


class LeaderLossMonitor:
    """Notifies calls that require a leader when there has been none for too long."""

    def __init__(self, replica: interface.Replicated[Result], patience_s: float) -> None:
        self._patience_s = patience_s
        self._timer: asyncio.TimerHandle | None = None
        """The timer that notifies the callbacks. It starts when the leader is lost, and a new leader cancels it."""
        self._waiting: dict[Callable[[], object], None] = {}
        self.has_leader = replica.leadership.leader != 0
        replica.on_leadership(self._on_leadership_change)

    def on_leader_loss(self, callback: Callable[[], object]) -> Callable[[], None]:
        """Calls `callback` once when there has been no leader for too long. Returns a function that unregisters it."""
        self._waiting[callback] = None
        return lambda: self._waiting.pop(callback, None)

    def _on_leadership_change(self, leadership: interface.Leadership) -> None:
        self.has_leader = leadership.leader != 0
        if self.has_leader and self._timer is not None:
            self._timer.cancel()
            self._timer = None
        elif not self.has_leader and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._patience_s, self._notify_leader_lost)

    def _notify_leader_lost(self) -> None:
        self._timer = None
        waiting, self._waiting = self._waiting, {}
        for callback in waiting:
            callback()


@dataclass(eq=False)
class RequestContext:
    """Gives the etcd servicers access to the local replica: proposals, read barriers and response headers."""

    replica: interface.Replicated[Result]
    machine: KvStateMachine
    identity: ClusterIdentity
    limits: KvSection
    budget: ResponseBudget

    def __post_init__(self) -> None:
        self.scheduler = StepScheduler()
        self.quota = Quota(lambda: self.machine.store, self.limits.quota_backend_bytes)
        self._header_term = 0
        """The Raft term for which `_header_start` and `_header_end` were serialized."""
        self._header_start = b""
        """The cached bytes of the response header that precede the value of the revision."""
        self._header_end = b""
        """The cached bytes of the response header that follow the value of the revision."""
        self.proposals_failed = 0
        """The number of proposals that failed or have an unknown outcome."""
        self.full_members: Collection[int] = ()
        """The IDs of the members that have reported a full disk."""
        self.disk_full_reason: Callable[[], str] = lambda: ""
        """Returns the reason that full disks block writes that grow the state, or an empty string."""
        self.free_space_condition_failure: Callable[[], str] = lambda: ""
        """Returns the reason for rejecting transactions with the condition HAS_FREE_SPACE, or an empty string."""
        self.reachable_members: Callable[[], Awaitable[Collection[int]]] = _no_members
        """Polls the other members, and returns the IDs of those that respond."""
        self.participants: Callable[[], Collection[int]] = lambda: ()
        """A callback that returns the IDs of the members that have, or will soon get, a replica of any Raft group."""
        self.refusal: errors.EtcdError | None = None
        """The error with which all requests are currently rejected, or None."""
        self.key_access: KeyAccess | None = None
        """The key permission checks, or None in a cluster without users and in the system group."""
        self.gate = LeaderLossMonitor(self.replica, LEADERLESS_ELECTIONS * self.limits.election_s)

    def header(self, revision: int) -> ResponseHeader:
        return ResponseHeader(
            cluster_id=self.identity.cluster_id,
            member_id=self.identity.member.id,
            revision=revision,
            raft_term=self.replica.leadership.term,
        )

    def fill_header(self, header: ResponseHeader) -> None:
        """Sets a response header's cluster ID, member ID and Raft term, and its revision if that is 0."""
        header.cluster_id = self.identity.cluster_id
        header.member_id = self.identity.member.id
        header.raft_term = self.replica.leadership.term
        if header.revision == 0:
            header.revision = self.machine.store.revision

    @property
    def no_space_reason(self) -> str:
        """The reason (disk or quota) why writes that grow the state are rejected; empty if they are accepted."""
        return self.disk_full_reason() or self.quota.exceeded_reason

    async def serialize_response(self, answer: KvResponse, *, is_done: bool = False) -> bytes:
        """Serializes a response. Raises RequestRejected if it is too large, unless the request already took effect."""
        parts = answer.body
        if isinstance(parts, list):
            # The fast path for the common single-key response.
            if len(parts) < DIRECT_JOIN_PARTS_MAX and sum(map(len, parts)) <= SMALL_RESPONSE_BYTES:
                return self.serialized_header(answer.revision) + b"".join(cast(list[bytes], parts))
        else:
            bytes_max = UNLIMITED if is_done else self.limits.answer_bytes_max
            encoding_steps = parts(WorkBudget(bytes_max))
            parts = await self.scheduler.run(encoding_steps)
        return await self.join_response_parts([self.serialized_header(answer.revision), *parts])

    async def join_response_parts(self, parts: list[Part]) -> bytes:
        """Concatenates the serialized pieces of a response, once the memory budget allows it."""
        size = sum(map(len, parts))
        if size <= SMALL_RESPONSE_BYTES:
            return run_to_completion(serialize_parts(parts))
        async with self.budget.reserve(size):
            return await self.scheduler.run(serialize_parts(parts))

    def may_exceed_response_limit(self, requests: Iterable[RangeRequest | DeleteRangeRequest]) -> bool:
        """Returns whether the response could exceed its size limit if every matched key had a maximum-size value."""
        live = self.machine.store.live
        key_count = 0
        for request in requests:
            count = live.count(*key_range(request.key, request.range_end)) if request.range_end else 1
            if isinstance(request, RangeRequest) and request.limit > 0:
                count = min(count, request.limit)
            key_count += max(count, 1)  # Counting empty ranges bounds this loop.
            if key_count * self.limits.request_bytes_max > self.limits.answer_bytes_max:
                return True
        return False

    async def check_response_size(self, measure: Callable[[WorkBudget], Steps[None]]) -> None:
        """Rejects a write whose response would be too large, before it is proposed and can take effect.

        Concurrent writes may still enlarge the response. It is then sent in full, once the memory budget allows.
        """
        await self.scheduler.run(measure(WorkBudget(self.limits.answer_bytes_max)))

    def serialized_header(self, revision: int) -> bytes:
        """Returns this member's response header, serialized as the first protobuf field of a response."""
        term = self.replica.leadership.term
        if term != self._header_term:
            self._header_term = term
            member = ResponseHeader(cluster_id=self.identity.cluster_id, member_id=self.identity.member.id)
            self._header_start = member.SerializeToString() + HEADER_REVISION
            self._header_end = ResponseHeader(raft_term=term).SerializeToString()
        return encode_field(HEADER, self._header_start + varint(revision) + self._header_end)

    async def propose(
        self, tag: bytes, request: Message, answer: type[AnswerT], fields: bytes = b"", *, needs_space: bool = False
    ) -> AnswerT:
        """Proposes a request through Raft and returns its result. Raises RequestRejected.

        `fields` are further serialized fields of the command. `needs_space` marks a transaction that may put a key.
        """
        command = commands.encode(tag, request) + fields
        if len(command) > self.limits.request_bytes_max:
            raise errors.RequestRejected(errors.REQUEST_TOO_LARGE)
        if (needs_space or tag in SPACE_CONSUMING_TAGS) and self.no_space_reason:
            raise errors.RequestRejected(errors.NO_SPACE)
        try:
            result = await self.replica.propose(command, timeout_s=self.limits.request_timeout_s)
        except interface.ReplicaError as error:
            self.proposals_failed += 1
            raise errors.RequestRejected(to_etcd_error(error)) from error
        if isinstance(result, errors.EtcdError):
            raise errors.RequestRejected(result)
        assert isinstance(result, answer), f"a command yielded {type(result)}"
        return result

    async def read_barrier(self) -> None:
        """Waits until this member has applied every previously acknowledged write. Raises RequestRejected."""
        try:
            await self.replica.read_barrier(timeout_s=self.limits.request_timeout_s)
        except interface.ReplicaError as error:
            raise errors.RequestRejected(to_etcd_error(error)) from error

    async def admit_serializable_read(self) -> None:
        """Admits a serializable read, which may be stale. A recovering member first waits for a barrier, because its
        state may be older than what it served before. Raises RequestRejected.
        """
        if self.replica.recovery_status:
            await self.read_barrier()

    def with_error_mapping(self, method: Unary | errors.EtcdError) -> Behavior:
        """Wraps `method` to map rejections to etcd errors. If `method` is an error, every call fails with it."""

        async def handle(request: Message, context: Context) -> object:
            try:
                self.check_leader(context)
                if isinstance(method, errors.EtcdError):
                    raise errors.RequestRejected(method)
                if self.key_access is None or type(request) is RangeRequest:  # The guard has checked the range.
                    return await method(request)
                return await self.key_access.call_authorized(context, method, request)
            except errors.RequestRejected as refused:
                await abort_with_error(context, refused.refusal)

        return handle

    def check_leader(self, context: Context) -> bool:
        """Returns whether the client requires a leader. Raises RequestRejected if a required leader is missing or if
        serving is suspended.
        """
        if self.refusal is not None:
            raise errors.RequestRejected(self.refusal)
        required = requires_leader(context)
        if required and not self.gate.has_leader:
            raise errors.RequestRejected(errors.NO_LEADER)
        return required


def principal_of(context: Context) -> Any:
    """Returns the client of a call, or None without users and for the calls that servicers make to each other."""
    return getattr(context, "principal", None)


def requires_leader(context: Context) -> bool:
    """Returns whether the client wants to be rejected by a member that has no leader."""
    metadata = context.invocation_metadata()
    return metadata is not None and REQUIRE_LEADER in tuple(metadata)


async def abort_with_error(context: Context, refusal: errors.EtcdError) -> NoReturn:
    """Aborts a call with an etcd error."""
    await context.abort(refusal.code, refusal.message)
    raise AssertionError("abort raises")
