"""`orrery backup` and `orrery restore` with one server. `make postgres-operations` covers several members."""

import asyncio
import json
from contextlib import closing

import grpc
import pytest

from cluster.pb.orrery.replica.v1 import snapshots_pb2 as pb
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsStub
from net.bearer import with_token
from net.rpc.factories import create_channel
from orrery.backup.files import ChunkedReader
from orrery.backup.repository import open_repository
from orrery.backup.restoring import restore
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.real import EventLoopNet, SystemRandomness
from services.postgres.operations.template import save_template
from services.postgres.server.locales import SOURCES_LIST
from tests.conformance.backup.commands import SMALL, orrery, orrery_json
from tests.conformance.backup.test_backup_commands import last_backup_s, restored_cluster
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.postgres.backups import SCHEMA, assert_restored, continuous_writes, database_url, query
from tests.conformance.postgres.child_server import running_server


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    with closing(OrreryCluster(folder, services="postgres", options=SMALL)):
        query(database_url(folder), SCHEMA)
        if SOURCES_LIST.exists():  # This database is like one that was created on a machine with other locales.
            query(database_url(folder), "CREATE DATABASE swedish TEMPLATE template0 LOCALE 'C'")
            query(database_url(folder), "UPDATE pg_database SET datcollate = 'sv_SE.UTF-8' WHERE datname = 'swedish'")
        query(database_url(folder), "VACUUM (FREEZE, ANALYZE)")  # Autovacuum would change pages between two backups.
        yield folder


@pytest.fixture(scope="module")
def backup(source, tmp_path_factory):
    """A repository with a backup that was taken under writes, and the last number from before it began."""
    repository = tmp_path_factory.mktemp("repository")
    with continuous_writes(database_url(source)) as acknowledged:
        required = acknowledged[-1]
        orrery("backup", repository, "--data-dir", source)
        assert acknowledged[-1] > required
    return repository, required


def stored_bytes(repository):
    return sum(path.stat().st_size for path in repository.glob("orrery-chunks/*/*"))


def test_a_backup_under_writes_is_restored_with_its_roles_and_locales(source, backup, tmp_path):
    repository, required = backup
    assert last_backup_s(source, "postgres") > 0
    with restored_cluster(repository, tmp_path / "new") as env:
        assert_restored(env["DATABASE_URL"], required)
        if SOURCES_LIST.exists():
            assert query(env["DATABASE_URL"].removesuffix("postgres") + "swedish", "SELECT 'z' < 'ä' AND 'a' < 'B'")


def test_a_second_backup_shares_the_unchanged_tables_and_leaves_no_slot(source, backup):
    repository, _ = backup
    before = stored_bytes(repository)
    orrery("backup", repository, "--data-dir", source)
    assert stored_bytes(repository) - before < before / 3
    url = database_url(source)
    wait_for("the slot is dropped", lambda: query(url, "SELECT count(*) = 0 FROM pg_replication_slots"), 10)


def copy_files(source, node_dir):
    """Copies the running server as a checkpoint does, and returns the password."""
    variables = orrery_json("env", "--data-dir", source)
    save_template(ClusterDirectory(str(source)), variables, {"postgres-1": node_dir})
    return variables["PGPASSWORD"]


async def test_the_files_of_a_checkpoint_are_copied_under_writes(source, tmp_path):
    with continuous_writes(database_url(source)) as acknowledged:
        required = acknowledged[-1]
        password = copy_files(source, tmp_path)
        assert acknowledged[-1] > required
    assert not list(source.glob("data/postgres-1/server/data/orrery_unlogged/*"))
    async with running_server(tmp_path, password) as instance:
        assert_restored(f"postgresql://postgres:{password}@127.0.0.1:{instance.port}/postgres", required)


def test_a_tablespace_fails_the_backup_and_the_checkpoint(source, tmp_path):
    url = database_url(source)
    query(url, "CREATE TABLESPACE fast LOCATION ''", options="-c allow_in_place_tablespaces=on")
    try:
        error = orrery("backup", tmp_path, "--data-dir", source, code=1).stderr
        with pytest.raises(OperatorError, match="it has tablespaces"):
            copy_files(source, tmp_path / "checkpoint")
    finally:
        query(url, "DROP TABLESPACE fast")
    assert "tablespaces are not supported; move their tables to pg_default, and drop fast" in error
    assert not list(tmp_path.glob("orrery-copies/*.json"))


def test_recover_explains_that_members_clone_each_other(source):
    assert "postgres has no Raft log to recover" in orrery("recover", "postgres-1", "--data-dir", source, code=2).stderr


@pytest.mark.parametrize("token", ["", "ork_wrong"])
async def test_the_data_is_not_served_without_the_cluster_key(source, token):
    (row,) = orrery_json("status", "--data-dir", source)
    net = with_token(EventLoopNet(), token)
    async with create_channel(row["endpoints"]["api"], net=net, random=SystemRandomness()) as channel:
        stub = SnapshotsStub(channel)
        for call in (stub.Read(pb.ReadSnapshotRequest(group=1)).read(), stub.RecordBackup(pb.RecordBackupRequest())):
            with pytest.raises(grpc.aio.AioRpcError) as error:
                await call
            assert error.value.code() is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda old: {"major": 99}, "written by PostgreSQL 99, and no other major version can read it"),
        (lambda old: {"format": 2}, "has format 2, but this release reads only format 1"),
        (lambda old: {"files": ["../outside"]}, "names a file outside the data directory"),
        (lambda old: {"files": [name for name in old["files"] if not name.startswith("pg_wal/")]}, "pg_waldump"),
    ],
    ids=["version", "format", "path", "wal"],
)
def test_an_unusable_backup_restores_nothing(backup, tmp_path, monkeypatch, change, message):
    read_all = ChunkedReader.read_all

    async def read_changed(self, name):
        contents = json.loads(await read_all(self, name))
        return json.dumps(contents | change(contents)).encode()

    async def run_restore():
        async with open_repository(str(backup[0]), None) as repository:
            await restore(repository, "", ClusterDirectory(str(tmp_path / "new")), [], None, exact=False)

    monkeypatch.setattr(ChunkedReader, "read_all", read_changed)
    with pytest.raises(OperatorError, match=f"{message}.*nothing was restored"):
        asyncio.run(run_restore())
    assert not (tmp_path / "new").exists()
