"""Derives this node's full-text indexes from the records of its replicas.

An index advances its watermark only when it has reached the end of its shard's changes. At any earlier point it could
lack a document whose only remaining change is later. A missing or damaged index opens with the watermark 0 and is
rebuilt.

A replica that moves here is indexed once it serves requests. The indexes of a group without a local replica are
deleted, whether it left just now or before a restart.

The feeder's pass over all shards, once a second, also suspends unused indexes and detects that the node is idle.
"""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from math import inf

from cluster.jobs import job_item
from cluster.replica.fixed_shards import FixedShards
from cluster.replica.shards import Shard
from cluster.service.free_space import FreeSpaceMonitor
from runtime import Runtime
from runtime.failpoints import failpoint, register
from runtime.tasks import TaskScope, wait_for_event
from services.search.catalog.model import Index
from services.search.catalog.store import CatalogStore
from services.search.engine.interface import RebuildRequired, SearchIndex, SearchIndexes, Snapshot
from services.search.errors import ShardNotLocal
from services.search.indexing.batch import ChangeBatch, ShortBatch, count_entries
from services.search.indexing.local_shard import DIRECTORY, LocalShard
from services.search.indexing.turns import TURN_S, TurnScheduler
from services.search.metrics import SearchMetrics
from services.search.store.records import Change, Header, Records, group_of, index_id_of
from storage.garbage import is_worth_rewriting

COMMIT_INTERVAL_S = 1.0
CATALOG_POLL_S = 0.05
SEARCH_IDLE_S = 30.0
"""The time without a search after which a bulk load commits only every `DEFERRED_COMMIT_S`."""
DEFERRED_COMMIT_S = 10.0
IDLE_S = 2.5
"""The time after which an unused writer is closed, and a small unused index or an idle node releases its memory."""
MERGE_S_MAX = 600.0
"""The longest time for which a merge keeps an unused writer open. A failed merge can look like a running one."""
SUSPEND_S_PER_DOCUMENT = 1 / 20_000
SUSPEND_S_MAX = 300.0
"""A larger index stays open for longer, because its caches cost more to fill again."""
REBUILD_IDLE_S = 30.0
"""The time without a commit after which an index is rebuilt to free the space of deleted documents."""
REBUILD_BYTES_MAX = 16 << 20
"""The most live data for which that is done, because new writes become searchable only after the rebuild."""
RESUME_WAIT_S = 1.0
"""The shortest wait for a suspended index. Searches with short timeouts would otherwise never reopen it."""
RESERVE_SHARE = 0.5
"""The share of the disk reserve that indexes may use, so that the last writes before a full disk become searchable."""
SMALL_COMMIT_BYTES = 1 << 20
"""Commits and merges of up to this size may use all of the reserve, so that deletions become searchable."""
WRITERS_MAX = 4
MERGING_WRITERS_MAX = 16
"""The limit that includes the writers that stay open for a merge. Above it, the feeder waits for the merge."""
RETRY_PAUSE_S = 2.0
VERIFY_INTERVAL_S = 60.0
SCRUB_INTERVAL_S = 3600.0
BATCH_CHANGES_MAX = 2000
BATCH_BYTES_MAX = 2 << 20
COST_MAX = 8 << 20
"""The excess cost (see `ChangeBatch`) at which a shard is flushed, and at which an index's turn in a pass ends."""
ENTRY_BYTES_MAX = 32 << 20
"""The total of `SearchIndex.entry_bytes` at which a batch ends, and at which a shard is flushed."""
THROTTLE_LAG = 50_000

BEFORE_COMMIT = register("search.before_commit")
_log = logging.getLogger(__name__)


@dataclass
class _Turn:
    """The work of one index in a pass."""

    is_short: bool
    cost: int = 0
    """The excess cost of its batches."""


def _is_buffer_full(shard: LocalShard) -> bool:
    return shard.buffered_cost >= COST_MAX or shard.buffered_entry_bytes >= ENTRY_BYTES_MAX


