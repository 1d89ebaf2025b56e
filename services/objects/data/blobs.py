"""Writes, reads and repairs blobs across the cluster's drives. `StripeIo` handles individual stripes."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial

import msgspec

from net.rpc.response_budget import SMALL_RESPONSE_BYTES, ResponseBudget
from runtime import Randomness
from services.objects.data import layout
from services.objects.data.active_reads import ActiveReads
from services.objects.data.codec import Fragment
from services.objects.data.drive_set import SLOW, TIMEOUT_S, DriveSet
from services.objects.data.interface import (
    ChunkReader,
    Fill,
    MissingFragmentCallback,
    Redundancy,
    Throttle,
    no_throttle,
)
from services.objects.data.stripes import StripeIo, stripe_buffer_size
from services.objects.data.write_quorum import has_safe_redundancy
from services.objects.drives.interface import DriveUnavailable, FragmentMissing, FragmentName
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Blob

STRIPE_BYTES = 2 << 20
"""The data size of an erasure-coded stripe. Halving it costs a third more CPU; doubling it saves little."""
REPLICATED_BYTES_MAX = 128 << 10
"""The maximum size in bytes of a blob that is replicated to parity + 1 drives, not erasure-coded. This halves the
writes and syncs, and a read needs one, usually local, drive, but doubles the space.
"""
CONCURRENT_WRITES_MAX = 16
"""Concurrent stripe writes per request: enough to keep the disks busy while they sync."""
READ_AHEAD_MAX = 4
RECEIVE_BYTES_MAX = 512 << 20
"""Memory limit for stripes being received from clients, separate from the budget for drive I/O."""
HEAD_BYTES = 32 << 10
"""The bytes of a stripe that must arrive before its buffer is reserved, so a declared length takes no memory."""
UNCONSUMED_BYTES_MAX = 128 << 20
"""Memory limit for data that was read but not yet consumed by clients. Above it, reads proceed in small chunks, so that
stalled clients use little memory and do not block others.
"""
MEMORY_WAIT_S_MAX = 10.0
"""The maximum seconds that a request waits for buffer memory before it fails with SlowDown."""
SPARE_BUFFERS_MAX = 4
"""Number of pooled stripe buffers. Allocating a new one costs a tenth of a write."""
NAMES_MAX = 1000
"""The maximum number of fragment names in one request to a drive."""

_log = logging.getLogger(__name__)


class FragmentConflict(Exception):
    """The destination drive holds a different fragment from another move, so the blob needs a new ID."""


class BlobStore:
    """Blob storage on all drives of the cluster."""

    def __init__(
        self,
        drives: DriveSet,
        random: Randomness,
        budget: ResponseBudget,
        lacking: MissingFragmentCallback,
        catch_up: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Creates the store. `budget` limits data in flight to and from drives. `lacking` is called for missing
        fragments. `catch_up` refreshes `drives` when a request needs an unknown drive, and may raise S3Error.
        """
        self.readers = ActiveReads()
        self._drives = drives
        self._random = random
        self._budget = budget
        self._receive_budget = ResponseBudget(RECEIVE_BYTES_MAX)
        self._unconsumed_budget = ResponseBudget(UNCONSUMED_BYTES_MAX)
        self._on_missing = lacking
        self._catch_up = catch_up
        self._stripes = StripeIo(drives, lacking)
        self._cleaning: set[asyncio.Task[None]] = set()
        self._buffer_pool: list[bytearray] = []
        """Pooled buffers, all of one size. The pool is cleared when the erasure code changes."""

    async def write(
        self, fill: Fill, size: int | None, redundancy: Redundancy, arrived: Callable[[], int] | None = None
    ) -> Blob:
        """Stores the data from `fill`, `size` bytes if known. On return the blob is durable and survives the loss of
        one more drive, and of a node or zone if `redundancy` and the remaining drives allow it.

        Under memory pressure, stalled uploads are aborted. `arrived` returns the bytes received so far, even between
        calls of `fill`.

        The blob is unreferenced until the caller commits it to the metadata. After a failure its data is deleted or
        collected later. Raises S3Error (SlowDown, ServiceUnavailable, RequestTimeout) and any error of `fill`.
        """
        blob, is_safe = await self._write_stripes(fill, size, redundancy, arrived)
        if is_safe:
            return blob
        # Drives failed during the write and the blob has no safety margin, so rewrite it on other drives.
        try:
            refill = _make_buffer_filler(self.read(blob, 0, blob.size))
            rewritten, is_safe = await self._write_stripes(refill, blob.size, redundancy)
        finally:
            self._delete_in_background(blob)
        if not is_safe:
            self._delete_in_background(rewritten)
            raise self._no_usable_drives_error("too many drives fail")
        return rewritten

    async def read(self, blob: Blob, start: int, end: int) -> AsyncIterator[bytes | memoryview]:
        """Yields the bytes in [`start`, `end`) in chunks of up to one stripe. Reads only the needed stripes and
        reconstructs missing or corrupt fragments. Raises S3Error if too few fragments remain.
        """
        if self._catch_up is not None and not self._drives.contains_all(blob.drives):
            await self._catch_up()
        parts = deque(layout.stripe_ranges(blob, start, end))
        ahead: deque[tuple[asyncio.Task[list[Fragment]], int]] = deque()
        """The started reads in stripe order, each with the bytes that it has charged to the budget."""
        unconsumed_bytes = 0
        """Bytes read but not yet consumed."""
        try:
            while parts or ahead:
                while parts and len(ahead) < READ_AHEAD_MAX:
                    stripe, first, last = parts[0]
                    if not self._unconsumed_budget.has_capacity(last - first):
                        if ahead:
                            break
                        # Memory is scarce, so only a small chunk from the start of the range is read now.
                        split = first + SMALL_RESPONSE_BYTES
                        parts[0] = stripe, split, last
                        parts.appendleft((stripe, first, split))
                        last = split
                    size = last - first
                    # Read-ahead may wait for a slow client, so half of the budget is reserved for immediate reads.
                    if ahead and self._budget.held + size > self._budget.bytes_max // 2:
                        break
                    if not ahead:
                        await self._reserve_memory(size)
                    else:
                        self._budget.charge(size)
                    parts.popleft()
                    task = asyncio.create_task(self._stripes.read(blob, stripe, first, last))
                    ahead.append((task, size))
                # The read stays in `ahead` while it runs, so that `finally` releases its memory after an error.
                oldest_read, size = ahead[0]
                chunks = deque(await oldest_read)
                del oldest_read  # The task references all chunks.
                ahead.popleft()
                unconsumed_bytes = size
                self._budget.release(unconsumed_bytes)
                self._unconsumed_budget.charge(unconsumed_bytes)
                while chunks:
                    size = len(chunks[0])
                    yield chunks.popleft()
                    unconsumed_bytes -= size
                    self._unconsumed_budget.release(size)
        finally:
            self._unconsumed_budget.release(unconsumed_bytes)
            for task, size in ahead:
                task.cancel()
                self._budget.release(size)

    async def delete(self, blob: Blob) -> None:
        """Deletes an unreferenced blob from all of its drives that are reachable."""
        names = layout.fragment_names(blob)
        await asyncio.gather(*(self._delete_fragments(drive, names) for drive in blob.drives))

    async def rebuild(self, blob: Blob, moves: Mapping[int, int], pace: Throttle = no_throttle) -> Blob:
        """Rebuilds the missing fragments on all reachable drives, and returns the blob for the caller to commit.

        `moves` maps each drive that the blob leaves to its replacement. Nothing is deleted, because another node may
        have committed a move of the same blob meanwhile. Raises S3Error, OSError if a drive rejects a fragment, and
        FragmentConflict.
        """
        rebuilt = msgspec.structs.replace(blob, drives=tuple(moves.get(drive, drive) for drive in blob.drives))
        names = layout.fragment_names(blob)
        for offset in range(0, len(names), NAMES_MAX):
            batch = names[offset : offset + NAMES_MAX]
            missing_by_drive = await asyncio.gather(
                *(self._missing_fragments(drive, batch, blob) for drive in rebuilt.drives)
            )
            lost: dict[int, set[int]] = {}
            for position, missing in enumerate(missing_by_drive):
                for name in missing:
                    index = layout.fragment_index(blob, name.stripe, position)
                    lost.setdefault(name.stripe, set()).add(index)
            for stripe, indexes in sorted(lost.items()):
                await self._rebuild_stripe(blob, rebuilt, stripe, indexes)
                await pace(layout.fragment_size(blob, stripe) * blob.data_shards)
        await asyncio.gather(*(self._check_fragment_indexes(rebuilt, drive) for drive in moves.values()))
        return rebuilt

    async def reencode(self, blob: Blob, redundancy: Redundancy, pace: Throttle = no_throttle) -> Blob:
        """Rewrites the data as a new blob on newly chosen drives, after a degraded write or after drives were added.
        Raises S3Error.
        """
        return await self.write(_make_buffer_filler(self.read(blob, 0, blob.size), pace), blob.size, redundancy)

    async def close(self) -> None:
        for task in self._cleaning:
            task.cancel()
        await asyncio.gather(*self._cleaning, return_exceptions=True)

    async def _write_stripes(
        self, fill: Fill, size: int | None, redundancy: Redundancy, arrived: Callable[[], int] | None = None
    ) -> tuple[Blob, bool]:
        """Writes a blob. Returns it, and whether every stripe has enough redundancy to be acknowledged."""
        if size is not None:
            redundancy = redundancy_for_size(size, redundancy)
        blob_id = self._random.bytes(16)
        data_shards, drives = self._drives.choose_drives(layout.placement_key(blob_id), redundancy)
        if self._catch_up is not None:
            nodes = {self._drives.get_record(drive).node for drive in drives}
            if len(nodes) < 2:  # The drives of other nodes may not be known yet.
                await self._catch_up()
                data_shards, drives = self._drives.choose_drives(layout.placement_key(blob_id), redundancy)
        if not drives:
            raise self._no_usable_drives_error("too few drives are available")
        blob = Blob(blob_id, 0, STRIPE_BYTES, data_shards, tuple(drives))
        records = [self._drives.get_record(drive) for drive in drives]
        tasks: deque[asyncio.Task[set[int]]] = deque()
        incomplete_drives: set[int] = set()
        total = 0
        stripe = 0
        uploader = _Uploader(arrived or (lambda: total))
        is_safe = True
        is_last = size == 0
        last_filled: list[bytearray] = []
        """The most recently filled buffer. It may still be hashed until the next one is filled, so it is not reused."""
        try:
            while not is_last or tasks:
                if is_last or len(tasks) == CONCURRENT_WRITES_MAX:
                    failed_drives = await tasks.popleft()
                    incomplete_drives |= failed_drives
                    if len(drives) - len(failed_drives) < data_shards:
                        raise self._no_usable_drives_error("too many drives fail")
                    is_safe = is_safe and has_safe_redundancy(records, data_shards, failed_drives)
                    continue
                wanted = STRIPE_BYTES if size is None else min(STRIPE_BYTES, size - total)
                reserved_bytes = stripe_buffer_size(data_shards, len(drives), wanted)
                head = memoryview(bytearray(min(wanted, HEAD_BYTES)))
                length = await fill(head)
                await self._reserve_memory(reserved_bytes, self._receive_budget)
                try:
                    buffer = self._get_buffer(reserved_bytes)
                    buffer[:length] = head[:length]
                    has_more = length == len(head) and length < wanted
                    if has_more:
                        length += await uploader.fill(
                            self._receive_budget, reserved_bytes, fill, memoryview(buffer)[length:wanted]
                        )
                    total += length
                    is_last = length < wanted or total == size
                    last_filled[:] = [] if is_last else [buffer]  # In place, because the callbacks share the list.
                    if length:
                        await self._reserve_memory(reserved_bytes)
                finally:
                    self._receive_budget.release(reserved_bytes)
                if length:
                    task = asyncio.create_task(self._stripes.write(blob, stripe, buffer, length))
                    task.add_done_callback(partial(self._on_stripe_stored, buffer, last_filled))
                    tasks.append(task)
                    stripe += 1
        except BaseException:
            for task in tasks:
                task.cancel()
            self._delete_in_background(msgspec.structs.replace(blob, size=total))
            raise
        blob = msgspec.structs.replace(blob, size=total)
        if gone := set(filter(self._drives.is_unknown_or_removed, drives)):
            # These drives were declared lost during the write, along with their data.
            incomplete_drives |= gone
            is_safe = is_safe and has_safe_redundancy(records, data_shards, incomplete_drives)
        if is_safe:
            for drive in incomplete_drives:
                self._on_missing(blob, drive)
        return blob, is_safe

    def _no_usable_drives_error(self, reason: str) -> S3Error:
        if self._drives.has_full_drive:
            return S3Error(ErrorCode.INSUFFICIENT_STORAGE)
        return S3Error(ErrorCode.SERVICE_UNAVAILABLE, reason)

    def _get_buffer(self, size: int) -> bytearray:
        if self._buffer_pool and len(self._buffer_pool[-1]) == size:
            return self._buffer_pool.pop()
        return bytearray(size)

    def _on_stripe_stored(
        self, buffer: bytearray, last_filled: list[bytearray], task: "asyncio.Task[set[int]]"
    ) -> None:
        self._budget.release(len(buffer))
        if any(buffer is filled for filled in last_filled):
            return
        # If a drive write was abandoned, its fragment may still be in flight, so the buffer is not reused.
        if task.cancelled() or task.exception() is not None:
            return
        failed_drives = task.result()
        if failed_drives or len(buffer) < STRIPE_BYTES:
            return
        if self._buffer_pool and len(self._buffer_pool[-1]) != len(buffer):
            self._buffer_pool.clear()
        if len(self._buffer_pool) < SPARE_BUFFERS_MAX:
            self._buffer_pool.append(buffer)

    async def _reserve_memory(self, size: int, budget: ResponseBudget | None = None) -> None:
        """Reserves `size` bytes, which the caller must release. Raises S3Error (SlowDown) after MEMORY_WAIT_S_MAX."""
        budget = budget or self._budget
        if budget.has_capacity(size):
            budget.charge(size)
            return
        try:
            async with asyncio.timeout(MEMORY_WAIT_S_MAX):
                async with budget.reserve(size):
                    budget.charge(size)
        except TimeoutError:
            raise S3Error(ErrorCode.SLOW_DOWN) from None

    async def _missing_fragments(self, drive: int, names: list[FragmentName], blob: Blob) -> list[FragmentName]:
        """Returns the fragments missing from a drive. An unreachable existing drive is skipped so that it does not
        block the repair. Raises DriveUnavailable for an unreachable replacement drive.
        """
        if drive in blob.drives and not self._drives.is_reachable(drive):
            return []
        return await self._drives.get_drive(drive).find_missing(names)

    async def _check_fragment_indexes(self, blob: Blob, drive: int) -> None:
        """Raises FragmentConflict unless the drive has the right fragment of each stripe.

        A drive keeps the first fragment of a stripe that it receives, and another move may have sent a different one.
        """
        position = blob.drives.index(drive)
        for name in layout.fragment_names(blob):
            index = layout.fragment_index(blob, name.stripe, position)
            try:
                await self._drives.get_drive(drive).get(name, index, 0, 1)
            except FragmentMissing as error:
                raise FragmentConflict(f"drive {drive} has another fragment of the blob") from error

    async def _rebuild_stripe(self, blob: Blob, rebuilt: Blob, stripe: int, indexes: set[int]) -> None:
        size = layout.fragment_size(blob, stripe)
        await self._reserve_memory(size * len(blob.drives))
        try:
            fragments: dict[int, Fragment] = {}
            for index in indexes:
                drive = layout.drive_of(blob, stripe, index)
                if drive not in rebuilt.drives and self._drives.read_cost(drive) < SLOW:
                    # A drive that is being drained still has the fragment: one read instead of many.
                    shard = await self._stripes.read_fragment(blob, stripe, index, 0, size)
                    if shard is not None:
                        fragments[index] = shard
            if lost := indexes - fragments.keys():
                fragments |= await self._stripes.reconstruct(blob, stripe, lost, 0, size, {})
            name = FragmentName(blob.id, stripe)
            await asyncio.gather(
                *(
                    self._drives.get_drive(layout.drive_of(rebuilt, stripe, index)).put(name, index, [shard])
                    for index, shard in fragments.items()
                )
            )
        finally:
            self._budget.release(size * len(blob.drives))

    def _delete_in_background(self, blob: Blob) -> None:
        # Deferred through the loop, so that no task is started, and no warning logged, if the process has just ended.
        asyncio.get_running_loop().call_soon(self._start_delete_task, blob)

    def _start_delete_task(self, blob: Blob) -> None:
        task = asyncio.create_task(self.delete(blob))
        self._cleaning.add(task)
        task.add_done_callback(self._cleaning.discard)

    async def _delete_fragments(self, drive: int, names: list[FragmentName]) -> None:
        try:
            for offset in range(0, len(names), NAMES_MAX):
                async with asyncio.timeout(TIMEOUT_S):
                    await self._drives.get_drive(drive).delete(names[offset : offset + NAMES_MAX])
        except (DriveUnavailable, TimeoutError) as error:
            _log.info(
                "could not delete fragments; leaving them for garbage collection",
                extra={"drive": drive, "reason": str(error)},
            )


