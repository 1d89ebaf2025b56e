"""Enforces etcd's --quota-backend-bytes. Like the full-disk alarm, the quota alarm clears automatically."""

import asyncio
import logging
from collections.abc import Callable

from runtime.timers import aligned_delay_s
from services.kv.mvcc.store import MvccStore

POLL_INTERVAL_S = 0.1
"""Seconds between checks of the store's size. Writes in between may exceed the quota."""

_log = logging.getLogger(__name__)


class Quota:
    """Periodically compares a store's size with its quota."""

    def __init__(self, store: Callable[[], MvccStore], bytes_max: int) -> None:
        """Creates a quota that limits the store's size to `bytes_max`. 0 disables the quota."""
        self._store = store
        self._bytes_max = bytes_max
        self.exceeded_reason = ""
        """The reason for rejecting writes that grow the store; empty while it is below the quota."""

    async def run(self) -> None:
        """Checks the database size against the quota periodically. Returns immediately if no quota is set."""
        while self._bytes_max:
            self.update_quota_status()
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))

    def update_quota_status(self) -> None:
        store = self._store()
        was_over = bool(self.exceeded_reason)
        # Check the total size first: it bounds the bytes in use, which some engines compute slowly.
        is_over = 0 < self._bytes_max <= store.engine.size_bytes and self._bytes_max <= store.used_bytes
        self.exceeded_reason = (
            f"the quota of {self._bytes_max:,} bytes is reached: delete keys, and compact" if is_over else ""
        )
        if is_over != was_over:
            _log.log(
                *(
                    (logging.ERROR, self.exceeded_reason)
                    if is_over
                    else (logging.INFO, "the store is below its quota again")
                )
            )
