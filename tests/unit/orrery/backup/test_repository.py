"""Deduplication, repair, encryption and manifests."""

import hashlib
import random
import subprocess

import pytest

from orrery.backup.manifest import decode_manifest
from orrery.backup.repository import Repository, manifest_path, next_backup_name, read_passphrase
from orrery.backup.storage import FolderStorage
from plugin.backup.files import DamagedBackup
from plugin.errors import OperatorError
from tests.unit.orrery.backup.fake_cluster import back_up, read_back, verify_errors
from tests.unit.orrery.backup.memory_storage import MemoryStorage

DATA = random.Random(1).randbytes(700)
FILES = {"kv/state": b"a secret state", "objects/blob-1": DATA, "objects/empty": b""}


def path_of(data):
    digest = hashlib.sha256(data).hexdigest()
    return f"orrery-chunks/{digest[:2]}/{digest}"


@pytest.mark.parametrize("passphrase", [None, b"open sesame"])
async def test_unchanged_data_is_stored_once(tmp_path, passphrase):
    await back_up(Repository(FolderStorage(tmp_path), passphrase), FILES)
    repository = Repository(FolderStorage(tmp_path), passphrase)
    manifest, writer = await back_up(repository, FILES, keep=1)
    assert writer.new_bytes == 0
    assert await repository.list_names() == [manifest.name]
    assert await read_back(repository, manifest.name, FILES) == FILES
    assert manifest.services["objects"].size == len(DATA)
    assert all(path.stat().st_mode & 0o077 == 0 for path in tmp_path.rglob("*"))


async def test_git_ignores_a_backup_but_not_the_files_beside_it(tmp_path):
    (tmp_path / "app.py").touch()
    await back_up(Repository(FolderStorage(tmp_path)), FILES)
    assert untracked_files(tmp_path) == ["app.py"]


def untracked_files(folder):
    subprocess.run(["git", "init", "--quiet"], cwd=folder, check=True)
    return subprocess.check_output(["git", "ls-files", "--others", "--exclude-standard"], cwd=folder, text=True).split()


async def test_another_cluster_with_the_same_file_names_gets_its_own_data():
    repository = Repository(MemoryStorage())
    first, _ = await back_up(repository, FILES, identity="old")
    other = {name: data[::-1] for name, data in FILES.items()}
    second, _ = await back_up(repository, other, identity="new")
    assert await read_back(repository, first.name, FILES) == FILES
    assert await read_back(repository, second.name, FILES) == other


@pytest.mark.slow
@pytest.mark.parametrize("passphrase", [None, b"open sesame"])
@pytest.mark.parametrize("fault", ["flipped", "truncated", "missing"])
async def test_verify_names_any_damaged_chunk_and_the_next_backup_repairs_it(passphrase, fault):
    storage = MemoryStorage()
    repository = Repository(storage, passphrase)
    first, _ = await back_up(repository, FILES)
    for path in [name for name in storage.files if name.startswith("orrery-chunks/")]:
        data = storage.files.pop(path)
        if fault != "missing":
            storage.files[path] = data[:-1] + (bytes([data[-1] ^ 1]) if fault == "flipped" else b"")
        assert path in (await verify_errors(repository))[first.name][0]
        with pytest.raises(DamagedBackup, match=path):
            await read_back(repository, first.name, FILES)
        manifest, writer = await back_up(repository, FILES)
        assert writer.repaired == (fault != "missing")
        assert await read_back(repository, manifest.name, FILES) == FILES
        assert await verify_errors(repository) == {}


async def test_skip_verify_reads_no_data_but_replaces_missing_chunks():
    storage = MemoryStorage()
    read = []
    repository = Repository(storage)
    await back_up(repository, FILES)
    del storage.files[path_of(b"a secret state")]

    async def before(operation, name):
        read.append(name)

    storage.before = before
    await back_up(repository, FILES, verifies=False)
    assert path_of(DATA[:256]) not in read
    assert await verify_errors(repository) == {}


