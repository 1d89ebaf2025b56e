"""`orrery status`: the state and problems of each node."""

import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

import msgspec

from cluster.clock.messages import format_offset
from cluster.deployment.catalog import SERVICES
from cluster.deployment.topology import Node
from cluster.pipeline.faults.messages import RULES_NOTICE
from orrery.cli.logs import find_exit_cause
from orrery.monitoring.placement_status import (
    PlacementStatus,
    TableCopy,
    missing_message,
    move_messages,
    newest_placement,
    placement_rows,
    unavailable_message,
)
from orrery.monitoring.registry_health import RegistryHealth, fetch_registry_health
from orrery.supervision.layout import pending_settings
from orrery.supervision.readiness import unready_reason
from plugin.admin_client import Unreachable, admin_request
from plugin.local.liveness import is_alive, is_process_suspended
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.decode_errors import DECODE_ERRORS
from runtime.terminal import MULTILINE_WHITESPACE, escape_unprintable, format_elapsed, format_table
from runtime.toml_writer import Value

CONCURRENT_REQUESTS_MAX = 16
VOTING_ROLES = ("leader", "follower")
DEV_MODE_NOTICE = "Development mode is on: any AWS credentials act as root."


@dataclass(frozen=True, slots=True)
class InjectedFaults:
    """The injected faults of a process, which last until `orrery resume` or `orrery heal`."""

    paused: bool
    cut_to: list[str]
    """The nodes that do not receive this node's traffic."""


class ProcessInfo(msgspec.Struct, frozen=True):
    """A process's response to `/info`. The fields have their defaults if it does not respond."""

    pid: int | None = None
    role: str = ""
    uptime_s: float = 0.0
    data_dir: str = ""
    notices: list[str] = []
    replicas: list[str] = []
    missing_replicas: list[str] = []
    placement: PlacementStatus | None = None
    placement_table: TableCopy | None = None
    clock_offset_s: float = 0.0


_decode_process_info = msgspec.json.Decoder(ProcessInfo).decode


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusRow:
    """A process, as `status --json` shows it. The names and types are a contract with scripts."""

    service: str
    node: str
    pid: int | None
    """The process ID, or None if the process is not running."""
    state: str
    """`running`: alive and ready. `unready`: alive. `stopped`, `killed`: by the operator. `crashed`: exited
    unexpectedly. `away`: unreachable, in a cluster discovered through `--registry`.
    """
    role: str
    """The Raft role, such as `leader`; empty if the process is not running or the service has no roles."""
    endpoints: dict[str, str]
    data_dir: str
    uptime_s: float
    health: str = ""
    """The health in the registry: `passing`, `warning` or `critical`; empty if unavailable."""
    health_age_s: float = 0.0
    """The age of `health` in seconds, or 0 if it is current. The registry gets no updates while kv has no quorum."""
    problem: str
    """One line: the cause of a crash, or the reason why the process is not ready; otherwise empty."""
    notices: list[str]
    """Warnings from a process that may still be ready, one sentence each."""
    majority: bool | None = None
    """Whether the service and each of its shards have a quorum and a leader. None without Raft members."""
    replicas: list[str] = field(default_factory=list)
    """The nodes that should hold the service's Raft replicas. Empty if it has none, or if no member responds."""
    missing_replicas: list[str] = field(default_factory=list)
    """The nodes in `replicas` that do not count in a quorum: they are down, are catching up, or have been removed."""
    placement: PlacementStatus | None = None
    """The nodes of each shard of the service, or None if its replicas do not move."""
    faults: InjectedFaults
    pending_settings: dict[str, Value] = field(default_factory=dict)
    """Settings from `orrery up --set` that the running process gets at its next start."""


@dataclass(frozen=True, slots=True)
class StatusReport:
    """The cluster's status, as reported by the processes and by the registry."""

    rows: list[StatusRow]
    registry: RegistryHealth
    clock_offset_s: float = 0.0

    @property
    def nodes_with_fault_rules(self) -> list[str]:
        return [row.node for row in self.rows if RULES_NOTICE in row.notices]


