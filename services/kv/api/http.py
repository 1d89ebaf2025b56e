"""etcd's HTTP/1.1 endpoints on the client port: the JSON gateway under `/v3/`, health, version and metrics.

Paths, bodies and status codes match etcd 3.4 (compared request by request in `tests/conformance/gateway`); `/livez` and
`/readyz` were added in 3.5.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TypeAlias
from urllib.parse import parse_qs

import msgspec
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from cluster.pb.etcd.etcdserverpb import rpc_pb2
from cluster.pb.etcd.v3electionpb import v3election_pb2
from cluster.pb.etcd.v3lockpb import v3lock_pb2
from cluster.pipeline import Pipeline
from cluster.pipeline.core import HEALTH, UNKNOWN
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import PUBLIC
from cluster.pipeline.rest import RestDispatcher, Route, plain_route
from cluster.telemetry.metrics_page import MetricsPage
from net.http import Handler, HttpError, HttpLimits, Request, Response, json_response
from net.rpc.transcoding import Transcoder
from services.kv.api.json_parts import GatewayServer, LargeResponse, stream_json
from services.kv.api.request_context import RequestContext
from services.kv.errors import RequestRejected

APIS = (rpc_pb2.DESCRIPTOR, v3lock_pb2.DESCRIPTOR, v3election_pb2.DESCRIPTOR)
"""The proto files of the etcd API, served on the client port over gRPC and as JSON."""
JSON = "application/json"
QUERY_FIELDS_MAX = 32
HALF_CLOSED_S_MAX = 1.0
"""Seconds that a half-closed connection may wait for its response. Most such clients have disconnected."""
_NO_SNIFF = (("x-content-type-options", "nosniff"),)

Check: TypeAlias = Callable[[], Awaitable[None]]
"""A health check. Raises RequestRejected if it fails."""


def http_limits(request_bytes_max: int) -> HttpLimits:
    """Returns the HTTP limits for a request size, allowing for JSON's base64 expansion of 4/3."""
    return HttpLimits(
        body_bytes_max=request_bytes_max * 4 // 3 + 64 * 1024,
        idle_s_max=300.0,
        connections_max=4096,
        half_closed_s_max=HALF_CLOSED_S_MAX,
    )


