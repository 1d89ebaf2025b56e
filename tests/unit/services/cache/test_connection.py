"""Flow control and limits of client connections, on real sockets, directly and through a relay."""

import asyncio
import resource
import socket
import tracemalloc
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from cluster.pipeline.metrics import RequestMetrics
from orrery.console import samples
from runtime.real import EventLoopNet, SystemRandomness
from services.cache.node import Node
from services.cache.replication.relay import PrimaryRelays
from services.cache.server.connection import ABANDONED_S_MAX
from services.cache.server.connection_state import State
from services.cache.server.port import CachePort
from tests.unit.free_ports import free_block
from tests.unit.services.cache.client import Client, ManualClock
from tests.unit.services.cache.test_port import SlowGate
from tests.waiting import until

MB = 1 << 20


def request(*argv):
    return b"*%d\r\n" % len(argv) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in argv)


class Server:
    """A primary and a node that relays to it. The clock moves only in `tick`."""

    def __init__(self, is_relayed):
        net = EventLoopNet()
        base = free_block()
        self.clock = ManualClock()
        self.node = Node(self.clock, SystemRandomness())
        self.port = CachePort(net, f"127.0.0.1:{base}", self.node)
        self.relays = PrimaryRelays(net, lambda: f"127.0.0.1:{base}")
        self.replica = CachePort(
            net, f"127.0.0.1:{base + 1}", Node(self.clock, self.node.random), route=self.relays.route_client
        )
        self.run = Client(self.node, self.clock)
        self.node.next_client_id()
        self.statistics = self.node.keyspace.statistics
        self.writers = []
        self._number = base + is_relayed

    async def connect(self, sent=b""):
        reader, writer = await asyncio.open_connection("127.0.0.1", self._number)
        self.writers.append(writer)
        writer.write(sent)
        return reader, writer

    def tick(self, seconds):
        self.clock.now_s += seconds
        self.port.enforce_connection_limits()


@pytest.fixture(params=["direct", "relayed"])
async def server(request):
    server = Server(request.param == "relayed")
    await server.port.start()
    server.port._timer.cancel()  # Only `tick` enforces the limits, so no client is evicted during its upload.
    await server.replica.start()
    yield server
    for writer in server.writers:
        writer.transport.abort()
    server.relays.abort_connections()
    for port in (server.replica, server.port):
        port.abort_connections()
        await port.stop(0)
    await until(lambda: not server.port.connections)


async def test_all_commands_before_a_half_close_are_answered(server):
    gate = server.port.gate = SlowGate()
    gate.holds = False
    gate.has_capacity = False
    gate.call_when_capacity_available = gate.held.append
    sent = request(b"INCR", b"a") * 5000 + b"*2\r\n$4\r\nINCR"
    reader, writer = await server.connect(sent)
    writer.write_eof()
    await until(lambda: any(connection.state is State.DRAINING for connection in server.port.connections))
    gate.has_capacity = True
    gate.held.pop()()
    assert await reader.read() == b"".join(b":%d\r\n" % count for count in range(1, 5001))


async def test_a_half_close_waits_for_wait_but_not_for_a_key(server):
    reader, writer = await server.connect(b"WAIT 1 20\r\nINCR a\r\nBLPOP jobs 0\r\nINCR a\r\n")
    writer.write_eof()
    assert await reader.read() == b":0\r\n:1\r\n"
    assert not server.node.waiting


async def test_unbounded_wait_of_closed_client_times_out(server):
    reader, writer = await server.connect(b"WAIT 1 0\r\n")
    writer.write_eof()
    await until(lambda: any(connection.state is State.DRAINING for connection in server.port.connections))
    server.tick(ABANDONED_S_MAX + 1)
    assert await reader.read() == b""


async def test_disconnect_of_blocked_client_with_long_pipeline_is_detected(server):
    _, writer = await server.connect(b"BLPOP jobs 0\r\n" + request(b"SET", b"a", bytes(1000)) * 4000)
    await until(lambda: server.node.waiting)
    writer.write_eof()
    await until(lambda: not server.port.connections)
    assert (server.run("RPUSH", "jobs", 1), server.run("LLEN", "jobs"), server.run("GET", "a")) == (1, 1, None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "sent",
    [
        request(b"GET", b"a") * 200,
        request(b"GETRANGE", b"a", b"1", b"-1") * 200,
        request(b"MGET", *[b"a"] * 200),
        b"MULTI\r\n" + b"GET a\r\n" * 200 + b"EXEC\r\n",
    ],
    ids=["get", "getrange", "mget", "exec"],
)
async def test_unread_replies_take_little_memory(server, sent):
    server.run("SET", "a", bytes(2 * MB))
    tracemalloc.start()
    try:
        await server.connect(sent)
        await until(lambda: server.statistics.sent_bytes > 16 * MB)
        for _ in range(300):
            await asyncio.sleep(0)
        assert tracemalloc.get_traced_memory()[1] < 40 * MB
    finally:
        tracemalloc.stop()
    assert len(server.port.connections) == 1


