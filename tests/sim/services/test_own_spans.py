"""Sampled requests produce Orrery's own spans, which reach a telemetry process that is discovered through gossip."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from cluster.membership.config import MembershipSection, membership_options
from cluster.membership.driver import Membership
from cluster.membership.metadata import Metadata
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from cluster.telemetry.span_exporter import EXPORT_INTERVAL_S, EXPORT_METHOD
from lab.sim.cluster import MEMBERSHIP, SimCluster
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.http.url import parse_url
from net.rpc.factories import create_server, listen
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.objects.records import AccessKey
from tests.unit.services.objects.api.s3.client import signature_headers

CALLER = "00f067aa0ba902b7"
SECRET = "c2VjcmV0"
"""The key, value and resource name of every request. No export may contain it."""
PUT_JSON = b'{"key": "c2VjcmV0", "value": "c2VjcmV0"}'
KEY = AccessKey(id="orrery", secret="simulated secret", user="root", created_ms=0)
SEED = "seed:7946"
STAGES = {"raft.queue", "raft.fsync", "raft.quorum", "raft.apply"}


@dataclass(frozen=True)
class Received:
    """A span as a collector received it."""

    node: str
    name: str
    id: str
    parent: str
    start_ns: int
    end_ns: int
    attributes: dict[str, str | int]


def traceparent(number: int, flags: str = "01") -> dict[str, str]:
    return {"traceparent": f"00-{number:032x}-{CALLER}-{flags}"}


def path_to(spans: list[Received], name: str) -> list[str]:
    """Returns the names from the caller's child down to the last span called `name`."""
    by_id = {span.id: span for span in spans}
    path = [max((span for span in spans if span.name == name), key=lambda span: span.start_ns)]
    while path[0].parent not in (CALLER, ""):
        path.insert(0, by_id[path[0].parent])
    return [span.name for span in path]


