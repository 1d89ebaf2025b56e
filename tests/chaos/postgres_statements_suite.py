"""Statements that could damage a cluster, and the steps of a major upgrade (`make postgres-tests`).

POSTGRES_BIN_DIRS names further installations of PostgreSQL, separated by colons.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import closing

import asyncpg
import pytest

from cluster.external.directory import DATA
from services.postgres.replication.settings import DATABASE, ROLE
from services.postgres.server.installation import find_installation
from tests.chaos.postgres_cluster import MEMBERS, PostgresCluster, Writer, switch_over
from tests.conformance.clusters import ClusterFailed, wait_for

pytestmark = pytest.mark.timeout(600)
BIN_DIRS = list(filter(None, os.environ.get("POSTGRES_BIN_DIRS", "").split(":")))


@pytest.fixture(scope="module", params=["", *BIN_DIRS])
def cluster(request, tmp_path_factory):
    options = ("--set", "postgres.database=shop", "--set", f"postgres.bin_dir={request.param}")
    with closing(PostgresCluster(tmp_path_factory.mktemp("cluster"), *options)) as cluster:
        cluster.bin_dir = request.param
        yield cluster


def test_no_member_can_create_a_tablespace(cluster):
    with tempfile.TemporaryDirectory(dir="/tmp") as location:
        shutil.chown(location, (cluster.folder / "data" / MEMBERS[0] / DATA).stat().st_uid)
        with pytest.raises(asyncpg.InsufficientPrivilegeError, match="pg_tblspc"):
            cluster.sql(f"CREATE TABLESPACE shared LOCATION '{location}'")
    modes = [(cluster.folder / "data" / node / DATA / "pg_tblspc").stat().st_mode & 0o777 for node in MEMBERS]
    assert modes == 3 * [0o500]


def test_patronis_role_and_database_are_protected(cluster):
    for change in ("PASSWORD 'other'", "NOLOGIN", "NOSUPERUSER", "RENAME TO other", "SET statement_timeout = 1"):
        with pytest.raises(asyncpg.ReservedNameError):
            cluster.sql(f"ALTER ROLE {ROLE} {change}")
    with pytest.raises(asyncpg.DependentObjectsStillExistError):
        cluster.sql(f"DROP ROLE {ROLE}")
    with pytest.raises(asyncpg.WrongObjectTypeError):
        cluster.sql(f"DROP DATABASE {DATABASE} WITH (FORCE)")
    with pytest.raises(asyncpg.InvalidPasswordError), pytest.MonkeyPatch.context() as patch:  # noqa: PT012
        patch.setattr(cluster, "url", cluster.url.replace("//postgres:", f"//{ROLE}:"))
        cluster.sql("SELECT 1")
    cluster.sql("CREATE ROLE plain LOGIN PASSWORD 'plain'")
    with pytest.raises(asyncpg.TooManyConnectionsError), pytest.MonkeyPatch.context() as patch:  # noqa: PT012
        patch.setattr(cluster, "url", f"postgresql://plain:plain@{cluster.address(MEMBERS[0], 'client')}/{DATABASE}")
        cluster.sql("SELECT 1")


def test_the_database_postgres_can_be_copied_and_replaced(cluster):
    for statement in ("CREATE DATABASE copy TEMPLATE postgres", "DROP DATABASE postgres", "CREATE DATABASE postgres"):
        cluster.sql(statement)
    cluster.wait_for_members()


def test_a_clean_dump_can_be_loaded(cluster):
    variables = json.loads(cluster.command("env", "--json"))
    installation = find_installation(cluster.bin_dir)
    dump = subprocess.check_output([installation.program("pg_dumpall"), "--clean"], env=variables)
    assert ROLE.encode() not in dump
    subprocess.run([installation.program("psql"), "postgres"], input=dump, env=variables, check=True)
    cluster.command("restart", "postgres")
    cluster.wait_for_members()


def test_alter_system_cannot_end_synchronous_replication(cluster):
    cluster.sql("ALTER SYSTEM SET synchronous_standby_names = ''")
    cluster.sql("ALTER SYSTEM SET ssl = on")
    cluster.sql("SELECT pg_reload_conf()")
    overrides = "SELECT name FROM pg_file_settings WHERE sourcefile LIKE '%auto.conf'"
    wait_for("the parameter is reset", lambda: cluster.has_result(overrides, []), 20)
    cluster.wait_for_members()


def test_without_a_free_slot_a_clone_works_and_a_backup_names_the_limit(cluster, tmp_path):
    replica = max(set(MEMBERS) - {cluster.wait_for_members()})
    free = "current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots)"
    cluster.sql(f"SELECT pg_create_logical_replication_slot('s' || n, 'pgoutput') FROM generate_series(1, {free}) n")
    try:
        with pytest.raises(ClusterFailed, match=r"cannot back up postgres: .* raise max_replication_slots"):
            cluster.command("backup", str(tmp_path / "backups"))
        cluster.command("kill", replica)
        shutil.rmtree(cluster.folder / "data" / replica)
        cluster.command("start", replica, "--wait", "60")
    finally:
        cluster.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'")


def test_the_cluster_starts_after_harmful_statements(cluster):
    is_checked = int(cluster.sql("SHOW server_version_num")[0]) >= 150000
    for statement in (
        "CREATE TABLE kept AS SELECT 1 AS number",
        "DROP DATABASE postgres WITH (FORCE)",
        "ALTER SYSTEM SET listen_addresses = ''",
        *(["ALTER SYSTEM SET shared_preload_libraries = absent"] if is_checked else []),
        """DO 'BEGIN
            ALTER ROLE ALL SET default_transaction_read_only = on; ALTER ROLE ALL SET idle_session_timeout = 1;
            ALTER ROLE ALL SET default_transaction_isolation = serializable; ALTER ROLE ALL SET statement_timeout = 1;
            ALTER ROLE postgres SET idle_session_timeout = 0; ALTER ROLE postgres SET statement_timeout = 0;
            ALTER ROLE postgres NOLOGIN PASSWORD ''other'' VALID UNTIL ''2000-01-01'';
        END'""",
    ):
        cluster.sql(statement)
    cluster.command("down")
    with (cluster.folder / "data" / MEMBERS[1] / DATA / "postgresql.auto.conf").open("a") as file:
        file.write("unix_socket_directories = ''\n")
    cluster.command("up", "--detach")
    cluster.wait_for_members()
    assert cluster.sql("TABLE kept") == [1]


