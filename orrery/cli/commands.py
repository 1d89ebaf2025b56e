"""The commands that act on a local cluster. Each function is a command, and its arguments are the options."""

import sys
import time
from collections.abc import Sequence

from orrery.chaos import faults
from orrery.cli.node_selection import is_paused, select_all, select_leaders
from orrery.cli.summary import StartProgress
from orrery.maintenance.rolling import rolling_restart
from orrery.supervision.owned_files import remove_owned_files
from orrery.supervision.readiness import reject_old_nodes
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.nodes import resolve_node
from plugin.local.running import remove_from_list
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import Progress, print_error

KEPT_NAMES_MAX = 10


def down(directory: ClusterDirectory) -> int:
    """Stops all processes. It is not an error if none is running."""
    if directory.load() is None:
        print(f"There is no cluster in {directory.root}.")
        return 0
    with directory.locked_state() as state:
        if not _stop_all(Supervisor(directory), state):
            print("No process is running.")
    return 0


def reset(directory: ClusterDirectory, yes: bool) -> int:
    """Stops all processes and deletes the cluster's data."""
    from orrery.snapshots.store import snapshot_names

    supervisor = Supervisor(directory)
    state = directory.load()
    if state is None:
        print(f"There is no cluster in {directory.root}; nothing to wipe.")
        return 0
    running = supervisor.running_nodes(state)
    running_notice = f" It is running ({', '.join(running)}) and will be stopped." if running else ""
    if not confirm(f"This wipes all data of the cluster in {directory.root}.{running_notice}", yes=yes):
        return 1
    with directory.locked_state() as state:
        _stop_all(supervisor, state)
        kept = remove_owned_files(directory.root, [*state.nodes, *state.left])
    print(f"Wiped {directory.root}.")
    if snapshots := snapshot_names(directory):
        print(f"Kept the snapshots: {', '.join(snapshots)}")
    if kept:
        names = ", ".join(str(path.relative_to(directory.root)) for path in kept[:KEPT_NAMES_MAX])
        ellipsis = ", ..." if len(kept) > KEPT_NAMES_MAX else ""
        print(f"Kept files that Orrery did not create: {names}{ellipsis}")
    return 0


def confirm(what: str, *, yes: bool) -> bool:
    """Returns whether the user confirms an irreversible action. Raises OperatorError without a terminal."""
    if yes:
        return True
    if not sys.stdin.isatty():
        raise OperatorError(f"{what}\nPass --yes to confirm.", code=2)
    if input(f"{what} Continue? [y/N] ").strip().lower() in ("y", "yes"):
        return True
    print("Cancelled; nothing was changed.")
    return False


def stop(directory: ClusterDirectory, nodes: Sequence[str]) -> int:
    """Stops nodes concurrently. It is not an error if one is already stopped."""
    supervisor = Supervisor(directory)
    with directory.locked_state() as state:
        errors, resolved = _resolve_nodes(supervisor, state, select_all(state, nodes))
        running = supervisor.running_nodes(state)
        forced = supervisor.stop(state, resolved)
    for node in resolved:
        print(f"{_describe_process(state, node)} stopped." if node in running else f"{node} is not running.")
    for node in forced:
        print_error(f"{node} did not stop in time and was killed")
    return errors.code


def start(directory: ClusterDirectory, nodes: Sequence[str], wait: float) -> int:
    """Starts nodes, and returns 0 if all became ready. A node that still waits for its peers is left running."""
    supervisor = Supervisor(directory)
    started = []
    with directory.locked_state() as state:
        nodes = select_all(state, nodes, lambda node: not node.is_active)
        if not nodes:
            print("All of its nodes are already running.")
        errors, resolved = _resolve_nodes(supervisor, state, nodes)
        reject_old_nodes(state)
        with_colocated = [other for node in resolved for other in state.colocated_nodes(node)]
        progress = Progress(with_colocated)
        report = progress.update
        for node in resolved:
            with errors:
                supervisor.start(node, report)
                started.append(node)
    state = directory.require_state()
    if wait <= 0:
        progress.keep_line()
        return errors.code
    # Without the lock: when the whole cluster is down, these nodes wait for others that are yet to be started.
    deadline_s = time.monotonic() + wait
    for node in started:
        with errors:
            remaining_s = max(0.0, deadline_s - time.monotonic())
            colocated = state.colocated_nodes(node)
            if not supervisor.wait_ready(state, colocated, report, within_s=remaining_s, give_up=False):
                raise OperatorError(
                    f"{_describe_process(state, node)} is running, but is not ready after {wait:g} s; "
                    f"see `orrery status` and `orrery logs {node}`"
                )
    return errors.code


def restart(directory: ClusterDirectory, nodes: Sequence[str], wait: float, rolling: bool) -> int:
    """Restarts processes one at a time with this release. Stops at the first one that does not become ready."""
    supervisor = Supervisor(directory)
    state = directory.require_state()
    nodes = select_all(state, nodes)
    for node in nodes:
        resolve_node(state, node)
    targets = nodes or supervisor.running_nodes(state)
    progress = Progress(list(state.nodes))
    rolling_restart(supervisor, targets, progress.update, wait)
    if not nodes:
        with directory.locked_state() as state:
            supervisor.stop_console(state)
            supervisor.start_console(state)
    return 0


