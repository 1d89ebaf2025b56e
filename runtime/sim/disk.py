"""A simulated disk that provides exactly the guarantees of `runtime.disk`.

Each file has a synced image and a list of later changes. `crash()` persists a seeded subset of them: each sector
independently keeps a prefix of its changes, so does the file size, and each unsynced directory change survives or is
lost. Data that was never persisted reads as zeros, as on file systems that do not expose stale blocks. Attributes and
methods inject faults at any time.
"""

import asyncio
import errno
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from runtime.disk import DirectoryInUse, SyncFailed

FREE_BYTES = 1 << 50
"""The constant free space of a disk without a capacity limit."""


class PowerLost(OSError):
    """The simulated host lost power. All operations fail until `crash()` is called and files are reopened."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, "the simulated host has lost its power")


@dataclass(slots=True)
class _DataChange:
    """A write, or a truncation to `offset` if `data` is None."""

    offset: int
    data: bytes | None
    size_after: int


@dataclass(slots=True)
class _Inode:
    current: bytearray = field(default_factory=bytearray)
    synced: bytearray = field(default_factory=bytearray)
    changes: list[_DataChange] = field(default_factory=list)
    flipped_offsets: list[int] = field(default_factory=list)
    """The bytes that were corrupted since the last sync. They may lie outside both `synced` and `changes`."""

    def sync(self, sector_bytes: int) -> None:
        """Persists the size and the changed sectors. Sectors that a failed sync dropped do not count as changed."""
        current = self.current
        synced = self.synced
        _truncate(synced, len(current))
        for change in self.changes:
            end = len(current) if change.data is None else change.offset + len(change.data)
            first_sector_start = change.offset - change.offset % sector_bytes
            padding_bytes = -end % sector_bytes
            sectors = slice(first_sector_start, end + padding_bytes)
            synced[sectors] = current[sectors]
        for offset in self.flipped_offsets:
            synced[offset : offset + 1] = current[offset : offset + 1]
        self.changes.clear()
        self.flipped_offsets.clear()


@dataclass(slots=True)
class _DirectoryEntryChange:
    """The names that one atomic directory operation removes and adds. `inode` is None for a directory."""

    removed: str | None
    added: str | None
    inode: _Inode | None


class SimDisk:
    """An in-memory `Disk`. Each operation is counted and awaits once, so a test can cut the power at any of them."""

    def __init__(self, source: random.Random, *, sector_bytes: int = 512, capacity_bytes: int | None = None) -> None:
        self._random = source
        self._sector_bytes = sector_bytes
        self._entries: dict[str, _Inode | None] = {}
        """The current inode of each path, or None for a directory. `_synced_entries` has the durable ones."""
        self._synced_entries: dict[str, _Inode | None] = {}
        self._entry_changes: list[_DirectoryEntryChange] = []
        self._locked: set[str] = set()
        self.boot_id = "boot 1"
        self.generation = 0
        """The number of crashes so far. Files opened before the latest crash reject all operations."""
        self.operations = 0
        self.power_lost = False
        self.power_lost_at: int | None = None
        """The 1-based number of the disk operation during which power is lost, or None for no power loss."""
        self.capacity_bytes = capacity_bytes
        """The disk's capacity, or None for no limit. A write beyond it writes what fits and fails with ENOSPC."""
        self.mounted: set[str] = set()
        """The directories that the disk reports as separate mount points."""
        self.lie_about_sync = False
        """If true, syncs succeed without persisting anything."""
        self.fail_syncs = 0
        """Number of upcoming syncs that fail. Each persists a random subset of its sectors. As on Linux, the others
        remain readable until a crash, but no later sync persists them unless they are written again.
        """
        self.fail_reads = 0
        """Number of upcoming reads that fail with EIO."""
        self.fail_writes = 0
        """Number of upcoming writes that fail with EIO after a partial write."""
        self.latency_s: float = 0.0
        """The latency of every operation, in seconds of the event loop's clock."""
        self.sync_latency_s: float = 0.0
        """The additional latency in seconds of each sync."""
        self.latency_jitter = False
        """Whether latencies are drawn from an exponential distribution whose mean is the configured latency."""
        self.syncs = 0
        self.bytes_written = 0
        self.on_write: Callable[[bytes], object] | None = None
        """A callback that receives the data of every write, for the simulator's trace."""

    def crash(self) -> None:
        """Simulates a power loss and reboot, which keeps a seeded subset of the unsynced changes."""
        self.generation += 1
        self.boot_id = f"boot {self.generation + 1}"
        self.power_lost = False
        self.power_lost_at = None
        self._locked.clear()
        for inode in self._inodes():
            self._persist_random_subset(inode)
            inode.current = bytearray(inode.synced)
        survival_probability = self._sample_survival_probability()
        for change in self._entry_changes:
            if self._random.random() < survival_probability:
                _apply_entry_change(self._synced_entries, change)
        self._entry_changes.clear()
        entries = self._synced_entries
        # The contents of a lost directory are lost with it.
        for path in sorted(entries):
            if not self._is_directory(_parent_of(path), entries):
                del entries[path]
        self._entries = dict(entries)

    def simulate_process_exit(self) -> None:
        """Simulates a process exit without a reboot: files are closed and unlocked, and no data is lost."""
        self.generation += 1
        self._locked.clear()

    def flip_bit(self, path: str, bit: int) -> None:
        """Flips one bit of a file to simulate bit rot. Bit 0 is the lowest bit of the first byte."""
        inode = self._lookup_inode(path)
        offset, bit_in_byte = divmod(bit, 8)
        inode.flipped_offsets.append(offset)
        for image in (inode.current, inode.synced):
            if offset < len(image):
                image[offset] ^= 1 << bit_in_byte

    def put_file(self, path: str, content: bytes) -> None:
        """Creates a durable file and its directories, for test setup."""
        parent = _parent_of(path)
        while parent:
            self._entries[parent] = self._synced_entries[parent] = None
            parent = _parent_of(parent)
        inode = _Inode(bytearray(content), bytearray(content))
        self._entries[path] = self._synced_entries[path] = inode

    def content(self, path: str) -> bytes:
        """Returns a file's current contents, without incrementing the disk's operation count."""
        return bytes(self._lookup_inode(path).current)

    def paths(self) -> list[str]:
        """Returns the sorted paths of all files, without incrementing the disk's operation count."""
        return sorted(path for path, inode in self._entries.items() if inode is not None)

    @property
    def used_bytes(self) -> int:
        return sum(len(inode.current) for inode in self._inodes())

    async def open(self, path: str, *, create: bool = False, private: bool = False) -> "SimFile":
        interrupted = await self._begin_operation()
        _validate_path(path)
        if create:
            if path in self._entries:
                raise FileExistsError(errno.EEXIST, "the file exists", path)
            self._require_directory(_parent_of(path))
            self._record_entry_change(_DirectoryEntryChange(removed=None, added=path, inode=_Inode()))
        self._end_operation(interrupted)
        return SimFile(self, self._lookup_inode(path))

    def open_blocking(self, path: str) -> "SimFile":
        """Opens a file without advancing virtual time or counting an operation."""
        _validate_path(path)
        if self.power_lost:
            raise PowerLost
        return SimFile(self, self._lookup_inode(path))

    def shared_file_path(self, path: str) -> str:
        """Returns an empty string: other processes cannot open `path`, as each has its own simulated disk."""
        return ""

    def open_other_process_file(self, address: str) -> "SimFile":
        raise FileNotFoundError(errno.ENOENT, "each simulated process is on a machine of its own", address)

    async def read(self, path: str) -> bytes:
        self._end_operation(await self._begin_operation())
        self._maybe_fail_read()
        return self.content(path)

    async def exists(self, path: str) -> bool:
        self._end_operation(await self._begin_operation())
        return path in self._entries or self._is_directory(path, self._entries)

    async def list(self, directory: str) -> list[str]:
        self._end_operation(await self._begin_operation())
        self._require_directory(directory)
        prefix = "" if directory in ("", ".") else directory + "/"
        rest = (path[len(prefix) :] for path in self._entries if path.startswith(prefix))
        return sorted(name for name in rest if "/" not in name)

    async def make_directory(self, path: str) -> None:
        interrupted = await self._begin_operation()
        _validate_path(path)
        names = path.split("/")
        for count in range(1, len(names) + 1):
            part = "/".join(names[:count])
            if part not in self._entries:
                self._record_entry_change(_DirectoryEntryChange(removed=None, added=part, inode=None))
            self._require_directory(part)
        self._end_operation(interrupted)

    async def rename(self, source: str, target: str) -> None:
        interrupted = await self._begin_operation()
        _validate_path(target)
        self._require_directory(_parent_of(target))
        inode = self._lookup_inode(source)
        self._record_entry_change(_DirectoryEntryChange(removed=source, added=target, inode=inode))
        self._end_operation(interrupted)

    async def link(self, source: str, target: str) -> None:
        interrupted = await self._begin_operation()
        _validate_path(target)
        if target in self._entries:
            raise FileExistsError(errno.EEXIST, "the file exists", target)
        self._require_directory(_parent_of(target))
        inode = self._lookup_inode(source)
        self._record_entry_change(_DirectoryEntryChange(removed=None, added=target, inode=inode))
        self._end_operation(interrupted)

    async def remove(self, path: str) -> None:
        interrupted = await self._begin_operation()
        self._lookup_inode(path)
        self._record_entry_change(_DirectoryEntryChange(removed=path, added=None, inode=None))
        self._end_operation(interrupted)

    async def sync_directory(self, path: str) -> None:
        self.syncs += 1
        self._end_operation(await self._begin_operation(self.sync_latency_s))
        self._require_directory(path)
        self._maybe_fail_sync()
        if self.lie_about_sync:
            return
        directory = "" if path == "." else path
        unsynced: list[_DirectoryEntryChange] = []
        for change in self._entry_changes:
            names = [name for name in (change.removed, change.added) if name is not None]
            if any(_parent_of(name) == directory for name in names):
                _apply_entry_change(self._synced_entries, change)
            else:
                unsynced.append(change)
        self._entry_changes = unsynced

    async def free_bytes(self, directory: str) -> int:
        self._end_operation(await self._begin_operation())
        return FREE_BYTES if self.capacity_bytes is None else max(0, self.capacity_bytes - self.used_bytes)

    async def total_bytes(self, directory: str) -> int:
        self._end_operation(await self._begin_operation())
        return FREE_BYTES if self.capacity_bytes is None else self.capacity_bytes

    async def is_mounted(self, directory: str) -> bool:
        self._end_operation(await self._begin_operation())
        self._require_directory(directory)
        return directory in self.mounted

    def pending_writeback_bytes(self) -> int:
        return 0

    async def lock(self, path: str) -> None:
        self._end_operation(await self._begin_operation())
        if path in self._locked:
            raise DirectoryInUse(errno.EBUSY, "in use", path)
        self._locked.add(path)

    # Shared by SimFile and fault injection.

    async def _begin_operation(self, extra_s: float = 0.0) -> bool:
        """Simulates an I/O operation's latency and counts it. Returns whether power is lost during it."""
        generation = self.generation
        await asyncio.sleep(self._sample_latency_s(extra_s))
        if generation != self.generation:
            raise PowerLost
        return self._count_operation()

    def _sample_latency_s(self, extra_s: float = 0.0) -> float:
        latency_s = self.latency_s + extra_s
        if latency_s and self.latency_jitter:
            latency_s = self._random.expovariate(1 / latency_s)
        return latency_s

    def _count_operation(self) -> bool:
        if self.power_lost:
            raise PowerLost
        self.operations += 1
        return self.operations == self.power_lost_at

    def _end_operation(self, interrupted: bool) -> None:
        """Raises PowerLost if the operation was `interrupted`. Changes made before this call may survive the crash."""
        if interrupted:
            self.power_lost = True
            raise PowerLost

    def _maybe_fail_read(self) -> None:
        if self.fail_reads > 0:
            self.fail_reads -= 1
            raise OSError(errno.EIO, "simulated read error")

    def _maybe_fail_sync(self) -> None:
        if self.fail_syncs > 0:
            self.fail_syncs -= 1
            raise SyncFailed(errno.EIO, "simulated sync error")

    def _write(self, inode: _Inode, data: bytes, offset: int) -> None:
        """Writes to a file's unsynced contents. For ENOSPC and EIO, writes part of the data and raises OSError."""
        written_bytes = len(data)
        failure: OSError | None = None
        if self.fail_writes > 0:
            self.fail_writes -= 1
            written_bytes = self._random.randrange(len(data) + 1)
            failure = OSError(errno.EIO, "simulated write error")
        if self.capacity_bytes is not None:
            growth = max(0, offset + written_bytes - len(inode.current))
            free = self.capacity_bytes - self.used_bytes
            if growth > free:
                written_bytes -= growth - max(0, free)
                failure = OSError(errno.ENOSPC, "No space left on device")
        data = data[: max(0, written_bytes)]
        if data:
            self.bytes_written += len(data)
            if self.on_write is not None:
                self.on_write(data)
            _write(inode.current, data, offset)
            inode.changes.append(_DataChange(offset, data, len(inode.current)))
        if failure is not None:
            raise failure

    def _truncate(self, inode: _Inode, size: int) -> None:
        _truncate(inode.current, size)
        inode.changes.append(_DataChange(size, None, size))

    def _sync(self, inode: _Inode) -> None:
        try:
            self._maybe_fail_sync()
        except SyncFailed:
            # The kernel marks the pages clean: the file still reads as written, and a later sync persists nothing.
            self._persist_random_subset(inode)
            raise
        if not self.lie_about_sync:
            inode.sync(self._sector_bytes)

    def _persist_random_subset(self, inode: _Inode) -> None:
        """Makes a random subset of the unsynced changes durable, as a power loss does."""
        changes, inode.changes = inode.changes, []
        if not changes:
            return
        survival_probability = self._sample_survival_probability()
        sizes = [len(inode.synced), *(change.size_after for change in changes)]
        image = bytearray(inode.synced)
        image.extend(bytes(max(sizes) - len(image)))
        # Each sector keeps a prefix of its changes.
        for sector, history in _changes_by_sector(changes, len(image), self._sector_bytes).items():
            sector_start = sector * self._sector_bytes
            sector_end = min(sector_start + self._sector_bytes, len(image))
            for change in history:
                if self._random.random() >= survival_probability:
                    break
                start = max(sector_start, change.offset)
                if change.data is None:
                    image[start:sector_end] = bytes(max(0, sector_end - start))
                else:
                    stop = min(sector_end, change.offset + len(change.data))
                    image[start:stop] = change.data[start - change.offset : stop - change.offset]
        # The size also keeps a prefix of its changes, independently of the sectors.
        surviving_changes = 0
        while surviving_changes < len(changes) and self._random.random() < survival_probability:
            surviving_changes += 1
        inode.synced = image[: sizes[surviving_changes]]

    def _sample_survival_probability(self) -> float:
        """Samples the probability that an unsynced change survives a crash, with a bias toward 0 and 1."""
        return self._random.choice((0.0, 1.0, 0.5, 0.9, self._random.random()))

    def _record_entry_change(self, change: _DirectoryEntryChange) -> None:
        _apply_entry_change(self._entries, change)
        self._entry_changes.append(change)

    def _inodes(self) -> tuple[_Inode, ...]:
        """Returns each inode that a current, synced or unsynced directory entry refers to, once."""
        changed = (change.inode for change in self._entry_changes)
        referenced = [*self._entries.values(), *self._synced_entries.values(), *changed]
        distinct = {id(inode): inode for inode in referenced if inode is not None}
        return tuple(distinct.values())

    def _lookup_inode(self, path: str) -> _Inode:
        if path not in self._entries:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        inode = self._entries[path]
        if inode is None:
            raise IsADirectoryError(errno.EISDIR, "is a directory", path)
        return inode

    def _require_directory(self, path: str) -> None:
        if not self._is_directory(path, self._entries):
            raise FileNotFoundError(errno.ENOENT, "no such directory", path)

    @staticmethod
    def _is_directory(path: str, entries: dict[str, _Inode | None]) -> bool:
        return path in ("", ".") or (path in entries and entries[path] is None)


