"""The savepoints of a kv with one member. See `cluster.service.savepoints`.

A savepoint is a snapshot of the user group, which a rollback installs. The system group is never rolled back, because
the registry and the users' replicas follow its revisions. If an application has changed it, kv restarts from files.
"""

import logging
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from cluster.replica.interface import ReplicaError
from cluster.replica.replica import Replica
from runtime import Disk
from runtime.disk import File
from services.kv.mvcc.store import KvChange
from services.kv.node import SystemGroup, UserKeysRaftGroup
from services.kv.state_machine import ChangeObserver, Result
from services.kv.system_records import is_application_heartbeat, is_own_record

FILE_NAME = "savepoint.tmp"
READ_BYTES = 256 << 10

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _SystemVersion:
    """The version of the applications' data in the system group."""

    revision: int
    """The revision of an application's last write."""
    remaining_ttls_s: dict[int, int]
    """The checkpointed TTL of each lease of an application, which an advance of the clock changes."""


@dataclass(slots=True)
class _Savepoint:
    snapshot: File
    """The user group's snapshot. The file has no name, so it is not copied with the data directory."""
    index: int
    """The last log index at which the user group was known to equal the snapshot."""
    system: _SystemVersion


class KvSavepoints(ChangeObserver):
    """Implements `Savepoints`. The Raft groups must be running."""

    def __init__(
        self,
        users: UserKeysRaftGroup,
        replica: Replica[Result],
        system: SystemGroup,
        disk: Disk,
        own_nodes: Collection[str],
    ) -> None:
        """`replica` is that of `users`. `own_nodes` are the names under which Orrery's nodes register."""
        self._users = users
        self._replica = replica
        self._system = system
        self._disk = disk
        self._own_nodes = own_nodes
        self._savepoints: dict[str, _Savepoint] = {}
        self._application_revision = 0
        system.machine.add_observer(self)

    async def set(self, name: str) -> None:
        await self.release(name)
        if not self._is_only_member():
            return
        await self._users.catch_up()
        await self._system.catch_up()
        try:
            self._savepoints[name] = await self._save()
        except OSError as error:
            _log.warning("failed to set a savepoint; a restore will restart kv", extra={"reason": str(error)})

    async def roll_back(self, name: str) -> bool:
        savepoint = self._savepoints.get(name)
        if savepoint is None or not self._is_only_member() or savepoint.system != self._system_version():
            return False
        self._system.lessor.restart_expiry()
        self._users.lessor.restart_expiry()
        if self._replica.status.last_index == savepoint.index:
            return True
        try:
            # Pending commands, such as the expiry of a lease, must not be applied to the restored state.
            await self._replica.propose(b"", timeout_s=self._users.settings.request_timeout_s)
        except ReplicaError:
            return False
        await self._replica.replace_state(partial(self._install, savepoint))
        return True

    async def release(self, name: str) -> None:
        savepoint = self._savepoints.pop(name, None)
        if savepoint is not None:
            await savepoint.snapshot.close()

    async def release_all(self) -> None:
        for name in list(self._savepoints):
            await self.release(name)

    def on_changes(self, changes: Sequence[KvChange], *, more: bool = False) -> None:
        for change in changes:
            if not is_own_record(change.key, self._own_nodes):
                self._application_revision = change.revision

    def _is_only_member(self) -> bool:
        return len(self._replica.current_and_pending_members) == 1

    def _system_version(self) -> _SystemVersion:
        remaining_ttls_s = {}
        for lease in self._system.machine.store.leases:
            if is_application_heartbeat(lease, self._own_nodes):
                remaining_ttls_s[lease.id] = lease.remaining_ttl_s
        return _SystemVersion(self._application_revision, remaining_ttls_s)

    async def _save(self) -> _Savepoint:
        """Writes the current state to a new savepoint. Raises OSError."""
        with suppress(FileNotFoundError):  # A crash may have left the file.
            await self._disk.remove(FILE_NAME)
        file = await self._disk.open(FILE_NAME, create=True, private=True)
        try:
            await self._disk.remove(FILE_NAME)
            while not self._replica.group.batch_complete.is_set():
                await self._replica.group.batch_complete.wait()
            savepoint = _Savepoint(file, self._replica.status.applied_index, self._system_version())
            offset = 0
            for chunk in self._users.machine.snapshot():
                await file.pwrite([chunk], offset)
                offset += len(chunk)
        except BaseException:
            await file.close()
            raise
        return savepoint

    async def _install(self, savepoint: _Savepoint) -> None:
        await self._users.roll_back(_read_chunks(savepoint.snapshot))
        savepoint.index = self._replica.status.applied_index


async def _read_chunks(file: File) -> AsyncIterator[bytes]:
    offset = 0
    while chunk := await file.pread(READ_BYTES, offset):
        yield chunk
        offset += len(chunk)
