"""This process's view of the cluster's drives, and the placement of new blobs."""

import asyncio
import math
from collections.abc import Iterable
from dataclasses import dataclass

from services.objects.data.interface import Redundancy
from services.objects.drives.interface import DriveFull, DriveUnavailable, DriveUsage, FragmentDrive, FragmentName
from services.objects.records import Drive, DriveState
from structures.hash_ring import POINTS, HashRing

BACKOFF_S_MIN = 1.0
"""The initial backoff in seconds after a drive failure. It doubles with each consecutive failure."""
BACKOFF_S_MAX = 30.0
"""Maximum backoff in seconds after a drive failure. When it ends, a probe, not a client, tests the drive."""
PROBE_S_MAX = 1.0
USAGE_S_MAX = 3.0
TIMEOUT_S = 10.0
"""Timeout of a drive request in seconds. A drive that exceeds it is considered failed."""
FULL_DRIVE_BACKOFF_S = 5.0
"""The time in seconds for which a full drive receives no new blobs."""
SLOW_DRIVE_BACKOFF_S = 5.0
"""Seconds for which a slow drive is read only if the other drives have too few fragments."""

SLOW = 2
"""The read cost of a drive to avoid. See `read_cost`."""
_RING_POINTS_MAX = 8 * POINTS
_BACKOFF_DOUBLINGS_MAX = 10


@dataclass(slots=True)
class _DriveStatus:
    record: Drive
    access: FragmentDrive
    is_local: bool
    failures: int = 0
    """The number of times that the drive has become unreachable since its last successful request."""
    is_away: bool = False
    """Whether the drive is unreachable: a request has failed, and no request or probe has succeeded since."""
    probe_s: float = 0.0
    """The earliest time, in seconds, at which the drive may be probed while it is unreachable."""
    full_until_s: float = 0.0
    slow_until_s: float = 0.0

    def is_usable(self, now_s: float) -> bool:
        return self.record.state is DriveState.ACTIVE and not self.is_away and self.full_until_s <= now_s


