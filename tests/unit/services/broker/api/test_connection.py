"""Tests that frames from untrusted clients get in-order responses, a protocol error, or a disconnect."""

import asyncio
import gc
import struct
import tracemalloc
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.stream import connection as module
from cluster.stream.codec_port import IDLE_CHECK_INTERVAL_S, REQUEST_S_MAX
from runtime import Net
from services.broker.api.frames import READ_BYTES, FrameReader
from services.broker.api.oversized_produce import OversizedProduceReader
from services.broker.api.port import KafkaPort
from services.broker.api.produce import ProduceApi
from services.broker.api.route import ApiRoute, HandlerResult, RequestContext, UnackedRequestError, discover_routes
from services.broker.errors import ErrorCode
from services.broker.wire.codec import KafkaMessage, decode, encode
from services.broker.wire.messages.connection import ApiVersionsResponse
from services.broker.wire.messages.groups import HeartbeatRequest, HeartbeatResponse, SyncGroupResponse
from services.broker.wire.messages.records import ProduceRequest, ProduceResponse
from services.broker.wire.messages.topics import ByTopic
from services.broker.wire.records import KafkaRecord, encode_batch
from tests.unit.services.broker.conftest import kafka_operations
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated
from tests.waiting import until

FRAME_MAX = 100_000
IDLE_S = 600
CONNECTIONS_MAX = 5
FAILING_TIMEOUT_MS = 13
"""The `timeout_ms` value that makes a Produce request fail."""


class FakeTransport(asyncio.Transport):
    """A fake transport that records written bytes and whether reading is paused."""

    def __init__(self) -> None:
        super().__init__({"peername": ("10.0.0.7", 1234)})
        self.written = b""
        self.closed = False
        self.reads = True

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written += data

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def pause_reading(self) -> None:
        self.reads = False

    def resume_reading(self) -> None:
        self.reads = True

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = True

    @property
    def responses(self) -> list[tuple[int, bytes]]:
        """The correlation ID and body of each response."""
        found = []
        position = 0
        while position < len(self.written):
            size, correlation = struct.unpack_from(">ii", self.written, position)
            found.append((correlation, self.written[position + 8 : position + 4 + size]))
            position += 4 + size
        return found


class FakeBroker:
    """A fake broker that responds to heartbeats immediately, and to Produce once `stored` is set."""

    def __init__(self, port: KafkaPort | None = None) -> None:
        """Opens a client connection to `port`, or to a new port if none is given."""
        self.began: list[str] = []
        self.placed = asyncio.Event()
        """Set when the records have been assigned a position in the log."""
        self.placed.set()
        self.stored = asyncio.Event()
        self.port = port or KafkaPort(
            cast("Net", None),
            "127.0.0.1:1",
            "clients",
            discover_routes(self),
            kafka_operations(discover_routes(self)),
            frame_max=FRAME_MAX,
            idle_s_max=IDLE_S,
            connections_max=CONNECTIONS_MAX,
        )
        self.wire = FakeTransport()
        self.connection = self.port.accept()
        self.connection.connection_made(self.wire)

    async def produce(self, request: ProduceRequest, call: RequestContext) -> HandlerResult:
        self.began.append(f"produce {request.timeout_ms}")
        await self.placed.wait()

        async def later() -> ProduceResponse | None:
            await self.stored.wait()
            if request.acks:
                return ProduceResponse()
            if request.timeout_ms == FAILING_TIMEOUT_MS:
                raise UnackedRequestError(ProduceResponse([ByTopic("t", [ProduceResponse.Partition(0, 6)])]))
            return None

        return later

    async def heartbeat(self, request: HeartbeatRequest, call: RequestContext) -> HeartbeatResponse:
        self.began.append(f"heartbeat {request.group_id} of {call.client_id} at {call.client_host}")
        return HeartbeatResponse()

    def receive(self, data: bytes, piece: int = 1 << 20) -> None:
        for start in range(0, len(data), piece):
            rest = data[start : start + piece]
            while rest and not self.wire.closed:
                buffer = self.connection.get_buffer(-1)
                count = min(len(buffer), len(rest))
                buffer[:count] = rest[:count]
                self.connection.buffer_updated(count)
                rest = rest[count:]

    async def disconnect(self) -> None:
        self.connection.connection_lost(None)
        await asyncio.sleep(0)


def frame(key: int, version: int, correlation: int, request: KafkaMessage | bytes, client: bytes = b"me") -> bytes:
    header = struct.pack(">hhih", key, version, correlation, len(client)) + client
    if isinstance(request, KafkaMessage):
        header += b"\0" if version >= request.api.flexible else b""
        request = b"".join(encode(request, version))
    return struct.pack(">i", len(header) + len(request)) + header + request


