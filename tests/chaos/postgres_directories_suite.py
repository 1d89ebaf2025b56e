"""Three postgres members whose directories, or those of kv, are deleted or replaced (`make postgres-tests`)."""

import shutil
import subprocess
import time

import pytest

from cluster.external.directory import DATA, HOME, INITIAL_DATA
from services.postgres.server.installation import find_installation
from tests.chaos.postgres_cluster import MEMBERS, Writer, switch_over
from tests.chaos.postgres_cluster import cluster as cluster
from tests.chaos.postgres_cluster import shared as shared
from tests.conformance.clusters import NODES, ClusterFailed, wait_for
from tests.conformance.postgres.slow_shutdown import stop_slowly

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize(
    "lost", [("postgres-1",), ("postgres-1", *NODES), ("postgres-1", "postgres-3")], ids=["one", "and kv", "two"]
)
def test_members_without_data_clone_the_others(cluster, lost):
    with Writer(cluster).running():
        cluster.wait_for_members()
        cluster.command("down")
        for node in lost:
            shutil.rmtree(cluster.folder / "data" / node)
        cluster.command("up", "--detach")


def test_a_backup_in_the_former_primarys_directory_follows_the_others(cluster, tmp_path):
    data = cluster.folder / "data" / (primary := cluster.wait_for_members())
    program = find_installation().program("pg_basebackup")
    subprocess.run([program, "-d", cluster.url, "-D", tmp_path / "backup", "--checkpoint=fast"], check=True)
    cluster.sql("CREATE TABLE after_backup AS SELECT 1 AS number")
    cluster.command("down")
    shutil.rmtree(data / HOME)
    (tmp_path / "backup").rename(data / INITIAL_DATA)
    cluster.command("up", "--detach")
    assert cluster.wait_for_members() != primary
    assert cluster.sql("TABLE after_backup", primary) == [1]


def copy_directories(cluster, members, destination):
    """Copies the directories of stopped or paused members, and returns a function that puts the copies back."""

    def restore():
        for name in members:
            shutil.rmtree(cluster.folder / "data" / name)
            (destination / name).rename(cluster.folder / "data" / name)

    subprocess.run(["cp", "-a", *(cluster.folder / "data" / name for name in members), destination], check=True)
    return restore


def commit_and_wait_for_positions(cluster, table, members):
    """Creates a table, and waits until the members have recorded a later position."""
    cluster.sql(f"CREATE TABLE {table} AS SELECT 1 AS number")
    cluster.sql("SELECT pg_logical_emit_message(true, 'test', repeat('x', 20000000))::text")
    (position,) = cluster.sql("SELECT pg_current_wal_flush_lsn()")
    wait_for("the positions", lambda: all(cluster.recorded_position(name) >= position for name in members), 30)


def test_an_older_copy_of_the_primary_loses_the_election_after_kv_lost_its_data(cluster, tmp_path):
    cluster.command("pause", primary := cluster.wait_for_members())
    restore = copy_directories(cluster, [primary], tmp_path)
    cluster.command("resume", primary)
    cluster.sql("CREATE TABLE without_kv AS SELECT 1 AS number")
    cluster.command("down")
    restore()
    for name in NODES:
        shutil.rmtree(cluster.folder / "data" / name)
    cluster.command("up", "--detach")
    assert cluster.wait_for_members() != primary
    wait_for("the commit", lambda: all(cluster.has_result("TABLE without_kv", [1], name) for name in MEMBERS), 30)


@pytest.mark.parametrize("count", [1, 2])
def test_older_copies_of_the_primary_and_a_replica_lose_no_commit(cluster, tmp_path, count):
    primary = cluster.wait_for_members()
    members = [primary, *(each for each in MEMBERS if each != primary)][:count]
    for name in members:
        cluster.command("pause", name)
    restore = copy_directories(cluster, members, tmp_path)
    for name in members:
        cluster.command("resume", name)
    commit_and_wait_for_positions(cluster, table := f"after_copy_{count}", MEMBERS)
    for name in MEMBERS:
        cluster.command("kill", name)
    restore()
    cluster.command("start", primary, "--wait", "0")
    wait_for("the reason", lambda: "older copy" in cluster.command("status"), 60)
    cluster.command("up", "--detach")
    assert cluster.wait_for_members() not in members
    wait_for("the commit", lambda: all(cluster.has_result(f"TABLE {table}", [1], name) for name in MEMBERS), 30)


