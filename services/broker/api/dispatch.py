"""Decodes a Kafka request, calls its handler, and encodes the response."""

import asyncio
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import astuple

from cluster.pipeline import Pipeline
from cluster.stream.codec import Result
from services.broker.api.client_requests import KafkaClientRequest
from services.broker.api.frames import with_length
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import ApiRoute, DeferredResponse, FaultWrapper, KafkaSession, RequestContext
from services.broker.errors import ErrorCode
from services.broker.wire.codec import (
    Buffer,
    KafkaMessage,
    MalformedMessage,
    MessageWriter,
    TooManyElements,
    decode,
    encode,
)
from services.broker.wire.messages.connection import ApiVersionsRequest, ApiVersionsResponse

PRODUCE = 0
API_VERSIONS = ApiVersionsRequest.api.key
PRODUCE_VERSION_ADVERTISED = 0
"""The lowest advertised Produce version. Older librdkafka disables compression if the minimum is 3."""
OTHER_REQUEST_BYTES_MAX = 16 << 20
"""Maximum size of a request other than Produce. Decoding can expand it a hundredfold."""
LARGE_REQUEST_BYTES = 256 << 10
"""The size in bytes above which a request other than Produce is decoded in a worker thread."""
LARGE_REQUEST_ELEMENTS = 80_000
"""The weighted count of array elements (10,000 partitions) above which any request is decoded in a worker thread."""
LARGE_PACED_ENTRIES = 10_000
"""The count of entries that a request has processed above which its response is encoded in a worker thread."""
LARGE_RESPONSE_ENTRIES = 200
"""The entry count (topics, groups and so on) above which a response is encoded in a worker thread."""

REQUEST_HEADER = struct.Struct(">hhi")
_INT16 = struct.Struct(">h")


class UnsupportedVersion(MalformedMessage):
    """The broker does not serve a request's API, or its version."""


class Client(NamedTuple):
    """The parts of a `RequestContext` that are the same for all requests of a connection."""

    host: str
    connection: int
    session: KafkaSession | None
    own_address: Callable[[], str] | None


class Dispatcher:
    """The APIs of one listener."""

    def __init__(
        self, routes: Iterable[ApiRoute], listener: str, pipeline: Pipeline, with_faults: FaultWrapper
    ) -> None:
        self._pipeline = pipeline
        self._listener = listener
        self.routes = {route.request.api.key: route for route in routes}
        self._handlers_with_faults = {key: route.handler_with(with_faults) for key, route in self.routes.items()}
        self._handlers_with_faults[API_VERSIONS] = with_faults(self._api_versions, self._api_versions)
        apis = sorted(route.request.api for route in self.routes.values())
        apis.append(ApiVersionsRequest.api)
        advertised = []
        for api in apis:
            version_min, version_max = api.versions
            if api.key == PRODUCE:
                version_min = PRODUCE_VERSION_ADVERTISED
            advertised.append(ApiVersionsResponse.ApiKey(api.key, version_min, version_max))
        self._versions = ApiVersionsResponse(api_keys=advertised)

    async def dispatch(self, frame: memoryview, request: KafkaClientRequest, client: Client) -> Result:
        """Handles the request in `frame`. Raises MalformedMessage, and the handler's exceptions."""
        key, version, correlation = REQUEST_HEADER.unpack_from(frame)
        if key == API_VERSIONS:
            read_client_id(request, frame)
            request.admit()
            return await self._dispatch_api_versions(self._new_context(version, request, client), request, correlation)
        route = self.routes.get(key)
        if route is None:
            request.add_resource(f"API {key} v{version}")
            raise UnsupportedVersion(f"API {key} of version {version} is not served")
        api = route.request.api
        version_min, version_max = api.versions
        if not version_min <= version <= version_max:
            raise UnsupportedVersion(f"API {key} of version {version} is not served")
        request.client_id, body = _parse_request_header(frame, is_flexible=version >= api.flexible)
        message = None
        if key == PRODUCE or len(body) <= LARGE_REQUEST_BYTES:
            try:
                message = decode(route.request, body, version, LARGE_REQUEST_ELEMENTS)
            except TooManyElements:
                pass  # A worker thread decodes it below.
        elif len(body) > OTHER_REQUEST_BYTES_MAX:
            raise MalformedMessage(f"a request of {len(body)} bytes is too large")
        if message is None:
            message = await asyncio.get_running_loop().run_in_executor(None, decode, route.request, body, version)
        request.admit(message)
        if self._pipeline.fault_injector is None:
            handler = route.handler
        else:
            handler = self._handlers_with_faults[key]
            request.size_bytes = len(frame)
        call = self._new_context(version, request, client)
        result = await handler(message, call)
        if callable(result):
            return partial(_encode_deferred_response, request, result, version, correlation, call.pacer)
        if result is None or not _is_large_response(result, call.pacer):
            return _encode_response(request, result, version, correlation)
        return await asyncio.get_running_loop().run_in_executor(
            None, _encode_response, request, result, version, correlation
        )

    def _new_context(self, version: int, request: KafkaClientRequest, client: Client) -> RequestContext:
        host, connection, session, own_address = client
        return RequestContext(
            version,
            request.client_id,
            host,
            self._listener,
            connection,
            session,
            request,
            own_address=cache(own_address) if own_address is not None else None,
        )

    async def _api_versions(self, _: ApiVersionsRequest, call: RequestContext) -> ApiVersionsResponse:
        _version_min, version_max = ApiVersionsRequest.api.versions
        if 0 <= call.version <= version_max:
            return self._versions
        return ApiVersionsResponse(error_code=ErrorCode.UNSUPPORTED_VERSION, api_keys=self._versions.api_keys)

    async def _dispatch_api_versions(
        self, call: RequestContext, request: KafkaClientRequest, correlation: int
    ) -> list[Buffer]:
        """Handles ApiVersions. Its response header is never flexible, so that any client can parse it (KIP-511)."""
        handler = (
            self._api_versions if self._pipeline.fault_injector is None else self._handlers_with_faults[API_VERSIONS]
        )
        response = await handler(ApiVersionsRequest(), call)
        if response.error_code:
            request.record_response(response, 0)
        version = 0 if response.error_code else call.version
        return with_length(encode(response, version, _response_writer(correlation)))


