"""The postgres page, and with it the shared query editor. `all` does not include the service."""

import json
import secrets
from base64 import b64decode
from contextlib import closing
from urllib.parse import quote

import psycopg
import pytest
import urllib3

from plugin.local.state import ClusterDirectory
from plugin.query_results import CELL_BYTES_MAX, ROWS_MAX
from services.postgres.operations.text_client import COPY_ROWS_MAX
from services.postgres.server.installation import find_installation
from tests.conformance.clusters import OrreryCluster
from tests.conformance.console.tab import MARKUP
from tests.waiting import until

CELLS = ".result td:not(:first-child)"
ERROR = ".result .problem"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    with closing(OrreryCluster(tmp_path_factory.mktemp("sql"), "orrery", "postgres", ("--profile", "small"))) as own:
        yield own


@pytest.fixture(scope="module")
def variables(cluster):
    return json.loads(cluster.command("env", "--json"))


@pytest.fixture
def database(variables):
    with psycopg.connect(variables["DATABASE_URL"], autocommit=True) as connection:
        yield connection


def call(variables, name, sql="", key=None, **login):
    url, _, edit_key = variables["ORRERY_CONSOLE_URL"].partition("/#")
    login = {"user": "postgres", "password": variables["PGPASSWORD"], "database": "postgres"} | login
    body = {"login": login, "sql": sql, "id": secrets.token_hex(16)}
    headers = {"x-orrery-key": edit_key if key is None else key}
    return urllib3.request("POST", f"{url}/api/calls/postgres/{name}", json=body, headers=headers, timeout=60)


async def connect(tab, password):
    await tab.click("#navigation a", "PostgreSQL")
    await tab.enter("password", password)
    await tab.click(".login button", "Connect")


async def run(tab, sql):
    await tab.enter("sql", sql)
    await tab.click(".query button:not([aria-disabled=true])", "Run")


async def test_the_schema_and_rows_are_shown_after_a_login(tab, variables, database):
    database.execute(f"""CREATE SCHEMA shown; CREATE TABLE shown."{MARKUP}""x" (id bigint PRIMARY KEY, note text);
        INSERT INTO shown."{MARKUP}""x" VALUES (9007199254740993, '{MARKUP}'), (9007199254740995, NULL)""")
    names = [f"shown.t{number:02}" for number in range(55)]
    database.execute(";".join(f"CREATE VIEW {name} AS SELECT 1" for name in names))
    await connect(tab, "wrong")
    await tab.expect_text(".login .problem", "password authentication failed")
    await connect(tab, variables["PGPASSWORD"])
    await tab.enter("contains", "shown.t")
    await tab.expect(".schema td:first-child", *names[:50])
    await tab.click(".schema button", "Next")
    await tab.expect(".schema td:first-child", *names[50:])
    await tab.enter("contains", "<img")
    await tab.click(".schema td", MARKUP)
    await tab.reload()
    await tab.expect_text(".data-detail tr", "idbigintNOT NULL")
    await tab.expect_text(".data-detail td", "PRIMARY KEY (id)")
    await run(tab, r"SELECT '\xff00'::bytea, '\x5cx41', e'\x01'")
    await tab.expect(CELLS, r"\xff00", r"\x5cx41", r"\x01")
    await tab.click(".data-detail button", "Select rows")
    await tab.expect(CELLS, "9007199254740993", MARKUP, "9007199254740995", "NULL")
    await tab.click(CELLS, MARKUP)
    await tab.expect(".result h3", "id bigint", "note text")
    await tab.assert_clean()
    stored = await tab.session.evaluate("decodeURIComponent(location.href) + JSON.stringify(localStorage)")
    assert variables["PGPASSWORD"] not in stored
    await tab.click(".session button", "Disconnect")
    assert await tab.session.evaluate("sessionStorage.length") == 0


async def test_a_long_schema_leaves_the_result_in_view(tab, variables, database):
    database.execute(f"CREATE TABLE wide ({', '.join(f'c{n} int' for n in range(40))})")
    await tab.visit(await tab.session.evaluate("location.href"), 1280, 720)
    await connect(tab, variables["PGPASSWORD"])
    await tab.expect_text(".query", "its own session")
    await tab.enter("contains", "public.wide")
    await tab.click(".schema td", "public.wide")
    await tab.expect_text(".data-detail td", "c39")
    await run(tab, "SELECT 7")
    await tab.expect(CELLS, "7")
    assert await tab.session.evaluate(f"document.querySelector('{CELLS}').getBoundingClientRect().bottom < innerHeight")


async def test_a_change_is_committed_only_after_a_confirmation(tab, variables, database):
    database.execute("CREATE TABLE changed AS SELECT generate_series(1, 3) AS n")
    await connect(tab, variables["PGPASSWORD"])
    await run(tab, "DELETE FROM changed")
    await tab.expect("dialog[open] p:not(.problem)", "DELETE FROM changed")
    await tab.submit("Cancel")
    await tab.expect_text(ERROR, "Nothing was committed")
    await run(tab, "DELETE FROM changed WHERE n = 2 RETURNING n")
    await tab.submit("Run and commit")
    await tab.expect_text(".query .summary", "DELETE 1")
    await tab.expect(CELLS, "2")
    assert database.execute("SELECT n FROM changed ORDER BY n").fetchall() == [(1,), (3,)]
    assert "DELETE" not in await tab.session.evaluate("location.href")


