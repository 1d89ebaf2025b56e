"""Measures the restore of a snapshot after a test's writes, and compares it with a PostgreSQL template.

    python -m bench.snapshots [--rounds 50] [--rows 200]

The goals are a median under 20 ms, twice the speed of the template, and at most 1.5 times the duration with ten times
the rows and keys. The exit code is 1 if one is missed.
"""

import argparse
import http.client
import socket
import statistics
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any
from urllib.parse import urlsplit

import hiredis
import psycopg

from bench import prerequisites
from bench.report import Headline, print_table, record_headline
from bench.turns import PAUSE_S, alternate
from orrery.testing import Cluster

RESTORE_MS_MAX = 20.0
SPEEDUP_MIN = 2.0
GROWTH = 10
SLOWDOWN_MAX = 1.5
TABLES = 100
KEYS_PER_ROW = 10
WARM_UP_ROUNDS = 2
"""The first restore unpacks the snapshot."""
STRATEGIES = ("WAL_LOG", "FILE_COPY")
_TABLE = """
    CREATE TABLE t{number} (
        id bigserial PRIMARY KEY,
        parent_id bigint NOT NULL REFERENCES t{parent} ON DELETE CASCADE,
        code text NOT NULL UNIQUE,
        description text NOT NULL DEFAULT '',
        price numeric(10, 2) NOT NULL DEFAULT 0 CHECK (price >= 0),
        attributes jsonb NOT NULL DEFAULT '{{}}',
        created timestamptz NOT NULL DEFAULT now()
    );
    CREATE INDEX ON t{number} (parent_id);
    CREATE INDEX ON t{number} (created);
    INSERT INTO t{number} (parent_id, code, description, price, attributes, created)
    SELECT n, md5(n::text), repeat(md5(n::text), 3), n * 0.37, jsonb_build_object('color', n % 7, 'tags', ARRAY[n, 1]),
        timestamptz '2025-01-01' + n * interval '1 hour'
    FROM generate_series(1, {rows}) n
"""
_SQL_WRITES = (
    "INSERT INTO t2 (parent_id, code) VALUES (1, 'order')",
    "INSERT INTO t20 (parent_id, code) VALUES (currval('t2_id_seq'), 'item 1'), (currval('t2_id_seq'), 'item 2')",
    "UPDATE t1 SET price = price + 1, description = 'changed' WHERE id IN (3, 4)",
    "DELETE FROM t50 WHERE id = 5",
)
_WRITTEN_TABLES = (1, 2, 20, 50)
_REDIS_WRITES = (("SET", "key:1", "changed"), ("DEL", "key:2"), ("HSET", "session", "user", "ann"), ("INCR", "visits"))
_REDIS_READS = (("MGET", "key:1", "key:2", "visits"), ("HGETALL", "session"), ("DBSIZE",))

Connection = psycopg.Connection[tuple[Any, ...]]


