"""Tests of checkpoints, corruption and copying between stores. `test_model.py` tests random histories."""

import asyncio
import random
import tracemalloc
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import suppress
from typing import Any

import google_crc32c
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from runtime import SyncFailed
from runtime.failpoints import arm, disarm_all, registered_names
from runtime.sim import SimDisk
from runtime.sim.disk import SimFile
from storage.log import Log, LogCorrupted, LogOptions, LogState, LogStore, Segment, writer
from storage.log.index import SparseIndex
from storage.log.segment import SegmentExtent
from tests.unit.storage.log.batches import HEAD_BYTES, KafkaFraming, batch, batches, read_all, small_limits

DIRECTORY = "broker/logs"
States = Mapping[str, LogState]


@pytest.fixture(autouse=True)
def limits() -> Iterator[None]:
    with small_limits():
        yield
    disarm_all()


async def open_store(disk: SimDisk, states: States, **options: Any) -> LogStore:
    return await LogStore.open(disk, DIRECTORY, KafkaFraming(), states, **options)


def append(log: Log, count: int, payload_bytes: int = 100) -> list[bytes]:
    """Appends batches whose payload and timestamp are derived from their offset."""
    added: list[bytes] = []
    for _ in range(count):
        data = batch(log.end, 2, log.end, log.end.to_bytes(4, "big") * (payload_bytes // 4))
        log.append([data[:HEAD_BYTES], memoryview(data)[HEAD_BYTES:]], log.end + 1, log.end)
        added.append(data)
    return added


async def segment_chunks(store: LogStore, name: str, segment: Segment, position: int = 0) -> AsyncIterator[bytes]:
    while piece := await store.read_segment(name, segment, position, 333):
        yield piece
        position += len(piece)


async def copy(source: LogStore, target: LogStore, states: States) -> int:
    """Brings `target` up to `states` by copying from `source`, and returns the number of bytes copied."""
    copied = 0
    for name, segment, position in target.missing_segments(states):
        await target.install_segment(name, segment, segment_chunks(source, name, segment, position), position)
        copied += segment.size_bytes - position
    await target.restore(states)
    return copied


async def test_recovery_restores_exactly_the_checkpoint() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    log = store.create("a", LogOptions(segment_bytes=1000))
    written = append(log, 50)
    checkpoint = store.capture_checkpoint()
    await store.persist()
    append(log, 9)
    await store.pause()
    disk.crash()
    store = await open_store(disk, checkpoint.states)
    log = store.logs["a"]
    assert (log.start, log.end, log.size_bytes, store.corrupt_segments) == (0, 100, sum(map(len, written)), [])
    assert await read_all(log) == written


async def run_workload(disk: SimDisk, stored: list[tuple[States, dict[str, list[bytes]]]]) -> None:
    """Exercises every disk operation of a store, and appends each persisted state to `stored`."""
    peer = await open_store(SimDisk(random.Random(2)), {})
    append(peer.create("a", LogOptions(segment_bytes=700)), 20)
    store = await open_store(disk, {})
    own: dict[str, list[bytes]] = {"a": append(store.create("a", LogOptions(segment_bytes=700)), 8), "b": []}
    log = store.create("b", LogOptions(segment_bytes=500))

    async def checkpoint(store: LogStore) -> None:
        captured = store.capture_checkpoint()
        content = {name: list(own[name]) for name in captured.states}
        await store.persist()
        stored.append((captured.states, content))
        await store.finish_checkpoint(captured)

    for _ in range(3):
        own["b"] += append(log, 4)
        await checkpoint(store)
        log.advance_start(log.end - 4)
        own["b"] = own["b"][-2:]
    # Restore a peer's later state.
    states = peer.capture_checkpoint().states
    await copy(peer, store, states)
    own = {"a": await read_all(peer.logs["a"])}
    stored.append((states, {"a": list(own["a"])}))
    append(store.logs["a"], 3)
    await store.pause()
    store = await open_store(disk, states)
    own["a"] += append(store.logs["a"], 5)
    await checkpoint(store)


async def check_last_checkpoint(disk: SimDisk, stored: list[tuple[States, dict[str, list[bytes]]]]) -> None:
    states, content = stored[-1]
    store = await open_store(disk, states)
    assert store.corrupt_segments == []
    assert {name: await read_all(log) for name, log in store.logs.items()} == content
    # The store must also accept new writes.
    for name, log in store.logs.items():
        added = append(log, 10)
        await store.persist()
        assert await read_all(log) == content[name] + added


@pytest.mark.slow
async def test_power_lost_at_every_operation() -> None:
    counting = SimDisk(random.Random(1))
    await run_workload(counting, [({}, {})])
    assert counting.operations > 80
    lost = 0
    for number in range(1, counting.operations + 1):
        disk = SimDisk(random.Random(number))
        disk.power_lost_at = number
        stored: list[tuple[States, dict[str, list[bytes]]]] = [({}, {})]
        with suppress(OSError):
            await run_workload(disk, stored)
        # An operation that fails anyway, such as creating an existing file, does not trigger the power loss.
        lost += disk.power_lost
        disk.crash()
        await check_last_checkpoint(disk, stored)
    assert lost > counting.operations * 0.9


@pytest.mark.slow
@pytest.mark.parametrize("site", [site for site in registered_names() if site.startswith("log.")])
async def test_power_lost_at_every_failpoint(site: str) -> None:
    passes = 0
    for skip in range(1000):
        disk = SimDisk(random.Random(skip))
        stored: list[tuple[States, dict[str, list[bytes]]]] = [({}, {})]

        def lose(disk: SimDisk = disk) -> None:
            disk.power_lost = True

        arm(site, lose, skip=skip)
        try:
            await run_workload(disk, stored)
        except OSError:
            passes += 1
            disarm_all()
            disk.crash()
            await check_last_checkpoint(disk, stored)
        else:
            break
    assert passes, "the story passes it"


async def test_lost_syncs_are_detected_as_corruption() -> None:
    disk = SimDisk(random.Random(3))
    store = await open_store(disk, {})
    log = store.create("a", LogOptions(segment_bytes=1000))
    await store.persist()
    append(log, 30)
    await store.pause()
    await disk.sync_directory(DIRECTORY)
    disk.lie_about_sync = True
    states = store.capture_checkpoint().states
    await store.persist()
    disk.crash()
    store = await open_store(disk, states)
    with pytest.raises(LogCorrupted):
        await read_all(store.logs["a"])


async def test_failed_write_or_sync_poisons_store() -> None:
    for fault in ("fail_syncs", "fail_writes"):
        disk = SimDisk(random.Random(1))
        store = await open_store(disk, {})
        log = store.create("a")
        append(log, 3)
        setattr(disk, fault, 1)
        for _ in range(2):
            with pytest.raises(SyncFailed):
                await store.persist()
        with pytest.raises(SyncFailed):
            append(log, 1)
        with pytest.raises(SyncFailed):
            await store.finish_checkpoint(store.capture_checkpoint())


async def test_cancelled_persist_leaves_store_consistent() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    written = append(store.create("a"), 30)
    states = store.capture_checkpoint().states
    persisting = asyncio.create_task(store.persist())
    for _ in range(5):
        await asyncio.sleep(0)
    persisting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await persisting
    await store.persist()
    disk.crash()
    assert await read_all((await open_store(disk, states)).logs["a"]) == written


async def test_pending_and_cached_bytes_are_bounded() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {}, memory_bytes_max=10_000)
    log = store.create("a")
    seen = [store.must_pause]
    append(log, 20)
    seen.append(store.must_pause)
    await store.pause()
    assert [*seen, store.must_pause] == [False, True, False]
    for _ in range(20):
        append(log, 5)
        await store.pause()
    operations = disk.operations
    await log.read(log.end - 2, 1000, log.end)
    assert disk.operations == operations, "the tail is in memory"
    await log.read(0, 1000, log.end)
    assert disk.operations > operations, "and the rest is not"


async def test_corruption_is_reported_and_repaired_from_peer() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    written = append(store.create("a", LogOptions(segment_bytes=1000)), 24)
    peer = await open_store(SimDisk(random.Random(2)), {})
    append(peer.create("a", LogOptions(segment_bytes=1000)), 27)
    states = store.capture_checkpoint().states
    await store.persist()
    for segment in states["a"].segments:
        for bit in (0, 8 * 7, 8 * 21, 8 * 200 + 3, 8 * segment.size_bytes - 1):
            disk.flip_bit(f"{DIRECTORY}/{segment.data_name('a')}", bit)
            damaged = await open_store(disk, states)
            log = damaged.logs["a"]
            with pytest.raises(LogCorrupted) as raised:
                await read_all(log)
            assert (raised.value.log, raised.value.segment) == ("a", segment)
            # Appends continue during the repair, even to the corrupt segment.
            added = append(log, 1)
            await damaged.persist()
            await damaged.install_segment("a", segment, segment_chunks(peer, "a", segment))
            assert await read_all(log) == written + added


async def test_missing_or_short_file_is_reported_on_open() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    written = append(store.create("a", LogOptions(segment_bytes=1000)), 12)
    peer = await open_store(SimDisk(random.Random(2)), {})
    append(peer.create("a", LogOptions(segment_bytes=1000)), 12)
    states = store.capture_checkpoint().states
    await store.persist()
    first, *_, last = states["a"].segments
    await disk.remove(f"{DIRECTORY}/{first.data_name('a')}")
    file = await disk.open(f"{DIRECTORY}/{last.data_name('a')}")
    await file.truncate(last.size_bytes - 1)
    damaged = await open_store(disk, states)
    assert [(each.log, each.segment) for each in damaged.corrupt_segments] == [("a", first), ("a", last)]
    assert [(each.segment, each.position) for each in damaged.missing_segments(states)] == [(first, 0), (last, 0)]
    append(damaged.logs["a"], 1)
    await damaged.persist()
    for segment in (first, last):
        with pytest.raises(LogCorrupted):
            await damaged.logs["a"].read(segment.end - 1, 10_000, 100)
        await damaged.install_segment("a", segment, segment_chunks(peer, "a", segment))
    assert (await read_all(damaged.logs["a"]))[:12] == written
    assert damaged.corrupt_segments == []


async def test_replica_copies_only_missing_bytes() -> None:
    leader = await open_store(SimDisk(random.Random(1)), {})
    log = leader.create("a", LogOptions(segment_bytes=1000))
    append(log, 15)
    replica = await open_store(SimDisk(random.Random(2)), {})
    assert await copy(leader, replica, leader.capture_checkpoint().states) == log.size_bytes
    size_bytes = log.size_bytes
    written = append(log, 20)
    assert await copy(leader, replica, leader.capture_checkpoint().states) == log.size_bytes - size_bytes
    assert (await read_all(replica.logs["a"]))[-20:] == written
    assert await copy(leader, replica, leader.capture_checkpoint().states) == 0


async def test_invalid_segment_copies_are_rejected() -> None:
    store = await open_store(SimDisk(random.Random(1)), {})
    append(store.create("a"), 5)
    (segment,) = store.capture_checkpoint().states["a"].segments
    content = b"".join([piece async for piece in segment_chunks(store, "a", segment)])
    disk = SimDisk(random.Random(2))
    replica = await open_store(disk, {})

    async def sent(data: bytes) -> AsyncIterator[bytes]:
        yield data

    flipped = bytearray(content)
    flipped[300] ^= 1
    for wrong in (b"", content[:-1], content + b"x", bytes(flipped), content[161:] + content[:161]):
        with pytest.raises(LogCorrupted):
            await replica.install_segment("a", segment, sent(wrong))
    with pytest.raises(ValueError, match="there are not"):
        await replica.install_segment("a", segment, sent(content[161:]), 161)
    for name in ("", "../a", "a/b", "a@1", ".a", "x" * 181):
        with pytest.raises(ValueError, match="invalid log name"):
            await replica.install_segment(name, segment, sent(content))
        with pytest.raises(ValueError, match="invalid log name"):
            replica.create(name)
    assert not [path for path in disk.paths() if path.endswith(".data")]


@given(st.lists(st.tuples(*[st.integers(-2, 30)] * 7), max_size=3), st.integers(-1, 40))
@example([(0, 0, 1, 0, 0, 0, 1)], 0)
@example([(0, 0, 1, 0, 0, 0, 0)] * 2, 0)
def test_a_peers_state_is_checked(numbers: list[tuple[int, ...]], start: int) -> None:
    segments = tuple(Segment(*each) for each in numbers)

    async def restore() -> None:
        store = await open_store(SimDisk(random.Random(1)), {})
        try:
            store.missing_segments({"a": LogState(start, segments)})
        except ValueError:
            return
        await store.restore({"a": LogState(start, segments)})
        log = store.logs["a"]
        assert 0 <= log.start <= log.end
        assert len(store.corrupt_segments) == len({each.data_name("a") for each in segments if each.size_bytes > 0})

    asyncio.run(restore())


async def test_compacted_segment_replaces_old_ones_atomically() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {}, memory_bytes_max=0)
    log = store.create("a", LogOptions(segment_bytes=1000))
    written = append(log, 30)
    before = store.capture_checkpoint()
    await store.persist()
    old = before.states["a"].segments[1:3]
    kept = [data for data in written[6:18] if data[7] % 6 == 0]
    assert [data[7] for data in kept] == [12, 18, 24, 30]
    checksum = google_crc32c.value(b"".join(data[:HEAD_BYTES] for data in kept))
    size_bytes = sum(map(len, kept))
    new = Segment(old[0].first_offset, old[1].end, size_bytes, checksum, 12, 30, revision=1)

    async def compacted() -> AsyncIterator[bytes]:
        yield b"".join(kept)

    await store.install_segment("a", new, compacted())
    with pytest.raises(ValueError, match="not there"):
        log.replace_segments((old[0], old[0]), new)
    with pytest.raises(ValueError, match="does not fit"):
        log.replace_segments(old[:1], new)
    log.replace_segments(old, new)
    after = [*written[: old[0].first_offset // 2], *kept, *written[old[1].end // 2 :]]
    assert await read_all(log) == after
    assert await log.read(old[1].end - 1, 1, log.end) == [written[old[1].end // 2]]
    disk.simulate_process_exit()
    assert await read_all((await open_store(disk, before.states)).logs["a"]) == written, "until the next checkpoint"


async def test_log_names_cannot_be_reused() -> None:
    store = await open_store(SimDisk(random.Random(1)), {})
    append(store.create("a"), 1)
    with pytest.raises(ValueError, match="is or was already in use"):
        store.create("a")
    store.drop("a")
    with pytest.raises(ValueError, match="is or was already in use"):
        store.create("a")
    with pytest.raises(KeyError):
        store.drop("a")


async def test_batch_offsets_must_increase() -> None:
    store = await open_store(SimDisk(random.Random(1)), {})
    log = store.create("a", start=5)
    with pytest.raises(ValueError, match="cannot follow"):
        log.append([batch(4, 1, 0, b"")], 4, 0)


async def test_corrupt_or_missing_index_is_rebuilt() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    written = append(store.create("a", LogOptions(segment_bytes=3000)), 100)
    states = store.capture_checkpoint().states
    await store.persist()
    indexes = [path for path in disk.paths() if path.endswith(".index")]
    assert len(indexes) == len(states["a"].segments) - 1
    whole = [disk.content(path) for path in indexes]
    await disk.remove(indexes[0])
    disk.flip_bit(indexes[1], 77)
    store = await open_store(disk, states)
    assert await read_all(store.logs["a"]) == written
    await store.persist()
    assert [disk.content(path) for path in indexes] == whole


async def test_disk_read_error_is_reported_as_corruption() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {}, memory_bytes_max=0)
    log = store.create("a")
    append(log, 3)
    await store.persist()
    disk.fail_reads = 1
    with pytest.raises(LogCorrupted, match="cannot read"):
        await log.read(0, 1000, log.end)


async def test_startup_scans_only_data_after_saved_index() -> None:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    log = store.create("a")
    append(log, 50)
    checkpoint = store.capture_checkpoint()
    await store.persist()
    await store.finish_checkpoint(checkpoint)
    (segment,) = checkpoint.states["a"].segments
    covered = SparseIndex.decode(disk.content(f"{DIRECTORY}/{segment.index_name('a')}"))[1]
    assert covered == segment.extent, "it is written at once"
    written = append(log, 5)
    states = store.capture_checkpoint().states
    await store.persist()
    (segment,) = states["a"].segments
    data = f"{DIRECTORY}/{segment.data_name('a')}"
    index = f"{DIRECTORY}/{segment.index_name('a')}"
    # Corrupt the first batch to prove that it is not scanned.
    disk.flip_bit(data, 0)
    log = (await open_store(disk, states)).logs["a"]
    assert batches(b"".join(await log.read(100, 10_000, log.end)))[0] == written[0]
    disk.flip_bit(data, 0)
    # A valid index of another segment is detected by scanning the data after it.
    foreign = SparseIndex()
    foreign.add(0, 0, -1)
    disk.put_file(index, foreign.encode(SegmentExtent(161 * 3, 1, 1)))
    log = (await open_store(disk, states)).logs["a"]
    assert len(await read_all(log)) == 55


async def test_writes_bypass_the_page_cache_without_readers_or_after_a_writeback_backlog(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hints: list[bool] = []
    pwrite = SimFile.pwrite

    async def record_hint(file: SimFile, parts: list[bytes], offset: int, *, cache: bool) -> None:
        hints.append(cache)
        await pwrite(file, parts, offset)

    monkeypatch.setattr(SimFile, "pwrite", record_hint)
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    log = store.create("a")

    async def is_cached(*, expects_reads: bool, backlog_bytes: int) -> bool:
        store.expect_reads_while(lambda: expects_reads)
        monkeypatch.setattr(disk, "pending_writeback_bytes", lambda: backlog_bytes)
        append(log, 1, 400)
        await store.pause()
        return hints.pop()

    assert not await is_cached(expects_reads=False, backlog_bytes=0)
    assert await is_cached(expects_reads=True, backlog_bytes=writer.WRITEBACK_BYTES_MAX - 1)
    assert not await is_cached(expects_reads=True, backlog_bytes=writer.WRITEBACK_BYTES_MAX)
    assert not await is_cached(expects_reads=True, backlog_bytes=0)
    monkeypatch.setattr(writer, "BYPASS_S", 0)
    await is_cached(expects_reads=True, backlog_bytes=writer.WRITEBACK_BYTES_MAX)
    assert await is_cached(expects_reads=True, backlog_bytes=0)


async def test_append_does_not_copy_a_batch_whose_header_spans_two_parts() -> None:
    store = await open_store(SimDisk(random.Random(1)), {})
    whole = store.create("whole")
    split = store.create("split")
    data = batch(0, 1, 0, bytes(1 << 20))
    whole.append([data], 0, 0)
    tracemalloc.start()
    split.append([data[:16], memoryview(data)[16:]], 0, 0)
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < len(data) // 4
    assert split.capture_state() == whole.capture_state()


async def log_with_a_flipped_bit(is_compacted: bool, bit: int) -> Log:
    """Returns a log whose first segment has 100 batches of 161 bytes, and was read before the damage."""
    disk = SimDisk(random.Random(1))
    store = await open_store(disk, {})
    written = append(store.create("a", LogOptions(segment_bytes=161 * 100)), 101)
    state = store.capture_checkpoint().states["a"]
    await store.persist()
    segment = state.segments[0]
    if is_compacted:  # Its batches may have gaps between them.
        content = await disk.read(f"{DIRECTORY}/{segment.data_name('a')}")
        segment = replace(segment, revision=1)
        await store.install_segment("a", segment, single_chunk(content))
        state = replace(state, segments=(segment, *state.segments[1:]))
    log = (await open_store(disk, {"a": state})).logs["a"]
    assert batches(b"".join(await log.read(0, 1 << 20, log.end))) == written[:100]
    disk.flip_bit(f"{DIRECTORY}/{segment.data_name('a')}", bit)
    return log


@pytest.mark.parametrize("byte", [6, 7, 24, 100], ids=["offset beyond the end", "offset", "last offset", "record"])
@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_read_returns_no_damaged_batch(is_compacted: bool, byte: int) -> None:
    log = await log_with_a_flipped_bit(is_compacted, 8 * (161 * 80 + byte) + 3)
    for offset, bytes_max in ((0, 1 << 20), (0, 161 * 81), (160, 1)):
        with pytest.raises(LogCorrupted):
            await log.read(offset, bytes_max, log.end)


@pytest.mark.parametrize("number", [80, 99])
@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_read_does_not_skip_a_batch_whose_last_offset_was_lowered(is_compacted: bool, number: int) -> None:
    log = await log_with_a_flipped_bit(is_compacted, 8 * (161 * number + 26))
    with pytest.raises(LogCorrupted):
        await log.read(2 * number + 1, 1000, log.end)


async def single_chunk(content: bytes) -> AsyncIterator[bytes]:
    yield content
