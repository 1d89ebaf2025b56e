"""The repository lock. Without it, garbage collection would delete the chunks of a backup that is not yet committed.

The lock is a lease in a file that is only changed by conditional writes, so a successful renewal proves that no other
process has held the lock since it was acquired. Storage cannot fence deletions, so the holder renews the lease before
it commits or deletes anything. The file keeps the name and the fields that release 0.3 reads and writes.
"""

import asyncio
import os
import secrets
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec

from orrery.backup.storage import PreconditionFailed, Storage
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive, process_start_time
from runtime.decode_errors import DECODE_ERRORS

LOCK_FILE = "orrery-copies/running"
LEASE_S = 120.0
"""Seconds after its last renewal at which a repository lock held from another machine expires."""
RENEW_S = 20.0
RETRY_S = 2.0
RENEWAL_AGE_S_MAX = 5.0
"""Maximum age in seconds of the last lease renewal for `ensure_held` to skip a new renewal."""
WRITE_S_MAX = 30.0


class LockLost(OperatorError):
    """Another process has taken over the lock."""

    def __init__(self) -> None:
        super().__init__("another process has taken over the repository lock; run the command again when it has ended")


class Lease(msgspec.Struct, frozen=True):
    """The content of the lock file. A released lease has no host and a renewal time of zero."""

    host: str
    pid: int
    start: str
    """The start time of the process, which distinguishes it from a later one with the same id."""
    renewed_s: float = msgspec.field(name="told_s")
    owner: str = ""
    """A random token that identifies one acquisition of the lock."""
    pid_namespace: str = ""

    def is_held(self, now_s: float) -> bool:
        # Containers can share a host name without seeing each other's processes.
        if self.host == socket.gethostname() and self.pid_namespace in ("", _pid_namespace()):
            return is_alive(self.pid, self.start)
        # A time far in the future comes from a wrong clock, and must not block backups until then.
        return abs(now_s - self.renewed_s) < LEASE_S


class RepositoryLock:
    """One acquisition of the backup repository's lock. Every method may raise OSError."""

    def __init__(self, storage: Storage, now_s: Callable[[], float] = time.time) -> None:
        """Creates the lock. `now_s` must return wall-clock time, which advances while the host is suspended."""
        self._storage = storage
        self._now_s = now_s
        self._owner = secrets.token_hex(16)
        self._version: str | None = None
        """The lock file's version when it was last read or written, or None if the file did not exist."""
        self._renewed_s = 0.0
        self._is_lost = False
        """Whether the lock was released or taken over. It is never acquired again."""
        self._writing = asyncio.Lock()
        self.versions: set[str] = set()
        """The storage version IDs of the lock file that this holder is known to have written."""

    async def acquire(self) -> None:
        """Acquires the repository lock. Raises OperatorError if another process holds it."""
        lease, self._version = await self._read_lease()
        if lease is None or not lease.is_held(self._now_s()):
            with suppress(LockLost):
                await self.renew()
            # Some stores accept the condition and ignore it.
            lease, _ = await self._read_lease()
            if lease is not None and lease.owner == self._owner:
                return
        holder = f" (process {lease.pid} on {lease.host})" if lease is not None and lease.host else ""
        raise OperatorError(f"another backup is using the repository{holder}; try again when it has ended")

    async def renew(self) -> None:
        """Extends the lease on the backup repository's lock. Raises LockLost."""
        async with self._writing:
            now_s = self._now_s()
            pid = os.getpid()
            start = process_start_time(pid) or ""
            lease = Lease(socket.gethostname(), pid, start, now_s, self._owner, _pid_namespace())
            await self._write_lease(lease)
            self._renewed_s = now_s

    async def ensure_held(self) -> None:
        """Renews the lease unless it was renewed a moment ago. Raises LockLost."""
        if not self._is_lost:
            age_s = self._now_s() - self._renewed_s
            if 0 <= age_s < RENEWAL_AGE_S_MAX:
                return
        await self.renew()

    async def release(self) -> None:
        """Marks the lease as expired. Deleting the file could delete a successor's lease. Raises LockLost."""
        async with self._writing:
            await self._write_lease(Lease(host="", pid=0, start="", renewed_s=0.0, owner=self._owner))
            self._is_lost = True

    async def keep_renewing(self) -> None:
        """Renews the lease until it is lost. A failed renewal is retried."""
        delay_s = RENEW_S
        while True:
            await asyncio.sleep(delay_s)
            try:
                await self.renew()
                delay_s = RENEW_S
            except OSError:
                delay_s = RETRY_S
            except LockLost:
                return

    async def _write_lease(self, lease: Lease) -> None:
        try:
            async with asyncio.timeout(WRITE_S_MAX):
                await self._compare_and_swap(lease)
        except TimeoutError as error:
            raise TimeoutError(str(error) or f"writing {LOCK_FILE} took more than {WRITE_S_MAX:g} s") from error

    async def _compare_and_swap(self, lease: Lease) -> None:
        data = msgspec.json.encode(lease)
        while not self._is_lost:
            try:
                self._version = await self._storage.put_if_version(LOCK_FILE, data, self._version)
            except PreconditionFailed:
                # One of this process's writes may have succeeded although its response was lost.
                current, version = await self._read_lease()
                self._is_lost = current is None or current.owner != self._owner
                if not self._is_lost and version == self._version:
                    raise OSError(f"the storage rejects a valid conditional write to {LOCK_FILE}") from None
                self._version = version
                if current != lease:
                    continue
            self.versions.add(self._version or "")
            return
        raise LockLost

    async def _read_lease(self) -> tuple[Lease | None, str | None]:
        """Returns the lease (None if the lock file is invalid or missing) and the file's version (None if missing)."""
        try:
            data, version = await self._storage.get_versioned(LOCK_FILE)
        except FileNotFoundError:
            return None, None
        try:
            return msgspec.json.decode(data, type=Lease), version
        except DECODE_ERRORS:
            return None, version


@asynccontextmanager
async def hold_lock(storage: Storage, now_s: Callable[[], float] = time.time) -> AsyncIterator[RepositoryLock]:
    """Holds and renews the lock. Raises OperatorError if another process holds it; OSError."""
    lock = RepositoryLock(storage, now_s)
    await lock.acquire()
    renewal = asyncio.create_task(lock.keep_renewing())
    try:
        yield lock
    finally:
        renewal.cancel()
        await asyncio.wait([renewal])
        # An unreleased lease expires.
        with suppress(OSError, LockLost):
            await lock.release()


def _pid_namespace() -> str:
    try:
        return str(Path("/proc/self/ns/pid").readlink())
    except OSError:
        return ""
