"""JSON to gRPC transcoding: an upstream with `descriptors` accepts both kinds of request.

A JSON request becomes a gRPC call, whose response messages are converted to JSON as they arrive. The descriptor file
maps requests to methods by their `google.api.http` options, or otherwise as `POST /package.Service/Method`. Orrery's
own services support JSON natively.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from io import BytesIO
from struct import Struct

import grpc
from google.protobuf.message import DecodeError as NotProtobuf

from net.rpc.grpc.framing import CallDataError, MessageAssembler
from net.rpc.grpc.status import decode_status_message, parse_status_code, status_from_http
from net.rpc.openapi import ProtoFiles
from net.rpc.response_budget import SMALL_RESPONSE_BYTES
from net.rpc.transcoding import RouteTable
from net.rpc.transcoding.bindings import RouteMatch
from net.rpc.transcoding.decoding import DecodeError
from net.rpc.transcoding.encoding import encode_json_line
from net.rpc.transcoding.errors import HTTP_STATUS, plain_error_object
from net.rpc.transcoding.requests import RequestDecoder
from net.rpc.transcoding.responses import ResponseConverter
from net.rpc.transcoding.transcoder import JSON, LINES
from services.gateway.http2.grpc import CONTENT_TYPE
from services.gateway.proxy.exchange import Downstream, Exchange, Handler, Responder
from services.gateway.proxy.heads import Fields, RequestHead, ResponseHead, weigh_request_head
from services.gateway.upstreams.request_copy import ExchangeCopy
from structures.memoize import memoize

BODY_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of a buffered request body and of each response message. This is gRPC's default limit."""
_PREFIX = Struct(">BI")
"""The prefix of a gRPC message: the compression flag and the length."""
_FRAMING = frozenset({b"content-type", b"content-length", b"transfer-encoding", b"accept-encoding", b"expect"})


class JsonApis:
    """The routes and codecs derived from a descriptor file."""

    def __init__(self, data: bytes) -> None:
        """Builds the JSON routes from the descriptor file contents `data`. Raises ValueError if they are invalid."""
        files = ProtoFiles(data)
        self.routes = RouteTable(files.services, by_name=True)
        self.reader = RequestDecoder()
        self.writer = ResponseConverter(defaults=True)


class JsonTranscoder:
    """A `Handler` that transcodes JSON requests for a gRPC upstream."""

    def __init__(self, apis: JsonApis, upstream: Handler) -> None:
        self._apis = apis
        self._upstream = upstream

    def handle(self, exchange: Exchange) -> None:
        content_type = exchange.header(b"content-type") or b""
        if content_type.startswith(CONTENT_TYPE):
            self._upstream.handle(exchange)
            return
        path = exchange.upstream_target.partition(b"?")[0].decode("latin-1")
        method = exchange.method.decode("latin-1")
        match = self._apis.routes.find(method, path)
        if match is not None:
            TranscodedCall(self._apis, self._upstream, exchange, match).on_request_body(exchange)
        elif methods := self._apis.routes.allowed_methods(path):
            allow = b"allow: %b\r\n" % ", ".join(methods).encode()
            _send_error(exchange, grpc.StatusCode.UNIMPLEMENTED, f"{path} does not allow {method}", 405, allow)
        else:
            _send_error(exchange, grpc.StatusCode.NOT_FOUND, f"no gRPC method is bound to the path {path}")


