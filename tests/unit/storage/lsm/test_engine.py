"""Tests of the LSM engine's error handling, snapshots, limits and statistics."""

import asyncio
import random

import pytest

from runtime.sim import SeededRandomness, SimDisk
from storage.engine import Corruption, DurableEngine, NoMergeOperator, WriteBatch
from storage.lsm import core
from storage.lsm.engine import LsmEngine
from storage.merge_operators import CounterOperator
from tests.unit.storage.engine_metrics import metrics_of
from tests.unit.storage.lsm.small_engine import TINY, levels, new_workload, open_engine, tiny_options
from tests.unit.storage.lsm.testing.workload import ManualClock
from tests.waiting import until


async def test_implements_durable_engine_and_close_is_idempotent() -> None:
    engine: DurableEngine = await open_engine(SimDisk(random.Random(1)))
    await engine.close()
    await engine.close()


async def test_disk_failure_fails_all_later_writes() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    engine.put(b"a", b"1")
    disk.fail_syncs = 1
    with pytest.raises(OSError):
        await engine.flush()
    with pytest.raises(OSError):
        engine.put(b"b", b"2")
    with pytest.raises(OSError):
        engine.delete(b"a")
    with pytest.raises(OSError):
        engine.write(batch_of_one())
    with pytest.raises(OSError):
        await engine.throttle()
    with pytest.raises(OSError):
        await engine.flush()
    assert engine.get(b"a") == b"1"
    await engine.close()


async def test_background_cancellation_fails_waiters() -> None:
    engine = await open_engine(SimDisk(random.Random(1)))
    engine.put(b"a", b"1")
    waiting = asyncio.create_task(engine.flush())
    await asyncio.sleep(0)
    (flusher,) = (task for task in asyncio.all_tasks() if task.get_name() == "lsm-flush")
    flusher.cancel()
    with pytest.raises(OSError, match="cancelled"):
        await waiting
    with pytest.raises(OSError, match="cancelled"):
        engine.put(b"b", b"2")
    await engine.close()


async def test_background_exception_fails_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    engine = await open_engine(SimDisk(random.Random(1)))

    def broken(*_arguments: object, **_named: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr("storage.lsm.background.write_merged_run", broken)
    engine.put(b"a", b"1")
    with pytest.raises(OSError, match="ZeroDivisionError"):
        await engine.flush()
    assert engine.get(b"a") == b"1"
    await engine.close()


def batch_of_one() -> WriteBatch:
    batch = WriteBatch()
    batch.put(b"k", b"v")
    return batch


async def test_reopening_requires_same_merge_operator() -> None:
    disk = SimDisk(random.Random(1))
    await (await open_engine(disk)).close()
    for operator in (None, CounterOperator()):
        with pytest.raises(ValueError, match="'append'"):
            await LsmEngine.open(
                disk, "db", clock=ManualClock(), random=SeededRandomness(random.Random(1)), operator=operator
            )
    await (await open_engine(disk)).close()


async def test_batch_with_merge_is_rejected_without_operator() -> None:
    engine = await LsmEngine.open(
        SimDisk(random.Random(1)), "db", clock=ManualClock(), random=SeededRandomness(random.Random(1))
    )
    batch = WriteBatch()
    batch.put(b"a", b"1")
    batch.merge(b"b", b"2")
    with pytest.raises(NoMergeOperator):
        engine.write(batch)
    assert list(engine.scan()) == []
    await engine.close()


async def test_tables_without_a_manifest_are_refused() -> None:
    disk = SimDisk(random.Random(1))
    disk.put_file("db/0000000001.table", b"something")
    with pytest.raises(Corruption, match="no manifest"):
        await open_engine(disk)


async def test_orphans_are_removed_at_opening() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    engine.put(b"a", b"1")
    await engine.flush()
    await engine.close()
    disk.put_file("db/0000000099.table", b"left by a crash")
    engine = await open_engine(disk)
    assert "0000000099.table" not in await disk.list("db")
    assert engine.get(b"a") == b"1"
    await engine.close()


async def test_obsolete_files_are_deleted_after_last_snapshot() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk)
    for number in range(100):
        engine.put(b"%04d" % number, b"old")
    await engine.flush()
    snapshot = engine.snapshot()
    scan = engine.scan(b"0050")
    before = set(await disk.list("db"))
    for number in range(100):
        engine.put(b"%04d" % number, b"new")
    await engine.compact()
    assert before <= set(await disk.list("db")), "the snapshot and the scan still need them"
    assert dict(snapshot.scan()) == {b"%04d" % number: b"old" for number in range(100)}
    snapshot.close()
    assert next(scan) == (b"0050", b"old")
    del scan
    async with asyncio.timeout(5):
        while any(name.endswith(".table") for name in before & set(await disk.list("db"))):
            await asyncio.sleep(0)
    await engine.close()


