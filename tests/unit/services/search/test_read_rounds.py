"""Searches share read barriers, but never one that started before them."""

import asyncio
from contextlib import ExitStack

import pytest

from cluster.replica import ReplicaError
from services.search.catalog.model import Catalog, Index
from services.search.coordinator import read_rounds
from services.search.coordinator.read_rounds import ReadRounds
from tests.waiting import until

BOOKS = Index("books", 1, 0, {"number_of_shards": 2}, {}, {"library": {}})
FIRST, SECOND = BOOKS.shard_keys


class Replicas:
    """Records each read, and completes it when the test sets its future."""

    def __init__(self):
        self.catalog_reads = []
        self.barriers = []
        self.rounds = ReadRounds(self.read_catalog, self.read_barrier)

    async def read_catalog(self):
        future = asyncio.get_running_loop().create_future()
        self.catalog_reads.append(future)
        return await future

    async def read_barrier(self, key):
        future = asyncio.get_running_loop().create_future()
        self.barriers.append((key, future))
        await future

    def join(self, name="books"):
        return asyncio.create_task(self.rounds.join(name))

    async def finish_round(self, number):
        await until(lambda: len(self.catalog_reads) > number)
        self.catalog_reads[number].set_result(Catalog(number, {"books": BOOKS}))


@pytest.fixture
async def replicas(monkeypatch):
    monkeypatch.setattr(read_rounds, "ROUND_INTERVAL_S_MAX", 3600)
    replicas = Replicas()
    task = asyncio.create_task(replicas.rounds.run())
    yield replicas
    task.cancel()
    await asyncio.wait([task])


async def test_searches_that_arrive_during_a_round_share_the_next_round(replicas):
    early = replicas.join()
    await until(lambda: replicas.catalog_reads)
    late = [replicas.join() for _ in range(3)]
    await replicas.finish_round(0)
    await replicas.finish_round(1)
    assert [catalog.version for catalog, _ in await asyncio.gather(early, *late)] == [0, 1, 1, 1]
    assert len(replicas.catalog_reads) == 2


async def test_a_round_includes_the_groups_of_an_alias_and_each_fails_separately(replicas):
    await asyncio.gather(replicas.join(), replicas.finish_round(0))
    (_, joined), _ = await asyncio.gather(replicas.join("library"), replicas.finish_round(1))
    barriers = dict(replicas.barriers)
    assert list(barriers) == [FIRST, SECOND]
    barriers[SECOND].set_result(None)
    await replicas.rounds.barrier(SECOND, joined)
    barriers[FIRST].set_exception(ReplicaError("no leader"))
    with pytest.raises(ReplicaError, match="no leader"):
        await replicas.rounds.barrier(FIRST, joined)
    assert len(replicas.barriers) == 2


async def test_a_group_that_the_round_does_not_include_gets_its_own_barrier(replicas):
    (_, joined), _ = await asyncio.gather(replicas.join(), replicas.finish_round(0))
    waiter = asyncio.ensure_future(replicas.rounds.barrier(FIRST, joined))
    await until(lambda: replicas.barriers)
    assert not waiter.done()
    dict(replicas.barriers)[FIRST].set_result(None)
    await waiter


async def test_a_cancelled_search_does_not_affect_the_others(replicas):
    cancelled = replicas.join()
    other = replicas.join()
    await until(lambda: replicas.catalog_reads)
    cancelled.cancel()
    await asyncio.wait([cancelled])
    await replicas.finish_round(0)
    assert (await other)[0].version == 0


async def test_a_backlog_of_searches_on_threads_delays_the_next_round(replicas):
    with ExitStack() as backlog:
        for _ in range(read_rounds.BACKLOG_SEARCHES):
            backlog.enter_context(replicas.rounds.on_thread())
        await asyncio.gather(replicas.join(), replicas.finish_round(0))
        delayed = replicas.join()
        for _ in range(20):
            await asyncio.sleep(0)
        assert len(replicas.catalog_reads) == 1
    await asyncio.gather(delayed, replicas.finish_round(1))


async def test_a_stalled_round_does_not_block_the_next_round(replicas, monkeypatch):
    monkeypatch.setattr(read_rounds, "ROUND_INTERVAL_S_MAX", 0)
    stalled = replicas.join()
    await until(lambda: replicas.catalog_reads)
    (catalog, _), _ = await asyncio.gather(replicas.join(), replicas.finish_round(1))
    assert catalog.version == 1
    replicas.catalog_reads[0].set_exception(ReplicaError("no leader"))
    with pytest.raises(ReplicaError):
        await stalled
