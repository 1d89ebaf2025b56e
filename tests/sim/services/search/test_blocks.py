"""After `_block/write` has returned, the index contains every write that will be acknowledged."""

import asyncio

import pytest
from msgspec.structs import replace

from cluster.replica.fixed_shards import FixedShards
from services.search.store.documents import DocumentStore
from services.search.store.records import WriteDocuments
from services.search.store.validation import DocumentValidator
from tests.sim.services.search.test_api import succeed
from tests.sim.services.search.test_requests import run_client


@pytest.mark.parametrize(
    ("slow_step", "delay_s", "status"),
    [("validation", 0.2, 201), ("validation", 5, 403), ("commit", 0.8, 201), ("commit", 5, 503)],
)
def test_a_write_in_progress_is_visible_after_the_block_or_fails(monkeypatch, slow_step, delay_s, status):
    owner, name = (DocumentValidator, "map_fields") if slow_step == "validation" else (FixedShards, "propose")
    original = getattr(owner, name)

    async def delayed(self, first, *arguments):
        if slow_step == "validation" or (isinstance(first, WriteDocuments) and first.writes):
            await asyncio.sleep(delay_s)
        return await original(self, first, *arguments)

    async def steps(call):
        await succeed(call, "PUT", "/a")
        monkeypatch.setattr(owner, name, delayed)
        write = asyncio.create_task(call("PUT", "/a/_doc/1", {}))
        await asyncio.sleep(0.1)
        await succeed(call, "PUT", "/a/_block/write")
        found = (await call("GET", "/a/_doc/1"))[0] == 200
        assert ((await write)[0], found) == (status, status == 201)

    run_client(steps)


@pytest.mark.parametrize("delay_s", [0.2, 0.5, 1, 1.3, 5])
def test_a_write_in_progress_adds_no_field_to_a_blocked_index(monkeypatch, delay_s):
    validate = DocumentValidator._validate

    async def delayed(*arguments):
        await asyncio.sleep(delays_s.pop() if delays_s else 0)
        return await validate(*arguments)

    async def steps(call):
        await succeed(call, "PUT", "/a")
        write = asyncio.create_task(call("PUT", "/a/_doc/1", {"new": 1}))
        await asyncio.sleep(0.1)
        await succeed(call, "PUT", "/a/_block/write")
        assert ((await write)[0], (await call("GET", "/a/_doc/1"))[0]) == (403, 404)
        assert not (await succeed(call, "GET", "/a/_mapping"))["a"]["mappings"]

    delays_s = [delay_s]
    monkeypatch.setattr(DocumentValidator, "_validate", delayed)
    run_client(steps)


def test_a_block_in_an_entry_that_is_newer_than_the_last_read_rejects_a_write(monkeypatch):
    write_shard = DocumentStore._write_shard

    async def with_newer_entry(self, index, *arguments):
        newer = replace(index, version=index.version + 1, settings=index.settings | {"blocks": {"write": "true"}})
        await write_shard(self, newer, *arguments)

    async def steps(call):
        await succeed(call, "PUT", "/a")
        monkeypatch.setattr(DocumentStore, "_write_shard", with_newer_entry)
        assert (await call("PUT", "/a/_doc/1", {}))[0] == 403

    run_client(steps)


def test_a_slow_write_to_an_index_that_has_been_deleted_is_not_acknowledged(monkeypatch):
    propose = FixedShards.propose

    async def delayed(self, command):
        outcomes = await propose(self, command)
        await asyncio.sleep(5 * isinstance(command, WriteDocuments))
        return outcomes

    async def steps(call):
        await succeed(call, "PUT", "/a")
        monkeypatch.setattr(FixedShards, "propose", delayed)
        write = asyncio.create_task(call("PUT", "/a/_doc/1", {}))
        await asyncio.sleep(1)
        await succeed(call, "DELETE", "/a")
        assert (await write)[0] == 404

    run_client(steps)
