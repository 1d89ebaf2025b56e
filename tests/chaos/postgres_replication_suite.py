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
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

import psutil
import pytest

from cluster.external.directory import DATA
from services.postgres.server.installation import find_installation
from tests.chaos.postgres_cluster import HANDOVER_S_MAX, MEMBERS, PostgresCluster, Writer, switch_over
from tests.chaos.postgres_cluster import cluster as cluster
from tests.chaos.postgres_cluster import shared as shared
from tests.conformance.clusters import NODES, ORRERY, ClusterFailed, wait_for

pytestmark = pytest.mark.timeout(600)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can run the server as another user")
BIN_DIRS = list(filter(None, os.environ.get("POSTGRES_BIN_DIRS", "").split(":")))


def children(cluster, node):
    return psutil.Process(cluster.pid(node)).children(recursive=True)


def patroni_process(cluster, node):
    return next(each for each in children(cluster, node) if "patroni" in each.cmdline())


def crash_and_rejoin(cluster, writer, *, can_rewind=True):
    """Kills a primary that has unreplicated WAL, so that it needs crash recovery and pg_rewind."""
    primary = cluster.wait_for_members()
    log = cluster.folder / "logs" / f"{primary}.log"
    start = log.stat().st_size
    started_s = time.monotonic()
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
        primary = cluster.wait_for_members()
        started_s = time.monotonic()
        cluster.stop(primary)
        print(f"stop: writes resumed after {(delay_s := writer.seconds_to_commit(started_s, primary)):.1f} s")
        assert delay_s < HANDOVER_S_MAX
        cluster.command("start", primary, "--wait", "90")
        timeline = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"
        before = int(cluster.sql(timeline)[0], 16)
        cluster.command("restart", "postgres")
        assert int(cluster.sql(timeline)[0], 16) == before + 1
    times = [each[1] for each in writer.acknowledged]
    assert max(after - before for before, after in pairwise(times)) < HANDOVER_S_MAX


@pytest.mark.parametrize("can_rewind", [True, False])
def test_a_crashed_primary_is_rewound_or_cloned(cluster, can_rewind):
    with Writer(cluster).running() as writer:
        crash_and_rejoin(cluster, writer, can_rewind=can_rewind)


@pytest.mark.parametrize("direction", ["from", "to"])
def test_a_one_way_partition_of_the_primary_causes_a_failover(cluster, direction):
    with Writer(cluster).running() as writer:
        primary = cluster.wait_for_members()
        started_s = time.monotonic()
        sides = [primary, ",".join(each for each in (*NODES, *MEMBERS) if each != primary)]
        cluster.command("partition", "--one-way", *(sides if direction == "from" else reversed(sides)))
        print(f"writes resumed after {(delay_s := writer.seconds_to_commit(started_s, primary)):.1f} s")
        assert delay_s < 30


def test_the_former_primary_loses_the_election_if_its_successor_dies_just_after_its_first_commit(cluster):
    """The former primary has more WAL, on the older timeline."""
    former = cluster.wait_for_members()
    processes = {name: psutil.Process(cluster.pid(name)) for name in MEMBERS}  # `orrery kill` would be too slow.
    with Writer(cluster).running() as writer:
        cluster.command("partition", former)
        cluster.sql("SELECT pg_logical_emit_message(false, 'test', repeat('x', 60000000))::text", former)
        cluster.command("kill", former)
        cluster.command("heal")
        writer.seconds_to_commit(time.monotonic(), except_on=former)
        processes[successor := writer.primary].kill()
        start = (log := cluster.folder / "logs" / f"{former}.log").stat().st_size
        cluster.command("start", former, "--wait", "0")

        def has_election_ended():
            """No member wins if the successor had not recorded its synchronous replica."""
            return writer.primary != successor or b"not the healthiest node" in log.read_bytes()[start:]

        wait_for("an election", has_election_ended, 60)
        cluster.command("start", successor, "--wait", "90")
        assert cluster.wait_for_members() != former


