"""The timer that counts a host's ticks, and skips them while all groups are idle; see `quiescence`."""

import asyncio
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Sequence

from cluster.raft.core.types import RaftMessage
from cluster.raft.driver.busy_peers import with_sender_busy_flag
from cluster.raft.driver.group import RaftGroup
from cluster.raft.driver.options import HostOptions
from cluster.raft.driver.quiescence import Batches, QuiescentGroups
from cluster.raft.driver.transport import GroupMessage, PeerTransport
from runtime import Clock


class TickTimer(ABC):
    """The ticks of a host, and the heartbeats that it sends outside its loop; the base class of `HostLoop`."""

    def __init__(self, transport: PeerTransport, clock: Clock, options: HostOptions) -> None:
        self.options = options
        self.groups: dict[int, RaftGroup] = {}
        self._transport = transport
        self._clock = clock
        self._event_loop = asyncio.get_running_loop()
        self._has_work = False
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._heartbeats: dict[int, dict[int, RaftMessage]] = defaultdict(dict)
        """The last heartbeat or heartbeat reply sent under the current leader, by Raft group and target member."""
        self._ticks = 0
        """The number of ticks that are due and have not been passed to the groups yet."""
        self._tick_timer: asyncio.TimerHandle | None = None
        self._timer_due_s = 0.0
        """The loop time for which `_tick_timer` was last set."""
        self._tick_next_s = 0.0
        """The loop time of the first tick that has been neither counted nor skipped."""
        self._tick_s = options.tick_s or 1.0
        self._quiescent: QuiescentGroups | None = None
        """The state of the current period of quiescence, or None while the host is active."""
        self._heartbeat_due_s = 0.0
        """The loop time at which the next heartbeats were due when quiescence last ended."""
        self._ticks_before_timer = 0
        """The number of ticks that a quiescent host may skip before its timer has run."""

    @abstractmethod
    def _wake(self) -> None:
        """Requests an iteration of the loop."""

    @abstractmethod
    def _run_due_ticks(self) -> None:
        """Passes `_ticks` to the groups, now or in the next iteration."""

    @abstractmethod
    def _may_quiesce(self) -> bool:
        """Returns whether the loop and all groups are idle."""

    def _set_tick_timer(self) -> None:
        """Sets the timer for the next tick that cannot be skipped, or for a quiescent host's next heartbeats."""
        self._ticks_before_timer = 0
        due_s = self._tick_next_s
        if (quiescent := self._quiescent) is not None:
            # One tick after the heartbeats are due, the process has stalled, and further ticks must not be counted.
            ticks_until_stalled = (quiescent.heartbeat_due_s - due_s) / self._tick_s + 2
            skippable = min(quiescent.skippable_ticks, ticks_until_stalled)
            self._ticks_before_timer = max(0, int(skippable))
            next_counted_tick_s = due_s + self._ticks_before_timer * self._tick_s
            due_s = min(next_counted_tick_s, quiescent.heartbeat_due_s)
        if self._tick_timer is not None:
            if due_s == self._timer_due_s:
                return
            self._tick_timer.cancel()
        self._timer_due_s = due_s
        self._tick_timer = asyncio.get_running_loop().call_at(due_s, self._on_tick_timer)

    def _on_tick_timer(self) -> None:
        loop = asyncio.get_running_loop()
        tick_s = self._tick_s
        self._tick_timer = None
        if (quiescent := self._quiescent) is not None:
            is_heartbeat_timer = self._timer_due_s == quiescent.heartbeat_due_s
            if is_heartbeat_timer and self._skip_elapsed_ticks(quiescent):
                if self._has_work:
                    self._end_quiescence()
                else:
                    self._send_heartbeat_messages(quiescent.start_heartbeat_interval())
                    self._set_tick_timer()
                return
            quiescent.ticks += self._ticks_before_timer
            self._tick_next_s += self._ticks_before_timer * tick_s
            self._resume_ticking(quiescent)
        else:
            is_on_time = loop.time() < self._tick_next_s + tick_s
            if is_on_time and self._try_quiesce():
                return
        missed_ticks = int((loop.time() - self._tick_next_s) / tick_s)
        due_ticks = missed_ticks + 1
        self._tick_next_s += due_ticks * tick_s
        # Ticks missed in a stall are dropped beyond the cap, not replayed later.
        self._ticks = min(self._ticks + due_ticks, self.options.ticks_per_turn_max)
        self._run_due_ticks()
        self._set_tick_timer()

    def _resend_heartbeats_if_busy(self) -> None:
        """Resends the last heartbeats while a tick is overdue, to show that this member is alive.

        It can interrupt any code, so it must not access a core. Raft tolerates duplicated messages.
        """
        now_s = self._clock.monotonic_s()
        due_s = self._tick_next_s
        quiescent = self._quiescent
        if quiescent is not None:
            # The timer may not be due yet, so request an iteration, which ends quiescence, and also measure its delay.
            if quiescent.busy_since_s is None:
                quiescent.busy_since_s = now_s
                self._event_loop.call_soon_threadsafe(self._wake)
            due_s = min(quiescent.busy_since_s, self._timer_due_s)
        overdue_s = now_s - due_s
        half_tick_s = (self.options.tick_s or 0) / 2
        if half_tick_s < overdue_s < self.options.busy_s_max:
            for group_id, messages in self._heartbeats.items():
                for target, message in messages.items():
                    self._transport.send(target, [GroupMessage(group_id, with_sender_busy_flag(message))])

    # Quiescence

    @property
    def is_quiescent(self) -> bool:
        return self._quiescent is not None

    def _try_quiesce(self) -> bool:
        """Begins quiescence if the tick that is due can be skipped.

        The check precedes the tick, because a host that leads several groups may have a heartbeat due at every tick.
        """
        if not self._may_quiesce():
            return False
        quiescent = QuiescentGroups(self.groups.values(), self.options, self._tick_s)
        if not quiescent.skippable_ticks:
            return False
        quiescent.schedule_first_heartbeats(self._tick_next_s, self._heartbeat_due_s)
        self._quiescent = quiescent
        self._set_tick_timer()
        return True

    def _end_quiescence(self) -> None:
        quiescent = self._quiescent
        if quiescent is None or self._ended.done():
            return
        self._skip_elapsed_ticks(quiescent)
        if quiescent.heartbeat_due_s < self._tick_next_s:
            quiescent.postpone_heartbeats()
            self._send_heartbeat_messages(quiescent.heartbeats)
        self._resume_ticking(quiescent)
        self._set_tick_timer()

    def _resume_ticking(self, quiescent: QuiescentGroups) -> None:
        self._quiescent = None
        self._heartbeat_due_s = quiescent.heartbeat_due_s
        quiescent.end()

    def _receive_while_quiescent(
        self, quiescent: QuiescentGroups, messages: Sequence[GroupMessage]
    ) -> Sequence[GroupMessage]:
        """Handles heartbeats and their replies without a loop iteration, and returns the remaining messages."""
        if self._ended.done() or not self._skip_elapsed_ticks(quiescent):
            return messages
        replies, remaining = quiescent.step(messages)
        if replies:
            self._send_heartbeat_messages(replies)
        self._set_tick_timer()
        return remaining

    def _skip_elapsed_ticks(self, quiescent: QuiescentGroups) -> bool:
        """Skips the ticks that have elapsed. Returns False if the timer is overdue, and its tick must be counted.

        It must precede every message: ticks from before a heartbeat would otherwise shorten the leader's lease.
        """
        overdue_s = asyncio.get_running_loop().time() - self._tick_next_s
        elapsed = int(overdue_s // self._tick_s) + 1
        allowed = self._ticks_before_timer
        count = min(elapsed, allowed)
        if count > 0:
            quiescent.ticks += count
            self._tick_next_s += count * self._tick_s
            self._ticks_before_timer -= count
        return elapsed <= allowed

    def _send_heartbeat_messages(self, batches: Batches) -> None:
        """Sends heartbeats or their replies, and records them for `_resend_heartbeats_if_busy`."""
        for target, batch in batches.items():
            for group_id, message in batch:
                self._heartbeats[group_id][target] = message
            self._transport.send(target, batch)
