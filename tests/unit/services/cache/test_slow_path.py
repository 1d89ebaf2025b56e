"""Tests the slow-path features: CLIENT PAUSE, CLIENT REPLY, MONITOR, SLOWLOG and client-side caching."""

import asyncio

import pytest

from services.cache.protocol.reply import CommandError, MultiReply
from tests.unit.services.cache.client import Client


async def test_paused_commands_run_in_order(client: Client) -> None:
    client("CLIENT", "PAUSE", 10_000, "WRITE")
    first = client.new_client().call_blocking("RPUSH", "a", 1)
    second = client.new_client().call_blocking("EVAL", "redis.call('rpush', 'a', 2)", 0)
    taken = client.new_client().call_blocking("BLPOP", "b", 0)
    assert client("LRANGE", "a", 0, -1) == []
    client("CLIENT", "UNPAUSE")
    assert (await first, await second, client("LRANGE", "a", 0, -1)) == (1, None, [b"1", b"2"])
    client("RPUSH", "b", "x")
    assert await taken == [b"b", b"x"]


def test_client_reply_off_and_skip(client: Client) -> None:
    assert client("CLIENT", "REPLY", "SKIP") == MultiReply()
    assert (client("SET", "a", 1), client("GET", "a")) == (MultiReply(), b"1")
    client("CLIENT", "REPLY", "SKIP")
    assert client("CLIENT", "REPLY", "ON") == "OK"
    client("CLIENT", "REPLY", "OFF")
    assert (client("GET", "a"), client("INCR", "none", "x")) == (MultiReply(), MultiReply())
    assert client("SUBSCRIBE", "news") == [[b"subscribe", b"news", 1]]
    client("UNSUBSCRIBE")
    assert client("CLIENT", "REPLY", "ON") == "OK"


def test_monitor_shows_commands_in_transactions_and_scripts(client: Client) -> None:
    monitor = client.new_client()
    monitor("MONITOR")
    client("MULTI")
    client("EVAL", "redis.call('incr', 'a')", 0)
    client("EXEC")
    shown = [message.written[2].split(b'"')[1] for message in monitor.pushed]
    assert shown == [b"MULTI", b"EVAL", b"incr", b"EXEC"]


def test_monitor_and_slowlog_record_commands(client: Client) -> None:
    monitor = client.new_client()
    monitor("MONITOR")
    client("CONFIG", "SET", "slowlog-log-slower-than", 0)
    client("SLOWLOG", "RESET")
    client("SET", "a", 'x"\n')
    client("AUTH", "default", "secret")
    assert monitor.pushed[0].written[2].endswith(b'] "SET" "a" "x\\"\\n"\r\n')
    assert [entry[3] for entry in client("SLOWLOG", "GET")] == [
        [b"AUTH", b"(redacted)", b"(redacted)"],
        [b"SET", b"a", b'x"\n'],
        [b"SLOWLOG", b"RESET"],
    ]


async def test_tracking_clients_receive_invalidations(client: Client) -> None:
    reader, broadcast, redirected = (client.new_client() for _ in range(3))
    reader("HELLO", 3)
    reader("CLIENT", "TRACKING", "ON", "NOLOOP")
    redirected("CLIENT", "TRACKING", "ON", "REDIRECT", reader.session.id)
    broadcast("HELLO", 3)
    broadcast("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "user:")
    client("MSET", "a", 1, "user:1", 1)
    reader("MGET", "a", "b")
    redirected("GET", "b")
    reader("SET", "b", 1)  # The invalidation is sent on behalf of the redirected client.
    client("SET", "a", 2)
    client("SET", "a", 3)
    await asyncio.sleep(0)
    assert reader.pushed == [[b"invalidate", [b"b"]], [b"invalidate", [b"a"]]]
    assert broadcast.pushed == [[b"invalidate", [b"user:1"]]]
    client("FLUSHALL")
    assert reader.pushed[2:] == [[b"invalidate", None]] * 2


async def test_a_resp2_client_can_redirect_invalidations_to_itself(client: Client) -> None:
    reader = client.new_client()
    reader("CLIENT", "TRACKING", "ON", "REDIRECT", reader.session.id, "BCAST")
    reader("SUBSCRIBE", "__redis__:invalidate")
    client("SET", "a", 1)
    await asyncio.sleep(0)
    assert reader.pushed[-1] == [b"message", b"__redis__:invalidate", [b"a"]]


def test_tracking_optin_and_optout(client: Client) -> None:
    client("HELLO", 3)
    for mode, choice, heard in ("OPTIN", "YES", b"first"), ("OPTOUT", "NO", b"second"):
        client("CLIENT", "TRACKING", "ON", mode)
        client("CLIENT", "CACHING", choice)
        client("GET", "first")
        client("GET", "second")
        client("MSET", "first", 1, "second", 2)
        assert client.pushed == [[b"invalidate", [heard]]]
        client("CLIENT", "TRACKING", "OFF")
        client.pushed.clear()


def test_tracking_table_eviction_sends_invalidation(client: Client) -> None:
    client("HELLO", 3)
    client("CLIENT", "TRACKING", "ON", "NOLOOP")
    client("MGET", "a", "b")
    client("CONFIG", "SET", "tracking-table-max-keys", 1)
    assert client.pushed == [[b"invalidate", [b"a"]]]


def test_a_full_disk_counts_as_a_rejected_call(client):
    client.node.set_full_disk_reason("the disk is full")
    with pytest.raises(CommandError, match="MISCONF"):
        client("SET", "k", "v")
    assert client.node.keyspace.statistics.usages["set"].rejected == 1
