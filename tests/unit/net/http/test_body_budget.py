"""The shared limit on the request bodies that connections buffer."""

import asyncio

from net.http import Request, Response
from net.http.body_budget import EXEMPT_BYTES, BodyBudget
from tests.unit.net.http.wire import FakeClientTransport
from tests.unit.net.rpc.virtual_loop import run_virtually

LARGE = 2 * EXEMPT_BYTES


async def count_bytes(request: Request) -> Response:
    return Response(200, b"%d" % len(request.body))


def test_large_bodies_are_rejected_while_others_hold_the_budget():
    run_virtually(scenario())


async def scenario() -> None:
    budget = BodyBudget(LARGE)

    def post(length: int, sent: int) -> FakeClientTransport:
        wire = FakeClientTransport(count_bytes, streams=False, body_budget=budget)
        wire.send(
            b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % length, bytes(sent)
        )
        return wire

    stalled = post(LARGE + 1, LARGE)
    rejected = post(LARGE, LARGE)
    rejected.end()
    response = await rejected.read_until_closed()
    assert (response[9:12], response.count(b"HTTP/1.1")) == (b"503", 1)
    assert (await post(EXEMPT_BYTES, EXEMPT_BYTES).read_until_closed()).endswith(b"%d" % EXEMPT_BYTES)
    stalled.close()
    await asyncio.sleep(0)
    assert (await post(LARGE, LARGE).read_until_closed()).endswith(b"%d" % LARGE)
    assert budget.used_bytes == 0


def test_a_body_counts_until_its_handler_returns():
    async def scenario():
        budget = BodyBudget(LARGE)
        may_return = asyncio.Event()

        async def wait(request):
            await may_return.wait()
            return Response(200)

        def post():
            wire = FakeClientTransport(wait, streams=False, body_budget=budget)
            wire.send(
                b"PUT / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % LARGE, bytes(LARGE)
            )
            return wire

        first = post()
        await asyncio.sleep(1)
        (second := post()).end()
        assert (await second.read_until_closed())[9:12] == b"503"
        may_return.set()
        assert (await first.read_until_closed())[9:12] == b"200"
        assert budget.used_bytes == 0

    run_virtually(scenario())
