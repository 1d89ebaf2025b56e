"""The manifest: a durable sequence of edits, stored in its own write-ahead log.

`storage.wal` provides what a manifest needs: records are atomic across crashes, and a torn tail, which was never
committed, is distinguished from corruption, which must be reported. This replaces the usual manifest file and pointer
file. When the log has grown, one record with the full state is appended and the earlier segments are dropped.

The age order of tables cannot be recovered without the manifest, so every edit is also written to a copy in another
directory. Opening reads the primary log and updates the copy from it. `repair` can read the copy.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

from runtime import Clock, Disk, Randomness
from runtime.failpoints import failpoint, register
from storage.engine import Corruption
from storage.lsm.catalog import Catalog, CatalogError, VersionEdit
from storage.wal import Wal, WalCorrupted
from storage.wal.recovery import SUFFIX
from storage.wal.segment import (
    FRAME_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    SegmentHeader,
    body_is_valid,
    decode_body,
    decode_frame_header,
)

DIRECTORY = "manifest"
COPY_DIRECTORY = "manifest-copy"
EDIT_BYTES_MAX = 64 << 20
"""The maximum size of a manifest edit in bytes, which is enough for about 500,000 tables."""

BEFORE_EDIT = register("lsm.manifest.before_edit")
AFTER_EDIT = register("lsm.manifest.after_edit")
BEFORE_REWRITE = register("lsm.manifest.before_rewrite")
BEFORE_DROP = register("lsm.manifest.before_drop")


class Manifest:
    """The open log of an LSM engine's version edits. The caller must append only one edit at a time."""

    def __init__(self, wal: Wal, copy: Wal, catalog: Catalog, segment_bytes: int, *, is_new: bool) -> None:
        self._wal = wal
        self._copy = copy
        self._segment_bytes = segment_bytes
        self._rewrite_at_bytes = 2 * segment_bytes
        self.catalog = catalog
        self.is_new = is_new
        """True if the manifest was empty when it was opened."""

    @staticmethod
    async def open(disk: Disk, path: str, *, clock: Clock, random: Randomness, segment_bytes: int) -> "Manifest":
        """Opens or creates the manifest of the engine in `path`. Raises Corruption and OSError."""

        async def open_log(directory: str) -> tuple[Wal, Catalog, bool]:
            return await _open_manifest_log(disk, f"{path}/{directory}", clock, random, segment_bytes)

        wal, catalog, has_state = await open_log(DIRECTORY)
        try:
            try:
                copy, copy_catalog, copy_has_state = await open_log(COPY_DIRECTORY)
            except Corruption:
                # The primary log is intact, so the corrupt copy can be discarded.
                await _remove_files(disk, f"{path}/{COPY_DIRECTORY}")
                copy, copy_catalog, copy_has_state = await open_log(COPY_DIRECTORY)
            manifest = Manifest(wal, copy, catalog, segment_bytes, is_new=not has_state)
            is_copy_current = copy_has_state and copy_catalog == catalog
            if has_state and not is_copy_current:
                await copy.append([catalog.snapshot_edit().encode()])
        except BaseException:
            with suppress(OSError):
                await wal.close()
            raise
        return manifest

    async def append(self, edit: VersionEdit) -> None:
        """Makes an edit durable, then applies it. Raises CatalogError (with no effect) or SyncFailed."""
        changed = Catalog(dict(self.catalog.tables), self.catalog.next_number)
        changed.apply(edit)
        failpoint(BEFORE_EDIT)
        record = edit.encode()
        await asyncio.gather(self._wal.append([record]), self._copy.append([record]))
        failpoint(AFTER_EDIT)
        self.catalog.apply(edit)
        if self._wal.bytes_total > self._rewrite_at_bytes:
            await self._rewrite()

    async def _rewrite(self) -> None:
        failpoint(BEFORE_REWRITE)
        record = self.catalog.snapshot_edit().encode()
        primary_lsn, copy_lsn = await asyncio.gather(self._wal.append([record]), self._copy.append([record]))
        failpoint(BEFORE_DROP)
        await self._wal.drop_before(primary_lsn)
        await self._copy.drop_before(copy_lsn)
        self._rewrite_at_bytes = 2 * (self._segment_bytes + len(record))

    async def close(self) -> None:
        """Closes the manifest log and its copy. Raises SyncFailed if closing or any earlier write failed."""
        try:
            await self._wal.close()
        finally:
            await self._copy.close()


