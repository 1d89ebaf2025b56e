"""The input and output types of the Raft core, and its contract with the driver.

The core is a pure state machine modelled on etcd-io/raft: it does no I/O and has no clock or randomness of its own. The
driver feeds it messages, ticks and proposals, takes a `Ready`, and must follow this contract:

1. `ready()` returns each piece of work once. Several Readys may be in flight; they are persisted in order.
2. `Ready.messages` may be sent immediately, in parallel with the write: a leader replicates entries while it writes
   its own copy (Ongaro, "Consensus: Bridging Theory and Practice", section 10.2.1).
3. `Ready.messages_after_persist` may be sent only after the hard state, entries and snapshot of this Ready and of all
   earlier ones are synced, because votes and append acknowledgements guarantee durability.
4. Once a Ready is synced and the MemoryLog holds its entries and snapshot, the driver calls `report_persisted(ready)`.
   It does so for every Ready, in order, even one with nothing to write. Only then does the node count itself towards a
   quorum. A new Ready may follow.
5. `Ready.committed` must be applied in order; it contains only entries that are already on this node's disk.
   `report_applied` reports the state machine's progress. A CONFIGURATION entry is passed to `apply_configuration` in
   log order, and the result belongs in the next snapshot's metadata.
6. `Ready.snapshot`, if set, replaces the state machine and the log before anything later is applied. It results from a
   SNAPSHOT message that the driver stepped after receiving the state. The sending driver must call `report_snapshot`
   once for each SNAPSHOT message of a Ready, whatever the outcome.
7. A `ReadState` may be served once the state machine has applied its index (thesis, section 6.4).
8. `Ready.standing`, if set, is written after this Ready's entries and hard state and synced with them. The latest one
   is passed to the core at the next start. A member with a new log starts as JOINING, and that state must be durable
   before the core is created (see `recovery`).
"""

from enum import IntEnum
from typing import NamedTuple

import msgspec

NO_NODE = 0
"""The null member ID: no known leader, or no vote cast."""


class EntryKind(IntEnum):
    """The type of an entry's data."""

    COMMAND = 0
    """Opaque to Raft. An empty command is the no-op with which a leader starts its term."""
    CONFIGURATION = 1


class LogEntry(msgspec.Struct, frozen=True, gc=False):
    """An entry in the Raft log."""

    index: int
    term: int
    kind: EntryKind
    data: bytes


class HardState(NamedTuple):
    """The persistent state other than the log (Raft, figure 2). A change of term or vote must be synced."""

    term: int = 0
    vote: int = NO_NODE
    commit: int = 0


class Configuration(NamedTuple):
    """The voters and learners of a group. During a joint change `voters_outgoing` must also agree (thesis, 4.3)."""

    voters: frozenset[int] = frozenset()
    voters_outgoing: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()
    learners_next: frozenset[int] = frozenset()
    auto_leave: bool = False


class SnapshotMeta(NamedTuple):
    """The log position of a snapshot, and the configuration at that position."""

    index: int = 0  # type: ignore[assignment]  # the field hides tuple.index, which nobody needs here
    term: int = 0
    configuration: Configuration = Configuration()


class RecoveryStage(IntEnum):
    """The recovery stage of a member; see `recovery`. The numbers are stored in the log on disk."""

    SETTLED = 0
    """The member is not recovering: it votes and counts in quorums."""
    JOINING = 1
    """The log is new, and it is not yet known whether the member had an earlier one."""
    RECOVERING = 2
    """The stage of a member that has lost an earlier log, including its votes and acknowledged entries."""
    BEHIND = 3
    """The member lost power with unsynced entries, so entries that it acknowledged may be missing."""


class RecoveryState(NamedTuple):
    """The recovery state of a member, persisted with the hard state.

    A member that loses its log starts a new one with a new ID, which is greater than the IDs of its earlier logs. 0
    denotes a log that predates log IDs.
    """

    stage: RecoveryStage = RecoveryStage.SETTLED
    log_id: int = 0
    """The ID of the member's Raft log. A member that loses its log starts one with a greater ID."""
    complete: bool = False
    """Whether `known` has every log ID ever reported to this member; false if it is known to have lost a log."""
    known: tuple[tuple[int, int], ...] = ()
    """Sorted (member ID, log ID) pairs: the log ID in the first JOIN that each member sent to this one."""


class JoinReplyKind(IntEnum):
    """A peer's reply on whether a joining member had an earlier log. All but OTHER mean it stored the log ID."""

    VOUCHED = 1
    """The responder knows of no earlier Raft log of the joining member, and has complete log ID records."""
    BLANK = 2
    """The responder knows of no earlier Raft log of the joining member, but its records are incomplete."""
    LOST = 3
    """The responder knows of no earlier Raft log of the joining member, but has lost its own log."""
    OTHER = 4
    """The responder knows the requester under another log ID, or does not know it as a member."""