def redundancy_for_size(size: int, usual: Redundancy) -> Redundancy:
    """Returns the redundancy for a blob of known size: small blobs are replicated."""
    return Redundancy(1, usual.parity_shards) if size <= REPLICATED_BYTES_MAX else usual


class _Uploader:
    """A client whose upload is charged to the receive memory budget, through the `Reader` protocol. If it stalls while
    holding memory that other requests wait for, its upload is aborted.
    """

    def __init__(self, arrived: Callable[[], int]) -> None:
        """Tracks an upload. `arrived` returns the number of bytes received from the client so far."""
        self.flushed_bytes = arrived
        self.held_bytes = 0
        self._timeout = asyncio.timeout(None)

    async def fill(self, budget: ResponseBudget, reserved_bytes: int, fill: Fill, buffer: memoryview) -> int:
        """Fills `buffer` while it holds `reserved_bytes` of `budget`. Raises S3Error (RequestTimeout) on abort."""
        self._timeout = asyncio.timeout(None)
        budget.release(reserved_bytes)
        budget.set_held_bytes(self, reserved_bytes)
        try:
            async with self._timeout:
                return await fill(buffer)
        except TimeoutError:
            if self._timeout.expired():
                raise S3Error(ErrorCode.REQUEST_TIMEOUT) from None
            raise
        finally:
            budget.charge(reserved_bytes)
            budget.set_held_bytes(self, 0)

    def disconnect(self) -> None:
        self._timeout.reschedule(0)


def _make_buffer_filler(pieces: AsyncIterator[bytes | memoryview], pace: Throttle = no_throttle) -> Fill:
    """Returns a function that fills a buffer from the chunks in `pieces`, throttled by `pace`."""
    reader = ChunkReader(pieces)

    async def fill(buffer: memoryview) -> int:
        filled = await reader.read_into(buffer)
        await pace(filled)
        return filled

    return fill
