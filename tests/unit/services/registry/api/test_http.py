import asyncio

import pytest

from net.http import HttpServer
from net.http.address import split_address
from runtime.real import EventLoopNet
from services.registry.api.http import http_limits
from tests.unit.services.registry.api.local_registry import Registry


async def test_top_level_routes() -> None:
    registry = Registry()
    assert (await registry.get("/")).status == 200
    assert (await registry.get("/v1/sd/prometheus")).json == []
    answer = await registry.get("/favicon.ico")
    assert answer.status == 404
    assert "starts with '/v1/'" in answer.text
    assert answer.headers["x-content-type-options"] == "nosniff"


@pytest.mark.slow
async def test_client_disconnect_frees_its_waiter_slot() -> None:
    registry = Registry()
    server = HttpServer(EventLoopNet(), registry.clock, "127.0.0.1:0", registry.consul, http_limits(10))
    await server.start()
    host, port = split_address(server.address)

    async def until_waiting(count: int) -> None:
        async with asyncio.timeout(10):
            while registry.consul.blocking_query_count != count:
                await asyncio.sleep(0.005)

    writers = []
    query = (
        f"GET /v1/catalog/services?index={registry.catalogue.revision}&wait=10m HTTP/1.1\r\nHost: x\r\n\r\n".encode()
    )
    for _ in range(3):
        _, writer = await asyncio.open_connection(host, port)
        writer.write(query)
        writers.append(writer)
    await until_waiting(3)
    writers[0].close()
    await until_waiting(2)
    writers[1].transport.abort()
    await until_waiting(1)
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(query)
    await until_waiting(2)
    registry.consul.end_blocking_queries()
    assert (await reader.readline()).startswith(b"HTTP/1.1 200")
    await until_waiting(0)
    writer.close()
    writers[2].close()
    await server.stop()
