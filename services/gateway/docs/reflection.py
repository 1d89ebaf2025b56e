"""gRPC server reflection for all services behind the gateway, so that tools like grpcurl need no `.proto` files.

Source: gRPC's "server-reflection.md". Versions 1 and 1alpha have the same messages.
"""

from collections import deque
from collections.abc import Callable
from functools import cache

from google.protobuf.message import DecodeError
from grpc_reflection.v1alpha.reflection import ReflectionServicer
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest

from net.rpc.grpc.framing import IDENTITY, PREFIX, CallDataError, MessageAssembler
from services.gateway.docs.apis import builtin_proto_files
from services.gateway.proxy.exchange import Exchange, GatewayResponse
from services.gateway.proxy.heads import ResponseHead

REQUEST_BYTES_MAX = 64 * 1024
_HEAD = ResponseHead(200, b"content-type: application/grpc\r\n", None)


class ReflectionCall:
    """The `Responder` of one reflection call. It responds no faster than the client reads."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._assembler = MessageAssembler(IDENTITY, REQUEST_BYTES_MAX)
        self._requests: deque[bytes] = deque()
        exchange.responder = self
        exchange.reply.begin_response(_HEAD)
        self.on_request_body(exchange)
        exchange.client.on_responder_assigned()

    def on_request_body(self, exchange: Exchange) -> None:
        data = b"".join(exchange.chunks)
        exchange.chunks.clear()
        try:
            self._requests += self._assembler.feed(data)
            self._send_responses()
        except (CallDataError, DecodeError):
            exchange.respond(GatewayResponse(400, "malformed reflection request"))

    def set_reading(self, *, reads: bool) -> None:
        if reads:
            self.on_request_body(self._exchange)

    def cancel(self) -> None:
        self._requests.clear()

    def on_timeout(self) -> None:
        self._exchange.respond(GatewayResponse(504, "timed out waiting for a reflection request"))

    def _send_responses(self) -> None:
        exchange = self._exchange
        client = exchange.client
        reply = exchange.reply
        while self._requests and not client.is_congested:
            data = _reflection_handler()(self._requests.popleft())
            reply.write(PREFIX.pack(0, len(data)) + data)
        if self._requests:
            client.set_body_paused(True)
        elif exchange.has_ended:
            reply.end([(b"grpc-status", b"0")])
        else:
            client.set_body_paused(False)


@cache
def _reflection_handler() -> Callable[[bytes], bytes]:
    """Returns the standard reflection servicer as a function from request bytes to response bytes."""
    services = builtin_proto_files().services
    servicer = ReflectionServicer([each.full_name for each in services], services[0].file.pool)

    def handle_request(question: bytes) -> bytes:
        questions = iter((ServerReflectionRequest.FromString(question),))
        answer: bytes = next(servicer.ServerReflectionInfo(questions, None)).SerializeToString()
        return answer

    return handle_request
