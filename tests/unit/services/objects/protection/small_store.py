"""A complete in-memory object store with injectable drive failures and a manual clock."""

import asyncio
from collections.abc import Awaitable, Callable

from net.rpc.response_budget import ResponseBudget
from runtime.real import SystemRandomness
from services.objects.data.blobs import BlobStore
from services.objects.data.drive_set import DriveSet
from services.objects.data.interface import Redundancy
from services.objects.metadata.blob_index import FindBlobs
from services.objects.metadata.buckets import CreateBucket
from services.objects.metadata.objects import GetObject, PutObject
from services.objects.metadata.repair_state import ReportDamagedBlob
from services.objects.protection.collector import GarbageCollector
from services.objects.protection.repair_scanner import RepairScanner
from services.objects.protection.repairs import RepairQueue
from services.objects.records import Blob, Drive, DriveState, Version
from tests.unit.services.objects.local_metadata import local_metadata
from tests.unit.services.objects.memory_drive import MemoryDrive
from tests.waiting import until

DEFAULT_REDUNDANCY = Redundancy(4, 2)
CONTENT = bytes(range(256)) * 1000
"""Large enough to be erasure-coded instead of replicated."""


class ManualClock:
    now_s = 1e9

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


class SmallStore:
    """A store with two drives per node, on three nodes by default. Drives are numbered from 1."""

    def __init__(self, drives: int = 6) -> None:
        self.clock = ManualClock()
        self.metadata = local_metadata(shards=2)
        self.drives: dict[int, MemoryDrive] = {}
        self.set = DriveSet()
        for _ in range(drives):
            self.add_drive()
        self.reported: set[bytes] = set()
        self.data = BlobStore(
            self.set, SystemRandomness(), ResponseBudget(1 << 24), lambda blob, _: self.reported.add(blob.id)
        )
        self.has_all_shards = True
        self.repairs = RepairQueue(self.metadata, self.data, self.set, DEFAULT_REDUNDANCY, self.clock, 1e12)
        self.scanners = [
            RepairScanner(
                number,
                self.metadata,
                self.set,
                self.repairs,
                DEFAULT_REDUNDANCY,
                self.clock,
                self.clock,
                3600,
                self.check_shards,
            )
            for number in range(2)
        ]

    async def check_shards(self) -> bool:
        return self.has_all_shards

    def add_drive(self) -> int:
        number = len(self.drives) + 1
        self.drives[number] = MemoryDrive()
        self.drives[number].stored_ms = int(self.clock.now_s * 1000)
        self.set_state(number, DriveState.ACTIVE)
        return number

    def set_state(self, number: int, state: DriveState) -> None:
        node = str((number - 1) // 2)
        record = Drive(
            number=number, id=number.to_bytes(16, "big"), node=node, zone=node, capacity_bytes=1 << 30, state=state
        )
        self.set.put(record, self.drives[number])

    async def put(self, key: str, content: bytes = CONTENT) -> Blob:
        async def fill(buffer: memoryview) -> int:
            buffer[:] = content[: len(buffer)]
            return len(buffer)

        blob = await self.data.write(fill, len(content), DEFAULT_REDUNDANCY)
        version = Version(modified_ms=1, owner="ann", size=len(content), etag="e", content=blob)
        await self.metadata.propose(PutObject(bucket="b", key=key, version=version))
        return blob

    async def create_bucket(self) -> None:
        await self.metadata.propose(CreateBucket(bucket="b", owner="ann", created_ms=1))

    async def blob(self, key: str) -> Blob:
        """Returns the object's current blob."""
        found = await self.metadata.query(GetObject(bucket="b", key=key))
        assert found.version is not None
        assert isinstance(found.version.content, Blob)
        return found.version.content

    async def read(self, key: str) -> bytes:
        blob = await self.blob(key)
        return b"".join([bytes(piece) async for piece in self.data.read(blob, 0, blob.size)])

    async def record_reports(self) -> None:
        """Records the reported damaged blobs in the metadata."""
        for blob_id in self.reported:
            await self.metadata.propose(ReportDamagedBlob(id=blob_id, reported_ms=int(self.clock.now_s * 1000)))
        self.reported.clear()

    async def run_repairs(self) -> None:
        """Runs all scans and repairs that are due."""
        running = asyncio.create_task(self.repairs.run())
        for _ in range(3):
            for guardian in self.scanners:
                await guardian.step()
            await until(lambda: not len(self.repairs))
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)

    async def collect_garbage(self, delete: Callable[[Blob], Awaitable[None]] | None = None) -> None:
        """Deletes all garbage."""
        collector = GarbageCollector(
            self.metadata, delete or self.data.delete, self.clock, lambda: self.data.readers.pinned_blob_ids([])
        )
        for number in range(2):
            await collector.collect(number, int(2e12))

    async def missing_fragments(self, *keys: str) -> int:
        """Returns the number of fragments that are missing from their assigned drives."""
        blobs = [await self.blob(key) for key in keys]
        known = await self.metadata.query(FindBlobs(ids=[blob.id for blob in blobs]))
        assert {each.blob.id: each.blob for each in known} == {blob.id: blob for blob in blobs}
        return sum(
            not any(name.blob == blob.id for name in self.drives[drive].shards)
            for blob in blobs
            for drive in blob.drives
        )
