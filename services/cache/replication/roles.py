"""The role of a node in replication: a state machine that takes events and returns actions. It does no I/O.

    PARTITIONED <--> REPLICA --> PRIMARY --> DEMOTED --> REPLICA
                     REPLICA --> DELEGATE <--> RETURNING --> REPLICA
                     any role --> REBUILDING --> REPLICA

`TRANSITIONS` lists every legal pair of role and event. One rule applies on top of it: a node whose keys contain
uncommitted writes cannot become a REPLICA or PARTITIONED. It becomes REBUILDING instead.

A *stream* is the numbered sequence of log entries of one writer: the primary of an epoch, or the holder of a
delegation. Its id is the epoch or the delegation id. A node does not apply its own stream, whose writes it already has.

Invariants, asserted after each transition:

1. A node has a stream of its own exactly in the roles PRIMARY, DEMOTED, DELEGATE and RETURNING.
2. A node never resumes a stream: it starts one only as a REPLICA, with no uncommitted writes.
3. The keys of a REPLICA contain only committed writes.
4. No more entries of the node's stream are committed than it has produced.
"""

from collections import deque
from collections.abc import Mapping
from enum import Enum, auto
from typing import Protocol

HISTORY_MAX = 16


class Role(Enum):
    """The part that a node plays in replication."""

    REPLICA = auto()
    """The role of a node that applies the replicated log and executes no writes of its own."""
    PRIMARY = auto()
    """The role that executes commands on all shards that are not delegated."""
    DEMOTED = auto()
    """A former primary, until the next epoch begins. Its last entries may still commit."""
    DELEGATE = auto()
    """The role of a node that executes commands on the shards that the primary has delegated to it."""
    RETURNING = auto()
    """A delegate that has returned its last shard to the primary and waits for the return to commit."""
    PARTITIONED = auto()
    """Serves clients without a majority (`cache.isolated = "merge"`)."""
    REBUILDING = auto()
    """The node is replacing its keys with those of a snapshot."""


class Event(Enum):
    """An input of `RoleStateMachine`, which decides this node's replication role."""

    LEADERSHIP_CHANGED = auto()
    """The Raft term or leader has changed, or this node may lead again after STEP_DOWN."""
    STEP_DOWN = auto()
    """This node must stop being the primary, because its process is stopping or its disk is full."""
    EPOCH_BEGAN = auto()
    """A log entry has made some member the new primary."""
    EPOCH_GRANTED = auto()
    """The new epoch makes this node the primary: it requested the epoch and is still the Raft leader."""
    REPLICATION_FAILED = auto()
    """Writes were not committed, the read lease was not renewed, or a command failed halfway."""
    DELEGATED = auto()
    """A log entry has assigned shards to this process."""
    DELEGATION_LOST = auto()
    """The primary has revoked or reclaimed this node's delegation."""
    LAST_SHARD_RETURNED = auto()
    """This node, as a delegate, has proposed to return its last delegated shard to the primary."""
    RETURN_COMMITTED = auto()
    """The proposal to return the last shard is committed, and no shard was delegated meanwhile."""
    QUORUM_LOST = auto()
    """There has been no leader for `cache.isolated_after_ms`."""
    QUORUM_RESTORED = auto()
    """There is a Raft leader again, or replicated writes arrive."""
    REPAIR = auto()
    """The consistency check has found a difference, and no other replica is being repaired."""
    RESTORE_STARTED = auto()
    """Raft starts to load a snapshot."""
    RESTORED = auto()
    """The node has loaded the Raft snapshot, and now applies the later log entries like any replica."""


class Action(Enum):
    """An output of the state machine. The coordinator executes actions in order."""

    OPEN_JOURNAL = auto()
    PAUSE_JOURNAL = auto()
    RESUME_JOURNAL = auto()
    CLOSE_JOURNAL = auto()
    """Stop executing commands and, if all writes are committed, send the replies that were held."""
    ABORT_JOURNAL = auto()
    """Stop executing commands, discard the replies that await commit, and disconnect clients in cluster mode."""
    OPEN_OFFLINE_LOG = auto()
    CLOSE_OFFLINE_LOG = auto()
    DISCONNECT_CLIENTS = auto()
    """Close the connections that expect the primary, so that they are routed again."""
    REQUEST_EPOCH = auto()
    """The action of proposing a new epoch, if this node is the Raft leader."""
    NEW_INCARNATION = auto()
    """Choose a new random process ID, so that this process never resumes an earlier shard delegation."""
    REBUILD = auto()
    """Ask Raft to restore the latest snapshot and to apply the log again."""


