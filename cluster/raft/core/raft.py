"""The public API of the Raft core, including term handling and the ordering of Readys.

Messages enter through `step`, which compares terms and dispatches to `election`, `leader` or `follower`.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from types import MappingProxyType

from cluster.raft.core import election, follower, leader, membership, quiescence, recovery, thrifty
from cluster.raft.core.config import RaftConfig
from cluster.raft.core.configuration import ChangeKind, ConfigurationChange, MemberChange, decode, encode
from cluster.raft.core.errors import DropReason, ProposalDropped, ReadDropped
from cluster.raft.core.log import RaftLog
from cluster.raft.core.progress import Progress, ProgressState
from cluster.raft.core.progress_tracker import ProgressTracker
from cluster.raft.core.sizes import log_size_of_commands
from cluster.raft.core.state import RaftState
from cluster.raft.core.storage import EntryUnavailable, LogCompacted, MemoryLog
from cluster.raft.core.types import (
    NO_NODE,
    Configuration,
    EntryKind,
    HardState,
    LogEntry,
    MessageKind,
    RaftMessage,
    Ready,
    RecoveryState,
    Role,
    SoftState,
)

LEADER_ONLY = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})
"""Message kinds that only the leader of a term sends, so that their sender is known to be the leader."""

TERMS_AHEAD_MAX = 1 << 32
"""The maximum number of terms by which a message may be ahead of this member before it is dropped. An adopted term is
permanent, so one bad message could otherwise exhaust the term space.
"""

ENTRIES_AHEAD_MAX = 1 << 48
"""The maximum number of entries by which a snapshot may be ahead of the log. A later one is dropped."""

LEARNER_LAG_MAX = 1000
"""The maximum number of log entries by which a learner may trail the leader and count as caught up."""

VOTE_REPLIES = frozenset({MessageKind.VOTE_REPLY, MessageKind.PRE_VOTE_REPLY})


class Raft:
    """One member of one Raft group. Not thread-safe; every call is synchronous and short.

    In each iteration the driver calls `tick`, `step`, `propose` and `read_index`, and then `if has_ready(): ready()`
    once. All proposals between two Readys share one APPEND per follower, and reads at most one heartbeat round, so
    request a Ready once per iteration rather than after every call. The `report_*` calls may produce a new Ready.
    RaftInvariantViolation from any call means that this member must stop.
    """

    def __init__(
        self,
        config: RaftConfig,
        storage: MemoryLog,
        hard_state: HardState,
        configuration: Configuration,
        applied: int,
        random: Callable[[int, int], int],
        standing: RecoveryState | None = None,
    ) -> None:
        """Starts, or restarts, a member as a follower.

        Args:
            config: this member's settings.
            storage: the recovered log. It must contain a Ready's entries when `report_persisted` is called.
            hard_state: as recovered. The commit index may be stale, but must not be beyond the log.
            configuration: the configuration in effect at `applied`.
            applied: the state machine's applied index; committed entries are delivered from the next one.
            random: `random(low, high)` returns an integer in [low, high), like runtime.Randomness.integer.
            standing: the recovery state; JOINING and the log ID for a new log. None for a log that predates log IDs.

        Raises:
            ValueError: the log ends before the commit or applied index, or starts after `applied`.
        """
        log = RaftLog(storage, hard_state.commit, applied, config.committed_bytes_per_ready_max)
        tracker = ProgressTracker(configuration, config.inflight_messages_max, config.inflight_bytes_max)
        if standing is None or not config.safeguards.recover_before_voting:
            standing = RecoveryState()
        self._core = RaftState(config, log, tracker, hard_state.term, hard_state.vote, standing, random)
        self._last_recovery_state = standing
        self._last_hard_state = hard_state
        self._last_soft_state = SoftState(NO_NODE, Role.FOLLOWER)
        self._inflight: deque[tuple[int, int, int]] = deque()
        """The number, term and vote of each Ready that is not persisted yet."""
        self._last_ready_number = 0
        if self._core.is_non_voting:
            recovery.start_recovery(self._core)

    # Input

    def tick(self, *, delay_election: bool = False) -> None:
        """Advances the logical clock one tick. `delay_election` lets other members campaign first."""
        if self._core.role is Role.LEADER:
            leader.tick(self._core)
        else:
            election.tick(self._core, delay_election=delay_election)
            if self._core.is_non_voting:
                recovery.tick(self._core)

    def step(self, message: RaftMessage) -> None:
        """Handles a message from a peer. Messages of past terms and from unknown members are dropped.

        Pass a SNAPSHOT only after its state has been received completely. Raises RaftInvariantViolation.
        """
        core = self._core
        is_vote_request = message.kind in (MessageKind.VOTE, MessageKind.PRE_VOTE)
        if is_vote_request and core.may_have_lost_votes:
            return
        if message.kind is MessageKind.JOIN:
            recovery.handle_join(core, message)
            return
        if message.kind is MessageKind.JOIN_REPLY:
            recovery.handle_join_reply(core, message)
            return
        if message.term > core.term:
            if message.term - core.term > TERMS_AHEAD_MAX:
                return
            if is_vote_request and election.should_ignore_vote_request(core, message):
                return
            if not self._is_exempt_from_term_update(message):
                new_leader = message.source if message.kind in LEADER_ONLY else NO_NODE
                core.become_follower(message.term, new_leader)
        elif 0 < message.term < core.term:  # Term 0 marks a message without a term.
            self._handle_stale_term(message)
            return
        if message.kind in VOTE_REPLIES and core.role is not Role.LEADER:
            election.commit_from_vote_rejection(core, message)
        if is_vote_request:
            election.handle_vote_request(core, message)
        elif core.role is Role.LEADER:
            leader.step_leader(core, message)
        elif core.role is Role.FOLLOWER:
            follower.step_follower(core, message)
        elif message.kind in LEADER_ONLY:
            # Another member won the election for this candidate's or pre-candidate's current term.
            core.become_follower(message.term, message.source)
            follower.step_follower(core, message)
        else:
            election.step_candidate(core, message)

    def would_accept_snapshot(self, message: RaftMessage) -> bool:
        """Returns whether the announced snapshot may replace this member's state. Call it before receiving the data."""
        core = self._core
        meta = message.snapshot
        if message.kind is not MessageKind.SNAPSHOT or meta is None:
            return False
        is_well_formed = bool(meta.configuration.voters) and meta.term <= message.term
        is_term_plausible = 0 <= message.term - core.term <= TERMS_AHEAD_MAX
        is_index_plausible = meta.index - core.log.last_index <= ENTRIES_AHEAD_MAX
        return is_well_formed and is_term_plausible and is_index_plausible

    @staticmethod
    def _is_exempt_from_term_update(message: RaftMessage) -> bool:
        # A pre-vote is for a future term. Neither the request nor a granted response advances the term.
        return message.kind is MessageKind.PRE_VOTE or (
            message.kind is MessageKind.PRE_VOTE_REPLY and not message.reject
        )

    def _handle_stale_term(self, message: RaftMessage) -> None:
        core = self._core
        if message.kind in (MessageKind.HEARTBEAT, MessageKind.APPEND):
            # With leases, a member with a newer term cannot depose an old leader by campaigning, because its requests
            # are ignored. A response with the newer term makes the old leader step down.
            if core.config.check_quorum or core.config.pre_vote:
                core.send(follower.make_append_reply(core, message, 0))
        elif message.kind is MessageKind.PRE_VOTE:
            core.send(RaftMessage(MessageKind.PRE_VOTE_REPLY, core.id, message.source, core.term, reject=True))

    @property
    def has_pending_configuration(self) -> bool:
        """Whether this leader's log may contain a membership change that is not applied yet."""
        return self._core.pending_configuration_index > self._core.log.applied

    def campaign(self) -> None:
        """Starts an election without waiting for the election timeout. Does nothing if the member is not eligible."""
        election.maybe_campaign(self._core)

    def skip_to_term(self, term: int) -> None:
        """Becomes a follower in `term` if that is later than the current term, as after a message with that term."""
        if term > self._core.term:
            self._core.become_follower(term, NO_NODE)

    def propose(self, commands: Sequence[bytes]) -> None:
        """Appends commands (leader) or forwards them (follower). Raises ProposalDropped, which is definite.

        Otherwise the outcome is unknown until the commands appear among the committed entries: a forwarded or appended
        command may still be lost in a leader change.
        """
        core = self._core
        if not commands:
            return
        if core.role is Role.LEADER:
            reason = leader.proposal_drop_reason(core, log_size_of_commands(commands))
            if reason is not None:
                raise ProposalDropped(reason)
            core.append_commands(commands)
            return
        if core.leader == NO_NODE:
            raise ProposalDropped(DropReason.NO_LEADER)
        entries = tuple(LogEntry(0, 0, EntryKind.COMMAND, command) for command in commands)
        core.send(RaftMessage(MessageKind.PROPOSE, core.id, core.leader, entries=entries))

    def propose_configuration(self, change: ConfigurationChange) -> None:
        """Proposes a membership change. Leader only, and one change at a time. Raises ProposalDropped.

        The change takes effect on each member when `apply_configuration` is called there. This is etcd's rule; the
        thesis uses a configuration as soon as it is in the log.
        """
        core = self._core
        if core.role is not Role.LEADER:
            raise ProposalDropped(DropReason.NOT_LEADER)
        data = encode(change)
        reason = leader.proposal_drop_reason(core, len(data))
        if reason is not None:
            raise ProposalDropped(reason)
        if core.pending_configuration_index > core.log.applied and core.config.safeguards.one_change_at_a_time:
            raise ProposalDropped(DropReason.CONFIGURATION_PENDING)
        try:
            membership.apply(core.tracker.configuration, change)
        except membership.InvalidConfigurationChange as error:
            raise ProposalDropped(DropReason.CONFIGURATION_INVALID, str(error)) from error
        core.append_entry(EntryKind.CONFIGURATION, data)
        core.pending_configuration_index = core.log.last_index

    def promote_learner(self) -> None:
        """Proposes promoting a learner that has caught up, if there is one. Leader only."""
        core = self._core
        for member in core.tracker.configuration.learners:
            progress = core.tracker.progress[member]
            is_near = progress.match + LEARNER_LAG_MAX >= core.log.last_index
            if is_near and progress.counts and progress.state is ProgressState.REPLICATE:
                with suppress(ProposalDropped):  # An earlier change may be pending.
                    self.propose_configuration(ConfigurationChange((MemberChange(ChangeKind.ADD_VOTER, member),)))
                return

    def apply_configuration(self, entry: LogEntry) -> Configuration:
        """Applies a committed CONFIGURATION entry, and returns the resulting configuration. Call it in log order.

        An invalid change is ignored, identically on all members.
        """
        core = self._core
        try:
            configuration = membership.apply(core.tracker.configuration, decode(entry.data))
        except (ValueError, membership.InvalidConfigurationChange):
            return core.tracker.configuration
        membership.switch_configuration(core, configuration)
        return configuration

    def read_index(self, context: bytes) -> None:
        """Requests a linearizable read. A ReadState with this context follows on success. Raises ReadDropped.

        Nothing follows if the leader changes or a message is lost, so the caller must retry after a timeout.
        """
        core = self._core
        if core.role is Role.LEADER:
            leader.start_read(core, core.id, context)
        elif core.leader == NO_NODE:
            raise ReadDropped(DropReason.NO_LEADER)
        else:
            core.send(follower.make_read_request(core, context))

    def transfer_leadership(self, target: int) -> None:
        """Transfers leadership to `target` once it has caught up. The transfer is aborted after an election timeout.

        A follower forwards the request to its leader. Unknown members and learners are ignored.
        """
        self.step(RaftMessage(MessageKind.TRANSFER_LEADER, self._core.id, self._core.id, index=target))

    def release_delayed_appends(self) -> None:
        """Sends the delayed APPENDs of a thrifty leader. Call it soon after `has_delayed_appends` becomes true."""
        thrifty.release(self._core)

    def report_unreachable(self, member: int) -> None:
        """Reports that the transport lost messages to `member`, which switches it from replicating to probing."""
        progress = self._follower_progress(member)
        if progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    def report_snapshot(self, member: int, ok: bool) -> None:
        """Reports that sending a snapshot to `member` succeeded or failed. Replication resumes at its next response."""
        progress = self._follower_progress(member)
        if progress is None or progress.state is not ProgressState.SNAPSHOT:
            return
        if not ok:
            progress.pending_snapshot = 0
        progress.become_probe()
        # Wait for a heartbeat response: the member needs time to install the snapshot, or the transport to recover.
        progress.probe_sent = True

    def _follower_progress(self, member: int) -> Progress | None:
        if self._core.role is not Role.LEADER or member == self._core.id:
            return None
        return self._core.tracker.progress.get(member)

    # Output

    def has_ready(self) -> bool:
        """Returns whether `ready` has any work. This also flushes pending messages, so call it once per iteration."""
        core = self._core
        self._prepare_ready()
        if core.outbox or core.outbox_after_persist or core.read_states:
            return True
        # Compare field by field, because this is a hot path that usually returns False.
        log = core.log
        hard = self._last_hard_state
        soft = self._last_soft_state
        return (
            log.committed != hard.commit
            or log.unstable.has_unwritten
            or (log.delivered < log.committed and log.has_entries_to_apply)
            or core.term != hard.term
            or core.vote != hard.vote
            or core.recovery_state is not self._last_recovery_state
            or core.leader != soft.leader
            or core.role is not soft.role
        )

    @property
    def has_delayed_appends(self) -> bool:
        return self._core.has_delayed_appends

    def _prepare_ready(self) -> None:
        core = self._core
        if core.role is not Role.LEADER:
            if core.is_non_voting:
                recovery.maybe_finish_recovery(core)
        elif core.replication_due or core.reads.needs_heartbeat_round:
            leader.send_pending_messages(core)

    def ready(self) -> Ready:
        """Returns the work accumulated since the last call. `report_persisted` must be called for every Ready."""
        core = self._core
        self._prepare_ready()
        self._last_ready_number += 1
        number = self._last_ready_number
        log = core.log
        hard = self._last_hard_state
        soft = self._last_soft_state
        ready = Ready(number)
        if core.leader != soft.leader or core.role is not soft.role:
            ready.soft_state = self._last_soft_state = SoftState(core.leader, core.role)
        has_new_term_or_vote = core.term != hard.term or core.vote != hard.vote
        if has_new_term_or_vote or log.committed != hard.commit:
            ready.hard_state = self._last_hard_state = HardState(core.term, core.vote, log.committed)
        ready.entries, ready.snapshot = log.unstable.begin_write(number)
        if core.recovery_state is not self._last_recovery_state:
            ready.standing = self._last_recovery_state = core.recovery_state
        ready.has_promise = has_new_term_or_vote or ready.standing is not None or ready.snapshot is not None
        ready.must_sync = bool(ready.entries) or ready.has_promise
        if log.delivered < log.committed:
            ready.committed = log.take_committed()
        ready.messages, core.outbox = core.outbox, []
        ready.messages_after_persist, core.outbox_after_persist = core.outbox_after_persist, []
        ready.read_states, core.read_states = core.read_states, []
        self._inflight.append((number, core.term, core.vote))
        return ready

    def report_persisted(self, ready: Ready) -> None:
        """Reports that a Ready is synced and its entries and snapshot are in the MemoryLog.

        Call it for every Ready, in order. Raises ValueError if called out of order.
        """
        expected = None
        if self._inflight:
            expected, _, _ = self._inflight[0]
        if ready.number != expected:
            raise ValueError(f"Ready {ready.number} cannot be persisted now; the next one is {expected}")
        number, term, vote = self._inflight.popleft()
        core = self._core
        if ready.entries or ready.snapshot is not None:
            core.log.on_write_finished(number)
            if core.role is Role.LEADER:
                leader.on_own_log_persisted(core)
        if core.role is Role.CANDIDATE:
            election.on_own_vote_persisted(core, term, vote)

    def report_applied(self, index: int) -> None:
        """Records that entries up to `index` are applied. Raises ValueError if they were not yet delivered."""
        core = self._core
        applied_bytes = core.log.mark_applied(index)
        core.uncommitted_bytes = max(0, core.uncommitted_bytes - applied_bytes)
        must_leave_joint = core.role is Role.LEADER and core.tracker.configuration.auto_leave
        if must_leave_joint and core.log.applied >= core.pending_configuration_index:
            # Exempt from the limits, so that a busy group does not stay in a joint configuration.
            core.append_entry(EntryKind.CONFIGURATION, encode(ConfigurationChange()))
            core.pending_configuration_index = core.log.last_index

    # Quiescence. The other methods of this section require that `is_quiescent` was true after the last ordinary input.

    def is_quiescent(self) -> bool:
        """Returns whether this member has no work except to send or expect heartbeats."""
        return not self.has_ready() and not self._inflight and quiescence.is_quiescent(self._core)

    @property
    def skippable_ticks(self) -> int:
        """The maximum number of ticks for `skip_ticks`. A leader must also observe `ticks_until_heartbeat`."""
        return quiescence.skippable_ticks(self._core)

    @property
    def ticks_until_heartbeat(self) -> int:
        return max(1, self._core.config.heartbeat_ticks - self._core.heartbeat_elapsed)

    def skip_ticks(self, count: int) -> None:
        """Advances the logical clock by `count` ticks in constant time. A leader sends no heartbeats."""
        quiescence.skip_ticks(self._core, count)

    def make_heartbeats(self) -> list[RaftMessage]:
        """Returns a leader's heartbeats. They may be sent repeatedly, and before they are due."""
        return quiescence.make_heartbeats(self._core)

    @property
    def needs_heartbeat_replies(self) -> bool:
        """Whether a leader's next heartbeats must request replies for the quorum check."""
        return quiescence.needs_heartbeat_replies(self._core)

    def start_heartbeat_interval(self, *, request_replies: bool) -> None:
        """Records that a leader sends its heartbeats now, and whether they request replies."""
        quiescence.start_heartbeat_interval(self._core, request_replies=request_replies)

    def step_quiescent(self, message: RaftMessage, responses: list[RaftMessage]) -> bool:
        """Handles a message that needs no Ready, and appends any response. Returns False if it needs `step`."""
        return quiescence.step(self._core, message, responses)

    # Status

    @property
    def member_id(self) -> int:
        return self._core.id

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def role(self) -> Role:
        return self._core.role

    @property
    def leader(self) -> int:
        """The leader's id, NO_NODE when none is known."""
        return self._core.leader

    @property
    def commit_index(self) -> int:
        return self._core.log.committed

    @property
    def applied_index(self) -> int:
        return self._core.log.applied

    @property
    def first_index(self) -> int:
        """The oldest log index that a leader can send to a follower without a snapshot."""
        return self._core.log.first_index

    @property
    def last_index(self) -> int:
        """The index of the last log entry, whether or not it is persisted."""
        return self._core.log.last_index

    def entry_term(self, index: int) -> int | None:
        """Returns the term of an entry, persisted or not, or None if it is compacted or beyond the log."""
        try:
            return self._core.log.term(index)
        except (LogCompacted, EntryUnavailable):
            return None

    @property
    def configuration(self) -> Configuration:
        return self._core.tracker.configuration

    @property
    def progress(self) -> Mapping[int, Progress]:
        """The replication progress of each member. Read-only, and meaningful only on a leader."""
        return MappingProxyType(self._core.tracker.progress)

    @property
    def transfer_target(self) -> int:
        """The target of the leadership transfer in progress, or NO_NODE."""
        return self._core.transfer_target

    @property
    def recovery_state(self) -> RecoveryState:
        """The recovery state: whether this member counts in quorums, and the log IDs that it knows."""
        return self._core.recovery_state

    @property
    def recovery_status(self) -> str:
        """A one-line description of what a member with a new or lost log is waiting for; otherwise empty."""
        return recovery.describe(self._core)

    def describe(self) -> str:
        """Returns a multi-line summary of the Raft state for debugging, with one line per member on a leader."""
        core = self._core
        stage = ""
        if core.is_non_voting:
            stage = f" {core.recovery_state.stage.name.lower()}"
        lines = [
            f"{core.id}: {core.role.name.lower()} term={core.term} vote={core.vote} leader={core.leader}{stage}",
            f"log: {core.log.describe()}",
        ]
        if core.role is Role.LEADER:
            lines.append(core.tracker.describe())
        return "\n".join(lines)
