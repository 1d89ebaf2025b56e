"""Commits indexes, and releases the writers, memory and disk space that they no longer need.

Each open writer takes tens of megabytes and several threads, so a node keeps few of them. Closing a writer waits for
its merges and would delay all other shards, so a merging writer stays open if possible.

Index files must not take the space that deletions need. A writer cannot be stopped once it has documents, and even
closing it writes them. It therefore claims the space for its commit and merges before it receives a batch.
"""

import logging
from collections.abc import Callable, Mapping

from cluster.service.free_space import FreeSpaceMonitor
from cluster.service.full_disks import DELETION_RESERVE_SHARE
from runtime.failpoints import failpoint, register
from services.search.engine.interface import SearchIndex
from services.search.indexing.local_shard import IndexState, LocalShard
from services.search.metrics import SearchMetrics
from services.search.store.records import Change, index_id_of
from storage.garbage import is_worth_rewriting

WRITERS_MAX = 4
MERGING_WRITERS_MAX = 16
"""The limit that includes the writers that stay open for a merge. Above it, the feeder waits for the merge."""
IDLE_S = 2.5
"""The time after which an unused writer is closed, and a small unused index or an idle node releases its memory."""
SUSPEND_S_PER_DOCUMENT = 1 / 20_000
"""A larger index stays open for longer, because it costs more to reopen."""
SUSPEND_S_MAX = 300.0
MERGE_S_MAX = 600.0
"""The longest time for which a merge keeps an unused writer open. A failed merge can look like a running one."""
REBUILD_IDLE_S = 30.0
"""The time without a commit after which an index is rebuilt to free the space of deleted documents."""
REBUILD_BYTES_MAX = 16 << 20
"""The most live data for which that is done, because new writes become searchable only after the rebuild."""
RESERVE_SHARE = 0.5
"""The share of the disk reserve that indexes may use, so that the last writes before a full disk become searchable."""
DISK_BYTES_PER_SOURCE_BYTE = 3
"""The space that is claimed for a new document. Its segment takes about half, and its copy in a merge the rest."""

BEFORE_COMMIT = register("search.before_commit")
_log = logging.getLogger(__name__)


