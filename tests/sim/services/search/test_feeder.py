"""Deferred commits, the disk reserve, and the release of memory on idle simulated search nodes."""

import asyncio
import json
from functools import partial
from unittest.mock import AsyncMock, patch

import pytest

from cluster.replica import shards
from cluster.service.full_disks import DELETION_RESERVE_SHARE
from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import poll_until
from net.http import parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime.sim import SwarmOptions, run
from services.search.engine.simulated import SimulatedIndex, SimulatedIndexes, SimulatedSnapshot
from services.search.indexing import batch, feeder, writers
from services.search.indexing.local_shard import IndexState, InvalidTransition, LocalShard
from services.search.store import collector
from services.search.store.records import group_of


class Books:
    """A client of the index `books`, with access to the state of the nodes."""

    def __init__(self, cluster, runtime):
        self.cluster = cluster
        self.runtime = runtime

    async def call(self, method, path, *lines, node="search-1", index="books"):
        body = "".join(json.dumps(line) + "\n" for line in lines).encode()
        request = prepare_request(parse_url(f"http://{self.cluster.address(node)}/{index}{path}"), method, body=body)
        try:
            return json.loads((await fetch(self.runtime.net, request, within_s=120, limits=FetchLimits())).body)
        except FetchFailed:
            return None

    async def add(self, count, query="", text="", node="search-1"):
        assert not (await self.call("POST", "/_bulk" + query, *[{"index": {}}, {"a": text}] * count, node=node))[
            "errors"
        ]

    async def count(self, node="search-1"):
        return (await self.call("GET", "/_count", node=node)).get("count")

    def shard(self, node="search-1"):
        (shard,) = self.cluster.services[node].feeder.shards.values()
        return shard

    def replica(self, node):
        return self.cluster.services[node].groups.shards[group_of(self.shard(node).key)].replica


def run_books(steps, nodes=1, settings=None):
    async def main(world):
        cluster = SimCluster(world, {"search": nodes}, ("client",), {"search": settings or {}})
        cluster.boot_all()

        async def client(runtime):
            books = Books(cluster, runtime)
            await poll_until(partial(books.call, "PUT", "", {"mappings": {"dynamic": False}}))
            await steps(books)

        await world.host("client").boot(client)
        assert not cluster.broken

    run(1, main, options=SwarmOptions())


@pytest.mark.parametrize(("deleted_rows", "size_mib", "is_rebuilt"), [(9, 2, True), (1, 15, False), (9, 200, False)])
def test_only_a_small_idle_index_with_many_deleted_documents_is_rebuilt(deleted_rows, size_mib, is_rebuilt):
    async def steps(books):
        with patch.object(SimulatedSnapshot, "segments", return_value=[("0", 10 - deleted_rows, deleted_rows)]):
            await books.add(10, "?refresh")
            await asyncio.sleep(writers.REBUILD_IDLE_S - 1)
        index = books.shard().index
        with patch.object(SimulatedIndex, "size_bytes", return_value=size_mib << 20):
            await asyncio.sleep(5)
        assert (books.shard().index is not index) == is_rebuilt
        assert await books.count() == 10

    run_books(steps)


async def load(books, seconds):
    """Writes 20 documents a second. Returns the watermarks that the index published meanwhile."""
    watermarks = set()
    for _ in range(4 * seconds):
        await books.add(5)
        await asyncio.sleep(0.25)
        watermarks.update(each.watermark for each in books.cluster.services["search-1"].feeder.shards.values())
    return watermarks - {0}


def test_a_pass_shortly_after_a_commit_does_not_delay_the_next_commit():
    async def steps(books):
        await books.add(1, "?refresh")
        assert await books.count() == 1
        await books.add(1)
        await asyncio.sleep(0.8)
        books.cluster.services["search-1"].feeder.verify(books.shard().key)  # It starts a pass.
        books.shard().must_verify = False
        await asyncio.sleep(0.4)
        assert books.shard().watermark == 2

    run_books(steps)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
def test_a_bulk_load_commits_rarely_until_it_is_searched():
    async def steps(books):
        assert len(await load(books, 15)) == 1
        written = books.shard().position
        assert books.shard().watermark < written <= await books.count()
        assert len(await load(books, 5)) >= 4

    run_books(steps)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