@pytest.mark.parametrize("interruption", ["cancel", "close"])
async def test_an_interrupted_full_compaction_leaves_the_engine_intact(interruption: str) -> None:
    for steps in range(1000):
        disk = SimDisk(random.Random(1))
        engine = await open_engine(disk)
        for value in b"1", b"2":
            engine.put(b"a", value)
            await engine.flush()
        compaction = asyncio.create_task(engine.compact())
        for _ in range(steps):
            await asyncio.sleep(0)
        if compaction.done():
            await engine.close()
            break
        if interruption == "cancel":
            compaction.cancel()
            await asyncio.wait([compaction])
            await engine.compact()
        await engine.close()
        (result,) = await asyncio.gather(compaction, return_exceptions=True)
        assert result is None or isinstance(result, OSError | asyncio.CancelledError)
        engine = await open_engine(disk)
        assert engine.get(b"a") == b"2"
        await engine.close()
    assert 5 < steps < 999


@pytest.mark.parametrize("relief", ["space", "deletion"])
async def test_a_compaction_that_does_not_fit_returns_its_space_and_stops_no_write(monkeypatch, relief: str) -> None:
    monkeypatch.setattr("storage.lsm.run_builder.UNCHECKED_BYTES_MAX", 1000)
    monkeypatch.setattr("storage.lsm.run_builder.WRITE_BYTES", 1000)
    monkeypatch.setattr("storage.lsm.table_writer._BLOCKS_SLICE_BYTES", 10_000)
    monkeypatch.setattr("storage.lsm.background.SPACE_POLL_INTERVAL_S", 0.001)
    disk = SimDisk(random.Random(1))
    values = random.Random(2)
    disk.capacity_bytes = 10_000_000
    stops = {"level0_tables_compact": 6, "level0_tables_slow": 6, "level0_tables_stop": 7}
    engine = await open_engine(
        disk, memtable_bytes_max=1 << 24, level1_bytes=1 << 24, table_bytes_max=1 << 20, quiet_s=600, **stops
    )
    async with asyncio.timeout(30):
        for run in range(8):
            for number in range(100):
                engine.put(b"%03d-%d" % (number, run), values.randbytes(10_000))
            await engine.flush()
            await engine.wait_until_idle()
            await engine.throttle()
        await engine.compact()
        assert not metrics_of(engine)["compactions"]
        assert disk.used_bytes < engine.size_bytes + 20_000
        if relief == "space":
            disk.capacity_bytes *= 2
        else:
            batch = WriteBatch()
            batch.delete_range(b"000", b"099")
            engine.write(batch)
            await engine.flush()
        await until(lambda: metrics_of(engine)["compactions"])
    await engine.close()
    engine = await open_engine(disk)
    assert len(list(engine.scan())) == (800 if relief == "space" else 8)
    await engine.close()


async def test_writes_stall_when_flushes_lag() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk, frozen_memtables_max=1)
    for number in range(2000):
        engine.put(b"%06d" % number, bytes(50))
        await engine.throttle()
    found = metrics_of(engine)
    assert found["frozen_memtable_bytes"] <= 3 * TINY["memtable_bytes_max"]
    assert found["stops"]
    assert found["flushes"]
    await engine.compact()
    assert metrics_of(engine)["compaction_written_bytes"] > 0
    await engine.close()


@pytest.mark.slow
async def test_short_soak_matches_model() -> None:
    options = tiny_options(memtable_bytes_max=100_000, level1_bytes=200_000, table_bytes_max=60_000)
    workload = new_workload(5, SimDisk(random.Random(5)), options, keys=3000)
    await workload.open_engine()
    for _ in range(3):
        await workload.repeat_action("put", 4000)
        await workload.run_steps(1500)
        await workload.run_action("flush")
        await workload.close_engine()
        await workload.open_engine()
    workload.check()
    await workload.close_engine()


