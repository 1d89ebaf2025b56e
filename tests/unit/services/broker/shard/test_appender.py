"""Tests that connections share the log fairly."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from services.broker.errors import ErrorCode
from services.broker.shard import appender as appender_module
from services.broker.shard.appender import COMMAND_BYTES, IN_FLIGHT_BYTES_MAX, Appender
from services.broker.shard.partitions import AppendResult
from services.broker.shard.shard import DataShard
from tests.waiting import until

KEY = (b"t" * 16, 0)


class SlowShard:
    """A fake shard that holds each command until the test completes it."""

    leadership = SimpleNamespace(term=1)
    partitions = SimpleNamespace(get=lambda topic_id, number: None)

    def __init__(self) -> None:
        self.in_flight: list[asyncio.Future[None]] = []

    async def propose_encoded(self, command: list[object], *, timeout_s: float) -> list[AppendResult]:
        self.in_flight.append(asyncio.get_running_loop().create_future())
        await self.in_flight[-1]
        return [AppendResult(ErrorCode.NONE) for _ in command]


async def test_small_batches_do_not_wait_behind_bulk_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(appender_module, "encode_append_command", lambda batches, *_: batches)
    shard = SlowShard()
    appender = Appender(cast("DataShard", shard), lambda: 0)
    large = memoryview(bytes(COMMAND_BYTES))
    heavy = [appender.append(KEY, large, 1) for _ in range(100)]
    await until(lambda: len(shard.in_flight) == IN_FLIGHT_BYTES_MAX // COMMAND_BYTES)
    light = [appender.append(KEY, memoryview(b"hello"), 2) for _ in range(100)]
    synced = 0
    while not light[-1].done():
        while len(shard.in_flight) <= synced:
            await asyncio.sleep(0)
        shard.in_flight[synced].set_result(None)
        synced += 1
        await asyncio.sleep(0)
    assert sum(each.done() for each in heavy) <= IN_FLIGHT_BYTES_MAX // COMMAND_BYTES + 2
    assert [each.done() for each in heavy] == sorted((each.done() for each in heavy), reverse=True)
    while not all(each.done() for each in heavy):
        for command in shard.in_flight:
            if not command.done():
                command.set_result(None)
        await asyncio.sleep(0)


async def test_in_flight_limit_shrinks_when_small_batches_are_slow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(appender_module, "encode_append_command", lambda batches, *_: batches)
    monkeypatch.setattr(appender_module, "SMALL_PRODUCER_LATENCY_S_MAX", -1.0)
    shard = SlowShard()
    appender = Appender(cast("DataShard", shard), lambda: 0)
    heavy = [appender.append(KEY, memoryview(bytes(COMMAND_BYTES - 100)), 1) for _ in range(80)]

    def waiting() -> list[asyncio.Future[None]]:
        return [command for command in shard.in_flight if not command.done()]

    for has_small, count in ((True, 1), (False, IN_FLIGHT_BYTES_MAX // COMMAND_BYTES + 1)):
        for _ in range(30):
            if has_small:
                appender.append(KEY, memoryview(b"hello"), 2)
            await until(waiting)
            waiting()[0].set_result(None)
        for _ in range(20):
            await asyncio.sleep(0)
        assert len(waiting()) == count
    while not all(each.done() for each in heavy):
        for command in waiting():
            command.set_result(None)
        await asyncio.sleep(0)
