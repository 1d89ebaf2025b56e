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
        self._local_shards = {local_shard.group: local_shard for local_shard in local_shards}
        self._channel = channel
        self._logs_being_evicted: Mapping[str, object] = {}
        """The logs of the eviction in progress, by name. They are not reported as stored."""

    @property
    def _has_more_brokers_than_replicas(self) -> bool:
        """Whether some broker can be outside a partition's replicas. Otherwise every broker stores every segment."""
        broker_ids = self._node.numbers()
        return len(broker_ids) > REPLICAS_MIN

    async def run(self) -> None:
        """Periodically copies missing segments and evicts unassigned ones. Raises SyncFailed, which is fatal."""
        while True:
            await asyncio.sleep(coalesced_delay_s(RECONCILE_INTERVAL_S))
            if self._has_more_brokers_than_replicas:
                await self.query_incomplete_logs()
            for local_shard in self._local_shards.values():
                await self.copy_missing_segments(local_shard)
                await self.evict_unassigned_segments(local_shard)

    async def copy_missing_segments(self, local_shard: LocalShardStorage) -> None:
        """Copies the missing segments of assigned partitions, where a source is available. Raises SyncFailed."""
        store = local_shard.disk.store
        for name, segments in store.remote_segments.items():
            for segment in segments:
                if not self._must_store_partition(parse_log_name(name)):
                    continue
                # The segment may have been deleted while earlier segments were copied.
                if segment not in store.remote_segments.get(name, ()):
                    continue
                try:
                    await local_shard.copies.copy(MissingSegment(name, segment, 0))
                except SyncFailed:
                    raise
                except (OSError, LogCorrupted) as error:
                    _log.info("cannot copy a segment from any broker", extra={"log": name, "reason": str(error)})

    async def evict_unassigned_segments(self, local_shard: LocalShardStorage) -> None:
        """Evicts segments of unassigned partitions once all assigned replicas have them. Raises SyncFailed."""
        if not self._has_more_brokers_than_replicas:
            return
        candidates = await self._find_eviction_candidates(local_shard)
        if not candidates:
            return
        store = local_shard.disk.store
        self._logs_being_evicted = candidates
        try:
            responses = await self._query_peers(KeptRequest(group=local_shard.group, logs=candidates))
            for name, segments in candidates.items():
                key = parse_log_name(name)
                # The assignment may have changed while this task was waiting.
                if not self._is_evictable(local_shard.disk.partitions, key):
                    continue
                replicated_end = self._replicated_end_offset(name, key, responses)
                local_candidates = [segment for segment in store.local_segments(name) if segment in segments]
                to_evict = [segment for segment in local_candidates if segment.end <= replicated_end]
                if to_evict:
                    await store.remove_local_copies(name, to_evict)
        finally:
            self._logs_being_evicted = {}

    async def _find_eviction_candidates(self, local_shard: LocalShardStorage) -> dict[str, list[Segment]]:
        """Returns the local segments that may be evicted if the assigned replicas have them, by log name."""
        store = local_shard.disk.store
        partitions = local_shard.disk.partitions
        checkpointed_logs = local_shard.disk.checkpointed_logs
        candidates: dict[str, list[Segment]] = {}
        for count, partition in enumerate(tuple(partitions)):
            if count % PARTITIONS_PER_YIELD == 0:
                await asyncio.sleep(0)
            name = partition.log.name
            if name not in checkpointed_logs or not self._is_evictable(partitions, partition.key):
                continue
            # Only sealed, checkpointed segments: others may still be written, or replayed after a crash.
            sealed = checkpointed_logs[name].segments[:-1]
            segments = [segment for segment in store.local_segments(name) if segment in sealed]
            if segments:
                candidates[name] = segments
        return candidates

    def _replicated_end_offset(self, name: str, key: PartitionKey, responses: Mapping[int, KeptAnswer]) -> int:
        """Returns the offset up to which all assigned replicas of an evictable partition have stored its log."""
        end_offsets = []
        for broker_id in self._assigned_replicas(key):
            if broker_id not in responses:
                return 0
            end_offsets.append(responses[broker_id].ends.get(name, 0))
        return min(end_offsets)

    async def report_stored_logs(self, request: KeptRequest) -> KeptAnswer:
        """Reports the logs that this broker is still copying, and each requested log's checkpointed end offset."""
        await self._node.refresh_catalog()
        response = KeptAnswer()
        for local_shard in self._local_shards.values():
            disk = local_shard.disk
            incomplete = {*disk.store.remote_segments, *disk.pending_logs}
            response.copying.extend(name for name in incomplete if self._must_store_partition(parse_log_name(name)))
            if local_shard.group != request.group:
                continue
            corrupt = {segment.log for segment in disk.store.corrupt_segments}
            unavailable = incomplete.union(self._logs_being_evicted, corrupt)
            for name in request.logs:
                if name in disk.checkpointed_logs and name not in unavailable:
                    response.ends[name] = disk.checkpointed_logs[name].end
        return response

    async def query_incomplete_logs(self) -> Mapping[int, Collection[str]]:
        """Returns the logs that each broker is still copying, by broker ID. Unreachable brokers are omitted."""
        responses = await self._query_peers(KeptRequest())
        responses[self._node.id] = await self.report_stored_logs(KeptRequest())
        self._node.copying.clear()
        self._node.copying.update({broker: frozenset(response.copying) for broker, response in responses.items()})
        return self._node.copying

    async def _query_peers(self, request: KeptRequest) -> dict[int, KeptAnswer]:
        """Sends the request to all other brokers and returns their responses by broker ID."""
        peer_broker_ids = dict(self._node.numbers())  # By member ID.
        peer_broker_ids.pop(self._node.member, None)
        results = await asyncio.gather(*(self._query_peer(member_id, request) for member_id in peer_broker_ids))
        responses = zip(peer_broker_ids.values(), results, strict=True)
        return {broker_id: response for broker_id, response in responses if response is not None}

    async def _query_peer(self, member_id: int, request: KeptRequest) -> KeptAnswer | None:
        """Returns a member's response, or None if the member is unreachable."""
        channel = self._channel(member_id)
        if channel is None:
            return None
        try:
            return await SegmentsStub(channel).Kept(request, timeout=RPC_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return None

    def _assigned_replicas(self, key: PartitionKey) -> Sequence[int]:
        """Returns the partition's assigned replicas; empty if the possibly stale catalog does not have it."""
        topic_id, index = key
        topic = self._node.catalog.topic_by_id(topic_id)
        if topic is None or not 0 <= index < len(topic.shards):
            return ()
        return self._node.assigned_replicas(topic, index)

    def _must_store_partition(self, key: PartitionKey) -> bool:
        """Returns whether this broker is an assigned replica of the partition, or the assignment is unknown."""
        replicas = self._assigned_replicas(key)
        return not replicas or self._node.id in replicas

    def _is_evictable(self, partitions: Partitions, key: PartitionKey) -> bool:
        """Returns whether the partition's segments may be evicted. Compacted logs need all their segments."""
        partition = partitions.get(*key)
        if partition is None:
            return False
        has_been_compacted = partition.clean_to > 0
        if has_been_compacted or partition.compactions:
            return False
        if not self._node.id:  # This broker has no ID yet, so it cannot find itself among the assigned replicas.
            return False
        return not self._must_store_partition(key)
