"""A bucket of any store, such as another Orrery cluster's, can hold a backup repository."""

import pytest

from cluster.clients.objects import S3Client
from orrery.backup.bucket import RANGE_BYTES
from orrery.backup.location import open_storage
from orrery.backup.storage import PreconditionFailed, read_all


@pytest.fixture
async def storage(s3: S3Client):
    await s3("PUT", "copies")
    async with open_storage("s3://copies/orrery") as opened:
        yield opened


@pytest.mark.slow
async def test_files_in_a_bucket(storage) -> None:
    large = b"x" * (RANGE_BYTES + 1)
    await storage.put("data/large", large)
    await storage.put("data/small", b"1")
    await storage.put("data/small", b"2")
    await storage.put("empty", b"")
    assert dict([file async for file in storage.list("data")]) == {"data/large": len(large), "data/small": 1}
    assert [await read_all(storage, name) for name in ("data/large", "data/small", "empty")] == [large, b"2", b""]
    await storage.remove("data/small")
    with pytest.raises(FileNotFoundError):
        await read_all(storage, "data/small")

    first = await storage.put_if_version("lock", b"1", None)
    second = await storage.put_if_version("lock", b"2", first)
    for version in (None, first):
        with pytest.raises(PreconditionFailed):
            await storage.put_if_version("lock", b"3", version)
    assert await storage.get_versioned("lock") == (b"2", second)
