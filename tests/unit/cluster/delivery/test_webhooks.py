"""Webhook requests to a server on loopback or in the simulator."""

import asyncio
import random

import pytest

from cluster.delivery import DeliveryFailed, HttpTarget, TargetSender
from cluster.delivery import sender as sending
from net.http import HttpServer
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.sim import SimDisk, SwarmOptions, run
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


@pytest.mark.parametrize(("pauses", "requests"), [(0, 1), (1, 2), (100, 1 + sending.PAUSE_REPEATS_MAX)])
def test_a_failed_request_is_repeated_only_after_a_pause_of_the_sender(pauses, requests):
    async def main(world):
        async def hang(request):
            received.append(request)
            if len(received) <= pauses:
                world.host("sender").pause()
                await asyncio.sleep(2)
                world.host("sender").resume()
            await asyncio.Event().wait()

        async def serve(runtime):
            await HttpServer(runtime.net, runtime.clock, "hook:80", hang).start()
            await asyncio.Event().wait()

        async def send(runtime):
            await asyncio.sleep(1)
            with pytest.raises(DeliveryFailed, match="no response within 5 s"):
                await TargetSender(runtime, (), (), runtime.net).send(HttpTarget("http://hook"), "1", b"", 5)

        world.host("hook").boot(serve)
        await world.host("sender").boot(send)

    received = []
    run(1, main, options=SwarmOptions())
    assert len(received) == requests
