"""Tests that the WAL loses no acknowledged record under any behavior that the disk's contract allows.

A seeded script of appends, lazy appends, drops and reopens runs on a SimDisk that loses power at a chosen operation.
After the crash, and possibly a second one, the log must hold a prefix of the appended records that includes all
acknowledged ones, and must not report corruption. A flipped bit must give the same result or WalCorrupted. As a
control, one test disables syncs and expects these checks to fail.
"""

import asyncio
import errno
import random
from dataclasses import dataclass, field

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from runtime import Disk, File, SyncFailed
from runtime.failpoints import arm, disarm_all
from runtime.sim import SeededRandomness, SimDisk
from runtime.wait_for_space import WaitForSpaceDisk
from storage.wal import Wal, WalCorrupted, WalFull
from storage.wal.segment import LOG_ID_BYTES, SegmentHeader, encode_frame
from storage.wal.sync_policy import INLINE_BYTES_MAX, STALL_S, TRIAL_SYNCS
from storage.wal.wal import AFTER_WRITE, MARK_DELAY_S, PADDING_BYTES
from tests.unit.net.rpc.virtual_loop import run_virtually


class FrozenClock:
    def wall_s(self) -> float:
        return 0.0

    def monotonic_s(self) -> float:
        return 0.0


@pytest.fixture(autouse=True)
async def stop_abandoned_logs(monkeypatch):
    """Cancels the timers of crashed logs. One that fires during the loop's shutdown would leave a pending task."""
    logs = []
    initialize = Wal.__init__

    def record(self, *arguments, **options):
        initialize(self, *arguments, **options)
        logs.append(self)

    monkeypatch.setattr(Wal, "__init__", record)
    yield
    for log in logs:
        log._clear_timer()
        if log._sync_timer is not None:
            log._sync_timer.cancel()


async def open_wal(
    disk: Disk, *, sync_enabled: bool = True, segment_bytes_max: int = 4096
) -> tuple[Wal, dict[int, bytes]]:
    wal, recovered = await Wal.open(
        disk,
        "raft/wal",
        random=SeededRandomness(random.Random(7)),
        clock=FrozenClock(),
        segment_bytes_max=segment_bytes_max,
        record_bytes_max=1 << 16,
        sync_enabled=sync_enabled,
    )
    return wal, {lsn: payload async for lsn, payload in recovered}


@dataclass
class Model:
    """The records that a script appended, its last acknowledged LSN and its drop point."""

    appended: dict[int, bytes] = field(default_factory=dict)
    acknowledged: int = 0
    drop: int = 0

    def check(self, first_lsn: int, found: dict[int, bytes]) -> None:
        last = max(found, default=first_lsn - 1)
        assert list(found) == list(range(first_lsn, last + 1)), "no gaps"
        assert first_lsn <= max(1, self.drop), "nothing beyond the drop point is gone"
        assert last >= self.acknowledged, "what was acknowledged is there"
        for lsn, payload in found.items():
            assert self.appended[lsn] == payload


async def run_workload(disk: SimDisk, story: Model, seed: int, steps: int, *, sync_enabled: bool = True) -> None:
    """Runs the seeded workload. Raises OSError if the disk fails."""
    source = random.Random(seed)
    wal, found = await open_wal(disk, sync_enabled=sync_enabled)
    story.check(wal.first_lsn, found)
    # Recovered records must be durable from now on, and lost records must not reappear.
    story.acknowledged = wal.next_lsn - 1
    story.appended = {lsn: payload for lsn, payload in story.appended.items() if lsn < wal.next_lsn}
    waiting: list[asyncio.Future[int]] = []
    for _ in range(steps):
        records = [
            source.randbytes(source.choice((0, 1, 9, 100, 600, 1500))) if source.random() < 0.8 else bytes(700)
            for _ in range(source.randrange(1, 4))
        ]
        sync = source.random() < 0.7
        for number, record in enumerate(records):
            story.appended[wal.next_lsn + number] = record
        wal.sync_policy.is_inline = source.random() < 0.5
        if sync and wal.try_append_inline(records):
            story.acknowledged = wal.next_lsn - 1
            continue
        future = wal.append(records, sync=sync)
        if sync:
            waiting.append(future)
        if source.random() < 0.5:
            for future in waiting:
                story.acknowledged = max(story.acknowledged, await future)
            waiting.clear()
        if source.random() < 0.1:
            story.drop = max(story.drop, source.randrange(1, wal.next_lsn))
            await wal.drop_before(story.drop)
        if source.random() < 0.08:
            await wal.close()
            story.acknowledged = wal.next_lsn - 1
            wal, found = await open_wal(disk, sync_enabled=sync_enabled)
            story.check(wal.first_lsn, found)
            waiting.clear()
    await wal.close()
    story.acknowledged = wal.next_lsn - 1


