"""Several listeners serve one shared port. Each `SharedPortsNet` here stands for a process."""

import asyncio
import itertools
import os
import socket

import pytest
import uvloop

from runtime.real import EventLoopNet, socket_handoff
from runtime.real.shared_ports import SharedAddress, SharedPortsNet, _stays_readable
from tests.unit.free_ports import free_port
from tests.waiting import until

HOST = "127.0.0.1"


class Greeter(asyncio.Protocol, asyncio.DatagramProtocol):
    def __init__(self, name):
        self.name = name

    def connection_made(self, transport):
        self.transport = transport
        if transport.get_extra_info("socket").type == socket.SOCK_STREAM:
            transport.write(self.name)
            transport.close()

    def datagram_received(self, data, address):
        self.transport.sendto(self.name, address)


class Service:
    def __init__(self, directory):
        self.directory = directory
        self.port = free_port()

    async def start(self, name):
        own = free_port()
        offers = self.offers()
        net = SharedPortsNet(EventLoopNet(), [SharedAddress(own, self.port)], str(self.directory))
        server = await net.listen(lambda: Greeter(name), HOST, own)
        transport, _ = await net.datagram(lambda: Greeter(name), HOST, own)
        await until(lambda: self.offers() == offers + 2)

        async def stop():
            server.close()
            transport.close()
            await net.close()

        return net, stop

    def offers(self):
        return len(os.listdir(self.directory)) if self.directory.exists() else 0

    async def greeting(self):
        reader, writer = await asyncio.open_connection(HOST, self.port)
        name = await reader.read()
        writer.close()
        return name

    async def udp_greeting(self):
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.sendto(b"?", (HOST, self.port))
            await socket_handoff.wait_readable(client)
            return client.recv(10)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
@pytest.mark.parametrize("folder", ["short", "long" * 40])
def test_the_port_outlives_the_process_that_bound_it(tmp_path, monkeypatch, run, folder):
    class Os:
        getpid = itertools.count(1).__next__

        def __getattr__(self, name):
            return getattr(os, name)

    monkeypatch.setattr(socket_handoff, "os", Os())

    async def main():
        service = Service(tmp_path / folder)
        first, stop_first = await service.start(b"first")
        second, stop_second = await service.start(b"second")
        first.accept_delay_s = lambda: 60
        assert {await service.greeting() for _ in range(10)} == {b"second"}
        await stop_first()
        second.accept_delay_s = lambda: 0.01
        assert (await service.greeting(), await service.udp_greeting()) == (b"second", b"second")
        await stop_second()
        assert service.offers() == 0
        with pytest.raises(ConnectionRefusedError):
            await service.greeting()

    run(main())


async def test_a_taken_port_is_served_once_it_is_free(tmp_path):
    service = Service(tmp_path / "sockets")
    with socket.create_server((HOST, service.port)):
        starting = asyncio.create_task(service.start(b"late"))
        await until(lambda: service.offers() == 1)
    _, stop = await starting
    assert await service.greeting() == b"late"
    await stop()


async def test_accept_delay_ends_when_another_process_empties_the_queue():
    with socket.create_server((HOST, 0)) as listener, socket.create_connection(listener.getsockname()):
        await socket_handoff.wait_readable(listener)
        assert await _stays_readable(listener, 0.02)
        waiting = asyncio.create_task(_stays_readable(listener, 3600))
        listener.accept()[0].close()
        assert not await waiting
