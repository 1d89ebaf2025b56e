"""The permissions of kv's client port. Resources are keys. `auth/keys.py` checks requests with several resources."""

from collections.abc import Awaitable, Callable, Iterator
from itertools import chain, islice
from typing import Any, NamedTuple

from cluster.clients.kv.ranges import prefix_end
from cluster.clients.kv.recipes import queue_prefix
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from cluster.pipeline.permissions import ADMIN, AUTHENTICATED, PUBLIC, READ, READ_WRITE, WRITE, Permission, Resource
from services.kv.errors import EtcdError

_NAMED_OPERATIONS_MAX = 256
"""The number of a transaction's comparisons and operations in which the request log looks for keys."""


class KeyAccess(NamedTuple):
    """The functions through which servicers use the user store. The first two raise RequestRejected for a denial."""

    call_authorized: Callable[[Any, Callable[..., Awaitable[object]], object], Awaitable[object]]
    """Checks the keys of a unary request for a call's client, and passes the request to a method."""
    authorize_lease: Callable[[Any, str, int], None]
    """Checks an action of a call's client on the keys of a lease."""
    denial_of: Callable[[Any], EtcdError]
    subscribe: Callable[[Callable[[], None]], Callable[[], None]]
    """Registers a listener for changes to users, and returns the function that removes it."""
    auth_buckets: Callable[[], dict[bytes, list[tuple[bytes, bytes]]]]
    """Returns the users and roles as the buckets of an etcd snapshot file."""


def key_interval(key: bytes, range_end: bytes = b"") -> tuple[bytes, bytes]:
    """Returns an etcd range as the resource of a grant. A zero byte as `range_end` means no upper bound."""
    if range_end == b"\0":
        return key, b""
    return key, range_end or key + b"\0"


def key_range(request: RangeRequest | DeleteRangeRequest | Compare | WatchCreateRequest) -> Resource:
    """Returns the keys of a request."""
    return key_interval(request.key, request.range_end) if request.range_end else request.key


def _put_key(request: PutRequest) -> Resource:
    return request.key or None


def _queue_keys(request: Any) -> Resource:
    prefix = queue_prefix(request.name)
    return prefix, prefix_end(prefix)


def _transaction_keys(request: TxnRequest) -> list[Resource]:
    """Returns the first keys of a transaction, from its comparisons and both branches."""
    return list(islice(_keys_of_operations(request), _NAMED_OPERATIONS_MAX))


def _keys_of_operations(request: TxnRequest) -> Iterator[Resource]:
    """Yields one item for each comparison and operation, so that the caller can limit the work."""
    yield from map(key_range, request.compare)
    for operation in chain(request.success, request.failure):
        kind = operation.WhichOneof("request") or "request_put"  # An empty operation counts as a put without a key.
        match getattr(operation, kind):
            case TxnRequest() as nested:
                yield None
                yield from _keys_of_operations(nested)
            case PutRequest() as put:
                yield put.key
            case ranged:
                yield key_range(ranged)


def _watched_keys(request: WatchRequest) -> Resource:
    return key_range(request.create_request) if request.HasField("create_request") else None


def lease_resource(lease_id: int) -> Resource:
    """Returns the name of a lease in the request log."""
    return f"lease/{lease_id:x}" if lease_id else None


def _lease(request: Any) -> Resource:
    return lease_resource(request.ID)


_RECIPES = {
    "Election/Leader": READ.on(_queue_keys),
    "Election/Observe": READ.on(_queue_keys),
    "Election/Campaign": READ_WRITE.on(_queue_keys).blocking(),
    "Election/Proclaim": READ_WRITE.on("leader.key"),
    "Election/Resign": READ_WRITE.on("leader.key"),
    "Lock/Lock": READ_WRITE.on(_queue_keys).blocking(),
    "Lock/Unlock": WRITE.on("key"),
}
"""The lock and election methods. As in etcd, their client errors, such as `election: no leader`, are UNKNOWN."""

PERMISSIONS: dict[str, Permission] = {
    "KV/Range": READ.on(key_range),
    "KV/RangeStream": READ.on(key_range),
    "KV/Put": WRITE.on(_put_key),
    "KV/DeleteRange": WRITE.on(key_range),
    "KV/Txn": READ_WRITE.checked_by_servicer().on(_transaction_keys),
    "KV/Compact": ADMIN,
    "Watch/Watch": READ_WRITE.checked_by_servicer().on(_watched_keys).as_read(),
    "Lease/LeaseGrant": WRITE.checked_by_servicer(),
    "Lease/LeaseRevoke": WRITE.checked_by_servicer().on(_lease),
    "Lease/LeaseKeepAlive": WRITE.checked_by_servicer().on(_lease),
    "Lease/LeaseTimeToLive": READ_WRITE.checked_by_servicer().on(_lease).as_read(),
    "Lease/LeaseLeases": READ.on(lambda _: key_interval(b"\0", b"\0")),
    "Cluster/MemberList": AUTHENTICATED,
    **{f"Cluster/{name}": ADMIN for name in ("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote")},
    "Maintenance/Status": AUTHENTICATED,
    # `etcdctl endpoint health` lists the alarms. No request can raise or clear one.
    "Maintenance/Alarm": AUTHENTICATED,
    **{f"Maintenance/{name}": ADMIN for name in ("Defragment", "MoveLeader", "Downgrade")},
    **{f"Maintenance/{name}": ADMIN.as_read() for name in ("Hash", "HashKV", "Snapshot")},
    "Auth/Authenticate": PUBLIC,
    **{f"Auth/{name}": AUTHENTICATED for name in ("AuthStatus", "UserGet", "RoleGet")},
    **{f"Auth/{name}": ADMIN.as_read() for name in ("UserList", "RoleList")},
    **{
        f"Auth/{name}": ADMIN
        for name in (
            "AuthEnable",
            "AuthDisable",
            "UserAdd",
            "UserDelete",
            "UserChangePassword",
            "UserGrantRole",
            "UserRevokeRole",
            "RoleAdd",
            "RoleDelete",
            "RoleGrantPermission",
            "RoleRevokePermission",
        )
    },
    **{name: permission.rejecting_with("UNKNOWN") for name, permission in _RECIPES.items()},
}
