"""Proposes retention and compaction commands for the shards that this broker leads."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from cluster.jobs import job_item
from cluster.replica import ReplicaError
from cluster.replica.batching import split_batches
from cluster.replica.commands import Command
from runtime.timers import coalesced_delay_s
from services.broker.node import BrokerNode
from services.broker.shard.partitions import (
    QUEUE_LOG,
    AdvanceLogStart,
    ConfigureLogs,
    DropTopics,
    Partition,
    Partitions,
    ScheduleCompactions,
)
from services.broker.shard.shard import DataShard
from services.broker.topics.placement import REPLICAS_MIN
from services.broker.topics.settings import TopicSettings
from storage.garbage import GARBAGE_BYTES_MIN
from storage.log import LogOptions

_log = logging.getLogger(__name__)

CLEAN_INTERVAL_S = 5.0
RECORD_LIFETIME_S_MIN = 300.0
"""The time for which a new record is kept whatever its timestamp, unless `retention.ms` is shorter. Kafka applies
retention only at this interval, so test suites write records with old timestamps and expect to read them back.
"""
PARTITION_DROP_DELAY_S = 3600.0
"""Delay before the partitions of a deleted topic are dropped; its records are deleted immediately. A write still in
flight would re-create a dropped partition while files of the same names await removal.
"""


class _EndSample(NamedTuple):
    """The end offset of a log, and the time at which the cleaner first saw it."""

    seen_s: float
    end: int


class Cleaner:
    """The log cleaner. One instance serves all shards."""

    def __init__(self, node: BrokerNode, copying: Callable[[], Awaitable[Mapping[int, Collection[str]]]]) -> None:
        """Creates the cleaner. `copying` returns the names of the logs that each broker is still copying, by ID."""
        self._end_samples: dict[int, dict[tuple[bytes, int], list[_EndSample]]] = {}
        """The recent ends of each log, oldest first, by shard number and partition."""
        self._node = node
        self._copying = copying
        self._pass_lock = asyncio.Lock()
        """Keeps an advance of the clock from scheduling the same compactions as the periodic pass."""
        self._deleted_since: dict[int, dict[bytes, float]] = {}
        """Time at which a topic with remaining partitions was first found deleted, by shard number and topic ID."""

    async def run(self) -> None:
        """Periodically cleans the shards that this broker leads, until cancelled."""
        while True:
            await asyncio.sleep(coalesced_delay_s(CLEAN_INTERVAL_S))
            await self.clean()

    async def clean(self) -> None:
        """Cleans the shards that this broker leads once."""
        async with self._pass_lock:
            for shard in self._node.shards:
                if shard.is_active_leader:
                    with job_item("log cleaner", f"shard {shard.number}"):
                        try:
                            await self.clean_shard(shard)
                        except ReplicaError as error:
                            _log.info("cleaning pass failed", extra={"shard": shard.number, "reason": str(error)})

    async def clean_shard(self, shard: DataShard) -> None:
        """Proposes the cleaning commands that one shard needs. Raises ReplicaError."""
        partitions = []
        topic_ids = set()
        for partition in shard.partitions:
            topic_id, index = partition.key
            if index != QUEUE_LOG:
                partitions.append(partition)
                topic_ids.add(topic_id)
        settings = self._settings_by_topic_id()
        if any(topic_id not in settings for topic_id in topic_ids):
            # A stale catalog may not contain the partition's topic yet.
            await self._node.catalog_shard.read_barrier()
            settings = self._settings_by_topic_id()
        is_fully_replicated = await self._fully_replicated_predicate(settings.values())
        for command in self._plan_commands(shard, partitions, settings, is_fully_replicated):
            await shard.propose(command)

    async def _fully_replicated_predicate(self, settings: Iterable[TopicSettings]) -> Callable[[Partition], bool]:
        """Returns a predicate for whether every broker has a complete copy of a partition, as compaction requires."""
        brokers = len(self._node.numbers())
        if brokers <= REPLICAS_MIN or not any(topic.compacts for topic in settings):
            return lambda partition: True
        copying = await self._copying()
        incomplete = frozenset[str]().union(*copying.values())
        have_all_responded = len(copying) == brokers

        def is_fully_replicated(partition: Partition) -> bool:
            if partition.clean_to:  # Once a partition has been compacted, no broker evicts its segments.
                return True
            return have_all_responded and partition.log.name not in incomplete

        return is_fully_replicated

    def _settings_by_topic_id(self) -> dict[bytes, TopicSettings]:
        return {topic.id: TopicSettings.for_topic(topic) for topic in self._node.catalog.topics.values()}

    def _plan_commands(
        self,
        shard: DataShard,
        partitions: Iterable[Partition],
        settings: Mapping[bytes, TopicSettings],
        is_fully_replicated: Callable[[Partition], bool],
    ) -> Iterator[Command[Partitions, None]]:
        now_ms = self._node.retention_now_ms()
        now_s = self._node.clock.monotonic_s()
        previous_samples = self._end_samples.get(shard.number, {})
        end_samples: dict[tuple[bytes, int], list[_EndSample]] = {}
        self._end_samples[shard.number] = end_samples
        log_starts: list[tuple[bytes, int, int]] = []
        compactions: list[tuple[bytes, int, int, int]] = []
        options: list[tuple[bytes, int, LogOptions]] = []
        previously_deleted = self._deleted_since.get(shard.number, {})
        deleted_since: dict[bytes, float] = {}
        self._deleted_since[shard.number] = deleted_since
        for partition in partitions:
            topic_id, index = partition.key
            log = partition.log
            topic = settings.get(topic_id)
            if topic is None:
                start = log.end
                deleted_since[topic_id] = previously_deleted.get(topic_id, now_s)
            else:
                samples = previous_samples.get(partition.key, [])
                end_samples[partition.key] = samples
                _sample_end(samples, log.end, now_s)
                start = retention_start_offset(partition, topic, now_ms, _first_new_offset(samples, topic, now_s))
                # Compaction removes expired tombstones, so it needs the agreed time, which is 0 until brokers agree.
                if now_ms and is_fully_replicated(partition):
                    end = compaction_end_offset(partition, topic, now_ms)
                    if end is not None:
                        compactions.append((topic_id, index, end, topic.delete_retention_ms))
                wanted = LogOptions(topic.segment_bytes, topic.segment_ms)
                if log.end and log.options != wanted:
                    options.append((topic_id, index, wanted))
            if start > log.start:
                log_starts.append((topic_id, index, start))
        dropped = [topic_id for topic_id, since_s in deleted_since.items() if now_s - since_s >= PARTITION_DROP_DELAY_S]
        log_starts += _empty_queue_ends(shard)
        yield from map(ConfigureLogs, split_batches(options))
        yield from map(AdvanceLogStart, split_batches(log_starts))
        yield from (ScheduleCompactions(now_ms, batch) for batch in split_batches(compactions))
        yield from map(DropTopics, split_batches(dropped))


def _sample_end(samples: list[_EndSample], end: int, now_s: float) -> None:
    """Adds a log's end if it has changed. Keeps only the newest sample that is older than RECORD_LIFETIME_S_MIN."""
    if not samples or samples[-1].end != end:
        samples.append(_EndSample(now_s, end))
    while len(samples) > 1 and now_s - samples[1].seen_s >= RECORD_LIFETIME_S_MIN:
        del samples[0]


