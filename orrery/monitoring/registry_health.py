"""Reads the health of the cluster's processes from the registry.

Uses Consul's public HTTP API: `/v1/health/service/NAME` on the first registry process that responds.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from cluster.deployment.topology import Node
from plugin.admin_client import Unreachable, admin_request
from plugin.credentials import token_from_environment

REGISTRY = "registry"
TIMEOUT_S = 1.0
_BADNESS = {"passing": 0, "warning": 1, "critical": 2, "maintenance": 2}


@dataclass(frozen=True, slots=True)
class RegistryHealth:
    """The health that the registry reports, or the reason why it reports none."""

    by_node: Mapping[str, str] = field(default_factory=dict)
    """`passing`, `warning` or `critical` by node. Nodes unknown to the registry are omitted."""
    source: str = ""
    """The `host:port` of the process that responded, or empty if none did."""
    problem: str = ""
    """The reason why no registry process responded. Empty if one did, or if the cluster has no registry."""
    age_s: float = 0.0
    """Seconds since the registry's last contact with kv, which stores its data; 0 if the data is current."""


def fetch_registry_health(nodes: Sequence[Node], living: Iterable[str]) -> RegistryHealth:
    """Queries the running registry processes until one responds for all services of `nodes`."""
    registries = [node for node in nodes if node.service.name == REGISTRY]
    if not registries:
        return RegistryHealth()
    problem = "none of its processes is running"
    services = list(dict.fromkeys(node.service.name for node in nodes))
    alive = set(living)
    for registry in (node for node in registries if node.name in alive):
        found: dict[str, str] = {}
        age_s = 0.0
        try:
            for service in services:
                told, silent_s = _fetch_service_health(registry, service)
                found |= told
                age_s = max(age_s, silent_s)
        except Unreachable as error:
            problem = f"{registry.name}: {error}"
            continue
        return RegistryHealth(found, registry.address("client"), age_s=age_s)
    return RegistryHealth(problem=problem)


def _fetch_service_health(registry: Node, service: str) -> tuple[dict[str, str], float]:
    """Returns the health of a service's instances by node, and its age in seconds. Raises Unreachable."""
    path = f"/v1/health/service/{service}"
    status, body, headers = admin_request(
        registry.host,
        registry.ports["client"],
        path,
        timeout_s=TIMEOUT_S,
        accept="application/json",
        tls=registry.client_certificate,
        token=registry.token or token_from_environment(),
    )
    if status != 200:
        raise Unreachable(f"{path} answers {status}: {body[:200].decode(errors='replace').strip()}")
    try:
        silent_s = int(headers.get("x-consul-lastcontact", "0")) / 1000
        return {str(entry["Node"]["Node"]): _worst_status(entry["Checks"]) for entry in json.loads(body)}, silent_s
    except (ValueError, KeyError, TypeError) as error:
        raise Unreachable(f"{path} returned an invalid response") from error


def _worst_status(checks: Iterable[Mapping[str, object]]) -> str:
    said = [str(check["Status"]) for check in checks]
    return max(said, key=lambda health: _BADNESS.get(health, 2), default="passing")