async def test_a_link_shows_all_lines_of_its_statement_and_does_not_run_it(tab, variables):
    await connect(tab, variables["PGPASSWORD"])
    await tab.expect_text(".session", "postgres@postgres")
    sql = "SELECT 1" + "\n" * 20 + ", pg_sleep(100)"
    await tab.visit(variables["ORRERY_CONSOLE_URL"].replace("#", f"?page=postgres/sql&sql={quote(sql)}#"))
    await tab.expect(".schema [aria-busy=false] th", "Name", "Kind")
    assert await tab.texts(".query .summary, .result") == ["", ""]
    script = "[...document.querySelectorAll('[name=sql]')].map(e => [e.value, e.scrollHeight - e.clientHeight < 5])"
    assert await tab.session.evaluate(script) == [[sql, True]]


async def test_a_query_is_cut_canceled_or_stopped_at_its_time_limit(tab, variables, database):
    def count_sleeping():
        return database.execute("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'").fetchone()[0]

    await connect(tab, variables["PGPASSWORD"])
    await run(tab, "SELECT generate_series(1001, 1e12)")
    await tab.expect_text(".result .cut", "cut after 1,000 rows")
    await tab.click(".result button", "Next")
    await tab.expect(CELLS, *map(str, range(1051, 1101)))
    await run(tab, "SELECT pg_sleep(100)")
    await until(count_sleeping)
    await tab.click(".query button", "Cancel query")
    await tab.expect_text(ERROR, "due to user request")
    assert count_sleeping() == 0
    await tab.enter("timeout", "1")
    await run(tab, "SELECT pg_sleep(100)")
    await tab.expect_text(ERROR, "due to statement timeout")


def test_results_are_bounded(variables, database):
    result = call(variables, "read", "SELECT repeat('x', 1000000) FROM generate_series(1, 30)").json()
    assert result["is_cut"]
    assert {(len(b64decode(cell["data"])), cell["size"]) for (cell,) in result["rows"]} == {(CELL_BYTES_MAX, 10**6)}
    database.execute("CREATE TABLE bounded (n int)")
    result = call(variables, "write", "INSERT INTO bounded SELECT generate_series(1, 2000) RETURNING n").json()
    assert (result["summary"], result["is_cut"], len(result["rows"])) == ("INSERT 0 2000", True, ROWS_MAX)
    assert len(call(variables, "write", "COPY bounded TO STDOUT").json()["rows"]) == ROWS_MAX
    noisy = "DO $$ BEGIN FOR n IN 1..99 LOOP RAISE NOTICE '%', n; END LOOP; END $$"
    assert call(variables, "write", noisy).json()["notices"][-2:] == ["NOTICE: 20", "Further notices are omitted."]
    assert "not supported" in call(variables, "write", "COPY bounded FROM STDIN").data.decode()


def submit(variables, sql, **login):
    """Runs a statement as the page does if the user confirms it."""
    response = call(variables, "read", sql, **login)
    return (
        call(variables, "write", sql, **login) if response.status == 200 and response.json()["is_write"] else response
    )


def test_a_write_runs_to_its_end_although_its_result_is_cut(variables, database):
    database.execute("CREATE SEQUENCE counted; CREATE TABLE copied (n int)")
    result = submit(variables, "SELECT nextval('counted') FROM generate_series(1, 5000)").json()
    assert (result["summary"], result["columns"][0]["type"], len(result["rows"])) == ("SELECT 5000", "bigint", ROWS_MAX)
    assert database.execute("SELECT last_value FROM counted").fetchone() == (5000,)
    copy = f"COPY (INSERT INTO copied SELECT generate_series(0, {COPY_ROWS_MAX}) RETURNING n) TO STDOUT"
    assert b"is limited to" in submit(variables, copy).data
    assert database.execute("SELECT count(*) FROM copied").fetchone() == (0,)