class DriveSet:
    """All drives by number, with their health. Times are event-loop times."""

    def __init__(self) -> None:
        self._known: dict[int, _DriveStatus] = {}
        self._ring = HashRing()

    def put(self, record: Drive, access: FragmentDrive, *, is_local: bool = False) -> None:
        """Adds a drive or updates its metadata record."""
        status = self._known.get(record.number)
        if status is None:
            self._known[record.number] = _DriveStatus(record, access, is_local)
        else:
            previous_record = status.record
            status.record = record
            status.access = access
            status.is_local = is_local
            if previous_record == record:
                return
        self._rebuild_ring()

    def _rebuild_ring(self) -> None:
        """Gives each active drive a number of points on the ring that is proportional to its capacity."""
        active = [record for record in self.drive_records if record.state is DriveState.ACTIVE]
        total_bytes = sum(drive.capacity_bytes for drive in active)
        mean_bytes = total_bytes / len(active) if total_bytes else 1
        points_by_name = {}
        for drive in active:
            points = round(POINTS * drive.capacity_bytes / mean_bytes)
            points_by_name[str(drive.number)] = min(max(points, 1), _RING_POINTS_MAX)
        self._ring = HashRing(points_by_name)

    @property
    def usable_count(self) -> int:
        now_s = asyncio.get_running_loop().time()
        return sum(status.is_usable(now_s) for status in self._known.values())

    @property
    def has_full_drive(self) -> bool:
        now_s = asyncio.get_running_loop().time()
        return any(status.full_until_s > now_s for status in self._known.values())

    @property
    def drive_records(self) -> list[Drive]:
        return [status.record for status in self._known.values()]

    def contains_all(self, numbers: Iterable[int]) -> bool:
        return all(map(self._known.__contains__, numbers))

    def get_record(self, number: int) -> Drive:
        return self._known[number].record

    def accepts_writes(self, number: int) -> bool:
        status = self._known.get(number)
        return status is not None and status.is_usable(asyncio.get_running_loop().time())

    def is_reachable(self, number: int) -> bool:
        return not self.is_unknown_or_removed(number) and not self._known[number].is_away

    def are_reachable(self, numbers: Iterable[int]) -> bool:
        return all(map(self.is_reachable, numbers))

    def is_unknown_or_removed(self, number: int) -> bool:
        status = self._known.get(number)
        return status is None or status.record.state is DriveState.GONE

    def get_drive(self, number: int) -> FragmentDrive:
        """Returns the interface for reading and writing a drive. Raises DriveUnavailable if the drive is unknown or
        removed.
        """
        if self.is_unknown_or_removed(number):
            raise DriveUnavailable(f"drive {number} is gone")
        return self._known[number].access

    async def usages(self) -> dict[int, DriveUsage]:
        """Returns the space usage of each drive that responds, by drive number."""
        numbers = [number for number in self._known if not self.is_unknown_or_removed(number)]
        reports = await asyncio.gather(*(_fetch_usage(self._known[number].access) for number in numbers))
        return {number: usage for number, usage in zip(numbers, reports, strict=True) if usage is not None}

    def read_cost(self, number: int) -> int:
        """Returns the read cost: 0 for a local drive, 1 for a remote one, SLOW for one to avoid."""
        status = self._known.get(number)
        if status is None or status.is_away or status.slow_until_s > asyncio.get_running_loop().time():
            return SLOW
        return 0 if status.is_local else 1

    def record_success(self, number: int) -> None:
        status = self._known[number]
        status.failures = 0
        status.is_away = False

    def record_failure(self, number: int, error: OSError) -> None:
        status = self._known.get(number)
        if status is None:
            return
        now_s = asyncio.get_running_loop().time()
        if isinstance(error, DriveFull):
            status.full_until_s = now_s + FULL_DRIVE_BACKOFF_S
        elif not status.is_away:  # Requests that were in flight at the failure do not count again.
            status.is_away = True
            doublings = min(status.failures, _BACKOFF_DOUBLINGS_MAX)
            backoff_s = min(BACKOFF_S_MIN * 2**doublings, BACKOFF_S_MAX)
            status.probe_s = now_s + backoff_s
            status.failures += 1

    async def probe(self) -> None:
        """Probes unreachable drives whose backoff has expired. Call it periodically."""
        now_s = asyncio.get_running_loop().time()
        due = [number for number, status in self._known.items() if status.is_away and status.probe_s <= now_s]
        if due:
            probes = [_probe(self._known[number]) for number in due if not self.is_unknown_or_removed(number)]
            await asyncio.gather(*probes)

    def record_slow_read(self, number: int) -> None:
        """Marks the drive as slow for SLOW_DRIVE_BACKOFF_S, after a reader gave up waiting for it."""
        if number in self._known:
            self._known[number].slow_until_s = asyncio.get_running_loop().time() + SLOW_DRIVE_BACKOFF_S

    def choose_drives(self, key: int, redundancy: Redundancy, *, even_full: bool = False) -> tuple[int, list[int]]:
        """Returns the number of data fragments and the drives for a new blob. `key` is a random 64-bit number. With
        `even_full`, full drives are included.

        Drives are spread over zones as evenly as possible. If too few are usable, the data fragments are reduced first,
        then parity; one parity fragment is kept while two drives remain. Returns no drives if there are too few, or if
        all drives of other nodes are unavailable, because a single node could not commit the metadata.
        """
        now_s = math.inf if even_full else asyncio.get_running_loop().time()
        candidates: list[tuple[int, Drive]] = []
        drives_per_zone: dict[str, int] = {}
        for name in self._ring.iter_nodes_from(key):
            status = self._known[int(name)]
            if status.is_usable(now_s):
                zone = status.record.zone
                rank_in_zone = drives_per_zone.get(zone, 0) + 1
                drives_per_zone[zone] = rank_in_zone
                candidates.append((rank_in_zone, status.record))
        nodes = {self._known[int(name)].record.node for name in self._ring.nodes}
        usable_nodes = {drive.node for _, drive in candidates}
        if len(usable_nodes) == 1 and len(nodes) > 1:
            return 0, []
        # Sorting by rank puts the first drive of every zone before the second drive of any zone.
        candidates.sort(key=lambda candidate: candidate[0])
        data_shards, parity_shards = fit_redundancy_to_drives(redundancy, len(candidates))
        return data_shards, [drive.number for _, drive in candidates[: data_shards + parity_shards]]


async def _fetch_usage(drive: FragmentDrive) -> DriveUsage | None:
    try:
        async with asyncio.timeout(USAGE_S_MAX):
            return await drive.usage()
    except OSError:  # Includes timeouts.
        return None


async def _probe(status: _DriveStatus) -> None:
    try:
        async with asyncio.timeout(PROBE_S_MAX):
            await status.access.find_missing([FragmentName(bytes(16), 0)])
    except OSError:  # Includes timeouts.
        return
    status.is_away = False


def fit_redundancy_to_drives(redundancy: Redundancy, drives: int) -> tuple[int, int]:
    """Returns the data and parity fragment counts that fit `drives` drives, or (0, 0) if there are too few."""
    parity = min(redundancy.parity_shards, drives - 1)
    parity_min = min(redundancy.parity_shards, 1)
    if parity < parity_min:
        return 0, 0
    return min(redundancy.data_shards, drives - parity), parity