async def run_until_power_loss(seed: int, lost_at: int, lost_again_at: int, *, sync_enabled: bool = True) -> bool:
    """Runs the workload twice, each time until a crash, then checks the log. Returns whether either run lost power."""
    disk = SimDisk(random.Random(seed * 7919 + lost_at))
    model = Model()
    lost = False
    for life, limit in enumerate((lost_at, lost_again_at)):
        disk.power_lost_at = disk.operations + limit
        try:
            await run_workload(disk, model, seed + life, 12, sync_enabled=sync_enabled)
        except OSError:
            lost = True
        disk.crash()
    wal, found = await open_wal(disk)
    model.check(wal.first_lsn, found)
    await wal.close()
    return lost


async def test_appends_are_recovered_and_share_syncs() -> None:
    disk = SimDisk(random.Random(1))
    wal, found = await open_wal(disk)
    assert found == {}
    lsns = await asyncio.gather(*(wal.append([b"%d" % number, b"x"]) for number in range(50)))
    assert lsns == list(range(2, 101, 2))
    assert wal.statistics.syncs <= 2
    assert wal.first_lsn == 1
    assert wal.next_lsn == 101
    await wal.close()
    with pytest.raises(RuntimeError):
        wal.append([b"late"])
    wal, found = await open_wal(disk)
    assert [found[lsn] for lsn in range(1, 101, 2)] == [b"%d" % number for number in range(50)]
    await wal.close()


async def test_unsynced_records_are_written_with_next_sync_or_alone() -> None:
    wal, _ = await open_wal(SimDisk(random.Random(1)))
    lazy = wal.append([b"lazy"], sync=False)
    assert await wal.append([b"synced"]) == 2
    assert lazy.done()
    assert wal.statistics.writes == 1
    assert await wal.append([b"alone"], sync=False) == 3
    assert wal.statistics.syncs == 1
    assert await wal.append([]) == 3
    assert wal.statistics.syncs == 2
    await wal.close()


async def test_late_sync_of_closed_segment_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    await wal.append([bytes(3000)], sync=False)
    opened = disk.open

    async def open_late(path: str, *, create: bool = False, private: bool = False) -> File:
        if not create:
            await wal._sync_in_background()
        return await opened(path, create=create)

    monkeypatch.setattr(disk, "open", open_late)
    await wal.append([bytes(3000)], sync=False)
    assert (wal.statistics.segments_created, wal.failure) == (1, None)
    await wal.close()


async def test_limits_reject_append_without_effect() -> None:
    wal, recovered = await Wal.open(
        SimDisk(random.Random(1)), "w", random=SeededRandomness(random.Random(1)), clock=FrozenClock(),
        record_bytes_max=100, pending_bytes_max=150,
    )  # fmt: skip
    with pytest.raises(RuntimeError, match="not read"):
        wal.append([b"early"])
    await recovered.drain()
    with pytest.raises(ValueError, match="101 bytes"):
        wal.append([bytes(101)])
    first = wal.append([bytes(100)])
    with pytest.raises(WalFull):
        wal.append([bytes(100)])
    assert await first == 1
    assert await wal.append([bytes(100)]) == 2
    await wal.close()


async def test_segments_of_large_records_are_longer() -> None:
    created = []
    for size, count in ((20_000, 5), (2_000, 50), (20_000, 10)):
        wal, _ = await open_wal(SimDisk(random.Random(1)), segment_bytes_max=1 << 14)
        for _ in range(count):
            await wal.append([bytes(size)])
        created.append(wal.statistics.segments_created)
        await wal.close()
    assert created == [0, 7, 1]


