"""The command `orrery up`."""

import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from types import FrameType
from typing import Literal

from cluster.spec import AWS_SHARED_REGIONS
from orrery.addresses.port_ranges import reserve_ports
from orrery.addresses.standard_ports import chosen_numbers, former_aws_port_holders
from orrery.cli.summary import StartProgress, format_summary
from orrery.configuration.dev_mode import require_insecure_for_dev_mode
from orrery.configuration.settings import Settings
from orrery.configuration.shared_settings import AWS, DEV
from orrery.maintenance.rolling import rolling_restart
from orrery.monitoring.status import StatusReport, collect_status
from orrery.project.binding import load_record, project_for_start, record_new_cluster
from orrery.project.file import Project
from orrery.project.options import ClusterOptions, combine_options, parse_ports_option, require_safe_host
from orrery.project.port_guard import reject_other_servers
from orrery.project.removed_options import FileChanges
from orrery.project.seed import apply_create
from orrery.supervision import layout, processes
from orrery.supervision.owned_files import find_conflicts, hide_from_git
from orrery.supervision.readiness import NodeFailed
from orrery.supervision.supervisor import POLL_S, Supervisor
from plugin.errors import OperatorError
from plugin.local.nodes import report_held_deliveries
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.resources import PartlyAppliedError
from runtime.terminal import colourize, print_error

WATCH_S = 1.0
"""Seconds between checks of the processes while `orrery up` runs in the foreground."""

REGISTERED_S_MAX = 5.0
"""The maximum time in seconds to wait until the registry lists the ready processes as healthy."""

_INTERRUPTED_EXIT_CODE = 130
"""The exit code that shells use for a command that Ctrl-C ended."""


class Interrupted(KeyboardInterrupt):
    """The process received SIGINT, SIGTERM or SIGHUP. An event loop passes this base class on to its caller."""


def up(
    directory: ClusterDirectory,
    *,
    services: str | None,
    port_base: int | Literal["auto"] | None,
    detach: bool,
    profile: str | None,
    host: str | None,
    insecure: bool,
    secure: bool,
    timeout: float,
    settings: Sequence[str] = (),
    users: bool = False,
    dev: bool | None = None,
    ports: str | None = None,
) -> int:
    """Starts the nodes that are down, applies settings, and prints a summary.

    Without `detach`, it then stays in the foreground until it is interrupted, unless the cluster was already running.
    """
    supervisor = Supervisor(directory, ready_s_max=timeout)
    stored = directory.load()
    keeps_tls = stored is not None and bool(stored.certificates) and supervisor.is_running_or_has_data(stored)
    require_safe_host(host or layout.HOST, insecure=insecure, secure=secure or keeps_tls)
    project = project_for_start(directory, is_new=not supervisor.is_running_or_has_data(stored))
    has_stored_authentication = stored is not None and bool(stored.users_keys_file or stored.certificates)
    authenticates = users or secure or has_stored_authentication
    options = combine_options(
        project, services, profile, dev, parse_ports_option(ports), settings, authenticates=authenticates
    )
    _prepare_directory(directory)
    running: list[str] = []
    try:
        with _raise_on_signals():
            with directory.locked(), ExitStack() as reservation:
                stored = directory.load()  # Another command may have changed the state before this one took the lock.
                running = supervisor.running_nodes(stored) if stored is not None else []
                previous_settings = stored.settings if stored is not None else {}
                base = port_base if port_base != "auto" else None
                is_new = not supervisor.is_running_or_has_data(stored)
                is_new_with_standard_ports = is_new and options.ports is not None
                picks_port_base = port_base == "auto" or (port_base is None and is_new_with_standard_ports)
                if picks_port_base and supervisor.can_move_ports(stored):
                    project_ports = project.ports if project else None
                    avoided = chosen_numbers(options.ports) | chosen_numbers(project_ports)
                    base = reservation.enter_context(reserve_ports(host or layout.HOST, layout.PORT_SPAN, avoided))
                profile = options.profile if is_new else profile
                file_changes = None
                if project is not None:
                    file_changes = FileChanges(directory, stored, project, options)
                    options = file_changes.options
                changes = options.settings
                state = supervisor.prepare_state(
                    options.services,
                    host,
                    base,
                    profile,
                    secure,
                    changes,
                    users=users,
                    dev=options.dev,
                    ports=options.ports,
                    removed_settings=options.removed_settings,
                )
                if stored is not None and not stored.dev:
                    require_insecure_for_dev_mode(state, insecure=insecure)
                _warn_about_ignored_options(state, options.profile, host)
                may_seed = is_new or load_record(directory).seeded is not None
                if may_seed and project is not None and project.has_scripts:
                    reject_other_servers(project, directory, state)
                if is_new:
                    record_new_cluster(directory, project)
                if file_changes is not None:
                    file_changes.record_start()
                changes_services = stored is not None and state.services != stored.services
                has_work = bool(changes) or project is not None or stored is None or changes_services
                if running and not detach and not has_work:
                    raise OperatorError(
                        f"the cluster in {directory.root} is already running; see `orrery status`, `orrery logs -f` "
                        "and `orrery down`"
                    )
                started = _start_nodes(supervisor, state, stored, changes)
                if changes:
                    directory.save(state)
                if changes_services:
                    supervisor.stop_console(state)  # A console of an earlier release fails on an unknown service.
                console = _start_console(supervisor, state)
            restarted = _apply_settings(supervisor, state, options, previous_settings, timeout)
            if file_changes is not None:
                file_changes.record_success()
            state = directory.require_state()
            registration_wait_s = REGISTERED_S_MAX if started or restarted else 0.0
            report = wait_until_registered(directory, state, registration_wait_s)
            if project is not None:
                _apply_create(supervisor, state, project, keeps_running=detach or bool(running))
            headline = _format_headline(directory, started, restarted)
            report_held_deliveries(state)
            print(format_summary(directory, state, report, console, headline), flush=True)
            if detach or running:
                return 0
            print(colourize("Ctrl-C stops the cluster.", "dim", sys.stdout), flush=True)
            return _monitor_foreground(directory, supervisor, state)
    except Interrupted:
        # A cluster that was running before this command keeps running.
        return _INTERRUPTED_EXIT_CODE if running else _stop_cluster(directory, supervisor)