class Feeder:
    """Writes one batch of each shard in turn. An index whose turn is long continues beside the others."""

    def __init__(
        self,
        runtime: Runtime,
        indexes: SearchIndexes,
        catalog: CatalogStore,
        groups: FixedShards[Records],
        free_space: FreeSpaceMonitor,
        metrics: SearchMetrics,
    ) -> None:
        self.shards: dict[bytes, LocalShard] = {}
        self._runtime = runtime
        self._now_s = runtime.clock.monotonic_s
        self._indexes = indexes
        self._catalog = catalog
        self._groups = groups
        self._metrics = metrics
        self._free_space = free_space
        self._wake = asyncio.Event()
        self._idle = asyncio.Event()
        self._turns = TurnScheduler(self._now_s, self._wake)
        self._due_s = inf
        """The earliest time at which a shard that this pass skipped after a recent commit can commit again."""
        self._activity: list[tuple[int, int]] = []
        self._active_s = self._released_s = self._now_s()
        self._initial_replicas = {each for each in groups.shards if each.state.index}
        """The replicas that had records when the process started. A new member starts with empty ones."""
        self._warm_replicas: set[Shard[Records]] = set()
        groups.on_shard_removed.append(self._on_replica_removed)

    def is_local(self, key: bytes) -> bool:
        """Returns whether this node has a replica of a shard that serves requests."""
        return self._groups.local(group_of(key)) is not None

    def records(self, key: bytes) -> Records:
        """Returns the local records of a shard's group. Do not keep them across an `await`. Raises ShardNotLocal."""
        if (replica := self._groups.local(group_of(key))) is None:
            raise ShardNotLocal
        return replica.state

    def headers(self) -> dict[bytes, Header]:
        """Returns the headers of the local shards."""
        serving = (each for each in self._groups.shards if self._groups.serving(each.group))
        return {key: header for group in serving for key, header in group.state.headers().items()}

    def _on_replica_removed(self, replica: Shard[Records]) -> None:
        self._initial_replicas.discard(replica)
        self._warm_replicas.discard(replica)
        for key, shard in self.shards.items():
            if self._groups.group_ids[group_of(key)] == replica.group:
                shard.is_obsolete = True
                shard.arrival_sequence = None
                shard.wake_waiters()
        self._wake.set()

    def required_sequence(self, key: bytes) -> int | None:
        """Returns the sequence number that a search must cover, or None if the shard has never had a document.

        Call it after a read barrier. An index on a replica that has moved here must also cover the writes that other
        nodes have made searchable without a refresh. Raises ShardNotLocal.
        """
        if not (header := self.records(key).header(key)).sequence:
            return None
        if not self.has_moved_here(key):
            return header.refreshed
        if (shard := self.local(key)).arrival_sequence is None:
            shard.arrival_sequence = header.sequence
        return max(header.refreshed, shard.arrival_sequence)

    def has_moved_here(self, key: bytes) -> bool:
        return self._groups.is_sparse and self._groups.local(group_of(key)) not in self._initial_replicas

    def is_warming_up(self, replica: Shard[Records]) -> bool:
        """Returns whether a replica has yet to open or build its first indexes, except those that lack disk space."""
        if replica in self._warm_replicas or self._groups.serving(replica.group) is None:
            return False
        shards = [self.local(key) for key in replica.state.headers()]
        if any(not each.watermark and not each.lacks_space for each in shards):
            return True
        self._warm_replicas.add(replica)
        return False

    def is_building(self, key: bytes) -> bool:
        """Returns whether the index of a replica that has moved here is incomplete. Call `required_sequence` first."""
        shard = self.shards.get(key)
        return shard is not None and shard.watermark < (shard.arrival_sequence or 0)

    def local(self, key: bytes) -> LocalShard:
        if key not in self.shards:
            self.shards[key] = LocalShard(key)
        return self.shards[key]

    def lag(self, key: bytes) -> int:
        """Returns the number of a shard's changes that are not yet searchable on this node, or 0 if it is not local."""
        watermark = self.shards[key].watermark if key in self.shards else 0
        return max(0, self.records(key).header(key).sequence - watermark) if self.is_local(key) else 0

    def is_far_behind(self, key: bytes) -> bool:
        """Returns whether writers must pause, so that the feeder can reach the end of a local shard and commit."""
        position = self.shards[key].position if key in self.shards else 0
        return self.is_local(key) and self.records(key).header(key).sequence - position > THROTTLE_LAG

    async def wait_for(self, key: bytes, sequence: int, timeout_s: float) -> Snapshot | None:
        """Returns a snapshot that covers a sequence number, or None after the timeout or once the shard is gone."""
        shard = self.local(key)
        shard.searched_s = self._active_s = self._now_s()
        if shard.is_deferred:
            await self._wait(shard, shard.position, min(timeout_s, COMMIT_INTERVAL_S))
            shard.is_deferred = False
        if not shard.covers(sequence):
            await self._wait(shard, sequence, max(timeout_s, RESUME_WAIT_S) if shard.is_suspended else timeout_s)
        return shard.snapshot if shard.covers(sequence) else None

    async def _wait(self, shard: LocalShard, sequence: int, timeout_s: float) -> None:
        shard.waiters += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await shard.resume()
                    if not shard.covers(sequence):
                        self._wake.set()
                    while not shard.covers(sequence) and not self._is_gone(shard):
                        await shard.published.wait()
        finally:
            shard.waiters -= 1

    def _is_gone(self, shard: LocalShard) -> bool:
        """Returns whether a shard that had documents has been deleted, or its replica has left."""
        key = shard.key
        return shard.is_obsolete or (self.is_local(key) and not self.records(key).header(key).sequence)

    def verify(self, key: bytes) -> None:
        """Schedules a verification of an index's checksums, at most once per `VERIFY_INTERVAL_S`."""
        shard = self.local(key)
        if self._now_s() - shard.verified_s > VERIFY_INTERVAL_S:
            shard.verified_s = self._now_s()
            shard.must_verify = True
            self._wake.set()

    async def remove_unconfirmed_indexes(self) -> None:
        """Removes the indexes of the groups whose logs are lost. It must precede the start of the Raft host.

        After `orrery recover`, the sequence numbers below their watermarks can belong to other changes.
        """
        disk = self._runtime.disk
        replicas = map(self._groups.by_group.get, self._groups.group_ids)
        lost = {number for number, each in enumerate(replicas) if each is None or each.replica.recovery_status}
        if lost and await disk.exists(DIRECTORY):
            for name in await disk.list(DIRECTORY):
                with suppress(ValueError, IndexError):
                    if group_of(bytes.fromhex(name)) in lost:
                        await self._indexes.remove(f"{DIRECTORY}/{name}")
            await disk.sync_directory(DIRECTORY)

    async def run(self, scope: TaskScope) -> None:
        """Feeds all shards until it is cancelled. The turns run in `scope`, so a failed pass interrupts no write."""
        await self._runtime.disk.make_directory(DIRECTORY)
        for name in await self._runtime.disk.list(DIRECTORY):
            with suppress(ValueError):
                self.local(bytes.fromhex(name))
        while True:
            self._wake.clear()
            self._due_s = inf
            catalog = await self._catalog.read(fresh=False)
            owners = {key: index for index in catalog.indexes.values() for key in index.shard_keys}
            headers = self.headers()
            self._metrics.indexes.set(len(catalog.indexes))
            self._metrics.documents.set(sum(header.documents for key, header in headers.items() if key in owners))
            turns = [
                (index_id, partial(self._run_turn, shards, owners, headers))
                for index_id, shards in self._shards_by_index(headers).items()
                if index_id not in self._turns.running
            ]
            await self._turns.run_pass(scope, turns)
            self._detect_idleness()
            self._metrics.lag.set(sum(self.lag(key) for key in headers if key in owners))
            has_waiters = any(shard.waiters for shard in self.shards.values())
            pause_s = min(COMMIT_INTERVAL_S, max(CATALOG_POLL_S, self._due_s - self._now_s()))
            await wait_for_event(self._wake, CATALOG_POLL_S if has_waiters else pause_s)

    def _shards_by_index(self, headers: dict[bytes, Header]) -> dict[int, list[LocalShard]]:
        """Returns the shards by index ID. Costly indexes, and an index's costly shards, take turns and are last."""
        by_index: dict[int, list[LocalShard]] = {}
        shards = map(self.local, dict.fromkeys([*self.shards, *headers]))
        for shard in sorted(shards, key=lambda each: each.costly_batch_s):
            by_index.setdefault(index_id_of(shard.key), []).append(shard)
        return dict(sorted(by_index.items(), key=lambda each: each[1][-1].costly_batch_s))

    async def _run_turn(
        self, shards: list[LocalShard], owners: dict[bytes, Index], headers: dict[bytes, Header], is_short: bool
    ) -> None:
        """Feeds or discards the shards of one index."""
        turn = _Turn(is_short)
        for shard in shards:
            started_s = self._now_s()
            with job_item("feeder", shard.directory):
                try:
                    if shard.is_obsolete or self._is_dropped(shard.key, headers):
                        await self._discard(shard)
                    elif shard.key in owners and shard.key in headers:
                        if await self._feed(shard, owners[shard.key], turn):
                            self._wake.set()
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
            if self._now_s() - started_s >= TURN_S:
                shard.costly_batch_s = self._now_s()
                turn.cost = COST_MAX

    async def _abort(self, shard: LocalShard) -> None:
        """Closes a shard. The next attempt starts from the last commit, or repeats a rebuild beside the snapshot."""
        shard.failed_s = self._now_s()
        await shard.close()
        shard.must_rebuild |= not shard.stored_watermark and shard.snapshot is not None

    def _detect_idleness(self) -> None:
        """Sets `_idle` once after each period of writes, indexing, searches or compactions."""
        activity = [(group.state.index, group.engine.size_bytes) for group in self._groups.shards]
        if activity != self._activity or any(shard.is_dirty for shard in self.shards.values()):
            self._active_s = self._now_s()
            self._activity = activity
        if self._released_s < self._active_s < self._now_s() - IDLE_S:
            self._released_s = self._now_s()
            self._idle.set()

    async def release_memory(self) -> None:
        """Releases the memory that a period of work has left whenever the node becomes idle. Runs until cancelled."""
        while True:
            await self._idle.wait()
            self._idle.clear()
            await self._groups.release_idle_memory()
            await self._indexes.release_memory()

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

    def _is_dropped(self, key: bytes, headers: dict[bytes, Header]) -> bool:
        """Returns whether this node has no records of a shard. They can be missing until the log is replayed."""
        if key in headers:
            return False
        if (group := self._groups.by_group.get(self._groups.group_ids[group_of(key)])) is None:
            return True
        replica = group.replica
        is_replayed = bool(replica.leadership.leader) and replica.status.applied_index == replica.status.last_index
        return is_replayed and self.is_local(key) and not group.state.header(key).sequence

    async def _discard(self, shard: LocalShard) -> None:
        if shard.index is not None and not shard.is_buffering:  # Buffered changes can look like a merge.
            await self._close_writer(shard, shard.index)
            if shard.has_writer:
                return
        await shard.close()
        shard.snapshot = None
        shard.wake_waiters()
        await self._indexes.remove(shard.directory)
        shard.is_obsolete = False
        if not shard.waiters:
            del self.shards[shard.key]

    async def _open(self, shard: LocalShard) -> SearchIndex:
        # Closing discards uncommitted changes, so a verification could prevent a long rebuild from ever finishing.
        if (shard.must_verify and not shard.is_dirty) or shard.must_rebuild:
            if not shard.must_verify:  # tantivy can abort the process when it opens a damaged file.
                await shard.resume()  # The old snapshot serves during the rebuild.
            await shard.close()
        if shard.must_rebuild:
            await self._indexes.remove(shard.directory)
        if shard.index is None:
            shard.index = await self._indexes.open(shard.directory)
            shard.position = shard.deletions_applied = shard.stored_watermark = shard.index.snapshot.watermark
            if shard.position:
                shard.publish(shard.index.snapshot)
            elif not shard.must_rebuild:
                shard.snapshot = None
            shard.must_verify = shard.must_rebuild = False
        return shard.index

    async def _feed(self, shard: LocalShard, entry: Index, turn: _Turn) -> bool:
        """Writes one batch and commits if it was the last one. Returns whether more changes are waiting."""
        if self._now_s() - shard.failed_s < RETRY_PAUSE_S or (turn.is_short and shard.needs_long_turn):
            return False
        if turn.cost >= COST_MAX:
            return True
        if shard.lacks_space and shard.index is None and self._free_space.is_exhausted:
            if shard.must_rebuild or not shard.stored_watermark:
                shard.snapshot = None
                await self._indexes.remove(shard.directory)
            return False
        index = await self._open(shard)
        if shard.lacks_space:
            await index.update_estimate()
        header = self.records(shard.key).header(shard.key)
        if header.sequence <= shard.position:
            await (self._commit(shard, index) if shard.is_dirty else self._release_if_unused(shard, index, header))
            return False
        if shard.is_suspended:
            await shard.resume()
            return await self._feed(shard, entry, turn)
        if not self.has_mapping(entry, header):
            return False
        if not shard.position:
            shard.deletions_applied = header.sequence
        elif self.has_missed_deletions(shard, header):
            shard.must_rebuild = True
            return True
        is_long = header.sequence - shard.position > BATCH_CHANGES_MAX
        if is_long and not shard.is_buffering and self._count_buffering() >= WRITERS_MAX:
            return False
        if not shard.is_dirty:
            if self._now_s() - shard.committed_s < COMMIT_INTERVAL_S and not shard.waiters and not is_long:
                self._due_s = min(self._due_s, shard.committed_s + COMMIT_INTERVAL_S)
                return False
            shard.dirtied_s = self._now_s()
        changes, entries = await self._next_changes(shard, index, entry) if self._fits(shard) else ([], [])
        added_bytes = index.entry_bytes * sum(entries)
        # Closing a writer writes its buffer, so the space must exist before the writer gets the changes.
        if shard.is_buffering and not self._fits(shard, added_bytes) and self._fits(shard):
            await self._flush(shard, index)
            return True
        if await self._pauses(shard, index, added_bytes):
            return False
        if not await self._write(shard, index, entry, changes, entries, turn):
            return True
        if not self.is_complete(shard, header):
            if _is_buffer_full(shard) or shard.needs_long_turn:
                await self._flush(shard, index)
            return True
        shard.is_deferred = self._may_defer_commit(shard, header)
        if not shard.is_deferred:
            await self._commit(shard, index)
        return False

    async def _next_changes(
        self, shard: LocalShard, index: SearchIndex, entry: Index
    ) -> tuple[list[Change], list[int]]:
        """Returns the next batch, which is smaller if the disk has little space, and the entries of each change."""
        changes = self.records(shard.key).changes(shard.key, shard.position, BATCH_CHANGES_MAX, BATCH_BYTES_MAX)
        entries = count_entries(await self._catalog.mapping(entry), changes)
        while len(entries) > 1 and (
            (size := index.entry_bytes * sum(entries)) > ENTRY_BYTES_MAX or not self._fits(shard, size)
        ):
            del entries[len(entries) // 2 :]
        return changes[: len(entries)], entries

    async def _write(
        self,
        shard: LocalShard,
        index: SearchIndex,
        entry: Index,
        changes: list[Change],
        entries: list[int],
        turn: _Turn,
    ) -> bool:
        """Writes the first changes, up to `COST_MAX`. Returns False if the index has discarded its contents instead."""
        shard.has_writer = shard.is_dirty = True
        shard.is_flushed = False
        shard.claimed_bytes = index.entry_bytes * sum(entries)
        mapping = await self._catalog.mapping(entry)
        batch: ChangeBatch
        if turn.is_short:
            deadline_s = cache(lambda: self._now_s() + TURN_S)  # The wait for a thread does not count.
            batch = ShortBatch(mapping, changes, COST_MAX, lambda: self._now_s() > deadline_s())
        else:
            batch = ChangeBatch(mapping, changes, COST_MAX - shard.buffered_cost)
        try:
            await index.write(batch.convert)
        except RebuildRequired:
            shard.position = shard.stored_watermark = shard.buffered_cost = shard.buffered_entry_bytes = 0
            return False
        finally:
            shard.claimed_bytes = 0
            if batch.cost:
                turn.cost += batch.cost
                shard.costly_batch_s = self._now_s()
        self._metrics.indexed.inc(batch.count)
        shard.needs_long_turn = not batch.count
        if batch.count:
            shard.position = changes[batch.count - 1].sequence
        shard.buffered_cost += batch.cost
        shard.buffered_entry_bytes += index.entry_bytes * sum(entries[: batch.count])
        return True

    def _count_buffering(self) -> int:
        return sum(each.is_buffering and not each.lacks_space for each in self.shards.values())

    def _may_defer_commit(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether a bulk load is running that nobody searches. Each commit adds a segment to merge later."""
        now_s = self._now_s()
        return (
            shard.position - shard.watermark > BATCH_CHANGES_MAX
            and shard.watermark >= header.refreshed
            and not _is_buffer_full(shard)
            and not shard.waiters
            and now_s - shard.searched_s > SEARCH_IDLE_S
            and now_s - shard.dirtied_s < DEFERRED_COMMIT_S
            and self._count_buffering() < WRITERS_MAX
        )

    async def _commit(self, shard: LocalShard, index: SearchIndex) -> None:
        if await self._pauses(shard, index):
            return
        failpoint(BEFORE_COMMIT)
        await index.commit(shard.position)
        shard.is_dirty = shard.is_deferred = False
        shard.deletions_applied = shard.stored_watermark = shard.position
        shard.publish(index.snapshot)
        await self._finish_commit(shard, index)

    async def _flush(self, shard: LocalShard, index: SearchIndex) -> None:
        """Commits with the previous watermark, and publishes nothing. After a restart, the changes are written again.

        A write only queues documents for the writer's thread, and a commit is the only way to wait for that thread.
        """
        if not await self._pauses(shard, index):
            await index.commit(shard.stored_watermark)
            shard.is_flushed = True
            await self._finish_commit(shard, index)

    async def _finish_commit(self, shard: LocalShard, index: SearchIndex) -> None:
        shard.committed_s = self._now_s()
        shard.buffered_cost = 0
        shard.buffered_entry_bytes = 0
        if sum(each.has_writer for each in self.shards.values()) > WRITERS_MAX:
            await self._close_writer(shard, index)

    def _fits(self, shard: LocalShard, added_bytes: int = 0) -> bool:
        """Returns whether the commits and merges of this shard and of all open writers leave room for the Raft log."""
        size = 2 * added_bytes + sum(
            2 * each.claimed_bytes
            + (each.index.merge_bytes if each.lacks_space and each is not shard else each.index.commit_bytes)
            for each in self.shards.values()
            if each.index is not None and (each is shard or each.has_writer)
        )
        return size <= SMALL_COMMIT_BYTES or self._free_space.has_space_for(size, reserve_share=RESERVE_SHARE)

    async def _pauses(self, shard: LocalShard, index: SearchIndex, added_bytes: int = 0) -> bool:
        """Returns whether the shard must wait for disk space. If so, it frees the space that its writer holds."""
        lacked_space, shard.lacks_space = shard.lacks_space, not self._fits(shard, added_bytes)
        if not shard.lacks_space:
            return False
        if not lacked_space:
            fields = {"index": shard.directory, "bytes": 2 * added_bytes + index.commit_bytes}
            _log.warning("pausing an index until the disk has space", extra=fields)
            self._metrics.index_errors.inc()
        if not shard.stored_watermark:
            shard.snapshot = None  # During a rebuild, it keeps the space of the previous index's deleted files.
        is_exhausted = self._free_space.is_exhausted
        if not shard.is_buffering and (shard.stored_watermark or not is_exhausted):
            await self._close_writer(shard, index)
        elif is_exhausted or (self._free_space.reject_reason and index.merge_bytes):
            with suppress(OSError):
                await index.close()  # Its merge counts for the other shards until it has ended.
            await self._abort(shard)
        return True

    async def _close_writer(self, shard: LocalShard, index: SearchIndex) -> None:
        """Closes the writer. A merging one stays open within the limits on merges, unless the disk is full."""
        if not shard.has_writer:
            return
        has_room = sum(each.has_writer for each in self.shards.values()) <= MERGING_WRITERS_MAX
        # A merge that has failed on a full disk looks like a running one, and only closing deletes its files.
        may_stay_open = has_room and not self._free_space.reject_reason
        shard.is_merging = (
            may_stay_open and self._now_s() - shard.committed_s < MERGE_S_MAX and await index.is_merging()
        )
        if not shard.is_merging:
            try:
                await index.close()  # Its merge counts for the other shards until it has ended.
            finally:
                shard.has_writer = False
            if not shard.is_dirty and shard.stored_watermark:
                shard.publish(index.snapshot)  # It no longer holds the inputs of finished merges.

    async def _release_if_unused(self, shard: LocalShard, index: SearchIndex, header: Header) -> None:
        if self._now_s() - shard.committed_s <= IDLE_S:
            return
        await self._close_writer(shard, index)
        if shard.deleted_share and not shard.has_writer and self._now_s() - shard.committed_s > REBUILD_IDLE_S:
            await self._rebuild_to_free_space(shard, index)
        suspend_s = min(max(IDLE_S, header.documents * SUSPEND_S_PER_DOCUMENT), SUSPEND_S_MAX)
        is_unused = self._now_s() - max(shard.committed_s, shard.searched_s) > suspend_s and not shard.waiters
        if is_unused and not shard.is_suspended and not shard.has_writer:
            shard.suspend()
            self._released_s = -inf  # A large index frees its columns long after the node has become idle.

    async def _rebuild_to_free_space(self, shard: LocalShard, index: SearchIndex) -> None:
        """Requests a rebuild of a small index with many deleted documents. The binding cannot start a merge."""
        size_bytes = await index.size_bytes()
        deleted_bytes = int(size_bytes * shard.deleted_share)
        shard.deleted_share = 0.0
        is_small = size_bytes - deleted_bytes <= REBUILD_BYTES_MAX
        if is_small and is_worth_rewriting(deleted_bytes, size_bytes) and self._free_space.has_space_for(size_bytes):
            shard.must_rebuild = True

    def has_mapping(self, entry: Index, header: Header) -> bool:
        """Returns whether the local catalog has every field of the shard's documents. Unmapped fields are skipped."""
        return entry.version >= header.mapping_version

    def has_missed_deletions(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether a tombstone was purged before the index applied it, so that the index must be rebuilt."""
        return shard.deletions_applied < header.purged

    def is_complete(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether the written changes are a state of the shard, so that they may be committed."""
        return shard.position >= header.sequence
