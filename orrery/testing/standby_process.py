"""The process of a standby: it starts the nodes of a test cluster in advance, and takes over at the next reset.

It exchanges lines with the controller. Decision: docs/decisions/0087-test-clusters.md.
"""

import asyncio
import os
import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

from cluster.deployment.topology import Node
from cluster.service.colocation import POLL_S, WAIT_S_MAX, StartupCoordinator
from orrery.node.log_file import LogFile
from orrery.node.serve import STOP_S_MAX, exit_if_replaced, load_service, run_colocated, service_needs
from plugin.local.state import ClusterDirectory
from runtime.logs import configure_logs
from runtime.process import StopSignal, run_process
from runtime.real.standby_net import SocketPort, StandbyNet

TAKE_OVER = "take over"
START_ALL = "start all"
"""The controller's commands."""
SERVING = "serving"
STARTED = "started"
SERVING_ALL = "serving all"
"""The standby's reports. `STARTED` also follows a timeout. Any other line names a service that has had a client."""
ANY_SERVICE = "*"
"""The name that is reported for a request that needs all services."""
LOG = "log"
OVERDUE_POLL_S = 0.1
CHANNEL_DESCRIPTOR = 3
VISIBLE_EXIT_CODE = 75
"""The exit code of a standby that would have contacted another server, or has lost its controller."""


