"""The service framework: the lifecycle of one process of any service, in production and in the simulator.

A service subclasses `Service` and adds only what is specific to it:

    class EchoService(Service[EchoConfig]):
        name = "echo"

        def __init__(self, process: Process, config: EchoConfig) -> None:
            super().__init__(process, config)
            port = process.grpc_port(config.echo.listen, [echo_pb2.DESCRIPTOR])
            add_EchoServicer_to_server(Echo(), port.server)

    await serve(EchoService, runtime, config, stop)

Startup order: the admin port, so that a slow start can be monitored; `open`, which loads stored data; the ports; the
membership and the registration; the tasks. Shutdown order: announce the shutdown, `drain`, close the ports, `finish`,
cancel the tasks. `close` always runs. Decision: docs/decisions/0034-service-framework.md.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Generic, TypeVar

from cluster.jobs import JobMonitor, spawn_job
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.presence import Presence, ProcessIdentity
from cluster.service.colocation import StartupCoordinator, StartupStatus
from cluster.service.config import ServiceConfig
from cluster.service.permissions import ADMIN, PUBLIC, Permission
from cluster.service.port import GrpcPort, Port
from cluster.service.quorum import IsolationDetector, QuorumDetector, QuorumMonitor
from cluster.service.settings_page import FILES_PATH, SETTINGS_PATH, serve_file_settings, serve_settings
from cluster.telemetry import AdminServer, Check, Info, StartProgress, process_registry
from cluster.telemetry.span_exporter import SpanExporter
from cluster.telemetry.traffic import TrafficCountingNet
from net.bearer import with_token
from net.http import Handler, HttpLimits
from net.rpc.factories import DEFAULT_OPTIONS, RpcOptions
from net.rpc.grpc_series import GrpcSeries
from net.rpc.response_budget import ResponseBudget
from net.security.generation import RestoreGeneration
from net.security.tls import TlsFiles, TlsNet
from net.tracing import Tracer
from runtime import Net, Runtime
from runtime.config import Retired, iter_values
from runtime.process import StopSignal
from runtime.real import RealDisk, real_runtime
from runtime.real.shared_ports import SharedPortsNet
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from runtime.wait_for_space import WaitForSpaceDisk

if TYPE_CHECKING:
    from google.protobuf.descriptor import FileDescriptor

    from cluster.users.process_users import ProcessUsers

UNREADY_POLL_S, READY_POLL_S = 0.5, 1.0
"""Seconds between readiness polls for the gRPC health service and the registry, while unready and while ready."""
UNREADY_ACCEPT_DELAY_S = 0.25
"""Seconds that a process that is not ready waits before accepting a connection on a shared port."""
FOLLOWER_ACCEPT_DELAY_S = 0.02
"""The delay in seconds before a follower accepts a shared-port connection that it would proxy."""
SUSPECT_ACCEPT_DELAY_S = 0.01
"""The delay in seconds before a process accepts a connection on a shared port, per point of its Lifeguard health score
above 1. The score rises quickly when the process is partitioned, even if it stays ready.
"""

PUBLIC_ADMIN_PATHS = ("/healthz", "/readyz", "/info", "/metrics")
"""The pages of the admin port that need no credentials, because probes and scrapers read them."""

_log = logging.getLogger(__name__)

ConfigT = TypeVar("ConfigT", bound=ServiceConfig)


class Process:
    """The facilities that the framework provides to a service: runtime interfaces, metrics, ports and membership."""

    def __init__(
        self,
        name: str,
        runtime: Runtime,
        config: ServiceConfig,
        checks: Callable[[], list[Check]],
        permissions: Mapping[str, Permission] | None = None,
    ) -> None:
        self._name = name
        self.metrics = process_registry(name, config.node)
        self.disk = runtime.disk
        """A disk whose writes fail when it is full. The disk of `runtime` waits for free space instead."""
        self.waiting_disk = WaitForSpaceDisk(runtime.disk)
        self.runtime = runtime = replace(
            runtime, net=TrafficCountingNet(runtime.net, self.metrics), disk=self.waiting_disk
        )
        self.progress = StartProgress(self.metrics, runtime.clock)
        self.jobs = JobMonitor(runtime.clock, runtime.random)
        self.metrics.register(self.jobs)
        self.grpc_metrics = GrpcSeries()
        self.metrics.register(self.grpc_metrics)
        self.tls = TlsFiles(config.tls) if config.tls.certificate_file else None
        self._certificates_required = config.tls.client_certificates == "required"
        self.net = self._wrap_tls(runtime.net, certificates_required=self._certificates_required)
        """The network for incoming clients, and for this process's own calls to other services."""
        self.signed_request_net = self._wrap_tls(runtime.net, certificates_required=False)
        """The network for protocols with signed requests, whose clients usually cannot present a certificate."""
        self.generation = RestoreGeneration()
        """The ID of the restore that produced this process's data. `inner_net` rejects peers with a different ID."""
        self.inner_net = wrap_with_cluster_auth(
            config.membership, self._wrap_tls(runtime.net, certificates_required=True), runtime.random, self.generation
        )
        """The internal network, on which both ends of a connection authenticate with the cluster key."""
        self.users: ProcessUsers | None = None
        """The user store and the authorization check, or None in a cluster without users."""
        if config.users.kv_peers:
            from cluster.users import process_users  # Imported lazily: most clusters have no users.

            self.users = process_users.ProcessUsers(
                name,
                config,
                permissions or {},
                runtime,
                net=self.inner_net,
                disk=self.disk,
                membership=lambda: self.presence.membership,
            )
        self.cluster_net = with_token(self.net, self.users.internal_token if self.users is not None else "")
        """The network for calls to the client ports of Orrery's own services. Its clients send the internal token."""
        self.internal_ports: list[Port] = []
        """The internal ports, which are opened before all others and closed after them."""
        self.budget = ResponseBudget(config.answer_budget_bytes)
        """The memory budget for responses to clients, on all ports."""
        self.internal_budget = ResponseBudget()
        """The separate memory budget for internal responses, so that they never wait for clients."""
        self.ports: list[Port] = []
        """The client ports, opened once the service can serve. A service adds listeners for other protocols here."""
        self.quorum = QuorumMonitor(self.ports)
        self.redirect_reason = ""
        """The reason that clients are redirected to other processes, set by `redirect_clients`."""
        self.admin_pages: dict[str, Handler] = {}
        self.tracer = Tracer(runtime.clock, runtime.random)
        """The recorder of this process's own spans, for listeners that the service creates itself."""
        self.span_exporter = SpanExporter(self.tracer, name, config.node, self.cluster_net, self.metrics)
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
            registry=self.metrics,
        )

    def redirect_clients(self, reason: str) -> None:
        """Rejects clients so that they use the service's other processes. An empty reason resumes serving."""
        self.redirect_reason = reason
        for port in _filter_grpc_ports(self.ports):
            port.server.redirect_clients(reason)

    def protect(self, handler: Handler) -> Handler:
        """Returns an HTTP handler that enforces the service's `permissions`. Without users it returns `handler`."""
        return handler if self.users is None else self.users.guard.protect_http(handler)

    def _wrap_tls(self, net: Net, *, certificates_required: bool) -> Net:
        return TlsNet(net, self.tls, certificates_required=certificates_required) if self.tls is not None else net

    def grpc_port(
        self,
        address: str,
        apis: "Sequence[FileDescriptor]",
        *,
        options: RpcOptions = DEFAULT_OPTIONS,
        http: tuple[Handler, HttpLimits] | None = None,
        allowed_origins: Sequence[str] = (),
    ) -> GrpcPort:
        """Adds a gRPC port for clients. `apis` are the proto files of the services that it serves.

        Methods with a `google.api.http` path under `/v1/NAME/` (the service's name) are also served as JSON. `http`
        handles all other HTTP/1.1 requests. Browsers may send requests only from `allowed_origins`.
        """
        port = GrpcPort(
            self.net,
            self.runtime.clock,
            self.grpc_metrics,
            self.budget,
            address,
            apis,
            options=options,
            json_path=f"/v1/{self._name}/",
            http=http and (self.protect(http[0]), http[1]),
            allowed_origins=allowed_origins,
            tracer=self.tracer,
        )
        if self.users is not None:
            port.server.protect = self.users.guard.protect_method
        self.ports.append(port)
        return port

    def internal_port(self, address: str) -> GrpcPort:
        port = GrpcPort(self.inner_net, self.runtime.clock, None, self.internal_budget, address, (), tracer=self.tracer)
        self.internal_ports.append(port)
        return port


