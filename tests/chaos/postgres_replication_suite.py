"""Operations on three postgres members, each while a client writes (`make postgres-tests`).

POSTGRES_BIN_DIRS names further installations of PostgreSQL, separated by colons.
"""

import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import time
import urllib.error
import urllib.request
from contextlib import ExitStack, closing
from itertools import pairwise
from pathlib import Path

import psutil
import pytest

from services.postgres.server.installation import DATA, HOME, INITIAL_DATA, find_installation
from tests.chaos.postgres_cluster import MEMBERS, PostgresCluster, Writer
from tests.conformance.clusters import NODES, ORRERY, ClusterFailed, wait_for

pytestmark = pytest.mark.timeout(600)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can run the server as another user")
BIN_DIRS = list(filter(None, os.environ.get("POSTGRES_BIN_DIRS", "").split(":")))
HANDOVER_S_MAX = 15.0
"""Less than the lease, so that the test fails if the leader key had to expire."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with closing(PostgresCluster(tmp_path_factory.mktemp("cluster"))) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.command("heal")
    shared.command("up", "--detach")
    return shared


def children(cluster, node):
    return psutil.Process(cluster.pid(node)).children(recursive=True)


def patroni_process(cluster, node):
    return next(each for each in children(cluster, node) if "patroni" in each.cmdline())


def switch_over(cluster, writer):
    primary = cluster.wait_for_members()
    started_s = time.monotonic()
    cluster.patronictl("switchover", "--force", "--candidate", next(each for each in MEMBERS if each != primary))
    assert writer.seconds_to_commit(started_s, except_on=primary) < HANDOVER_S_MAX


def crash_and_rejoin(cluster, writer, *, can_rewind=True):
    """Kills a primary that has unreplicated WAL, so that it needs crash recovery and pg_rewind."""
    primary = cluster.wait_for_members()
    log = cluster.folder / "logs" / f"{primary}.log"
    start, started_s = log.stat().st_size, time.monotonic()
    cluster.command("partition", primary)
    cluster.sql("SELECT pg_logical_emit_message(false, 'test', repeat('x', 100000))::text", primary)
    cluster.command("kill", primary)
    if not can_rewind:
        (cluster.folder / "data" / primary / DATA / "postgresql.conf").chmod(0o400)
    cluster.command("heal")
    writer.seconds_to_commit(started_s, except_on=primary)
    cluster.command("start", primary, "--wait", "90")
    cluster.wait_for_members()
    messages = log.read_bytes()[start:]
    assert (b"pg_rewind exit code=0" if can_rewind else b"replica has been created using basebackup") in messages
    assert b"Crash recovery finished with code" not in messages


@pytest.mark.parametrize("path", ["patroni", "config", "member", "v3/kv/range"])
def test_the_patroni_port_requires_a_login(cluster, path):
    with pytest.raises(urllib.error.HTTPError, match="401") as raised:
        urllib.request.urlopen(f"http://{cluster.address(MEMBERS[0], 'patroni')}/{path}", timeout=10)
    raised.value.close()


def test_patronis_own_port_requires_a_login_for_changes(cluster):
    (address,) = (each.laddr for each in patroni_process(cluster, MEMBERS[0]).net_connections() if not each.raddr)
    assert address.ip == "127.0.0.1"
    with pytest.raises(urllib.error.HTTPError, match="401") as raised:
        urllib.request.urlopen(f"http://127.0.0.1:{address.port}/reload", b"", timeout=10)
    raised.value.close()


def test_clients_and_faults_of_kv_do_not_reach_patronis_keys(cluster):
    request = json.dumps({"key": "AA==", "range_end": "AA=="}).encode()
    with urllib.request.urlopen(f"http://{cluster.client_addresses[0]}/v3/kv/deleterange", request, 10) as response:
        assert "deleted" not in json.load(response)
    cluster.command("fault", "add", "etcd:* drop-response")
    assert "etcd" not in cluster.command("requests", "--record", "3s", "--json")
    cluster.wait_for_members()


def test_planned_changes_of_the_primary_are_quick(cluster):
    with Writer(cluster).running() as writer:
        switch_over(cluster, writer)
        primary, started_s = cluster.wait_for_members(), time.monotonic()
        cluster.stop(primary)
        print(f"stop: writes resumed after {(delay_s := writer.seconds_to_commit(started_s, primary)):.1f} s")
        assert delay_s < HANDOVER_S_MAX
        cluster.command("start", primary, "--wait", "90")
        cluster.command("restart", "postgres")
    times = [each[1] for each in writer.acknowledged]
    assert max(after - before for before, after in pairwise(times)) < HANDOVER_S_MAX


@pytest.mark.parametrize("can_rewind", [True, False])
def test_a_crashed_primary_is_rewound_or_cloned(cluster, can_rewind):
    with Writer(cluster).running() as writer:
        crash_and_rejoin(cluster, writer, can_rewind=can_rewind)


@pytest.mark.parametrize("direction", ["from", "to"])
def test_a_one_way_partition_of_the_primary_causes_a_failover(cluster, direction):
    with Writer(cluster).running() as writer:
        primary, started_s = cluster.wait_for_members(), time.monotonic()
        sides = [primary, ",".join(each for each in (*NODES, *MEMBERS) if each != primary)]
        cluster.command("partition", "--one-way", *(sides if direction == "from" else reversed(sides)))
        print(f"writes resumed after {(delay_s := writer.seconds_to_commit(started_s, primary)):.1f} s")
        assert delay_s < 30


def test_a_replica_that_is_replaying_its_wal_does_not_vote_for_a_stale_one(tmp_path):
    """The updates write 430 MB of WAL for few pages, so a restarted replica accepts connections early in its replay."""
    with closing(PostgresCluster(tmp_path, "--set", "postgres.parameters=max_wal_size=4GB")) as cluster:
        stale, current = sorted(set(MEMBERS) - {primary := cluster.wait_for_members()})
        cluster.sql("CREATE TABLE hot WITH (fillfactor = 30) AS SELECT generate_series(1, 20000) a, 0 b")
        for _ in range(23):
            cluster.sql("DO 'BEGIN FOR i IN 1..10 LOOP UPDATE hot SET b = b + 1; COMMIT; END LOOP; END'")
        wait_for("the replica catches up", lambda: cluster.has_result("SELECT min(b) FROM hot", [230], stale), 60)
        cluster.command("kill", stale)
        cluster.sql("CREATE TABLE confirmed AS SELECT 1 AS number")
        cluster.command("kill", primary, current)
        log = tmp_path / "logs" / f"{stale}.log"
        start = log.stat().st_size
        cluster.command("start", stale, "--wait", "0")
        wait_for("an election", lambda: b"i am not the healthiest node" in log.read_bytes()[start:], 60)
        cluster.command("start", current, "--wait", "90")
        assert cluster.sql("TABLE confirmed") == [1]


def test_a_replica_requires_a_synchronous_standby_before_any_reload(cluster):
    """Otherwise an error in a configuration file would make it a primary that does not wait for a replica."""
    primary = cluster.wait_for_members()
    assert [cluster.sql("SHOW synchronous_standby_names", name) for name in MEMBERS if name != primary] == [["*"]] * 2
    cluster.stop(primary)
    cluster.command("start", primary, "--wait", "60")
    assert cluster.sql("SHOW synchronous_standby_names", primary) == ["*"]


def test_a_member_can_replicate_only_from_the_leader(cluster):
    first, second = sorted(set(MEMBERS) - {primary := cluster.wait_for_members()})

    def identify(node):
        url = f"{cluster.url_of(node, 'peer')}?replication=true&application_name={second}"
        command = [find_installation().program("psql"), "-Xc", "IDENTIFY_SYSTEM", url]
        return subprocess.run(command, capture_output=True, text=True, check=False).stderr

    assert identify(primary) == ""
    assert f"{first} is not the primary yet" in identify(first)


def test_no_commit_returns_without_a_replica(cluster):
    replicas = set(MEMBERS) - {primary := cluster.wait_for_members()}
    cluster.command("pause", *replicas)
    assert {each.status() for node in replicas for each in children(cluster, node)} <= {"stopped", "zombie"}
    with pytest.raises(TimeoutError):
        cluster.sql("CREATE TABLE unreplicated ()", primary)
    cluster.command("resume", *replicas)


def test_the_server_does_not_outlive_patroni(cluster):
    with Writer(cluster).running():
        primary = cluster.wait_for_members()
        servers = [each for each in children(cluster, primary) if each.name() == "postgres"]
        assert servers
        patroni_process(cluster, primary).send_signal(signal.SIGKILL)
        assert psutil.wait_procs(servers, timeout=5)[1] == []


def test_logical_slots_are_kept_and_permanent_ones_survive_a_failover(cluster):
    slots = "SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1"
    # A copied slot skips changes if a transaction was open at its restart position, so the writer starts later.
    cluster.wait_for_members()
    for name in ("permanent", "plain"):
        cluster.sql(f"SELECT pg_create_logical_replication_slot('{name}', 'test_decoding')::text")
    cluster.sql("CREATE TABLE changes AS SELECT 1 AS number")
    with Writer(cluster).running() as writer:
        slot = "slots.permanent={type: logical, database: postgres, plugin: test_decoding}"
        cluster.patronictl("edit-config", "--force", "--set", slot)
        for node in set(MEMBERS) - {cluster.wait_for_members()}:
            wait_for("the slot is copied", lambda node=node: cluster.has_result(slots, ["permanent"], node), 60, 0.5)
        assert cluster.sql(slots) == ["permanent", "plain"]
        switch_over(cluster, writer)
    changes = cluster.sql("SELECT data FROM pg_logical_slot_get_changes('permanent', NULL, NULL)")
    assert "table public.changes: INSERT: number[integer]:1" in changes


def test_values_that_only_the_server_accepts_take_effect(cluster):
    cluster.command("down")
    cluster.command("up", "--detach", "--set", "postgres.parameters=jit=f,client_min_messages=info,wal_keep_size=16")
    names = "'jit', 'client_min_messages', 'wal_keep_size'"
    for node in MEMBERS:
        values = cluster.sql(f"SELECT current_setting(name) FROM unnest(ARRAY[{names}]) name", node)
        assert values == ["off", "info", "16MB"]


def test_changed_settings_take_effect_at_the_next_start(cluster):
    for connections in ("120", "60"):
        with Writer(cluster).running():
            started_s = time.monotonic()
            cluster.command("down")
            print(f"down: {time.monotonic() - started_s:.1f} s")
            cluster.command("up", "--detach", "--set", f"postgres.parameters=max_connections={connections}")
            print(f"down and up: {time.monotonic() - started_s:.1f} s")
            assert cluster.sql("SHOW max_connections") == [connections]
    cluster.command("down")
    cluster.command("up", "--detach", "--set", "postgres.password=changed")
    assert not cluster.has_result("SELECT 1", [1])
    cluster.url = json.loads(cluster.command("env", "--json"))["DATABASE_URL"]
    assert ":changed@" in cluster.url
    assert cluster.sql("SELECT 1") == [1]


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


def test_an_interrupted_clone_starts_again(cluster):
    replica = max(set(MEMBERS) - {cluster.wait_for_members()})
    cluster.stop(replica)
    data = cluster.folder / "data" / replica / DATA
    (data / "global" / "pg_control").rename(data / "backup_label")
    cluster.command("start", replica, "--wait", "90")
    cluster.wait_for_members()


def test_up_waits_for_a_slow_clone(tmp_path):
    """The clone reads 30 MB at 1 MB/s, so it takes longer than the timeout."""
    installed, bin_dir = find_installation().bin_dir, Path(tempfile.mkdtemp())
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, bin_dir)
        bin_dir.chmod(0o755)
        for program in installed.iterdir():
            rate = "--max-rate=1M" if program.name == "pg_basebackup" else ""
            write_script(bin_dir / program.name, f'#!/bin/sh\nexec {program} {rate} "$@"\n')
        started_s = time.monotonic()
        options = "--timeout", "30", "--set", f"postgres.bin_dir={bin_dir}"
        stack.enter_context(closing(PostgresCluster(tmp_path, *options))).wait_for_members()
        assert time.monotonic() - started_s > 30


def test_the_error_of_a_member_that_cannot_start_has_the_servers_reason(cluster):
    replica = max(set(MEMBERS) - {cluster.wait_for_members()})
    cluster.stop(replica)
    (file := cluster.folder / "data" / replica / DATA / "postgresql.auto.conf").write_text(
        "logging_collector = 'on'\nlog_directory = '/dev/null'\n"
    )
    try:
        with pytest.raises(ClusterFailed, match=f"{replica} was not ready .* after FATAL:  could not open log file"):
            cluster.command("up", "--detach", "--timeout", "15")
        assert "/dev/null" in file.read_text()
    finally:
        file.write_text("")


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


def remove_wal(cluster, primary):
    """Makes the primary remove its current WAL segment. No statement waits for a replica."""
    for _ in range(16):
        cluster.sql("SELECT pg_logical_emit_message(false, 'test', '')::text, pg_switch_wal()", primary)
    for _ in range(2):
        cluster.sql("CHECKPOINT", primary)


@pytest.mark.parametrize("bin_dir", ["", *BIN_DIRS])
def test_replicas_that_lack_wal_clone_again_while_another_has_their_commits(tmp_path, bin_dir):
    limits = "postgres.parameters=max_slot_wal_keep_size=32MB,max_wal_size=32MB,min_wal_size=32MB"
    with closing(PostgresCluster(tmp_path, "--set", limits, "--set", f"postgres.bin_dir={bin_dir}")) as cluster:
        first, second = sorted(set(MEMBERS) - {primary := cluster.wait_for_members()})
        cluster.stop(second)
        cluster.sql("CREATE TABLE kept AS SELECT 1 AS number")
        cluster.stop(first)
        remove_wal(cluster, primary)
        cluster.command("start", first, "--wait", "0")
        wait_for("the replica waits", lambda: "when another replica has more WAL" in str(cluster.status()), 30)
        assert cluster.sql("TABLE kept", first) == [1]
        cluster.command("down")
        cluster.command("up", "--detach")
        assert [cluster.sql("TABLE kept", node) for node in MEMBERS] == [[1], [1], [1]]

        def times(node, message):
            lines = (tmp_path / "logs" / f"{node}.log").read_text().splitlines()
            return [json.loads(line)["time"] for line in lines if message in line]

        (deleted,) = times(first, "deleting its data")
        assert len(times(second, "deleting its data")) == 1
        assert times(second, "replica has been created")[-1] < deleted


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


def test_a_start_ends_maintenance_mode(cluster):
    with Writer(cluster).running():
        cluster.patronictl("pause", "--wait")
        cluster.command("restart", max(set(MEMBERS) - {cluster.wait_for_members()}))
        cluster.patronictl("pause", "--wait")
        cluster.command("down")
        cluster.command("up", "--detach")


def test_tls_and_users(tmp_path, monkeypatch):
    with closing(PostgresCluster(tmp_path, "--secure", "--users")) as cluster:
        for name, value in json.loads(cluster.command("env", "--json")).items():
            if name.startswith("PGSSL"):
                monkeypatch.setenv(name, value)
        with Writer(cluster).running() as writer:
            assert cluster.sql("SELECT ssl FROM pg_stat_ssl JOIN pg_stat_replication USING (pid)") == [True, True]
            switch_over(cluster, writer)
            crash_and_rejoin(cluster, writer)


@pytest.mark.parametrize("bin_dir", BIN_DIRS)
def test_other_versions(tmp_path, bin_dir):
    with closing(PostgresCluster(tmp_path, "--set", f"postgres.bin_dir={bin_dir}")) as cluster:
        with Writer(cluster).running() as writer:
            switch_over(cluster, writer)
            crash_and_rejoin(cluster, writer)


@pytest.mark.parametrize("bin_dir", BIN_DIRS)
def test_a_clone_has_the_primarys_version_and_the_parameters_of_initdb(tmp_path, bin_dir, monkeypatch):
    options = "--set", "postgres.initdb_options=--wal-segsize=64,--text-search-config=german,--auth=md5"
    with closing(PostgresCluster(tmp_path, *options)) as cluster:
        replica = max(set(MEMBERS) - {cluster.wait_for_members()})
        cluster.command("kill", replica)
        shutil.rmtree(tmp_path / "data" / replica)
        monkeypatch.setenv("PATH", bin_dir, prepend=os.pathsep)
        cluster.command("start", replica, "--wait", "60")
        assert cluster.sql("SHOW server_version", replica) == cluster.sql("SHOW server_version")
        assert cluster.sql("SHOW default_text_search_config", replica) == ["pg_catalog.german"]


def write_script(path, text):
    path.write_text(text)
    path.chmod(0o755)
    return path


@needs_root
def test_an_interpreter_in_a_private_directory(tmp_path, monkeypatch):
    """The layout is uv's: a virtual environment whose interpreter is a link to a Python in the home directory."""
    tmp_path.chmod(0o700)
    python, venv, library = tmp_path / "python", tmp_path / "venv", Path(sysconfig.get_path("stdlib"))
    shutil.copytree(library, python / "lib" / library.name, ignore=shutil.ignore_patterns("site-packages", "test"))
    for directory in (python / "bin", venv / "bin", venv / "lib" / library.name):
        directory.mkdir(parents=True)
    (venv / "bin" / "python").symlink_to(shutil.copy(Path(sys.executable).resolve(), python / "bin" / library.name))
    (venv / "lib" / library.name / "site-packages").symlink_to(sysconfig.get_path("purelib"))
    (venv / "pyvenv.cfg").write_text(f"home = {python / 'bin'}\n")
    script = write_script(venv / "bin" / "orrery", f'#!/bin/sh\nexec {venv}/bin/python {ORRERY} "$@"\n')
    monkeypatch.setenv("PATRONI_SCOPE", "other")
    with closing(PostgresCluster(tmp_path / "cluster", orrery=script)) as cluster, Writer(cluster).running() as writer:
        monkeypatch.delenv("PATRONI_SCOPE")
        patroni = patroni_process(cluster, MEMBERS[0])
        assert (patroni.username(), Path(patroni.exe()).parent) == ("nobody", python / "bin")
        switch_over(cluster, writer)


@needs_root
def test_an_ordinary_user():
    user = pwd.getpwnam("nobody")
    with tempfile.TemporaryDirectory() as home:
        command = f'exec setpriv --reuid {user.pw_uid} --regid {user.pw_gid} --clear-groups {ORRERY} "$@"'
        script = write_script(Path(home, "orrery"), f"#!/bin/sh\nexport HOME={home}\ncd\n{command}\n")
        os.chown(home, user.pw_uid, user.pw_gid)
        with closing(PostgresCluster(Path(home), orrery=script)) as cluster, Writer(cluster).running() as writer:
            assert psutil.Process(cluster.pid(MEMBERS[0])).username() == "nobody"
            switch_over(cluster, writer)
