"""Checks whether a node is ready, and explains why it is not."""

import json
import re
from collections.abc import Mapping, Sequence

from cluster.deployment.topology import Node
from cluster.version import INCOMPATIBLE_VERSIONS, VERSION, describe_incompatible_node
from orrery.cli.logs import format_log_line, node_of_line
from plugin.admin_client import Unreachable, admin_request
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterState

WAITING_DETAIL_PREFIX = "waiting for "
"""The prefix of readiness check details that are shown without the name of the check."""
_STEP_POSITION = re.compile(r"(\w{1,12}: (?:byte|entry|segment)) (\d[\d,]{0,30})")
"""A startup step's last word and its position, in a check's detail such as `reading the log: byte 100 of 200`."""


class NodeFailed(OperatorError):
    """A node did not become ready. The message includes the end of the node's log, and ends with the cause if known."""

    def __init__(self, node: str, what: str, log: Sequence[str], cause: str = "") -> None:
        lines = []
        for record in log:
            first_line, _, _ = format_log_line(record, omits_traceback=True).partition("\n")
            lines.append(f"  {node_of_line(node, record)} | {first_line}")
        shown = "\n".join(lines) or f"  {node} printed nothing"
        self.node = node
        self._details = f"{what}. The end of its log:\n{shown}"
        self._ending = f"\n\nCause: {cause}" if cause else ""
        super().__init__(self._details + self._ending)

    def add_outcome(self, outcome: str) -> str:
        """Records what the command did after the failure. Returns the message with all outcomes before the cause."""
        self._details += f"\n{outcome}"
        return self._details + self._ending


def reject_old_nodes(state: ClusterState) -> None:
    """Raises OperatorError if a node may run a version that cannot share a cluster with this one."""
    for node in cluster_nodes(state):
        process = state.nodes[node.name]
        if not process.is_active:
            if state.started_by != VERSION and is_alive(process.pid, process.start):
                raise OperatorError(f"{node.name} is paused, so its version is unknown; run `orrery resume` first")
            continue
        try:
            response = admin_request(node.host, node.ports["admin"], "/info", 1.0, tls=node.client_certificate)
            info = json.loads(response.body)
        except (Unreachable, ValueError):
            continue  # A starting node checks the versions again when it joins the cluster.
        if info.get("version") in INCOMPATIBLE_VERSIONS:
            raise OperatorError(describe_incompatible_node(node.name))


def record_progress(positions: dict[tuple[str, str], int], name: str, reason: str) -> bool:
    """Records the positions of the startup steps that a node reports in `reason`. Returns whether any has advanced."""
    has_advanced = False
    for step, digits in _STEP_POSITION.findall(reason):
        position = int(digits.replace(",", ""))
        furthest = positions.setdefault((name, step), position)
        if position > furthest:
            positions[name, step] = position
            has_advanced = True
    return has_advanced


def likely_cause(state: ClusterState, reasons: Mapping[str, str]) -> tuple[str, str]:
    """Returns the first unready node and its reason, or else a member of its service that is not merely waiting."""
    first = next(iter(reasons))
    service = state.nodes[first].service
    for name, reason in reasons.items():
        if state.nodes[name].service == service and not reason.startswith(WAITING_DETAIL_PREFIX):
            return name, reason
    return first, reasons[first]


def unready_reason(node: Node) -> str | None:
    """Returns why a node is not ready, or None if it is."""
    try:
        status, body, _ = admin_request(
            node.host, node.ports["admin"], "/readyz", timeout_s=1.0, tls=node.client_certificate
        )
    except Unreachable:
        return f"{WAITING_DETAIL_PREFIX}its admin port"
    if status == 200:
        return None
    reasons = []
    for line in body.decode(errors="replace").splitlines():
        if line.startswith("[-] "):  # A failing check has the form `[-] NAME: DETAIL`.
            check = line.removeprefix("[-] ")
            _, _, detail = check.partition(": ")
            reasons.append(detail if detail.startswith(WAITING_DETAIL_PREFIX) else check)
    return "; ".join(dict.fromkeys(reasons)) or f"/readyz returns {status}"
