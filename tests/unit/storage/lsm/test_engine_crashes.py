"""Tests of the LSM engine against a dict, with random workloads and power loss at every disk operation.

A `Workload` runs random operations on an engine with tiny limits. Each crash test runs a short script once to count the
disk operations, then once per operation with a power loss there. The engine must recover to the last durable state or a
later one.
"""

import random
from contextlib import suppress

import pytest

from runtime.failpoints import arm, disarm_all
from runtime.sim import PowerLost, SimDisk
from storage.engine import Corruption
from tests.unit.storage.lsm.small_engine import Script, levels, new_workload, tiny_options
from tests.unit.storage.lsm.testing.workload import ModelMismatchError, Workload

pytestmark = pytest.mark.slow


async def stop(story: Workload) -> None:
    """Closes the workload's engine, ignoring errors from a power loss."""
    if story.engine is not None:
        with suppress(OSError):
            await story.engine.close()


@pytest.mark.parametrize("seed", range(3))
async def test_workload_with_clean_reopens_matches_model(seed: int) -> None:
    disk = SimDisk(random.Random(seed))
    workload = new_workload(seed, disk, tiny_options())
    await workload.open_engine()
    for _ in range(4):
        await workload.run_steps(250)
        workload.check()
        await workload.run_action("flush")
        await workload.close_engine()
        await workload.open_engine()
        workload.check()
    engine = workload.engine
    assert engine is not None
    await engine.compact()
    workload.check()
    assert len(await levels(disk, "data/lsm")) <= 1
    await workload.close_engine()


@pytest.mark.parametrize("seed", range(12))
async def test_random_crashes_lose_only_unflushed_suffix(seed: int) -> None:
    source = random.Random(seed)
    disk = SimDisk(source)
    workload = new_workload(seed, disk, tiny_options())
    crashes = 0
    while crashes < 6:
        disk.power_lost_at = disk.operations + source.randrange(1, 250)
        try:
            await workload.open_engine()
            await workload.run_steps(400)
            await workload.close_engine()
        except OSError:
            if not disk.power_lost:
                raise
            await stop(workload)
            disk.crash()
            crashes += 1
    await workload.open_engine()
    workload.check()
    await workload.close_engine()


async def flush_script(story: Workload) -> None:
    await story.repeat_action("put", 12)
    await story.run_action("delete_range")
    await story.run_action("merge")
    await story.run_action("flush")
    await story.repeat_action("batch", 3)
    await story.run_action("flush")


async def compaction_script(story: Workload) -> None:
    engine = story.engine
    assert engine is not None
    for _ in range(3):
        await story.repeat_action("put", 15)
        await story.repeat_action("delete", 3)
        await story.run_action("flush")
        await engine.wait_until_idle()
    await story.run_action("compact")


async def manifest_script(story: Workload) -> None:
    for _ in range(5):
        await story.repeat_action("put", 2)
        await story.run_action("flush")


async def checkpoint_script(story: Workload) -> None:
    await story.repeat_action("put", 12)
    await story.run_action("checkpoint")
    await story.repeat_action("put", 5)
    await story.run_action("checkpoint")


SCRIPTS: dict[str, tuple[Script, dict[str, object]]] = {
    "flush": (flush_script, {}),
    "compaction": (compaction_script, {}),
    "manifest": (manifest_script, {"manifest_segment_bytes": 250}),
    "checkpoint": (checkpoint_script, {}),
}


@pytest.mark.parametrize("name", SCRIPTS)
async def test_power_lost_at_every_operation(name: str) -> None:
    seed = 1
    lost = 0
    script, changes = SCRIPTS[name]
    options = tiny_options(**changes)

    async def life(disk: SimDisk) -> Workload:
        workload = new_workload(seed, disk, options)
        try:
            await workload.open_engine()
            await script(workload)
            await workload.close_engine()
        finally:
            await stop(workload)
        return workload

    counting = SimDisk(random.Random(seed))
    await life(counting)
    assert counting.operations > 20
    for number in range(1, counting.operations + 1):
        disk = SimDisk(random.Random(seed * 1000 + number))
        disk.power_lost_at = number
        workload = new_workload(seed, disk, options)
        try:
            await workload.open_engine()
            await script(workload)
            await workload.close_engine()
        except OSError:
            pass
        finally:
            await stop(workload)
        if not disk.power_lost:
            # The logs write marks on timers, so the operation count varies slightly between runs.
            continue
        lost += 1
        disk.crash()
        await workload.open_engine()
        workload.check()
        # The engine must also accept new writes.
        await workload.repeat_action("put", 3)
        await workload.run_action("flush")
        await workload.close_engine()
        await workload.open_engine()
        workload.check()
        await workload.close_engine()
        await check_checkpoints(disk, workload)
    assert lost > counting.operations * 0.9


async def test_crash_tests_detect_disk_that_ignores_syncs() -> None:
    found = 0
    for number in range(1, 60, 3):
        disk = SimDisk(random.Random(number))
        disk.lie_about_sync = True
        disk.power_lost_at = 60 + number
        workload = new_workload(1, disk, tiny_options())
        with suppress(OSError):
            await workload.open_engine()
            await flush_script(workload)
            await workload.close_engine()
        await stop(workload)
        disk.crash()
        disk.lie_about_sync = False
        try:
            await workload.open_engine()
        except (ModelMismatchError, Corruption):
            found += 1
        await stop(workload)
    assert found > 5


async def check_checkpoints(disk: SimDisk, story: Workload) -> None:
    """Checks that each checkpoint is complete, empty or rejected as corrupt, and never partial."""
    for name in await disk.list("data"):
        if name.startswith("checkpoint"):
            with suppress(Corruption):
                copy = await story.open(f"data/{name}")
                assert len(list(copy.scan())) in (0, *story.checkpoint_sizes)
                await copy.close()


@pytest.mark.parametrize(
    "site",
    [
        "lsm.flush.begin",
        "lsm.flush.built",
        "lsm.flush.done",
        "lsm.compact.begin",
        "lsm.compact.built",
        "lsm.compact.done",
        "lsm.before_remove",
        "lsm.table.before_sync",
        "lsm.manifest.before_edit",
        "lsm.manifest.after_edit",
        "lsm.manifest.before_rewrite",
        "lsm.manifest.before_drop",
        "lsm.checkpoint.before_link",
        "lsm.checkpoint.before_manifest",
    ],
)
async def test_a_crash_at_every_failpoint(site: str) -> None:
    hits = 0
    for skip in range(3):
        disk = SimDisk(random.Random(skip))
        workload = new_workload(skip, disk, tiny_options())

        def lose_power(disk: SimDisk = disk) -> None:
            nonlocal hits
            hits += 1
            disk.power_lost = True
            raise PowerLost

        arm(site, lose_power, skip=skip)
        try:
            await workload.open_engine()
            await workload.run_steps(1500)
        except OSError:
            assert disk.power_lost
        finally:
            disarm_all()
            await stop(workload)
        disk.crash()
        await workload.open_engine()
        workload.check()
        await workload.run_steps(50)
        workload.check()
        await workload.close_engine()
    assert hits
