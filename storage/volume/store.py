"""The needle store: keyed needles in the volumes of one directory."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

import xxhash

from runtime import Clock, Disk, Randomness, SyncFailed
from storage.garbage import GARBAGE_BYTES_MIN
from storage.open_files import FilePool
from storage.volume.needle import (
    KEY_BYTES,
    LENGTH_MAX,
    NEEDLE,
    TOMBSTONE,
    Buffer,
    NeedleCorrupted,
    NeedleRecord,
    block_checksums,
)
from storage.volume.needle_reader import NeedleAddress, NeedleReader
from storage.volume.recovery import RecoveredStore, open_volumes
from storage.volume.vacuum import Vacuum
from storage.volume.volume_index import NeedleLocation, Volume, save_index
from storage.volume.writer import VolumeOptions, VolumeWriter, is_full

IDLE_GROWTH_BYTES_MAX = 1 << 20
"""The growth between two vacuums up to which the active volume counts as idle. A busy one is sealed when it is full."""
_OFFSET_BITS = 32
"""The number of low bits of a scrub position that hold an offset. The higher bits hold the volume number."""


class StoredNeedle(NamedTuple):
    """A needle's metadata from the index."""

    key: bytes
    tag: int
    length: int
    time_s: int
    """The wall-clock time at which the needle was stored, in whole seconds."""


