"""Clients that request much data and read little: their memory limits, and their effect on other clients.

Method: frames are fed to a connection without a network, in virtual time. Flow-control windows limit the reads.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc

from net.rpc.grpc.server.connected_client import UNSENT_BYTES_MAX, ServerOptions, ServerState
from net.rpc.grpc.server.connection import ServerConnection
from net.rpc.grpc.server.method import Method
from net.rpc.http2 import encode_headers, frames
from net.rpc.response_budget import STALL_TIMEOUT_S, ResponseBudget
from tests.unit.net.rpc.grpc.server.test_connection import Transport
from tests.unit.net.rpc.virtual_loop import VirtualLoop, run_virtually

MIB = 1024 * 1024


class RunningServer:
    """Server state and handlers that count started calls."""

    def __init__(self, budget_bytes: int = 64 * MIB) -> None:
        self.begun = 0
        self.budget = ResponseBudget(budget_bytes)
        self.methods = {
            "/t/answer": Method("/t/answer", grpc.unary_unary_rpc_method_handler(self._answer)),
            "/t/stream": Method("/t/stream", grpc.unary_stream_rpc_method_handler(self._stream)),
        }
        self.serving = ServerState(
            find=lambda path, metadata: self.methods.get(path),
            metrics=None,
            options=ServerOptions(keepalive_s=0),
            connections={},
            budget=self.budget,
        )

    async def _answer(self, request: bytes, context: Any) -> bytes:
        self.begun += 1
        return bytes(int(request))

    async def _stream(self, request: bytes, context: Any) -> AsyncIterator[bytes]:
        self.begun += 1
        for _ in range(2):
            yield bytes(int(request))


class CountingTransport(Transport):
    """A transport that counts responses instead of storing them."""

    answers = 0
    aborted = False

    def write(self, data: Any) -> None:
        self.answers += data.count(b"grpc-status")

    def abort(self) -> None:
        self.aborted = True
        super().abort()


class Client:
    """A raw client that receives only what its flow-control windows allow, initially nothing."""

    def __init__(self, served: RunningServer) -> None:
        self.connection = ServerConnection(asyncio.get_running_loop(), served.serving)
        self.transport = CountingTransport()
        self.connection.connection_made(self.transport)
        self.connection.data_received(
            frames.PREFACE + frames.settings_frame({4: 0}) + frames.window_update_frame(0, 2**31 - 65_536)
        )
        self._next = 1

    def send_requests(self, path: str, size: int, times: int = 1) -> int:
        """Sends requests in one segment, and returns the last one's stream ID."""
        head = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path.encode()), (b":authority", b"x")]
        block = encode_headers([*head, (b"content-type", b"application/grpc")])
        body = b"%d" % size
        body = b"\0" + len(body).to_bytes(4, "big") + body
        data = b""
        for _ in range(times):
            data += frames.headers_frames(self._next, block, 0, 16_384)
            data += frames.frame_header(len(body), 0, 1, self._next) + body
            self._next += 2
        self.connection.data_received(data)
        return self._next - 2

    def grant_window(self, stream_id: int, size: int) -> None:
        self.connection.data_received(frames.window_update_frame(stream_id, size))

    def open_all_windows(self) -> None:
        self.connection.data_received(frames.settings_frame({4: 2**30}))


async def run_iterations(count: int = 200) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


def test_calls_are_deferred_while_client_does_not_read() -> None:
    async def scenario() -> None:
        served = RunningServer()
        client = Client(served)
        client.send_requests("/t/answer", MIB, times=100)
        await run_iterations()
        assert served.begun == UNSENT_BYTES_MAX // MIB
        assert served.budget.held <= UNSENT_BYTES_MAX + MIB
        client.open_all_windows()
        await run_iterations()
        assert served.begun == 100
        assert client.transport.answers == 100
        assert served.budget.held == 0

    run_virtually(scenario())


def test_cancelled_deferred_call_never_starts() -> None:
    async def scenario() -> None:
        served = RunningServer()
        client = Client(served)
        client.send_requests("/t/answer", 5 * MIB)
        await run_iterations()
        last = client.send_requests("/t/answer", 1, times=3)
        await run_iterations()
        client.connection.data_received(frames.reset_frame(last, 8))
        client.open_all_windows()
        await run_iterations()
        assert served.begun == 3

    run_virtually(scenario())


