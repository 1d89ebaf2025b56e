import asyncio

from services.documents.execution.batching import COMMIT_SIBLINGS_MIN, _Round


async def test_the_batches_of_all_shards_start_when_the_last_client_of_the_previous_round_writes():
    shared = _Round()
    for _ in range(COMMIT_SIBLINGS_MIN):
        shared.add()
    shared.queued = 0  # These writes have been committed.
    shared.add()
    batches = asyncio.gather(shared.join(3600), shared.join(3600))
    for _ in range(COMMIT_SIBLINGS_MIN - 1):
        await asyncio.wait([batches], timeout=0.001)
        assert not batches.done()
        shared.add()
    await batches
