"""A full disk, a storage that does not respond, and a backup that is removed while it is read."""

import asyncio
import errno

import pytest

from orrery.backup import lock
from orrery.backup.actions import run_action
from orrery.backup.repository import Repository
from orrery.backup.restoring import restore
from orrery.backup.storage import FolderStorage
from orrery.backup.verify import verify
from orrery.main import main
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from tests.unit.orrery.backup.fake_cluster import back_up, verify_errors
from tests.unit.orrery.backup.memory_storage import MemoryStorage


async def test_a_backup_can_be_removed_from_a_full_disk(tmp_path, monkeypatch):
    repository = Repository(FolderStorage(tmp_path))
    manifest, _ = await back_up(repository, {"kv/state": b"keys"})

    def write(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(FolderStorage, "_write", write)
    assert await run_action("remove", str(tmp_path), manifest.name, None, as_json=True) == 0
    assert not list(tmp_path.glob("orrery-chunks/*/*"))


async def test_a_backup_that_fills_the_disk_deletes_its_chunks():
    class SmallDisk(MemoryStorage):
        async def before(self, operation, name):
            if operation == "put" and len(self.files) >= 8:
                raise OSError(errno.ENOSPC, "No space left on device")

    repository = Repository(SmallDisk())
    await back_up(repository, {"kv/state": b"keys"})
    before = set(repository.storage.files)
    with pytest.raises(OSError, match="No space"):
        await back_up(repository, {f"kv/{number}": bytes([number]) for number in range(10)})
    assert set(repository.storage.files) == before
    await back_up(repository, {"kv/state": b"fewer keys"})
    assert await verify_errors(repository) == {}


async def test_a_timeout_of_the_lock_has_a_message(monkeypatch):
    class Stalled(MemoryStorage):
        async def put_if_version(self, name, data, version):
            await asyncio.Event().wait()

    monkeypatch.setattr(lock, "WRITE_S_MAX", 0)
    with pytest.raises(TimeoutError, match="writing orrery-copies/running"):
        await back_up(Repository(Stalled()), {"kv/state": b"keys"})


@pytest.mark.parametrize("command", ["restore", "verify"])
async def test_a_backup_that_expires_while_it_is_read_is_not_reported_as_damaged(tmp_path, command):
    writer = Repository(MemoryStorage())
    manifest, _ = await back_up(writer, {"kv/state": b"old"})

    class Overtaken(MemoryStorage):
        async def before(self, operation, name):
            if name.startswith("orrery-chunks/"):
                await back_up(writer, {"kv/state": b"new"}, keep=1)

    reader = Repository(Overtaken(writer.storage.files))
    if command == "verify":
        reading = anext(verify(reader, manifest.name))
    else:
        reading = restore(reader, "", ClusterDirectory(str(tmp_path / "new")), [], None, exact=False)
    with pytest.raises(OperatorError, match="was removed while it was being read"):
        await reading
    assert not (tmp_path / "new").exists()


def test_a_file_system_error_during_the_restore_of_a_snapshot_file_is_a_message(tmp_path, capsys):
    (tmp_path / "file").touch()
    assert main(["restore", str(tmp_path / "file"), "--data-dir", str(tmp_path / "file")]) == 1
    assert "Not a directory" in capsys.readouterr().err
