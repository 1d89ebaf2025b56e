"""The request log and the faults of the PostgreSQL protocol, as psycopg and asyncpg see them."""

import asyncio
import socket
import time
from collections.abc import Iterator
from contextlib import closing

import asyncpg
import msgspec
import pytest

from plugin.errors import OperatorError
from services.postgres.proxy.messages import encode_message
from services.postgres.server.installation import find_installation
from tests.conformance.clusters import wait_for
from tests.conformance.faults.rules import AddedRule
from tests.conformance.faults.service_cluster import DELAY_S, LONG_DELAY, WAIT_S, ServiceCluster

psycopg = pytest.importorskip("psycopg")
errors = psycopg.errors
Status = psycopg.pq.TransactionStatus

SYNC = encode_message(b"S")
ERRORS = [("serialization_failure", errors.SerializationFailure), ("deadlock_detected", errors.DeadlockDetected)]
each_protocol = pytest.mark.parametrize("mode", ["simple", "extended", "prepared"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServiceCluster]:
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    with closing(ServiceCluster(tmp_path_factory.mktemp("faults"), "postgres")) as started:
        yield started


@pytest.fixture
def url(cluster: ServiceCluster) -> str:
    return cluster.variables["DATABASE_URL"]


@pytest.fixture
def db(url: str):
    """A connection in autocommit mode, to a database with the empty table `orders`."""
    with closing(psycopg.connect(url, autocommit=True)) as connection:
        connection.execute("DROP TABLE IF EXISTS orders; CREATE TABLE orders (id int)")
        yield connection


def run(db, mode: str, query: str):
    """Executes a query in a Query message, or as an unnamed or a named prepared statement."""
    return db.execute(query, binary=mode != "simple", prepare=mode == "prepared")


def stored(url: str) -> list[int]:
    with psycopg.connect(url, application_name="orrery-internal") as connection:
        return [each for (each,) in connection.execute("SELECT id FROM orders ORDER BY id")]


def logged(rule: AddedRule) -> list[str]:
    """Returns the statements in the log as `OPERATION RESOURCE... [CODE]`, without psycopg's own."""
    entries = [each for each in rule.entries() if each.operation != "DEALLOCATE"]
    return [" ".join([each.operation, *each.resources, each.code]).strip() for each in entries]


def extended(query: bytes) -> bytes:
    """Returns Parse, Bind and Execute for the unnamed statement."""
    return b"".join(map(encode_message, (b"P", b"B", b"E"), (b"\0" + query + bytes(3), bytes(8), bytes(5))))


def exchange(db, messages: bytes, last: bytes = b"Z") -> bytes:
    """Sends messages past libpq, and returns the types of the responses up to the first one of the type `last`."""
    kinds = b""
    with socket.socket(fileno=socket.dup(db.fileno())) as client:
        client.settimeout(WAIT_S)
        client.sendall(messages)
        while not kinds.endswith(last):
            kinds += client.recv(1)
            size = int.from_bytes(client.recv(4)) - 4
            assert not size or len(client.recv(size)) == size
    return kinds


@each_protocol
def test_statements_are_logged_without_values(cluster, db, mode):
    with cluster.fault(None) as rule:
        for query in ("start transaction", "/* secret */ INSERT INTO public.orders VALUES (length('secret'))", "end"):
            run(db, mode, query)
        for query in ("SELECT 'secret'::int FROM orders", "SELECT 1 / (id - 6) FROM orders", "secret"):
            with pytest.raises(psycopg.Error):
                run(db, mode, query)
        assert logged(rule) == [
            *("BEGIN", "INSERT orders", "COMMIT orders"),
            *("SELECT orders 22P02", "SELECT orders 22012", "unknown 42601"),
        ]
        assert b"secret" not in msgspec.json.encode(rule.entries())


def test_each_statement_of_a_query_is_logged(cluster, db):
    with cluster.fault(None) as rule:
        with pytest.raises(errors.DivisionByZero):
            db.execute("BEGIN; INSERT INTO orders VALUES (1); SELECT 1 / 0; DELETE FROM orders")
        db.execute("COMMIT")
        assert logged(rule) == [
            "BEGIN",
            "INSERT orders",
            "SELECT 22012",
            "DELETE orders skipped",
            "COMMIT orders 25P02",
        ]


def test_logins_are_logged(cluster, url):
    with cluster.fault(None) as rule:
        psycopg.connect(url).close()
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(url, password="wrong")
        assert logged(rule) == ["CONNECT postgres", "CONNECT postgres 28P01"]
        assert [(each.user, each.outcome) for each in rule.entries()] == [("postgres", "ok"), ("postgres", "denied")]


def test_error_at_the_implicit_commit_belongs_to_the_statement(cluster, db):
    db.execute("ALTER TABLE orders ADD UNIQUE (id) DEFERRABLE INITIALLY DEFERRED")
    with cluster.fault(None) as rule:
        with pytest.raises(errors.UniqueViolation):
            db.execute("INSERT INTO orders VALUES (%s), (%s)", [1, 1])
        assert logged(rule) == ["INSERT orders 23505"]


@pytest.mark.parametrize("row", [b"1\n", b"x\n"])
@pytest.mark.parametrize("is_extended", [False, True])
def test_log_follows_the_statements_after_copy(cluster, db, row, is_extended):
    connection = db.pgconn
    query = b"COPY orders FROM STDIN"
    with cluster.fault(None) as rule:
        connection.exec_params(query, []) if is_extended else connection.exec_(query)
        connection.put_copy_data(row)
        connection.put_copy_end()
        while connection.get_result() is not None:
            pass
        with db.pipeline():
            db.execute("TABLE orders")
            db.execute("DELETE FROM orders")
        assert logged(rule) == ["COPY orders" + " 22P02" * (row == b"x\n"), "SELECT orders", "DELETE orders"]


def test_log_follows_a_copy_that_does_not_wait_for_the_server(cluster, db):
    rows = encode_message(b"d", b"1\n") + encode_message(b"c")
    with cluster.fault(None) as rule:
        assert exchange(db, extended(b"COPY orders FROM STDIN") + SYNC + rows + SYNC) == b"12GCZ"
        db.execute("TABLE orders")
        assert logged(rule) == ["COPY orders", "SELECT orders"]


def test_log_follows_a_copy_with_sync_between_its_rows(cluster, db):
    with cluster.fault(None) as rule:
        assert exchange(db, encode_message(b"Q", b"COPY orders FROM STDIN\0"), b"G") == b"G"
        assert exchange(db, encode_message(b"d", b"1\n") + SYNC + encode_message(b"c")) == b"CZ"
        db.execute("TABLE orders")
        assert logged(rule) == ["COPY orders", "SELECT orders"]


@pytest.mark.parametrize("waits_for_error", [False, True])
def test_log_follows_a_simple_query_that_a_failed_pipeline_skips(cluster, db, waits_for_error):
    failing = extended(b"TABLE missing")
    rest = encode_message(b"Q", b"DELETE FROM orders\0") + SYNC
    with cluster.fault(None) as rule:
        kinds = exchange(db, failing, b"E") + exchange(db, rest) if waits_for_error else exchange(db, failing + rest)
        db.execute("TABLE orders")
        assert (kinds, logged(rule)) == (b"EZ", ["SELECT missing 42P01", "DELETE orders skipped", "SELECT orders"])


def test_chained_transaction_keeps_its_isolation_level(cluster, db, url):
    with cluster.fault("postgres:COMMIT#2 error") as rule:
        with pytest.raises(errors.SerializationFailure):
            db.execute(
                "BEGIN; INSERT INTO orders VALUES (1); COMMIT AND CHAIN; INSERT INTO orders VALUES (2); END AND CHAIN"
            )
        assert (db.info.transaction_status, stored(url)) == (Status.IDLE, [1])
        assert [each.hints.is_in_transaction for each in rule.entries()[:4]] == [True] * 4
    with cluster.fault("postgres:INSERT error=serialization_failure") as rule:
        for query in ("BEGIN ISOLATION LEVEL READ COMMITTED", "ROLLBACK AND CHAIN", "INSERT INTO orders VALUES (3)"):
            db.execute(query)
        db.execute("COMMIT AND NO CHAIN")
        assert rule.hits == 0


def test_error_after_a_rollback_to_a_savepoint_in_the_same_query(cluster, db):
    with pytest.raises(errors.DivisionByZero):
        db.execute("BEGIN; SAVEPOINT a; SELECT 1 / 0")
    with cluster.fault("postgres:INSERT error"), pytest.raises(errors.DeadlockDetected):
        db.execute("ROLLBACK TO a; INSERT INTO orders VALUES (1)")
    db.execute("ROLLBACK")


def test_error_in_a_portal_with_a_row_limit(cluster, db, url):
    insert = extended(b"INSERT INTO orders VALUES (1), (2) RETURNING id")
    fetch = encode_message(b"E", bytes(4) + b"\1")
    with cluster.fault("postgres:INSERT#2 error") as rule:
        assert exchange(db, insert[: -len(fetch)] + fetch * 3 + SYNC) == b"12DsEZ"
        assert (stored(url), logged(rule)) == ([], ["INSERT orders", "INSERT orders 40P01", "INSERT orders skipped"])


@each_protocol
def test_deferred_constraint_fails_a_delayed_commit(cluster, db, url, mode):
    db.execute("ALTER TABLE orders ADD UNIQUE (id) DEFERRABLE INITIALLY DEFERRED")
    with cluster.fault("postgres:COMMIT delay-response=0.01s") as rule:
        db.execute("BEGIN; INSERT INTO orders VALUES (1), (1)")
        with pytest.raises(errors.UniqueViolation):
            run(db, mode, "COMMIT")
        assert (db.info.transaction_status, stored(url), logged(rule)[-1]) == (Status.IDLE, [], "COMMIT orders 23505")


@each_protocol
@pytest.mark.parametrize(("fault", "rows"), [("drop-response", [1]), ("drop-request", [])])
@pytest.mark.parametrize("verb", ["INSERT", "COMMIT"])
def test_dropped_connection(cluster, db, url, mode, fault, rows, verb):
    queries = (
        ["INSERT INTO orders VALUES (1)"] if verb == "INSERT" else ["BEGIN", "INSERT INTO orders VALUES (1)", verb]
    )
    with cluster.fault(f"postgres:{verb}:orders#1 {fault}") as rule:
        for query in queries[:-1]:
            run(db, mode, query)
        with pytest.raises(psycopg.OperationalError, match="closed the connection"):
            run(db, mode, queries[-1])
        assert stored(url) == rows
        entry = rule.entries()[-1]
        assert (entry.operation, entry.fault, entry.hints.is_applied) == (verb, fault, bool(rows))


@each_protocol
@pytest.mark.parametrize(("name", "error"), ERRORS)
def test_error_aborts_the_transaction_up_to_a_savepoint(cluster, db, url, mode, name, error):
    with cluster.fault(f"postgres:INSERT#2 error={name}") as rule:
        for query in ("BEGIN", "INSERT INTO orders VALUES (1)", "SAVEPOINT a"):
            run(db, mode, query)
        with pytest.raises(error):
            run(db, mode, "INSERT INTO orders VALUES (2)")
        assert db.info.transaction_status == Status.INERROR
        with pytest.raises(errors.InFailedSqlTransaction):
            run(db, mode, "SELECT 1")
        for query in ("ROLLBACK TO a", "INSERT INTO orders VALUES (3)", "COMMIT"):
            run(db, mode, query)
        assert (rule.hits, stored(url)) == (1, [1, 3])


@each_protocol
def test_failed_commit_ends_the_transaction(cluster, db, url, mode):
    with cluster.fault("postgres:COMMIT error") as rule:
        for _ in range(2):
            run(db, mode, "BEGIN ISOLATION LEVEL SERIALIZABLE")
            run(db, mode, "INSERT INTO orders VALUES (1)")
            with pytest.raises(errors.SerializationFailure):
                run(db, mode, "COMMIT")
            assert db.info.transaction_status == Status.IDLE
        run(db, mode, "INSERT INTO orders VALUES (2)")
        assert (logged(rule)[-2], stored(url)) == ("COMMIT orders 40001", [2])


def test_error_keeps_the_unnamed_statement_and_portals(cluster, db):
    connection = db.pgconn
    connection.exec_(b"DECLARE held CURSOR WITH HOLD FOR SELECT 7; BEGIN")
    connection.prepare(b"commit", b"COMMIT")
    connection.prepare(b"", b"SELECT 5")
    with cluster.fault("postgres:COMMIT error"):
        assert connection.exec_prepared(b"commit", []).error_field(ord("C")) == b"40001"
    assert connection.exec_prepared(b"", []).get_value(0, 0) == b"5"
    assert db.execute("SELECT name FROM pg_prepared_statements").fetchall() == [("commit",)]


@pytest.mark.parametrize(
    ("rule", "rows"),
    [
        ("INSERT#2 error", [1]),
        ("COMMIT#2 error", [1]),
        ("COMMIT#2 drop-request", [1]),
        ("COMMIT#1 drop-response", [1, 2]),
    ],
)
@pytest.mark.parametrize("padding", [0, 1 << 20])
def test_fault_in_a_query_with_several_statements(cluster, db, url, rule, rows, padding):
    query = "".join(f"BEGIN; INSERT INTO orders VALUES ({each}); COMMIT;" for each in (1, 2)) + " " * padding
    with cluster.fault(f"postgres:{rule}"), pytest.raises(psycopg.OperationalError):
        db.execute(query)
    assert stored(url) == rows
    if rule.endswith("error"):
        assert db.info.transaction_status == (Status.INERROR if rule.startswith("INSERT") else Status.IDLE)
        db.execute("ROLLBACK")


def test_error_skips_the_rest_of_a_pipeline_until_sync(cluster, db, url):
    with cluster.fault("postgres:INSERT#2 error") as rule:
        connection = db.pgconn
        connection.enter_pipeline_mode()
        for each in (1, 2, 3, 4):
            connection.send_query_params(b"INSERT INTO orders VALUES (%d)" % each, [])
            if each >= 3:
                connection.pipeline_sync()
        results = filter(None, [connection.get_result() for _ in range(10)])
        assert [psycopg.pq.ExecStatus(each.status).name for each in results] == [
            *("COMMAND_OK", "FATAL_ERROR", "PIPELINE_ABORTED", "PIPELINE_SYNC", "COMMAND_OK", "PIPELINE_SYNC")
        ]
        assert stored(url) == [4]
        assert logged(rule) == ["INSERT orders", "INSERT orders 40P01", "INSERT orders skipped", "INSERT orders"]


def test_lost_response_in_a_pipeline_commits_up_to_sync(cluster, db, url):
    connection = db.pgconn
    with cluster.fault("postgres:INSERT#1 drop-response"):
        connection.enter_pipeline_mode()
        for each in (1, 2, 3):
            connection.send_query_params(b"INSERT INTO orders VALUES (%d)" % each, [])
            if each > 1:
                connection.pipeline_sync()
        assert b"closed the connection" in connection.get_result().error_message
    assert stored(url) == [1, 2]


def test_lost_response_without_sync_is_not_committed(cluster, db, url):
    with cluster.fault("postgres:INSERT drop-response") as rule:
        with pytest.raises(psycopg.OperationalError), db.pipeline():
            db.execute("INSERT INTO orders VALUES (1) RETURNING id").fetchall()
        assert (stored(url), rule.entries()[0].outcome) == ([], "cancelled")


def test_lost_response_to_copy(cluster, db, url):
    with cluster.fault("postgres:COPY:orders drop-response"), pytest.raises(psycopg.OperationalError):
        with db.cursor().copy("COPY orders FROM STDIN") as copy:
            copy.write_row([1])
    assert stored(url) == [1]


@each_protocol
def test_admin_shutdown(cluster, db, url, mode):
    with cluster.fault("postgres:COMMIT error=admin_shutdown") as rule:
        db.execute("BEGIN; INSERT INTO orders VALUES (1)")
        with pytest.raises(errors.AdminShutdown):
            run(db, mode, "COMMIT")
        assert (db.closed, stored(url), logged(rule)[-1]) == (True, [], "COMMIT orders 57P01")


def test_error_is_no_hit_if_the_statement_fails_anyway(cluster, db):
    with cluster.fault("postgres:INSERT error") as rule:
        with pytest.raises(errors.UndefinedTable):
            db.execute("INSERT INTO missing VALUES (%s)", [1], prepare=False)
        assert rule.hits == 0


@pytest.mark.parametrize("fault", ["delay", "delay-response"])
def test_delay_keeps_the_order_of_responses(cluster, db, fault):
    with cluster.fault(f"postgres:SELECT#2 {fault}={DELAY_S}s"), db.pipeline():
        started = time.monotonic()
        cursors = [db.execute("SELECT repeat(%s, 1000000)", [each]) for each in "abc"]
        assert [each.fetchone()[0] for each in cursors] == [each * 1000000 for each in "abc"]
        assert time.monotonic() - started >= DELAY_S


@pytest.mark.parametrize(("fault", "rows"), [("delay", []), ("delay-response", [1])])
def test_delayed_statement_is_applied_although_the_client_has_left(cluster, db, url, fault, rows):
    with cluster.fault(f"postgres:INSERT {fault}={LONG_DELAY}") as rule:
        db.pgconn.send_query_params(b"INSERT INTO orders VALUES (1)", [])
        db.close()
        wait_for("the statement has its fault", lambda: rule.hits and stored(url) == rows, WAIT_S)
    assert stored(url) == [1]


def test_asyncpg_statement_that_was_prepared_before_the_rule(cluster, db, url):
    with asyncio.Runner() as runner:
        connection = runner.run(asyncpg.connect(url))
        insert = runner.run(connection.prepare("INSERT INTO orders VALUES ($1)"))
        runner.run(connection.execute("PREPARE add AS INSERT INTO orders VALUES (9)"))
        with cluster.fault("postgres:INSERT:orders error=serialization_failure") as rule:
            for call in (insert.fetch(1), insert.executemany([[2], [3]]), connection.execute("EXECUTE add")):
                with pytest.raises(asyncpg.SerializationError):
                    runner.run(call)
            with pytest.raises(asyncpg.UndefinedTableError):
                runner.run(connection.fetch("SELECT * FROM missing"))
            assert (rule.hits, logged(rule)[-1]) == (3, "SELECT missing 42P01")
        with cluster.fault("postgres:COMMIT:orders drop-response"):
            runner.run(connection.execute("BEGIN"))
            runner.run(insert.fetch(4))
            with pytest.raises(asyncpg.ConnectionDoesNotExistError):
                runner.run(connection.execute("COMMIT"))
    assert stored(url) == [4]


def test_hints(cluster, db):
    drops = ["drop-request", "drop-response"]
    delays = ["delay", "delay-response"]
    expected = {  # has_effects, is_idempotent, and the faults that are worth exploring
        "SET work_mem = '8MB'": (False, True, []),
        "SELECT oid FROM pg_catalog.pg_type LIMIT 1": (False, True, []),
        "SELECT * FROM orders": (False, True, ["drop-response", "delay-response"]),
        "UPDATE orders SET id = 1": (True, True, [*drops, "error", *delays]),
        "UPDATE orders SET id = id + 1": (True, False, [*drops, "error", *delays]),
        "BEGIN": (False, True, []),
        "INSERT INTO orders VALUES (1)": (False, True, ["drop-request", "error"]),
        "COMMIT": (True, False, [*drops, *delays]),
        "BEGIN ISOLATION LEVEL SERIALIZABLE": (False, True, []),
        "DELETE FROM orders": (False, True, ["drop-request", "error"]),
        "END": (True, True, [*drops, "error", *delays]),
    }
    with cluster.fault(None) as rule:
        for query in expected:
            db.execute(query)
        hints = [
            (each.hints.has_effects, each.hints.is_idempotent, each.hints.worthwhile_kinds) for each in rule.entries()
        ]
    assert dict(zip(expected, hints, strict=True)) == expected


def test_read_committed_has_no_serialization_failure(cluster, db):
    with cluster.fault("postgres:* error=serialization_failure") as rule:
        db.execute("BEGIN ISOLATION LEVEL READ COMMITTED; INSERT INTO orders VALUES (1); COMMIT")
        assert rule.hits == 0


@pytest.mark.parametrize("rule", ["COMMIT error-after", "BEGIN error=deadlock_detected", "SET:orders drop-request"])
def test_impossible_rule_is_rejected(cluster, rule):
    with pytest.raises(OperatorError), cluster.fault(f"postgres:{rule}"):
        pass
