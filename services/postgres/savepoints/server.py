"""The savepoints of a standalone server.

A savepoint has a file with the rows of each table, which it shares with other savepoints until the table changes. To
roll back is to run one transaction in each database that differs. Sessions keep their own state: settings, prepared
statements, temporary tables, advisory locks and LISTEN.
"""

import asyncio
import logging
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import asyncpg

from cluster.external.directory import DATA, read_server_file
from services.postgres.savepoints.connections import Connections
from services.postgres.savepoints.database import Database, Image, SavedRows
from services.postgres.savepoints.monitor import Monitor, Probe, count_guard
from services.postgres.savepoints.relations import Kind
from services.postgres.server import system_settings
from services.postgres.server.instance import CONNECTION_ERRORS, Instance

WAIT_S_MAX = 1.0
"""Seconds for which a rollback waits for running transactions, and a savepoint for a lock."""
ATTEMPTS_MIN = 10
POLL_S = 0.002
_FILE_PREFIX = "savepoint-"
"""The start of the names of saved rows. They are in the keeper's temporary directory, which no copy includes."""
_LIST_DATABASES = "SELECT oid, datname FROM pg_database WHERE datallowconn"
_TRANSIENT_ERRORS = (
    asyncpg.LockNotAvailableError,
    # The others mean that the session has ended. Test suites end all sessions before they drop a database.
    asyncpg.AdminShutdownError,
    asyncpg.ConnectionDoesNotExistError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    ConnectionError,
)

_log = logging.getLogger(__name__)


class NeedsRestart(Exception):
    """A savepoint cannot be reached while the server runs. The argument is the reason."""


@dataclass(frozen=True, slots=True)
class Savepoint:
    """The state of the server."""

    images: dict[int, Image]
    """The image of each database, by OID."""
    system_settings: bytes
    slots: list[str]


class ServerSavepoints:
    """The `cluster.service.savepoints.Savepoints` of a standalone server."""

    def __init__(self, instance: Instance) -> None:
        self._connections = Connections(instance)
        self._instance = instance
        self._monitor = Monitor(instance, self._connections)
        self._databases: dict[int, Database] = {}
        self._savepoints: dict[str, Savepoint] = {}

    async def set(self, name: str) -> None:
        self._savepoints.pop(name, None)
        try:
            with closing(self._connections), self._connections.in_use():  # The application may now copy template1.
                self._savepoints[name] = await self._save()
        except CONNECTION_ERRORS as error:
            _log.info("cannot set a savepoint, so its restore restarts the server", extra={"reason": repr(error)})
        self._remove_unused_files()

    async def roll_back(self, name: str) -> bool:
        if name not in self._savepoints:
            return False
        try:
            await self._restore(self._savepoints[name])
        except (NeedsRestart, *CONNECTION_ERRORS) as error:
            _log.info("the restore must restart the server", extra={"reason": repr(error)})
            return False
        return True

    async def release(self, name: str) -> None:
        self._savepoints.pop(name, None)
        self._remove_unused_files()

    async def _save(self) -> Savepoint:
        before = await self._find_suspects()
        connection = await self._connections.to_any()
        earlier = self._databases
        rows = await connection.fetch(_LIST_DATABASES)
        self._databases = {}
        for oid, name in rows:
            is_known = oid in earlier and earlier[oid].name == name
            self._databases[oid] = earlier[oid] if is_known else Database(oid, name)
        images = await self._save_databases()
        after = await self._monitor.probe()
        if before.is_busy or after.transaction_count != before.transaction_count:
            # A transaction may have committed to a saved table, and to another that was taken for unchanged.
            for database in self._databases.values():
                database.suspect(None)
            images = await self._save_databases()
        return Savepoint(images, self._read_system_settings(), after.slots)

    async def _save_databases(self) -> dict[int, Image]:
        images = {}
        for oid, database in self._databases.items():
            connection = await self._connections.to(database.name)
            await connection.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL lock_timeout = '{WAIT_S_MAX}s'")
            await database.inspect(connection)
            images[oid] = await database.save(connection, f"{self._instance.socket_dir}/{_FILE_PREFIX}")
            await connection.execute("COMMIT")
        return images

    async def _restore(self, savepoint: Savepoint) -> None:
        """Restores all databases, and tries again while transactions interfere."""
        if self._read_system_settings() != savepoint.system_settings:
            raise NeedsRestart("ALTER SYSTEM has changed a parameter")
        if not savepoint.images.keys() <= self._databases.keys():
            raise NeedsRestart("a database has been dropped")
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + WAIT_S_MAX
        attempts = 0
        while attempts < ATTEMPTS_MIN or clock() < deadline_s:
            attempts += 1
            with suppress(*_TRANSIENT_ERRORS), self._connections.in_use():
                probe = await self._find_suspects()
                if not probe.is_busy:
                    await self._compare(savepoint, probe)
                    if await self._refill(savepoint, probe):
                        return
            await asyncio.sleep(POLL_S)
        raise NeedsRestart("a transaction has uncommitted writes or holds a lock")

    async def _compare(self, savepoint: Savepoint, probe: Probe) -> None:
        """Inspects the suspects. Raises NeedsRestart if more than rows and sequences differ."""
        if probe.slots != savepoint.slots:
            raise NeedsRestart("the replication slots have changed")
        for oid, image in savepoint.images.items():
            database = self._databases[oid]
            if database.has_suspects:
                await database.inspect(await self._connections.to(database.name))
            if database.schema != image.schema:
                raise NeedsRestart("the schema, the roles or the databases have changed")
            if probe.slots and any(relation.kind is Kind.TABLE for relation in database.differences(image)):
                raise NeedsRestart("the consumer of a replication slot would receive the refilled rows")

    async def _refill(self, savepoint: Savepoint, probe: Probe) -> bool:
        """Refills the databases that differ. Returns False if a transaction has interfered."""
        count = probe.transaction_count
        for oid, image in savepoint.images.items():
            database = self._databases[oid]
            if database.differences(image):
                connection = await self._connections.to(database.name)
                # If a transaction has written since the probe, the refill would undo only a part of it.
                if not await database.refill(connection, image, count_guard(count), probe.locked_relations):
                    return False
                count += 1
        if count != probe.transaction_count:
            await self._monitor.skip_own_writes(count)
        return True

    async def _find_suspects(self) -> Probe:
        probe, files = await self._monitor.poll()
        if files is None or files:
            for database in self._databases.values():
                database.suspect(files)
        return probe

    def _read_system_settings(self) -> bytes:
        return read_server_file(self._instance.node_dir / DATA / system_settings.FILE, 1 << 16)

    def _remove_unused_files(self) -> None:
        contents = [database.contents for database in self._databases.values()]
        for savepoint in self._savepoints.values():
            contents += [image.contents for image in savepoint.images.values()]
        used = {content.path for each in contents for content in each.values() if isinstance(content, SavedRows)}
        for path in Path(self._instance.socket_dir).glob(f"{_FILE_PREFIX}*"):
            if str(path) not in used:
                path.unlink()