def test_data_with_a_tablespace_is_rejected(cluster, tmp_path):
    cluster.stop(MEMBERS[2])
    (links := cluster.folder / "data" / MEMBERS[2] / DATA / "pg_tblspc").chmod(0o700)
    (links / "16999").symlink_to(tmp_path)
    with pytest.raises(ClusterFailed, match="the data has tablespaces"):
        cluster.command("start", MEMBERS[2])


def test_formats_and_encodings_do_not_stop_the_members(tmp_path):
    parameters = (
        "datestyle=SQL,DMY,intervalstyle=sql_standard,timezone=Asia/Kolkata,bytea_output=escape,extra_float_digits=-15,"
        "standard_conforming_strings=off,backslash_quote=off,array_nulls=off,quote_all_identifiers=on,"
        "transform_null_equals=on,client_encoding=SQL_ASCII"
    )
    initdb = "postgres.initdb_options=--encoding=SQL_ASCII,--locale=C"
    with closing(
        PostgresCluster(tmp_path / "old", "--set", initdb, "--set", f"postgres.parameters={parameters}")
    ) as cluster:
        with Writer(cluster).running() as writer:
            switch_over(cluster, writer)
        cluster.wait_for_members()
        assert cluster.sql("SHOW datestyle") == ["SQL, DMY"]
        assert cluster.sql("SHOW server_encoding") == ["SQL_ASCII"]
        cluster.command("backup", str(tmp_path / "backups"))


