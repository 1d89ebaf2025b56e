"""A Raft member with a fake disk. The test decides when each Ready is written, and a crash loses unwritten Readys."""

from collections import deque
from collections.abc import Callable

from cluster.raft.core.config import RaftConfig
from cluster.raft.core.raft import Raft
from cluster.raft.core.storage import MemoryLog
from cluster.raft.core.types import (
    Configuration,
    EntryKind,
    HardState,
    LogEntry,
    RaftMessage,
    ReadState,
    Ready,
    RecoveryStage,
    RecoveryState,
    Role,
    SnapshotMeta,
)
from tests.unit.cluster.raft.core.testing.checker import Checker


class RaftMember:
    """Drives one core step by step, as a driver would.

    `durable` is the disk. The core reads `log`, which is the same object or, with `eager_log`, a copy that receives
    entries when the Ready is taken instead of when it is synced. The contract of MemoryLog allows both.
    """

    def __init__(
        self,
        config: RaftConfig,
        configuration: Configuration,
        draw: Callable[[int, int], int],
        checker: Checker,
        *,
        eager_log: bool = False,
        log_id: int = 0,
    ) -> None:
        """A nonzero `log_id` marks the log as new, so the member must determine whether it had an earlier log."""
        self.config = config
        self.initial_configuration = configuration
        self.checker = checker
        self.draw = draw
        self.eager_log = eager_log
        self.synced_hard_state = HardState()
        """The hard state that is guaranteed to survive a crash. `hard_state` is written lazily and may be lost."""
        self.lost = False
        """Whether the member has lost data and not yet recovered."""
        self.pending_reads: dict[bytes, int] = {}
        self.read_states: list[ReadState] = []
        self.applied_commands: list[bytes] = []
        """Commands applied since the last start, excluding those in snapshots."""
        self._bootstrap(log_id)

    def _bootstrap(self, log_id: int) -> None:
        self.durable = MemoryLog(SnapshotMeta(0, 0, self.initial_configuration))
        self.hard_state = self.synced_hard_state = HardState()
        self._sync()
        self.standing = RecoveryState(RecoveryStage.JOINING, log_id, complete=True) if log_id else RecoveryState()
        self.start()

    def wipe(self, log_id: int) -> None:
        """Restarts the member with an empty disk."""
        self.lost = True
        self._bootstrap(log_id)

    def lose_power(self, log_id: int, readys_kept: int = 0) -> None:
        """Restarts the member with its synced state and the first `readys_kept` unsynced writes."""
        self.durable, self.hard_state = self._synced
        for ready in self._unsynced[:readys_kept]:
            self.durable.append(ready.entries)
            self.hard_state = ready.hard_state or self.hard_state
        self.synced_hard_state = self.hard_state
        self._sync()
        if (
            self.standing.stage in (RecoveryStage.SETTLED, RecoveryStage.BEHIND)
            and self.config.safeguards.recover_before_voting
        ):
            self.lost = True
            self.standing = self.standing._replace(stage=RecoveryStage.BEHIND, log_id=log_id)
        self.start()

    def _sync(self) -> None:
        """Marks the disk's current contents as safe from power loss. Later writes may be lost."""
        self._synced = _copy(self.durable), self.hard_state
        self._unsynced: list[Ready] = []

    def start(self) -> None:
        """Boots from the disk."""
        self.log = self.durable if not self.eager_log else _copy(self.durable)
        snapshot = self.durable.snapshot()
        self.configuration = snapshot.configuration
        self.applied_index = snapshot.index
        self.pending_writes: deque[Ready] = deque()
        self.unapplied: deque[LogEntry] = deque()
        self._led_term = 0
        self.applied_commands = []
        self.raft = Raft(
            self.config,
            self.log,
            self.hard_state,
            self.configuration,
            self.applied_index,
            self.draw,
            self.standing,
        )

    def crash(self, readys_kept: int = 0, *, keep_lazy: bool = True) -> None:
        """Restarts the member. The first `readys_kept` in-flight writes reach the disk."""
        for ready in list(self.pending_writes)[:readys_kept]:
            self._write(ready)
        if not keep_lazy:
            self.hard_state = self.synced_hard_state
        self.start()

    def take_ready(self) -> tuple[Ready, list[RaftMessage]] | None:
        """Takes a Ready and starts writing it. Returns it with the messages that may be sent immediately."""
        if not self.raft.has_ready():
            return None
        ready = self.raft.ready()
        self.pending_writes.append(ready)
        self.checker.on_commit(self.raft)
        if self.raft.role is Role.LEADER and self.raft.term != self._led_term:
            self._led_term = self.raft.term
            self.checker.on_leader(self.raft)
        if self.eager_log:
            _write_ready_to_log(self.log, ready)
        self.unapplied.extend(ready.committed)
        for state in ready.read_states:
            self.read_states.append(state)
            asked = self.pending_reads.pop(state.context, None)
            if asked is not None:
                self.checker.on_read(self.raft, state.index, asked)
        return ready, ready.messages

    def finish_write(self) -> list[RaftMessage]:
        """Completes the oldest in-flight write. Returns the messages that were waiting for it."""
        ready = self.pending_writes.popleft()
        self._write(ready)
        if ready.snapshot is not None:
            self._install_snapshot(ready.snapshot)
        self.raft.report_persisted(ready)
        return ready.messages_after_persist

    def _write(self, ready: Ready) -> None:
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        if ready.must_sync:
            self.synced_hard_state = self.hard_state
        _write_ready_to_log(self.durable, ready)
        if ready.standing is not None:
            self.standing = ready.standing
            self.lost = self.lost and ready.standing.stage is not RecoveryStage.SETTLED
        if ready.must_survive_power_loss or self.standing.stage is not RecoveryStage.SETTLED:
            self._sync()
        elif ready.entries or ready.hard_state is not None:
            self._unsynced.append(ready)

    def _install_snapshot(self, snapshot: SnapshotMeta) -> None:
        self.checker.on_snapshot(self.raft, snapshot.index)
        self.unapplied.clear()
        self.applied_index = snapshot.index
        self.configuration = snapshot.configuration

    def apply(self) -> None:
        """Applies all committed entries received so far."""
        if self.raft.applied_index < self.applied_index:
            self.raft.report_applied(self.applied_index)
        while self.unapplied:
            entry = self.unapplied.popleft()
            self.checker.on_apply(self.raft, self.applied_index + 1, entry)
            self.applied_index = entry.index
            if entry.kind is EntryKind.CONFIGURATION:
                self.configuration = self.raft.apply_configuration(entry)
            elif entry.data:
                self.applied_commands.append(entry.data)
        if self.raft.applied_index < self.applied_index:
            self.raft.report_applied(self.applied_index)

    def compact(self, trailing: int = 0) -> None:
        """Takes a snapshot at the applied index and compacts the log, keeping `trailing` entries."""
        index = self.applied_index
        if index <= self.durable.snapshot().index or index > self.durable.last_index() or self.pending_writes:
            return
        meta = SnapshotMeta(index, self.durable.term(index), self.configuration)
        for log in (self.durable, self.log) if self.eager_log else (self.durable,):
            log.set_snapshot(meta)
            log.compact(max(index - trailing, log.first_index() - 1))
        self._sync()

    def read(self, context: bytes) -> None:
        """Requests a read and records the current highest commit index. Raises ReadDropped."""
        committed = self.checker.commit_max
        self.raft.read_index(context)
        self.pending_reads[context] = committed


def _write_ready_to_log(log: MemoryLog, ready: Ready) -> None:
    if ready.snapshot is not None:
        log.apply_snapshot(ready.snapshot)
    log.append(ready.entries)


def _copy(log: MemoryLog) -> MemoryLog:
    """Returns a copy of `log`."""
    copy = MemoryLog()
    first = log.first_index()
    last = log.last_index()
    before = SnapshotMeta(first - 1, log.term(first - 1), log.snapshot().configuration)
    copy.apply_snapshot(before)
    if last >= first:
        copy.append(log.entries(first, last + 1, 1 << 40))
    if log.snapshot().index > before.index:
        copy.set_snapshot(log.snapshot())
    return copy
