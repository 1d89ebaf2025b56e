"""Every gRPC and HTTP method of every service declares a permission and rejects a client without credentials.

The methods come from the running servers, and the AWS operations from botocore's models. Kafka, Redis and S3 have their
own tests: tests/unit/services/broker/api/test_security.py, tests/unit/services/cache/test_shared_users.py and
tests/conformance/users/test_s3.py.
"""

import asyncio
import re
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import botocore.session
import grpc
import pytest

from cluster.deployment.catalog import SERVICES, all_services
from cluster.pipeline.permissions import PUBLIC
from cluster.pipeline.rest import Route
from cluster.service.port import GrpcPort
from lab.sim.cluster import SimCluster
from net.http import HttpClient, PathTemplates, parse_url
from net.rpc.factories import create_channel
from net.rpc.transcoding.bindings import Binding, service_http_bindings
from net.rpc.transcoding.transcoder import Transcoder
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.lock.permissions import PERMISSIONS as LOCK_PERMISSIONS

PUBLIC_METHODS = {"Health/Check", "Health/Watch", "Auth/Authenticate"}
PUBLIC_ADMIN_ROUTES = {"GET /healthz", "GET /readyz", "GET /info", "GET /metrics"}
KV_CHECKS = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")
KV_PAGES = ("health", "version", "metrics", "livez", "livez/serializable_read", "readyz")
PUBLIC_ROUTES = {
    "kv": {
        f"{method} /{page}"
        for method in ("GET", "HEAD")
        for page in (*KV_PAGES, *(f"readyz/{each}" for each in KV_CHECKS))
    },
    "registry": {"GET /", "GET /v1/status/leader"},
    "telemetry": {"GET /-/healthy", "GET /-/ready"},
    "notifications": {f"{method} /{page}" for method in ("GET", "HEAD") for page in ("", "livez", "readyz")},
}
AWS_MODELS = {
    "sqs": ("sqs",),
    "dynamodb": ("dynamodb", "dynamodbstreams"),
    "eventbridge": ("scheduler",),
    "sns": ("sns", "ses", "sesv2"),
}
SNS_LINKS = ("ConfirmSubscription", "Unsubscribe")
"""They take a token instead of a signature. tests/unit/services/notifications/sns/test_sns_grants.py checks it."""
PORTS_TESTED_ELSEWHERE = {
    "broker": {"client"},
    "cache": {"client", "sentinel", "cluster"},
    "objects": {"client"},
    "notifications": {"smtp"},  # tests/conformance/notifications
    "registry": {"dns"},  # tests/conformance/users/test_consul_tokens.py
    "gateway": {"client"},  # Each route chooses its own authentication, and the default routes forward credentials.
}
MISSING_CREDENTIALS = re.compile("user name is empty|MissingAuthenticationToken")
"""etcd and DynamoDB report missing credentials as a bad request."""


def example_path(template: str) -> str:
    return re.sub(r"\*+", "1", re.sub(r"\{[^}=]*=?([^}]*)\}", lambda found: found[1] or "1", template))


def aws_requests(port: str) -> Iterator[tuple[str, str, list[tuple[str, str]], bytes]]:
    """Yields the method, path, headers and body of an unsigned request for each operation."""
    for name in (*AWS_MODELS[port], "sts"):
        model = botocore.session.Session().get_service_model(name)
        for operation in model.operation_names:
            if name in ("sqs", "sts", "sns", "ses") and operation not in SNS_LINKS:
                body = f"Action={operation}&Version={model.api_version}".encode()
                yield "POST", "/", [("content-type", "application/x-www-form-urlencoded")], body
            if prefix := model.metadata.get("targetPrefix"):
                target = ("x-amz-target", f"{prefix}.{operation}")
                yield "POST", "/", [("content-type", "application/x-amz-json-1.0"), target], b"{}"
            elif name not in ("sts", "sns", "ses"):
                http = model.operation_model(operation).http
                yield http["method"], example_path(http["requestUri"]), [], b""


