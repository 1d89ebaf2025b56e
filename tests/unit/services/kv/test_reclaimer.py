"""Tests the reclaimer when its engine fails or is replaced during reclamation."""

import asyncio

import pytest

from services.kv.mvcc.leases import LeaseTable
from services.kv.mvcc.store import MvccStore
from services.kv.reclaimer import HistoryReclaimer
from storage.memory import MemoryEngine


class ClosedEngine(MemoryEngine):
    """An engine that was closed because a snapshot replaced it."""

    async def compact(self) -> None:
        raise OSError("the engine is closed")


async def test_defragmentation_continues_on_replacement_engine() -> None:
    old = MvccStore(ClosedEngine(), LeaseTable())
    new = MvccStore(MemoryEngine(), LeaseTable())
    looks = [old, old]
    reclaimer = HistoryReclaimer(lambda: looks.pop() if looks else new)
    waiting = asyncio.create_task(reclaimer.defragment())
    await asyncio.sleep(0)
    running = asyncio.create_task(reclaimer.run())
    async with asyncio.timeout(10):
        await waiting
    running.cancel()


async def test_engine_failure_propagates() -> None:
    store = MvccStore(ClosedEngine(), LeaseTable())
    reclaimer = HistoryReclaimer(lambda: store)
    waiting = asyncio.create_task(reclaimer.defragment())
    await asyncio.sleep(0)
    with pytest.raises(OSError, match="is closed"):
        await reclaimer.run()
    waiting.cancel()
