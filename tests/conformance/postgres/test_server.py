"""The standalone server as an operator sees it: its defaults, its API, crashes, and the end of its processes."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import pytest

from cluster.external.directory import DATA, HOME, INITIAL_DATA
from orrery.cli.env_command import env
from plugin.local.liveness import is_alive, is_process_suspended, process_start_time
from plugin.local.state import ClusterDirectory
from runtime.real.keeper_process import descendants
from services.postgres.server.locales import SOURCES_LIST, icu_fallback
from tests.conformance.clusters import ClusterFailed, OrreryCluster, orrery_nodes, wait_for
from tests.conformance.postgres.slow_shutdown import delayed_shutdown, stop_slowly

WAIT_S = 20.0
HOSTILE = {"PGPORT": "1", "PGSERVICE": "absent", "PGOPTIONS": "--absent=1", "PGSSLNEGOTIATION": "direct"}
HOSTILE |= {"PGTARGETSESSIONATTRS": "standby", "LANG": "tr_TR.ISO-8859-9", "TZ": "Asia/Tokyo"}
SORTED_WORDS = ["ab", "a c", "apple", "a_z", "Banana", "Éclair", "zebra"]
SORT_WORDS = f"SELECT word FROM unnest(ARRAY{sorted(SORTED_WORDS)}) word ORDER BY word"

needs_locale_sources = pytest.mark.skipif(not SOURCES_LIST.exists(), reason="the package `locales` is not installed")


@pytest.fixture
def psql(installation):
    def run(variables, *statements):
        command = [installation.program("psql"), "-XAtq", "-v", "ON_ERROR_STOP=1", variables["DATABASE_URL"]]
        done = subprocess.run(command, input=";".join(statements), env={}, capture_output=True, text=True, check=False)
        return (done.stdout + done.stderr).strip()

    return run


class Footprint:
    """The processes, the temporary directory and the shared memory segment of a running node."""

    def __init__(self, row):
        self.node = row["pid"]
        self.processes = {pid: process_start_time(pid) or "" for pid in descendants(self.node)}
        lines = Path(row["data_dir"], DATA, "postmaster.pid").read_text().splitlines()
        self.postmaster = int(lines[0])
        self.socket_dir = Path(lines[4])
        self.segment = lines[6].split()
        assert self.postmaster in self.processes
        assert self.has_segment() or not Path("/proc/sysvipc/shm").exists()

    def has_segment(self):
        table = Path("/proc/sysvipc/shm")
        return table.exists() and self.segment in [line.split()[:2] for line in table.read_text().splitlines()]

    def is_gone(self):
        has_process = any(is_alive(pid, start) for pid, start in self.processes.items())
        return not (has_process or self.socket_dir.exists() or self.has_segment())


class Node(OrreryCluster):
    def variables(self):
        return json.loads(self.command("env", "--json"))

    def footprint(self):
        return Footprint(self.status()[0])

    def up(self, *settings):
        return self.command("up", "--detach", *(f"--set=postgres.{each}" for each in settings))


@pytest.fixture(scope="module")
def started_node(tmp_path_factory):
    """A cluster with fsync, in a long path with spaces below a private directory, started with hostile variables."""
    folder = tmp_path_factory.mktemp("private") / ("a long name " * 12).strip()
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (HOSTILE | {"PGDATA": str(folder.parent / "foreign")}).items():
            patch.setenv(name, value)
        cluster = Node(folder, services="postgres", options=("--profile", "small"))
    with closing(cluster):
        yield cluster


@pytest.fixture
def node(started_node):
    if started_node.status()[0]["state"] != "running":
        started_node.up()
    return started_node


def test_defaults(node, psql):
    names = ("server_encoding", "timezone", "wal_level", "fsync", "synchronous_commit", "listen_addresses")
    found = psql(node.variables(), *(f"SHOW {name}" for name in names), "SELECT upper('é')")
    assert found.split() == ["UTF8", "UTC", "logical", "on", "on", "127.0.0.1", "É"]
    from_initdb = psql(node.variables(), "SHOW shared_buffers", "SHOW default_text_search_config")
    assert from_initdb.split() == ["128MB", "pg_catalog.english"]
    assert [(row["node"], row["role"]) for row in node.status()] == [("postgres-1", "leader")]
    data = Path(node.status()[0]["data_dir"])
    assert (data / DATA).stat().st_uid != 0
    assert data.parents[2].stat().st_mode & 0o777 == 0o700


def test_env_unsets_the_variables_of_an_earlier_secure_cluster(node, monkeypatch, capsys):
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    assert env(ClusterDirectory(Path(node.status()[0]["data_dir"]).parents[1])) == 0
    assert "unset PGSSLMODE" in capsys.readouterr().out.splitlines()


def test_the_servers_own_connections_default_to_itself(node, psql):
    copy = "COPY found FROM PROGRAM 'echo $PGHOST:$PGPORT'"
    found = psql(node.variables(), "CREATE TEMP TABLE found (address text)", copy, "TABLE found", "SHOW port").split()
    assert found[0] == f"{node.footprint().socket_dir}:{found[1]}"


def test_only_a_superusers_dblink_needs_no_password(node, psql):
    variables = node.variables()
    assert psql(variables, "CREATE EXTENSION dblink", "CREATE ROLE linker LOGIN PASSWORD 'own'") == ""
    query = "SELECT * FROM dblink('dbname=postgres {}', 'SELECT user') AS remote (name text)"
    for options in ("", "host=localhost"):
        assert psql(variables, query.format(options)) == "postgres"
    assert psql(variables, "SET ROLE linker", query.format("user=linker password=own")) == "linker"
    for options in ("", "password=", "password=wrong"):
        assert re.search("password.* (required|failed)", psql(variables, "SET ROLE linker", query.format(options)))
    port = psql(variables, "SHOW port")
    for address in (f"127.0.0.1:{port}", f"{variables['PGHOST']}:{variables['PGPORT']}"):
        assert "no password supplied" in psql({"DATABASE_URL": f"postgresql://postgres@{address}?passfile=/none"}, "")


@needs_locale_sources
def test_text_sorts_as_in_the_official_image(node, psql):
    variables = node.variables()
    assert psql(variables, SORT_WORDS).splitlines() == SORTED_WORDS
    assert psql(variables, f'{SORT_WORDS} COLLATE "en_US"').splitlines() == SORTED_WORDS
    for name in ("en_US.utf8", "en_US.UTF-8"):
        assert psql(variables, f"CREATE DATABASE named TEMPLATE template0 LOCALE '{name}'", "DROP DATABASE named") == ""


def test_icu_replaces_a_locale_that_sorts_by_code_point(node, psql, installation):
    variables = node.variables()
    if installation.major < 15 or not psql(variables, "SELECT 1 FROM pg_collation WHERE collname = 'en-US-x-icu'"):
        pytest.skip("this PostgreSQL cannot use ICU as a database's default")
    statement = icu_fallback(installation.major, ["--data-checksums"]).replace("<> 'template0'", "= 'plain'")
    create = "CREATE DATABASE plain TEMPLATE template0 LOCALE 'C'"
    connect = "\n\\connect plain\n"
    assert psql(variables, create, connect + statement, connect + SORT_WORDS).splitlines() == SORTED_WORDS
    assert icu_fallback(installation.major, ["--locale=C"]) == ""


def test_logins_and_the_log(node, psql):
    variables = node.variables()
    url = variables["DATABASE_URL"]
    password = variables["PGPASSWORD"]
    assert "password authentication failed" in psql({"DATABASE_URL": url.replace(password, "wrong")}, "SELECT 1")
    assert "|1|" in psql({"DATABASE_URL": f"{url}?replication=true"}, "IDENTIFY_SYSTEM")
    assert "division by zero" in psql(variables, "SELECT 'a literal', 1/0")
    wait_for("the error is logged", lambda: "ERROR:  division by zero" in node.command("logs"), WAIT_S)
    shown = node.command("logs") + node.command("status", "--json") + node.up()
    assert password not in shown
    assert "a literal" not in shown


def test_api_and_metrics(postgres_cluster):
    endpoints = postgres_cluster.endpoints["postgres-1"]
    with urlopen(f"http://{endpoints['api']}/v1/postgres/members") as response:
        assert json.load(response)["members"] == [{"name": "postgres-1", "role": "primary", "state": "running"}]
    with urlopen(f"http://{endpoints['api']}/v1/postgres/databases") as response:
        assert {"name": "postgres", "owner": "postgres"}.items() <= next(
            each for each in json.load(response)["databases"] if each["name"] == "postgres"
        ).items()
    with urlopen(f"{endpoints['admin']}/metrics") as response:
        metrics = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines())
    assert metrics["orrery_postgres_up"] == metrics["orrery_postgres_primary"] == "1.0"
    assert float(metrics['orrery_postgres_database_size_bytes{database="postgres"}']) > 1e6
    assert postgres_cluster.leader("postgres") == "postgres-1"


def test_the_api_lists_a_database_whose_name_is_not_utf8(node, psql):
    variables = node.variables()
    create = "SELECT 'CREATE DATABASE b' || chr(252) \\gexec"
    latin = "CREATE DATABASE latin ENCODING LATIN1 LOCALE 'C' TEMPLATE template0"
    assert psql(variables, latin, f"\n\\connect latin\n{create}") == ""
    spec = orrery_nodes(node.port_base, "postgres")[0]
    with urlopen(f"http://{spec.address('api')}/v1/postgres/databases") as response:
        assert "b\\xfc" in [each["name"] for each in json.load(response)["databases"]]


def test_committed_rows_survive_a_kill(node, psql):
    variables = node.variables()
    footprint = node.footprint()
    assert psql(variables, "CREATE TABLE kept (n int)", "INSERT INTO kept SELECT generate_series(1, 1000)") == ""
    assert psql(variables, "ALTER SYSTEM SET listen_addresses = ''", "ALTER SYSTEM SET timezone = 'CET'") == ""
    node.command("kill", "postgres")
    assert footprint.is_gone()
    node.command("start", "postgres")
    assert psql(variables, "SELECT count(*) FROM kept") == "1000"
    assert psql(variables, "SHOW listen_addresses", "SHOW timezone").split() == ["127.0.0.1", "CET"]
    psql(variables, "ALTER SYSTEM RESET ALL", "SELECT pg_reload_conf()")
    assert "automatic recovery in progress" in node.command("logs")


@pytest.mark.rotating
def test_a_slow_shutdown_keeps_unlogged_rows(node, psql):
    variables = node.variables()
    assert psql(variables, "CREATE UNLOGGED TABLE staging AS SELECT 7") == ""
    stop_slowly(node, variables["DATABASE_URL"], Path(node.status()[0]["data_dir"]).parents[1])
    node.up()
    assert psql(variables, "TABLE staging", "DROP TABLE staging") == "7"


def test_a_stalled_shutdown_is_aborted(node):
    footprint = node.footprint()
    with delayed_shutdown(node.variables()["DATABASE_URL"], pause_s=600):
        node.command("down")
    assert footprint.is_gone()
    assert "shutdown makes no progress" in node.command("logs")


def test_a_killed_postmaster_is_restarted(node, psql):
    variables = node.variables()
    footprint = node.footprint()
    os.kill(footprint.postmaster, signal.SIGKILL)
    wait_for("the server responds", lambda: psql(variables, "SELECT 1") == "1", WAIT_S)
    assert node.footprint().postmaster != footprint.postmaster
    node.command("down")
    assert footprint.is_gone()


def test_pause_covers_all_processes_and_a_paused_node_can_die(node, psql):
    footprint = node.footprint()
    node.command("pause", "postgres")
    wait_for("all processes stop", lambda: all(map(is_process_suspended, descendants(footprint.node))), WAIT_S)
    node.command("resume", "postgres")
    assert psql(node.variables(), "SELECT 1") == "1"
    node.command("pause", "postgres")
    os.kill(footprint.node, signal.SIGKILL)
    wait_for("nothing is left", footprint.is_gone, WAIT_S)


def test_changed_settings_apply_and_a_bad_parameter_is_rolled_back(node, psql):
    old = node.variables()
    node.up("password=it's a p@ss\\word/%", "user=An Owner", "database=my app", "parameters=search_path=a,b")
    found = psql(node.variables(), "SELECT user, current_database()", "SHOW search_path")
    assert found.splitlines() == ["An Owner|my app", "a,b"]
    node.up("user=postgres")
    assert "password authentication failed" in psql(old, "SELECT 1")
    with pytest.raises(ClusterFailed, match=r'critical postgres exited .* parameter "absent".*FATAL: '):
        node.up("parameters=absent=1")
    assert "Traceback" not in node.command("logs")
    assert psql(node.variables(), "SHOW search_path") == "a,b"
    assert "p@ss" not in node.command("logs")


def test_no_statement_prevents_the_next_start(node, psql):
    node.up("user=owner", "database=owner")
    variables = node.variables()
    damage = ["ALTER SYSTEM SET shared_preload_libraries = absent", "ALTER DATABASE postgres ALLOW_CONNECTIONS false"]
    damage += ["ALTER DATABASE template1 SET session_preload_libraries = absent", "ALTER ROLE owner NOSUPERUSER"]
    assert psql(variables, *damage) == ""
    node.command("down")
    node.up()
    assert psql(variables, "SHOW is_superuser") == "on"
    assert "absent" in Path(node.status()[0]["data_dir"], HOME, "postgresql.auto.conf.rejected.1").read_text()
    assert psql(variables, "ALTER DATABASE postgres ALLOW_CONNECTIONS true", "ALTER DATABASE template1 RESET ALL") == ""


@pytest.mark.rotating
def test_a_copy_starts_with_its_own_password_and_leaves_the_original_alone(node, psql, tmp_path):
    variables = node.variables()
    original = node.footprint()
    psql(variables, "CREATE ROLE copied", "CHECKPOINT")
    with closing(Node(tmp_path / "copy", services="postgres", options=("--profile", "small"))) as copy:
        data = Path(copy.status()[0]["data_dir"])
        copy.command("down")
        shutil.rmtree(data / DATA)
        node.command("pause", "postgres")
        try:  # The copy's postmaster.pid names the original server.
            shutil.copytree(Path(node.status()[0]["data_dir"], DATA), data / INITIAL_DATA)
        finally:
            node.command("resume", "postgres")
        copy.up()
        assert psql(copy.variables(), "SELECT 'copied'::regrole") == "copied"
        footprint = copy.footprint()
        shutil.rmtree(tmp_path / "copy", ignore_errors=True)  # The server may remove a file concurrently.
        wait_for("nothing is left", footprint.is_gone, WAIT_S)
    assert node.footprint().postmaster == original.postmaster
    assert psql(variables, "SELECT 1") == "1"


@pytest.mark.rotating
def test_a_killed_test_process_leaves_nothing_and_a_damaged_cache_is_replaced(tmp_path, psql):
    program = (
        "import json, sys; from orrery.testing import Cluster; cluster = Cluster(['postgres']).__enter__(); "
        "print(json.dumps([cluster.env, cluster.status()[0]]), flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", program]
    environment = os.environ | {"XDG_CACHE_HOME": str(tmp_path)}
    for _ in range(2):
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as process:
            variables, row = json.loads(process.stdout.readline())
            assert psql(variables, "SHOW fsync") == "off"
            footprint = Footprint(row)
            process.kill()
        wait_for("nothing is left", footprint.is_gone, WAIT_S)
        (archive,) = tmp_path.glob("orrery/postgres/initdb/*")
        assert archive.stat().st_size > 1 << 20
        os.truncate(archive, 100_000)
