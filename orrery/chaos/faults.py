"""Faults of a local cluster that last until they are healed: paused processes, network partitions and fault rules.

The supervisor implements `kill` and `start`. `orrery up` heals all faults.
"""

import signal
import time
from collections.abc import Collection, Iterable, Sequence
from itertools import chain, permutations, product
from typing import TYPE_CHECKING

import msgspec

from orrery.supervision import processes
from plugin.errors import OperatorError
from plugin.local.liveness import is_process_suspended
from plugin.local.nodes import cluster_nodes, resolve_node
from plugin.local.state import ClusterDirectory, ClusterState, write_atomically
from runtime.real.cut_links import POLL_INTERVAL_S, BlockedPorts

if TYPE_CHECKING:
    from cluster.pipeline.faults.distribution import RuleList

POLL_MARGIN_S = 0.2
"""Extra seconds allowed for a process to poll its file of cut links."""
PAUSE_TIMEOUT_S = 5.0


def pause(directory: ClusterDirectory, names: Sequence[str]) -> None:
    """Suspends nodes with SIGSTOP. Their connections stay open, as on a hung machine."""
    with directory.locked_state() as state:
        paused = _signal_nodes(state, names, signal.SIGSTOP)
        deadline_s = time.monotonic() + PAUSE_TIMEOUT_S
        while not all(is_process_suspended(pid) for pid in paused) and time.monotonic() < deadline_s:
            time.sleep(0.01)


def resume(directory: ClusterDirectory, names: Sequence[str]) -> None:
    """Resumes the processes of paused nodes."""
    with directory.locked_state() as state:
        _signal_nodes(state, names, signal.SIGCONT)


def _signal_nodes(state: ClusterState, names: Sequence[str], number: signal.Signals) -> list[int]:
    """Sends a signal to the nodes and returns their process ids. Raises OperatorError."""
    for name in names:
        resolve_node(state, name)
        if not processes.signal_tree(state.nodes[name].pid, state.nodes[name].start, number):
            raise OperatorError(f"{name} is not running; `orrery start {name}` starts it")
    pids = [state.nodes[name].pid for name in names]
    return [pid for pid in pids if pid is not None]


def partition(directory: ClusterDirectory, sides: Sequence[Collection[str]], *, one_way: bool = False) -> None:
    """Cuts the links between nodes on different sides, and keeps existing cuts.

    If only one side is given, isolates it from all other nodes. With `one_way`, drops only traffic from the first side.
    Clients still reach every node. The partition persists across node restarts.
    """
    with directory.locked_state() as state:
        for name in chain.from_iterable(sides):
            resolve_node(state, name)
        if len(sides) == 1:
            others = [name for name in state.nodes if name not in sides[0]]
            sides = [sides[0], others]
        names = list(chain.from_iterable(sides))
        has_duplicates = len(set(names)) != len(names)
        has_empty_side = not all(sides)
        if has_duplicates or has_empty_side:
            raise OperatorError("each side needs at least one node, and a node can be on only one side", code=2)
        side_pairs = [(sides[0], side) for side in sides[1:]] if one_way else permutations(sides, 2)
        cuts = list(state.cuts)
        for sources, targets in side_pairs:
            cuts += product(sources, targets)
        state.cuts = list(dict.fromkeys(cuts))
        _publish_cut_links(directory, state)


def heal_partitions(directory: ClusterDirectory) -> bool:
    """Restores all links. Returns False if none was cut."""
    with directory.locked_state() as state:
        was_cut = bool(state.cuts)
        state.cuts = []
        _publish_cut_links(directory, state)
    return was_cut


def clear_rules(directory: ClusterDirectory, state: ClusterState) -> "RuleList":
    """Removes the fault rules of the running nodes. A paused node keeps its rules, and is reported as a failure."""
    from orrery.faults.client import local_client  # Most commands do not need its imports.

    return local_client(directory, state).clear()


def lift_space_limits(directory: ClusterDirectory, nodes: Iterable[str]) -> None:
    """Removes the free-space limit that `full_disks.fill` set."""
    for node in nodes:
        directory.space_limit_path(node).unlink(missing_ok=True)


def heal_all(directory: ClusterDirectory, state: ClusterState) -> None:
    """Restores all links, lifts space limits, resumes paused nodes and removes fault rules. Requires the cluster
    directory lock.
    """
    lift_space_limits(directory, state.nodes)
    running = [node for node in state.nodes.values() if processes.resume_if_paused(node.pid, node.start)]
    if running:
        clear_rules(directory, state)
    if state.cuts:
        state.cuts = []
        _publish_cut_links(directory, state)


def _publish_cut_links(directory: ClusterDirectory, state: ClusterState) -> None:
    """Writes each node's file of cut links, and waits long enough for the processes to read it."""
    ports = {node.name: frozenset(node.ports.values()) for node in cluster_nodes(state)}
    for name in state.nodes:
        target_ports = [ports[target] for source, target in state.cuts if source == name]
        source_ports = [ports[source] for source, target in state.cuts if target == name]
        links = BlockedPorts(frozenset().union(*target_ports), frozenset().union(*source_ports))
        write_atomically(directory.partition_rules_path(name), msgspec.json.encode(links).decode())
    directory.save(state)
    time.sleep(POLL_INTERVAL_S + POLL_MARGIN_S)