def test_jobs_of_pg_cron_run_on_each_primary(tmp_path):
    if not any(find_installation().bin_dir.parent.glob("lib/**/pg_cron.*")):
        pytest.skip("pg_cron is not installed")
    with closing(PostgresCluster(tmp_path, "--set", "postgres.parameters=shared_preload_libraries=pg_cron")) as cluster:
        for statement in (
            "CREATE EXTENSION pg_cron",
            "CREATE ROLE worker LOGIN",
            "CREATE TABLE runs (port text DEFAULT current_setting('port'), name text DEFAULT user)",
            "GRANT INSERT ON runs TO worker",
            "CREATE PROCEDURE run() LANGUAGE plpgsql AS 'BEGIN INSERT INTO runs DEFAULT VALUES; COMMIT; END'",
            "SELECT cron.schedule_in_database('job', '* * * * *', 'CALL run()', 'postgres', 'worker')",
        ):
            cluster.sql(statement)
        latest = "SELECT DISTINCT name FROM runs WHERE port = current_setting('port')"
        wait_for("the job runs", lambda: cluster.has_result(latest, ["worker"]), 90, 1)
        with Writer(cluster).running() as writer:
            switch_over(cluster, writer)
        wait_for("the job runs on the new primary", lambda: cluster.has_result(latest, ["worker"]), 90, 1)


@pytest.mark.parametrize("profile", ["small", "standard"])
def test_passwords_stay_out_of_the_statistics_and_the_log(tmp_path, monkeypatch, profile):
    parameters = "shared_preload_libraries=pg_stat_statements,pg_stat_statements.track=all"
    parameters += ",log_min_duration_sample=0,log_transaction_sample_rate=1"
    roles = 'roles = [{ name = "app", password = "of-the-role" }, "other"]'
    (tmp_path / "orrery.toml").write_text(f'services = ["postgres"]\n[create]\n{roles}\n')
    monkeypatch.chdir(tmp_path)
    options = "--profile", profile, "--set", f"postgres.parameters={parameters}", "--set", "postgres.password=of-root"
    with closing(PostgresCluster(tmp_path / "cluster", *options)) as cluster:
        assert cluster.sql("SELECT count(rolpassword) FROM pg_authid WHERE rolname IN ('app', 'other')") == [2]
        cluster.sql("CREATE EXTENSION pg_stat_statements")
        assert cluster.sql("SELECT query FROM pg_stat_statements WHERE query ~ 'PASSWORD'") == []
        logs = list(cluster.folder.glob("logs/*"))
        wait_for("the last statement", lambda: any("CREATE EXTENSION" in path.read_text() for path in logs), 20)
        assert not re.search("of-root|of-the-role|PASSWORD E?'", "".join(path.read_text() for path in logs))


@pytest.mark.parametrize("profile", ["small", "standard"])
@pytest.mark.parametrize("bin_dir", BIN_DIRS or [""])
def test_the_documented_upgrade(tmp_path, profile, bin_dir):
    with closing(PostgresCluster(tmp_path / "cluster", "--profile", profile)) as cluster:
        old = find_installation()
        new = find_installation(bin_dir)
        dump = tmp_path / "all.sql"
        if new.major < old.major:
            pytest.skip(f"{bin_dir} has an older version")
        variables = json.loads(cluster.command("env", "--json"))
        cluster.sql("CREATE TABLE kept AS SELECT 1 AS number")
        subprocess.run([old.program("pg_dumpall"), "--file", dump], env=variables, check=True)
        cluster.command("down")
        for directory in list(cluster.folder.glob("data/postgres-*")):
            directory.rename(tmp_path / directory.name)
        cluster.command("up", "--detach", "--set", f"postgres.bin_dir={new.bin_dir}")
        done = subprocess.run([new.program("psql"), "--file", dump], env=variables, capture_output=True, check=True)
        assert all(b"already exists" in line for line in done.stderr.splitlines())
        cluster.command("down")
        cluster.command("up", "--detach")
        assert cluster.sql("TABLE kept") == [1]
        assert cluster.sql("SHOW server_version")[0].startswith(new.version)
