"""The replicated state of consumer groups: committed offsets and the last completed generation.

A generation is stored before its members receive their assignments. A new shard leader therefore resumes the groups
without a rebalance. A group with the protocol of KIP-848 stores each change of a member in the same way.
"""

from collections.abc import Iterable
from typing import TypeAlias

import msgspec

from cluster.replica.commands import Command, ResultT_co
from services.broker.errors import ErrorCode
from services.broker.groups.consumer_protocol import CONSUMER
from services.broker.shard.machine import ShardSectionId

REBALANCES_KEPT = 10

PartitionId: TypeAlias = tuple[bytes, int]
"""A topic ID and a partition number."""


def numbers_by_topic(partitions: Iterable[PartitionId]) -> dict[bytes, list[int]]:
    """Returns the sorted partition numbers by topic ID."""
    numbers: dict[bytes, list[int]] = {}
    for topic_id, number in sorted(partitions):
        numbers.setdefault(topic_id, []).append(number)
    return numbers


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


class ClassicMetadata(msgspec.Struct, frozen=True):
    """The JoinGroup fields of a classic member in a group with server-side assignment."""

    session_timeout_ms: int
    protocols: dict[str, bytes]


class ModernMember(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member of a group with server-side assignment (KIP-848)."""

    id: str
    instance_id: str | None
    client_id: str
    client_host: str
    rack_id: str | None = None
    rebalance_timeout_ms: int = 0
    topics: list[str] = []
    regex: str = ""
    assignor: str = ""
    """The requested server-side assignor, or an empty string for no preference."""
    epoch: int = 0
    previous_epoch: int = 0
    """The epoch that the member still has if the response with `epoch` was lost."""
    target: list[PartitionId] = []
    assigned: dict[PartitionId, int] = {}
    """The partitions that the member may consume, each with the member epoch in which it was assigned."""
    revoking: dict[PartitionId, int] = {}
    """The partitions that were removed from `assigned`, and whose revocation the member has not confirmed."""
    classic: ClassicMetadata | None = None

    @property
    def held(self) -> dict[PartitionId, int]:
        """The partitions that no other member may receive."""
        return self.assigned | self.revoking

    @property
    def subscription_bytes(self) -> int:
        size = len(self.regex) + sum(map(len, self.topics))
        if self.classic is not None:
            size += sum(len(name) + len(metadata) for name, metadata in self.classic.protocols.items())
        return size

    def may_commit(self, epoch: int, partitions: Iterable[PartitionId]) -> bool:
        """Returns whether a commit with `epoch` is valid.

        A commit can overlap with the heartbeat that advances the epoch. An older epoch is therefore valid for the
        partitions that the member has held since that epoch (KIP-1251).
        """
        if not 0 <= epoch <= self.epoch:
            return False
        if epoch == self.epoch:
            return True
        held = self.held
        return all(partition in held and held[partition] <= epoch for partition in partitions)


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
    modern_members: dict[str, ModernMember] | None = None
    """The members by ID if the group uses the protocol of KIP-848. `generation` then holds only the group epoch."""

    @property
    def member_count(self) -> int:
        return len(self.modern_members or self.generation.members)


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
        record.generation = self.generation
        record.modern_members = None
        return _store_revision(state, record, self)


class UpdateMembers(GroupsCommand[int], tag="UpdateMembers"):
    """Stores the changes of a group with the protocol of KIP-848. Returns the new revision, or 0 on a conflict.

    It replaces a classic generation.
    """

    group: str
    revision: int
    """The revision of the group's record that this update is based on, or 0 for a new group."""
    epoch: int
    changed: list[ModernMember]
    removed: list[str]
    now_ms: int
    reasons: list[str]
    """The reasons for the rebalance that this update completes, if any."""
    took_ms: int

    def apply(self, state: ConsumerGroupsState) -> int:
        record = state.groups.get(self.group, GroupRecord())
        if record.revision != self.revision:
            return 0
        members = record.modern_members or {}
        for member_id in self.removed:
            members.pop(member_id, None)
        for member in self.changed:
            members[member.id] = member
        record.generation = GroupGeneration(self.epoch, CONSUMER)
        record.modern_members = members
        return _store_revision(state, record, self)


def _store_revision(state: ConsumerGroupsState, record: GroupRecord, command: StoreGeneration | UpdateMembers) -> int:
    """Stores a record whose members have changed, and returns its new revision."""
    state.groups[command.group] = record
    state.revisions += 1
    record.revision = state.revisions
    if not record.member_count:
        record.empty_since_ms = command.now_ms
    if command.reasons:
        number = record.generation.number
        rebalance = Rebalance(number, command.now_ms, command.took_ms, record.member_count, command.reasons)
        record.rebalances = [*record.rebalances, rebalance][-REBALANCES_KEPT:]
    return record.revision


class DeleteGroup(GroupsCommand[ErrorCode], tag="DeleteGroup"):
    """Deletes a group. Returns GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP or NONE."""

    group: str

    def apply(self, state: ConsumerGroupsState) -> ErrorCode:
        record = state.groups.get(self.group)
        if record is None:
            return ErrorCode.GROUP_ID_NOT_FOUND
        if record.member_count:
            return ErrorCode.NON_EMPTY_GROUP
        del state.groups[self.group]
        return ErrorCode.NONE