def _first_new_offset(samples: list[_EndSample], settings: TopicSettings, now_s: float) -> int:
    """Returns the offset from which records were appended too recently to expire."""
    lifetime_s = min(RECORD_LIFETIME_S_MIN, settings.retention_ms / 1000)
    old_ends = (sample.end for sample in samples if now_s - sample.seen_s >= lifetime_s)
    return max(old_ends, default=0)


def _empty_queue_ends(shard: DataShard) -> Iterator[tuple[bytes, int, int]]:
    """Yields the ends of the empty queues' logs. A queue trims its own log, but never removes the active segment."""
    for queue in shard.queues.queues.values():
        log = shard.queues.body_log(queue)
        if log is not None and log.size_bytes >= GARBAGE_BYTES_MIN and not len(queue.live):
            yield queue.record.id, QUEUE_LOG, log.end


def retention_start_offset(partition: Partition, settings: TopicSettings, now_ms: int, first_new_offset: int) -> int:
    """Returns the log start offset per `retention.ms` and `retention.bytes`, keeping open transactions.

    `retention.ms` does not apply to the records from `first_new_offset` on.
    """
    log = partition.log
    start = log.start
    if settings.deletes and settings.retention_ms >= 0:
        expired_end = log.start_after_time_retention(now_ms - settings.retention_ms)
        start = max(start, min(expired_end, first_new_offset))
    if settings.deletes and settings.retention_bytes >= 0:
        start = max(start, log.start_offset_for_size_limit(settings.retention_bytes))
    return min(start, partition.last_stable_offset)


def compaction_end_offset(partition: Partition, settings: TopicSettings, now_ms: int) -> int | None:
    """Returns the offset up to which to compact, or None if compaction is unnecessary or already pending.

    Excludes the active segment, and segments younger than `min.compaction.lag.ms` or beyond the last stable offset. The
    log must exceed `min.cleanable.dirty.ratio` or `max.compaction.lag.ms`.
    """
    if not settings.compacts or partition.compactions:
        return None
    clean_bytes = 0
    dirty_bytes = 0
    end = 0
    is_overdue = False
    for segment in partition.log.capture_state().segments[:-1]:
        if segment.end <= partition.clean_to:
            clean_bytes += segment.size_bytes
            continue
        is_young = settings.min_compaction_lag_ms > 0 and segment.timestamp_ms > now_ms - settings.min_compaction_lag_ms
        if is_young or segment.end > partition.last_stable_offset:
            break
        dirty_bytes += segment.size_bytes
        end = segment.end
        if segment.first_timestamp_ms < now_ms - settings.max_compaction_lag_ms:
            is_overdue = True
    exceeds_dirty_ratio = dirty_bytes > settings.min_cleanable_dirty_ratio * (clean_bytes + dirty_bytes)
    return end if dirty_bytes and (exceeds_dirty_ratio or is_overdue) else None
