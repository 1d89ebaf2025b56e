"""The verbs and tables that the scanner finds in SQL."""

import random

import pytest

from cluster.pipeline.core import UNKNOWN
from cluster.sql.identity import TEXT_CHARACTERS_MAX
from cluster.sql.statements import VERBS, scan
from services.postgres.proxy.syntax import SYNTAX

HIDDEN = "; COMMIT; DELETE FROM secret "
LITERALS = [
    f"'{HIDDEN}'' FROM secret'",
    f"E'\\'{HIDDEN}\\\\'",
    f"e'a'\n -- b\n '\\'{HIDDEN}'",
    "'\\'",
    f"$${HIDDEN}'$$",
    f"$a$ $$ $A${HIDDEN}$a$",
    f"U&'{HIDDEN}'",
    f"/* /* */{HIDDEN}' */ 1",
    f"--'{HIDDEN}\n 1",
    f'"{HIDDEN}""\'"',
    "a$b$",
    "$1",
]


def describe(query: str) -> str:
    return "; ".join(
        " ".join([each.verb, *(table.name for table in each.tables)]) for each in scan(query.encode(), SYNTAX)
    )


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (" ; -- ping", ""),
        ("start transaction; end; abort", "BEGIN; COMMIT; ROLLBACK"),
        ("hunter2 TABLE secret", UNKNOWN),
        ('insert into public."Order""s" (id) select id from carts', 'INSERT Order"s'),
        ("UPDATE ONLY Orders SET a = (SELECT 1 FROM b)", "UPDATE orders"),
        ("DELETE FROM shop.sales.orders USING carts", "DELETE orders"),
        ("MERGE INTO orders USING carts ON true WHEN MATCHED THEN UPDATE SET a = 1", "MERGE orders"),
        ("((SELECT 1 FROM orders) UNION (SELECT 1 FROM carts))", "SELECT orders"),
        ("SELECT extract(day FROM due), a IS DISTINCT FROM b, (SELECT 1 FROM carts) FROM orders", "SELECT orders"),
        ("SELECT count(*) FROM (SELECT * FROM orders) o FOR UPDATE", "SELECT orders"),
        ("SELECT * FROM generate_series(1, 2); VALUES (1); TABLE orders", "SELECT; SELECT; SELECT orders"),
        ("SELECT * FROM information_schema.tables", "SELECT information_schema.tables"),
        ("WITH RECURSIVE a(n) AS (SELECT 1 FROM orders), b AS (TABLE a) SELECT * FROM b", "SELECT orders"),
        ("WITH a AS (DELETE FROM carts RETURNING *) INSERT INTO orders SELECT * FROM a", "INSERT carts orders"),
        ("WITH a AS (SELECT 1) CYCLE n SET c USING p SELECT * FROM orders", "SELECT orders"),
        ("COPY orders FROM '/secret'; COPY (TABLE orders) TO STDOUT", "COPY orders; COPY"),
        ("CREATE UNLOGGED TABLE IF NOT EXISTS orders (); TRUNCATE TABLE carts", "CREATE orders; TRUNCATE carts"),
        ("ALTER ROLE ann PASSWORD 'secret'; NOTIFY a, 'secret'", "ALTER; NOTIFY"),
        ("CREATE FUNCTION f() BEGIN ATOMIC SELECT CASE WHEN a THEN 1 END; END; SHOW ALL", "CREATE; SHOW"),
        ("CREATE RULE r AS ON INSERT TO a DO (DELETE FROM b; DELETE FROM c)", "CREATE"),
        ("SELECT * FROM 'secret'; INSERT INTO $$secret$$; UPDATE 7", "SELECT; INSERT; UPDATE"),
        ("SELECT * FROM größe", "SELECT größe"),
    ],
)
def test_verbs_and_tables(query: str, expected: str) -> None:
    assert describe(query) == expected


