"""The savepoints of a standalone server, which runs as a child of the test process."""

import asyncio
import random
from pathlib import Path

import asyncpg
import pytest
import pytest_asyncio

from services.postgres.savepoints import connections as connections_module
from services.postgres.savepoints import server as server_module
from services.postgres.savepoints.database import Database
from services.postgres.savepoints.server import ServerSavepoints
from services.postgres.savepoints.wal import Wal
from tests.conformance.postgres.child_server import running_server

pytestmark = pytest.mark.asyncio(loop_scope="module")

SCHEMA = """
    SET search_path = public;
    CREATE TYPE mood AS ENUM ('calm', 'busy');
    CREATE TABLE users (id serial PRIMARY KEY, name text UNIQUE, mood mood DEFAULT 'calm', score float8 DEFAULT 0.1);
    CREATE TABLE orders (
        id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, user_id int REFERENCES users ON DELETE CASCADE,
        note text, size int GENERATED ALWAYS AS (length(note)) STORED);
    ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE TABLE audit (id bigserial, operation text);
    CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO public.audit (operation) VALUES (TG_OP); RETURN NULL; END';
    CREATE TRIGGER always AFTER INSERT OR DELETE OR TRUNCATE ON users EXECUTE FUNCTION record();
    CREATE TRIGGER replica AFTER INSERT OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION record();
    CREATE RULE kept AS ON DELETE TO audit DO INSTEAD NOTHING;
    ALTER TABLE users ENABLE ALWAYS TRIGGER always;
    ALTER TABLE orders ENABLE REPLICA TRIGGER replica;
    ALTER TABLE audit ENABLE ALWAYS RULE kept;
    CREATE TABLE events (day int PRIMARY KEY, user_id int REFERENCES users ON DELETE SET NULL) PARTITION BY RANGE (day);
    CREATE TABLE early PARTITION OF events FOR VALUES FROM (MINVALUE) TO (500);
    CREATE TABLE late PARTITION OF events DEFAULT;
    CREATE TABLE parent (number int);
    CREATE TABLE "Child's {0}" (extra text DEFAULT E'\\t\\\\.é') INHERITS (parent);
    CREATE UNLOGGED TABLE staging (id serial, number int);
    CREATE SEQUENCE tickets CACHE 10;
    CREATE SEQUENCE plain;
    INSERT INTO users (name) SELECT 'user ' || n FROM generate_series(1, 20) n;
    INSERT INTO orders (user_id, note) SELECT n % 20 + 1, repeat('x', n * 37 % 900) FROM generate_series(1, 100) n;
    CREATE MATERIALIZED VIEW totals AS SELECT user_id, max(note) FROM orders GROUP BY 1;
    CREATE UNIQUE INDEX ON totals (user_id);
    SELECT nextval('plain'), lo_from_bytea(7, 'seven');
    CREATE TABLE large (
        id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, dropped int, code int UNIQUE, "Note" text, bytes bytea,
        size int GENERATED ALWAYS AS (length("Note")) STORED, tags text[], number int DEFAULT 0) WITH (fillfactor = 90);
    ALTER TABLE large DROP dropped;
    CREATE TRIGGER always AFTER INSERT OR DELETE ON large EXECUTE FUNCTION record();
    ALTER TABLE large ENABLE ALWAYS TRIGGER always;
    INSERT INTO large (code, "Note", bytes, tags)
    SELECT n, (ARRAY[NULL, '', '\\N', '\\v\\\\v', E'it''s\\t\\n\\r\\b\\f\\013é5'])[n % 5 + 1], int4send(n),
        ARRAY['"', NULL]
    FROM generate_series(1, 3000) n;
    UPDATE large SET "Note" = (SELECT string_agg(md5(n::text), '') FROM generate_series(1, 300) n) WHERE id % 500 = 0;
    CREATE MATERIALIZED VIEW large_view AS SELECT id, number FROM large;
    CREATE UNIQUE INDEX ON large_view (id);
"""
LARGE_WRITES = (
    "INSERT INTO large (code) VALUES (-{n})",
    "INSERT INTO large (code) VALUES ({n}) ON CONFLICT (code) DO UPDATE SET number = {n}",
    "UPDATE large SET number = number + 1 WHERE id BETWEEN {n} AND {n} + 5",  # A HOT update.
    'UPDATE large SET "Note" = "Note" || {n} WHERE id % 1000 = 0',
    "DELETE FROM large WHERE id BETWEEN {n} AND {n} + 100 OR id = 1500",
    "UPDATE large SET code = NULL WHERE id = {n}; UPDATE large SET code = {n} WHERE id = {n} + 2000;"
    "UPDATE large SET code = {n} + 2000 WHERE id = {n}",  # Two rows swap their unique values.
    "BEGIN; DELETE FROM large WHERE id = {n}; ROLLBACK",
    "REFRESH MATERIALIZED VIEW CONCURRENTLY large_view",
    "VACUUM (FREEZE, INDEX_CLEANUP ON) large",
    "CHECKPOINT",
)
"""Statements that change few blocks of the large tables."""
LARGE_REWRITES = ("UPDATE large SET number = {n}", "TRUNCATE large", "VACUUM FULL large")
WRITES = (
    "INSERT INTO users (name) VALUES ('new {n}')",
    "UPDATE users SET score = score / 3, mood = 'busy' WHERE id % 5 = {n} % 5",
    "DELETE FROM users WHERE id = {n} % 25",
    "INSERT INTO orders (user_id, note) SELECT min(id), repeat('y', {n}) FROM users",
    "INSERT INTO orders (note) SELECT string_agg(md5(n::text), '') FROM generate_series(1, {n}) n",
    "UPDATE orders SET note = note || '!' WHERE id % 7 = {n} % 7",
    "INSERT INTO events SELECT {n}, max(id) FROM users",
    "UPDATE events SET day = 1000 - day",
    "INSERT INTO parent VALUES ({n})",
    'INSERT INTO "Child\'s {{0}}" VALUES ({n})',
    "DELETE FROM parent WHERE number < {n}",
    "INSERT INTO staging (number) VALUES ({n})",
    "DELETE FROM staging WHERE number < {n}",
    "TRUNCATE users, staging RESTART IDENTITY CASCADE",
    "SELECT nextval('plain')",
    "SELECT setval('plain', {n} + 1, false)",
    "BEGIN; INSERT INTO users (name) VALUES ('undone'); TRUNCATE parent; ROLLBACK",
    "BEGIN; SET LOCAL synchronous_commit = off; INSERT INTO parent VALUES (-{n}); COMMIT",
    "REFRESH MATERIALIZED VIEW totals",
    "REFRESH MATERIALIZED VIEW CONCURRENTLY totals",
    "SELECT lo_put(7, {n}, 'more')",
    "BEGIN; SET LOCAL ROLE pg_monitor; SELECT lo_from_bytea({n} + 10, 'new'); COMMIT",
    "SELECT lo_unlink(max(oid)) FROM pg_largeobject_metadata",
    "ALTER TABLE events DISABLE TRIGGER ALL; ALTER TABLE events ENABLE TRIGGER ALL",
    "CREATE TEMPORARY TABLE scratch{n} (id serial PRIMARY KEY, note text DEFAULT '' CHECK (id > 0))",
    "DISCARD TEMP",
    "VACUUM (FREEZE, ANALYZE) users, orders, pg_class",
    "VACUUM FULL orders",
    "CHECKPOINT",
    "SELECT pg_switch_wal()",
    *LARGE_WRITES[:3],
)
SCHEMA_CHANGES = (
    "ALTER TABLE users ADD COLUMN extra{n} int DEFAULT {n}",
    "CREATE INDEX ON parent (number)",
    "CREATE TABLE new{n} AS SELECT {n} AS number",
    "ALTER TYPE mood ADD VALUE 'mood {n}'",
    "ALTER SEQUENCE plain INCREMENT {n}",
    "COMMENT ON TABLE users IS '{n}'",
)
RELATIONS = """
    SELECT oid::regclass::text, relkind = 'S' FROM pg_class
    WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'm', 'S')
"""
LARGE_OBJECTS = """
    SELECT oid, lomowner, lo_get(oid), (SELECT count(*) FROM pg_shdepend WHERE classid = 'pg_largeobject'::regclass)
    FROM pg_largeobject_metadata ORDER BY oid
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def instance(tmp_path_factory):
    parameters = ("wal_compression=on", "autovacuum_naptime=1", "max_prepared_transactions=1")
    options = ("--no-sync", "--wal-segsize=1", "--locale=C")
    node_dir = tmp_path_factory.mktemp("node")
    async with running_server(node_dir, "secret", parameters, options) as instance:
        yield instance


@pytest_asyncio.fixture(loop_scope="module")
async def connect(instance):
    """A function that opens a connection to the database, which has only SCHEMA."""
    connections = []

    async def connect(database="postgres"):
        connection = await instance.open_connection(database, query_s_max=60)
        connections.append(connection)
        await connection.execute("SET search_path = public")
        return connection

    first = await connect()
    await first.execute("SELECT lo_unlink(oid) FROM pg_largeobject_metadata")
    await first.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    await first.execute(SCHEMA)
    await first.close()
    yield connect
    for connection in connections:
        connection.terminate()


@pytest_asyncio.fixture(loop_scope="module")
async def client(connect):
    return await connect()


@pytest_asyncio.fixture(loop_scope="module")
async def savepoints(instance, client):
    """Savepoints, of which `start` is set."""
    savepoints = ServerSavepoints(instance)
    await savepoints.set("start")
    return savepoints


@pytest.fixture
def impatient(monkeypatch):
    """Shortens the wait for a transaction that does not end."""
    monkeypatch.setattr(server_module, "WAIT_S_MAX", 0.05)


async def dump(client):
    """Returns the tables' rows, in their order unless a table is large, the sequences and the large objects."""
    state = {"large objects": await client.fetch(LARGE_OBJECTS)}
    for name, is_sequence in await client.fetch(RELATIONS):
        columns = "last_value, is_called" if is_sequence else "t::text"
        if name.startswith("large") and not is_sequence:
            columns = "md5(string_agg(t::text, '' ORDER BY id))"
        state[name] = await client.fetch(f"SELECT {columns} FROM ONLY {name} t")
    return state


