"""The interface through which a service uses its replicated state machine."""

from collections.abc import AsyncIterator, Callable, Container, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from typing import Generic, NamedTuple, Protocol, TypeVar

from cluster.raft.core.types import Configuration

ResultT_co = TypeVar("ResultT_co", covariant=True)


class ReplicaError(Exception):
    """A request to the replicated state machine did not succeed."""

    definite: bool = False
    """True if the request had no effect and never will; False if it may have taken effect or still may."""


class NoLeader(ReplicaError):
    """The command was never proposed, because no leader was elected in time."""

    definite = True


class Overloaded(ReplicaError):
    """Too many proposals are waiting to be applied. The command was never proposed."""

    definite = True


class CommandTooLarge(ReplicaError):
    """The command does not fit in a log entry or a message, and was never proposed."""

    definite = True


class ProposalTimeout(ReplicaError):
    """The outcome was not known in time. The command may still be applied."""


class ReadTimeout(ReplicaError):
    """No leader confirmed the read in time. Reads have no effect, so retrying is safe."""

    definite = True


class ReplicaStopped(ReplicaError):
    """The process is shutting down. A command in flight may still be applied by the other members."""


@dataclass(frozen=True, slots=True)
class DeferredCommandResult(Generic[ResultT_co]):
    """A placeholder result for a long-running command that must yield to the event loop."""

    finish: Callable[[], Coroutine[None, None, ResultT_co]]
    """Finishes applying the command and returns its result. No apply, snapshot or restore runs meanwhile."""


class StateMachine(Protocol[ResultT_co]):
    """The state to replicate. All replicas apply the same commands in the same order, so it must be deterministic: its
    state and results must not depend on a clock, randomness or the iteration order of sets.

    A state machine with large commands can set the attribute `accepts_views = True`. `apply` then receives memoryviews
    of the log entries instead of copies, and may retain them.
    """

    def apply(
        self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()
    ) -> Sequence[ResultT_co | DeferredCommandResult[ResultT_co]]:
        """Applies (log index, command) pairs in order, and returns one result for each.

        It may stop at a long-running command. The last result is then a DeferredCommandResult, and the rest are passed
        again once that has finished.

        Only the results of the indexes in `asked` have a local caller. The others are ignored and need not be built,
        but the state must be the same either way.

        A command that is invalid in the current state must return an error result, never raise: an exception is a bug
        and stops the process.
        """

    def snapshot(self) -> Iterator[bytes]:
        """Yields a point-in-time snapshot of the entire state, in chunks of about 64 KiB to 1 MiB.

        `apply` may run between chunks and must not affect the snapshot. The replica calls the generator's `close` when
        it finishes or aborts, and runs at most one snapshot at a time.
        """

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        """Replaces the entire state with a snapshot. Raises ValueError if the chunks are not a valid snapshot."""


class DurableState(Protocol):
    """The storage of an on-disk state machine. The Raft log serves as its write-ahead log.

    The changes of `apply` and the following `record_applied` become durable atomically and in order. After a crash the
    state is that of some `record_applied` call, and the log is replayed from there.
    """

    @property
    def index(self) -> int:
        """The index of the last log entry in the state that was loaded at startup; 0 if there was no state."""

    @property
    def replica_metadata(self) -> bytes:
        """The encoded member table and deduplication table that were recovered from disk on opening."""

    def record_applied(self, index: int, note: Callable[[], bytes]) -> None:
        """Records the applied `index` and the replica metadata that the callback `note` returns.

        An implementation that persists only some batches calls `note` only for those, before the next batch starts.
        """

    async def commit_restore(self, index: int, note: bytes) -> None:
        """Durably replaces the old state with the restored one at log `index`. `note` is the replica metadata."""

    async def persist(self) -> None:
        """Makes everything recorded so far durable. Raises OSError."""

    @property
    def must_pause(self) -> bool:
        """Returns whether the replica must await `pause` before it applies another command."""

    async def pause(self) -> None:
        """Applies backpressure: waits until the disk has caught up with the writes. Raises OSError."""

    async def close(self) -> None:
        """Releases the files. Does not make anything durable: see `persist`."""


class Leadership(NamedTuple):
    """The current leader, as known to this replica."""

    term: int
    leader: int
    """The member ID of the Raft leader, or 0 if no leader is known."""
    is_self: bool


class Status(NamedTuple):
    """A replica's term, leader and log indexes."""

    term: int
    leader: int
    commit_index: int
    applied_index: int
    last_index: int


class Replicated(Protocol[ResultT_co]):
    """The local replica of one group, through which a service makes all writes and linearizable reads."""

    async def propose(self, command: bytes, *, timeout_s: float) -> ResultT_co:
        """Commits a command and returns the result of applying it on *this* replica.

        Followers forward to the leader. A proposal lost in a leader change is retried with the same request ID until
        the timeout, and applied at most once. Raises ReplicaError.
        """

    async def read_barrier(self, *, timeout_s: float, applied: bool = True) -> None:
        """Waits until this replica's state reflects every write acknowledged anywhere before the call.

        If `applied` is false, the state may lag, and the call only confirms that the leader was still leading after the
        call started. Uses ReadIndex (Raft thesis, section 6.4); concurrent calls share one round. Raises ReplicaError.
        """

    @property
    def member_id(self) -> int:
        """The member ID of this replica, which is never 0."""

    @property
    def status(self) -> Status:
        """The current term, leader and log indexes."""

    @property
    def recovery_status(self) -> str:
        """A one-line description of what a replica with a new or lost log is waiting for; otherwise empty.

        Such a replica neither votes nor leads. Its state may be older than what it served before, so it must not be
        read without a barrier.
        """

    @property
    def leadership(self) -> Leadership:
        """The current leader and term."""

    @property
    def configuration(self) -> Configuration:
        """The voters and learners, as known to this replica."""

    @property
    def current_and_pending_members(self) -> frozenset[int]:
        """The IDs of all members that have a replica or are about to get one."""

    def transfer_leadership(self, target: int) -> None:
        """Requests a leadership transfer to member `target`. Does nothing if the transfer is not possible."""

    @property
    def lagging_members(self) -> frozenset[int]:
        """The members whose logs lag behind the leader's. It is empty unless this member is the leader."""

    def on_leadership(self, callback: Callable[[Leadership], None]) -> None:
        """Calls `callback` on the event loop with the current leadership, and then at each leader or term change."""
