"""The state of a host while all its groups are idle.

A quiescent host does not wake up for ticks, and does not run its loop. It has one timer, for its next heartbeats or for
the first tick at which a leader's heartbeat is overdue. All groups that it leads send their heartbeats together, at
multiples of the heartbeat interval, so each peer receives one batch per interval and the hosts of a machine wake up
together. Followers reply only as often as the quorum check needs it. Any other input ends quiescence before it is
processed.

Most wakeups of an idle host receive the same batch of heartbeats as before. Such a batch is handled in constant time:
skipped ticks are only counted here, and are applied to a core before it is used.
"""

import asyncio
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from cluster.raft.core import Raft
from cluster.raft.core.types import REPLY_OPTIONAL, MessageKind, RaftMessage, Role
from cluster.raft.driver.group import RaftGroup
from cluster.raft.driver.options import HostOptions
from cluster.raft.driver.transport import GroupMessage, RepeatedBatch
from runtime.timers import aligned_delay_s

KNOWN_BATCHES_MAX = 4
"""The number of different batches that are remembered per leader. An idle leader sends two."""

Batches = dict[int, RepeatedBatch]
"""Messages by target member."""


@dataclass(slots=True)
class _GroupsOfLeader:
    """The groups that one member leads."""

    cores: dict[int, Raft] = field(default_factory=dict)
    tick: int = 0
    """The number of skipped ticks that the cores' counters reflect."""
    known_batches: list[tuple[Sequence[GroupMessage], Batches]] = field(default_factory=list)
    """Earlier batches with a heartbeat for each of the groups, and their replies."""
    is_reset: bool = False
    """Whether such a batch was the cores' last input, so that their election timers are zero."""


