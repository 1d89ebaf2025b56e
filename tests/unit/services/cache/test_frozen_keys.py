"""Tests point-in-time views of the keyspace under concurrent writes."""

import asyncio
import random
import tracemalloc
import weakref
from collections.abc import AsyncIterator

from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot, load_databases
from tests.unit.services.cache.client import Client


def test_view_does_not_see_later_writes(client: Client) -> None:
    for number in range(50):
        client("SET", f"s{number}", number)
        client("RPUSH", f"l{number}", "a", "b")
    client("PEXPIREAT", "s1", 2_000_000_000_000)
    client("SELECT", 3)
    client("SADD", "members", 1, 2)
    client("SELECT", 0)
    frozen = KeyspaceSnapshot(client.node.keyspace)
    client("SET", "s0", "changed")
    client("RPUSH", "l0", "c")
    client("RENAME", "s1", "s2")
    client("SWAPDB", 0, 3)
    client("FLUSHALL")
    client("SET", "s3", "new")
    chunks = list(frozen)
    frozen.close()

    async def read() -> None:
        async def given() -> AsyncIterator[bytes]:
            for chunk in chunks:
                yield chunk

        client.node.keyspace.replace_databases(await load_databases(client.node.keyspace, given()))

    asyncio.run(read())
    assert client("DBSIZE") == 100
    assert (client("GET", "s0"), client("GET", "s2"), client("GET", "s3")) == (b"0", b"2", b"3")
    assert (client("PEXPIRETIME", "s1"), client("PEXPIRETIME", "s2")) == (2_000_000_000_000, -1)
    assert client("LRANGE", "l0", 0, -1) == [b"a", b"b"]
    client("SELECT", 3)
    assert set(client("SMEMBERS", "members")) == {b"1", b"2"}
    client("FLUSHALL")  # The fixture's replica did not load the snapshot.


def test_each_key_is_read_once_with_its_old_value_while_buckets_change_and_split(client: Client) -> None:
    source = random.Random(1)
    database = client.node.keyspace.databases[0]
    for number in range(300):
        client("RPUSH", f"{{{number % 9}}}{number}", number)
    expected = {key: list(database.peek(key)) for key in database.keys()}  # noqa: SIM118
    frozen = KeyspaceSnapshot(client.node.keyspace)
    found = []
    for _, key, deadline_ms, value in frozen.items():
        found.append((key, list(value), deadline_ms))
        for number in source.sample(range(1500), 5):
            name, *arguments = source.choice([("RPUSH", "x"), ("RPUSH", "y"), ("DEL",), ("EXPIRE", 100)])
            client(name, f"{{{number % 9}}}{number}", *arguments)
    frozen.close()
    assert sorted(found) == sorted((key, value, None) for key, value in expected.items())


def test_writes_during_a_snapshot_copy_no_strings_and_chunks_stay_small(client: Client) -> None:
    for number in range(200):
        client("SET", f"{{tag}}{number}", bytes(100_000))
    frozen = KeyspaceSnapshot(client.node.keyspace)
    tracemalloc.start()
    try:
        for number in range(200):
            client("SET", f"{{tag}}{number}", "small")
        total = sum(map(len, frozen))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    frozen.close()
    assert total > 20_000_000
    assert peak < 2_000_000


def test_loading_a_snapshot_frees_the_replaced_values(client: Client) -> None:
    class TrackedValue:
        """A value that supports weak references."""

    async def no_chunks() -> AsyncIterator[bytes]:
        chunks: list[bytes] = []
        for chunk in chunks:
            yield chunk

    keyspace = client.node.keyspace
    value = TrackedValue()
    keyspace.databases[0].put(b"old", value)
    reference = weakref.ref(value)
    del value

    async def load() -> None:
        keyspace.replace_databases(await load_databases(keyspace, no_chunks()))

    asyncio.run(load())
    assert reference() is None
