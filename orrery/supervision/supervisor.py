"""Starts, monitors and stops the processes of a local cluster. See docs/decisions/0004-local-supervisor.md.

There is no daemon. The state file lists the processes, and every command checks which of them are running, so no
command depends on an earlier one having finished.
"""

import errno
import json
import os
import secrets
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from cluster.deployment.catalog import SERVICES, default_services
from cluster.deployment.topology import Address, Node, join_address
from cluster.external.directory import LOCK, has_stop_progressed
from cluster.version import VERSION
from orrery.addresses.ports import port_unavailable_reason
from orrery.addresses.stable_addresses import find_shared_port_conflicts
from orrery.addresses.standard_ports import (
    PortChoice,
    choose_dependencies,
    choose_ports,
    find_standard_port_conflicts,
    reject_duplicate_ports,
    require_standard_ports_held,
)
from orrery.chaos import faults
from orrery.cli.logs import find_exit_cause, last_lines
from orrery.configuration.dev_mode import choose_dev_mode
from orrery.configuration.shared_settings import merge_shared_settings
from orrery.console.idle import CERTIFICATE, exec_idle_listener, open_listening_socket
from orrery.snapshots.files import finish_interrupted_restore
from orrery.supervision import fork_server, layout, processes
from orrery.supervision.installations import check_installation
from orrery.supervision.keys import create_key_file
from orrery.supervision.options import choose_nodes, merge_settings, reject_changed_options, validate_changed_files
from orrery.supervision.owned_files import make_private, reject_foreign_data
from orrery.supervision.preload import preload_config, preload_services
from orrery.supervision.readiness import (
    WAITING_DETAIL_PREFIX,
    NodeFailed,
    likely_cause,
    record_progress,
    reject_old_nodes,
    unready_reason,
)
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive, is_process_suspended, process_start_time
from plugin.local.locks import wait_for_release
from plugin.local.nodes import (
    cluster_nodes,
    console_address,
    console_url_with_key,
    has_public_console,
    read_console_key,
    resolve_node,
)
from plugin.local.running import add_to_list
from plugin.local.state import ClusterDirectory, ClusterState, NodeState, write_atomically
from runtime.loopback import is_loopback
from runtime.terminal import print_error
from runtime.toml_writer import Value

READY_S_MAX = 60.0
STOP_S_MAX = 15.0
"""Seconds to wait for a process to stop gracefully. It exceeds the process's own shutdown timeout."""
KILL_S_MAX = 5.0
POLL_S = 0.1
FIRST_POLL_S = 0.01
"""The initial polling interval in seconds when waiting for one process. It grows to POLL_S."""
SHOWN_LOG_LINES = 12

ProgressCallback = Callable[[str, str, str], None]
"""A progress callback, called with a node, its status text and a colour."""


def serve_nodes(directory: ClusterDirectory, nodes: Sequence[Node], log: Path, *, insecure: bool) -> int:
    """Runs nodes in this process; returns the exit code."""
    from orrery.node.serve import serve_all

    files = [(node.service.name, str(directory.config_path(node.name))) for node in nodes]
    return serve_all(files, os.environ, str(log), insecure=insecure, cluster_dir=directory.root)


def exec_console(directory: ClusterDirectory, address: Address) -> int:
    """Replaces this process with the console."""
    exec_idle_listener(directory, open_listening_socket(address.host, address.port))
    return 1


