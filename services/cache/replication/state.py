"""The replicated state, and the log entries that change it.

Invariants: the effects of a stream are applied in sequence order without gaps; effects of an earlier epoch or of a
revoked delegation are applied by no node; at each log position exactly one node may change a given key.

Tags and field names are stored in the log and exchanged with earlier releases, which ignore unknown fields.
"""

from collections.abc import Callable, Collection
from typing import TypeAlias

import msgspec

from cluster.replica import Command
from cluster.replica.commands import Steps
from services.cache.node import Node
from services.cache.replication.apply import EffectApplier
from services.cache.replication.change_history import ChangeHistory, MergeRecord, MergeWatermarks
from services.cache.replication.delegations import Delegations, ShardTransfer, StreamPosition
from services.cache.replication.hybrid_clock import HybridClock
from services.cache.replication.roles import Event, Role, RoleStateMachine

StreamSequenceNumber: TypeAlias = tuple[int, int]
"""A position in the log entries of a primary or delegate: (epoch or delegation ID, sequence number)."""


class CacheState:
    """A cache node's keyspace, and the replicated metadata that says which node may write each shard."""

    def __init__(self, node: Node, members: Callable[[], Collection[int]] | None = None) -> None:
        """Creates the state. `members` returns the member IDs; it is given only if partitioned nodes accept writes."""
        self.node = node
        node.is_replicated = True
        node.keyspace.is_merge_enabled = members is not None
        self.roles = RoleStateMachine()
        """The state machine for this node's replication role. It is not replicated."""
        self.notify: Callable[[Command[CacheState, object] | Event], None] = lambda _: None
        """A callback that passes each applied command or state machine event to the replication coordinator."""
        self.epoch = 0
        self.primary = 0
        """The member id of the epoch's primary; 0 before the first epoch."""
        self.address = ""
        """The address at which the primary accepts proxied connections."""
        self.stream = StreamPosition()
        """The position of the last applied entry in the current primary's replication stream."""
        self.delegations = Delegations()
        self.addresses: dict[int, dict[str, str]] = {}
        """The client addresses of each member, by protocol."""
        self.incarnations: dict[int, int] = {}
        """The random ID of each member's current process, which detects restarts."""
        self.subscribed_members = set[int]()
        self.repair_queue: list[int] = []
        """The members whose keys differ from the primary's, in the order in which they may rebuild."""
        self.time = HybridClock(node.clock)
        self.progress = MergeWatermarks()
        self.changes = ChangeHistory() if members is not None else None
        """The history of key changes that some member may lack; None unless partitioned nodes accept writes."""
        self._members = members
        self._applier = EffectApplier(node)

    def advance_merge_watermark(self, member: int, timestamp: int) -> None:
        """Records that `member` has applied all changes up to `timestamp`. Drops changes that all members have."""
        self.progress.settled[member] = timestamp
        if self.changes is not None and self._members is not None:
            self.changes.drop_changes_through(min(self.progress.settled.get(each, 0) for each in self._members()))

    def apply_effects(self, effects: "Effects") -> Steps[bool]:
        """Applies a log entry of writes. Returns False and skips it if it is out of order or its epoch has ended."""
        stream = self.stream if effects.epoch == self.epoch else self.delegations.get_active(effects.epoch)
        if stream is None or effects.number != stream.number + 1:
            return False
        stream.number = effects.number
        if effects.time:
            self.progress.heard = effects.time
            self.time.observe(effects.time)
        merged = effects.merged
        moved = effects.moved
        roles = self.roles
        if merged is not None:
            self.progress.merged[merged.member] = merged.until
        if roles.role is Role.PARTITIONED:
            self.notify(Event.QUORUM_RESTORED)
        if effects.epoch == roles.stream:
            roles.last_committed_sequence = effects.number
        elif roles.role is not Role.REBUILDING:
            stream.parts.append(effects.data)
            if effects.is_last:
                data = b"".join(stream.parts)
                stream.parts.clear()
                if self.changes is not None:
                    self.changes.add(effects.time, data, merged)
                yield from self._applier.apply(data)
        if moved is not None:
            if moved.member:
                self.delegations.delegate(moved)
            else:
                self.delegations.return_to_primary(moved.shards)
        if moved is not None or merged is not None or effects.is_mark:
            self.notify(effects)
        return True


