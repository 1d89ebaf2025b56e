"""Ends a blocking program whose memory grows beyond a limit, before the machine runs out of memory."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from runtime.memory import resident_bytes

POLL_INTERVAL_S = 0.02


@contextmanager
def limit_memory(growth_bytes_max: int, report: Callable[[], None]) -> Iterator[None]:
    """Calls `report` in another thread and exits with 1 if the RSS grows by more than the limit within the block.

    A library call that holds the GIL delays the check. RLIMIT_AS and RLIMIT_DATA are no alternative: they count the
    address space that allocators and threads reserve, which depends on the number of cores.
    """
    limit, ended = resident_bytes() + growth_bytes_max, threading.Event()

    def watch() -> None:
        while not ended.wait(POLL_INTERVAL_S):
            if resident_bytes() > limit:
                try:
                    report()
                finally:
                    os._exit(1)  # The main thread may be in a library that cannot be interrupted.

    thread = threading.Thread(target=watch, name="memory limit", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
