"""The stage in front of an upstream that is one of the cluster's AWS ports.

It passes on the client's address, renders the gateway's errors in the API's protocol, and sandboxes S3's responses.
It also closes the client's connection if the port reports that a fault rule has dropped it.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from cluster.aws.apis import OWNERS, S3
from cluster.aws.classifier import UNKNOWN_QUERY_API, HeaderLookup, find_api, find_protocol
from cluster.aws.forwarded_header import DROPPED, FORWARDED_HEADER, NO_BUCKET_HEADER, ForwardedHeader, Hop
from cluster.aws.protocols import AwsError, Envelope
from cluster.aws.routing_errors import service_not_enabled, service_unavailable
from cluster.discovery.route_tags import is_gateway_host
from net.http.address import join_address
from net.http.writer import http_date
from services.gateway.faults.services import FAULT_NAME
from services.gateway.proxy.error_codes import NO_ROUTE, NO_ROUTE_TEXT
from services.gateway.proxy.exchange import Exchange, GatewayResponse, Handler
from services.gateway.proxy.heads import ResponseHead, build_gateway_response
from services.gateway.proxy.upstream import Upstream
from services.gateway.routing.defaults import S3_HOSTS
from services.gateway.routing.route import Route, UpstreamSpec
from services.gateway.upstreams.request_copy import DISCARD_SINK

SANDBOX_LINES = b"content-security-policy: sandbox\r\nx-content-type-options: nosniff\r\n"
"""A browser gives a document with these headers an opaque origin, and runs none of its scripts."""
_FORWARDED_HEADER = FORWARDED_HEADER.encode()
_NO_BUCKET_HEADER = NO_BUCKET_HEADER.encode()
_HOPS = {"": Hop.IF_BUCKET, UNKNOWN_QUERY_API: Hop.ANY_API}
"""The instructions for the requests of an `aws_service` route whose API the gateway cannot identify."""


@dataclass(frozen=True, slots=True)
class AwsContext:
    """The facts about the cluster that the stage needs."""

    forwarded: ForwardedHeader = field(default_factory=ForwardedHeader)
    may_exist: Callable[[str], bool] = lambda _: True
    """Returns whether a service that has no instance in the registry may nevertheless be part of the cluster."""


def find_port_api(spec: UpstreamSpec) -> str:
    """Returns the main AWS API of an upstream, or an empty string if it is not one of the cluster's AWS ports."""
    if spec.protocol != "http/1.1":
        return ""
    port = spec.cluster_service, spec.endpoint or OWNERS[S3].endpoint  # S3 is the object store's main endpoint.
    return next((api for api, owner in OWNERS.items() if owner == port), "")


def header_lookup(exchange: Exchange) -> HeaderLookup:
    """Returns the request's headers in the form that the classifier reads."""

    def header(name: str) -> str | None:
        value = exchange.host if name == "host" else exchange.head.get(name.encode())
        return None if value is None else value.decode("latin-1")

    return header


def find_exchange_api(exchange: Exchange) -> str:
    """Returns the result of `find_api` for a request, without reading its body."""
    return find_api(exchange.method.decode("latin-1"), exchange.target.decode("latin-1"), header_lookup(exchange))


def aws_error_response(exchange: Exchange, api: str, error: AwsError) -> GatewayResponse:
    """Returns the gateway's response for an error. The exchange then renders it in the protocol of `api`."""
    exchange.reply = _AwsResponseSink(exchange, api, b"", error)
    return GatewayResponse(error.status, error.message, code=error.code)


