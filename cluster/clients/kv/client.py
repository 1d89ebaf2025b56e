"""Calls to kv. They go to the leader if it is known, and fail over to the next member if there is no response.

Any member accepts any call, but the leader responds faster and sees changes first.

A call may be sent more than once, so a write must be an idempotent transaction that compares the keys it depends on.
Any other write is retried only if it definitely had no effect. `KvError.definite` is true if no attempt can have had an
effect.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

import grpc
import grpc.aio

from cluster.clients.kv.errors import KvRefused, KvUnavailable
from cluster.clients.kv.ranges import PageSize
from cluster.clients.kv.renewals import LeaseRenewer
from cluster.clients.kv.watches import OnProgress, Watch, WatchListener, WatchMultiplexer
from cluster.discovery.failover import FailoverList, FailoverMember
from cluster.discovery.source import EndpointSource
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub, MaintenanceStub, WatchStub
from cluster.pb.orrery.kv.v1.leased_txn_pb2 import GrantAndTxnRequest
from cluster.pb.orrery.kv.v1.leased_txn_pb2_grpc import LeasedTxnStub
from net.resilience import Backoff
from net.rpc.factories import RpcOptions
from runtime import Clock, Net, Randomness
from runtime.timers import aligned_delay_s

if TYPE_CHECKING:
    from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import (
        KVAsyncStub,
        LeaseAsyncStub,
        MaintenanceAsyncStub,
        WatchAsyncStub,
    )
    from cluster.pb.orrery.kv.v1.leased_txn_pb2_grpc import LeasedTxnAsyncStub

T = TypeVar("T")

ATTEMPT_S_MAX = 2.0
"""The timeout in seconds of the first attempts, so that a partitioned kv member cannot block the call."""
BACKOFF = Backoff(base_delay_s=0.05, delay_s_max=0.5)
"""The backoff before the next round of attempts, after a request has failed on every member."""
LEADER_POLL_INTERVAL_S = 1.0
LEADER_POLLS_SKIPPED_MAX = 4
"""The number of polls that are skipped while the client is connected to the last known leader. After a leadership
transfer, the former leader forwards the client's requests until the next poll.
"""
STATUS_S_MAX = 1.0
LEASE_ID_END = 1 << 63
"""The exclusive upper bound of random lease IDs, which are positive signed 64-bit integers."""
_FAILOVER_CODES = frozenset(
    {
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.CANCELLED,
        grpc.StatusCode.UNKNOWN,
        grpc.StatusCode.INTERNAL,
        grpc.StatusCode.RESOURCE_EXHAUSTED,
        grpc.StatusCode.UNIMPLEMENTED,
    }
)
_NOT_PROPOSED_MESSAGES = frozenset({"etcdserver: no leader", "etcdserver: too many requests"})
"""Error messages meaning that the member has not proposed the write and never will."""
_OPTIONS = RpcOptions(answer_bytes_max=8 * 1024 * 1024, reconnect_backoff_s_max=0.5)
"""The gRPC options of kv calls. 8 MiB per response suffices, as large ranges are paginated."""


@dataclass(frozen=True, slots=True)
class KvStubs:
    """The gRPC stubs for one kv member."""

    kv: "KVAsyncStub"
    lease: "LeaseAsyncStub"
    watch: "WatchAsyncStub"
    maintenance: "MaintenanceAsyncStub"
    leased_txn: "LeasedTxnAsyncStub"

    @staticmethod
    def from_channel(channel: grpc.aio.Channel) -> "KvStubs":
        return KvStubs(
            KVStub(channel), LeaseStub(channel), WatchStub(channel), MaintenanceStub(channel), LeasedTxnStub(channel)
        )


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The response to a kv transaction (Txn)."""

    response: pb.TxnResponse
    is_repeated: bool
    """Whether an earlier attempt of this transaction may have been applied."""