async def run(client, statements):
    """Returns the tag or the error of each statement."""
    results = []
    for statement in statements:
        try:
            results.append(await client.execute(statement))
        except asyncpg.PostgresError as error:
            results.append(error.sqlstate)
            await client.execute("ROLLBACK")
    return results


def choose(generator, templates, count):
    return [template.format(n=generator.randrange(2, 1000)) for template in generator.choices(templates, k=count)]


async def outcome(client, statements):
    """Runs statements, and returns their results and the data afterwards, in any order."""
    await client.execute("DISCARD TEMP")
    results = await run(client, statements)
    state = await dump(client)
    return results, {name: sorted(map(tuple, rows)) for name, rows in state.items()}


@pytest.mark.parametrize(("seed", "writes"), [(0, WRITES), (1, 5 * LARGE_WRITES + LARGE_REWRITES)])
async def test_random_operations_are_undone_unless_they_change_the_schema(savepoints, client, seed, writes):
    generator = random.Random(seed)
    saved = {}
    outdated = set()
    for step in range(25):
        await run(client, choose(generator, writes, generator.randrange(6)))
        if step % 10 == 9:
            (change,) = choose(generator, SCHEMA_CHANGES, 1)
            await client.execute(change)
            outdated |= saved.keys()
        name = generator.choice("abc")
        if name in outdated:
            assert not await savepoints.roll_back(name)
            outdated.remove(name)
            del saved[name]
        if name in saved and generator.random() < 0.8:
            state, statements, expected = saved[name]
            assert await savepoints.roll_back(name)
            assert await dump(client) == state
            assert await outcome(client, statements) == expected
        else:
            await savepoints.set(name)
            state = await dump(client)
            statements = choose(generator, writes, 4)
            saved[name] = state, statements, await outcome(client, statements)


