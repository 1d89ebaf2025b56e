"""Tests that blobs and their byte ranges are read back correctly despite drive failures."""

import asyncio
import random
from itertools import combinations, product

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from net.rpc import response_budget
from net.rpc.response_budget import SMALL_RESPONSE_BYTES, ResponseBudget
from runtime.real.runtime import SystemRandomness
from services.objects.data import blobs, stripes
from services.objects.data.blobs import BlobStore
from services.objects.data.drive_set import DriveSet
from services.objects.data.interface import Redundancy
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Blob, Drive, DriveState
from tests.unit.services.objects.memory_drive import MemoryDrive
from tests.waiting import until

STRIPE = 1200
DEFAULT_REDUNDANCY = Redundancy(4, 2)


class BlobHarness:
    """A blob store on `nodes` nodes with two drives each."""

    def __init__(self, nodes: int = 3, budget_bytes: int = 1 << 20) -> None:
        self.drives = {number: MemoryDrive() for number in range(1, 2 * nodes + 1)}
        self.set = DriveSet()
        for number, drive in self.drives.items():
            self.set.put(record(number), drive)
        self.reported_missing: set[tuple[bytes, int]] = set()
        self.budget = ResponseBudget(budget_bytes)
        self.blobs = BlobStore(
            self.set, SystemRandomness(), self.budget, lambda blob, d: self.reported_missing.add((blob.id, d))
        )

    def node(self, number: int) -> list[MemoryDrive]:
        return [self.drives[2 * number + 1], self.drives[2 * number + 2]]

    async def write(
        self, content: bytes, redundancy: Redundancy = DEFAULT_REDUNDANCY, *, tells_size: bool = True
    ) -> Blob:
        return await self.blobs.write(body(content), len(content) if tells_size else None, redundancy)

    async def read(self, blob: Blob, start: int = 0, end: int | None = None) -> bytes:
        pieces = self.blobs.read(blob, start, blob.size if end is None else end)
        return b"".join([bytes(piece) async for piece in pieces])

    def fragment_count(self) -> int:
        return sum(len(drive.shards) for drive in self.drives.values())


def record(number: int) -> Drive:
    node = f"objects-{(number - 1) // 2}"
    return Drive(number=number, id=bytes(16), node=node, zone=node, capacity_bytes=1 << 30)


class body:  # noqa: N801
    """A callable that fills buffers from `content`, as a request body does."""

    def __init__(self, content: bytes) -> None:
        self._rest = content

    async def __call__(self, buffer: memoryview) -> int:
        await asyncio.sleep(0)
        part = self._rest[: len(buffer)]
        self._rest = self._rest[len(buffer) :]
        buffer[: len(part)] = part
        return len(part)


def random_bytes(size: int) -> bytes:
    return random.Random(size).randbytes(size)


@pytest.fixture(autouse=True)
def short_stripes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blobs, "STRIPE_BYTES", STRIPE)
    monkeypatch.setattr(blobs, "REPLICATED_BYTES_MAX", 100)
    monkeypatch.setattr(stripes, "HEDGE_S", 0.02)
    monkeypatch.setattr(stripes, "STRAGGLER_WAIT_S", 0.02)


SIZES = st.integers(0, 4 * STRIPE) | st.sampled_from([STRIPE, 2 * STRIPE, 2 * STRIPE + 1])


@settings(max_examples=60)
@given(st.data(), SIZES, st.integers(1, 5), st.integers(0, 2), st.booleans())
def test_any_range_reads_back_despite_lost_drives(
    data: st.DataObject, size: int, data_shards: int, parity_shards: int, tells_size: bool
) -> None:
    content = random_bytes(size)
    lost = data.draw(st.sets(st.integers(0, 5), max_size=parity_shards))
    start = data.draw(st.integers(0, size))
    end = data.draw(st.integers(start, size))

    async def check() -> None:
        harness = BlobHarness()
        blob = await harness.write(content, Redundancy(data_shards, parity_shards), tells_size=tells_size)
        assert blob.size == size
        assert await harness.read(blob) == content
        for place in lost:
            harness.drives[place + 1].is_dead = True
        assert await harness.read(blob, start, end) == content[start:end]
        assert harness.budget.held == 0

    asyncio.run(check())