class Service(Generic[ConfigT]):
    """The base class of services. Overriding any method is optional."""

    name: ClassVar[str]
    permissions: ClassVar[Mapping[str, Permission]] = {}
    """The permission for each gRPC method (`Service/Method`) and HTTP route (`GET /path/{name}`) of the client ports.
    In a cluster with users, all others are available only with the cluster key.
    """
    drain_s: float = 2.0
    """The grace period in seconds for calls in progress at shutdown."""
    followers_proxy: ClassVar[bool] = False
    """Whether followers proxy clients to the leader. If so, the leader has priority on shared ports."""

    def __init__(self, process: Process, config: ConfigT) -> None:
        """Constructs the service's components, without any I/O."""
        self.process = process
        self.config = config

    async def open(self) -> None:
        """Loads stored data, before the ports open."""

    def start_tasks(self, scope: TaskScope) -> None:
        """Starts the background work. A failing job (`cluster.jobs`) is restarted; any other task stops the process."""

    def checks(self) -> list[Check]:
        """Returns the readiness checks. It may be called before `open` has finished."""
        return []

    def role(self) -> tuple[str, str]:
        """Returns this process's role (`leader` or `follower`) and the leader's name; empty if the service has none."""
        return "", ""

    def notices(self) -> list[str]:
        """Returns warnings that do not affect readiness, one sentence each, for `orrery status`."""
        return []

    def quorum_detector(self) -> QuorumDetector | None:
        """Returns the detector that decides when clients must leave this process, or None to keep them always."""
        membership = self.process.presence.membership
        return None if membership is None else IsolationDetector(membership, self.process.runtime.net)

    def info_sections(self) -> Mapping[str, object]:
        """Returns additional top-level fields for `/info`."""
        return {}

    def stays_member_after_stop(self) -> bool:
        """Returns whether the cluster still expects this process after it stops. If so, it stays in the registry."""
        return False

    async def drain(self) -> None:
        """Hands work over to other processes and ends long-lived streams. Called at shutdown."""

    async def finish(self) -> None:
        """Persists the service's state at shutdown. The framework calls it after closing the client ports."""

    async def close(self) -> None:
        """Releases all resources. Always called, even if `open` failed."""


