"""The permissions of kv's client port. Resources are keys. `auth/keys.py` checks requests with several resources."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from cluster.clients.kv.ranges import prefix_end
from cluster.clients.kv.recipes import queue_prefix
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from cluster.pipeline.permissions import ADMIN, AUTHENTICATED, PUBLIC, READ, READ_WRITE, WRITE, Permission, Resource
from services.kv.errors import EtcdError


class KeyAccess(NamedTuple):
    """The functions through which servicers use the user store. The first two raise RequestRejected for a denial."""

    call_authorized: Callable[[Any, Callable[..., Awaitable[object]], object], Awaitable[object]]
    """Checks the keys of a unary request for a principal, and passes the request to a method."""
    authorize_lease: Callable[[Any, str, int], None]
    """Checks an action of a principal on the keys of a lease."""
    denial_of: Callable[[Any], EtcdError]
    subscribe: Callable[[Callable[[], None]], Callable[[], None]]
    """Registers a listener for changes to users, and returns the function that removes it."""
    auth_buckets: Callable[[], dict[bytes, list[tuple[bytes, bytes]]]]
    """Returns the users and roles as the buckets of an etcd snapshot file."""


def key_interval(key: bytes, range_end: bytes = b"") -> tuple[bytes, bytes]:
    """Returns an etcd range as the resource of a grant. A zero byte as `range_end` means no upper bound."""
    return key, b"" if range_end == b"\0" else range_end or key + b"\0"


def key_range(request: RangeRequest | DeleteRangeRequest) -> Resource:
    """Returns the keys of a request."""
    return key_interval(request.key, request.range_end) if request.range_end else request.key


def _put_key(request: PutRequest) -> Resource:
    return request.key or None


def _queue_keys(request: Any) -> Resource:
    prefix = queue_prefix(request.name)
    return prefix, prefix_end(prefix)


PERMISSIONS: dict[str, Permission] = {
    "KV/Range": READ.on(key_range),
    "KV/RangeStream": READ.on(key_range),
    "KV/Put": WRITE.on(_put_key),
    "KV/DeleteRange": WRITE.on(key_range),
    "KV/Txn": READ_WRITE.checked_by_servicer(),
    "KV/Compact": ADMIN,
    "Watch/Watch": READ_WRITE.checked_by_servicer(),
    "Lease/LeaseGrant": WRITE.checked_by_servicer(),
    "Lease/LeaseRevoke": WRITE.checked_by_servicer(),
    "Lease/LeaseKeepAlive": WRITE.checked_by_servicer(),
    "Lease/LeaseTimeToLive": READ_WRITE.checked_by_servicer(),
    "Lease/LeaseLeases": READ.on(lambda _: key_interval(b"\0", b"\0")),
    "Cluster/MemberList": AUTHENTICATED,
    **{f"Cluster/{name}": ADMIN for name in ("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote")},
    "Maintenance/Status": AUTHENTICATED,
    # `etcdctl endpoint health` lists the alarms. No request can raise or clear one.
    "Maintenance/Alarm": AUTHENTICATED,
    **{
        f"Maintenance/{name}": ADMIN for name in ("Defragment", "Hash", "HashKV", "Snapshot", "MoveLeader", "Downgrade")
    },
    "Auth/Authenticate": PUBLIC,
    **{f"Auth/{name}": AUTHENTICATED for name in ("AuthStatus", "UserGet", "RoleGet")},
    **{
        f"Auth/{name}": ADMIN
        for name in (
            "AuthEnable",
            "AuthDisable",
            "UserAdd",
            "UserList",
            "UserDelete",
            "UserChangePassword",
            "UserGrantRole",
            "UserRevokeRole",
            "RoleAdd",
            "RoleList",
            "RoleDelete",
            "RoleGrantPermission",
            "RoleRevokePermission",
        )
    },
    "Election/Leader": READ.on(_queue_keys),
    "Election/Observe": READ.on(_queue_keys),
    "Election/Campaign": READ_WRITE.on(_queue_keys).blocking(),
    "Election/Proclaim": READ_WRITE.on("leader.key"),
    "Election/Resign": READ_WRITE.on("leader.key"),
    "Lock/Lock": READ_WRITE.on(_queue_keys).blocking(),
    "Lock/Unlock": WRITE.on("key"),
}
