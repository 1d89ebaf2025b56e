"""Preconditions for restoring a single member."""

import time
from pathlib import Path

import pytest

from orrery.backup import member
from orrery.backup.clock import require_no_future_data, restored_profile
from orrery.backup.manifest import BackedUpCluster, Manifest, ServiceBackupRecord
from orrery.backup.member import compute_restore_generation, member_config, reason_to_skip, restore_member
from orrery.backup.repository import Repository
from orrery.backup.service import service_backup
from orrery.backup.storage import FolderStorage
from plugin.backup.files import GroupRecord
from plugin.errors import OperatorError


async def test_restore_does_not_overwrite_existing_drives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ORRERY_DATA_DIR", str(tmp_path / "data"))
    config = member_config("objects")
    shard = tmp_path / "data/drives/0/volume"
    shard.parent.mkdir(parents=True)
    shard.write_bytes(b"shards")
    assert not reason_to_skip("objects", config)
    with pytest.raises(OperatorError, match="has drives but no log"):
        await restore_member(
            Repository(FolderStorage(tmp_path / "copies")), "20260101T000000Z", "objects", config, exact=False
        )
    assert shard.read_bytes() == b"shards"


async def test_only_a_database_counts_as_the_data_of_postgres(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ORRERY_DATA_DIR", str(root := tmp_path / "data"))
    config = member_config("postgres")
    (root / "server/data").mkdir(parents=True)  # The node has been started, and has waited for the other members.
    assert not reason_to_skip("postgres", config)
    with pytest.raises(OperatorError, match="has server but no database"):
        await restore_member(Repository(FolderStorage(tmp_path / "copies")), "name", "postgres", config, exact=False)
    (root / "server/data/PG_VERSION").touch()
    (root / ".restoring").mkdir()  # The node has created a database after an interrupted restore.
    assert "already has data" in reason_to_skip("postgres", config)


def test_stateless_service_cannot_be_restored() -> None:
    with pytest.raises(OperatorError, match="lock stores no data"):
        member_config("lock")


def test_a_member_rejects_data_from_the_future() -> None:
    def manifest(taken_s: float) -> Manifest:
        group = GroupRecord("kv/state", 1, 1, (0, int(taken_s * 1000)))
        cluster = BackedUpCluster("token", "small", False, ["kv"], {})
        return Manifest(2, "backup", "", cluster, {"kv": ServiceBackupRecord(["kv-1"], {1: group})}, clock_offset_s=900)

    require_no_future_data(manifest(time.time() - 1000), "kv")
    with pytest.raises(OperatorError, match="members keep real time"):
        require_no_future_data(manifest(time.time()), "kv")


@pytest.mark.parametrize(("offset_s", "profile"), [(0, "standard"), (900, "small")])
def test_a_backup_with_an_offset_is_restored_to_a_cluster_that_applies_it(offset_s: float, profile: str) -> None:
    discovered = BackedUpCluster("token", "standard", False, ["kv"], {})
    assert restored_profile(Manifest(2, "backup", "", discovered, {}, clock_offset_s=offset_s)) == profile


def test_another_cluster_token_separates_two_restores_of_one_backup(monkeypatch: pytest.MonkeyPatch) -> None:
    manifest = Manifest(2, "20260101T000000Z-1", "", BackedUpCluster("token", "standard", False, ["kv"], {}), {})
    generations = []
    for token in ("first", "first", "second"):
        monkeypatch.setenv("ORRERY_KV__CLUSTER_TOKEN", token)
        generations.append(compute_restore_generation(manifest, member_config("kv"), exact=False))
    assert generations[0] == generations[1] != generations[2]


@pytest.mark.parametrize("has_leader", [False, True])
async def test_only_a_late_member_joins_an_object_store_that_0_4_restored(
    monkeypatch: pytest.MonkeyPatch, has_leader: bool
) -> None:
    manifest = Manifest(2, "backup", "", BackedUpCluster("token", "standard", False, ["objects"], {}), {})
    config = member_config("objects")
    stored = compute_restore_generation(manifest, config, exact=False)

    async def probe(_service: str, _config: object, generation: int) -> tuple[bool, list[str]]:
        return (has_leader, []) if generation == stored else (False, ["objects-2"])

    monkeypatch.setattr(member, "_probe_members", probe)
    generation, is_late = await member._choose_generation(manifest, config, service_backup("objects"))
    assert (generation == stored, is_late) == (has_leader, has_leader)
