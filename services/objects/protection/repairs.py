"""The queue of this process's repairs and moves. Blobs with the fewest spare fragments come first.

After a leader change, two nodes may move the same blob, and either may pause for any time. Three rules keep that safe:

1. A move only writes fragments. The compare-and-swap of `ReplaceBlob` decides which move takes effect.
2. A blob never returns to a drive that it has left. If it must go there, it is rewritten under a new ID.
3. Fragments of a referenced blob are deleted only from drives that the metadata lists as left.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from heapq import heappop, heappush

from cluster.jobs import spawn_job
from runtime import Clock
from runtime.tasks import TaskScope
from services.objects.data.blobs import BlobStore, FragmentConflict
from services.objects.data.drive_set import DriveSet
from services.objects.data.interface import Redundancy
from services.objects.errors import S3Error
from services.objects.metadata.blob_index import FindBlobs, ReplaceBlob
from services.objects.metadata.interface import Metadata
from services.objects.protection.placement_planner import IN_PLACE, PlacementPlanner, RepairPlan
from services.objects.records import Blob, BlobIndexEntry

WORKERS = 4
QUEUED_REPAIRS_MAX = 10_000
"""Maximum number of queued blob repairs. `RepairQueue.add` blocks while the queue is full."""
BACKOFF_S_MIN = 0.5
BACKOFF_S_MAX = 60.0
"""The range of the delay before a reported blob is repaired again. It doubles with each failure."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Repair:
    spare: int
    """The number of further fragments that the blob can lose. It is negative if the blob is unreadable."""
    lacking: Collection[int]
    """The drives that lack fragments of the blob, or from which its fragments must be moved."""
    is_whole: bool
    """Whether all of the blob's fragments exist, so that the repair only moves them to other drives."""
    rebalances: bool
    renews_id: bool
    failed_s: float = 0.0
    backoff_s: float = 0.0


