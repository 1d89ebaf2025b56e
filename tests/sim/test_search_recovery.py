"""Search after `orrery recover`, which discards the writes that the survivor lacks."""

import asyncio

from cluster.service.members import member_id
from lab.sim.cluster import CLUSTER
from orrery.backup.service import service_backup
from services.search.main import CATALOG_GROUP
from tests.sim.test_backup import boot_idle_runtime
from tests.sim.test_search_feeder import run_books

SURVIVOR = "search-3"


async def recover(cluster, lose_data):
    for host in cluster.members:
        if host.process is not None:
            host.kill()
    survivor = cluster.world.host(SURVIVOR)
    for host in cluster.members[:2]:
        lose_data(host)
    await service_backup("search").recover_member(await boot_idle_runtime(survivor), member_id(CLUSTER, SURVIVOR))
    survivor.kill()
    cluster.boot_all()
    await asyncio.sleep(15)


async def counts(books):
    await books.call("POST", "/_refresh")
    return [await books.count(host.name) for host in books.cluster.members]


def test_documents_of_a_lost_mapping_do_not_stop_the_index():
    async def steps(books):
        cluster = books.cluster
        await books.add(2, "?refresh")
        catalog = cluster.services["search-1"].host.replicas[CATALOG_GROUP]
        await cluster.members[0].spawn(_lead(catalog), name="lead")
        survivor = cluster.services[SURVIVOR].host.raft
        receive = survivor.receive
        survivor.receive = lambda messages: receive([each for each in messages if each.group != CATALOG_GROUP])
        assert await books.call("PUT", "/_mapping", {"properties": {"a": {"type": "keyword"}}})
        await books.add(3)
        await asyncio.sleep(1)
        await recover(cluster, lambda host: host.wipe())
        assert "properties" not in (await books.call("GET", "/_mapping"))["books"]["mappings"]
        await books.add(4)
        assert await counts(books) == [9] * 3

    run_books(steps, nodes=3)


async def _lead(replica):
    while not replica.leadership.is_self:
        replica.transfer_leadership(replica.member_id)
        await asyncio.sleep(0.5)


def test_members_that_lost_their_logs_do_not_keep_their_indexes():
    def corrupt_log(host):
        host.disk.flip_bit(min(path for path in host.disk.paths() if "raft/wal/" in path), 8 * 300)

    async def steps(books):
        await books.add(2, "?refresh")
        await asyncio.sleep(1)
        books.cluster.world.host(SURVIVOR).kill()
        await asyncio.sleep(5)
        await books.add(5, "?refresh", text="lost")
        await asyncio.sleep(3)
        await recover(books.cluster, corrupt_log)
        await books.add(1)
        assert await counts(books) == [3] * 3

    run_books(steps, nodes=3)