async def test_drop_removes_whole_old_segments_only() -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    for _ in range(20):
        await wal.append([bytes(1000)])
    assert wal.statistics.segments_created == 6
    total = wal.bytes_total
    await wal.drop_before(8)
    assert wal.first_lsn == 7
    assert wal.bytes_total < total
    await wal.drop_before(1000)
    assert len(await disk.list("raft/wal")) == 1
    await wal.close()
    wal, found = await open_wal(disk)
    assert max(found) == 20
    assert wal.first_lsn == min(found)
    await wal.close()


async def test_failed_sync_poisons_wal_permanently() -> None:
    disk = SimDisk(random.Random(3))
    wal, _ = await open_wal(disk)
    assert await wal.append([b"safe"]) == 1
    disk.fail_syncs = 1
    outcomes = await asyncio.gather(*(wal.append([b"lost"]) for _ in range(5)), return_exceptions=True)
    assert all(isinstance(outcome, SyncFailed) for outcome in outcomes)
    with pytest.raises(SyncFailed):
        wal.append([b"after"])
    with pytest.raises(SyncFailed):
        await wal.close()
    disk.crash()
    wal, found = await open_wal(disk)
    assert found[1] == b"safe"
    await wal.close()


async def test_full_disk_keeps_acknowledged_records() -> None:
    for capacity in range(400, 6000, 97):
        disk = SimDisk(random.Random(capacity), capacity_bytes=capacity)
        model = Model()
        with pytest.raises(OSError):
            await run_workload(disk, model, capacity, 50)
        disk.crash()
        disk.capacity_bytes = None
        wal, found = await open_wal(disk)
        model.check(wal.first_lsn, found)
        await wal.close()


async def test_inline_append_without_space_leaves_no_partial_record() -> None:
    for room in range(0, 120, 7):
        disk = SimDisk(random.Random(1))
        wal, _ = await open_wal(WaitForSpaceDisk(disk))
        await wal.append([b"before"])
        wal.sync_policy.is_inline = True
        disk.capacity_bytes = disk.used_bytes + room
        assert not wal.try_append_inline([b"x" * 200])
        disk.capacity_bytes = None
        # This record is shorter than the partially written one.
        await wal.append([b"after"])
        disk.crash()
        wal, found = await open_wal(disk)
        assert list(found.values()) == [b"before", b"after"]
        await wal.close()


@pytest.mark.slow
async def test_power_loss_at_every_operation() -> None:
    for seed in range(3):
        lost_at = 1
        while await run_until_power_loss(seed, lost_at, 1 + (lost_at * 13) % 40):
            lost_at += 1
            if lost_at > 90:
                break
        assert lost_at > 40


@settings(max_examples=150, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.integers(0, 1 << 32), st.integers(1, 90), st.integers(1, 90))
async def test_power_loss_by_seed(seed: int, lost_at: int, lost_again_at: int) -> None:
    await run_until_power_loss(seed, lost_at, lost_again_at)


async def test_checks_detect_disabled_syncs() -> None:
    caught = 0
    for seed in range(20):
        try:
            await run_until_power_loss(seed, 30, 30, sync_enabled=False)
        except (AssertionError, WalCorrupted):
            caught += 1
    assert caught > 0


async def closed_log(seed: int) -> tuple[SimDisk, Model]:
    disk = SimDisk(random.Random(seed))
    model = Model()
    await run_workload(disk, model, seed, 10)
    return disk, model


@settings(max_examples=200, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.integers(0, 20), st.data())
async def test_a_flipped_bit_is_harmless_or_found(seed: int, data: st.DataObject) -> None:
    disk, model = await closed_log(seed)
    name = data.draw(st.sampled_from(await disk.list("raft/wal")))
    path = f"raft/wal/{name}"
    disk.flip_bit(path, data.draw(st.integers(0, len(disk.content(path)) * 8 - 1)))
    try:
        wal, found = await open_wal(disk)
    except WalCorrupted:
        return
    model.check(wal.first_lsn, found)
    await wal.close()


@settings(max_examples=200, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.integers(0, 20), st.data())
async def test_truncated_last_segment_recovers_prefix(seed: int, data: st.DataObject) -> None:
    disk, model = await closed_log(seed)
    path = f"raft/wal/{(await disk.list('raft/wal'))[-1]}"
    content = disk.content(path)
    disk.put_file(path, content[: data.draw(st.integers(0, len(content)))])
    model.acknowledged = 0
    wal, found = await open_wal(disk)
    model.check(wal.first_lsn, found)
    assert await wal.append([b"goes on"]) == wal.next_lsn - 1
    await wal.close()


