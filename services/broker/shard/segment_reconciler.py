"""Copies and evicts segments so that a broker stores the partitions assigned to it: see `topics/placement.py`.

A broker evicts a segment only after all of the partition's assigned replicas have it on disk. It reports the segment as
missing before it queries them, so two brokers never evict in reliance on each other.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

import grpc.aio

from cluster.pb.orrery.broker.v1.segments_pb2 import KeptAnswer, KeptRequest
from cluster.pb.orrery.broker.v1.segments_pb2_grpc import SegmentsStub
from runtime import SyncFailed
from runtime.timers import coalesced_delay_s
from services.broker.node import BrokerNode
from services.broker.shard.checkpoint import ShardDisk
from services.broker.shard.partitions import PartitionKey, Partitions, parse_log_name
from services.broker.shard.segment_transfer import SegmentFetcher
from services.broker.topics.placement import REPLICAS_MIN
from storage.log import LogCorrupted, MissingSegment, Segment

_log = logging.getLogger(__name__)

RECONCILE_INTERVAL_S = 5.0
RPC_TIMEOUT_S = 5.0
PARTITIONS_PER_YIELD = 100


class LocalShardStorage(NamedTuple):
    """The local storage of one shard."""

    group: int
    disk: ShardDisk
    copies: SegmentFetcher


class SegmentReconciler:
    """Reconciles the segments that this broker stores with its replica assignments."""

    def __init__(
        self,
        node: BrokerNode,
        local_shards: Sequence[LocalShardStorage],
        channel: Callable[[int], grpc.aio.Channel | None],
    ) -> None:
        """Creates the reconciler. `channel` returns the channel to a member's internal port."""
        self._node = node
        self._local_shards = {each.group: each for each in local_shards}
        self._channel = channel
        self._logs_being_evicted: Mapping[str, object] = {}

    async def run(self) -> None:
        """Periodically copies missing segments and evicts unassigned ones. Raises SyncFailed, which is fatal."""
        while True:
            await asyncio.sleep(coalesced_delay_s(RECONCILE_INTERVAL_S))
            if len(self._node.numbers()) > REPLICAS_MIN:
                await self.query_incomplete_logs()
            for local_shard in self._local_shards.values():
                await self.copy_missing_segments(local_shard)
                await self.evict_unassigned_segments(local_shard)

    async def copy_missing_segments(self, local_shard: LocalShardStorage) -> None:
        """Copies the missing segments of assigned partitions, where a source is available. Raises SyncFailed."""
        store = local_shard.disk.store
        for name, segments in store.remote_segments.items():
            for segment in segments:
                # It may have been deleted while earlier segments were copied.
                if self._must_store_partition(parse_log_name(name)) and segment in store.remote_segments.get(name, ()):
                    try:
                        await local_shard.copies.copy(MissingSegment(name, segment, 0))
                    except SyncFailed:
                        raise
                    except (OSError, LogCorrupted) as error:
                        _log.info("cannot copy a segment from any broker", extra={"log": name, "reason": str(error)})

    async def evict_unassigned_segments(self, local_shard: LocalShardStorage) -> None:
        """Evicts segments of unassigned partitions once all assigned replicas have them. Raises SyncFailed."""
        if len(self._node.numbers()) <= REPLICAS_MIN:
            return
        store = local_shard.disk.store
        partitions = local_shard.disk.partitions
        stored = local_shard.disk.checkpointed_logs
        evictable: dict[str, list[Segment]] = {}
        for count, partition in enumerate(tuple(partitions)):
            if not count % PARTITIONS_PER_YIELD:
                await asyncio.sleep(0)
            name = partition.log.name
            if name in stored and self._is_evictable(partitions, partition.key):
                # Only sealed, checkpointed segments: others may still be written, or replayed after a crash.
                segments = [each for each in store.local_segments(name) if each in stored[name].segments[:-1]]
                if segments:
                    evictable[name] = segments
        if not evictable:
            return
        self._logs_being_evicted = evictable
        try:
            answers = await self._query_peers(KeptRequest(group=local_shard.group, logs=evictable))
            for name, segments in evictable.items():
                key = parse_log_name(name)
                ends = [
                    answers[each].ends.get(name, 0) if each in answers else 0 for each in self._assigned_replicas(key)
                ]
                if self._is_evictable(partitions, key):
                    kept = [each for each in store.local_segments(name) if each in segments and each.end <= min(ends)]
                    if kept:
                        await store.remove_local_copies(name, kept)
        finally:
            self._logs_being_evicted = {}

    async def report_stored_logs(self, request: KeptRequest) -> KeptAnswer:
        """Reports the logs that this broker is still copying, and each requested log's checkpointed end offset."""
        await self._node.refresh_catalog()
        answer = KeptAnswer()
        for local_shard in self._local_shards.values():
            absent = {*local_shard.disk.store.remote_segments, *local_shard.disk.pending_logs}
            answer.copying.extend(name for name in absent if self._must_store_partition(parse_log_name(name)))
            if local_shard.group == request.group:
                absent.update(
                    self._logs_being_evicted, (damage.log for damage in local_shard.disk.store.corrupt_segments)
                )
                stored = local_shard.disk.checkpointed_logs
                for name in request.logs:
                    if name in stored and name not in absent:
                        answer.ends[name] = stored[name].end
        return answer

    async def query_incomplete_logs(self) -> Mapping[int, Collection[str]]:
        """Returns the logs that each broker is still copying, by broker ID. Unreachable brokers are omitted."""
        answers = await self._query_peers(KeptRequest())
        answers[self._node.id] = await self.report_stored_logs(KeptRequest())
        self._node.copying.clear()
        self._node.copying.update({broker: frozenset(answer.copying) for broker, answer in answers.items()})
        return self._node.copying

    async def _query_peers(self, request: KeptRequest) -> dict[int, KeptAnswer]:
        """Sends the request to all other brokers and returns their responses by broker ID."""
        others = {member: number for member, number in self._node.numbers().items() if member != self._node.member}
        answers = await asyncio.gather(*(self._query_peer(member, request) for member in others))
        return {number: answer for number, answer in zip(others.values(), answers, strict=True) if answer is not None}

    async def _query_peer(self, member: int, request: KeptRequest) -> KeptAnswer | None:
        channel = self._channel(member)
        try:
            return None if channel is None else await SegmentsStub(channel).Kept(request, timeout=RPC_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return None

    def _assigned_replicas(self, key: PartitionKey) -> Sequence[int]:
        """Returns the partition's assigned replicas; empty if the possibly stale catalog does not have it."""
        topic = self._node.catalog.topic_by_id(key[0])
        return (
            self._node.assigned_replicas(topic, key[1]) if topic is not None and 0 <= key[1] < len(topic.shards) else ()
        )

    def _must_store_partition(self, key: PartitionKey) -> bool:
        replicas = self._assigned_replicas(key)
        return not replicas or self._node.id in replicas

    def _is_evictable(self, partitions: Partitions, key: PartitionKey) -> bool:
        """Returns whether the partition's segments may be evicted. Compacted logs need all their segments."""
        partition = partitions.get(*key)
        is_compacted = partition is None or bool(partition.compactions or partition.clean_to)
        return bool(self._node.id) and not is_compacted and not self._must_store_partition(key)