class InvalidTransition(AssertionError):
    """An event that cannot occur in the current role. It is a bug."""


class RoleEventDispatcher(Protocol):
    """A callable that sends an event to the `RoleStateMachine` and executes the resulting actions."""

    def __call__(self, event: Event, stream: int = 0) -> None: ...


_REROUTE = Action.DISCONNECT_CLIENTS, Action.REQUEST_EPOCH
_DEMOTE = Action.ABORT_JOURNAL, Action.DISCONNECT_CLIENTS
_ABANDON = Action.ABORT_JOURNAL, Action.NEW_INCARNATION
_REBUILD = Action.NEW_INCARNATION, Action.REBUILD

TRANSITIONS: Mapping[Role, Mapping[Event, tuple[Role, tuple[Action, ...]]]] = {
    Role.REPLICA: {
        Event.EPOCH_GRANTED: (Role.PRIMARY, (Action.OPEN_JOURNAL, Action.DISCONNECT_CLIENTS)),
        Event.DELEGATED: (Role.DELEGATE, (Action.OPEN_JOURNAL,)),
        Event.QUORUM_LOST: (Role.PARTITIONED, (Action.OPEN_OFFLINE_LOG,)),
        Event.REPAIR: (Role.REBUILDING, _REBUILD),
        Event.RESTORE_STARTED: (Role.REBUILDING, ()),
        Event.LEADERSHIP_CHANGED: (Role.REPLICA, _REROUTE),
        Event.EPOCH_BEGAN: (Role.REPLICA, ()),
        Event.STEP_DOWN: (Role.REPLICA, ()),
    },
    Role.PRIMARY: {
        Event.LEADERSHIP_CHANGED: (Role.DEMOTED, (*_DEMOTE, Action.REQUEST_EPOCH)),
        Event.REPLICATION_FAILED: (Role.DEMOTED, (*_DEMOTE, Action.REQUEST_EPOCH)),
        Event.STEP_DOWN: (Role.DEMOTED, _DEMOTE),
        Event.EPOCH_BEGAN: (Role.REPLICA, _DEMOTE),
        Event.REPAIR: (Role.REBUILDING, (*_DEMOTE, *_REBUILD, Action.REQUEST_EPOCH)),
        Event.RESTORE_STARTED: (Role.REBUILDING, (*_DEMOTE, Action.REQUEST_EPOCH)),
    },
    Role.DEMOTED: {
        Event.EPOCH_BEGAN: (Role.REPLICA, ()),
        Event.QUORUM_LOST: (Role.PARTITIONED, (Action.OPEN_OFFLINE_LOG,)),
        Event.REPAIR: (Role.REBUILDING, _REBUILD),
        Event.RESTORE_STARTED: (Role.REBUILDING, ()),
        Event.LEADERSHIP_CHANGED: (Role.DEMOTED, _REROUTE),
        Event.STEP_DOWN: (Role.DEMOTED, ()),
    },
    Role.DELEGATE: {
        Event.LAST_SHARD_RETURNED: (Role.RETURNING, (Action.PAUSE_JOURNAL,)),
        Event.DELEGATION_LOST: (Role.REPLICA, _ABANDON),
        Event.REPLICATION_FAILED: (Role.REPLICA, _ABANDON),
        Event.QUORUM_LOST: (Role.REPLICA, _ABANDON),
        Event.REPAIR: (Role.REBUILDING, (*_ABANDON, Action.REBUILD)),
        Event.RESTORE_STARTED: (Role.REBUILDING, _ABANDON),
        Event.LEADERSHIP_CHANGED: (Role.DELEGATE, _REROUTE),
        Event.EPOCH_BEGAN: (Role.DELEGATE, ()),
        Event.STEP_DOWN: (Role.DELEGATE, ()),
    },
    Role.RETURNING: {
        Event.RETURN_COMMITTED: (Role.REPLICA, (Action.CLOSE_JOURNAL,)),
        Event.DELEGATED: (Role.DELEGATE, (Action.RESUME_JOURNAL,)),
        Event.DELEGATION_LOST: (Role.REPLICA, _ABANDON),
        Event.REPLICATION_FAILED: (Role.REPLICA, _ABANDON),
        Event.QUORUM_LOST: (Role.REPLICA, _ABANDON),
        Event.REPAIR: (Role.REBUILDING, (*_ABANDON, Action.REBUILD)),
        Event.RESTORE_STARTED: (Role.REBUILDING, _ABANDON),
        Event.LEADERSHIP_CHANGED: (Role.RETURNING, _REROUTE),
        Event.EPOCH_BEGAN: (Role.RETURNING, ()),
        Event.STEP_DOWN: (Role.RETURNING, ()),
    },
    Role.PARTITIONED: {
        Event.QUORUM_RESTORED: (Role.REPLICA, (Action.CLOSE_OFFLINE_LOG,)),
        Event.EPOCH_BEGAN: (Role.REPLICA, (Action.CLOSE_OFFLINE_LOG,)),
        Event.RESTORE_STARTED: (Role.REBUILDING, (Action.CLOSE_OFFLINE_LOG,)),
        Event.LEADERSHIP_CHANGED: (Role.PARTITIONED, _REROUTE),
        Event.STEP_DOWN: (Role.PARTITIONED, ()),
    },
    Role.REBUILDING: {
        Event.RESTORED: (Role.REPLICA, ()),
        Event.RESTORE_STARTED: (Role.REBUILDING, ()),
        Event.LEADERSHIP_CHANGED: (Role.REBUILDING, _REROUTE),
        Event.EPOCH_BEGAN: (Role.REBUILDING, ()),
        Event.STEP_DOWN: (Role.REBUILDING, ()),
    },
}