@pytest.mark.parametrize(
    ("query", "is_write", "is_idempotent"),
    [
        ("SELECT 1 + 1 FROM orders FOR UPDATE", False, True),
        ("WITH a AS (INSERT INTO orders VALUES (1)) SELECT 1", True, False),
        ("INSERT INTO orders VALUES (1) ON CONFLICT DO NOTHING", True, True),
        ("INSERT INTO orders VALUES (1) ON CONFLICT (id) DO UPDATE SET n = orders.n + 1", True, False),
        ("UPDATE orders SET n = $1 WHERE id = $2 + 1", True, True),
        ("UPDATE orders SET n = -1, m = $1", True, True),
        ("UPDATE orders SET n = (SELECT n FROM b WHERE c) - 1", True, False),
        ("UPDATE orders SET tags = tags || 'a'", True, False),
        ("SELECT add_job($1)", True, True),
        ('SELECT * FROM pgmq."send"($1)', True, True),
        ("SELECT (worker.add_job($1)).id", True, True),
        ("SELECT id, claim(id) FROM jobs", True, True),
        ("SELECT pg_catalog.pg_notify('a', 'b')", True, True),
        ("SELECT COUNT(*), coalesce(max(n), 0), now(), pg_advisory_lock(1), to_json(a) FROM orders", False, True),
        ("SELECT EXISTS(SELECT (1) FROM a WHERE (b IN (1) AND NOT (c))), CAST(d AS numeric(9, 2))", False, True),
        ("SELECT DISTINCT ON (a) sum(b) FILTER (WHERE c) OVER (ORDER BY d) FROM unnest($1) AS t(a)", False, True),
        ("WITH a(n) AS (VALUES (1), (2)), b(n) AS (TABLE a) SELECT * FROM b JOIN (TABLE a) c USING (n)", False, True),
        ("COPY orders FROM STDIN", True, False),
        ("COPY (SELECT * FROM orders) TO STDOUT", False, True),
    ],
)
def test_writes(query: str, is_write: bool, is_idempotent: bool) -> None:
    (statement,) = scan(query.encode(), SYNTAX)
    assert (statement.is_write, statement.is_idempotent) == (is_write, is_idempotent)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("BEGIN", ("", False)),
        ("BEGIN READ ONLY, ISOLATION LEVEL REPEATABLE READ", ("repeatable", False)),
        ("SET TRANSACTION ISOLATION LEVEL READ COMMITTED", ("committed", False)),
        ("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE", ("serializable", True)),
        ("SET default_transaction_isolation TO 'serializable'", ("serializable", True)),
    ],
)
def test_isolation_levels(query: str, expected: tuple[str, bool]) -> None:
    assert [(each.isolation, each.is_for_session) for each in scan(query.encode(), SYNTAX)] == [expected]


@pytest.mark.parametrize("seed", range(5))
def test_literals_and_comments_never_leak_even_if_the_query_is_truncated(seed: int) -> None:
    chosen = random.Random(seed).choices(LITERALS, k=12)
    query = f"SELECT {', '.join(chosen)} FROM orders"
    assert describe(query) == "SELECT orders"
    for length in range(len("SELECT"), query.rindex("orders")):
        assert describe(query[:length]) == "SELECT", query[:length]


@pytest.mark.parametrize("seed", range(5))
def test_any_input_has_verbs_from_the_fixed_list(seed: int) -> None:
    generator = random.Random(seed)
    words = " ".join(sorted(VERBS)) + " WITH AS FROM INTO TABLE SET WHERE END CASE ATOMIC ( ) . , ; ' \" $$ /* */ \\"
    pieces = [*words.encode().split(), b"\xff", b"a", b" ", b" ", b"\n"]
    for _ in range(1000):
        query = generator.choice([b" ", b""]).join(generator.choices(pieces, k=generator.randrange(12)))
        for statement in scan(query, SYNTAX):
            assert statement.verb in {*VERBS, UNKNOWN}


