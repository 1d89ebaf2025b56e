"""The user's applications in the registry, for the console's diagram."""

from collections.abc import Sequence

import msgspec

from cluster.deployment.catalog import RESERVED_NAMES
from cluster.deployment.topology import Node
from orrery.console.snapshot import ApplicationStatus
from orrery.monitoring.registry_health import TIMEOUT_S
from plugin.admin_client import Unreachable, admin_request
from runtime.decode_errors import DECODE_ERRORS

APPLICATIONS_MAX = 500


class _ServiceListResponse(msgspec.Struct):
    services: list[ApplicationStatus]


def registered_applications(nodes: Sequence[Node], registry_address: str) -> list[ApplicationStatus]:
    """Returns the applications that the registry at `registry_address` lists, or [] if it does not respond."""
    node = next((node for node in nodes if node.address("client") == registry_address), None)
    if node is None:
        return []
    try:
        reply = admin_request(
            node.host,
            node.ports["client"],
            "/v1/registry/services",
            TIMEOUT_S,
            tls=node.client_certificate,
            token=node.token,
        )
        services = msgspec.json.decode(reply.body, type=_ServiceListResponse).services
    except (Unreachable, *DECODE_ERRORS):
        return []
    built_in = RESERVED_NAMES | {node.service.name for node in nodes}
    return [service for service in services if service.name not in built_in][:APPLICATIONS_MAX]
