"""`orrery _controller`: the process that owns a temporary cluster. Decision: docs/decisions/0087-test-clusters.md.

It reads `[id, operation, arguments]` from stdin and writes `[id, error, result]` to stdout, one JSON array per line. An
error with a result means that a fixed port is taken, and the result describes the private network that it needs. It
imports the services once and forks the nodes, so a restart imports nothing. When its parent exits or sends SIGTERM, it
kills the nodes and deletes the directory.
"""

import json
import os
import select
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.deployment.catalog import ALIASES, SERVICES, default_services, service_name
from cluster.deployment.topology import Node
from orrery.addresses.port_ranges import reserve_ports
from orrery.addresses.standard_ports import chosen_numbers
from orrery.chaos import faults
from orrery.cli.node_selection import find_leader
from orrery.cli.up import REGISTERED_S_MAX, wait_until_registered
from orrery.clock import client as clock
from orrery.monitoring import status
from orrery.project import host_names, http_option
from orrery.project.aws_files import aws_isolation
from orrery.project.binding import find_project, project_of_cluster, record_new_cluster
from orrery.project.environment import Environment, command_environment
from orrery.project.file import Project, unknown_name
from orrery.project.leftovers import end_leftovers
from orrery.project.options import combine_options, parse_ports_option, require_safe_host
from orrery.project.other_servers import all_ports, find_other_clusters
from orrery.project.port_guard import PortTakenError, reject_other_servers
from orrery.project.seed import create_resources, run_seed_steps
from orrery.snapshots.checkpoints import restore_services
from orrery.snapshots.files import require_saved
from orrery.snapshots.messages import SavepointRequest
from orrery.snapshots.store import START
from orrery.supervision import layout, processes
from orrery.supervision.owned_files import hide_from_git
from orrery.supervision.preload import preload_services
from orrery.supervision.supervisor import KILL_S_MAX, POLL_S, READY_S_MAX, Supervisor
from orrery.testing.command import RUN_MARKER, run_data_dir
from orrery.testing.owned_rules import OwnedRules
from orrery.testing.session_data import SessionData, with_stored_dependencies
from orrery.testing.starting_state import (
    needs_new_processes,
    restore_secret_files,
    save_starting_state,
    with_starting_members,
)
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.liveness import process_start_time
from plugin.local.nodes import cluster_nodes, resolve_node, shared_ports
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.platform import disable_fsync
from runtime.real import command_processes
from runtime.terminal import print_error

if TYPE_CHECKING:
    from orrery.snapshots.source import Source

PARENT_POLL_S = 0.2
"""Seconds between an idle controller's checks that its parent is alive; forks can keep stdin open."""