@pytest.mark.parametrize("end", ["pause", "crash"])
def test_deferred_changes_are_committed_after_the_load(end):
    async def steps(books):
        assert not await load(books, 3)
        if end == "crash":
            books.cluster.members[0].crash()
            books.cluster.boot(books.cluster.members[0])
        await asyncio.sleep(3 if end == "pause" else 10)
        assert books.shard().watermark == 60

    run_books(steps)


@pytest.mark.parametrize("event", ["search", "write", "loss"])
def test_an_unused_index_is_suspended_until_it_is_needed(event):
    async def steps(books):
        await books.add(2, "?refresh")
        for _ in range(6):
            assert await books.count() == 2
            await asyncio.sleep(1)
            assert not books.shard().is_suspended
        await asyncio.sleep(4)
        assert (books.shard().snapshot, books.shard().watermark) == (None, 2)
        if event == "write":
            await books.add(1)
            await asyncio.sleep(2)
        elif event == "loss":
            await SimulatedIndexes(books.cluster.members[0].disk).remove(books.shard().directory)
        assert await asyncio.gather(books.count(), books.count()) == [2 + (event == "write")] * 2

    run_books(steps)


@patch.object(writers, "MERGE_S_MAX", 15)
@pytest.mark.parametrize("end", ["merged", "timeout"])
def test_an_unused_writer_stays_open_during_a_merge(end):
    async def steps(books):
        with patch.object(SimulatedIndex, "is_merging", AsyncMock(return_value=True)) as is_merging:
            await books.add(1, "?refresh")
            await asyncio.sleep(8)
            assert books.shard().has_writer
            is_merging.return_value = end == "timeout"
            await asyncio.sleep(2 if end == "merged" else 10)
            assert books.shard().is_suspended

    run_books(steps)


@patch.object(writers, "WRITERS_MAX", 0)
@pytest.mark.parametrize(("is_merging", "limit", "stays_open"), [(True, 1, True), (True, 0, False), (False, 1, False)])
def test_an_excess_writer_is_closed_after_its_commit_unless_it_merges(monkeypatch, is_merging, limit, stays_open):
    async def steps(books):
        await books.add(1, "?refresh")
        assert await books.count() == 1
        assert books.shard().has_writer == stays_open

    monkeypatch.setattr(writers, "MERGING_WRITERS_MAX", limit)
    monkeypatch.setattr(SimulatedIndex, "is_merging", AsyncMock(return_value=is_merging))
    run_books(steps)


def disk_is_low(books):
    """Returns a patch that puts the node below its threshold of free space. Other members would accept the writes."""
    return patch.object(books.cluster.services["search-1"].free_space, "has_space_for", return_value=False)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
def test_a_backlog_waits_for_disk_space_while_the_last_commit_serves():
    async def steps(books):
        await books.add(1, "?refresh")
        assert await books.count() == 1
        with disk_is_low(books):
            await books.add(10)
            await asyncio.sleep(10)
            assert (books.shard().state, await books.count()) == (IndexState.PAUSED, 1)
        await asyncio.sleep(5)
        assert await books.count() == 11

    run_books(steps)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
def test_a_backlog_of_deletions_does_not_wait_for_disk_space():
    async def steps(books):
        await books.add(20, "?refresh")
        assert await books.count() == 20
        with disk_is_low(books):
            await books.call("POST", "/_delete_by_query?refresh", {"query": {"match_all": {}}})
            assert await books.count() == 0

    run_books(steps)


@pytest.mark.parametrize("shard_count", [1, 4])
@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
def test_writers_buffer_no_more_documents_than_fit_on_the_disk(monkeypatch, shard_count):
    free_bytes = 100_000
    text = "x" * 1000
    write = SimulatedIndex.write
    indexes = set()
    buffered_bytes = []

    async def measuring_write(index, changes):
        await write(index, changes)
        indexes.add(index)
        buffered_bytes.append(len(text) * sum(len(written._pending) for written in indexes))

    async def steps(books):
        free_space = books.cluster.services["search-1"].free_space
        monkeypatch.setattr(free_space, "has_space_for", lambda size, **_: size <= free_bytes)
        await books.call("PUT", "", {"settings": {"number_of_shards": shard_count}}, index="logs")
        await books.call("POST", "/_bulk?refresh", *[{"index": {}}, {"a": text}] * 300, index="logs")
        assert (await books.call("GET", "/_count", index="logs"))["count"] == 300
        assert max(buffered_bytes) < free_bytes / 2

    monkeypatch.setattr(SimulatedIndex, "write", measuring_write)
    run_books(steps)