def test_a_statement_that_changes_its_session_is_rolled_back(variables, database):
    database.execute("""CREATE TABLE undone (n int); CREATE ROLE assumed;
        CREATE FUNCTION use_other() RETURNS void LANGUAGE sql AS 'SET search_path = other'""")
    in_block = {
        "SET search_path = other": "the setting search_path",
        "SET ROLE assumed": "the setting role",
        "SET SESSION AUTHORIZATION assumed": "the setting session_authorization",
        "SET app.tenant = 7": "the setting app.tenant",
        "CREATE TEMP TABLE shadow ()": "the temporary table shadow",
        "EXECUTE 'PREPARE p AS SELECT 1'": "the prepared statement p",
        "EXECUTE 'DECLARE c CURSOR WITH HOLD FOR SELECT 1'": "the cursor c",
        "PERFORM pg_advisory_lock(1)": "an advisory lock",
    }
    for sql, cause in {
        **{f"DO $$ BEGIN INSERT INTO undone VALUES (1); {each}; END $$": cause for each, cause in in_block.items()},
        **{each: f"{each} has no effect" for each in ("BEGIN", "START TRANSACTION", "COMMIT", "ROLLBACK")},
        "/* a */ set search_path = other": "SET has no effect",
        "LISTEN channel": "LISTEN has no effect",
        "SELECT 1 INTO TEMP shadow": "the temporary table shadow",
        "CREATE TABLE pg_temp.pg_settings ()": "the temporary table pg_settings",
        "-- a\nCREATE LOCAL TEMP TABLE shadow ()": "the temporary table shadow",
        "CREATE OR REPLACE TEMP VIEW shadow AS SELECT 1": "the temporary view shadow",
        "CREATE FUNCTION pg_temp.f() RETURNS int RETURN 1": "the temporary function",
        "SELECT 1, pg_catalog.set_config('default_transaction_read_only', 'on', false)": "the setting default_",
        "SELECT set_config('app.tenant', '7', false)": "the setting app.tenant",
        "SELECT use_other()": "the setting search_path",
        "SELECT pg_advisory_lock_shared(1, 2)": "an advisory lock",
    }.items():
        response = submit(variables, sql)
        text = response.data.decode()
        assert (response.status, cause in text, "its own session" in text) == (400, True, True), (sql, text)
    assert database.execute("SELECT count(*) FROM undone").fetchone() == (0,)


def test_a_statement_that_leaves_its_session_unchanged_is_committed(variables, database):
    database.execute("""CREATE ROLE preset LOGIN SUPERUSER PASSWORD 'p'; ALTER ROLE preset SET app.tenant = 1;
        ALTER ROLE preset SET role = postgres; CREATE TABLE done (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)""")
    for sql in (
        "VACUUM done",
        "CREATE INDEX CONCURRENTLY ON done (n)",
        "CREATE DATABASE created",
        "DROP DATABASE created",
        "ALTER SYSTEM RESET work_mem",
        "ALTER ROLE preset SET app.other = 2",
        "CREATE EXTENSION hstore",
        "-- nothing",
        "INSERT INTO done SELECT current_setting('app.tenant')::int FROM pg_advisory_xact_lock(1)",
        "DO $$ BEGIN INSERT INTO done VALUES (2); COMMIT; INSERT INTO done VALUES (3); END $$",
        """DO $$ BEGIN SET search_path = other; CREATE TEMP TABLE t AS SELECT 4; INSERT INTO public.done TABLE t;
            DROP TABLE t; RESET search_path; END $$""",
    ):
        response = submit(variables, sql, user="preset", password="p")
        assert (response.status, response.json().get("notices")) == (200, []), (sql, response.data)
    assert b"duplicate key" in submit(variables, "INSERT INTO done VALUES (1)").data
    partly_committed = "DO $$ BEGIN CREATE TEMP TABLE t (); COMMIT; INSERT INTO done VALUES (5); END $$"
    assert "the temporary table t does not reach" in submit(variables, partly_committed).json()["notices"][0]
    assert database.execute("SELECT array_agg(n ORDER BY n) FROM done").fetchone() == ([1, 2, 3, 4, 5],)


def test_an_unconfirmed_statement_commits_nothing(variables, database):
    database.execute("CREATE TABLE kept AS SELECT 1 AS n")
    for sql in (
        "WITH gone AS (DELETE FROM kept RETURNING n) SELECT * FROM gone",
        "DO $$ BEGIN COMMIT; DELETE FROM kept; END $$",
        "DO $$ BEGIN DELETE FROM kept; EXCEPTION WHEN others THEN NULL; END $$",
        "COPY kept TO PROGRAM 'cat > kept.copy'",
        "SELECT pg_notify('kept', '')",
        "DROP TABLE kept",
        "VACUUM kept",
        "ANALYZE kept",
    ):
        assert call(variables, "read", sql).json()["is_write"], sql
    assert call(variables, "read", "COMMIT; DELETE FROM kept").status == 400
    assert database.execute("SELECT n FROM kept").fetchall() == [(1,)]
    assert database.execute("SELECT (pg_stat_file('kept.copy', true)).size").fetchone() == (None,)


def test_every_session_needs_a_password_and_sql_needs_the_edit_key(cluster, variables, database):
    database.execute("""CREATE ROLE no_password LOGIN; CREATE ROLE normalized LOGIN PASSWORD '\ufb01\u00a0é';
        SET password_encryption = md5; CREATE ROLE legacy LOGIN PASSWORD 'old'""")
    assert call(variables, "list", password="").status == call(variables, "list", user="a\0b").status == 400
    assert call(variables, "list", user="no_password").status == 403
    assert call(variables, "list", user="normalized", password="\ufb01\u00a0é").status == 200
    assert call(variables, "read", "SELECT 1", user="legacy", password="old").status == 200
    assert call(variables, "write", "CREATE ROLE other", user="legacy", password="old").status == 403
    for key in ("", ClusterDirectory(str(cluster._folder)).console_key.read_text().strip()):
        assert call(variables, "list", key=key).status == 200
        assert (
            call(variables, "read", "SELECT 1", key).status == call(variables, "write", "SELECT 1", key).status == 403
        )
