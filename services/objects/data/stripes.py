"""Reads and writes the erasure-coded stripes of a blob."""

import asyncio
from collections.abc import Collection

from runtime.failpoints import failpoint, register
from services.objects.data import layout
from services.objects.data.codec import Fragment, best_codec
from services.objects.data.drive_set import SLOW, TIMEOUT_S, DriveSet
from services.objects.data.interface import MissingFragmentCallback
from services.objects.drives.interface import (
    DriveFull,
    DriveUnavailable,
    FragmentCorrupted,
    FragmentMissing,
    FragmentName,
)
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Blob

HEDGE_S = 0.3
"""Delay after which a hedged read reconstructs a slow drive's fragment from other drives."""
LOOP_LAG_S_MAX = 0.02
"""The event-loop lag in seconds above which this process is overloaded, so hedged reads would not help."""
STRAGGLER_WAIT_S = 5.0
"""The seconds to wait for a stripe's remaining fragment writes once enough fragments are durable."""

STRIPE_STORED = register("objects.stripe.stored")


class StripeIo:
    """Reads and writes erasure-coded stripes on the drives of a `DriveSet`."""

    def __init__(self, drives: DriveSet, lacking: MissingFragmentCallback) -> None:
        self._drives = drives
        self._codec = best_codec()
        self._on_missing = lacking

    async def read(self, blob: Blob, stripe: int, start: int, end: int) -> list[Fragment]:
        """Returns a stripe's bytes in [`start`, `end`) as chunks. Raises S3Error if too few fragments remain."""
        size = layout.fragment_size(blob, stripe)
        costs = [self._drives.read_cost(layout.drive_of(blob, stripe, index)) for index in range(len(blob.drives))]
        ranges: dict[int, tuple[int, int]] = {}  # The start and end to read within each fragment, by its index.
        if blob.data_shards == 1:  # Each fragment is a full replica.
            cheapest = costs.index(min(costs))
            ranges[cheapest] = start, end
        else:
            first_index = start // size
            last_index = (end - 1) // size
            for index in range(first_index, last_index + 1):
                offset = index * size
                ranges[index] = max(start - offset, 0), min(end - offset, size)
        # If nearly all drives are slow, the cluster is busy and extra reads would not help.
        fast_drives = len(costs) - costs.count(SLOW)
        is_busy = fast_drives < blob.data_shards
        tasks = {
            index: asyncio.create_task(self.read_fragment(blob, stripe, index, range_start, range_end))
            for index, (range_start, range_end) in ranges.items()
            if is_busy or costs[index] < SLOW
        }
        fragments: dict[int, Fragment] = {}
        try:
            if tasks:
                late = await _wait_before_hedging(tasks.values(), asyncio.ALL_COMPLETED)
                for index, task in tasks.items():
                    if task in late:
                        self._drives.record_slow_read(layout.drive_of(blob, stripe, index))
                    elif (fragment := task.result()) is not None:
                        fragments[index] = fragment
        finally:
            for task in tasks.values():
                task.cancel()
        if len(fragments) < len(ranges):
            # Reconstruction needs the same range of every fragment, so it uses one that covers all requested ranges.
            first = min(range_start for range_start, _ in ranges.values())
            last = max(range_end for _, range_end in ranges.values())
            have = {index: fragment for index, fragment in fragments.items() if ranges[index] == (first, last)}
            missing = ranges.keys() - fragments.keys()
            rebuilt = await self.reconstruct(blob, stripe, missing, first, last, have)
            for index, data in rebuilt.items():
                range_start, range_end = ranges[index]
                fragments[index] = data[range_start - first : range_end - first]
        return [fragments[index] for index in ranges]

    async def reconstruct(
        self, blob: Blob, stripe: int, wanted: set[int], start: int, end: int, have: dict[int, Fragment]
    ) -> dict[int, memoryview]:
        """Reconstructs a range of the `wanted` fragments from the same range of others. `have` holds those already
        read. Raises S3Error if too few fragments remain.
        """
        # Try the wanted fragments last: they were slow, but may be the only ones left.
        candidates = [index for index in range(len(blob.drives)) if index not in have]
        candidates.sort(key=lambda i: (i in wanted, self._drives.read_cost(layout.drive_of(blob, stripe, i))))
        tasks: dict[asyncio.Task[Fragment | None], int] = {}
        hedges = 0  # The number of reads beyond the necessary ones. It grows whenever no read finishes in time.
        try:
            while len(have) < blob.data_shards:
                while candidates and len(have) + len(tasks) < blob.data_shards + hedges:
                    index = candidates.pop(0)
                    read = self.read_fragment(blob, stripe, index, start, end)
                    tasks[asyncio.create_task(read)] = index
                if not tasks:
                    raise S3Error(
                        ErrorCode.SERVICE_UNAVAILABLE, "too many drives are unreachable or have lost this data"
                    )
                late = await _wait_before_hedging(tasks, asyncio.FIRST_COMPLETED)
                done = tasks.keys() - late
                if not done:
                    hedges += 1
                for task in done:
                    index = tasks.pop(task)
                    if (fragment := task.result()) is not None:
                        have[index] = fragment
        finally:
            for task in tasks:
                task.cancel()
        rebuilt = {index: memoryview(bytearray(end - start)) for index in sorted(wanted)}
        sources = list(have.items())[: blob.data_shards]
        self._codec(dict(sources), rebuilt)
        return rebuilt

    async def read_fragment(self, blob: Blob, stripe: int, index: int, start: int, end: int) -> Fragment | None:
        """Reads a range of one fragment. Returns None if it is missing, corrupt or unreachable."""
        drive = layout.drive_of(blob, stripe, index)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                fragment = await self._drives.get_drive(drive).get(
                    FragmentName(blob.id, stripe), index, start, end - start
                )
        except (DriveUnavailable, TimeoutError) as error:
            self._drives.record_failure(drive, error)
            return None
        except (FragmentMissing, FragmentCorrupted):
            self._on_missing(blob, drive)
            return None
        self._drives.record_success(drive)
        return fragment

    async def write(self, blob: Blob, stripe: int, buffer: bytearray, length: int) -> set[int]:
        """Erasure-codes the first `length` bytes of `buffer` as one stripe and writes the fragments.

        Returns the drives, possibly all, that failed. `buffer` must fit all fragments and stay unmodified: an abandoned
        write may still read it.
        """
        tasks = {}
        for index, fragment in enumerate(self._encode_fragments(blob, buffer, length)):
            drive = layout.drive_of(blob, stripe, index)
            tasks[drive] = asyncio.create_task(self.write_fragment(blob, stripe, index, fragment))
        try:
            done, pending = await asyncio.wait(tasks.values(), timeout=STRAGGLER_WAIT_S)
            while pending:
                durable_fragments = sum(1 for task in done if task.result())
                if durable_fragments > blob.data_shards:  # The stripe survives the loss of another drive.
                    break
                finished, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                done |= finished
        finally:
            for task in tasks.values():
                task.cancel()
        for drive, task in tasks.items():
            if task not in done:
                self._drives.record_failure(drive, DriveUnavailable("the write timed out"))
        failpoint(STRIPE_STORED)
        return {drive for drive, task in tasks.items() if task not in done or not task.result()}

    async def write_fragment(self, blob: Blob, stripe: int, index: int, fragment: memoryview) -> bool:
        """Writes one fragment. Returns whether it is durable."""
        drive = layout.drive_of(blob, stripe, index)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self._drives.get_drive(drive).put(FragmentName(blob.id, stripe), index, [fragment])
        except (DriveFull, DriveUnavailable, TimeoutError) as error:
            self._drives.record_failure(drive, error)
            return False
        self._drives.record_success(drive)
        return True

    def _encode_fragments(self, blob: Blob, buffer: bytearray, length: int) -> list[memoryview]:
        count = len(blob.drives)
        data_shards = blob.data_shards
        view = memoryview(buffer)
        if data_shards == 1:
            return [view[:length]] * count
        size = (length + data_shards - 1) // data_shards
        padded_length = data_shards * size
        view[length:padded_length] = bytes(padded_length - length)
        fragments = [view[index * size : (index + 1) * size] for index in range(count)]
        if count > data_shards:
            data = dict(enumerate(fragments[:data_shards]))
            parity = dict(enumerate(fragments[data_shards:], start=data_shards))
            self._codec(data, parity)
        return fragments


async def _wait_before_hedging(
    tasks: Collection[asyncio.Task[Fragment | None]], until: str
) -> set[asyncio.Task[Fragment | None]]:
    """Waits for `tasks` up to HEDGE_S, longer if the event loop lagged. Returns the tasks still pending."""
    loop = asyncio.get_running_loop()
    while True:
        due_s = loop.time() + HEDGE_S
        done, late = await asyncio.wait(tasks, timeout=HEDGE_S, return_when=until)
        if not late or (done and until == asyncio.FIRST_COMPLETED):
            return late
        has_loop_lagged = loop.time() >= due_s + LOOP_LAG_S_MAX
        if not has_loop_lagged:
            return late


def stripe_buffer_size(data_shards: int, drives: int, length: int) -> int:
    """Returns the buffer size needed for all fragments of a stripe."""
    if data_shards == 1:
        return length
    fragment_size = (length + data_shards - 1) // data_shards
    return fragment_size * drives
