"""Backs up PostgreSQL's members under failures, and restores them: `make postgres-operations`."""

import shutil
import time
from contextlib import closing

import pytest

from services.postgres.replication.patroni import PEERS_S_MAX
from services.postgres.server.installation import find_installation
from tests.conformance.backup.commands import SMALL, environment, orrery, orrery_json
from tests.conformance.backup.test_backup_commands import restored_cluster
from tests.conformance.clusters import OrreryCluster
from tests.conformance.postgres.backups import SCHEMA, assert_restored, continuous_writes, database_url, query
from tests.conformance.postgres.test_project import check_reset

pytestmark = pytest.mark.timeout(600)
PASSPHRASE = {"BACKUP_PASSPHRASE": "open sesame"}
MEMBERS = ("postgres-1", "postgres-2", "postgres-3")


@pytest.fixture(autouse=True)
def installation():
    try:
        return find_installation()
    except ValueError as error:
        pytest.skip(str(error))


def backup_under_writes(folder, repository, *options, **variables):
    """Returns the backup's name, and the last number that was acknowledged before it began."""
    with continuous_writes(database_url(folder)) as acknowledged:
        required = acknowledged[-1]
        rows = orrery_json("backup", repository, *(options or ("--data-dir", folder)), **variables)
    return rows[0]["copy"], required


def test_a_secure_cluster_with_users_is_backed_up_during_a_failover(tmp_path):
    old = tmp_path / "old"
    repository = tmp_path / "repository"
    with closing(OrreryCluster(old, services="postgres,cache", options=("--secure", "--users"))) as cluster:
        query(url := database_url(old), SCHEMA)
        with continuous_writes(url) as acknowledged:
            cluster.command("kill", cluster.wait_for_role("postgres")["node"])
            required = acknowledged[-1]
            orrery("backup", repository, "--data-dir", old, **PASSPHRASE)
        cluster.command("stop", *MEMBERS)
        failed = orrery("backup", repository, "--data-dir", old, code=1, **PASSPHRASE)
        assert "no process of postgres responds" in failed.stderr
    # kv has the keys of the old cluster's Patroni.
    with restored_cluster(repository, tmp_path / "new", "--services", "postgres", **PASSPHRASE) as env:
        assert_restored(env["DATABASE_URL"], required)
        assert query(env["DATABASE_REPLICA_URL"], "SELECT pg_is_in_recovery() AND count(*) > 0 FROM numbers")


def test_a_primary_without_replicas_is_not_backed_up(tmp_path):
    with closing(OrreryCluster(tmp_path / "old", services="postgres")) as cluster:
        primary = cluster.wait_for_role("postgres")["node"]
        cluster.command("kill", *(name for name in MEMBERS if name != primary))
        error = orrery("backup", tmp_path / "repository", "--data-dir", tmp_path / "old", code=1).stderr
        assert "no replica confirms the primary's commits" in error
        waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        assert query(database_url(tmp_path / "old"), waiting) == 0


def restore_members(cluster, folder, repository, name, head_start_s=0.0):
    """Replaces the data of a local cluster's members as on separate machines, and returns the commands' output."""
    nodes = [row["node"] for row in cluster.status() if row["service"] == "postgres"]
    cluster.command("stop", *nodes)
    output = []
    for node in nodes:
        shutil.rmtree(folder / "data" / node)
        options = "--copy", name, "--member", "postgres", "--config", folder / "config" / f"{node}.toml"
        output.append(orrery("restore", repository, *options).stdout)
    if head_start_s:
        cluster.command("start", nodes[0], "--wait", "0")
        time.sleep(head_start_s)
    cluster.command("up", "--detach")
    return output


def test_a_backup_through_the_registry_moves_from_three_members_to_one_and_back(tmp_path):
    three = tmp_path / "three"
    one = tmp_path / "one"
    repository = tmp_path / "repository"
    with (
        closing(OrreryCluster(three, services="postgres,registry")) as replicated,
        closing(OrreryCluster(one, services="postgres", options=SMALL)) as single,
    ):
        query(database_url(three), SCHEMA)
        registry = "--registry", environment(three)["CONSUL_HTTP_ADDR"].removeprefix("http://")
        key = {"ORRERY_MEMBERSHIP__KEYS_FILE": str(three / "secrets/membership.keys")}
        name, required = backup_under_writes(three, repository, *registry, **key)
        replicated.command("stop", *MEMBERS)
        assert "no process of postgres responds" in orrery("backup", repository, *registry, code=1, **key).stderr

        restore_members(single, one, repository, name)
        assert_restored(database_url(one), required)
        name, required = backup_under_writes(one, repository)
        assert "copies its data from postgres-1" in restore_members(replicated, three, repository, name)[1]
        assert_restored(database_url(three), required)
        again = "--copy", name, "--member", "postgres", "--config", three / "config/postgres-1.toml"
        assert "already has data" in orrery("restore", repository, *again).stdout


def test_a_restored_member_waits_for_the_others_although_kv_has_the_old_keys(tmp_path):
    folder = tmp_path / "cluster"
    repository = tmp_path / "repository"
    with closing(OrreryCluster(folder, services="postgres")) as cluster:
        query(database_url(folder), SCHEMA)
        name, required = backup_under_writes(folder, repository)
        cluster.command("restart", "postgres")  # The old keys now name a later timeline than the backup's.
        restore_members(cluster, folder, repository, name, head_start_s=2 * PEERS_S_MAX)
        assert_restored(database_url(folder), required)


def test_a_reset_gives_three_members_the_seeded_state(tmp_path, monkeypatch):
    check_reset("standard", tmp_path, monkeypatch)
