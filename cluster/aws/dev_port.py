"""The front of an AWS port in development mode: the health checks of other emulators, and the host check."""

import json
import os.path
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from cluster.aws.apis import OWNERS, STS
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError
from cluster.aws.request import AwsRequest
from cluster.pipeline.core import HEALTH
from cluster.pipeline.http_api import HttpRequest
from cluster.service.web_guard import WebGuard
from net.http import Handler, HttpError, Request, Response

if TYPE_CHECKING:
    from cluster.service import Process

_MINIO_CHECKS = ("live", "ready", "cluster", "cluster/read")


class DevAwsPort:
    """A handler that wraps the handler of an AWS port."""

    def __init__(self, process: "Process", guard: WebGuard, api: AwsHandler[Any, Any], handler: Handler) -> None:
        self._process = process
        self._guard = guard
        self._api = api
        self._handler = handler
        self._health_check = process.pipeline.protocol(HEALTH).operation("Emulator", span_name="GET health")
        self._pages: dict[str, Callable[[], Response]] = {
            "/_localstack/health": self._localstack_health,
            "/_localstack/init": self._localstack_init,
        }
        for stage in ("BOOT", "START", "READY", "SHUTDOWN"):
            self._pages[f"/_localstack/init/{stage.lower()}"] = self._stage_page(stage)
        for name in _MINIO_CHECKS:
            self._pages[f"/minio/health/{name}"] = self._minio_health
        self._pages["/minio/health/live"] = Response  # Liveness does not depend on readiness.

    def __call__(self, request: Request) -> Awaitable[Response]:
        page = self._find_page(request)
        try:
            # A bucket's CORS rules can allow a foreign origin, so the API that authenticates the request checks it.
            if page is None and _may_address_bucket(request):
                self._guard.check_host(request)
            else:
                self._guard.check(request)
        except HttpError as error:
            return self._reject(request, error)
        return self._guard.serve(self._handler if page is None else self._serve_page, request)

    def _find_page(self, request: Request) -> Callable[[], Response] | None:
        if request.method not in ("GET", "HEAD"):
            return None
        # A signed request reads an object of the bucket `minio`.
        if request.headers.get("authorization") or "Signature=" in request.target:
            return None
        path, _, _ = request.target.partition("?")
        return self._pages.get(path.removesuffix("/"))

    async def _serve_page(self, request: Request) -> Response:
        page = self._find_page(request)
        assert page is not None
        return HttpRequest(self._health_check, request).finish_with(page())

    async def _reject(self, request: Request, error: HttpError) -> Response:
        call: AwsRequest = self._api.describe_rejected(request)
        rejection = AwsError("AccessDenied", error.message, error.status)
        call.deny(error.message)
        call.set_error(rejection.code, rejection.message)
        return call.finish_with(call.envelope.error_response(rejection, call.request_id))

    def _minio_health(self) -> Response:
        return Response(200 if self._process.is_ready() else 503)

    def _localstack_health(self) -> Response:
        membership = self._process.presence.membership
        members = [] if membership is None else membership.members()
        running = [member.metadata for member in members if member.status.name in ("ALIVE", "SUSPECT")]
        endpoints = {(metadata.service, name) for metadata in running for name in metadata.endpoints}
        endpoints.update(self._process.own_endpoints)
        apis = {api for api, owner in OWNERS.items() if owner in endpoints}
        apis.add(STS)
        if "dynamodb" in apis:
            apis.add("dynamodbstreams")
        # LocalStack reports `available` until an API's first request, so scripts search the text for either word.
        running_apis = dict.fromkeys(sorted(apis), "running")
        available_apis = dict.fromkeys(sorted(apis), "available")
        document = {"services": running_apis, "apis": available_apis, "edition": "orrery"}
        return _json_response(document, 200 if self._process.is_ready() else 503)

    def _completed_stages(self) -> dict[str, bool]:
        is_pending = os.path.exists(self._process.dev.init_marker)  # noqa: PTH110 - outside the data directory
        return {"BOOT": True, "START": True, "READY": self._process.is_ready() and not is_pending, "SHUTDOWN": False}

    def _localstack_init(self) -> Response:
        return _json_response({"completed": self._completed_stages(), "scripts": []})

    def _stage_page(self, stage: str) -> Callable[[], Response]:
        return lambda: _json_response({"completed": self._completed_stages()[stage], "scripts": []})


def _may_address_bucket(request: Request) -> bool:
    """Returns whether a request has a path, or a host name with a subdomain."""
    path, _, _ = request.target.partition("?")
    if path != "/":
        return True
    host, _, _ = request.headers.get("host", "").partition(":")
    is_ip_address = host.replace(".", "").isdigit()
    return "." in host and not is_ip_address


def _json_response(document: object, status: int = 200) -> Response:
    # Scripts search the text for `"s3": "running"`, so the spaces after the colons matter.
    return Response(status, json.dumps(document).encode(), "application/json")
