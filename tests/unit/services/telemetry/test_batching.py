import asyncio

import pytest

from cluster.replica import NoLeader, Overloaded
from cluster.replica.batching import BATCH_BYTES_MAX
from services.telemetry import batching
from services.telemetry.batching import PENDING_BYTES_MAX, Batcher


@pytest.fixture
async def running():
    batches = []

    async def commit(items):
        batches.append(items)
        if "fail" in items:
            raise NoLeader
        return [2 * item for item in items]

    batcher = Batcher(commit)
    task = asyncio.create_task(batcher.run())
    yield batcher, batches
    task.cancel()


async def test_a_lone_client_never_lingers(running, monkeypatch):
    monkeypatch.setattr(batching, "LINGER_S", 3600)
    assert [await running[0].submit(number, 1) for number in range(3)] == [0, 2, 4]


async def test_concurrent_requests_share_bounded_batches(running):
    batcher, batches = running
    assert await asyncio.gather(*(batcher.submit(n, BATCH_BYTES_MAX // 3) for n in range(5))) == [0, 2, 4, 6, 8]
    assert batches == [[0, 1, 2], [3, 4]]


async def test_a_failure_reaches_only_its_batch(running):
    results = await asyncio.gather(running[0].submit("fail", 1), running[0].submit(1, 1), return_exceptions=True)
    assert [type(each) for each in results] == [NoLeader, NoLeader]
    assert await running[0].submit(1, 1) == 2


async def test_a_full_queue_rejects_requests(running):
    requests = (running[0].submit(number, PENDING_BYTES_MAX // 2) for number in range(3))
    *accepted, rejected = await asyncio.gather(*requests, return_exceptions=True)
    assert (accepted, type(rejected)) == ([0, 2], Overloaded)


async def test_waiting_requests_fail_with_a_batch_that_has_no_quorum(running):
    batcher, batches = running
    results = await asyncio.gather(
        *(batcher.submit(n, BATCH_BYTES_MAX) for n in ("fail", 1, 2)), return_exceptions=True
    )
    assert ([type(each) for each in results], batches, batcher.pending_bytes) == ([NoLeader] * 3, [["fail"]], 0)