@pytest.mark.parametrize("count", [3, 2], ids=["all running", "one stale"])
def test_older_copies_of_all_members_start_with_their_commits(cluster, tmp_path, count):
    primary = cluster.wait_for_members()
    running = [primary, *(each for each in MEMBERS if each != primary)][:count]
    for name in set(MEMBERS) - set(running):
        cluster.stop(name)
    cluster.sql("DROP TABLE IF EXISTS before_copies")
    cluster.sql(f"CREATE TABLE before_copies AS SELECT {count} AS number")
    cluster.command("stop", *running)
    restore = copy_directories(cluster, MEMBERS, tmp_path)
    cluster.command("start", *running, "--wait", "90")
    commit_and_wait_for_positions(cluster, "after_copies", running)
    cluster.command("down")
    restore()
    cluster.command("up", "--detach")
    cluster.wait_for_members()
    assert cluster.sql("SELECT relname::text FROM pg_class WHERE relname LIKE '%copies'") == ["before_copies"]
    assert cluster.sql("TABLE before_copies") == [count]


def test_older_copies_on_a_newer_timeline_win_against_a_diverged_primary(cluster, tmp_path, monkeypatch):
    replicas = sorted(set(MEMBERS) - {primary := cluster.wait_for_members()})
    cluster.command("partition", primary, ",".join(replicas))
    cluster.sql("SELECT pg_logical_emit_message(false, 'test', repeat('x', 60000000))", primary)
    (position,) = cluster.sql("SELECT pg_current_wal_flush_lsn()", primary)
    wait_for("the position", lambda: cluster.recorded_position(primary) >= position, 30)
    cluster.command("kill", primary)
    cluster.command("heal")
    monkeypatch.setattr(cluster, "url", cluster.url_of(replicas[0], "client"))
    wait_for("a failover", lambda: cluster.has_result("SELECT count(*) FROM pg_stat_replication", [1]), 60)
    cluster.sql("CREATE TABLE after_divergence AS SELECT 1 AS number")
    cluster.command("stop", *replicas)
    restore = copy_directories(cluster, replicas, tmp_path)
    cluster.command("start", *replicas, "--wait", "90")
    commit_and_wait_for_positions(cluster, "after_both_copies", replicas)
    cluster.command("down")
    restore()
    cluster.command("up", "--detach")
    assert cluster.sql("TABLE after_divergence") == [1]


