"""Tests that clients that connect before a primary is elected are served after the election."""

import asyncio

import pytest

from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.cache.node import Node
from services.cache.replication.relay import PrimaryRelays
from services.cache.server.port import CachePort
from tests.unit.free_ports import free_block
from tests.unit.services.cache.test_port import SlowGate
from tests.waiting import until


@pytest.mark.parametrize("is_elsewhere", [False, True])
async def test_client_connected_before_election_is_served(is_elsewhere: bool) -> None:
    net = EventLoopNet()
    base = free_block()
    places: list[str | None] = [None]
    relays = PrimaryRelays(net, lambda: places[-1])
    nodes = [Node(SystemClock(), SystemRandomness()) for _ in range(2)]
    asked = CachePort(net, f"127.0.0.1:{base}", nodes[0], route=relays.route_client)
    other = CachePort(net, f"127.0.0.1:{base + 1}", nodes[1])
    for port in (asked, other):
        await port.start()
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", base)
        writer.write(b"INCR a\r\n")
        await asyncio.sleep(0.05)  # The command has arrived, but there is no primary to run it.
        places.append(f"127.0.0.1:{base + 1}" if is_elsewhere else "")
        for count in range(1, 4):
            async with asyncio.timeout(5):
                assert await reader.readline() == b":%d\r\n" % count
            writer.write(b"INCR a\r\n")
        writer.close()
    finally:
        for port in (asked, other):
            await port.stop(0)


async def test_relay_to_a_former_primary_delivers_replies_but_no_commands() -> None:
    net = EventLoopNet()
    base = free_block()
    relays = PrimaryRelays(net, lambda: f"127.0.0.1:{base + 1}")
    gate = SlowGate()
    node = Node(SystemClock(), SystemRandomness())
    follower = CachePort(net, f"127.0.0.1:{base}", node, route=relays.route_client)
    primary = CachePort(net, f"127.0.0.1:{base + 1}", node, gate)
    for port in (follower, primary):
        await port.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", base)
    writer.write(b"INCR a\r\n")
    await until(lambda: gate.held)
    gate.held.pop()()
    relays.abort_connections()
    writer.write(b"INCR a\r\n")
    assert await reader.read() == b":1\r\n"  # The relay closes although the primary does not.
    await until(lambda: not relays.open and not primary.connections)
    assert node.keyspace.statistics.commands == 1
    writer.close()
    for port in (follower, primary):
        await port.stop(0)


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_relay_delivers_pending_replies_before_closing(is_stopped: bool) -> None:
    net = EventLoopNet()
    base = free_block()
    relays = PrimaryRelays(net, lambda: f"127.0.0.1:{base + 1}")
    gate = SlowGate()
    node = Node(SystemClock(), SystemRandomness())
    asked = CachePort(net, f"127.0.0.1:{base}", node, route=relays.route_client)
    primary = CachePort(net, f"127.0.0.1:{base + 1}", node, gate)
    for port in (asked, primary):
        await port.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", base)
    writer.write(b"RPUSH jobs 1\r\nBLPOP jobs 0\r\n")
    await until(lambda: gate.held)
    if not is_stopped:
        writer.write_eof()
    stopping = asyncio.create_task(relays.stop(5)) if is_stopped else None
    await asyncio.sleep(0)
    gate.held.pop()()
    assert await reader.read() == b":1\r\n*2\r\n$4\r\njobs\r\n$1\r\n1\r\n"
    await until(lambda: not relays.open)
    writer.close()
    if stopping is not None:
        await stopping
    for port in (asked, primary):
        await port.stop(0)
