"""Makes the drives of this process known to all, and learns of everybody's from the metadata."""

import asyncio
import logging

from cluster.service.members import Identity
from net.rpc.bulk import BulkChannel
from runtime import Net, Runtime
from services.objects.data.drive_set import DriveSet
from services.objects.drives.interface import DriveUnavailable, ShardDrive
from services.objects.drives.local import LocalDrive
from services.objects.drives.opening import LABEL, known_drive, open_drive
from services.objects.drives.remote import RemoteDrive
from services.objects.errors import S3Error
from services.objects.metadata.cluster import ListDrives, RegisterDrive
from services.objects.metadata.interface import Metadata
from services.objects.records import Drive

LOOK_INTERVAL_S = 0.5
"""How often is looked whether the metadata knows of other drives, or other states of them."""

_log = logging.getLogger(__name__)


class DriveRoster:
    """Keeps a `DriveSet` up to date."""

    def __init__(self, drives: DriveSet, runtime: Runtime, inner_net: Net, identity: Identity) -> None:
        """`identity` tells where the inner ports of all nodes are."""
        self.local: dict[int, ShardDrive] = {}
        """What this process has, by numbers, for others who ask for it."""
        self.numbered = asyncio.Event()
        """Set once `local` has them all."""
        self.directories: dict[int, str] = {}
        """Where the drives of this process are, or were, by numbers."""
        self._found: dict[bytes, str] = {}
        """Where the drives of this process are, or were, by their ids."""
        self._drives = drives
        self._runtime = runtime
        self._net = inner_net
        self._identity = identity
        self._opened: list[tuple[Drive, LocalDrive]] = []
        """What this process has, each with its record, which lacks a number."""
        self._others: dict[int, RemoteDrive] = {}
        """What other processes have, by numbers."""

    async def open(self, count: int, zone: str, cluster: str) -> None:
        """Opens the directories `drives/0`, `drives/1`, ..., each of which may be a disk of its own. One that cannot be
        read is left out: others have what it had.
        """
        # A cluster that was made of a copy may have got the drives of nodes that it lacks.
        while await self._runtime.disk.exists(f"drives/{count}/{LABEL}"):
            count += 1
        for number in range(count):
            directory = f"drives/{number}"
            address = self._runtime.disk.address(directory) or directory
            try:
                opened = await open_drive(self._runtime, directory, cluster)
            except OSError as error:
                _log.error("a drive cannot be opened", extra={"directory": directory, "reason": str(error)})
                if lost := await known_drive(self._runtime.disk, directory):
                    self._found[lost] = address
                continue
            self._found[opened.id] = address
            record = Drive(
                number=0,
                id=opened.id,
                node=self._identity.member.name,
                zone=zone or self._identity.member.name,
                capacity_bytes=opened.capacity_bytes,
            )
            self._opened.append((record, opened.drive))

    def opened(self) -> list[LocalDrive]:
        """The drives of this process that are in service."""
        return [drive for _, drive in self._opened]

    async def run(self, metadata: Metadata) -> None:
        """Registers the drives of this process, and follows what becomes of all."""
        while True:
            try:
                drives = {drive.id: drive for drive in await metadata.ask(ListDrives(), fresh=False)}
                for record, mine in self._opened:
                    known = drives.get(record.id)
                    if known is None or (known.node, known.zone) != (record.node, record.zone):
                        known = drives[record.id] = await metadata.change(RegisterDrive(drive=record))
                    self.local.setdefault(known.number, mine)
                self.numbered.set()
                addresses = {member.name: member.peer_address for member in self._identity.members}
                for drive in drives.values():
                    if drive.id in self._found:
                        self.directories[drive.number] = self._found[drive.id]
                    if drive.node in addresses:
                        access = self._access(drive.number, addresses[drive.node])
                        self._drives.put(drive, access, is_local=drive.number in self.local)
            except S3Error as error:
                _log.info("the drives are not known yet", extra={"reason": str(error)})
            await self._drives.probe()
            await asyncio.sleep(LOOK_INTERVAL_S)

    async def directory(self, number: int) -> str:
        """Where a drive is on its node; empty where nobody knows."""
        if number in self.directories or number not in self._others:
            return self.directories.get(number, "")
        try:
            return await self._others[number].directory()
        except DriveUnavailable:
            return ""

    async def close(self) -> None:
        """Closes the drives of this process, and the ways to others."""
        for drive in self._others.values():
            await drive.close()
        for _, mine in self._opened:
            await mine.close()

    def _access(self, number: int, address: str) -> ShardDrive:
        if number in self.local:
            return self.local[number]
        if number not in self._others:
            channel = BulkChannel(address, net=self._net, random=self._runtime.random)
            self._others[number] = RemoteDrive(channel, number, self._runtime.disk)
        return self._others[number]
