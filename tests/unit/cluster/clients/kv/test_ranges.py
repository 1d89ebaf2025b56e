"""Tests of paginated range reads, for any range size and value size."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from cluster.clients.kv import KvClient, KvRefused, prefix_end
from cluster.clients.kv.ranges import FIRST_PAGE_RECORDS, PAGE_BYTES, PAGE_RECORDS_MAX, PageSize
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest, RangeResponse
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.local_kv import LocalNode

PUT_CONCURRENCY = 8
ALL = RangeRequest(key=b"a/", range_end=prefix_end(b"a/"))


@pytest.fixture
async def node() -> AsyncIterator[LocalNode]:
    async with LocalNode.start(clock=SystemClock(), random=SystemRandomness()) as node:
        yield node


@pytest.fixture
async def kv(node: LocalNode) -> AsyncIterator[KvClient]:
    kv = KvClient([node.address], net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock())
    yield kv
    await kv.close()


async def fill(node: LocalNode, sizes: list[int]) -> list[bytes]:
    keys = [b"a/%05d" % number for number in range(len(sizes))]
    puts = [PutRequest(key=key, value=b"x" * size) for key, size in zip(keys, sizes, strict=True)]
    for first in range(0, len(puts), PUT_CONCURRENCY):
        await asyncio.gather(*map(node.kv.Put, puts[first : first + PUT_CONCURRENCY]))
    return keys


def keys_of(pages: list[RangeResponse]) -> list[bytes]:
    return [pair.key for page in pages for pair in page.kvs]


@pytest.mark.slow
async def test_page_size_stays_bounded_as_values_grow(node: LocalNode, kv: KvClient) -> None:
    """The small values raise the page's key limit, and the large values that follow exceed the response size limit."""
    keys = await fill(node, [10] * 300 + [2400] * 1000 + [1_400_000] * 12 + [10] * 20)
    pages = [page async for page in kv.pages(ALL)]
    assert keys_of(pages) == keys
    assert max(page.ByteSize() for page in pages) <= 8 * PAGE_BYTES
    assert kv.failures == 0


async def test_small_or_empty_range_takes_one_round_trip(node: LocalNode, kv: KvClient) -> None:
    assert [len(page.kvs) async for page in kv.pages(ALL)] == [0]
    keys = await fill(node, [100] * FIRST_PAGE_RECORDS)
    pages = [page async for page in kv.pages(ALL)]
    assert len(pages) == 1
    assert keys_of(pages) == keys


async def test_limit_applies_across_pages(node: LocalNode, kv: KvClient) -> None:
    keys = await fill(node, [10] * 300)
    for limit in (1, FIRST_PAGE_RECORDS, 200, 300, 400):
        pages = [page async for page in kv.pages(RangeRequest(key=b"a/", range_end=b"a0", limit=limit))]
        assert keys_of(pages) == keys[:limit]


async def test_all_pages_share_one_revision(node: LocalNode, kv: KvClient) -> None:
    keys = await fill(node, [10] * 300)
    pages = []
    async for page in kv.pages(ALL):
        pages.append(page)
        await node.kv.Put(PutRequest(key=b"a/99999"))
    assert len(pages) == 2
    assert keys_of(pages) == keys


async def test_compaction_during_pagination_raises(node: LocalNode, kv: KvClient) -> None:
    await fill(node, [10] * 300)
    pages = kv.pages(ALL)
    await anext(pages)
    written = await node.kv.Put(PutRequest(key=b"b"))
    await node.kv.Compact(CompactionRequest(revision=written.header.revision))
    with pytest.raises(KvRefused, match="compacted"):
        await anext(pages)


def test_page_size_adapts_to_record_size() -> None:
    size = PageSize()
    size.record_page(128, 128 * 100)
    assert size.records == PAGE_RECORDS_MAX
    size.record_page(1000, 1000 * PAGE_BYTES // 200)
    assert size.records == 200
    size.record_page(1, 2 * PAGE_BYTES)
    assert size.records == 1
    size.shrink()
    assert size.records == 1
