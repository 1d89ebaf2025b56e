"""Serves a gRPC service from an object whose unary methods have snake_case names and take only a request.

    class Greeter:
        async def say_hello(self, request: HelloRequest) -> HelloReply: ...

    add_servicer(server, greeter_pb2.DESCRIPTOR.services_by_name["Greeter"], Greeter(), answering)

`answering` adapts such a method to grpc's signature, which includes the context, and maps its errors to statuses.
Streaming methods already have grpc's signature. Any method may return messages or serialized bytes.
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeAlias

import grpc
import grpc.aio
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass

Unary: TypeAlias = Callable[[Any], Awaitable[object]]
Behavior: TypeAlias = Callable[[Any, Any], Awaitable[object]]

_WORD_ENDS = re.compile("(?<=[a-z])(?=[A-Z])")
_HANDLERS: dict[tuple[bool, bool], Callable[..., "grpc.RpcMethodHandler[Any, Any]"]] = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}
"""Handler factories, keyed by whether requests and responses are streamed."""


def add_servicer(
    server: grpc.aio.Server, service: ServiceDescriptor, servicer: object, answering: Callable[[Unary], Behavior]
) -> None:
    """Registers all methods of a service. Raises AttributeError if the servicer is missing one."""
    handlers = {}
    for method in service.methods:
        behavior = getattr(servicer, _WORD_ENDS.sub("_", method.name).lower())
        streams = (method.client_streaming, method.server_streaming)
        handlers[method.name] = _HANDLERS[streams](
            behavior if any(streams) else answering(behavior),
            request_deserializer=GetMessageClass(method.input_type).FromString,
            response_serializer=_serialize,
        )
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service.full_name, handlers),))


def with_status_codes(codes: Mapping[type[Exception], grpc.StatusCode], method: Unary) -> Behavior:
    """Adapts a method, and maps its errors to the first code that matches. The details are their `message`, if any."""

    async def call(request: Any, context: Any) -> object:
        try:
            return await method(request)
        except tuple(codes) as error:
            code = next(code for kind, code in codes.items() if isinstance(error, kind))
            return await context.abort(code, getattr(error, "message", str(error)))

    return call


def _serialize(response: Any) -> bytes:
    return response if type(response) is bytes else response.SerializeToString()
