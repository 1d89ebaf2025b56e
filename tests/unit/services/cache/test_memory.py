"""Tests `maxmemory`: memory accounting and eviction."""

from collections.abc import Callable

import pytest

from services.cache.protocol.reply import CommandError
from tests.unit.services.cache.client import Client
from tests.waiting import until

FILLERS: dict[str, Callable[[str, int], tuple[str | int, ...]]] = {
    "string": lambda key, n: ("SET", key, "x" * n),
    "hash": lambda key, n: ("HSET", key, *(word for i in range(n) for word in (f"field:{i}", i))),
    "list": lambda key, n: ("RPUSH", key, *(f"element:{i}" for i in range(n))),
    "set": lambda key, n: ("SADD", key, *(f"member:{i}" for i in range(n))),
    "sorted set": lambda key, n: ("ZADD", key, *(word for i in range(n) for word in (i, f"member:{i}"))),
    "stream": lambda key, n: ("XADD", key, "*", *(f"{i}" for i in range(2 * n))),
}


def used_memory(client: Client) -> int:
    memory = client.node.keyspace.memory
    assert memory is not None
    return memory.used


@pytest.mark.slow
@pytest.mark.parametrize("kind", FILLERS)
def test_removing_key_releases_its_accounted_memory(client: Client, kind: str) -> None:
    client("SET", "before", 1)
    client("CONFIG", "SET", "maxmemory", "100mb")
    empty = used_memory(client)
    for size in (3, 3000):
        client(*FILLERS[kind]("key", size))
        assert used_memory(client) > empty + size
        client("COPY", "key", "copy", "DB", 1)
        client("MOVE", "key", 2)
        counted = used_memory(client)
        client.node.keyspace.memory.recompute_memory_usage()  # type: ignore[union-attr]
        assert used_memory(client) == counted
        client("FLUSHALL")
        empty = 0
    client("SET", "short", 1, "PX", 10)
    client.clock.now_s += 1
    assert (client("GET", "short"), used_memory(client)) == (None, 0)


@pytest.mark.parametrize(
    ("policy", "gone"),
    [("allkeys-lru", "old"), ("allkeys-lfu", "old"), ("volatile-lru", "old"), ("volatile-ttl", "soon")],
)
def test_eviction_follows_policy(client: Client, policy: str, gone: str) -> None:
    client("CONFIG", "SET", "maxmemory", "1mb", "maxmemory-policy", policy, "maxmemory-samples", 64)
    client("SET", "stays", 1)
    for key, expiry in ("old", 1000), ("soon", 10), ("used", 100):
        client("SET", key, "value", "EX", expiry)
    client.clock.now_s += 1
    for key in ("stays", "soon", "used") * 3:
        client("GET", key)
    client("CONFIG", "SET", "maxmemory", used_memory(client) - 1)
    client("SET", "new", 1)
    assert client("EXISTS", "old", "soon", "used", "stays", "new") == 4
    assert client("EXISTS", gone) == 0
    assert b"evicted_keys:1" in client("INFO", "stats")


def test_writes_fail_with_oom_when_nothing_is_evictable(client: Client) -> None:
    client("SET", "a", "x" * 100)
    client("CONFIG", "SET", "maxmemory", 200, "maxmemory-policy", "volatile-lru")
    for write in ("SET", "b", 1), ("APPEND", "a", 1), ("EVAL", "redis.call('SET', 'b', 1)", 0):
        with pytest.raises(CommandError, match="OOM command not allowed when used memory > 'maxmemory'"):
            client(*write)
    client("CONFIG", "SET", "maxmemory-policy", "noeviction")
    with pytest.raises(CommandError, match="OOM command not allowed when used memory > 'maxmemory'"):
        client("RPUSH", "b", 1)
    assert client("DEL", "a") == 1
    assert client("SET", "b", 1) == "OK"


def test_repeated_key_is_accounted_once(client: Client) -> None:
    client("CONFIG", "SET", "maxmemory", "1mb")
    client("MSET", "a", "x", "a", "y")
    client("DEL", "a")
    assert used_memory(client) == 0


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu", "volatile-ttl"])
@pytest.mark.parametrize("prefix", ["cold:", "{one-slot}:"])
def test_eviction_spares_the_hot_keys_of_a_small_database(client: Client, policy: str, prefix: str) -> None:
    client("CONFIG", "SET", "maxmemory", "60kb", "maxmemory-policy", policy)
    small = client.new_client()
    hot = [f"hot:{number}" for number in range(5)]
    small("SELECT", 1)
    for key in hot:
        small("SET", key, 1, "EX", 100_000)
    for number in range(1000):
        client.clock.now_s += 0.1
        client("SET", f"{prefix}{number}", 1, "EX", 1000)
        assert small("MGET", *hot) == [b"1"] * 5
    assert client("DBSIZE") < 600


def test_eviction_takes_the_cold_keys_of_a_small_database(client: Client) -> None:
    client("CONFIG", "SET", "maxmemory", "60kb", "maxmemory-policy", "allkeys-lru")
    small = client.new_client()
    small("SELECT", 1)
    small("MSET", "cold:1", 1, "cold:2", 1)
    for number in range(600):
        client.clock.now_s += 0.1
        client("SET", number, 1)
    assert small("DBSIZE") == 0


def test_random_eviction_treats_all_keys_alike(client: Client) -> None:
    small = client.new_client()
    small("SELECT", 1)
    small("MSET", *(word for number in range(50) for word in (number, 1)))
    client("MSET", *(word for number in range(1000) for word in (number, 1)))
    client("CONFIG", "SET", "maxmemory", "100kb", "maxmemory-policy", "allkeys-random")
    for _ in range(3):
        client("SET", 0, 1)
    assert client("DBSIZE") < 900
    assert small("DBSIZE") > 30


async def test_eviction_continues_without_further_writes(client: Client) -> None:
    client("MSET", *(word for number in range(1000) for word in (number, 1)))
    client("CONFIG", "SET", "maxmemory", "10kb", "maxmemory-policy", "allkeys-lru")
    client.node.start()
    await until(lambda: used_memory(client) < 10 * 1024)
    client.node.stop()
    assert client("DBSIZE") > 50


@pytest.mark.parametrize("commands", [[("GET", "old")], [("MULTI",), ("GET", "old"), ("EXEC",)]])
def test_reads_with_no_touch_do_not_save_a_key_from_eviction(client: Client, commands: list[tuple[str, ...]]) -> None:
    client("CONFIG", "SET", "maxmemory", "1mb", "maxmemory-policy", "allkeys-lru", "maxmemory-samples", 64)
    for key in ("old", "recent"):
        client("SET", key, "value")
        client.clock.now_s += 1
    client("CLIENT", "NO-TOUCH", "ON")
    for command in commands:
        client(*command)
    client("CONFIG", "SET", "maxmemory", used_memory(client) - 1)
    client("SET", "new", 1)
    assert (client("EXISTS", "old"), client("EXISTS", "recent")) == (0, 1)


def test_the_idle_time_grows_during_frequent_reads_with_no_touch(client: Client) -> None:
    client("SET", "key", "value")
    client("GET", "key")
    client("CLIENT", "NO-TOUCH", "ON")
    for _ in range(11):
        client.clock.now_s += 0.5
        client("GET", "key")
    assert client("OBJECT", "IDLETIME", "key") == 5
