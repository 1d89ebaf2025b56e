"""The repair scanner. Each metadata shard's leader scans the blobs in one range of first ID bytes.

A scan runs at startup, hourly by default, and whenever drives change. Blobs found by a scan or reported in between are
queued in `RepairQueue`. Progress is stored in the metadata, so that a new leader resumes the scan.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping

from msgspec.structs import replace

from runtime import Clock
from runtime.timers import aligned_delay_s
from services.objects.data.drive_set import DriveSet
from services.objects.data.interface import Redundancy
from services.objects.drives.interface import DriveUnavailable, FragmentName
from services.objects.errors import S3Error
from services.objects.metadata.blob_index import FindBlobs
from services.objects.metadata.interface import ShardedMetadata
from services.objects.metadata.repair_state import (
    DropDamageReports,
    GetScanProgress,
    ListDamageReports,
    ScanProgress,
    SetScanProgress,
    blob_prefixes_to_repair,
    count_degraded_blobs,
)
from services.objects.protection.comparison import (
    INITIAL_GROUPS_PER_COMPARISON,
    compare_metadata_with_drives,
    count_missing_fragments,
    next_prefix_batch_size,
)
from services.objects.protection.placement_planner import IN_PLACE, PlacementPlanner
from services.objects.protection.repairs import RepairQueue
from services.objects.records import Drive, DriveState

STEP_INTERVAL_S = 1.0
SAVE_S = 5.0
BLOBS_PER_YIELD = 500
RETRY_DELAY_S = 60.0
"""Seconds until a scan with failed repairs is repeated. The delay doubles each time."""
UNKNOWN_BLOB_REPORT_TTL_MS = 10 * 60 * 1000

_log = logging.getLogger(__name__)


class RepairScanner:
    """The repair scanner of one shard. It is idle unless this process leads the shard."""

    def __init__(
        self,
        number: int,
        metadata: ShardedMetadata,
        drives: DriveSet,
        repairs: RepairQueue,
        usual: Redundancy,
        clock: Clock,
        agreed_clock: Clock,
        interval_s: float,
        has_all_shards: Callable[[], Awaitable[bool]],
    ) -> None:
        """Creates the scanner. `agreed_clock` determines when orphaned fragments are old enough to delete."""
        self._number = number
        self._metadata = metadata
        self._drives = drives
        self._repairs = repairs
        self._usual = usual
        self._clock = clock
        self._agreed_clock = agreed_clock
        self._interval_s = interval_s
        self._has_all_shards = has_all_shards
        self._firsts = blob_prefixes_to_repair(number, metadata.shard_count)
        self._span = INITIAL_GROUPS_PER_COMPARISON
        self._scan: ScanProgress | None = None
        """The current scan; None unless this process leads the shard."""
        self._drives_at_scan_start: list[tuple[Drive, bool]] = []
        self._repaired_at_scan_start = 0
        self._retry_delay_s = RETRY_DELAY_S
        self._unrepairable_by_drive: Counter[int] = Counter()
        """The blobs that the last scan could not repair for lack of drives, grouped by their former drive."""
        self._stuck_so_far: Counter[int] = Counter()
        self._away: Counter[int] = Counter()
        self._unreachable_by_drive: Counter[int] = Counter()
        """The number of blobs that have a fragment on each unreachable drive."""
        self._spare: Counter[int] | None = None
        self._spare_so_far: Counter[int] = Counter()
        """The current scan's count of degraded blobs not queued for repair, by remaining redundancy."""
        self.endangered: Counter[int] | None = None
        """The number of degraded blobs in the cluster, by how many more fragments they can lose. Only for shard 0."""
        self._awaiting_drives: set[bytes] = set()
        """The IDs of the blobs reported as damaged whose only missing fragments are on unreachable drives."""
        self.orphans = 0
        self._saved_s = -SAVE_S
        self._is_fully_rebalanced = False
        """Whether the current scan has been able to rebalance all blobs so far."""
        self._leadership_changed = asyncio.Event()
        metadata.on_leadership(number, lambda _: self._leadership_changed.set())

    @property
    def unrepairable_count(self) -> int:
        """The number of blobs that stay degraded until drives are added."""
        return self._unrepairable_by_drive.total() if self._scan is not None else 0

    @property
    def is_leader(self) -> bool:
        return self._scan is not None

    @property
    def degraded_count_by_redundancy(self) -> Counter[int] | None:
        """The number of degraded blobs by how many more fragments they can lose, or None if unknown."""
        if self._scan is None or self._spare is None:
            return None
        return self._spare + self._repairs.degraded_count_by_redundancy(self._firsts)

    @property
    def pending_by_drive(self) -> Counter[int]:
        """The number of blobs that miss fragments on a drive or must leave it, by drive number."""
        return self._unrepairable_by_drive + self._away + self._repairs.pending_by_drive(self._firsts)

    @property
    def status_message(self) -> str:
        """A status message about the cluster's degraded objects, if any. Only shard 0's scanner reports it."""
        if self._scan is None or self._number:
            return ""
        if self.endangered is None:
            is_whole = all(self._drives.is_reachable(record.number) for record in self._drives.drive_records)
            return "" if is_whole else "drives are unreachable: degraded objects are being counted"
        return format_degraded_summary(self.endangered)

    @property
    def failed_count(self) -> int:
        """The number of blobs whose repair failed, possibly because too many fragments are lost."""
        return self._repairs.failure_count(self._firsts)

    async def run(self) -> None:
        """Scans while this process leads the shard. Never returns."""
        while True:
            await asyncio.sleep(aligned_delay_s(STEP_INTERVAL_S))
            if not self._metadata.leads(self._number):
                self._leadership_changed.clear()
                self._scan = None
                # A repair that is still running can fail, and its failure must be dropped too.
                has_repairs = not self._repairs.pending_id_prefixes().isdisjoint(self._firsts)
                await self._repairs.drop_blob_id_range(self._firsts)
                if not has_repairs:
                    await self._leadership_changed.wait()
                continue
            try:
                await self.step()
            except S3Error as error:
                _log.info("repair scan step failed", extra={"shard": self._number, "reason": str(error)})

    async def step(self) -> None:
        """Processes reports of damaged blobs and advances the repair scan by one step. Raises S3Error."""
        if not self._drives.drive_records:
            return
        await self._process_reports()
        if not self._number:  # Each of the other shards can cost an RPC.
            self.endangered = count_degraded_blobs(await self._metadata.query(GetScanProgress(), fresh=False))
        (stored,) = await self._metadata.query(GetScanProgress(number=self._number), fresh=False)
        scan = self._scan
        if not stored.is_finished and (scan is None or stored.begun_ms > scan.begun_ms):
            # Resume a previous leader's scan, or start one that an operator requested.
            scan = self._start_scan(stored)
        elif scan is None or (scan.is_finished and self._is_scan_due(scan)):
            scan = self._start_scan(stored.start_next_scan(self._now_ms(), rebalances=self._needs_rebalance(stored)))
        if not scan.is_finished:
            scan = self._scan = await self._advance_scan(scan)
        await self._save_progress(scan)

    async def _advance_scan(self, walk: ScanProgress) -> ScanProgress:
        """Scans blobs from position `walk` for about STEP_INTERVAL_S and returns the updated progress."""
        began_s = self._clock.monotonic_s()
        while rest := range(max(walk.position, self._firsts.start), self._firsts.stop):
            if self._clock.monotonic_s() - began_s > STEP_INTERVAL_S:
                return walk
            some = rest[: self._span]
            await self._scan_range(some, rebalances=walk.rebalances)
            walk = replace(walk, position=some.stop)
        if self._spare is None:
            self._saved_s = -SAVE_S
        self._spare = self._spare_so_far
        self._away = self._unreachable_by_drive
        if self._repairs.has_first_attempts(self._firsts):  # Retries can continue indefinitely.
            return walk
        self._saved_s = -SAVE_S
        self._unrepairable_by_drive = self._stuck_so_far
        is_spread = walk.spread is None or (self._is_fully_rebalanced and not self._repairs.failure_count(self._firsts))
        active = [record.number for record, _ in self._drives_at_scan_start if record.state is DriveState.ACTIVE]
        spread = tuple(number for number in active if is_spread or number in (walk.spread or ()))
        return replace(walk, ended_ms=max(self._now_ms(), walk.begun_ms), rebalances=False, spread=spread)

    def _start_scan(self, walk: ScanProgress) -> ScanProgress:
        if self._scan is None or self._drive_states() != self._drives_at_scan_start:
            self._spare = None
        self._drives_at_scan_start = self._drive_states()
        self._scan = walk
        self._repaired_at_scan_start = self._repaired_count()
        self._retry_delay_s = 2 * self._retry_delay_s if self._repairs.failure_count(self._firsts) else RETRY_DELAY_S
        self._repairs.clear_failures(self._firsts)
        self._stuck_so_far = Counter()
        self._unreachable_by_drive = Counter()
        self._spare_so_far = Counter()
        self._awaiting_drives.clear()
        self._is_fully_rebalanced = walk.rebalances and not walk.position
        # Save immediately, so that a later operator request is ordered after this scan.
        self._saved_s = -SAVE_S
        return walk

    def _is_scan_due(self, walk: ScanProgress) -> bool:
        age_s = (self._now_ms() - walk.ended_ms) / 1000
        has_to_retry = self._repairs.failure_count(self._firsts) > 0 or self._needs_rebalance(walk)
        return (
            (has_to_retry and age_s > self._retry_delay_s)
            or age_s >= self._interval_s
            or self._drive_states() != self._drives_at_scan_start
        )

    def _needs_rebalance(self, walk: ScanProgress) -> bool:
        """Returns whether new drives still need rebalancing and all active drives are reachable."""
        active = {record.number for record in self._drives.drive_records if record.state is DriveState.ACTIVE}
        return walk.spread is not None and not active.issubset(walk.spread) and self._drives.are_reachable(active)

    def _drive_states(self) -> list[tuple[Drive, bool]]:
        return [(record, self._drives.is_reachable(record.number)) for record in self._drives.drive_records]

    def _inactive_drives(self) -> set[int]:
        return {record.number for record in self._drives.drive_records if record.state is not DriveState.ACTIVE}

    async def _scan_range(self, firsts: range, *, rebalances: bool) -> None:
        agreed_ms = int(self._agreed_clock.wall_s() * 1000)
        found = await compare_metadata_with_drives(self._metadata, self._drives, firsts, agreed_ms)
        self._span = next_prefix_batch_size(self._span, found)
        inactive = self._inactive_drives()
        unreachable = {
            record.number for record in self._drives.drive_records if not self._drives.is_reachable(record.number)
        }
        planner = PlacementPlanner(self._drives, self._usual, rebalances=rebalances)
        self._is_fully_rebalanced = self._is_fully_rebalanced and planner.rebalances
        usages = await self._drives.usages() if planner.rebalances else {}
        # While drives are unavailable, a rewritten blob would get a narrower code.
        abandoned = {name.blob for names in found.abandoned.values() for name in names if planner.is_all_writable}
        for count, known in enumerate(found.blobs):
            if not count % BLOBS_PER_YIELD:
                await asyncio.sleep(0)
            blob = known.blob
            plan = planner.plan(blob)
            lacking = found.lacking.get(blob.id, {})
            leaving = inactive.intersection(blob.drives).union(plan.moves)
            renews_id = blob.id in abandoned and not lacking
            if plan != IN_PLACE or lacking or renews_id:
                room = min((usages[drive].free_fraction for drive in leaving if drive in usages), default=1.0)
                await self._repairs.add(blob, lacking, leaving, rebalances=rebalances, renews_id=renews_id, room=room)
            else:
                self._stuck_so_far.update(leaving)
                if missing := unreachable.intersection(blob.drives):
                    self._unreachable_by_drive.update(missing - inactive)
                    self._spare_so_far[max(len(blob.drives) - len(missing) - blob.data_shards, -1)] += 1
        if found.orphans and await self._has_all_shards():
            await self._delete_orphans(found.orphans)

    async def _delete_orphans(self, orphans: Mapping[int, list[FragmentName]]) -> None:
        for number, names in orphans.items():
            _log.info("deleting orphaned fragments", extra={"drive": number, "shards": len(names)})
            try:
                await self._drives.get_drive(number).delete(names)
                self.orphans += len(names)
            except DriveUnavailable as error:
                _log.info("could not delete orphaned fragments", extra={"drive": number, "reason": str(error)})

    async def _process_reports(self) -> None:
        reports = await self._metadata.query(ListDamageReports(number=self._number), fresh=False)
        if not reports:
            return
        planner = PlacementPlanner(self._drives, self._usual)
        found = await self._metadata.query(FindBlobs(ids=[blob_id for blob_id, _ in reports]))
        known = {each.blob.id: each for each in found}
        settled: list[bytes] = []
        for blob_id, reported_ms in reports:
            each = known.get(blob_id)
            if each is None or not each.place:
                # The writer may not have committed the blob yet.
                if each is not None or reported_ms < self._now_ms() - UNKNOWN_BLOB_REPORT_TTL_MS:
                    settled.append(blob_id)
            elif self._repairs.is_backing_off(blob_id):
                continue
            elif blob_id not in self._repairs and blob_id not in self._awaiting_drives:
                lacking, all_asked = await count_missing_fragments(self._drives, each.blob)
                if lacking or planner.plan(each.blob) != IN_PLACE:
                    await self._repairs.add(each.blob, lacking, self._inactive_drives().intersection(each.blob.drives))
                elif all_asked:
                    settled.append(blob_id)
                else:
                    # A new scan starts when the drive returns.
                    self._awaiting_drives.add(blob_id)
        if settled:
            await self._metadata.propose(DropDamageReports(number=self._number, ids=settled))

    async def _save_progress(self, walk: ScanProgress) -> None:
        """Saves the scan position, capped at the first pending repair so that a new leader rescans those blobs."""
        now_s = self._clock.monotonic_s()
        if now_s - self._saved_s < SAVE_S:
            return
        self._saved_s = now_s
        undone = self._repairs.pending_id_prefixes().intersection(self._firsts)
        spare = self.degraded_count_by_redundancy
        walk = replace(
            walk,
            position=walk.position if walk.is_finished else min(undone | {walk.position}),
            lacking=dict(self.pending_by_drive),
            spare=None if spare is None else dict(spare),
            repaired=self._repaired_count() - self._repaired_at_scan_start,
        )
        (stored,) = await self._metadata.query(GetScanProgress(number=self._number), fresh=False)
        if walk != stored:
            await self._metadata.propose(SetScanProgress(number=self._number, walk=walk))

    def _repaired_count(self) -> int:
        return sum(self._repairs.repaired[first] for first in self._firsts)

    def _now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)


def format_degraded_summary(spare: Mapping[int, int]) -> str:
    """Returns a summary of degraded objects for operators, or an empty string if there are none."""
    if not any(spare.values()):
        return ""
    parts = [f"{sum(spare.values())} objects or parts of them lack shards"]
    if spare.get(0):
        parts.append(f"{spare[0]} would be lost with one more drive")
    lost = sum(number for left, number in spare.items() if left < 0)
    if lost:
        parts.append(f"{lost} cannot be read now")
    return ", ".join(parts)
