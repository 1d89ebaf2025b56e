"""Parsing of request headers, method lookup, and the response to non-gRPC requests."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeAlias, cast

import grpc
import grpc.aio

from net.rpc.grpc.framing import IDENTITY
from net.rpc.grpc.metadata import Pairs, decode_metadata, parse_timeout_s
from net.rpc.grpc.status import OK
from net.rpc.http2 import Connection, HeaderBlock, Stream, encode_headers
from net.trace_context import TraceContext, parse_trace_context

# The type parameters are Any, because a server holds handlers for every message type.
Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"
Behavior: TypeAlias = Callable[[object, object], object]
CACHED_METHODS_MAX = 4096
"""Maximum cached methods. Generic handlers can match names chosen by clients, so the cache needs a limit."""


class Method:
    """A gRPC method handler, with its attributes unpacked for fast access."""

    def __init__(self, path: str, handler: Handler) -> None:
        self.path = path
        self.handler = handler
        self.streams_requests = bool(handler.request_streaming)
        self.streams_responses = bool(handler.response_streaming)
        self.servicer = cast(
            Behavior, handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream
        )
        self.behavior = self.servicer
        """The function that a call runs: `servicer`, or an interceptor's wrapper for it."""
        self.on_message: Callable[[Any, object], None] | None = None
        """An interceptor's callback, which gets the context and each message of a request stream."""
        self.operation: Any = None
        """An interceptor's description of this method, or None."""
        self.deserialize: Callable[[bytes], object] = handler.request_deserializer or _identity
        self.serialize: Callable[[object], bytes] = handler.response_serializer or cast(
            Callable[[object], bytes], _identity
        )


def _identity(message: object) -> object:
    return message


class RequestHead:
    """Parsed request headers, cached for a connection's calls with an identical block. They hold no per-call state."""

    admission: Any = None
    """A slot in which the authorization check caches the client that these headers identify."""

    def __init__(self, block: HeaderBlock, find: Callable[[str, Pairs], Method | None]) -> None:
        self.path = ""
        self.method: Method | None = None
        self.metadata: Pairs = ()
        self.timeout_s: float | None = None
        self.encoding = IDENTITY
        self.accepts = IDENTITY
        self.http_status: bytes | None = None
        """The HTTP status to respond with if the request is not gRPC, otherwise None."""
        self.trace: TraceContext | None = None
        self.code = OK
        """The gRPC status code with which the call fails because of its headers, or OK if they are valid."""
        self.details = ""
        content_type = b""
        traceparent = tracestate = b""
        for name, value in block.fields:
            if name == b":path":
                self.path = value.decode("ascii", "replace")
            elif name == b":method":
                if value != b"POST":
                    self.http_status = b"405"
            elif name == b"content-type":
                content_type = value
            elif name == b"grpc-timeout":
                try:
                    self.timeout_s = parse_timeout_s(value)
                except ValueError as error:
                    self._set_error(grpc.StatusCode.INTERNAL, str(error))
            elif name == b"grpc-encoding":
                self.encoding = value
            elif name == b"grpc-accept-encoding":
                self.accepts = value
            elif name == b"traceparent":
                traceparent = value
            elif name == b"tracestate":
                if tracestate:
                    tracestate += b","
                tracestate += value
        is_plain_grpc = content_type == b"application/grpc"
        is_grpc = is_plain_grpc or content_type.startswith((b"application/grpc+", b"application/grpc;"))
        if not is_grpc:
            self.http_status = self.http_status or b"415"
            return
        try:
            self.metadata = decode_metadata(block.fields)
        except ValueError as error:
            self._set_error(grpc.StatusCode.INTERNAL, str(error))
        if traceparent:
            self.trace = parse_trace_context(
                traceparent.decode("ascii", "replace"), tracestate.decode("ascii", "replace")
            )
        self.method = find(self.path, self.metadata)
        if self.method is None:
            self._set_error(grpc.StatusCode.UNIMPLEMENTED, f"Method not found: {self.path}")
        elif self.encoding not in (b"identity", b"gzip", b"deflate"):
            self._set_error(
                grpc.StatusCode.UNIMPLEMENTED, f"grpc-encoding {self.encoding.decode('ascii', 'replace')} is not served"
            )

    def _set_error(self, code: grpc.StatusCode, details: str) -> None:
        self.code = code
        self.details = details


