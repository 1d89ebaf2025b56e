"""A replica of one group: the layer between a service and consensus.

`propose` assigns a command a sequence number and queues it. The host's next iteration wraps it in an envelope (see
sessions) and appends it to the log with the rest of that batch. Once it is committed, `apply` passes it to the
service's state machine on every replica, and the local caller gets the result. Until then it is proposed again after
each leader change or timeout; the envelope ensures that it is applied only once.
"""

import asyncio
import logging
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Mapping, Sequence
from typing import Generic, NamedTuple, TypeVar, cast

from cluster.raft.core import ProposalDropped
from cluster.raft.core.configuration import ConfigurationChange, MemberChange
from cluster.raft.core.progress import ProgressState
from cluster.raft.core.progress_tracker import all_members
from cluster.raft.core.types import NO_NODE, Configuration, LogEntry, ReadState, RecoveryStage, Role
from cluster.raft.driver import RaftGroup, RaftHost
from cluster.replica.interface import (
    DeferredCommandResult,
    DurableState,
    Leadership,
    NoLeader,
    ProposalTimeout,
    ReadTimeout,
    ReplicaStopped,
    StateMachine,
    Status,
)
from cluster.replica.leadership_log import LeadershipLogger
from cluster.replica.member_table import CODEC, MemberTable
from cluster.replica.proposal_spans import ProposalSpans
from cluster.replica.proposals import ProposalQueue
from cluster.replica.reads import WAITERS_MAX, ReadIndexRounds
from cluster.replica.sessions import ENVELOPE, ENVELOPE_BYTES, ENVELOPE_VERSION, MEMBERS_VERSION, DeduplicationTable
from net.trace_context import current_trace
from net.tracing import Span, current_span

_log = logging.getLogger(__name__)

ResultT = TypeVar("ResultT")

COMMAND_BYTES_MAX = 16 << 20


class _UnappliedBatchTail(NamedTuple, Generic[ResultT]):
    """The unapplied remainder of a batch, starting with a long-running command."""

    unfinished: DeferredCommandResult[ResultT]
    """The suspended execution of the batch's first command, which is the long-running one."""
    commands: Sequence[tuple[int, bytes]]
    local_sequences: Mapping[int, int]
    """The sequence number of each command that this member proposed, keyed by log index."""

    @property
    def running_index(self) -> int:
        """The log index of the long-running command."""
        index, _ = self.commands[0]
        return index


