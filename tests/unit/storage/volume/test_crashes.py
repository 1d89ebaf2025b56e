"""Tests that a crash neither loses acknowledged puts nor resurrects deleted keys.

A seeded script runs concurrent puts, deletes, vacuums and scrubs on small volumes, on a SimDisk that loses power at a
chosen operation. The model keeps each key's allowed values: the last acknowledged one and those of later writes. After
the crash, and possibly a second one, the store must return an allowed value for every key and must not report torn
writes as corruption. As a control, one test disables syncs and expects these checks to fail.
"""

import asyncio
import random
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from runtime.failpoints import arm, disarm_all, registered_names
from runtime.sim import SimDisk
from storage.volume import VolumeStore
from tests.unit.storage.volume.stores import key, open_store

pytestmark = pytest.mark.slow

KEYS = 12


@dataclass
class Model:
    """The allowed values of each key. None means that the key is absent."""

    possible: dict[int, set[bytes | None]] = field(default_factory=lambda: defaultdict(lambda: {None}))

    async def check(self, store: VolumeStore) -> None:
        assert store.damaged == []
        for number in range(KEYS):
            found = bytes(await store.get(key(number))) if store.stat(key(number)) else None
            assert found in self.possible[number], number
            # The recovered value must be durable from now on.
            self.possible[number] = {found}
        there = [key(number) for number in range(KEYS) if self.possible[number] != {None}]
        assert [each.key for each in store.list_needles_after(b"", KEYS)] == there


async def put(store: VolumeStore, story: Model, number: int, data: bytes) -> None:
    if story.possible[number] == {None}:
        story.possible[number].add(data)
        await store.put(key(number), 0, [data[:50], data[50:]])
        story.possible[number] = {data}


async def delete(store: VolumeStore, story: Model, number: int) -> None:
    story.possible[number].add(None)
    await store.delete([key(number)])
    story.possible[number] = {None}


async def rewrite(store: VolumeStore, story: Model, number: int, data: bytes) -> None:
    """Writes a key while the deletion of its previous value is not yet durable."""
    story.possible[number] |= {None, data}
    await asyncio.gather(store.delete([key(number)]), store.put(key(number), 0, [data]))
    story.possible[number] = {data}


async def verify(store: VolumeStore) -> None:
    async for _, damaged in store.scrub(bytes_per_s=1e12):
        assert damaged == []


async def run_workload(disk: SimDisk, story: Model, seed: int, steps: int) -> None:
    """Runs the seeded workload. Raises OSError if the disk fails."""
    source = random.Random(seed)
    store = await open_store(disk, volume_bytes_max=1500, reserve_bytes=0)
    await story.check(store)
    background: list[asyncio.Task[object]] = []
    try:
        for _ in range(steps):
            numbers = source.sample(range(KEYS), 4)
            changes = []
            for number in numbers:
                data = source.randbytes(source.choice((0, 1, 60, 400, 700)))
                if source.random() < 0.3:
                    changes.append(delete(store, story, number))
                else:
                    changes.append(source.choice((put, rewrite))(store, story, number, data))
            if source.random() < 0.3:
                background.append(asyncio.create_task(verify(store)))
            if source.random() < 0.7 and all(task.done() for task in background):
                background.append(asyncio.create_task(store.vacuum(garbage_share=0.1, bytes_per_s=1e12)))
            for result in await asyncio.gather(*changes, return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result
            if source.random() < 0.1:
                await asyncio.gather(*background)
                await store.close()
                store = await open_store(disk, volume_bytes_max=1500, reserve_bytes=0)
                await story.check(store)
        await asyncio.gather(*background)
        await story.check(store)
        await store.close()
    finally:
        for task in background:
            task.cancel()
        await asyncio.gather(*background, return_exceptions=True)


@pytest.mark.parametrize("site", [site for site in registered_names() if site.startswith("volume.")])
async def test_power_is_lost_at_every_failpoint(site: str) -> None:
    for skip in range(4):
        disk = SimDisk(random.Random(skip))
        model = Model()

        def lose(disk: SimDisk = disk) -> None:
            disk.power_lost = True

        arm(site, lose, skip=skip)
        with suppress(OSError):
            for seed in range(10):
                await run_workload(disk, model, seed, 12)
        disarm_all()
        assert disk.power_lost, "the story passes it"
        disk.crash()
        await model.check(await open_store(disk))


async def run_until_power_loss(seed: int, lost_at: int, lost_again_at: int, *, lie: bool = False) -> bool:
    """Runs the workload twice, each time until a crash, then checks the store. Returns whether the first run lost
    power.
    """
    disk = SimDisk(random.Random(seed * 7919 + lost_at))
    disk.lie_about_sync = lie
    model = Model()
    lost = False
    for life, limit in enumerate((lost_at, lost_again_at)):
        disk.power_lost_at = disk.operations + limit
        try:
            await run_workload(disk, model, seed + life, 12)
        except OSError:
            assert disk.power_lost
            lost = lost or life == 0
        disk.crash()
    await model.check(await open_store(disk))
    return lost


@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 20), lost_at=st.integers(1, 250), lost_again_at=st.integers(1, 250))
def test_random_crashes_lose_no_acknowledged_write(seed: int, lost_at: int, lost_again_at: int) -> None:
    asyncio.run(run_until_power_loss(seed, lost_at, lost_again_at))


@pytest.mark.parametrize("seed", range(4))
async def test_power_is_lost_at_every_operation(seed: int) -> None:
    lost_at = 1
    while await run_until_power_loss(seed, lost_at, 5 + lost_at * 7 % 60):
        lost_at += 1 if lost_at < 30 else 3
    assert lost_at > 100


async def test_without_syncs_the_check_fails() -> None:
    async def run() -> None:
        for lost_at in range(20, 200, 5):
            await run_until_power_loss(1, lost_at, 50, lie=True)

    with pytest.raises(AssertionError):
        await run()
