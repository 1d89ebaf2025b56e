"""A service's AWS port, which serves every AWS API of the cluster. Decision: docs/decisions/0122-one-aws-endpoint.md.

A request for another service's API is passed to its owner unchanged: by a call if the owner is in the same operating
system process, and otherwise over HTTP. Only the owner authenticates, counts and logs it. S3 is never forwarded.
"""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from msgspec.structs import replace

from cluster.aws.apis import CONNECTIONS_MAX, OWNERS, S3, SCHEDULER, STS
from cluster.aws.classifier import (
    UNKNOWN_QUERY_API,
    find_api,
    find_api_of_operation,
    find_protocol,
    is_localstack_inbox_route,
    is_query_request,
    signed_api,
)
from cluster.aws.dev_port import DevAwsPort
from cluster.aws.forwarded_faults import ForwardedRequest, serve_and_report_fault
from cluster.aws.forwarded_header import FORWARDED_HEADER, NO_BUCKET_HEADER, ForwardedHeader, Hop
from cluster.aws.forwarder import Forwarder
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, Envelope
from cluster.aws.request import AwsRequest
from cluster.aws.routing_errors import localstack_path, unsigned_sts_request, unsupported_api, wrong_endpoint
from cluster.membership.config import membership_keys
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.faults.connections import protocol_of_request
from cluster.service import Process, ServiceConfig
from net.http import BodyStream, Handler, Headers, HttpError, HttpLimits, Request, Response, text_error_response
from net.http.body import NO_BODY
from net.http.body_budget import BodyBudget
from net.http.inline import InlineHandler
from runtime.logs import LOG_IDENTITY
from runtime.tasks import wait_for_event

BODY_BYTES_MAX = 16 << 20
"""The maximum size of a request to an API other than S3. It is DynamoDB's limit."""
BUFFERED_BYTES_MAX = 256 << 20
"""The maximum total size of such requests that a port is receiving. Their senders are not yet authenticated."""


