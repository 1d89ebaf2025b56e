"""The idle time of a drained connection."""

import asyncio

from net.draining import CALL_IDLE_S_MAX, STREAM_IDLE_S_MAX, IdleTimer
from net.http import Request, Response
from tests.unit.net.http.wire import FakeClientTransport
from tests.unit.net.rpc.virtual_loop import run_virtually

REQUEST = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"


def test_connection_is_idle_only_while_it_has_nothing_to_send() -> None:
    timer = IdleTimer(0.0)
    samples = [(10, False), (10, False), (20, False), (20, True), (20, True), (20, False), (20, False)]
    idle_s = [timer.idle_s(now_s, sent, has_unsent=unsent) for now_s, (sent, unsent) in enumerate(samples)]
    assert idle_s == [0, 1, 0, 0, 0, 1, 2]


def test_request_gets_its_response_although_an_earlier_drain_was_long_ago() -> None:
    async def scenario() -> bytes:
        is_quorum_lost = asyncio.Event()

        async def wait_for_quorum(_: Request) -> Response:
            await is_quorum_lost.wait()
            return Response(503)

        wire = FakeClientTransport(wait_for_quorum)
        wire.connection.drain()
        await asyncio.sleep(CALL_IDLE_S_MAX)
        wire.send(REQUEST)
        await asyncio.sleep(1)
        wire.connection.drain()
        is_quorum_lost.set()
        return await wire.read_until_closed()

    assert run_virtually(scenario()).startswith(b"HTTP/1.1 503 ")


def test_pause_of_the_process_does_not_close_a_connection_with_an_unread_request() -> None:
    async def scenario() -> bytes:
        async def reject(_: Request) -> Response:
            return Response(503)

        wire = FakeClientTransport(reject)
        wire.connection.drain()
        await asyncio.sleep(STREAM_IDLE_S_MAX)
        wire.connection.drain()
        wire.send(REQUEST)
        return await wire.read_until_closed()

    assert run_virtually(scenario()).startswith(b"HTTP/1.1 503 ")