async def test_each_kind_of_write_is_undone(savepoints, client):
    state = await dump(client)
    for template in WRITES:
        await client.execute(template.format(n=21))
        assert await savepoints.roll_back("start"), template
        assert await dump(client) == state, template


async def test_a_large_table_keeps_its_unchanged_rows_through_many_restores(savepoints, client):
    untouched = "SELECT ctid, xmin FROM large WHERE id = 1999"
    generator = random.Random(0)
    state = await dump(client)
    refills = 0
    for rewrite in LARGE_REWRITES:
        await client.execute(rewrite.format(n=1))
        assert await savepoints.roll_back("start")
        assert await savepoints.roll_back("start")  # After an automatic ANALYZE, this reads the refill's own WAL.
        for statement in choose(generator, LARGE_WRITES, 10):
            version = await client.fetch(untouched)
            await client.execute(statement)
            assert await savepoints.roll_back("start"), statement
            assert await dump(client) == state, statement
            refills += await client.fetch(untouched) != version
    assert refills <= len(LARGE_REWRITES)  # A checkpoint can remove the WAL before it is read.


async def test_a_large_table_keeps_its_order_after_inserts(savepoints, client):
    order = "SELECT array_agg(id) FROM large"
    saved = await client.fetchval(order)
    for count in (1, 300, 10_000, 1):
        await client.execute(f"INSERT INTO large (code) SELECT -n FROM generate_series(1, {count}) n")
        assert await savepoints.roll_back("start")
        assert await client.fetchval(order) == saved