class Writers:
    """The writers of a node's indexes. Only the feeder's task may call its methods, which raise OSError."""

    def __init__(
        self,
        shards: Mapping[bytes, LocalShard],
        now_s: Callable[[], float],
        free_space: FreeSpaceMonitor,
        unflushed_bytes: Callable[[], int],
        metrics: SearchMetrics,
    ) -> None:
        """`unflushed_bytes` returns the size of the applied writes that are on the disk only in the Raft log."""
        self._shards = shards
        self._now_s = now_s
        self._free_space = free_space
        self._unflushed_bytes = unflushed_bytes
        self._metrics = metrics

    def can_add_buffer(self) -> bool:
        """Returns whether another writer may keep changes in memory between two passes."""
        return sum(shard.is_buffering for shard in self._shards.values()) < WRITERS_MAX

    def can_start_backlog(self, shard: LocalShard) -> bool:
        """Returns whether a shard may start a backlog of several batches.

        If another index has all buffers, the shard gets an extra one, so that it does not wait for a whole rebuild.
        """
        if self.can_add_buffer():
            return True
        index_ids = {index_id_of(other.key) for other in self._shards.values() if other.is_buffering}
        return len(index_ids) == 1 and index_id_of(shard.key) not in index_ids

    def _count_open(self) -> int:
        return sum(shard.has_writer for shard in self._shards.values())

    def is_disk_low(self) -> bool:
        """Returns whether the free space is below the share of the reserve that indexes may use."""
        return self._free_space.is_exhausted or not self._free_space.has_space_for(0, reserve_share=RESERVE_SHARE)

    def deletions_lack_space(self) -> bool:
        """Returns whether the free space is below the share of the reserve that deletions of documents may use."""
        has_space = self._free_space.has_space_for(0, reserve_share=DELETION_RESERVE_SHARE)
        return self._free_space.is_exhausted or not has_space

    async def claim_space(self, shard: LocalShard, index: SearchIndex, changes: list[Change]) -> bool:
        """Claims the disk space for a shard's buffer, its next batch and their merges. Returns whether they fit."""
        documents = shard.buffered_documents + count_documents(changes)
        needed_bytes = DISK_BYTES_PER_SOURCE_BYTE * (shard.buffered_source_bytes + source_bytes(changes))
        needed_bytes += await index.merge_bytes(documents)
        # Deletions that start no merge need no claim, so they become searchable on a full disk.
        if needed_bytes:
            others_bytes = sum(other.claimed_bytes for other in self._shards.values() if other is not shard)
            if not self._has_space_for(needed_bytes + others_bytes):
                return False
        shard.claimed_bytes = needed_bytes
        return True

    def _has_space_for(self, size_bytes: int) -> bool:
        if self._free_space.is_exhausted:
            return False
        # The records must be flushed in any case, so they get their space first.
        return self._free_space.has_space_for(size_bytes + self._unflushed_bytes(), reserve_share=RESERVE_SHARE)

    async def commit(self, shard: LocalShard, index: SearchIndex) -> None:
        """Makes the written changes durable and searchable."""
        failpoint(BEFORE_COMMIT)
        await index.commit(shard.position)
        shard.mark_committed()
        shard.publish(index.snapshot)
        await self._finish_commit(shard, index)

    async def flush(self, shard: LocalShard, index: SearchIndex) -> None:
        """Commits with the previous watermark, and publishes nothing. After a restart, the changes are written again.

        A write only queues documents for the writer's thread, and a commit is the only way to wait for that thread.
        """
        await index.commit(shard.stored_watermark)
        await self._finish_commit(shard, index)

    async def _finish_commit(self, shard: LocalShard, index: SearchIndex) -> None:
        shard.committed_s = self._now_s()
        if shard.is_buffering:
            shard.enter(IndexState.WRITTEN)
        await self._free_space.check()  # The next claim must not count the space that this commit has taken.
        shard.claimed_bytes = await index.merge_bytes(0)
        if self._count_open() > WRITERS_MAX or self.is_disk_low():
            await self.close_writer(shard, index)

    async def pause(self, shard: LocalShard, index: SearchIndex) -> None:
        """Stops updating an index for lack of disk space. It keeps its flushed changes, and closes its writer."""
        if shard.state is IndexState.PAUSED:
            return
        _log.warning("pausing an index until the disk has space", extra={"index": shard.directory})
        self._metrics.index_errors.inc()
        if not shard.stored_watermark:
            shard.snapshot = None  # During a rebuild, it keeps the space of the previous index's deleted files.
        await self._close_now(shard, index)
        shard.enter(IndexState.PAUSED)

    async def close_writer(self, shard: LocalShard, index: SearchIndex) -> None:
        """Closes a writer that has no buffered changes, unless it may stay open for a merge."""
        if not shard.has_writer:
            return
        # A merge that has failed on a full disk looks like a running one, and only closing deletes its files.
        may_stay_open = (
            self._count_open() <= MERGING_WRITERS_MAX
            and self._now_s() - shard.committed_s < MERGE_S_MAX
            and not self.is_disk_low()
        )
        if may_stay_open and await index.is_merging():
            shard.enter(IndexState.MERGING)
        else:
            await self._close_now(shard, index)

    async def _close_now(self, shard: LocalShard, index: SearchIndex) -> None:
        if not shard.has_writer:
            return
        assert not shard.is_buffering
        try:
            await index.close()
        except OSError as error:
            # Only a merge is lost. Reopening the index would also discard its flushed changes, and on a full disk
            # the feeder would then repeat the same changes and the same merge forever.
            self._metrics.index_errors.inc()
            _log.warning("failed to merge an index", extra={"index": shard.directory, "error": str(error)})
        shard.enter(IndexState.READ_ONLY)
        if shard.stored_watermark and not shard.is_dirty:
            shard.publish(index.snapshot)  # It no longer holds the inputs of finished merges.

    async def release_if_unused(self, shard: LocalShard, index: SearchIndex, document_count: int) -> None:
        """Closes the writer of an index that is up to date, and later frees its garbage and suspends it."""
        unwritten_s = self._now_s() - shard.committed_s
        if unwritten_s <= IDLE_S:
            return
        await self.close_writer(shard, index)
        if shard.has_writer:
            return
        if shard.deleted_share and unwritten_s > REBUILD_IDLE_S:
            await self._rebuild_to_free_space(shard, index)

        unused_s = self._now_s() - max(shard.committed_s, shard.searched_s)
        suspend_after_s = min(max(IDLE_S, document_count * SUSPEND_S_PER_DOCUMENT), SUSPEND_S_MAX)
        is_open = shard.state in (IndexState.READ_ONLY, IndexState.PAUSED)
        if is_open and unused_s > suspend_after_s and not shard.waiters:
            shard.suspend()

    async def _rebuild_to_free_space(self, shard: LocalShard, index: SearchIndex) -> None:
        """Requests a rebuild of a small index with many deleted documents. The binding cannot start a merge."""
        size_bytes = await index.size_bytes()
        deleted_bytes = int(size_bytes * shard.deleted_share)
        shard.deleted_share = 0.0
        is_small = size_bytes - deleted_bytes <= REBUILD_BYTES_MAX
        if is_small and is_worth_rewriting(deleted_bytes, size_bytes) and self._free_space.has_space_for(size_bytes):
            shard.must_rebuild = True


def count_documents(changes: list[Change]) -> int:
    """Returns the number of changes that are not deletions."""
    return sum(1 for change in changes if change.source)


def source_bytes(changes: list[Change]) -> int:
    """Returns the total size of the documents."""
    return sum(len(change.source) for change in changes)
