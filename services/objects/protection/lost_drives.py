"""Marks lost drives and fully drained drives as gone.

A drive is lost when its node runs without it, because the disk failed or was replaced with an empty one. An unreachable
node may return with all its data, so its drives are left to the operator.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import pairwise

from runtime import Clock
from runtime.timers import aligned_delay_s
from services.objects.data.drive_set import TIMEOUT_S, DriveSet
from services.objects.drives.interface import DriveAbsent
from services.objects.errors import S3Error
from services.objects.metadata.blob_index import CountBlobs
from services.objects.metadata.cluster import SetDriveState
from services.objects.metadata.interface import Metadata
from services.objects.metadata.repair_state import GetScanProgress, start_repair_scans
from services.objects.records import Drive, DriveState

CHECK_INTERVAL_S = 5.0
_COUNT_BOUNDARIES = (*(bytes([first]) for first in range(0, 256, 16)), b"\xff" * 17)
"""The blob IDs that divide a count into queries, each short enough for the timeout of an RPC to another node."""

_log = logging.getLogger(__name__)


class DriveMonitor:
    """Monitors all drives and updates their states."""

    def __init__(
        self,
        metadata: Metadata,
        drives: DriveSet,
        clock: Clock,
        lost_after_s: float,
        leads: Callable[[], bool],
        has_all_shards: Callable[[], Awaitable[bool]],
    ) -> None:
        """Creates the monitor. `leads` returns whether this process is the leader that must monitor the drives."""
        self._metadata = metadata
        self._drives = drives
        self._clock = clock
        self._lost_after_s = lost_after_s
        self._leads = leads
        self._has_all_shards = has_all_shards
        self._absent_since_s: dict[int, float] = {}
        """The time at which each missing drive was first reported absent by its node, by drive number."""

    async def run(self) -> None:
        """Checks the drives periodically. Never returns."""
        while True:
            await asyncio.sleep(aligned_delay_s(CHECK_INTERVAL_S))
            if not self._leads():
                self._absent_since_s.clear()
                continue
            try:
                await self.check_drives()
            except S3Error as error:
                _log.info("could not update drive states", extra={"reason": str(error)})

    async def check_drives(self) -> None:
        """Checks all drives once. Raises S3Error."""
        live_drives = [drive for drive in self._drives.drive_records if drive.state is not DriveState.GONE]
        await asyncio.gather(*(self._check_drive(drive) for drive in live_drives))
        draining = [drive.number for drive in self._drives.drive_records if drive.state is DriveState.DRAINING]
        if draining:
            await self._retire_drained_drives(draining)

    async def _retire_drained_drives(self, draining: list[int]) -> None:
        scans = await self._metadata.query(GetScanProgress())
        if not all(scan.is_finished for scan in scans):
            return
        drained = [number for number in draining if not any(scan.lacking.get(number) for scan in scans)]
        if not drained or not await self._has_all_shards():
            return
        # A scan misses blobs that were written while it ran.
        if await self._has_blobs(drained):
            await start_repair_scans(self._metadata, int(self._clock.wall_s() * 1000))
            return
        for number in drained:
            _log.info("a drive is drained; marking it gone", extra={"drive": number})
            await self._metadata.propose(SetDriveState(number=number, state=DriveState.GONE))

    async def _has_blobs(self, drives: list[int]) -> bool:
        for start, until in pairwise(_COUNT_BOUNDARIES):
            if await self._metadata.query(CountBlobs(drives=drives, start=start, until=until)):
                return True
        return False

    async def _check_drive(self, drive: Drive) -> None:
        now_s = self._clock.monotonic_s()
        number = drive.number
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self._drives.get_drive(number).usage()
        except DriveAbsent:
            absent_since_s = self._absent_since_s.setdefault(number, now_s)
            if now_s - absent_since_s < self._lost_after_s:
                return
            _log.warning("a drive is lost; marking it gone", extra={"drive": number, "node": drive.node})
            await self._metadata.propose(SetDriveState(number=number, state=DriveState.GONE))
        except OSError:  # Includes timeouts.
            return
        self._absent_since_s.pop(number, None)
