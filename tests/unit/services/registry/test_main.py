"""Tests the registry process: its ports, its health checks and its wait for kv."""

import asyncio
import json
from collections.abc import Mapping
from functools import partial

import dns.asyncquery
import dns.message
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from cluster.discovery.registry import RegistrySource
from cluster.discovery.source import watch
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from net.resilience.endpoints import ENDPOINTS_MAX
from net.rpc.factories import create_channel
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.registry import limits
from services.registry import main as registry_main
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import Instance, RegistryNode
from services.registry.records import Key, KeyKind, encode_key, encode_value
from tests.local_kv import LocalNode
from tests.unit.services.registry.local_service import LocalRegistryService, until, web


async def get(address: str, path: str) -> tuple[int, bytes]:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
    answer = await reader.read()
    writer.close()
    head, _, body = answer.partition(b"\r\n\r\n")
    return int(head.split()[1]), body


async def test_admin_port_reports_metrics_and_info(one: LocalRegistryService) -> None:
    admin = one.configs[0].admin.listen

    async def is_ready() -> bool:
        return (await get(admin, "/readyz"))[0] == 200

    await until(is_ready)
    await one.stub().Register(pb.RegisterRequest(instance=web()))
    await one.stub().Heartbeat(pb.HeartbeatRequest(beats=[pb.Beat(check_id="service:web"), pb.Beat(check_id="x")]))
    watch = one.stub().Watch(pb.WatchRequest())
    await watch.read()
    _, metrics = await get(admin, "/metrics")
    for line in (
        b"orrery_registry_instances 1.0",
        b"orrery_registry_services 1.0",
        b"orrery_registry_checks 1.0",
        b"orrery_registry_beats_running 1.0",
        b"orrery_registry_beats_total 2.0",
        b"orrery_registry_beats_failed_total 1.0",
        b"orrery_registry_watchers 1.0",
        b"orrery_registry_resets_total 1.0",
        b"orrery_registry_kv_silence_seconds 0.0",
        b"orrery_registry_self_preservation 0.0",
        b'grpc_server_started_total{grpc_method="Watch"',
    ):
        assert line in metrics, metrics.decode()
    _, info = await get(admin, "/info")
    assert json.loads(info)["service"] == "registry"
    assert "dns" in json.loads(info)["endpoints"]
    watch.cancel()


async def test_grpc_and_http_share_port_and_data(one: LocalRegistryService) -> None:
    await one.stub().Register(pb.RegisterRequest(instance=web(tags=("v1",))))
    status, body = await get(one.configs[0].registry.listen, "/v1/catalog/services")
    assert status == 200
    assert json.loads(body) == {"web": ["v1"]}
    status, body = await get(one.configs[0].registry.listen, "/v1/health/service/web")
    assert [entry["Service"]["ID"] for entry in json.loads(body)] == ["web"]


async def test_dns_rebinding_requests_are_rejected(one: LocalRegistryService) -> None:
    host, _, port = one.configs[0].registry.listen.partition(":")
    for path in ("/", "/v1/catalog/services", "/v1/agent/checks", "/v1/sd/prometheus", "/v1/registry/services"):
        reader, writer = await asyncio.open_connection(host, int(port))
        # Browsers send no Origin header on a same-origin GET.
        writer.write(f"GET {path} HTTP/1.1\r\nHost: evil.example.com:{port}\r\nConnection: close\r\n\r\n".encode())
        assert (await reader.read()).startswith(b"HTTP/1.1 421 "), path
        writer.close()


async def test_health_follows_readiness(bare: LocalRegistryService) -> None:
    bare.kv.replica.set_leader(0)
    starting = asyncio.create_task(bare.start())
    await until(lambda: bare.configs)
    config = bare.configs[0]
    channel = create_channel(config.registry.listen, net=EventLoopNet(), random=SystemRandomness())
    stub = health_pb2_grpc.HealthStub(channel)

    async def serves(wanted: int) -> bool:
        try:
            answer = await stub.Check(health_pb2.HealthCheckRequest(service="orrery.registry.v1.Registry"))
        except grpc.aio.AioRpcError:
            return False
        return bool(answer.status == wanted)

    await until(lambda: serves(health_pb2.HealthCheckResponse.NOT_SERVING))
    assert (await get(config.admin.listen, "/readyz"))[0] == 503
    bare.kv.replica.set_leader(bare.kv.replica.member_id)
    await until(lambda: serves(health_pb2.HealthCheckResponse.SERVING))
    await starting
    await channel.close()


