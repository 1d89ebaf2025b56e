"""The state of a host while all its groups are idle.

A quiescent host does not wake up for ticks, and does not run its loop. It has one timer, for its next heartbeats or for
the first tick at which a leader's heartbeat is overdue. All groups that it leads send their heartbeats together, at
multiples of the heartbeat interval, so each peer receives one batch per interval and the hosts of a machine wake up
together. Followers reply only as often as the quorum check needs it. Any other input ends quiescence before it is
processed.
"""

import asyncio
import math
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from cluster.raft.core.types import REPLY_OPTIONAL, RaftMessage, Role
from cluster.raft.driver.group import RaftGroup
from cluster.raft.driver.options import HostOptions
from cluster.raft.driver.transport import GroupMessage
from runtime.timers import aligned_delay_s

Batches = dict[int, list[GroupMessage]]
"""Messages by target member."""


class QuiescentGroups:
    """The groups of a host during one period of quiescence, in which no role, term, log or configuration changes."""

    def __init__(self, groups: Iterable[RaftGroup], options: HostOptions, tick_s: float, tick_next_s: float) -> None:
        """Starts the period. `tick_next_s` is the loop time of the next tick."""
        self._interval_s = options.heartbeat_ticks * tick_s
        self._cores = {group.group_id: group.core for group in groups}
        self._leaders = []
        self.heartbeats: Batches = {}
        """The heartbeats of all groups that this member leads. They request replies."""
        self._heartbeats_without_reply: Batches = {}
        for group_id, core in self._cores.items():
            if core.role is Role.LEADER and len(core.progress) > 1:
                self._leaders.append(core)
                for message in core.make_heartbeats():
                    self.heartbeats.setdefault(message.target, []).append(GroupMessage(group_id, message))
                    optional = GroupMessage(group_id, replace(message, reject_hint=REPLY_OPTIONAL))
                    self._heartbeats_without_reply.setdefault(message.target, []).append(optional)
        self.heartbeat_due_s = math.inf
        """The loop time at which the next heartbeats must be sent."""
        if self._leaders:
            ticks = min(core.ticks_until_heartbeat for core in self._leaders)
            self.heartbeat_due_s = min(tick_next_s + (ticks - 1) * tick_s, self._next_aligned_heartbeat_s())
        self.skippable_ticks = 0
        """The number of ticks that may be skipped, provided that the heartbeats are sent."""
        self.busy_since_s: float | None = None
        """The time at which the process was first found busy in this period."""
        self._update_skippable()

    def skip_ticks(self, count: int) -> None:
        self.skippable_ticks -= count
        for core in self._cores.values():
            core.skip_ticks(count)

    def start_heartbeat_interval(self) -> Batches:
        """Schedules the next heartbeats, and returns those to send now. The caller must not modify them."""
        # All groups request their replies together, so that these share one batch.
        request_replies = any([core.needs_heartbeat_replies for core in self._leaders])  # noqa: C419
        for core in self._leaders:
            core.start_heartbeat_interval(request_replies=request_replies)
        self.heartbeat_due_s = self._next_aligned_heartbeat_s()
        self._update_skippable()
        return self.heartbeats if request_replies else self._heartbeats_without_reply

    def step(self, messages: Sequence[GroupMessage]) -> tuple[Batches, Sequence[GroupMessage]]:
        """Handles the leading messages that need no Ready. Returns the replies, and the other messages."""
        batches: Batches = {}
        replies: list[RaftMessage] = []
        handled = 0
        for group_id, message in messages:
            core = self._cores.get(group_id)
            if core is None or not core.step_quiescent(message, replies):
                break
            handled += 1
            if replies:
                batches.setdefault(message.source, []).append(GroupMessage(group_id, replies.pop()))
        self._update_skippable()
        return batches, messages[handled:]

    def _next_aligned_heartbeat_s(self) -> float:
        return asyncio.get_running_loop().time() + aligned_delay_s(self._interval_s)

    def _update_skippable(self) -> None:
        self.skippable_ticks = min([core.skippable_ticks for core in self._cores.values()])
