"""The choice of a member, with fake servers that respond to a startup packet with their names."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from functools import partial
from types import SimpleNamespace

import pytest

from cluster.pipeline import Pipeline
from runtime.real import EventLoopNet, SystemClock
from services.postgres.config import PostgresSection
from services.postgres.proxy import ports
from services.postgres.proxy.messages import encode_message
from services.postgres.routing import Roles, Routing
from tests.unit.free_ports import free_port


class Proxy:
    """The ports of node `a`, whose own server is down. The servers of `b` and `c` run."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack = stack
        self.routing = Routing()
        self.ports = {name: free_port() for name in ("listen", "replica_listen", "peer_listen")}

    async def connect(self, port: str = "listen") -> asyncio.StreamReader:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.ports[port])
        self.stack.callback(writer.close)
        writer.write(encode_message(b"", b"\0\3\0\0user\0ann\0\0"))
        return reader

    async def member(self, port: str = "listen") -> bytes:
        return await (await self.connect(port)).read(1)


async def serve(name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer):
        writer.write(encode_message(name.encode()))
        await reader.read()


@pytest.fixture
async def proxy(tmp_path) -> AsyncIterator[Proxy]:
    async with AsyncExitStack() as stack:
        proxy = Proxy(stack)
        members = []
        for name in "bc":
            server = await stack.enter_async_context(await asyncio.start_server(partial(serve, name), "127.0.0.1"))
            members.append(f"{name}=127.0.0.1:{server.sockets[0].getsockname()[1]}")
        section = PostgresSection(members=tuple(members), **{k: f"127.0.0.1:{v}" for k, v in proxy.ports.items()})
        process = SimpleNamespace(
            node="a", runtime=SimpleNamespace(net=EventLoopNet()), pipeline=Pipeline(SystemClock())
        )
        process.tls = None
        process.certificates_required = False
        for port in ports.build_ports(process, section, proxy.routing, SimpleNamespace(socket_path=f"{tmp_path}/s")):
            await port.start()
            stack.push_async_callback(port.stop, 0)
        yield proxy


@pytest.mark.parametrize("port", ["listen", "replica_listen", "peer_listen"])
async def test_connection_without_a_server_is_rejected(proxy, port, monkeypatch):
    monkeypatch.setattr(ports, "PRIMARY_WAIT_S", 0.1)
    assert b"SFATAL\0VFATAL\0C57P03" in await (await proxy.connect(port)).read()


async def test_connection_waits_for_a_primary(proxy):
    asyncio.get_running_loop().call_later(0.1, proxy.routing.update, Roles("b"))
    assert await proxy.member() == b"b"


async def test_replica_port_skips_a_member_that_is_down_and_falls_back_to_the_primary(proxy):
    for replicas, expected in ((("a", "c"), b"c"), (("a",), b"b"), ((), b"b")):
        proxy.routing.update(Roles("b", replicas))
        assert await proxy.member("replica_listen") == expected


async def test_replica_port_alternates_between_remote_replicas(proxy):
    proxy.routing.update(Roles("a", ("b", "c")))
    assert {await proxy.member("replica_listen") for _ in range(2)} == {b"b", b"c"}


@pytest.mark.parametrize(("roles", "is_closed"), [(Roles("c"), True), (Roles("", ("b",)), True), (Roles(), False)])
async def test_connections_are_closed_when_their_member_is_known_not_to_be_the_primary(proxy, roles, is_closed):
    proxy.routing.update(Roles("b"))
    reader = await proxy.connect()
    await reader.readexactly(5)
    proxy.routing.update(roles)
    end = asyncio.ensure_future(reader.read())
    assert bool((await asyncio.wait([end], timeout=30 if is_closed else 0.1))[0]) == is_closed
    end.cancel()


async def test_client_without_a_startup_packet_is_disconnected(proxy, monkeypatch):
    monkeypatch.setattr(ports, "STARTUP_S_MAX", 0.05)
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.ports["listen"])
    with closing(writer):
        assert await reader.read() == b""
