"""The command `orrery up`."""

import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import Literal

from orrery.addresses.port_ranges import reserve_ports
from orrery.addresses.standard_ports import chosen_numbers, former_aws_port_holders
from orrery.cli.summary import StartProgress, format_summary
from orrery.configuration.dev_mode import require_insecure_for_dev_mode
from orrery.configuration.settings import Settings
from orrery.configuration.shared_settings import DEV
from orrery.maintenance.rolling import rolling_restart
from orrery.monitoring.status import StatusReport, collect_status
from orrery.project.binding import load_record, project_for_start, record_new_cluster
from orrery.project.environment import application_variables
from orrery.project.file import Project
from orrery.project.options import combine_options, parse_ports_option, require_safe_host
from orrery.project.overridden_tests import warn_about_overridden_tests
from orrery.project.port_guard import reject_other_servers
from orrery.project.seed import apply_create
from orrery.supervision import layout, processes
from orrery.supervision.owned_files import find_conflicts, hide_from_git
from orrery.supervision.supervisor import POLL_S, NodeFailed, Supervisor
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.resources import PartlyAppliedError
from runtime.terminal import colourize, print_error

WATCH_S = 1.0
"""Seconds between checks of the processes while `orrery up` runs in the foreground."""

REGISTERED_S_MAX = 5.0
"""The maximum time in seconds to wait until the registry lists the ready processes as healthy."""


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
    known = directory.load()
    keeps_tls = known is not None and bool(known.certificates) and supervisor.is_running_or_has_data(known)
    require_safe_host(host or layout.HOST, insecure=insecure, secure=secure or keeps_tls)
    project = project_for_start(directory, is_new=not supervisor.is_running_or_has_data(known))
    authenticates = users or secure or (known is not None and bool(known.users_keys_file or known.certificates))
    options = combine_options(
        project, services, profile, dev, parse_ports_option(ports), settings, authenticates=authenticates
    )
    changes = options.settings
    directory.create()
    if conflicts := find_conflicts(directory.root):
        raise OperatorError(
            f"{conflicts[0]} has the name of one of Orrery's files, which it overwrites or deletes; "
            "use a directory of its own as --data-dir"
        )
    hide_from_git(directory.root)
    running: list[str] = []
    try:
        with _raise_on_signals():
            with directory.locked(), ExitStack() as reservation:
                known = directory.load()
                running = supervisor.running_nodes(known) if known is not None else []
                previous = known.settings if known is not None else {}
                base = port_base if port_base != "auto" else None
                is_new = not supervisor.is_running_or_has_data(known)
                is_auto = port_base == "auto" or (port_base is None and is_new and options.ports is not None)
                if is_auto and supervisor.can_move_ports(known):
                    avoided = chosen_numbers(options.ports) | chosen_numbers(project.ports if project else None)
                    base = reservation.enter_context(reserve_ports(host or layout.HOST, layout.PORT_SPAN, avoided))
                profile = options.profile if is_new else profile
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
                )
                if known is not None and not known.dev:
                    require_insecure_for_dev_mode(state, insecure=insecure)
                if options.profile not in (None, state.profile):
                    print_error(f"warning: the cluster keeps the profile {state.profile} until `orrery reset`")
                if host not in (None, state.host):
                    print_error(f"warning: the cluster keeps the address {state.host}")
                may_seed = is_new or load_record(directory).seeded is not None
                if may_seed and project is not None and project.has_scripts:
                    reject_other_servers(project, directory, state)
                if is_new:
                    record_new_cluster(directory, project)
                has_work = bool(changes) or project is not None or known is None or state.services != known.services
                if running and not detach and not has_work:
                    raise OperatorError(
                        f"the cluster in {directory.root} is already running; see `orrery status`, `orrery logs -f` "
                        "and `orrery down`"
                    )
                started = _start_nodes(supervisor, state, known, changes)
                if changes:
                    directory.save(state)
                if known is not None and state.services != known.services:
                    supervisor.stop_console(state)  # A console of an earlier release fails on an unknown service.
                console = _start_console(supervisor, state)
            restarted = _apply_settings(supervisor, state, changes, previous, timeout)
            state = directory.require_state()
            headline = "is ready." if started else "is already running."
            if restarted:
                headline = f"is ready. Restarted {', '.join(restarted)} to apply the settings."
            found = wait_until_registered(directory, state, REGISTERED_S_MAX if started or restarted else 0.0)
            if project is not None:
                _apply_create(supervisor, state, project, keeps_running=detach or bool(running))
                _check_variables(directory, state, project)
            print(
                format_summary(directory, state, found, console, f"The cluster in {directory.root} {headline}"),
                flush=True,
            )
            if detach or running:
                return 0
            print(colourize("Ctrl-C stops the cluster.", "dim", sys.stdout), flush=True)
            return _monitor_foreground(directory, supervisor, state)
    except Interrupted:
        # A cluster that was running before this command keeps running.
        return 130 if running else _stop_cluster(directory, supervisor)


