"""A project's roles, databases and init files, and the checkpoint from which a reset restores them."""

import gzip
import hashlib
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pytest

from orrery.project.file import parse_project
from orrery.project.seed import apply_create
from orrery.testing import Cluster, ClusterError
from plugin.local.state import ClusterDirectory
from services.postgres.server.installation import find_installation

ROLE = 'Shop "owner"'
PASSWORD = "p'a\\ss :x `id` é"
DATABASE = "host=my-shop"
PROJECT = f"""
services = ["postgres"]
[create]
roles = ["reader", {{ name = '{ROLE}', password = '''{PASSWORD}''', superuser = true }}]
databases = [{{ name = "{DATABASE}", owner = '{ROLE}', extensions = ["plpgsql"], init = ["init"] }}]
commands = ["echo command >> log"]
[settings]
"postgres.parameters" = ["log_statement=ddl"]
[env]
ADDRESS = "${{PGHOST}}:${{PGPORT}} ${{PGPASSWORD}}"
LOG = "LOG_PATH"
PGSERVICE = "undefined"
"""
FILES = {
    "10_first.sql": "CREATE TABLE t (id serial, name text);\r\nINSERT INTO t (name) VALUES ('é');\r\n".encode("utf-16"),
    "1_second.sql.gz": gzip.compress(b"\\set x 1\nCOPY t (name) FROM stdin;\ndump\n\\.\n"),
    "a.sql": "COPY t (name) FROM '/docker-entrypoint-initdb.d/data/rows.csv'".encode("utf-8-sig"),
    "B.sh": b'echo init >> $LOG\r\npsql -p 5432 -U "$POSTGRES_USER" -d postgres <<E\r\nCREATE USER late;\r\nE\r\n',
    "c.sql": b"ALTER SYSTEM SET work_mem = '7MB'",
    "d.sql": b"CREATE USER app PASSWORD 'a:''b';\n\\connect postgres app\n\\connect postgres late",
    "e.sql": f"CREATE USER old PASSWORD 'md5{hashlib.md5(b'xold').hexdigest()}'".encode(),
    "f.sql": b"ALTER ROLE postgres IN DATABASE template1 SET default_transaction_read_only = on",
    "data/rows.csv": b"csv\n",
    "README.md": b"not SQL",
}
STATE = """SELECT string_agg(name, ' ' ORDER BY id) FROM t; SELECT tableowner FROM pg_tables WHERE tablename = 't';
SELECT rolname FROM pg_roles ORDER BY 1; SELECT datname FROM pg_database ORDER BY 1; SHOW work_mem;
SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'; SELECT last_value FROM t_id_seq;"""
CHANGES = """INSERT INTO t (name) VALUES ('test'); CREATE ROLE extra; DROP ROLE reader; CREATE DATABASE extra;
SELECT pg_create_logical_replication_slot('extra', 'pgoutput'); ALTER SYSTEM SET work_mem = '9MB'; CHECKPOINT;"""
UP = ("up", "-d", "--profile=small", "--port-base=auto")
SHADOW_FORMAT = """CREATE FUNCTION public.format(text, name, text) RETURNS text
LANGUAGE plpgsql AS 'BEGIN RAISE ''a function outside pg_catalog ran''; END'"""


def psql(cluster, script, **variables):
    environment = cluster.client_environment() | {"PGDATABASE": DATABASE, "PGCLIENTENCODING": "UTF8"} | variables
    del environment["PGSERVICE"]
    command = [find_installation().program("psql"), "-XAtqw", "--set=ON_ERROR_STOP=1"]
    return subprocess.check_output(command, input=script.encode(), env=environment).decode().splitlines()


def write_project(directory, files):
    (directory / "orrery.toml").write_text(PROJECT.replace("LOG_PATH", str(directory / "log")), encoding="utf-8")
    for name, content in files.items():
        (directory / "init" / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / "init" / name).write_bytes(content)


