"""The life cycle of one node: it starts and stops a service in the order that `framework.py` describes.

To restore a checkpoint, the service can be suspended, and resumed as a new instance. The `Process` outlasts that, with
its admin port, fault rules, request log and membership.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Generic

from cluster.clock.messages import OFFSET_FIELD
from cluster.clock.pages import ClockPages
from cluster.jobs import spawn_job
from cluster.membership.config import membership_keys
from cluster.pipeline.log_entry import LOG_PATH
from cluster.pipeline.log_page import RequestLogPage
from cluster.pipeline.permissions import ADMIN, AUTHENTICATED
from cluster.pipeline.rest import RestDispatcher
from cluster.service.colocation import POLL_S, StartupCoordinator, StartupStatus
from cluster.service.config import ServiceConfig
from cluster.service.framework import ConfigT, Service
from cluster.service.port import Port
from cluster.service.process import Process
from cluster.service.settings_page import FILES_PATH, SETTINGS_PATH, serve_file_settings, serve_settings
from cluster.telemetry import AdminServer, Check, Info
from net.http import Request, Response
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


@asynccontextmanager
async def open_runtime(config: ServiceConfig) -> AsyncIterator[Runtime]:
    """Yields the real runtime of a node. Raises OSError."""
    runtime = real_runtime(config.data_dir, config.cut_links_file, config.room_file)
    if config.shared_ports:
        runtime = replace(runtime, net=SharedPortsNet(runtime.net, config.shared_addresses, config.shared_ports_dir))
    try:
        yield runtime
    finally:
        if isinstance(runtime.net, SharedPortsNet):
            await runtime.net.close()
        # Release the directory lock, because the interpreter may go on running other services.
        if isinstance(runtime.disk, RealDisk):
            runtime.disk.close()


async def run(kind: type[Service[ConfigT]], config: ConfigT, stop: StopSignal) -> None:
    """Runs a service on the real runtime until `stop` is set. Raises the errors that `serve` raises."""
    async with open_runtime(config) as runtime:
        await serve(kind, runtime, config, stop)


async def serve(
    kind: type[Service[ConfigT]],
    runtime: Runtime,
    config: ConfigT,
    stop: StopSignal,
    colocation: StartupCoordinator | None = None,
) -> None:
    """Runs a process until `stop`. Raises OSError if a port is in use, or any later error that stops the process."""
    if colocation is not None:
        await colocation.wait_for_dependencies(kind.name)
    await ServiceRunner(kind, runtime, config, colocation).run(stop)


class ServiceRunner(Generic[ConfigT]):
    """Runs the service of one node. It must be created in the task that calls `run`."""

    def __init__(
        self, kind: type[Service[ConfigT]], runtime: Runtime, config: ConfigT, colocation: StartupCoordinator | None
    ) -> None:
        _warn_about_retired_settings(config)
        self._kind = kind
        self._runtime = runtime
        self._config = config
        self._colocation = colocation
        self._is_open = False
        """Whether the service has loaded its data and opened its internal ports."""
        self._resumed_savepoint = ""
        """The savepoint to set before a resumed service opens its client ports, or empty once they are open."""
        self._idle_connections: list[list[asyncio.Transport]] = []
        """The transports from each of `Process.http_connections`, while the service is suspended."""
        self._must_suspend = asyncio.Event()
        self._is_suspended = asyncio.Event()
        self._must_resume = asyncio.Event()
        self._has_resumed = asyncio.Event()
        self.process = Process(
            kind.name, runtime, config, self._readiness_checks, kind.permissions, kind.name_grpc_method
        )
        self.process.jobs.install()
        if colocation is not None:
            self.process.colocate(colocation)
        # The admin port has its own pipeline, which authorizes requests but neither counts nor logs them.
        self.admin_routes = RestDispatcher(self.process.new_pipeline().protocol("admin"), ADMIN)
        self._admin = self._create_admin_server()
        self._create_service()
        for path in self.process.admin_pages:
            self._admin.add_page(path, partial(self._serve_service_page, path))
        if isinstance(runtime.net, SharedPortsNet):
            runtime.net.accept_delay_s = self._accept_delay_s

    def _create_service(self) -> None:
        self.process.metrics.removable.clear()
        self.service = self._kind(self.process, self._config)

    async def run(self, stop: StopSignal) -> None:
        """Runs the node until `stop`. Raises OSError if a port is in use, or any later error that stops the node."""
        process = self.process
        await self._admin.start()
        try:
            if self._colocation is not None:
                status = StartupStatus(self.is_ready, lambda: process.presence.is_registered)
                self._colocation.progress[self._kind.name] = status
            await self._open_service()
            await _start_ports(process.ports)
            await process.presence.start()
            if (membership := process.presence.membership) is not None:
                process.span_exporter.watch_membership(membership)
            await self._run_tasks(stop)
            while not stop.is_set:
                await self._replace_service(stop)
        finally:
            await process.faults.close()
            await process.presence.stop()
            if not self._is_suspended.is_set():
                await self._close_service()
            if process.users is not None:
                await process.users.store.kv.close()
            await process.span_exporter.close()
            await self._admin.stop()
            process.request_log.close()

    async def suspend(self) -> None:
        """Stops the service, so that its files can be replaced. Only its idle HTTP connections stay open."""
        self._must_suspend.set()
        await self._is_suspended.wait()

    async def resume(self, savepoint: str) -> None:
        """Starts a suspended service from its files, and sets a savepoint before any client can change them."""
        self._resumed_savepoint = savepoint
        self._has_resumed.clear()
        self._must_resume.set()
        await self._has_resumed.wait()

    def is_ready(self) -> bool:
        return self._is_open and all(check.ok for check in self._readiness_checks())

    async def _open_service(self) -> None:
        process = self.process
        await self.service.open()
        await _start_ports(process.internal_ports)
        # A kv with one member cannot serve the users before its tasks run.
        is_single_kv = self._kind.name == "kv" and len(self._config.users.kv_peers) == 1
        if process.users is not None and not is_single_kv:
            await process.users.replica.try_first_load()

    async def _close_service(self) -> None:
        await _stop_ports((*self.process.ports, *self.process.internal_ports))
        await self.service.close()

    async def _run_tasks(self, stop: StopSignal) -> None:
        """Serves until the process stops or the service is suspended."""
        process = self.process
        self._is_open = True
        async with TaskScope(self._kind.name) as scope:
            if process.users is not None:
                scope.spawn(process.users.replica.run(), name="users")
            self.service.start_tasks(scope)
            if (detector := self.service.quorum_detector()) is not None:
                scope.spawn(process.quorum.run(detector), name="quorum")
            if self._resumed_savepoint:
                await self._admit_clients_again(stop)
            if self._colocation is not None:
                await self._colocation.wait_until_healthy(self._kind.name)
            scope.spawn(self._run_presence(), name="presence")
            if process.tls is not None:
                spawn_job(scope, "certificate reload", process.tls.reload_periodically)
            health = scope.spawn(_report_health(process, self._readiness_checks), name="health")
            _log.info("serving", extra={"endpoints": dict(self._config.endpoints), "admin": self._admin.address})
            if self._colocation is None:
                await stop.wait()
            else:
                await stop.wait_for(self._must_suspend)
            health.cancel()
            if stop.is_set:
                process.waiting_disk.stop_retrying()
                await self._shut_down(scope)
            else:
                await self._stop_serving()
            scope.cancel()

    async def _run_presence(self) -> None:
        if self._colocation is not None:
            await self._colocation.wait_until_registrable()
        await self.process.presence.run()

    async def _shut_down(self, scope: TaskScope) -> None:
        """Announces the shutdown, drains the service, closes the ports, and persists the service's state."""
        process = self.process
        service = self.service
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

    async def _stop_serving(self) -> None:
        """The counterpart of `_shut_down` for a suspension, which the other nodes must not notice."""
        self._is_open = False
        self.process.handover = self.service.hand_over()
        self._idle_connections = [connections.detach_idle() for connections in self.process.http_connections]
        await _stop_ports(self.process.ports)
        await self.service.finish()

    async def _replace_service(self, stop: StopSignal) -> None:
        """Closes the suspended service, and runs a new instance when it is resumed."""
        await self._close_service()
        self.process.forget_service()
        if isinstance(self._runtime.disk, RealDisk):
            self._runtime.disk.release()
        self._must_suspend.clear()
        self._must_resume.clear()
        self._is_suspended.set()
        await stop.wait_for(self._must_resume)
        if stop.is_set:
            return
        assert self._colocation is not None
        await self._colocation.wait_for_dependencies(self._kind.name)
        self._create_service()
        self._is_suspended.clear()
        await self._open_service()
        await self._run_tasks(stop)

    async def _admit_clients_again(self, stop: StopSignal) -> None:
        while not all(check.ok for check in self.service.checks()):
            if stop.is_set:
                return
            await asyncio.sleep(POLL_S)
        await self.service.savepoints.set(self._resumed_savepoint)
        await _start_ports(self.process.ports)
        for connections, transports in zip(self.process.http_connections, self._idle_connections, strict=True):
            for transport in transports:
                connections.adopt(transport)
        self._idle_connections = []
        self._resumed_savepoint = ""
        self._has_resumed.set()

    def _readiness_checks(self) -> list[Check]:
        process = self.process
        if self._must_suspend.is_set() or self._is_suspended.is_set() or self._resumed_savepoint:
            return [Check("started", False, "a snapshot is being restored")]
        checks = self.service.checks()
        if process.users is not None:
            checks = [*checks, process.users.readiness_check()]
        if not self._is_open:
            disk_full = [Check("room", False, "the disk is full")] if process.waiting_disk.waiting else []
            return [*disk_full, process.progress.readiness_check(), *checks]
        if process.redirect_reason:
            return [*checks, Check("takes clients", False, process.redirect_reason)]
        return checks

    def _info(self) -> Info:
        process = self.process
        config = self._config
        role, leader = self.service.role() if self._is_open else ("starting", "")
        parts: Mapping[str, object] = {"start": process.progress.text}
        notices: list[str] = []
        if self._is_open:
            parts = {**process.presence.info_sections(), **self.service.info_sections()}
            notices = [*self.service.notices(), *process.jobs.notices(), *process.faults.injector.notices()]
        if process.clock_offset.offset_s:
            parts = {**parts, OFFSET_FIELD: process.clock_offset.offset_s}
        return Info(self._kind.name, config.node, role, leader, config.endpoints, config.data_dir, notices, parts)

    def _accept_delay_s(self) -> float:
        process = self.process
        if process.quorum.lost_reason or not all(check.ok for check in self._readiness_checks()):
            return UNREADY_ACCEPT_DELAY_S
        delay_s = 0.0
        if (membership := process.presence.membership) is not None:
            delay_s = SUSPECT_ACCEPT_DELAY_S * max(0, membership.core.health - 1)
        if self._kind.followers_proxy:
            role, _ = self.service.role()
            if role != "leader":
                delay_s += FOLLOWER_ACCEPT_DELAY_S
        return delay_s

    async def _serve_service_page(self, path: str, request: Request) -> Response:
        page = self.process.admin_pages.get(path)
        if page is None:
            return Response(503, b"a snapshot is being restored\n")
        return await page(request)

    def _create_admin_server(self) -> AdminServer:
        process = self.process
        config = self._config
        clock = self._runtime.clock
        guard = process.dev.web_guard()
        admin = AdminServer(
            process.net,
            clock,
            config.admin.listen,
            process.metrics,
            self._info,
            self._readiness_checks,
            self.admin_routes,
            None if guard is None else guard.wrap,
        )
        admin.add_page(SETTINGS_PATH, partial(serve_settings, config))
        admin.add_page(FILES_PATH, partial(serve_file_settings, config))
        keys = membership_keys(config.membership)
        admin.add_page(LOG_PATH, RequestLogPage(process.request_log, keys), AUTHENTICATED)
        process.faults.add_routes(self.admin_routes)
        clock_pages = ClockPages(process.clock_offset, clock, config.clock, keys, accepts_faults=config.faults.enabled)
        clock_pages.add_routes(self.admin_routes)
        return admin


def _warn_about_retired_settings(config: ServiceConfig) -> None:
    for key, value_type, value in iter_values(config):
        if value_type is Retired and value is not None:
            _log.warning("a setting is obsolete and can be removed", extra={"setting": key})


async def _start_ports(ports: Iterable[Port]) -> None:
    for port in ports:
        await port.start()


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
