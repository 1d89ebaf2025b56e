"""Search after `orrery recover`, which discards the writes that the survivor lacks."""

import asyncio

from cluster.service.members import member_id
from lab.sim.cluster import CLUSTER
from orrery.backup.service import service_backup
from services.search.main import CATALOG_GROUP
from tests.sim.services.search.test_feeder import run_books
from tests.sim.services.test_backup import boot_idle_runtime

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


def test_a_condition_from_before_the_recovery_fails_and_no_log_keeps_its_command():
    async def steps(books):
        await books.add(1, "?refresh")
        books.cluster.world.host(SURVIVOR).kill()
        await asyncio.sleep(5)
        lost = await books.call("PUT", "/_doc/lock", {"owner": "first"})
        await recover(books.cluster, lambda host: host.wipe())
        new = await books.call("PUT", "/_doc/lock?refresh", {"owner": "second"})
        assert (new["_seq_no"], new["_primary_term"]) == (lost["_seq_no"], 2)
        condition = f"/_doc/lock?if_seq_no={new['_seq_no']}&if_primary_term="
        assert (await books.call("PUT", f"{condition}1", {"owner": "first"}))["status"] == 409
        read = await books.call("GET", "/_doc/lock")
        assert (read["_source"], read["_primary_term"]) == ({"owner": "second"}, 2)
        hits = (await books.call("GET", "/_search?seq_no_primary_term=true"))["hits"]["hits"]
        body = {"aggs": {"top": {"top_hits": {"seq_no_primary_term": True}}}}
        hits += (await books.call("POST", "/_search", body))["aggregations"]["top"]["hits"]["hits"]
        assert {each["_primary_term"] for each in hits} == {2}
        assert (await books.call("PUT", f"{condition}2", {"owner": "third"}))["result"] == "updated"

    run_books(steps, nodes=3)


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
