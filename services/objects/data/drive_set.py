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


@dataclass(slots=True)
class _DriveStatus:
    record: Drive
    access: FragmentDrive
    is_local: bool
    failures: int = 0
    is_away: bool = False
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
        known = self._known.get(record.number)
        if known is None:
            self._known[record.number] = _DriveStatus(record, access, is_local)
        else:
            before = known.record
            known.record = record
            known.access = access
            known.is_local = is_local
            if before == record:
                return
        active = [known.record for known in self._known.values() if known.record.state is DriveState.ACTIVE]
        mean = sum(drive.capacity_bytes for drive in active) / max(len(active), 1) or 1
        self._ring = HashRing(
            {
                str(drive.number): min(max(round(POINTS * drive.capacity_bytes / mean), 1), 8 * POINTS)
                for drive in active
            }
        )

    @property
    def usable_count(self) -> int:
        now_s = asyncio.get_running_loop().time()
        return sum(known.is_usable(now_s) for known in self._known.values())

    @property
    def has_full_drive(self) -> bool:
        now_s = asyncio.get_running_loop().time()
        return any(known.full_until_s > now_s for known in self._known.values())

    @property
    def drive_records(self) -> list[Drive]:
        return [known.record for known in self._known.values()]

    def contains_all(self, numbers: Iterable[int]) -> bool:
        return all(map(self._known.__contains__, numbers))

    def get_record(self, number: int) -> Drive:
        return self._known[number].record

    def accepts_writes(self, number: int) -> bool:
        known = self._known.get(number)
        return known is not None and known.is_usable(asyncio.get_running_loop().time())

    def is_reachable(self, number: int) -> bool:
        return not self.is_unknown_or_removed(number) and not self._known[number].is_away

    def are_reachable(self, numbers: Iterable[int]) -> bool:
        return all(map(self.is_reachable, numbers))

    def is_unknown_or_removed(self, number: int) -> bool:
        known = self._known.get(number)
        return known is None or known.record.state is DriveState.GONE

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
        known = self._known.get(number)
        if known is None or known.is_away or known.slow_until_s > asyncio.get_running_loop().time():
            return SLOW
        return int(not known.is_local)

    def record_success(self, number: int) -> None:
        known = self._known[number]
        known.failures = 0
        known.is_away = False

    def record_failure(self, number: int, error: OSError) -> None:
        known = self._known.get(number)
        if known is None:
            return
        now_s = asyncio.get_running_loop().time()
        if isinstance(error, DriveFull):
            known.full_until_s = now_s + FULL_DRIVE_BACKOFF_S
        elif not known.is_away:  # Requests that were in flight at the failure do not count again.
            known.is_away = True
            known.probe_s = now_s + min(BACKOFF_S_MIN * (1 << min(known.failures, 10)), BACKOFF_S_MAX)
            known.failures += 1

    async def probe(self) -> None:
        """Probes unreachable drives whose backoff has expired. Call it periodically."""
        now_s = asyncio.get_running_loop().time()
        due = [number for number, known in self._known.items() if known.is_away and known.probe_s <= now_s]
        if due:
            await asyncio.gather(*(_probe(self._known[each]) for each in due if not self.is_unknown_or_removed(each)))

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
        chosen: list[tuple[int, Drive]] = []
        taken: dict[str, int] = {}
        for name in self._ring.iter_nodes_from(key):
            known = self._known[int(name)]
            if known.is_usable(now_s):
                zone = known.record.zone
                rank = taken[zone] = taken.get(zone, 0) + 1
                chosen.append((rank, known.record))
        nodes = {self._known[int(name)].record.node for name in self._ring.nodes}
        chosen_nodes = {drive.node for _, drive in chosen}
        if len(chosen_nodes) == 1 and len(nodes) > 1:
            return 0, []
        chosen.sort(key=lambda item: item[0])
        data_shards, parity_shards = fit_redundancy_to_drives(redundancy, len(chosen))
        return data_shards, [drive.number for _, drive in chosen[: data_shards + parity_shards]]


async def _fetch_usage(drive: FragmentDrive) -> DriveUsage | None:
    try:
        async with asyncio.timeout(USAGE_S_MAX):
            return await drive.usage()
    except OSError:  # Includes timeouts.
        return None


async def _probe(known: _DriveStatus) -> None:
    try:
        async with asyncio.timeout(PROBE_S_MAX):
            await known.access.find_missing([FragmentName(bytes(16), 0)])
    except OSError:  # Includes timeouts.
        return
    known.is_away = False


def fit_redundancy_to_drives(redundancy: Redundancy, drives: int) -> tuple[int, int]:
    """Returns the data and parity fragment counts that fit `drives` drives, or (0, 0) if there are too few."""
    parity = min(redundancy.parity_shards, drives - 1)
    if parity < min(redundancy.parity_shards, 1):
        return 0, 0
    return min(redundancy.data_shards, drives - parity), parity
