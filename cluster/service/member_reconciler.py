"""Reconciles the voters of a process's Raft groups with the member list, one change at a time, via learners.

Each group's leader makes the changes. Every member also learns the others' addresses here, and sends the list to
members that appear to be out of date.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import grpc.aio
from msgspec import Struct
from msgspec.msgpack import Decoder

from cluster.raft.core import ProposalDropped
from cluster.raft.core.configuration import ChangeKind, MemberChange
from cluster.raft.core.types import Configuration
from cluster.replica.commands import encode
from cluster.replica.interface import Leadership, ReplicaError
from cluster.replica.replica import Replica
from cluster.service.members import ClusterIdentity, Member
from runtime.timers import aligned_delay_s

POLL_INTERVAL_S = 0.1
ENTRIES_BEHIND_MAX = 1000
"""Maximum lag, in entries, at which a learner counts as caught up."""
RESPONSE_TIMEOUT_S = 2.0
ACK_POLLS_MAX = 20
SERVICE = "orrery.cluster.v1.Members"
METHOD = "Exchange"
"""The gRPC service and method that exchange member lists."""

_log = logging.getLogger(__name__)


class KnownMembers(Struct, frozen=True):
    """The member list as known to one process."""

    index: int = 0
    """The Raft log index at which the member list was read. The list with the higher index is newer."""
    members: tuple[Member, ...] = ()
    """The cluster's members, or an empty tuple before the first membership change."""


_decode = Decoder(KnownMembers).decode


