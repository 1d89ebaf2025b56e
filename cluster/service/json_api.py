"""Serves the gRPC services of a port as JSON over HTTP/1.1 on the same port. A service only has to declare paths:

    rpc Describe(QueueRequest) returns (Queue) {
      option (google.api.http) = {get: "/v1/broker/queues/{queue}"};
    }

Paths start with `/v1/` and the service's name in the registry, so that a gateway can route them.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

from cluster.pipeline.permissions import Permission
from net.http import Handler, HttpError, HttpLimits, Request, Response
from net.http.connection import RejectionObserver
from net.rpc.grpc import Server
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.in_process import InProcessServer
from net.rpc.transcoding import Transcoder, service_http_bindings
from net.rpc.transcoding.errors import rejection_body
from net.rpc.transcoding.transcoder import JSON

if TYPE_CHECKING:
    from google.protobuf.descriptor import FileDescriptor, ServiceDescriptor

OVERHEAD_BYTES = 64 * 1024
"""Bytes allowed in a JSON request in addition to its largest field."""
HALF_CLOSED_S_MAX = 1.0
"""Time for which a half-closed connection may still receive its response. Most such clients are gone, and their
requests hold resources, such as a position in a lock's queue.
"""


def services_with_json_paths(apis: "Sequence[FileDescriptor]", path: str) -> "list[ServiceDescriptor]":
    """Returns the gRPC services that have an HTTP binding whose path starts with `path`; none if it is empty."""
    if not path:
        return []
    services = []
    for api in apis:
        for service in api.services_by_name.values():
            bindings = service_http_bindings(service)
            if any(binding.template.text.startswith(path) for binding in bindings):
                services.append(service)
    return services


def json_handler(
    services: "Sequence[ServiceDescriptor]",
    path: str,
    server: Server,
    metrics: CallMetrics | None,
    check_host: Callable[[Handler], Handler],
    *,
    permission_of: Callable[[str], Permission | None],
    otherwise: Handler | None,
    on_rejection: RejectionObserver | None = None,
) -> tuple[Handler, RejectionObserver]:
    """Returns a handler that maps requests under `path` to the servicers of `server`, and passes others to `otherwise`.

    `check_host` wraps the handler of the mapped requests. The second result is the HTTP server's observer.
    It counts a rejected request as a failed call of its method, and passes one without a method to `on_rejection`.
    """

    def is_selective_deletion(method_path: str) -> bool:
        permission = permission_of(method_path)
        return permission is not None and permission.is_selective_deletion

    transcoder = Transcoder(services, InProcessServer(metrics, server), plain=True, is_strict=is_selective_deletion)
    json = check_host(transcoder)
    root = path.removesuffix("/")

    def report_rejection(error: HttpError, peer: str, request: Request | None) -> None:
        if request is not None and request.target.startswith(root):
            is_counted = transcoder.report_rejection(request, error)
            if is_counted:
                return
        if on_rejection is not None:
            on_rejection(error, peer, request)

    if otherwise is None:
        return json, report_rejection

    async def handle_json(request: Request) -> Response:
        try:
            return await json(request)
        except HttpError as error:
            report_rejection(error, request.peer, request)
            return json_error_response(error)

    prefixes = path, f"{root}?"

    def handle(request: Request) -> Awaitable[Response]:
        if request.target.startswith(prefixes) or request.target == root:
            return handle_json(request)
        return otherwise(request)

    return handle, report_rejection


def http_limits_for_json(message_bytes_max: int) -> HttpLimits:
    """Returns the HTTP limits for a message size, allowing for JSON's base64 expansion of 4/3."""
    return HttpLimits(
        body_bytes_max=message_bytes_max * 4 // 3 + OVERHEAD_BYTES,
        idle_s_max=300.0,
        half_closed_s_max=HALF_CLOSED_S_MAX,
    )


def json_error_response(error: HttpError) -> Response:
    """Returns the JSON error response that the OpenAPI document specifies."""
    return Response(error.status, rejection_body(error.status, error.message), JSON, error.headers)