async def test_deleted_saved_rows_need_a_restart(savepoints, client, instance):
    await client.execute("DELETE FROM large WHERE id = 1")
    assert await savepoints.roll_back("start")
    for path in Path(instance.socket_dir).glob("savepoint-*"):
        path.unlink()
    await client.execute("DELETE FROM large WHERE id = 2")
    assert not await savepoints.roll_back("start")


async def test_only_the_changed_tables_are_saved_and_refilled(savepoints, client, instance):
    def files():
        return set(Path(instance.socket_dir).glob("savepoint-*"))

    version = "SELECT xmin FROM orders LIMIT 1"
    before = await client.fetchval(version)
    first_files = files()
    await client.execute("BEGIN; DELETE FROM orders; ROLLBACK")
    await client.execute("UPDATE users SET score = 1")
    await savepoints.set("second")
    assert len(files() - first_files) == 1
    assert await savepoints.roll_back("start")
    assert await client.fetchval(version) == before
    await savepoints.release("second")
    assert files() == first_files
    assert not await savepoints.roll_back("second")


async def test_the_wal_names_only_the_written_relations_across_segments(client, instance):
    position = "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint"
    wal = Wal(instance.node_dir / "server/data/pg_wal", instance.installation.major, 1, 1 << 20, 8192)
    await client.execute("CHECKPOINT")
    start = await client.fetchval(position)
    await client.execute("VACUUM (FREEZE) orders")
    await client.execute("INSERT INTO parent SELECT generate_series(1, 30000); SELECT pg_switch_wal()")
    await client.execute("SELECT FROM orders FOR UPDATE; UPDATE users SET score = 2")
    end = await client.fetchval(position)
    await client.execute("SELECT pg_switch_wal()")
    numbers = [file.number for file in wal.written_blocks(start, end)]
    names = "SELECT relname FROM pg_class WHERE relfilenode = ANY($1) AND relnamespace = 'public'::regnamespace"
    assert {name for (name,) in await client.fetch(names, numbers)} == {"parent", "users"}


async def test_writes_are_found_after_their_wal_is_removed(savepoints, client):
    state = await dump(client)
    await client.execute("DELETE FROM users")
    await run(client, 2 * ["SELECT pg_switch_wal()", "CHECKPOINT"])
    assert await savepoints.roll_back("start")
    assert await dump(client) == state


async def test_a_session_keeps_its_state_but_not_its_cached_sequence_values(savepoints, client, connect):
    statement = await client.prepare("SELECT count(*) FROM orders")
    await client.execute("LISTEN news; SELECT pg_advisory_lock(1); CREATE TEMPORARY TABLE mine AS SELECT 1")
    await client.execute("SELECT nextval('tickets'); DELETE FROM orders")
    assert await savepoints.roll_back("start")
    assert await statement.fetchval() == 100
    assert await client.fetchval("SELECT pg_listening_channels()") == "news"
    assert await client.fetchval("TABLE mine") == 1
    other = await connect()
    assert not await other.fetchval("SELECT pg_try_advisory_lock(1)")
    assert await other.fetchval("SELECT nextval('tickets')") == 1
    assert await client.fetchval("SELECT nextval('tickets')") == 11


async def test_an_idle_transaction_that_has_only_read_sees_the_restored_rows(savepoints, client, connect):
    await client.execute("DELETE FROM orders WHERE id > 50")
    reader = await connect()
    await reader.execute("BEGIN; TABLE orders")
    assert await savepoints.roll_back("start")
    assert await reader.fetchval("SELECT count(*) FROM orders") == 100


async def test_a_running_autovacuum_gives_way(savepoints, client):
    slow = "autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1, autovacuum_vacuum_threshold = 0"
    await client.execute(f"ALTER TABLE parent SET ({slow})")
    await savepoints.set("start")
    await client.execute("INSERT INTO parent SELECT generate_series(1, 20000); DELETE FROM parent WHERE number > 1")
    while not await client.fetchval("SELECT true FROM pg_stat_progress_vacuum WHERE relid = 'parent'::regclass"):
        await client.execute("SELECT pg_sleep(0.05)")
    assert await savepoints.roll_back("start")
    assert await client.fetchval("SELECT count(*) FROM parent") == 0


async def test_a_finishing_transaction_is_awaited_and_undone(savepoints, client, monkeypatch):
    monkeypatch.setattr(server_module, "WAIT_S_MAX", 60)
    await client.execute("BEGIN; DELETE FROM orders")
    commit = asyncio.ensure_future(client.execute("SELECT pg_sleep(0.1); COMMIT"))
    assert await savepoints.roll_back("start")
    await commit
    assert await client.fetchval("SELECT count(*) FROM orders") == 100


