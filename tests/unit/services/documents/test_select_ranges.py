"""A SELECT reads only the keys that its condition names, in the order that it asks for."""

import random
from itertools import product

import pytest

from services.documents.model.errors import RequestError
from tests.unit.services.documents.local_store import LocalStore, store_loop  # noqa: F401
from tests.unit.services.documents.test_document_model import CREATE, number

KEYS = list(product("abc", range(6)))


@pytest.fixture
def store():
    store = LocalStore()
    store.call("CreateTable", **CREATE)
    for p, s in KEYS:
        item = {"p": {"S": p}, "s": number(s), "a": number(s // 4), "b": number(s % 2), "c": number(-s)}
        store.call("PutItem", TableName="things", Item=item)
    return store


def pages(store, clauses, limit=1, table="things", token=None):
    """Yields the keys of each page. With the default limit, an empty page is an item that was read in vain."""
    while True:
        statement = f"SELECT p, s FROM {table} {clauses}"
        page = store.call("ExecuteStatement", Statement=statement, Limit=limit, NextToken=token)
        if page["Items"] or "NextToken" in page:
            yield " ".join(item["p"]["S"] + item["s"]["N"] for item in page["Items"])
        if (token := page.get("NextToken")) is None:
            return


@pytest.mark.parametrize(
    ("table", "clauses", "expected"),
    [
        ("things", "p = 'a' AND s > 3", "a4 a5"),
        ("things", "1 < s AND s <= 3 AND p = 'b'", "b2 b3"),
        ("things", "p = 'a' AND s BETWEEN 1 AND 3 ORDER BY s DESC", "a3 a2 a1"),
        ("things", "p = 'a' AND s IN [4, 0, 4] ORDER BY p, s ASC", "a0 a4"),
        ("things", "p = 'a' AND (s < 2 OR s < 1 OR s > 4) ORDER BY s DESC, p", "a5 a1 a0"),
        ("things", "p IN ['c', 'a', 'b', 7] AND s = 1 ORDER BY p", "a1 b1 c1"),
        ("things", "p IN ['a', 'c'] AND s < 2 ORDER BY p DESC", "c0 c1 a0 a1"),
        ("things", "(p = 'c' AND s = 0) OR (p = 'a' AND s > 3) ORDER BY p, s DESC", "a5 a4 c0"),
        ("things", "p IN ['a', 'b'] AND p = 'b' AND s > 3 ORDER BY s DESC", "b5 b4"),
        ("things", "p = 'a' AND s > 3 AND s < 2", ""),
        ("things", "p = 'a' AND p = 'b' ORDER BY s", ""),
        ("things.local", "p = 'a' AND a >= 1 ORDER BY a DESC", "a5 a4"),
        ("things.compound", "p = 'a' AND a = 0 AND b = 1 AND c < 0 ORDER BY c", "a3 a1"),
        ("things.compound", "p = 'a' AND a IN [0, 1] ORDER BY a DESC, b, c", "a4 a5 a2 a0 a3 a1"),
    ],
)
def test_only_matching_keys_are_read(store, table, clauses, expected):
    assert list(pages(store, f"WHERE {clauses}", table=table)) == expected.split()
    assert " ".join(pages(store, f"WHERE {clauses}", 100, table)) == expected


@pytest.mark.parametrize(
    ("clauses", "message"),
    [
        ("ORDER BY s", "Must have WHERE clause"),
        ("WHERE p = 'a' OR s = 1 ORDER BY s", "non-optional hash key"),
        ("WHERE p > 'a' ORDER BY p", "non-optional hash key"),
        ("WHERE p = 'a' ORDER BY b", "must be part of the primary key"),
        ("WHERE p IN ['a', 'b'] ORDER BY s, p", "Must have hash key"),
        ("WHERE p = 'a' ORDER BY s.t", "well formed"),
        ("WHERE p = 'a' ORDER BY s ASC DESC", "well formed"),
        ("WHERE p = 'a' ORDER BY", "well formed"),
        ("WHERE p = ''", "empty string"),
        (".compound WHERE p = 'a' AND a = 0 ORDER BY c", "order of the key schema"),
        (".compound WHERE p = 'a' AND a = 0 ORDER BY b, c DESC", "one direction"),
    ],
)
def test_an_invalid_order_or_key_is_rejected(store, clauses, message):
    with pytest.raises(RequestError, match=message):
        list(pages(store, clauses))


def test_a_token_from_a_wider_range_continues_the_read(store):
    token = store.call("ExecuteStatement", Statement="SELECT * FROM things WHERE p = 'a'", Limit=1)["NextToken"]
    assert list(pages(store, "WHERE p = 'a' AND s > 3", token=token)) == ["a4", "a5"]


def test_too_many_combinations_still_read_only_the_listed_partitions(store):
    sort_keys = ", ".join(map(str, range(4, 104)))
    found = list(pages(store, f"WHERE s IN [{sort_keys}] AND p IN ['a', 'b'] ORDER BY p"))
    assert found == ["", "", "", "", "a4", "a5", "", "", "", "", "b4", "b5"]


def test_the_combinations_of_a_whole_statement_are_limited(store):
    sort_keys = ", ".join(map(str, range(5, 16)))
    partitions = [", ".join(f"'{name}{each or ''}'" for each in range(11)) for name in "uvwxyza"]
    where = " OR ".join(f"(p IN [{each}] AND s IN [{sort_keys}])" for each in partitions)
    assert list(pages(store, f"WHERE {where} ORDER BY p")) == ["", "", "", "", "", "a5"]


def random_condition(rng, depth):
    if depth and rng.random() < 0.7:
        text = f"({random_condition(rng, depth - 1)} {rng.choice(['AND', 'OR'])} {random_condition(rng, depth - 1)})"
        return f"NOT {text}" if rng.random() < 0.1 else text
    value = rng.choice([-1, 0, 2, 2.5, 3, 5, "''", "'b'", "c"])
    op = rng.choice(["=", "<>", "<", "<=", ">", ">="])
    comparisons = [f"s {op} {value}", f"{value} {op} s", f"p {op} {value}", f"s IN [1, {rng.randrange(7)}]"]
    others = ["s BETWEEN 1 AND 4", "begins_with(p, 'a')", "begins_with(s, 'a')", "size(p) = 1", "s IS MISSING", "b = 1"]
    return rng.choice(comparisons + others)


def test_ranges_contain_every_item_that_a_scan_finds(store):
    rng = random.Random(1)
    matched = 0
    for _ in range(100):
        where = f"p IN ['a', 'b'] AND {random_condition(rng, 3)}".replace("p = ''", "p = 'a'")
        scanned = " ".join(pages(store, f"WHERE ({where}) OR nothing = 1", 100)).split()
        assert " ".join(pages(store, f"WHERE {where} ORDER BY p, s", 4)).split() == sorted(scanned), where
        matched += bool(scanned)
    assert matched > 30


def test_mutated_statements_raise_only_request_errors(store):
    rng = random.Random(2)
    rejected = 0
    statements = [
        "SELECT * FROM things WHERE p IN [ 'a' , 'b' ] AND ( s > 1 OR s BETWEEN 0 AND 1 ) ORDER BY p DESC , s ASC",
        "UPDATE things SET v = 1 REMOVE w WHERE p = 'a' AND s = 1 RETURNING MODIFIED NEW *",
        "DELETE FROM things WHERE p = 'a' AND s = 9 AND b = 1 RETURNING ALL OLD *",
    ]
    words = " ".join(statements).split()
    for _ in range(600):
        tokens = rng.choice(statements).split()
        at = rng.randrange(len(tokens))
        tokens[at : at + rng.randrange(3)] = rng.sample(words, rng.randrange(3))
        try:
            store.call("ExecuteStatement", Statement=" ".join(tokens))
        except RequestError:
            rejected += 1
    assert 100 < rejected < 600


def test_a_consistent_select_needs_one_read_barrier_per_shard(store, monkeypatch):
    barriers = []

    async def read_barrier(*, timeout_s):
        barriers.append(timeout_s)

    monkeypatch.setattr(store._shard.replica, "read_barrier", read_barrier)
    statement = "SELECT p FROM things WHERE p IN ['a', 'b', 'c'] AND s IN [1, 3]"
    assert len(store.call("ExecuteStatement", Statement=statement, ConsistentRead=True)["Items"]) == 6
    assert len(barriers) == 1
