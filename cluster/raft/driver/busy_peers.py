"""Keeps a busy peer alive while it cannot send heartbeats.

A member whose event loop is blocked by work repeats its last heartbeat or heartbeat reply from a signal handler, marked
as busy. The handler cannot run while native code holds the GIL, as in sorting a million elements, and one such call can
outlast the election timeout. The receiver therefore replays the marked message to itself on each tick, until the peer
sends an unmarked one, its connection breaks, or GRACE_TICKS have passed. Raft tolerates duplicated messages.

The mark is the field `reject`, which heartbeats do not use otherwise.
"""

from msgspec.structs import replace

from cluster.raft.core.types import MessageKind, RaftMessage

GRACE_TICKS = 100
"""The number of ticks by which failure detection is delayed for a member that is busy with a command."""


def with_sender_busy_flag(message: RaftMessage) -> RaftMessage:
    """Returns a heartbeat or heartbeat reply, flagged to show that the sender's event loop is blocked."""
    return replace(message, reject=True)


def is_marked_busy(message: RaftMessage) -> bool:
    """Returns whether a heartbeat or its reply reports that the sender's event loop is blocked."""
    return message.reject and message.kind in {MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_REPLY}


class BusyPeerHeartbeats:
    """Replays the last heartbeat of each peer whose event loop is blocked, so that it is considered alive."""

    def __init__(self) -> None:
        self.messages: dict[tuple[int, int], tuple[RaftMessage, int]] = {}
        """Each busy peer's last heartbeat, without its busy mark, and the tick at which its replay ends."""
        self._ticks = 0

    def on_message(self, group: int, message: RaftMessage) -> None:
        """Starts, extends or ends the period in which the sender is considered busy but alive."""
        if is_marked_busy(message):
            self.messages[group, message.source] = replace(message, reject=False), self._ticks + GRACE_TICKS
        else:
            self.messages.pop((group, message.source), None)

    def on_unreachable(self, member: int) -> None:
        """Stops replaying the heartbeats of a peer whose connection has broken."""
        self.messages = {key: value for key, value in self.messages.items() if key[1] != member}

    def advance_ticks(self, ticks: int) -> list[tuple[int, RaftMessage]]:
        """Advances the clock by `ticks`, and returns the unexpired (Raft group, heartbeat) pairs of busy peers."""
        self._ticks += ticks
        self.messages = {key: value for key, value in self.messages.items() if value[1] > self._ticks}
        return [(group, message) for (group, _), (message, _) in self.messages.items()]
