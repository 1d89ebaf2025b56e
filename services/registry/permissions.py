"""The permissions of the registry. `authorization.py` checks writes and filters lists by service and node name."""

from typing import Any

from cluster.pipeline.permissions import READ, WRITE, Permission, Resource
from services.registry.domain import fold_case


def _service_name(request: Any) -> Resource:
    return fold_case(request.service) or None


PERMISSIONS: dict[str, Permission] = {
    **{
        f"Registry/{name}": WRITE.checked_by_servicer()
        for name in ("Register", "Deregister", "Heartbeat", "SetMaintenance")
    },
    "Registry/ListInstances": READ.on(_service_name, "service"),
    "Registry/Watch": READ.on(_service_name, "service"),
    "Registry/ListServices": READ.checked_by_servicer(),
    "Registry/ListNodes": READ.checked_by_servicer(),
    "Registry/Status": READ,
}
