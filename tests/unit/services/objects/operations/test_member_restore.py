"""The restore of one member's object data."""

from unittest.mock import AsyncMock, Mock

from plugin.backup.service import RestoredMember
from services.objects.operations import backup
from services.objects.records import Blob, Drive


async def test_a_member_that_receives_no_drive_reads_no_blob(monkeypatch):
    async def live_blobs(_):
        yield [Blob(bytes(16), 4, 4, 1, (1,))]

    drive = Drive(number=1, id=bytes(16), node="objects-1", zone="objects-1", capacity_bytes=1 << 30)
    monkeypatch.setattr(backup, "_read_drives", AsyncMock(return_value=[drive]))
    monkeypatch.setattr(backup, "_live_blobs", live_blobs)
    members = [RestoredMember("objects-1", 1, 1, None), RestoredMember("objects-2", 2, 1, Mock())]
    reader = Mock()
    await backup.ObjectsBackup.restore_external_data(Mock(), reader, members, [])
    reader.read.assert_not_called()
