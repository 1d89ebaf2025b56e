"""Memory use does not grow with the number of files. `python -m bench.backup` measures whole commands."""

import tracemalloc

import pytest

from orrery.backup import chunks
from orrery.backup.manifest import BackedUpCluster
from orrery.backup.repository import Repository
from orrery.backup.storage import FolderStorage
from orrery.backup.transaction import begin_backup
from tests.unit.orrery.backup.fake_cluster import iterate_chunks, verify_errors

pytestmark = pytest.mark.slow


async def peak_bytes(folder, count):
    repository = Repository(FolderStorage(folder))
    tracemalloc.start()
    try:
        for _ in range(2):
            async with begin_backup(repository, BackedUpCluster("", "", False, ["objects"], {}, "a")) as transaction:
                for number in range(count):
                    if not await transaction.writer.try_reuse_file(name := f"objects/{number}"):
                        await transaction.writer.add_file(name, iterate_chunks(b"%d" % (number % 3)))
                await transaction.finish_service("objects", [], {})
                await transaction.commit({}, 1)
        assert await verify_errors(repository) == {}
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


async def test_ten_times_as_many_files_need_no_more_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 16 << 10)
    monkeypatch.setattr("orrery.backup.storage.READ_BYTES", 16 << 10)
    small = await peak_bytes(tmp_path / "small", 250)
    large = await peak_bytes(tmp_path / "large", 2500)
    # An entry in memory for each file would take more than 100 bytes.
    assert large - small < 2250 * 40
