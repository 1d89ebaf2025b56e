"""The lessor: renews leases at the leader, and proposes their expiry.

Renewals do not go through the log. The leader handles them locally after confirming its leadership with a read barrier,
which costs one heartbeat round shared by all concurrent renewals. The lessor epoch makes this safe across leader
changes: a new leader first commits a new epoch, and only then renews. From then on, expiry commands of earlier leaders
are ignored. Any renewal that an earlier leader acknowledged precedes the new epoch, and the new leader adds a grace
period.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from math import ceil
from typing import Protocol, TypeVar

from google.protobuf.message import Message

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import LeaseCheckpoint as CheckpointItem
from cluster.pb.orrery.kv.v1.command_pb2 import LeaseCheckpoint, LeaseExpire, LessorEpoch
from cluster.pb.orrery.kv.v1.lessor_pb2 import LeaseTimeLeftResponse as TimeLeft
from cluster.replica.interface import Leadership, ReplicaError, Replicated
from runtime import Clock
from runtime.clock_offset import wait_until
from runtime.tasks import wait_for_event
from runtime.timers import aligned_delay_s
from services.kv import commands
from services.kv.errors import NO_LEADER, TIMED_OUT, RequestRejected
from services.kv.lease.expiry import LeaseExpiry
from services.kv.mvcc.leases import Lease, LeaseTable
from services.kv.mvcc.responses import WorkBudget, sort_incrementally
from services.kv.state_machine import ChangeObserver, Result
from services.kv.step_scheduler import StepScheduler

TICK_S = 0.5
"""Seconds between checks for expired leases and due checkpoints. A lease may outlive its TTL by this much."""
STALL_S = 1.0
"""The threshold in seconds above which a late lease expiry tick indicates a process stall."""
RETRY_S = 0.05

AnswerT = TypeVar("AnswerT")

_log = logging.getLogger(__name__)


class NotPrimaryLessor(Exception):
    """This member does not track lease expiry, or could not confirm that it does. Retry at the leader."""


class LessorClient(Protocol):
    """A client of another member's lease manager (lessor). Its methods raise NotPrimaryLessor on failure."""

    async def renew(self, member_id: int, lease_id: int) -> int:
        """Renews a lease at a member. Returns its TTL in seconds, or 0 if the lease does not exist."""

    async def time_left(self, member_id: int, lease_id: int, *, keys: bool) -> TimeLeft:
        """Asks a member for a lease's remaining TTL and, if `keys` is true, its attached keys."""


def ttl_min_s(election_timeout_s: float) -> int:
    """Returns etcd's minimum lease TTL in seconds: 1.5 election timeouts, to survive a leader change."""
    return ceil(1.5 * election_timeout_s)


