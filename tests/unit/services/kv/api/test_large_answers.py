"""Tests small requests with large responses.

Oversized requests are rejected before they execute. Other large responses are delivered without blocking other clients.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable

import pytest
from google.protobuf.message import Message
from grpc import StatusCode, aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from runtime.real import SystemClock, SystemRandomness
from services.kv.config import KvSection
from services.kv.errors import ANSWER_TOO_LARGE
from services.kv.mvcc.responses import Steps, run_to_completion
from services.kv.step_scheduler import StepScheduler
from tests.local_kv import LocalNode

VALUE = bytes(100_000)
KEYS = 30
LOW = b"large/"
HIGH = b"large0"
RESPONSE_BYTES_MAX = 4 * 1024 * 1024
"""Enough for one response with all keys, but not for two."""


@pytest.fixture
async def small() -> AsyncIterator[LocalNode]:
    """A member with a low response limit, and more data than fits in one request."""
    settings = KvSection(answer_bytes_max=RESPONSE_BYTES_MAX)
    async with LocalNode.start(clock=SystemClock(), random=SystemRandomness(), settings=settings) as node:
        for number in range(KEYS):
            await node.kv.Put(PutRequest(key=b"large/%03d" % number, value=VALUE))
        yield node


async def is_refused(call: Awaitable[Message]) -> bool:
    try:
        await call
    except aio.AioRpcError as error:
        if error.code() is not StatusCode.RESOURCE_EXHAUSTED:
            raise
        return error.details() == ANSWER_TOO_LARGE.message
    return False


async def next_of(watch: "aio.StreamStreamCall[WatchRequest, WatchResponse]") -> WatchResponse:
    response = await watch.read()
    assert isinstance(response, WatchResponse)
    return response


async def test_responses_may_exceed_request_size_limit(small: LocalNode) -> None:
    response = await small.kv.Range(RangeRequest(key=LOW, range_end=HIGH))
    assert [pair.value for pair in response.kvs] == [VALUE] * KEYS
    deleted = await small.kv.DeleteRange(DeleteRangeRequest(key=LOW, range_end=HIGH, prev_kv=True))
    assert list(deleted.prev_kvs) == list(response.kvs)
    assert (await small.kv.Range(RangeRequest(key=LOW, range_end=HIGH))).count == 0


async def test_txn_with_oversized_response_is_rejected_before_execution(small: LocalNode) -> None:
    ranged = RequestOp(request_range=RangeRequest(key=LOW, range_end=HIGH))
    deleted = RequestOp(request_delete_range=DeleteRangeRequest(key=LOW, range_end=HIGH, prev_kv=True))
    put = RequestOp(request_put=PutRequest(key=b"a", value=b"1"))
    before = (small.machine.store.revision, len(small.replica.log))
    assert await is_refused(small.kv.Txn(TxnRequest(success=[ranged, ranged])))
    assert await is_refused(small.kv.Txn(TxnRequest(success=[ranged, ranged, put])))
    assert await is_refused(small.kv.Txn(TxnRequest(success=[ranged, deleted])))
    assert await is_refused(
        small.kv.Txn(TxnRequest(success=[ranged, RequestOp(request_txn=TxnRequest(success=[ranged, put]))]))
    )
    assert (small.machine.store.revision, len(small.replica.log)) == before
    # The untaken branch and keys beyond a range's limit do not count.
    few = RequestOp(request_range=RangeRequest(key=LOW, range_end=HIGH, limit=5))
    assert not await is_refused(small.kv.Txn(TxnRequest(success=[few, few, put], failure=[ranged, ranged])))


async def test_delete_with_oversized_prev_kvs_deletes_nothing(small: LocalNode) -> None:
    for number in range(KEYS):
        await small.kv.Put(PutRequest(key=b"large/more/%03d" % number, value=VALUE))
    assert await is_refused(small.kv.DeleteRange(DeleteRangeRequest(key=LOW, range_end=HIGH, prev_kv=True)))
    assert (await small.kv.Range(RangeRequest(key=LOW, range_end=HIGH, count_only=True))).count == 2 * KEYS
    assert (await small.kv.DeleteRange(DeleteRangeRequest(key=LOW, range_end=HIGH))).deleted == 2 * KEYS


@pytest.mark.slow
@pytest.mark.parametrize("fragment", [False, True])
@pytest.mark.parametrize("resumes", [False, True])
async def test_large_revision_reaches_watchers(small: LocalNode, fragment: bool, resumes: bool) -> None:
    watch = small.watch.Watch()
    create = WatchCreateRequest(key=LOW, range_end=HIGH, prev_kv=True, fragment=fragment)
    if not resumes:
        await watch.write(WatchRequest(create_request=create))
        assert (await next_of(watch)).created
    revision = (await small.kv.DeleteRange(DeleteRangeRequest(key=LOW, range_end=HIGH))).header.revision
    if resumes:
        create.start_revision = revision
        await watch.write(WatchRequest(create_request=create))
        assert (await next_of(watch)).created
    events: list[Event] = []
    parts = 0
    while len(events) < KEYS:
        response = await next_of(watch)
        events += response.events
        parts += 1
        assert response.fragment == (len(events) < KEYS)
    assert (parts > 1) == fragment
    assert [event.prev_kv.value for event in events] == [VALUE] * KEYS
    assert {event.kv.mod_revision for event in events} == {revision}
    watch.cancel()


async def test_incremental_range_is_consistent_under_writes(node: LocalNode) -> None:
    keys = [b"k/%05d" % number for number in range(5000)]
    for start in range(0, len(keys), 100):
        ops = [RequestOp(request_put=PutRequest(key=key, value=b"old")) for key in keys[start : start + 100]]
        await node.kv.Txn(TxnRequest(success=ops))
    revision = node.machine.store.revision
    reading = asyncio.ensure_future(node.kv.Range(RangeRequest(key=b"k/", range_end=b"k0", keys_only=True)))
    both = asyncio.ensure_future(node.kv.Range(RangeRequest(key=b"k/", range_end=b"k0")))
    writes = 0
    while not (reading.done() and both.done()):
        await node.kv.Put(PutRequest(key=keys[writes % len(keys)], value=b"new"))
        await node.kv.DeleteRange(DeleteRangeRequest(key=keys[-1 - writes % len(keys)]))
        writes += 1
    for response in (await reading, await both):
        seen = response.header.revision
        assert revision <= seen
        assert response.count == len(response.kvs)
        again = await node.kv.Range(RangeRequest(key=b"k/", range_end=b"k0", revision=seen))
        assert [pair.mod_revision for pair in again.kvs] == [pair.mod_revision for pair in response.kvs]


async def test_long_tasks_run_one_step_per_loop_iteration() -> None:
    turns = StepScheduler()
    steps: list[int] = []

    def work(number: int) -> Steps[int]:
        for _ in range(5):
            steps.append(number)
            yield
        return number

    assert run_to_completion(work(0)) == 0
    steps.clear()
    running = [asyncio.ensure_future(turns.run(work(number))) for number in range(3)]
    await asyncio.sleep(0)
    most = 0
    while not all(task.done() for task in running):
        before = len(steps)
        await asyncio.sleep(0)
        most = max(most, len(steps) - before)
    assert most == 1
    assert [task.result() for task in running] == [0, 1, 2]


@pytest.mark.parametrize(("key", "range_end"), [(b"large/000", b""), (b"new", b""), (b"n", b"o"), (b"n", b"\0")])
async def test_repeated_reads_of_one_key_count_toward_the_limit(small: LocalNode, key: bytes, range_end: bytes) -> None:
    def txn(reads: int, **options: bool) -> TxnRequest:
        read = RequestOp(request_range=RangeRequest(key=key, range_end=range_end, **options))
        return TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"new", value=VALUE)), *[read] * reads])

    revision = small.machine.store.revision
    assert await is_refused(small.kv.Txn(txn(50)))
    assert small.machine.store.revision == revision
    assert not await is_refused(small.kv.Txn(txn(15)))
    assert not await is_refused(small.kv.Txn(txn(50, keys_only=True)))
