"""Tests connections to a cache port over real sockets."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from runtime.real import EventLoopNet, SystemClock, SystemRandomness, real_runtime
from services.cache.node import Node
from services.cache.server.port import AlwaysOpenGate, CachePort
from tests.unit.free_ports import free_port
from tests.waiting import until


@pytest.mark.parametrize(
    ("sent", "answered"),
    [
        # The `$` in a value makes up for the one that the integer element lacks.
        (b"*3\r\n$3\r\nSET\r\n:5\r\n$1\r\n$\r\n", b"-ERR Protocol error: expected '$'\r\n"),
        (b"*5\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n$\r\n$2\r\nEX\r\n:5\r\n", b"-ERR Protocol error: expected '$'\r\n"),
        (b"*1\r\n~1\r\n$4\r\nPING\r\n", b"-ERR Protocol error: expected '$'\r\n"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n*\r\n", b"+OK\r\n"),
    ],
)
async def test_non_string_array_elements_are_rejected(tmp_path: Path, sent: bytes, answered: bytes) -> None:
    runtime = real_runtime(str(tmp_path), "")
    number = free_port()
    port = CachePort(runtime.net, f"127.0.0.1:{number}", Node(runtime.clock, runtime.random))
    await port.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", number)
    for request in (b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n", b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n"):
        writer.write(request)
        assert await reader.readline() in {b"$-1\r\n", b"+OK\r\n"}
    writer.write(sent)
    assert await reader.readline() == answered
    writer.close()
    await port.stop(0)


async def test_disconnected_blocked_client_pops_nothing(tmp_path: Path) -> None:
    runtime = real_runtime(str(tmp_path), "")
    node = Node(runtime.clock, runtime.random)
    number = free_port()
    port = CachePort(runtime.net, f"127.0.0.1:{number}", node)
    await port.start()
    _, leaving = await asyncio.open_connection("127.0.0.1", number)
    leaving.write(b"BLPOP jobs 0\r\nPING\r\n")
    await until(lambda: len(node.waiting) == 1)
    leaving.close()
    await until(lambda: not node.waiting)
    reader, writer = await asyncio.open_connection("127.0.0.1", number)
    writer.write(b"RPUSH jobs 1\r\nBLPOP jobs 0\r\nBLPOP jobs 0.001\r\nQUIT\r\nPING\r\n")
    assert await reader.read() == b":1\r\n*2\r\n$4\r\njobs\r\n$1\r\n1\r\n*-1\r\n+OK\r\n"
    writer.close()
    await port.stop(0)


async def test_client_info_reports_traffic_counters() -> None:
    node = Node(SystemClock(), SystemRandomness())
    number = free_port()
    port = CachePort(EventLoopNet(), f"127.0.0.1:{number}", node)
    await port.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", number)

    async def client_info(request: bytes) -> dict[bytes, int]:
        writer.write(request)
        line = await reader.readexactly(int((await reader.readline())[1:]) + 2)
        fields = dict(field.split(b"=") for field in line.split())
        return {name: int(fields[name]) for name in (b"qbuf", b"multi-mem", b"tot-net-in", b"tot-net-out", b"tot-cmds")}

    assert [*(await client_info(b"CLIENT INFO\r\n")).values()] == [0, 0, 13, 0, 0]
    script = b"EVAL \"return redis.call('ping')\" 0\r\n"
    writer.write(script)
    assert await reader.readline() == b"+PONG\r\n"
    second = await client_info(b"CLIENT INFO\r\nGE")
    assert [*second.values()][:3] == [2, 0, 13 + len(script) + 15]
    assert (second[b"tot-net-out"] > 300, second[b"tot-cmds"]) == (True, 3)
    writer.close()
    await port.stop(0)


class SlowGate(AlwaysOpenGate):
    """A gate that holds replies until the test releases them."""

    holds = True

    def __init__(self) -> None:
        self.held: list[Callable[[], None]] = []

    def call_when_committed(self, release: Callable[[], None]) -> None:
        self.held.append(release)


async def test_half_closed_client_receives_held_replies() -> None:
    node = Node(SystemClock(), SystemRandomness())
    gate = SlowGate()
    number = free_port()
    port = CachePort(EventLoopNet(), f"127.0.0.1:{number}", node, gate)
    await port.start()
    for sent, answered in (b"INCR a\r\nINCR a\r\n", b":1\r\n:2\r\n"), (b"INCR a\r\nBLPOP jobs 0\r\n", b":3\r\n"):
        reader, writer = await asyncio.open_connection("127.0.0.1", number)
        writer.write(sent)
        await until(lambda: gate.held)
        writer.write_eof()
        await until(lambda: not node.waiting)
        gate.held.pop()()
        assert await reader.read() == answered
        writer.close()
    await port.stop(0)


async def test_replies_stay_ordered_when_commits_are_reordered() -> None:
    gate = SlowGate()
    number = free_port()
    port = CachePort(EventLoopNet(), f"127.0.0.1:{number}", Node(SystemClock(), SystemRandomness()), gate)
    await port.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", number)
    writer.write(b"INCR a\r\n")
    await until(lambda: len(gate.held) == 1)
    writer.write(b"INCR a\r\n")
    await until(lambda: len(gate.held) == 2)
    for answered in b":1\r\n", b":2\r\n":
        gate.held.pop()()
        assert await reader.readline() == answered
    writer.close()
    await port.stop(0)