class BeginEpoch(Command[CacheState, None], tag="Reign"):
    """A log entry that makes an elected member the primary, after it has applied all earlier writes."""

    epoch: int = msgspec.field(name="reign")
    """The new epoch number. The command is ignored unless this number exceeds every earlier epoch."""
    primary: int = msgspec.field(name="owner")
    address: str
    """The address at which the primary accepts proxied connections."""

    def apply(self, state: CacheState) -> None:
        if self.epoch > state.epoch:
            state.epoch = self.epoch
            state.primary = self.primary
            state.address = self.address
            state.stream = StreamPosition()
            state.delegations.end_delegations_of_primary(self.primary)
            state.notify(self)


class AnnounceAddresses(Command[CacheState, None], tag="Introduction"):
    """Publishes a member's client addresses and status."""

    member: int
    addresses: dict[str, str]
    """`host:port` by protocol."""
    incarnation: int = msgspec.field(name="run", default=0)
    """The ID of the member's current process, which changes on restart, or 0 if the member accepts no shards."""
    needs_repair: bool = False
    """Whether the member waits for its turn to rebuild its keys, or is rebuilding them."""

    def apply(self, state: CacheState) -> None:
        state.addresses[self.member] = self.addresses
        state.incarnations[self.member] = self.incarnation
        if self.needs_repair and self.member not in state.repair_queue:
            state.repair_queue.append(self.member)
        elif not self.needs_repair and self.member in state.repair_queue:
            state.repair_queue.remove(self.member)
        state.notify(self)


class RecallShards(Command[CacheState, None], tag="Recall"):
    """A command that asks the delegate nodes to return shards to the primary."""

    shards: list[int]

    def apply(self, state: CacheState) -> None:
        state.notify(self)


class RevokeDelegation(Command[CacheState, None], tag="Revoke"):
    """Rejects further writes from an unresponsive shard delegate. Its shards are unavailable until reclaimed."""

    delegation: int = msgspec.field(name="loan")

    def apply(self, state: CacheState) -> None:
        delegation = state.delegations.by_id.get(self.delegation)
        if delegation is not None:
            delegation.is_revoked = True
            state.notify(self)


class ReclaimShards(Command[CacheState, None], tag="Reclaim"):
    """A command that returns delegated shards to the primary. Proposed only when no node can be serving them."""

    delegation: int = msgspec.field(name="loan")

    def apply(self, state: CacheState) -> None:
        state.delegations.return_to_primary(state.delegations.shards_of_delegation(self.delegation))
        state.notify(self)


class AdvanceMergeWatermark(Command[CacheState, None], tag="Settled"):
    """Reports that a member has applied all writes up to a timestamp and has none of its own left to merge."""

    member: int
    heard: int
    """The hybrid timestamp of the last effects that the member has applied."""

    def apply(self, state: CacheState) -> None:
        state.advance_merge_watermark(self.member, self.heard)


class Effects(Command[CacheState, bool], tag="Effects"):
    """A log entry with a batch of writes from the primary or a shard delegate, or a part of a large batch."""

    epoch: int = msgspec.field(name="reign")
    """The ID of the stream of writes: the primary's epoch, or a shard delegation's ID."""
    number: int
    """The sequence number within the replication stream that `epoch` identifies, starting at 1."""
    data: bytes
    is_last: bool = True
    """Whether this log entry ends the batch of writes. If false, the batch continues in the next entry."""
    time: int = 0
    merged: MergeRecord | None = None
    is_mark: bool = False
    """Whether all nodes compute digests of their keys after this log entry, to compare their data."""
    moved: ShardTransfer | None = None
    """Shards that are transferred to another node after this log entry."""

    def apply(self, state: CacheState) -> Steps[bool]:
        return state.apply_effects(self)
