"""Resolves the service names that commands accept in place of node names, as in `orrery kill cache`."""

import time
from collections.abc import Callable, Sequence

from cluster.deployment.catalog import SERVICES, service_name
from orrery.monitoring.status import fetch_process_info
from orrery.supervision.supervisor import POLL_S
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive
from plugin.local.nodes import resolve_node
from plugin.local.state import ClusterState, NodeState

ELECTION_S_MAX = 5.0
"""The maximum time in seconds to wait for a leader."""


def find_leader(state: ClusterState, service: str) -> str | None:
    """Returns the node that leads a replicated service, or None during an election."""
    names = _nodes_of(state, service)
    # A partitioned leader keeps its role until its election timeout expires.
    cuts = {frozenset(link) for link in state.cuts}
    leaders = []
    for name in names:
        if not state.nodes[name].is_active:
            continue
        reachable = [peer for peer in names if frozenset((name, peer)) not in cuts]
        has_quorum = len(reachable) > len(names) // 2
        if has_quorum and fetch_process_info(resolve_node(state, name)).role == "leader":
            leaders.append(name)
    return leaders[0] if len(leaders) == 1 else None


def select_leaders(state: ClusterState, names: Sequence[str]) -> list[str]:
    """Replaces each service with its leader, or with its first running node if it is not replicated, and prints the
    choice. Raises OperatorError.
    """
    return [_choose_node(state, service_name(name)) if _nodes_of(state, name) else name for name in names]


def select_all(
    state: ClusterState, names: Sequence[str], is_wanted: Callable[[NodeState], bool] = lambda node: True
) -> list[str]:
    """Replaces each service with those of its nodes that are wanted."""
    selected = []
    for name in names:
        nodes = _nodes_of(state, name)
        if nodes:
            selected += [node for node in nodes if is_wanted(state.nodes[node])]
        else:
            selected.append(name)
    return selected


def is_paused(node: NodeState) -> bool:
    """Returns whether the node's process exists and is suspended."""
    return is_alive(node.pid, node.start) and not node.is_active


def _nodes_of(state: ClusterState, service: str) -> list[str]:
    return [name for name, node in state.nodes.items() if node.service == service_name(service)]


def _choose_node(state: ClusterState, service: str) -> str:
    names = _nodes_of(state, service)
    if len(names) == 1:
        return names[0]
    active = [name for name in names if state.nodes[name].is_active]
    if not active:
        raise OperatorError(f"no node of {service} is running; `orrery start {service}` starts them")
    if not SERVICES[service].has_leader:
        print(f"{service} has no leader; {active[0]} is its first running node.")
        return active[0]
    deadline_s = time.monotonic() + ELECTION_S_MAX
    while (leader := find_leader(state, service)) is None:
        if time.monotonic() > deadline_s:
            raise OperatorError(f"{service} has no leader now; name one of its nodes: {', '.join(active)}")
        time.sleep(POLL_S)
    print(f"{leader} is the leader of {service}.")
    return leader
