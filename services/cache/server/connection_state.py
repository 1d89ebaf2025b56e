"""The states of a client connection, and their transitions."""

from collections.abc import Mapping
from enum import StrEnum, auto


class State(StrEnum):
    """The state of a connection. Only READY and BUSY accept input."""

    READY = auto()
    """New input runs at once."""
    BUSY = auto()
    """New input is buffered behind earlier commands or replies."""
    DRAINING = auto()
    """The input has ended. The connection closes when the buffered commands are answered."""
    DISCONNECTED = auto()
    """The transport is lost. The buffered commands still run, and their replies are discarded."""
    CLOSING = auto()
    """No commands or replies remain, and the transport has not reported its loss yet."""
    CLOSED = auto()


class Event(StrEnum):
    """An event that changes the state of a connection."""

    SUSPENDED = auto()
    """New input must wait."""
    RESUMED = auto()
    """No command is pending, and the output has capacity."""
    INPUT_ENDED = auto()
    """The client has closed its end, or the server has dropped the input."""
    TRANSPORT_LOST = auto()
    FINISHED = auto()
    """The last reply has been sent or discarded."""


# Every request uses these members, and Python 3.11 looks up a member of an enum slowly.
READY = State.READY
SUSPENDED = Event.SUSPENDED
RESUMED = Event.RESUMED

INPUT_ENDED_STATES = frozenset(State) - {State.READY, State.BUSY}
DISCONNECTED_STATES = frozenset({State.DISCONNECTED, State.CLOSED})
FINISHED_STATES = frozenset({State.CLOSING, State.CLOSED})

_UNCHANGED = {state: state for state in INPUT_ENDED_STATES}

TRANSITIONS: Mapping[Event, Mapping[State, State]] = {
    Event.SUSPENDED: {State.READY: State.BUSY, State.BUSY: State.BUSY, **_UNCHANGED},
    Event.RESUMED: {State.BUSY: State.READY},
    Event.INPUT_ENDED: {State.READY: State.DRAINING, State.BUSY: State.DRAINING, **_UNCHANGED},
    Event.TRANSPORT_LOST: {
        State.READY: State.DISCONNECTED,
        State.BUSY: State.DISCONNECTED,
        State.DRAINING: State.DISCONNECTED,
        State.DISCONNECTED: State.DISCONNECTED,
        State.CLOSING: State.CLOSED,
        State.CLOSED: State.CLOSED,
    },
    Event.FINISHED: {
        State.DRAINING: State.CLOSING,
        State.DISCONNECTED: State.CLOSED,
        State.CLOSING: State.CLOSING,
        State.CLOSED: State.CLOSED,
    },
}
"""The next state by event and current state. A missing pair is invalid."""


class InvalidTransition(Exception):
    """An event occurred in a state for which TRANSITIONS has no entry."""