class MessageKind(IntEnum):
    """The message types of the peer protocol. The numbers are the wire values (cluster/raft/driver/wire.py)."""

    APPEND = 1
    APPEND_REPLY = 2
    HEARTBEAT = 3
    HEARTBEAT_REPLY = 4
    PRE_VOTE = 5
    PRE_VOTE_REPLY = 6
    VOTE = 7
    VOTE_REPLY = 8
    SNAPSHOT = 9
    """A snapshot announcement. The driver delivers it to the target's core once the state has been streamed."""
    PROPOSE = 10
    """Entries that a follower forwards to its leader."""
    READ_INDEX = 11
    READ_INDEX_REPLY = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    JOIN = 15
    """Sent by a member with a new log, to learn whether peers knew it under another log ID. Has no term."""
    JOIN_REPLY = 16
    RECOVER = 17
    """Sent by a member that lost its log, to request an entry that is newer than the loss. Has no term."""
    RECOVER_REPLY = 18


REPLY_OPTIONAL = 1
"""The `reject_hint` of a heartbeat or an empty APPEND that needs no reply."""


class RaftMessage(msgspec.Struct, frozen=True):
    """A message between two members of a Raft group. Fields that its kind does not use keep their defaults."""

    kind: MessageKind
    source: int
    target: int
    term: int = 0
    index: int = 0
    """A value that depends on `kind`. APPEND: index before the entries. APPEND_REPLY: last matched or rejected index.
    VOTE: candidate's last index. Rejecting VOTE_REPLY: voter's commit index. READ_INDEX_REPLY: read index.
    TRANSFER_LEADER: target member. JOIN_REPLY: a JoinReplyKind. RECOVER: member's commit index. RECOVER_REPLY: index to
    wait for.
    """
    log_term: int = 0
    """The term of the entry at `index`. It is set in APPEND, VOTE, PRE_VOTE and rejecting vote replies. READ_INDEX: the
    sender's term, or 0 if it may not vote, runs release 0.4 or earlier, or passes on another member's request.
    """
    entries: tuple[LogEntry, ...] = ()
    commit: int = 0
    reject: bool = False
    """Whether a reply rejects the request. In heartbeats and heartbeat replies, it marks a busy sender."""
    reject_hint: int = 0
    """In a rejecting APPEND_REPLY, the highest index at which the logs may match; `log_term` is its term. In a
    JOIN_REPLY with statement OTHER or a rejecting RECOVER_REPLY, the log ID that the sender knows. In a HEARTBEAT or an
    APPEND, 0 or REPLY_OPTIONAL.
    """
    context: bytes = b""
    """READ_INDEX: the request ID. Heartbeats: the round of reads. VOTE: marks a leadership transfer. JOIN, RECOVER
    and their replies: matches the reply to its request.
    """
    snapshot: SnapshotMeta | None = None
    log_id: int = 0
    """APPEND_REPLY, HEARTBEAT_REPLY, READ_INDEX, JOIN, JOIN_REPLY, RECOVER: the ID of the sender's log; 0 if unknown.
    HEARTBEAT: the ID of the target's log, whose acknowledgements `commit` is based on.
    """
    withheld: bool = False
    """In APPEND_REPLY and HEARTBEAT_REPLY, whether the sender may not vote yet and so counts toward no quorum."""


class ReadState(NamedTuple):
    """A confirmed read, which may be served once the state machine has applied `index`."""

    index: int  # type: ignore[assignment]  # the field hides tuple.index, which nobody needs here
    context: bytes


class Role(IntEnum):
    """The Raft role of a member."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class SoftState(NamedTuple):
    """A member's volatile Raft state: its role and the current leader."""

    leader: int
    role: Role


class Ready(msgspec.Struct):
    """A batch of work that the Raft core hands to its driver: state to persist, messages and entries to apply."""

    number: int
    """The sequence number of this Ready. The driver must call `report_persisted` in sequence number order."""
    soft_state: SoftState | None = None
    hard_state: HardState | None = None
    """The new hard state, or None if unchanged. It must be written before `messages_after_persist` are sent."""
    must_sync: bool = False
    """Whether the write of this Ready must be synced to disk. False if only the commit index changed."""
    has_promise: bool = False
    """Whether this Ready contains a new term, vote, snapshot or recovery state to persist."""
    entries: list[LogEntry] = msgspec.field(default_factory=list)
    """The entries to write. The first one's index may be at or below one written before: it then replaces that
    suffix."""
    snapshot: SnapshotMeta | None = None
    standing: RecoveryState | None = None
    """The member's new recovery state, or None if unchanged. The driver must write it after the entries."""
    committed: list[LogEntry] = msgspec.field(default_factory=list)
    messages: list[RaftMessage] = msgspec.field(default_factory=list)
    messages_after_persist: list[RaftMessage] = msgspec.field(default_factory=list)
    read_states: list[ReadState] = msgspec.field(default_factory=list)

    @property
    def must_survive_power_loss(self) -> bool:
        """Whether this Ready must be synced even if the group acknowledges entries before syncing them.

        This covers a leader's initial empty entry, whose loss could make an older log appear more recent than a
        committed one.
        """
        return self.has_promise or any(not entry.data for entry in self.entries)