@pytest.mark.slow
async def test_pipeline_sent_before_reading_does_not_deadlock(server):
    value = b"v" * 100_000
    pairs = 500
    reader, writer = await server.connect((request(b"SET", b"a", value) + request(b"GET", b"a")) * pairs)
    await until(lambda: not writer.transport.get_write_buffer_size())
    for _ in range(pairs):
        assert await reader.readexactly(len(value) + 16) == b"+OK\r\n$100000\r\n%b\r\n" % value


async def test_the_hard_output_limit_closes_a_client(server):
    server.run("SET", "a", bytes(MB))
    server.run("CONFIG", "SET", "client-output-buffer-limit", "normal 20mb 0 0")
    _, writer = await server.connect(b"GET a\r\n" * 100 + request(b"SET", b"b", bytes(MB)) * 30)
    await until(lambda: server.statistics.output_limit_disconnections == 1 and not server.port.connections)
    await until(writer.transport.is_closing)
    assert server.run("EXISTS", "b") == 0


async def test_soft_output_limit_closes_client_after_grace_period(server):
    server.run("SET", "a", bytes(MB))
    server.run("CONFIG", "SET", "client-output-buffer-limit", "normal 0 1mb 5")
    await server.connect(request(b"MGET", *[b"a"] * 100))
    await until(lambda: server.statistics.sent_bytes)
    server.tick(4)
    assert server.statistics.output_limit_disconnections == 0
    server.tick(2)
    await until(lambda: not server.port.connections)


@pytest.mark.parametrize("sent", [request(b"SET", b"a", bytes(3 * MB)), b"BLPOP a 0\r\n" + b"PING\r\n" * MB], ids=len)
async def test_the_query_buffer_limit_closes_a_client(server, sent):
    server.run("CONFIG", "SET", "client-query-buffer-limit", "1mb")
    await server.connect(sent)
    await until(lambda: server.statistics.input_limit_disconnections == 1 and not server.port.connections)


async def test_proto_max_bulk_len_limits_an_argument(server):
    server.run("CONFIG", "SET", "proto-max-bulk-len", "1mb")
    reader, _ = await server.connect(b"PING\r\n*2\r\n$4\r\nECHO\r\n$%d\r\n" % (MB + 1))
    assert await reader.read() == b"+PONG\r\n-ERR Protocol error: invalid bulk length\r\n"


async def test_maxclients_rejects_further_clients(server):
    server.run("CONFIG", "SET", "maxclients", 2)
    first, writer = await server.connect(b"PING\r\n")
    assert await first.readline() == b"+PONG\r\n"
    second, _ = await server.connect(b"PING\r\n")
    assert await second.read() == b"-ERR max number of clients reached\r\n"
    assert b"rejected_connections:1\r\n" in server.run("INFO", "stats")
    writer.close()
    await until(lambda: not server.port.connections)
    third, _ = await server.connect(b"PING\r\n")
    assert await third.readline() == b"+PONG\r\n"


async def test_timeout_closes_only_idle_clients(server):
    server.run("CONFIG", "SET", "timeout", 10)
    clients = [await server.connect(sent) for sent in (b"PING\r\n", b"PING\r\n", b"SUBSCRIBE a\r\n", b"BLPOP a 0\r\n")]
    (idle, _), (active, writer), *_ = clients
    await until(lambda: server.statistics.commands == 4)
    for seconds in (1, 6, 6):
        await active.readline()
        server.tick(seconds)
        writer.write(b"PING\r\n")
    assert await idle.read() == b"+PONG\r\n"
    assert await active.readline() == b"+PONG\r\n"
    assert len(server.port.connections) == 3


