"""`orrery forward` in front of two nodes with loopback addresses of their own."""

import asyncio
import socket
from contextlib import AsyncExitStack, closing, suppress

import pytest

from orrery.addresses.forward import Forwarder, Route, run
from plugin.errors import OperatorError
from runtime.real.socket_handoff import wait_readable
from tests.unit.free_ports import free_port
from tests.waiting import until

HOSTS = ("127.0.0.1", "127.0.0.2")


class Responder(asyncio.DatagramProtocol):
    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, address):
        self.transport.sendto(self.transport.get_extra_info("sockname")[0].encode() + data, address)


async def echo(reader, writer):
    with closing(writer):
        writer.write(writer.get_extra_info("sockname")[0].encode() + await reader.read())
        await writer.drain()


async def test_requests_go_to_a_ready_node():
    public = free_port()
    private = free_port()
    admin = free_port()
    statuses = dict.fromkeys(HOSTS, b"200")

    async def readiness(reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 %b \r\n\r\n" % statuses[writer.get_extra_info("sockname")[0]])

    async def responders():
        request = bytes(3 << 20)
        reader, writer = await asyncio.open_connection(HOSTS[0], public)
        with closing(writer), socket.socket(type=socket.SOCK_DGRAM) as client:
            writer.write(request)
            writer.write_eof()
            response = await reader.read()
            assert response[9:] == request
            client.sendto(b"?", (HOSTS[0], public))
            await wait_readable(client)
            return response[:9].decode(), client.recv(20).decode().removesuffix("?")

    targets = ",".join(f"{host}:{private}" for host in HOSTS)
    forwarder = Forwarder([Route.parse(f"{public}{kind}={targets}") for kind in ("", "/udp")], admin)
    async with AsyncExitStack() as stack:
        servers = {host: await asyncio.start_server(echo, host, private) for host in HOSTS}
        for host in HOSTS:
            stack.callback(servers[host].close)
            stack.callback((await asyncio.start_server(readiness, host, admin)).close)
            transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(Responder, (host, private))
            stack.callback(transport.close)
        serving = asyncio.create_task(forwarder.run(HOSTS[0]))
        await until(lambda: all(forwarder.ready.values()))
        assert await responders() == (HOSTS[0], HOSTS[0])
        statuses[HOSTS[0]] = b"503"
        await until(lambda: list(forwarder.ready.values()) == [False, True])
        assert await responders() == (HOSTS[1], HOSTS[1])
        servers[HOSTS[1]].close()
        assert (await responders())[0] == HOSTS[0]
        serving.cancel()
        await asyncio.wait([serving])


async def test_a_name_that_does_not_resolve_does_not_delay_the_other_nodes(monkeypatch):
    public = free_port()
    private = free_port()
    lookups = []
    resolve = asyncio.get_running_loop().getaddrinfo

    async def slow_resolver(host, *arguments, **options):
        lookups.append(host)
        if host == "stopped":
            await asyncio.Event().wait()
        return await resolve(HOSTS[0], *arguments, **options)

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", slow_resolver)
    monkeypatch.setattr("orrery.addresses.forward.CHECK_INTERVAL_S", 0.01)
    forwarder = Forwarder([Route.parse(f"{public}=stopped:{private},running:{private}")], free_port())
    with closing(await asyncio.start_server(echo, HOSTS[0], private)):
        serving = asyncio.create_task(forwarder.run(HOSTS[0]))
        await until(lambda: lookups.count("running") >= 2)
        reader, writer = await asyncio.open_connection(HOSTS[0], public)
        with closing(writer):
            writer.write_eof()
            assert await reader.read() == HOSTS[0].encode()
        assert lookups.count("stopped") == 1
        serving.cancel()
        await asyncio.wait([serving])


@pytest.mark.parametrize("text", ["", "80", "80=", "x=a:1", "80/tcp=a:1", "80=a", "99999=a:1"])
def test_invalid_routes_are_rejected(text):
    with pytest.raises(OperatorError, match="invalid route"):
        Route.parse(text)


def test_a_public_address_needs_the_insecure_flag():
    with pytest.raises(OperatorError, match="--insecure"):
        run(["80=a:1"], "0.0.0.0", 2381, insecure=False)
