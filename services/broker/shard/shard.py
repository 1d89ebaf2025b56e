"""The interface of a shard to the rest of the broker."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import cast

from cluster.replica import Leadership, ReplicaError, Replicated
from cluster.replica.commands import Command, ResultT, StateT, encode, result_or_raise
from services.broker.groups.records import ConsumerGroupsState
from services.broker.queues.commands import Queues
from services.broker.shard.machine import ShardSection, ShardSectionId, StructStateSection
from services.broker.shard.partitions import Partitions
from services.broker.transactions.records import TransactionTable

RETRY_S = 0.5
PROPOSE_TIMEOUT_S = 10.0
"""Default timeout in seconds for a command. It is longer than an election."""


class Shard:
    """A replica of a shard. Commands may be proposed on any broker; followers forward them to the leader."""

    def __init__(self, number: int, replica: Replicated[object]) -> None:
        self.number = number
        self.replica = replica
        self.before_serving: Callable[[], Awaitable[None]] | None = None
        """A callback that a new leader awaits before it serves requests. It may raise ReplicaError."""
        self._caught_up_term = 0
        """The last term in which this replica was the leader and had applied all earlier acknowledged commands."""

    @property
    def is_active_leader(self) -> bool:
        """Whether this replica is the leader and has applied everything that previous leaders acknowledged."""
        leadership = self.replica.leadership
        return leadership.is_self and leadership.term == self._caught_up_term

    async def watch_leadership(self) -> None:
        changed = asyncio.Event()
        self.replica.on_leadership(lambda _: changed.set())
        while True:
            await changed.wait()
            changed.clear()
            term, _, is_self = self.replica.leadership
            if is_self:
                try:
                    await self.prepare_to_lead()
                    self._caught_up_term = term
                except ReplicaError:
                    # A stopped replica fails immediately, which would cause a busy loop.
                    await asyncio.sleep(RETRY_S)
                    changed.set()

    async def prepare_to_lead(self) -> None:
        """Waits until a new leader may serve requests. Raises ReplicaError."""
        await self.read_barrier()
        if self.before_serving is not None:
            await self.before_serving()

    async def read_barrier(self) -> None:
        """Waits until this replica has applied all previously acknowledged commands. Raises ReplicaError."""
        await self.replica.read_barrier(timeout_s=PROPOSE_TIMEOUT_S)

    def transfer_leadership(self) -> bool:
        """Transfers leadership to the next in-sync voter. Returns False if there is none or this is not the leader."""
        replica = self.replica
        own_id = replica.member_id
        candidates = replica.configuration.voters - replica.lagging_members - {own_id}
        if not self.leadership.is_self or not candidates:
            return False
        # The successor is the candidate with the next higher ID, or else the one with the lowest.
        successor = min(candidates, key=lambda member: (member < own_id, member))
        replica.transfer_leadership(successor)
        return True

    async def propose(self, command: Command[StateT, ResultT], *, timeout_s: float = PROPOSE_TIMEOUT_S) -> ResultT:
        """Replicates a command and returns its result once a quorum has synced it. Raises the command's exceptions and
        ReplicaError.
        """
        return cast("ResultT", await self.propose_encoded(command.prefix + encode(command), timeout_s=timeout_s))

    async def propose_encoded(self, command: bytes, *, timeout_s: float = PROPOSE_TIMEOUT_S) -> object:
        """Proposes an encoded command, prefixed with its state machine section's number. Raises ReplicaError."""
        return result_or_raise(await self.replica.propose(command, timeout_s=timeout_s))

    @property
    def leadership(self) -> Leadership:
        return self.replica.leadership


class ShardState:
    """The replicated state of a shard."""

    def __init__(self, partitions: Partitions) -> None:
        self.partitions = partitions
        self.groups = ConsumerGroupsState()
        self.transactions = TransactionTable()
        self.queues = Queues(partitions)

    def sections(self) -> dict[ShardSectionId, ShardSection]:
        return {
            ShardSectionId.PARTITIONS: self.partitions,
            ShardSectionId.QUEUES: self.queues,
            ShardSectionId.GROUPS: StructStateSection(self.groups),
            ShardSectionId.TRANSACTIONS: StructStateSection(self.transactions),
        }


class DataShard(Shard):
    """A shard with partitions, groups, transactions and queues, as applied on this replica."""

    def __init__(self, number: int, replica: Replicated[object], state: ShardState) -> None:
        super().__init__(number, replica)
        self.partitions = state.partitions
        self.groups = state.groups
        self.transactions = state.transactions
        self.queues = state.queues

    @property
    def is_active_leader(self) -> bool:
        """Whether this replica is the active Raft leader and all of its log segments are intact."""
        return super().is_active_leader and self.partitions.are_segments_intact