async def test_maxmemory_clients_evicts_the_largest_client(server):
    server.run("CONFIG", "SET", "maxmemory-clients", "3mb")
    for first, size in ((b"PING", MB), (b"PING", 5 * MB // 2), (b"CLIENT NO-EVICT ON", 4 * MB)):
        await server.connect(first + b"\r\nMULTI\r\n" + request(b"SET", b"a", bytes(size)))
    await until(lambda: server.statistics.commands == 9)
    server.tick(1)
    await until(lambda: len(server.port.connections) == 2)
    assert sorted(session.queued_bytes // MB for session in server.node.sessions.values()) == [0, 1, 4]


async def test_client_kill_does_not_wait_for_a_client_that_does_not_read(server):
    server.run("SET", "a", bytes(MB))
    await server.connect(request(b"MGET", *[b"a"] * 100))
    await until(lambda: server.statistics.sent_bytes)
    assert server.run("CLIENT", "KILL", "TYPE", "normal") == 1
    await until(lambda: not server.port.connections)


async def test_tcp_keepalive_is_applied_to_new_connections(server):
    server.run("CONFIG", "SET", "tcp-keepalive", 77)
    await server.connect()
    await until(lambda: server.port.connections)
    connection = next(iter(server.port.connections))._transport.get_extra_info("socket")
    assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 77


async def test_streamed_reply_applies_backpressure(server):
    reader, writer = await server.connect(b"WAIT 1 0\r\n")
    await until(lambda: server.node.waiting)
    [waiting] = server.node.waiting.values()

    async def stream():
        while True:
            await waiting.session.stream(bytes(MB))

    streaming = asyncio.create_task(stream())
    assert await reader.readexactly(5 * MB) == bytes(5 * MB)
    assert waiting.session.buffer_stats().unsent_bytes < 2 * MB
    writer.transport.abort()
    with pytest.raises(ConnectionError):
        await streaming


async def test_info_and_the_console_report_the_current_rate(server):
    registry = CollectorRegistry()
    registry.register(RequestMetrics(server.node.requests.pipeline))
    before = samples.parse_metrics(generate_latest(registry).decode(), 0.0)
    reader, _ = await server.connect(b"PING\r\n" * 1024)
    await reader.readexactly(7 * 1024)
    server.tick(2)
    assert samples.compute_rates(before, samples.parse_metrics(generate_latest(registry).decode(), 2.0)).requests == 512
    for field in (b"ops_per_sec:512", b"input_kbps:3.00", b"output_kbps:3.50"):
        assert b"instantaneous_%b\r\n" % field in server.run("INFO", "stats")
    server.tick(1)
    assert b"instantaneous_ops_per_sec:0\r\n" in server.run("INFO", "stats")


async def test_clients_may_use_half_of_the_file_descriptors(server, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (4, 4))
    first, _ = await server.connect(b"PING\r\n")
    assert await first.readline() == b"+PONG\r\n"
    second, _ = await server.connect()
    assert await second.read() == b"-ERR max number of clients reached\r\n"


async def test_a_write_is_not_acknowledged_without_replication_when_a_slow_script_follows_it(server):
    server.run("CONFIG", "SET", "busy-reply-threshold", 1)
    effects = []
    server.node.set_journal(effects.extend)
    reader, _ = await server.connect(b"RPUSH jobs 1\r\n" + request(b"EVAL", b"while true do end", b"0"))
    assert await reader.readline() == b":1\r\n"
    replicated = list(effects)
    server.run("SCRIPT", "KILL")
    assert b"killed" in await reader.readline()
    assert replicated == [(0, [b"RPUSH", b"jobs", b"1"])]


@pytest.mark.parametrize("command", [b"WAIT 2 0", b"WAITAOF 1 2 0"])
async def test_wait_covers_the_writes_before_it_in_the_same_pipeline(server, command):
    effects = []
    server.node.set_journal(effects.extend)
    server.node.replica_acks = SimpleNamespace(wait=lambda *_, **__: len(effects))
    reader, _ = await server.connect(b"SET a 1\r\n%b\r\n" % command)
    assert await reader.readexactly(9) == b"+OK\r\n:1\r\n"


@pytest.mark.parametrize("is_own", [True, False])
async def test_messages_that_cannot_be_sent_yet_are_limited(server, monkeypatch, is_own):
    monkeypatch.setattr("services.cache.protocol.reply_size.LIMIT_BYTES_MIN", 0)
    server.run("CONFIG", "SET", "proto-max-bulk-len", "1mb")
    server.run("CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 0 0")
    server.port.gate = gate = SlowGate()
    gate.holds = False
    patterns = [b"c" + b"*" * count for count in range(1, 100)]
    _, writer = await server.connect(b"HELLO 3\r\n" + request(b"PSUBSCRIBE", *patterns))
    await until(lambda: len(server.node.channels.patterns.subscribers) == len(patterns))
    if is_own:
        writer.write(request(b"PUBLISH", b"c", bytes(100_000)))
    else:
        gate.holds = True
        server.run("PUBLISH", "c", bytes(100_000))
    await until(lambda: server.statistics.output_limit_disconnections == 1 and not server.port.connections)