@pytest.mark.parametrize("piece", [1, 3, 7, 1 << 20])
async def test_responses_keep_request_order_for_any_chunk_size(piece: int) -> None:
    broker = FakeBroker()
    broker.receive(
        b"".join(frame(12, version, version, HeartbeatRequest(group_id=f"g{version}")) for version in range(5)), piece
    )
    await until(lambda: len(broker.wire.responses) == 5, "five answers")
    assert [correlation for correlation, _ in broker.wire.responses] == [0, 1, 2, 3, 4]
    assert broker.began[0] == "heartbeat g0 of me at 10.0.0.7"
    (durations,) = broker.port.operations.by_key[12].durations.values()
    assert sum(durations.counts) == 5
    assert broker.port.held_bytes == 0
    await broker.disconnect()


async def test_produce_requests_overlap_and_others_wait_for_them() -> None:
    broker = FakeBroker()
    broker.receive(frame(0, 9, 1, ProduceRequest(acks=-1, timeout_ms=1)) + frame(0, 9, 2, ProduceRequest(timeout_ms=2)))
    broker.receive(frame(12, 0, 3, HeartbeatRequest(group_id="g")) + frame(0, 9, 4, ProduceRequest(acks=1)))
    await until(lambda: len(broker.began) == 2, "both are with the disks")
    assert broker.began == ["produce 1", "produce 2"]
    assert not broker.wire.responses
    broker.stored.set()
    await until(lambda: len(broker.wire.responses) == 3, "answers to all that want one")
    assert [correlation for correlation, _ in broker.wire.responses] == [1, 3, 4]
    await broker.disconnect()


async def test_connection_yields_between_large_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "LARGE_REQUEST_BYTES", 10)
    heavy = FakeBroker()
    light = FakeBroker(heavy.port)
    heavy.receive(b"".join(frame(0, 9, number, ProduceRequest(timeout_ms=number)) for number in (1, 2, 3)))
    light.receive(frame(12, 0, 4, HeartbeatRequest(group_id="g")))
    await until(lambda: len(heavy.began) == 4, "all have begun")
    assert heavy.began.index("heartbeat g of me at 10.0.0.7") == 1
    await heavy.disconnect()
    await light.disconnect()


async def test_produce_waits_until_previous_request_has_log_position() -> None:
    broker = FakeBroker()
    broker.placed.clear()
    broker.stored.set()
    broker.receive(b"".join(frame(0, 9, number, ProduceRequest(acks=-1, timeout_ms=number)) for number in (1, 2, 3)))
    await until(lambda: broker.began, "the first has begun")
    for _ in range(10):
        await asyncio.sleep(0)
    assert broker.began == ["produce 1"]
    broker.placed.set()
    await until(lambda: len(broker.wire.responses) == 3, "three answers")
    assert broker.began == ["produce 1", "produce 2", "produce 3"]
    await broker.disconnect()


async def test_failed_acks_0_produce_closes_connection() -> None:
    broker = FakeBroker()
    broker.receive(
        frame(0, 9, 1, ProduceRequest(acks=0)) + frame(0, 9, 2, ProduceRequest(acks=0, timeout_ms=FAILING_TIMEOUT_MS))
    )
    await until(lambda: len(broker.began) == 2, "both have begun")
    assert not broker.wire.closed
    broker.stored.set()
    await until(lambda: broker.wire.closed, "the connection is closed")
    assert not broker.wire.responses
    await broker.disconnect()


async def test_unsupported_api_versions_request_returns_supported_versions() -> None:
    broker = FakeBroker()
    broker.receive(frame(18, 99, 5, b"what a later client has to say"))
    await until(lambda: broker.wire.responses, "an answer")
    ((correlation, body),) = broker.wire.responses
    answer = decode(ApiVersionsResponse, memoryview(body), 0)
    assert (correlation, answer.error_code) == (5, ErrorCode.UNSUPPORTED_VERSION)
    # Produce is advertised from version 0, because older librdkafka otherwise disables compression.
    assert [(each.api_key, each.min_version, each.max_version) for each in answer.api_keys] == [
        (0, 0, 11),
        (12, 0, 4),
        (18, 0, 4),
    ]
    await broker.disconnect()


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(struct.pack(">i", -1) + b"x" * 20, id="negative length"),
        pytest.param(struct.pack(">i", FRAME_MAX + 1) + b"x" * 20, id="too long"),
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", id="another protocol"),
        pytest.param(frame(12, 99, 1, b""), id="unknown version"),
        pytest.param(frame(999, 0, 1, b""), id="unknown request"),
        pytest.param(frame(12, 0, 1, b"\x7f\xff"), id="a string longer than its frame"),
        pytest.param(frame(12, 0, 1, b"\0\1\xff" + b"\0" * 20), id="no text"),
    ],
)
async def test_malformed_frame_closes_connection(data: bytes) -> None:
    broker = FakeBroker()
    broker.receive(data)
    await until(lambda: broker.wire.closed, "the connection is closed")
    assert not broker.began
    await broker.disconnect()
    assert broker.port.held_bytes == 0


