"""Derives this node's full-text indexes from the records of its replicas.

One task passes over all shards, and writes at most one batch of each. It repeats the pass at once while changes are
waiting, and otherwise once a second.

An index advances its watermark only when it has reached the end of its shard's changes. At any earlier point it could
lack a document whose only remaining change is later. A missing or damaged index opens with the watermark 0 and is
rebuilt.

A replica that moves here is indexed once it serves requests. The indexes of a group without a local replica are
deleted, whether it left just now or before a restart.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf

from cluster.jobs import job_item
from cluster.replica.fixed_shards import FixedShards
from cluster.replica.idle_memory import release_when_idle
from cluster.service.free_space import FreeSpaceMonitor
from runtime import Runtime
from runtime.tasks import wait_for_event
from services.search.catalog.model import Index
from services.search.catalog.store import CatalogStore
from services.search.engine.interface import RebuildRequired, SearchIndex, SearchIndexes
from services.search.errors import ShardNotLocal
from services.search.indexing.batch import ChangeBatch
from services.search.indexing.local_shard import DIRECTORY, IndexState, LocalShard
from services.search.indexing.registry import COMMIT_INTERVAL_S, ShardRegistry
from services.search.indexing.writers import IDLE_S, Writers, count_documents, source_bytes
from services.search.metrics import SearchMetrics
from services.search.store.records import Change, Header, Records, group_of

BATCH_CHANGES_MAX = 2000
BATCH_BYTES_MAX = 2 << 20
"""The size of the records at which a batch ends."""
BUFFERED_BYTES_MAX = 16 << 20
"""The size of the converted documents (see `ChangeBatch`) at which a batch ends and its shard is flushed."""
CATALOG_POLL_S = 0.05
"""The pause between two passes while a search waits, because its documents can need a later catalog."""
SEARCH_IDLE_S = 30.0
"""The time without a search after which a bulk load commits only every `DEFERRED_COMMIT_S`."""
DEFERRED_COMMIT_S = 10.0
RETRY_PAUSE_S = 2.0
FULL_DISK_RETRY_PAUSE_S = 30.0
"""The pause after a failure on a full disk. Each attempt can take the space that deletions need."""
FLUSH_WAIT_S = 1.0
"""The longest wait for a flush of the records, which can itself wait for disk space."""
SCRUB_INTERVAL_S = 3600.0

_log = logging.getLogger(__name__)


class Feeder(ShardRegistry):
    """Keeps the indexes of the local shards up to date."""

    def __init__(
        self,
        runtime: Runtime,
        indexes: SearchIndexes,
        catalog: CatalogStore,
        groups: FixedShards[Records],
        free_space: FreeSpaceMonitor,
        metrics: SearchMetrics,
    ) -> None:
        super().__init__(groups, runtime.clock.monotonic_s)
        self.before_write: Callable[[Index, LocalShard], None] = lambda entry, shard: None
        """Called before a shard receives the first changes after its last commit."""
        self._disk = runtime.disk
        self._indexes = indexes
        self._catalog = catalog
        self._free_space = free_space
        self._metrics = metrics
        self._writers = Writers(self.shards, self._now_s, free_space, self._unflushed_bytes, metrics)
        self._next_commit_s = inf
        """The earliest time at which a shard that this pass skipped after a recent commit can commit again."""

    async def remove_unconfirmed_indexes(self) -> None:
        """Removes the indexes of the groups whose logs are lost. It must precede the start of the Raft host.

        After `orrery recover`, the sequence numbers below their watermarks can belong to other changes.
        """
        lost_groups = set()
        for number, group_id in enumerate(self._groups.group_ids):
            group = self._groups.by_group.get(group_id)
            if group is None or group.replica.recovery_status:
                lost_groups.add(number)
        if not lost_groups or not await self._disk.exists(DIRECTORY):
            return
        for name in await self._disk.list(DIRECTORY):
            with suppress(ValueError, IndexError):  # The name is not a shard's key.
                if group_of(bytes.fromhex(name)) in lost_groups:
                    await self._indexes.remove(f"{DIRECTORY}/{name}")
        await self._disk.sync_directory(DIRECTORY)

    async def run(self) -> None:
        """Feeds all shards. Runs until cancelled."""
        await self._disk.make_directory(DIRECTORY)
        for name in await self._disk.list(DIRECTORY):
            with suppress(ValueError):  # The name is not a shard's key.
                self.local(bytes.fromhex(name))
        while True:
            self._wake.clear()
            self._next_commit_s = inf
            await self._run_pass()
            await wait_for_event(self._wake, self._pause_s())

    async def release_memory(self) -> None:
        """Releases the memory that a period of work has left whenever the node becomes idle. Runs until cancelled."""
        await release_when_idle(self._groups, self.activity, release=self._indexes.release_memory, idle_s=IDLE_S)

    async def scrub(self) -> None:
        """Verifies all open indexes periodically, because most damage makes no search fail. Runs until cancelled."""
        while True:
            await asyncio.sleep(SCRUB_INTERVAL_S)
            for shard in list(self.shards.values()):
                if shard.index is not None and not await self._indexes.is_intact(shard.directory):
                    shard.must_verify = True

    async def close(self) -> None:
        for shard in self.shards.values():
            await shard.close()

    async def keep_records_out_of_reserve(self) -> None:
        """Flushes the records before they outgrow the unreserved space, so that writes are rejected in time."""
        if not self._free_space.has_space_for(self._unflushed_bytes()):
            await self._flush_records()

    async def _flush_records(self) -> None:
        if self._free_space.reject_reason:  # The node flushes a full disk periodically.
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_WAIT_S):
                await self._groups.release_idle_memory(log_bytes_max=1)  # The limit selects every group with a log.
        await self._free_space.check()

    def _unflushed_bytes(self) -> int:
        """Returns the size of the applied writes that are on the disk only in the Raft log."""
        return sum(group.replica.group.since_snapshot.size_bytes for group in self._groups.shards)

    def _pause_s(self) -> float:
        """Returns the longest time until the next pass."""
        if any(shard.waiters for shard in self.shards.values()):
            return CATALOG_POLL_S
        until_commit_s = self._next_commit_s - self._now_s()
        return min(COMMIT_INTERVAL_S, max(CATALOG_POLL_S, until_commit_s))

    async def _run_pass(self) -> None:
        catalog = await self._catalog.read(fresh=False)
        entries: dict[bytes, Index] = {}
        for entry in catalog.indexes.values():
            entries |= dict.fromkeys(entry.shard_keys, entry)
        headers = self.headers()
        live_keys = [key for key in headers if key in entries]
        self._metrics.indexes.set(len(catalog.indexes))
        self._metrics.documents.set(sum(headers[key].documents for key in live_keys))

        for key in headers:
            self.local(key)
        for key, shard in list(self.shards.items()):
            with job_item("feeder", shard.directory):
                await self._visit(shard, entries.get(key), has_records=key in headers)
        self._metrics.lag.set(sum(map(self.lag, live_keys)))

    async def _visit(self, shard: LocalShard, entry: Index | None, *, has_records: bool) -> None:
        """Feeds or discards one shard. `entry` is None if the local catalog lacks the shard's index."""
        try:
            if shard.must_discard or (not has_records and self._is_dropped(shard.key)):
                await self._discard(shard)
            elif has_records and entry is not None:
                await self._feed(shard, entry)
            elif shard.has_writer and not self.is_local(shard.key):
                await self._abort(shard)  # Other shards may need the writer.
        except ShardNotLocal:
            await self._abort(shard)
        except Exception as error:
            self._metrics.index_errors.inc()
            await self._abort(shard)
            if not isinstance(error, OSError):
                raise
            _log.warning("failed to update an index", extra={"index": shard.directory, "error": str(error)})

    async def _abort(self, shard: LocalShard) -> None:
        """Closes a shard. The next attempt starts from the last commit, or repeats a rebuild beside the snapshot."""
        pause_s = FULL_DISK_RETRY_PAUSE_S if self._free_space.reject_reason else RETRY_PAUSE_S
        shard.retry_s = self._now_s() + pause_s
        await shard.close()
        if shard.snapshot is not None and not shard.stored_watermark:
            shard.must_rebuild = True

    def _is_dropped(self, key: bytes) -> bool:
        """Returns whether a shard without records is gone. They can also be missing until the log is replayed."""
        group_id = self._groups.group_ids[group_of(key)]
        if (group := self._groups.by_group.get(group_id)) is None:
            return True
        replica = group.replica
        is_replayed = bool(replica.leadership.leader) and replica.status.applied_index == replica.status.last_index
        return is_replayed and self.is_local(key) and not group.state.header(key).sequence

    async def _discard(self, shard: LocalShard) -> None:
        """Deletes a shard's index. If the index is merging, a later pass does so."""
        if shard.index is not None and not shard.is_buffering:  # Buffered changes can look like a merge.
            await self._writers.close_writer(shard, shard.index)
            if shard.is_merging:
                return
        await shard.close()
        shard.snapshot = None
        shard.wake_waiters()
        await self._indexes.remove(shard.directory)
        shard.must_discard = False
        if not shard.waiters:
            del self.shards[shard.key]

    async def _open(self, shard: LocalShard) -> SearchIndex:
        """Returns a shard's index, after any verification or removal that has been requested."""
        if shard.must_rebuild:
            if not shard.must_verify:  # tantivy can abort the process when it opens a damaged file.
                await shard.resume()  # The old snapshot serves during the rebuild.
            await shard.close()
            await self._indexes.remove(shard.directory)
        elif shard.must_verify and not shard.is_dirty:
            # Closing discards uncommitted changes, so a verification could keep a long rebuild from ever finishing.
            await shard.close()
        if shard.index is not None:
            return shard.index
        index = await self._indexes.open(shard.directory)
        if index.snapshot.row_count and not index.snapshot.watermark:
            # An interrupted build has flushed these documents. The tombstones of some may have been purged since.
            await index.close()
            await self._indexes.remove(shard.directory)
            index = await self._indexes.open(shard.directory)
        shard.attach(index)
        return index

    async def _feed(self, shard: LocalShard, entry: Index) -> None:
        """Takes the next step for a shard: it writes one batch, commits, or releases unused resources."""
        if self._now_s() < shard.retry_s:
            return
        index = await self._open(shard)
        header = self.records(shard.key).header(shard.key)
        if shard.position >= header.sequence:
            if shard.is_dirty:
                await self._writers.commit(shard, index)
            else:
                await self._writers.release_if_unused(shard, index, header.documents)
            return
        if shard.is_suspended:
            await shard.resume()
            self._wake.set()
            return
        if not self.has_mapping(entry, header):
            return
        if not shard.position:
            shard.deletions_applied = header.sequence  # An empty index has no deleted documents.
        elif self.has_missed_deletions(shard, header):
            shard.must_rebuild = True
            self._wake.set()
            return
        if self._must_wait(shard, header):
            return
        if not shard.is_dirty:
            self.before_write(entry, shard)
        await self._advance(shard, index, entry, header)

    def _must_wait(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether a shard's changes wait for a free writer, or for the end of the commit interval."""
        needs_several_batches = header.sequence - shard.position > BATCH_CHANGES_MAX
        if needs_several_batches:
            return not shard.is_buffering and not self._writers.can_start_backlog(shard)
        if shard.is_dirty or shard.waiters:
            return False
        commit_s = shard.committed_s + COMMIT_INTERVAL_S
        if self._now_s() >= commit_s:
            return False
        self._next_commit_s = min(self._next_commit_s, commit_s)
        return True

    async def _advance(self, shard: LocalShard, index: SearchIndex, entry: Index, header: Header) -> None:
        """Writes one batch, and commits if it was the last one."""
        changes = self.records(shard.key).changes(shard.key, shard.position, BATCH_CHANGES_MAX, BATCH_BYTES_MAX)
        if not await self._writers.claim_space(shard, index, changes):
            if shard.is_buffering:
                await self._writers.flush(shard, index)  # The buffer can take less space than it has claimed.
                self._wake.set()
            else:
                await self._pause(shard, index)
            return
        try:
            await self._write(shard, index, entry, changes)
        except RebuildRequired:
            shard.enter(IndexState.READ_ONLY)
            shard.position = 0
            shard.stored_watermark = 0
            self._wake.set()
            return

        if not self.is_complete(shard, header):
            if shard.buffered_bytes >= BUFFERED_BYTES_MAX:
                await self._writers.flush(shard, index)
            self._wake.set()
            return
        shard.is_commit_deferred = self._may_defer_commit(shard, header)
        if not shard.is_commit_deferred:
            await self._writers.commit(shard, index)

    async def _write(self, shard: LocalShard, index: SearchIndex, entry: Index, changes: list[Change]) -> None:
        """Writes the first changes, until the shard's buffer is full. Raises RebuildRequired."""
        if not shard.is_dirty:
            shard.dirtied_s = self._now_s()
        shard.enter(IndexState.BUFFERING)
        mapping = await self._catalog.mapping(entry)
        batch = ChangeBatch(mapping, changes, BUFFERED_BYTES_MAX - shard.buffered_bytes, index.entry_bytes)
        await index.write(batch.convert)
        written = changes[: batch.count]
        shard.position = written[-1].sequence
        shard.buffered_documents += count_documents(written)
        shard.buffered_source_bytes += source_bytes(written)
        shard.buffered_bytes += batch.size_bytes
        self._metrics.indexed.inc(batch.count)

    async def _pause(self, shard: LocalShard, index: SearchIndex) -> None:
        """Makes a shard wait for disk space. An incomplete index is deleted if deletions need its space."""
        if self._writers.deletions_lack_space() and shard.is_dirty and not shard.stored_watermark:
            shard.snapshot = None
            await shard.close()
            await self._indexes.remove(shard.directory)
        else:
            await self._writers.pause(shard, index)
            await self._flush_records()  # They can take less space than the claim has left for them.
        shard.retry_s = self._now_s() + RETRY_PAUSE_S

    def _may_defer_commit(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether a bulk load is running that nobody searches. Each commit adds a segment to merge later."""
        now_s = self._now_s()
        is_bulk_load = shard.position - shard.watermark > BATCH_CHANGES_MAX
        is_searched = shard.waiters > 0 or now_s - shard.searched_s <= SEARCH_IDLE_S
        is_due = shard.watermark < header.refreshed or now_s - shard.dirtied_s >= DEFERRED_COMMIT_S
        if not is_bulk_load or is_searched or is_due:
            return False
        return shard.buffered_bytes < BUFFERED_BYTES_MAX and self._writers.can_add_buffer()

    # The simulator disables each of the following checks, to show that its scenarios detect the resulting bug.

    def has_mapping(self, entry: Index, header: Header) -> bool:
        """Returns whether the local catalog has every field of the shard's documents. Unmapped fields are skipped."""
        return entry.version >= header.mapping_version

    def has_missed_deletions(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether a tombstone was purged before the index applied it, so that the index must be rebuilt."""
        return shard.deletions_applied < header.purged

    def is_complete(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether the written changes are a state of the shard, so that they may be committed."""
        return shard.position >= header.sequence
