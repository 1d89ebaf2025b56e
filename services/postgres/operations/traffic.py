"""The workload of `orrery chaos`: SERIALIZABLE transactions on lists, in a database of their own.

Every transaction appends. Its commit therefore waits until a replica has everything that it has read and written. A
read-only transaction does not wait: it can be stale on a former primary, and can see a commit that a failover discards.
"""

import asyncio
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Any, ClassVar, TypeAlias

import asyncpg

from lab.sim.scenario_config import InvariantViolation
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from services.postgres.server.instance import CONNECTION_ERRORS

Step: TypeAlias = list[Any]
"""`["append", key, element]` or `["r", key, elements]`."""

CLIENTS = 4
ACTIVE_KEYS = 8
APPENDS_PER_KEY = 16
STEPS_MAX = 4
AUDIT_KEYS_MAX = 200
PAUSE_MS_MAX = 40
RETRY_PAUSE_S = 0.2
TIMEOUT_S = 3.0
DDL_TIMEOUT_S = 30.0
ROLLBACKS = (asyncpg.SerializationError, asyncpg.DeadlockDetectedError, asyncpg.LockNotAvailableError)
READ = "SELECT elements FROM lists WHERE key = $1"
APPEND = (
    "INSERT INTO lists VALUES ($1, ARRAY[$2::int]) ON CONFLICT (key) DO UPDATE SET elements = lists.elements || $2::int"
)


class PostgresTraffic(Traffic):
    """Checks that transactions that write are strictly serializable, and that no acknowledged commit is lost."""

    service = "postgres"
    model = "list-append"
    failover_s_max = 30.0
    settings: ClassVar[Mapping[str, str]] = {
        "default_transaction_isolation": "serializable",
        "deadlock_timeout": "50ms",
        "lock_timeout": "1s",  # Otherwise abandoned sessions would queue behind a commit that waits for a replica.
    }

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self._database = site.run
        self._connections: dict[str, asyncpg.Connection] = {}
        self._elements = count()
        self._last_key = 0
        self._acknowledged: set[tuple[int, int]] = set()
        """The key and the element of each acknowledged append."""

    async def prepare(self) -> None:
        while True:
            with suppress(*CONNECTION_ERRORS):
                with suppress(asyncpg.DuplicateDatabaseError):
                    await self._execute(f'CREATE DATABASE "{self._database}" TEMPLATE template0')
                table = "CREATE TABLE IF NOT EXISTS lists (key int PRIMARY KEY, elements int[] NOT NULL)"
                return await self._execute(table, self._database)
            await asyncio.sleep(RETRY_PAUSE_S)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._run_client(f"client-{number + 1}") for number in range(CLIENTS)]

    async def audit(self) -> None:
        stored: set[tuple[int, int]] = set()
        acknowledged = set(self._acknowledged)
        keys = range(self._last_key + 1)
        for first in keys[::AUDIT_KEYS_MAX]:
            reads: list[Step] = [["r", key, None] for key in keys[first : first + AUDIT_KEYS_MAX]]
            while True:
                append: Step = ["append", 0, next(self._elements)]
                steps = await self.transact("auditor", [*reads, append])
                if steps:
                    break
                await asyncio.sleep(RETRY_PAUSE_S)
            for _, key, elements in steps[:-1]:
                stored.update((key, element) for element in elements or ())
        if lost := acknowledged - stored:
            key, element = min(lost)
            counts = f"{len(lost)} of {len(acknowledged)}"
            raise InvariantViolation("lost", f"{counts} acknowledged appends are lost, such as {element} in key {key}")

    async def clean_up(self) -> None:
        while self._connections:
            _, connection = self._connections.popitem()
            connection.terminate()
        with suppress(*CONNECTION_ERRORS):
            await self._execute(f'DROP DATABASE IF EXISTS "{self._database}" WITH (FORCE)')

    async def transact(self, client: str, steps: Sequence[Step], pause_ms_max: int = 0) -> list[Step] | None:
        """Runs and records a transaction. Returns its steps with the results of the reads if it is acknowledged."""
        try:
            connection = self._connections.pop(client, None) or await self._connect(self._database)
        except CONNECTION_ERRORS:
            await asyncio.sleep(RETRY_PAUSE_S)
            return None
        invocation = self.history.invoke(client, "txn", None, [*steps])
        results: list[Step] = []
        warnings: list[object] = []
        is_committing = False
        is_reusable = False

        def on_warning(_: object, message: object) -> None:
            warnings.append(message)

        try:
            await connection.execute("BEGIN")
            for kind, key, value in steps:
                if kind == "append":
                    await connection.execute(APPEND, key, value)
                    results.append([kind, key, value])
                else:
                    results.append([kind, key, await connection.fetchval(READ, key)])
                await asyncio.sleep(self.site.runtime.random.integer(0, pause_ms_max + 1) / 1000)
            connection.add_log_listener(on_warning)
            is_committing = True
            await connection.execute("COMMIT")
            connection.remove_log_listener(on_warning)
            if warnings:  # A cancelled wait for a replica reports success, although the commit is only local.
                self.history.info(invocation, error=str(warnings[0]))
                return None
            self.history.ok(invocation, [*results])
            self._acknowledged.update((key, value) for kind, key, value in steps if kind == "append")
            is_reusable = True
        except CONNECTION_ERRORS as error:
            is_rollback = isinstance(error, ROLLBACKS)
            summary, _, _ = f"{type(error).__name__}: {error}".partition("\n")
            if is_committing and not is_rollback:  # The outcome is unknown.
                self.history.info(invocation, error=summary)
            else:
                self.history.fail(invocation, error=summary)
            if is_rollback:
                with suppress(*CONNECTION_ERRORS):
                    connection.remove_log_listener(on_warning)
                    is_reusable = is_committing  # A failed COMMIT has already ended the transaction.
                    if not is_committing:
                        is_reusable = bool(await connection.execute("ROLLBACK"))
            return None
        finally:
            if is_reusable:
                self._connections[client] = connection
            else:  # After a timeout, asyncpg sends a cancel request, which could hit a later statement.
                connection.terminate()
        return results

    async def _run_client(self, name: str) -> None:
        random = self.site.runtime.random
        while not self.stopping.is_set():
            length = random.integer(1, STEPS_MAX + 1)
            append_position = random.integer(0, length)
            steps = []
            for position in range(length):
                # One step always appends, and each of the others with a probability of 1/4.
                appends = position == append_position or random.integer(0, 4) == 0
                steps.append(self._draw_step(appends=appends))
            await self.transact(name, steps, PAUSE_MS_MAX)

    def _draw_step(self, *, appends: bool) -> Step:
        """Returns a step on one of the active keys, which advance so that the lists stay short."""
        element = next(self._elements) if appends else None
        if element is not None:
            self._last_key = ACTIVE_KEYS - 1 + element // APPENDS_PER_KEY
        key = max(0, self._last_key - self.site.runtime.random.integer(0, ACTIVE_KEYS))
        return ["append" if appends else "r", key, element]

    async def _execute(self, statement: str, database: str | None = None) -> None:
        connection = await self._connect(database)
        try:
            await connection.execute(statement, timeout=DDL_TIMEOUT_S)
        finally:
            connection.terminate()

    async def _connect(self, database: str | None) -> asyncpg.Connection:
        return await asyncpg.connect(
            self.site.secrets["DATABASE_URL"],
            database=database,
            timeout=2 * TIMEOUT_S,
            command_timeout=TIMEOUT_S,
            server_settings=dict(self.settings),
        )


TRAFFIC = PostgresTraffic