async def test_malformed_request_is_logged_with_its_api_and_client_id(caplog: pytest.LogCaptureFixture) -> None:
    broker = FakeBroker()
    request = struct.pack(">hhih", 12, 0, 1, 4) + b"shop" + b"\x7f\xff"
    broker.receive(struct.pack(">i", len(request)) + request)
    await until(lambda: broker.wire.closed, "the connection is closed")
    (record,) = [vars(each) for each in caplog.records if each.getMessage() == "malformed request"]
    assert (record["api"], record["client_id"]) == ("Heartbeat", "shop")
    await broker.disconnect()


async def test_too_many_pending_requests_pause_reading(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "QUEUED_REQUESTS_MAX", 3)
    broker = FakeBroker()
    broker.receive(b"".join(frame(0, 9, number, ProduceRequest(acks=1)) for number in range(20)))
    read_before = broker.wire.reads
    broker.stored.set()
    await until(lambda: len(broker.wire.responses) == 20, "all are answered")
    assert (read_before, broker.wire.reads) == (False, True)
    await broker.disconnect()


async def test_unanswered_bytes_pause_reading_but_a_partial_request_does_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "QUEUED_BYTES_MAX", 10_000)
    broker = FakeBroker()
    request = frame(0, 9, 1, ProduceRequest(acks=1, transactional_id="x" * 20_000))
    broker.receive(request[:-1])
    read_while_partial = broker.wire.reads
    broker.receive(request[-1:])
    await until(lambda: broker.began, "the request is in progress")
    read_while_unanswered = broker.wire.reads
    broker.stored.set()
    await until(lambda: broker.wire.responses, "a response")
    assert (read_while_partial, read_while_unanswered, broker.wire.reads) == (True, False, True)
    await broker.disconnect()


async def test_memory_pressure_closes_connections_with_partial_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HELD_BYTES_MAX", 90_000)
    honest = FakeBroker()
    honest.stored.set()
    others = [FakeBroker(honest.port) for _ in range(2)]
    for other in others:
        other.receive(struct.pack(">i", FRAME_MAX) + bytes(89_000))
    honest.receive(frame(0, 9, 1, ProduceRequest(acks=1, transactional_id="x" * 20_000)), piece=5000)
    await until(lambda: honest.wire.responses, "an answer")
    assert not honest.wire.closed
    assert any(other.wire.closed for other in others)
    for broker in (honest, *others):
        await broker.disconnect()
    assert honest.port.held_bytes == 0


def test_partial_requests_and_idle_connections_time_out() -> None:
    async def main() -> None:
        half = FakeBroker()
        waiting = FakeBroker()
        silent = FakeBroker()
        brokers = half, waiting, silent
        for broker in brokers:
            broker.port.close_stale_connections()
        half.receive(frame(12, 0, 1, HeartbeatRequest(group_id="g"))[:-1])
        waiting.receive(frame(0, 9, 1, ProduceRequest(acks=1)))
        await asyncio.sleep(REQUEST_S_MAX - 1)
        assert not half.wire.closed
        await asyncio.sleep(IDLE_CHECK_INTERVAL_S + 1)
        assert [broker.wire.closed for broker in brokers] == [True, False, False]
        await asyncio.sleep(IDLE_S)
        # A client that is waiting for a response is not idle.
        assert [broker.wire.closed for broker in brokers] == [True, False, True]
        waiting.stored.set()
        await asyncio.sleep(IDLE_S - 1)
        assert not waiting.wire.closed
        await asyncio.sleep(IDLE_CHECK_INTERVAL_S + 1)
        assert waiting.wire.closed

    run_simulated(main)