def _prepare_directory(directory: ClusterDirectory) -> None:
    """Creates the cluster directory. Raises OperatorError if Orrery would overwrite another file in it."""
    directory.create()
    if conflicts := find_conflicts(directory.root):
        raise OperatorError(
            f"{conflicts[0]} has the name of one of Orrery's files, which it overwrites or deletes; "
            "use a directory of its own as --data-dir"
        )
    hide_from_git(directory.root)


def _warn_about_ignored_options(state: ClusterState, profile: str | None, host: str | None) -> None:
    if profile not in (None, state.profile):
        print_error(f"warning: the cluster keeps the profile {state.profile} until `orrery reset`")
    if host not in (None, state.host):
        print_error(f"warning: the cluster keeps the address {state.host}")


def _format_headline(directory: ClusterDirectory, started: Sequence[str], restarted: Sequence[str]) -> str:
    if restarted:
        return f"The cluster in {directory.root} is ready. Restarted {', '.join(restarted)} to apply the settings."
    if started:
        return f"The cluster in {directory.root} is ready."
    return f"The cluster in {directory.root} is already running."


def _start_nodes(
    supervisor: Supervisor, state: ClusterState, stored: ClusterState | None, changes: Settings
) -> list[str]:
    """Starts the nodes that are down, and returns their names.

    If a node fails, the services that existed before get their previous settings back, so that the next start succeeds.
    """
    existing_services = []
    if stored is not None and supervisor.is_running_or_has_data(stored):
        existing_services = stored.services
    try:
        with StartProgress(state) as progress:
            return supervisor.start_all(state, progress.update)
    except OperatorError as error:
        failure = error.__cause__
        if stored is None or not isinstance(failure, NodeFailed):
            raise
        candidates = [service for service in changes if service in existing_services]
        changed = [service for service in candidates if state.settings.get(service) != stored.settings.get(service)]
        if not changed:
            raise
        state.settings |= {service: stored.settings.get(service, {}) for service in changed}
        supervisor.directory.save(state)
        outcome = f"The settings of {', '.join(changed)} were not changed; `orrery up` uses the previous ones."
        raise OperatorError(failure.add_outcome(outcome)) from error


