"""A lost update and write skew. One thread interleaves two connections, so every run has the same result."""

from collections.abc import Callable
from typing import Any

import psycopg
from psycopg import Connection, IsolationLevel
from psycopg.errors import SerializationFailure


def query(connection: Connection, statement: str, *values: object) -> Any:
    """Returns the single value of a query's first row."""
    return connection.execute(statement, values).fetchall()[0][0]


def lost_update(primary: Connection, url: str, level: IsolationLevel) -> None:
    primary.execute("DROP TABLE IF EXISTS account; CREATE TABLE account AS SELECT 100 AS balance")

    def deposit(connection: Connection, _: str, balance: int) -> None:
        connection.execute("UPDATE account SET balance = %s", [balance + 10])

    outcome = interleave(url, level, "SELECT balance FROM account", deposit)
    print(f"  {outcome}; the balance is {query(primary, 'SELECT balance FROM account')}")


def write_skew(primary: Connection, url: str, level: IsolationLevel) -> None:
    primary.execute("DROP TABLE IF EXISTS on_call; CREATE TABLE on_call (doctor) AS VALUES ('ann'), ('bob')")

    def leave(connection: Connection, doctor: str, doctors_on_call: int) -> None:
        if doctors_on_call > 1:
            connection.execute("DELETE FROM on_call WHERE doctor = %s", [doctor])

    outcome = interleave(url, level, "SELECT count(*) FROM on_call", leave)
    print(f"  {outcome}; doctors on call: {query(primary, 'SELECT count(*) FROM on_call')}")


def interleave(url: str, level: IsolationLevel, read: str, write: Callable[[Connection, str, int], None]) -> str:
    """Runs two transactions that both read before either writes. Returns a description of the outcome."""
    name = level.name.replace("_", " ")
    with psycopg.connect(url) as ann, psycopg.connect(url) as bob:
        ann.isolation_level = bob.isolation_level = level
        seen_by_ann = query(ann, read)
        seen_by_bob = query(bob, read)
        write(ann, "ann", seen_by_ann)
        ann.commit()
        try:
            write(bob, "bob", seen_by_bob)
            bob.commit()
        except SerializationFailure:
            bob.rollback()
            write(bob, "bob", query(bob, read))  # A retry must also repeat the reads.
            bob.commit()
            return f"{name}: the second fails with 40001 and is retried"
    return f"{name}: both commit"
