"""Webhook requests to a server on loopback."""

import asyncio
import random

from cluster.delivery import HttpTarget, TargetSender
from cluster.delivery import sender as sending
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.sim import SimDisk
from tests.unit.net.http.scripted_servers import serving


async def test_a_target_that_responds_before_it_reads_has_the_whole_timeout(monkeypatch):
    async def behave(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n")
        received.append(len(await reader.readexactly(20 << 20)))
        writer.write(b"ok")

    monkeypatch.setattr(sending, "RESPONSE_BODY_S_MAX", 0.0)
    received = []
    runtime = Runtime(SystemClock(), SystemRandomness(), SimDisk(random.Random(1)), EventLoopNet())
    sender = TargetSender(runtime, (), (), runtime.net)
    async with serving(behave) as port, asyncio.timeout(30):
        await sender.send(HttpTarget(f"http://127.0.0.1:{port}"), "1", bytes(20 << 20), 30)
    await sender.close()
    assert received == [20 << 20]