async def test_read_metrics_count_cache_and_filter_use() -> None:
    engine = await open_engine(
        SimDisk(random.Random(1)), row_cache_bytes=0, block_cache_bytes=1 << 20, table_bytes_max=1 << 20
    )
    keys = [b"%04d" % number for number in range(1000)]
    for key in keys:
        engine.put(key, b"value" * 4)
    await engine.compact()
    for key in keys:
        assert engine.get(key) is not None
    found = metrics_of(engine)
    assert found["table_gets"] == 1000
    assert found["block_cache_hits"] + found["block_cache_misses"] == 1000
    assert 10 < found["block_cache_misses"] < 100, "each block was read once, and found then"
    assert (found["filter_rejects"], found["filter_false_positives"]) == (0, 0), "one table, which has all"
    for key in keys:
        assert engine.get(key + b"x") is None
    spared = metrics_of(engine)
    assert spared["filter_rejects"] + spared["filter_false_positives"] >= 999
    assert spared["filter_rejects"] > 10 * spared["filter_false_positives"]
    assert spared["blocks_past_cache"] == 0
    assert len(list(engine.scan())) == 1000
    assert metrics_of(engine)["blocks_past_cache"] > 0
    await engine.close()


async def test_row_cache_avoids_table_reads() -> None:
    disk = SimDisk(random.Random(1))
    for table_gets in (0, 1):
        engine = await open_engine(disk)
        if not table_gets:
            engine.put(b"a", b"0")
            await engine.flush()
            engine.put(b"a", b"1")
            engine.delete(b"b")
            await engine.flush()
        for _ in range(3):
            assert engine.get(b"a") == b"1"
        assert metrics_of(engine)["table_gets"] == table_gets
        await engine.close()


async def test_repeated_scans_trigger_compaction(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(core, "RUNS_MERGED_STEP", 5)
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk, level0_tables_compact=6, level1_bytes=1 << 20)
    for start in range(3):
        for number in range(start, 300, 3):
            engine.put(b"%04d" % number, b"v" * 20)
        await engine.flush()
    expected = list(engine.scan())
    await engine.wait_until_idle()
    assert await levels(disk) == [0, 0, 0]
    for _ in range(30):
        assert next(engine.scan(b"0100")) == expected[100]
    await engine.wait_until_idle()
    assert await levels(disk) == [1]
    assert list(engine.scan()) == expected
    await engine.close()


async def test_idle_engine_compacts_level_0() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk, level0_tables_compact=6, level1_bytes=1 << 20, quiet_s=0.05)
    for start in range(3):
        for number in range(start, 300, 3):
            engine.put(b"%04d" % number, b"v" * 20)
        await engine.flush()

    async def is_merged() -> bool:
        return await levels(disk) == [1]

    await until(is_merged, "level 0 is merged")
    assert len(list(engine.scan())) == 300
    await engine.close()


async def test_open_tables_are_limited() -> None:
    disk = SimDisk(random.Random(1))
    engine = await open_engine(disk, block_cache_bytes=0, row_cache_bytes=0)
    for number in range(1000):
        engine.put(b"%04d" % (number * 7919 % 1000), b"x" * 40)
        await engine.throttle()
    await engine.flush()
    await engine.wait_until_idle()
    tables = metrics_of(engine)["tables"]
    assert tables > 6
    for number in range(0, 1000, 7):
        assert engine.get(b"%04d" % number) == b"x" * 40
    assert len(list(engine.scan(reverse=True))) == 1000
    assert metrics_of(engine)["open_tables"] == 3
    assert metrics_of(engine)["tables_reopened"] > tables
    await engine.close()
    assert metrics_of(engine)["open_tables"] == 0
    again = await open_engine(disk, open_tables_max=1)
    assert len(list(again.scan())) == 1000
    assert metrics_of(again)["open_tables"] == 1
    await again.close()


async def test_used_bytes_excludes_deleted_data_before_compaction() -> None:
    engine = await open_engine(SimDisk(random.Random(1)), level0_tables_compact=10, level0_tables_slow=10)
    for number in range(100):
        engine.put(b"%03d" % number, random.Random(number).randbytes(100))
    await engine.flush()
    full = engine.size_bytes
    assert engine.used_bytes(100) == full
    for number in range(80):
        engine.delete(b"%03d" % number)
    for _ in ("in the memtable", "in a table"):
        assert engine.size_bytes >= full
        assert engine.used_bytes(20) < full / 2
        await engine.flush()
    await engine.compact()
    assert engine.used_bytes(20) == engine.size_bytes < full / 3
    await engine.close()
