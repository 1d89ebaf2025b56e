"""Tests of B+tree behavior outside the shared engine suite: space, memory, limits and concurrency."""

import asyncio
import errno
import random
from collections.abc import Callable

import pytest

from runtime.sim import SimDisk
from storage.btree import BTreeEngine
from storage.btree.page import key_bytes_max
from storage.btree.verify import verify
from storage.engine import NoMergeOperator, WriteBatch
from storage.merge_operators import AppendOperator, CounterOperator
from tests.unit.storage.batches import merge_batch, range_deletion
from tests.unit.storage.engine_metrics import metrics_of

PAGE = 4096


async def open_engine(
    disk: SimDisk | None = None,
    *,
    page_bytes: int = PAGE,
    cache_bytes_max: int = 1 << 24,
    changed_bytes_max: int = 1 << 26,
) -> BTreeEngine:
    return await BTreeEngine.open(
        disk or SimDisk(random.Random(1)),
        "data",
        page_bytes=page_bytes,
        cache_bytes_max=cache_bytes_max,
        changed_bytes_max=changed_bytes_max,
    )


async def test_overwrites_reuse_pages() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    source = random.Random(2)
    sizes = []
    for round_number in range(60):
        for _ in range(200):
            engine.put(b"%04d" % source.randrange(1000), source.randbytes(source.choice((50, 50, 3000))))
        await engine.flush()
        sizes.append(metrics_of(engine)["pages"])
        if round_number % 20 == 10:
            await engine.close()
            engine = await open_engine(disk)
    assert sizes[-1] <= sizes[20] * 1.1
    await engine.close()
    assert (await verify(disk, "data")).is_intact


async def test_snapshot_pins_pages_until_closed() -> None:
    engine = await open_engine(cache_bytes_max=0)
    content = {b"%04d" % number: b"old" * 20 for number in range(2000)}
    for key, value in content.items():
        engine.put(key, value)
    await engine.flush()
    snapshot = engine.snapshot()
    for round_number in range(10):
        for key in content:
            engine.put(key, b"new%d" % round_number * 20)
        await engine.flush()
    assert dict(snapshot.scan()) == content
    held = metrics_of(engine)["waiting_pages"]
    size = metrics_of(engine)["pages"]
    assert held > 9 * size / 12
    snapshot.close()
    for round_number in range(10):
        for key in content:
            engine.put(key, b"newer%d" % round_number * 20)
        await engine.flush()
    assert metrics_of(engine)["pages"] == size
    assert metrics_of(engine)["waiting_pages"] < held / 3


async def test_a_small_commit_writes_little() -> None:
    engine = await open_engine()
    for number in range(20_000):
        engine.put(b"%06d" % number, b"x" * 100)
    await engine.flush()
    assert metrics_of(engine)["height"] == 2
    before = metrics_of(engine)["written_bytes"]
    engine.put(b"010000", b"y")
    await engine.flush()
    # Only three tree pages, two space map pages and a meta page are written.
    assert metrics_of(engine)["written_bytes"] - before <= 7 * PAGE


async def test_a_flush_without_changes_writes_nothing() -> None:
    engine = await open_engine()
    engine.put(b"a", b"b")
    await engine.flush()
    commits = metrics_of(engine)["commits"]
    await engine.flush()
    assert metrics_of(engine)["commits"] == commits


async def test_concurrent_flushes_share_commits() -> None:
    engine = await open_engine()

    async def write(number: int) -> None:
        engine.put(b"%d" % number, b"")
        await engine.flush()

    before = metrics_of(engine)["commits"]
    await asyncio.gather(*(write(number) for number in range(64)))
    assert metrics_of(engine)["commits"] - before <= 2


async def test_sequential_inserts_fill_pages() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    for number in range(10_000):
        engine.put(b"%08d" % number, b"x" * 50)
    await engine.flush()
    await engine.close()
    report = await verify(disk, "data")
    assert report.leaf_bytes > 0.97 * report.leaf_pages * PAGE


async def test_wide_range_deletion() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    for number in range(40_000):
        engine.put(b"%08d" % number, b"x" * 50)
    await engine.flush()
    await engine.close()
    engine = await open_engine(disk)
    engine.write(range_deletion(b"00000100", b"00039900"))
    assert len(list(engine.scan())) == 200
    await engine.flush()
    await engine.close()
    report = await verify(disk, "data")
    assert report.is_intact
    assert report.entries == 200


@pytest.mark.slow
async def test_dirty_bytes_are_bounded() -> None:
    disk = SimDisk(random.Random(1))
    limit = 2 << 20
    engine = await open_engine(disk, changed_bytes_max=limit)
    largest = 0
    for number in range(30_000):
        engine.put(random.Random(number).randbytes(8), b"x" * 100)
        if number % 50 == 0:
            await engine.throttle()
            largest = max(largest, engine.tree.changed_bytes)
    assert metrics_of(engine)["commits"] > 10
    assert largest < 1.5 * limit


async def test_the_cache_is_bounded() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    for number in range(20_000):
        engine.put(b"%08d" % number, b"x" * 50)
    await engine.flush()
    await engine.close()
    engine = await open_engine(disk, cache_bytes_max=200_000)
    for number in range(20_000):
        assert engine.get(b"%08d" % number) == b"x" * 50
    held = len(engine.pages.young) + len(engine.pages._old)
    assert held * PAGE < 200_000
    assert engine.pages.statistics.evictions > 5


