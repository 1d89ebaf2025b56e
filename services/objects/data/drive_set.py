"""The drives of the cluster as this process sees them, and which of them a new blob gets."""

import asyncio
import math
from collections.abc import Iterable
from dataclasses import dataclass

from services.objects.data.interface import Redundancy
from services.objects.drives.interface import DriveFull, DriveUnavailable, DriveUsage, ShardDrive, ShardName
from services.objects.records import Drive, DriveState
from structures.hash_ring import POINTS, HashRing

AWAY_S_MIN = 1.0
"""How long a drive that has failed is left alone at first; twice as long when it fails again without having done
anything."""
AWAY_S_MAX = 30.0
"""A drive that has failed is left alone for no longer than this. Then it is asked for something easy until it answers:
no client has to try it."""
PROBE_S_MAX = 1.0
USAGE_S_MAX = 3.0
"""How long a drive may take to tell what it has."""
TIMEOUT_S = 10.0
"""A drive that does not answer within this time has failed."""
FULL_S = 5.0
"""How long a drive that was full gets no new blobs."""
SLOW_S = 5.0
"""How long a drive that kept a reader waiting is read only where others do not suffice."""

SLOW = 2


@dataclass(slots=True)
class _Known:
    record: Drive
    access: ShardDrive
    is_local: bool
    failures: int = 0
    """Failures since it last did something."""
    is_away: bool = False
    probe_s: float = 0.0
    """When to ask a drive that is away, at the earliest."""
    full_until_s: float = 0.0
    slow_until_s: float = 0.0

    def is_usable(self, now_s: float) -> bool:
        """Whether new blobs may go there."""
        return self.record.state is DriveState.ACTIVE and not self.is_away and self.full_until_s <= now_s


