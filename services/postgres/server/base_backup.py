"""Streams a base backup of the primary to `orrery backup`, which therefore needs no PostgreSQL and no password."""

import asyncio
import secrets
import shutil
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, suppress
from typing import TypeAlias

import asyncpg
import grpc
import grpc.aio

from cluster.pb.orrery.replica.v1 import snapshots_pb2 as pb
from cluster.pipeline.root_token import RootTokenCheck
from cluster.replica.snapshot_service import CHUNK_BYTES, BackupTimeRecorder
from cluster.service import Process
from services.postgres.server.instance import CONNECTION_ERRORS, Instance
from services.postgres.server.unlogged import exported_rows

Context: TypeAlias = "grpc.aio.ServicerContext[object, object]"
FREE_BYTES_MIN = 64 << 20
"""Space for four WAL segments. A backup starts new ones, and the server stops if it cannot allocate them."""


class BaseBackupService(BackupTimeRecorder):
    """Serves the output of `pg_basebackup` as the snapshot of a single group, to the holders of the cluster key."""

    def __init__(self, process: Process, instance: Instance, cluster_keys: Sequence[bytes]) -> None:
        super().__init__(process.runtime.disk, process.metrics)
        self._instance = instance
        self._root = RootTokenCheck(cluster_keys, "a backup")

    async def Groups(self, request: pb.GroupsRequest, context: Context) -> pb.GroupsAnswer:  # noqa: N802
        await self._root.check_call(context)
        return pb.GroupsAnswer(groups=[1])

    async def RecordBackup(self, request: pb.RecordBackupRequest, context: Context) -> pb.RecordBackupResponse:  # noqa: N802
        await self._root.check_call(context)
        return await super().RecordBackup(request, context)

    async def Read(self, request: pb.ReadSnapshotRequest, context: Context) -> AsyncIterator[pb.SnapshotPiece]:  # noqa: N802
        """Yields a tar archive with its WAL. The status is UNAVAILABLE if a repetition can succeed on any member."""
        await self._root.check_call(context)
        if shutil.disk_usage(self._instance.node_dir).free < FREE_BYTES_MIN:
            message = f"the disk is full: the server needs {FREE_BYTES_MIN:,} free bytes in {self._instance.node_dir}"
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, message)
        try:
            async with self._instance.connect() as connection, AsyncExitStack() as stack:
                await _prepare(connection, context)
                export = await stack.enter_async_context(exported_rows(self._instance))
                program = await self._start_program(label=export)
                assert program.stdout is not None
                assert program.stderr is not None
                errors = asyncio.ensure_future(program.stderr.read())
                try:
                    while data := await program.stdout.read(CHUNK_BYTES):
                        yield pb.SnapshotPiece(data=data)
                    await program.wait()
                finally:
                    with suppress(ProcessLookupError):
                        program.kill()
                    while await program.stdout.read(CHUNK_BYTES):  # The pipe closes once it has been read.
                        pass
                if program.returncode:
                    await connection.execute("SELECT")  # This fails if the cause is a shutdown or a demotion.
                    message = "; ".join((await errors).decode(errors="replace").splitlines()[-4:])
                    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, message or "pg_basebackup was killed")
        except asyncpg.ConfigurationLimitExceededError as error:
            message = f"{error.args[0]}; drop one, or raise max_replication_slots in postgres.parameters"
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, message)
        except CONNECTION_ERRORS as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error) or "the server does not respond")

    async def _start_program(self, label: str) -> asyncio.subprocess.Process:
        instance = self._instance
        return await asyncio.create_subprocess_exec(
            instance.installation.program("pg_basebackup"),
            *(f"--host={instance.socket_dir}", f"--port={instance.port}", f"--username={instance.login[0]}"),
            *("--no-password", "--pgdata=-", "--format=tar", "--wal-method=fetch", "--checkpoint=fast"),
            f"--label={label}",  # A restore finds the export of the unlogged rows through it.
            # HOME belongs to the server's user, but this program runs as the node's.
            env=instance.environment | {"HOME": "/nonexistent", "PGPASSWORD": instance.login[1]},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            limit=CHUNK_BYTES,
        )


async def _prepare(connection: "asyncpg.Connection[asyncpg.Record]", context: Context) -> None:
    """Checks that the server is the current primary, and makes it keep its WAL until the connection closes."""
    if await connection.fetchval("SELECT pg_is_in_recovery()"):
        await context.abort(grpc.StatusCode.UNAVAILABLE, "the server is not the primary")
    if names := await connection.fetchval("SELECT string_agg(spcname, ', ') FROM pg_tablespace WHERE oid >= 16384"):
        message = f"tablespaces are not supported; move their tables to pg_default, and drop {names}"
        await context.abort(grpc.StatusCode.FAILED_PRECONDITION, message)
    # A deposed primary lacks acknowledged commits. It cannot commit a write, because no replica confirms it.
    try:
        await connection.execute("SET LOCAL synchronous_commit = on; SELECT lo_unlink(lo_create(0))")
    except TimeoutError:
        await connection.execute("SELECT")  # This waits for the cancellation, without which the session would remain.
        await context.abort(grpc.StatusCode.UNAVAILABLE, "no replica confirms the primary's commits")
    slot = f"orrery_backup_{secrets.token_hex(4)}"
    await connection.execute("SELECT pg_create_physical_replication_slot($1, true, temporary => true)", slot)
