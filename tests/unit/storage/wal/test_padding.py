"""Replays failures of preallocated logs in other systems against the zero padding at the end of the WAL."""

import random
from itertools import product
from unittest.mock import patch

import pytest

from runtime.sim import SimDisk
from storage.wal import Wal, WalCorrupted
from storage.wal.segment import SECTOR_BYTES
from storage.wal.wal import PADDING_BYTES
from tests.unit.storage.wal.test_wal import FIRST_SEGMENT, open_wal

SEGMENT_BYTES = 1 << 20
PAGE_BYTES = 4096


def append_inline(wal: Wal, record: bytes) -> None:
    wal.sync_policy.is_inline = True
    assert wal.try_append_inline([record])


async def write_into_padding(record: bytes, first: bytes = b"first") -> tuple[bytes, range]:
    """Returns a padded segment that holds `first` and `record`, and the byte range of the second frame."""
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk, segment_bytes_max=SEGMENT_BYTES)
    append_inline(wal, first)
    start = wal.bytes_total
    append_inline(wal, record)
    content = disk.content(FIRST_SEGMENT)
    frame = range(start, wal.bytes_total)
    await wal.close()
    assert len(content) == start + PADDING_BYTES
    return content, frame


async def recover(content: bytes) -> list[bytes]:
    """Returns the records of a segment, and checks that a later append survives a power loss."""
    disk = SimDisk(random.Random(1))
    disk.put_file(FIRST_SEGMENT, content)
    wal, found = await open_wal(disk, segment_bytes_max=SEGMENT_BYTES)
    append_inline(wal, b"next")
    disk.crash()
    wal, found_later = await open_wal(disk, segment_bytes_max=SEGMENT_BYTES)
    await wal.close()
    assert list(found_later.values()) == [*found.values(), b"next"]
    return list(found.values())


async def test_a_write_that_ends_at_a_page_boundary_is_a_torn_tail() -> None:
    """etcd issue 5230: after a kill, the size of a preallocated file does not show that a write is incomplete."""
    content, frame = await write_into_padding(b"x" * 15_000)
    for end in range(PAGE_BYTES, frame.stop, PAGE_BYTES):
        assert await recover(content[:end].ljust(len(content), b"\0")) == [b"first"]


@pytest.mark.parametrize("first_bytes", [5, *range(352, 400, 8)])
async def test_any_sectors_of_the_last_frame_may_be_lost(first_bytes: int) -> None:
    """etcd issues 6515 and 11488. The sizes move a sector boundary through the frame's header."""
    first = b"f" * first_bytes
    record = b"x" * 1100
    content, frame = await write_into_padding(record, first)
    sectors = range(frame.start // SECTOR_BYTES * SECTOR_BYTES, frame.stop, SECTOR_BYTES)
    for losses in product([False, True], repeat=len(sectors)):
        torn = bytearray(content)
        for sector, is_lost in zip(sectors, losses, strict=True):
            if is_lost:
                start = max(sector, frame.start)
                end = sector + SECTOR_BYTES
                torn[start:end] = bytes(end - start)
        assert await recover(bytes(torn)) == ([first] if any(losses) else [first, record])


async def test_megabytes_of_zeros_after_the_last_frame_are_removed() -> None:
    """etcd issue 4012."""
    content, _ = await write_into_padding(b"second")
    assert await recover(content + bytes(4 << 20)) == [b"first", b"second"]


async def test_padding_does_not_hide_corruption_of_the_last_frame() -> None:
    content, frame = await write_into_padding(b"second")
    for position in frame:
        damaged = bytearray(content)
        damaged[position] ^= 1
        with pytest.raises(WalCorrupted):
            await recover(bytes(damaged))


@pytest.mark.parametrize("starts_segment", [False, True])
async def test_removal_of_the_padding_survives_a_power_loss(starts_segment: bool) -> None:
    """KAFKA-21000: a preallocated segment was truncated after its last sync."""
    for seed in range(20):
        disk = SimDisk(random.Random(seed))
        wal, _ = await open_wal(disk)
        append_inline(wal, b"first")
        await (wal.append([b"x" * 4000]) if starts_segment else wal.close())
        content = disk.content(FIRST_SEGMENT)
        disk.crash()
        assert disk.content(FIRST_SEGMENT) == content
        assert not content.endswith(b"\0")


async def test_a_crash_loop_does_not_accumulate_padding() -> None:
    """RocksDB pull request 8099."""
    disk = SimDisk(random.Random(1))
    for count in range(10):
        wal, found = await open_wal(disk, segment_bytes_max=SEGMENT_BYTES)
        assert len(found) == count
        append_inline(wal, b"record")
        assert disk.used_bytes <= wal.bytes_total + PADDING_BYTES
        disk.crash()


@pytest.mark.parametrize("free_bytes", [0, 20, 700, 3000])
async def test_the_log_reopens_on_a_disk_that_is_still_full(free_bytes: int) -> None:
    """etcd issue 2819. The space runs out in the header, the body or the padding."""
    disk = SimDisk(random.Random(1))
    wal, _ = await open_wal(disk, segment_bytes_max=SEGMENT_BYTES)
    await wal.append([b"first"])
    disk.capacity_bytes = disk.used_bytes + free_bytes
    wal.sync_policy.is_inline = True
    assert not wal.try_append_inline([b"x" * 1000])
    disk.simulate_process_exit()
    _, found = await open_wal(disk, segment_bytes_max=SEGMENT_BYTES)
    assert list(found.values()) == ([b"first", b"x" * 1000] if free_bytes > 1000 else [b"first"])


@pytest.mark.parametrize("first_bytes", [5, 368])
async def test_a_short_write_into_the_padding_is_a_torn_tail(first_bytes: int) -> None:
    """RocksDB issue 1351. The write stops at each byte of the header and the body."""
    first = b"f" * first_bytes
    content, frame = await write_into_padding(b"second", first)
    for end in frame:
        assert await recover(content[:end].ljust(len(content), b"\0")) == [first]


async def test_a_zeroed_end_of_a_frame_is_corruption_if_data_follows() -> None:
    content, frame = await write_into_padding(b"second")
    for end in frame[1:]:
        with pytest.raises(WalCorrupted):
            await recover(content[:end].ljust(frame.stop, b"\0") + b"x")


async def test_a_read_error_during_recovery_is_not_a_torn_tail() -> None:
    """RocksDB issue 6288. The reads are those of the header, the frames and the padding."""
    content, _ = await write_into_padding(b"second")
    for successes in range(3):
        disk = SimDisk(random.Random(1))
        disk.put_file(FIRST_SEGMENT, content)
        results = [None] * successes + [OSError("read error")]
        with patch.object(disk, "_maybe_fail_read", side_effect=results), pytest.raises(OSError, match="read error"):
            await open_wal(disk)
        assert disk.content(FIRST_SEGMENT) == content


async def test_closing_syncs_unsynced_records_in_the_padding() -> None:
    """RocksDB pull request 12556."""
    for seed in range(10):
        disk = SimDisk(random.Random(seed))
        wal, _ = await open_wal(disk)
        append_inline(wal, b"first")
        assert wal.try_append_inline([b"unsynced"], sync=False)
        await wal.close()
        disk.crash()
        assert await recover(disk.content(FIRST_SEGMENT)) == [b"first", b"unsynced"]
