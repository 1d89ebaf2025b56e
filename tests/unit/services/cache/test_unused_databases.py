"""A database allocates its lists for the hash slots when it is first used."""

from itertools import product
from types import SimpleNamespace

import pytest

from services.cache.keyspace.database import Database, Keyspace


@pytest.fixture
def databases():
    return Keyspace(SimpleNamespace(wall_s=lambda: 0.0), 3).databases


def test_only_a_database_that_is_used_allocates_its_lists(databases):
    databases[0].clear()
    databases[0].swap(databases[2])
    assert [len(each) for each in databases] == [0, 0, 0]
    databases[1].clear()
    databases[1].put(b"key", b"value")
    assert [type(each) is Database for each in databases] == [False, True, False]
    assert [each.lookup(b"key") for each in databases] == [None, b"value", None]


@pytest.mark.parametrize("values", list(product([None, b"a"], [None, b"b"])))
def test_used_and_unused_databases_swap_their_keys(databases, values):
    for database, value in zip(databases[:2], values, strict=True):
        if value:
            database.put(b"key", value)
    databases[0].swap(databases[1])
    assert (databases[1].lookup(b"key"), databases[0].lookup(b"key")) == values
