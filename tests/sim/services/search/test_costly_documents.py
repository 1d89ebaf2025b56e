"""An index whose documents are costly to index shares the feeder with the other indexes."""

import asyncio
import json
from functools import partial
from unittest.mock import AsyncMock

import pytest

from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import poll_until
from net.http import parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime.sim import SwarmOptions, run
from services.search.engine.query import All
from services.search.engine.simulated import SimulatedIndex
from services.search.indexing import feeder, writers
from services.search.indexing.local_shard import DIRECTORY

DOCUMENTS = 12
DOCUMENT_S = 10
"""The simulated time that the writer's thread needs for a costly document."""
COPIES = {f"copy{at}": {"type": "text"} for at in range(90)}
TEXT = "x" * 20_000


class Node:
    """A client of one search node, which also records the work of the node's writers."""

    def __init__(self, monkeypatch):
        self.commits = []
        """The number of costly documents in each commit that has any."""
        write = SimulatedIndex.write
        commit = SimulatedIndex.commit

        async def write_and_count(index, changes):
            await write(index, changes)
            self.buffered_max = max(self.buffered_max, count_costly(index))

        async def commit_slowly(index, watermark):
            if count := count_costly(index):
                self.commits.append(count)
                await asyncio.sleep(count * DOCUMENT_S)
            await commit(index, watermark)

        self.buffered_max = 0
        monkeypatch.setattr(SimulatedIndex, "write", write_and_count)
        monkeypatch.setattr(SimulatedIndex, "commit", commit_slowly)

    def run(self, steps, shards=1):
        async def client(runtime):
            self.runtime = runtime
            await poll_until(partial(self.call, "PUT", "/light", {}))
            mappings = {"properties": {"text": {"type": "text", "fields": COPIES}}}
            await self.call("PUT", "/heavy", {"settings": {"number_of_shards": shards}, "mappings": mappings})
            await steps()

        async def main(world):
            self.cluster = SimCluster(world, {"search": 1}, ("client",), {"search": {}})
            self.cluster.boot_all()
            await world.host("client").boot(client)
            assert not self.cluster.broken

        run(1, main, options=SwarmOptions())

    async def call(self, method, path, *lines):
        body = "".join(json.dumps(line) + "\n" for line in lines).encode()
        request = prepare_request(parse_url(f"http://{self.cluster.address('search-1')}{path}"), method, body=body)
        try:
            return json.loads((await fetch(self.runtime.net, request, within_s=120, limits=FetchLimits())).body)
        except FetchFailed:
            return None

    async def load(self, index="heavy", count=DOCUMENTS, text=TEXT):
        lines = [line for at in range(count) for line in ({"index": {"_id": str(at)}}, {"text": text})]
        assert not (await self.call("POST", f"/{index}/_bulk", *lines))["errors"]
        await asyncio.sleep(2)

    async def count(self, index, query=""):
        return (await self.call("GET", f"/{index}/_count{query}"))["count"]


def count_costly(index):
    return sum(len(entry.fields) > len(COPIES) for _, entries in index._pending for entry in entries)


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(feeder, "BUFFERED_BYTES_MAX", 1 << 20)
    return Node(monkeypatch)


def test_another_index_is_fed_between_costly_documents(node):
    async def steps():
        await node.load()
        for count in (1, 2, 3):
            await node.load("light", count, "a")
            await asyncio.sleep(2 * DOCUMENT_S)
            assert await node.count("light") == count
        assert sum(node.commits) < DOCUMENTS
        await asyncio.sleep(DOCUMENTS * DOCUMENT_S)
        assert await node.count("heavy") == DOCUMENTS
        assert node.buffered_max == 1

    node.run(steps)


def test_a_flushed_index_does_not_keep_a_long_load_waiting(node, monkeypatch):
    async def steps():
        await node.load()
        await node.load("light", 8, "a")
        await asyncio.sleep(4 * DOCUMENT_S)
        assert await node.count("light") == 8
        assert sum(node.commits) < DOCUMENTS

    monkeypatch.setattr(writers, "WRITERS_MAX", 1)
    monkeypatch.setattr(feeder, "BATCH_CHANGES_MAX", 4)
    node.run(steps)


@pytest.mark.parametrize("shards", [1, 5])
def test_a_deleted_index_is_not_fed(node, shards):
    async def steps():
        await node.load()
        await node.call("DELETE", "/heavy")
        await asyncio.sleep(DOCUMENTS * DOCUMENT_S)
        assert sum(node.commits) <= shards
        assert not node.cluster.services["search-1"].feeder.shards

    node.run(steps, shards)


def test_a_deleted_index_is_closed_only_after_its_merge(node, monkeypatch):
    async def steps():
        await node.load()
        await node.call("DELETE", "/heavy")
        await asyncio.sleep(3 * DOCUMENT_S)
        close.assert_not_awaited()  # It would keep the feeder waiting for the merge.
        is_merging.return_value = False
        await asyncio.sleep(2)
        assert not node.cluster.services["search-1"].feeder.shards

    monkeypatch.setattr(SimulatedIndex, "is_merging", is_merging := AsyncMock(return_value=True))
    monkeypatch.setattr(SimulatedIndex, "close", close := AsyncMock())
    node.run(steps)


def test_a_flush_publishes_nothing_and_a_crash_after_it_loses_no_document(node):
    async def steps():
        await node.load(text="old")
        await asyncio.sleep(DOCUMENTS * DOCUMENT_S)
        await node.load()
        await asyncio.sleep(3 * DOCUMENT_S)
        assert await node.count("heavy", "?q=text:old") == DOCUMENTS
        for directory in ("", DIRECTORY):  # Otherwise the crash can remove the whole index.
            await node.cluster.members[0].disk.sync_directory(directory)
        node.cluster.members[0].crash()
        node.cluster.boot(node.cluster.members[0])
        await asyncio.sleep(DOCUMENT_S)
        (shard,) = node.cluster.services["search-1"].feeder.shards.values()
        assert (shard.watermark, shard.snapshot.count(All())) == (DOCUMENTS, DOCUMENTS)
        await asyncio.sleep(2 * DOCUMENTS * DOCUMENT_S)
        assert (await node.count("heavy", "?q=text:old"), await node.count("heavy")) == (0, DOCUMENTS)

    node.run(steps)


def test_a_crash_after_a_flush_does_not_end_a_rebuild(node):
    async def steps():
        await node.load()
        await asyncio.sleep(2 * DOCUMENTS * DOCUMENT_S)
        (shard,) = node.cluster.services["search-1"].feeder.shards.values()
        shard.must_rebuild = True
        await asyncio.sleep(3 * DOCUMENT_S)
        assert DOCUMENTS < sum(node.commits) < 2 * DOCUMENTS
        for directory in ("", DIRECTORY):
            await node.cluster.members[0].disk.sync_directory(directory)
        node.cluster.members[0].crash()
        node.cluster.boot(node.cluster.members[0])
        await asyncio.sleep(2 * DOCUMENTS * DOCUMENT_S)
        assert await node.count("heavy") == DOCUMENTS

    node.run(steps)