def collect_status(directory: ClusterDirectory, state: ClusterState) -> StatusReport:
    """Queries all processes and the registry concurrently."""
    nodes = cluster_nodes(state)
    responsive = [
        name
        for name, node in state.nodes.items()
        if node.pid is not None and is_alive(node.pid, node.start) and not is_process_suspended(node.pid)
    ]
    with ThreadPoolExecutor(CONCURRENT_REQUESTS_MAX) as pool:
        pending_health = pool.submit(fetch_registry_health, nodes, responsive)
        reports = list(pool.map(lambda node: _status_row(directory, state, node), nodes))
        report = with_health_and_quorum(with_placement(reports), pending_health.result())
    return replace(report, clock_offset_s=max((info.clock_offset_s for _, info in reports), default=0.0))


def with_placement(reports: Sequence[tuple[StatusRow, ProcessInfo]]) -> list[StatusRow]:
    """Returns the rows, each with the placement of its service."""
    infos_by_service: dict[str, dict[str, ProcessInfo]] = {}
    for row, info in reports:
        infos_by_service.setdefault(row.service, {})[row.node] = info
    placements = {service: placement_of(infos) for service, infos in infos_by_service.items()}
    return [replace(row, placement=placements[row.service]) for row, _ in reports]


def placement_of(infos: dict[str, ProcessInfo]) -> PlacementStatus | None:
    """Returns the placement of a service's shards, given the information of its nodes by name."""
    placement = newest_placement(info.placement or info.placement_table for info in infos.values())
    if placement is None:
        return None
    live_nodes = {node for node, info in infos.items() if info.pid is not None}
    return placement.with_live_nodes(live_nodes)


def fetch_placement(nodes: Sequence[Node]) -> PlacementStatus | None:
    """Asks some nodes of one service for the placement of its shards. The other nodes count as unavailable."""
    with ThreadPoolExecutor(CONCURRENT_REQUESTS_MAX) as pool:
        infos = pool.map(fetch_process_info, nodes)
        return placement_of({node.name: info for node, info in zip(nodes, infos, strict=True)})


def with_health_and_quorum(rows: list[StatusRow], registry: RegistryHealth) -> StatusReport:
    """Adds the registry's health status and each service's quorum and replica status to the rows."""
    rows = _with_service_replicas(rows)
    majorities = {row.service: _has_majority(row.service, rows) for row in rows if SERVICES[row.service].has_members}
    age_s = round(registry.age_s, 1)
    rows = [
        replace(
            row,
            health=registry.by_node.get(row.node, ""),
            health_age_s=age_s if row.node in registry.by_node else 0.0,
            majority=majorities.get(row.service),
        )
        for row in rows
    ]
    return StatusReport(rows, registry)


def _with_service_replicas(rows: list[StatusRow]) -> list[StatusRow]:
    """Returns the rows with the replicas of their service, in place of those that each process has reported."""
    services = {row.service for row in rows}
    replicas_by_service = {service: _service_replicas(service, rows) for service in services}
    updated = []
    for row in rows:
        replicas, missing = replicas_by_service[row.service]
        updated.append(replace(row, replicas=replicas, missing_replicas=missing))
    return updated


def _status_row(directory: ClusterDirectory, state: ClusterState, node: Node) -> tuple[StatusRow, ProcessInfo]:
    node_state = state.nodes[node.name]
    alive = is_alive(node_state.pid, node_state.start)
    paused = alive and node_state.pid is not None and is_process_suspended(node_state.pid)
    problem = ""
    info = ProcessInfo()
    if paused:
        # A request to a paused process would only time out.
        process_state = "unready"
        problem = f"it is paused; `orrery resume {node.name}` resumes it"
    elif alive:
        problem = unready_reason(node) or ""
        process_state = "unready" if problem else "running"
        info = fetch_process_info(node)
    else:
        process_state = "crashed" if node_state.desired == "running" else node_state.desired
        if process_state == "crashed":
            log = directory.log_path(state.colocated_nodes(node.name)[0])
            cause = find_exit_cause(log, node_state.started_wall_s)
            problem = cause or "its log shows no error; it may have been killed by a user or for lack of memory"
    row = StatusRow(
        service=node_state.service,
        node=node.name,
        pid=node_state.pid if alive else None,
        state=process_state,
        role=info.role,
        endpoints=dict(node.endpoints),
        data_dir=str(directory.data_path(node.name)),
        uptime_s=round(max(0.0, time.time() - node_state.started_wall_s), 1) if alive else 0.0,
        problem=problem,
        notices=info.notices,
        replicas=info.replicas,
        missing_replicas=info.missing_replicas,
        faults=InjectedFaults(paused, [target for source, target in state.cuts if source == node.name]),
        pending_settings=pending_settings(directory, state, node.name) if alive else {},
    )
    return row, info