@pytest.mark.slow
async def test_stale_data_is_served_while_kv_is_down(
    bare: LocalRegistryService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry_main, "MemoryCatalogue", partial(MemoryCatalogue, stale_s=1.5))
    await bare.start()
    await bare.stub().Register(pb.RegisterRequest(instance=web()))

    async def is_ready() -> bool:
        return (await get(bare.configs[0].admin.listen, "/readyz"))[0] == 200

    await until(is_ready)  # Readiness requires its process record in kv.
    bare.kv.replica.set_leader(0)

    async def is_stale() -> bool:
        answer = await bare.stub().ListInstances(pb.ListInstancesRequest(service="web"))
        assert len(answer.endpoints) == 1
        return answer.freshness.stale and answer.freshness.stale_ms > 0

    async with asyncio.timeout(20):
        while not await is_stale():
            await asyncio.sleep(0.1)
    assert await is_ready()
    bare.kv.replica.set_leader(bare.kv.replica.member_id)
    async with asyncio.timeout(20):
        while await is_stale():
            await asyncio.sleep(0.1)


LARGE = {f"k{number}": "v" * 500 for number in range(5)}
LARGEST = {
    f"{number:0{limits.METADATA_KEY_BYTES_MAX}}": "v" * limits.METADATA_VALUE_BYTES_MAX
    for number in range(limits.METADATA_MAX)
}
SIZES: Mapping[str, tuple[int, dict[str, str]]] = {
    "small": (10_000, {}),
    "large": (1_000, LARGE),
    "vast": (250, LARGEST),
}
"""The instance count and per-instance metadata of each service: 2 MB, 3 MB and 14 MB in kv."""


async def fill(kv: LocalNode) -> None:
    await kv.kv.Put(
        PutRequest(key=encode_key(Key(KeyKind.NODE, "n")), value=encode_value(RegistryNode("n", "10.0.0.1")))
    )
    for service, (count, metadata) in SIZES.items():
        puts = [
            RequestOp(
                request_put=PutRequest(
                    key=encode_key(Key(KeyKind.INSTANCE, "n", f"{service}-{number}")),
                    value=encode_value(
                        Instance("n", f"{service}-{number}", service, port=number + 1, metadata=metadata)
                    ),
                )
            )
            for number in range(count)
        ]
        at_once = 20 if service == "vast" else 100
        for begin in range(0, count, at_once):
            await kv.kv.Txn(TxnRequest(success=puts[begin : begin + at_once]))


@pytest.mark.slow
async def test_large_registry_loads_and_serves_all_data(bare: LocalRegistryService) -> None:
    """Covers every inter-process read path with more data than fits in one message."""
    await fill(bare.kv)
    stub = await bare.start()
    address = bare.configs[0].registry.listen
    index = 0
    for service, (count, _) in SIZES.items():
        listed = await stub.ListInstances(pb.ListInstancesRequest(service=service))
        assert len(listed.endpoints) == count
        index = listed.freshness.index
        assert len(json.loads((await get(address, f"/v1/health/service/{service}"))[1])) == count
        source = RegistrySource([address], service, net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock())
        async with asyncio.timeout(10):
            found = await anext(watch(source))
        assert len(found.endpoints) == min(count, ENDPOINTS_MAX)
    dns_host, _, dns_port = json.loads((await get(bare.configs[0].admin.listen, "/info"))[1])["endpoints"][
        "dns"
    ].rpartition(":")
    question = dns.message.make_query("small.service.consul", "SRV")
    answer = await dns.asyncquery.tcp(question, dns_host, timeout=10, port=int(dns_port))
    assert len(answer.answer[0]) > 1000  # as many as fit in 64 KiB
    waiting = asyncio.create_task(get(address, f"/v1/catalog/service/vast?index={index}&wait=20s"))
    await stub.Register(pb.RegisterRequest(instance=pb.Instance(service="VAST", id="new", metadata=LARGEST)))
    assert len(json.loads((await waiting)[1])) == SIZES["vast"][0] + 1