class Deployment:
    """A simulated cluster with gossip, and collectors that announce themselves as telemetry processes."""

    def __init__(self, world: World, services: Mapping[str, int], settings: Mapping[str, Mapping[str, object]]) -> None:
        self.world = world
        self.traces: dict[int, dict[str, Received]] = {}
        self.collectors_used: list[str] = []
        nodes = {
            f"{service}-{number}": {
                "membership.listen": "0.0.0.0:7946",
                "membership.advertise": world.host(f"{service}-{number}").address + ":7946",
                "membership.seeds": (SEED,),
                "registration.enabled": "registry" in services,
            }
            for service, count in services.items()
            for number in range(1, count + 1)
        }
        self.cluster = SimCluster(world, services, ["client"], {**settings, **nodes})
        world.host("seed").boot(partial(self._run_member, "seed", Metadata()))
        self.cluster.boot_all()

    async def start_collectors(self, *names: str) -> None:
        for name in names:
            self.world.host(name).boot(partial(self._run_collector, name))
        services = self.cluster.services
        while len(services) < len(self.cluster.nodes) or not all(
            each.process.tracer.is_enabled for each in services.values()
        ):
            await asyncio.sleep(0.2)

    async def _run_member(self, name: str, metadata: Metadata, runtime: Runtime) -> None:
        section = MembershipSection(
            listen="0.0.0.0:7946",
            advertise=f"{self.world.host(name).address}:7946",
            seeds=(SEED,),
            keys=MEMBERSHIP.keys,
        )
        options = membership_options(section, name)
        assert options is not None
        await Membership.start(runtime.net, runtime.clock, runtime.random, options, metadata)
        await asyncio.Event().wait()

    async def _run_collector(self, name: str, runtime: Runtime) -> None:
        server = create_server(net=runtime.net)
        _, service, method = EXPORT_METHOD.split("/")
        handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            method: grpc.unary_unary_rpc_method_handler(partial(self._export, name))
        }
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
        await listen(server, f"{name}:4317")
        await self._run_member(name, Metadata("telemetry", {"telemetry": f"{name}:4317"}), runtime)

    def _export(self, collector: str, request: bytes, context: "grpc.aio.ServicerContext[bytes, bytes]") -> bytes:
        assert "traceparent" not in dict(context.invocation_metadata() or ())
        assert SECRET.encode() not in request
        self.collectors_used.append(collector)
        (resource,) = ExportTraceServiceRequest.FromString(request).resource_spans
        node = {each.key: each.value.string_value for each in resource.resource.attributes}["service.instance.id"]
        for span in resource.scope_spans[0].spans:
            attributes = {each.key: each.value.string_value or each.value.int_value for each in span.attributes}
            ids = span.span_id.hex(), span.parent_span_id.hex()
            self.traces.setdefault(int.from_bytes(span.trace_id), {})[ids[0]] = Received(
                node, span.name, *ids, span.start_time_unix_nano, span.end_time_unix_nano, attributes
            )
        return b""

    async def request(self, method: str, url: str, body: bytes = b"", headers: Mapping[str, str] | None = None) -> None:
        """Sends a request until it succeeds, because the cluster may still be starting."""

        async def send(runtime: Runtime) -> None:
            while True:
                fields = dict(headers or {})
                _, _, host, target = url.split("/", 3)
                if host.startswith("objects"):
                    fields |= signature_headers(KEY, method, f"/{target}", {"host": host}, runtime.clock.wall_s())
                request = prepare_request(parse_url(url), method, list(fields.items()), body)
                try:
                    if (await fetch(runtime.net, request, within_s=10, limits=FetchLimits())).status < 300:
                        return
                except FetchFailed:
                    pass
                await asyncio.sleep(0.5)

        await self.cluster.clients[0].boot(send)

    async def put(self, node: str, headers: Mapping[str, str], code: grpc.StatusCode = grpc.StatusCode.OK) -> None:
        async def send(runtime: Runtime) -> None:
            async with self.cluster.channel(runtime, node) as channel:
                request = PutRequest(key=SECRET.encode(), value=SECRET.encode())
                call = KVStub(channel).Put(request, metadata=tuple(headers.items()), wait_for_ready=True)
                assert await call.code() is code

        await self.cluster.clients[0].boot(send)

    async def trace(self, number: int) -> list[Received]:
        """Returns the spans of a trace once every process has had time to export them."""
        while number not in self.traces:
            await asyncio.sleep(0.2)
        await asyncio.sleep(2 * EXPORT_INTERVAL_S)
        return list(self.traces[number].values())


def simulate(
    services: Mapping[str, int],
    scenario: Callable[[Deployment], Awaitable[None]],
    settings: Mapping[str, Mapping[str, object]] | None = None,
) -> None:
    async def main(world: World) -> None:
        async with asyncio.timeout(90):
            await scenario(Deployment(world, services, settings or {}))

    run(1, main, options=SwarmOptions())


def test_leader_and_followers_report_the_stages_of_a_write() -> None:
    async def scenario(deployment: Deployment) -> None:
        for member in deployment.cluster.members:
            member.disk.sync_latency_s = 0.02  # A fast disk is synced inline, which takes no virtual time.
        await deployment.request("POST", "http://kv-1:2379/v3/kv/put", PUT_JSON)
        await deployment.start_collectors("collector-1")
        roles = []
        for number in (1, 2, 3):
            await deployment.put(f"kv-{number}", traceparent(number))
            spans = await deployment.trace(number)
            named = {span.name: span for span in spans}
            assert len(named) == len(spans)
            assert {span.node for span in spans} == {f"kv-{number}"}
            roles.append(named["raft.propose"].attributes["orrery.raft.role"])
            stages = STAGES | ({"raft.forward"} if roles[-1] == "follower" else set())
            assert named.keys() == {"etcdserverpb.KV/Put", "raft.propose", *stages}
            for stage in stages:
                assert path_to(spans, stage) == ["etcdserverpb.KV/Put", "raft.propose", stage]
            order = [
                named[name] for name in ("raft.queue", "raft.forward", "raft.quorum", "raft.apply") if name in named
            ]
            times = [time for span in order for time in (span.start_ns, span.end_ns)]
            assert times == sorted(times)
            assert named["raft.propose"].start_ns <= times[0] < times[-1] <= named["raft.propose"].end_ns
            assert named["raft.fsync"].start_ns < named["raft.fsync"].end_ns
        assert sorted(roles) == ["follower", "follower", "leader"]
        for service in deployment.cluster.services.values():
            assert all(group.observer is None for group in service.host.raft.groups.values())

    simulate({"kv": 3}, scenario)