class AwsPortHandler:
    """A `Handler` that wraps an AWS port."""

    def __init__(self, route: Route, upstream: Upstream, context: AwsContext, handler: Handler) -> None:
        self._api = find_port_api(upstream.spec)
        self._is_aws_route = bool(route.aws_service)
        self._upstream = upstream
        self._context = context
        self._handler = handler
        # An operator's route with its own host names publishes a site, which does not share the gateway's origin.
        is_site = bool(route.hosts) and not any(host in S3_HOSTS or is_gateway_host(host) for host in route.hosts)
        self._added_lines = SANDBOX_LINES if self._api == S3 and not is_site else b""

    def handle(self, exchange: Exchange) -> None:
        upstream = self._upstream
        client = exchange.client
        address = exchange.original_client.address
        has_no_instances = not upstream.has_servers and upstream.is_resolved
        if has_no_instances and not self._context.may_exist(upstream.spec.service):
            exchange.respond(aws_error_response(exchange, self._api, service_not_enabled(self._api)))
            return
        hop = Hop.LAST
        if self._is_aws_route:
            hop = _HOPS.get(find_exchange_api(exchange), Hop.LAST)
        port = client.port if address == client.host else 0  # The port of a client behind a proxy is unknown.
        peer = join_address(address or "unknown", port)
        forwarded = self._context.forwarded.encode(hop, peer, exchange.upstream_target.decode("latin-1"))
        exchange.set_header(_FORWARDED_HEADER, forwarded.encode())
        exchange.reply = _AwsResponseSink(exchange, self._api, self._added_lines, may_lack_bucket=hop is Hop.IF_BUCKET)
        self._handler.handle(exchange)


class _AwsResponseSink:
    """A `ResponseSink` that adds header lines, and replaces the responses that are not in the right format."""

    __slots__ = ("_added_lines", "_api", "_error", "_exchange", "_may_lack_bucket", "abort", "end", "reply", "write")

    def __init__(
        self,
        exchange: Exchange,
        api: str,
        added_lines: bytes,
        error: AwsError | None = None,
        *,
        may_lack_bucket: bool = False,
    ) -> None:
        self.reply = reply = exchange.reply
        self.write = reply.write
        self.end = reply.end
        self.abort = reply.abort
        self._exchange: Exchange | None = exchange
        self._api = api
        self._added_lines = added_lines
        self._error = error
        self._may_lack_bucket = may_lack_bucket

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        exchange, self._exchange = self._exchange, None  # The exchange references this sink.
        assert exchange is not None
        if head.lines.find(FAULT_NAME) >= 0:
            if head.get(FAULT_NAME) == DROPPED.encode():
                self._disconnect(exchange)
                return
            head = head.with_changes(remove=(FAULT_NAME,))
        if self._error is not None:
            head, data = _render_error(exchange, self._api, self._error)
        elif exchange.error_code and head.status >= 500:
            error = service_unavailable(self._api, exchange.error_reason)
            error.status = head.status
            head, data = _render_error(exchange, self._api, error)
        elif self._may_lack_bucket and head.status == 404 and head.get(_NO_BUCKET_HEADER) and head.length == 0:
            exchange.error_code = NO_ROUTE
            exchange.error_reason = NO_ROUTE_TEXT
            wall_s = exchange.client.proxy.clock.wall_s()
            head, data = build_gateway_response(404, NO_ROUTE_TEXT, (), wall_s, exchange.method)
        elif self._added_lines:
            head = ResponseHead(head.status, head.lines + self._added_lines, head.length, head.may_have_request_id)
        self.reply.begin_response(head, data)

    def _disconnect(self, exchange: Exchange) -> None:
        self.write = DISCARD_SINK.write
        self.end = DISCARD_SINK.end
        self.abort = DISCARD_SINK.abort
        # The response is complete, so the server's connection may serve another request before the client's has closed.
        exchange.responder = None
        exchange.client.disconnect()


def _render_error(exchange: Exchange, api: str, error: AwsError) -> tuple[ResponseHead, bytes]:
    method = exchange.method.decode("latin-1")
    target = exchange.target.decode("latin-1")
    envelope = Envelope(find_protocol(api, method, target, header_lookup(exchange)))
    response = envelope.error_response(error, exchange.request_id.decode("latin-1"))
    assert isinstance(response.body, bytes)
    fields = [
        ("date", http_date(int(exchange.client.proxy.clock.wall_s()))),
        ("content-length", str(len(response.body))),
    ]
    if response.content_type:
        fields.append(("content-type", response.content_type))
    fields += response.headers
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields).encode("latin-1")
    body = b"" if method == "HEAD" else response.body
    return ResponseHead(error.status, lines, len(body)), body