async def test_damage_before_a_later_sync_is_corruption_even_when_it_looks_torn() -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk, segment_bytes_max=1 << 20)
    for _ in range(5):
        await wal.append([b"\xaa" * 1500])
    await wal.close()
    path = f"raft/wal/{(await disk.list('raft/wal'))[-1]}"
    content = bytearray(disk.content(path))
    content[512:1024] = bytes(512)
    disk.put_file(path, bytes(content))
    with pytest.raises(WalCorrupted, match="proves") as caught:
        await open_wal(disk)
    assert caught.value.offset == 64
    assert caught.value.file == path


async def test_a_missing_a_foreign_and_a_misnamed_segment_are_refused() -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    for _ in range(12):
        await wal.append([bytes(1000)])
    await wal.close()
    names = await disk.list("raft/wal")
    middle = f"raft/wal/{names[1]}"
    content = disk.content(middle)
    await disk.remove(middle)
    with pytest.raises(WalCorrupted, match="missing"):
        await open_wal(disk)
    disk.put_file(middle, SegmentHeader(bytes(LOG_ID_BYTES), int(names[1][:-4])).encode())
    with pytest.raises(WalCorrupted, match="another log"):
        await open_wal(disk)
    disk.put_file(middle, SegmentHeader(bytes(LOG_ID_BYTES), 3).encode() + content[64:])
    with pytest.raises(WalCorrupted, match="name"):
        await open_wal(disk)


HEADER = SegmentHeader(bytes(range(LOG_ID_BYTES)), 1)
FRAME = b"".join(encode_frame(HEADER, 64, 1, 64, [b"one", b"two"]))


@settings(max_examples=300, deadline=None, suppress_health_check=list(HealthCheck))
@given(
    st.lists(
        st.one_of(
            st.binary(max_size=700),
            st.sampled_from([HEADER.encode(), FRAME, FRAME[:41], b"\xf5WAL", bytes(512), b"\xa5" * 9]),
        ),
        max_size=6,
    ),
    st.booleans(),
)
async def test_arbitrary_bytes_never_yield_false_records(pieces: list[bytes], with_header: bool) -> None:
    disk = SimDisk(random.Random(1))
    content = (HEADER.encode() if with_header else b"") + b"".join(pieces)
    disk.put_file("raft/wal/00000000000000000001.wal", content)
    try:
        wal, found = await open_wal(disk)
    except WalCorrupted:
        return
    assert list(found.values()) in ([], [b"one", b"two"])
    await wal.close()


async def test_inline_appends_are_used_only_on_fast_disk() -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    for number in range(TRIAL_SYNCS):
        assert not wal.try_append_inline([b"early"])
        await wal.append([b"%d" % number])
    syncs = disk.syncs
    assert wal.try_append_inline([b"now", b"and this"])
    assert disk.syncs == syncs + 1
    assert wal.statistics.syncs == TRIAL_SYNCS + 1
    assert not wal.try_append_inline([bytes(INLINE_BYTES_MAX)]), "long records are for the thread"
    assert not wal.try_append_inline([b"x" * 4096]), "so are new segments"
    lazy = wal.append([b"lazy"], sync=False)
    assert not wal.try_append_inline([b"behind it"]), "the order of calls is the order of the log"
    await lazy
    disk.sync_latency_s = STALL_S
    assert wal.try_append_inline([b"slow"])
    assert not wal.try_append_inline([b"not again"])
    disk.crash()
    _, found = await open_wal(disk)
    early = [b"%d" % number for number in range(TRIAL_SYNCS)]
    assert list(found.values()) == [*early, b"now", b"and this", b"lazy", b"slow"]


async def test_inline_append_failure_poisons_wal() -> None:
    for fault in ("fail_syncs", "fail_writes"):
        disk = SimDisk(random.Random(1))
        wal, _ = await open_wal(disk)
        await wal.append([b"kept"])
        wal.sync_policy.is_inline = True
        setattr(disk, fault, 1)
        with pytest.raises(SyncFailed):
            wal.try_append_inline([b"x"])
        with pytest.raises(SyncFailed):
            wal.try_append_inline([b"y"])
        with pytest.raises(SyncFailed):
            wal.append([b"z"])
        with pytest.raises(SyncFailed):
            await wal.close()


