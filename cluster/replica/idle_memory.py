"""Frees the memory that a burst of writes leaves in the logs and memtables of Raft groups."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from cluster.replica.shards import ShardSet
from runtime.memory import release_free_memory
from runtime.timers import aligned_delay_s

CHECK_INTERVAL_S = 1.0
STORED_BYTES_PER_IDLE_S = 4 << 20
IDLE_S_MAX = 60


async def release_when_idle(
    shards: ShardSet[Any],
    activity: Callable[[], object],
    *,
    release: Callable[[], Awaitable[None]] | None = None,
    idle_s: float | None = None,
    log_bytes_max: int | None = None,
) -> None:
    """Releases memory once after each period of activity. Runs until cancelled.

    The node is idle when the result of `activity` has stayed the same for `idle_s`, which by default grows with the
    size of the shards. Logs that exceed `log_bytes_max` are then compacted. `release` frees the service's own memory
    and returns it to the operating system; the default only does the latter.
    """
    activity_at_release = activity()
    unchanged_s = 0.0
    while True:
        previous = activity()
        await asyncio.sleep(aligned_delay_s(CHECK_INTERVAL_S))
        if activity() != previous:
            unchanged_s = 0.0
            continue
        unchanged_s += CHECK_INTERVAL_S
        if previous == activity_at_release:
            continue
        required_s = _default_idle_s(shards) if idle_s is None else idle_s
        if unchanged_s < required_s:
            continue
        activity_at_release = previous
        unchanged_s = 0.0
        await shards.release_idle_memory(log_bytes_max)
        if release is None:
            release_free_memory()
        else:
            await release()


def _default_idle_s(shards: ShardSet[Any]) -> float:
    """Returns a longer time for a larger store, because a few flushes start a compaction that can rewrite all of it."""
    stored_bytes = sum(shard.engine.size_bytes for shard in shards.shards)
    return min(1 + stored_bytes // STORED_BYTES_PER_IDLE_S, IDLE_S_MAX)
