"""Runs the small profile as a container's main process.

The nodes listen on loopback, so their data does not depend on the container's IP address. Only the standard ports
listen on all interfaces.
"""

import argparse
import os
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

from cluster.deployment.catalog import SERVICES, service_name
from cluster.deployment.topology import join_address
from net.http.address import check_address
from orrery.addresses.port_ranges import reserve_ports
from orrery.addresses.standard_ports import chosen_numbers
from orrery.cli.logs import LogFollower, format_log_line
from orrery.container.configuration import KAFKA_VARIABLE, console_port, container_project
from orrery.container.image import build_image
from orrery.project.binding import record_new_cluster
from orrery.project.file import Project
from orrery.project.options import ClusterOptions, combine_options
from orrery.project.removed_options import FileChanges
from orrery.project.seed import apply_create
from orrery.supervision import layout
from orrery.supervision.installations import check_installation
from orrery.supervision.owned_files import KAFKA_ADDRESS_FILE, find_conflicts
from orrery.supervision.supervisor import Supervisor
from plugin.arguments import add_data_dir
from plugin.errors import OperatorError
from plugin.local.nodes import cluster_nodes, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState, write_atomically
from runtime.terminal import print_error

HOST = "127.0.0.1"
SCRIPT_TOOLS = "/opt/orrery/aws-cli/bin"
"""The image's directory with the AWS CLI, and with a Python that has boto3."""
READY_LINE = "Ready."
"""LocalStack's log line, for which Testcontainers and scripts wait."""
WATCH_S = 0.25


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery container`."""
    command.add_argument(
        "--advertise-kafka",
        metavar="HOST:PORT",
        help="in a running container, set the address at which its Kafka port is published, and exit",
    )
    command.add_argument("--build", action="store_true", help="build the image with Docker, and exit")
    command.add_argument(
        "--postgres", metavar="MAJOR", type=int, help="with --build, add this version of PostgreSQL, such as 17"
    )
    command.add_argument(
        "--insecure", action="store_true", help="accept that the standard ports are open to the container's networks"
    )
    add_data_dir(command, "the cluster's directory")


def run(advertise_kafka: str | None, build: bool, postgres: int | None, insecure: bool, data_dir: str) -> int:
    """Runs the cluster until SIGTERM, and returns the exit code. Raises OperatorError."""
    if build:
        build_image(postgres)
        return 0
    if postgres is not None:
        raise OperatorError("--postgres needs --build", code=2)
    directory = ClusterDirectory(data_dir)
    if advertise_kafka is not None:
        if service_name("kafka") not in directory.require_state().services:
            raise OperatorError("this container does not run Kafka; add kafka to ORRERY_SERVICES")
        directory.become_owner()
        _advertise_kafka(directory, advertise_kafka, "--advertise-kafka")
        return 0
    if not insecure:
        raise OperatorError(
            "this command listens on all interfaces, and clients are not authenticated. "
            "Add --insecure to accept that, or use `orrery up --dev --ports standard` outside a container.",
            code=2,
        )
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    health_file = Path(os.environ.get("TMPDIR") or "/dev/shm", "orrery-admin-ports")  # noqa: S108 - see deploy/healthy
    health_file.unlink(missing_ok=True)
    os.environ["PATH"] = f"{SCRIPT_TOOLS}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
    supervisor = Supervisor(directory)
    with suppress(KeyboardInterrupt), ExitStack() as cleanup:
        project = container_project(os.environ)
        state, log = _start(supervisor, project, cleanup)
        print_log = partial(_print_new_lines, log)
        print_log()
        apply_create(directory, state, project, print_log)
        admin_ports = [node.ports["admin"] for node in cluster_nodes(state)]
        write_atomically(health_file, "".join(f"{port}\n" for port in admin_ports))
        if state.public_console_port:
            _start_console(supervisor)
        _print_ready(state)
        _watch(supervisor, print_log)
    return 0


def _start_console(supervisor: Supervisor) -> None:
    """Starts the console, and prints its URL for a host that publishes the same port."""
    with supervisor.directory.locked_state() as state:
        url = supervisor.start_console(state)
    print(f"Console: {url}", flush=True)


def _print_ready(state: ClusterState) -> None:
    ports = []
    for service in state.services:
        ports += [f"{port.name} {port.number}" for port in standard_ports(state, service)]
    mode = f"Development mode: {'on' if state.dev else 'off'}"
    print(mode, f"Ports: {', '.join(ports) or 'none'}", READY_LINE, sep="\n", flush=True)


def _advertise_kafka(directory: ClusterDirectory, address: str, source: str) -> None:
    try:
        write_atomically(directory.root / "config" / KAFKA_ADDRESS_FILE, check_address(address))
    except ValueError as error:
        raise OperatorError(f"{source}: {error}", code=2) from error


def _start(supervisor: Supervisor, project: Project, cleanup: ExitStack) -> tuple[ClusterState, LogFollower]:
    """Starts the nodes and returns their log. `cleanup` stops them."""
    directory = supervisor.directory
    options = combine_options(project, None, None, None, None, (), authenticates=False)
    _require_servers(options)
    public_console_port = console_port(os.environ)
    directory.create()
    if conflicts := find_conflicts(directory.root):
        raise OperatorError(f"{conflicts[0]} has the name of one of Orrery's files; use an empty volume")
    with directory.locked(), ExitStack() as reservation:
        stored = directory.load()
        base = None
        if stored is not None and supervisor.running_nodes(stored):
            raise OperatorError(f"the cluster in {directory.root} is already running")
        is_new = not supervisor.is_running_or_has_data(stored)
        if supervisor.can_move_ports(stored):
            avoided = chosen_numbers(options.ports) | {public_console_port}
            base = reservation.enter_context(reserve_ports(HOST, layout.PORT_SPAN, avoided))
        file_changes = FileChanges(directory, stored, project, options, default_dev=True)
        options = file_changes.options
        dev = True if is_new and options.dev is None else options.dev
        state = supervisor.prepare_state(
            options.services,
            HOST,
            base,
            "small",
            settings=options.settings,
            dev=dev,
            ports=options.ports,
            removed_settings=options.removed_settings,
        )
        state.ports_are_public = True
        state.public_console_port = public_console_port
        for service in state.services:
            _configure_kafka(directory, state, service)
        if is_new:
            record_new_cluster(directory, project)
        file_changes.record_start()
        first_node = next(iter(state.nodes))  # Nodes that share a process share the log of the first one.
        log = cleanup.enter_context(closing(LogFollower(directory.log_path(first_node))))
        cleanup.callback(_stop, supervisor, log)
        supervisor.start_all(state, lambda *_: None)
        file_changes.record_success()
    return state, log


def _require_servers(options: ClusterOptions) -> None:
    """Raises OperatorError if the image lacks the external server of a service."""
    for name in options.services or ():
        external = SERVICES[name].external
        if external and not options.settings.get(name, {}).get(external.bin_dir_setting):
            try:
                check_installation(ClusterDirectory(os.devnull), None, name, name)
            except OperatorError as error:
                message = f"this image has no server for {name}; build it with `--build-arg WITH={name}`"
                raise OperatorError(message, code=2) from error


def _configure_kafka(directory: ClusterDirectory, state: ClusterState, service: str) -> None:
    """Advertises a service's Kafka port as published under the same number, unless the environment has an address."""
    port = next((port for port in standard_ports(state, service) if port.name == "kafka"), None)
    if port is None:
        return
    address = os.environ.get(KAFKA_VARIABLE) or join_address(HOST, port.number)
    _advertise_kafka(directory, address, KAFKA_VARIABLE)
    file = directory.root / "config" / KAFKA_ADDRESS_FILE
    state.settings.setdefault(service, {})[port.address_file_setting] = str(file)


def _print_new_lines(log: LogFollower) -> None:
    for line in log.read():
        print(format_log_line(line), flush=True)


def _watch(supervisor: Supervisor, print_log: Callable[[], None]) -> None:
    """Returns when another command has stopped the cluster. Raises OperatorError if the nodes' process crashes.

    After `orrery kill`, the container keeps running, so that a test can start the nodes again.
    """
    directory = supervisor.directory
    while True:
        time.sleep(WATCH_S)
        print_log()
        _reap_orphans()
        state = directory.load()
        if state is not None and supervisor.running_nodes(state):
            continue
        state = None
        # `orrery restart` holds the lock while the process is down, and `orrery reset` removes the directory.
        with suppress(FileNotFoundError), directory.locked():
            state = directory.load()
        if state is None:
            return
        desired = {node.desired for node in state.nodes.values()}
        if desired == {"stopped"}:
            return
        if "running" in desired and not supervisor.running_nodes(state):
            raise OperatorError("the cluster's process exited unexpectedly")


def _reap_orphans() -> None:
    """Reaps all exited children. As PID 1, this process inherits all orphans."""
    with suppress(ChildProcessError):
        while True:
            pid, _ = os.waitpid(-1, os.WNOHANG)
            if pid == 0:
                return


def _stop(supervisor: Supervisor, log: LogFollower) -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # The stop has a timeout.
    with suppress(FileNotFoundError), supervisor.directory.locked():
        if (state := supervisor.directory.load()) is not None:
            if supervisor.stop(state, list(state.nodes)):
                print_error("the cluster did not stop in time and was killed")
            supervisor.stop_console(state)
    _print_new_lines(log)
