"""Moves the leadership of Raft groups back to their preferred leaders.

When a member fails or stops, others take over its groups. It gets them back once it has been healthy for a while;
otherwise the last members of a rolling restart would lead nothing.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Generic, NamedTuple, TypeVar

from cluster.replica.interface import Replicated
from runtime import Clock
from runtime.timers import aligned_delay_s

_log = logging.getLogger(__name__)

STEADY_S = 30.0
"""Seconds for which a member must be caught up and have disk space before it regains Raft leadership."""
POLL_INTERVAL_S = 5.0

ResultT = TypeVar("ResultT")


class PreferredLeader(NamedTuple, Generic[ResultT]):
    """The preferred leader of a Raft group."""

    number: int
    """The group or shard number, for log messages."""
    replica: Replicated[ResultT]
    member: int


class LeadershipBalancer(Generic[ResultT]):
    """A balancer that transfers the leadership of this member's Raft groups to their preferred leaders."""

    def __init__(
        self,
        preferences: Callable[[], Iterable[PreferredLeader[ResultT]]],
        clock: Clock,
        disk_full_members: Collection[int],
    ) -> None:
        """Creates a balancer for the current `preferences`. It skips the `disk_full_members`."""
        self._preferences = preferences
        self._clock = clock
        self._disk_full_members = disk_full_members
        self._steady_since: dict[int, float] = {}
        """The time since which each group's preferred leader has been caught up, by group number."""

    async def run(self) -> None:
        while True:
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
            for number, replica, member in self.due_transfers(self._clock.monotonic_s()):
                _log.info("transferring a shard to its preferred leader", extra={"shard": number})
                replica.transfer_leadership(member)

    def due_transfers(self, now_s: float) -> Iterator[PreferredLeader[ResultT]]:
        for preference in self._preferences():
            number, replica, member = preference
            leadership = replica.leadership
            is_unable = member in replica.lagging_members or member in self._disk_full_members
            if not leadership.is_self or leadership.leader == member or is_unable:
                self._steady_since.pop(number, None)
            elif now_s - self._steady_since.setdefault(number, now_s) >= STEADY_S:
                # A failed transfer is retried as long as this member leads.
                yield preference
