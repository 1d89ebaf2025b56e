"""Tests generic key commands: patterns, databases and expiration."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import closing

import pytest

from services.cache.algorithms.glob import matcher
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot, load_databases
from services.cache.protocol.reply import CommandError
from tests.unit.net.rpc.virtual_loop import run_virtually
from tests.unit.services.cache.client import Client


@pytest.mark.parametrize(
    ("pattern", "matching", "others"),
    [
        (b"*", [b"", b"a\nb"], []),
        (b"ab*b", [b"abb", b"abxxb"], [b"ab", b"abbc"]),
        (b"*a*b*", [b"ab", b"xaxbx"], [b"ba", b"a"]),
        (b"h?llo", [b"hello"], [b"hllo"]),
        (b"h[^e]llo", [b"hallo"], [b"hello"]),
        (b"[b-a]\\*[\\]-]", [b"a*]", b"b*-"], [b"aa]", b"c*]"]),
        (b"[a", [b"a"], [b"[a"]),
        (b"a*" * 20 + b"b", [b"a" * 20 + b"b"], [b"a" * 5000]),
    ],
)
def test_a_pattern_matches_the_whole_name(pattern: bytes, matching: list[bytes], others: list[bytes]) -> None:
    assert all(map(matcher(pattern), matching))
    assert not any(map(matcher(pattern), others))


def test_key_expires_at_deadline_on_all_replicas(client: Client) -> None:
    client("FLUSHALL")
    client("SET", "a", 1)
    assert client("EXPIRE", "a", 10, "XX") == 0
    assert client("EXPIRE", "a", 10) == 1
    client.clock.now_s += 9
    assert (client("TTL", "a"), client("PTTL", "a"), client("EXPIRE", "a", 5, "LT")) == (1, 1000, 0)
    client.clock.now_s += 1
    assert (client("GET", "a"), client("TTL", "a")) == (None, -2)
    client("SET", "b", 1)
    assert client("EXPIRE", "b", -1) == 1
    assert client("EXISTS", "b") == 0
    with pytest.raises(CommandError, match="invalid expire time in 'expire' command"):
        client("EXPIRE", "b", 1 << 62)


def test_ttl_follows_copy_rename_move_and_swapdb(client: Client) -> None:
    client("SET", "a", 1)
    client("PEXPIRE", "a", 5000)
    assert client("COPY", "a", "b") == 1
    client("RENAME", "a", "c")
    assert client("MOVE", "c", 3) == 1
    assert (client("PTTL", "b"), client("EXISTS", "a", "c")) == (5000, 0)
    client("SWAPDB", 0, 3)
    assert (client("PTTL", "c"), client("PERSIST", "c"), client("PTTL", "c")) == (5000, 1, -1)
    with pytest.raises(CommandError, match="ERR no such key"):
        client("RENAME", "a", "c")


async def test_slow_expire_cycle_is_recorded_as_latency_event(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client("CONFIG", "SET", "latency-monitor-threshold", 20)
    client("SET", "a", 1, "EX", 100)

    def expire(_: int) -> bool:
        client.clock.now_s += 0.03
        return False

    monkeypatch.setattr(client.node.keyspace, "expire_due", expire)
    client.node.run_active_expiry()
    client.node.stop()
    assert [spike[0] for spike in client("LATENCY", "LATEST")] == [b"expire-cycle"]


@pytest.mark.parametrize(
    "commands",
    [
        [("SET", "a", 1, "PX", 50)],
        [("FLUSHALL",), ("SELECT", 1), ("SET", "a", 1), ("PEXPIRE", "a", 50)],
        [("HSET", "a", "field", 1), ("HPEXPIRE", "a", 50, "FIELDS", 1, "field")],
        [("SWAPDB", 0, 1), ("SET", "a", 1, "PX", 50), ("MOVE", "a", 2), ("SWAPDB", 2, 3)],
        [("EVAL", "return redis.call('SET', KEYS[1], 1, 'PX', 50)", 1, "a")],
        [("MULTI",), ("FLUSHDB",), ("SET", "a", 1, "PX", 50), ("EXEC",)],
    ],
)
def test_first_expiration_time_resumes_active_expiry(client: Client, commands: list[tuple[str | int, ...]]) -> None:
    async def main() -> None:
        client.node.start()
        for _ in range(2):
            await asyncio.sleep(1)
            assert client.node._is_expiry_idle
            for command in commands:
                client(*command)
            client.clock.now_s += 0.06
            await asyncio.sleep(0.11)
            assert not any(database.count for database in client.node.keyspace.databases)
        client.node.stop()

    run_virtually(main())


def test_snapshot_that_loads_slowly_resumes_active_expiry(client: Client) -> None:
    keyspace = client.node.keyspace
    client("SET", "a", 1, "PX", 50)
    with closing(KeyspaceSnapshot(keyspace)) as snapshot:
        chunks = list(snapshot)
    client("FLUSHALL")

    async def read_slowly() -> AsyncIterator[bytes]:
        for chunk in chunks:
            yield chunk
            await asyncio.sleep(1)

    async def main() -> None:
        client.node.start()
        keyspace.replace_databases(await load_databases(keyspace, read_slowly()))
        assert keyspace.databases[0].count == 1
        client.clock.now_s += 0.06
        await asyncio.sleep(0.11)
        assert keyspace.databases[0].count == 0
        client.node.stop()

    run_virtually(main())


def test_flushall_aborts_watch_only_on_existing_keys(client: Client) -> None:
    client("SET", "a", 1)
    other = client.new_client()
    for watched, reply in (("a", False), ("b", True)):
        client("WATCH", watched)
        other("FLUSHALL")
        client("MULTI")
        assert isinstance(client("EXEC"), list) is reply


def test_flushdb_clears_expiration_times(client: Client) -> None:
    client("SET", "a", 1, "PX", 100)
    client("FLUSHDB")
    client("SET", "a", 2)
    client("SET", "b", 2, "PX", 50)
    client.clock.now_s += 1
    assert client("MGET", "a", "b") == [b"2", None]
