"""Tests MIGRATE between two nodes over real sockets."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.cache.commands import migrate
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.server.port import CachePort
from tests.unit.free_ports import free_port
from tests.unit.services.cache.client import Client, ManualClock
from tests.waiting import until


@pytest.fixture
async def target() -> AsyncIterator[CachePort]:
    """A second server that requires a password."""
    port = CachePort(EventLoopNet(), f"127.0.0.1:{free_port()}", Node(SystemClock(), SystemRandomness()))
    await port.start()
    Client(port.node, ManualClock())("CONFIG", "SET", "requirepass", "secret")
    yield port
    await port.stop(0)


async def test_keys_move_to_another_server(client: Client, target: CachePort, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migrate, "KEPT_S", 0.2)
    client.node.net = EventLoopNet()
    other = Client(target.node, ManualClock())
    number = target.node.settings.get_int("port")
    other("AUTH", "secret")
    other("SELECT", 3)

    def call(*options: str | int, key: str = "") -> "asyncio.Future[str]":
        return client.call_blocking("MIGRATE", "127.0.0.1", number, key, 3, 5000, *options)  # type: ignore[no-any-return]

    client("MSET", "a", 1, "b", 2)
    client("PEXPIRE", "b", 60_000)
    with pytest.raises(CommandError, match=r"^ERR Target instance replied with error: NOAUTH"):
        await call(key="a")
    assert await call("COPY", "AUTH", "secret", key="a") == "OK"
    with pytest.raises(CommandError, match=r"^ERR Target instance replied with error: BUSYKEY"):
        await call("AUTH", "secret", key="a")
    assert await call("REPLACE", "AUTH2", "default", "secret", "KEYS", "a", "b", "none") == "OK"
    assert (client("KEYS", "*"), other("MGET", "a", "b")) == ([], [b"1", b"2"])
    assert 0 < other("PTTL", "b") <= 60_000
    assert client("MIGRATE", "127.0.0.1", number, "a", 3, 5000) == "NOKEY"
    assert migrate.cached_connection_count(client.node) == 1
    await until(lambda: not migrate.cached_connection_count(client.node))


async def test_key_modified_during_migrate_is_resent(client: Client, target: CachePort) -> None:
    client.node.net = EventLoopNet()
    client("SET", "a", 1)
    moved = client.call_blocking(
        *("MIGRATE", "127.0.0.1", target.node.settings.get_int("port"), "a", 0, 5000, "AUTH", "secret"),
    )
    while not target.node.keyspace.changes:
        client.new_client()("INCR", "a")
        await asyncio.sleep(0)
    changed = client("GET", "a")
    assert await moved == "OK"
    assert (client("EXISTS", "a"), target.node.keyspace.databases[0].peek(b"a")) == (0, changed)


async def test_unreachable_target_leaves_key_in_place(client: Client) -> None:
    client.node.net = EventLoopNet()
    client("SET", "a", 1)
    with pytest.raises(CommandError, match=r"^IOERR error or timeout writing to target instance"):
        await client.call_blocking("MIGRATE", "127.0.0.1", free_port(), "a", 0, 5000)
    assert client("EXISTS", "a") == 1


def test_key_extraction_skips_auth_password(client: Client) -> None:
    call = ("MIGRATE", "127.0.0.1", 1, "", 0, 5000, "AUTH", "KEYS", "KEYS", "a", "b")
    assert client("COMMAND", "GETKEYS", *call) == [b"a", b"b"]
    client("SET", "a", 1)
    with pytest.raises(
        CommandError, match=r"^ERR When using MIGRATE KEYS option, the key argument must be set to the e"
    ):
        client("MIGRATE", "127.0.0.1", 1, "a", 0, 5000, "KEYS", "a")
