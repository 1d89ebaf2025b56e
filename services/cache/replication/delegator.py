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
        self._kept_until_s = [0.0] * SHARDS
        self._since_s: dict[int, float] = {}
        """The time at which each member was first seen unresponsive, or each delegation revoked."""
        state.node.on_shard_miss = self.recall_shards

    def recall_shards(self, shards: Collection[int]) -> None:
        """Proposes that delegated shards return to this node, because its clients need them."""
        for shard in shards:
            self._kept_until_s[shard] = self._clock.monotonic_s() + REDELEGATION_DELAY_S
        if not self._recalled.issuperset(shards):
            self._recalled.update(shards)
            self._journal.spawn(self._propose(RecallShards(sorted(shards))))

    async def _propose(self, command: Command[CacheState, None]) -> None:
        with contextlib.suppress(ReplicaError):  # The next poll retries.
            await self._replica.propose(encode(command), timeout_s=QUORUM_TIMEOUT_S)

    async def run(self) -> None:
        """Delegates, recalls and revokes shards while this node is the primary."""
        statistics = self._state.node.keyspace.statistics
        counted = 0
        counted_s = 0.0
        is_busy = False
        while True:
            is_idle = not self._state.delegations.by_id and statistics.cluster_commands == counted and not is_busy
            await asyncio.sleep(aligned_delay_s(RATE_WINDOW_S if is_idle else POLL_INTERVAL_S))
            now_s = self._clock.monotonic_s()
            is_busy = False
            if now_s - counted_s >= RATE_WINDOW_S - POLL_INTERVAL_S / 2:
                rate = (statistics.cluster_commands - counted) / (now_s - counted_s)
                counted = statistics.cluster_commands
                counted_s = now_s
                is_busy = bool(self._lend_at) and rate >= self._lend_at
            if self._is_primary:
                await self._reclaim_shards()
            else:
                self._recalled.clear()
                self._since_s.clear()
            is_free = not self._shards.leaving and self._state.node.busy_script is None
            if is_busy and is_free and self._is_primary:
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
        for known, delegation in tuple(delegations.by_id.items()):
            if delegation.is_revoked:
                if self._has_been_unavailable_for(known, self._election_s):
                    await self._propose(ReclaimShards(known))
            elif self._is_responsive(delegation.member):
                self._since_s.pop(delegation.member, None)
            elif self._has_been_unavailable_for(delegation.member, REVOKE_AFTER_S):
                await self._propose(RevokeDelegation(known))

    def _has_been_unavailable_for(self, what: int, for_s: float) -> bool:
        """Returns whether `for_s` seconds have passed since the timer `what` started. The first call starts it."""
        now_s = self._clock.monotonic_s()
        return now_s - self._since_s.setdefault(what, now_s) >= for_s

    def _is_responsive(self, member: int) -> bool:
        progress = self._replica.group.core.progress.get(member)
        return progress is not None and progress.recent_active and member not in self._replica.lagging_members

    def _rebalance(self, now_s: float) -> None:
        """Delegates shards so that each eligible node serves as many as the primary."""
        state = self._state
        replica = self._replica
        in_use = self._pinned_shards()
        free = [
            shard
            for shard in range(SHARDS)
            if self._shards.served_shards[shard] and shard not in in_use and self._kept_until_s[shard] <= now_s
        ]
        others = [
            member
            for member in sorted(
                replica.current_and_pending_members - {replica.member_id} - replica.configuration.learners
            )
            if state.incarnations.get(member)
            and self._is_responsive(member)
            and replica.has_caught_up(member, LAG_ENTRIES_MAX)
        ]
        share = SHARDS // (len(others) + 1)
        for member in others:
            held = [shard for shard in range(SHARDS) if state.delegations.delegate_of_shard(shard) == member]
            if len(held) > share:
                self._journal.spawn(self._propose(RecallShards(held[share:])))
            elif given := free[len(free) - min(share - len(held), len(free)) :]:
                free = free[: -len(given)]
                self._shards.leaving.update(given)
                self._shards.refresh()
                self._journal.propose_shard_transfer(ShardTransfer(given, member, state.incarnations[member]))

    def _pinned_shards(self) -> Collection[int]:
        """Returns the shards on which clients of this node are blocked or subscribed."""
        node = self._state.node
        calls = [(lookup_command(waiting.words), waiting.words) for waiting in node.waiting.values()]
        keys = {key for command, argv in calls if command is not None for key in command.keys_of(argv)}
        return {shard_of(key) for key in keys | node.channels.sharded.subscribers.keys()}