async def replace_manifest(
    disk: Disk, path: str, catalog: Catalog, *, clock: Clock, random: Randomness, segment_bytes: int
) -> None:
    """Rewrites both logs from `catalog`, the primary first. The copy stays valid until the primary is complete.

    Raises OSError. A crash leaves at least one log intact.
    """
    for directory in (DIRECTORY, COPY_DIRECTORY):
        log_path = f"{path}/{directory}"
        await disk.make_directory(log_path)
        await _remove_files(disk, log_path)
        wal, _catalog, _has_state = await _open_manifest_log(disk, log_path, clock, random, segment_bytes)
        try:
            await wal.append([catalog.snapshot_edit().encode()])
        finally:
            await wal.close()


async def _open_manifest_log(
    disk: Disk, directory: str, clock: Clock, random: Randomness, segment_bytes: int
) -> tuple[Wal, Catalog, bool]:
    """Returns the opened manifest log, its catalog, and whether it has a full-state edit. Raises Corruption."""
    catalog = Catalog()
    has_state = False
    try:
        wal, recovered = await Wal.open(
            disk,
            directory,
            random=random,
            clock=clock,
            segment_bytes_max=segment_bytes,
            record_bytes_max=EDIT_BYTES_MAX,
        )
        async for lsn, record in recovered:
            try:
                edit = VersionEdit.decode(record)
                # Segments that were not dropped before a crash may start with edits to a superseded state.
                has_state = has_state or edit.whole
                if has_state:
                    catalog.apply(edit)
            except CatalogError as error:
                raise Corruption(directory, lsn, f"edit {lsn}: {error}") from error
    except WalCorrupted as error:
        raise Corruption(error.file, error.offset, f"the manifest is damaged: {error.reason}") from error
    if not has_state and wal.next_lsn > 1:
        raise Corruption(directory, 0, "the manifest has edits but no initial full-state edit")
    return wal, catalog, has_state


async def _remove_files(disk: Disk, directory: str) -> None:
    for name in await disk.list(directory):
        await disk.remove(f"{directory}/{name}")
    await disk.sync_directory(directory)


@dataclass(slots=True)
class ManifestScan:
    """The result of a read-only scan of a manifest, for tools that inspect a possibly running engine."""

    catalog: Catalog = field(default_factory=Catalog)
    known: bool = False
    """Whether the scan found an edit that contains the full catalog state."""
    damage: str | None = None
    """The first corruption and its location, after which nothing was read. A torn write looks the same."""
    size_bytes: int = 0


async def read_manifest(disk: Disk, directory: str) -> ManifestScan:
    """Reads all segments in order up to the first corruption. Raises OSError if they cannot be read."""
    scan = ManifestScan()
    expected: int | None = None
    for name in await disk.list(directory):
        if not name.endswith(SUFFIX):
            continue
        path = f"{directory}/{name}"
        data = await disk.read(path)
        scan.size_bytes += len(data)
        try:
            expected = _read_segment(scan, data, expected)
        except (ValueError, CatalogError) as error:
            scan.damage = f"{path}: {error}"
            break
    return scan


def _read_segment(scan: ManifestScan, data: bytes, expected: int | None) -> int:
    """Applies a manifest log segment's edits, and returns the next edit number. Raises ValueError."""
    header = SegmentHeader.decode(data[:SEGMENT_HEADER_BYTES])
    if expected is not None and header.first_lsn != expected:
        raise ValueError(f"it begins with edit {header.first_lsn} instead of {expected}")
    number = header.first_lsn
    offset = SEGMENT_HEADER_BYTES
    while offset < len(data):
        frame = decode_frame_header(header, offset, data[offset : offset + FRAME_HEADER_BYTES])
        if frame is None:
            raise ValueError(f"there is no complete frame at offset {offset}")
        end = offset + FRAME_HEADER_BYTES + frame.body_bytes
        body = data[offset + FRAME_HEADER_BYTES : end]
        if frame.first_lsn != number or not body_is_valid(header, offset, frame, body):
            raise ValueError(f"the frame at offset {offset} is damaged")
        for record in decode_body(frame, body):
            edit = VersionEdit.decode(record)
            scan.known = scan.known or edit.whole
            if scan.known:
                scan.catalog.apply(edit)
            number += 1
        offset = end
    return number