class EtcdHttpApi(RestDispatcher):
    """Serves etcd's JSON gateway and its health, version and metrics endpoints."""

    def __init__(
        self,
        pipeline: Pipeline,
        calls: RequestContext,
        rpcs: GatewayServer,
        registry: CollectorRegistry,
        etcd_version: str,
    ) -> None:
        """Creates the handler. `rpcs` holds the member's servicers; methods without one return UNIMPLEMENTED."""
        super().__init__(pipeline.protocol(HEALTH))
        self.unknown = pipeline.protocol("etcd").operation(UNKNOWN, None, is_write=False)
        self._calls = calls
        self._etcd_version = etcd_version
        self._gateway = Transcoder([service for api in APIS for service in api.services_by_name.values()], rpcs)
        self._add_page("/health", self._serve_health)
        self._add_page("/version", self._serve_version)
        self._add_page("/metrics", MetricsPage(registry))
        self._add_health_endpoints("/livez", {"serializable_read": self._check_local_read})
        self._add_health_endpoints(
            "/readyz",
            {
                "data_corruption": self._check_local_read,  # a member that finds corruption stops
                "serializable_read": self._check_local_read,
                "linearizable_read": self._calls.read_barrier,
                "non_learner": self._check_local_read,  # every member votes
            },
        )

    def _add_page(self, path: str, page: Handler) -> None:
        self.add(f"GET {path}", path[1:], plain_route(page), PUBLIC)
        self.add(f"HEAD {path}", path[1:], partial(self.serve_unknown, routes=self.match(path)[0]), PUBLIC)

    async def __call__(self, http: Request) -> Response:
        """Passes POST requests under `/v3/` to the gRPC methods, whose calls pass the pipeline."""
        if http.method == "OPTIONS" and http.target.startswith("/v3/"):
            return Response(200, b"")
        if http.target.startswith("/v3beta/"):
            http = _with_v3_path(http)
        if http.method != "POST" or not http.target.startswith("/v3/"):
            return await super().__call__(http)
        try:
            return await self._call_gateway(http)
        except HttpError as error:
            return self.fail(self.begin(http), error)

    def report_rejection(self, error: HttpError, peer: str, http: Request | None) -> None:
        if http is None or not self._gateway.report_rejection(_with_v3_path(http), error):
            super().report_rejection(error, peer, http)

    async def _call_gateway(self, http: Request) -> Response:
        try:
            return await self._gateway(http)
        except LargeResponse as large:
            return Response(200, stream_json(large.kind, large.serialized, self._calls.budget), JSON)
        except HttpError as error:
            raise HttpError(error.status, error.message, (*error.headers, *_NO_SNIFF)) from None

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> Response:
        if request.http.method == "OPTIONS":
            return Response(200, b"")
        if request.http.target.startswith("/v3/"):
            return await self._call_gateway(request.http)  # It has only POST routes, so it responds with 404 or 405.
        if routes:
            raise HttpError(405, "Method Not Allowed", (("allow", "GET"), *_NO_SNIFF))
        raise HttpError(404, "404 page not found", _NO_SNIFF)

    async def _serve_version(self, request: Request) -> Response:
        version = self._etcd_version
        minor = ".".join([*version.split(".")[:2], "0"])
        document = {"etcdserver": version, "etcdcluster": minor, "storage": minor}
        return json_response(document)

    # ---- health

    async def _serve_health(self, request: Request) -> Response:
        """Reports healthy if the member can serve a linearizable read or, with `serializable`, if it is running."""
        if "true" in _parse_query(request).get("serializable", ()):
            return Response(200, b'{"health":"true"}')
        if not self._calls.gate.has_leader:
            return _unhealthy_response("RAFT NO LEADER")
        try:
            await self._calls.read_barrier()
        except RequestRejected as refused:
            return _unhealthy_response(f"RANGE ERROR:{refused.refusal.message}")
        return Response(200, b'{"health":"true"}')

    def _add_health_endpoints(self, path: str, checks: dict[str, Check]) -> None:
        self._add_page(path, partial(_run_health_checks, checks))
        for name, check in checks.items():
            self._add_page(f"{path}/{name}", partial(_run_health_checks, {name: check}))

    async def _check_local_read(self) -> None:
        """Implements the local read health check. It always passes, since a responding member can read its state."""


def _with_v3_path(http: Request) -> Request:
    """Replaces the prefix `/v3beta/`, under which etcd 3.3 served the gateway. Later versions still accept it."""
    path = http.target.removeprefix("/v3beta/")
    return http if path == http.target else replace(http, target=f"/v3/{path}")


async def _run_health_checks(checks: dict[str, Check], request: Request) -> Response:
    query = _parse_query(request)
    lines: list[str] = []
    failed = False
    for name, check in checks.items():
        if name in query.get("exclude", ()):
            continue
        try:
            await check()
            lines.append(f"[+]{name} ok\n")
        except RequestRejected as refused:
            failed = True
            lines.append(f"[-]{name} failed: {refused.refusal.message}\n")
    if failed:
        return Response(503, "".join([*lines, "\n"]).encode(), headers=_NO_SNIFF)
    details = "".join(lines) if "verbose" in query else ""
    return Response(200, f"{details}ok\n".encode(), headers=_NO_SNIFF)


def _unhealthy_response(reason: str) -> Response:
    body = msgspec.json.encode({"health": "false", "reason": reason})
    return Response(503, body + b"\n", headers=_NO_SNIFF)


def _parse_query(request: Request) -> dict[str, list[str]]:
    try:
        return parse_qs(request.query, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX)
    except ValueError:
        raise HttpError(400, f"more than {QUERY_FIELDS_MAX} query parameters") from None