class CallDetails(grpc.HandlerCallDetails):
    """The method name and metadata that are passed to a generic handler to look up the method's handler."""

    def __init__(self, method: str, invocation_metadata: Pairs) -> None:
        self.method = method
        self.invocation_metadata = invocation_metadata


class MethodTable(grpc.aio.Server):
    """The method registry that `add_XServicer_to_server` fills. It has no ports and nothing to start or stop."""

    def __init__(self) -> None:
        # grpc.aio's constructor would create a C-core server.
        self._registered: dict[str, Handler] = {}
        self._generic: list[grpc.GenericRpcHandler] = []
        self._methods: dict[str, Method] = {}
        self._intercept: Callable[[Method], None] | None = None

    def set_interceptor(self, intercept: Callable[[Method], None]) -> None:
        """Lets `intercept` set the `behavior` and `on_message` of every method, including those already in use."""
        self._intercept = intercept
        for method in self._methods.values():
            intercept(method)

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[grpc.GenericRpcHandler]) -> None:
        self._generic.extend(generic_rpc_handlers)
        self._methods.clear()

    def add_registered_method_handlers(self, service_name: str, method_handlers: Mapping[str, Handler]) -> None:
        for name, handler in method_handlers.items():
            self._registered[f"/{service_name}/{name}"] = handler
        self._methods.clear()

    def find(self, path: str, metadata: Pairs) -> Method | None:
        """Returns the method for `path`, `/package.Service/Method`, or None."""
        method = self._methods.get(path)
        if method is not None:
            return method
        handler = self._registered.get(path)
        if handler is None:
            details = CallDetails(path, metadata)
            for generic_handler in self._generic:
                handler = generic_handler.service(details)
                if handler is not None:
                    break
        if handler is None:
            return None
        method = Method(path, handler)
        if self._intercept is not None:
            self._intercept(method)
        if len(self._methods) < CACHED_METHODS_MAX:
            self._methods[path] = method
        return method

    def add_insecure_port(self, address: str) -> int:
        raise NotImplementedError("ports are opened by `net.rpc.listen`")

    def add_secure_port(self, address: str, server_credentials: grpc.ServerCredentials) -> int:
        raise NotImplementedError("ports are opened by `net.rpc.listen`, with the TLS of a `Net`")

    async def start(self) -> None: ...

    async def stop(self, grace: float | None) -> None: ...

    async def wait_for_termination(self, timeout: float | None = None) -> bool:
        raise NotImplementedError("await `stop` instead")


_TEXTS = {b"405": b"gRPC requests are POST.\n", b"415": b"Only content-type application/grpc is served here.\n"}


class NonGrpcResponder:
    """Responds to a non-gRPC request with a plain-text HTTP error after the request ends, to avoid a reset."""

    def __init__(self, http2: Connection, stream: Stream, status: bytes) -> None:
        self._http2 = http2
        self._stream = stream
        self._status = status

    def on_data(self, data: bytes, credit: int, ended: bool) -> None:
        if credit:
            self._http2.consume(self._stream, credit)
        if ended:
            self.on_request_end()

    def on_request_end(self) -> None:
        """Sends a plain-text HTTP error response once the non-gRPC request has ended."""
        text = _TEXTS[self._status]
        fields = [(b":status", self._status), (b"content-type", b"text/plain"), (b"content-length", b"%d" % len(text))]
        self._http2.send_headers(self._stream, encode_headers(fields))
        self._http2.send_data(self._stream, text, ends=True)

    def on_stream_ended(self) -> None:
        """Does nothing, because there is no state to release."""

    def on_drained(self) -> None:
        """Does nothing, because the responder writes its whole response at once and never waits for a drain."""
