"""Host header validation on loopback addresses, and the connection set of a port shared with another protocol."""

import asyncio

import pytest

from net.http import HttpConnections, HttpError, HttpLimits, Request, Response
from net.http.message import Headers
from net.http.server import with_local_host_check
from runtime.real import EventLoopNet, SystemClock


async def page(request: Request) -> Response:
    return Response(200, b"secret")


async def status_for_host(listen: str, host: str | None) -> int:
    headers = Headers([("host", host)] if host is not None else [])
    try:
        return (await with_local_host_check(page, listen)(Request("GET", "/", headers, b"", "1.1"))).status
    except HttpError as error:
        return error.status


@pytest.mark.parametrize(
    "host",
    [
        None,
        "",
        "127.0.0.1:2381",
        "127.0.0.1",
        "[::1]:2381",
        "localhost:1",
        "kv-1",
        "host.docker.internal:2381",
        "a.local.",
    ],
)
async def test_addresses_and_private_names_are_answered(host: str | None) -> None:
    assert await status_for_host("127.0.0.1:2381", host) == 200


@pytest.mark.parametrize("host", ["evil.example", "Evil.Example.:2381", "127.0.0.1.evil.example:2381", "local.com"])
async def test_public_host_names_are_rejected_on_loopback(host: str) -> None:
    assert await status_for_host("127.0.0.1:2381", host) == 421
    assert await status_for_host("[::1]:2381", host) == 421
    assert await status_for_host("0.0.0.0:2381", host) == 200, "machines elsewhere may have public names"


async def test_connection_limit_and_graceful_close() -> None:
    begun = asyncio.Event()
    go_on = asyncio.Event()

    async def wait(request: Request) -> Response:
        begun.set()
        await go_on.wait()
        return Response(200, b"done")

    connections = HttpConnections(wait, SystemClock(), HttpLimits(connections_max=1))
    listener = await EventLoopNet().listen(connections.accept, "127.0.0.1", 0)
    port = int(listener.sockets[0].getsockname()[1])
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    async with asyncio.timeout(10):
        await begun.wait()
        assert len(connections) == 1

        second, second_writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            assert await second.read() == b""
        except ConnectionResetError:
            pass
        second_writer.close()

        closing = asyncio.create_task(connections.close(10.0))
        await asyncio.sleep(0)
        go_on.set()
        assert (await reader.read()).endswith(b"done")
        await closing
    assert len(connections) == 0
    writer.close()
    listener.close()


async def test_close_aborts_requests_after_timeout() -> None:
    begun = asyncio.Event()

    async def hang(request: Request) -> Response:
        begun.set()
        await asyncio.Event().wait()
        return Response()

    connections = HttpConnections(hang, SystemClock())
    listener = await EventLoopNet().listen(connections.accept, "127.0.0.1", 0)
    _, writer = await asyncio.open_connection("127.0.0.1", int(listener.sockets[0].getsockname()[1]))
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    async with asyncio.timeout(10):
        await begun.wait()
        await connections.close(0.01)
    assert len(connections) == 0
    writer.close()
    listener.close()