async def test_failpoint_error_fails_waiters() -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    arm(AFTER_WRITE, raise_eio)
    try:
        with pytest.raises(SyncFailed):
            await wal.append([b"x"])
        assert wal.failure is not None
    finally:
        disarm_all()


def raise_eio() -> None:
    raise OSError(errno.EIO, "failpoint")


async def test_cancelled_flusher_fails_all_waiters() -> None:
    wal, _ = await open_wal(SimDisk(random.Random(1)))
    waiting = wal.append([b"x"])
    (flusher,) = [task for task in asyncio.all_tasks() if task.get_name() == "wal-flush"]
    flusher.cancel()
    with pytest.raises(SyncFailed):
        await waiting
    with pytest.raises(SyncFailed):
        await wal.close()


FIRST_SEGMENT = "raft/wal/00000000000000000001.wal"


async def test_small_inline_appends_rarely_extend_the_file() -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk, segment_bytes_max=1 << 20)
    sizes = set()
    for _ in range(100):
        wal.sync_policy.is_inline = True
        assert wal.try_append_inline([b"x" * 1000])
        sizes.add(len(disk.content(FIRST_SEGMENT)))
    assert len(sizes) == 2
    assert wal.bytes_total < max(sizes) <= wal.bytes_total + PADDING_BYTES
    await wal.close()
    assert len(disk.content(FIRST_SEGMENT)) == wal.bytes_total


@pytest.mark.parametrize("is_disk_full", [False, True])
async def test_closed_segment_ends_with_its_last_frame(is_disk_full) -> None:
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk)
    await wal.append([b"first"])
    wal.sync_policy.is_inline = True
    if is_disk_full:
        disk.capacity_bytes = disk.used_bytes + 100
    assert wal.try_append_inline([b"x" * 200]) != is_disk_full
    disk.capacity_bytes = 1 << 20
    await wal.append([b"y" * 4000])
    await wal.close()
    wal, found = await open_wal(disk)
    assert list(found.values()) == [b"first", *([] if is_disk_full else [b"x" * 200]), b"y" * 4000]
    await wal.close()


@pytest.mark.slow
async def test_power_loss_after_a_partial_write_is_not_corruption() -> None:
    for seed in range(500):
        disk = SimDisk(random.Random(seed))
        wal, _ = await open_wal(disk, segment_bytes_max=1 << 20)
        await wal.append([b"first"])
        wal.sync_policy.is_inline = True
        disk.capacity_bytes = disk.used_bytes + 8000  # The frame fits, but its padding does not.
        assert not wal.try_append_inline([b"x" * 2000])
        disk.power_lost_at = disk.operations + seed % 5
        await asyncio.gather(wal.append([b"x" * 2000]), wal.append([b"y" * 900]), return_exceptions=True)
        disk.crash()
        wal, found = await open_wal(disk)
        assert list(found.values()) in ([b"first"], [b"first", b"x" * 2000, b"y" * 900], [b"first", b"x" * 2000])
        await wal.close()


@pytest.mark.parametrize("seed", range(40))
async def test_unsynced_removals_by_two_processes_leave_no_gap(seed: int) -> None:
    disk = SimDisk(random.Random(seed))
    wal, _ = await open_wal(disk)
    for _ in range(8):
        await wal.append([b"r" * 3000])
    await wal.close()
    for _ in range(2):
        await open_wal(disk)
        await disk.remove(min(disk.paths()))  # The process is killed in `drop_before`, before the directory sync.
        disk.simulate_process_exit()
    disk.crash()
    wal, found = await open_wal(disk)
    assert list(found) == list(range(wal.first_lsn, 9))
    await wal.close()


def test_one_marker_frame_follows_a_burst_of_inline_writes() -> None:
    async def scenario() -> None:
        wal, _ = await open_wal(SimDisk(random.Random(1)))
        for _ in range(3):
            wal.sync_policy.is_inline = True
            assert wal.try_append_inline([b"record"])
        unmarked_bytes = wal.bytes_total
        await asyncio.sleep(3 * MARK_DELAY_S)
        marked_bytes = wal.bytes_total
        await asyncio.sleep(10 * MARK_DELAY_S)
        assert unmarked_bytes < marked_bytes == wal.bytes_total
        await wal.close()

    run_virtually(scenario())