def test_only_sampled_requests_are_exported_and_a_failed_collector_is_skipped() -> None:
    async def scenario(deployment: Deployment) -> None:
        await deployment.request("POST", "http://kv-1:2379/v3/kv/put", PUT_JSON, traceparent(1))
        await deployment.start_collectors("collector-1", "collector-2")
        await deployment.put("kv-1", traceparent(2, "00"))
        await deployment.request("POST", "http://kv-1:2379/v3/kv/put", PUT_JSON, traceparent(3, "00"))
        await deployment.put("kv-1", traceparent(4))
        await deployment.trace(4)
        deployment.world.host(deployment.collectors_used[-1]).crash()
        await deployment.put("kv-1", traceparent(5))
        await deployment.trace(5)
        assert deployment.traces.keys() == {4, 5}
        survivor = deployment.world.host(deployment.collectors_used[-1])
        assert survivor.name != deployment.collectors_used[0]
        survivor.crash()
        while deployment.cluster.services["kv-1"].process.tracer.is_enabled:
            await asyncio.sleep(1)

    simulate({"kv": 1}, scenario)


def test_a_write_without_a_quorum_fails_in_the_quorum_stage() -> None:
    async def scenario(deployment: Deployment) -> None:
        await deployment.request("POST", "http://kv-1:2379/v3/kv/put", PUT_JSON)
        await deployment.start_collectors("collector-1")
        leader = next(name for name, each in deployment.cluster.services.items() if each.role()[0] == "leader")
        for member in deployment.cluster.members:
            if member.name != leader:
                member.kill()
        await deployment.put(leader, traceparent(1), grpc.StatusCode.UNAVAILABLE)
        errors = {span.name: span.attributes.get("error.type") for span in await deployment.trace(1)}
        assert errors == {
            "etcdserverpb.KV/Put": "UNAVAILABLE",
            "raft.propose": "ProposalTimeout",
            "raft.queue": None,
            "raft.fsync": None,
            "raft.quorum": "ProposalTimeout",
        }

    simulate({"kv": 3}, scenario)


def test_a_process_can_be_killed_during_a_traced_write() -> None:
    async def scenario(deployment: Deployment) -> None:
        await deployment.request("POST", "http://kv-1:2379/v3/kv/put", PUT_JSON)
        await deployment.start_collectors("collector-1")
        (member,) = deployment.cluster.members
        member.disk.sync_latency_s, fast_s = 1.0, member.disk.sync_latency_s
        await deployment.request("POST", "http://kv-1:2379/v3/kv/put", PUT_JSON)  # Disables inline syncs.
        retrying = asyncio.create_task(
            deployment.request("POST", "http://kv-1:2379/v3/kv/put", PUT_JSON, traceparent(1))
        )
        while not any(group.observer for group in deployment.cluster.services["kv-1"].host.raft.groups.values()):
            await asyncio.sleep(0.001)
        member.kill()
        member.disk.sync_latency_s = fast_s
        deployment.cluster.boot(member)
        await retrying
        await deployment.start_collectors()
        await deployment.put("kv-1", traceparent(2))
        assert {span.name for span in await deployment.trace(2)} > STAGES

    simulate({"kv": 1}, scenario)


