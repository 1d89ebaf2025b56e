"""The permissions of the lock service. Resources are the names of locks and elections."""

from cluster.clients.kv.ranges import prefix_end
from cluster.pb.orrery.lock.v1.lock_pb2 import ListRequest, SessionRequest
from cluster.pipeline.permissions import ADMIN, READ, WRITE, Permission, Resource


def _listed_names(request: ListRequest) -> Resource:
    prefix = request.prefix.encode()
    # A page token is a position that the client can choose freely.
    return (prefix, prefix_end(prefix)) if prefix and not request.page_token else None


def _lock_name(request: SessionRequest) -> Resource:
    return request.acquire.name or request.release.name or request.proclaim.name


PERMISSIONS: dict[str, Permission] = {
    "Locks/Session": WRITE.checked_by_servicer().on(_lock_name),
    "Locks/Renew": WRITE.checked_by_servicer(),
    "Locks/End": WRITE.checked_by_servicer(),
    "Locks/Acquire": WRITE.on("name").blocking(),
    "Locks/Inspect": READ.on("name"),
    "Locks/ListForcedReleases": READ.on("name"),
    "Locks/List": READ.on(_listed_names),
    "Locks/ForceRelease": ADMIN.on("name"),
    "Elections/Leader": READ.on("name"),
    "Elections/Observe": READ.on("name"),
}