async def test_connection_limit_evicts_idle_clients() -> None:
    honest = FakeBroker()
    honest.receive(frame(12, 0, 1, HeartbeatRequest(group_id="g")))
    silent = [FakeBroker(honest.port) for _ in range(2 * CONNECTIONS_MAX)]
    assert [broker.wire.closed for broker in silent] == [True] * (CONNECTIONS_MAX + 1) + [False] * (CONNECTIONS_MAX - 1)
    for broker in silent:
        broker.receive(frame(12, 0, 1, HeartbeatRequest(group_id="g")))
    await until(lambda: all(broker.wire.responses for broker in silent[CONNECTIONS_MAX + 1 :]), "they are answered")
    # Every client has sent a request, so the connection that has been idle longest is evicted.
    FakeBroker(honest.port)
    assert honest.wire.closed


@pytest.mark.slow
async def test_disconnect_frees_connection_memory() -> None:
    """Memory must be freed without the garbage collector, which may never run."""

    async def sync(request: HeartbeatRequest, call: RequestContext) -> SyncGroupResponse:
        return SyncGroupResponse(assignment=bytes(1_000_000))

    port = FakeBroker().port
    port.dispatcher.routes = {12: ApiRoute(HeartbeatRequest, sync)}

    async def ask_and_leave() -> None:
        client = FakeBroker(port)
        client.receive(frame(12, 0, 1, HeartbeatRequest(group_id="g")))
        await until(lambda: client.wire.written, "the answer")
        client.wire.written = b""
        await client.disconnect()

    gc.collect()
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(5):
            await ask_and_leave()
        await asyncio.sleep(0)
        assert tracemalloc.get_traced_memory()[0] < 500_000
    finally:
        tracemalloc.stop()
        gc.enable()


async def test_declared_frame_size_is_not_preallocated() -> None:
    size = 100 << 20
    reader = FrameReader(size)
    filled = 0
    tracemalloc.start()
    try:
        for piece in (struct.pack(">i", size), bytes(1000), *[bytes(100_000)] * 5):
            count = min(len(piece), len(reader.get_buffer()))
            reader.get_buffer()[:count] = piece[:count]
            assert not reader.on_bytes_received(count)
            filled += count
            assert tracemalloc.get_traced_memory()[0] <= 4 * filled + READ_BYTES
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("version", [3, 8, 9, 11])
@pytest.mark.parametrize("piece", [1000, 1 << 18])
def test_oversized_produce_gets_per_partition_results(version: int, piece: int) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            large, small = [encode_batch([KafkaRecord(None, value)]) for value in (bytes(300_000), b"a")]
            data = [ProduceRequest.Partition(n, each) for n, each in enumerate((small, large, small))]
            topics = [ByTopic("t", data), ByTopic("none", data[:1])]
            request = ProduceRequest(acks=-1, timeout_ms=1000, topic_data=topics)
            port = KafkaPort(
                cast("Net", None),
                "127.0.0.1:1",
                "clients",
                routes := discover_routes(ProduceApi(broker.node)),
                kafka_operations(routes),
                frame_max=200_000,
                idle_s_max=600,
                connections_max=1,
            )
            client = FakeBroker(port)
            client.receive(2 * frame(0, version, 7, request), piece)
            while len(client.wire.responses) < 2:
                await asyncio.sleep(0.1)
            for _, answer in client.wire.responses:
                told = decode(ProduceResponse, memoryview(answer)[int(version >= 9) :], version)
                assert [[each.error_code for each in topic.partitions] for topic in told.responses] == [
                    [0, ErrorCode.MESSAGE_TOO_LARGE, 0],
                    [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION],
                ]
            assert port.held_bytes == 0

    run_simulated(main)


@given(st.binary(max_size=300), st.integers(0, 12), st.integers(1, 100))
def test_oversized_request_is_truncated_or_rejected(data: bytes, version: int, piece: int) -> None:
    request = struct.pack(">hhih", 0, version, 1, 2) + b"me" + data
    reader = OversizedProduceReader(len(request), kept_max=200)
    try:
        for start in range(0, len(request), piece):
            reader.feed(memoryview(request)[start : start + piece])
            assert len(reader.kept) <= 200
    except ValueError:
        return
    assert request.startswith(reader.kept) or len(reader.kept) < len(request)


@given(st.binary(max_size=200), st.integers(0, 12), st.integers(0, 12))
def test_arbitrary_bytes_get_response_or_disconnect(data: bytes, key: int, version: int) -> None:
    async def main() -> None:
        broker = FakeBroker()
        broker.stored.set()
        broker.receive(frame(key, version, 1, data))
        # Some requests expect no response.
        await until(lambda: broker.wire.closed or not broker.port.held_bytes, "an answer or the end")
        await broker.disconnect()

    asyncio.run(main())