WRITERS = frozenset({Role.PRIMARY, Role.DEMOTED, Role.DELEGATE, Role.RETURNING})
"""The roles in which a node executes client writes and replicates them."""
DELEGATES = frozenset({Role.DELEGATE, Role.RETURNING})


class RoleStateMachine:
    """The state machine for this node's replication role and uncommitted writes. Only `handle` changes roles."""

    def __init__(self) -> None:
        self._role = Role.REPLICA
        self._history: deque[str] = deque(maxlen=HISTORY_MAX)
        self.stream = 0
        """The epoch or delegation ID under which this node replicates its writes, or 0."""
        self.last_local_sequence = 0
        """The sequence number of the last log entry that this node has produced."""
        self.last_committed_sequence = 0
        self.has_diverged = False
        """Whether this node's keys contain writes that will never be replicated."""

    @property
    def role(self) -> Role:
        return self._role

    @property
    def has_uncommitted_writes(self) -> bool:
        return self.has_diverged or self.last_local_sequence != self.last_committed_sequence

    def handle(self, event: Event, stream: int = 0, *, has_unproposed: bool = False) -> tuple[Action, ...]:
        """Makes the transition for `event` and returns its actions.

        Raises InvalidTransition. `stream` is the ID of the replication stream that the event starts. `has_unproposed`
        is true if executed writes have no sequence number yet.
        """
        before = self._role
        if event not in TRANSITIONS[before]:
            raise InvalidTransition(f"{event.name} in role {before.name}, after: {', '.join(self._history)}")
        role, actions = TRANSITIONS[before][event]
        needs_committed_keys = role is not before and role in {Role.REPLICA, Role.PARTITIONED}
        if before is Role.REBUILDING:
            self.has_diverged = False
        elif needs_committed_keys and (self.has_uncommitted_writes or has_unproposed):
            omitted = (Action.OPEN_OFFLINE_LOG, *_REBUILD)
            remaining = [action for action in actions if action not in omitted]
            role = Role.REBUILDING
            actions = (*remaining, *_REBUILD)
        if role not in WRITERS:
            self.stream = self.last_local_sequence = self.last_committed_sequence = 0
        elif before not in WRITERS:
            assert before is Role.REPLICA
            assert not self.has_uncommitted_writes
            self.stream = stream
        self._role = role
        self._history.append(f"{event.name} -> {role.name}")
        assert bool(self.stream) == (role in WRITERS), self._history
        assert not (role is Role.REPLICA and self.has_uncommitted_writes), self._history
        assert self.last_committed_sequence <= self.last_local_sequence, self._history
        return actions