def kill(directory: ClusterDirectory, nodes: Sequence[str]) -> int:
    """Kills nodes with SIGKILL."""
    supervisor = Supervisor(directory)
    nodes = select_leaders(directory.require_state(), nodes)
    with directory.locked_state() as state:
        errors, resolved = _resolve_nodes(supervisor, state, nodes)
        for node in resolved:
            with errors:
                supervisor.kill(node)
                print(f"{_describe_process(state, node)} killed; `orrery start {node}` starts it again.")
    return errors.code


def pause(directory: ClusterDirectory, nodes: Sequence[str]) -> int:
    """Freezes nodes with SIGSTOP."""
    errors = _NodeErrorReporter()
    for node in dict.fromkeys(select_leaders(directory.require_state(), nodes)):
        with errors:
            faults.pause(directory, [node])
            print(f"{_describe_process(directory.require_state(), node)} paused; `orrery resume {node}` resumes it.")
    return errors.code


def resume(directory: ClusterDirectory, nodes: Sequence[str]) -> int:
    """Resumes paused nodes."""
    errors = _NodeErrorReporter()
    nodes = select_all(directory.require_state(), nodes, is_paused)
    if not nodes:
        print("None of its nodes is paused.")
    for node in dict.fromkeys(nodes):
        with errors:
            faults.resume(directory, [node])
            print(f"{_describe_process(directory.require_state(), node)} resumed.")
    return errors.code


def partition(directory: ClusterDirectory, sides: Sequence[str], one_way: bool) -> int:
    """Partitions the cluster into `sides`, each a comma-separated list of node names. Returns the exit code."""
    state = directory.require_state()
    groups = []
    for side in sides:
        names = [name for name in side.split(",") if name]
        groups.append(select_leaders(state, names))
    faults.partition(directory, groups, one_way=one_way)
    labels = [",".join(group) for group in groups]
    description = " | ".join(labels) if len(labels) > 1 else f"{labels[0]} | all others"
    print(f"{description}; `orrery heal` restores the links.")
    return 0


def heal(directory: ClusterDirectory, all_faults: bool = False) -> int:
    """Heals all network partitions and removes fault rules. With `all_faults`, also resumes and starts nodes, and waits
    until all are ready.
    """
    had_cuts = faults.heal_partitions(directory)
    print("All links are restored." if had_cuts else "No link was cut.", flush=True)
    _clear_fault_rules(directory, resumes_nodes=all_faults)
    if all_faults:
        supervisor = Supervisor(directory)
        with directory.locked_state() as state:
            paused = [name for name, node in state.nodes.items() if is_paused(node)]
            with StartProgress(state) as progress:
                started = supervisor.start_all(state, progress.update)
        for verb, names in (("Resumed", paused), ("Started", started)):
            if names:
                print(f"{verb} {', '.join(names)}.")
        print("All nodes are ready.")
    else:
        inactive = [name for name, node in directory.require_state().nodes.items() if not node.is_active]
        if inactive:
            print(f"Paused or down: {', '.join(inactive)}; `orrery heal --all` also resumes and starts nodes.")
    return 0


def _clear_fault_rules(directory: ClusterDirectory, *, resumes_nodes: bool) -> None:
    from orrery.faults.formatting import format_removal, warn_of_failures

    state = directory.require_state()
    removed = faults.clear_rules(directory, state)
    if removed.rules:
        print(format_removal(removed.rules), flush=True)
    # A paused node is reported only if it probably keeps a rule.
    reports_paused = bool(removed.rules) and not resumes_nodes
    failures = {name: why for name, why in removed.failures.items() if reports_paused or state.nodes[name].is_active}
    warn_of_failures(failures, "fault rules may remain on")


class _NodeErrorReporter:
    """A context manager that prints and suppresses one node's OperatorError, so that the command continues."""

    def __init__(self) -> None:
        self.code = 0
        """The command's exit code: the highest exit code among the reported errors, or 0 if there were none."""

    def __enter__(self) -> None:
        """Enters a block that operates on one node."""

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> bool:
        if not isinstance(error, OperatorError):
            return False
        print_error(str(error))
        self.code = max(self.code, error.code)
        return True


def _resolve_nodes(
    supervisor: Supervisor, state: ClusterState, nodes: Sequence[str]
) -> tuple[_NodeErrorReporter, list[str]]:
    """Returns an error reporter and `nodes` reduced to one per process. Prints an error for each unknown name."""
    errors = _NodeErrorReporter()
    resolved = []
    for node in dict.fromkeys(nodes):
        with errors:
            resolve_node(state, node)
            if not any(other in resolved for other in state.colocated_nodes(node)):
                resolved.append(node)
    return errors, resolved


def _describe_process(state: ClusterState, node: str) -> str:
    """Returns the node's name, followed by the nodes that share its process."""
    others = [other for other in state.colocated_nodes(node) if other != node]
    return f"{node} (with {', '.join(others)}, in one process)" if others else node


def _stop_all(supervisor: Supervisor, state: ClusterState) -> bool:
    """Stops all processes and prints their names. Returns False if none was running."""
    running = supervisor.running_nodes(state)
    try:
        forced = supervisor.stop(state, list(state.nodes))
    finally:
        had_console = supervisor.stop_console(state)
    remove_from_list(supervisor.directory)
    for name in running:
        print(f"{name}  {'killed because it did not stop in time' if name in forced else 'stopped'}")
    if had_console and not running:
        print("console  stopped")
    return bool(running) or had_console
