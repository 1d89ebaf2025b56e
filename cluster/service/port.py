"""The listening ports of a process."""

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Protocol

from cluster.pipeline.core import OpenConnection
from cluster.pipeline.faults.connections import ProtocolFinder, list_grpc_connections, list_http_connections
from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.service.json_api import http_limits_for_json, json_error_response, json_handler, services_with_json_paths
from cluster.service.web_guard import WebGuard
from net.http import Handler, HttpConnections, HttpLimits, text_error_response, with_origin_check
from net.http.connection import RejectionObserver
from net.http.server import with_local_host_check
from net.rpc.factories import DEFAULT_OPTIONS, RpcOptions, create_server, listen
from net.rpc.response_budget import ResponseBudget
from net.rpc.standard_services import HealthStatus, add_standard_services
from net.tracing import Tracer
from runtime import Clock, Net

if TYPE_CHECKING:
    from google.protobuf.descriptor import FileDescriptor


class Port(Protocol):
    """A listener of any protocol. The framework opens a service's ports in order, and closes them together.

    A client port should also implement `net.draining.Drainable`, so that its clients leave a node without a quorum.
    """

    async def start(self) -> None:
        """Starts listening. Raises OSError if the address is in use."""

    async def stop(self, within_s: float) -> None:
        """Stops accepting, and aborts work that is still in progress after `within_s` seconds. Idempotent."""


class GrpcPort:
    """A gRPC port with health, reflection and metrics, which also serves annotated methods as JSON over HTTP/1.1.

    Servicers can be added to `server` until the port is started.
    """

    def __init__(
        self,
        net: Net,
        clock: Clock,
        interceptor: GrpcInterceptor | None,
        budget: ResponseBudget,
        address: str,
        apis: "Sequence[FileDescriptor]",
        *,
        options: RpcOptions = DEFAULT_OPTIONS,
        json_path: str = "",
        http: tuple[Handler, HttpLimits] | None = None,
        allowed_origins: Sequence[str] = (),
        guard: WebGuard | None = None,
        tracer: Tracer | None = None,
        on_rejection: RejectionObserver | None = None,
    ) -> None:
        """Creates a port. `apis` are the proto files listed by reflection and health; without any, the port has
        neither.

        `interceptor` passes the calls to the pipeline. `json_path` is the path prefix of annotated methods,
        `/v1/NAME/`; if empty, none is served as JSON. `http` handles other HTTP/1.1 requests. Browsers may send
        requests from `allowed_origins`. `guard` replaces the check of the Host header in development mode.
        """
        self._address = address
        metrics = interceptor.metrics if interceptor is not None else None
        self._service_names = [service.full_name for api in apis for service in api.services_by_name.values()]
        json_services = services_with_json_paths(apis, json_path)
        self._health: HealthStatus | None = None
        serves_http = bool(json_services) or http is not None
        self.server = create_server(
            options,
            net=net,
            metrics=metrics,
            http1=self._accept_http if serves_http else None,
            budget=budget,
            tracer=tracer,
        )
        if interceptor is not None:
            interceptor.attach(self.server)
            for api in apis:
                interceptor.series.register_methods(api)
        handler, limits = http or (None, http_limits_for_json(options.message_bytes_max))
        if json_services:
            check_host = partial(with_local_host_check, listen=address) if guard is None else _unchanged
            handler, on_rejection = json_handler(
                json_services,
                json_path,
                self.server,
                metrics,
                check_host,
                permission_of=interceptor.permission_of if interceptor is not None else lambda _: None,
                otherwise=handler,
                on_rejection=on_rejection,
            )
        self.http: HttpConnections | None = None
        """The connections that use HTTP/1.1, if the port serves it."""
        if handler is not None:
            refusal = json_error_response if http is None else text_error_response
            handler = with_origin_check(handler, allowed_origins)
            self.http = HttpConnections(
                handler if guard is None else guard.wrap(handler),
                clock,
                limits,
                budget,
                refusal=refusal,
                tracer=tracer,
                on_rejection=on_rejection,
            )

    async def start(self) -> None:
        if self._service_names:
            self._health = await add_standard_services(self.server, self._service_names)
        await listen(self.server, self._address)

    async def report_health(self, *, ready: bool) -> None:
        if self._health is not None:
            await self._health.set_serving(ready=ready)

    async def report_shutdown(self) -> None:
        if self._health is not None:
            await self._health.enter_shutdown()

    def list_connections(self, find_protocol: ProtocolFinder) -> Iterator[OpenConnection]:
        """Yields the connections that an outage can close."""
        yield from list_grpc_connections(self.server)
        yield from list_http_connections(self.http or (), find_protocol)

    def drain_connections(self, reason: str) -> None:
        if self.http is not None:
            self.http.drain()
        self.server.drain_connections(reason)

    async def stop(self, within_s: float) -> None:
        if self.http is not None:
            await self.http.close(within_s)
        await self.server.stop(within_s)

    def _accept_http(self) -> asyncio.Protocol:
        assert self.http is not None, "connections come when the port is started"
        return self.http.accept()


def _unchanged(handler: Handler) -> Handler:
    return handler