class QuiescentGroups:
    """The groups of a host during one period of quiescence, in which no role, term, log or configuration changes."""

    def __init__(self, groups: Iterable[RaftGroup], options: HostOptions, tick_s: float) -> None:
        self.ticks = 0
        """The number of ticks skipped so far. The host increases it, by at most `skippable_ticks`."""
        self.busy_since_s: float | None = None
        """The time at which the process was first found busy in this period."""
        self.heartbeats: Batches = {}
        """The heartbeats of all groups that this member leads. They request replies."""
        self.heartbeat_due_s = math.inf
        """The loop time at which the next heartbeats must be sent."""
        self._heartbeats_without_reply: Batches = {}
        self._tick_s = tick_s
        self._interval_s = options.heartbeat_ticks * tick_s
        self._by_leader: dict[int, _GroupsOfLeader] = {}
        self._leader_ids: dict[int, int] = {}
        """The leader of each group."""
        self._led: list[Raft] = []
        """The groups in which this member sends heartbeats."""
        for group in groups:
            core = group.core
            group_id = group.group_id
            self._leader_ids[group_id] = core.leader
            groups_of_leader = self._by_leader.setdefault(core.leader, _GroupsOfLeader())
            groups_of_leader.cores[group_id] = core
            has_followers = core.role is Role.LEADER and len(core.progress) > 1
            if has_followers:
                self._led.append(core)
                self._add_heartbeats(group_id, core)
        self._last_skippable: dict[int, int] = {}
        """The highest value of `ticks` that the groups of each leader allow."""
        for leader_id in self._by_leader:
            self._update_skippable(leader_id)

    def _add_heartbeats(self, group_id: int, core: Raft) -> None:
        """Adds a leader's heartbeats to the batches that request replies, and to those that do not."""
        for message in core.make_heartbeats():
            with_reply = self.heartbeats.setdefault(message.target, RepeatedBatch())
            with_reply.append(GroupMessage(group_id, message))
            without_reply = self._heartbeats_without_reply.setdefault(message.target, RepeatedBatch())
            without_reply.append(GroupMessage(group_id, replace(message, reject_hint=REPLY_OPTIONAL)))

    @property
    def skippable_ticks(self) -> int:
        """The number of further ticks that may be skipped, provided that the heartbeats are sent."""
        return min(self._last_skippable.values()) - self.ticks

    def schedule_first_heartbeats(self, tick_next_s: float, earlier_due_s: float) -> None:
        """Sets `heartbeat_due_s`. `earlier_due_s` is its value in the previous period, which is valid until it passes.

        Occasional requests therefore cause no additional heartbeats between the aligned ones.
        """
        if self._led:
            now_s = asyncio.get_running_loop().time()
            ticks_until_heartbeat = min(core.ticks_until_heartbeat for core in self._led)
            due_s = tick_next_s + (ticks_until_heartbeat - 1) * self._tick_s
            if now_s < earlier_due_s < math.inf:
                due_s = earlier_due_s
            self.heartbeat_due_s = min(due_s, now_s + aligned_delay_s(self._interval_s))

    def start_heartbeat_interval(self) -> Batches:
        """Schedules the next heartbeats, and returns those to send now. The caller must not modify them."""
        local_id = self._led[0].leader
        self._apply_ticks(self._by_leader[local_id])
        # All groups request their replies together, so that these share one batch.
        request_replies = False
        for core in self._led:
            request_replies = request_replies or core.needs_heartbeat_replies
        for core in self._led:
            core.start_heartbeat_interval(request_replies=request_replies)
        self.postpone_heartbeats()
        self._update_skippable(local_id)
        return self.heartbeats if request_replies else self._heartbeats_without_reply

    def postpone_heartbeats(self) -> None:
        """Moves `heartbeat_due_s` to the next multiple of the interval, because heartbeats are being sent."""
        self.heartbeat_due_s = asyncio.get_running_loop().time() + aligned_delay_s(self._interval_s)

    def step(self, messages: Sequence[GroupMessage]) -> tuple[Batches, Sequence[GroupMessage]]:
        """Handles the leading messages that need no Ready. Returns the replies, and the other messages."""
        first = messages[0].message
        source = first.source
        groups = self._by_leader.get(source)
        if groups is not None and groups.is_reset:
            for batch, replies in groups.known_batches:
                if batch == messages:
                    # The batch would reset the election timers to zero again, so the skipped ticks need not be applied.
                    self._last_skippable[source] += self.ticks - groups.tick
                    groups.tick = self.ticks
                    return replies, ()
        replies, remaining = self._step_each(messages)
        is_repeatable = not remaining and not first.context  # A context identifies one round of reads.
        if groups is not None and is_repeatable:
            heartbeat_groups = [group_id for group_id, message in messages if message.kind is MessageKind.HEARTBEAT]
            has_only_heartbeats = len(heartbeat_groups) == len(messages)
            if has_only_heartbeats and groups.cores.keys() == set(heartbeat_groups):
                groups.known_batches = [(messages, replies), *groups.known_batches[: KNOWN_BATCHES_MAX - 1]]
                groups.is_reset = True
        return replies, remaining

    def end(self) -> None:
        """Applies the skipped ticks to all cores. The host must call it before it uses them again."""
        for groups in self._by_leader.values():
            self._apply_ticks(groups)

    def _step_each(self, messages: Sequence[GroupMessage]) -> tuple[Batches, Sequence[GroupMessage]]:
        batches: Batches = {}
        replies: list[RaftMessage] = []
        changed: set[int] = set()
        handled = 0
        for group_id, message in messages:
            leader_id = self._leader_ids.get(group_id)
            if leader_id is None:
                break
            groups = self._by_leader[leader_id]
            if leader_id not in changed:
                changed.add(leader_id)
                self._apply_ticks(groups)
            if not groups.cores[group_id].step_quiescent(message, replies):
                break
            handled += 1
            if replies:
                batch = batches.setdefault(message.source, RepeatedBatch())
                batch.append(GroupMessage(group_id, replies.pop()))
        for leader_id in changed:
            self._update_skippable(leader_id)
        return batches, messages[handled:]

    def _apply_ticks(self, groups: _GroupsOfLeader) -> None:
        if count := self.ticks - groups.tick:
            groups.tick = self.ticks
            groups.is_reset = False
            for core in groups.cores.values():
                core.skip_ticks(count)

    def _update_skippable(self, leader_id: int) -> None:
        groups = self._by_leader[leader_id]
        self._last_skippable[leader_id] = groups.tick + min([core.skippable_ticks for core in groups.cores.values()])