class MemberReconciler:
    """The membership reconciler of a replicated process. Subclasses define where the member list is stored."""

    def __init__(
        self,
        identity: ClusterIdentity,
        replicas: Sequence[Replica[Any]],
        channel: Callable[[str], grpc.aio.Channel],
        server: grpc.aio.Server,
    ) -> None:
        """Creates the reconciler.

        The first of `replicas`, if any, stores the member list. `channel` connects to an internal address; `server` is
        the internal server.
        """
        self._identity = identity
        self._replicas = list(replicas)
        self._channel = channel
        self._changed = asyncio.Event()
        self._received_member_list = KnownMembers()
        """The newest list from another process. It applies while it is ahead of the first replica's applied index."""
        for replica in replicas:
            replica.on_leadership(self._on_leadership_change)
        handler = grpc.unary_unary_rpc_method_handler(self._serve_member_list_exchange, _decode, encode)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler}),))

    def add_replica(self, replica: Replica[Any]) -> None:
        """Starts reconciling a Raft group that was opened at run time."""
        self._replicas.append(replica)
        replica.on_leadership(self._on_leadership_change)

    def remove_replica(self, replica: Replica[Any]) -> None:
        """Stops reconciling a Raft group that was removed."""
        self._replicas.remove(replica)

    @property
    def first_replica(self) -> Replica[Any] | None:
        """The replica that stores the member list, if this process has one."""
        return next(iter(self._replicas), None)

    async def refresh_members(self) -> None:
        """Waits until `members` has all committed changes. Raises ReplicaError."""
        await self._replicas[0].read_barrier(timeout_s=RESPONSE_TIMEOUT_S)

    def members(self) -> Sequence[Member]:
        """Returns the member list; empty before the first change."""
        raise NotImplementedError

    def desired_voters(self, replica: Replica[Any]) -> frozenset[int]:
        """Returns the IDs in the member table, which should be a group's voters. Empty until membership changes."""
        return frozenset(member.id for member in self.members())

    def replaced_voters(self, replica: Replica[Any], change: MemberChange) -> list[int]:
        """Returns the voters that leave in the same joint change in which `change` promotes a learner."""
        return []

    async def step_down(self) -> None:
        """A hook that runs before this member, which is being removed, transfers leadership. Empty by default."""

    def request_reconcile(self) -> None:
        self._changed.set()

    def _on_leadership_change(self, leadership: Leadership) -> None:
        if leadership.is_self:
            self._changed.set()

    async def run(self) -> None:
        self._update_identity()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._reconcile_loop(), name="members")
            tasks.create_task(self._exchange_member_lists_loop(), name="member list exchange")

    async def _reconcile_loop(self) -> None:
        """Updates each Raft group's membership whenever the member list or the leadership changes."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            while True:
                is_identity_final = self._update_identity()
                if is_identity_final and all(map(self._is_reconciled, self._replicas)):
                    break
                led = [replica for replica in self._replicas if replica.leadership.is_self]
                if any(map(self._needs_change, led)):
                    await self._reconcile_led_groups(led)
                await asyncio.sleep(POLL_INTERVAL_S)

    def _needs_change(self, replica: Replica[Any]) -> bool:
        """Returns whether this member must leave the Raft group, or a membership change can be proposed."""
        is_leaving = replica.member_id not in self.desired_voters(replica)
        return is_leaving or self.next_change(replica) is not None

    def _update_identity(self) -> bool:
        """Copies the newest member list into this process's cluster identity. Returns False while former members must
        remain reachable, because they still participate in a Raft group or the list came from another process.
        """
        known = self._newest_member_list()
        if not known.members:
            return True
        ids = {member.id for member in known.members}
        self._identity.is_removed = self._identity.member.id not in ids
        is_received = known is self._received_member_list and set(known.members) != set(self.members())
        former_members = [member for member in self._identity.members if member.id not in ids]
        if not is_received:
            former_members = [member for member in former_members if self._is_in_any_group(member)]
        self._identity.set_members((*former_members, *known.members))
        return not former_members or not self._replicas

    def _is_in_any_group(self, member: Member) -> bool:
        return any(member.id in replica.current_and_pending_members for replica in self._replicas)

    def _newest_member_list(self) -> KnownMembers:
        first = self.first_replica
        applied_index = 0 if first is None else first.status.applied_index
        if self._received_member_list.index > applied_index:
            return self._received_member_list
        return KnownMembers(applied_index, tuple(self.members()))

    async def _exchange_member_lists_loop(self) -> None:
        """Periodically exchanges member lists with unresponsive members. This reconnects a member that was down while
        all the members that it knew were replaced.
        """
        while True:
            has_leaders = all(map(self._is_voter_with_leader, self._replicas))
            members = self.unresponsive_members() if has_leaders else self._identity.others
            if members:
                lists = await asyncio.gather(*map(self._exchange_member_lists, members))
                newest = max(lists, key=lambda known: known.index)
                await self._transfer_leadership_if_unlisted(newest)
            await asyncio.sleep(aligned_delay_s(RESPONSE_TIMEOUT_S))

    @staticmethod
    def _is_voter_with_leader(replica: Replica[Any]) -> bool:
        """Returns whether the replica is a voter with a known leader. A non-voter never notices that the leader is
        gone.
        """
        return bool(replica.leadership.leader) and replica.member_id in replica.configuration.voters

    def unresponsive_members(self) -> list[Member]:
        """Returns the members that lag in or are absent from the first Raft group. Empty unless this is its leader."""
        first = self.first_replica
        if first is None or not first.leadership.is_self:
            return []
        following = first.current_and_pending_members - first.lagging_members
        return [member for member in self.members() if member.id not in following]

    async def _exchange_member_lists(self, member: Member) -> KnownMembers:
        """Returns the member's list, or an empty one if it does not respond."""
        exchange = self._channel(member.peer_address).unary_unary(f"/{SERVICE}/{METHOD}", encode, _decode)
        try:
            received: KnownMembers = await exchange(self._newest_member_list(), timeout=RESPONSE_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            _log.debug(
                "failed to exchange member lists with a member",
                extra={"member": member.name, "reason": error.details()},
            )
            return KnownMembers()
        self._merge_member_list(received)
        return received

    async def _transfer_leadership_if_unlisted(self, received: KnownMembers) -> None:
        """Gives up all leadership if a newer list lacks this member. A member that was removed from the first group
        while it was down never applies its removal, and only a successor can remove it from a group that it leads.
        """
        ids = frozenset(member.id for member in received.members)
        if received.index > self._newest_member_list().index and self._identity.member.id not in ids:
            led = [replica for replica in self._replicas if replica.leadership.is_self]
            await asyncio.gather(*(self._transfer_leadership_if_leaving(replica, ids) for replica in led))

    async def _serve_member_list_exchange(self, received: KnownMembers, _: object) -> KnownMembers:
        self._merge_member_list(received)
        return self._newest_member_list()

    def _merge_member_list(self, received: KnownMembers) -> None:
        is_newer = received.index > self._newest_member_list().index
        # A list without this member is from another cluster, is outdated, or reflects this member's removal.
        lists_this_member = any(member.id == self._identity.member.id for member in received.members)
        if is_newer and lists_this_member:
            self._received_member_list = received
            self.request_reconcile()

    async def _reconcile_led_groups(self, led: Sequence[Replica[Any]]) -> None:
        transfers = [self._transfer_leadership_if_leaving(replica, self.desired_voters(replica)) for replica in led]
        await asyncio.gather(*transfers)
        if self._identity.member.id not in {member.id for member in self.members()}:
            return  # The first group may not serve a removed member. The other members finish the changes.
        try:
            await self.refresh_members()
        except ReplicaError:
            return
        await asyncio.gather(*map(self._propose_next_change, led))

    async def _transfer_leadership_if_leaving(self, replica: Replica[Any], desired: frozenset[int]) -> None:
        staying = desired & replica.configuration.voters
        if not staying or replica.member_id in staying:
            return
        successors = await self.wait_for_acks(replica, staying, 1)
        if successors:
            await self.step_down()
            replica.transfer_leadership(successors[0])

    async def _propose_next_change(self, replica: Replica[Any]) -> None:
        change = self.next_change(replica)
        if change is None or not replica.leadership.is_self or change.member == replica.member_id:
            return
        if replica.configuration.voters_outgoing:  # The leader leaves a joint configuration by itself.
            return
        replaced = self.replaced_voters(replica, change)
        desired = self.desired_voters(replica)
        if replica.member_id in replaced:  # It transfers its leadership first.
            return
        if change.kind is ChangeKind.REMOVE or replaced:
            # A majority of the remaining voters must respond, or the group would lose its quorum.
            leaving = set(replaced) if replaced else {change.member}
            remaining = (replica.configuration.voters | {change.member}) - leaving
            acks_needed = len(remaining) // 2  # This member completes the majority.
            acknowledged = await self.wait_for_acks(replica, remaining - {replica.member_id}, acks_needed)
            if len(acknowledged) < acks_needed:
                return
        if desired != self.desired_voters(replica) or change != self.next_change(replica):
            return  # The table or the configuration has changed during the wait.
        removals = [MemberChange(ChangeKind.REMOVE, voter) for voter in replaced]
        try:
            replica.propose_member_change(change, *removals)
        except ProposalDropped as dropped:
            _log.debug("a membership change was postponed", extra={"reason": str(dropped)})

    async def wait_for_acks(self, replica: Replica[Any], members: frozenset[int], enough: int) -> list[int]:
        """Appends a no-op entry and returns the `members` that acknowledge it, once `enough` have or on timeout. A
        leader's own view is insufficient: it considers a failed member active for a while.
        """
        acknowledged: list[int] = []
        with suppress(ProposalDropped):
            noop_index = replica.append_noop()
            for _ in range(ACK_POLLS_MAX):
                behind_max = replica.status.last_index - noop_index
                acknowledged = [member for member in sorted(members) if replica.has_caught_up(member, behind_max)]
                if len(acknowledged) >= enough:
                    break
                await asyncio.sleep(POLL_INTERVAL_S)
        return acknowledged

    def _is_reconciled(self, replica: Replica[Any]) -> bool:
        """Returns True if the Raft group has the desired voters, none are desired, or this member does not lead it."""
        desired = self.desired_voters(replica)
        return not desired or not replica.leadership.is_self or replica.configuration == Configuration(desired)

    def next_change(self, replica: Replica[Any]) -> MemberChange | None:
        """Returns the next membership change that moves a group towards its desired voters, or None."""
        desired = self.desired_voters(replica)
        if not desired:
            return None
        for member in sorted(replica.current_and_pending_members - desired):
            if self.can_remove(replica, member):
                return MemberChange(ChangeKind.REMOVE, member)
        if missing := desired - replica.current_and_pending_members:
            return MemberChange(ChangeKind.ADD_LEARNER, min(missing))
        for learner in sorted(replica.configuration.learners):
            if replica.has_caught_up(learner, ENTRIES_BEHIND_MAX):
                return MemberChange(ChangeKind.ADD_VOTER, learner)
        return None

    def can_remove(self, replica: Replica[Any], member: int) -> bool:
        """Returns whether a majority of the remaining voters would be caught up after removing `member`."""
        remaining = replica.configuration.voters - {member}
        caught_up = [
            voter
            for voter in remaining
            if voter == replica.member_id or replica.has_caught_up(voter, ENTRIES_BEHIND_MAX)
        ]
        has_majority = 2 * len(caught_up) > len(remaining)
        return member in replica.configuration.learners or has_majority