async def test_key_and_page_size_limits() -> None:
    engine = await open_engine()
    longest = key_bytes_max(PAGE)
    engine.put(b"k" * longest, b"x" * 100_000)
    batch = WriteBatch()
    batch.put(b"a", b"b")
    batch.put(b"k" * (longest + 1), b"")
    with pytest.raises(ValueError, match="the key has 1025 bytes; this file's limit is 1024"):
        engine.write(batch)
    assert [key for key, _value in engine.scan()] == [b"k" * longest]
    await engine.flush()
    assert engine.get(b"k" * longest) == b"x" * 100_000
    assert engine.get(b"k" * 2000) is None
    engine.delete(b"k" * 2000)
    with pytest.raises(ValueError, match="page size must be one of"):
        await BTreeEngine.open(SimDisk(random.Random(1)), "data", page_bytes=5000)


@pytest.mark.parametrize("page_bytes", [4096, 8192, 16384, 32768])
async def test_pages_of_any_size(page_bytes: int) -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk, page_bytes=page_bytes)
    source = random.Random(3)
    content = {source.randbytes(source.randrange(1, 900)): source.randbytes(source.randrange(5000)) for _ in range(400)}
    for key, value in content.items():
        engine.put(key, value)
    await engine.flush()
    await engine.close()
    # A file keeps the page size that it was created with.
    engine = await open_engine(disk)
    assert metrics_of(engine)["page_bytes"] == page_bytes
    assert list(engine.scan()) == sorted(content.items())
    await engine.close()
    assert (await verify(disk, "data")).is_intact


async def test_reopening_requires_same_merge_operator() -> None:
    disk = SimDisk(random.Random(1))
    engine = await BTreeEngine.open(disk, "data", operator=AppendOperator())
    await engine.close()
    for operator in (None, CounterOperator()):
        with pytest.raises(ValueError, match="'append'"):
            await BTreeEngine.open(disk, "data", operator=operator)
    engine = await open_engine()
    with pytest.raises(NoMergeOperator):
        engine.write(merge_batch(b"a", b"b"))


@pytest.mark.parametrize("fault", ["sync", "write", "space"])
async def test_failed_engine_rejects_further_writes(fault: str) -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    engine.put(b"a", b"b")
    await engine.flush()
    engine.put(b"c", b"d" * 100_000)
    if fault == "sync":
        disk.fail_syncs = 1
    elif fault == "write":
        disk.fail_writes = 1
    else:
        disk.capacity_bytes = len(disk.content("data/pages")) + PAGE
    with pytest.raises(OSError) as first:
        await engine.flush()
    assert first.value.errno in (errno.EIO, errno.ENOSPC)
    disk.capacity_bytes = None
    with pytest.raises(OSError):
        engine.put(b"e", b"f")
    with pytest.raises(OSError):
        engine.write(range_deletion(b"a", b"b"))
    with pytest.raises(OSError):
        await engine.throttle()
    with pytest.raises(OSError):
        await engine.flush()
    assert engine.get(b"a") == b"b"
    await engine.close()
    disk.crash()
    engine = await open_engine(disk)
    assert engine.get(b"a") == b"b"


async def test_read_error_during_write_has_no_effect() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk, cache_bytes_max=0)
    content = {b"%04d" % number: b"x" * 100 for number in range(500)}
    for key, value in content.items():
        engine.put(key, value)
    await engine.flush()
    writes: list[Callable[[], None]] = [
        lambda: engine.put(b"0200", b""),
        lambda: engine.delete(b"0200"),
        lambda: engine.write(range_deletion(b"0100", b"0300")),
    ]
    for write in writes:
        disk.fail_reads = 1
        with pytest.raises(OSError):
            write()
        disk.fail_reads = 0
        assert dict(engine.scan()) == content
    for key in content:
        # A deletion succeeds even if the sibling that an underfull leaf would merge with is unreadable.
        engine.delete(key)
    assert not list(engine.scan())


async def test_cancelled_flush_does_not_affect_other_waiters() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    engine.put(b"a", b"b")
    first, second = (asyncio.create_task(engine.flush()) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    await second
    assert first.cancelled()
    await engine.close()
    disk.crash()
    assert (await open_engine(disk)).get(b"a") == b"b"


async def test_a_closed_engine_takes_no_writes() -> None:
    engine = await open_engine()
    await engine.close()
    await engine.close()
    with pytest.raises(OSError):
        engine.put(b"a", b"b")
    with pytest.raises(OSError):
        await engine.flush()


async def test_power_loss_during_file_creation() -> None:
    for lost_at in range(1, 30):
        disk = SimDisk(random.Random(lost_at))
        disk.power_lost_at = lost_at
        try:
            engine = await BTreeEngine.open(disk, "a/b/c")
        except OSError:
            assert disk.power_lost
            disk.crash()
        else:
            disk.crash()
            assert await disk.exists("a/b/c/pages")
            break
        engine = await BTreeEngine.open(disk, "a/b/c")
        engine.put(b"a", b"b")
        await engine.flush()
        disk.crash()
        assert (await BTreeEngine.open(disk, "a/b/c")).get(b"a") == b"b"
    else:
        raise AssertionError("the opening took more operations than the test allows for")


async def test_cancelled_commit_fails_all_waiters() -> None:
    engine = await open_engine()
    engine.put(b"a", b"b")
    waiting = asyncio.create_task(engine.flush())
    while not (commits := [task for task in asyncio.all_tasks() if task.get_name().startswith("btree-commit")]):
        await asyncio.sleep(0)
    commits[0].cancel()
    with pytest.raises(OSError, match="aborted"):
        await waiting
    with pytest.raises(OSError, match="aborted"):
        engine.put(b"c", b"d")
    await engine.close()
