"""The background deletion of the directories of purged tables."""

import asyncio

from cluster.clients.objects import S3Reply
from runtime.tasks import TaskScope
from services.tables import purger
from services.tables.files import S3FileStore
from services.tables.state import FinishPurge
from tests.unit.services.tables.local_catalog import LocalCatalog
from tests.waiting import until

LOCATION = "s3://warehouse/db/t"


async def test_former_leader_deletes_no_files_of_a_reused_directory(monkeypatch):
    catalog = LocalCatalog().catalog
    keys = {"db/t/old"}
    rounds = []
    (await catalog.read()).purges[LOCATION] = 0

    async def send(method, _bucket, key, *_arguments, **_options):
        if method == "DELETE":
            keys.discard(key)
            if key == "db/t/old":  # The new leader finishes the purge, and a new table takes the directory.
                await catalog.propose(FinishPurge(LOCATION))
                keys.add("db/t/new")
        await asyncio.sleep(0)
        contents = "".join(f"<Contents><Key>{each}</Key></Contents>" for each in keys)
        return S3Reply(200, {}, f"<ListBucketResult>{contents}</ListBucketResult>".encode())

    catalog.files = S3FileStore([send])
    monkeypatch.setattr(purger, "coalesced_delay_s", lambda _: 0)
    async with TaskScope("test") as scope:
        scope.spawn(purger.purge_directories(catalog, lambda: rounds.append(None) or [LOCATION]), name="purge")
        await until(lambda: len(rounds) > 1)
        scope.cancel()
    assert keys == {"db/t/new"}
