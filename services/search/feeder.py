"""Derives this replica's full-text indexes from the records.

An index is committed only when it has reached the end of its shard's changes. At any earlier point it could lack a
document whose only remaining change is later. A missing or damaged index opens with the watermark 0 and is rebuilt.
"""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

from cluster.replica import ReplicaError
from cluster.replica.shards import FixedShards, Shard
from runtime import Runtime
from runtime.failpoints import failpoint, register
from runtime.search_index import Entry, RebuildRequired, SearchIndex, SearchIndexes, Snapshot
from runtime.tasks import wait_for_event
from services.search.catalog import Index
from services.search.catalog_store import CatalogStore
from services.search.mapping.documents import Document, index_entries
from services.search.mapping.mapping import Mapping
from services.search.metrics import SearchMetrics
from services.search.records import Change, DropShard, Header, PurgeTombstones, Records, group_of

DIRECTORY = "indexes"
COMMIT_INTERVAL_S = 1.0
CATALOG_POLL_S = 0.05
WRITER_IDLE_S = 5.0
WRITERS_MAX = 4
RETRY_PAUSE_S = 2.0
VERIFY_INTERVAL_S = 60.0
SCRUB_INTERVAL_S = 3600.0
COLLECT_INTERVAL_S = 5.0
TOMBSTONE_RETENTION_S = 600.0
BATCH_CHANGES_MAX = 2000
BATCH_BYTES_MAX = 2 << 20
THROTTLE_LAG = 50_000
THROTTLE_S = 0.5

BEFORE_COMMIT = register("search.before_commit")
_log = logging.getLogger(__name__)


@dataclass(eq=False)
class LocalShard:
    """The progress of one shard's index on this replica."""

    key: bytes
    index: SearchIndex | None = None
    snapshot: Snapshot | None = None
    """The latest complete commit. It keeps serving during a rebuild."""
    position: int = 0
    """The sequence number of the last change that was written, possibly without a commit."""
    deletions_applied: int = 0
    """The index contains no document that was deleted at or below this sequence number."""
    has_writer: bool = False
    is_dirty: bool = False
    must_verify: bool = False
    must_rebuild: bool = False
    waiters: int = 0
    committed_s: float = -inf
    verified_s: float = -inf
    failed_s: float = -inf
    published: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def directory(self) -> str:
        return f"{DIRECTORY}/{self.key.hex()}"

    def covers(self, sequence: int) -> bool:
        return self.snapshot is not None and self.snapshot.watermark >= sequence


def _entries(mapping: Mapping, changes: list[Change]) -> list[tuple[str, list[Entry]]]:
    return [
        (
            each.id,
            index_entries(mapping, Document(each.id, each.source, each.sequence - 1, each.version, each.routing))
            if each.source
            else [],
        )
        for each in changes
    ]