def test_data_is_not_taken_for_a_copy_after_a_long_outage_of_kv(cluster):
    cluster.wait_for_members()
    logs = {path: path.stat().st_size for path in cluster.folder.glob("logs/postgres-*.log")}
    cluster.command("kill", *NODES)
    for _ in range(12):  # More than wal_keep_size.
        cluster.sql("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
    cluster.sql("CHECKPOINT")
    cluster.command("down")
    cluster.command("up", "--detach")
    assert [path.name for path, start in logs.items() if b"older copy" in path.read_bytes()[start:]] == []


def test_a_copy_from_an_abandoned_history_is_replaced_by_a_clone(cluster, tmp_path_factory):
    replica = max(set(MEMBERS) - {cluster.wait_for_members()})
    cluster.command("down")
    restore_all = copy_directories(cluster, MEMBERS, tmp_path_factory.mktemp("copies"))
    cluster.command("up", "--detach")
    commit_and_wait_for_positions(cluster, "abandoned", MEMBERS)
    cluster.command("down")
    restore_replica = copy_directories(cluster, [replica], tmp_path_factory.mktemp("copies"))
    restore_all()
    cluster.command("up", "--detach")
    cluster.sql("CREATE TABLE continued AS SELECT 1 AS number")
    cluster.stop(replica)
    restore_replica()
    cluster.command("start", replica, "--wait", "90")
    tables = "SELECT relname::text FROM pg_class WHERE relname IN ('abandoned', 'continued')"
    wait_for("the clone", lambda: cluster.has_result(tables, ["continued"], replica), 30)
    start = (log := cluster.folder / "logs" / f"{replica}.log").stat().st_size
    cluster.command("restart", replica)
    assert b"older copy" not in log.read_bytes()[start:]


def test_an_interrupted_clone_starts_again(cluster):
    replica = max(set(MEMBERS) - {cluster.wait_for_members()})
    cluster.stop(replica)
    data = cluster.folder / "data" / replica / DATA
    (data / "global" / "pg_control").rename(data / "backup_label")
    cluster.command("start", replica, "--wait", "90")
    cluster.wait_for_members()


def test_a_new_cluster_ignores_stale_keys(cluster):
    before = cluster.sql(identifier := "SELECT system_identifier FROM pg_control_system()")
    cluster.command("down")
    for node in MEMBERS:
        shutil.rmtree(cluster.folder / "data" / node / HOME)
    cluster.command("up", "--detach")
    assert cluster.sql(identifier) != before


def test_the_data_of_an_earlier_cluster_can_be_restored(cluster, tmp_path):
    def exchange(*nodes):
        for node in nodes:
            (cluster.folder / "data" / node).rename(tmp_path / "other")
            (tmp_path / node).rename(cluster.folder / "data" / node)
            (tmp_path / "other").rename(tmp_path / node)

    for node in MEMBERS:
        (tmp_path / node).mkdir()
    primary = cluster.wait_for_members()
    cluster.stop(lagging := min(set(MEMBERS) - {primary}))
    cluster.sql("CREATE TABLE earlier AS SELECT 1 AS number")
    cluster.command("down")
    exchange(*MEMBERS)
    cluster.command("up", "--detach")
    cluster.command("down")
    exchange(lagging)
    with pytest.raises(ClusterFailed, match="belongs to another cluster"):
        cluster.command("up", "--detach")
    exchange(*set(MEMBERS) - {lagging})
    cluster.command("up", "--detach")
    assert cluster.wait_for_members() != lagging
    assert cluster.sql("TABLE earlier") == [1]


def test_a_node_exits_when_its_directory_is_deleted(cluster, tmp_path):
    replica = max(set(MEMBERS) - {cluster.wait_for_members()})
    (cluster.folder / "data" / replica).rename(tmp_path / "deleted")
    wait_for("the node exits", lambda: "was deleted; start the node again" in str(cluster.status()), 30)
    cluster.command("start", replica, "--wait", "60")


def replace_kv(cluster):
    cluster.command("kill", *NODES)
    for node in NODES:
        shutil.rmtree(cluster.folder / "data" / node)
    cluster.command("start", *NODES)


def test_running_members_recreate_lost_keys(cluster):
    started = "SELECT pg_postmaster_start_time()"
    with Writer(cluster).running() as writer:
        before = cluster.sql(started, primary := cluster.wait_for_members())
        replace_kv(cluster)
        wait_for("the primary restarts", lambda: not cluster.has_result(started, before, primary), 60)
        switch_over(cluster, writer)


def test_a_stale_replica_is_not_promoted_after_the_keys_are_lost(cluster):
    stale, current = sorted(set(MEMBERS) - {primary := cluster.wait_for_members()})
    with Writer(cluster).running() as writer:
        cluster.command("partition", stale)
        writer.seconds_to_commit(time.monotonic() + 1)
        cluster.command("kill", primary, current)
        replace_kv(cluster)
        cluster.command("heal")
        wait_for("the replica waits", lambda: f"waiting for {min(primary, current)} and" in str(cluster.status()), 60)
        cluster.command("start", primary, current, "--wait", "90")
        assert cluster.wait_for_members() != stale


@pytest.mark.parametrize("has_diverged", [True, False], ids=["diverged", "behind"])
def test_a_member_on_an_older_timeline_neither_wins_nor_blocks_after_the_keys_are_lost(cluster, has_diverged):
    older = cluster.wait_for_members()
    with Writer(cluster).running() as writer:
        if has_diverged:
            cluster.command("partition", older)
            for _ in range(4):
                cluster.sql("SELECT pg_logical_emit_message(false, 'test', '')::text, pg_switch_wal()", older)
            cluster.command("kill", older)
            cluster.command("heal")
        else:
            cluster.stop(older)
        writer.seconds_to_commit(time.monotonic(), except_on=older)
        cluster.command("down")
        for node in NODES:
            shutil.rmtree(cluster.folder / "data" / node)
        cluster.command("up", "--detach")
        assert cluster.wait_for_members() != older


def test_a_recovery_of_kv_from_a_member_that_missed_a_failover_loses_no_commit(cluster):
    former = cluster.wait_for_members()
    *lost, survivor = NODES
    with Writer(cluster).running() as writer:
        cluster.command("kill", survivor)
        cluster.stop(former)
        writer.seconds_to_commit(time.monotonic(), except_on=former)
        cluster.command("kill", *lost)
        for node in lost:
            shutil.rmtree(cluster.folder / "data" / node)
        cluster.command("recover", survivor, "--yes")
        cluster.command("start", former, "--wait", "90")
        assert cluster.wait_for_members() != former


def test_unlogged_tables_survive_a_clean_stop_of_all_members(cluster):
    cluster.wait_for_members()
    cluster.sql("CREATE UNLOGGED TABLE staging AS SELECT 7")
    with Writer(cluster).running() as writer:
        for is_slow in (False, True):
            primary = cluster.wait_for_members()
            if is_slow:
                stop_slowly(cluster, cluster.url, cluster.folder)
            else:
                cluster.command("down")
            cluster.command("up", "--detach")
            assert cluster.wait_for_members() == primary
            assert cluster.sql("TABLE staging") == [7]
        cluster.command("restart", "postgres")
        assert cluster.wait_for_members() == primary
        assert cluster.sql("TABLE staging") == [7]
        switch_over(cluster, writer)
    assert cluster.sql("TABLE staging") == []
    cluster.sql("DROP TABLE staging")


def test_the_servers_own_connections_do_not_have_a_members_name(cluster):
    cluster.wait_for_members()
    cluster.sql("CREATE EXTENSION dblink")
    names = cluster.sql("SELECT * FROM dblink('dbname=postgres', 'SHOW application_name') AS result (name text)")
    cluster.sql("DROP EXTENSION dblink")
    assert not set(names) & set(MEMBERS)
