"""Garbage collection: the leader of each metadata shard deletes that shard's unreferenced blobs."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from cluster.jobs import job_item
from runtime import Clock
from runtime.failpoints import failpoint, register
from services.objects.data.active_reads import UNKNOWN_BLOBS
from services.objects.errors import S3Error
from services.objects.metadata import keys
from services.objects.metadata.blob_index import FindBlobs
from services.objects.metadata.garbage import DropGarbage, ListGarbage
from services.objects.metadata.interface import ShardedMetadata
from services.objects.metadata.repair_state import ReportDamagedBlob
from services.objects.records import Blob, UnreferencedBlob

_log = logging.getLogger(__name__)

GRACE_MS = 30_000
"""Minimum milliseconds for which garbage is kept, so that a request that just found a blob can pin it."""
UNKNOWN_READS_GRACE_MS = 15 * 60 * 1000
"""The grace period while there may be reads without a pin: those of a backup, or of an unreachable process."""
COLLECT_INTERVAL_S = 30.0
CONCURRENT_DELETIONS = 16

DELETED = register("objects.garbage.deleted")
DROPPED = register("objects.garbage.dropped")


@dataclass(slots=True)
class GarbageCollector:
    """Collects the garbage of all shards that this process leads."""

    metadata: ShardedMetadata
    delete: Callable[[Blob], Awaitable[None]]
    clock: Clock
    held: Callable[[], Awaitable[set[bytes]]]
    """A callback that returns the IDs of blobs that are still being read and must not be deleted."""

    async def run(self) -> None:
        """Collects garbage periodically. Never returns."""
        while True:
            await asyncio.sleep(COLLECT_INTERVAL_S)
            for number in range(self.metadata.shard_count):
                if self.metadata.leads(number):
                    with job_item("garbage collection", f"shard {number}"):
                        try:
                            await self.collect(number, max(0, int(self.clock.wall_s() * 1000) - GRACE_MS))
                        except S3Error as error:
                            _log.info(
                                "garbage collection failed; retrying later",
                                extra={"shard": number, "reason": str(error)},
                            )

    async def collect(self, number: int, before_ms: int) -> int:
        """Deletes data that became garbage before `before_ms`. Returns the number of blobs. Raises S3Error."""
        deleted = 0
        held = tuple(await self.held())
        if UNKNOWN_BLOBS in held:
            before_ms = min(before_ms, max(0, int(self.clock.wall_s() * 1000) - UNKNOWN_READS_GRACE_MS))
        while found := await self._list_garbage(ListGarbage(number=number, before_ms=before_ms, held=held)):
            blobs = [garbage.blob for garbage in found if garbage.blob is not None]
            for start in range(0, len(blobs), CONCURRENT_DELETIONS):
                await asyncio.gather(*(self.delete(blob) for blob in blobs[start : start + CONCURRENT_DELETIONS]))
            failpoint(DELETED)
            await self._request_reused_drive_repair(found)
            # Drop the records last, so that an interrupted deletion is repeated after a crash.
            await self.metadata.propose(DropGarbage(number=number, records=[garbage.record for garbage in found]))
            failpoint(DROPPED)
            deleted += len(blobs)
        return deleted

    async def _list_garbage(self, query: ListGarbage) -> list[UnreferencedBlob]:
        """Returns the result of a linearizable read, which it skips if the local replica has no garbage."""
        has_garbage = await self.metadata.query(replace(query, limit=1), fresh=False)
        return await self.metadata.query(query) if has_garbage else []

    async def _request_reused_drive_repair(self, found: Sequence[UnreferencedBlob]) -> None:
        """Requests repair of blobs that an older release moved back to a drive while their fragments were deleted."""
        left: defaultdict[bytes, set[int]] = defaultdict(set)
        for garbage in found:
            if garbage.blob is not None and garbage.record.endswith(keys.FORMER_DRIVES_SUFFIX):
                left[garbage.blob.id].update(garbage.blob.drives)
        if not left:
            return
        for known in await self.metadata.query(FindBlobs(ids=list(left))):
            if known.place and not left[known.blob.id].isdisjoint(known.blob.drives):
                reported_ms = int(self.clock.wall_s() * 1000)
                await self.metadata.propose(ReportDamagedBlob(id=known.blob.id, reported_ms=reported_ms))
