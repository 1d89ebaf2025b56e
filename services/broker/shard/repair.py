"""Repair of missing or corrupt segments: the broker gives up leadership and copies them from other replicas."""

import asyncio
import errno
import logging

from runtime import SyncFailed
from runtime.timers import aligned_delay_s
from services.broker.shard.checkpoint import ShardDisk
from services.broker.shard.segment_transfer import SegmentFetcher
from services.broker.shard.shard import DataShard
from storage.log import LogCorrupted, MissingSegment

_log = logging.getLogger(__name__)

POLL_INTERVAL_S = 1.0
NOT_FOUND_RESPONSES_MAX = 20
"""The number of consecutive repair attempts that find a segment on no other replica (they have compacted it) before the
shard is rebuilt.
"""


class SegmentRepairer:
    """Replaces the missing or corrupt segments of one shard with copies from other brokers."""

    def __init__(self, shard: DataShard, disk: ShardDisk, copies: SegmentFetcher, *, may_rebuild: bool) -> None:
        """Creates the repairer. `may_rebuild` means the Raft group keeps its quorum while this replica is rebuilt."""
        self._shard = shard
        self._disk = disk
        self._may_rebuild = may_rebuild
        self._not_found_count = 0
        self._copies = copies

    async def run(self) -> None:
        """Repairs damaged logs until cancelled. Raises SyncFailed, after which the process must stop."""
        while True:
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
            for damage in self._disk.store.corrupt_segments:
                if self._shard.transfer_leadership():
                    _log.warning("transferring leadership of a shard with damaged records", extra=self._log_fields())
                await self.repair(damage)

    async def repair(self, damage: LogCorrupted) -> None:
        """Replaces a segment with another broker's copy, if one is available. Raises SyncFailed."""
        try:
            await self._copies.copy(MissingSegment(damage.log, damage.segment, 0))
        except SyncFailed:
            raise
        except (OSError, LogCorrupted) as error:
            _log.error(
                "segment repair failed", extra={**self._log_fields(), "damage": str(damage), "reason": str(error)}
            )
            self._not_found_count = self._not_found_count + 1 if isinstance(error, FileNotFoundError) else 0
            if self._not_found_count >= NOT_FOUND_RESPONSES_MAX and self._may_rebuild:
                await self._disk.invalidate_checkpoint()
                raise SyncFailed(errno.EIO, f"no other broker has the damaged segment: {damage}") from error
        else:
            self._not_found_count = 0
            _log.warning("a damaged segment was replaced", extra={**self._log_fields(), "damage": str(damage)})

    def _log_fields(self) -> dict[str, object]:
        return {"shard": self._shard.number}
