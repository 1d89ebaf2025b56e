"""The delegate's side of shard delegation: accepting shards from the primary, and returning them."""

import asyncio
import contextlib
from collections.abc import Collection

from cluster.replica import Replica, ReplicaError
from cluster.replica.commands import encode
from runtime import Randomness
from runtime.timers import aligned_delay_s
from services.cache.keyspace.slots import SHARDS
from services.cache.replication.delegations import ShardTransfer
from services.cache.replication.journal import QUORUM_TIMEOUT_S, Journal
from services.cache.replication.roles import DELEGATES, Event, Role, RoleEventDispatcher
from services.cache.replication.shards import ServedShards
from services.cache.replication.state import CacheState, ReclaimShards

POLL_INTERVAL_S = 0.5
UNDELEGATED_POLL_INTERVAL_S = 1.0
IDLE_RETURN_S = 60.0
"""The idle time in seconds after which delegated shards are returned to the primary."""
INCARNATION_BITS = 48


class DelegatedShardHolder:
    """Tracks the shards that the primary has delegated to this node, and returns them to the primary."""

    def __init__(
        self,
        state: CacheState,
        replica: Replica[object],
        journal: Journal,
        shards: ServedShards,
        random: Randomness,
        dispatch: RoleEventDispatcher,
    ) -> None:
        self._state = state
        self._roles = state.roles
        self._replica = replica
        self._journal = journal
        self._shards = shards
        self._random = random
        self._dispatch = dispatch
        self._has_returned = asyncio.Event()
        """Set when a return of shards commits or the incarnation changes. It wakes `return_all_shards`."""
        self.incarnation = random.integer(1, 1 << INCARNATION_BITS)
        """A random ID under which the primary delegates shards to this process; 0 if it accepts none."""

    @property
    def has_delegation(self) -> bool:
        return self._roles.role in DELEGATES

    def rotate_incarnation(self) -> None:
        """Chooses a new random process ID, which invalidates all shard delegations to this process."""
        if self.incarnation:
            self.incarnation = self._random.integer(1, 1 << INCARNATION_BITS)
        self._has_returned.set()

    def reconcile(self) -> None:
        """Starts or ends this node's delegation as the replicated state requires."""
        roles = self._roles
        delegations = self._state.delegations
        if self.has_delegation:
            is_returned = roles.role is Role.RETURNING and roles.stream not in delegations.by_id
            if delegations.get_active(roles.stream) is None and not is_returned:
                self._dispatch(Event.DELEGATION_LOST)
        elif roles.role is Role.REPLICA and not self._replica.leadership.is_self:
            delegation_id = delegations.delegation_id_for_process(self.incarnation)
            if delegation_id:
                self._dispatch(Event.DELEGATED, delegation_id)

    def return_shards(self, shards: Collection[int]) -> None:
        """Hands those of `shards` that this node holds back to the primary, after its pending writes."""
        state = self._state
        if self._roles.role is not Role.DELEGATE or state.node.busy_script is not None:
            return  # The primary repeats its request.
        held = [
            shard
            for shard in state.delegations.shards_of_delegation(self._roles.stream)
            if shard not in self._shards.leaving
        ]
        returned = [shard for shard in held if shard in shards]
        if not returned:
            return
        self._shards.leaving.update(returned)
        self._shards.refresh()
        self._journal.propose_shard_transfer(ShardTransfer(returned))
        if len(returned) == len(held):
            self._dispatch(Event.LAST_SHARD_RETURNED)
            self._journal.call_when_replicated(self._on_return_committed)

    def _on_return_committed(self) -> None:
        self._has_returned.set()
        has_new_shards = self._roles.stream in self._state.delegations.by_id
        self._dispatch(Event.DELEGATED if has_new_shards else Event.RETURN_COMMITTED)
        self.reconcile()

    async def return_all_shards(self) -> None:
        """Hands all shards back to the primary, and waits until the delegation has ended."""
        while self.has_delegation:
            self._has_returned.clear()
            if self._state.node.busy_script is not None:
                self._state.node.busy_script.abort()
            self.return_shards(range(SHARDS))
            await self._has_returned.wait()

    async def run(self) -> None:
        """Hands shards back to the primary if they are idle or were delegated under an earlier process ID."""
        member = self._replica.member_id
        statistics = self._state.node.keyspace.statistics
        commands = 0
        idle_s = 0.0
        while True:
            interval_s = POLL_INTERVAL_S if self._state.delegations.by_id else UNDELEGATED_POLL_INTERVAL_S
            await asyncio.sleep(aligned_delay_s(interval_s))
            self.reconcile()
            if statistics.cluster_commands == commands:
                idle_s += interval_s
            else:
                idle_s = 0.0
            commands = statistics.cluster_commands
            if idle_s >= IDLE_RETURN_S:
                self.return_shards(range(SHARDS))
            for delegation_id, delegation in tuple(self._state.delegations.by_id.items()):
                is_stale = delegation.incarnation != self.incarnation and delegation_id != self._roles.stream
                if delegation.member == member and is_stale:
                    with contextlib.suppress(ReplicaError):
                        await self._replica.propose(encode(ReclaimShards(delegation_id)), timeout_s=QUORUM_TIMEOUT_S)
