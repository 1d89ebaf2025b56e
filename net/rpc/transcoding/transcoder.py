"""A `net.http` handler that transcodes JSON requests to gRPC calls.

    calls = InProcessServer()
    add_KVServicer_to_server(servicer, calls)
    handler = Transcoder(rpc_pb2.DESCRIPTOR.services_by_name.values(), calls)

The formats are grpc-gateway's. A single response is one JSON object. A response stream is one line `{"result": ...}`
per message, and its HTTP status depends on whether a response or an error comes first. A request stream is a body of
concatenated JSON values, because HTTP/1.1 cannot send more requests once the response has started.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import cast

import grpc
import grpc.aio
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message import Message

from net.http import HttpError, Request, Response
from net.rpc.in_process import InProcessServer, RequestIterator, ResponseStream
from net.rpc.response_budget import SMALL_RESPONSE_BYTES
from net.rpc.transcoding.bindings import Binding, RouteMatch, RouteTable
from net.rpc.transcoding.decoding import DecodeError
from net.rpc.transcoding.encoding import encode_json_line
from net.rpc.transcoding.errors import HTTP_STATUS, error_body, plain_error_object, stream_error_line
from net.rpc.transcoding.headers import HeaderError, metadata_to_headers, parse_call_parameters, parse_peer
from net.rpc.transcoding.requests import RequestDecoder
from net.rpc.transcoding.responses import ResponseConverter
from net.trace_context import current_trace
from net.tracing import set_operation_name

JSON = "application/json"
LINES = "application/x-ndjson"


class Transcoder:
    """Serves the routes in the services' annotations. Other requests get 404, or 405 for a known path."""

    def __init__(
        self,
        services: Iterable[ServiceDescriptor],
        calls: InProcessServer,
        *,
        plain: bool = False,
        is_strict: Callable[[str], bool] = lambda _: False,
    ) -> None:
        """Creates the handler. Raises BindingError or TemplateError for an invalid annotation.

        By default, responses have the format that etcd's clients expect. With `plain`, default-valued fields are
        included, streams are declared as NDJSON, errors have no duplicate fields, and an unknown field or parameter is
        the call's `warning`. It is an error instead if `is_strict` is true for the method's path.
        """
        self._routes = RouteTable(services)
        self._calls = calls
        self._writer = ResponseConverter(defaults=plain)
        self._is_plain = plain
        self._is_strict = is_strict
        self._reader = RequestDecoder(is_strict=plain, checks_streams=plain)
        self._lenient_reader = RequestDecoder(checks_streams=plain)

    async def __call__(self, request: Request) -> Response:
        """Handles a request. Raises HttpError if it matches no method."""
        path, _, query = request.target.partition("?")
        route = self._routes.find(request.method, path)
        if route is None:
            raise self._no_route_error(path)
        binding = route.binding
        if current_trace() is not None:
            set_operation_name(binding.path.removeprefix("/"))
        client, peer = parse_peer(request.peer)
        try:
            metadata, timeout_s = parse_call_parameters(request.headers, client)
            message, warning = await self._decode_with_warning(route, query, request.body)
        except (DecodeError, HeaderError) as error:
            # grpc-gateway returns UNKNOWN for an invalid first stream message, and etcd's users check the code.
            is_invalid_stream_message = binding.streams_requests and isinstance(error, DecodeError)
            code = grpc.StatusCode.INVALID_ARGUMENT
            if is_invalid_stream_message and not self._is_plain:
                code = grpc.StatusCode.UNKNOWN
            self._calls.report_rejection(binding.path, code, str(error), peer=peer)
            return self._error_response(code, str(error))
        if binding.streams_responses:
            stream = self._calls.call_streaming(
                binding.path, message, metadata=metadata, timeout_s=timeout_s, peer=peer
            )
            stream.context.client_name = request.client_name  # The servicer's task has not started yet.
            stream.context.warning = warning
            return await self._stream_response(binding, stream)
        try:
            response, context = await self._calls.call_unary(
                binding.path,
                message,
                metadata=metadata,
                timeout_s=timeout_s,
                peer=peer,
                client_name=request.client_name,
                warning=warning,
            )
        except grpc.aio.AioRpcError as error:
            return self._error_response(error.code(), error.details() or "")
        encode = partial(self._encode, binding)
        if binding.has_unbounded_response:
            body = await _encode_without_blocking(encode, response)
        else:
            body = encode(response)
        headers = metadata_to_headers(context.initial_metadata) if context.initial_metadata else ()
        return Response(200, body, JSON, headers)

    def report_rejection(self, request: Request, error: HttpError) -> bool:
        """Records a request that the HTTP server has rejected as a failed call. Returns False if it has no method."""
        path, _, _ = request.target.partition("?")
        route = self._routes.find(request.method, path)
        if route is None:
            return False
        code = grpc.StatusCode.PERMISSION_DENIED if error.status == 403 else grpc.StatusCode.INVALID_ARGUMENT
        self._calls.report_rejection(route.binding.path, code, error.message, peer=parse_peer(request.peer).name)
        return True

    async def _decode_with_warning(self, route: RouteMatch, query: str, body: bytes) -> tuple[object, str]:
        """Returns the decoded request, and a warning that names the first ignored part, if any. Raises DecodeError."""
        try:
            return await self._decode_request(self._reader, route, query, body), ""
        except DecodeError as error:
            if not self._is_plain or self._is_strict(route.binding.path):
                raise
            warning = f"input was ignored: {error}"
        return await self._decode_request(self._lenient_reader, route, query, body), warning

    async def _decode_request(self, reader: RequestDecoder, route: RouteMatch, query: str, body: bytes) -> object:
        """Decodes the call's request message or request stream. Raises DecodeError."""
        are_large = len(body) > SMALL_RESPONSE_BYTES
        is_stream = route.binding.streams_requests
        read = partial(reader.decode_all if is_stream else reader.decode_one, route, query, body)
        if are_large:  # Decoding four megabytes of small fields takes a second.
            message = await asyncio.get_running_loop().run_in_executor(None, read)
        else:
            message = read()
        return RequestIterator(message, are_large=are_large) if isinstance(message, Iterator) else message

    def _no_route_error(self, path: str) -> HttpError:
        methods = self._routes.allowed_methods(path)
        if methods:
            return HttpError(405, "Method Not Allowed", (("allow", ", ".join(methods)),))
        return HttpError(404, "Not Found")

    # ---- responses

    def _encode(self, binding: Binding, response: object) -> bytes:
        return encode_json_line(self._writer.to_document(binding, response))

    async def _stream_response(self, binding: Binding, stream: ResponseStream) -> Response:
        try:
            first = await anext(stream, None)
        except grpc.aio.AioRpcError as error:
            return self._error_response(error.code(), error.details() or "")
        except BaseException:
            await stream.aclose()
            raise
        headers = metadata_to_headers(stream.context.initial_metadata or ())
        encode_result = partial(self._encode_result_json_line, binding)
        body = _JsonLinesBody(encode_result, self._encode_error_line, first, stream)
        return Response(200, body, LINES if self._is_plain else JSON, headers)

    def _error_response(self, code: grpc.StatusCode, message: str) -> Response:
        body = encode_json_line(plain_error_object(code, message)) if self._is_plain else error_body(code, message)
        return Response(HTTP_STATUS[code], body, JSON)

    def _encode_error_line(self, code: grpc.StatusCode, message: str) -> bytes:
        if self._is_plain:
            return encode_json_line({"error": plain_error_object(code, message)}) + b"\n"
        return stream_error_line(code, message)

    def _encode_result_json_line(self, binding: Binding, response: object) -> bytes:
        return encode_json_line({"result": self._writer.to_document(binding, response)}) + b"\n"


