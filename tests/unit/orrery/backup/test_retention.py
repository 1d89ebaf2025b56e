"""Backup retention with `--keep`, and garbage collection."""

import pytest

from orrery.backup.chunks import chunk_path
from orrery.backup.repository import Repository, manifest_path
from plugin.backup.service import RESTORE_TERM_INCREMENT
from tests.unit.orrery.backup.fake_cluster import back_up, verify_errors
from tests.unit.orrery.backup.memory_storage import MemoryStorage

KV = {"kv/state": b"keys"}
OBJECTS = {"objects/state": b"objects"}


@pytest.fixture
def repository():
    return Repository(MemoryStorage())


async def name_of(repository, files, **options):
    return (await back_up(repository, files, **options))[0].name


async def test_retention_is_per_cluster(repository):
    other = await name_of(repository, KV, identity="other")
    own = [await name_of(repository, {"kv/state": bytes([number])}, keep=2) for number in range(4)]
    assert await repository.list_names() == [other, *own[2:]]
    assert await verify_errors(repository) == {}
    assert sum(len(data) == 1 for data in repository.storage.files.values()) == 2


async def test_retention_is_per_service(repository):
    full = await name_of(repository, KV | OBJECTS)
    kv = [await name_of(repository, KV, keep=1) for _ in range(2)]
    assert await repository.list_names() == [full, kv[1]]
    objects = await name_of(repository, OBJECTS, keep=1)
    assert await repository.list_names() == [kv[1], objects]


async def test_a_damaged_backup_does_not_replace_the_last_good_one_of_a_service(repository, capsys):
    full = await name_of(repository, KV | OBJECTS)
    damaged, _ = await back_up(repository, {"objects/state": b"later"})
    del repository.storage.files[chunk_path(damaged.services["objects"].index[0])]
    await back_up(repository, KV, keep=1)
    assert full in await repository.list_names()
    assert "older backups of objects are kept" in capsys.readouterr().err


async def test_nothing_is_collected_while_a_manifest_is_unreadable(repository, capsys):
    files = repository.storage.files
    path = manifest_path(await name_of(repository, OBJECTS))
    manifest, files[path] = files[path], b"unreadable for now"
    await back_up(repository, KV, keep=1)
    assert "No space is freed" in capsys.readouterr().err
    files[path] = manifest
    assert await verify_errors(repository) == {}


async def test_garbage_collection_ignores_foreign_files(repository):
    files = repository.storage.files
    chunk = f"orrery-chunks/ab/{'ab' * 32}"
    own = {chunk, f"{chunk}.x1y2.unfinished", f"orrery-data/{'0f' * 8}/kv/1/7-2"}
    foreign = {"notes.txt", "orrery-chunks/ab/notes.txt", "orrery-data/state.json", "orrery-data/data/kv-1/raft/log"}
    files |= dict.fromkeys(own | foreign, b"")
    await back_up(repository, KV)
    assert files.keys() & (own | foreign) == foreign


@pytest.mark.parametrize("identity", ["", "new"])
async def test_a_backup_without_identity_expires_if_the_logs_continue_from_it(repository, identity):
    await back_up(repository, KV, identity="", position=(100, 2))
    for index in (110, 120):
        await back_up(repository, KV, identity=identity, position=(index, 2))
    last = await name_of(repository, KV, identity=identity, position=(130, 3), keep=1)
    assert await repository.list_names() == [last]


@pytest.mark.parametrize("identity", ["", "new"])
@pytest.mark.parametrize(
    ("token", "position"),
    [("other", (200, 2)), ("token", (5, 1)), ("token", (200, 2 + RESTORE_TERM_INCREMENT))],
    ids=["another cluster", "rebuilt", "restored"],
)
async def test_a_successor_never_expires_a_backup_without_identity(repository, identity, token, position):
    old = await name_of(repository, KV, identity="", position=(100, 2))
    for each in (position, (1000, position[1] + 5), (2000, position[1] + 5)):
        last = await name_of(repository, KV, identity=identity, token=token, position=each, keep=1)
    assert await repository.list_names() == [old, last]