def test_traces_cross_the_gateway_the_registry_and_the_lock_service() -> None:
    async def scenario(deployment: Deployment) -> None:
        gateway = "http://gateway-1:8080"
        consul = f"{gateway}/registry/v1/agent/service"
        lock = f"{gateway}/v1/lock/locks/{SECRET}"
        requests = [
            ("POST", f"{gateway}/kv/v3/kv/put", PUT_JSON, "etcdserverpb.KV/Put"),
            ("PUT", f"{consul}/deregister/{SECRET}", b"", "PUT /v1/agent/service/deregister/{name...}"),
            ("POST", lock + "{}/acquire", b"{}", "orrery.lock.v1.Locks/Acquire"),
        ]
        register = partial(deployment.request, "PUT", f"{consul}/register", b'{"Name": "c2VjcmV0"}')
        await register()
        for method, url, body, _ in requests:
            await deployment.request(method, url.format(0), body)
        await register()
        await deployment.start_collectors("collector-1")
        for number, (method, url, body, call) in enumerate(requests, 1):
            await deployment.request(method, url.format(number), body, traceparent(number))
            spans = await deployment.trace(number)
            for stage in STAGES:
                server, attempt, *rest = path_to(spans, stage)
                assert server.startswith(f"{method} /")
                assert attempt.startswith("attempt ")
                assert (rest[0], rest[-2]) == (call, "raft.propose")
        counts = [len(spans) for spans in deployment.traces.values()]
        await register()
        await asyncio.sleep(15)
        assert [len(spans) for spans in deployment.traces.values()] == counts, "background work joined a trace"

    simulate({"kv": 1, "registry": 1, "lock": 1, "gateway": 1}, scenario)


def test_object_and_queue_writes_report_their_stages() -> None:
    async def scenario(deployment: Deployment) -> None:
        queue = f"http://broker-1:9094/v1/broker/queues/{SECRET}"
        await deployment.request("PUT", "http://objects-1:9000/bucket")
        await deployment.request("PUT", queue, b"{}")
        await deployment.start_collectors("collector-1")
        await deployment.request("PUT", f"http://objects-1:9000/bucket/{SECRET}", bytes(200_000), traceparent(1))
        await deployment.request("POST", f"{queue}/messages", b'{"messages": [{"body": "c2VjcmV0"}]}', traceparent(2))
        for number, call in ((1, "S3.PutObject"), (2, "orrery.broker.v1.Queues/Send")):
            spans = await deployment.trace(number)
            for stage in STAGES:
                assert path_to(spans, stage) == [call, "raft.propose", stage]

    keys = {"objects.root_access_key": KEY.id, "objects.root_secret_key": KEY.secret}
    simulate({"objects": 3, "broker": 1}, scenario, {"objects": keys})


def test_the_telemetry_service_returns_the_whole_trace_with_one_node_down() -> None:
    async def scenario(deployment: Deployment) -> None:
        put = partial(deployment.request, "POST", "http://gateway-1:8080/v3/kv/put", PUT_JSON)
        await put()
        while not all(deployment.cluster.services[name].process.tracer.is_enabled for name in ("kv-1", "gateway-1")):
            await asyncio.sleep(0.2)
        deployment.world.host("telemetry-1").crash()
        await put(traceparent(1))
        expected = {"POST /v3/*", "attempt kv", "etcdserverpb.KV/Put", "raft.propose", *STAGES}

        async def wait_for_trace(runtime: Runtime) -> None:
            request = prepare_request(parse_url(f"http://telemetry-2:9090/api/traces/{1:032x}"))
            names: set[str] = set()
            while names != expected:
                await asyncio.sleep(0.5)
                response = await fetch(runtime.net, request, within_s=30, limits=FetchLimits())
                if response.status == 200:
                    names = {span["operationName"] for span in json.loads(response.body)["data"][0]["spans"]}

        await deployment.cluster.clients[0].boot(wait_for_trace)

    simulate({"kv": 1, "registry": 1, "gateway": 1, "telemetry": 3}, scenario)
