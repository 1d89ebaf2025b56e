"""Tests a complete in-process member on real loopback ports."""

import asyncio
import json
import random
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Literal, get_args

import grpc
import grpc.aio
import pytest

from cluster.membership.config import MembershipSection, membership_options
from cluster.membership.core import Status
from cluster.membership.driver import Membership
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    CompactionRequest,
    DefragmentRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
)
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, MaintenanceStub
from cluster.service import run
from cluster.telemetry.config import AdminSection
from net.rpc import create_channel
from runtime.config import load
from runtime.process import StopSignal
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.kv.config import KvConfig, KvSection
from services.kv.main import KvService
from tests.unit.free_ports import free_port
from tests.waiting import until

READY_S_MAX = 20.0
EngineName = Literal["memory", "lsm", "btree", "auto"]


@asynccontextmanager
async def member(
    directory: Path,
    *,
    engine: EngineName = "auto",
    admin: str = "127.0.0.1:0",
    membership: MembershipSection | None = None,
    **retired: Any,
) -> AsyncIterator[grpc.aio.Channel]:
    """Runs one member and yields a channel connected to it."""
    clients = free_port()
    peers = free_port()
    config = KvConfig(
        node="kv-1",
        data_dir=str(directory),
        admin=AdminSection(listen=admin),
        kv=KvSection(listen=f"127.0.0.1:{clients}", members=(f"kv-1=127.0.0.1:{peers}",), engine=engine, **retired),
        membership=membership or MembershipSection(),
    )
    stop = StopSignal()
    serving = asyncio.create_task(run(KvService, config, stop))
    try:
        async with create_channel(f"127.0.0.1:{clients}", net=EventLoopNet(), random=SystemRandomness()) as channel:
            async with asyncio.timeout(READY_S_MAX):
                await channel.channel_ready()
            yield channel
    finally:
        stop.set("the test is over")
        await serving


def get(address: str) -> tuple[int, dict[str, Any]]:
    try:
        with urllib.request.urlopen(f"http://{address}", timeout=5) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


async def first_response(address: str) -> tuple[int, dict[str, Any]]:
    async with asyncio.timeout(READY_S_MAX):
        while True:
            try:
                return await asyncio.to_thread(get, address)
            except OSError:
                await asyncio.sleep(0.05)


def read(address: str) -> str:
    with urllib.request.urlopen(f"http://{address}", timeout=5) as answer:
        return str(answer.read().decode())


async def test_lone_new_member_reports_missing_join_quorum(tmp_path: Path) -> None:
    admin = f"127.0.0.1:{free_port()}"
    section = KvSection(
        listen=f"127.0.0.1:{free_port()}",
        members=tuple(f"kv-{number}=127.0.0.1:{free_port()}" for number in (1, 2, 3)),
    )
    config = KvConfig(node="kv-1", data_dir=str(tmp_path), admin=AdminSection(listen=admin), kv=section)
    stop = StopSignal()
    serving = asyncio.create_task(run(KvService, config, stop))
    try:
        checks: dict[str, Any] = {}
        async with asyncio.timeout(READY_S_MAX):
            while "takes part" not in checks or "started" in checks:  # "started" is listed until the start has ended.
                status, ready = await first_response(f"{admin}/readyz?format=json")
                assert status == 503
                checks = {check["name"]: check for check in ready["checks"]}
        check = checks["takes part"]
        assert not check["ok"]
        assert "0 of 2 responded, 2 required" in check["detail"]
        assert (await asyncio.to_thread(get, f"{admin}/info"))[1]["role"] == "joining"
        metrics = await asyncio.to_thread(read, f"{admin}/metrics")
        assert "orrery_raft_joining 1.0" in metrics
        assert "orrery_raft_recovering 0.0" in metrics
    finally:
        stop.set("the test is over")
        await serving


async def test_obsolete_settings_are_accepted_with_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    config = load(KvConfig, '[kv]\nrpc_engine = "grpcio"\n', {"ORRERY_KV__CHANNELZ": "true"})
    async with member(tmp_path, rpc_engine=config.kv.rpc_engine, channelz=config.kv.channelz):
        pass
    named = [record.__dict__.get("setting") for record in caplog.records if "is obsolete" in record.message]
    assert named == ["kv.rpc_engine", "kv.channelz"]


