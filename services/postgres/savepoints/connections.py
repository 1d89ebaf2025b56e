"""The connections of the savepoints. They stay open between frequent restores, because logins are slow."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TypeAlias

import asyncpg

from services.postgres.server.instance import Instance
from services.postgres.server.parameters import EXACT_TEXT, UNRECORDED_SESSION

Connection: TypeAlias = "asyncpg.Connection[asyncpg.Record]"
IDLE_S_MAX = 1.0
"""Seconds after which unused connections close. To drop or copy a database, the server waits 5 seconds for them."""
_SETTINGS = (
    *UNRECORDED_SESSION,
    *EXACT_TEXT,
    *("log_min_messages=fatal", "jit=off", "max_parallel_workers_per_gather=0", "synchronize_seqscans=off"),
    *("lock_timeout=100", "deadlock_timeout=5"),  # The deadlock check cancels an autovacuum that holds the lock.
    *("session_replication_role=replica", "synchronous_commit=local"),
)


class Connections:
    """At most one superuser's connection to each database."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._open: dict[str, Connection] = {}
        self._idle_timer: asyncio.TimerHandle | None = None

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Encloses each use of connections. An exception closes them, which ends their transactions."""
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        try:
            yield
        except BaseException:
            self.close()
            raise
        self._idle_timer = asyncio.get_running_loop().call_later(IDLE_S_MAX, self.close)

    async def to(self, database: str) -> Connection:
        connection = self._open.get(database)
        if connection is None or connection.is_closed():
            connection = await self._instance.open_connection(database, query_s_max=None)
            self._open[database] = connection
            await connection.execute(";".join(f"SET {setting}" for setting in _SETTINGS))
        return connection

    async def to_any(self) -> Connection:
        """Returns an open connection, or else one to the database that most likely needs it next."""
        for database in (*self._open, self._instance.section.database_name, self._instance.database):
            with suppress(asyncpg.InvalidCatalogNameError, asyncpg.ObjectNotInPrerequisiteStateError):
                return await self.to(database)
        return await self.to("template1")

    def close(self) -> None:
        for connection in self._open.values():
            connection.terminate()
        self._open.clear()
