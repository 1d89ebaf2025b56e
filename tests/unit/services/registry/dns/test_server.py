import asyncio
import socket
from collections.abc import Awaitable, Callable

import dns.asyncquery
import dns.message
import dns.rcode
import pytest
import uvloop

from net.http.address import split_address
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.registry.dns import DnsServer
from services.registry.dns.config import DnsSection
from services.registry.dns.metrics import DropReason
from services.registry.dns.server import ALLOWLIST_CACHE_MAX, ClientAllowlist, UdpEndpoint
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.services.registry.dns.harness import DnsHarness, texts

TIMEOUT_S = 10.0
LOOPS = pytest.mark.parametrize("uv", [True, False], ids=["uvloop", "asyncio"])


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


def run(work: Callable[[DnsServer], Awaitable[None]], uv: bool, config: DnsSection) -> None:
    async def main() -> None:
        book = DnsHarness()
        book.add_node("n1", "10.0.0.1")
        for number in range(200):
            book.add_instance("n1", "web", f"10.1.0.{number}", name=f"web-{number}")
        server = DnsServer(new_pipeline(), EventLoopNet(), SystemClock(), SystemRandomness(), book.catalogue, config)
        await server.start()
        try:
            await work(server)
        finally:
            await server.stop()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop if uv else asyncio.new_event_loop) as runner:
        runner.run(main())


@LOOPS
def test_udp_and_tcp_work_on_every_address(uv: bool) -> None:
    async def work(server: DnsServer) -> None:
        for address in server.addresses:
            host, port = split_address(address)
            query = dns.message.make_query("n1.node.consul", "A")
            assert texts(await dns.asyncquery.udp(query, host, TIMEOUT_S, port)) == ["10.0.0.1"]
            assert texts(await dns.asyncquery.tcp(query, host, TIMEOUT_S, port)) == ["10.0.0.1"]
            query = dns.message.make_query("web.service.consul", "A", use_edns=0)
            answer, used_tcp = await dns.asyncquery.udp_with_fallback(query, host, TIMEOUT_S, port)
            assert used_tcp
            assert len(texts(answer)) == 200

    listen = ("127.0.0.1:0", "[::1]:0") if has_ipv6() else ("127.0.0.1:0",)
    run(work, uv, DnsSection(listen=listen))


@LOOPS
def test_disallowed_clients_get_no_response(uv: bool) -> None:
    async def work(server: DnsServer) -> None:
        host, port = split_address(server.addresses[0])
        query = dns.message.make_query("n1.node.consul", "A").to_wire()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.setblocking(False)
            client.sendto(query, (host, port))
            async with asyncio.timeout(TIMEOUT_S):
                while not server.counters.dropped[DropReason.NOT_ALLOWED]:
                    await asyncio.sleep(0.01)
            with pytest.raises(BlockingIOError):
                client.recv(100)

    run(work, uv, DnsSection(listen=("127.0.0.1:0",), allow_from=("10.0.0.0/8",)))


@LOOPS
def test_pipelining_half_closed_slow_reader_gets_all_responses(uv: bool) -> None:
    """The server pauses, resumes and closes on real sockets, whose behavior differs between event loops."""
    count = 1500

    async def work(server: DnsServer) -> None:
        host, port = split_address(server.addresses[0])
        data = dns.message.make_query("web.service.consul", "A").to_wire()
        reader, writer = await asyncio.open_connection(host, port, limit=4096)
        try:
            writer.write((len(data).to_bytes(2, "big") + data) * count)
            writer.write_eof()
            async with asyncio.timeout(TIMEOUT_S):
                before = -1
                while server.counters.bytes_sent != before:  # Wait until the server blocks on the client.
                    before = server.counters.bytes_sent
                    await asyncio.sleep(0.1)
                for _ in range(count):
                    size = int.from_bytes(await reader.readexactly(2), "big")
                    response = await reader.readexactly(size)
                    assert int.from_bytes(response[6:8], "big") == 200
                assert await reader.read() == b""
        finally:
            writer.close()

    run(work, uv, DnsSection(listen=("127.0.0.1:0",)))


