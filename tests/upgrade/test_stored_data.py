"""The current code opens the data directory and the backup of every release, and returns what that release returned.

`tests/upgrade/stored/` has the archives.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.backup.commands import orrery, orrery_json
from tests.conformance.clusters import ORRERY
from tests.upgrade import search_data
from tests.upgrade.release import COMMITS, is_at_least
from tests.upgrade.stored import contents
from tests.upgrade.stored.archive import FIRST_WITH_BACKUPS, FOLDER, PORT_BASE, running, unpack
from tests.upgrade.stored.clients import Clients


def expected_values(release: str) -> dict[str, Any]:
    return dict(json.loads((FOLDER / f"{release}.json").read_text()))


def read_all(clients: Clients) -> dict[str, Any]:
    return {name: part.read(clients) for name, part in contents.parts_of(clients.release).items()}


@pytest.mark.parametrize("name", COMMITS)
def test_data_directory_opens_whole(name: str, tmp_path: Path) -> None:
    unpack(name, tmp_path)
    with running(tmp_path / "cluster", ORRERY):
        clients = Clients(name, tmp_path / "cluster", ORRERY)
        expected = expected_values(name)
        assert read_all(clients) == expected
        if is_at_least(name, "0.4"):
            assert_new_data_follows_the_stored_rules(clients, expected)
        if name == "0.4":
            assert_rejected_input_is_harmless(clients)


@pytest.mark.parametrize("name", [name for name in COMMITS if is_at_least(name, FIRST_WITH_BACKUPS)])
def test_backup_restores_whole(name: str, tmp_path: Path) -> None:
    unpack(name, tmp_path)
    restored = tmp_path / "restored"
    orrery("backup", "verify", tmp_path / "backup")
    orrery("restore", tmp_path / "backup", "--exact", "--data-dir", restored, "--port-base", PORT_BASE)
    expected = expected_values(name)
    if name == "0.3":  # Its backups omit the gateway's API keys.
        expected["gateway"] = []
    with running(restored, ORRERY):
        assert read_all(Clients(name, restored, ORRERY)) == expected


def test_a_snapshot_of_release_0_7_is_listed_and_starts_a_run(tmp_path: Path) -> None:
    unpack("0.6", tmp_path)  # Its backup has the same format.
    (backup,) = orrery_json("backup", "list", tmp_path / "backup")
    (tmp_path / "snapshots").mkdir()
    folder = (tmp_path / "backup").rename(tmp_path / "snapshots/stored")
    record = {"checkpoint_id": "5f3a9c0d12e4b678", "saved_wall_s": 1.8e9, "backup": backup["copy"], "size_bytes": 9}
    (folder / "snapshot.json").write_text(json.dumps(record))

    row = {"name": "stored", "time": "2027-01-15T08:00:00+00:00", "size_bytes": 9}
    assert orrery_json("snapshot", "list", "--data-dir", tmp_path) == [row]
    users = orrery("run", "--from", folder, "--services", "kv", "--", ORRERY, "users", "list", "--json").stdout
    assert [user["name"] for user in json.loads(users)] == ["ann"]


def test_a_backup_of_format_1_is_verified_and_pruned(tmp_path: Path) -> None:
    unpack("0.3", tmp_path)
    repository = tmp_path / "backup"
    (blob,) = repository.glob("orrery-data/*/objects/blobs/*/*")
    blob.write_bytes(blob.read_bytes()[::-1])
    (result,) = orrery_json("backup", "verify", repository, code=1)
    assert result["errors"] == [f"{blob.relative_to(repository)} is damaged"]

    with running(tmp_path / "cluster", ORRERY):
        orrery("backup", repository, "--keep", 1, "--data-dir", tmp_path / "cluster")
    assert [row["format"] for row in orrery_json("backup", "list", repository)] == [2]
    assert not any(path.is_file() for path in repository.glob("orrery-data/**/*"))


def test_a_node_rejects_another_shard_count_than_the_stored_one(tmp_path: Path) -> None:
    """Release 0.4 did not record the count, so the node derives it from the data."""
    unpack("0.4", tmp_path)
    config = tmp_path / "cluster/config/objects-1.toml"
    done = orrery("serve", "objects", "--config", config, code=1, ORRERY_OBJECTS__SHARDS="3")
    assert "it is 3, but the data directory was used with 2" in done.stdout + done.stderr


def assert_new_data_follows_the_stored_rules(clients: Clients, expected: dict[str, Any]) -> None:
    """Checks that search's templates, the mirror and the stream treat new data as the release did."""
    for index in ("legacy-new", "composable-new"):
        assert set(clients.search.load(index, search_data.DOCUMENTS)) == {201}
        assert clients.search.results(index) == clients.search.results("legacy-old")

    contents.produce(clients)
    contents.wait_for_rows(clients, 2 * len(contents.RECORDS))
    assert contents.read_tables(clients) == 2 * expected["tables"]

    contents.write_stream(clients)
    numbers = contents.read_stream(clients)
    assert numbers[:-2] == expected["stream"]
    assert numbers == sorted(set(numbers))
    assert len(set(map(len, numbers))) == 1


def assert_rejected_input_is_harmless(clients: Clients) -> None:
    s3 = clients.aws("s3", "us-east-1")
    misspelled, valid = contents.RULES
    rules = s3.get_bucket_lifecycle_configuration(Bucket="rules")["Rules"]
    assert rules == [misspelled | {"Status": "Disabled", "Filter": {}}, valid]
    s3.put_bucket_lifecycle_configuration(Bucket="rules", LifecycleConfiguration={"Rules": rules})
    assert "Expiration" not in s3.put_object(Bucket="rules", Key="other")
    assert "Expiration" in s3.put_object(Bucket="rules", Key="valid/a")

    assert clients.redis("FCALL", "f", "0") == 4
    assert isinstance(clients.redis("FCALL", "g", "0"), Exception)
    sources = {library[-1].decode() for library in clients.redis("FUNCTION", "LIST", "WITHCODE")}
    assert sources == {contents.LIBRARY, *contents.RISKY_LIBRARIES}
