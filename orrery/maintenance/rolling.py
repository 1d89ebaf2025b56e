"""Rolling restarts that never take a Raft quorum away from a service or from one of its shards.

A service whose leader can have data that no other member has defines `describe_unreplicated(node_dirs)` in
`operations/restart.py`. While it has such data, a restart of all its members stops them together.
"""

import time
from collections.abc import Sequence

from cluster.deployment.catalog import import_service_module, services_with_module
from orrery.cli.node_selection import find_leader
from orrery.monitoring.status import fetch_placement
from orrery.supervision.readiness import reject_old_nodes, unready_reason
from orrery.supervision.supervisor import POLL_S, ProgressCallback, Supervisor
from plugin.errors import OperatorError
from plugin.local.nodes import resolve_node
from plugin.local.state import ClusterState
from runtime.terminal import print_error


def rolling_restart(supervisor: Supervisor, names: Sequence[str], report: ProgressCallback, wait_s: float) -> None:
    """Restarts the nodes one process at a time, and waits until each is ready.

    Nodes that are down go first, because starting them can only help. A leader follows the other nodes of its service,
    so that the leadership moves only once. Raises OperatorError if a node does not become ready or if stopping it would
    cost its service the quorum.
    """
    state = supervisor.directory.require_state()
    reject_old_nodes(state)
    unique = dict.fromkeys(state.colocated_nodes(name)[0] for name in names)  # One node for each process.
    ordered = sorted(unique, key=lambda name: state.nodes[name].is_active)
    returning = [name for name in ordered if not state.nodes[name].is_active]
    for name in ordered:
        _require_quorum_without(state, name, returning)
    for service in dict.fromkeys(state.nodes[name].service for name in ordered if name not in returning):
        members = _quorum_members(state, service)
        needs_every_member = 0 < len(members) <= _quorum_size(members)
        if state.profile != "small" and needs_every_member:
            print_error(f"{service} has fewer than three members, so it is unavailable while one of them restarts")
    while ordered:
        service = state.nodes[ordered[0]].service
        members = _quorum_members(state, service)
        restarts_every_member = len(members) > 1 and set(members).issubset(ordered)
        if restarts_every_member and (data := _describe_unreplicated(supervisor, service, members)):
            print_error(f"{service} has {data} that a failover would lose, so its members restart together")
            restarted = members
            state = _restart_together(supervisor, members, report)
        else:
            name = _next_node(state, ordered)
            restarted = state.colocated_nodes(name)
            state = _restart(supervisor, name, report, wait_s)
        ordered = [other for other in ordered if other not in restarted]
        supervisor.wait_ready(state, restarted, report, within_s=wait_s)


def _describe_unreplicated(supervisor: Supervisor, service: str, members: Sequence[str]) -> str:
    """Returns a description of the data that only the service's leader has, or an empty string."""
    if service not in services_with_module("operations.restart"):
        return ""
    node_dirs = [supervisor.directory.data_path(member) for member in members]
    return str(import_service_module(service, "operations.restart").describe_unreplicated(node_dirs))


def _restart_together(supervisor: Supervisor, members: Sequence[str], report: ProgressCallback) -> ClusterState:
    """Stops all members before it starts any, so that none can replace the leader."""
    with supervisor.directory.locked_state() as state:
        supervisor.stop(state, members)
        for member in members:
            supervisor.start(member, report)
    return supervisor.directory.require_state()


def _next_node(state: ClusterState, pending: Sequence[str]) -> str:
    """Returns the first pending node, or another of its service if it is the leader."""
    first = pending[0]
    service = state.nodes[first].service
    peers = [name for name in pending[1:] if state.nodes[name].service == service]
    if peers and state.nodes[first].is_active and find_leader(state, service) == first:
        return peers[0]
    return first


def _restart(supervisor: Supervisor, name: str, report: ProgressCallback, wait_s: float) -> ClusterState:
    """Restarts a node as soon as a quorum of the other members is ready."""
    deadline_s = time.monotonic() + wait_s
    while True:
        # The check and the stop share the lock. Otherwise two commands could each stop one member.
        with supervisor.directory.locked_state() as state:
            _require_quorum_without(state, name, ())
            unready = _unready_peers(state, name) or _peers_needed_by_shards(state, name)
            is_late = time.monotonic() > deadline_s
            # A service without any ready member is already unavailable, and a restart may repair it.
            if not unready or (is_late and _is_unavailable(state, name)):
                supervisor.stop(state, [name])
                return supervisor.start(name, report)
        if is_late:
            raise _quorum_error(state, name, f"{', '.join(unready)} did not become ready", "See `orrery status`")
        report(name, f"waiting for {', '.join(unready)}", "")
        time.sleep(POLL_S)