async def test_blob_survives_loss_of_any_two_drives() -> None:
    harness = BlobHarness()
    content = random_bytes(3 * STRIPE + 7)
    blob = await harness.write(content)
    assert (blob.data_shards, sorted(blob.drives)) == (4, [1, 2, 3, 4, 5, 6])
    for lost in combinations(harness.drives.values(), 2):
        for drive in lost:
            drive.is_dead = True
        assert await harness.read(blob) == content
        for drive in lost:
            drive.is_dead = False
    for drive in list(harness.drives.values())[:3]:
        drive.is_dead = True
    with pytest.raises(S3Error, match="too many") as raised:
        await harness.read(blob)
    assert raised.value.code is ErrorCode.SERVICE_UNAVAILABLE


async def test_range_within_fragment_reads_only_that_range() -> None:
    harness = BlobHarness()
    content = random_bytes(3 * STRIPE)
    blob = await harness.write(content)
    at = STRIPE + STRIPE // 4 + 10
    assert await harness.read(blob, at, at + 20) == content[at : at + 20]
    gets = [get for drive in harness.drives.values() for get in drive.gets]
    assert gets == [((blob.id, 1), 1, 10, 20)]


async def test_small_blob_is_replicated_and_read_locally() -> None:
    for _ in range(9):
        harness = BlobHarness()
        for number in (3, 4):
            harness.set.put(record(number), harness.drives[number], is_local=True)
        blob = await harness.write(random_bytes(100))
        assert (blob.data_shards, len(blob.drives)) == (1, 3)
        (local,) = {3, 4} & set(blob.drives)
        assert await harness.read(blob) == random_bytes(100)
        assert [number for number, drive in harness.drives.items() if drive.gets] == [local]
        harness.drives[local].is_dead = True
        assert await harness.read(blob, 10, 50) == random_bytes(100)[10:50]


async def test_corrupt_fragment_is_reported_and_rebuilt() -> None:
    harness = BlobHarness()
    content = random_bytes(2 * STRIPE)
    blob = await harness.write(content)
    drive = harness.drives[blob.drives[0]]
    drive.damaged.add(next(iter(drive.shards)))
    assert await harness.read(blob) == content
    assert harness.reported_missing == {(blob.id, blob.drives[0])}
    assert await harness.blobs.rebuild(blob, {}) == blob
    assert len(drive.shards) == 2
    for other in blob.drives[1:3]:
        harness.drives[other].is_dead = True
    assert await harness.read(blob) == content


async def test_hung_drive_does_not_block_reads() -> None:
    harness = BlobHarness()
    content = random_bytes(20 * STRIPE)
    blob = await harness.write(content)
    harness.drives[blob.drives[0]].hangs = True
    async with asyncio.timeout(5):
        assert await harness.read(blob) == content


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["hangs", "is_full", "is_dead"])
@pytest.mark.parametrize("size", [100, 3 * STRIPE])
async def test_write_with_failing_drive_survives_any_node_loss(fault: str, size: int) -> None:
    for failing, lost in product(range(1, 7), range(3)):
        harness = BlobHarness()
        setattr(harness.drives[failing], fault, True)
        async with asyncio.timeout(5):
            blob = await harness.write(random_bytes(size))
        for drive in harness.node(lost):
            drive.is_dead = True
        assert await harness.read(blob) == random_bytes(size)
        await harness.blobs.close()


async def test_degraded_write_with_enough_margin_is_kept_and_reported() -> None:
    harness = BlobHarness()
    harness.drives[3].is_dead = True
    blob = await harness.write(random_bytes(3 * STRIPE), Redundancy(3, 3))
    assert harness.reported_missing == {(blob.id, 3)}
    assert harness.fragment_count() == 15, "it was written once"
    harness.drives[3].is_dead = False
    harness.set.record_success(3)
    await harness.blobs.rebuild(blob, {})
    assert len(harness.drives[3].shards) == 3


async def test_unrecoverable_degraded_write_is_rejected() -> None:
    harness = BlobHarness()
    harness.drives[3].is_dead = True
    whole = body(random_bytes(2 * STRIPE))

    async def fill(buffer: memoryview) -> int:
        length = await whole(buffer)
        if not length:
            await until(lambda: harness.fragment_count() == 10)
            for drive in harness.node(0):
                drive.is_dead = True
        return length

    with pytest.raises(S3Error) as raised:
        await harness.blobs.write(fill, None, DEFAULT_REDUNDANCY)
    assert raised.value.code is ErrorCode.SERVICE_UNAVAILABLE
    await until(lambda: not any(harness.drives[number].shards for number in (4, 5, 6)))


