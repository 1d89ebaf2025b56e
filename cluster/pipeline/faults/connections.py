"""Lists the HTTP and gRPC connections that wait for a response, so that an outage can close them.

An idle connection stays open: it belongs to no protocol yet, and the outage drops its next request.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeAlias

from cluster.pipeline.core import OpenConnection
from cluster.pipeline.grpc_request import GrpcRequest
from cluster.pipeline.http_api import HttpApi
from net.bearer import INTERNAL_CLIENT
from net.http import Request
from net.http.connection import HttpConnection
from net.rpc import Server

ProtocolFinder: TypeAlias = Callable[[Request], str]
"""Returns the protocol of an HTTP request, or an empty string if the request can get no fault."""


def protocol_of_request(api: HttpApi[Any], http: Request) -> str:
    """The `ProtocolFinder` of a port that serves only `api`."""
    protocol = api.describe_rejected(http).operation.protocol
    return "" if protocol.fault_support is None else protocol.name


def list_http_connections(
    connections: Iterable[HttpConnection], find_protocol: ProtocolFinder
) -> Iterator[OpenConnection]:
    """Yields the connections with an application's request in progress."""
    for connection in connections:
        http = connection.request_in_progress
        if http is None or INTERNAL_CLIENT in http.headers.get("user-agent", ""):
            continue
        if protocol := find_protocol(http):
            yield OpenConnection(protocol, connection.abort)


def list_grpc_connections(server: Server) -> Iterator[OpenConnection]:
    """Yields a connection for each call of an application that is in progress."""
    for connection, call in server.calls():
        operation = call.method.operation
        if operation is None or operation.protocol.fault_support is None:
            continue
        if not GrpcRequest(operation, call).is_internal:
            yield OpenConnection(operation.protocol.name, connection.abort)