@pytest.mark.timeout(20)
@pytest.mark.parametrize("piece", ["(", "/*", "$a", "e'' ", "- ", " ", "SELECT FROM ", "FROM ", "(INSERT INTO ", "a."])
def test_repetitive_input_is_scanned_in_linear_time(piece: str) -> None:
    assert describe("SELECT " + piece * (65536 // len(piece))).startswith("SELECT")


@pytest.mark.parametrize("row", [b"(1, -2.5, $1, NULL, 'a;''b')", b"(E'\\'),(;')", b"(1 -- ),(;\n)", b"($$),(;$$)"])
def test_skipping_rows_does_not_change_the_result(row):
    insert = b"INSERT INTO t VALUES " + b", ".join(50 * [row]) + b" ON CONFLICT DO NOTHING; "
    first, second = scan(insert + b"TABLE u", SYNTAX)
    assert (first.tables[0].name, first.is_idempotent) == ("t", True)
    assert (second.tables[0].name, second.offset) == ("u", len(insert))


def identity(query: str) -> str:
    return scan(query.encode(), SYNTAX)[-1].normalized.identity


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("UPDATE a SET n = 1 WHERE id = 'x'", "BEGIN; update a /* retry */ set n=-2.5 where id=$1"),
        ("UPDATE a SET done = true, note = NULL", "UPDATE a SET done = false, note = $$b$$"),
        ("UPDATE a SET name = 'Ryan'", "UPDATE a SET name = 'O''Brien'"),
        ("DELETE FROM a WHERE id IN (1)", "DELETE FROM a WHERE id IN ($1, $2, $3)"),
        ("INSERT INTO test_17.a VALUES (1, 'x')", "INSERT INTO test_18.a VALUES (1, 'x'), (2, 'y')"),
    ],
)
def test_the_identity_does_not_depend_on_values(one, other):
    assert identity(one) == identity(other)


@pytest.mark.parametrize(
    ("query", "text"),
    [
        (
            "select  a /* 7 */ from t -- 7\n where b>=$1::int and c is not null",
            "select a from t where b>=?::int and c is not null",
        ),
        (
            "SELECT 7.7e77, f(0x7F), g(7_777, true), E'7\\'7' || 'it''s 7' || $a$7$a$",
            "SELECT ?, f(?), g(?, …), ? || ? || ?",
        ),
        ("SELECT t.a, t.b, t.c, t.d FROM t WHERE a IN (7, 7, 7)", "SELECT t.a, … FROM t WHERE a IN (?, …)"),
        ("INSERT INTO t VALUES (7, '7'), (7, '7')", "INSERT INTO t VALUES (?, …)"),
        ("ALTER ROLE ann PASSWORD '7", "ALTER ROLE ann PASSWORD ?"),
        ("SET app.tenant = seven", ""),
        ("SAVEPOINT s7", ""),
    ],
)
def test_the_normalized_text_has_no_values(query, text):
    assert scan(query.encode(), SYNTAX)[0].normalized.text == text


def test_the_normalized_text_of_random_statements_is_limited_and_has_no_literals():
    generator = random.Random(0)
    others = ["a", '"b"', "FROM", "IS", "VALUES", "(", ")", ",", ".", "$", "?", ";", "7", "traceparent", "\udcff"]
    literals = [each for each in LITERALS if not each.startswith('"')]  # A quoted name is not a literal.
    for _ in range(200):
        words = generator.choices([*literals, *others, *others], k=generator.choice([3, 20, 200]))
        query = "SELECT ( " + " + ".join(words)
        for statement in scan(query.encode(errors="surrogateescape"), SYNTAX):
            assert "secret" not in statement.normalized.text
            assert len(statement.normalized.text) <= TEXT_CHARACTERS_MAX + 1


@pytest.mark.parametrize(
    ("query", "trace_id"),
    [
        ("SELECT 1 /*route='x',{}*/;", "a" * 32),
        ("/*{}*/ COMMIT", "a" * 32),
        ("SELECT $$ /*{}*/ $$", ""),
        ("SELECT 1 /*traceparent='00-1'*/", ""),
    ],
)
def test_the_trace_id_comes_from_a_comment(query, trace_id):
    query = query.format(f"traceparent='00-{'a' * 32}-{'b' * 16}-01'")
    assert scan(query.encode(), SYNTAX)[0].trace_id == trace_id


def test_different_statements_have_different_identities():
    assignments = ["n = 1", "m = 1", "n = n + 1", "n = n - 1", "n = 1 WHERE m = 1"]
    queries = [*(f"UPDATE a SET {each}" for each in assignments), "SELECT f()", "SELECT g()", "CALL f()", "CALL g()"]
    assert len(set(map(identity, queries))) == len(queries)