class RepairQueue:
    """The repair queue, with at most one repair per blob. Failed repairs are queued again by the next scan."""

    def __init__(
        self, metadata: Metadata, data: BlobStore, drives: DriveSet, usual: Redundancy, clock: Clock, bytes_per_s: float
    ) -> None:
        """Creates a queue. `bytes_per_s` limits the repair rate, to leave bandwidth for clients."""
        self._metadata = metadata
        self._data = data
        self._drives = drives
        self._usual = usual
        self._clock = clock
        self._bytes_per_s = bytes_per_s
        self._repairs_by_blob_id: dict[bytes, _Repair] = {}
        self._priority_heap: list[tuple[int, float, bytes]] = []
        """The pending repairs, ordered by spare fragments, then by source drive free space. Some may be stale."""
        self._working: set[bytes] = set()
        """The IDs of the blobs whose repair is running."""
        self._changed = asyncio.Condition()
        self.repaired: Counter[int] = Counter()
        """The number of repaired blobs, keyed by the first byte of the blob ID."""
        self.repaired_bytes = 0
        self.failed = 0
        self._failed: dict[bytes, _Repair] = {}
        """The blobs whose last repair failed, keyed by blob ID."""

    async def add(
        self,
        blob: Blob,
        lacking: Collection[int] = (),
        leaving: Collection[int] = (),
        *,
        rebalances: bool = False,
        renews_id: bool = False,
        room: float = 1.0,
    ) -> None:
        """Queues a blob for repair or relocation.

        `lacking` lists the drives that miss its fragments, and `leaving` the drives that it must move off. `room` is
        their lowest free-space fraction; lower values go first. With `renews_id` the blob is rewritten, so that the
        fragments of an abandoned move become garbage.
        """
        async with self._changed:
            await self._changed.wait_for(lambda: len(self._repairs_by_blob_id) < QUEUED_REPAIRS_MAX)
            if blob.id in self._repairs_by_blob_id:
                return
            intact = [drive for drive in blob.drives if self._drives.is_reachable(drive) and drive not in lacking]
            spare = len(intact) - blob.data_shards
            is_whole = len(intact) == len(blob.drives)
            self._repairs_by_blob_id[blob.id] = _Repair(spare, {*lacking, *leaving}, is_whole, rebalances, renews_id)
            heappush(self._priority_heap, (spare, room, blob.id))
            self._changed.notify_all()

    def __len__(self) -> int:
        return len(self._repairs_by_blob_id)

    def __contains__(self, blob_id: bytes) -> bool:
        return blob_id in self._repairs_by_blob_id

    def failure_count(self, first_bytes: range) -> int:
        """Returns the number of blobs whose last repair failed and whose ID's first byte is in `first_bytes`."""
        return sum(blob_id[0] in first_bytes for blob_id in self._failed)

    def is_backing_off(self, blob_id: bytes) -> bool:
        """Returns whether a blob's last repair failed too recently for a damage report to queue it again."""
        failed = self._failed.get(blob_id)
        return failed is not None and self._clock.monotonic_s() < failed.failed_s + failed.backoff_s

    def clear_failures(self, first_bytes: range) -> None:
        """Forgets the failed repairs in a range of blob IDs, so that a scan can find those blobs again."""
        self._failed = {blob_id: repair for blob_id, repair in self._failed.items() if blob_id[0] not in first_bytes}

    async def drop_blob_id_range(self, first_bytes: range) -> None:
        """Drops the queued repairs of blobs whose first ID byte is in `first_bytes`. Running repairs finish."""
        self.clear_failures(first_bytes)
        if not self._repairs_by_blob_id:
            return
        async with self._changed:
            for blob_id in list(self._repairs_by_blob_id):
                if blob_id[0] in first_bytes and blob_id not in self._working:
                    del self._repairs_by_blob_id[blob_id]
            self._changed.notify_all()

    def pending_id_prefixes(self) -> set[int]:
        """Returns the first byte of the blob ID of each queued or running repair."""
        return {blob_id[0] for blob_id in self._repairs_by_blob_id}

    def has_first_attempts(self, first_bytes: range) -> bool:
        """Returns whether a range of blob IDs has a queued or running repair that is not the retry of a failed one."""
        return any(blob_id[0] in first_bytes and blob_id not in self._failed for blob_id in self._repairs_by_blob_id)

    def pending_by_drive(self, first_bytes: range) -> Counter[int]:
        """Returns the number of unrepaired blobs whose first ID byte is in `first_bytes`, by affected drive."""
        return Counter(drive for repair in self._unfinished_repairs(first_bytes) for drive in repair.lacking)

    def degraded_count_by_redundancy(self, first_bytes: range) -> Counter[int]:
        """Returns the number of degraded blobs in a range of blob IDs, by how many more drives they can lose."""
        return Counter(repair.spare for repair in self._unfinished_repairs(first_bytes) if not repair.is_whole)

    def _unfinished_repairs(self, first_bytes: range) -> Iterator[_Repair]:
        unfinished = self._failed | self._repairs_by_blob_id
        return (repair for blob_id, repair in unfinished.items() if blob_id[0] in first_bytes)

    async def run(self) -> None:
        """Runs the repair workers. Never returns."""
        async with TaskScope("repairs") as scope:
            for _ in range(WORKERS):
                spawn_job(scope, "blob repair", self._run_worker)

    async def _run_worker(self) -> None:
        while True:
            async with self._changed:
                await self._changed.wait_for(lambda: self._priority_heap)
                *_, blob_id = heappop(self._priority_heap)
                if blob_id not in self._repairs_by_blob_id or blob_id in self._working:
                    continue
                self._working.add(blob_id)
            repair = self._repairs_by_blob_id[blob_id]
            try:
                await self._repair_blob(blob_id, rebalances=repair.rebalances, renews_id=repair.renews_id)
            except (S3Error, OSError) as error:
                self.failed += 1
                doubled_s = 2 * self._failed.get(blob_id, repair).backoff_s
                repair.backoff_s = min(max(doubled_s, BACKOFF_S_MIN), BACKOFF_S_MAX)
                repair.failed_s = self._clock.monotonic_s()
                self._failed[blob_id] = repair
                _log.warning("blob repair failed", extra={"blob": blob_id.hex(), "reason": str(error)})
            finally:
                async with self._changed:
                    self._working.discard(blob_id)
                    del self._repairs_by_blob_id[blob_id]
                    self._changed.notify_all()

    async def _throttle(self, written: int) -> None:
        await asyncio.sleep(written * WORKERS / self._bytes_per_s)

    async def _repair_blob(self, blob_id: bytes, *, rebalances: bool, renews_id: bool = False) -> None:
        """Rebuilds or moves one blob and commits its new location. Raises S3Error and OSError."""
        found = await self._metadata.query(FindBlobs(ids=[blob_id]))
        if not found or not found[0].place:
            return
        entry = found[0]
        blob = entry.blob
        plan = PlacementPlanner(self._drives, self._usual, rebalances=rebalances).plan(blob)
        if renews_id:
            plan = RepairPlan(recodes=True)
        moved = await self._write_fragments(entry, plan)
        if plan != IN_PLACE:
            now_ms = int(self._clock.wall_s() * 1000)
            command = ReplaceBlob(bucket=entry.bucket, old=blob, new=moved, replaced_ms=now_ms)
            is_replaced = await self._metadata.propose(command)
            if not is_replaced:
                # The blob was deleted or moved meanwhile. Fragments under its own ID may belong to the move that won.
                if moved.id != blob.id:
                    await self._data.delete(moved)
                return
        self.repaired[blob_id[0]] += 1
        self.repaired_bytes += blob.size

    async def _write_fragments(self, entry: BlobIndexEntry, plan: RepairPlan) -> Blob:
        """Rebuilds or re-encodes a blob's fragments as the repair plan requires, and returns the updated blob."""
        if not plan.recodes and set(plan.moves.values()).isdisjoint(entry.former_drives):
            with suppress(FragmentConflict):
                return await self._data.rebuild(entry.blob, plan.moves, self._throttle)
        return await self._data.reencode(entry.blob, self._usual, self._throttle)
