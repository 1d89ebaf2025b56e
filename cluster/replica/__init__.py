"""Replicated state machines for services.

A service defines a state and its commands (`commands.py`), and opens it with `ReplicatedService.replicate`:

    self.seats = await self.replicate(1, Seats())
    count = await self.seats.propose(Reserve("12A", "ann"))

A state that is too large for memory is stored as records in an engine (`record_state.py`, `record_disk.py`). The lower
layers are a state machine that applies commands (`command_machine.py`), local and remote access to it (`state.py`,
`remote.py`), and the replica, which orders commands through Raft for any `StateMachine` (`interface.py`).
"""

from cluster.replica.commands import Command, CommandRefused, Query, Steps
from cluster.replica.host import ReplicaHost
from cluster.replica.interface import (
    Leadership,
    NoLeader,
    Overloaded,
    ProposalTimeout,
    ReadTimeout,
    ReplicaError,
    ReplicaStopped,
    Replicated,
    StateMachine,
    Status,
)
from cluster.replica.local import LocalReplica
from cluster.replica.replica import Replica
from cluster.replica.state import ReplicatedState, local_state

__all__ = [
    "Command",
    "CommandRefused",
    "Leadership",
    "LocalReplica",
    "NoLeader",
    "Overloaded",
    "ProposalTimeout",
    "Query",
    "ReadTimeout",
    "Replica",
    "ReplicaError",
    "ReplicaHost",
    "ReplicaStopped",
    "Replicated",
    "ReplicatedState",
    "StateMachine",
    "Status",
    "Steps",
    "local_state",
]
