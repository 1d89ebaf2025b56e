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
_SAVE_NOW = -SAVE_S
"""The value of `RepairScanner._saved_s` that makes the next save of the progress due at once."""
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
        self._first_bytes = blob_prefixes_to_repair(number, metadata.shard_count)
        """The first bytes of the blob IDs that this scanner is responsible for."""
        self._prefix_batch_size = INITIAL_GROUPS_PER_COMPARISON
        self._scan: ScanProgress | None = None
        """The current scan; None unless this process leads the shard."""
        self._drives_at_scan_start: list[tuple[Drive, bool]] = []
        self._repaired_at_scan_start = 0
        self._retry_delay_s = RETRY_DELAY_S
        self._unrepairable_by_drive: Counter[int] = Counter()
        """The blobs that the last scan could not repair for lack of drives, grouped by their former drive."""
        self._unrepairable_so_far: Counter[int] = Counter()
        """The current scan's count, which replaces `_unrepairable_by_drive` when the scan ends."""
        self._unreachable_by_drive: Counter[int] = Counter()
        """The number of blobs that have a fragment on each unreachable drive."""
        self._unreachable_so_far: Counter[int] = Counter()
        """The current scan's count, which replaces `_unreachable_by_drive` when all blobs have been compared."""
        self._degraded_by_spare: Counter[int] | None = None
        """The last complete `_degraded_so_far`, or None if there is none since the drives or the leader changed."""
        self._degraded_so_far: Counter[int] = Counter()
        """The current scan's count of degraded blobs not queued for repair, by remaining redundancy."""
        self.endangered: Counter[int] | None = None
        """The number of degraded blobs in the cluster, by how many more fragments they can lose. Only for shard 0."""
        self._awaiting_drives: set[bytes] = set()
        """The IDs of the blobs reported as damaged whose only missing fragments are on unreachable drives."""
        self.orphans = 0
        self.is_saving = False
        self.save_count = 0
        """The number of log entries that have only recorded the progress."""
        self._saved_s = _SAVE_NOW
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
        if self._scan is None or self._degraded_by_spare is None:
            return None
        return self._degraded_by_spare + self._repairs.degraded_count_by_redundancy(self._first_bytes)

    @property
    def pending_by_drive(self) -> Counter[int]:
        """The number of blobs that miss fragments on a drive or must leave it, by drive number."""
        return (
            self._unrepairable_by_drive + self._unreachable_by_drive + self._repairs.pending_by_drive(self._first_bytes)
        )

    @property
    def status_message(self) -> str:
        """A status message about the cluster's degraded objects, if any. Only shard 0's scanner reports it."""
        if self._scan is None or self._number != 0:
            return ""
        if self.endangered is None:
            are_all_reachable = all(self._drives.is_reachable(record.number) for record in self._drives.drive_records)
            return "" if are_all_reachable else "drives are unreachable: degraded objects are being counted"
        return format_degraded_summary(self.endangered)

    @property
    def failed_count(self) -> int:
        """The number of blobs whose repair failed, possibly because too many fragments are lost."""
        return self._repairs.failure_count(self._first_bytes)

    async def run(self) -> None:
        """Scans while this process leads the shard. Never returns."""
        while True:
            await asyncio.sleep(aligned_delay_s(STEP_INTERVAL_S))
            if not self._metadata.leads(self._number):
                self._leadership_changed.clear()
                self._scan = None
                # A repair that is still running can fail, and its failure must be dropped too.
                has_repairs = not self._repairs.pending_id_prefixes().isdisjoint(self._first_bytes)
                await self._repairs.drop_blob_id_range(self._first_bytes)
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
        if self._number == 0:  # Each of the other shards can cost an RPC.
            self.endangered = count_degraded_blobs(await self._metadata.query(GetScanProgress(), fresh=False))
        (stored,) = await self._metadata.query(GetScanProgress(number=self._number), fresh=False)
        scan = self._scan
        if not stored.is_finished and (scan is None or stored.begun_ms > scan.begun_ms):
            # Resume a previous leader's scan, or start one that an operator requested.
            scan = self._start_scan(stored)
        elif scan is None or (scan.is_finished and self._is_scan_due(scan)):
            next_scan = stored.start_next_scan(self._now_ms(), rebalances=self._needs_rebalance(stored))
            scan = self._start_scan(next_scan)
        if not scan.is_finished:
            scan = await self._advance_scan(scan)
            self._scan = scan
        await self._save_progress(scan)

    async def _advance_scan(self, scan: ScanProgress) -> ScanProgress:
        """Continues `scan` for about STEP_INTERVAL_S and returns the updated progress."""
        began_s = self._clock.monotonic_s()
        while remaining := range(max(scan.position, self._first_bytes.start), self._first_bytes.stop):
            if self._clock.monotonic_s() - began_s > STEP_INTERVAL_S:
                return scan
            batch = remaining[: self._prefix_batch_size]
            await self._scan_range(batch, rebalances=scan.rebalances)
            scan = replace(scan, position=batch.stop)
        if self._degraded_by_spare is None:
            self._saved_s = _SAVE_NOW
        self._degraded_by_spare = self._degraded_so_far
        self._unreachable_by_drive = self._unreachable_so_far
        if self._repairs.has_first_attempts(self._first_bytes):  # Retries can continue indefinitely.
            return scan
        self._saved_s = _SAVE_NOW
        self._unrepairable_by_drive = self._unrepairable_so_far
        spread = self._rebalanced_drives(scan)
        return replace(scan, ended_ms=max(self._now_ms(), scan.begun_ms), rebalances=False, spread=spread)

    def _rebalanced_drives(self, scan: ScanProgress) -> tuple[int, ...]:
        """Returns the active drives that need no rebalancing once `scan` has ended."""
        active = tuple(record.number for record, _ in self._drives_at_scan_start if record.state is DriveState.ACTIVE)
        if scan.spread is None:
            return active
        if self._is_fully_rebalanced and not self._repairs.failure_count(self._first_bytes):
            return active
        return tuple(number for number in active if number in scan.spread)

    def _start_scan(self, scan: ScanProgress) -> ScanProgress:
        if self._scan is None or self._drive_states() != self._drives_at_scan_start:
            self._degraded_by_spare = None
        self._drives_at_scan_start = self._drive_states()
        self._scan = scan
        self._repaired_at_scan_start = self._repaired_count()
        if self._repairs.failure_count(self._first_bytes):
            self._retry_delay_s *= 2
        else:
            self._retry_delay_s = RETRY_DELAY_S
        self._repairs.clear_failures(self._first_bytes)
        self._unrepairable_so_far = Counter()
        self._unreachable_so_far = Counter()
        self._degraded_so_far = Counter()
        self._awaiting_drives.clear()
        self._is_fully_rebalanced = scan.rebalances and not scan.position
        # Save immediately, so that a later operator request is ordered after this scan.
        self._saved_s = _SAVE_NOW
        return scan

    def _is_scan_due(self, scan: ScanProgress) -> bool:
        age_s = (self._now_ms() - scan.ended_ms) / 1000
        has_to_retry = self._repairs.failure_count(self._first_bytes) > 0 or self._needs_rebalance(scan)
        is_retry_due = has_to_retry and age_s > self._retry_delay_s
        return is_retry_due or age_s >= self._interval_s or self._drive_states() != self._drives_at_scan_start

    def _needs_rebalance(self, scan: ScanProgress) -> bool:
        """Returns whether new drives still need rebalancing and all active drives are reachable."""
        active = {record.number for record in self._drives.drive_records if record.state is DriveState.ACTIVE}
        return scan.spread is not None and not active.issubset(scan.spread) and self._drives.are_reachable(active)

    def _drive_states(self) -> list[tuple[Drive, bool]]:
        return [(record, self._drives.is_reachable(record.number)) for record in self._drives.drive_records]

    def _inactive_drives(self) -> set[int]:
        return {record.number for record in self._drives.drive_records if record.state is not DriveState.ACTIVE}

    async def _scan_range(self, first_bytes: range, *, rebalances: bool) -> None:
        agreed_ms = int(self._agreed_clock.wall_s() * 1000)
        comparison = await compare_metadata_with_drives(self._metadata, self._drives, first_bytes, agreed_ms)
        self._prefix_batch_size = next_prefix_batch_size(self._prefix_batch_size, comparison)
        inactive = self._inactive_drives()
        unreachable = {
            record.number for record in self._drives.drive_records if not self._drives.is_reachable(record.number)
        }
        planner = PlacementPlanner(self._drives, self._usual, rebalances=rebalances)
        self._is_fully_rebalanced = self._is_fully_rebalanced and planner.rebalances
        usages = await self._drives.usages() if planner.rebalances else {}
        abandoned: set[bytes] = set()
        if planner.is_all_writable:  # While drives are unavailable, a rewritten blob would get a narrower code.
            abandoned = {name.blob for names in comparison.abandoned.values() for name in names}
        for count, entry in enumerate(comparison.blobs):
            if not count % BLOBS_PER_YIELD:
                await asyncio.sleep(0)
            blob = entry.blob
            plan = planner.plan(blob)
            lacking = comparison.lacking.get(blob.id, {})
            leaving = inactive.intersection(blob.drives).union(plan.moves)
            renews_id = blob.id in abandoned and not lacking
            if plan != IN_PLACE or lacking or renews_id:
                room = min((usages[drive].free_fraction for drive in leaving if drive in usages), default=1.0)
                await self._repairs.add(blob, lacking, leaving, rebalances=rebalances, renews_id=renews_id, room=room)
            else:
                self._unrepairable_so_far.update(leaving)
                if missing := unreachable.intersection(blob.drives):
                    self._unreachable_so_far.update(missing - inactive)
                    spare = len(blob.drives) - len(missing) - blob.data_shards
                    self._degraded_so_far[max(spare, -1)] += 1  # All unreadable blobs count as -1.
        if comparison.orphans and await self._has_all_shards():
            await self._delete_orphans(comparison.orphans)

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
        entries = {entry.blob.id: entry for entry in found}
        settled: list[bytes] = []
        for blob_id, reported_ms in reports:
            entry = entries.get(blob_id)
            if entry is None:
                # The writer may not have committed the blob yet.
                if reported_ms < self._now_ms() - UNKNOWN_BLOB_REPORT_TTL_MS:
                    settled.append(blob_id)
            elif not entry.place:  # The blob is garbage.
                settled.append(blob_id)
            elif self._repairs.is_backing_off(blob_id):
                continue
            elif blob_id not in self._repairs and blob_id not in self._awaiting_drives:
                lacking, all_responded = await count_missing_fragments(self._drives, entry.blob)
                if lacking or planner.plan(entry.blob) != IN_PLACE:
                    leaving = self._inactive_drives().intersection(entry.blob.drives)
                    await self._repairs.add(entry.blob, lacking, leaving)
                elif all_responded:
                    settled.append(blob_id)
                else:
                    # A new scan starts when the drive returns.
                    self._awaiting_drives.add(blob_id)
        if settled:
            await self._metadata.propose(DropDamageReports(number=self._number, ids=settled))

    async def _save_progress(self, scan: ScanProgress) -> None:
        """Saves the scan position, capped at the first pending repair so that a new leader rescans those blobs."""
        now_s = self._clock.monotonic_s()
        if now_s - self._saved_s < SAVE_S:
            return
        self._saved_s = now_s
        pending_prefixes = self._repairs.pending_id_prefixes().intersection(self._first_bytes)
        spare = self.degraded_count_by_redundancy
        scan = replace(
            scan,
            position=scan.position if scan.is_finished else min(pending_prefixes | {scan.position}),
            lacking=dict(self.pending_by_drive),
            spare=None if spare is None else dict(spare),
            repaired=self._repaired_count() - self._repaired_at_scan_start,
        )
        (stored,) = await self._metadata.query(GetScanProgress(number=self._number), fresh=False)
        if scan != stored:
            self.is_saving = True
            try:
                await self._metadata.propose(SetScanProgress(number=self._number, walk=scan))
            finally:
                self.is_saving = False
            self.save_count += 1

    def _repaired_count(self) -> int:
        return sum(self._repairs.repaired[first] for first in self._first_bytes)

    def _now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)


def format_degraded_summary(spare: Mapping[int, int]) -> str:
    """Returns a summary of degraded objects for operators, or an empty string if there are none."""
    if not any(spare.values()):
        return ""
    parts = [f"{sum(spare.values())} objects or parts of them lack shards"]
    if spare.get(0):
        parts.append(f"{spare[0]} would be lost with one more drive")
    lost = sum(count for spare_fragments, count in spare.items() if spare_fragments < 0)
    if lost:
        parts.append(f"{lost} cannot be read now")
    return ", ".join(parts)
