import asyncio
from types import SimpleNamespace

from services.objects.metadata.buckets import GetBucket
from services.objects.metadata.placed import PlacedMetadata


async def test_concurrent_requests_share_the_read_of_a_remote_record():
    async def query_number(_, query):
        queries.append(query)
        await asyncio.sleep(0)
        return "record"

    queries = []
    metadata = PlacedMetadata(SimpleNamespace(group_ids=[1], local=lambda _: None, query_number=query_number))
    assert (
        await asyncio.gather(*(metadata.query(GetBucket(bucket="b"), fresh=False) for _ in range(5))) == ["record"] * 5
    )
    assert len(queries) == 1
