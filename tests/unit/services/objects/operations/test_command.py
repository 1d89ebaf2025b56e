"""Tests `orrery objects` against an in-memory store, from arguments to output."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.pb.orrery.objects.v1.objects_pb2_grpc import add_AdminServicer_to_server
from cluster.service.members import ClusterIdentity, Member
from net.rpc.factories import create_server, listen
from orrery.main import main
from runtime.real import EventLoopNet
from services.objects.api.grpc import admin
from services.objects.api.grpc.admin import ObjectsAdmin
from services.objects.metadata.cluster import RegisterDrive
from services.objects.metadata.repair_state import GetScanProgress
from services.objects.metadata.uploads import BeginUpload, CompletedPart, CompleteUpload, PutPart
from services.objects.records import DriveState, Part, Upload, Version, make_upload_id
from tests.unit.free_ports import free_port
from tests.unit.services.objects.protection.small_store import DEFAULT_REDUNDANCY, SmallStore
from tests.waiting import until


@pytest.fixture(autouse=True)
def _elsewhere(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("ORRERY_DATA_DIR", str(tmp_path))
    monkeypatch.delenv("ORRERY_OBJECTS_ENDPOINTS", raising=False)
    monkeypatch.setattr(admin, "POLL_INTERVAL_S", 0.01)


class AdminEndpoint:
    def __init__(self, store: SmallStore, address: str) -> None:
        self.store = store
        self._address = address

    async def run(self, *arguments: str) -> int:
        return await asyncio.to_thread(main, ["objects", *arguments, "--endpoints", self._address])


async def directory(number: int) -> str:
    return f"/disks/{number}"


@pytest.fixture
async def served() -> AsyncIterator[AdminEndpoint]:
    store = SmallStore()
    await store.create_bucket()
    for record in store.set.drive_records:
        await store.metadata.propose(RegisterDrive(drive=record))
    members = tuple(Member(number, str(number), "") for number in range(3))
    identity = ClusterIdentity(1, members[0], members)
    port = create_server(net=EventLoopNet())
    add_AdminServicer_to_server(ObjectsAdmin(store.metadata, store.set, store.clock, identity, directory), port)
    address = f"127.0.0.1:{await listen(port, '127.0.0.1:0')}"
    yield AdminEndpoint(store, address)
    await port.stop(None)


async def test_verify_reports_and_repair_restores_missing_fragments(
    served: AdminEndpoint, capsys: pytest.CaptureFixture[str]
) -> None:
    store = served.store
    blob = await store.put("2030.jpg")
    await store.run_repairs()
    assert await served.run("verify") == 0
    store.drives[2].shards.clear()
    store.drives[5].is_dead = True
    assert await served.run("verify") == 1
    assert await served.run("verify", "--json") == 1
    store.drives[5].is_dead = False
    store.set.record_success(5)
    told = capsys.readouterr().out.splitlines()
    assert told[0] == "The drives match the metadata."
    assert set(told[1:4]) == {"drive 5 does not respond", "drive 2 lacks 1 shards of b/2030.jpg", "2 findings."}
    findings = [json.loads(line) for line in told[4:]]
    assert {
        "kind": "missing",
        "drive": 2,
        "blob": blob.id.hex(),
        "bucket": "b",
        "key": "2030.jpg",
        "shards": 1,
    } in findings
    store.clock.now_s += 5
    repairing = asyncio.create_task(served.run("repair"))

    async def has_begun_scans():
        walks = await store.metadata.query(GetScanProgress())
        return all(walk.begun_ms == int(store.clock.now_s * 1000) for walk in walks)

    await until(has_begun_scans)  # The command does not count what an earlier scan repairs.
    looking = asyncio.create_task(_run_repairs(store))
    assert await repairing == 0
    assert await served.run("rebalance", "--json") == 0
    looking.cancel()
    repaired, rebalanced = capsys.readouterr().out.splitlines()
    assert repaired == "1 blobs repaired."
    assert json.loads(rebalanced) == {"repaired": 0, "lacking": 0}
    assert not await store.missing_fragments("2030.jpg")


async def test_verify_reports_an_object_that_needs_drives_that_are_gone(served, capsys):
    await served.store.put("2030.jpg")
    for number in (1, 2):
        served.store.set_state(number, DriveState.GONE)
    assert await served.run("verify") == 0
    served.store.set_state(3, DriveState.GONE)
    assert await served.run("verify") == 1
    expected = {f"drive {number} lacks 1 shards of b/2030.jpg" for number in (1, 2, 3)}
    assert set(capsys.readouterr().out.splitlines()[1:]) == {*expected, "3 findings."}


async def test_verify_names_the_object_of_a_completed_upload(served, capsys):
    store = served.store

    async def fill(buffer):
        return len(buffer)

    upload = Upload(
        id=make_upload_id(1, bytes(10)), key="film", started_ms=1, template=Version(modified_ms=0, owner="ann")
    )
    blob = await store.data.write(fill, 100_000, DEFAULT_REDUNDANCY)
    part = Part(number=1, modified_ms=1, size=blob.size, etag="0" * 32, content=blob)
    await store.metadata.propose(BeginUpload(bucket="b", upload=upload))
    await store.metadata.propose(PutPart(bucket="b", upload=upload.id, part=part))
    store.drives[blob.drives[0]].shards.clear()
    await served.run("verify")
    assert "lacks 1 shards of a multipart upload to b" in capsys.readouterr().out
    parts = [CompletedPart(1, part.etag)]
    await store.metadata.propose(CompleteUpload(bucket="b", key="film", upload=upload.id, parts=parts, modified_ms=2))
    await served.run("verify")
    assert "lacks 1 shards of b/film" in capsys.readouterr().out


async def _run_repairs(store: SmallStore) -> None:
    while True:
        store.clock.now_s += 5
        await store.run_repairs()
        await asyncio.sleep(0)


async def test_drives_are_shown_and_set(served: AdminEndpoint, capsys: pytest.CaptureFixture[str]) -> None:
    assert await served.run("drives", "--set", "1=draining") == 0
    assert await served.run("drives", "--json") == 0
    out = capsys.readouterr().out.splitlines()
    assert out[0].split() == ["DRIVE", "NODE", "STATE", "USED", "FREE", "SHARDS", "TO", "REPAIR", "DIRECTORY"]
    assert out[1].split() == ["1", "0", "draining", "0", "B", "1.1", "GB", "0", "?", "/disks/1"]
    assert json.loads(out[-1])[0]["state"] == "draining"
    assert await served.run("drives", "--set", "1=empty") != 0
    assert await served.run("drives", "--set", "99=gone") != 0
    errors = capsys.readouterr().err
    assert "'1=empty' is not of the form 3=draining" in errors
    assert "Drive 99 does not exist." in errors


def test_error_names_unreachable_store(capsys: pytest.CaptureFixture[str]) -> None:
    address = f"127.0.0.1:{free_port()}"
    assert main(["objects", "drives", "--endpoints", address]) == 1
    assert address in capsys.readouterr().err
    assert main(["objects", "drives"]) == 1
    assert "there is no cluster" in capsys.readouterr().err