def environment_for_nodes(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns a node's environment: this process's, without ORRERY_* variables other than ORRERY_LOG__*.

    The node's file holds its whole configuration. A variable meant for this command (ORRERY_DATA_DIR) or for one
    process would otherwise override it in every node.
    """
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith("ORRERY_") or name.startswith("ORRERY_LOG__")
    }


class Supervisor:
    """The operations on one local cluster. They raise OperatorError with a message for the user."""

    def __init__(self, directory: ClusterDirectory, ready_s_max: float = READY_S_MAX) -> None:
        self.directory = directory
        self._ready_s_max = ready_s_max
        self.children: dict[str, processes.ChildProcess] = {}
        """The processes that this command started and must reap."""

    # Inspection.

    def is_running(self, node: NodeState) -> bool:
        return is_alive(node.pid, node.start)

    def exit_code(self, name: str) -> int | None:
        """Returns a node's exit code, or None if it is running or another process started it."""
        child = self.children.get(name)
        return child.poll() if child is not None else None

    def running_nodes(self, state: ClusterState) -> list[str]:
        return [name for name, node in state.nodes.items() if self.is_running(node)]

    def is_running_or_has_data(self, state: ClusterState | None) -> bool:
        """Returns whether the cluster is running or has data, so that its ports and profile are fixed."""
        if state is None:
            return False
        return bool(self.running_nodes(state)) or any((self.directory.root / "data").glob("*/*"))

    def can_move_ports(self, state: ClusterState | None) -> bool:
        """Returns whether the port base can change: the cluster has no data, or was restored and has never started."""
        has_started = state is not None and any(node.pid is not None for node in state.nodes.values())
        return not (has_started and self.is_running_or_has_data(state))

    # Starting.

    def prepare_state(
        self,
        services: Sequence[str] | None,
        host: str | None,
        port_base: int | None,
        profile: str | None,
        secure: bool = False,
        settings: Mapping[str, Mapping[str, Value]] | None = None,
        *,
        users: bool = False,
        dev: bool | None = None,
        ports: PortChoice | None = None,
        removed_settings: Mapping[str, Sequence[str]] | None = None,
    ) -> ClusterState:
        """Returns the state of the cluster to start: the directory's existing cluster, or a new one.

        A cluster with data keeps its addresses and profile, because members store each other's addresses. `services`
        and `settings` are added to those that the cluster has. Without `services`, a new one has the defaults.
        """
        stored = self.directory.load()
        if services is None:
            services = default_services() if stored is None else ()
        for service in services:
            if service not in SERVICES:
                raise OperatorError(f"there is no service {service!r}; there are: {', '.join(SERVICES)}", code=2)
        state = stored or ClusterState(host=layout.HOST, port_base=0, profile="", cluster_token=secrets.token_hex(8))
        existing_nodes = {}
        earlier_names = {*state.nodes, *state.left}
        if stored is not None and self.is_running_or_has_data(stored):
            existing_nodes = stored.nodes
            if port_base is not None and self.can_move_ports(stored):
                stored.port_base = port_base
            reject_changed_options(self.directory, stored, host, port_base, profile, secure=secure)
        else:
            # After a failed first start, the stored ports and profile remain the defaults.
            state.host = host or layout.HOST
            state.port_base = port_base or state.port_base or layout.PORT_BASE
            state.profile = profile or state.profile or "standard"
            state.certificates = str(self.directory.certificates) if secure else ""
            state.member_ids = {}
            state.left = []
        is_running = stored is not None and bool(self.running_nodes(stored))
        if users and not state.users_keys_file:
            if is_running:
                raise OperatorError("the cluster is running without --users; run `orrery down` first")
            state.users_keys_file = str(self.directory.membership_keys)
        choose_dev_mode(state, dev, is_running=is_running)
        choose_ports(state, ports, is_running=is_running)
        state.ports_are_public &= is_running  # A container's volume may be started on the host.
        previous = replace(state)
        state.nodes = choose_nodes(state, services, existing_nodes)
        choose_dependencies(state, previous, services)
        for name in sorted(state.nodes.keys() - earlier_names):
            reject_foreign_data(self.directory.data_path(name))
        cluster_nodes(state)  # Validates the port range.
        reject_duplicate_ports(state)
        for service, paths in (removed_settings or {}).items():
            for path in paths:
                state.settings.get(service, {}).pop(path, None)
        merge_settings(self.directory, state, settings or {}, existing_nodes)
        if settings or state.nodes.keys() - earlier_names:
            validate_changed_files(state, settings or {})
        merge_shared_settings(self.directory, state, settings or {}, is_running=is_running)
        for name, node in state.nodes.items():
            if SERVICES[node.service].external and not self.is_running(node):
                check_installation(self.directory, state, node.service, name)
        return state

    def start_all(self, state: ClusterState, report: ProgressCallback) -> list[str]:
        """Starts every node that is not running, waits until all are ready, and returns the names of those started.

        If one fails, the nodes started here are stopped again, and OperatorError shows the end of its log. All faults
        are healed first, because paused or partitioned nodes would never become ready.
        """
        faults.heal_all(self.directory, state)
        names = [name for name in state.nodes if not self.is_running(state.nodes[name])]
        self.require_free_ports(state, [resolve_node(state, name) for name in names])
        if names and state.profile == "small":
            running = self.running_nodes(state)
            if running:  # A service was added. All nodes share one process, which must restart to include it.
                self.stop(state, running)
                names = list(state.nodes)
        if names:
            reject_old_nodes(state)
        preload_services([resolve_node(state, name) for name in names])
        try:
            self._spawn(state, names)
            for name in names:
                report(name, "starting", "")
            self.wait_ready(state, list(state.nodes), report)
            require_standard_ports_held(self.directory, state)
        except BaseException as error:
            # A node that exited by itself keeps the desired state `running`, so `status` shows it as crashed.
            self.stop(state, [name for name in names if self.is_running(state.nodes[name])])
            if isinstance(error, NodeFailed):
                raise OperatorError(
                    error.add_outcome("The processes that this command started were stopped.")
                ) from error
            raise
        return names

    def _spawn(self, state: ClusterState, names: Sequence[str]) -> None:
        """Starts the processes of nodes, and records them in the state.

        A page that this process changes between two forks is not shared by their children. This method therefore
        prepares all nodes before the first fork, and saves the state after the last, also if it is interrupted.
        """
        if not names:
            return
        finish_interrupted_restore(self.directory, state)
        self._prepare_nodes(state, names)
        if fork_server.is_required(self.directory):
            self.directory.save(state)
            start_process = partial(fork_server.request_node, self.directory)
        else:
            start_process = partial(self.fork_node, state)
        started: list[str] = []
        try:
            for name in names:
                if name not in started:
                    colocated = state.colocated_nodes(name)
                    child = start_process(name)
                    self.record(state, colocated, child)
                    started += colocated
        finally:
            self.save_processes(state)

    def fork_node(self, state: ClusterState, name: str) -> processes.ChildProcess:
        """Forks the process of a node whose files have been written."""
        nodes = [resolve_node(state, other) for other in state.colocated_nodes(name)]
        log = self.directory.log_path(nodes[0].name)
        insecure = state.ports_are_public or not is_loopback(state.host)
        return self.fork(partial(serve_nodes, self.directory, nodes, log, insecure=insecure), log)

    def fork(self, main: Callable[[], int], log: Path) -> processes.ChildProcess:
        """Forks a process with the environment of a node."""
        root = Path(__file__).resolve().parents[2]
        return processes.fork(main, log, environment_for_nodes(os.environ), root)

    def record(self, state: ClusterState, names: Sequence[str], child: processes.ChildProcess) -> None:
        """Records in the state that a process runs these nodes. The caller must then call `save_processes`."""
        start = process_start_time(child.pid) or "ended"
        state.started_by = VERSION
        for name in names:
            self.children[name] = child
            node = state.nodes[name]
            node.desired = "running"
            node.pid = child.pid
            node.start = start
            node.started_wall_s = time.time()

    def save_processes(self, state: ClusterState) -> None:
        """Saves the state, so that other commands find its processes."""
        self.directory.save(state)
        self.directory.claim_processes(state)
        if not state.is_temporary:
            add_to_list(self.directory)

    def _prepare_nodes(self, state: ClusterState, names: Sequence[str]) -> None:
        """Writes the files of nodes, and parses their configurations for the processes that will be forked."""
        make_private(self.directory.root)
        environment = environment_for_nodes(os.environ)
        for name in names:
            node = resolve_node(state, name)
            self._write_node_files(state, node)
            preload_config(node, self.directory.config_path(name), environment)

    def _write_node_files(self, state: ClusterState, node: Node) -> None:
        self.directory.data_path(node.name).mkdir(parents=True, exist_ok=True)
        self.create_secrets(node)
        write_atomically(self.directory.config_path(node.name), layout.render_config(self.directory, state, node))

    def create_secrets(self, node: Node) -> None:
        """Creates the keys and certificates of a node, unless they exist."""
        create_key_file(self.directory.membership_keys)
        for secret in node.service.secrets:
            create_key_file(self.directory.secrets / secret)
        if node.certificates:
            # Imported lazily: the library is large, and most clusters have no certificates.
            from orrery.supervision.certificates import CertificateAuthority

            authority = CertificateAuthority(self.directory.certificates)
            authority.issue("client")
            shared = node.service.shared_certificate
            hosts = [node.host, node.service.name if shared else node.name, "localhost", "127.0.0.1", "::1"]
            # Before version 15, libpq compares an address only with the names in a certificate.
            authority.issue(shared or node.name, hosts, ["127.0.0.1"] if shared else [])

    def start(self, name: str, report: ProgressCallback) -> ClusterState:
        """Starts or resumes one node without waiting, because it may need peers that have not started yet.

        Returns the new state.
        """
        state = self.directory.require_state()
        resolve_node(state, name)
        node = state.nodes[name]
        if node.pid is not None and self.is_running(node):
            if not is_process_suspended(node.pid):
                raise OperatorError(f"{name} is already running (pid {node.pid})")
            processes.signal_tree(node.pid, node.start, signal.SIGCONT)
            report(name, "resuming", "")
            return state
        nodes = [resolve_node(state, other) for other in state.colocated_nodes(name)]
        self.require_free_ports(state, nodes)
        preload_services(nodes)
        self._spawn(state, state.colocated_nodes(name))
        report(name, "starting", "")
        return state

    def start_console(self, state: ClusterState) -> str:
        """Starts the console unless it is running, and returns its URL with the key. Raises OperatorError."""
        address = console_address(state)
        if has_public_console(state):
            address = join_address("0.0.0.0", state.public_console_port)  # noqa: S104
        create_key_file(self.directory.console_key)
        read_console_key(self.directory)
        nodes = cluster_nodes(state)
        certificate = nodes[0].client_certificate
        targets = {
            "nodes": {node.name: (node.host, node.ports["admin"]) for node in nodes},
            "certificate": certificate._asdict() if certificate else None,
        }
        write_atomically(self.directory.console_targets_path, json.dumps(targets))
        if not is_alive(state.console_pid, state.console_start):
            if problem := port_unavailable_reason(address.host, address.port):
                raise OperatorError(f"there is no console: {problem}")
            create_key_file(self.directory.console_edit_key)  # A running console may not know this key.
            if state.certificates:
                from orrery.supervision.certificates import CertificateAuthority

                CertificateAuthority(self.directory.certificates).issue(
                    CERTIFICATE, [address.host, "localhost", "127.0.0.1", "::1"]
                )
            child = self.fork(partial(exec_console, self.directory, address), self.directory.log_path("console"))
            state.console_start = process_start_time(child.pid) or "ended"
            state.console_pid = child.pid
            try:
                self.directory.save(state)
            except BaseException:
                self.stop_console(state)  # `orrery down` cannot find a process that the state file does not list.
                raise
            self.directory.claim_processes(state)
        return console_url_with_key(self.directory, state)

    def stop_console(self, state: ClusterState) -> bool:
        """Stops the console and waits for it to exit. Returns False if it was not running."""
        pid = state.console_pid
        start = state.console_start
        if not processes.send_signal(pid, start, signal.SIGTERM):
            return False
        # A paused process handles SIGTERM only after SIGCONT.
        processes.send_signal(pid, start, signal.SIGCONT)
        if not processes.wait_for_exit(pid, start, KILL_S_MAX):
            processes.send_signal(pid, start, signal.SIGKILL)
            processes.wait_for_exit(pid, start, KILL_S_MAX)
        return True

    def wait_ready(
        self,
        state: ClusterState,
        names: Sequence[str],
        report: ProgressCallback,
        *,
        within_s: float | None = None,
        give_up: bool = True,
    ) -> bool:
        """Polls until all nodes are ready. Raises NodeFailed if one exits or, with `give_up`, on timeout.

        With `give_up`, the timeout starts again whenever a node advances in a startup step. A step that is repeated
        after a failure advances only beyond its earlier position.
        """
        started_s = time.monotonic()
        timeout_s = self._ready_s_max if within_s is None else within_s
        deadline_s = started_s + timeout_s
        positions: dict[tuple[str, str], int] = {}
        waiting = dict.fromkeys(names, "starting")
        while waiting:
            for name in tuple(waiting):
                processes.reap_children()
                if not self.is_running(state.nodes[name]):
                    report(name, "failed", "red")
                    raise self._early_exit_error(state, name)
                reason = unready_reason(resolve_node(state, name))
                if reason is None:
                    del waiting[name]
                    report(name, "ready", "green")
                    continue
                waiting[name] = reason
                if give_up and record_progress(positions, name, reason):
                    deadline_s = time.monotonic() + timeout_s
                report(name, reason if reason.startswith(WAITING_DETAIL_PREFIX) else f"waiting: {reason}", "")
                if len(state.colocated_nodes(name)) > 1:
                    break  # Every request takes CPU time from the one process that is starting.
            if waiting and time.monotonic() > deadline_s:
                if not give_up:
                    return False
                name, reason = likely_cause(state, waiting)
                what = f"{name} was not ready after {deadline_s - started_s:.0f} s: {reason}"
                raise NodeFailed(name, what, self.log_tail(state, name))
            if waiting:
                # The interval grows with the number of starting processes, and with the time since the start.
                process_count = len({state.nodes[name].pid for name in waiting})
                elapsed_s = time.monotonic() - started_s
                interval_s = max(FIRST_POLL_S * process_count, elapsed_s / 50)
                time.sleep(min(POLL_S, interval_s))
        return True

    def _early_exit_error(self, state: ClusterState, name: str) -> NodeFailed:
        code = self.exit_code(name)
        if code is None:
            how = ""
        elif code >= 0:
            how = f" with code {code}"
        else:
            how = f" on signal {-code}"
        log = self.directory.log_path(state.colocated_nodes(name)[0])
        cause = find_exit_cause(log, state.nodes[name].started_wall_s)
        return NodeFailed(name, f"{name} exited{how} before it was ready", self.log_tail(state, name), cause)

    # Stopping.

    def stop(self, state: ClusterState, names: Sequence[str]) -> list[str]:
        """Stops nodes concurrently, along with those that share their processes. Kills the ones that do not stop in
        time and returns their names.
        """
        names = list(dict.fromkeys(other for name in names for other in state.colocated_nodes(name)))
        signalled_pids = set()
        for name in names:
            node = state.nodes[name]
            node.desired = "stopped"
            if node.pid not in signalled_pids:  # A second signal would terminate it immediately.
                signalled_pids.add(node.pid)
                processes.send_signal(node.pid, node.start, signal.SIGTERM)
                # A paused process handles SIGTERM only after SIGCONT.
                processes.resume_if_paused(node.pid, node.start)
        is_saved = False
        with suppress(OSError):  # The nodes must be stopped even if the disk is full.
            self.directory.save(state)
            is_saved = True
        forced = []
        deadline_s = time.monotonic() + STOP_S_MAX
        for name in names:
            node = state.nodes[name]
            if not self._wait_for_stop(state, name, deadline_s):
                forced.append(name)
                processes.send_signal(node.pid, node.start, signal.SIGKILL)
                self._wait_for_exit(name, node, KILL_S_MAX)
        self.wait_for_servers(state, names)
        if not is_saved:
            self.directory.save(state)
        return forced

    def _wait_for_stop(self, state: ClusterState, name: str, deadline_s: float) -> bool:
        """Waits for a node's exit until the deadline, and then while an external server is saving its data."""
        servers = [other for other in state.colocated_nodes(name) if SERVICES[state.nodes[other].service].external]
        is_reported = False
        within_s = max(0.0, deadline_s - time.monotonic())
        while not self._wait_for_exit(name, state.nodes[name], within_s):
            saving = [other for other in servers if has_stop_progressed(self.directory.data_path(other), STOP_S_MAX)]
            if not saving:
                return False
            if not is_reported:
                print_error(f"waiting: {saving[0]} is saving its data")
                is_reported = True
            within_s = POLL_S
        return True

    def kill(self, name: str) -> None:
        """Kills a node with SIGKILL. It stays down until it is started."""
        state = self.directory.require_state()
        resolve_node(state, name)
        node = state.nodes[name]
        if not self.is_running(node):
            raise OperatorError(f"{name} is not running")
        for other in state.colocated_nodes(name):
            state.nodes[other].desired = "killed"
        self.directory.save(state)
        processes.send_signal(node.pid, node.start, signal.SIGKILL)
        is_gone = self._wait_for_exit(name, node, KILL_S_MAX)
        if not (is_gone and self.wait_for_servers(state, state.colocated_nodes(name))):
            raise OperatorError(f"{name} (pid {node.pid}) was killed, but the kernel has not ended it yet")

    def kill_all(self, state: ClusterState) -> bool:
        """Kills all nodes with SIGKILL. Returns False if an external server can still write to its data directory."""
        for node in state.nodes.values():
            processes.send_signal(node.pid, node.start, signal.SIGKILL)
        for name, node in state.nodes.items():
            self._wait_for_exit(name, node, KILL_S_MAX)
        return self.wait_for_servers(state, list(state.nodes))

    def wait_for_servers(self, state: ClusterState, names: Sequence[str]) -> bool:
        """Waits until the keepers of nodes that have exited have ended their servers. Returns False on timeout."""
        keepers = [name for name in names if SERVICES[state.nodes[name].service].external]
        return wait_for_release([self.directory.data_path(name) / LOCK for name in keepers], KILL_S_MAX)

    # Helpers.

    def require_free_ports(self, state: ClusterState, nodes: Sequence[Node]) -> None:
        """Raises OperatorError that names the first port of these nodes that is in use, and its owner."""
        # A server keeps its port for a moment after its node was killed.
        self.wait_for_servers(state, [node.name for node in nodes])
        if conflicts := list(find_standard_port_conflicts(self.directory, state, nodes)):
            raise OperatorError("\n".join(conflicts))
        problem = _find_port_problem(state, nodes)
        if not problem:
            return
        if os.strerror(errno.EADDRNOTAVAIL) in problem:
            raise OperatorError(f"{problem}. No interface of this machine has the address {state.host}.")
        advice = "use `--port-base auto`"
        if not self.can_move_ports(state):
            advice = "start a new cluster with another --data-dir and `--port-base auto`; this one keeps its ports"
        raise OperatorError(f"{problem}. Free the port, or {advice}.")

    def _wait_for_exit(self, name: str, node: NodeState, within_s: float) -> bool:
        gone = processes.wait_for_exit(node.pid, node.start, within_s)
        child = self.children.get(name)
        if gone and child is not None and child.pid == node.pid:
            child.wait()
        return gone

    def log_tail(self, state: ClusterState, name: str) -> list[str]:
        return last_lines(self.directory.log_path(state.colocated_nodes(name)[0]), SHOWN_LOG_LINES)


def _find_port_problem(state: ClusterState, nodes: Sequence[Node]) -> str | None:
    """Returns the reason why the first unavailable port of the nodes cannot be used, or None."""
    for node in nodes:
        for name, port in node.service.ports.items():
            reason = port_unavailable_reason(node.host, node.ports[name], datagrams=port.has_datagrams)
            if reason is not None:
                return f"{reason} (wanted by {node.name} as its {name} port)"
    return next(iter(find_shared_port_conflicts(state, nodes)), None)