class DriveSet:
    """All drives by their numbers. Times are those of the event loop."""

    def __init__(self) -> None:
        self._known: dict[int, _Known] = {}
        self._ring = HashRing()

    def put(self, record: Drive, access: ShardDrive, *, is_local: bool = False) -> None:
        """Adds a drive, or takes note of what the metadata says of it now."""
        known = self._known.get(record.number)
        if known is None:
            self._known[record.number] = _Known(record, access, is_local)
        else:
            before, known.record, known.access, known.is_local = known.record, record, access, is_local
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
    def usable(self) -> int:
        """How many drives take new blobs now."""
        now_s = asyncio.get_running_loop().time()
        return sum(known.is_usable(now_s) for known in self._known.values())

    @property
    def are_full(self) -> bool:
        """Whether it is for want of room that drives take no new blobs."""
        now_s = asyncio.get_running_loop().time()
        return any(known.full_until_s > now_s for known in self._known.values())

    @property
    def records(self) -> list[Drive]:
        """What the metadata says of each."""
        return [known.record for known in self._known.values()]

    def knows(self, numbers: Iterable[int]) -> bool:
        """Whether this process has heard of all of these drives."""
        return all(map(self._known.__contains__, numbers))

    def record(self, number: int) -> Drive:
        """What the metadata says of a drive that is known."""
        return self._known[number].record

    def takes(self, number: int) -> bool:
        """Whether new shards may go there now."""
        known = self._known.get(number)
        return known is not None and known.is_usable(asyncio.get_running_loop().time())

    def is_reachable(self, number: int) -> bool:
        """Whether shards can be read from there, as far as is known."""
        return not self.is_gone(number) and not self._known[number].is_away

    def are_reachable(self, numbers: Iterable[int]) -> bool:
        """Whether shards can be read from all of these."""
        return all(map(self.is_reachable, numbers))

    def is_gone(self, number: int) -> bool:
        """Whether a drive is not known, or gone for good."""
        known = self._known.get(number)
        return known is None or known.record.state is DriveState.GONE

    def access(self, number: int) -> ShardDrive:
        """Raises DriveUnavailable for a drive that is gone."""
        if self.is_gone(number):
            raise DriveUnavailable(f"drive {number} is gone")
        return self._known[number].access

    async def usages(self) -> dict[int, DriveUsage]:
        """What is on the drives that answer, by their numbers."""
        numbers = [number for number in self._known if not self.is_gone(number)]
        told = await asyncio.gather(*(_usage(self._known[number].access) for number in numbers))
        return {number: usage for number, usage in zip(numbers, told, strict=True) if usage is not None}

    def cost(self, number: int) -> int:
        """What a read from there takes: 0 on this node, 1 on another, SLOW where a reader should not begin."""
        known = self._known.get(number)
        if known is None or known.is_away or known.slow_until_s > asyncio.get_running_loop().time():
            return SLOW
        return int(not known.is_local)

    def worked(self, number: int) -> None:
        """The drive did what it was asked for."""
        known = self._known[number]
        known.failures, known.is_away = 0, False

    def failed(self, number: int, error: OSError) -> None:
        """The drive did not."""
        known = self._known.get(number)
        if known is None:
            return
        now_s = asyncio.get_running_loop().time()
        if isinstance(error, DriveFull):
            known.full_until_s = now_s + FULL_S
        elif not known.is_away:  # What was under way when it failed is no further failure.
            known.is_away = True
            known.probe_s = now_s + min(AWAY_S_MIN * (1 << min(known.failures, 10)), AWAY_S_MAX)
            known.failures += 1

    async def probe(self) -> None:
        """Finds out which drives are back. To be called all the time."""
        now_s = asyncio.get_running_loop().time()
        expected = [known for number, known in self._known.items() if not self.is_gone(number)]
        away = [known for known in expected if known.is_away and known.probe_s <= now_s]
        await asyncio.gather(*map(_probe, away))

    def was_slow(self, number: int) -> None:
        """A reader did not wait for it any longer."""
        if number in self._known:
            self._known[number].slow_until_s = asyncio.get_running_loop().time() + SLOW_S

    def place(self, key: int, redundancy: Redundancy, *, even_full: bool = False) -> tuple[int, list[int]]:
        """The data shards and the drives for a new blob, whose `key` is a random number of 64 bits. With `even_full`,
        drives without room count, too.

        Drives are spread over zones as evenly as can be. Where some are away or full, there are fewer data shards, and
        then fewer others; the last one beside the data is kept as long as two drives are left. Returns no drives when
        there are too few, or when those of all other nodes are away: a node by itself could not commit the metadata.
        """
        now_s = math.inf if even_full else asyncio.get_running_loop().time()
        chosen: list[tuple[int, Drive]] = []
        taken: dict[str, int] = {}
        for name in self._ring.walk(key):
            known = self._known[int(name)]
            if known.is_usable(now_s):
                zone = known.record.zone
                rank = taken[zone] = taken.get(zone, 0) + 1
                chosen.append((rank, known.record))
        nodes = {self._known[int(name)].record.node for name in self._ring.nodes}
        if len({drive.node for _, drive in chosen}) == 1 < len(nodes):
            return 0, []
        chosen.sort(key=lambda item: item[0])
        data_shards, parity_shards = narrowed(redundancy, len(chosen))
        return data_shards, [drive.number for _, drive in chosen[: data_shards + parity_shards]]


async def _usage(drive: ShardDrive) -> DriveUsage | None:
    try:
        async with asyncio.timeout(USAGE_S_MAX):
            return await drive.usage()
    except OSError:  # A timeout, too.
        return None


async def _probe(known: _Known) -> None:
    try:
        async with asyncio.timeout(PROBE_S_MAX):
            await known.access.missing([ShardName(bytes(16), 0)])
    except OSError:  # A timeout, too.
        return
    known.is_away = False


def narrowed(redundancy: Redundancy, drives: int) -> tuple[int, int]:
    """Data and parity shards for so many drives; none when not even one more than the data needs could be lost."""
    parity = min(redundancy.parity_shards, drives - 1)
    if parity < min(redundancy.parity_shards, 1):
        return 0, 0
    return min(redundancy.data_shards, drives - parity), parity