class Controller:
    """Implements the operations of `orrery.testing.Cluster`. Its methods raise OperatorError or OSError."""

    _directory: ClusterDirectory
    _supervisor: Supervisor
    _initial: ClusterState
    _timeout_s: float
    _rules: OwnedRules
    _session_data: SessionData

    def __init__(self, cleanup: ExitStack) -> None:
        self._cleanup = cleanup
        self._parent = os.getppid()
        self._is_terminated = False
        self._project: Project | None = None
        self._source: Source | None = None
        self._sessions = [os.getsid(0)]
        """The sessions in which seed steps and the parent's command run."""
        self._commands: list[tuple[int, str]] = []
        """The PID and the start time of each process that must not outlive the cluster."""
        self._command_start_wall_s = 0.0
        """The time of the last `prepare_command`, or 0 if the parent has started no command."""
        # The handler only sets a flag: an exception between fork() and the record of the child would leak a node.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda *_: setattr(self, "_is_terminated", True))

    def exit_if_orphaned(self, *_: str) -> None:
        """Raises SystemExit if this process was terminated or its parent exited. Every wait calls it periodically."""
        if self._is_terminated or os.getppid() != self._parent:
            raise SystemExit

    def preload(self, project_dir: str) -> None:
        """Imports the services of the project, or the default ones, until the next request arrives."""
        project = find_project(Path(project_dir))
        requested = project.services if project else None
        names = [name for name in requested or default_services() if name in SERVICES]
        for name in layout.services_with_dependencies(names, "small"):
            if _wait_for_input(0):
                return
            with suppress(ImportError):  # `create` reports that a package is missing.
                preload_services([Node.on_shared_host(f"{name}-1", name, layout.HOST, layout.PORT_BASE)])

    def inherit(self, environment: Mapping[str, str], directory: str) -> None:
        """Takes the parent's current variables and directory, as if this process had only just started."""
        _replace_environment(environment)
        os.chdir(directory)
        tempfile.tempdir = None

    def create(
        self,
        *,
        services: str | None = None,
        profile: str | None = None,
        settings: Sequence[str] | None = None,
        secure: bool | None = None,
        port_base: int | str | None = None,
        parent_dir: str | None = None,
        timeout_s: float | None = None,
        dev: bool | None = None,
        ports: str | dict[str, object] | None = None,
        project_dir: str | None = None,
        users: bool = False,
        host: str | None = None,
        insecure: bool = False,
        has_command: bool = False,
        http: bool = False,
        has_public_ports: bool = False,
        claims_ports: bool = False,
        source: str | None = None,
        moves_server_clocks: bool = True,
    ) -> str:
        """Creates the test cluster's data directory, reserves its ports, and returns the directory's path.

        An option that is None comes from the project file that is found from `project_dir`, or has its default.
        With `has_command`, the parent runs commands against the cluster, and fault rules may kill their processes.
        With `has_public_ports`, the standard ports listen on all interfaces of this container.
        With `claims_ports`, the parent answers a PortTakenError by starting again in a private network.
        `source` names a snapshot or a backup, whose data replaces the seed steps.
        `moves_server_clocks` is the default of the `clock_setting` of each external server.
        """
        host = host or layout.HOST
        require_safe_host(host, insecure=insecure, secure=bool(secure))
        if http:
            http_option.require_plain_loopback(host, secure=bool(secure))
        self._project = None if project_dir is None else find_project(Path(project_dir))
        if source is not None:
            from orrery.snapshots.source import Source

            self._source = Source(source)
            users = users or self._source.has_users
        options = combine_options(
            self._project,
            services,
            profile,
            dev,
            parse_ports_option(ports),
            settings or (),
            authenticates=users or bool(secure),
        )
        if self._source is not None:
            options = self._source.complete(options, adds_services=services is None)
        profile = "small" if options.profile is None else options.profile
        timeout_s = READY_S_MAX if timeout_s is None else timeout_s
        if profile not in layout.PROFILES:
            raise OperatorError(f"unknown profile {profile!r}; choose from: {', '.join(layout.PROFILES)}")
        if isinstance(port_base, str) or (port_base is not None and port_base < 0):
            raise OperatorError(f"port_base must be a port number or None, not {port_base!r}")
        try:
            root = tempfile.mkdtemp(prefix="orrery-", dir=parent_dir)
        except OSError as error:
            place = parent_dir or "the temporary directory"
            raise OperatorError(f"cannot create a data directory in {place}: {error.strerror}") from error
        self._cleanup.callback(shutil.rmtree, root, ignore_errors=True)
        self._directory = ClusterDirectory(root)
        self._timeout_s = timeout_s
        self._rules = OwnedRules(self._directory)
        self._session_data = SessionData(self._directory)
        self._directory.create()
        hide_from_git(self._directory.root)
        if has_command and command_processes.is_supported():
            self._directory.processes_dir.mkdir(mode=0o700)
        self._supervisor = Supervisor(self._directory, timeout_s)
        wanted = options.services
        if http:
            wanted = [*(wanted or default_services()), http_option.PROXY_SERVICE]
        state = self._supervisor.prepare_state(
            wanted,
            host,
            port_base,
            profile,
            bool(secure),
            options.settings,
            users=users,
            dev=options.dev,
            ports=options.ports,
        )
        for service in state.services:
            for setting in SERVICES[service].test_settings:
                state.settings.setdefault(service, {}).setdefault(setting, True)
            if external := SERVICES[service].external:
                state.settings.setdefault(service, {}).setdefault(external.clock_setting, moves_server_clocks)
        reject_other_servers(self._project, self._directory, state, self._cleanup if claims_ports else None)
        avoided = chosen_numbers(options.ports)
        if self._project is not None:
            # A node on one of the file's ports would fail that check for the other workers of pytest-xdist.
            avoided |= chosen_numbers(self._project.ports)
        for _, other in find_other_clusters(self._directory, self._project):
            avoided |= all_ports(other)  # They are free in a private network, but variables may still name them.
        if port_base is None:
            reservation = reserve_ports(host, layout.required_port_count(state), avoided)
            state.port_base = self._cleanup.enter_context(reservation)
        state.proxies_http = http
        state.ports_are_public = has_public_ports
        state.is_temporary = True
        self._initial = state
        self._cleanup.callback(self._kill_all)
        self._cleanup.callback(self._end_commands)
        self._share_requests_file()
        return root

    def _share_requests_file(self) -> None:
        """Appends to the log of an enclosing `orrery run --requests`, as the cluster of a pytest-xdist worker must."""
        enclosing_dir = run_data_dir()
        if enclosing_dir is None:
            return
        shared_file = ClusterDirectory(enclosing_dir).requests_file
        if shared_file.exists():
            self._directory.requests_file.symlink_to(shared_file)
            self._cleanup.callback(self._flush_requests)

    def reserve(self) -> dict[str, object]:
        """Returns the result that `up` will have, without starting a node."""
        for node in cluster_nodes(self._initial):
            self._supervisor.create_secrets(node)
        self._directory.save(self._initial)
        return self._describe()

    def assign_host_addresses(self) -> tuple[dict[str, str], dict[str, str]]:
        """Returns the addresses of the names in `[hosts]`, and the cause for each one missing. It precedes `up`."""
        assert self._project is not None
        return host_names.assign_addresses(self._project, self._initial)

    def warn_about_hosts(self, problems: Mapping[str, str]) -> str:
        """Prints and returns the warning for names that do not resolve, given the cause for each."""
        assert self._project is not None
        warning = host_names.describe_unresolved(self._project, problems)
        print_error(warning)
        return warning

    def up(self) -> dict[str, object]:
        """Starts the cluster and applies `[create]`. Returns the variables for clients, each node's endpoints, and the
        inherited variables to remove before the others are set.
        """
        if self._source is not None:
            self._source.fill(self._directory, self._initial)
        self._start_all(self._initial)
        if self._project is not None:
            record_new_cluster(self._directory, self._project, is_seeded=self._source is not None)
            create_resources(self._directory, self._initial, self._project, self.exit_if_orphaned)
            run_seed_steps(self._directory, self._initial, self._project, self.exit_if_orphaned)
        self.save_starting_state()
        return self._describe()

    def start_console(self) -> str:
        """Starts the console, and returns its URL with the key."""
        with self._directory.locked():
            return self._supervisor.start_console(self._initial)

    def save_starting_state(self) -> None:
        """Makes resets restore the current data."""
        save_starting_state(self._directory, self._directory.require_state())

    def attach(self, data_dir: str, timeout_s: float) -> dict[str, object]:
        """Replaces `create` and `up` for the cluster of `orrery run`, whose own controller still deletes it."""
        if not Path(data_dir, RUN_MARKER).exists():
            raise OperatorError(f"{data_dir} is not a temporary cluster of `orrery run`")
        self._directory = ClusterDirectory(data_dir)
        command_processes.protect_this_process(self._directory.processes_dir)
        self._timeout_s = timeout_s
        self._supervisor = Supervisor(self._directory, timeout_s)
        self._initial = with_starting_members(self._directory, self._directory.require_state())
        self._project = project_of_cluster(self._directory)
        self._rules = OwnedRules(self._directory)
        self._session_data = SessionData(self._directory)
        self._cleanup.callback(self._rules.close)
        return self._describe()

    def describe(self, environment: Mapping[str, str]) -> dict[str, object]:
        """Returns the result of `attach` for a process with this environment, to which `[env]` may refer."""
        original = dict(os.environ)
        try:
            _replace_environment(environment)
            return self._describe()
        finally:
            _replace_environment(original)

    def _describe(self) -> dict[str, object]:
        state = self._initial
        variables = client_variables_with_secrets(self._directory, state)
        if "AWS_ACCESS_KEY_ID" in variables:
            variables |= aws_isolation(self._directory.root, variables)
        environment = Environment(self._directory, state, self._project, variables)
        databases = {}
        for name in state.services:
            if server := SERVICES[name].external:
                databases[name] = {"drivers": server.python_drivers, "vendor": server.django_vendor}
        return {
            "env": environment.values,
            "endpoints": {node.name: node.endpoints for node in cluster_nodes(state)},
            "unset": [*environment.patterns, *environment.removed],
            "databases": databases,
        }

    def prepare_command(self) -> dict[str, str]:
        """Returns the whole environment for a command that the parent is about to start."""
        self._sessions.append(os.getsid(self._parent))
        self._command_start_wall_s = time.time()
        (self._directory.root / RUN_MARKER).touch()
        environment = command_environment(
            self._directory, self._initial, self._project, self._directory.root, has_profiles=True
        )
        if self._initial.proxies_http:
            environment |= http_option.hook_variables(self._initial, environment)
        return environment

    def watch_command(self, pid: int) -> None:
        """Records a process that must not outlive the cluster. Fault rules may kill it and its descendants."""
        if start := process_start_time(pid):
            self._commands.append((pid, start))
            command_processes.assign_role(self._directory.processes_dir, pid, command_processes.Role.COMMAND)

    def failed_requests(self) -> list[str]:
        """Returns the last errors in the request log since `prepare_command`, as lines of text."""
        from orrery.requests.recent_errors import format_recent_errors

        return format_recent_errors(str(self._directory.root), self._command_start_wall_s)

    def add_fault(self, rule: str, probability: float, seed: int | None) -> str:
        return self._rules.add(rule, probability, seed)

    def count_fault(self, rule_id: str) -> dict[str, int]:
        return self._rules.counts(rule_id)

    def remove_fault(self, rule_id: str) -> Mapping[str, int | str]:
        return self._rules.remove(rule_id)

    def advance_clock(self, duration: float | str) -> dict[str, list[str]]:
        result = clock.advance(str(self._directory.root), clock.parse_seconds(duration))
        for sentence in result.describe_real_time():
            print_error(f"warning: {sentence}")
        return {"pending": list(result.pending), "capped": list(result.capped)}

    def _flush_requests(self) -> None:
        """Lets the nodes append their last requests to the file of `orrery run --requests`, before they are killed."""
        if self._directory.requests_file.exists():
            from orrery.requests.saved_log import flush_requests

            flush_requests(self._directory)

    def kill(self, nodes: Sequence[str]) -> None:
        self._rules.synchronize()
        self._flush_requests()
        with self._directory.locked_state() as state:
            for name in self._one_node_per_process(state, nodes):
                self._supervisor.kill(name)

    def start(self, nodes: Sequence[str]) -> None:
        with self._directory.locked_state() as state:
            for name in self._one_node_per_process(state, nodes):
                self._supervisor.start(name, self.exit_if_orphaned)
        state = self._directory.require_state()
        names = [other for name in nodes for other in state.colocated_nodes(name)]
        self._supervisor.wait_ready(state, names, self.exit_if_orphaned)
        self._rules.synchronize()

    def pause(self, nodes: Sequence[str]) -> None:
        self._rules.synchronize()
        faults.pause(self._directory, nodes)

    def resume(self, nodes: Sequence[str]) -> None:
        faults.resume(self._directory, nodes)
        self._rules.synchronize()

    def partition(self, sides: Sequence[Sequence[str]], one_way: bool) -> None:
        if not sides:
            raise OperatorError("partition needs at least one group of nodes")
        faults.partition(self._directory, sides, one_way=one_way)

    def heal(self) -> None:
        self._rules.synchronize()
        with self._directory.locked_state() as state:
            self._start_all(state)

    def record_requests(self) -> None:
        self._session_data.record()

    def begin_session_fixture(self) -> None:
        self._session_data.begin_fixture()

    def end_session_fixture(self) -> None:
        self._session_data.end_fixture()

    def save_class_data(self) -> None:
        self._session_data.save_class()

    def discard_class_data(self) -> None:
        self._session_data.class_services = []

    def restored_ports(self, keep: str) -> list[int]:
        """Returns the ports of the services that `reset` restores."""
        kept = self._services_to_keep(keep)
        ports: list[int] = []
        for node in cluster_nodes(self._initial):
            if node.service.name not in kept:
                ports += node.ports.values()
                ports += shared_ports(self._initial, node).values()
        return ports

    def discard_session_data(self) -> None:
        self._session_data.discard()

    def reset(self, keep: str = "") -> list[str]:
        """Ends all faults, and restores the starting state with the data of session fixtures, except for the services
        in `keep`. Returns the services that were restarted.
        """
        if self._directory.load() is None:
            raise OperatorError("`orrery reset` has deleted the test cluster and its keys; use `Cluster.reset` instead")
        require_saved(self._directory, START)
        kept = self._services_to_keep(keep)
        self._rules.synchronize()
        with self._directory.locked():
            state = self._directory.require_state()
            sources = dict.fromkeys(self._initial.services, START) | self._session_data.begin_reset(state)
            sources = {service: checkpoint_id for service, checkpoint_id in sources.items() if service not in kept}
            if needs_new_processes(self._directory, self._initial, state):
                self._flush_requests()
                state = self._return_to_initial_members(state)
                restore_secret_files(self._directory, sources)
            request = SavepointRequest(sources, ends_faults=True)
            restarted = restore_services(self._supervisor, state, request, self.exit_if_orphaned)
        self._session_data.end_reset()
        return restarted

    def _return_to_initial_members(self, current: ClusterState) -> ClusterState:
        """Kills the nodes, and returns the state with which they are started again."""
        self._supervisor.kill_all(current)
        for name in current.nodes.keys() - self._initial.nodes.keys():
            shutil.rmtree(self._directory.data_path(name), ignore_errors=True)
        for name in current.nodes:
            self._directory.partition_rules_path(name).unlink(missing_ok=True)
        self._initial = replace(
            self._initial, cuts=[], console_pid=current.console_pid, console_start=current.console_start
        )
        return self._initial

    def _services_to_keep(self, keep: str) -> set[str]:
        names = [service_name(name) for name in layout.parse_services(keep or None) or ()]
        for name in names:
            if name not in SERVICES:
                raise OperatorError(f"keep: {unknown_name('service', name, [*SERVICES, *ALIASES])}")
        return set(with_stored_dependencies(names)).intersection(self._initial.services)

    def leader(self, service: str) -> str:
        service = service_name(service)
        deadline_s = time.monotonic() + self._timeout_s
        while True:
            state = self._directory.require_state()
            nodes = [node for node in cluster_nodes(state) if node.service.name == service]
            if not nodes or not nodes[0].service.has_leader:
                raise OperatorError(f"{service!r} is not a replicated service of this cluster")
            if leader := find_leader(state, service):
                return leader
            if time.monotonic() > deadline_s:
                raise OperatorError(f"{service} has no leader after {self._timeout_s:g} s")
            self.exit_if_orphaned()
            time.sleep(POLL_S)

    def status(self) -> list[dict[str, object]]:
        cluster_status = status.collect_status(self._directory, self._directory.require_state())
        return [asdict(row) for row in cluster_status.rows]

    def _start_all(self, state: ClusterState) -> None:
        self._supervisor.start_all(state, self.exit_if_orphaned)
        # The gateway routes only to registered nodes. In one process, it starts after they have registered.
        if state.profile != "small":
            wait_until_registered(self._directory, state, REGISTERED_S_MAX)

    def _end_commands(self) -> None:
        if self._project is not None or self._command_start_wall_s:
            end_leftovers(f"ORRERY_DATA_DIR={self._directory.root}", self._sessions, self._commands)

    def _one_node_per_process(self, state: ClusterState, nodes: Sequence[str]) -> list[str]:
        """Returns the first node of each process that runs one of `nodes`."""
        names = [resolve_node(state, name).name for name in nodes]
        first_nodes = [state.colocated_nodes(name)[0] for name in names]
        return list(dict.fromkeys(first_nodes))

    def _kill_all(self) -> None:
        """Kills the console and the nodes, including those that an `orrery` command started in this directory."""
        states = [self._initial]
        with suppress(OperatorError):
            states.append(self._directory.require_state())
        latest = states[-1]
        processes.send_signal(latest.console_pid, latest.console_start, signal.SIGKILL)
        for child in self._supervisor.children.values():
            if child.poll() is None:
                os.kill(child.pid, signal.SIGKILL)
                child.wait()
        for state in states:
            self._supervisor.kill_all(state)
        processes.wait_for_exit(latest.console_pid, latest.console_start, KILL_S_MAX)


