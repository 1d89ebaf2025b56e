"""Writes to PostgreSQL during a backup, and checks a restored server."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import psycopg

from tests.conformance.backup.commands import orrery_json

ERRORS = (psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction)
SCHEMA = """
    CREATE ROLE ann LOGIN PASSWORD 'secret';
    CREATE TABLE numbers (number int PRIMARY KEY);
    CREATE TABLE total AS SELECT 0 AS count;
    CREATE TABLE ballast AS SELECT repeat(md5(n::text), 30) FROM generate_series(1, 10000) n;
    CREATE UNLOGGED TABLE staging (id serial PRIMARY KEY, note text, parent int REFERENCES staging);
    INSERT INTO staging (note, parent) VALUES (E'é\\t\\\\.', 2), (NULL, 1);
    GRANT SELECT ON numbers, total TO ann
"""
WRITE = """
    WITH counted AS (UPDATE total SET count = count + 1 RETURNING count)
    INSERT INTO numbers SELECT count FROM counted RETURNING number
"""


def database_url(folder):
    return orrery_json("env", "--data-dir", folder)["DATABASE_URL"]


def query(url, statement, **parameters):
    """Returns the first value of a statement's result, or None if it has no rows. `parameters` are libpq's."""
    with psycopg.connect(url, autocommit=True, connect_timeout=30, **parameters) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchone()[0] if cursor.description and cursor.rowcount else None


@contextmanager
def continuous_writes(url):
    """Yields the growing list of acknowledged numbers, which has at least one."""
    acknowledged = [query(url, WRITE)]
    stopping = threading.Event()

    def write():
        while not stopping.wait(0.01):
            with suppress(*ERRORS):
                acknowledged.append(query(url, WRITE))

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield acknowledged
        finally:
            stopping.set()
        writer.result()


def assert_restored(url, required):
    """Checks that the numbers up to `required` exist in whole transactions, for an old role, and that writes work."""
    state = "SELECT ARRAY[count(*), max(number), (SELECT count FROM total)] FROM numbers"
    rows, highest, total = query(url, state, user="ann", password="secret")
    assert rows == highest == total >= required
    assert query(url, "SELECT count(*) FROM ballast") == 10000
    assert query(url, WRITE) == total + 1
    assert query(url, "SELECT array_agg(note) FROM staging") == ["é\t\\.", None]
    assert query(url, "INSERT INTO staging DEFAULT VALUES RETURNING id") > 2
    files = "SELECT count(*) FROM pg_ls_dir('.') name WHERE name LIKE '%unlogged'"
    assert query(url, files) == 0
