"""Frees the memory that a burst of messages leaves in a Raft group's log and memtable."""

import asyncio
from collections.abc import Callable
from typing import Any

from cluster.replica.shards import ShardSet
from runtime.memory import release_free_memory
from runtime.timers import aligned_delay_s

IDLE_CHECK_INTERVAL_S = 1.0
STORED_BYTES_PER_INTERVAL = 4 << 20
IDLE_INTERVALS_MAX = 60
"""A larger store must be idle for longer, because a few flushes start a compaction that can rewrite all of it."""
IDLE_LOG_BYTES_MAX = 256 << 10
"""A message takes about four times its size in the log and the memtable together."""


async def release_when_idle(shards: ShardSet[Any], activity: Callable[[], object]) -> None:
    """Releases memory once whenever the result of `activity` has changed, and then stays the same for long enough."""
    released = activity()
    intervals = 0
    while True:
        before = activity()
        await asyncio.sleep(aligned_delay_s(IDLE_CHECK_INTERVAL_S))
        intervals = intervals + 1 if before == activity() else 0
        stored_bytes = sum(each.engine.size_bytes for each in shards.shards)
        if released != before and intervals >= min(1 + stored_bytes // STORED_BYTES_PER_INTERVAL, IDLE_INTERVALS_MAX):
            released = before
            intervals = 0
            await shards.release_idle_memory(IDLE_LOG_BYTES_MAX)
            release_free_memory()