def _has_majority(service: str, rows: list[StatusRow]) -> bool:
    placement = _service_placement(service, rows)
    has_leader = any(row.role == "leader" for row in rows if row.service == service)
    has_leaderless_shard = placement is not None and bool(placement.leaderless)
    return has_quorum(service, rows) and has_leader and not has_leaderless_shard


def _service_placement(service: str, rows: list[StatusRow]) -> PlacementStatus | None:
    return next((row.placement for row in rows if row.service == service), None)


def _service_replicas(service: str, rows: list[StatusRow]) -> tuple[list[str], list[str]]:
    """Returns the nodes that should hold a service's replicas and the missing ones, from its members' reports."""
    rows = [row for row in rows if row.service == service]
    reports = [row for row in rows if row.replicas]
    if not reports:
        return [], []
    # A follower or a partitioned member may not know the latest membership change.
    report = max(reports, key=lambda row: (row.state == "running", row.role == "leader"))
    voting = {row.node for row in rows if row.role in VOTING_ROLES}.difference(report.missing_replicas)
    return report.replicas, [node for node in report.replicas if node not in voting]


def _replica_roles(service: str, rows: list[StatusRow]) -> list[str]:
    """Returns the roles of a service's nodes, except those that hold no replica."""
    service_rows = [row for row in rows if row.service == service]
    return [row.role for row in service_rows if not row.replicas or row.node in row.replicas]


def _count_participating_members(roles: list[str]) -> int:
    return sum(role in VOTING_ROLES for role in roles)


def fetch_process_info(node: Node) -> ProcessInfo:
    """Returns a process's `/info`, or the defaults if it does not respond."""
    with suppress(Unreachable, *DECODE_ERRORS):
        status, body, _ = admin_request(
            node.host, node.ports["admin"], "/info", timeout_s=1.0, tls=node.client_certificate
        )
        if status == 200:
            return _decode_process_info(body)
    return ProcessInfo()


def format_status(report: StatusReport) -> str:
    """Formats the report: the table, the problems, and the source of the health column."""
    placements = {row.service: row.placement for row in report.rows if row.placement is not None}
    parts = [_format_table(report.rows)]
    cells = [cell for placement in placements.values() for cell in placement_rows(placement)]
    if cells:
        parts.append(format_table(("NODE", "ZONE", "REPLICAS", "LEADERS", "SIZE", "MOVES"), cells, sys.stdout))
    problems = _list_problems(report, placements)
    if problems:
        parts.append(escape_unprintable("\n".join(problems), MULTILINE_WHITESPACE))
    registry = report.registry
    if registry.age_s:
        last_contact = datetime.fromtimestamp(time.time() - registry.age_s, UTC)
        parts.append(
            f"HEALTH is stale: the registry at {registry.source} last reached kv at {last_contact:%H:%M:%S} UTC, "
            f"{format_elapsed(registry.age_s)} ago."
        )
    elif registry.source:
        parts.append(f"HEALTH comes from the registry at {registry.source}.")
    elif registry.problem:
        parts.append(f"The registry does not respond ({registry.problem}): the status comes from the processes.")
    return "\n\n".join(parts)


