"""Tests Pub/Sub, keyspace notifications and slow subscribers."""

import asyncio
from pathlib import Path

import pytest

from runtime.real import real_runtime
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.server.port import CachePort
from tests.unit.free_ports import free_port
from tests.unit.services.cache.client import Client, ManualClock
from tests.waiting import until


def test_a_message_reaches_each_subscription(client: Client) -> None:
    one = client.new_client()
    other = client.new_client()
    assert one("SUBSCRIBE", "news", "rest") == [[b"subscribe", b"news", 1], [b"subscribe", b"rest", 2]]
    assert one("PSUBSCRIBE", "n*") == [[b"psubscribe", b"n*", 3]]
    assert other("SSUBSCRIBE", "news") == [[b"ssubscribe", b"news", 1]]
    assert (client("PUBLISH", "news", "x"), client("SPUBLISH", "news", "y"), client("PUBLISH", "no", "z")) == (2, 1, 1)
    assert one.pushed[:2] == [[b"message", b"news", b"x"], [b"pmessage", b"n*", b"news", b"x"]]
    assert other.pushed == [[b"smessage", b"news", b"y"]]
    assert client("PUBSUB", "NUMSUB", "news", "none") == [b"news", 1, b"none", 0]
    assert (client("PUBSUB", "CHANNELS", "r*"), client("PUBSUB", "NUMPAT")) == ([b"rest"], 1)
    assert one("UNSUBSCRIBE") == [[b"unsubscribe", b"news", 2], [b"unsubscribe", b"rest", 1]]
    one.node.remove_session(one.session)
    assert client("PUBLISH", "news", "x") == 0


def test_resp2_subscriber_is_limited_to_pubsub_commands(client: Client) -> None:
    client("SUBSCRIBE", "a")
    with pytest.raises(CommandError, match=r"ERR Can't execute 'get': only .* are allowed in this context"):
        client("GET", "a")
    assert client("PING") == [b"pong", b""]
    client("UNSUBSCRIBE", "a")
    assert (client("GET", "a"), client("PING"), client("UNSUBSCRIBE")) == (None, "PONG", [[b"unsubscribe", None, 0]])
    client("HELLO", 3)
    client("SUBSCRIBE", "a")
    assert client("GET", "a") is None


def test_keyspace_notifications_are_published(client: Client) -> None:
    other = client.new_client()
    other("PSUBSCRIBE", "__key*")
    client("CONFIG", "SET", "notify-keyspace-events", "gnxE$K")
    assert client("CONFIG", "GET", "notify-keyspace-events") == {b"notify-keyspace-events": b"g$xnKE"}
    client("SET", "a", 1)
    client("RPUSH", "b", 1)
    client("CONFIG", "SET", "notify-keyspace-events", "Ex")
    client("PEXPIRE", "a", 1)
    client.clock.now_s += 1
    assert client("GET", "a") is None
    assert [tuple(message[2:]) for message in other.pushed] == [
        (b"__keyspace@0__:a", b"new"),
        (b"__keyevent@0__:new", b"a"),
        (b"__keyspace@0__:a", b"set"),
        (b"__keyevent@0__:set", b"a"),
        (b"__keyspace@0__:b", b"new"),
        (b"__keyevent@0__:new", b"b"),
        (b"__keyevent@0__:expired", b"a"),
    ]
    with pytest.raises(CommandError, match="Invalid event class character"):
        client("CONFIG", "SET", "notify-keyspace-events", "?")


@pytest.mark.parametrize(("interval_s", "messages"), [(0, range(10, 20)), (60, range(4, 10))])
async def test_slow_subscriber_is_disconnected_without_affecting_others(
    tmp_path: Path, interval_s: int, messages: range
) -> None:
    """A subscriber may leave 32 MB unread, or 8 MB for a minute. The kernel buffers some more."""
    runtime = real_runtime(str(tmp_path), "")
    clock = ManualClock()
    node = Node(clock, runtime.random)
    number = free_port()
    port = CachePort(runtime.net, f"127.0.0.1:{number}", node)
    await port.start()
    _, slow = await asyncio.open_connection("127.0.0.1", number)
    slow.write(b"SUBSCRIBE news\r\n")
    await until(lambda: len(node.channels.plain.names) == 1)
    reader, writer = await asyncio.open_connection("127.0.0.1", number)
    writer.write(b"HELLO 3\r\nSUBSCRIBE own\r\nPUBLISH own x\r\nPING\r\n")
    answer = await reader.readuntil(b"PONG\r\n")
    assert answer.endswith(b":1\r\n>3\r\n$7\r\nmessage\r\n$3\r\nown\r\n$1\r\nx\r\n+PONG\r\n")
    command = b"*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$4000000\r\n%b\r\n" % bytes(4_000_000)
    counts = []
    while b":0\r\n" not in counts:
        writer.write(command)
        counts.append(await reader.readline())
        clock.now_s += interval_s
    assert len(counts) in messages
    slow.close()
    writer.close()
    await port.stop(0)


def test_read_miss_publishes_keymiss_event(client: Client) -> None:
    client("CONFIG", "SET", "notify-keyspace-events", "Em")
    listener = client.new_client()
    listener("SUBSCRIBE", "__keyevent@0__:keymiss")
    client("INCR", "a")
    client("MGET", "a", "b")
    assert listener.pushed == [[b"message", b"__keyevent@0__:keymiss", b"b"]]