class TranscodedCall(Responder, Downstream):
    """One transcoded request: the `Responder` of the JSON exchange, and the `Downstream` of the gRPC call."""

    def __init__(self, apis: JsonApis, upstream: Handler, exchange: Exchange, found: RouteMatch) -> None:
        client = exchange.client
        self.proxy = client.proxy
        self.host = client.host
        self.is_trusted = client.is_trusted
        self.is_congested = client.is_congested
        self._apis = apis
        self._upstream = upstream
        self._exchange = exchange
        self._match = found
        self._body = BytesIO()  # A list of one-byte chunks would take forty times the memory.
        self._is_request_complete = False
        """Whether the entire request has arrived."""
        self._call: ExchangeCopy | None = None
        """The gRPC request to the upstream, or None until the JSON request has been parsed."""
        self._messages = MessageAssembler(b"identity", BODY_BYTES_MAX)
        self._queued_messages: deque[bytes] = deque()
        """The gRPC response messages that wait while a large one is being converted to JSON."""
        self._is_converting = False
        """Whether a worker thread is converting a response message."""
        self._trailers: Fields | None = None
        """The trailers of the gRPC response, or None until the response has ended."""
        self._unary_json = b""
        """The converted response of a unary method. It is held until the trailers confirm success."""
        self._head: Fields = ()
        """The headers of the gRPC response."""
        self._status = 200
        """The HTTP status of the gRPC response."""
        self._has_response_begun = False
        """Whether the head of a streaming response has been sent to the client."""
        self._has_response_ended = False
        exchange.responder = self
        exchange.send_continue()
        client.on_responder_assigned()

    # Called by the client side.

    def on_request_body(self, exchange: Exchange) -> None:
        if exchange.body_bytes > BODY_BYTES_MAX:
            self._end_response(
                grpc.StatusCode.RESOURCE_EXHAUSTED, f"the body is larger than {BODY_BYTES_MAX} bytes", 413
            )
        elif not self._is_request_complete:
            self._body.writelines(exchange.chunks)
            exchange.chunks.clear()
            self._is_request_complete = exchange.has_ended
            if self._is_request_complete:
                self._parse_request(self._body.getvalue())

    def set_reading(self, *, reads: bool) -> None:
        self.is_congested = self._is_converting or not reads
        if self._call is not None and self._call.responder is not None:
            self._call.responder.set_reading(reads=not self.is_congested)

    def cancel(self) -> None:
        if self._call is not None:
            self._call.cancel()

    def on_timeout(self) -> None:
        if self._call is not None and self._call.responder is not None:
            self._call.responder.on_timeout()
        else:
            self._end_response(grpc.StatusCode.DEADLINE_EXCEEDED, "no reply in time")

    def _parse_request(self, body: bytes) -> None:
        query = self._exchange.upstream_target.partition(b"?")[2].decode("latin-1")

        def parse() -> list[bytes]:
            return [message.SerializeToString() for message in self._apis.reader.decode_all(self._match, query, body)]

        if len(body) <= SMALL_RESPONSE_BYTES:
            self._send_grpc_request(parse)
        else:  # Four megabytes of small fields take a second.
            reading = asyncio.get_running_loop().run_in_executor(None, parse)
            reading.add_done_callback(lambda done: self._send_grpc_request(done.result))

    def _send_grpc_request(self, read: Callable[[], list[bytes]]) -> None:
        """Starts the call. `read` returns the serialized request messages, or raises DecodeError."""
        exchange = self._exchange
        binding = self._match.binding
        try:
            messages = read()
        except DecodeError as error:
            self._end_response(grpc.StatusCode.INVALID_ARGUMENT, str(error))
            return
        if exchange.is_disconnected or self._has_response_ended:
            return
        call = self._call = ExchangeCopy(exchange, self)
        call.upstream_target = binding.path.encode()
        call.method = b"POST"
        call.head = _grpc_request_head(exchange.head)
        for name in _FRAMING:
            call.set_header(name, None)
        call.set_header(b"content-type", CONTENT_TYPE)
        call.chunks = []
        for message in messages:
            call.chunks += (_PREFIX.pack(0, len(message)), message)
        call.has_body = True
        self._upstream.handle(call)

    # Called by the gRPC call's responder.

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        call = self._call
        assert call is not None, "there is no reply before the call"
        call.status = head.status
        self._exchange.copy_result_of(call)
        self._head = head.fields
        self._status = head.status
        if data:
            self.write(data)

    def write(self, data: bytes) -> None:
        self._exchange.touched_s = self.proxy.now_s
        if self._status != 200 or self._exchange.is_disconnected or self._has_response_ended:
            return
        try:
            self._queued_messages += self._messages.feed(data)
        except CallDataError as fault:
            self._fail_on_bad_response(fault)
        self._process_queued_messages()

    def end(self, trailers: Fields = ()) -> None:
        self._trailers = trailers
        self._process_queued_messages()

    def abort(self) -> None:
        self._end_response(grpc.StatusCode.UNAVAILABLE, "the reply was cut off")

    # Response conversion.

    def _process_queued_messages(self) -> None:
        while self._queued_messages and not self._is_converting:
            message = self._queued_messages.popleft()
            convert = partial(self._message_to_json, message)
            if len(message) <= SMALL_RESPONSE_BYTES:
                self._forward_message(convert)
            else:
                self._is_converting = True
                self.is_congested = True
                conversion = asyncio.get_running_loop().run_in_executor(None, convert)
                conversion.add_done_callback(self._on_converted)
        if self._trailers is not None and not self._is_converting:
            self._on_trailers(self._trailers)

    def _message_to_json(self, message: bytes) -> bytes:
        document = self._apis.writer.to_document(self._match.binding, message)
        return encode_json_line({"result": document} if self._match.binding.streams_responses else document)

    def _on_converted(self, done: asyncio.Future[bytes]) -> None:
        self._is_converting = False
        self._forward_message(done.result)
        self._process_queued_messages()
        self.set_reading(reads=not self._exchange.client.is_congested)

    def _forward_message(self, convert: Callable[[], bytes]) -> None:
        try:
            line = convert()
        except NotProtobuf as fault:
            self._fail_on_bad_response(fault)
            return
        if self._exchange.is_disconnected or self._has_response_ended:
            return
        if self._match.binding.streams_responses:
            self._write_line(line)
        else:
            self._unary_json = line

    def _fail_on_bad_response(self, fault: Exception) -> None:
        self._end_response(grpc.StatusCode.INTERNAL, f"the server's reply cannot be read: {fault}")
        self.cancel()

    def _on_trailers(self, trailers: Fields) -> None:
        fields = dict((*self._head, *trailers))
        if self._status != 200 or b"grpc-status" not in fields:
            self._end_response(status_from_http(b"%d" % self._status), "the server's response is not valid gRPC", 502)
            return
        code = parse_status_code(fields[b"grpc-status"])
        lacks_message = not self._unary_json and not self._match.binding.streams_responses
        if code is grpc.StatusCode.OK and lacks_message:
            self._end_response(grpc.StatusCode.INTERNAL, "the server has sent no message")
        else:
            self._end_response(code, decode_status_message(fields.get(b"grpc-message", b"")))

    def _write_line(self, line: bytes) -> None:
        line += b"\n"
        if self._exchange.method == b"HEAD":
            self._end_response(grpc.StatusCode.OK, "")  # A HEAD request needs nothing more.
            self.cancel()
        elif self._has_response_begun:
            self._exchange.reply.write(line)
        else:
            self._has_response_begun = True
            self._exchange.reply.begin_response(ResponseHead(200, b"content-type: %b\r\n" % LINES.encode(), None), line)

    def _end_response(self, code: grpc.StatusCode, text: str, status: int = 0) -> None:
        """Ends the response with the buffered result if `code` is OK, otherwise with an error."""
        exchange = self._exchange
        if exchange.is_disconnected or self._has_response_ended:
            return
        self._has_response_ended = True
        if code is not grpc.StatusCode.OK:
            if not self._has_response_begun:
                _send_error(exchange, code, text, status)
                return
            self._write_line(encode_json_line({"error": plain_error_object(code, text)}))
        elif self._unary_json:
            _send_json(exchange, 200, self._unary_json)
            return
        elif not self._has_response_begun:  # A stream without a message.
            length = 0 if exchange.method == b"HEAD" else None
            exchange.reply.begin_response(ResponseHead(200, b"content-type: %b\r\n" % LINES.encode(), length))
        exchange.reply.end()


def _send_error(
    exchange: Exchange, code: grpc.StatusCode, text: str, status: int = 0, extra_lines: bytes = b""
) -> None:
    exchange.error_reason = text
    _send_json(exchange, status or HTTP_STATUS[code], encode_json_line(plain_error_object(code, text)), extra_lines)


def _send_json(exchange: Exchange, status: int, body: bytes, extra_lines: bytes = b"") -> None:
    """Sends a JSON response. `extra_lines` holds header lines to add to the response."""
    lines = b"content-type: %b\r\ncontent-length: %d\r\n%b" % (JSON.encode(), len(body), extra_lines)
    if exchange.method == b"HEAD":
        body = b""
    exchange.reply.begin_response(ResponseHead(status, lines, len(body)), body)
    exchange.reply.end()


@memoize(1024, weigh=weigh_request_head)
def _grpc_request_head(head: RequestHead) -> RequestHead:
    """Converts an HTTP request head to a gRPC request head. Results are cached per head object."""
    fields = [(name, value) for name, value in head.fields if name not in _FRAMING]
    return RequestHead([*fields, (b"content-type", CONTENT_TYPE)])