class SimFile:
    """An open file of a SimDisk."""

    def __init__(self, disk: SimDisk, inode: _Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._generation = disk.generation
        self._closed = False
        self._has_failed_sync = False

    async def pread(self, length: int, offset: int) -> bytes:
        self._disk._end_operation(await self._begin_operation())
        self._disk._maybe_fail_read()
        return bytes(self._inode.current[offset : offset + length])

    def pread_blocking(self, length: int, offset: int) -> bytes:
        """Reads without advancing virtual time or counting an operation."""
        self._check_open()
        if self._disk.power_lost:
            raise PowerLost
        self._disk._maybe_fail_read()
        return bytes(self._inode.current[offset : offset + length])

    async def pwrite(self, parts: Sequence[bytes], offset: int, *, sync: bool = False, cache: bool = True) -> None:
        """Writes `parts` at `offset`. With `sync`, also syncs the file, which counts as a second disk operation."""
        interrupted = await self._begin_operation()
        self._disk._write(self._inode, b"".join(parts), offset)
        self._disk._end_operation(interrupted)
        if sync:
            await self.sync()

    def pwrite_blocking(self, parts: Sequence[bytes], offset: int, *, sync: bool = False) -> float:
        """Writes the data, counting operations as `pwrite` does.

        Does not advance virtual time, but returns the seconds that `pwrite` would have taken.
        """
        took_s = self._disk._sample_latency_s()
        interrupted = self._begin_operation_blocking()
        self._disk._write(self._inode, b"".join(parts), offset)
        self._disk._end_operation(interrupted)
        if sync:
            took_s += self._disk._sample_latency_s(self._disk.sync_latency_s)
            self._disk.syncs += 1
            self._disk._end_operation(self._begin_operation_blocking())
            self._sync()
        return took_s

    async def sync(self) -> None:
        await self.rewrite_and_sync(0, 0)

    async def rewrite_and_sync(self, start: int, end: int) -> None:
        self._disk.syncs += 1
        self._disk._end_operation(await self._begin_operation(self._disk.sync_latency_s))
        inode = self._inode
        if not self._disk.lie_about_sync:
            data = bytes(inode.current[start:end])
            if data:
                inode.changes.append(_DataChange(start, data, len(inode.current)))
        self._sync()

    async def truncate(self, size: int) -> None:
        interrupted = await self._begin_operation()
        self._disk._truncate(self._inode, size)
        self._disk._end_operation(interrupted)

    async def size(self) -> int:
        self._disk._end_operation(await self._begin_operation())
        return len(self._inode.current)

    async def close(self) -> None:
        self._closed = True

    def close_blocking(self) -> None:
        self._closed = True

    async def _begin_operation(self, extra_s: float = 0.0) -> bool:
        self._check_open()
        return await self._disk._begin_operation(extra_s)

    def _begin_operation_blocking(self) -> bool:
        self._check_open()
        return self._disk._count_operation()

    def _sync(self) -> None:
        if self._has_failed_sync:
            raise SyncFailed(errno.EIO, "an earlier sync of the file failed")
        try:
            self._disk._sync(self._inode)
        except SyncFailed:
            self._has_failed_sync = True
            raise

    def _check_open(self) -> None:
        if self._closed:
            raise OSError(errno.EBADF, "the file is closed")
        if self._generation != self._disk.generation:
            raise PowerLost


def _changes_by_sector(
    changes: Sequence[_DataChange], file_bytes: int, sector_bytes: int
) -> dict[int, list[_DataChange]]:
    """Returns the changes that affect each sector, oldest first."""
    by_sector: dict[int, list[_DataChange]] = {}
    for change in changes:
        # A truncation affects every sector after its offset.
        end = file_bytes if change.data is None else change.offset + len(change.data)
        first_sector = change.offset // sector_bytes
        end_sector = (end + sector_bytes - 1) // sector_bytes
        for sector in range(first_sector, end_sector):
            by_sector.setdefault(sector, []).append(change)
    return by_sector


def _parent_of(path: str) -> str:
    parent, _, _ = path.rpartition("/")
    return parent


def _validate_path(path: str) -> None:
    if any(name in ("", ".", "..") for name in path.split("/")):
        raise PermissionError(errno.EPERM, "the path must be relative and stay under the disk's root", path)


def _apply_entry_change(entries: dict[str, _Inode | None], change: _DirectoryEntryChange) -> None:
    if change.removed is not None:
        entries.pop(change.removed, None)
    if change.added is not None:
        entries[change.added] = change.inode


def _write(image: bytearray, data: bytes, offset: int) -> None:
    if offset > len(image):
        image.extend(bytes(offset - len(image)))
    image[offset : offset + len(data)] = data


def _truncate(image: bytearray, size: int) -> None:
    if size < len(image):
        del image[size:]
    else:
        image.extend(bytes(size - len(image)))