def test_removed_options_of_roles_and_databases_end(tmp_path):
    head = 'services = ["postgres"]\n[env]\nPGSERVICE = "undefined"\n[create]\n'
    (tmp_path / "orrery.toml").write_text(head)
    roles = '{ name = "a", password = "x", superuser = true }, { name = "b", password = "x" }, "c"'
    with Cluster(project_dir=tmp_path, profile="small") as cluster:
        directory = ClusterDirectory(cluster.data_dir)
        first = f'{head}roles = [{roles}]\ndatabases = [{{ name = "{DATABASE}", owner = "a" }}]'
        apply_create(directory, directory.require_state(), parse_project(first))
        psql(cluster, "ALTER ROLE b PASSWORD 'own' CREATEDB")
        second = f'{head}roles = ["a", "b"]\ndatabases = ["{DATABASE}"]'
        apply_create(directory, directory.require_state(), parse_project(second))
        flags = "SELECT rolsuper, rolcreatedb, rolcanlogin FROM pg_roles WHERE length(rolname) = 1 ORDER BY rolname"
        assert psql(cluster, flags, PGUSER="a") == ["f|f|t", "f|t|t", "f|f|f"]
        owner = "SELECT datdba::regrole FROM pg_database WHERE datname = current_database()"
        assert psql(cluster, owner, PGUSER="b", PGPASSWORD="own") == ["postgres"]


def test_a_reset_restores_the_seeded_state_without_running_the_files(tmp_path, monkeypatch):
    check_reset("small", tmp_path, monkeypatch)


def test_the_default_password_of_restored_roles_is_that_of_the_new_cluster(tmp_path, orrery):
    roles = '["shop", { name = "own", password = "old" }]'
    settings = '[settings]\n"postgres.password" = "old"'
    (tmp_path / "orrery.toml").write_text(f'services = ["postgres"]\n[create]\nroles = {roles}\n{settings}')
    assert orrery("run", "--keep-on-failure", "--", "false").returncode == 1
    (snapshot,) = tmp_path.rglob("failed-*")
    login = f"{find_installation().program('psql')} -XAtwc 'SELECT current_user'"
    script = f"echo $PGPASSWORD; {login} -U shop; PGPASSWORD=old {login} -U own; ! PGPASSWORD=old {login} -U shop"
    result = orrery("run", "--from", str(snapshot), "--set=postgres.password=new", "--", "sh", "-ec", script)
    assert (result.returncode, result.stdout.split()) == (0, ["new", "shop", "own"]), result.stderr


def test_a_seed_with_a_tablespace_starts_and_only_its_restore_fails(tmp_path):
    write_project(tmp_path, {"a.sql": b"SET allow_in_place_tablespaces = on; CREATE TABLESPACE fast LOCATION ''"})
    cause = "could not be saved: cannot copy postgres: it has tablespaces"
    with Cluster(project_dir=tmp_path, profile="small") as cluster:
        with pytest.raises(ClusterError, match=cause):
            cluster.reset()
        command = [sys.executable, "-m", "orrery.main", "snapshot", "restore", "start", "--data-dir", cluster.data_dir]
        assert cause in subprocess.run(command, capture_output=True, text=True, check=False).stderr
        assert psql(cluster, "SELECT count(*) FROM pg_tablespace WHERE spcname = 'fast'") == ["1"]


def check_reset(profile, tmp_path, monkeypatch):
    """Seeds, changes and resets a cluster. `make postgres-operations` does this with the standard profile."""
    write_project(tmp_path, FILES)
    (tmp_path / "psqlrc").write_text("CREATE ROLE from_psqlrc;")
    monkeypatch.setenv("PSQLRC", str(tmp_path / "psqlrc"))
    with Cluster(project_dir=tmp_path, profile=profile) as cluster:
        assert cluster.env["ADDRESS"] == "{PGHOST}:{PGPORT} {PGPASSWORD}".format(**cluster.env)
        seeded = psql(cluster, STATE, PGUSER=ROLE, PGPASSWORD=PASSWORD)
        assert seeded[:2] == ["é dump csv", ROLE]
        assert "from_psqlrc" not in seeded
        assert "7MB" in seeded
        log = "".join(each.read_text() for each in Path(cluster.data_dir, "logs").glob("postgres-*.log"))
        assert "CREATE USER late" in log
        assert "`id`" not in log
        for endpoints in (each for name, each in cluster.endpoints.items() if name.startswith("postgres")):
            with urlopen(f"{endpoints['admin']}/metrics") as response:
                assert b'operation="CREATE"' not in response.read()  # The requests of [create] are internal.
        assert cluster.env["PGPASSWORD"] not in log
        for role in ("reader", "late"):
            assert psql(cluster, "SELECT current_user", PGUSER=role) == [role]
        assert psql(cluster, "SELECT current_user", PGUSER="old", PGPASSWORD="x") == ["old"]
        with pytest.raises(subprocess.CalledProcessError):
            psql(cluster, "SELECT 1", PGUSER="old", PGPASSWORD="wrong")
        for removes_data in (False, True):
            psql(cluster, CHANGES)
            if removes_data:  # Patroni does this before it clones a member again.
                cluster.kill("postgres-1")
                shutil.rmtree(f"{cluster.data_dir}/data/postgres-1/server/data")
            cluster.reset()
            assert psql(cluster, STATE) == seeded
    assert (tmp_path / "log").read_text().split() == ["init", "command"]


