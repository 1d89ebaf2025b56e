"""Follows the transactions of a server: whether any is running, and to which blocks they have written."""

import asyncio
from dataclasses import dataclass, replace

from cluster.external.directory import DATA
from services.postgres.savepoints.connections import Connections
from services.postgres.savepoints.wal import UNLOGGED, RelationFile, Wal
from services.postgres.server.instance import Instance

_TRANSACTION_COUNT = "age('3'::xid)"
"""An expression that grows by one for each transaction that writes rows, also unlogged ones, or a sequence's WAL."""
_PROBE = f"""
    WITH locks AS (
        SELECT * FROM pg_locks WHERE locktype NOT IN ('virtualxid', 'advisory')
            AND pid IS DISTINCT FROM pg_backend_pid()
            AND (pid IS NULL OR (SELECT backend_type FROM pg_stat_get_activity(pid)) <> 'autovacuum worker')
    )
    SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint,
        {_TRANSACTION_COUNT},
        EXISTS (SELECT FROM locks WHERE mode ~ '^(Share|(ShareRow|Access)?Exclusive)Lock'),
        ARRAY(SELECT relation FROM locks WHERE locktype = 'relation'),
        (pg_current_wal_insert_lsn() - '0/0')::bigint,
        (pg_current_wal_lsn() - '0/0')::bigint,
        (SELECT pid FROM pg_stat_get_activity(NULL) WHERE backend_type = 'checkpointer'),
        ARRAY(SELECT slot_name::text FROM pg_get_replication_slots() WHERE NOT temporary OR plugin IS NOT NULL)
"""  # noqa: S608
_FORMAT = "SELECT timeline_id, bytes_per_wal_segment, wal_block_size FROM pg_control_checkpoint(), pg_control_init()"
_FLUSH = "SELECT pg_logical_emit_message(true, 'orrery', '')"
"""A transaction whose commit flushes the WAL, and that changes no data."""


@dataclass(frozen=True, slots=True)
class Probe:
    """The result of _PROBE. The server determines the fields in this order."""

    wal_before: int
    """A position before all records of the transactions that are not counted."""
    transaction_count: int
    is_busy: bool
    """Whether a transaction has uncommitted writes, or a lock that blocks writes."""
    locked_relations: list[int]
    wal_after: int
    """A position after all records of the counted transactions, unless one is busy."""
    wal_written: int
    checkpointer_pid: int | None
    """It changes with a crash, which empties unlogged tables and discards unwritten WAL."""
    slots: list[str]
    """The replication slots, except for those of backups."""


class Monitor:
    """Reports each write at least once after its transaction has ended."""

    def __init__(self, instance: Instance, connections: Connections) -> None:
        self._instance = instance
        self._connections = connections
        self._wal: Wal | None = None
        self._last: Probe | None = None
        """The latest probe at which no transaction was busy, and up to which all writes are reported."""

    async def probe(self) -> Probe:
        connection = await self._connections.to_any()
        (row,) = await connection.fetch(_PROBE)
        return Probe(*row)

    async def poll(self) -> tuple[Probe, dict[RelationFile, set[int]] | None]:
        """Returns a probe, and the written blocks of each file, or None if that may be any block."""
        last = self._last
        probe = await self.probe()
        files: dict[RelationFile, set[int]] | None
        if last is None or last.checkpointer_pid != probe.checkpointer_pid:
            files = None
        elif last.transaction_count == probe.transaction_count:
            files = {}
        else:
            wal = await self._open_wal()
            if probe.wal_written < probe.wal_after:  # A transaction has aborted, or committed asynchronously.
                connection = await self._connections.to_any()
                await connection.execute(_FLUSH)
                probe = replace(probe, transaction_count=probe.transaction_count + 1)
            files = await asyncio.to_thread(wal.written_blocks, last.wal_before, probe.wal_after)
            if files is not None:
                files[UNLOGGED] = set()
        if not probe.is_busy:
            self._last = probe
        return probe, files

    async def skip_own_writes(self, transaction_count: int) -> None:
        """Skips the WAL since the last poll if the count is as expected, which proves that no client has written."""
        probe = await self.probe()
        if probe.transaction_count == transaction_count:
            self._last = probe

    async def _open_wal(self) -> Wal:
        if self._wal is None:
            connection = await self._connections.to_any()
            (row,) = await connection.fetch(_FORMAT)
            self._wal = Wal(self._instance.node_dir / DATA / "pg_wal", self._instance.installation.major, *row)
        return self._wal


def count_guard(transaction_count: int) -> str:
    """Returns a statement that divides by zero unless the count is as expected, and then counts its own transaction."""
    return f"SELECT 1 / ({_TRANSACTION_COUNT} = {transaction_count})::int, pg_current_xact_id()"
