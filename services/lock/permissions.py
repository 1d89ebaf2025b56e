"""The permissions of the lock service. Resources are the names of locks and elections."""

from cluster.clients.kv.ranges import prefix_end
from cluster.pb.orrery.lock.v1.lock_pb2 import ListRequest, SessionRequest
from cluster.pipeline.permissions import ADMIN, READ, WRITE, Permission, Resource

_LOCK_NOT_FREE = "DEADLINE_EXCEEDED"
"""The code of a wait that has timed out. A timeout of kv is UNAVAILABLE."""


def _listed_names(request: ListRequest) -> Resource:
    prefix = request.prefix.encode()
    # A page token is a position that the client can choose freely.
    return (prefix, prefix_end(prefix)) if prefix and not request.page_token else None


def requested_lock_name(request: SessionRequest) -> str:
    """Returns the lock or election that a session's request names, or an empty string."""
    return request.acquire.name or request.release.name or request.proclaim.name


PERMISSIONS: dict[str, Permission] = {
    "Locks/Session": WRITE.checked_by_servicer().on(requested_lock_name).rejecting_with(_LOCK_NOT_FREE),
    "Locks/Renew": WRITE.checked_by_servicer(),
    "Locks/End": WRITE.checked_by_servicer(),
    "Locks/Acquire": WRITE.on("name").blocking().rejecting_with(_LOCK_NOT_FREE),
    "Locks/Inspect": READ.on("name"),
    "Locks/ListForcedReleases": READ.on("name"),
    "Locks/List": READ.on(_listed_names),
    "Locks/ForceRelease": ADMIN.on("name").deleting_selectively(),
    "Elections/Leader": READ.on("name"),
    "Elections/Observe": READ.on("name"),
}