def test_unread_streams_do_not_block_small_call() -> None:
    """An application may make a call before it continues reading, so delaying that call would deadlock it."""

    async def scenario() -> None:
        served = RunningServer()
        client = Client(served)
        client.send_requests("/t/stream", 60_000, times=100)
        await run_iterations()
        assert served.budget.held > UNSENT_BYTES_MAX
        client.grant_window(client.send_requests("/t/answer", 10), 100)
        await run_iterations()
        assert client.transport.answers == 1
        client.connection.connection_lost(None)
        await run_iterations()
        assert served.budget.held == 0

    run_virtually(scenario())


def test_large_stream_messages_wait_for_client_reads() -> None:
    async def scenario() -> None:
        served = RunningServer()
        client = Client(served)
        client.send_requests("/t/stream", MIB, times=50)
        await run_iterations()
        assert served.begun == 50
        assert UNSENT_BYTES_MAX < served.budget.held <= UNSENT_BYTES_MAX + 2 * MIB
        client.open_all_windows()
        await run_iterations(1000)
        assert client.transport.answers == 50
        assert served.budget.held == 0

    run_virtually(scenario())


def test_large_stream_messages_wait_for_process_budget() -> None:
    async def scenario() -> None:
        served = RunningServer(8 * MIB)
        clients = [Client(served) for _ in range(20)]
        for client in clients:
            client.send_requests("/t/stream", 2 * MIB)
        await run_iterations()
        assert served.budget.held <= 8 * MIB
        for client in clients:
            client.connection.connection_lost(None)
        await run_iterations()
        assert served.budget.held == 0

    run_virtually(scenario())


def test_stalled_reader_is_dropped_under_memory_pressure() -> None:
    async def scenario() -> None:
        served = RunningServer(8 * MIB)
        stuck = Client(served)
        slow = Client(served)
        stuck.send_requests("/t/answer", 3 * MIB)
        slow_stream = slow.send_requests("/t/answer", 3 * MIB)
        await asyncio.sleep(3600)
        assert not stuck.transport.closed, "there was room for all"

        async def wait() -> float:
            started_s = asyncio.get_running_loop().time()
            async with served.budget.reserve(4 * MIB):
                return asyncio.get_running_loop().time() - started_s

        waiting = asyncio.create_task(wait())
        while not waiting.done():
            slow.grant_window(slow_stream, 20_000)
            await asyncio.sleep(1)
        assert [client.transport.closed for client in (stuck, slow)] == [True, False]
        assert STALL_TIMEOUT_S <= waiting.result() <= STALL_TIMEOUT_S + 3

    run_virtually(scenario())


def test_transport_buffer_counts_against_budget() -> None:
    async def scenario() -> None:
        served = RunningServer()
        client = Client(served)
        client.open_all_windows()
        client.transport.buffered = 200_000
        client.connection.pause_writing()
        client.connection.flush()
        assert served.budget.held == 200_000
        client.transport.buffered = 10_000
        client.connection.resume_writing()
        assert served.budget.held == 0

    run_virtually(scenario())


def test_calls_yield_to_loop_and_stop_after_disconnect() -> None:
    """All requests arrive in one segment, and each handler is slow and never yields."""

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        served = RunningServer()
        client = Client(served)
        client.open_all_windows()

        async def work(request: bytes, context: Any) -> bytes:
            served.begun += 1
            loop.jumping.now_s += 0.1
            return b""

        served.methods["/t/work"] = Method("/t/work", grpc.unary_unary_rpc_method_handler(work))
        client.send_requests("/t/work", 0, times=50)
        started_s = loop.time()
        for turn in range(1, 10):
            await asyncio.sleep(0)
            assert loop.time() - started_s <= turn * 0.1 + 0.001
        begun = served.begun
        assert begun >= 5
        client.connection.connection_lost(None)
        await run_iterations()
        assert served.begun == begun

    run_virtually(scenario())


def test_half_closed_client_is_aborted_after_linger() -> None:
    async def scenario() -> None:
        served = RunningServer()
        client = Client(served)
        client.connection.eof_received()
        await asyncio.sleep(served.serving.options.linger_s_max + 0.1)
        assert client.transport.aborted

    run_virtually(scenario())
