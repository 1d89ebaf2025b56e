"""Fixtures for the S3 API on an in-memory object store."""

import pytest

from net.rpc.response_budget import ResponseBudget
from runtime.real import SystemClock, SystemRandomness
from services.objects.api.s3.handler import S3Handler
from services.objects.api.s3.operation import ObjectStore
from services.objects.data.blobs import BlobStore
from services.objects.data.drive_set import DriveSet
from services.objects.metadata.cluster import PutAccessKey, PutUser
from services.objects.records import Drive
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.services.objects.api.s3.client import ANN, ANN_KEY, BOB, BOB_KEY, KEY, USER, S3Client
from tests.unit.services.objects.local_metadata import local_metadata
from tests.unit.services.objects.memory_drive import MemoryDrive


@pytest.fixture
def drives() -> list[MemoryDrive]:
    return [MemoryDrive() for _ in range(6)]


@pytest.fixture
async def handler(drives: list[MemoryDrive]) -> S3Handler:
    known = DriveSet()
    for number, drive in enumerate(drives, start=1):
        node = f"objects-{number % 3}"
        known.put(Drive(number=number, id=bytes(16), node=node, zone=node, capacity_bytes=1 << 30), drive)
    data = BlobStore(known, SystemRandomness(), ResponseBudget(), lambda blob, drive: None)
    metadata = local_metadata()
    for key, user in ((KEY, USER), (ANN_KEY, ANN), (BOB_KEY, BOB)):
        await metadata.propose(PutUser(user=user))
        await metadata.propose(PutAccessKey(key=key))
    store = ObjectStore(metadata, data, SystemClock(), SystemRandomness(), SystemClock())
    return S3Handler(new_pipeline(), store)


@pytest.fixture
async def s3(handler: S3Handler) -> S3Client:
    """A root client that has created the bucket `bkt`."""
    client = S3Client(handler)
    assert (await client("PUT", "/bkt")).status == 200
    return client


@pytest.fixture
def ann(handler: S3Handler) -> S3Client:
    """A client for a user who owns nothing yet."""
    return S3Client(handler, ANN_KEY)


@pytest.fixture
def bob(handler: S3Handler) -> S3Client:
    """A client for a second user."""
    return S3Client(handler, BOB_KEY)


@pytest.fixture
def nobody(handler: S3Handler) -> S3Client:
    """An anonymous client."""
    return S3Client(handler, None)