class Replica(Generic[ResultT]):
    """A `Replicated` over one group of a host. Created by `ReplicaHost.open_replica`."""

    def __init__(
        self,
        state_machine: StateMachine[ResultT],
        host: RaftHost,
        leadership_log: LeadershipLogger,
        durable: DurableState | None = None,
    ) -> None:
        """Creates a replica. Raises ValueError if the replica metadata stored in `durable` is invalid."""
        self._machine = state_machine
        self._passes_views: bool = getattr(state_machine, "accepts_views", False)
        self._durable = durable
        self.successor: Callable[[], DurableState] | None = None
        """An optional callback that returns a replacement `DurableState`, which takes over at the next `persist`."""
        self._host = host
        self._group: RaftGroup | None = None
        metadata = b""
        if durable is not None and durable.index:
            metadata = durable.replica_metadata
        self.members, self._sessions = _decode_metadata(metadata)
        self.on_members: Callable[[], None] = lambda: None
        self._member_id = host.member_id
        self._incarnation = host.incarnation
        self._proposals: ProposalQueue[ResultT] = ProposalQueue(self._is_being_applied)
        self._reads = ReadIndexRounds(host.incarnation)
        self._leadership = Leadership(0, NO_NODE, False)
        self._leadership_log = leadership_log
        self._callbacks: list[Callable[[Leadership], None]] = []
        self._stopped = False
        self._reject_reason = ""
        """The reason that this replica rejects requests; empty while it serves them."""
        self._remaining: _UnappliedBatchTail[ResultT] | None = None
        """The rest of the current batch while a long-running command is applied; otherwise None."""
        self._batch_complete = asyncio.Event()
        """Set while no batch is partly applied."""
        self._batch_complete.set()
        self._saving = asyncio.Lock()
        """The lock that prevents persisting a partly applied state, or changing a state that is being persisted."""
        self.duplicates = 0
        """The number of committed commands skipped as duplicates."""
        self.malformed = 0
        """The number of committed entries skipped because this version cannot decode them."""

    def bind(self, group: RaftGroup) -> None:
        """Attaches the replica to its Raft group, right after the host has opened the group."""
        self._group = group
        self._spans = ProposalSpans(group, self._member_id, self._incarnation)
        self._leadership = Leadership(group.core.term, group.core.leader, False)
        self._host.schedule(group)

    @property
    def group(self) -> RaftGroup:
        if self._group is None:
            raise RuntimeError("the replica is not bound to its group yet")
        return self._group

    @property
    def durable(self) -> DurableState | None:
        return self._durable

    @property
    def reproposals(self) -> int:
        return self._proposals.reproposals

    def on_removed(self) -> None:
        """Reports that the group has no leader any more, which ends the service's leader-only work."""
        self._leadership = Leadership(self._leadership.term, NO_NODE, False)
        for callback in self._callbacks:
            asyncio.get_running_loop().call_soon(callback, self._leadership)

    # For services: Replicated

    async def propose(self, command: bytes, *, timeout_s: float) -> ResultT:
        """Commits a command and returns its local result. Raises ReplicaError, or ValueError above
        COMMAND_BYTES_MAX.
        """
        self._check_serving()
        if len(command) > COMMAND_BYTES_MAX:
            raise ValueError(f"a command of {len(command)} bytes; the limit is {COMMAND_BYTES_MAX}")
        sequence, future = self._proposals.add(command, timeout_s)
        self._host.schedule(self.group)
        try:
            if isinstance(current_trace(), Span):
                return await self._wait_for_traced_proposal(sequence, future)
            return await future
        finally:
            if sequence in self._proposals.pending:
                # The caller was cancelled.
                self._proposals.remove(sequence)

    async def _wait_for_traced_proposal(self, sequence: int, future: "asyncio.Future[ResultT]") -> ResultT:
        """Waits for the result of a proposal, and records its stages as children of the current span."""
        parent = current_span()
        if parent is None:
            return await future
        self._spans.start(sequence, parent)
        error = ""
        try:
            return await future
        except BaseException as failure:
            error = type(failure).__name__
            raise
        finally:
            self._spans.end(sequence, error)

    async def read_barrier(self, *, timeout_s: float, applied: bool = True) -> None:
        self._check_serving()
        if self._reads.queued_count >= WAITERS_MAX:
            raise ReadTimeout(f"{self._reads.queued_count} reads are waiting already")
        waiter = self._reads.add_waiter(timeout_s, applied=applied)
        self._host.schedule(self.group)
        try:
            await waiter
        finally:
            self._reads.remove_waiter(waiter)

    @property
    def member_id(self) -> int:
        return self._member_id

    @property
    def status(self) -> Status:
        core = self.group.core
        return Status(core.term, core.leader, core.commit_index, core.applied_index, core.last_index)

    @property
    def recovery_status(self) -> str:
        return self.group.core.recovery_status

    @property
    def recovery_stage(self) -> RecoveryStage:
        """The recovery stage, which determines whether this replica counts in quorums."""
        return self.group.core.recovery_state.stage

    @property
    def replay_progress(self) -> tuple[int, int]:
        """The progress of the log replay at startup, as (applied index, target index)."""
        return min(self.group.core.applied_index, self.group.replay_end), self.group.replay_end

    @property
    def leadership(self) -> Leadership:
        return self._leadership

    @property
    def lagging_members(self) -> frozenset[int]:
        core = self.group.core
        if core.leader != self._member_id:
            return frozenset()
        # An unreachable member stays in PROBE until it responds.
        return frozenset(
            member
            for member, progress in core.progress.items()
            if member != self._member_id and progress.state is not ProgressState.REPLICATE
        )

    @property
    def configuration(self) -> Configuration:
        return self.group.core.configuration

    @property
    def current_and_pending_members(self) -> frozenset[int]:
        return all_members(self.configuration)

    def has_caught_up(self, member: int, entries_behind_max: int) -> bool:
        """Returns whether `member` is active, counts in quorums and lags by at most `entries_behind_max` entries."""
        core = self.group.core
        progress = core.progress.get(member)
        return (
            progress is not None
            and progress.state is ProgressState.REPLICATE
            and progress.counts
            and progress.recent_active
            and core.last_index - progress.match <= entries_behind_max
        )

    def propose_member_change(self, *changes: MemberChange) -> None:
        """Proposes a membership change. Leader only. Raises ProposalDropped, also if another change is pending."""
        self.group.core.propose_configuration(ConfigurationChange(changes))
        self._host.schedule(self.group)

    def propose_table_command(self, command: bytes) -> None:
        """Proposes a member table change. It may be lost, so callers must check `members`. Raises ProposalDropped."""
        envelope = ENVELOPE.pack(MEMBERS_VERSION, self._member_id, self._incarnation, 0, 0)
        self.group.core.propose((envelope + command,))
        self._host.schedule(self.group)

    def append_command(self, command: bytes) -> None:
        """Appends a command directly after the leader's last log entry, and never proposes it again. The command may be
        lost, and its result is not returned. Leader only. Raises ProposalDropped.
        """
        entry = self._proposals.wrap_untracked(command, self._member_id, self._incarnation)
        self.group.core.propose((entry,))
        self._host.schedule(self.group)

    def on_leadership(self, callback: Callable[[Leadership], None]) -> None:
        self._callbacks.append(callback)
        asyncio.get_running_loop().call_soon(callback, self._leadership)

    def transfer_leadership(self, target: int) -> None:
        """Requests a leadership transfer to member `target`. Does nothing if the transfer is not possible."""
        self.group.core.transfer_leadership(target)
        self._host.schedule(self.group)

    def reject_requests(self, reason: str) -> None:
        """Rejects pending and future calls with `reason`, so that callers retry on another member instead of timing
        out. An empty reason resumes serving.
        """
        self._reject_reason = reason
        if reason:
            self.fail_waiting_requests(reason)

    def fail_waiting_requests(self, reason: str) -> None:
        """Fails the pending calls. The error is indefinite only for a command that has been proposed."""
        self._reads.fail_all(ReadTimeout, reason)
        for sequence, pending in list(self._proposals.pending.items()):
            error = ProposalTimeout(reason) if pending.attempts else NoLeader(reason)
            self._proposals.fail(sequence, error)
        self._proposals.waiting.clear()

    def campaign(self) -> None:
        """Starts an election without waiting for the election timeout, unless this member cannot campaign."""
        self.group.core.campaign()
        self._host.schedule(self.group)

    def append_noop(self) -> int:
        """Appends an empty entry on the leader and returns its index. A member that acknowledges it has synced it and
        all earlier entries. Raises ProposalDropped.
        """
        core = self.group.core
        core.propose((b"",))
        self._host.schedule(self.group)
        return core.last_index

    # For the driver: GroupStateMachine

    def take_proposals(self) -> list[bytes]:
        """Dequeues the unproposed commands and adds deduplication headers. Returns none if no leader is known."""
        if not self._proposals.waiting or self.group.core.leader == NO_NODE:
            return []
        envelopes = self._proposals.take(self._member_id, self._incarnation)
        if self._proposals.waiting:
            self._host.schedule(self.group)
        return envelopes

    def on_proposals_dropped(self, dropped: ProposalDropped) -> None:
        """Requeues the commands that the Raft core rejected, to retry at the next tick or leader change."""
        self._proposals.requeue_taken()

    def take_read_index_requests(self) -> list[bytes]:
        """Returns the request IDs of the ReadIndex requests that are due, or none if no leader is known."""
        if not self._reads.has_due_round or self.group.core.leader == NO_NODE:
            return []
        return self._reads.take_due_request_ids()

    def can_apply(self, entries: Sequence[LogEntry]) -> bool:
        versions = (ENVELOPE_VERSION, MEMBERS_VERSION)
        return all(len(entry.data) >= ENVELOPE_BYTES and entry.data[0] in versions for entry in entries)

    def apply(self, entries: Sequence[LogEntry]) -> bool:
        """Applies each command that is not a duplicate, and returns results to local callers.

        Returns False if a command is long-running; `pause` then applies it and the remaining ones.
        """
        member_id = self._member_id
        incarnation = self._incarnation
        unpack = ENVELOPE.unpack_from
        record_if_new = self._sessions.record_if_new
        commands: list[tuple[int, bytes]] = []
        local_sequences: dict[int, int] = {}
        for entry in entries:
            index = entry.index
            data = entry.data
            try:
                version, origin, origin_incarnation, sequence, lowest = unpack(data)
            except struct.error:
                version = origin = origin_incarnation = sequence = lowest = 0
            if version == MEMBERS_VERSION:
                CODEC.apply(data[ENVELOPE_BYTES:], self.members)
                self.on_members()
                continue
            if version != ENVELOPE_VERSION:
                # Raising here would fail again at every restart. All members skip the entry identically.
                self.malformed += 1
                _log.error(
                    "skipping a log entry that is not a valid command", extra={"index": index, "bytes": len(data)}
                )
                continue
            if not record_if_new(origin, origin_incarnation, sequence, lowest):
                self.duplicates += 1
                continue
            is_local = origin == member_id and origin_incarnation == incarnation
            if is_local and sequence in self._proposals.pending:
                local_sequences[index] = sequence
            elif not origin:  # It is a command of `orrery recover`, which an earlier release would skip.
                self._host.snapshots.compact_through(self.group, index)
            source = cast(bytes, memoryview(data)) if self._passes_views else data
            commands.append((index, source[ENVELOPE_BYTES:]))
        if self._sessions.latest_incarnation(member_id) > incarnation:
            self._increase_incarnation()
        if not commands:
            # The tables may have changed, but that alone needs no write: it is replayed after a crash.
            return True
        return self._apply(commands, local_sequences)

    def _apply(self, commands: Sequence[tuple[int, bytes]], local_sequences: Mapping[int, int]) -> bool:
        results = self._machine.apply(commands, local_sequences)
        last = results[-1] if results else None
        if isinstance(last, DeferredCommandResult):
            deferred_position = len(results) - 1
            self._remaining = _UnappliedBatchTail(last, commands[deferred_position:], local_sequences)
            self._batch_complete.clear()
        elif len(results) != len(commands):
            raise ValueError(f"the state machine gave {len(results)} results for {len(commands)} commands")
        elif self._durable is not None:
            last_index, _ = commands[-1]
            self._durable.record_applied(last_index, self._encode_metadata)
        if local_sequences:
            for (index, _), result in zip(commands, results, strict=False):
                if index in local_sequences and not isinstance(result, DeferredCommandResult):
                    self._proposals.complete(local_sequences[index], result)
        return self._remaining is None

    async def _finish_applying_batch(self) -> None:
        async with self._saving:
            while (rest := self._remaining) is not None:
                result = await rest.unfinished.finish()
                self._remaining = None
                index = rest.running_index
                if len(rest.commands) > 1:
                    self._apply(rest.commands[1:], rest.local_sequences)
                elif self._durable is not None:
                    self._durable.record_applied(index, self._encode_metadata)
                if index in rest.local_sequences:
                    self._proposals.complete(rest.local_sequences[index], result)
            self._batch_complete.set()

    def snapshot(self) -> Generator[bytes, None, None]:
        """Yields the replica metadata, captured at the same index as the state, and then the state machine's chunks."""
        metadata = self._encode_metadata()
        chunks = self._machine.snapshot()
        # Start the state machine's generator now, at the same index as the metadata.
        first = next(chunks, b"")
        try:
            yield metadata
            yield first
            yield from chunks
        finally:
            close = getattr(chunks, "close", None)
            if close is not None:
                close()

    async def restore(self, chunks: AsyncIterator[bytes], index: int) -> None:
        """Restores the replica metadata from the first chunk, and the state machine from the rest."""
        await self._batch_complete.wait()
        metadata = await anext(chunks, b"")
        members, sessions = _decode_metadata(metadata)
        await self._machine.restore(chunks)
        self.members = members
        self._sessions = sessions
        self.on_members()
        if self._durable is not None:
            await self._durable.commit_restore(index, self._encode_metadata())
        for sequence, pending in list(self._proposals.pending.items()):
            if pending.attempts and sessions.is_applied(self._member_id, self._incarnation, sequence):
                self._proposals.fail(
                    sequence, ProposalTimeout("applied, but the result came only as part of a snapshot")
                )
        if sessions.latest_incarnation(self._member_id) > self._incarnation:
            self._increase_incarnation()

    def rebuild(self) -> None:
        """Rebuilds an in-memory state from the committed log.

        This discards uncommitted changes of a service that executes commands before it proposes their writes.
        """
        self._host.snapshots.rebuild_state_machine(self.group)

    async def replace_state(self, replace: Callable[[], Awaitable[None]]) -> None:
        """Durably replaces the on-disk state of a group's only member, without a log entry.

        `replace` restores the state machine from a snapshot. As with a leader's snapshot, an error stops the host, and
        cancelling the caller does not interrupt the work.
        """
        await asyncio.shield(self._host.spawn(self._replace_state(replace), "raft-replace"))

    async def _replace_state(self, replace: Callable[[], Awaitable[None]]) -> None:
        group = self.group
        group.begin_restore()
        await group.batch_complete.wait()
        async with self._saving:
            assert self._durable is not None
            assert not group.is_stored_state_ahead
            await replace()
            # The state claims the applied index, so that a restart does not replay the earlier commands.
            await self._durable.commit_restore(group.core.applied_index, self._encode_metadata())
        group.end_rebuild()
        self._host.schedule(group)

    @property
    def stored_index(self) -> int | None:
        return None if self._durable is None else self._durable.index

    async def persist(self) -> None:
        if self._durable is None:
            return
        while True:
            await self._batch_complete.wait()
            async with self._saving:
                if not self._batch_complete.is_set():
                    continue  # A long-running command started while this waited.
                if self.successor is not None:
                    self._durable = self.successor()
                    self.successor = None
                # Entries after the last command changed nothing, but the log may be compacted past them.
                if not self.group.is_stored_state_ahead:
                    self._durable.record_applied(self.group.core.applied_index, self._encode_metadata)
                await self._durable.persist()
                return

    @property
    def must_pause(self) -> bool:
        return self._remaining is not None or (self._durable is not None and self._durable.must_pause)

    async def pause(self) -> None:
        if self._remaining is not None:
            await self._finish_applying_batch()
        if self._durable is not None:
            await self._durable.pause()

    def on_reads_ready(self, states: Sequence[ReadState]) -> None:
        self._reads.on_confirmed(states, self.group.core.applied_index)
        if self._reads.has_due_round:
            self._host.schedule(self.group)

    def on_applied(self) -> None:
        self._reads.on_applied(self.group.core.applied_index)

    def on_leadership_changed(self) -> None:
        """Notifies the service, and retries pending commands and reads under the new leader."""
        core = self.group.core
        leadership = Leadership(core.term, core.leader, core.role is Role.LEADER)
        if leadership == self._leadership:
            return
        self._leadership = leadership
        loop = asyncio.get_running_loop()
        self._leadership_log.on_leadership_changed(leadership, loop.time())
        for callback in self._callbacks:
            loop.call_soon(callback, leadership)
        if core.leader != NO_NODE:
            self._proposals.retry_all()
            self._reads.retry_all()
            self._host.schedule(self.group)

    @property
    def needs_ticks(self) -> bool:
        has_proposals = bool(self._proposals.pending or self._proposals.waiting)
        return has_proposals or self._reads.needs_ticks or self._leadership_log.needs_ticks

    def on_tick(self) -> None:
        self._proposals.tick()
        self._leadership_log.on_tick(asyncio.get_running_loop().time())
        if self._reads.tick() or self._proposals.waiting:
            self._host.schedule(self.group)

    def on_stopped(self) -> None:
        """Fails all pending calls with ReplicaStopped."""
        if self._stopped:
            return
        self._stopped = True
        self._reads.fail_all(ReplicaStopped, "the replica is stopped")
        for sequence in list(self._proposals.pending):
            self._proposals.fail(sequence, ReplicaStopped("the replica is stopped"))
        self._proposals.close()

    # Internals

    def _check_serving(self) -> None:
        if self._stopped:
            raise ReplicaStopped("the replica is stopped")
        if self._reject_reason:
            raise NoLeader(self._reject_reason)

    def _encode_metadata(self) -> bytes:
        """Encodes the replica metadata: the member table and the deduplication table."""
        return self.members.encode() + self._sessions.encode()

    def _increase_incarnation(self) -> None:
        """Increases this member's incarnation number and proposes pending commands again.

        This is needed after a restart with a lost disk and an earlier clock, when commands of the current incarnation
        would never be applied.
        """
        self._incarnation = self._sessions.latest_incarnation(self._member_id) + 1
        self._proposals.retry_all()
        self._host.schedule(self.group)

    def _is_being_applied(self, sequence: int) -> bool:
        rest = self._remaining
        return rest is not None and rest.local_sequences.get(rest.running_index) == sequence


def _decode_metadata(metadata: bytes) -> tuple[MemberTable, DeduplicationTable]:
    """Decodes the replica metadata into the member table and the deduplication table. Raises ValueError."""
    members, encoded_sessions = MemberTable.decode_prefix(metadata)
    sessions = DeduplicationTable.decode(encoded_sessions) if encoded_sessions else DeduplicationTable()
    return members, sessions
