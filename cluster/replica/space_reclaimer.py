"""Returns the space of deleted records to the file system while the local disk is full.

Retention only writes tombstones, and ordinary compactions are triggered by new writes. A full disk stops the writes, so
without a forced compaction it would stay full even after all data has expired.
"""

import asyncio
import logging
from collections.abc import Callable
from math import inf

from cluster.replica.record_machine import RecordStateT
from cluster.replica.shards import Shard, ShardSet
from runtime import Disk
from runtime.timers import aligned_delay_s

CHECK_INTERVAL_S = 5.0
RETRY_PAUSE_S_MAX = 300.0
REMAINING_SHARE_MAX = 0.9
"""The fraction of its last size to which a shard must shrink to be compacted again on a full disk."""
FREE_SPACE_FACTOR = 1.5
"""The free space that a compaction requires, as a multiple of the size of the live records that it copies."""

_log = logging.getLogger(__name__)


class SpaceReclaimer:
    """Forces compactions of a process's shards, one at a time, because each may need most of the free space."""

    def __init__(self, disk: Disk, is_full: Callable[[], bool]) -> None:
        self._disk = disk
        self._is_full = is_full
        self._lock = asyncio.Lock()

    async def run(
        self,
        shards: ShardSet[RecordStateT],
        live_bytes: Callable[[Shard[RecordStateT]], int],
        is_due: Callable[[Shard[RecordStateT]], bool] = lambda _: False,
    ) -> None:
        """Reclaims the space of all current and future shards of a state. Runs forever, or raises OSError.

        `live_bytes` estimates the size of a shard's undeleted records. `is_due` requests a compaction while the disk is
        not full. If it stays True, because the compaction does not fit, the attempts become less frequent.
        """

        async def reclaim(shard: Shard[RecordStateT]) -> None:
            threshold_bytes = inf
            pause_s = CHECK_INTERVAL_S
            while True:
                await asyncio.sleep(aligned_delay_s(CHECK_INTERVAL_S))
                if not (is_full := self._is_full()) and not is_due(shard):
                    threshold_bytes = inf
                    pause_s = CHECK_INTERVAL_S
                    continue
                is_still_due = False
                async with self._lock:
                    if shard.replica.group.is_restoring:  # The state does not describe the engine.
                        continue
                    size = live_bytes(shard)
                    is_worthwhile = size < threshold_bytes or is_due(shard)
                    if is_worthwhile and size * FREE_SPACE_FACTOR < await self._disk.free_bytes("."):
                        await _compact(shard)
                        threshold_bytes = size * REMAINING_SHARE_MAX if is_full else inf
                        is_still_due = is_due(shard)
                if is_still_due:
                    pause_s = min(2 * pause_s, RETRY_PAUSE_S_MAX)
                    await asyncio.sleep(pause_s)

        await shards.run_on_shards(reclaim)


async def _compact(shard: Shard[RecordStateT]) -> None:
    engine = shard.engine
    try:
        size_bytes = engine.size_bytes
        await engine.compact()
        sizes = {"before_bytes": size_bytes, "after_bytes": engine.size_bytes}
        _log.info("a forced compaction has ended", extra={"group": shard.group, **sizes})
    except OSError as error:
        if shard.disk.staging is None and engine is shard.engine:
            raise
        _log.info("a snapshot interrupted a forced compaction", extra={"error": repr(error)})