async def test_process_joins_and_leaves_gossip_membership(tmp_path: Path) -> None:
    options = membership_options(MembershipSection(listen="127.0.0.1:0"), "observer")
    assert options is not None
    observer = await Membership.start(EventLoopNet(), SystemClock(), SystemRandomness(), options)
    admin = f"127.0.0.1:{free_port()}"
    # One of the two seeds is unreachable, which must not prevent startup.
    seeds = (f"127.0.0.1:{free_port()}", str(observer.address))
    try:
        async with member(tmp_path, admin=admin, membership=MembershipSection("127.0.0.1:0", seeds=seeds)):
            async with asyncio.timeout(READY_S_MAX):
                while (seen := observer.member("kv-1")) is None:
                    await asyncio.sleep(0.02)
            assert seen.metadata.service == "kv"
            assert seen.metadata.labels["node"] == "kv-1"
            assert seen.metadata.endpoints["admin"] == admin

            async def knows_observer() -> bool:
                metrics = await asyncio.to_thread(read, f"{admin}/metrics")
                return 'orrery_membership_members{status="alive"} 2.0' in metrics

            await until(knows_observer)
            info = (await asyncio.to_thread(get, f"{admin}/info"))[1]
            assert {other["name"] for other in info["membership"]["members"]} == {"kv-1", "observer"}
            assert not info["registration"]["registered"]
            metrics = await asyncio.to_thread(read, f"{admin}/metrics")
            assert "orrery_registration_registered 0.0" in metrics
        await until(lambda: (left := observer.member("kv-1")) is not None and left.status is Status.LEFT)
    finally:
        await observer.stop()


DASHBOARD = (
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_failed_total",
    "etcd_server_quota_backend_bytes",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "process_resident_memory_bytes",
    'grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}',
    'grpc_server_handled_total{grpc_code="OK",grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}',
    'grpc_server_handled_total{grpc_code="OK",grpc_method="LeaseKeepAlive",grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}',
)
"""Series that etcd's dashboard and alerts (contrib/mixin in its repository) read from a member without peers."""
PEERS = ("peer_received_bytes", "peer_sent_bytes", "peer_sent_failures", "peer_round_trip_time_seconds")


async def test_etcd_dashboard_metrics_exist_at_startup(tmp_path: Path) -> None:
    admin = f"127.0.0.1:{free_port()}"
    async with member(tmp_path, admin=admin) as channel:
        text = await asyncio.to_thread(read, f"{admin}/metrics")
        names = [line.rpartition(" ")[0] for line in text.splitlines() if not line.startswith("#")]
        missing = [wanted for wanted in DASHBOARD if not any(name.startswith(wanted) for name in names)]
        assert missing == []
        assert [peer for peer in PEERS if f"# TYPE etcd_network_{peer}" not in text] == []
        assert "etcd_server_quota_backend_bytes +Inf" in text
        before = client_bytes(text)
        await KVStub(channel).Put(PutRequest(key=b"a", value=bytes(100_000)))
        await KVStub(channel).Range(RangeRequest(key=b"a"))
        after = client_bytes(await asyncio.to_thread(read, f"{admin}/metrics"))
        assert [100_000 < now - then < 102_000 for now, then in zip(after, before, strict=True)] == [True, True]


def client_bytes(text: str) -> list[float]:
    """Returns the bytes received from and sent to clients."""
    prefix = "etcd_network_client_grpc_"
    samples = dict(line.rsplit(" ", 1) for line in text.splitlines() if line.startswith(prefix))
    return [float(samples[f"{prefix}{way}_bytes_total"]) for way in ("received", "sent")]


@pytest.mark.slow
@pytest.mark.parametrize("engine", get_args(EngineName))
async def test_db_size_reflects_deletion_compaction_and_defragmentation(tmp_path: Path, engine: EngineName) -> None:
    admin = f"127.0.0.1:{free_port()}"
    async with member(tmp_path, admin=admin, engine=engine) as channel:
        kv = KVStub(channel)
        maintenance = MaintenanceStub(channel)
        for number in range(100):
            await kv.Put(PutRequest(key=b"k%d" % number, value=random.randbytes(20_000)))
        full = await maintenance.Status(StatusRequest())
        assert 2_000_000 < full.dbSizeInUse <= full.dbSize
        deleted = await kv.DeleteRange(DeleteRangeRequest(key=b"k", range_end=b"k9"))
        await kv.Compact(CompactionRequest(revision=deleted.header.revision, physical=True))
        # Eleven of the hundred keys remain. A disk engine reflects that after a short delay.
        async with asyncio.timeout(READY_S_MAX):
            while (await maintenance.Status(StatusRequest())).dbSizeInUse > 20 * 20_000:
                await asyncio.sleep(0.02)
        await maintenance.Defragment(DefragmentRequest())
        defragmented = await maintenance.Status(StatusRequest())
        assert 10 * 20_000 < defragmented.dbSizeInUse <= defragmented.dbSize < 20 * 20_000
        text = await asyncio.to_thread(read, f"{admin}/metrics")
        sizes = dict(line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("etcd_mvcc_db_total_size"))
        assert float(sizes["etcd_mvcc_db_total_size_in_bytes"]) == defragmented.dbSize
        assert float(sizes["etcd_mvcc_db_total_size_in_use_in_bytes"]) == defragmented.dbSizeInUse