def _response_size(response: object) -> int:
    return len(response) if isinstance(response, bytes) else cast(Message, response).ByteSize()


async def _encode_without_blocking(encode: Callable[[object], bytes], response: object) -> bytes:
    if _response_size(response) <= SMALL_RESPONSE_BYTES:
        return encode(response)
    # A thread yields every few milliseconds. Inline, 100,000 keys would block the event loop for a second.
    return await asyncio.get_running_loop().run_in_executor(None, encode, response)


class _JsonLinesBody:
    """A response stream as body chunks.

    Each message is sent as its own chunk, although coalescing would be cheaper, because some clients (etcd3gw) treat
    each chunk as one line.
    """

    def __init__(
        self,
        encode: Callable[[object], bytes],
        encode_error: Callable[[grpc.StatusCode, str], bytes],
        first: object,
        stream: ResponseStream,
    ) -> None:
        self._encode = encode
        self._encode_error = encode_error
        self._next: object = first
        """The first response, which was read to choose the HTTP status. It is None once it has been sent."""
        self._stream = stream
        self._ended = first is None

    def __aiter__(self) -> "_JsonLinesBody":
        return self

    async def __anext__(self) -> bytes:
        if self._ended:
            raise StopAsyncIteration
        try:
            response = self._next if self._next is not None else await anext(self._stream)
        except StopAsyncIteration:
            self._ended = True
            raise
        except grpc.aio.AioRpcError as error:
            self._ended = True
            return self._encode_error(error.code(), error.details() or "")
        self._next = None
        return await _encode_without_blocking(self._encode, response)

    async def aclose(self) -> None:
        await self._stream.aclose()