async def run(
    kind: type[Service[ConfigT]], config: ConfigT, stop: StopSignal, colocation: StartupCoordinator | None = None
) -> None:
    """Runs a service on the real runtime until `stop` is set. Raises the errors that `serve` raises."""
    runtime = real_runtime(config.data_dir, config.cut_links_file, config.room_file)
    if config.shared_ports:
        runtime = replace(runtime, net=SharedPortsNet(runtime.net, config.shared_port_numbers, config.shared_ports_dir))
    try:
        await serve(kind, runtime, config, stop, colocation)
    finally:
        if isinstance(runtime.net, SharedPortsNet):
            await runtime.net.close()
        # Release the directory lock, because the interpreter may go on running other services.
        if isinstance(runtime.disk, RealDisk):
            runtime.disk.close()


async def serve(
    kind: type[Service[ConfigT]],
    runtime: Runtime,
    config: ConfigT,
    stop: StopSignal,
    colocation: StartupCoordinator | None = None,
) -> None:
    """Runs a process until `stop`. Raises OSError if a port is in use, or any later error that stops the process."""
    is_open = False
    for key, kind_of_value, value in iter_values(config):
        if kind_of_value is Retired and value is not None:
            _log.warning("a setting is obsolete and can be removed", extra={"setting": key})

    def readiness_checks() -> list[Check]:
        found = service.checks()
        if process.users is not None:
            found = [*found, process.users.readiness_check()]
        if is_open:
            return (
                [*found, Check("takes clients", False, process.redirect_reason)] if process.redirect_reason else found
            )
        disk_full = [Check("room", False, "the disk is full")] if process.waiting_disk.waiting else []
        return [*disk_full, process.progress.readiness_check(), *found]

    if colocation is not None:
        await colocation.wait_for_dependencies(kind.name)
    process = Process(kind.name, runtime, config, readiness_checks, kind.permissions)
    process.jobs.install()
    service = kind(process, config)

    def process_info() -> Info:
        role, leader = service.role() if is_open else ("starting", "")
        parts: Mapping[str, object] = {"start": process.progress.text}
        if is_open:
            parts = {**process.presence.info_sections(), **service.info_sections()}
        notices = [*service.notices(), *process.jobs.notices()] if is_open else []
        return Info(kind.name, config.node, role, leader, config.endpoints, config.data_dir, notices, parts)

    def accept_delay_s() -> float:
        if process.quorum.lost_reason or not all(check.ok for check in readiness_checks()):
            return UNREADY_ACCEPT_DELAY_S
        membership = process.presence.membership
        delay_s = SUSPECT_ACCEPT_DELAY_S * max(0, membership.core.health - 1) if membership is not None else 0.0
        is_proxy = kind.followers_proxy and service.role()[0] != "leader"
        return delay_s + (FOLLOWER_ACCEPT_DELAY_S if is_proxy else 0.0)

    if isinstance(runtime.net, SharedPortsNet):
        runtime.net.accept_delay_s = accept_delay_s
    admin = AdminServer(
        process.net,
        runtime.clock,
        config.admin.listen,
        process.metrics,
        process_info,
        readiness_checks,
        partial(_protect_admin_port, process),
    )
    admin.router.add("GET", SETTINGS_PATH, partial(serve_settings, config))
    admin.router.add("GET", FILES_PATH, partial(serve_file_settings, config))
    for path, page in process.admin_pages.items():
        admin.router.add("GET", path, page)
    await admin.start()
    try:
        if colocation is not None:
            colocation.progress[kind.name] = StartupStatus(
                lambda: is_open and all(check.ok for check in readiness_checks()),
                lambda: process.presence.is_registered,
            )
        await service.open()
        for port in (*process.internal_ports, *process.ports):
            await port.start()
        await process.presence.start()
        if (membership := process.presence.membership) is not None:
            process.span_exporter.watch_membership(membership)
        is_open = True
        async with TaskScope(kind.name) as scope:
            if process.users is not None:
                scope.spawn(process.users.replica.run(), name="users")
            service.start_tasks(scope)
            if (detector := service.quorum_detector()) is not None:
                scope.spawn(process.quorum.run(detector), name="quorum")
            if colocation is not None:
                await colocation.wait_until_registrable(kind.name)
            scope.spawn(process.presence.run(), name="presence")
            if process.tls is not None:
                spawn_job(scope, "certificate reload", process.tls.reload_periodically)
            health = scope.spawn(_report_health(process, readiness_checks), name="health")
            _log.info("serving", extra={"endpoints": dict(config.endpoints), "admin": admin.address})
            await stop.wait()
            process.waiting_disk.stop_retrying()
            health.cancel()
            # Announce immediately, while the other processes of a cluster that is shutting down can still receive it.
            leaving = scope.spawn(
                process.presence.leave(remains_member=service.stays_member_after_stop()), name="leave"
            )
            for port in _filter_grpc_ports(process.ports):
                await port.report_shutdown()
            await service.drain()
            await asyncio.gather(leaving, *(port.stop(service.drain_s) for port in process.ports))
            await service.finish()
            await process.span_exporter.flush()
            await _stop_ports(process.internal_ports)
            scope.cancel()
    finally:
        await process.presence.stop()
        await _stop_ports((*process.ports, *process.internal_ports))
        await service.close()
        if process.users is not None:
            await process.users.store.kv.close()
        await process.span_exporter.close()
        await admin.stop()


def _protect_admin_port(process: Process, handler: Handler) -> Handler:
    if process.users is None:
        return handler
    permissions = {f"GET {path}": PUBLIC for path in PUBLIC_ADMIN_PATHS} | {"GET /{page...}": ADMIN}
    return process.users.guard.protect_http(handler, permissions)


async def _stop_ports(ports: Iterable[Port]) -> None:
    for port in ports:
        await port.stop(0)


async def _report_health(process: Process, checks: Callable[[], list[Check]]) -> None:
    """Keeps the gRPC health service and the registry consistent with the readiness that the admin port reports."""
    was_ready = False
    while True:
        current = checks()
        process.presence.update_readiness(current)
        ready = all(check.ok for check in current)
        if ready != was_ready:
            was_ready = ready
            for port in _filter_grpc_ports(process.ports):
                await port.report_health(ready=ready)
        await asyncio.sleep(aligned_delay_s(READY_POLL_S if ready else UNREADY_POLL_S))


def _filter_grpc_ports(ports: Iterable[Port]) -> list[GrpcPort]:
    return [port for port in ports if isinstance(port, GrpcPort)]
