"""Tests that no log entry can crash a replica."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from cluster.replica.commands import encode
from cluster.replica.record_machine import in_memory_state_machine
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import CreateBucket
from services.objects.metadata.interface import Command, ShardState
from services.objects.metadata.objects import ListObjects, PutObject
from services.objects.metadata.uploads import BeginUpload, PutPart
from services.objects.records import Checksum, InlineData, Part, Upload, Version
from tests.unit.mutations import mutations_of

VERSION = Version(modified_ms=1, owner="ann", size=1, etag="e", content=InlineData(b"x"))
UPLOAD = Upload(id=bytes(16), key="k", started_ms=1, template=VERSION, checksum_algorithm="CRC32")
VALID_PART = Part(number=1, modified_ms=1, size=1, etag="0" * 32, content=InlineData(b"x"))


@settings(deadline=None)
@given(st.binary(max_size=60), st.integers(0, 80), st.binary(max_size=3))
def test_malformed_commands_change_nothing(data: bytes, at: int, damage: bytes) -> None:
    machine = in_memory_state_machine(ShardState)
    whole = encode(PutObject(bucket="b", key="k", version=VERSION))
    for number, command in enumerate((data, whole[:at] + damage, whole[:at] + damage + whole[at + len(damage) :]), 1):
        (result,) = machine.apply([(number, command)])
        assert isinstance(result, Exception)
    assert [key for key, _ in machine.state.engine.scan()] == [b"\xffindex"]


@given(mutations_of(encode([(b"bb", encode(VERSION)), (b"\xffindex", bytes(8))])))
async def test_any_snapshot_is_restored_or_changes_nothing(data: bytes) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield data

    machine = in_memory_state_machine(ShardState)
    before = machine.state
    try:
        await machine.restore(chunks())
    except ValueError:
        assert machine.state is before


def put_part(**changes: object) -> PutPart:
    return PutPart(bucket="b", upload=UPLOAD.id, part=replace(VALID_PART, **changes))


@pytest.mark.parametrize(
    "command",
    [
        BeginUpload(bucket="b", upload=replace(UPLOAD, id=b"2" * 16, checksum_algorithm="SHA256")),
        put_part(number=0),
        put_part(number=1 << 16),
        put_part(etag="x"),
        put_part(checksum=Checksum("CRC32", "AAA")),
        put_part(checksum=Checksum("CRC32", "AAA=")),
        put_part(checksum=Checksum("MD4", "AAAAAA==")),
    ],
)
def test_invalid_part_or_checksum_is_rejected_early(command: Command[None]) -> None:
    machine = in_memory_state_machine(ShardState)
    create = encode(CreateBucket(bucket="b", owner="ann", created_ms=1))
    results = machine.apply([(1, create), (2, encode(BeginUpload(bucket="b", upload=UPLOAD)))])
    assert not any(isinstance(result, Exception) for result in results)
    assert machine.apply([(3, encode(PutPart(bucket="b", upload=UPLOAD.id, part=VALID_PART)))]) == [None]
    (result,) = machine.apply([(4, encode(command))])
    assert isinstance(result, S3Error)
    assert result.code is ErrorCode.INVALID_ARGUMENT


async def test_listing_restarts_after_snapshot_restore() -> None:
    machine = in_memory_state_machine(ShardState)
    other = in_memory_state_machine(ShardState)
    for number, each in enumerate((machine, other)):
        each.apply([(1, encode(CreateBucket(bucket="b", owner="ann", created_ms=1)))])
        puts = [(at, encode(PutObject(bucket="b", key=f"{number}/{at}", version=VERSION))) for at in range(2, 1_500)]
        each.apply(puts)

    async def chunks() -> AsyncIterator[bytes]:
        for chunk in other.snapshot():
            yield chunk

    listing = asyncio.create_task(machine.run_query(ListObjects(bucket="b")))
    await asyncio.sleep(0)
    await machine.restore(chunks())
    assert {listed.key[:2] for listed in (await listing).versions} == {"1/"}


async def test_invalid_snapshot_changes_nothing() -> None:
    machine = in_memory_state_machine(ShardState)
    before = machine.state

    async def chunks() -> AsyncIterator[bytes]:
        yield b"\x91\x01"

    with pytest.raises(ValueError, match="not a state of records"):
        await machine.restore(chunks())
    assert machine.state is before
