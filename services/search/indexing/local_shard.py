"""The state of one shard's full-text index on this replica."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

from services.search.engine.interface import SearchIndex, Snapshot

DIRECTORY = "indexes"


@dataclass(eq=False)
class LocalShard:
    """The progress of one shard's index. Only the feeder writes to it, but a search may resume it."""

    key: bytes
    index: SearchIndex | None = None
    snapshot: Snapshot | None = None
    """The latest complete commit. It serves during a rebuild until space runs out, and is None during suspension."""
    position: int = 0
    """The sequence number of the last change that was written, possibly without a commit."""
    deletions_applied: int = 0
    """The index contains no document that was deleted at or below this sequence number."""
    stored_watermark: int = 0
    """The watermark on disk. During a rebuild it is 0, and the snapshot has an earlier index's watermark."""
    buffered_cost: int = 0
    """The excess cost of the documents that were written since the last commit or flush."""
    buffered_entry_bytes: int = 0
    """Their entries times `SearchIndex.entry_bytes`."""
    claimed_bytes: int = 0
    """The same product for the batch that is being written, which `SearchIndex.commit_bytes` does not include yet."""
    has_writer: bool = False
    is_merging: bool = False
    """Whether a merge kept the writer open when the feeder last tried to close it."""
    is_dirty: bool = False
    is_flushed: bool = False
    """Whether all changes of a dirty index are on disk, although they are not published."""
    is_deferred: bool = False
    """Whether a commit was postponed because a bulk load is running and nobody searches the shard."""
    needs_long_turn: bool = False
    """Whether the next document is too costly for a turn that must be short."""
    is_suspended: bool = False
    lacks_space: bool = False
    must_verify: bool = False
    must_rebuild: bool = False
    is_obsolete: bool = False
    """Whether the index's replica has left this node. A replica that returns gets a new index."""
    arrival_sequence: int | None = None
    """The sequence number at the first search of a replica that has moved here. Every search must cover it."""
    deleted_share: float = 0.0
    """The share of deleted rows in the latest snapshot, or 0 once the feeder has considered a rebuild for them."""
    waiters: int = 0
    dirtied_s: float = -inf
    committed_s: float = -inf
    costly_batch_s: float = -inf
    """The time of the last batch that had an excess cost or outlasted a turn."""
    searched_s: float = -inf
    verified_s: float = -inf
    failed_s: float = -inf
    published: asyncio.Event = field(default_factory=asyncio.Event)
    _resuming: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def directory(self) -> str:
        return f"{DIRECTORY}/{self.key.hex()}"

    @property
    def watermark(self) -> int:
        """The sequence number of the last searchable change."""
        return self.position if self.is_suspended else self.snapshot.watermark if self.snapshot else 0

    @property
    def is_buffering(self) -> bool:
        """Whether the writer holds changes in memory."""
        return self.is_dirty and not self.is_flushed

    def covers(self, sequence: int) -> bool:
        return self.snapshot is not None and self.snapshot.watermark >= sequence

    def publish(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        deleted_rows = sum(deleted for _, _, deleted in snapshot.segments())
        self.deleted_share = deleted_rows / snapshot.row_count if deleted_rows else 0.0
        self.wake_waiters()

    def wake_waiters(self) -> None:
        self.published.set()
        self.published = asyncio.Event()

    def suspend(self) -> None:
        """Releases the files, caches and thread of an index that has no writer and no uncommitted changes."""
        assert self.index is not None
        self.index.suspend()
        self.snapshot = None
        self.is_suspended = True

    async def resume(self) -> None:
        """Reopens a suspended index. If that fails, the feeder verifies or rebuilds the index."""
        async with self._resuming:
            if not self.is_suspended:
                return
            assert self.index is not None
            try:
                await self.index.resume()
            except OSError:
                self.index = None
            else:
                self.publish(self.index.snapshot)
            self.is_suspended = False

    async def close(self) -> None:
        """Closes the index and discards its uncommitted changes. The published snapshot keeps serving."""
        async with self._resuming:
            index, self.index = self.index, None
            self.is_merging = False
            self.has_writer = self.is_dirty = self.is_deferred = self.is_suspended = self.is_flushed = False
            self.buffered_cost = self.buffered_entry_bytes = self.claimed_bytes = 0
        if index is not None:
            with suppress(OSError):
                await index.close()