class KvClient:
    """A client of all kv members. Must be closed. Watches, `renew_batched` and leader tracking require `run`."""

    def __init__(
        self,
        addresses: Sequence[str] | EndpointSource,
        *,
        net: Net,
        random: Randomness,
        clock: Clock,
        within_s: float = 7.0,
    ) -> None:
        """Creates a client. `addresses` are kv's client `host:port` addresses, or a source of them. `within_s` is the
        timeout of a call, including retries. Raises ValueError if there is no address.
        """
        if isinstance(addresses, Sequence) and not addresses:
            raise ValueError("kv has no addresses")
        self._clock = clock
        self._random = random
        self._within_s = within_s
        self._roster: FailoverList[KvStubs] = FailoverList(
            addresses, KvStubs.from_channel, _OPTIONS, net=net, random=random
        )
        self._watches = WatchMultiplexer(self._watch_stub, self._fail_over)
        self._renewals = LeaseRenewer(self._lease_stub, self._fail_over)
        self.failures = 0
        """The number of attempts that ended in a failover."""
        self.is_reachable = False
        """Whether a member responded to the latest attempt."""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._renewals.run(), name="kv-renewals")
            group.create_task(self._watches.run(), name="kv-watches")
            group.create_task(self._track_leader_loop(), name="kv-leader")

    async def close(self) -> None:
        await self._roster.close()

    def watch(
        self,
        key: bytes,
        range_end: bytes,
        start_revision: int,
        listener: WatchListener,
        on_progress: OnProgress | None = None,
        *,
        allows_fragments: bool = False,
    ) -> Watch:
        """Delivers every change in a range to `listener`, starting at a revision, until the watch is cancelled.

        While kv responds, `on_progress` is called every second with the revision up to which events were delivered.
        A range in which one transaction can change more than 8 MiB needs `allows_fragments`.
        """
        return self._watches.add(
            key, range_end, start_revision, listener, on_progress, allows_fragments=allows_fragments
        )

    def request_progress(self) -> None:
        """Requests a progress notification now, instead of waiting up to a second for the next one."""
        self._watches.request_progress()

    async def range(self, request: pb.RangeRequest, *, within_s: float | None = None) -> pb.RangeResponse:
        """Reads a key range. Raises KvError."""
        response, _ = await self._call(lambda member, timeout_s: member.kv.Range(request, timeout=timeout_s), within_s)
        return response

    async def pages(self, request: pb.RangeRequest) -> AsyncIterator[pb.RangeResponse]:
        """Reads a range of any size in pages of about 1 MiB, in key order and at a single revision.

        `request` is as for `range`, without sorting. Its `limit` applies to the total of all pages. Raises KvError,
        including when the revision is compacted before the last page.
        """
        size = PageSize()
        page_request = pb.RangeRequest()
        page_request.CopyFrom(request)
        remaining = request.limit  # 0 means that there is no limit.

        async def attempt(member: KvStubs, timeout_s: float) -> pb.RangeResponse | None:
            """Returns the next page, or None if it is too large."""
            try:
                return await member.kv.Range(page_request, timeout=timeout_s)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED and page_request.limit > 1:
                    return None
                raise

        while True:
            page_request.limit = min(size.records, remaining) if remaining else size.records
            page, _ = await self._call(attempt)
            if page is None:
                size.shrink()
                continue
            # Pin the revision, so that a lagging member cannot serve a page that is older than the first.
            page_request.revision = page_request.revision or page.header.revision
            yield page
            if not page.more or len(page.kvs) == remaining:
                return
            if remaining:
                remaining -= len(page.kvs)
            size.record_page(len(page.kvs), page.ByteSize())
            page_request.key = page.kvs[-1].key + b"\0"

    async def ranges(self, requests: Sequence[pb.RangeRequest]) -> list[pb.RangeResponse]:
        """Reads ranges in one transaction. Raises KvError.

        If the response would be too large, it returns only the first ranges, or the first records of the first one.
        """

        async def attempt(member: KvStubs, timeout_s: float) -> pb.TxnResponse | None:
            try:
                return await member.kv.Txn(request, timeout=timeout_s)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED:
                    return None
                raise

        request = pb.TxnRequest(success=[pb.RequestOp(request_range=range_request) for range_request in requests])
        response, _ = await self._call(attempt)
        if response is not None:
            ranges = [operation.response_range for operation in response.responses]
            ranges[0].header.revision = response.header.revision
            return ranges
        # The response was too large.
        if len(requests) == 1:
            return [await anext(self.pages(requests[0]))]
        return await self.ranges(requests[: max(1, len(requests) // 4)])

    async def txn(self, request: pb.TxnRequest, *, repeat: bool = True) -> TxnResult:
        """Executes a transaction, which must be idempotent if `repeat` (retry) is set. Raises KvError."""
        response, is_repeated = await self._call(
            lambda member, timeout_s: member.kv.Txn(request, timeout=timeout_s), repeat=repeat
        )
        return TxnResult(response, is_repeated)

    def new_lease_id(self) -> int:
        """Returns a random lease ID for `grant_and_txn`."""
        return self._random.integer(1, LEASE_ID_END)

    async def grant_and_txn(self, request: GrantAndTxnRequest, *, repeat: bool = True) -> TxnResult:
        """Grants leases unless they exist, and then executes a transaction like `txn`. Raises KvError.

        The leases may remain after any failure. If a grant fails, a put with that lease fails with NOT_FOUND.
        """

        async def attempt(member: KvStubs, timeout_s: float) -> pb.TxnResponse:
            return await member.leased_txn.GrantAndTxn(request, timeout=timeout_s)

        response, is_repeated = await self._call(attempt, repeat=repeat)
        return TxnResult(response, is_repeated)

    async def grant(self, ttl_s: int) -> pb.LeaseGrantResponse:
        """Grants a lease. Raises KvError. A lease whose response was lost expires on its own."""
        request = pb.LeaseGrantRequest(TTL=ttl_s)
        response, _ = await self._call(lambda member, timeout_s: member.lease.LeaseGrant(request, timeout=timeout_s))
        return response

    async def renew(self, lease: int) -> int:
        """Renews a lease. Returns its TTL in seconds, 0 when it does not exist. Raises KvError."""

        async def attempt(member: KvStubs, timeout_s: float) -> int:
            call = member.lease.LeaseKeepAlive(iter((pb.LeaseKeepAliveRequest(ID=lease),)), timeout=timeout_s)
            try:
                async for response in call:
                    return response.TTL
            finally:
                call.cancel()
            raise KvUnavailable(grpc.StatusCode.UNAVAILABLE, "the stream ended without a response", definite=False)

        ttl_s, _ = await self._call(attempt)
        return ttl_s

    def renew_batched(self, lease: int) -> "asyncio.Future[int]":
        """Renews a lease like `renew`, but on a stream shared by all leases, so that renewals share round trips.

        The future raises KvUnavailable if too many renewals are pending or no member responds in time.
        """
        return self._renewals.renew(lease, self._within_s)

    async def time_to_live(self, lease: int, *, keys: bool = False) -> pb.LeaseTimeToLiveResponse:
        """Returns the remaining TTL of a lease, which is -1 if the lease does not exist. Raises KvError."""
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=keys)
        response, _ = await self._call(
            lambda member, timeout_s: member.lease.LeaseTimeToLive(request, timeout=timeout_s)
        )
        return response

    async def revoke(self, lease: int) -> None:
        """Revokes a lease if it still exists. Raises KvError."""
        request = pb.LeaseRevokeRequest(ID=lease)
        try:
            await self._call(lambda member, timeout_s: member.lease.LeaseRevoke(request, timeout=timeout_s))
        except KvRefused as refused:
            if refused.code is not grpc.StatusCode.NOT_FOUND:
                raise

    async def _call(
        self, attempt: Callable[[KvStubs, float], Awaitable[T]], within_s: float | None = None, *, repeat: bool = True
    ) -> tuple[T, bool]:
        """Returns the response, and whether an earlier attempt may have had an effect. Raises KvError.

        Without `repeat`, the call is retried only if no earlier attempt can have had an effect.
        """
        if within_s is None:
            within_s = self._within_s
        deadline_s = self._clock.monotonic_s() + within_s
        definite = True  # No attempt so far can have had an effect.
        failures = 0
        timeouts = 0
        while True:
            left_s = max(0.0, deadline_s - self._clock.monotonic_s())
            current = await self._wait_for_member(left_s)
            # If every member has timed out, they may only be slow, and an equal attempt would repeat the work in vain.
            attempt_s = ATTEMPT_S_MAX * (1 + timeouts // len(self._roster))
            try:
                response = await attempt(current.stubs, min(left_s, attempt_s))
            except grpc.aio.AioRpcError as error:
                code = error.code()
                message = error.details() or code.name
                had_no_effect = bool(getattr(error, "definite", False)) or message in _NOT_PROPOSED_MESSAGES
                definite = definite and had_no_effect
                if code not in _FAILOVER_CODES:
                    self.is_reachable = True
                    raise KvRefused(code, message, definite=definite or failures == 0) from error
            except KvUnavailable as error:
                code = error.code
                message = error.message
                definite = False
            else:
                self.is_reachable = True
                return response, not definite
            self.failures += 1
            self.is_reachable = False
            failures += 1
            if code is grpc.StatusCode.DEADLINE_EXCEEDED:
                timeouts += 1
            self._roster.fail_over(current)
            pause_s = 0.0
            rounds, failures_in_round = divmod(failures, len(self._roster))
            if failures_in_round == 0:  # Every member has failed once more.
                pause_s = BACKOFF.delay_s(rounds - 1, self._random)
            if not (repeat or definite):
                raise KvUnavailable(code, f"the outcome of the kv request is unknown: {message}", definite=False)
            if self._clock.monotonic_s() + pause_s >= deadline_s:
                raise KvUnavailable(code, f"kv did not respond in time: {message}", definite=definite)
            await asyncio.sleep(pause_s)

    async def _wait_for_member(self, within_s: float) -> FailoverMember[KvStubs]:
        """Returns the member to call. Raises KvUnavailable if none is discovered in time."""
        member = self._roster.current
        if member is not None:
            return member
        try:
            async with asyncio.timeout(within_s):
                return await self._roster.wait_for_member()
        except TimeoutError:
            message = "no member of kv is known"
            raise KvUnavailable(grpc.StatusCode.UNAVAILABLE, message, definite=True) from None

    def _watch_stub(self) -> "WatchAsyncStub | None":
        member = self._roster.current
        return member.stubs.watch if member is not None else None

    def _lease_stub(self) -> "LeaseAsyncStub | None":
        member = self._roster.current
        return member.stubs.lease if member is not None else None

    async def _track_leader_loop(self) -> None:
        members_by_id: dict[int, FailoverMember[KvStubs]] = {}
        while True:
            member = await self._roster.wait_for_member()
            leader = await self._query_leader_id(member, members_by_id)
            if leader and members_by_id.get(leader) not in self._roster.members:
                # The leader's address is unknown, so ask every member for its ID.
                for member in tuple(self._roster.members):
                    await self._query_leader_id(member, members_by_id)
            if leader in members_by_id:
                self._roster.switch_to(members_by_id[leader])
            for _ in range(LEADER_POLLS_SKIPPED_MAX + 1):
                await asyncio.sleep(aligned_delay_s(LEADER_POLL_INTERVAL_S))
                current = self._roster.current
                if current is None or current is not members_by_id.get(leader) or not _is_connected(current):
                    break

    async def _query_leader_id(
        self, member: FailoverMember[KvStubs], members_by_id: dict[int, FailoverMember[KvStubs]]
    ) -> int:
        """Returns the leader ID that `member` reports, or 0. Records the member's own ID in `members_by_id`."""
        try:
            status = await member.stubs.maintenance.Status(pb.StatusRequest(), timeout=STATUS_S_MAX)
        except grpc.aio.AioRpcError:
            return 0
        members_by_id[status.header.member_id] = member
        return status.leader

    def _fail_over(self) -> None:
        self._roster.fail_over(self._roster.current)


def _is_connected(member: FailoverMember[KvStubs]) -> bool:
    return member.channel.get_state() is grpc.ChannelConnectivity.READY
