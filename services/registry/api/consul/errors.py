"""The errors of the Consul API. Messages are those of Consul 1.18.

An unsupported Consul endpoint returns 501 and names the alternative. It never returns 404, which a client would take
to mean that the requested object does not exist.
"""

from net.http import HttpError
from services.registry import interface
from services.registry.api.consul.reads import NO_LEADER

_NO_ACL = ("/v1/acl/", "/v1/agent/token/")
_UNSUPPORTED_PATHS = {
    "/v1/event/": "there are no events",
    "/v1/query": "there are no prepared queries",
    "/v1/coordinate/": "there are no network coordinates",
    "/v1/connect/": "there is no service mesh",
    "/v1/health/connect/": "there is no service mesh",
    "/v1/health/ingress/": "there is no service mesh",
    "/v1/catalog/connect/": "there is no service mesh",
    "/v1/catalog/gateway-services/": "there is no service mesh",
    "/v1/config": "there are no config entries",
    "/v1/discovery-chain/": "there is no service mesh",
    "/v1/exported-services": "there is one cluster",
    "/v1/imported-services": "there is one cluster",
    "/v1/peering": "there is one cluster",
    "/v1/internal/": "it is internal to Consul",
    "/v1/operator/": "`orrery status` shows the cluster's state",
    "/v1/snapshot": "the kv service keeps the state",
    "/v1/agent/connect/": "there is no service mesh",
    "/v1/agent/join/": "the configuration names the members",
    "/v1/agent/leave": "`orrery stop` stops a process",
    "/v1/agent/force-leave/": "/v1/catalog/deregister removes a node",
    "/v1/agent/reload": "a process reads its configuration when it starts",
    "/v1/agent/monitor": "`orrery logs` shows them",
    "/v1/agent/metrics": "the admin port of each process has /metrics",
    "/v1/agent/host": "the admin port of each process has /info",
    "/v1/agent/version": "the admin port of each process has /info",
}
"""Unsupported Consul paths, each with the reason or the alternative."""


def unsupported_path_error(path: str) -> HttpError:
    """Returns the error for a path under `/v1/` that has no route."""
    if path.startswith(_NO_ACL):
        return HttpError(401, "ACL support disabled")
    for prefix, instead in _UNSUPPORTED_PATHS.items():
        if path.startswith(prefix) or path == prefix.rstrip("/"):
            return HttpError(501, f"{path} of Consul's API is not served by Orrery's registry: {instead}")
    return HttpError(404, "Invalid URL path: not a recognized HTTP API endpoint\n")


def to_http_error(error: interface.RegistryError) -> HttpError:
    """Converts a registry error to an HTTP error.

    Consul responds with 500 when it has no leader. A write with an unknown outcome gets a different message, because
    Consul's would imply that the write did not happen.
    """
    match error:
        case interface.InvalidRequest() | interface.AlreadyExists() | interface.NotTtlCheck():
            return HttpError(400, str(error))
        case interface.PermissionDenied():
            return HttpError(403, str(error))
        case interface.NotFound():
            return HttpError(404, str(error))
        case interface.StoreUnavailable(definite=True):
            return HttpError(500, NO_LEADER)
        case interface.StoreUnavailable():
            return HttpError(500, f"rpc error: the write may or may not have happened: {error}")
        case _:
            return HttpError(500, str(error))
