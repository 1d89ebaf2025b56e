"""Tests of receiving snapshots: valid streams are accepted, invalid ones rejected and interrupted ones resumed."""

import asyncio
import random
from collections.abc import AsyncIterator, Coroutine

import google_crc32c
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.raft.core.types import Configuration, MessageKind, RaftMessage, SnapshotMeta
from cluster.raft.driver import GroupMessage, SnapshotChunk
from cluster.raft.driver.snapshots import SnapshotStore
from cluster.raft.driver.transfer import ABANDONED_S, IncomingSnapshots
from runtime.sim import SimDisk, SwarmOptions, World, run

DISK_RESERVE_BYTES = 1 << 20
META = SnapshotMeta(42, 3, Configuration(voters=frozenset({1, 2})))
TASKS: list[asyncio.Task[None]] = []
ANNOUNCEMENT = GroupMessage(9, RaftMessage(MessageKind.SNAPSHOT, 1, 2, 5, snapshot=META))


def spawn(work: Coroutine[object, None, None], name: str) -> None:
    TASKS.append(asyncio.get_running_loop().create_task(work, name=name))


async def make_receiver() -> tuple[SimDisk, SnapshotStore, IncomingSnapshots, bytes]:
    """Returns a disk, a store, a snapshot receiver and the bytes of a valid snapshot file."""
    disk = SimDisk(random.Random(1))
    await disk.make_directory("s")
    await disk.sync_directory(".")
    store = SnapshotStore(disk, "s")
    await store.prepare_directory(9, SnapshotMeta())
    await store.write(9, META, [b"hello", b"world" * 100])
    content = disk.content(store.path(9, META))
    await store.prepare_directory(9, SnapshotMeta())
    return disk, store, IncomingSnapshots(store, spawn, DISK_RESERVE_BYTES), content


def chunk(data: bytes, offset: int, *, total: int = 0, first: bool = False) -> SnapshotChunk:
    return SnapshotChunk(ANNOUNCEMENT if first else None, total, offset, data, google_crc32c.value(data))


async def stream(*chunks: SnapshotChunk) -> AsyncIterator[SnapshotChunk]:
    for each in chunks:
        yield each


async def test_resumes_after_a_probe_and_publishes_durably() -> None:
    disk, store, incoming, content = await make_receiver()
    total = len(content)
    receipt, whole = await incoming.receive(
        chunk(content[:100], 0, total=total, first=True), ANNOUNCEMENT, stream(chunk(content[100:150], 100))
    )
    assert (receipt.received_bytes, whole) == (150, False)
    receipt, whole = await incoming.receive(chunk(b"", 0, total=total, first=True), ANNOUNCEMENT, stream())
    assert (receipt.received_bytes, whole) == (150, False)
    receipt, whole = await incoming.receive(chunk(content[150:], 150, total=total, first=True), ANNOUNCEMENT, stream())
    assert whole
    disk.crash()
    await store.verify(store.path(9, META), 9, META)


@pytest.mark.parametrize(
    "bad",
    [
        chunk(b"x", 5, total=100, first=True),
        chunk(b"x" * 200, 0, total=100, first=True),
        chunk(b"x", 0, total=100, first=True)._replace(crc=1),
        chunk(b"x", 0, total=0, first=True),
        chunk(b"x", 0, total=1 << 60, first=True),
    ],
    ids=["gap", "too long", "crc", "empty", "huge"],
)
async def test_invalid_chunks_are_rejected(bad: SnapshotChunk) -> None:
    _, _, incoming, _ = await make_receiver()
    with pytest.raises(ValueError):
        await incoming.receive(bad, ANNOUNCEMENT, stream())


async def test_complete_but_corrupt_snapshot_is_discarded() -> None:
    disk, _, incoming, content = await make_receiver()
    junk = bytes([content[0] ^ 1]) + content[1:]
    receipt, whole = await incoming.receive(chunk(junk, 0, total=len(junk), first=True), ANNOUNCEMENT, stream())
    assert not whole
    assert receipt.received_bytes == 0
    assert await disk.list("s/9") == []


@settings(max_examples=60)
@given(st.lists(st.tuples(st.binary(max_size=20), st.integers(0, 60), st.booleans(), st.integers(0, 80)), min_size=1))
async def test_arbitrary_chunks_never_complete_a_snapshot(parts: list[tuple[bytes, int, bool, int]]) -> None:
    _, _, incoming, _ = await make_receiver()
    chunks: list[SnapshotChunk] = []
    for data, offset, good, total in parts:
        each = chunk(data, offset, total=total, first=not chunks)
        chunks.append(each if good else each._replace(crc=each.crc ^ 1))
    try:
        _, whole = await incoming.receive(chunks[0], ANNOUNCEMENT, stream(*chunks[1:]))
    except ValueError:
        return
    assert not whole


async def test_snapshot_exceeding_free_space_is_rejected_upfront() -> None:
    disk, _, incoming, content = await make_receiver()
    disk.capacity_bytes = disk.used_bytes + DISK_RESERVE_BYTES + len(content) - 1
    with pytest.raises(ValueError, match="are free"):
        await incoming.receive(chunk(content[:100], 0, total=len(content), first=True), ANNOUNCEMENT, stream())
    assert await disk.list("s/9") == []


def test_stalled_transfer_is_abandoned() -> None:
    left: list[list[str]] = []

    async def scenario(world: World) -> None:
        disk, store, incoming, content = await make_receiver()
        total = len(content)
        await incoming.receive(chunk(content[:100], 0, total=total, first=True), ANNOUNCEMENT, stream())
        await asyncio.sleep(ABANDONED_S - 1)
        await incoming.receive(chunk(content[100:150], 100, total=total, first=True), ANNOUNCEMENT, stream())
        await asyncio.sleep(ABANDONED_S - 1)
        left.append(await disk.list("s/9"))
        await asyncio.sleep(2)
        left.append(await disk.list("s/9"))
        # The leader can restart the transfer.
        _, whole = await incoming.receive(chunk(content, 0, total=total, first=True), ANNOUNCEMENT, stream())
        assert whole
        await store.verify(store.path(9, META), 9, META)

    run(1, scenario, options=SwarmOptions())
    assert left == [["42-3-1.part"], []]
