"""Handlers that stream their request bodies, in virtual time."""

import asyncio
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from net.http import HttpError, HttpLimits, HttpServer, IncompleteBody, Request, Response
from net.http.connection import DISCARDED_BODY_BYTES_MAX
from net.http.protocol import READ_BYTES
from runtime import Runtime
from runtime.sim import World, run
from tests.unit.net.http.wire import FakeClientTransport
from tests.unit.net.rpc.virtual_loop import run_virtually

CLOSING = b"GET /end HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"


def put(body: bytes | None = None, *fields: bytes, length: int | None = None) -> bytes:
    """Returns a PUT request with `body`, or only the head of one whose body has `length` bytes."""
    size = length if length is not None else len(body or b"")
    return b"\r\n".join((b"PUT /a%2Fb HTTP/1.1", b"Host: a", b"Content-Length: %d" % size, *fields, b"", body or b""))


def in_chunks(*chunks: bytes, end: bytes = b"0\r\n\r\n") -> bytes:
    body = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
    return b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" + body + end


def bodies(answers: bytes) -> list[bytes]:
    """Returns the bodies of consecutive responses that have a Content-Length."""
    found = []
    while answers:
        head, answers = answers.split(b"\r\n\r\n", 1)
        length = int(head.split(b"content-length: ")[1].split()[0])
        found.append(answers[:length])
        answers = answers[length:]
    return found


async def echo(request: Request) -> Response:
    """Echoes the body, using both `read` and `read_into`."""
    parts = [await request.stream.read(5)]
    buffer = bytearray(1000)
    while size := await request.stream.read_into(memoryview(buffer)):
        parts.append(bytes(buffer[:size]))
    assert await request.stream.read(1) == b""
    return Response(200, b"".join(parts))


@settings(max_examples=200, deadline=None)
@given(st.data())
def test_bodies_are_reassembled_from_any_chunking(data: st.DataObject) -> None:
    sent = data.draw(st.lists(st.binary(max_size=30) | st.integers(0, 5000).map(bytes), max_size=5))
    raw = b"".join(
        in_chunks(body[:7], body[7:]) if len(body) > 7 and data.draw(st.booleans()) else put(body) for body in sent
    )
    raw += CLOSING
    cuts = sorted({0, len(raw), *data.draw(st.lists(st.integers(0, len(raw)), max_size=20))})

    async def scenario() -> None:
        wire = FakeClientTransport(echo)
        wire.send(*(raw[start:end] for start, end in pairwise(cuts)))
        assert bodies(await wire.read_until_closed()) == [*sent, b""]

    run_virtually(scenario())


def test_read_into_applies_backpressure() -> None:
    size = 10 * READ_BYTES

    async def scenario() -> None:
        go_on = asyncio.Event()

        async def handle(request: Request) -> Response:
            assert (request.target, request.stream.length) == ("/a%2Fb", size)
            await go_on.wait()
            buffer = memoryview(bytearray(size))
            assert await request.stream.read_into(buffer[:READ_BYTES]) == READ_BYTES
            assert sum(map(len, wire.unread)) > 8 * READ_BYTES
            assert await request.stream.read_into(buffer[READ_BYTES:-5]) == size - 5 - READ_BYTES
            assert buffer == bytes(size)
            return Response(200, await request.stream.read(100))

        wire = FakeClientTransport(handle)
        wire.send(put(bytes(size - 5) + b"12345") + CLOSING)
        await asyncio.sleep(1000)
        assert sum(map(len, wire.unread)) > 9 * READ_BYTES, "the handler has read nothing"
        go_on.set()
        await wire.wait_for_bytes(b"12345")

    run_virtually(scenario())


def test_100_continue_is_sent_on_first_read() -> None:
    async def scenario() -> None:
        go_on = asyncio.Event()

        async def handle(request: Request) -> Response:
            await go_on.wait()
            return Response(200, await request.stream.read(10))

        wire = FakeClientTransport(handle)
        wire.send(put(None, b"Expect: 100-continue", length=3))
        await asyncio.sleep(1)
        assert wire.received == b""
        go_on.set()
        await wire.wait_for_bytes(b"HTTP/1.1 100 Continue\r\n\r\n")
        wire.send(b"abc" + CLOSING)
        assert (await wire.read_until_closed()).count(b" 200 OK") == 2

    run_virtually(scenario())


