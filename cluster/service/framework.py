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
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import ClassVar, Generic, TypeVar

from cluster.clock.messages import OFFSET_FIELD
from cluster.clock.pages import ClockPages
from cluster.jobs import spawn_job
from cluster.membership.config import membership_keys
from cluster.pipeline.grpc_calls import name_grpc_method
from cluster.pipeline.log_entry import LOG_PATH
from cluster.pipeline.log_page import RequestLogPage
from cluster.pipeline.permissions import ADMIN, AUTHENTICATED, Permission
from cluster.pipeline.rest import RestDispatcher
from cluster.service.colocation import StartupCoordinator, StartupStatus
from cluster.service.config import ServiceConfig
from cluster.service.port import Port
from cluster.service.process import Process
from cluster.service.quorum import IsolationDetector, QuorumDetector
from cluster.service.savepoints import Savepoints, UnchangedSavepoints
from cluster.service.settings_page import FILES_PATH, SETTINGS_PATH, serve_file_settings, serve_settings
from cluster.telemetry import AdminServer, Check, Info
from runtime import Runtime
from runtime.config import Retired, iter_values
from runtime.process import StopSignal
from runtime.real import RealDisk, real_runtime
from runtime.real.shared_ports import SharedPortsNet
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s

UNREADY_POLL_S = 0.5
READY_POLL_S = 1.0
"""Seconds between readiness polls for the gRPC health service and the registry, while unready and while ready."""
UNREADY_ACCEPT_DELAY_S = 0.25
"""Seconds that a process that is not ready waits before accepting a connection on a shared port."""
FOLLOWER_ACCEPT_DELAY_S = 0.02
"""The delay in seconds before a follower accepts a shared-port connection that it would proxy."""
SUSPECT_ACCEPT_DELAY_S = 0.01
"""The delay in seconds before a process accepts a connection on a shared port, per point of its Lifeguard health score
above 1. The score rises quickly when the process is partitioned, even if it stays ready.
"""

_log = logging.getLogger(__name__)

ConfigT = TypeVar("ConfigT", bound=ServiceConfig)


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
        self.savepoints: Savepoints = UnchangedSavepoints(self.count_changes)
        """A service that can undo changes while it runs replaces this, at the latest in `open`."""

    @staticmethod
    def name_grpc_method(path: str) -> tuple[str, str]:
        """Returns the names of the protocol and the operation of the method `/package.Service/Method`."""
        return name_grpc_method(path)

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

    def count_changes(self) -> int:
        """Returns a number that grows whenever the service's data may have changed."""
        return self.process.request_metrics.count_writes()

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
    standby = None if colocation is None else colocation.standby
    net = None if standby is None else standby.net
    has_taken_over = None if standby is None else standby.has_taken_over
    runtime = real_runtime(config.data_dir, config.cut_links_file, config.room_file, net)
    if config.shared_ports:
        shared = SharedPortsNet(runtime.net, config.shared_addresses, config.shared_ports_dir, has_taken_over)
        runtime = replace(runtime, net=shared)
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
    _warn_about_retired_settings(config)

    def readiness_checks() -> list[Check]:
        checks = service.checks()
        if process.users is not None:
            checks = [*checks, process.users.readiness_check()]
        if not is_open:
            disk_full = [Check("room", False, "the disk is full")] if process.waiting_disk.waiting else []
            return [*disk_full, process.progress.readiness_check(), *checks]
        if process.redirect_reason:
            return [*checks, Check("takes clients", False, process.redirect_reason)]
        return checks

    if colocation is not None:
        await colocation.wait_for_dependencies(kind.name)
    process = Process(kind.name, runtime, config, readiness_checks, kind.permissions, kind.name_grpc_method)
    process.jobs.install()
    if colocation is not None:
        process.colocate(colocation)
    service = kind(process, config)

    def process_info() -> Info:
        role, leader = service.role() if is_open else ("starting", "")
        parts: Mapping[str, object] = {"start": process.progress.text}
        notices: list[str] = []
        if is_open:
            parts = {**process.presence.info_sections(), **service.info_sections()}
            notices = [*service.notices(), *process.jobs.notices(), *process.faults.injector.notices()]
        if process.clock_offset.offset_s:
            parts = {**parts, OFFSET_FIELD: process.clock_offset.offset_s}
        return Info(kind.name, config.node, role, leader, config.endpoints, config.data_dir, notices, parts)

    def accept_delay_s() -> float:
        if process.quorum.lost_reason or not all(check.ok for check in readiness_checks()):
            return UNREADY_ACCEPT_DELAY_S
        delay_s = 0.0
        if (membership := process.presence.membership) is not None:
            delay_s = SUSPECT_ACCEPT_DELAY_S * max(0, membership.core.health - 1)
        if kind.followers_proxy:
            role, _ = service.role()
            if role != "leader":
                delay_s += FOLLOWER_ACCEPT_DELAY_S
        return delay_s

    if isinstance(runtime.net, SharedPortsNet):
        runtime.net.accept_delay_s = accept_delay_s
    admin = _create_admin_server(process, runtime, config, process_info, readiness_checks)
    await admin.start()
    try:
        if colocation is not None:
            colocation.progress[kind.name] = StartupStatus(
                lambda: is_open and all(check.ok for check in readiness_checks()),
                lambda: process.presence.is_registered,
            )
        await service.open()
        for port in process.internal_ports:
            await port.start()
        # A kv with one member cannot serve the users before its tasks run.
        is_single_kv = kind.name == "kv" and len(config.users.kv_peers) == 1
        if process.users is not None and not is_single_kv:
            await process.users.replica.try_first_load()
        for port in process.ports:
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
                await colocation.wait_until_healthy(kind.name)
            scope.spawn(_run_presence(process), name="presence")
            if process.tls is not None:
                spawn_job(scope, "certificate reload", process.tls.reload_periodically)
            health = scope.spawn(_report_health(process, readiness_checks), name="health")
            _log.info("serving", extra={"endpoints": dict(config.endpoints), "admin": admin.address})
            await stop.wait()
            process.waiting_disk.stop_retrying()
            health.cancel()
            await _shut_down(process, service, scope)
            scope.cancel()
    finally:
        await process.faults.close()
        await process.presence.stop()
        await _stop_ports((*process.ports, *process.internal_ports))
        await service.close()
        if process.users is not None:
            await process.users.store.kv.close()
        await process.span_exporter.close()
        await admin.stop()
        process.request_log.close()