class Lessor(ChangeObserver):
    """Manages the leases of this member's replica."""

    def __init__(
        self,
        replica: Replicated[Result],
        leases: Callable[[], LeaseTable],
        clock: Clock,
        link: LessorClient,
        *,
        request_timeout_s: float,
        grace_s: float,
    ) -> None:
        """Creates a lessor. A new leader extends every lease by `grace_s`, normally the election timeout."""
        self._replica = replica
        self._leases = leases
        self._clock = clock
        self._request_timeout_s = request_timeout_s
        self._grace_s = grace_s
        self._link = link
        self._scheduler = StepScheduler()
        self._expiry = LeaseExpiry()
        self._pending_epoch = 0
        """The Raft term for which this leader has yet to commit a new lessor epoch, or 0 if none is pending."""
        self._wake = asyncio.Event()
        self._revocation_events: dict[int, asyncio.Event] = {}
        replica.on_leadership(self._on_leadership_change)

    # ---- for the API

    async def renew(self, lease_id: int) -> int:
        """Renews a lease at the leader. Returns its TTL in seconds, or 0 if absent. Raises RequestRejected."""
        return await self._call_on_leader(
            lambda: self.renew_locally(lease_id), lambda leader: self._link.renew(leader, lease_id)
        )

    async def renew_all(self, lease_ids: Sequence[int]) -> Sequence[int]:
        """Renews several leases. On the leader they share one leadership confirmation. Raises RequestRejected."""
        if len(lease_ids) > 1 and self._replica.leadership.is_self:
            try:
                epoch = await self._confirm_leadership()
            except NotPrimaryLessor:
                pass
            else:
                # Renew all of them without awaiting, because the confirmation is valid only at this moment.
                ttls = [self._try_fast_renew(lease_id, epoch) for lease_id in lease_ids]
                for position, lease_id in enumerate(lease_ids):
                    if not ttls[position]:
                        ttls[position] = await self.renew(lease_id)
                return ttls
        return await asyncio.gather(*map(self.renew, lease_ids))

    def _try_fast_renew(self, lease_id: int, epoch: int) -> int:
        """Renews a live, locally tracked lease without a checkpoint. Returns its TTL, or 0 if the slow
        path is needed.
        """
        lease = self._leases().get(lease_id)
        now_s = self._clock.monotonic_s()
        if lease is None or lease.remaining_ttl_s:
            return 0
        if not self._is_primary_lessor(epoch) or self._expiry.is_expired(lease_id, now_s):
            return 0
        self._expiry.renew(lease, now_s)
        return lease.ttl_s

    async def time_left(self, lease_id: int, *, keys: bool) -> TimeLeft:
        """Returns the remaining TTL of a lease, according to the leader. Raises RequestRejected."""
        return await self._call_on_leader(
            lambda: self.local_remaining_ttl(lease_id, keys=keys),
            lambda leader: self._link.time_left(leader, lease_id, keys=keys),
        )

    async def renew_locally(self, lease_id: int) -> int:
        """Renews a lease if this member tracks lease expiry. Raises NotPrimaryLessor."""
        epoch = await self._confirm_leadership()
        lease = self._leases().get(lease_id)
        if lease is None:
            # It may have been granted by a command that is not applied here yet.
            epoch = await self._confirm_leadership(applied=True)
            lease = self._leases().get(lease_id)
        if lease is not None and self._expiry.is_expired(lease_id, self._clock.monotonic_s()):
            # The log decides: the expiry may already be committed, or may never be if this member loses leadership.
            await self._wait_for_revocation(lease_id)
            lease = self._leases().get(lease_id)
        if lease is None:
            return 0
        if lease.remaining_ttl_s:
            # Clear the checkpoint, or a new leader would grant less time than this renewal promises.
            await self._propose_checkpoints(epoch, [(lease_id, 0)])
        if not self._is_primary_lessor(epoch):
            raise NotPrimaryLessor
        now_s = self._clock.monotonic_s()
        if self._expiry.is_expired(lease_id, now_s) or self._leases().get(lease_id) is not lease:
            raise NotPrimaryLessor
        self._expiry.renew(lease, now_s)
        return lease.ttl_s

    async def local_remaining_ttl(self, lease_id: int, *, keys: bool) -> TimeLeft:
        """Returns the remaining TTL of a lease if this member tracks lease expiry. Raises NotPrimaryLessor."""
        epoch = await self._confirm_leadership(applied=True)
        lease = self._leases().get(lease_id)
        if not self._is_primary_lessor(epoch):
            raise NotPrimaryLessor
        if lease is None:
            return TimeLeft(ttl_s=-1)
        remaining_s = self._expiry.remaining_s(lease_id, self._clock.monotonic_s())
        attached_keys = lease.keys if keys else ()
        sorting = sort_incrementally([(key, key) for key in attached_keys], WorkBudget())
        sorted_keys = await self._scheduler.run(sorting)
        return TimeLeft(ttl_s=int(remaining_s), granted_ttl_s=lease.ttl_s, keys=sorted_keys)

    # ---- the task

    async def run(self) -> None:
        """Commits a new epoch when this member becomes the leader, and expires leases. Runs until cancelled."""
        last_s = self._clock.monotonic_s()
        while True:
            # Only a leader has work, and a change of leadership sets the event.
            is_leader = self._replica.leadership.is_self
            await wait_for_event(self._wake, aligned_delay_s(TICK_S) if is_leader else None)
            self._wake.clear()
            now_s = self._clock.monotonic_s()
            if is_leader and now_s - last_s > TICK_S + STALL_S:
                stalled_s = now_s - last_s - TICK_S
                _log.warning("the process stalled; leases are extended by that time", extra={"stalled_s": stalled_s})
                self._expiry.extend_all(stalled_s)
            try:
                await self.tick(now_s)
            except (ReplicaError, NotPrimaryLessor) as error:
                # Expired leases are proposed again later, by this member or the next leader.
                _log.info("lease expiry was postponed", extra={"reason": str(error)})
            # Time spent waiting for a proposal is not a stall.
            last_s = self._clock.monotonic_s()

    async def tick(self, now_s: float) -> None:
        epoch = self._pending_epoch
        if epoch:
            await self._propose(commands.LESSOR_EPOCH, LessorEpoch(epoch=epoch))
            if self._pending_epoch == epoch:
                self._pending_epoch = 0
        if not self._expiry.is_running:
            return
        epoch = self._leases().epoch
        expired = self._expiry.pop_expired(now_s)
        if expired:
            await self._propose(commands.LEASE_EXPIRE, LeaseExpire(epoch=epoch, ids=expired))
        checkpoints = self._expiry.pop_checkpoints(now_s)
        if checkpoints:
            await self._propose_checkpoints(epoch, checkpoints)

    async def skip_time(self, seconds: float, is_affected: Callable[[Lease], bool]) -> None:
        """Shortens the affected leases, and revokes those that have then expired. Raises ReplicaError."""
        await wait_until(lambda: self._expiry.is_running)
        now_s = self._clock.monotonic_s()
        affected = [lease for lease in self._leases() if is_affected(lease)]
        for lease in affected:
            self._expiry.shorten(lease.id, seconds, now_s)
        while self._expiry.has_due(now_s):
            await self.tick(now_s)
        # `run` may have proposed some of the revocations.
        await wait_until(lambda: not any(self._expiry.is_expired(lease.id, now_s) for lease in affected))

    def restart_expiry(self) -> None:
        """Gives every lease the time that it has after a start, if this member is the leader."""
        self._stop_expiry_tracking()
        self._on_leadership_change(self._replica.leadership)

    # ---- state machine callbacks

    def on_lease_granted(self, lease: Lease) -> None:
        self._expiry.add_lease(lease, self._clock.monotonic_s())

    def on_lease_ended(self, lease_id: int) -> None:
        """Removes the lease's timer, and wakes the callers waiting for its revocation."""
        self._expiry.remove_lease(lease_id)
        if (ended := self._revocation_events.pop(lease_id, None)) is not None:
            ended.set()

    def on_lessor_epoch(self, epoch: int) -> None:
        """Starts tracking lease expiry if this member leads in term `epoch`, and stops otherwise."""
        leadership = self._replica.leadership
        if leadership.is_self and leadership.term == epoch:
            self._expiry.start(self._leases(), self._clock.monotonic_s(), self._grace_s)
        else:
            self._stop_expiry_tracking()

    def on_restored(self) -> None:
        """Stops tracking lease expiry. Only a follower receives a snapshot, and a new epoch follows a recovery."""
        self._stop_expiry_tracking()

    # ---- internals

    def _on_leadership_change(self, leadership: Leadership) -> None:
        if leadership.is_self:
            if self._leases().epoch != leadership.term:
                self._stop_expiry_tracking()
                self._pending_epoch = leadership.term
            elif not self._expiry.is_running:
                self._expiry.start(self._leases(), self._clock.monotonic_s(), self._grace_s)
        else:
            self._pending_epoch = 0
            self._stop_expiry_tracking()
        self._wake.set()

    def _stop_expiry_tracking(self) -> None:
        self._expiry.stop()
        for ended in self._revocation_events.values():
            ended.set()
        self._revocation_events.clear()

    def _is_primary_lessor(self, epoch: int) -> bool:
        leadership = self._replica.leadership
        return (
            self._expiry.is_running
            and leadership.is_self
            and leadership.term == epoch
            and self._leases().epoch == epoch
        )

    async def _confirm_leadership(self, *, applied: bool = False) -> int:
        """Confirms that this member is the primary lessor, and returns its Raft term.

        Raises NotPrimaryLessor. Waits for committed commands to be applied only if `applied` is set, because a command
        that takes seconds would expire leases that their clients renew in time.
        """
        epoch = self._replica.leadership.term
        if self._is_primary_lessor(epoch):
            try:
                await self._replica.read_barrier(timeout_s=self._request_timeout_s, applied=applied)
            except ReplicaError as error:
                raise NotPrimaryLessor from error
            if self._is_primary_lessor(epoch):
                return epoch
        raise NotPrimaryLessor

    async def _wait_for_revocation(self, lease_id: int) -> None:
        ended = self._revocation_events.setdefault(lease_id, asyncio.Event())
        self._wake.set()
        if not await wait_for_event(ended, self._request_timeout_s):
            raise NotPrimaryLessor

    async def _propose_checkpoints(self, epoch: int, checkpoints: list[tuple[int, int]]) -> None:
        message = LeaseCheckpoint(
            epoch=epoch,
            checkpoints=[CheckpointItem(ID=lease_id, remaining_TTL=left_s) for lease_id, left_s in checkpoints],
        )
        try:
            await self._propose(commands.LEASE_CHECKPOINT, message)
        except ReplicaError as error:
            raise NotPrimaryLessor from error

    async def _propose(self, tag: bytes, message: Message) -> None:
        await self._replica.propose(commands.encode(tag, message), timeout_s=self._request_timeout_s)

    async def _call_on_leader(
        self, call_local: Callable[[], Awaitable[AnswerT]], call_remote: Callable[[int], Awaitable[AnswerT]]
    ) -> AnswerT:
        """Runs a call on the leader, which may be this member. Retries, and raises RequestRejected on timeout."""
        try:
            async with asyncio.timeout(self._request_timeout_s):
                while True:
                    leadership = self._replica.leadership
                    if leadership.leader:
                        try:
                            if leadership.is_self:
                                return await call_local()
                            return await call_remote(leadership.leader)
                        except NotPrimaryLessor:
                            pass
                    await asyncio.sleep(RETRY_S)
        except TimeoutError:
            raise RequestRejected(TIMED_OUT if self._replica.leadership.leader else NO_LEADER) from None