def test_records_are_flushed_before_they_outgrow_the_unreserved_space(monkeypatch):
    free_bytes = 50_000

    async def steps(books):
        free_space = books.cluster.services["search-1"].free_space
        monkeypatch.setattr(free_space, "has_space_for", lambda size, **_: size <= free_bytes)
        for _ in range(20):
            await books.add(10, text="x" * 1000)
        await asyncio.sleep(1)
        assert books.replica("search-1").group.since_snapshot.size_bytes < 2 * free_bytes

    run_books(steps)


def test_a_closed_index_cannot_get_a_writer():
    with pytest.raises(InvalidTransition, match="CLOSED to BUFFERING"):
        LocalShard(b"key").enter(IndexState.BUFFERING)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
def test_a_wide_index_is_flushed_before_its_norms_take_much_memory(monkeypatch):
    commit = SimulatedIndex.commit
    sizes = []

    async def counting_commit(index, watermark):
        sizes.append(len(index._pending))
        await commit(index, watermark)

    async def steps(books):
        await books.add(100, "?refresh")
        assert await books.count() == 100
        assert 8 <= max(sizes) < 16

    monkeypatch.setattr(SimulatedIndex, "entry_bytes", feeder.BUFFERED_BYTES_MAX // 8)
    monkeypatch.setattr(SimulatedIndex, "commit", counting_commit)
    run_books(steps)


def test_a_low_disk_closes_a_writer_that_seems_to_merge(monkeypatch):
    async def steps(books):
        await books.add(1, "?refresh")
        await asyncio.sleep(5)
        assert books.shard().is_merging
        with disk_is_low(books):
            await asyncio.sleep(2)
            assert not books.shard().has_writer

    monkeypatch.setattr(SimulatedIndex, "is_merging", AsyncMock(return_value=True))
    run_books(steps)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
def test_a_merge_that_fails_during_a_pause_discards_no_progress(monkeypatch):
    write = SimulatedIndex.write

    async def steps(books):
        free_space = books.cluster.services["search-1"].free_space

        async def write_and_fill_disk(index, changes):
            await write(index, changes)
            monkeypatch.setattr(free_space, "has_space_for", lambda *_, **__: False)

        await books.add(1, "?refresh")
        assert await books.count() == 1
        monkeypatch.setattr(SimulatedIndex, "write", write_and_fill_disk)
        monkeypatch.setattr(SimulatedIndex, "close", AsyncMock(side_effect=OSError("No space left on device")))
        await books.add(20)
        await asyncio.sleep(5)
        assert (books.shard().state, books.shard().position) == (IndexState.PAUSED, 5)

    run_books(steps)


def test_a_failed_commit_is_rarely_repeated_on_a_full_disk():
    async def steps(books):
        await books.add(1, "?refresh")
        assert await books.count() == 1
        await books.add(1)
        with (
            patch.object(books.cluster.services["search-1"].free_space, "reject_reason", "the disk is full"),
            patch.object(SimulatedIndex, "commit", AsyncMock(side_effect=OSError("No space left on device"))) as commit,
        ):
            await asyncio.sleep(20)
            assert (commit.call_count, await books.count()) == (1, 1)
        await asyncio.sleep(feeder.FULL_DISK_RETRY_PAUSE_S)
        assert await books.count() == 2

    run_books(steps)


def test_the_snapshot_serves_while_a_failed_rebuild_is_repeated():
    async def steps(books):
        await books.add(3, "?refresh")
        assert await books.count() == 3
        with patch.object(SimulatedIndex, "commit", AsyncMock(side_effect=OSError("failed"))) as commit:
            books.shard().must_rebuild = True
            for _ in range(10):
                await asyncio.sleep(1)
                assert await books.count() == 3
        assert commit.call_count > 1
        await books.add(1, "?refresh")
        assert await books.count() == 4

    run_books(steps)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("is_exhausted", [False, True])
def test_a_partial_index_is_deleted_only_if_deletions_need_its_space(monkeypatch, has_snapshot, is_exhausted):
    write = SimulatedIndex.write

    def has_space_only_for_deletions(size, reserve_share=0.0):
        return reserve_share >= DELETION_RESERVE_SHARE

    async def steps(books):
        free_space = books.cluster.services["search-1"].free_space

        async def write_and_fill_disk(index, changes):
            await write(index, changes)
            monkeypatch.setattr(free_space, "has_space_for", has_space_only_for_deletions)

        if has_snapshot:
            await books.add(20, "?refresh")
            assert await books.count() == 20
            books.shard().must_rebuild = True
        monkeypatch.setattr(SimulatedIndex, "write", write_and_fill_disk)
        await books.add(20)
        await asyncio.sleep(5)
        disk = books.cluster.members[0].disk
        assert (books.shard().snapshot, books.shard().position) == (None, 4)
        assert await disk.exists(f"{books.shard().directory}/index")
        if is_exhausted:
            monkeypatch.setattr(type(free_space), "is_exhausted", True)
        else:
            monkeypatch.setattr(free_space, "has_space_for", lambda *_, **__: False)
        await asyncio.sleep(5)
        assert not await disk.exists(f"{books.shard().directory}/index")
        monkeypatch.undo()
        await asyncio.sleep(30)
        assert await books.count() == (40 if has_snapshot else 20)

    run_books(steps)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
@patch.object(feeder, "BUFFERED_BYTES_MAX", 1)
@patch.object(collector, "TOMBSTONE_RETENTION_S", 1.0)
def test_a_document_that_is_deleted_during_an_interrupted_build_does_not_return():
    write = SimulatedIndex.write

    async def write_only_to_empty_index(index, changes):
        if index.snapshot.row_count:
            raise OSError("failed")
        await write(index, changes)

    async def steps(books):
        lines = [line for number in range(10) for line in ({"index": {"_id": str(number)}}, {})]
        with patch.object(SimulatedIndex, "write", write_only_to_empty_index):
            await books.call("POST", "/_bulk", *lines)
            await asyncio.sleep(5)
            assert (await books.call("DELETE", "/_doc/0"))["result"] == "deleted"
            await books.add(1, "?refresh")  # The last change of a shard is never purged.
            await asyncio.sleep(10)
        await asyncio.sleep(5)
        assert await books.count() == 10

    run_books(steps)


@patch.object(feeder, "BATCH_CHANGES_MAX", 4)
def test_the_backlog_of_an_index_with_many_shards_does_not_delay_that_of_another_index():
    write = SimulatedIndex.write

    async def write_slowly(index, changes):
        await asyncio.sleep(0.1)
        await write(index, changes)

    async def steps(books):
        await books.call("PUT", "", {"settings": {"number_of_shards": 2 * writers.WRITERS_MAX}}, index="logs")
        with patch.object(SimulatedIndex, "write", write_slowly):
            await books.call("POST", "/_bulk", *[{"index": {}}, {}] * 2000, index="logs")
            await asyncio.sleep(2)
            await books.add(10, "?refresh")
            response = await books.call("GET", "/_search?timeout=5s")
            assert len(response["hits"]["hits"]) == 10

    run_books(steps)


def test_a_search_with_a_short_timeout_reopens_a_suspended_index():
    resume = SimulatedIndex.resume

    async def resume_slowly(index):
        await asyncio.sleep(0.05)
        await resume(index)

    async def steps(books):
        await books.add(2, "?refresh")
        await asyncio.sleep(10)
        assert books.shard().is_suspended
        with patch.object(SimulatedIndex, "resume", resume_slowly):
            assert len((await books.call("GET", "/_search?timeout=10ms"))["hits"]["hits"]) == 2

    run_books(steps)


@patch.object(feeder, "SCRUB_INTERVAL_S", 20)
def test_a_suspended_index_that_fails_the_scrub_is_not_reopened_without_verification():
    async def steps(books):
        await books.add(2, "?refresh")
        await asyncio.sleep(10)
        await SimulatedIndexes(books.cluster.members[0].disk).remove(books.shard().directory)
        with patch.object(SimulatedIndex, "resume", resume := AsyncMock(side_effect=OSError)):
            await asyncio.sleep(20)
        assert (books.shard().watermark, resume.await_count) == (2, 0)
        assert await books.count() == 2

    run_books(steps)


def test_a_deletion_becomes_searchable_when_little_of_the_reserve_is_left():
    async def steps(books):
        await books.call("PUT", "/_doc/1?refresh", {})
        disk = books.cluster.members[0].disk
        disk.capacity_bytes = disk.used_bytes + disk.used_bytes // 2
        await asyncio.sleep(11)
        assert (await books.call("PUT", "/_doc/2", {}))["status"] == 429
        assert (await books.call("DELETE", "/_doc/1?refresh"))["result"] == "deleted"
        assert await books.count() == 0

    run_books(steps, settings={"disk.kept_free_share": 0.95})


@patch.object(shards, "IDLE_LOG_BYTES_MAX", 10_000)
def test_a_follower_that_dropped_its_log_becomes_leader_and_updates_a_lagging_member():
    async def steps(books):
        cluster = books.cluster
        *others, lagging = cluster.members
        await books.add(1, "?refresh")
        lagging.crash()
        await asyncio.sleep(20)
        await books.add(20, "?refresh", "x" * 1000)
        await asyncio.sleep(10)
        follower, leader = sorted(others, key=lambda host: books.replica(host.name).leadership.is_self)
        assert books.replica(follower.name).group.log.size_bytes < 1000
        leader.crash()
        cluster.boot(lagging)
        await asyncio.sleep(20)
        await books.add(1, "?refresh", node=lagging.name)
        assert [await books.count(host.name) for host in (lagging, follower)] == [22, 22]
        assert books.shard(lagging.name).watermark == 22

    run_books(steps, nodes=3)


@patch.object(shards, "IDLE_LOG_BYTES_MAX", 10_000)
def test_an_idle_node_releases_its_log_once_unless_a_member_needs_it():
    async def steps(books):
        cluster = books.cluster
        nodes = [*books.cluster.nodes]
        await books.add(20, "?refresh", "x" * 1000)
        await asyncio.sleep(20)
        assert [books.replica(node).group.log.size_bytes < 1000 for node in nodes] == [True] * 3
        releases = release.await_count
        await asyncio.sleep(20)
        assert release.await_count == releases >= 3

        (leader,) = (node for node in nodes if books.replica(node).leadership.is_self)
        victim = next(host for host in cluster.members if host.name != leader)
        victim.crash()
        await books.add(20, "?refresh", "x" * 1000, node=leader)
        await asyncio.sleep(20)
        assert books.replica(leader).group.log.size_bytes > 20_000
        for host in cluster.members:
            host.crash()
            cluster.boot(host)
        await asyncio.sleep(20)
        assert [await books.count(node) for node in nodes] == [40] * 3

    with patch.object(SimulatedIndexes, "release_memory", release := AsyncMock()):
        run_books(steps, nodes=3)


@patch.object(writers, "SUSPEND_S_PER_DOCUMENT", 1.0)
def test_an_idle_node_releases_memory_again_when_it_suspends_a_large_index():
    async def steps(books):
        await books.add(20, "?refresh")
        await asyncio.sleep(10)
        releases = release.await_count
        assert not books.shard("search-1").is_suspended
        await asyncio.sleep(20)
        assert (books.shard("search-1").is_suspended, release.await_count) == (True, releases + 1)

    with patch.object(SimulatedIndexes, "release_memory", release := AsyncMock()):
        run_books(steps, nodes=1)


@pytest.mark.parametrize(("owner", "name"), [(batch, "index_entries"), (feeder.Feeder, "_pause_s")])
def test_feeder_reports_an_unexpected_error_and_loses_no_document(owner, name):
    async def steps(books):
        jobs = books.cluster.services["search-1"].process.jobs
        jobs.fail_fast = False
        await books.add(3, "?refresh=true")
        with patch.object(owner, name, side_effect=OverflowError):
            await books.add(4)
            await asyncio.sleep(5)
        assert "'feeder'" in jobs.notices()[0]
        await asyncio.sleep(30)
        assert await books.count() == 7

    run_books(steps)