class StandbyProcess:
    """Runs `nodes` with their data in `folder`. The services in `first` start at once, and the others on demand."""

    def __init__(
        self, directory: ClusterDirectory, nodes: Sequence[Node], folder: Path, first: Collection[str]
    ) -> None:
        self._directory = directory
        self._nodes = nodes
        self._folder = folder
        self._first_services = first
        self._channel = socket.socket(fileno=CHANNEL_DESCRIPTOR)
        self._log = LogFile(str(folder / LOG))
        self._is_logging = False
        self._used: set[str] = set()
        """The services that have been reported to the controller as used."""
        self.has_taken_over = asyncio.Event()
        self.all_start = asyncio.Event()
        """Set when the services that start on demand must start."""
        self._have_started = asyncio.Event()
        """Set when all services are ready, or the wait for them has timed out."""
        if all(node.service.name in first for node in nodes):
            self.all_start.set()
        self._service_by_port: dict[int, str] = {}
        """The service that the clients of each port need."""
        datagram_ports = []
        for node in nodes:
            if node.service.external:
                continue  # An external server binds its ports itself, so its node starts after the takeover.
            for name, port in node.service.ports.items():
                number = node.ports[name]
                needs_all_services = name in ("admin", "membership")
                self._service_by_port[number] = ANY_SERVICE if needs_all_services else node.service.name
                if port.has_datagrams:
                    datagram_ports.append(number)
        ports = [SocketPort(number, socket.SOCK_STREAM) for number in self._service_by_port]
        ports += [SocketPort(number, socket.SOCK_DGRAM) for number in datagram_ports]
        self.net = StandbyNet(nodes[0].host, ports, self._on_client, self._on_foreign_address)

    def main(self) -> int:
        return run_process(self._run, STOP_S_MAX)

    async def start_all(self) -> None:
        """Starts the remaining services, and waits until they are ready."""
        if not self.all_start.is_set():
            self._on_use(ANY_SERVICE)
        if self.has_taken_over.is_set():
            await self._have_started.wait()

    async def _run(self, stop: StopSignal) -> None:
        colocation = StartupCoordinator(service_needs([node.service.name for node in self._nodes]), stop, self)
        asyncio.get_running_loop().add_reader(CHANNEL_DESCRIPTOR, self._read_commands)
        self._log.start()
        async with asyncio.TaskGroup() as group:
            helpers = [
                group.create_task(exit_if_replaced(self._directory.root / "data", stop)),
                group.create_task(self._open_ports(colocation)),
            ]
            node_tasks = [
                group.create_task(self._run_node(node, stop, colocation), name=node.name) for node in self._nodes
            ]
            await asyncio.wait(node_tasks)
            for task in helpers:
                task.cancel()

    async def _run_node(self, node: Node, stop: StopSignal, colocation: StartupCoordinator) -> None:
        if node.service.external:
            await stop.wait_for(self.has_taken_over)
        if node.service.name not in self._first_services:
            await stop.wait_for(self.all_start)
        if stop.is_set:
            return
        environment = dict(os.environ)
        if not self.has_taken_over.is_set():
            (self._folder / node.name).mkdir()
            environment["ORRERY_DATA_DIR"] = str(self._folder / node.name)
        file = str(self._directory.config_path(node.name))
        service_type, config = load_service(node.service.name, file, environment, insecure=False)
        if not self._is_logging:
            self._is_logging = True
            configure_logs(node.service.name, node.name, level=config.log.level.upper())
        await run_colocated(service_type, config, stop, colocation)

    async def _open_ports(self, colocation: StartupCoordinator) -> None:
        await self.has_taken_over.wait()
        while not all(map(colocation.is_ready, self._first_services)):  # noqa: ASYNC110 - readiness checks have no events
            await asyncio.sleep(POLL_S)
        first_ports = {number for number, service in self._service_by_port.items() if service in self._first_services}
        await self.net.serve(first_ports)
        self._report(SERVING)
        await self.all_start.wait()
        now_s = asyncio.get_running_loop().time
        services = [node.service.name for node in self._nodes]
        began_s = now_s()
        while not all(map(colocation.is_ready, services)):
            is_overdue = now_s() - began_s > WAIT_S_MAX
            if is_overdue:  # A test can partition a service before it is ready.
                self._end_start()
                for node in self._nodes:
                    if colocation.is_ready(node.service.name):
                        await self.net.serve(node.ports.values())
                    elif node.service.name in colocation.progress:
                        await self.net.serve([node.ports["admin"]])
            await asyncio.sleep(OVERDUE_POLL_S if is_overdue else POLL_S)
        await self.net.serve(self._service_by_port)
        self._end_start()
        self._report(SERVING_ALL)

    def _end_start(self) -> None:
        if not self._have_started.is_set():
            self._have_started.set()
            self._report(STARTED)

    def _read_commands(self) -> None:
        received = b""
        with suppress(OSError):
            received = self._channel.recv(1024)
        if not received:
            asyncio.get_running_loop().remove_reader(CHANNEL_DESCRIPTOR)
            self._exit_unless_taken_over()
        for command in received.decode().splitlines():
            if command == START_ALL:
                self.all_start.set()
                continue
            try:
                self._take_over()
            except OSError:
                os._exit(1)  # The controller starts the nodes in the ordinary way, which reports the cause.

    def _take_over(self) -> None:
        self.net.bind()
        for node in self._nodes:
            standby_path = self._folder / node.name
            final = self._directory.data_path(node.name)
            if standby_path.exists():
                standby_path.rename(final)
                standby_path.symlink_to(final)  # The node keeps using this path.
            else:
                final.mkdir(exist_ok=True)
        self._log.move(str(self._directory.log_path(self._nodes[0].name)))
        self.has_taken_over.set()

    def _on_client(self, port: int) -> None:
        self._on_use(self._service_by_port[port])

    def _on_use(self, service: str) -> None:
        if service not in self._used:
            self._used.add(service)
            self._report(service)
            if service not in self._first_services:
                self.all_start.set()

    def _on_foreign_address(self, host: str, port: int) -> None:
        """Exits if this process would contact another server before the takeover, for example in a health check."""
        is_own = any(host == node.host and port in node.ports.values() for node in self._nodes)
        if is_own and not self.has_taken_over.is_set():
            raise ConnectionRefusedError(f"port {port} is not open yet")
        self._exit_unless_taken_over()

    def _exit_unless_taken_over(self) -> None:
        if not self.has_taken_over.is_set():
            os._exit(VISIBLE_EXIT_CODE)

    def _report(self, line: str) -> None:
        with suppress(OSError):  # A cluster of `orrery run` outlives the controllers that attach to it.
            self._channel.sendall(f"{line}\n".encode())