def create_tables(database: Connection, rows: int) -> None:
    """Creates the tables as a tree of foreign keys, in which each inner table has ten children."""
    for number in range(TABLES):
        database.execute(_TABLE.format(number=number, parent=number // 10, rows=rows))
    database.execute("VACUUM ANALYZE")


def read_tables(database: Connection, numbers: Sequence[int]) -> list[object]:
    """Returns the checksum and the sequence value of each table."""
    query = "SELECT md5(string_agg(t::text, '' ORDER BY id)), (SELECT last_value FROM t{0}_id_seq) FROM t{0} t"
    return [database.execute(query.format(number)).fetchone() for number in numbers]


def write_rows(database: Connection) -> None:
    for statement in _SQL_WRITES:
        database.execute(statement)


class SnapshotRestore:
    """A seeded cluster. A round fails if a restore closes the connection to PostgreSQL or to the cache."""

    def __init__(self, stack: ExitStack, rows: int) -> None:
        variables = stack.enter_context(Cluster(["postgres", "cache"], profile="small")).env
        self._database = stack.enter_context(psycopg.connect(variables["DATABASE_URL"], autocommit=True))
        redis_url = urlsplit(variables["REDIS_URL"])
        self._redis = stack.enter_context(socket.create_connection((redis_url.hostname, redis_url.port)))
        api_url = urlsplit(variables["ORRERY_FAULTS_URL"])
        self._api = stack.enter_context(closing(http.client.HTTPConnection(api_url.netloc)))
        self._headers = {"authorization": f"Bearer {variables['ORRERY_FAULTS_TOKEN']}"}
        create_tables(self._database, rows)
        for row in range(rows):
            keys = range(row * KEYS_PER_ROW, (row + 1) * KEYS_PER_ROW)
            self._call_redis("MSET", *(word for key in keys for word in (f"key:{key}", "x" * 100)))
        self._saved = self._read(_WRITTEN_TABLES)
        self._all_saved = self._read(range(TABLES))
        self._post("seeded")

    def run_round(self) -> float:
        """Writes, restores and verifies the data. Returns the seconds of the restore."""
        write_rows(self._database)
        for command in _REDIS_WRITES:
            self._call_redis(*command)
        start_s = time.perf_counter()
        self._post("seeded/restore")
        elapsed_s = time.perf_counter() - start_s
        if self._read(_WRITTEN_TABLES) != self._saved:
            raise SystemExit("the restored data differs from the snapshot")
        return elapsed_s

    def verify_all_tables(self) -> None:
        if self._read(range(TABLES)) != self._all_saved:
            raise SystemExit("a restore has changed a table that no round wrote to")

    def _read(self, tables: Sequence[int]) -> list[object]:
        return read_tables(self._database, tables) + [self._call_redis(*command) for command in _REDIS_READS]

    def _post(self, path: str) -> None:
        self._api.request("POST", f"/faults/snapshots/{path}", headers=self._headers)
        response = self._api.getresponse()
        body = response.read()
        if response.status != 200:
            raise SystemExit(f"POST {path} returned {response.status}: {body.decode()}")

    def _call_redis(self, *command: str) -> object:
        self._redis.sendall(hiredis.pack_command(command))  # type: ignore[arg-type]  # The stub allows one word.
        reader = hiredis.Reader()
        while (reply := reader.gets()) is False:
            received = self._redis.recv(65536)
            if not received:
                raise SystemExit("the cache has closed the connection")
            reader.feed(received)
        if isinstance(reply, hiredis.ReplyError):
            raise reply
        return reply


class TemplateCopy:
    """A database that is recreated from a template. Its clients bypass Orrery's proxy."""

    def __init__(self, admin: Connection, strategy: str) -> None:
        self._admin = admin
        self._name = strategy.lower()
        self._create = f"CREATE DATABASE {self._name} TEMPLATE seeded STRATEGY {strategy}"
        admin.execute(self._create)
        with connect_beside(admin, self._name) as database:
            self._saved = read_tables(database, _WRITTEN_TABLES)

    def run_round(self) -> float:
        """Writes, recreates and verifies the database. Returns the seconds without those of reconnecting."""
        with connect_beside(self._admin, self._name) as database:
            write_rows(database)
        start_s = time.perf_counter()
        self._admin.execute(f"DROP DATABASE {self._name}")
        self._admin.execute(self._create)
        elapsed_s = time.perf_counter() - start_s
        with connect_beside(self._admin, self._name) as database:
            if read_tables(database, _WRITTEN_TABLES) != self._saved:
                raise SystemExit("the recreated database differs from the template")
        return elapsed_s


def connect_beside(admin: Connection, name: str) -> Connection:
    """Connects to another database of the same server."""
    return psycopg.connect(admin.info.dsn, dbname=name, password=admin.info.password, autocommit=True)


def start_template_server(stack: ExitStack, rows: int) -> Connection:
    """Starts a server with the same settings as the others and the database `seeded`. Returns a direct connection."""
    url = stack.enter_context(Cluster(["postgres"], profile="small")).env["DATABASE_URL"]
    with psycopg.connect(url) as proxied:
        (port,) = next(proxied.execute("SHOW port"))
    admin = stack.enter_context(psycopg.connect(url, port=port, autocommit=True))
    if admin.info.server_version < 150000:
        raise SystemExit("the strategies of CREATE DATABASE need PostgreSQL 15 or later")
    admin.execute("CREATE DATABASE seeded")
    with connect_beside(admin, "seeded") as database:
        create_tables(database, rows)
    return admin


def measure(systems: Mapping[str, SnapshotRestore | TemplateCopy], rounds: int) -> dict[str, list[float]]:
    """Returns the milliseconds of each system's rounds."""
    durations_ms: dict[str, list[float]] = {name: [] for name in systems}
    for name in alternate(list(systems), WARM_UP_ROUNDS + rounds):
        durations_ms[name].append(1000 * systems[name].run_round())
        time.sleep(PAUSE_S)
    return {name: values[WARM_UP_ROUNDS:] for name, values in durations_ms.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--rows", type=int, default=200, help="the rows of each table, at least 5")
    parser.add_argument("--report-only", action="store_true", help="exit with 0 even if a goal is missed")
    options = parser.parse_args()
    prerequisites.require(prerequisites.POSTGRES)
    with ExitStack() as stack:
        small = SnapshotRestore(stack, options.rows)
        large = SnapshotRestore(stack, options.rows * GROWTH)
        admin = start_template_server(stack, options.rows)
        restores = {"orrery": small, f"orrery, {GROWTH} times the rows and keys": large}
        templates = {f"template, {strategy}": TemplateCopy(admin, strategy) for strategy in STRATEGIES}
        durations_ms = measure({**restores, **templates}, options.rounds)
        small.verify_all_tables()
        large.verify_all_tables()
    medians_ms = {name: statistics.median(values) for name, values in durations_ms.items()}
    small_ms, large_ms = (medians_ms[name] for name in restores)
    template_ms = min(medians_ms[name] for name in templates)
    rows = [
        (name, medians_ms[name], min(values), max(values), medians_ms[name] / small_ms)
        for name, values in durations_ms.items()
    ]
    print_table(("restore", "median, ms", "minimum, ms", "maximum, ms", "median relative to orrery"), rows)
    workload = f"snapshots: restore of {TABLES} tables"
    record_headline(Headline(workload, small_ms, "PostgreSQL template", template_ms, " ms", lower_is_better=True))
    goals = {
        f"a median under {RESTORE_MS_MAX:g} ms": small_ms < RESTORE_MS_MAX,
        f"{SPEEDUP_MIN:g} times the speed of the template": template_ms >= SPEEDUP_MIN * small_ms,
        f"at most {SLOWDOWN_MAX:g} times the duration with more data": large_ms <= SLOWDOWN_MAX * small_ms,
    }
    missed = [goal for goal, is_met in goals.items() if not is_met]
    for goal in missed:
        print(f"missed the goal of {goal}", file=sys.stderr)
    return int(bool(missed) and not options.report_only)


if __name__ == "__main__":
    sys.exit(main())