def _warn_about_retired_settings(config: ServiceConfig) -> None:
    for key, value_type, value in iter_values(config):
        if value_type is Retired and value is not None:
            _log.warning("a setting is obsolete and can be removed", extra={"setting": key})


def _create_admin_server(
    process: Process,
    runtime: Runtime,
    config: ServiceConfig,
    process_info: Callable[[], Info],
    readiness_checks: Callable[[], list[Check]],
) -> AdminServer:
    # The admin port has its own pipeline, which authorizes requests but neither counts nor logs them.
    pages = RestDispatcher(process.new_pipeline().protocol("admin"), ADMIN)
    guard = process.dev.web_guard()
    admin = AdminServer(
        process.net,
        runtime.clock,
        config.admin.listen,
        process.metrics,
        process_info,
        readiness_checks,
        pages,
        None if guard is None else guard.wrap,
    )
    admin.add_page(SETTINGS_PATH, partial(serve_settings, config))
    admin.add_page(FILES_PATH, partial(serve_file_settings, config))
    keys = membership_keys(config.membership)
    admin.add_page(LOG_PATH, RequestLogPage(process.request_log, keys), AUTHENTICATED)
    process.faults.add_routes(pages)
    clock = ClockPages(process.clock_offset, runtime.clock, config.clock, keys, accepts_faults=config.faults.enabled)
    clock.add_routes(pages)
    for path, page in process.admin_pages.items():
        admin.add_page(path, page)
    return admin


async def _shut_down(process: Process, service: Service[ConfigT], scope: TaskScope) -> None:
    """Announces the shutdown, drains the service, closes the ports, and persists the service's state."""
    # Announce immediately, while the other processes of a cluster that is shutting down can still receive it.
    remains_member = service.stays_member_after_stop()
    leaving = scope.spawn(process.presence.leave(remains_member=remains_member), name="leave")
    for port in process.grpc_ports:
        await port.report_shutdown()
    process.faults.injector.clear()
    await service.drain()
    await asyncio.gather(leaving, *(port.stop(service.drain_s) for port in process.ports))
    await service.finish()
    await process.span_exporter.flush()
    await _stop_ports(process.internal_ports)


async def _run_presence(process: Process) -> None:
    if process.colocation is not None:
        is_late = await process.colocation.wait_until_registrable()
        membership = process.presence.membership
        if is_late and membership is not None:
            membership.join_now()
    await process.presence.run()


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
            for port in process.grpc_ports:
                await port.report_health(ready=ready)
        await asyncio.sleep(aligned_delay_s(READY_POLL_S if ready else UNREADY_POLL_S))