def test_100_continue_is_sent_for_empty_body() -> None:
    async def scenario() -> None:
        wire = FakeClientTransport(echo)
        wire.send(put(b"", b"Expect: 100-continue") + CLOSING)
        assert (await wire.read_until_closed()).startswith(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n")

    run_virtually(scenario())


@pytest.mark.parametrize(
    ("request_", "keep_alive"),
    [
        (put(b"abc"), True),
        (put(bytes(DISCARDED_BODY_BYTES_MAX)), True),
        (put(bytes(2 * DISCARDED_BODY_BYTES_MAX)), False),
        (put(None, b"Expect: 100-continue", length=3), False),  # The client may send the body, or the next request.
        (put(b"abc", b"Expect: 100-continue"), True),
        (in_chunks(b"abc"), True),
        (in_chunks(b"abc", end=b""), False),
    ],
)
def test_early_response_reaches_client(request_: bytes, keep_alive: bool) -> None:
    async def refuse(request: Request) -> Response:
        raise HttpError(403, "no")

    async def scenario() -> None:
        wire = FakeClientTransport(refuse)
        wire.send(request_ + (CLOSING if keep_alive else b""))
        answers = await wire.read_until_closed()
        assert b"100 Continue" not in answers
        assert answers.count(b" 403 Forbidden") == 1 + keep_alive
        assert answers.count(b"connection: close") == 1
        assert not wire.unread, "closing with bytes unread resets the connection, and the answer may be lost"

    run_virtually(scenario())


def test_draining_rejected_body_is_time_limited() -> None:
    async def refuse(request: Request) -> Response:
        raise HttpError(403, "no")

    async def scenario() -> None:
        wire = FakeClientTransport(refuse)
        wire.send(put(length=10_000_000))
        sent = 0
        while not wire.is_closing():
            wire.send(b"a" * 100)
            sent += 1
            await asyncio.sleep(1)
        assert 25 < sent < 35

    run_virtually(scenario())


@pytest.mark.parametrize(("bytes_per_s", "status"), [(100, 408), (1000, 200)])
def test_minimum_upload_rate_is_enforced(bytes_per_s: int, status: int) -> None:
    async def scenario() -> None:
        wire = FakeClientTransport(echo, HttpLimits(receive_s_max=30.0))
        wire.send(put(length=100_000))
        for _ in range(100_000 // bytes_per_s):
            await asyncio.sleep(1)
            wire.send(bytes(bytes_per_s))
        wire.send(CLOSING)
        assert (await wire.read_until_closed()).startswith(b"HTTP/1.1 %d " % status)

    run_virtually(scenario())


async def drain_body(request: Request) -> Response:
    while await request.stream.read(100):
        pass
    return Response(200)


def test_short_reads_do_not_extend_receive_timeout() -> None:
    async def scenario() -> None:
        wire = FakeClientTransport(drain_body, HttpLimits(receive_s_max=30.0))
        wire.send(put(length=100_000))
        for _ in range(10):
            await asyncio.sleep(20)
            wire.send(b"a")
        assert (await wire.read_until_closed()).startswith(b"HTTP/1.1 408 ")

    run_virtually(scenario())


@pytest.mark.parametrize("by", ["end", "abort"])
def test_handler_sees_disconnect_and_can_clean_up(by: str) -> None:
    async def scenario() -> None:
        cleaned_up = asyncio.Event()

        async def handle(request: Request) -> Response:
            with pytest.raises(IncompleteBody):
                await request.stream.read_into(memoryview(bytearray(100)))
            await asyncio.sleep(1)
            cleaned_up.set()
            return Response(200)

        wire = FakeClientTransport(handle)
        wire.send(put(length=100) + b"abc")
        await asyncio.sleep(1)
        getattr(wire, by)()
        await cleaned_up.wait()
        await wire.read_until_closed()

    run_virtually(scenario())


@pytest.mark.parametrize(
    ("end", "status"),
    [
        (b"xyz\r\n", 400),
        (b"3;\r\n", 400),  # a chunk extension without a name
        (b"0\r\nA: b\r\n c\r\n\r\n", 400),  # obsolete line folding
        (b"0\r\n" + b"A: b\r\n" * 100 + b"\r\n", 431),
        (b"0\r\nA: " + b"b" * 100_000, 431),
        (b"3;" + b"b" * 100_000, 431),
        (b"7d0\r\n" + bytes(2000), 413),
    ],
)
def test_chunk_errors_reach_handler_and_client(end: bytes, status: int) -> None:
    told: list[int] = []

    async def handle(request: Request) -> Response:
        try:
            return await drain_body(request)
        except HttpError as error:
            told.append(error.status)
            raise

    async def scenario() -> None:
        wire = FakeClientTransport(handle, HttpLimits(header_bytes_max=300, body_bytes_max=1000))
        wire.send(in_chunks(b"abc", end=b""), *(end[start : start + 100] for start in range(0, len(end), 100)))
        answers = await wire.read_until_closed()
        assert told == [status]
        assert answers.startswith(b"HTTP/1.1 %d " % status)
        assert answers.count(b"HTTP/1.1 ") == 1

    run_virtually(scenario())


@pytest.mark.parametrize("streams", [False, True])
def test_upgrade_header_does_not_consume_body(streams: bool) -> None:
    """Uses the request that `curl --http2 --data` sends."""

    async def handle(request: Request) -> Response:
        return await echo(request) if streams else Response(200, request.body)

    async def scenario() -> None:
        wire = FakeClientTransport(handle, streams=streams)
        raw = put(b"abcdef", b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c") + CLOSING
        wire.send(raw[:-51], raw[-51:])
        assert bodies(await wire.read_until_closed()) == [b"abcdef", b""]

    run_virtually(scenario())


def test_a_server_that_stops_lets_an_upload_finish() -> None:
    async def scenario() -> None:
        wire = FakeClientTransport(echo)
        wire.send(put(length=6) + b"abc")
        await asyncio.sleep(1)
        wire.connection.close_when_idle()
        wire.send(b"def")
        assert bodies(await wire.read_until_closed()) == [b"abcdef"]

    run_virtually(scenario())


@pytest.mark.parametrize("seed", range(10))
def test_bodies_cross_simulated_networks(seed: int) -> None:
    body = bytes(range(256)) * 2000

    async def serve(runtime: Runtime) -> None:
        await HttpServer(runtime.net, runtime.clock, "0.0.0.0:80", echo, streams=True).start()
        await asyncio.Event().wait()

    async def idle(_: Runtime) -> None:
        await asyncio.Event().wait()

    async def upload() -> None:
        await asyncio.sleep(0.1)
        reader, writer = await asyncio.open_connection("server", 80)
        writer.write(put(body) + in_chunks(body[:1000], body[1000:]) + CLOSING)
        assert bodies(await reader.read()) == [body, body, b""]
        writer.close()

    async def scenario(world: World) -> None:
        world.host("server").boot(serve)
        world.host("client").boot(idle)
        await world.host("client").spawn(upload(), name="upload")

    run(seed, scenario)
