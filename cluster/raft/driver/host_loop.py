"""The main loop of a host, which turns the work of all its groups into messages, log records and applied commands.

One iteration (a "turn" in option names) never blocks, and does the following:

    1. Completes finished log writes: sends the messages that waited for them and notifies the cores.
    2. Feeds in peer messages, ticks (at most HostOptions.ticks_per_turn_max), proposals and reads.
    3. Takes the Readys of every group with work: batches messages by peer, collects log records in one list, and
       applies committed entries. APPENDs that a leader delays follow within `hold_back_s`; see `core.thrifty`.
    4. Sends one batch to each peer, then makes one log append for all groups.

If the disk is fast and there is no other work, the log is written inline (`Wal.try_append_inline`), and the
messages that waited for it are sent at once. A follower then acknowledges without another pass through
the event loop, and a leader's entries are sent before its own disk write starts. Otherwise the append is not awaited:
the next iteration may queue another while the sync is in flight, and the log group-commits them. Appends finish in
order, so `persisted` is called in Ready order. A change of only the commit index is deferred until the next record that
must be synced (`Ready.must_sync`), or until a change of the configuration is applied.

Each iteration has a fixed cost in messages, records and system calls, on every member and in the sync thread. The loop
therefore pauses longer between iterations as more entries are in flight. With hundreds of writers, batches grow from
ten entries to a hundred, which saves a third of the CPU time per entry. There is no pause if few entries are in flight,
or if they all arrived in one batch, because waiting would not collect more.

While all groups are idle, the loop does not run and the groups are not ticked; see `tick_timer`.
"""

import asyncio
import contextvars
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Coroutine, Sequence
from dataclasses import dataclass

from cluster.raft.core.types import LogEntry, MessageKind, RaftMessage, Ready, RecoveryStage, RecoveryState, Role
from cluster.raft.driver.busy_peers import BusyPeerHeartbeats
from cluster.raft.driver.errors import HostStopped
from cluster.raft.driver.group import RaftGroup
from cluster.raft.driver.log_queue import WalWriteQueue
from cluster.raft.driver.options import HostOptions
from cluster.raft.driver.snapshot_lifecycle import SnapshotLifecycle
from cluster.raft.driver.tick_timer import TickTimer
from cluster.raft.driver.transport import GroupMessage, PeerTransport
from runtime import Clock
from storage.wal import Wal

_log = logging.getLogger(__name__)

BATCHES_IN_FLIGHT_MAX = 4
"""The host loop pauses when uncommitted entries exceed this multiple of the latest batch size."""
ENTRIES_PER_PAUSE_MS = 32
"""The number of uncommitted entries that adds one millisecond to the pause between loop iterations."""


@dataclass(slots=True)
class HostCounters:
    """The cumulative counters of a Raft host, such as loop iterations and dropped messages."""

    turns: int = 0
    entries_appended: int = 0
    messages_dropped: int = 0
    snapshots_installed: int = 0