class Feeder:
    """Writes one batch of each shard in turn, so that a rebuild does not delay the other shards."""

    def __init__(
        self,
        runtime: Runtime,
        indexes: SearchIndexes,
        catalog: CatalogStore,
        groups: FixedShards[Records],
        metrics: SearchMetrics,
    ) -> None:
        self.shards: dict[bytes, LocalShard] = {}
        self._runtime = runtime
        self._now_s = runtime.clock.monotonic_s
        self._indexes = indexes
        self._catalog = catalog
        self._groups = groups
        self._metrics = metrics
        self._wake = asyncio.Event()

    def records(self, key: bytes) -> Records:
        return self._groups.shards[group_of(key)].state

    def headers(self) -> dict[bytes, Header]:
        return {key: header for group in self._groups.shards for key, header in group.state.headers().items()}

    def local(self, key: bytes) -> LocalShard:
        if key not in self.shards:
            self.shards[key] = LocalShard(key)
        return self.shards[key]

    def lag(self, key: bytes) -> int:
        """Returns the number of a shard's changes that are not yet searchable on this replica."""
        snapshot = self.shards[key].snapshot if key in self.shards else None
        return max(0, self.records(key).header(key).sequence - (snapshot.watermark if snapshot else 0))

    async def throttle(self, key: bytes) -> None:
        """Delays a writer while the index is far behind, so that the feeder can reach the end and commit."""
        if self.lag(key) > THROTTLE_LAG:
            await asyncio.sleep(THROTTLE_S)

    async def wait_for(self, key: bytes, sequence: int, timeout_s: float) -> Snapshot | None:
        """Returns a snapshot that covers a sequence number, or None after the timeout."""
        shard = self.local(key)
        if not shard.covers(sequence):
            shard.waiters += 1
            self._wake.set()
            try:
                async with asyncio.timeout(timeout_s):
                    while not shard.covers(sequence):
                        await shard.published.wait()
            except TimeoutError:
                return None
            finally:
                shard.waiters -= 1
        return shard.snapshot

    def verify(self, key: bytes) -> None:
        """Schedules a verification of an index's checksums, at most once per `VERIFY_INTERVAL_S`."""
        shard = self.local(key)
        if self._now_s() - shard.verified_s > VERIFY_INTERVAL_S:
            shard.must_verify, shard.verified_s = True, self._now_s()
            self._wake.set()

    async def run(self) -> None:
        """Feeds all shards until it is cancelled."""
        await self._runtime.disk.make_directory(DIRECTORY)
        for name in await self._runtime.disk.list(DIRECTORY):
            with suppress(ValueError):
                self.local(bytes.fromhex(name))
        while True:
            self._wake.clear()
            catalog = await self._catalog.read(fresh=False)
            owners = {key: index for index in catalog.indexes.values() for key in index.shard_keys}
            headers, is_busy = self.headers(), False
            self._metrics.indexes.set(len(catalog.indexes))
            self._metrics.documents.set(sum(header.documents for key, header in headers.items() if key in owners))
            for shard in [*map(self.local, dict.fromkeys([*self.shards, *headers]))]:
                try:
                    if shard.key in owners and shard.key in headers:
                        is_busy |= await self._feed(shard, owners[shard.key])
                    elif shard.key not in headers and self._is_settled():
                        await self._discard(shard)
                except OSError as error:
                    _log.warning("failed to update an index", extra={"index": shard.directory, "error": str(error)})
                    self._metrics.index_errors.inc()
                    shard.failed_s = self._now_s()
                    await self._close(shard)
            self._metrics.lag.set(sum(self.lag(key) for key in headers if key in owners))
            has_waiters = any(shard.waiters for shard in self.shards.values())
            await wait_for_event(self._wake, 0 if is_busy else CATALOG_POLL_S if has_waiters else COMMIT_INTERVAL_S)

    async def scrub(self) -> None:
        """Verifies all open indexes periodically, because most damage makes no search fail. Runs until cancelled."""
        while True:
            await asyncio.sleep(SCRUB_INTERVAL_S)
            for shard in list(self.shards.values()):
                if shard.index is not None and not await self._indexes.is_intact(shard.directory):
                    shard.must_verify = True

    async def close(self) -> None:
        for shard in self.shards.values():
            await self._close(shard)

    def _is_settled(self) -> bool:
        """Returns whether the logs are replayed. Until then, the records may lack a shard that has an index."""
        replicas = [group.replica for group in self._groups.shards]
        return all(each.leadership.leader and each.status.applied_index == each.status.last_index for each in replicas)

    async def _close(self, shard: LocalShard) -> None:
        index, shard.index, shard.has_writer, shard.is_dirty = shard.index, None, False, False
        if index is not None:
            with suppress(OSError):
                await index.close()

    async def _discard(self, shard: LocalShard) -> None:
        await self._close(shard)
        shard.snapshot = None
        await self._indexes.remove(shard.directory)
        if not shard.waiters:
            del self.shards[shard.key]

    async def _open(self, shard: LocalShard) -> SearchIndex:
        # Closing discards uncommitted changes, so a verification could prevent a long rebuild from ever finishing.
        if (shard.must_verify and not shard.is_dirty) or shard.must_rebuild:
            await self._close(shard)
        if shard.must_rebuild:
            await self._indexes.remove(shard.directory)
        if shard.index is None:
            shard.index = await self._indexes.open(shard.directory)
            shard.position = shard.deletions_applied = shard.index.snapshot.watermark
            if shard.position:
                self._publish(shard, shard.index.snapshot)
            elif not shard.must_rebuild:
                shard.snapshot = None
            shard.must_verify = shard.must_rebuild = False
        return shard.index

    async def _feed(self, shard: LocalShard, entry: Index) -> bool:
        """Writes one batch and commits if it was the last one. Returns whether more changes are waiting."""
        if self._now_s() - shard.failed_s < RETRY_PAUSE_S:
            return False
        index = await self._open(shard)
        records, idle_s = self.records(shard.key), self._now_s() - shard.committed_s
        header = records.header(shard.key)
        if header.sequence <= shard.position:
            if shard.has_writer and not shard.is_dirty and idle_s > WRITER_IDLE_S:
                shard.has_writer = False
                await index.close()
            return False
        if not self.has_mapping(entry, header):
            return False
        if not shard.position:
            shard.deletions_applied = header.sequence
        elif self.has_missed_deletions(shard, header):
            shard.must_rebuild = True
            return True
        is_long = header.sequence - shard.position > BATCH_CHANGES_MAX
        if not shard.is_dirty:
            if is_long and sum(each.is_dirty for each in self.shards.values()) >= WRITERS_MAX:
                return False
            if idle_s < COMMIT_INTERVAL_S and not shard.waiters and not is_long:
                return False
        changes = records.changes(shard.key, shard.position, BATCH_CHANGES_MAX, BATCH_BYTES_MAX)
        mapping = self._catalog.mapping(entry)
        shard.has_writer = shard.is_dirty = True
        try:
            await index.write(lambda: _entries(mapping, changes))
        except RebuildRequired:
            shard.position = 0
            return True
        self._metrics.indexed.inc(len(changes))
        shard.position = changes[-1].sequence
        if not self.is_complete(shard, header):
            return True
        failpoint(BEFORE_COMMIT)
        await index.commit(shard.position)
        shard.is_dirty, shard.committed_s, shard.deletions_applied = False, self._now_s(), shard.position
        self._publish(shard, index.snapshot)
        if sum(each.has_writer for each in self.shards.values()) > WRITERS_MAX:
            shard.has_writer = False
            await index.close()
        return False

    def has_mapping(self, entry: Index, header: Header) -> bool:
        """Returns whether the local catalog has every field of the shard's documents. Unmapped fields are skipped."""
        return entry.version >= header.mapping_version

    def has_missed_deletions(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether a tombstone was purged before the index applied it, so that the index must be rebuilt."""
        return shard.deletions_applied < header.purged

    def is_complete(self, shard: LocalShard, header: Header) -> bool:
        """Returns whether the written changes are a state of the shard, so that they may be committed."""
        return shard.position >= header.sequence

    def _publish(self, shard: LocalShard, snapshot: Snapshot) -> None:
        shard.snapshot = snapshot
        shard.published.set()
        shard.published = asyncio.Event()

    async def collect_deleted(self, group: Shard[Records]) -> None:
        """Deletes the records of deleted indexes. It runs on the leader of a group until it is cancelled."""
        while True:
            await asyncio.sleep(COLLECT_INTERVAL_S)
            with suppress(ReplicaError):
                if suspects := await self.unknown_shards([*group.state.headers()], fresh=False):
                    # An index is created before its first record, so a later linearizable read proves its deletion.
                    for key in await self.unknown_shards(suspects, fresh=True):
                        await self._groups.propose(DropShard(key))

    async def purge_tombstones(self, group: Shard[Records]) -> None:
        """Purges tombstones older than `TOMBSTONE_RETENTION_S`. It runs on a group's leader until it is cancelled."""
        while True:
            headers = group.state.headers()
            await asyncio.sleep(TOMBSTONE_RETENTION_S)
            with suppress(ReplicaError):
                for key, header in headers.items():
                    while group.state.tombstones(key, header.sequence, 1):
                        await self._groups.propose(PurgeTombstones(key, header.sequence))

    async def unknown_shards(self, keys: list[bytes], *, fresh: bool) -> list[bytes]:
        """Returns the shards that belong to no index of the catalog."""
        known = {index.id for index in (await self._catalog.read(fresh=fresh)).indexes.values()}
        return [key for key in keys if int.from_bytes(key[:8], "big") not in known]
