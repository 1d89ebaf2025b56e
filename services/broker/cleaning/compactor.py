"""Executes committed compactions on the local replica.

New segments are written alongside the old ones and swapped in atomically, in memory. They become durable when the
shard's next checkpoint references them. A crash before then leaves the old segments in place and the compaction
pending.
"""

import asyncio
import logging

from cluster.jobs import job_item
from runtime import Runtime, SyncFailed
from runtime.failpoints import failpoint, register
from runtime.timers import coalesced_delay_s
from services.broker.cleaning.job import CompactionJob, CompactionResult, DamagedSegment, run_compaction
from services.broker.shard.partitions import Partition, Partitions
from storage.log import LogCorrupted, LogStore

_log = logging.getLogger(__name__)

POLL_INTERVAL_S = 5.0
RETRY_DELAY_S = 60.0
KEYS_MAX = 500_000
"""Maximum keys per compaction pass. All replicas must use the same limit, or their files would differ."""

BEFORE_INSTALL = register("compactor.before_install")
BEFORE_REPLACE = register("compactor.before_replace")
AFTER_REPLACE = register("compactor.after_replace")


class Compactor:
    """Executes the committed log compactions of one shard on the local replica."""

    def __init__(self, runtime: Runtime, store: LogStore, partitions: Partitions, *, keys_max: int = KEYS_MAX) -> None:
        self._disk = runtime.disk
        self._random = runtime.random
        self._worker = runtime.worker
        self._store = store
        self._partitions = partitions
        self._keys_max = keys_max

    async def run(self) -> None:
        """Executes pending compactions until cancelled. Raises SyncFailed, after which the process must stop."""
        while True:
            pending = [partition for partition in self._partitions if partition.compactions]
            for partition in pending:
                if not self._is_current_partition(partition):
                    continue
                compacted = None
                with job_item("log compaction", partition.log.name):
                    compacted = await self._try_write_segments(partition)
                if compacted is None:
                    # Free space may return, or a peer's copy may replace the corrupt segment.
                    await asyncio.sleep(RETRY_DELAY_S)
                else:
                    # A failure here must stop the process, because it can leave the log partly replaced.
                    self._swap_segments(partition, compacted)
            await asyncio.sleep(coalesced_delay_s(POLL_INTERVAL_S))

    async def compact(self, partition: Partition) -> None:
        """Executes the partition's first pending compaction. Raises OSError, DamagedSegment and LogCorrupted."""
        self._swap_segments(partition, await self._write_segments(partition))

    async def _try_write_segments(self, partition: Partition) -> CompactionResult | None:
        """Returns the result of `_write_segments`, or None after a disk error or if a segment is damaged."""
        try:
            return await self._write_segments(partition)
        except SyncFailed:
            raise
        except (OSError, DamagedSegment, LogCorrupted) as error:
            _log.error("a partition cannot be compacted", extra={"log": partition.log.name, "reason": str(error)})
            if isinstance(error, DamagedSegment) and self._is_current_partition(partition):
                await self._store.verify_log(partition.log.name)
            return None

    async def _write_segments(self, partition: Partition) -> CompactionResult:
        """Writes the output of the partition's first pending compaction, and leaves its log unchanged."""
        compaction = partition.compactions[0]
        log = partition.log
        directory = self._store.directory
        # The job reads the files, so recent appends must be written first.
        await self._store.pause()
        job = CompactionJob(
            log=f"{directory}/{log.name}",
            sources=[segment for segment in log.capture_state().segments[:-1] if segment.end <= compaction.end],
            dirty_from=partition.clean_to,
            aborted=[abort for abort in partition.producers.aborts if abort.first_offset < compaction.end],
            now_ms=compaction.now_ms,
            delete_retention_ms=compaction.delete_retention_ms,
            segment_bytes=compaction.segment_bytes,
            keys_max=self._keys_max,
            # Each attempt uses unique names, because the worker of a killed process may still be writing.
            target=f"{directory}/{log.name}.{self._random.bytes(8).hex()}",
        )
        try:
            if self._worker is None:
                compacted = await run_compaction(self._disk, job)
            else:
                compacted = await self._worker.run(run_compaction, job)
            for output in compacted.outputs:
                failpoint(BEFORE_INSTALL)
                await self._store.install_file(log.name, output.segment, output.path)
        finally:
            await self._remove_temp_files(job.target)
        return compacted

    def _swap_segments(self, partition: Partition, compacted: CompactionResult) -> None:
        """Completes a compaction with the result of `_write_segments`."""
        log = partition.log
        failpoint(BEFORE_REPLACE)
        if self._is_current_partition(partition):
            before_bytes = log.size_bytes
            _replace_segments(partition, compacted)
            _log.info(
                "a partition was compacted",
                extra={"log": log.name, "before_bytes": before_bytes, "after_bytes": log.size_bytes},
            )
        failpoint(AFTER_REPLACE)

    def _is_current_partition(self, partition: Partition) -> bool:
        """Returns whether the partition has been neither dropped nor replaced by a snapshot."""
        return self._partitions.get(*partition.key) is partition

    async def _remove_temp_files(self, target: str) -> None:
        directory, _, prefix = target.rpartition("/")
        for name in await self._disk.list(directory):
            if name.startswith(prefix):
                await self._disk.remove(f"{directory}/{name}")


def _replace_segments(partition: Partition, compacted: CompactionResult) -> None:
    """Installs compacted segments without yielding, so that readers and checkpoints see no partial result."""
    for output in compacted.outputs:
        partition.log.replace_segments(output.sources, output.segment)
    removed_markers = set(compacted.markers_gone)
    # Without its marker, an aborted transaction would appear never to end.
    partition.producers.aborts = [
        abort for abort in partition.producers.aborts if abort.last_offset not in removed_markers
    ]
    partition.clean_to = compacted.clean_to
    partition.compactions.pop(0)
    partition.advance_log_start(partition.log.start)
