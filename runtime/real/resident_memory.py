"""Watches the memory of the process, because estimates can be too low, and garbage can be large."""

import asyncio
import gc
import logging
import os
import sys
import time
from math import inf

from runtime.memory import release_free_memory

RELEASE_INTERVAL_S = 5.0
RELEASE_SHARE = 0.01
"""The share of the time that collections may take while the process is above its limit or growing."""
GROWTH_CHECK_S = 1.0
GROWTH_BYTES_MIN = 256 << 20
GROWTH_BYTES_PER_OBJECT_MIN = 512
"""A collection visits every object. Its pause must not cause an election, and Python itself collects small objects."""

_log = logging.getLogger(__name__)


def _private_bytes() -> int:
    """Returns the resident memory without mapped files, which the system can reclaim."""
    try:
        with open("/proc/self/statm", "rb") as file:
            _, resident, shared, *_ = map(int, file.read().split())
    except OSError:
        return 0
    return (resident - shared) * os.sysconf("SC_PAGE_SIZE")


def _release() -> None:
    gc.collect()  # It also empties the free lists, which keep Python's arenas allocated.
    release_free_memory()


async def collect_after_growth() -> None:
    """Collects garbage whenever large buffers have doubled the memory. It runs until cancelled.

    Python's own schedule counts objects, but a cycle of a few objects can hold a large request. For example, a
    cancelled task keeps the frames of its coroutines.
    """
    lowest_bytes = _private_bytes()
    while True:
        await asyncio.sleep(GROWTH_CHECK_S)
        used_bytes = _private_bytes()
        lowest_bytes = min(lowest_bytes, used_bytes)
        growth = used_bytes - lowest_bytes
        if growth <= max(lowest_bytes, GROWTH_BYTES_MIN) or not gc.isenabled():
            continue
        if growth > GROWTH_BYTES_PER_OBJECT_MIN * sys.getallocatedblocks():
            started_s = time.thread_time()
            _release()
            lowest_bytes = _private_bytes()
            await asyncio.sleep((time.thread_time() - started_s) / RELEASE_SHARE)


class ResidentMemory:
    """The limit of one process. It has no effect on a system without `/proc`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._next_release_s = -inf

    def is_exhausted(self) -> bool:
        """Returns whether the process exceeds the limit after it has returned its free memory. It is thread-safe."""
        if _private_bytes() <= self._bytes_max:
            return False
        if (started_s := time.monotonic()) > self._next_release_s:
            self._next_release_s = inf
            _release()
            self._next_release_s = started_s + max(RELEASE_INTERVAL_S, (time.monotonic() - started_s) / RELEASE_SHARE)
            if (used_bytes := _private_bytes()) > self._bytes_max:
                fields = {"used_bytes": used_bytes, "bytes_max": self._bytes_max}
                _log.warning("the process exceeds its memory limit, and admits fewer requests", extra=fields)
        return _private_bytes() > self._bytes_max
