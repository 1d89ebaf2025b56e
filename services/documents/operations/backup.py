"""Backs up the document store so that a restore shows no partial transaction and no diverging index.

The shards are read at different times, so the backup pauses everything that spans Raft groups: commit decisions, the
delivery of index changes, and table changes. Every committed transaction is then in each of its shards' snapshots, as
locks or as items, and every index change is in its index or in an outbox. The restored cluster completes both.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

from cluster.pb.orrery.documents.v1 import backups_pb2 as pb
from cluster.pb.orrery.documents.v1.backups_pb2_grpc import BackupsStub
from cluster.replica.bootstrap import BootstrapState
from cluster.replica.commands import encode
from plugin.backup.files import BackupWriter, GroupRecord, read_stream_from_disk, write_stream_to_disk
from plugin.backup.service import ServiceBackup
from plugin.backup.source import PeerClient, PeerReplicaHost
from plugin.errors import OperatorError
from runtime import Disk
from services.documents.state.catalog import CATALOG_GROUP, PauseCatalog, RecoverCatalog
from services.documents.state.maintenance import PauseShard, RecoverShard

ATTEMPTS_MAX = 3
PAUSE_MS = 15_000
"""The time after which the service resumes if the backup process dies."""
RENEWAL_INTERVAL_S = 3.0
RPC_TIMEOUT_S = 12.0


async def pause(source: PeerClient, backup_id: bytes, duration_ms: int, *, is_new: bool = False) -> bool:
    """Starts, extends or ends a pause, and returns whether it was never interrupted. Raises OperatorError."""

    async def call(member: PeerReplicaHost) -> bool:
        request = pb.PauseRequest(backup=backup_id, duration_ms=duration_ms, is_new=is_new)
        response: pb.PauseResponse = await BackupsStub(member.channel).Pause(request, timeout=RPC_TIMEOUT_S)
        return response.is_intact

    return await source.call_any_member(call)


async def _renew(source: PeerClient, backup_id: bytes) -> None:
    while True:
        await asyncio.sleep(RENEWAL_INTERVAL_S)
        with suppress(OperatorError):  # The final check detects a pause that has expired.
            await pause(source, backup_id, PAUSE_MS)


class DocumentsBackup(ServiceBackup):
    """Backs up and restores the document store."""

    async def back_up(self, source: PeerClient, backup: BackupWriter, scratch: Disk) -> dict[int, GroupRecord]:
        for _ in range(ATTEMPTS_MAX):
            groups = await source.list_groups()
            backup_id = source.random.bytes(16)
            await pause(source, backup_id, PAUSE_MS, is_new=True)
            renewal = asyncio.create_task(_renew(source, backup_id))
            try:
                # The snapshots go to the local disk first, so that a slow repository does not prolong the pause.
                records = await self._download(source, groups, scratch)
            finally:
                renewal.cancel()
                is_intact = await pause(source, backup_id, 0)
            if is_intact:
                for group, record in records.items():
                    await backup.add_file(record.file, read_stream_from_disk(scratch, f"documents-group-{group}"))
                return records
        raise OperatorError("the document store resumed its transactions before the backup had read it; try again")

    async def _download(self, source: PeerClient, groups: list[int], scratch: Disk) -> dict[int, GroupRecord]:
        records: dict[int, GroupRecord] = {}
        while groups:
            group = groups.pop(0)

            async def store(_: str, chunks: AsyncIterator[bytes], group: int = group) -> None:
                await write_stream_to_disk(chunks, scratch, f"documents-group-{group}")

            records[group] = await self.back_up_group(source, group, store)
            groups += self._child_groups.pop(group, ())
        return records

    def recovery_commands(self, group: int) -> Sequence[bytes]:
        return [encode(RecoverCatalog() if group == CATALOG_GROUP else RecoverShard())]

    async def transform_snapshots_for_restore(self, seeds: list[BootstrapState], taken_ms: int) -> list[BootstrapState]:
        """Ends the pause that the snapshots contain."""
        resumed = []
        for seed in seeds:
            command_type = PauseCatalog if seed.group == CATALOG_GROUP else PauseShard
            end_pause = command_type(b"", 0, False)
            resumed.append(seed._replace(commands=[encode(end_pause)]))
        return resumed


BACKUP = DocumentsBackup