@LOOPS
def test_garbage_does_not_affect_server(uv: bool) -> None:
    async def work(server: DnsServer) -> None:
        host, port = split_address(server.addresses[0])
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            for data in (b"", b"x", bytes(12), bytes(5000), b"\xc0\x0c" * 600):
                client.sendto(data, (host, port))
            query = dns.message.make_query("n1.node.consul", "A")
            assert texts(await dns.asyncquery.udp(query, host, TIMEOUT_S, port)) == ["10.0.0.1"]
        assert server.counters.dropped[DropReason.FAILED] == 0

    run(work, uv, DnsSection(listen=("127.0.0.1:0",)))


@LOOPS
def test_bind_failure_raises_and_releases_other_ports(uv: bool) -> None:
    async def work(server: DnsServer) -> None:
        config = DnsSection(listen=("127.0.0.1:0", server.addresses[0]))
        book = DnsHarness()
        second = DnsServer(new_pipeline(), EventLoopNet(), SystemClock(), SystemRandomness(), book.catalogue, config)
        with pytest.raises(OSError):
            await second.start()
        host, port = split_address(second.addresses[0])
        with pytest.raises(OSError):
            await asyncio.open_connection(host, port)

    run(work, uv, DnsSection(listen=("127.0.0.1:0",)))


def test_empty_listen_list_starts_no_server() -> None:
    async def work(server: DnsServer) -> None:
        assert server.addresses == ()

    run(work, True, DnsSection(listen=()))


class FakeDatagramTransport(asyncio.DatagramTransport):
    def __init__(self) -> None:
        super().__init__()
        self.sent: list[tuple[bytes, object]] = []
        self.closing = False

    def sendto(self, data: bytes | bytearray | memoryview, addr: object = None) -> None:
        if isinstance(addr, tuple) and addr[1] == 0:
            raise OSError(22, "Invalid argument")
        self.sent.append((bytes(data), addr))

    def is_closing(self) -> bool:
        return self.closing


QUERY = dns.message.make_query("n1.node.consul", "A").to_wire()


def test_dropped_datagrams_are_counted_by_reason() -> None:
    book = DnsHarness()
    book.add_node("n1", "10.0.0.1")
    endpoint = UdpEndpoint(book.responder, ClientAllowlist(book.config.allowed_networks()), book.counters)
    transport = FakeDatagramTransport()
    endpoint.datagram_received(QUERY, ("127.0.0.1", 5))
    endpoint.connection_made(transport)
    endpoint.datagram_received(QUERY, ("127.0.0.1", 5))
    assert [where for _, where in transport.sent] == [("127.0.0.1", 5)]
    endpoint.datagram_received(QUERY, ("127.0.0.1", 0))
    endpoint.error_received(OSError("unreachable"))
    endpoint.datagram_received(QUERY, ("8.8.8.8", 5))
    endpoint.datagram_received(transport.sent[0][0], ("127.0.0.1", 5))
    transport.closing = True
    endpoint.datagram_received(QUERY, ("127.0.0.1", 5))
    assert len(transport.sent) == 1
    assert book.counters.dropped == {DropReason.NOT_SENT: 2, DropReason.NOT_ALLOWED: 1, DropReason.UNANSWERABLE: 1}


@pytest.mark.parametrize(
    ("host", "allowed"),
    [
        ("127.0.0.1", True),
        ("10.9.8.7", True),
        ("172.31.0.1", True),
        ("172.32.0.1", False),
        ("8.8.8.8", False),
        ("::1", True),
        ("fe80::1%eth0", True),
        ("fd00::1", True),
        ("2001:db8::1", False),
        ("::ffff:10.0.0.1", True),
        ("::ffff:8.8.8.8", False),
        ("not an address", False),
    ],
)
def test_private_networks_by_default(host: str, allowed: bool) -> None:
    admission = ClientAllowlist(DnsSection().allowed_networks())
    assert admission.allows(host) is allowed
    assert admission.allows(host) is allowed


def test_admission_cache_is_bounded() -> None:
    admission = ClientAllowlist(DnsSection(allow_from=("10.0.0.0/8",)).allowed_networks())
    for number in range(ALLOWLIST_CACHE_MAX + 10):
        assert admission.allows(f"10.0.{number >> 8}.{number & 255}")
    assert admission.allows.cache_info().currsize <= ALLOWLIST_CACHE_MAX