def _list_problems(report: StatusReport, placements: dict[str, PlacementStatus]) -> list[str]:
    rows = report.rows
    problems = [f"{row.node} {row.state}: {row.problem}" for row in rows if row.problem]
    for row in rows:
        problems += [f"{row.node}: {notice}" for notice in row.notices if notice != RULES_NOTICE]
    if nodes := report.nodes_with_fault_rules:
        problems.append(f"Fault rules are active on {', '.join(nodes)}; `orrery fault clear` removes them.")
    if report.clock_offset_s:
        problems.append(f"The cluster's clock is {format_offset(report.clock_offset_s)} ahead of real time.")
    majorities = {row.service: row.majority for row in rows if row.state != "stopped"}
    problems += [_no_majority_message(service, rows) for service, majority in majorities.items() if majority is False]
    degraded = {row.service: row for row in rows if row.missing_replicas}
    problems += [missing_replicas_message(row, rows) for row in degraded.values()]
    for service, placement in placements.items():
        if message := missing_message(service, placement):
            problems.append(message)
        problems += move_messages(service, placement)
    for row in rows:
        if row.faults.cut_to:
            targets = ", ".join(row.faults.cut_to)
            problems.append(f"{row.node} does not reach {targets}; `orrery heal` restores the links")
    for row in rows:
        if row.pending_settings:
            settings = ", ".join(f"{key}={value}" for key, value in row.pending_settings.items())
            problems.append(f"{row.node} has pending settings ({settings}); `orrery restart {row.node}` applies them")
    return problems


def has_quorum(service: str, rows: list[StatusRow]) -> bool:
    """Returns whether enough members are participating to elect a leader in every Raft group."""
    placement = _service_placement(service, rows)
    return _has_unplaced_quorum(service, rows) and (placement is None or placement.has_majorities)


def _has_unplaced_quorum(service: str, rows: list[StatusRow]) -> bool:
    """Returns whether the Raft groups that do not move have a quorum. The object store can have no such group."""
    if _service_placement(service, rows) and not any(row.replicas for row in rows if row.service == service):
        return True
    roles = _replica_roles(service, rows)
    return _count_participating_members(roles) > len(roles) // 2


def _no_majority_message(service: str, rows: list[StatusRow]) -> str:
    roles = _replica_roles(service, rows)
    available = _count_participating_members(roles)
    needed = len(roles) // 2 + 1
    if _has_unplaced_quorum(service, rows):
        placement = _service_placement(service, rows)
        message = "" if placement is None else unavailable_message(service, placement)
        if message:
            return message
        return f"{service} has no leader now and rejects writes: its members are electing one or are partitioned."
    registry_note = ", and the registry receives no updates" if service == "kv" else ""
    return (
        f"{service} has no majority: {available} of {len(roles)} members are available, {needed} required. "
        f"It rejects writes{registry_note}."
    )


def missing_replicas_message(row: StatusRow, rows: list[StatusRow]) -> str:
    """Returns the warning that names the missing replicas of a row's service, and the state of each."""
    states = {other.node: "not voting yet" if other.state == "running" else other.state for other in rows}
    missing = ", ".join(f"{node} ({states.get(node, 'removed')})" for node in row.missing_replicas)
    available = len(row.replicas) - len(row.missing_replicas)
    replicas = "replicas" if row.placement is None else "replicas of its catalog"
    message = f"{row.service} has {available} of {len(row.replicas)} {replicas}; missing: {missing}."
    has_removed_node = any(node not in states for node in row.missing_replicas)
    if has_removed_node:
        message += " To regain the replicas of a removed node, restore a backup into a new cluster."
    return message


def _format_table(rows: list[StatusRow]) -> str:
    """Formats a table that fits a terminal. `--json` has the remaining fields."""
    header = ("NODE", "STATE", "HEALTH", "ROLE", "PID", "UPTIME", "ADDRESS")
    cells = [
        (
            row.node,
            row.state,
            row.health or "-",
            row.role or "-",
            str(row.pid or "-"),
            format_elapsed(row.uptime_s) if row.pid else "-",
            next(iter(row.endpoints.values())),
        )
        for row in rows
    ]
    return format_table(header, cells, sys.stdout)
