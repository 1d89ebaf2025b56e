"""Registers this process's drives in the metadata and discovers all other drives from it."""

import asyncio
import logging
from collections.abc import Callable, Sequence

from cluster.service.free_space import DiskSection
from cluster.service.members import ClusterIdentity
from net.rpc.bulk import BulkChannel
from runtime import Net, Runtime
from runtime.timers import aligned_delay_s
from services.objects.data.drive_set import DriveSet
from services.objects.drives.interface import DriveUnavailable, FragmentDrive
from services.objects.drives.local import LocalDrive
from services.objects.drives.opening import LABEL, InvalidDriveError, last_drive_id, open_drive
from services.objects.drives.remote import RemoteDrive
from services.objects.errors import S3Error
from services.objects.metadata.cluster import ListDrives, RegisterDrive
from services.objects.metadata.interface import Metadata
from services.objects.records import Drive

POLL_INTERVAL_S = 0.5
"""Seconds between polls of the metadata for new drives and drive state changes."""
OPEN_BACKOFF_S_MIN = 1.0
OPEN_BACKOFF_S_MAX = 10.0

_log = logging.getLogger(__name__)


class DriveDiscovery:
    """Registers this process's drives in the metadata, and keeps a `DriveSet` of all drives up to date."""

    def __init__(
        self,
        drives: DriveSet,
        runtime: Runtime,
        inner_net: Net,
        identity: ClusterIdentity,
        zone: str,
        disk: DiskSection,
    ) -> None:
        """Creates the discovery for `drives`. `identity` provides the internal addresses of all nodes."""
        self.local: dict[int, FragmentDrive] = {}
        """This process's drives by number, for serving remote requests."""
        self.numbered = asyncio.Event()
        """An event that is set once all drives of this process have their numbers and are in `local`."""
        self.directories: dict[int, str] = {}
        """Current or former paths of this process's drives, by number."""
        self.open_errors: dict[str, OSError] = {}
        """The last error of each directory whose drive could not be opened."""
        self.duplicates: list[Drive] = []
        """This process's drives of which another node has since registered a copy. This process does not use them."""
        self._registered_ids: set[bytes] = set()
        """The IDs of the local drives that the metadata has listed under this node."""
        self._paths_by_id: dict[bytes, str] = {}
        self._drives = drives
        self._runtime = runtime
        self._net = inner_net
        self._disk = disk
        self._identity = identity
        self._zone = zone or identity.member.name
        self._opened: list[tuple[Drive, LocalDrive]] = []
        """This process's open drives and their records, before the cluster assigns drive numbers."""
        self._remote_drives_by_number: dict[int, RemoteDrive] = {}
        self._remotes: dict[tuple[int, str], RemoteDrive] = {}
        """Remote drive connections by drive number and address, because a disk can move to another node."""

    async def open(self, count: int) -> None:
        """Opens the directories `drives/0`, `drives/1`, ..., each of which can be a separate disk. An unreadable drive
        is skipped; its data is recoverable from the others.
        """
        # A cluster restored from a backup may have received the drives of nodes that it does not have.
        disk = self._runtime.disk
        try:
            names = await disk.list("drives")
        except OSError as error:
            names = []
            if not isinstance(error, FileNotFoundError):
                _log.error("drives beyond objects.drives cannot be listed", extra={"reason": str(error)})
        existing_numbers = {int(name) for name in names if name.isdecimal()}
        for number in sorted(existing_numbers.union(range(count))):
            if number < count or await disk.exists(f"drives/{number}/{LABEL}"):
                await self._try_open(f"drives/{number}")

    async def retry_failed_opens(self, on_opened: Callable[[LocalDrive], None]) -> None:
        """Retries the drives that `open` skipped because of an I/O error, until none is left.

        An invalid drive is not retried, because an operator may be mounting a disk or copying files there.
        """
        delay_s = OPEN_BACKOFF_S_MIN
        while True:
            failed = [path for path, error in self.open_errors.items() if not isinstance(error, InvalidDriveError)]
            if not failed:
                return
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, OPEN_BACKOFF_S_MAX)
            for directory in failed:
                drive = await self._try_open(directory)
                if drive is not None:
                    _log.warning("a drive was opened after an earlier failure", extra={"directory": directory})
                    on_opened(drive)

    async def _try_open(self, directory: str) -> LocalDrive | None:
        """Opens a drive, or records the error in `open_errors` and returns None."""
        address = self._runtime.disk.shared_file_path(directory) or directory
        try:
            opened = await open_drive(self._runtime, directory, f"{self._identity.cluster_id:016x}", self._disk)
        except OSError as error:
            is_first_attempt = directory not in self.open_errors
            self.open_errors[directory] = error
            if is_first_attempt:
                _log.error("a drive cannot be opened", extra={"directory": directory, "reason": str(error)})
                previous_id = await last_drive_id(self._runtime.disk, directory)
                if previous_id:
                    self._paths_by_id[previous_id] = address
            return None
        self.open_errors.pop(directory, None)
        self._paths_by_id[opened.id] = address
        node = self._identity.member.name
        record = Drive(number=0, id=opened.id, node=node, zone=self._zone, capacity_bytes=opened.capacity_bytes)
        self._opened.append((record, opened.drive))
        return opened.drive

    def open_drives(self) -> list[LocalDrive]:
        return [drive for _, drive in self._opened]

    async def run(self, metadata: Metadata, version: Callable[[], int | None] = lambda: None) -> None:
        """Registers this process's drives and tracks changes to all drives.

        `version` returns a number that changes with the local replica of the metadata, or None if there is none.
        """
        applied_inputs = None
        while True:
            metadata_version = version()
            inputs = metadata_version, tuple(self._identity.members), len(self._opened)
            if metadata_version is None or inputs != applied_inputs:
                try:
                    await self._register_and_update(metadata)
                    applied_inputs = inputs
                except S3Error as error:
                    _log.info("the drives are not known yet", extra={"reason": str(error)})
            await self._drives.probe()
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))

    async def _register_and_update(self, metadata: Metadata) -> None:
        # At startup, the local replica may be far out of date.
        drives = await metadata.query(ListDrives(), fresh=not self.numbered.is_set())
        if unknown := self._unregistered_drives(drives):
            for record in unknown:
                await metadata.propose(RegisterDrive(drive=record))
            drives = await metadata.query(ListDrives())
        self._update_drive_set(drives)
        self.numbered.set()

    async def refresh(self, metadata: Metadata) -> None:
        """Refreshes the drive list with a linearizable read. Raises S3Error."""
        if self._identity.others or not self.numbered.is_set():
            self._update_drive_set(await metadata.query(ListDrives()))

    async def directory(self, number: int) -> str:
        """Returns a drive's path on its node, or an empty string if it is unknown."""
        if number in self.directories or number not in self._remote_drives_by_number:
            return self.directories.get(number, "")
        try:
            return await self._remote_drives_by_number[number].directory()
        except DriveUnavailable:
            return ""

    async def close(self) -> None:
        for drive in self._remotes.values():
            await drive.close()
        for _, local_drive in self._opened:
            await local_drive.close()

    def _unregistered_drives(self, drives: Sequence[Drive]) -> list[Drive]:
        """Returns the local drives that are missing from the metadata or recorded with another node or zone."""
        known = {(drive.id, drive.node, drive.zone) for drive in drives}
        duplicates = {drive.id for drive in self._find_duplicates(drives)}
        return [
            record
            for record, _ in self._opened
            if (record.id, record.node, record.zone) not in known and record.id not in duplicates
        ]

    def _find_duplicates(self, drives: Sequence[Drive]) -> list[Drive]:
        return [
            drive for drive in drives if drive.id in self._registered_ids and drive.node != self._identity.member.name
        ]

    def _update_drive_set(self, drives: Sequence[Drive]) -> None:
        opened_by_id = {record.id: drive for record, drive in self._opened}
        addresses = {member.name: member.peer_address for member in self._identity.members}
        self.duplicates = self._find_duplicates(drives)
        for drive in self.duplicates:
            del opened_by_id[drive.id]
            self.local.pop(drive.number, None)
        for drive in drives:
            number = drive.number
            if drive.id in self._paths_by_id:
                self.directories[number] = self._paths_by_id[drive.id]
            if drive.id in opened_by_id:
                if drive.node == self._identity.member.name:
                    self._registered_ids.add(drive.id)
                local_drive = self.local.setdefault(number, opened_by_id[drive.id])
                self._drives.put(drive, local_drive, is_local=True)
                continue
            if drive.node in addresses:
                self._remote_drives_by_number[number] = self._remote_drive(number, addresses[drive.node])
            if number in self._remote_drives_by_number:
                self._drives.put(drive, self._remote_drives_by_number[number])

    def _remote_drive(self, number: int, address: str) -> RemoteDrive:
        if (number, address) not in self._remotes:
            channel = BulkChannel(address, net=self._net, random=self._runtime.random)
            self._remotes[number, address] = RemoteDrive(channel, number, self._runtime.disk)
        return self._remotes[number, address]
