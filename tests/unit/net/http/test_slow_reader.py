"""Large responses to a slow reader, in virtual time."""

import asyncio
import gc
import tracemalloc
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from net.http import HttpLimits, Request, Response
from net.http.connection import HttpConnection
from net.http.outbound import WRITE_PART_BYTES
from net.rpc.response_budget import ResponseBudget
from runtime.real import SystemClock
from tests.unit.net.rpc.virtual_loop import run_virtually

BODY_BYTES = 2 * 1024 * 1024


class SlowTransport(asyncio.Transport):
    """A transport whose peer reads `bytes_per_s` bytes per second."""

    def __init__(self, protocol: HttpConnection, bytes_per_s: int) -> None:
        super().__init__()
        self.protocol = protocol
        self.bytes_per_s = bytes_per_s
        self.taken = self.buffered = 0
        self.paused = self.closed = False

    def write(self, data: Any) -> None:
        self.buffered += len(data)
        if self.buffered > 65_536 and not self.paused:
            self.paused = True
            self.protocol.pause_writing()

    async def run(self) -> None:
        while not self.closed:
            await asyncio.sleep(1)
            size = min(self.buffered, self.bytes_per_s)
            self.buffered -= size
            self.taken += size
            if self.paused and self.buffered < 16_384:
                self.paused = False
                self.protocol.resume_writing()

    def get_write_buffer_size(self) -> int:
        return self.buffered

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default

    def is_closing(self) -> bool:
        return self.closed

    def abort(self) -> None:
        self.closed = True
        self.protocol.connection_lost(None)

    close = abort

    def resume_reading(self) -> None:
        pass

    pause_reading = resume_reading


async def answer(request: Request) -> Response:
    return Response(200, bytes(BODY_BYTES))


@pytest.mark.parametrize(("bytes_per_s", "takes_all"), [(10_000, True), (0, False)])
def test_slow_reader_completes_and_stalled_reader_is_dropped(bytes_per_s: int, takes_all: bool) -> None:
    async def scenario() -> None:
        budget = ResponseBudget()
        connection = HttpConnection(
            answer, SystemClock(), HttpLimits(write_s_max=60.0, idle_s_max=3600.0), budget=budget
        )
        transport = SlowTransport(connection, bytes_per_s)
        connection.connection_made(transport)
        reading = asyncio.create_task(transport.run())
        connection.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await asyncio.sleep(50)
        assert BODY_BYTES < budget.held < BODY_BYTES + 2 * WRITE_PART_BYTES, "the whole body and the write buffer"
        await asyncio.sleep(250)
        assert (transport.taken > BODY_BYTES) is takes_all
        assert transport.closed is not takes_all
        assert budget.held == 0
        reading.cancel()

    run_virtually(scenario())


def test_a_body_that_several_clients_read_is_charged_once() -> None:
    body = bytes(BODY_BYTES)

    async def cached(request: Request) -> Response:
        return Response(200, body)

    async def scenario() -> None:
        budget = ResponseBudget()
        readers = []
        for _ in range(3):
            connection = HttpConnection(cached, SystemClock(), HttpLimits(write_s_max=60.0), budget=budget)
            connection.connection_made(transport := SlowTransport(connection, 10_000))
            readers.append(asyncio.create_task(transport.run()))
            connection.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await asyncio.sleep(50)
        assert BODY_BYTES < budget.held < 2 * BODY_BYTES
        await asyncio.sleep(250)
        assert budget.held == 0
        for reader in readers:
            reader.cancel()

    run_virtually(scenario())


def test_only_as_many_stalled_readers_are_dropped_as_necessary() -> None:
    async def scenario() -> None:
        budget = ResponseBudget(8 * BODY_BYTES)
        transports = []
        for _ in range(7):
            connection = HttpConnection(answer, SystemClock(), HttpLimits(write_s_max=60.0), budget=budget)
            connection.connection_made(transport := SlowTransport(connection, 0))
            transports.append(transport)
            connection.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await asyncio.sleep(1)
        async with budget.reserve(budget.bytes_max - budget.held + BODY_BYTES):
            assert sum(transport.closed for transport in transports) == 1
        await asyncio.sleep(100)
        assert budget.held == 0

    run_virtually(scenario())


def test_small_responses_respect_backpressure() -> None:
    async def short(request: Request) -> Response:
        return Response(200, bytes(40_000))

    async def scenario() -> None:
        connection = HttpConnection(short, SystemClock(), HttpLimits(write_s_max=60.0, idle_s_max=3600.0))
        transport = SlowTransport(connection, 0)
        connection.connection_made(transport)
        connection.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n" * 9)
        await asyncio.sleep(50)
        assert not transport.closed
        assert 65_536 < transport.buffered < 3 * 40_000
        await asyncio.sleep(20)
        assert transport.closed

    run_virtually(scenario())


async def pieces() -> AsyncIterator[bytes]:
    yield bytes(BODY_BYTES)


@pytest.mark.slow
@pytest.mark.parametrize("body", [lambda: bytes(BODY_BYTES), pieces])
def test_response_is_freed_after_disconnect(body: Callable[[], Any]) -> None:
    """The response must be freed without the garbage collector, which may never run."""

    async def large(request: Request) -> Response:
        return Response(200, body())

    async def leave() -> None:
        connection = HttpConnection(large, SystemClock(), HttpLimits(write_s_max=60.0))
        transport = SlowTransport(connection, 0)
        connection.connection_made(transport)
        connection.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await asyncio.sleep(1)
        assert transport.paused
        transport.abort()

    async def scenario() -> None:
        await leave()  # Warm up, to exclude one-time allocations.
        gc.collect()
        gc.disable()
        tracemalloc.start()
        try:
            for _ in range(5):
                await leave()
                await asyncio.sleep(1)
            assert tracemalloc.get_traced_memory()[0] < BODY_BYTES / 2
        finally:
            tracemalloc.stop()
            gc.enable()

    run_virtually(scenario())


def test_an_idle_connection_keeps_no_request() -> None:
    async def short(request: Request) -> Response:
        return Response(200)

    async def scenario() -> None:
        connection = HttpConnection(short, SystemClock(), HttpLimits(idle_s_max=3600.0))
        connection.connection_made(SlowTransport(connection, 0))
        tracemalloc.start()
        try:
            connection.data_received(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2000000\r\n\r\n" + bytes(2_000_000))
            await asyncio.sleep(1)
            assert tracemalloc.get_traced_memory()[0] < 1_000_000
        finally:
            tracemalloc.stop()

    run_virtually(scenario())
