"""The state of a host while all its groups are idle.

A quiescent host does not wake up for ticks, and does not run its loop. It has one timer, for its next heartbeats or for
the first tick at which a leader's heartbeat is overdue. All groups that it leads send their heartbeats together, so
each peer receives one batch per heartbeat interval. The replies to that peer's own heartbeats are deferred, and sent in
the same batch. Any other input ends quiescence before it is processed.
"""

import sys
from collections.abc import Iterable, Sequence

from cluster.raft.core.types import RaftMessage, Role
from cluster.raft.driver.group import RaftGroup
from cluster.raft.driver.options import HostOptions
from cluster.raft.driver.transport import GroupMessage


class QuiescentGroups:
    """The groups of a host during one period of quiescence, in which no role or configuration changes."""

    def __init__(self, groups: Iterable[RaftGroup], options: HostOptions) -> None:
        self._heartbeat_ticks = options.heartbeat_ticks
        self._cores = {group.group_id: group.core for group in groups}
        self._leaders = {
            group_id: core
            for group_id, core in self._cores.items()
            if core.role is Role.LEADER and len(core.progress) > 1
        }
        self._heartbeat_in = min((core.ticks_until_heartbeat for core in self._leaders.values()), default=sys.maxsize)
        """The number of ticks until the next heartbeats are sent."""
        # Deferral can put two heartbeat intervals between replies, which must fit into a leader's quorum check.
        may_defer = 3 * options.heartbeat_ticks <= options.election_ticks
        self._followers = {member for core in self._leaders.values() for member in core.progress if may_defer}
        """The members whose heartbeats are answered with this member's next heartbeats."""
        self._deferred: dict[int, GroupMessage] = {}
        """The deferred reply of each group."""
        self._skippable = 0
        self.busy_since_s: float | None = None
        """The time at which the process was first found busy in this period."""
        self._update_skippable()

    @property
    def ticks_before_timer(self) -> int:
        """The number of ticks that may be skipped before the tick at which the host must wake up."""
        return min(self._skippable, self._heartbeat_in - 1)

    @property
    def is_only_heartbeat_due(self) -> bool:
        """Whether the next tick has no other effect than to send heartbeats."""
        return self._heartbeat_in == 1 and self._skippable > 0

    def skip_ticks(self, count: int) -> None:
        self._skippable -= count
        self._heartbeat_in -= count
        for core in self._cores.values():
            core.skip_ticks(count)

    def take_heartbeats(self) -> list[GroupMessage]:
        """Returns the deferred replies and the heartbeats of all groups that this member leads."""
        self._heartbeat_in = self._heartbeat_ticks
        self._update_skippable()
        return self.take_deferred_replies() + [
            GroupMessage(group_id, message)
            for group_id, core in self._leaders.items()
            for message in core.take_heartbeats()
        ]

    def take_deferred_replies(self) -> list[GroupMessage]:
        replies, self._deferred = list(self._deferred.values()), {}
        return replies

    def step(self, messages: Sequence[GroupMessage]) -> tuple[list[GroupMessage], Sequence[GroupMessage]]:
        """Handles the leading messages that need no Ready. Returns the replies to send now, and the other messages."""
        urgent: list[GroupMessage] = []
        replies: list[RaftMessage] = []
        handled, has_heartbeat = 0, False
        for group_id, message in messages:
            core = self._cores.get(group_id)
            if core is None or not core.step_quiescent(message, replies):
                break
            handled += 1
            if replies:
                has_heartbeat, reply = True, replies.pop()
                # A heartbeat with a context confirms reads, whose callers are waiting.
                if reply.context or reply.target not in self._followers:
                    urgent.append(GroupMessage(group_id, reply))
                else:
                    self._deferred[group_id] = GroupMessage(group_id, reply)
        if has_heartbeat:
            self._update_skippable()
        return urgent, messages[handled:]

    def _update_skippable(self) -> None:
        self._skippable = min([core.skippable_ticks for core in self._cores.values()])
