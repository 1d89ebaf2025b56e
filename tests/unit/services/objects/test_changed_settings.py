"""A changed setting neither deletes stored data nor reduces its redundancy."""

import json
import shutil

import pytest

from services.objects.data.interface import Redundancy
from services.objects.protection.placement_planner import PlacementPlanner
from tests.unit.services.objects.local_cluster import running_cluster
from tests.unit.services.objects.protection.small_store import SmallStore
from tests.waiting import until


@pytest.mark.parametrize(("data", "parity", "recodes"), [(6, 2, True), (4, 3, True), (7, 1, False), (8, 0, False)])
async def test_a_wider_code_applies_only_if_it_keeps_the_parity(data, parity, recodes):
    store = SmallStore(drives=8)
    await store.create_bucket()
    assert PlacementPlanner(store.set, Redundancy(data, parity)).plan(await store.put("k")).recodes is recodes


@pytest.mark.slow
async def test_a_node_with_too_few_shards_deletes_no_orphans(tmp_path):
    async with running_cluster(tmp_path) as running:
        first, second, third = running.services

        async def may_delete(name):
            await until(lambda: name in running.services and running.services[name]._scanners)
            return await running.services[name]._scanners[0]._has_all_shards()

        assert await may_delete(third)
        await running.stop(third)
        shutil.rmtree(tmp_path / third)
        running.configure(third, shards=1)
        running.start(third)
        assert not await may_delete(third), "the other members have more shards"
        assert await may_delete(first)
        for name in (first, second):
            await running.stop(name)
        assert not await may_delete(third), "their replies are remembered"

        await running.stop(third)
        identity = json.loads((file := tmp_path / first / "identity.json").read_text())
        assert identity.pop("settings") == {"objects.shards": 3, "objects.metadata_nodes": []}
        file.write_text(json.dumps(identity))  # As release 0.4 writes it.
        running.configure(first, shards=1)
        running.start(first)
        await until(lambda: hasattr(running.services.get(first), "_shard_count"))
        assert not await running.services[first]._shard_count.has_all_shards(), "its directory has more shards"


@pytest.mark.slow
async def test_a_drive_after_a_missing_one_stays_in_service(tmp_path):
    async with running_cluster(tmp_path) as running:
        name = next(iter(running.services))
        await running.stop(name)
        shutil.rmtree(tmp_path / name / "drives" / "0")
        running.configure(name, drives=0)
        running.start(name)
        await until(lambda: name in running.services and len(running.services[name]._roster.local) == 1)