class Survey:
    """Records the routes that the processes register, and calls all methods of one service without credentials."""

    def __init__(self, service: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.service = service
        self.node = f"{service}-1"
        self.faults: list[str] = []
        self.requests = 0
        self._routers: dict[PathTemplates[Any], list[str]] = {}
        self._bindings: list[Binding] = []
        add = PathTemplates.add
        create = Transcoder.__init__

        def record_route(router: PathTemplates[Any], method: str, template: str, target: object) -> None:
            self._routers.setdefault(router, []).append(f"{method} {template}")
            if isinstance(target, Route) and target.operation.permission is None:
                self.faults.append(f"{method} {template} declares no permission")
            add(router, method, template, target)

        def record_bindings(transcoder: Transcoder, services: Any, *arguments: Any, **options: Any) -> None:
            services = list(services)
            self._bindings += [binding for each in services for binding in service_http_bindings(each)]
            create(transcoder, services, *arguments, **options)

        monkeypatch.setattr(PathTemplates, "add", record_route)
        monkeypatch.setattr(Transcoder, "__init__", record_bindings)

    async def run(self, cluster: SimCluster, runtime: Runtime) -> None:
        while self.node not in cluster.services or not cluster.services[self.node].process.users.access.directory:
            await asyncio.sleep(0.2)
        process = cluster.services[self.node].process
        grpc_ports = {port._address.rpartition(":")[2]: port for port in process.ports if isinstance(port, GrpcPort)}
        with closing(HttpClient(runtime.net)) as self._http:
            for name, spec in SERVICES[self.service].ports.items():
                address = cluster.address(self.node, name)
                if port := grpc_ports.pop(address.rpartition(":")[2], None):
                    await self._check_grpc_port(runtime, address, port, process.grpc_interceptor)
                elif name == "admin":
                    await self._check_routes(address, self._routes(is_admin=True) - PUBLIC_ADMIN_ROUTES)
                elif name in ("iceberg", "mail"):
                    public = PUBLIC_ROUTES.get(self.service, set())
                    await self._check_routes(address, self._routes(is_admin=False) - public)
                elif name in AWS_MODELS:
                    for request in aws_requests(name):
                        await self._check_request(address, *request)
                elif not spec.is_inner and name not in PORTS_TESTED_ELSEWHERE.get(self.service, ()):
                    self.faults.append(f"no test covers the port {name}")
        self.faults += [f"the specification lacks the port {number}" for number in grpc_ports]

    def _routes(self, *, is_admin: bool) -> set[str]:
        return {route for each in self._routers.values() if ("GET /healthz" in each) == is_admin for route in each}

    async def _check_grpc_port(self, runtime: Runtime, address: str, port: GrpcPort, interceptor: Any) -> None:
        paths = {*port.server._registered, *(path for each in port.server._generic for path in each._method_handlers)}
        async with create_channel(address, net=runtime.net, random=runtime.random) as channel:
            for path in sorted(paths):
                if interceptor.permission_of(path) is None:
                    self.faults.append(f"{path} declares no permission")
                if path.rpartition(".")[2] in PUBLIC_METHODS:
                    continue
                self.requests += 1
                call = channel.stream_stream(path)(iter([b""]), timeout=5)
                code = await call.code()
                details = await call.details()
                if code is not grpc.StatusCode.UNAUTHENTICATED and not MISSING_CREDENTIALS.search(details):
                    self.faults.append(f"{path} returns {code.name}")
        for binding in self._bindings:
            if binding.path in paths and binding.path.rpartition(".")[2] not in PUBLIC_METHODS:
                body = b"{}" if binding.body == "*" else b""
                await self._check_request(address, binding.http_method, example_path(binding.template.text), [], body)
        routes = self._routes(is_admin=False) - PUBLIC_ROUTES["kv"]  # Every cluster with users has kv.
        if self.service == "kv" or (routes and self.service not in ("tables", "notifications")):
            unknown = {"GET /unknown", "OPTIONS /unknown", "GET /v3/kv/range"}
            await self._check_routes(address, routes - PUBLIC_ROUTES.get(self.service, set()) | unknown)

    async def _check_routes(self, address: str, routes: set[str]) -> None:
        for method, template in sorted(map(str.split, routes)):
            await self._check_request(address, method, example_path(template), [], b"")

    async def _check_request(
        self, address: str, method: str, path: str, headers: list[tuple[str, str]], body: bytes
    ) -> None:
        self.requests += 1
        async with await self._http.request(method, parse_url(f"http://{address}{path}"), headers, body) as response:
            text = bytes(await response.stream.read(4096)).decode(errors="replace")
        if response.status not in (401, 403) and not MISSING_CREDENTIALS.search(text):
            self.faults.append(f"{method} {path} {headers or ''} returns {response.status} {text[:80]}")


def survey(service: str, monkeypatch: pytest.MonkeyPatch) -> Survey:
    result = Survey(service, monkeypatch)

    async def scenario(world: World) -> None:
        counts = dict.fromkeys(("kv", *(name for name, _ in SERVICES[service].needs.values()), service), 1)
        settings = {name: {"users.kv_peers": ("kv-1:2380",)} for name in counts}
        cluster = SimCluster(world, counts, ["client"], settings)
        cluster.boot_all()

        async def client(runtime: Runtime) -> None:
            await asyncio.sleep(5)  # Simulated time, in which the process opens its ports.
            await result.run(cluster, runtime)

        async with asyncio.timeout(300):
            await cluster.clients[0].boot(client)

    run(1, scenario, options=SwarmOptions())
    return result


@pytest.mark.parametrize("service", all_services())
def test_every_method_rejects_anonymous_clients(service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    result = survey(service, monkeypatch)
    assert not result.faults, "\n".join(result.faults)
    assert result.requests


def test_open_and_undeclared_methods_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(LOCK_PERMISSIONS, "Locks/Inspect", PUBLIC)
    monkeypatch.delitem(LOCK_PERMISSIONS, "Locks/Session")
    faults = "\n".join(survey("lock", monkeypatch).faults)
    assert "Locks/Inspect returns" in faults
    assert "GET /v1/lock/locks/1" in faults
    assert "Locks/Session declares no permission" in faults