class VolumeStore:
    """Stores immutable values (needles) under short keys in large volume files. Construct it with `open`."""

    def __init__(
        self,
        disk: Disk,
        directory: str,
        opened: RecoveredStore,
        options: VolumeOptions,
        clock: Clock,
        random: Randomness,
    ) -> None:
        self._disk = disk
        self.directory = directory
        self._index = opened.index
        self._volumes = opened.volumes
        self.damaged = opened.damaged
        """The corrupt ranges found at startup, as (path, start, end)."""
        self._clock = clock
        self._random = random
        self._options = options
        self._files = FilePool(disk, options.open_files_max)
        self._reader = NeedleReader(disk, self._files, self._index)
        self._vacuum = Vacuum(
            disk, directory, self._files, self._reader, self._index, self._volumes, options, random, self._delete_needle
        )
        self._writer = VolumeWriter(
            disk, directory, opened.volumes, options, clock, random, self._on_record_durable, self._on_volume_sealed
        )
        self._putting: dict[bytes, asyncio.Future[None]] = {}
        """The puts in progress by key. Concurrent puts of one key share an append."""
        self._digests: list[int | None] = [None] * 256
        """The digest for each first byte of a key, or None until `key_digests` has computed it."""
        self._saving: set[asyncio.Task[None]] = set()
        """The tasks that are writing the index files of sealed volumes."""
        self._active_bytes_seen = 0
        """The size of the active volume at the last vacuum."""

    @staticmethod
    async def open(
        disk: Disk, directory: str, *, clock: Clock, random: Randomness, options: VolumeOptions | None = None
    ) -> "VolumeStore":
        """Opens or creates the store in `directory`. Raises OSError."""
        options = options or VolumeOptions()
        await disk.make_directory(directory)
        parent = directory
        while parent:
            # Any ancestor directory may be new, and its entry is stored in its parent.
            parent = parent.rpartition("/")[0]
            await disk.sync_directory(parent or ".")
        # The previous process may have left a removal unsynced. If that volume reappeared after the vacuum had dropped
        # the tombstones for it, its deleted needles would be restored.
        await disk.sync_directory(directory)
        opened = await open_volumes(disk, directory)
        store = VolumeStore(disk, directory, opened, options, clock, random)
        appendable = [volume for volume in store._volumes.values() if not is_full(volume, options)]
        if appendable:
            await store._writer.resume(max(appendable, key=lambda volume: volume.size_bytes))
        for volume in store._volumes.values():
            if volume is not store._writer.volume:
                if volume in opened.unindexed:
                    store._on_volume_sealed(volume)
                else:
                    volume.contents = None
        try:
            for place in opened.shadowed:
                await _wait_for_appends(store._append_tombstones(place))
        except BaseException:
            with suppress(OSError):
                await store.close()
            raise
        return store

    def __len__(self) -> int:
        return len(self._index)

    @property
    def failure(self) -> SyncFailed | None:
        """The sync error that made the store read-only, or None if the store is writable."""
        return self._writer.failure

    async def reopen(self) -> "VolumeStore":
        """Returns a new store that replaces this one after a failed write or sync. Raises OSError while the disk still
        rejects writes. Must not run concurrently with `vacuum` or `close`.
        """
        if self._saving:
            await asyncio.wait(self._saving)
        await self._writer.truncate_unsynced()
        store = await VolumeStore.open(
            self._disk, self.directory, clock=self._clock, random=self._random, options=self._options
        )
        self._files.close()
        return store

    @property
    def live_bytes(self) -> int:
        return sum(volume.living_bytes for volume in self._volumes.values())

    async def free_bytes(self) -> int:
        """Returns the free space for new needles, excluding the reserve. Raises OSError."""
        return max(0, await self._disk.free_bytes(self.directory) - self._options.reserve_bytes)

    async def put(self, key: bytes, tag: int, data: Sequence[Buffer]) -> None:
        """Durably stores the concatenation of `data` as a needle. An existing needle is left unchanged.

        The buffers must not be modified until the call returns. Raises VolumesFull or SyncFailed.
        """
        length = sum(map(len, data))
        if len(key) != KEY_BYTES or length > LENGTH_MAX:
            raise ValueError(f"invalid needle: a key of {len(key)} bytes with {length} bytes of data")
        if self._index.get(key) is not None:
            return
        putting = self._putting.get(key)
        if putting is None or putting.done():
            record = NeedleRecord(NEEDLE, tag, key, length, int(self._clock.wall_s() * 1000))
            putting = self._putting[key] = self._writer.append(record, [block_checksums(data), *data])
            putting.add_done_callback(lambda done: self._on_put_done(key, done))
        await asyncio.shield(putting)

    def stat(self, key: bytes) -> StoredNeedle | None:
        """Returns a needle's metadata, or None if it does not exist."""
        value = self._index.get(key)
        return None if value is None else _decode_stored_needle(key + value)

    def locate(self, key: bytes) -> NeedleAddress | None:
        """Returns the location at which other local processes can read a needle, or None if there is none.

        Readers need not coordinate with the store. If the needle is deleted in the meantime, either its file is gone or
        `read_needle` still returns the original data.
        """
        value = self._index.get(key)
        if value is None:
            return None
        place = NeedleLocation.decode(value)
        volume = self._volumes[place.volume]
        address = self._disk.shared_file_path(volume.path)
        return NeedleAddress(address, volume.volume_id, place.offset, place.length, place.tag) if address else None

    async def get(self, key: bytes, start: int = 0, end: int | None = None) -> memoryview:
        """Returns the data in [start, end), clipped to its length. Raises KeyError, NeedleCorrupted or SyncFailed.

        A corrupt needle is removed from the store.
        """
        while (value := self._index.get(key)) is not None:
            place = NeedleLocation.decode(value)
            stop = place.length if end is None else min(end, place.length)
            try:
                return await self._reader.read(self._volumes[place.volume], key, place, start, stop)
            except OSError as error:
                if self._index.get(key) != value:
                    # The needle was moved by the vacuum, or deleted.
                    continue
                if isinstance(error, NeedleCorrupted):
                    await _wait_for_appends(self._delete_needle(key))
                raise
        raise KeyError(key)

    async def delete(self, keys: Iterable[bytes]) -> None:
        """Durably deletes needles, ignoring missing keys. Raises SyncFailed or VolumesFull."""
        appends = [append for key in keys for append in self._delete_needle(key)]
        if appends:
            await _wait_for_appends(appends)
        else:
            # A concurrent deletion of these keys may not be durable yet.
            await self._writer.wait_durable()

    def list_needles_after(self, after: bytes, limit: int) -> list[StoredNeedle]:
        """Returns up to `limit` needles with keys greater than `after`, in key order."""
        return list(map(_decode_stored_needle, islice(self._index.entries_after(after), limit)))

    async def key_digests(self) -> list[int]:
        """Returns, for each first byte, the XOR of the 64-bit xxh3 hashes of all keys that start with it.

        The first call computes the digests. Afterwards they are updated incrementally.
        """
        for first_byte in range(256):
            if self._digests[first_byte] is None:
                digest = 0
                for entry in self._index.entries_after(bytes([first_byte])):
                    if entry[0] != first_byte:
                        break
                    digest ^= xxhash.xxh3_64_intdigest(entry[:KEY_BYTES])
                self._digests[first_byte] = digest
                await asyncio.sleep(0)
        return [digest or 0 for digest in self._digests]

    async def vacuum(self, *, garbage_share: float = 0.3, bytes_per_s: float = 50e6) -> bool:
        """Compacts a group of volumes if one has a deleted fraction of at least `garbage_share`, and returns whether it
        did. Only one call may run at a time; reads and writes continue. Raises OSError.
        """
        options = self._options
        await self._seal_if_idle(garbage_share)
        free_bytes = await self._disk.free_bytes(self.directory)
        capacity_bytes = min(options.volume_bytes_max, free_bytes - options.reserve_bytes // 8)
        sources = self._vacuum.pick_volumes(self._writer.volume, garbage_share, capacity_bytes)
        if sources:
            await self._vacuum.compact_volumes(sources, bytes_per_s)
        return bool(sources)

    async def _seal_if_idle(self, garbage_share: float) -> None:
        """Seals the active volume for the vacuum if it has enough garbage, and has hardly grown since the last call."""
        volume = self._writer.volume
        if volume is None:
            return
        growth_bytes = abs(volume.size_bytes - self._active_bytes_seen)
        self._active_bytes_seen = volume.size_bytes
        has_garbage = self._vacuum.garbage_bytes(volume) >= max(GARBAGE_BYTES_MIN, garbage_share * volume.size_bytes)
        if has_garbage and growth_bytes <= IDLE_GROWTH_BYTES_MAX:
            self._writer.seal()
            if self._saving:
                await asyncio.wait(self._saving)

    async def scrub(self, position: int = 0, *, bytes_per_s: float = 20e6) -> AsyncIterator[tuple[int, list[bytes]]]:
        """Scrubs all live needles in file order. Every few megabytes, yields the current position and the keys of the
        corrupt needles, which are removed from the store.

        Pass a yielded position to resume from it. Raises OSError.
        """
        first_volume, first_offset = divmod(position, 1 << _OFFSET_BITS)
        for number in sorted(self._volumes):
            if self.failure is not None:
                raise self.failure
            volume = self._volumes.get(number)
            if number < first_volume or volume is None:
                continue
            start = first_offset if number == first_volume else 0
            try:
                contents = await self._reader.load_index(volume)
                async for needles in self._reader.scan_live_needles(volume, contents, start):
                    damaged = [needle.key for needle in needles if not needle.record]
                    for key in damaged:
                        await _wait_for_appends(self._delete_needle(key))
                    next_offset = needles[-1].place.offset + 1
                    yield (number << _OFFSET_BITS) + next_offset, damaged
                    scanned_bytes = sum(len(needle.record) for needle in needles)
                    await asyncio.sleep(scanned_bytes / bytes_per_s)
            except FileNotFoundError:
                if volume.living_bytes:
                    raise
                # The vacuum is removing this volume, and its live needles are in another.

    async def close(self) -> None:
        """Stops writing, and saves the index so that the next start does not have to scan headers."""
        await self._writer.close()
        if self._saving:
            await asyncio.wait(self._saving)
        if self._writer.volume is not None and self._writer.failure is None:
            await save_index(self._disk, self._writer.volume)
        self._files.close()

    def _delete_needle(self, key: bytes) -> "list[asyncio.Future[None]]":
        """Removes a needle from the index. The returned futures complete when that is durable. Raises SyncFailed."""
        if self._writer.failure is not None:
            raise self._writer.failure
        value = self._index.pop(key)
        if value is not None:
            self._update_digest(key)
            return self._append_tombstones(NeedleLocation.decode(value))
        return []

    def _append_tombstones(self, place: NeedleLocation) -> "list[asyncio.Future[None]]":
        """Appends tombstones for the needle at `place`, and for its copy if the vacuum has made one."""
        volume = self._volumes[place.volume]
        volume.remove_live_needle(place.length)
        locations = [(volume, place.offset)]
        if place.offset in volume.moved:
            locations.append(volume.moved[place.offset])
        appends = []
        for target, offset in locations:
            # A tombstone has no tag, key, length or time.
            tombstone = NeedleRecord(TOMBSTONE, 0, bytes(KEY_BYTES), 0, 0, 0, target.volume_id, offset)
            appends.append(self._writer.append(tombstone))
        return appends

    def _on_record_durable(self, volume: Volume, offset: int, record: NeedleRecord) -> None:
        assert volume.contents is not None
        volume.contents.add(volume.number, offset, record)
        if record.kind == NEEDLE:
            place = NeedleLocation(volume.number, offset, record.length, record.time_ms // 1000, record.tag)
            self._index.put(record.key, place.encode())
            self._update_digest(record.key)
            volume.add_live_needle(record.length)
        else:
            volume.tombstones[record.target] += 1

    def _on_put_done(self, key: bytes, done: "asyncio.Future[None]") -> None:
        if self._putting.get(key) is done:
            del self._putting[key]

    def _update_digest(self, key: bytes) -> None:
        digest = self._digests[key[0]]
        if digest is not None:
            self._digests[key[0]] = digest ^ xxhash.xxh3_64_intdigest(key)

    def _on_volume_sealed(self, volume: Volume) -> None:
        task = asyncio.get_running_loop().create_task(save_index(self._disk, volume), name="volume-index")
        self._saving.add(task)
        task.add_done_callback(self._saving.discard)


def _decode_stored_needle(entry: bytes) -> StoredNeedle:
    place = NeedleLocation.decode(entry)
    return StoredNeedle(entry[:KEY_BYTES], place.tag, place.length, place.time_s)


async def _wait_for_appends(appends: "list[asyncio.Future[None]]") -> None:
    """Waits for all futures and raises the first error. Unlike `gather`, cancelling the caller does not cancel them."""
    if appends:
        await asyncio.wait(appends)
    for append in appends:
        append.result()
