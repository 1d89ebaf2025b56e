"""The replicated state of consumer groups: committed offsets and the last completed generation.

A generation is stored before its members receive their assignments. A new shard leader therefore resumes the groups
without a rebalance.
"""

import msgspec

from cluster.replica.commands import Command, ResultT_co
from services.broker.errors import ErrorCode
from services.broker.shard.machine import ShardSectionId

REBALANCES_KEPT = 10


class Offset(msgspec.Struct, frozen=True, gc=False):
    """A consumer group's committed offset in one partition."""

    offset: int
    """The offset of the next record to be read."""
    leader_epoch: int
    """The leader epoch of the committed offset, or -1 if the consumer did not send one."""
    metadata: str
    committed_ms: int
    expires_ms: int = 0
    """The expiry time if the client requested its own retention, otherwise 0."""
    moved_ms: int = 0
    """The time in milliseconds at which this offset value was first committed. Repeated commits keep it."""


class TopicOffsets(msgspec.Struct):
    """Offsets in one topic, by partition."""

    id: bytes
    """The topic ID. Offsets of a deleted topic do not apply to a new topic of the same name."""
    partitions: dict[int, Offset]


class GroupMember(msgspec.Struct, frozen=True):
    """A consumer group member, as stored after a rebalance."""

    id: str
    instance_id: str | None
    """The id of a static member (KIP-345)."""
    client_id: str
    client_host: str
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: dict[str, bytes]
    """The member's metadata for each supported protocol, in order of preference."""
    assignment: bytes = b""


class Rebalance(msgspec.Struct, frozen=True):
    """An entry in a consumer group's history that describes one completed rebalance."""

    generation: int
    ended_ms: int
    took_ms: int
    members: int
    reasons: list[str]


class GroupGeneration(msgspec.Struct, frozen=True):
    """A group's members and their assignments. Without members, the group is empty."""

    number: int = 0
    protocol_type: str = ""
    protocol: str = ""
    leader: str = ""
    members: list[GroupMember] = []


class GroupRecord(msgspec.Struct):
    """The replicated state of one consumer group."""

    offsets: dict[str, TopicOffsets] = {}
    generation: GroupGeneration = GroupGeneration()
    revision: int = 0
    """A unique number that changes whenever the group's members and assignments are stored."""
    empty_since_ms: int = 0
    rebalances: list[Rebalance] = []


class TransactionOffsets(msgspec.Struct):
    """Pending offsets that take effect when a producer's transaction commits."""

    producer_epoch: int
    transaction: int
    groups: dict[str, dict[str, TopicOffsets]]


class ConsumerGroupsState(msgspec.Struct):
    """The replicated state of all consumer groups in one shard."""

    groups: dict[str, GroupRecord] = {}
    transactions: dict[int, TransactionOffsets] = {}
    """Pending offsets of open transactions, by producer ID."""
    revisions: int = 0
    has_unclamped_offsets: bool = False
    """Whether `orrery recover` may have left committed offsets beyond the ends of their partitions."""


class GroupsCommand(Command[ConsumerGroupsState, ResultT_co]):
    """A replicated command that modifies the consumer groups of a shard."""

    prefix = bytes((ShardSectionId.GROUPS,))


class StoreGeneration(GroupsCommand[int], tag="StoreGeneration"):
    """Stores a consumer group's members and assignments. Returns the new revision, or 0 on a conflict."""

    group: str
    revision: int
    """The revision of the group's record that this update is based on, or 0 for a new group."""
    generation: GroupGeneration
    now_ms: int
    reasons: list[str]
    """The reasons for the rebalance; empty if a static member rejoined without one."""
    took_ms: int

    def apply(self, state: ConsumerGroupsState) -> int:
        record = state.groups.get(self.group, GroupRecord())
        if record.revision != self.revision:
            return 0
        state.groups[self.group] = record
        state.revisions += 1
        record.revision = state.revisions
        record.generation = generation = self.generation
        if not generation.members:
            record.empty_since_ms = self.now_ms
        if self.reasons:
            rebalance = Rebalance(generation.number, self.now_ms, self.took_ms, len(generation.members), self.reasons)
            record.rebalances = [*record.rebalances, rebalance][-REBALANCES_KEPT:]
        return record.revision


class DeleteGroup(GroupsCommand[ErrorCode], tag="DeleteGroup"):
    """Deletes a group. Returns GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP or NONE."""

    group: str

    def apply(self, state: ConsumerGroupsState) -> ErrorCode:
        record = state.groups.get(self.group)
        if record is None:
            return ErrorCode.GROUP_ID_NOT_FOUND
        if record.generation.members:
            return ErrorCode.NON_EMPTY_GROUP
        del state.groups[self.group]
        return ErrorCode.NONE