def _start_nodes(
    supervisor: Supervisor, state: ClusterState, known: ClusterState | None, changes: Settings
) -> list[str]:
    """Starts the nodes that are down, and returns their names.

    If a node fails, the services that existed before get their previous settings back, so that the next start succeeds.
    """
    existing = known.services if known is not None and supervisor.is_running_or_has_data(known) else []
    try:
        with StartProgress(state) as progress:
            return supervisor.start_all(state, progress.update)
    except OperatorError as error:
        previous = {} if known is None else known.settings
        changed = [each for each in changes if each in existing and state.settings.get(each) != previous.get(each)]
        if known is None or not changed or not isinstance(error.__cause__, NodeFailed):
            raise
        state.settings |= {service: known.settings.get(service, {}) for service in changed}
        supervisor.directory.save(state)
        raise OperatorError(
            f"{error}\nThe settings of {', '.join(changed)} were not changed; `orrery up` uses the previous ones."
        ) from error


def _apply_settings(
    supervisor: Supervisor, state: ClusterState, changes: Settings, previous: Settings, wait_s: float
) -> list[str]:
    """Restarts the nodes of the changed services that have pending settings, and returns their names.

    If a node fails with the new settings, this restores the `previous` ones and raises OperatorError.
    """
    directory = supervisor.directory
    affected = [name for name, node in state.nodes.items() if node.service in changes or DEV in changes]
    pending = [name for name in affected if layout.pending_settings(directory, state, name)]
    pending += [name for name in former_aws_port_holders(directory, state) if name not in pending]
    if not pending:
        return []
    try:
        with StartProgress(state, pending) as progress:
            rolling_restart(supervisor, pending, progress.update, wait_s)
    except NodeFailed as failure:
        with directory.locked_state() as failed:
            changed = [name for name in affected if not layout.pending_settings(directory, failed, name)]
            failed.settings = previous
            supervisor.stop(failed, [failure.node])
        try:
            rolling_restart(supervisor, changed, lambda *_: None, wait_s)
        except OperatorError as error:
            raise OperatorError(f"{failure}\nThe rollback to the previous settings also failed: {error}") from error
        raise OperatorError(f"{failure}\nThe cluster was rolled back to the previous settings.") from failure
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


def _check_variables(directory: ClusterDirectory, state: ClusterState, project: Project) -> None:
    """Warns if the variables of `orrery env` would make the tests use this cluster's development data."""
    with suppress(OperatorError):  # The commands that need an invalid value of `[env]` report it.
        cluster = client_variables_with_secrets(directory, state)
        warn_about_overridden_tests(project, application_variables(directory, state, project, cluster))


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
        found = collect_status(directory, state)
        has_registry = bool(found.registry.source or found.registry.problem)
        settled = not has_registry or all(row.health == "passing" for row in found.rows if row.pid)
        if settled or time.monotonic() > deadline_s:
            return found
        time.sleep(POLL_S)


def _monitor_foreground(directory: ClusterDirectory, supervisor: Supervisor, started: ClusterState) -> int:
    """Reports processes that exit, until all are stopped or a signal arrives."""
    # All were alive a moment ago, so one that has exited since then is reported too.
    lived = {name: node.pid for name, node in started.nodes.items()}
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
                lived[name] = node.pid
            elif lived.pop(name, None) is not None:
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
    child = supervisor.children.get(name)
    code = child.returncode if child is not None else None
    shown = "\n".join(f"  {name} | {line}" for line in supervisor.log_tail(state, name))
    print_error(f"{name} crashed (exit code {code}); `orrery start {name}` starts it again.\n{shown}")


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
    return 130


@contextmanager
def _raise_on_signals() -> Iterator[None]:

    def interrupt(number: int, frame: FrameType | None) -> None:
        raise Interrupted

    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    before = {number: signal.signal(number, interrupt) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
