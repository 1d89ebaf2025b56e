"""Returns the space of deleted records to the file system while the local disk is full.

Retention only writes tombstones, and ordinary compactions are triggered by new writes. A full disk stops the writes, so
without a forced compaction it would stay full even after all data has expired.
"""

import asyncio
import logging
from collections.abc import Callable
from math import inf
from typing import Generic, cast

from cluster.replica.record_disk import RecordDisk
from cluster.replica.record_machine import RecordStateT
from runtime import Disk
from runtime.timers import aligned_delay_s
from storage.lsm.engine import LsmEngine

CHECK_INTERVAL_S = 5.0
REMAINING_SHARE_MAX = 0.9
"""The fraction of its last size to which a store must shrink to be compacted again on a full disk."""
FREE_SPACE_FACTOR = 1.5
"""The free space that a compaction requires, as a multiple of the size of the live records that it copies."""

_log = logging.getLogger(__name__)


class SpaceReclaimer(Generic[RecordStateT]):
    """Reclaims the disk space of deleted records by forcing compactions of one local store."""

    def __init__(
        self,
        store: RecordDisk[RecordStateT],
        live_bytes: Callable[[RecordStateT], int],
        disk: Disk,
        is_full: Callable[[], bool],
        lock: asyncio.Lock,
        is_due: Callable[[], bool] = lambda: False,
    ) -> None:
        """Creates a reclaimer. `live_bytes` estimates the size of the undeleted records. All stores on a disk share
        `lock`, because a compaction may need most of the free space. `is_due` requests a compaction while the disk is
        not full, and must return False after one.
        """
        self._store = store
        self._live_bytes = live_bytes
        self._disk = disk
        self._is_full = is_full
        self._lock = lock
        self._is_due = is_due

    async def run(self) -> None:
        """Reclaims storage space while the disk is full or a compaction is due. Runs forever, or raises OSError."""
        threshold_bytes = inf
        while True:
            await asyncio.sleep(aligned_delay_s(CHECK_INTERVAL_S))
            if not (is_full := self._is_full()) and not self._is_due():
                threshold_bytes = inf
                continue
            async with self._lock:
                size = self._live_bytes(self._store.machine.state)
                is_worthwhile = size < threshold_bytes or self._is_due()
                if is_worthwhile and size * FREE_SPACE_FACTOR < await self._disk.free_bytes("."):
                    await self._compact()
                    threshold_bytes = size * REMAINING_SHARE_MAX if is_full else inf

    async def _compact(self) -> None:
        engine = cast("LsmEngine", self._store.throttled.engine)
        try:
            await engine.compact()
        except OSError as error:
            if self._store.staging is None and engine is self._store.throttled.engine:
                raise
            _log.info("a snapshot interrupted a forced compaction", extra={"error": repr(error)})
