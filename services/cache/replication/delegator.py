"""The primary's side of shard delegation: while clients in cluster mode keep it busy, other nodes serve some shards.

The primary serves all other clients itself. When one of them needs a key of a delegated shard, the shard is recalled
first, and is not delegated again for a while.
"""

import asyncio
import contextlib
from collections.abc import Collection

from cluster.replica import Command, Replica, ReplicaError
from cluster.replica.commands import encode
from runtime import Clock
from runtime.timers import aligned_delay_s
from services.cache.commands.table import lookup_command
from services.cache.keyspace.slots import SHARDS, shard_of
from services.cache.replication.delegations import ShardTransfer
from services.cache.replication.journal import QUORUM_TIMEOUT_S, Journal
from services.cache.replication.roles import Role
from services.cache.replication.shards import ServedShards
from services.cache.replication.state import CacheState, RecallShards, ReclaimShards, RevokeDelegation

POLL_INTERVAL_S = 0.25
RATE_WINDOW_S = 1.0
REDELEGATION_DELAY_S = 30.0
"""Seconds for which a recalled shard is not delegated again."""
REVOKE_AFTER_S = 1.0
"""The seconds without a response from a node after which its shard delegation is revoked."""
LAG_ENTRIES_MAX = 1000
"""The maximum replication lag, in log entries, of a node to which the primary delegates shards."""