def _apply_settings(
    supervisor: Supervisor, state: ClusterState, options: ClusterOptions, previous: Settings, wait_s: float
) -> list[str]:
    """Restarts the nodes of the changed services that have pending settings, and returns their names.

    If a node fails with the new settings, this restores the `previous` ones and raises OperatorError.
    """
    directory = supervisor.directory
    changes = options.settings
    removed = [path for paths in options.removed_settings.values() for path in paths]

    def is_pending(current: ClusterState, name: str) -> bool:
        has_removed_setting = layout.has_outdated_values(directory, current, name, removed)
        return has_removed_setting or bool(layout.pending_settings(directory, current, name))

    affects_all = DEV in changes or AWS_SHARED_REGIONS in changes.get(AWS, ())
    affected = [name for name, node in state.nodes.items() if affects_all or node.service in changes]
    pending = [name for name in affected if is_pending(state, name)]
    pending += [name for name in former_aws_port_holders(directory, state) if name not in pending]
    if not pending:
        return []
    try:
        with StartProgress(state, pending) as progress:
            rolling_restart(supervisor, pending, progress.update, wait_s)
    except NodeFailed as failure:
        with directory.locked_state() as failed_state:
            # Nodes without pending settings already have the new ones, so the rollback must restart them.
            changed = [name for name in affected if not is_pending(failed_state, name)]
            failed_state.settings = previous
            supervisor.stop(failed_state, [failure.node])
        try:
            rolling_restart(supervisor, changed, lambda *_: None, wait_s)
        except OperatorError as error:
            outcome = f"The rollback to the previous settings also failed: {error}"
            raise OperatorError(failure.add_outcome(outcome)) from error
        raise OperatorError(failure.add_outcome("The cluster was rolled back to the previous settings.")) from failure
    return pending


def _apply_create(supervisor: Supervisor, state: ClusterState, project: Project, *, keeps_running: bool) -> None:
    """Applies `[create]`. After a failure, a cluster that this command would have supervised is stopped."""
    try:
        apply_create(supervisor.directory, state, project)
    except OperatorError as error:
        if not keeps_running:
            _stop_cluster(supervisor.directory, supervisor)
        outcome = "is running" if keeps_running else "was stopped"
        advice = "The next `orrery up` retries what failed."
        if isinstance(error.__cause__, PartlyAppliedError):
            advice = "The file may be partly applied, so run `orrery reset`, which deletes all data, and `orrery up`."
        raise OperatorError(f"{error}\nThe cluster {outcome}. {advice}") from error


def _start_console(supervisor: Supervisor, state: ClusterState) -> str:
    """Returns the console's address, or an empty string if it cannot start. The cluster works without it."""
    try:
        return supervisor.start_console(state)
    except OperatorError as error:
        print_error(str(error))
        return ""


def wait_until_registered(directory: ClusterDirectory, state: ClusterState, within_s: float) -> StatusReport:
    """Returns the cluster's status as soon as the registry lists all nodes as healthy, or after `within_s`."""
    deadline_s = time.monotonic() + within_s
    while True:
        report = collect_status(directory, state)
        has_registry = bool(report.registry.source or report.registry.problem)
        settled = not has_registry or all(row.health == "passing" for row in report.rows if row.pid)
        if settled or time.monotonic() > deadline_s:
            return report
        time.sleep(POLL_S)


def _monitor_foreground(directory: ClusterDirectory, supervisor: Supervisor, started: ClusterState) -> int:
    """Reports processes that exit, until all are stopped or a signal arrives."""
    # All were alive a moment ago, so one that has exited since then is reported too.
    live_pids = {name: node.pid for name, node in started.nodes.items()}
    while True:
        time.sleep(WATCH_S)
        processes.reap_children()
        state = directory.load()
        if state is None:
            print("The cluster was wiped by another command.")
            return 0
        alive = supervisor.running_nodes(state)
        for name, node in state.nodes.items():
            if name in alive:
                live_pids[name] = node.pid
                continue
            exited_pid = live_pids.pop(name, None)
            if exited_pid is not None:
                _report_exit(supervisor, state, name)
        if not alive and all(node.desired == "stopped" for node in state.nodes.values()):
            supervisor.stop_console(state)
            print("The cluster was stopped by another command.")
            return 0


def _report_exit(supervisor: Supervisor, state: ClusterState, name: str) -> None:
    desired = state.nodes[name].desired
    if desired != "running":
        print(f"{name} was {desired} by another command.", flush=True)
        return
    code = supervisor.exit_code(name)
    log_tail = "\n".join(f"  {name} | {line}" for line in supervisor.log_tail(state, name))
    print_error(f"{name} crashed (exit code {code}); `orrery start {name}` starts it again.\n{log_tail}")


def _stop_cluster(directory: ClusterDirectory, supervisor: Supervisor) -> int:
    """Stops all processes. A second Ctrl-C is ignored, because the stop has a timeout."""
    print("\nStopping.", flush=True)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with directory.locked():
        state = directory.load()
        if state is not None:
            for name in supervisor.stop(state, list(state.nodes)):
                print_error(f"{name} did not stop in time and was killed")
            supervisor.stop_console(state)
    return _INTERRUPTED_EXIT_CODE


@contextmanager
def _raise_on_signals() -> Iterator[None]:

    def interrupt(number: int, frame: FrameType | None) -> None:
        raise Interrupted

    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    previous_handlers = {number: signal.signal(number, interrupt) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)
