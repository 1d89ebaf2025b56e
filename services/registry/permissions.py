"""The permissions of the registry. `authorization.py` checks writes and filters lists by service and node name."""

from typing import Any

from cluster.pipeline.permissions import READ, WRITE, Permission, Resource
from services.registry.domain import fold_case
from services.registry.limits import BEATS_MAX

_WRITE = WRITE.checked_by_servicer()


def _service_name(request: Any) -> Resource:
    return fold_case(request.service) or None


PERMISSIONS: dict[str, Permission] = {
    "Registry/Register": _WRITE.on(lambda request: [request.instance.service, request.instance.id]),
    "Registry/Deregister": _WRITE.on("id").deleting_selectively(),
    "Registry/Heartbeat": _WRITE.on(lambda request: [each.check_id for each in request.beats[:BEATS_MAX]]),
    "Registry/SetMaintenance": _WRITE.on(lambda request: request.instance_id or request.node),
    "Registry/ListInstances": READ.on(_service_name, "service").long_polling(),
    "Registry/Watch": READ.on(_service_name, "service"),
    "Registry/ListServices": READ.checked_by_servicer().long_polling(),
    "Registry/ListNodes": READ.checked_by_servicer().long_polling(),
    "Registry/Status": READ,
}