def test_a_connection_survives_a_reset_unless_the_schema_has_changed(tmp_path):
    write_project(tmp_path, {"a.sql": b"CREATE TABLE t (id serial)"})
    with (
        Cluster(project_dir=tmp_path) as cluster,
        psycopg.connect(cluster.env["DATABASE_URL"], dbname=DATABASE, autocommit=True) as connection,
    ):
        for _ in range(2):
            assert connection.execute("INSERT INTO t DEFAULT VALUES RETURNING id", prepare=True).fetchall() == [(1,)]
            cluster.reset()
        connection.execute("DROP TABLE t")
        cluster.reset()
        with pytest.raises(psycopg.OperationalError):
            connection.execute("SELECT 1")
        assert psql(cluster, "SELECT count(*) FROM t") == ["0"]


@pytest.mark.parametrize(("slot", "segments"), [("", 1), ("pg_create_logical_replication_slot('s', 'pgoutput')", 3)])
def test_a_checkpoint_has_only_the_wal_that_it_needs(tmp_path, slot, segments):
    seed = f"CREATE TABLE t (); SELECT {slot};" + 2 * "INSERT INTO t SELECT; SELECT pg_switch_wal();"
    write_project(tmp_path, {"a.sql": seed.encode()})
    with Cluster(project_dir=tmp_path) as cluster:
        assert len(list(Path(cluster.data_dir, "config").glob("**/pg_wal/0*"))) == segments
        psql(cluster, "DROP TABLE t")
        cluster.reset()
        assert psql(cluster, "SELECT count(*) FROM t") == ["2"]


def test_the_rows_of_an_unlogged_table_survive_a_reset(tmp_path):
    write_project(tmp_path, {"a.sql": b"CREATE UNLOGGED TABLE t AS SELECT 7"})
    with Cluster(project_dir=tmp_path) as cluster:
        cluster.reset()
        assert psql(cluster, "TABLE t") == ["7"]


def test_the_value_of_an_unlogged_sequence_survives_a_reset(tmp_path):
    write_project(tmp_path, {"a.sql": b"CREATE UNLOGGED TABLE t (id serial); SELECT setval('t_id_seq', 500)"})
    with Cluster(project_dir=tmp_path) as cluster:
        cluster.reset()
        assert psql(cluster, "SELECT nextval('t_id_seq')") == ["501"]


def test_a_failed_script_names_its_line(tmp_path):
    write_project(tmp_path, {"a.sh": b"true\nfalse\ntrue\n"})
    with pytest.raises(ClusterError, match=r"line 5: .*`init/a.sh` exited with code 1\na.sh:2: failed"):
        Cluster(project_dir=tmp_path).__enter__()


@pytest.fixture
def orrery(tmp_path):
    def run(*arguments):
        command = [sys.executable, "-m", "orrery.main", *arguments]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)

    yield run
    run("down")


def test_unset_variables_reach_the_application_from_neither_the_cluster_nor_the_shell(tmp_path, orrery, monkeypatch):
    project = 'services = ["postgres"]\nunset = ["DATABASE_URL"]\n[env]\nADMIN_URL = "${DATABASE_URL}"'
    (tmp_path / "orrery.toml").write_text(project)
    monkeypatch.setenv("DATABASE_URL", "postgres://localhost/development")
    done = orrery("run", "--", "sh", "-c", f"env; '{sys.executable}' -m orrery.main env")
    assert done.stdout.count("ADMIN_URL=postgresql://") == 2
    assert not re.search(r"(?m)^(export )?DATABASE_URL=", done.stdout)