async def test_a_transaction_just_before_the_refill_is_undone_completely(savepoints, client, monkeypatch):
    refill = Database.refill

    async def write_and_refill(*arguments):
        monkeypatch.undo()
        await client.execute("DELETE FROM users")
        return await refill(*arguments)

    state = await dump(client)
    await client.execute("DELETE FROM orders WHERE id = 1")
    monkeypatch.setattr(Database, "refill", write_and_refill)
    assert await savepoints.roll_back("start")
    assert await dump(client) == state


@pytest.mark.usefixtures("impatient")
async def test_a_sequence_is_not_reset_while_a_client_writes_to_its_table(savepoints, client):
    await client.execute("SELECT nextval('users_id_seq')")
    await client.execute("BEGIN; LOCK users IN ROW EXCLUSIVE MODE")  # An INSERT has this lock before its nextval.
    assert not await savepoints.roll_back("start")
    assert await client.fetchval("SELECT nextval('users_id_seq')") == 22


async def test_a_savepoint_excludes_a_transaction_that_commits_later(savepoints, client):
    state = await dump(client)
    await client.execute("BEGIN; DELETE FROM orders; INSERT INTO staging VALUES (1, 1)")
    await savepoints.set("during")
    await client.execute("COMMIT")
    assert await savepoints.roll_back("during")
    assert await dump(client) == state


async def test_a_savepoint_includes_all_of_a_transaction_that_commits_meanwhile(savepoints, client, monkeypatch):
    inspect = Database.inspect

    async def write_and_inspect(database, connection):
        if database.name == "postgres":
            monkeypatch.undo()
            await client.execute("DELETE FROM users")
        await inspect(database, connection)

    await client.execute("DELETE FROM orders WHERE id = 1")
    monkeypatch.setattr(Database, "inspect", write_and_inspect)
    await savepoints.set("during")
    state = await dump(client)
    assert await savepoints.roll_back("start")
    assert await savepoints.roll_back("during")
    assert await dump(client) == state


@pytest.mark.usefixtures("impatient")
async def test_other_changes_need_a_restart_until_they_are_reverted(savepoints, client):
    changes = {
        "BEGIN; DELETE FROM orders": "ROLLBACK",
        "BEGIN; LOCK parent IN SHARE MODE": "ROLLBACK",
        "BEGIN; DELETE FROM orders; PREPARE TRANSACTION 'open'": "ROLLBACK PREPARED 'open'",
        "CREATE ROLE ann": "DROP ROLE ann",
        "CREATE FUNCTION one() RETURNS int RETURN 1": "DROP FUNCTION one",
        "ALTER TABLE users RENAME TO people": "",
    }
    for change, revert in changes.items():
        await client.execute(change)
        assert not await savepoints.roll_back("start"), change
        if revert:
            await client.execute(revert)
            assert await savepoints.roll_back("start"), change


async def test_system_settings_and_replication_slots_need_a_restart(savepoints, client):
    await client.execute("ALTER SYSTEM SET work_mem = '5MB'")
    assert not await savepoints.roll_back("start")
    await savepoints.set("start")
    await client.execute("SELECT pg_create_logical_replication_slot('changes', 'pgoutput', temporary => true)")
    assert not await savepoints.roll_back("start")
    await savepoints.set("start")
    await client.execute("DELETE FROM orders")
    assert not await savepoints.roll_back("start")
    await client.execute("SELECT pg_drop_replication_slot('changes')")


async def test_all_databases_are_restored_and_can_be_copied_and_dropped(savepoints, client, connect, monkeypatch):
    monkeypatch.setattr(connections_module, "IDLE_S_MAX", 0.05)
    await client.execute("CREATE DATABASE second")
    assert not await savepoints.roll_back("start")
    second = await connect("second")
    await second.execute("CREATE TABLE numbers AS SELECT 1")
    await savepoints.set("both")
    await second.execute("DELETE FROM numbers")
    await client.execute("DELETE FROM orders")
    assert await savepoints.roll_back("both")
    assert await second.fetchval("TABLE numbers") == 1
    assert await client.fetchval("SELECT count(*) FROM orders") == 100
    await second.close()
    await client.execute("CREATE DATABASE third TEMPLATE second")
    await client.execute("DROP DATABASE third")
    assert await savepoints.roll_back("both")
    await client.execute("DROP DATABASE second")
    assert not await savepoints.roll_back("both")


async def test_a_rollback_reconnects_after_its_session_is_ended(savepoints, client):
    assert await savepoints.roll_back("start")
    others = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    await client.execute(f"DELETE FROM orders; SELECT pg_terminate_backend(pid) FROM ({others}) others")
    assert await savepoints.roll_back("start")
    assert await client.fetchval("SELECT count(*) FROM orders") == 100