def _response_writer(correlation: int) -> MessageWriter:
    writer = MessageWriter()
    writer.tail += struct.pack(">i", correlation)
    return writer


def _is_large_response(response: KafkaMessage, pacer: RequestPacer) -> bool:
    if pacer.entries > LARGE_PACED_ENTRIES:
        return True
    for part in astuple(response):  # noqa: SIM110 - faster than a generator
        if type(part) is list and len(part) > LARGE_RESPONSE_ENTRIES:
            return True
    return False


def _encode_response(
    request: KafkaClientRequest, response: KafkaMessage | None, version: int, correlation: int
) -> list[Buffer] | None:
    """Records the request's outcome and encodes its response. Both take time in proportion to the entries."""
    if response is None:
        return None
    if request.may_have_errors or request.denial:
        request.record_response(response, version)
    writer = _response_writer(correlation)
    if version >= response.api.flexible:
        writer.tail.append(0)  # No tagged fields in the header.
    return with_length(encode(response, version, writer))


async def _encode_deferred_response(
    request: KafkaClientRequest, deferred: DeferredResponse, version: int, correlation: int, pacer: RequestPacer
) -> list[Buffer] | None:
    response = await deferred()
    if pacer.entries > LARGE_PACED_ENTRIES:
        return await asyncio.get_running_loop().run_in_executor(
            None, _encode_response, request, response, version, correlation
        )
    return _encode_response(request, response, version, correlation)


def read_client_id(request: KafkaClientRequest, frame: memoryview) -> None:
    """Sets the client ID of a request that is not decoded, if its header is valid."""
    with suppress(MalformedMessage):
        request.client_id, _ = _parse_request_header(frame, is_flexible=False)


def _parse_request_header(frame: memoryview, *, is_flexible: bool) -> tuple[str, memoryview]:
    """Returns the client ID and the request body. Raises MalformedMessage."""
    position = REQUEST_HEADER.size
    try:
        (length,) = _INT16.unpack_from(frame, position)
        position += _INT16.size
        end = position + max(length, 0)  # A null client ID has the length -1.
        client_id = str(frame[position:end], "utf-8")
        position = end
        if is_flexible:
            tagged_field_count = frame[position]
            position += 1
            if tagged_field_count:
                raise MalformedMessage("tagged fields in a request's header")
    except (struct.error, IndexError, UnicodeDecodeError) as error:
        raise MalformedMessage(f"a request's header: {error}") from error
    return client_id, frame[position:]
