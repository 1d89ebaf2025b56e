"""Tests each storage engine with a failed sync, then a restart without a reboot, and then a power loss.

After the restart, the page cache still holds data that the device lacks (redb issue 450, Pebble issue 984). Everything
that the engine recovers or acknowledges from then on must survive the power loss.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count

import pytest

from runtime import SyncFailed
from runtime.sim import SeededRandomness, SimDisk
from storage.btree import BTreeEngine
from storage.engine import DurableEngine
from storage.lsm import LsmEngine
from tests.unit.storage.volume.stores import FrozenClock, key, open_store
from tests.unit.storage.wal.test_wal import open_wal

VALUE = b"v" * 1500
SEEDS = 4

Opened = tuple[set[bytes], Callable[[bytes], Awaitable[None]]]
"""The keys that an engine recovered, and a function that durably adds a key."""


class FailingDisk(SimDisk):
    """A disk on which one sync of a file or a directory fails, after `syncs_left` successful ones."""

    syncs_left = -1

    def _maybe_fail_sync(self) -> None:
        self.fail_syncs = int(self.syncs_left == 0)
        self.syncs_left -= 1
        super()._maybe_fail_sync()


async def recover_wal(disk: SimDisk) -> Opened:
    wal, found = await open_wal(disk)

    async def add(name: bytes) -> None:
        wal.sync_policy.is_inline = True
        if not wal.try_append_inline([name + VALUE]):
            await wal.append([name + VALUE])

    return {record.removesuffix(VALUE) for record in found.values()}, add


async def recover_volumes(disk: SimDisk) -> Opened:
    store = await open_store(disk, volume_bytes_max=3000, reserve_bytes=0)
    assert store.damaged == []
    names = {needle.key for needle in store.list_needles_after(b"", 100)}
    for name in names:
        assert bytes(await store.get(name)) == VALUE

    async def add(name: bytes) -> None:
        await store.put(name, 0, [VALUE])

    return names, add


def read_engine(engine: DurableEngine) -> Opened:
    async def add(name: bytes) -> None:
        engine.put(name, VALUE)
        await engine.flush()

    return {name for name, value in engine.scan() if value == VALUE}, add


async def recover_btree(disk: SimDisk) -> Opened:
    return read_engine(await BTreeEngine.open(disk, "data/tree"))


async def recover_lsm(disk: SimDisk) -> Opened:
    source = SeededRandomness(random.Random(disk.operations))
    return read_engine(await LsmEngine.open(disk, "data/lsm", clock=FrozenClock(), random=source))


async def exit_process(disk: SimDisk) -> None:
    disk.simulate_process_exit()
    while True:
        await asyncio.sleep(0)  # The callback of a finished task may start another task.
        for timer in asyncio.get_running_loop()._scheduled:  # So may the timer of an abandoned engine.
            timer.cancel()
        if not (tasks := asyncio.all_tasks() - {asyncio.current_task()}):
            return
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.parametrize("writes_after_restart", [False, True])
@pytest.mark.parametrize("recover", [recover_wal, recover_volumes, recover_btree, recover_lsm])
async def test_state_recovered_after_any_failed_sync_is_durable(
    recover: Callable[[SimDisk], Awaitable[Opened]], writes_after_restart: bool
) -> None:
    for seed in count():
        disk = FailingDisk(random.Random(seed))
        disk.syncs_left = seed // SEEDS
        acknowledged = set()
        with suppress(SyncFailed):
            _, add = await recover(disk)
            for number in range(3):
                await add(key(number))
                acknowledged.add(key(number))
        await exit_process(disk)
        if disk.syncs_left >= 0:
            assert len(acknowledged) == 3
            return
        expected, add = await recover(disk)
        assert expected >= acknowledged
        if writes_after_restart:
            await add(key(9))
            expected.add(key(9))
        await exit_process(disk)
        disk.crash()
        assert (await recover(disk))[0] == expected, seed


async def test_wal_acknowledges_nothing_after_a_concurrent_background_sync_fails() -> None:
    """Linux reports a writeback error to only one of the syncs of a descriptor."""
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    await wal.append([VALUE], sync=False)
    disk.fail_syncs = 1
    appended = wal.append([b"synced"])
    wal._start_background_sync()
    with pytest.raises(SyncFailed):
        await appended