class AwsEndpoint:
    """The handler of an AWS port. It is also a `Port`, so that it starts and stops with the listener."""

    def __init__(
        self,
        process: Process,
        config: ServiceConfig,
        service: str,
        api: AwsHandler[Any, Any],
        limits: HttpLimits,
        *,
        handler: Handler | InlineHandler | None = None,
        has_bucket: Callable[[Request], Awaitable[bool]] | None = None,
    ) -> None:
        """Creates the endpoint of `service`. `handler` is a wrapper of `api` that is called instead.

        `limits` apply to the service's own APIs. Only S3 has `has_bucket`, and its request bodies are streamed.
        """
        self._process = process
        self._service = service
        self._api = api
        self._limits = limits
        self._handler = cast("Handler", handler or api)
        self._has_bucket = has_bucket
        self._streams = has_bucket is not None
        owned = [name for name, owner in OWNERS.items() if owner.service == service]
        self._owned_apis = frozenset(owned)
        self._local_apis = frozenset({*owned, STS, ""})
        """The APIs that are never forwarded. The empty string stands for a request that names no API."""
        self._own_scope = f"/{owned[0]}/aws4_request"
        """The end of the credential scope for the service's first API. Such requests skip the classifier."""
        self._forwarded = ForwardedHeader(membership_keys(config.membership))
        tls = process.tls.client_context("http/1.1") if process.tls is not None else None
        self._forwarder = Forwarder(process.presence, process.runtime.net, tls)
        self._unrouted = process.pipeline.protocol("aws", "AWS").operation(UNKNOWN, is_write=False)
        process.pipeline.forwarded_protocols = frozenset(OWNERS.keys() - {S3, *owned})
        self._colocated = {} if process.colocation is None else process.colocation.aws_handlers
        """The handlers of the services in this operating system process, by service name."""
        self._log_identity = LOG_IDENTITY.get()
        self._streamed_bodies = BodyBudget(BUFFERED_BYTES_MAX)
        self._colocated_calls = 0
        self._is_idle = asyncio.Event()

    def listen(self, address: str, *, inline: bool = False, oversized_head_status: int | None = None) -> None:
        """Adds the port to the process. With `inline`, the service's handler is an `InlineHandler`.

        `oversized_head_status` replaces the statuses 414 and 431.
        """
        limits = dataclasses.replace(
            self._limits,
            body_bytes_max=max(self._limits.body_bytes_max, BODY_BYTES_MAX),
            buffered_bytes_max=BUFFERED_BYTES_MAX,
            connections_max=CONNECTIONS_MAX,
            ends_at_half_close=self._may_be_foreign,
        )
        process = self._process
        net = self._process.signed_request_net
        guard = self._process.dev.web_guard()
        handler: Handler = self.handle if guard is None else DevAwsPort(process, guard, self._api, self.handle)
        process.http_port(
            net,
            address,
            self._api,
            limits,
            handler=handler,
            streams=self._streams,
            inline=inline,
            has_web_guard=True,
            refusal=partial(_refusal, oversized_head_status),
            find_protocol=self._find_protocol,
        )
        process.ports.append(self)

    def _find_protocol(self, http: Request) -> str:
        api = find_api(http.method, http.target, http.headers.get, http.body)
        return api if api in OWNERS else protocol_of_request(self._api, http)

    async def start(self) -> None:
        self._colocated[self._service] = self._serve_colocated

    async def stop(self, within_s: float) -> None:
        self._colocated.pop(self._service, None)
        if self._colocated_calls:
            self._is_idle.clear()
            await wait_for_event(self._is_idle, within_s)
        await self._forwarder.close()

    def handle(self, http: Request) -> Awaitable[Response]:
        """Serves a request. For the service's own API, it returns the result of the service's handler."""
        headers = http.headers.first_values
        if http.target.startswith("/_aws/sqs/") and self._is_for_sqs(http):
            return self._reject_localstack_path(http)
        if FORWARDED_HEADER in headers:
            if type(http) is not ForwardedRequest and self._may_get_fault(headers[FORWARDED_HEADER]):
                return serve_and_report_fault(self.handle, http)
            hop, peer = self._forwarded.decode(headers[FORWARDED_HEADER], http.target)
            # S3's signature errors quote the signed headers, and a client could replay this one from another address.
            fields = [field for field in http.headers.fields if field[0] != FORWARDED_HEADER]
            http = replace(http, peer=peer or http.peer, headers=Headers(fields))
            if hop is Hop.IF_BUCKET:
                return self._serve_if_bucket_exists(http)
            if hop is Hop.LAST:
                return self._serve_own(http)
        if self._own_scope in headers.get("authorization", ""):
            return self._serve_own(http)
        api = find_api(http.method, http.target, headers.get, http.body)
        if not api and self._process.dev.enabled and is_localstack_inbox_route(http.target):
            api = "ses"
        is_own = api in self._local_apis and not _is_unsigned_sts(api, http)
        return self._serve_own(http) if is_own else self._serve_foreign(api, http)

    def _may_get_fault(self, forwarded: str) -> bool:
        """Returns whether there are fault rules, or a request may be a long poll that outlasts the addition of one."""
        may_be_sqs = "sqs" in self._owned_apis or forwarded.startswith(Hop.ANY_API)
        return may_be_sqs or self._process.pipeline.fault_injector is not None

    def _is_for_sqs(self, http: Request) -> bool:
        api = find_api(http.method, http.target, http.headers.get, http.body)
        return api == "sqs" or "sqs" in self._owned_apis

    async def _reject_localstack_path(self, http: Request) -> Response:
        """Rejects a ReceiveMessage that LocalStack serves without side effects."""
        return self._reject("sqs", http, localstack_path(), self._unrouted.pipeline.now_s())

    def _may_be_foreign(self, http: Request) -> bool:
        """Returns whether a request may be a long poll of another API, which must not lease a message for a client that
        has left.
        """
        return find_api(http.method, http.target, http.headers.get, http.body) not in self._local_apis

    def _serve_own(self, http: Request) -> Awaitable[Response]:
        if len(http.body) > self._limits.body_bytes_max:
            raise _too_large(self._limits.body_bytes_max)
        return self._handler(http)

    async def _serve_if_bucket_exists(self, http: Request) -> Response:
        if self._has_bucket is None or not await self._has_bucket(http):
            return Response(404, headers=((NO_BUCKET_HEADER, "1"),))
        return await self._handler(http)

    async def _serve_foreign(self, api: str, http: Request) -> Response:
        """Routes a request that appears to be for another API: it is served here, passed to its owner, or rejected."""
        started_s = self._unrouted.pipeline.now_s()
        held_bytes = 0
        try:
            is_query = is_query_request(http.method, http.target, http.headers.get)
            if not is_query and await self._is_own_operation(api, http):
                if self._streams:
                    return await self._handler(http)
                return await self._serve_buffered(http)
            if self._streams and (is_query or api in OWNERS):
                body = await _read_body(http.stream, self._streamed_bodies)
                http = replace(http, body=body, stream=NO_BODY)
                held_bytes = len(body)
                self._streamed_bodies.used_bytes += held_bytes
                if api not in OWNERS:
                    api = find_api(http.method, http.target, http.headers.get, http.body)
            if _is_unsigned_sts(api, http):
                raise unsigned_sts_request()
            # The service's own handler reports a missing or unknown action.
            is_unnamed = api == UNKNOWN_QUERY_API and b"Version=" not in http.body
            is_local = api in self._local_apis or is_unnamed
            if not is_local and is_query:
                is_local = await self._is_own_operation(api, http)
            if is_local:
                return await self._serve_buffered(http)
            if api not in OWNERS:
                raise unsupported_api(api)
            if api == S3:
                raise wrong_endpoint(await self._forwarder.find_url(S3))
            # A sampled request takes the network, so that the owner records its own span.
            owner = self._colocated.get(OWNERS[api].service)
            if owner is not None and not (http.headers.may_be_sampled and self._process.tracer.is_enabled):
                return await owner(http)
            forwarded = self._forwarded.encode(Hop.LAST, http.peer, http.target)
            injector = self._process.pipeline.fault_injector
            injected_delay_s = injector.longest_delay_s if injector else 0.0
            return await self._forwarder.forward(api, http, forwarded, injected_delay_s)
        except AwsError as error:
            return self._reject(api, http, error, started_s)
        finally:
            self._streamed_bodies.release(held_bytes)

    async def _is_own_operation(self, api: str, http: Request) -> bool:
        """Returns whether a request that names another API is nevertheless an operation of the service's own.

        The services accept any service name in a signature, and generic signers default to one such as `execute-api`.
        """
        operation_api = find_api_of_operation(http.method, http.target, http.headers.get, http.body)
        if operation_api not in ("", UNKNOWN_QUERY_API):
            return operation_api in self._owned_apis
        # The scheduler's paths are also those of the buckets `schedules` and `tags`.
        if api == SCHEDULER:
            return False
        return await self._api.has_operation(http)

    async def _serve_colocated(self, http: Request) -> Response:
        """Serves a buffered request that another service of the same operating system process has received."""
        token = LOG_IDENTITY.set(self._log_identity)
        self._colocated_calls += 1
        try:
            return await self._serve_buffered(http)
        except HttpError as error:
            self._api.report_rejection(error, http.peer, http)
            return text_error_response(error)
        finally:
            LOG_IDENTITY.reset(token)
            self._colocated_calls -= 1
            if not self._colocated_calls:
                self._is_idle.set()

    async def _serve_buffered(self, http: Request) -> Response:
        if self._streams:
            http = replace(http, body=b"", stream=BodyStream.from_bytes(http.body))
        result: Response | Awaitable[Response] = self._serve_own(http)
        return result if isinstance(result, Response) else await result

    def _reject(self, api: str, http: Request, error: AwsError, started_s: float) -> Response:
        request = AwsRequest(self._unrouted, http)
        request.started_s = started_s
        if api != UNKNOWN_QUERY_API:
            request.add_resource(api)
        request.describe_unknown()
        request.set_error(error.code, error.message)
        envelope = Envelope(find_protocol(api, http.method, http.target, http.headers.get))
        request_id = self._process.runtime.random.bytes(16).hex()
        return request.finish_with(envelope.error_response(error, request_id))


def _is_unsigned_sts(api: str, http: Request) -> bool:
    return api == STS and not signed_api(http.headers.get("authorization", ""), http.target)


async def _read_body(stream: BodyStream, budget: BodyBudget) -> bytes:
    """Returns a streamed request body. Raises HttpError and IncompleteBody."""
    body = bytearray()
    try:
        while max(stream.length or 0, stream.received_bytes) <= BODY_BYTES_MAX:
            chunk = await stream.read(BODY_BYTES_MAX)
            if not chunk:
                return bytes(body)
            budget.reserve(len(body), len(chunk))
            body += chunk
    finally:
        budget.release(len(body))
    raise _too_large(BODY_BYTES_MAX)


def _refusal(oversized_head_status: int | None, error: HttpError) -> Response:
    """Renders an error of the port. botocore retries a 503 in the Query protocol only if it can parse the body."""
    if oversized_head_status is not None and error.status in (414, 431):
        error = HttpError(oversized_head_status, error.message, error.headers)
    return Response(503, headers=error.headers) if error.status == 503 else text_error_response(error)


def _too_large(bytes_max: int) -> HttpError:
    return HttpError(413, f"the request's body is larger than {bytes_max} bytes")