async def test_node_failure_during_write_does_not_fail_write() -> None:
    harness = BlobHarness()
    for drive in harness.node(1):
        drive.puts_left = 2
    content = random_bytes(9 * STRIPE)
    blob = await harness.write(content)
    left = {1, 2, 5, 6}
    assert (blob.data_shards, set(blob.drives)) == (2, left), "a code for the drives that are left"
    await until(lambda: not any(name.blob != blob.id for number in left for name in harness.drives[number].shards))
    for number in left:
        harness.drives[number].is_dead = True
        assert await harness.read(blob) == content
        harness.drives[number].is_dead = False


async def test_blob_is_rewritten_if_node_is_removed_during_write() -> None:
    harness = BlobHarness(nodes=4)
    content = random_bytes(3 * STRIPE)
    whole = body(content)

    async def fill(buffer: memoryview) -> int:
        length = await whole(buffer)
        if not length:
            await until(lambda: harness.fragment_count() == 18)
            gone.extend([number for number, drive in harness.drives.items() if drive.shards][:2])
            for number in gone:
                harness.set.put(msgspec.structs.replace(record(number), state=DriveState.GONE), harness.drives[number])
        return length

    gone: list[int] = []
    blob = await harness.blobs.write(fill, None, DEFAULT_REDUNDANCY)
    assert sorted((*blob.drives, *gone)) == [1, 2, 3, 4, 5, 6, 7, 8]
    assert await harness.read(blob) == content


async def test_write_requires_two_drives() -> None:
    harness = BlobHarness()
    for drive in list(harness.drives.values())[1:]:
        drive.is_dead = True
    with pytest.raises(S3Error) as raised:
        await harness.write(random_bytes(2 * STRIPE))
    assert raised.value.code is ErrorCode.SERVICE_UNAVAILABLE
    await until(lambda: not harness.fragment_count())


async def test_failed_body_leaves_no_fragments() -> None:
    harness = BlobHarness()
    whole = body(random_bytes(2 * STRIPE))

    async def fill(buffer: memoryview) -> int:
        if not (length := await whole(buffer)):
            raise ConnectionResetError("the client went away")
        return length

    with pytest.raises(ConnectionResetError):
        await harness.blobs.write(fill, None, DEFAULT_REDUNDANCY)
    await until(lambda: not harness.fragment_count() and not harness.budget.held)


