"""Opens this process's drives. Each is a directory on which an operator may mount a disk.

A label identifies the drive and its cluster, and an empty disk gets a new label. A marker file next to the directory
records that a disk was mounted there. Without it, a failed mount would look like an empty disk, and the drive would be
rebuilt on the process's own data disk.
"""

import logging
from typing import Annotated, NamedTuple

import msgspec

from cluster.service.free_space import DiskSection
from runtime import Disk, Runtime
from runtime.decode_errors import DECODE_ERRORS
from services.objects.drives.local import LocalDrive
from storage.atomic_file import replace_file
from storage.volume import VolumeStore
from storage.volume.writer import VolumeOptions

LABEL = "drive.json"
MOUNT_MARKER_SUFFIX = ".mounted"
ID_SUFFIX = ".id"
"""Suffix of the file that holds a drive's ID. It is outside the drive, which may become unreadable."""
VOLUME_BYTES_MIN = 1 << 20
VOLUME_BYTES_MAX = 512 << 20

_log = logging.getLogger(__name__)


class InvalidDriveError(OSError):
    """The directory is not a valid drive of this cluster. Nothing was changed."""


class OpenedDrive(NamedTuple):
    """A drive that is in service."""

    id: bytes
    """A permanent ID of 16 random bytes."""
    capacity_bytes: int
    """The free space in bytes that the drive had when it was empty."""
    drive: LocalDrive


class _DriveLabel(msgspec.Struct, frozen=True):
    id: Annotated[str, msgspec.Meta(pattern="^[0-9a-fA-F]{32}$")]
    """The drive's id in hex."""
    capacity_bytes: int
    cluster: str


async def open_drive(runtime: Runtime, directory: str, cluster: str, section: DiskSection) -> OpenedDrive:
    """Opens the drive in a directory, creating it if necessary. Raises InvalidDriveError, OSError."""
    disk = runtime.disk
    await disk.make_directory(directory)
    marker = directory + MOUNT_MARKER_SUFFIX
    if await disk.is_mounted(directory):
        if not await disk.exists(marker):
            await replace_file(disk, marker, b"Remove this file if the disk was taken away for good.\n")
    elif await disk.exists(marker):
        raise InvalidDriveError(f"no disk is mounted at {directory}, and there was one before; see {marker}")
    label = await _read_or_create_label(disk, directory, runtime.random.bytes(16), cluster)
    if label.cluster != cluster:
        raise InvalidDriveError(f"the drive in {directory} belongs to cluster {label.cluster}, not to {cluster}")
    if await last_drive_id(disk, directory) != bytes.fromhex(label.id):
        try:
            await replace_file(disk, directory + ID_SUFFIX, label.id.encode())
        except OSError as error:  # The file may be on another disk, and the drive works without it.
            _log.warning("a drive's ID file cannot be written", extra={"directory": directory, "reason": str(error)})
    reserve_bytes = section.reserved_bytes(await disk.total_bytes(directory))
    # The vacuum of a full disk copies a volume's live needles into the reserve.
    volume_bytes = max(reserve_bytes // 2, VOLUME_BYTES_MIN)
    options = VolumeOptions(volume_bytes_max=min(volume_bytes, VOLUME_BYTES_MAX), reserve_bytes=reserve_bytes)
    store = await VolumeStore.open(disk, directory, clock=runtime.clock, random=runtime.random, options=options)
    return OpenedDrive(bytes.fromhex(label.id), label.capacity_bytes, LocalDrive(store))


async def last_drive_id(disk: Disk, directory: str) -> bytes | None:
    """Returns the ID of the drive last opened in a directory, even if its disk has failed.

    Returns None if the ID file is missing, unreadable or corrupt.
    """
    path = directory + ID_SUFFIX
    try:
        text = await disk.read(path) if await disk.exists(path) else b""
        return bytes.fromhex(text.decode()) or None
    except (OSError, ValueError):
        return None


async def _read_or_create_label(disk: Disk, directory: str, new_id: bytes, cluster: str) -> _DriveLabel:
    path = f"{directory}/{LABEL}"
    if await disk.exists(path):
        try:
            return msgspec.json.decode(await disk.read(path), type=_DriveLabel)
        except DECODE_ERRORS as error:
            raise InvalidDriveError(f"{path} cannot be read: {error}") from error
    if any(".volume" in name for name in await disk.list(directory)):
        raise InvalidDriveError(f"the drive in {directory} has data, and has lost its label")
    return await write_drive_label(disk, directory, new_id, await disk.free_bytes(directory), cluster)


async def write_drive_label(disk: Disk, directory: str, drive: bytes, capacity_bytes: int, cluster: str) -> _DriveLabel:
    """Initializes an empty directory as a drive by writing its label file. Raises OSError."""
    label = _DriveLabel(drive.hex(), capacity_bytes, cluster)
    await replace_file(disk, f"{directory}/{LABEL}", msgspec.json.encode(label))
    return label
