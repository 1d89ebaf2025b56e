"""Tests the `conftest.py` workaround for connections that asyncio accepts while their server closes."""

import asyncio
import socket

from tests.waiting import until


async def test_a_connection_accepted_while_the_server_closes_is_closed() -> None:
    server = await asyncio.get_running_loop().create_server(asyncio.Protocol, "127.0.0.1", 0)
    with socket.create_connection(server.sockets[0].getsockname()) as client:
        client.setblocking(False)
        while len(asyncio.all_tasks()) == 1:  # asyncio creates the transport in a new task.
            await asyncio.sleep(0)
        server.close()
        assert await asyncio.get_running_loop().sock_recv(client, 1) == b""
        await until(lambda: len(asyncio.all_tasks()) == 1)
