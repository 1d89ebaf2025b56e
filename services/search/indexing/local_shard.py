"""The state of one shard's full-text index on this replica."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf

from services.search.engine.interface import SearchIndex, Snapshot

DIRECTORY = "indexes"


class IndexState(Enum):
    """The resources that an index holds."""

    CLOSED = auto()
    """The index has not been opened, or has failed. Its last snapshot can still serve searches."""
    SUSPENDED = auto()
    """The index is unused, and has released its snapshot. A search or a write resumes it."""
    READ_ONLY = auto()
    """The index is open without a writer."""
    PAUSED = auto()
    """The index is open without a writer, and its next changes wait for disk space."""
    BUFFERING = auto()
    """The writer holds changes in memory."""
    WRITTEN = auto()
    """The writer is open, and all its changes are on disk."""
    MERGING = auto()
    """The writer is unused, but stays open because closing it would wait for a merge."""


_TRANSITIONS = {
    IndexState.CLOSED: {IndexState.READ_ONLY},
    IndexState.SUSPENDED: {IndexState.READ_ONLY},
    IndexState.READ_ONLY: {IndexState.BUFFERING, IndexState.PAUSED, IndexState.SUSPENDED},
    IndexState.PAUSED: {IndexState.BUFFERING, IndexState.SUSPENDED},
    IndexState.BUFFERING: {IndexState.WRITTEN, IndexState.READ_ONLY},
    IndexState.WRITTEN: {IndexState.BUFFERING, IndexState.MERGING, IndexState.READ_ONLY},
    IndexState.MERGING: {IndexState.BUFFERING, IndexState.READ_ONLY},
}
"""The successors of each state. Every state can also change to `CLOSED`."""
_STATES_WITH_WRITER = (IndexState.BUFFERING, IndexState.WRITTEN, IndexState.MERGING)


class InvalidTransition(Exception):
    """The feeder has tried a change of state that is not in the table."""


@dataclass(eq=False)
class LocalShard:
    """The progress of one shard's index. Only the feeder writes to it, but a search may resume it."""

    key: bytes
    state: IndexState = IndexState.CLOSED
    index: SearchIndex | None = None
    """None exactly in the state `CLOSED`."""
    snapshot: Snapshot | None = None
    """The latest complete commit. It serves during a rebuild until space runs out, and is None during suspension."""

    position: int = 0
    """The sequence number of the last change that was written. Invariant: `stored_watermark <= position`."""
    stored_watermark: int = 0
    """The watermark on disk. During a rebuild it is 0, and the snapshot has an earlier index's watermark."""
    deletions_applied: int = 0
    """The index contains no document that was deleted at or below this sequence number."""
    arrival_sequence: int | None = None
    """The sequence number at the first search of a replica that has moved here. Every search must cover it."""
    buffered_bytes: int = 0
    """The size of the batches in the writer's memory. It is 0 outside the state `BUFFERING`."""
    buffered_documents: int = 0
    """The number of documents in those batches."""
    buffered_source_bytes: int = 0
    """The size of the sources of those documents."""
    claimed_bytes: int = 0
    """The disk space that the writer may still take for its commit and merges. It is 0 without a writer."""
    deleted_share: float = 0.0
    """The share of deleted rows in the latest snapshot, or 0 once the feeder has considered a rebuild for them."""

    # Requests for the feeder's next pass. They can arrive in any state.
    must_verify: bool = False
    must_rebuild: bool = False
    must_discard: bool = False
    """Set when the replica leaves this node. A replica that returns gets a new index."""

    is_commit_deferred: bool = False
    """Whether the next search must wait for a commit that was postponed during a bulk load."""
    waiters: int = 0
    """The number of searches that wait for a later snapshot."""
    published: asyncio.Event = field(default_factory=asyncio.Event)
    """The event that wakes them. It is replaced after each use."""

    dirtied_s: float = -inf
    """The time of the first write after the last commit."""
    committed_s: float = -inf
    """The time of the last commit or flush."""
    searched_s: float = -inf
    verified_s: float = -inf
    retry_s: float = -inf
    """The time until which the feeder skips the shard, after a failure or a lack of disk space."""
    _resume_lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def directory(self) -> str:
        return f"{DIRECTORY}/{self.key.hex()}"

    @property
    def watermark(self) -> int:
        """The sequence number of the last searchable change."""
        if self.snapshot is not None:
            return self.snapshot.watermark
        return self.stored_watermark if self.is_suspended else 0

    @property
    def is_dirty(self) -> bool:
        """Whether the index has changes that no commit has published. They are in memory, or flushed."""
        return self.position > self.stored_watermark

    @property
    def has_writer(self) -> bool:
        return self.state in _STATES_WITH_WRITER

    @property
    def is_buffering(self) -> bool:
        return self.state is IndexState.BUFFERING

    @property
    def is_merging(self) -> bool:
        return self.state is IndexState.MERGING

    @property
    def is_suspended(self) -> bool:
        return self.state is IndexState.SUSPENDED

    def enter(self, state: IndexState) -> None:
        """Changes the state, unless it is the current one. Raises InvalidTransition."""
        if state is self.state:
            return
        if state is not IndexState.CLOSED and state not in _TRANSITIONS[self.state]:
            raise InvalidTransition(f"{self.directory} cannot change from {self.state.name} to {state.name}")
        self.state = state
        self.buffered_bytes = 0
        self.buffered_documents = 0
        self.buffered_source_bytes = 0
        if not self.has_writer:
            self.claimed_bytes = 0

    def covers(self, sequence: int) -> bool:
        """Returns whether the snapshot includes the change with this sequence number."""
        return self.snapshot is not None and self.snapshot.watermark >= sequence

    def publish(self, snapshot: Snapshot) -> None:
        """Makes a snapshot the one that searches read."""
        self.snapshot = snapshot
        deleted_rows = sum(deleted for _, _, deleted in snapshot.segments())
        self.deleted_share = deleted_rows / snapshot.row_count if deleted_rows else 0.0
        self.wake_waiters()

    def wake_waiters(self) -> None:
        self.published.set()
        self.published = asyncio.Event()

    def attach(self, index: SearchIndex) -> None:
        """Continues from the last commit of an index that has just been opened."""
        self.enter(IndexState.READ_ONLY)
        self.index = index
        self.position = index.snapshot.watermark
        self.mark_committed()
        if self.position:
            self.publish(index.snapshot)
        elif not self.must_rebuild:
            self.snapshot = None  # The index was missing or damaged, so its earlier snapshot is not reliable.
        self.must_verify = False
        self.must_rebuild = False

    def mark_committed(self) -> None:
        """Records that the index on disk has the watermark `position`."""
        self.stored_watermark = self.position
        self.deletions_applied = self.position
        self.is_commit_deferred = False

    def suspend(self) -> None:
        """Releases the files and the thread of an index that has no writer and no uncommitted changes."""
        assert self.index is not None
        self.enter(IndexState.SUSPENDED)
        self.index.suspend()
        self.snapshot = None

    async def resume(self) -> None:
        """Reopens a suspended index. If that fails, the feeder verifies or rebuilds the index."""
        async with self._resume_lock:
            if not self.is_suspended:
                return
            assert self.index is not None
            try:
                await self.index.resume()
            except OSError:
                self.enter(IndexState.CLOSED)
                self.index = None
            else:
                self.enter(IndexState.READ_ONLY)
                self.publish(self.index.snapshot)

    async def close(self) -> None:
        """Closes the index and discards its uncommitted changes. The published snapshot keeps serving."""
        async with self._resume_lock:
            index = self.index
            self.enter(IndexState.CLOSED)
            self.index = None
            self.position = self.stored_watermark
            self.is_commit_deferred = False
        if index is not None:
            with suppress(OSError):
                await index.close()
