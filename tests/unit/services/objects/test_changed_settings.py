"""A changed setting neither deletes stored data nor reduces its redundancy."""

import asyncio
import shutil

import pytest

from cluster.service.fixed_settings import FILE
from runtime.process import FatalError
from services.objects.data.interface import Redundancy
from services.objects.protection.placement_planner import PlacementPlanner
from tests.unit.services.objects.local_cluster import running_cluster
from tests.unit.services.objects.protection.small_store import SmallStore
from tests.waiting import until

NAMES = ("objects-0", "objects-1", "objects-2")


@pytest.mark.parametrize(("data", "parity", "recodes"), [(6, 2, True), (4, 3, True), (7, 1, False), (8, 0, False)])
async def test_a_wider_code_applies_only_if_it_keeps_the_parity(data, parity, recodes):
    store = SmallStore(drives=8)
    await store.create_bucket()
    assert PlacementPlanner(store.set, Redundancy(data, parity)).plan(await store.put("k")).recodes is recodes


def is_recorded(directory):
    return (directory / FILE).exists() and "metadata_nodes" in (directory / FILE).read_text()


async def expect_exit(running, name, message):
    with pytest.raises((FatalError, ExceptionGroup)) as caught:
        await running.wait_for_exit(name)
    assert message in repr(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("changed", [{"shards": 1}, {"shards": 5}, {"metadata_nodes": NAMES}], ids=str)
async def test_a_node_with_another_fixed_setting_exits(tmp_path, changed):
    async with running_cluster(tmp_path) as running:
        *others, name = NAMES
        await until(lambda: all(is_recorded(tmp_path / each) for each in NAMES))
        await running.stop(name)
        running.configure(name, **changed)
        running.start(name)
        await expect_exit(running, name, "cannot be changed")

        shutil.rmtree(tmp_path / name)
        running.start(name)
        await expect_exit(running, name, "must be the same on every member")
        assert not (tmp_path / name / "metadata").exists()

        for each in others:
            await running.stop(each)
        running.start(name)
        await until(lambda: name in running.services and running.services[name]._scanners)
        for each in others:
            running.start(each)
        await expect_exit(running, name, "must be the same on every member")

        running.configure(name, shards=3, metadata_nodes=())
        running.start(name)
        await until(lambda: is_recorded(tmp_path / name))


@pytest.mark.slow
@pytest.mark.parametrize("shards", [1, 3])
async def test_surplus_shard_directories_prevent_deletions(tmp_path, shards):
    async with running_cluster(tmp_path) as running:
        for name in NAMES:
            await running.stop(name)
            (tmp_path / name / FILE).write_text(f'{{"objects.shards": {shards}}}')
            running.configure(name, shards=shards)
        shutil.rmtree(tmp_path / NAMES[0])
        for name in NAMES:
            running.start(name)
        await until(lambda: all(name in running.services and running.services[name]._scanners for name in NAMES))
        await until(lambda: all(is_recorded(tmp_path / name) for name in NAMES))
        may_delete = [running.services[name]._scanners[0]._has_all_shards for name in NAMES]

        async def have_all_replies():
            await asyncio.gather(*(check() for check in may_delete))
            return all(len(running.services[name]._shard_count._reported) == 2 for name in NAMES)

        await until(have_all_replies)
        for check in may_delete:
            assert await check() is (shards == 3)
        for name in NAMES[1:]:
            await running.stop(name)
        assert await may_delete[0]() is (shards == 3), "the replies of the other members are remembered"


@pytest.mark.slow
async def test_a_drive_after_a_missing_one_stays_in_service(tmp_path):
    async with running_cluster(tmp_path) as running:
        name = next(iter(running.services))
        await running.stop(name)
        shutil.rmtree(tmp_path / name / "drives" / "0")
        running.configure(name, drives=0)
        running.start(name)
        await until(lambda: name in running.services and len(running.services[name]._roster.local) == 1)