def _wait_for_input(timeout_s: float) -> bool:
    """Returns whether stdin becomes readable within the timeout."""
    readable, _, _ = select.select([0], [], [], timeout_s)
    return bool(readable)


def _replace_environment(environment: Mapping[str, str]) -> None:
    os.environ.clear()
    os.environ.update(environment)


def main() -> None:
    """Serves requests until the parent is gone, cleans up, and exits."""
    responses = os.fdopen(os.dup(1), "wb", buffering=0)
    os.dup2(2, 1)
    disable_fsync()
    with suppress(SystemExit, BrokenPipeError), ExitStack() as cleanup:
        controller = Controller(cleanup)
        pending = b""
        while True:
            controller.exit_if_orphaned()
            if not _wait_for_input(PARENT_POLL_S):
                continue
            received = os.read(0, 65536)
            if not received:
                break
            *lines, pending = (pending + received).split(b"\n")
            for line in lines:
                request_id, operation, arguments = json.loads(line)
                try:
                    response = [request_id, "", getattr(controller, operation)(**arguments)]
                except PortTakenError as error:
                    response = [request_id, str(error), error.conflict]
                except (OperatorError, OSError) as error:
                    response = [request_id, str(error), None]
                responses.write(json.dumps(response).encode() + b"\n")
    # Finalizing the interpreter would take longer than the whole cleanup.
    sys.stderr.flush()
    os._exit(0)