def test_unset_for_an_overridden_test_database_also_clears_the_shell(tmp_path, orrery, monkeypatch):
    project = 'services = ["redis"]\nprofile = "small"\nports = "auto"\n'
    (tmp_path / "orrery.toml").write_text(project)
    (tmp_path / ".env.test").write_text("REDIS_URL=redis://localhost/1")
    assert orrery(*UP).returncode == 0
    assert "not exporting REDIS_URL" in orrery("env").stderr
    (tmp_path / "orrery.toml").write_text(project + 'unset = ["REDIS_URL"]')
    monkeypatch.delenv("REDIS_URL", raising=False)
    assert "REDIS_URL" not in orrery("env").stdout
    monkeypatch.setenv("REDIS_URL", "redis://localhost:6379")
    done = orrery("env")
    assert "unset REDIS_URL" in done.stdout.splitlines()
    assert "REDIS_URL" not in done.stderr
    assert "REDIS_URL" not in json.loads(orrery("env", "--json").stdout)


def test_a_later_start_neither_unlocks_a_role_nor_runs_a_users_function(tmp_path, orrery):
    write_project(tmp_path, {"a.sql": b"SELECT 1"})
    assert orrery(*UP).returncode == 0
    variables = json.loads(orrery("env", "--json").stdout)
    variables.pop("PGSERVICE", None)
    sql = [find_installation().program("psql"), "-XAtqc"]
    subprocess.run([*sql, "CREATE ROLE locked LOGIN; DROP ROLE reader"], env=variables, check=True)
    subprocess.run([*sql, SHADOW_FORMAT, "template1"], env=variables, check=True)
    project = tmp_path / "orrery.toml"
    text = project.read_text(encoding="utf-8").replace(
        "databases = [", 'databases = [{ name = "new", init = ["init"] }, '
    )
    project.write_text(text, encoding="utf-8")
    assert orrery(*UP).returncode == 0
    locked = "SELECT rolname FROM pg_authid WHERE rolcanlogin AND rolpassword IS NULL"
    assert subprocess.check_output([*sql, locked, "new"], env=variables) == b"locked\n"


def test_a_failed_file_is_neither_skipped_nor_repeated(tmp_path, orrery):
    write_project(tmp_path, {"a.sh": b"echo init >> $LOG", "b.sql": b"CREATE TABLE t ();\nCREATE EXTENSION missing;"})
    first = orrery(*UP)
    assert first.returncode == 1
    for expected in ("line 5: ", "psql:b.sql:2: ERROR", "install its package for PostgreSQL", "run `orrery reset`"):
        assert expected in first.stderr
    write_project(tmp_path, {"b.sql": b"CREATE TABLE t ();"})
    second = orrery(*UP)
    assert second.returncode == 1
    assert "b.sql did not finish at an earlier start" in second.stderr
    assert [orrery(*each).returncode for each in (("reset", "--yes"), UP, UP)] == [0, 0, 0]
    assert (tmp_path / "log").read_text().split() == ["init", "init", "command"]
    drop = [find_installation().program("dropdb"), "--", DATABASE]
    variables = json.loads(orrery("env", "--json").stdout)
    subprocess.run(drop, env={name: value for name, value in variables.items() if name != "PGSERVICE"}, check=True)
    assert "was dropped; its init files run only after a reset" in orrery(*UP).stderr
    assert (tmp_path / "log").read_text().split()[3:] == []


def test_a_file_that_recreates_its_database_runs_once(tmp_path, orrery):
    script = b'echo init >> $LOG; dropdb -- "$POSTGRES_DB"; createdb -- "$POSTGRES_DB"'
    write_project(tmp_path, {"a.sh": script})
    assert [(done.returncode, "warning" in done.stderr) for done in (orrery(*UP), orrery(*UP))] == [(0, False)] * 2
    assert (tmp_path / "log").read_text().split() == ["init", "command"]