class ShardDelegator:
    """The primary's component that decides which shards to delegate to which other nodes."""

    def __init__(
        self,
        state: CacheState,
        replica: Replica[object],
        journal: Journal,
        shards: ServedShards,
        clock: Clock,
        *,
        lend_at: int,
        election_s: float,
    ) -> None:
        """Creates a delegator that delegates shards at `lend_at` or more commands per second, or never if 0."""
        self._state = state
        self._replica = replica
        self._journal = journal
        self._shards = shards
        self._clock = clock
        self._lend_at = lend_at
        self._election_s = election_s
        self._recalled = set[int]()
        """The shards whose recall has been requested. A poll removes those that have returned."""
        self._delegable_from_s = [0.0] * SHARDS
        """For each shard, the earliest time at which it may be delegated again."""
        self._unavailable_since_s: dict[int, float] = {}
        """The time at which a member was first seen unresponsive or a delegation revoked, by the ID of either."""
        state.node.on_shard_miss = self.recall_shards

    def recall_shards(self, shards: Collection[int]) -> None:
        """Proposes that delegated shards return to this node, because its clients need them."""
        for shard in shards:
            self._delegable_from_s[shard] = self._clock.monotonic_s() + REDELEGATION_DELAY_S
        if not self._recalled.issuperset(shards):
            self._recalled.update(shards)
            self._journal.spawn(self._propose(RecallShards(sorted(shards))))

    async def _propose(self, command: Command[CacheState, None]) -> None:
        with contextlib.suppress(ReplicaError):  # The next poll retries.
            await self._replica.propose(encode(command), timeout_s=QUORUM_TIMEOUT_S)

    async def run(self) -> None:
        """Delegates, recalls and revokes shards while this node is the primary."""
        statistics = self._state.node.keyspace.statistics
        window_start_commands = 0
        window_start_s = 0.0
        is_busy = False
        while True:
            has_new_commands = statistics.cluster_commands != window_start_commands
            is_idle = not (self._state.delegations.by_id or has_new_commands or is_busy)
            await asyncio.sleep(aligned_delay_s(RATE_WINDOW_S if is_idle else POLL_INTERVAL_S))
            now_s = self._clock.monotonic_s()
            is_busy = False
            window_s = now_s - window_start_s
            if window_s >= RATE_WINDOW_S - POLL_INTERVAL_S / 2:  # The poll that is nearest to the window's end.
                rate = (statistics.cluster_commands - window_start_commands) / window_s
                window_start_commands = statistics.cluster_commands
                window_start_s = now_s
                is_busy = bool(self._lend_at) and rate >= self._lend_at
            if self._is_primary:
                await self._reclaim_shards()
            else:
                self._recalled.clear()
                self._unavailable_since_s.clear()
            can_delegate = not self._shards.leaving and self._state.node.busy_script is None
            if is_busy and can_delegate and self._is_primary:
                self._rebalance(now_s)

    @property
    def _is_primary(self) -> bool:
        return self._state.roles.role is Role.PRIMARY

    async def _reclaim_shards(self) -> None:
        """Resends pending shard recalls, and reclaims unresponsive nodes' shards once their leases expire."""
        delegations = self._state.delegations
        self._recalled = {shard for shard in self._recalled if delegations.of_shards[shard]}
        if self._recalled:
            await self._propose(RecallShards(sorted(self._recalled)))
        for delegation_id, delegation in tuple(delegations.by_id.items()):
            if delegation.is_revoked:
                if self._has_been_unavailable_for(delegation_id, self._election_s):
                    await self._propose(ReclaimShards(delegation_id))
            elif self._is_responsive(delegation.member):
                self._unavailable_since_s.pop(delegation.member, None)
            elif self._has_been_unavailable_for(delegation.member, REVOKE_AFTER_S):
                await self._propose(RevokeDelegation(delegation_id))

    def _has_been_unavailable_for(self, member_or_delegation: int, duration_s: float) -> bool:
        """Returns whether `duration_s` seconds have passed since the first call for this ID."""
        now_s = self._clock.monotonic_s()
        since_s = self._unavailable_since_s.setdefault(member_or_delegation, now_s)
        return now_s - since_s >= duration_s

    def _is_responsive(self, member: int) -> bool:
        progress = self._replica.group.core.progress.get(member)
        return progress is not None and progress.recent_active and member not in self._replica.lagging_members

    def _rebalance(self, now_s: float) -> None:
        """Delegates shards so that each eligible node serves as many as the primary."""
        state = self._state
        delegable = self._delegable_shards(now_s)
        delegates = self._eligible_delegates()
        share = SHARDS // (len(delegates) + 1)
        for member in delegates:
            held = [shard for shard in range(SHARDS) if state.delegations.delegate_of_shard(shard) == member]
            if len(held) > share:
                self._journal.spawn(self._propose(RecallShards(held[share:])))
                continue
            count = min(share - len(held), len(delegable))
            if count > 0:
                transferred = delegable[-count:]
                delegable = delegable[:-count]
                self._shards.leaving.update(transferred)
                self._shards.refresh()
                self._journal.propose_shard_transfer(ShardTransfer(transferred, member, state.incarnations[member]))

    def _delegable_shards(self, now_s: float) -> list[int]:
        """Returns the shards that this node serves, except those that are pinned or were recalled recently."""
        pinned = self._pinned_shards()
        served = [shard for shard in range(SHARDS) if self._shards.served_shards[shard]]
        return [shard for shard in served if shard not in pinned and self._delegable_from_s[shard] <= now_s]

    def _eligible_delegates(self) -> list[int]:
        """Returns the other voters that accept shards, respond, and have caught up with the log."""
        replica = self._replica
        other_voters = replica.current_and_pending_members - {replica.member_id} - replica.configuration.learners
        eligible = list[int]()
        for member in sorted(other_voters):
            accepts_shards = bool(self._state.incarnations.get(member))
            if accepts_shards and self._is_responsive(member) and replica.has_caught_up(member, LAG_ENTRIES_MAX):
                eligible.append(member)
        return eligible

    def _pinned_shards(self) -> Collection[int]:
        """Returns the shards on which clients of this node are blocked or subscribed."""
        node = self._state.node
        keys = set(node.channels.sharded.subscribers)
        for waiting in node.waiting.values():
            command = lookup_command(waiting.words)
            if command is not None:
                keys.update(command.keys_of(waiting.words))
        return {shard_of(key) for key in keys}
