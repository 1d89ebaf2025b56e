"""Stores the files of a base backup, and restores them as the data directory from which the first member starts."""

import asyncio
import re
import subprocess
import tarfile
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path, PurePosixPath

import grpc.aio
import msgspec

from cluster.external.directory import DATA, INITIAL_DATA
from cluster.pb.orrery.replica.v1 import snapshots_pb2 as pb
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsStub
from plugin.backup.files import BackupReader, BackupWriter, DamagedBackup, GroupRecord
from plugin.backup.service import RestoredMember, ServiceBackup
from plugin.backup.source import RPC_TIMEOUT_S, PeerClient, PeerReplicaHost
from plugin.backup.tar_stream import read_tar
from plugin.errors import OperatorError
from runtime import Disk
from runtime.decode_errors import DECODE_ERRORS
from services.postgres.server import unlogged
from services.postgres.server.installation import Installation, find_installation
from services.postgres.server.parameters import UNLOGGED_EXPORTS

FORMAT = 1
CONTENTS = "postgres/contents.json"
FILES = "postgres/data/"
FAILOVER_S_MAX = 60.0
_EXPORT_LABEL = re.compile(rf"^LABEL: ({UNLOGGED_EXPORTS}/\w++)$", re.MULTILINE)


class Contents(msgspec.Struct):
    """The stored description of a base backup. Paths are relative to the data directory, and to FILES."""

    format: int
    major: int = 0
    directories: list[str] = []
    files: list[str] = []


class PostgresBackup(ServiceBackup):
    """Stores each file separately, so that backups share the chunks of unchanged tables."""

    restored_entry = INITIAL_DATA

    def has_data(self, data_dir: Path) -> bool:
        return super().has_data(data_dir) or (data_dir / DATA / "PG_VERSION").exists()

    async def back_up(self, source: PeerClient, backup: BackupWriter, scratch: Disk) -> dict[int, GroupRecord]:
        async def download(member: PeerReplicaHost) -> GroupRecord:
            stub = SnapshotsStub(member.channel)
            began_ms = int(source.clock.wall_s() * 1000)
            await stub.Groups(pb.GroupsRequest(), timeout=RPC_TIMEOUT_S)  # A paused node would block the stream.
            call = stub.Read(pb.ReadSnapshotRequest(group=1))
            try:
                await _store_archive((piece.data async for piece in call), backup)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
                    raise OperatorError(f"cannot back up postgres: {error.details()}") from error
                raise
            finally:
                call.cancel()
            return GroupRecord(CONTENTS, 0, 0, (began_ms, int(source.clock.wall_s() * 1000) + 1))

        await source.list_groups()  # This fails at once if all members are stopped.
        return {1: await source.call_any_member(download, FAILOVER_S_MAX)}

    async def restore(
        self, backup: BackupReader, groups: Mapping[int, GroupRecord], members: Sequence[RestoredMember], scratch: Disk
    ) -> None:
        first = members[0]
        contents = await _read_contents(backup)
        assert first.runtime is not None, "the other members are not restored, but clone the first"
        installation = _require_version(contents.major, str(first.settings.get("postgres.bin_dir", "")))
        data = Path(first.data_dir, INITIAL_DATA)
        for name in ("", *contents.directories):
            (data / name).mkdir(mode=0o700, parents=True, exist_ok=True)
        for name in contents.files:
            await backup.copy_to_disk(FILES + name, first.runtime.disk, f"{INITIAL_DATA}/{name}")
        await asyncio.to_thread(_verify, installation, data)
        if export := _EXPORT_LABEL.search((data / "backup_label").read_text(errors="replace")):
            unlogged.mark_pending(data, export[1])
        # Patroni would resume with the old cluster's parameters.
        (data / "patroni.dynamic.json").unlink(missing_ok=True)


async def _store_archive(archive: AsyncIterator[bytes], backup: BackupWriter) -> None:
    backup.begin_service()
    contents = Contents(FORMAT)
    async for entry, data in read_tar(archive):
        name = str(PurePosixPath(entry.name))
        if entry.isdir():
            contents.directories.append(name)
        elif entry.type == tarfile.REGTYPE:
            contents.files.append(name)
            await backup.add_file(FILES + name, data)
        else:
            raise OperatorError(f"cannot back up postgres: {name} is a link, as in a tablespace")
    contents.major = int(await backup.read_all(FILES + "PG_VERSION"))
    await backup.add_bytes(CONTENTS, msgspec.json.encode(contents))


async def _read_contents(backup: BackupReader) -> Contents:
    try:
        contents = msgspec.json.decode(await backup.read_all(CONTENTS), type=Contents)
    except DECODE_ERRORS as error:
        raise DamagedBackup(f"{CONTENTS} cannot be decoded: {error}") from error
    if contents.format != FORMAT:
        raise DamagedBackup(f"{CONTENTS} has format {contents.format}, but this release reads only format {FORMAT}")
    if any(name.startswith("/") or ".." in name.split("/") for name in contents.directories + contents.files):
        raise DamagedBackup(f"{CONTENTS} names a file outside the data directory")
    return contents


def _require_version(major: int, bin_dir: str) -> Installation:
    # The old cluster's `bin_dir` may not exist on this machine.
    for directory in (bin_dir, ""):
        try:
            return find_installation(directory, major=major)
        except ValueError:
            continue
    raise OperatorError(
        f"the backup was written by PostgreSQL {major}, and no other major version can read it. Install version"
        f" {major} and put its programs on PATH, or leave postgres out with --services; nothing was restored"
    )


def _verify(installation: Installation, data: Path) -> None:
    """Checks the files against the server's manifest, and that the WAL for the recovery is complete."""
    command = [installation.program("pg_verifybackup"), "--exit-on-error", str(data)]
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise DamagedBackup(f"the backup of postgres is damaged: {'; '.join(done.stderr.splitlines())}")
    (data / "backup_manifest").unlink()


BACKUP = PostgresBackup