@pytest.mark.parametrize(("fault", "repair"), [("kill", "start"), ("pause", "resume")])
def test_a_member_whose_promotion_was_not_recorded_is_cloned(cluster, fault, repair):
    """The next primary selects the same timeline number, so Patroni would see no divergence."""
    promoted = max(set(MEMBERS) - {former := cluster.wait_for_members()})
    patroni = patroni_process(cluster, promoted)
    (timeline,) = cluster.sql("SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)")
    history = cluster.folder / "data" / promoted / DATA / f"pg_wal/{int(timeline, 16) + 1:08X}.history"
    with ThreadPoolExecutor() as threads:
        threads.submit(cluster.patronictl, "switchover", "--force", "--candidate", promoted, node=former)
        wait_for("the promotion", history.exists, 60, every=0.01)
        patroni.suspend()
        local_commit = f"DO 'BEGIN SET LOCAL synchronous_commit = local; CREATE TABLE {fault}_before (); END'"
        wait_for("a local commit", lambda: cluster.has_result(local_commit, [], promoted), 30)
        cluster.command(fault, promoted)
    wait_for("a commit", lambda: cluster.has_result(f"CREATE TABLE IF NOT EXISTS {fault}_after ()", []), 60)
    cluster.command(repair, promoted)
    tables = f"SELECT relname::text FROM pg_class WHERE relname IN ('{fault}_before', '{fault}_after')"
    wait_for("the clone", lambda: cluster.has_result(tables, [f"{fault}_after"], promoted), 60)
    cluster.wait_for_members()


@pytest.mark.parametrize("is_scheduled", [True, False], ids=["scheduled", "immediate"])
def test_the_candidate_of_a_switchover_does_not_win_without_all_commits(cluster, is_scheduled):
    candidate = max(set(MEMBERS) - {primary := cluster.wait_for_members()})
    switchover = partial(cluster.patronictl, "switchover", "--force", "--candidate", candidate, node=primary)
    receiver = next(each for each in children(cluster, candidate) if "walreceiver" in " ".join(each.cmdline()))
    with Writer(cluster).running() as writer, ThreadPoolExecutor() as threads:
        if is_scheduled:
            switchover("--scheduled", "2099-01-01T00:00+00:00")
        receiver.suspend()
        try:
            for _ in range(2):  # The second statement exceeds the socket buffers of the suspended receiver.
                cluster.sql("SELECT pg_logical_emit_message(true, 'test', repeat('x', 30000000))::text")
            writer.seconds_to_commit(started_s := time.monotonic())
            start = (log := cluster.folder / "logs" / f"{candidate}.log").stat().st_size
            threads.submit(partial(cluster.command, "kill", primary) if is_scheduled else switchover)
            wait_for("the cancellation", lambda: b"cancelling the switchover" in log.read_bytes()[start:], 60)
        finally:
            with suppress(psutil.NoSuchProcess):
                receiver.resume()
        writer.seconds_to_commit(started_s, except_on=primary if is_scheduled else "")


def test_a_scheduled_switchover_to_an_asynchronous_replica_does_not_block_a_failover(cluster):
    candidate = max(set(MEMBERS) - {primary := cluster.wait_for_members()})
    cluster.patronictl("switchover", "--force", "--candidate", candidate, "--scheduled", "2099-01-01T00:00+00:00")
    with Writer(cluster).running() as writer:
        cluster.stop(candidate)
        wait_for("one voter", lambda: candidate not in cluster.sql("SHOW synchronous_standby_names", primary)[0], 30)
        writer.seconds_to_commit(time.monotonic() + 2)  # Patroni has then updated `sync` too.
        cluster.command("kill", primary)
        cluster.command("start", candidate, "--wait", "0")
        writer.seconds_to_commit(time.monotonic(), except_on=primary)


def test_a_paused_primary_does_not_resume_after_its_successor_has_stopped(cluster):
    others = set(MEMBERS) - {former := cluster.wait_for_members()}
    with Writer(cluster).running() as writer:
        cluster.command("pause", former)
        writer.seconds_to_commit(time.monotonic(), except_on=former)
        cluster.command("stop", *others)
        cluster.command("resume", former)
        wait_for("the demotion", lambda: cluster.has_result("SELECT pg_is_in_recovery()", [True], former), 60)
        cluster.command("start", *others, "--wait", "90")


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
        former = cluster.wait_for_members()
        switch_over(cluster, writer)
        wait_for("the lost slot is dropped", lambda: cluster.has_result(slots, ["permanent"], former), 60, 0.5)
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


def test_up_waits_for_a_slow_clone(tmp_path):
    """The clone reads 30 MB at 1 MB/s, so it takes longer than the timeout."""
    installed = find_installation().bin_dir
    bin_dir = Path(tempfile.mkdtemp())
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
    python = tmp_path / "python"
    venv = tmp_path / "venv"
    library = Path(sysconfig.get_path("stdlib"))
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