class HostLoop(TickTimer):
    """The main loop and background tasks of a host; the base class of `RaftHost`."""

    snapshots: SnapshotLifecycle

    def __init__(self, member_id: int, transport: PeerTransport, clock: Clock, options: HostOptions, wal: Wal) -> None:
        super().__init__(transport, clock, options)
        self.member_id = member_id
        self.counters = HostCounters()
        self.disk_full_members: Collection[int] = ()
        """The members whose disks are full, set by the host's owner. Other members are preferred as leaders."""
        self._inbox: list[GroupMessage] = []
        self._inbox_bytes = 0
        self._scheduled: list[RaftGroup] = []
        self._busy = BusyPeerHeartbeats()
        self._pause_s = 0.0
        """The time in seconds for which the host loop pauses after the current iteration."""
        self._outbox: defaultdict[int, list[GroupMessage]] = defaultdict(list)
        self._postponed: list[tuple[RaftGroup, list[LogEntry]]] = []
        """The committed entries to apply after this loop iteration has submitted its records to the WAL."""
        self._unreachable: set[int] = set()
        self._delaying: dict[int, RaftGroup] = {}
        """The groups whose delayed APPENDs `_release_timer` will release, by ID."""
        self._release_timer: asyncio.TimerHandle | None = None
        self._context = contextvars.copy_context()
        """The context of the loop's callbacks, which must not inherit the trace of the caller that wakes it."""
        self._is_sleeping = False
        """Whether the loop has started, and none of its callbacks is running or scheduled."""
        self.log = WalWriteQueue(wal, self._wake, self._fail, counts_unsynced=bool(options.counts_unsynced))
        self._tasks: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[object, None, None], name: str) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            error = task.exception()
            if error is not None:
                self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if not self._ended.done():
            self._ended.set_exception(error)

    # Input

    def _wake(self) -> None:
        self._has_work = True
        if self._is_sleeping:
            self._is_sleeping = False
            self._event_loop.call_soon(self._run_step, self._begin_iteration, context=self._context)

    def schedule(self, group: RaftGroup) -> None:
        if not group.scheduled:
            group.scheduled = True
            self._scheduled.append(group)
            self._wake()

    def tick(self, count: int = 1) -> None:
        """Advances the Raft clock by `count` ticks. Only hosts without the `tick_s` option need to call it."""
        self._ticks += count
        self._wake()

    def receive(self, messages: Sequence[GroupMessage]) -> None:
        if self._quiescent is not None and messages and not self._has_work:
            messages = self._receive_while_quiescent(self._quiescent, messages)
            if not messages:
                return
        if self._inbox_bytes > self.options.inbox_bytes_max:
            self.counters.messages_dropped += len(messages)
            return
        self._inbox.extend(messages)
        for _, message in messages:
            for entry in message.entries:
                self._inbox_bytes += len(entry.data)
        self._wake()

    def on_unreachable(self, member: int) -> None:
        self._unreachable.add(member)
        self._wake()

    def _enqueue_message(self, group: RaftGroup, message: RaftMessage) -> None:
        self._inbox.append(GroupMessage(group.group_id, message))
        self._wake()

    async def wait_flushed(self) -> None:
        """Waits until all earlier input is processed and durable. Raises SyncFailed, HostStopped."""
        iteration = self.counters.turns
        self._wake()
        while self.counters.turns == iteration:
            if self._ended.done():
                raise HostStopped("the host has ended")
            await asyncio.sleep(0)
        await self.log.wait_durable()

    # The loop

    def _run_step(self, step: Callable[[], None]) -> None:
        """Runs a step of the loop. The steps are callbacks, because waking a task costs several times as much."""
        if self._ended.done():
            return
        try:
            step()
        except Exception as error:  # noqa: BLE001  # `run` raises it.
            self._fail(error)

    def _begin_iteration(self) -> None:
        if self._run_iteration() and self.log.has_queued_records:
            # The event loop flushes the messages first, so that their receivers work during the write.
            self._event_loop.call_soon(self._run_step, self._finish_iteration)
        else:
            self._finish_iteration()

    def _finish_iteration(self) -> None:
        # If more work is pending, write on the sync thread and do that work meanwhile.
        if self.log.append(on_the_spot=not self._has_work):
            # The write is already complete, so send the messages that waited for it now.
            self._handle_completed_log_writes()
            if self._outbox:
                self._flush_outbox()
        if self._postponed:
            self._apply_postponed_entries()
        if self._pause_s:
            self._event_loop.call_later(self._pause_s, self._run_step, self._begin_iteration)
        elif self._has_work:
            # Socket readers and timers run in between, even under constant load.
            self._event_loop.call_soon(self._run_step, self._begin_iteration)
        else:
            self._is_sleeping = True

    def _run_iteration(self) -> bool:
        """Runs one iteration of the Raft host loop. Returns whether it sent any messages."""
        self.counters.turns += 1
        if self._quiescent is not None:
            self._end_quiescence()
        self._handle_completed_log_writes()
        if self._unreachable:
            self._report_unreachable()
        if self._inbox:
            self._step_received_messages()
        if self._ticks:
            self._tick_groups()
        self._has_work = False
        scheduled, self._scheduled = self._scheduled, []
        in_flight = 0
        for group in scheduled:
            group.scheduled = False
            if group.has_apply_backlog:
                group.apply_backlog(self._clock.monotonic_s)
                self._schedule_post_apply_work(group)
            is_full = group.log.size_bytes > self.options.log_bytes_max
            if is_full:
                # No new entries will be applied that could trigger a snapshot.
                self.snapshots.take_if_due(group)
            group.submit_pending_requests(may_propose=not is_full)
            self._process_readies(group)
            if group.core.has_delayed_appends:
                self._schedule_release(group)
            uncommitted = group.core.last_index - group.core.commit_index
            if uncommitted > BATCHES_IN_FLIGHT_MAX * group.last_batch_size and group.has_writers:
                in_flight += uncommitted
        pause_ms = in_flight // ENTRIES_PER_PAUSE_MS
        self._pause_s = min(pause_ms / 1000, self.options.rest_s_max)
        if not self._outbox:
            return False
        self._flush_outbox()
        return True

    def _flush_outbox(self) -> None:
        outbox, self._outbox = self._outbox, defaultdict(list)
        for target, messages in outbox.items():
            self._transport.send(target, messages)

    def _schedule_release(self, group: RaftGroup) -> None:
        """Releases a group's delayed APPENDs within `hold_back_s`. All groups share the timer, and so the messages."""
        self._delaying[group.group_id] = group
        if self._release_timer is None:
            self._release_timer = self._event_loop.call_later(self.options.hold_back_s, self._release_delayed_appends)

    def _release_delayed_appends(self) -> None:
        self._release_timer = None
        for group in self._delaying.values():
            group.core.release_delayed_appends()
            self.schedule(group)
        self._delaying.clear()

    def _report_unreachable(self) -> None:
        members, self._unreachable = self._unreachable, set()
        for member in members:
            self._busy.on_unreachable(member)
        for group in self.groups.values():
            for member in members:
                group.core.report_unreachable(member)

    def _step_received_messages(self) -> None:
        inbox = self._inbox
        self._inbox = []
        self._inbox_bytes = 0
        groups = self.groups
        for group_id, message in inbox:
            group = groups.get(group_id)
            if group is None or message.target != self.member_id:
                self.counters.messages_dropped += 1
                continue
            is_malformed = message.kind is MessageKind.PROPOSE and not group.machine.can_apply(message.entries)
            overflows_log = message.entries and group.log.size_bytes > self.options.log_bytes_max
            if is_malformed or overflows_log:
                self.counters.messages_dropped += 1
                continue
            if message.reject or self._busy.messages:  # In a heartbeat or its reply, `reject` marks a busy sender.
                self._busy.on_message(group_id, message)
            group.core.step(message)
            if not group.scheduled:
                group.scheduled = True
                self._scheduled.append(group)

    def _tick_groups(self) -> None:
        ticks, self._ticks = self._ticks, 0
        for group_id, message in self._busy.advance_ticks(ticks):
            self.groups[group_id].core.step(message)
        delay_election = self.member_id in self.disk_full_members
        for group in self.groups.values():
            for _ in range(ticks):
                group.core.tick(delay_election=delay_election)
                group.machine.on_tick()
            if group.core.role is Role.LEADER and group.core.configuration.learners and group.promotes_learners():
                group.core.promote_learner()
            is_full = group.log.size_bytes > self.options.log_bytes_max
            if not group.scheduled and (is_full or group.has_apply_backlog or group.core.has_ready()):
                group.scheduled = True
                self._scheduled.append(group)

    def _process_readies(self, group: RaftGroup) -> None:
        core = group.core
        for _ in range(self.options.readies_per_turn_max):
            if not core.has_ready():
                return
            ready = core.ready()
            self._process_ready(group, ready)
            if ready.must_sync and not ready.committed:
                return  # Nothing changes until its write completes.
        self.schedule(group)

    def _process_ready(self, group: RaftGroup, ready: Ready) -> None:
        if group.observer is not None:
            group.observer.on_ready(ready)
        term_changed = ready.hard_state is not None and ready.hard_state.term != group.hard_state.term
        if ready.hard_state is not None:
            group.hard_state = ready.hard_state
            group.hard_state_unsaved = True
        if ready.soft_state is not None:
            self._heartbeats.pop(group.group_id, None)
        if ready.messages:
            self._send(group, ready.messages)
        if ready.entries:
            group.last_batch_size = len(ready.entries)
            self.counters.entries_appended += group.last_batch_size
        if ready.must_sync or group.writes_in_flight:
            if ready.snapshot is not None:
                self.snapshots.cancel_snapshot(group)
                group.begin_restore()
            self.log.enqueue_ready(group, ready)
            if ready.standing is not None:
                self._on_recovery_state_changed(group, ready.standing)
        else:
            # With nothing to write and no write in flight, the Ready is already durable.
            self._on_ready_persisted(group, ready)
        if ready.committed:
            # A follower writes first: the leader is waiting for the acknowledgement, and the applied state is rarely
            # urgent. A leader applies first, because its callers are waiting.
            must_postpone = ready.must_sync and group.core.role is not Role.LEADER
            if not must_postpone and self._postponed:
                # Entries must not overtake earlier ones of their group.
                must_postpone = any(other is group for other, _ in self._postponed)
            if must_postpone:
                self._postponed.append((group, ready.committed))
            else:
                self._apply(group, ready.committed)
        if ready.read_states:
            group.machine.on_reads_ready(ready.read_states)
        if ready.soft_state is not None or term_changed:
            group.machine.on_leadership_changed()

    def _apply(self, group: RaftGroup, committed: list[LogEntry]) -> None:
        group.apply(committed, self._clock.monotonic_s)
        self._schedule_post_apply_work(group)

    def _schedule_post_apply_work(self, group: RaftGroup) -> None:
        if group.has_new_configuration:
            # After a crash, an idle group would otherwise return to the previous voters, and need their quorum.
            group.has_new_configuration = False
            self.log.enqueue_hard_state(group)
        if group.has_apply_backlog:
            self.schedule(group)
        if group.machine.must_pause:
            group.pause_applying()
            self.spawn(self._wait_for_storage(group), "raft-pause")
        self.snapshots.take_if_due(group)

    def _apply_postponed_entries(self) -> None:
        postponed, self._postponed = self._postponed, []
        for group, committed in postponed:
            self._apply(group, committed)
            # Applying may allow the core to deliver more entries, or the state machine to submit requests.
            if group.core.has_ready() or group.machine.needs_ticks:
                self.schedule(group)

    async def _wait_for_storage(self, group: RaftGroup) -> None:
        """Suspends applying log entries until the state machine's storage has caught up. Raft keeps running."""
        while True:
            await group.machine.pause()
            group.resume_applying()
            self.schedule(group)
            if not group.machine.must_pause:
                return
            group.pause_applying()

    def _on_recovery_state_changed(self, group: RaftGroup, recovery_state: RecoveryState) -> None:
        # Called only after the record is queued, so that a MARK of the same Ready cannot precede the entries that
        # justify it.
        before = group.recovery_state
        group.recovery_state = recovery_state
        if recovery_state.stage is before.stage:
            return
        fields = {"group": group.group_id, "log_id": f"{recovery_state.log_id:x}"}
        if recovery_state.stage is RecoveryStage.RECOVERING:
            _log.warning("this member lost its earlier log: it will not vote until it has rebuilt it", extra=fields)
        elif before.stage is RecoveryStage.RECOVERING:
            _log.info("this member has rebuilt its lost log and votes again", extra=fields)
        else:
            _log.info("this member now takes part in quorums", extra=fields)

    def _send(self, group: RaftGroup, messages: list[RaftMessage]) -> None:
        for message in messages:
            kind = message.kind
            if kind is MessageKind.SNAPSHOT:
                self.snapshots.send(group, message)
                continue
            self._outbox[message.target].append(GroupMessage(group.group_id, message))
            if kind is MessageKind.HEARTBEAT or kind is MessageKind.HEARTBEAT_REPLY:
                self._heartbeats[group.group_id][message.target] = message

    # Ticks

    def _run_due_ticks(self) -> None:
        if not self._inbox:
            # Tick directly: most ticks of an idle host produce no work, and a full iteration would dominate its CPU
            # use.
            self._tick_groups()
        if self._ticks or self._scheduled:
            self._wake()

    def _may_quiesce(self) -> bool:
        if not self.groups or self._has_work or self._inbox or self._postponed or self._busy.messages:
            return False
        log_bytes_max = self.options.log_bytes_max
        return all(group.is_quiescent() and group.log.size_bytes <= log_bytes_max for group in self.groups.values())

    # The log

    def _handle_completed_log_writes(self) -> None:
        for write in self.log.take_completed_writes():
            if write.ready is not None:
                self._on_ready_persisted(write.group, write.ready)
            if write.then is not None:
                write.then()
            if write.then is not None or write.group.core.has_ready():
                self.schedule(write.group)

    def _on_ready_persisted(self, group: RaftGroup, ready: Ready) -> None:
        """Completes a durable Ready: updates the in-memory log, notifies the core, and sends the deferred messages."""
        if ready.snapshot is not None:
            group.log.apply_snapshot(ready.snapshot)
            self.snapshots.install(group, ready.snapshot)
        if ready.entries:
            group.log.append(ready.entries)
        group.core.report_persisted(ready)
        if group.observer is not None:
            group.observer.on_persisted(ready)
        if ready.messages_after_persist:
            self._send(group, ready.messages_after_persist)