def _quorum_members(state: ClusterState, service: str) -> list[str]:
    names = [name for name, node in state.nodes.items() if node.service == service]
    return names if resolve_node(state, names[0]).service.has_leader else []


def _quorum_size(members: Sequence[str]) -> int:
    return len(members) // 2 + 1


def _peers_needed_for_quorum(state: ClusterState, name: str) -> tuple[list[str], int]:
    """Returns the other members of the node's service, and how many of them must be available before it stops.

    The number is 0 if the node is down, if the quorum is already lost, or if no order of restarts could keep it.
    """
    members = _quorum_members(state, state.nodes[name].service)
    quorum = _quorum_size(members)
    active = [member for member in members if state.nodes[member].is_active]
    is_at_stake = name in active and len(active) >= quorum and len(members) > quorum
    peers = [member for member in members if member != name]
    needed = quorum if is_at_stake else 0
    return peers, needed


def _require_quorum_without(state: ClusterState, name: str, returning: Sequence[str]) -> None:
    """Raises OperatorError if the members other than `name` have no quorum. Those in `returning` count as up."""
    peers, needed = _peers_needed_for_quorum(state, name)
    active = [peer for peer in peers if peer in returning or state.nodes[peer].is_active]
    if len(active) < needed:
        down = [peer for peer in peers if peer not in active]
        verb = "are" if len(down) > 1 else "is"
        cause = f"{', '.join(down)} {verb} not running"
        raise _quorum_error(state, name, cause, f"Run `orrery start {' '.join(down)}` first")
    cuts = {frozenset(link) for link in state.cuts}
    most_reachable = 0
    for peer in active:
        reachable = [other for other in active if frozenset((peer, other)) not in cuts]
        most_reachable = max(most_reachable, len(reachable))
    if most_reachable < needed:
        raise _quorum_error(state, name, "the other members are partitioned", "Run `orrery heal` first")


def _unready_peers(state: ClusterState, name: str) -> list[str]:
    """Returns the unready peers that delay a restart of node `name`, or none if enough peers are ready."""
    peers, needed = _peers_needed_for_quorum(state, name)
    if not needed:
        return []
    active = [peer for peer in peers if state.nodes[peer].is_active]
    unready = [peer for peer in active if unready_reason(resolve_node(state, peer)) is not None]
    return unready if len(active) - len(unready) < needed else []


def _peers_needed_by_shards(state: ClusterState, name: str) -> list[str]:
    """Returns the peers whose replicas must catch up before node `name` stops, so that its shards keep a majority.

    Raises OperatorError if such a peer is not running.
    """
    if not resolve_node(state, name).service.has_placement or not state.nodes[name].is_active:
        return []
    members = _quorum_members(state, state.nodes[name].service)
    active = [resolve_node(state, member) for member in members if state.nodes[member].is_active]
    placement = fetch_placement(active)
    if placement is None:
        return []
    ready = {node.name for node in active if node.name == name or unready_reason(node) is None}
    down = set(members) - ready
    for shard in placement.shards:
        needed = shard.needed_without(name, down)
        if not needed:
            continue
        stopped = [peer for peer in needed if peer in members and not state.nodes[peer].is_active]
        if stopped:
            cause = f"shard {shard.group} has a replica on {stopped[0]}, which is not running"
            raise _quorum_error(state, name, cause, f"Run `orrery start {' '.join(stopped)}` first")
        return needed
    return []


def _is_unavailable(state: ClusterState, name: str) -> bool:
    members = _quorum_members(state, state.nodes[name].service)
    return all(not state.nodes[member].is_active or unready_reason(resolve_node(state, member)) for member in members)


def _quorum_error(state: ClusterState, name: str, cause: str, next_step: str) -> OperatorError:
    return OperatorError(
        f"cannot restart {name}: {state.nodes[name].service} would lose its quorum because {cause}. {next_step}."
    )
