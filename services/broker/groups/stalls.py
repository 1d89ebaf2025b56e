"""Detection of consumers that are alive but make no progress."""

import asyncio
import logging
from collections import deque
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from services.broker.groups.consumer_protocol import CONSUMER, assigned_partitions
from services.broker.groups.coordinator import GroupCoordinator, GroupView
from services.broker.groups.group import GroupState
from services.broker.groups.records import GroupMember
from services.broker.node import BrokerNode

SAMPLE_INTERVAL_S = 60.0
SAMPLES_KEPT = 5
"""Number of consumer offset samples kept. A consumer that has not advanced since the oldest is stalled."""
NOTICES_MAX = 20

_log = logging.getLogger(__name__)


class StalledPartition(NamedTuple):
    """A partition with unread records whose consumer makes no progress."""

    member: GroupMember
    topic: str
    partition: int
    offset: int
    since_ms: int
    """The time in milliseconds at which the consumer group's committed offset last changed."""


def find_stalled_partitions(
    view: GroupView, ends: Mapping[tuple[str, int], int], seen_ms: int
) -> list[StalledPartition]:
    """Returns the partitions whose consumers send heartbeats but make no progress.

    `ends` holds the log end offsets at `seen_ms`, some minutes ago. A consumer is stalled if it was lagging then and
    has not advanced since. Partitions without a committed offset are skipped, because their consumers may store offsets
    elsewhere.
    """
    _, record, group = view
    last_change_ms = record.rebalances[-1].ended_ms if record.rebalances else 0
    if group.state is not GroupState.STABLE or group.protocol_type != CONSUMER or last_change_ms > seen_ms:
        return []
    stalled = []
    for member in group.members:
        assignment = assigned_partitions(member.assignment) or {}
        for topic, partitions in assignment.items():
            if topic not in record.offsets:
                continue
            for partition in partitions:
                committed = record.offsets[topic].partitions.get(partition)
                if committed is None:
                    continue
                has_advanced = committed.moved_ms > seen_ms
                was_lagging = committed.offset < ends.get((topic, partition), 0)
                if was_lagging and not has_advanced:
                    stalled.append(StalledPartition(member, topic, partition, committed.offset, committed.moved_ms))
    return stalled


class StallDetector:
    """Monitors the groups that this broker coordinates for stalled consumers."""

    def __init__(self, node: BrokerNode, coordinator: GroupCoordinator) -> None:
        self.stalled: dict[str, list[StalledPartition]] = {}
        self._node = node
        self._coordinator = coordinator
        self._end_offset_samples: deque[tuple[int, dict[tuple[str, int], int]]] = deque(maxlen=SAMPLES_KEPT)
        """The time of each sample, and the log end offsets by topic and partition. The oldest sample is first."""

    async def run(self) -> None:
        while True:
            await asyncio.sleep(SAMPLE_INTERVAL_S)
            self.check_for_stalls()

    def check_for_stalls(self) -> None:
        """Detects consumer groups that make no progress, by comparing committed offsets with past log end offsets."""
        views = self._coordinator.active_groups()
        stalled = {}
        if len(self._end_offset_samples) == SAMPLES_KEPT:
            seen_ms, ends = self._end_offset_samples[0]
            for view in views:
                if partitions := find_stalled_partitions(view, ends, seen_ms):
                    stalled[view.name] = partitions
        for name in stalled.keys() - self.stalled.keys():
            _log.warning("a consumer makes no progress", extra={"group": name, "stalled": len(stalled[name])})
        self.stalled = stalled
        consumed: set[tuple[str, int]] = set()
        for view in views:
            for topic, offsets in view.record.offsets.items():
                consumed.update((topic, number) for number in offsets.partitions)
        now_ms = self._node.now_ms()
        end_offsets = {(topic, number): self._node.log_end_offset(topic, number) for topic, number in consumed}
        self._end_offset_samples.append((now_ms, end_offsets))

    def stall_warnings(self) -> Iterator[str]:
        """Yields a warning for each stalled partition, for `orrery status`."""
        now_ms = self._node.now_ms()
        reported = 0
        for name, partitions in self.stalled.items():
            for member, topic, number, offset, since_ms in partitions:
                if reported == NOTICES_MAX:
                    return
                reported += 1
                yield (
                    f"consumer group {name}: {member.client_id} at {member.client_host} has not moved for "
                    f"{(now_ms - since_ms) // 60_000} min in {topic}/{number}, where "
                    f"{self._node.log_end_offset(topic, number) - offset} records wait"
                )