@pytest.mark.slow
async def test_memory_is_bounded() -> None:
    harness = BlobHarness(budget_bytes=1 << 18)
    content = random_bytes(40 * STRIPE)
    written = await asyncio.gather(*(harness.write(content) for _ in range(40)))
    readers = [harness.blobs.read(blob, 0, blob.size) for blob in written]
    for reader in readers:
        assert await anext(reader) == content[: STRIPE // 4]
    assert harness.budget.held <= harness.budget.bytes_max // 2
    assert await harness.read(written[0]) == content, "stalled clients block no other client"
    for reader in readers:
        await reader.aclose()  # type: ignore[attr-defined]  # an async generator
    assert harness.budget.held == 0


async def test_blob_can_be_moved_and_recoded() -> None:
    harness = BlobHarness(nodes=4)
    content = random_bytes(3 * STRIPE + 1)
    blob = await harness.write(content)
    (free, _) = set(harness.drives) - set(blob.drives)
    lost = blob.drives[2]
    harness.drives[lost].is_dead = True
    moved = await harness.blobs.rebuild(blob, {lost: free})
    assert moved.drives == tuple(free if drive == lost else drive for drive in blob.drives)
    for drive in moved.drives[:2]:
        harness.drives[drive].is_dead = True
    assert await harness.read(moved) == content
    copies = await harness.blobs.reencode(moved, Redundancy(1, 2))
    assert copies.data_shards == 1
    assert await harness.read(copies) == content
    await harness.blobs.delete(copies)
    assert not any(name.blob == copies.id for drive in harness.drives.values() for name in drive.shards)


async def test_last_filled_buffer_is_not_reused_early() -> None:
    """A buffer must not be reused early, because it is hashed while the next chunk arrives."""
    harness = BlobHarness()
    first = random_bytes(STRIPE)
    seen: list[memoryview] = []

    async def fill(buffer: memoryview) -> int:
        if seen:
            await until(lambda: harness.fragment_count() == 6 and not harness.budget.held)
            await harness.write(random_bytes(2 * STRIPE + 1))
            assert seen[0] == first
        seen.append(buffer)
        buffer[:] = first
        return len(buffer)

    assert (await harness.blobs.write(fill, 2 * STRIPE, DEFAULT_REDUNDANCY)).size == 2 * STRIPE


async def test_repair_is_rate_limited() -> None:
    harness = BlobHarness()
    blob = await harness.write(random_bytes(3 * STRIPE + 100))
    written: list[int] = []

    async def pace(size: int) -> None:
        written.append(size)

    await harness.blobs.rebuild(blob, {}, pace)
    assert written == [], "nothing was missing"
    harness.drives[blob.drives[0]].shards.clear()
    await harness.blobs.rebuild(blob, {}, pace)
    assert written == [STRIPE, STRIPE, STRIPE, 100]
    await harness.blobs.reencode(blob, Redundancy(2, 1), pace)
    assert sum(written) == 2 * blob.size


async def test_stalled_readers_use_bounded_read_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blobs, "STRIPE_BYTES", 16 * SMALL_RESPONSE_BYTES)
    monkeypatch.setattr(blobs, "UNCONSUMED_BYTES_MAX", 32 * SMALL_RESPONSE_BYTES)
    harness = BlobHarness(budget_bytes=1 << 24)
    content = random_bytes(48 * SMALL_RESPONSE_BYTES)
    blob = await harness.write(content)
    readers = [harness.blobs.read(blob, 0, blob.size) for _ in range(50)]
    for reader in readers:
        await anext(reader)
    read = sum(length for drive in harness.drives.values() for _, _, _, length in drive.gets)
    assert read < (32 + 16 * blobs.READ_AHEAD_MAX + 50) * SMALL_RESPONSE_BYTES
    assert await harness.read(blob) == content, "others are served all the same"
    for reader in readers:
        await reader.aclose()  # type: ignore[attr-defined]  # an async generator
    assert harness.budget.held == harness.blobs._unconsumed_budget.held == 0


@pytest.fixture
def little_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limits the memory for incoming stripes to one and a half stripes."""
    monkeypatch.setattr(blobs, "RECEIVE_BYTES_MAX", 5 * SMALL_RESPONSE_BYTES)
    monkeypatch.setattr(blobs, "STRIPE_BYTES", 2 * SMALL_RESPONSE_BYTES)
    monkeypatch.setattr(response_budget, "STALL_TIMEOUT_S", 0.01)
    monkeypatch.setattr(response_budget, "STALL_CHECK_INTERVAL_S", 0.01)


@pytest.mark.usefixtures("little_room")
async def test_idle_uploads_reserve_no_memory() -> None:
    harness = BlobHarness()

    async def silent(_: memoryview) -> int:
        return await asyncio.get_running_loop().create_future()  # type: ignore[no-any-return]

    waiting = [asyncio.create_task(harness.blobs.write(silent, None, DEFAULT_REDUNDANCY)) for _ in range(50)]
    await asyncio.sleep(0)
    assert (await harness.write(random_bytes(1000), tells_size=False)).size == 1000
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
    await harness.blobs.close()


@pytest.mark.usefixtures("little_room")
async def test_stalled_upload_is_evicted_from_memory_budget() -> None:
    harness = BlobHarness()

    async def begun(buffer: memoryview) -> int:
        if len(buffer) == blobs.HEAD_BYTES:
            return len(buffer)
        return await asyncio.get_running_loop().create_future()  # type: ignore[no-any-return]

    waiting = asyncio.create_task(harness.blobs.write(begun, None, DEFAULT_REDUNDANCY))
    await asyncio.sleep(0)
    assert (await harness.write(random_bytes(1000), tells_size=False)).size == 1000
    with pytest.raises(S3Error) as given_up:
        await waiting
    assert given_up.value.code is ErrorCode.REQUEST_TIMEOUT
