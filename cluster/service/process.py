"""The facilities of one process: its networks, metrics, request pipeline, ports and membership."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from prometheus_client import CollectorRegistry

from cluster.jobs import JobMonitor
from cluster.membership.config import membership_keys
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pipeline import Pipeline
from cluster.pipeline.config import RequestsSection
from cluster.pipeline.faults.connections import ProtocolFinder, list_http_connections, protocol_of_request
from cluster.pipeline.faults.pages import FaultPages
from cluster.pipeline.grpc_calls import GrpcInterceptor, name_grpc_method
from cluster.pipeline.http_api import HttpApi, report_unknown_request
from cluster.pipeline.metrics import RequestMetrics
from cluster.pipeline.permissions import Permission
from cluster.pipeline.request_log import RequestLog
from cluster.pipeline.rest import ProtectedHandler, RestDispatcher
from cluster.pipeline.spans import SpanNames
from cluster.presence import Presence, ProcessIdentity
from cluster.service.colocation import StartupCoordinator
from cluster.service.config import ServiceConfig
from cluster.service.port import GrpcPort, Port
from cluster.service.quorum import QuorumMonitor
from cluster.telemetry import Check, StartProgress, process_registry
from cluster.telemetry.span_exporter import SpanExporter
from cluster.telemetry.traffic import TrafficCountingNet
from net.bearer import as_internal, with_token
from net.http import Handler, HttpConnections, HttpLimits, HttpServer, Request
from net.http.connection import RejectionObserver
from net.http.inline import InlineHandler
from net.http.message import HttpError, Response, text_error_response
from net.http.server import with_local_host_check
from net.rpc.factories import DEFAULT_OPTIONS, RpcOptions
from net.rpc.response_budget import ResponseBudget
from net.security.generation import RestoreGeneration
from net.security.tls import TlsFiles, TlsNet
from net.tracing import Tracer
from runtime import Net, Runtime
from runtime.clock_offset import ClockOffset
from runtime.wait_for_space import WaitForSpaceDisk

if TYPE_CHECKING:
    from google.protobuf.descriptor import FileDescriptor

    from cluster.users.process_users import ProcessUsers


class Process:
    """The facilities that the framework provides to a service: runtime interfaces, metrics, ports and membership."""

    def __init__(
        self,
        name: str,
        runtime: Runtime,
        config: ServiceConfig,
        checks: Callable[[], list[Check]],
        permissions: Mapping[str, Permission] | None = None,
        name_method: Callable[[str], tuple[str, str]] = name_grpc_method,
    ) -> None:
        self._name = name
        self.node = config.node
        self.dev = config.dev.in_effect()
        """The rules that development mode relaxes. All switches are off outside that mode."""
        self.own_endpoints = {(name, endpoint) for endpoint in config.endpoints}
        """The service's name, paired with the name of each of this process's endpoints."""
        self._checks = checks
        self._name_method = name_method
        self.metrics = process_registry(name, config.node)
        self.disk = runtime.disk
        """A disk whose writes fail when it is full. The disk of `runtime` waits for free space instead."""
        self.waiting_disk = WaitForSpaceDisk(runtime.disk)
        counting_net = TrafficCountingNet(runtime.net, self.metrics)
        runtime = replace(runtime, net=counting_net, disk=self.waiting_disk)
        self.runtime = runtime
        self.clock_offset = ClockOffset(is_adjustable=config.clock.single_process)
        """The offset of `orrery clock`. Services that share the operating system process have the same one."""
        self.progress = StartProgress(self.metrics, runtime.clock)
        self.jobs = JobMonitor(runtime.clock, runtime.random)
        self.metrics.register(self.jobs)
        self.tls = TlsFiles(config.tls) if config.tls.certificate_file else None
        self.certificates_required = config.tls.client_certificates == "required"
        """Whether clients must present a certificate."""
        self.net = self._wrap_tls(runtime.net, certificates_required=self.certificates_required)
        """The network for incoming clients, and for this process's own calls to other services."""
        self.signed_request_net = self._wrap_tls(runtime.net, certificates_required=False)
        """The network for protocols with signed requests, whose clients usually cannot present a certificate."""
        self.generation = RestoreGeneration()
        """The ID of the restore that produced this process's data. `inner_net` rejects peers with a different ID."""
        mutual_tls_net = self._wrap_tls(runtime.net, certificates_required=True)
        self.inner_net = wrap_with_cluster_auth(config.membership, mutual_tls_net, runtime.random, self.generation)
        """The internal network, on which both ends of a connection authenticate with the cluster key."""
        self.users: ProcessUsers | None = None
        """The user store, or None in a cluster without users."""
        if config.users.kv_peers:
            from cluster.users import process_users  # Imported lazily: most clusters have no users.

            self.users = process_users.ProcessUsers(
                name,
                config,
                runtime,
                net=self.inner_net,
                disk=self.disk,
                membership=lambda: self.presence.membership,
            )
        internal_token = self.users.internal_token if self.users is not None else ""
        self.cluster_net = with_token(as_internal(self.net), internal_token)
        """The network for calls to the client ports of Orrery's own services. The request log skips them."""
        self.internal_ports: list[Port] = []
        """The internal ports, which are opened before all others and closed after them."""
        self.budget = ResponseBudget(config.answer_budget_bytes)
        """The memory budget for responses to clients, on all ports."""
        self.internal_budget = ResponseBudget()
        """The separate memory budget for internal responses, so that they never wait for clients."""
        self.ports: list[Port] = []
        """The client ports, opened once the service can serve. A service adds listeners for other protocols here."""
        self.http_connections: list[HttpConnections] = []
        """The HTTP/1.1 connections of each client port that has any."""
        self.quorum = QuorumMonitor(self.ports)
        self.redirect_reason = ""
        """The reason that clients are redirected to other processes, set by `redirect_clients`."""
        self.colocation: StartupCoordinator | None = None
        """The coordinator of the services that share the operating system process, or None if there are no others."""
        self.handover: object = None
        """The result of `Service.hand_over` of the instance that the last restore has stopped."""
        self.admin_pages: dict[str, Handler] = {}
        self.tracer = Tracer(runtime.clock, runtime.random)
        """The recorder of this process's own spans, for listeners that the service creates itself."""
        self.span_exporter = SpanExporter(self.tracer, name, config.node, self.cluster_net, self.metrics)
        self.pipeline = self.new_pipeline(permissions)
        """The interceptors that every client request passes."""
        self.request_metrics = RequestMetrics(self.pipeline)
        span_names = SpanNames(self.tracer)
        self.pipeline.install(self.request_metrics)
        self.pipeline.install(span_names)
        requests = config.requests
        if self.dev.request_log:
            requests = RequestsSection(record=True, record_messages=True, file=requests.file)
        self.request_log = RequestLog(self.pipeline, span_names, runtime.clock, config.node, requests)
        self.faults = FaultPages(
            self.pipeline,
            runtime,
            config.node,
            config.faults,
            membership_keys(config.membership),
            list_nodes=lambda: self.presence.admin_addresses(),  # noqa: PLW0108 - the attribute is set below
            tls=lambda: None if self.tls is None else self.tls.client_context("http/1.1"),
        )
        self.request_log.on_hints_wanted = self.faults.injector.record_kinds
        self.metrics.register(self.request_metrics)
        presence_metrics = CollectorRegistry(auto_describe=False)  # It is filled after the service has opened.
        self.metrics.register(presence_metrics)
        self.presence = Presence(
            ProcessIdentity.from_endpoints(
                name, config.node, {**config.endpoints, "admin": config.admin.listen}, config.peer_address
            ),
            config.membership,
            config.registration,
            checks,
            net=runtime.net,
            registry_net=self.cluster_net,
            clock=runtime.clock,
            random=runtime.random,
            registry=presence_metrics,
        )
        self._create_grpc_interceptor()

    def _create_grpc_interceptor(self) -> None:
        self.grpc_interceptor = GrpcInterceptor(self.pipeline, self.runtime.clock, self._name_method)
        self.metrics.register(self.grpc_interceptor.series)

    def forget_service(self) -> None:
        """Removes everything that a closed service has added, so that a new instance can take its place."""
        self.ports.clear()
        self.internal_ports.clear()
        self.http_connections.clear()
        self.admin_pages.clear()
        self.redirect_reason = ""
        self.generation.clear()
        self.clock_offset.enter_node(self.node)
        self.pipeline.remove_protocols()
        self.metrics.unregister_removable()
        self.metrics.unregister(self.grpc_interceptor.series)
        self._create_grpc_interceptor()

    def colocate(self, colocation: StartupCoordinator) -> None:
        """Joins the other services of the operating system process. It must precede the service's construction."""
        self.colocation = colocation
        colocation.nodes.add(self.node)
        if self.clock_offset.is_adjustable:
            self.clock_offset = colocation.clock_offset
            self.clock_offset.enter_node(self.node)

    def new_pipeline(self, permissions: Mapping[str, Permission] | None = None) -> Pipeline:
        """Returns a pipeline that only enforces permissions, and only in a cluster with users."""
        pipeline = Pipeline(self.runtime.clock, permissions)
        if self.users is not None:
            from cluster.pipeline.authorization import enforce_permissions  # Most clusters have no users.

            enforce_permissions(pipeline, self.users.authenticator)
        return pipeline

    def is_ready(self) -> bool:
        """Returns whether all readiness checks pass."""
        return all(check.ok for check in self._checks())

    @property
    def grpc_ports(self) -> list[GrpcPort]:
        return [port for port in self.ports if isinstance(port, GrpcPort)]

    def redirect_clients(self, reason: str) -> None:
        """Rejects clients so that they use the service's other processes. An empty reason resumes serving."""
        self.redirect_reason = reason
        for port in self.grpc_ports:
            port.server.redirect_clients(reason)

    def protect(self, handler: Handler) -> Handler:
        """Puts the pipeline in front of a plain HTTP handler, whose routes the service's `permissions` list."""
        return ProtectedHandler(self.pipeline.protocol(self._name), handler)

    def http_port(
        self,
        net: Net,
        address: str,
        api: HttpApi[Any],
        limits: HttpLimits,
        *,
        handler: Handler | InlineHandler | None = None,
        streams: bool = False,
        inline: bool = False,
        has_web_guard: bool = False,
        refusal: Callable[[HttpError], Response] = text_error_response,
        find_protocol: ProtocolFinder | None = None,
    ) -> HttpServer:
        """Adds a port for a REST or AWS API. `handler` is a wrapper of `api` that the server calls instead.

        In development mode, the port rejects foreign web pages, unless `has_web_guard` says that `handler` does so.
        A port that also serves other APIs needs `find_protocol`.
        """
        handler = handler or api
        guard = None if has_web_guard else self.dev.web_guard()
        if guard is not None:
            # The wrapper returns the result of an inline handler unchanged, or awaits it if it is not yet a response.
            handler = guard.wrap(cast("Handler", handler))
        port = HttpServer(
            net,
            self.runtime.clock,
            address,
            handler,
            limits,
            budget=self.budget,
            refusal=refusal,
            streams=streams,
            inline=inline,
            tracer=self.tracer,
            on_rejection=api.report_rejection,
        )
        find_protocol = find_protocol or partial(protocol_of_request, api)
        self.pipeline.connection_listers.append(partial(list_http_connections, port.connections, find_protocol))
        self.http_connections.append(port.connections)
        self.ports.append(port)
        return port

    def _wrap_tls(self, net: Net, *, certificates_required: bool) -> Net:
        return TlsNet(net, self.tls, certificates_required=certificates_required) if self.tls is not None else net

    def grpc_port(
        self,
        address: str,
        apis: "Sequence[FileDescriptor]",
        *,
        options: RpcOptions = DEFAULT_OPTIONS,
        rest: tuple[RestDispatcher, HttpLimits] | None = None,
        checks_host: bool = False,
        http: tuple[Handler, HttpLimits] | None = None,
        allowed_origins: Sequence[str] = (),
    ) -> GrpcPort:
        """Adds a gRPC port for clients. `apis` are the proto files of the services that it serves.

        Methods with a `google.api.http` path under `/v1/NAME/` (the service's name) are also served as JSON. `rest`
        handles all other HTTP/1.1 requests, or the plain handler `http` does. With `checks_host`, a loopback port
        rejects those that name a public host. Browsers may send requests only from `allowed_origins`.
        """
        if http is not None:
            plain_handler, limits = http
            rest = ProtectedHandler(self.pipeline.protocol(self._name), plain_handler), limits
        guard = self.dev.web_guard(allowed_origins)
        on_rejection: RejectionObserver
        if rest is None:
            on_rejection = partial(report_unknown_request, self.grpc_interceptor.operation_of(""))
        else:
            dispatcher, limits = rest
            on_rejection = dispatcher.report_rejection
            handler: Handler = dispatcher
            if checks_host and guard is None:
                handler = with_local_host_check(dispatcher, address)
            http = handler, limits
        json_path = f"/v1/{self._name}/"

        def find_protocol(request: Request) -> str:
            if request.target.startswith(json_path):
                return "grpc"
            return "" if rest is None else protocol_of_request(rest[0], request)

        net = self.net
        if options.prefers_http2 and self.tls is not None:
            net = TlsNet(self.runtime.net, self.tls, certificates_required=self.certificates_required, first="h2")
        port = GrpcPort(
            net,
            self.runtime.clock,
            self.grpc_interceptor,
            self.budget,
            address,
            apis,
            options=options,
            json_path=json_path,
            http=http,
            allowed_origins=allowed_origins,
            guard=guard,
            tracer=self.tracer,
            on_rejection=on_rejection,
        )
        self.pipeline.connection_listers.append(partial(port.list_connections, find_protocol))
        if port.http is not None:
            self.http_connections.append(port.http)
        self.ports.append(port)
        return port

    def internal_port(self, address: str) -> GrpcPort:
        port = GrpcPort(self.inner_net, self.runtime.clock, None, self.internal_budget, address, (), tracer=self.tracer)
        self.internal_ports.append(port)
        return port
