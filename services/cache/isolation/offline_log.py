"""The on-disk log of writes that a node accepted without a majority, retained until they are merged."""

import asyncio
import logging
from collections import deque
from itertools import count

from cluster.replica.batching import first_batch
from runtime import Runtime, SyncFailed
from services.cache.isolation.merging import OfflineLogEntry, decode_entry, encode_entry
from storage.wal import Wal, WalCorrupted

DIRECTORY = "isolation"
SEGMENT_BYTES = 8 << 20
"""The size of an offline log segment. The log is truncated only at segment boundaries."""
BYTES_MAX = 256 << 20
"""The maximum size in bytes of the offline log, which is also held in memory."""

_log = logging.getLogger(__name__)


class OfflineLog:
    """The writes that a node accepted without a majority and that are not yet merged, in timestamp order."""

    def __init__(self, runtime: Runtime) -> None:
        """Creates an empty log without reading the disk. Callers should use `open` instead."""
        self._runtime = runtime
        self._wal: Wal | None = None
        """The write-ahead log, or None until this node first loses its majority."""
        self._entries: deque[tuple[int, bytes]] = deque()
        """The timestamp and the encoded form of each entry."""
        self._bytes = 0
        self._last_sync: asyncio.Future[int] | None = None
        """A future that completes when all entries appended so far are synced to disk."""

    @staticmethod
    async def open(runtime: Runtime) -> "OfflineLog":
        """Loads the entries left by a previous process. Raises OSError."""
        log = OfflineLog(runtime)
        if await runtime.disk.exists(DIRECTORY):
            await log.open_wal()
        return log

    async def open_wal(self) -> None:
        """Opens the WAL for appending, in the first numbered folder that is not corrupted. Raises OSError."""
        numbers = count(1)
        while self._wal is None:
            runtime = self._runtime
            folder = f"{DIRECTORY}/{next(numbers)}"
            try:
                wal, records = await Wal.open(
                    runtime.disk, folder, random=runtime.random, clock=runtime.clock, segment_bytes_max=SEGMENT_BYTES
                )
                async for _, data in records:
                    self._add_in_memory(decode_entry(data).time, data)
                self._wal = wal
            except WalCorrupted as error:
                # Entries before the damage are offered at each start and merged once. The folder is left for the
                # operator.
                _log.critical(
                    "the offline log is corrupted; some writes accepted without a majority are lost",
                    extra={"reason": str(error)},
                )

    def _add_in_memory(self, time: int, data: bytes) -> None:
        self._entries.append((time, data))
        self._bytes += len(data)

    @property
    def last_timestamp(self) -> int:
        """The timestamp of the last entry, or 0 if the log is empty."""
        return self._entries[-1][0] if self._entries else 0

    @property
    def is_full(self) -> bool:
        return self._bytes >= BYTES_MAX

    @property
    def pending_sync(self) -> "asyncio.Future[int] | None":
        """A future that completes when all entries are synced, or None if they already are."""
        return None if self._last_sync is None or self._last_sync.done() else self._last_sync

    @property
    def failure(self) -> SyncFailed | None:
        """The sync failure that requires the process to exit, if any."""
        return self._wal.failure if self._wal is not None else None

    def append(self, entry: OfflineLogEntry) -> None:
        """Appends an entry, which is durable once `pending_sync` completes. Raises SyncFailed."""
        assert self._wal is not None
        data = encode_entry(entry)
        self._last_sync = self._wal.append([data])
        self._add_in_memory(entry.time, data)

    def oldest_entries(self, size: int) -> list[bytes]:
        """Returns the oldest entries that fit in `size` bytes, but at least one if there are any."""
        return first_batch((data for _, data in self._entries), bytes_max=size, size=len)

    async def drop_through(self, until: int) -> None:
        """Drops the entries up to timestamp `until`, which the cluster has merged."""
        while self._entries:
            timestamp, data = self._entries[0]
            if timestamp > until:
                break
            self._entries.popleft()
            self._bytes -= len(data)
        if not self._entries and self._wal is not None:
            await self._wal.drop_before(self._wal.next_lsn)

    async def close(self) -> None:
        """Closes the WAL. Raises SyncFailed."""
        if self._wal is not None:
            await self._wal.close()