async def test_encryption_hides_content_and_content_hashes():
    first = MemoryStorage()
    second = MemoryStorage()
    for storage in (first, second):
        await back_up(Repository(storage, b"open sesame"), FILES, token="cluster-token")
    everything = b"".join(name.encode() + data for name, data in first.files.items())
    for secret in (b"a secret state", b"objects/blob", b"cluster-token", DATA[:16], path_of(DATA[:256])[-64:].encode()):
        assert secret not in everything
    assert not [name for name in first.files.keys() & second.files.keys() if name.startswith("orrery-chunks/")]


@pytest.mark.parametrize(("passphrase", "message"), [(None, "is encrypted"), (b"wrong", "passphrase is wrong")])
async def test_an_encrypted_repository_needs_its_passphrase(passphrase, message):
    storage = MemoryStorage()
    await back_up(Repository(storage, b"open sesame"), FILES)
    before = set(storage.files)
    with pytest.raises(OperatorError, match=message):
        await back_up(Repository(storage, passphrase), FILES, keep=1)
    with pytest.raises(OperatorError, match=message):
        await Repository(storage, passphrase).find_manifest("")
    assert set(storage.files) == before


async def test_encryption_can_be_turned_on_for_an_existing_repository(capsys):
    storage = MemoryStorage()
    plain, _ = await back_up(Repository(storage), FILES)
    repository = Repository(storage, b"open sesame")
    await back_up(repository, FILES)
    assert await read_back(repository, (await repository.find_manifest(plain.name)).name, FILES) == FILES
    assert "is not encrypted" in capsys.readouterr().err
    await back_up(repository, FILES, keep=2)
    assert b"a secret state" not in b"".join(storage.files.values())


async def test_an_encrypted_backup_cannot_pose_as_another():
    repository = Repository(MemoryStorage(), b"open sesame")
    old, new = [manifest_path((await back_up(repository, FILES))[0].name) for _ in range(2)]
    repository.storage.files[new] = repository.storage.files[old]
    with pytest.raises(DamagedBackup, match="contains the manifest of"):
        await repository.find_manifest("")


def test_passphrase_sources(tmp_path, monkeypatch):
    file = tmp_path / "passphrase"
    assert read_passphrase(None) is None
    monkeypatch.setenv("BACKUP_PASSPHRASE", "from the environment")
    assert read_passphrase(None) == b"from the environment"
    with pytest.raises(OperatorError, match="cannot read"):
        read_passphrase(str(file))
    file.write_text("\n")
    with pytest.raises(OperatorError, match="is empty"):
        read_passphrase(str(file))
    file.write_text("from a file\n")
    assert read_passphrase(str(file)) == b"from a file"


async def test_the_newest_backup_is_the_last_one_even_if_the_clock_went_back():
    names = ["20260101T000000Z", "20990101T000000Z-1", *(f"20260102T000000Z-{number}" for number in range(2, 12))]
    repository = Repository(MemoryStorage({manifest_path(name): b"" for name in names}))
    assert await repository.list_names() == names
    assert next_backup_name(names, 0) == "19700101T000000Z-12"


async def test_manifest_of_newer_format_is_rejected():
    line = b'{"format":3,"key":"of another type"}'
    with pytest.raises(DamagedBackup, match="has format 3"):
        decode_manifest(line + b"\n" + hashlib.sha256(line).hexdigest().encode(), "path")


@pytest.mark.slow
@pytest.mark.parametrize("passphrase", [None, b"open sesame"])
async def test_fuzzed_manifests_raise_only_known_errors(passphrase):
    storage = MemoryStorage()
    rng = random.Random(1)
    repository = Repository(storage, passphrase)
    manifest, _ = await back_up(repository, FILES)
    path = manifest_path(manifest.name)
    rejected = 0
    original = storage.files[path].partition(b"\n")[0]
    for _ in range(300):
        line = bytearray(original)
        position = rng.randrange(len(original))
        line[position : position + rng.randrange(4)] = rng.choice([b"", b"0", b'"', b"[" * 999, rng.randbytes(2)])
        storage.files[path] = bytes(line) + b"\n" + hashlib.sha256(line).hexdigest().encode()
        try:
            rejected += bool(await verify_errors(repository))
        except OperatorError:
            rejected += 1
    assert rejected > 100
