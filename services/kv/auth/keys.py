"""Checks the keys that a unary request reads and writes, by the rules of etcd 3.7.

The check precedes the proposal, because the logs of the user store and of the keys have no common order. Another
client can attach a key to a lease after the check, so a lease revocation also carries the client's writable keys.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.v3electionpb.v3election_pb2 import CampaignRequest
from cluster.pb.etcd.v3lockpb.v3lock_pb2 import LockRequest
from cluster.pb.orrery.kv.v1.command_pb2 import WritableKeys
from cluster.pipeline.grpc_request import authorize_call
from cluster.users.access import ANONYMOUS, Principal
from services.kv import errors
from services.kv.api.request_context import Context, RequestContext, principal_of
from services.kv.member_table import members_of
from services.kv.permissions import key_interval

RequiredAccess = tuple[str, tuple[bytes, bytes] | int]
"""An action, and either a key interval or the ID of a lease, which stands for all keys that are attached to it."""
CHECKS_AT_ONCE = 500
"""The number of permission checks between yields to the event loop. Nested transactions can need 100,000."""


def required_access(request: object) -> Iterator[RequiredAccess]:
    """Yields the access that a request needs. A transaction needs that of both branches, at every depth."""
    match request:
        case pb.RangeRequest() | pb.Compare():
            yield "read", key_interval(request.key, request.range_end)
        case pb.PutRequest():
            yield "write", key_interval(request.key)
            if request.prev_kv:
                yield "read", key_interval(request.key)
            if request.lease:
                yield "write", request.lease
        case pb.DeleteRangeRequest():
            yield "write", key_interval(request.key, request.range_end)
            if request.prev_kv:
                yield "read", key_interval(request.key, request.range_end)
        case pb.TxnRequest():
            for comparison in request.compare:
                yield from required_access(comparison)
            for operation in (*request.success, *request.failure):
                if kind := operation.WhichOneof("request"):
                    yield from required_access(getattr(operation, kind))
        case pb.LeaseRevokeRequest():
            yield "write", request.ID
        case pb.LeaseTimeToLiveRequest() if request.keys:
            yield "read", request.ID
        case LockRequest() | CampaignRequest() if request.lease:
            yield "write", request.lease


def denial_of(principal: Principal) -> errors.EtcdError:
    """Returns etcd's error for a client that lacks a permission."""
    if principal.policy is None:
        return errors.INVALID_AUTH_TOKEN
    is_anonymous = principal.name == ANONYMOUS and not principal.user_id
    return errors.USER_EMPTY if is_anonymous else errors.PERMISSION_DENIED


def call_authorized(
    calls: RequestContext, context: Context, method: Callable[..., Awaitable[object]], request: object
) -> Awaitable[object]:
    """Returns the call of a unary method. It raises RequestRejected unless the client may access all its keys."""
    principal = getattr(context, "principal", None)  # The calls that servicers make to each other have none.
    is_checked_by_pipeline = type(request) is pb.PutRequest and not (request.lease or request.prev_kv)
    if is_checked_by_pipeline or principal is None:
        return method(request)
    may_access_all_keys = principal.allows("write") and principal.allows("read")
    if may_access_all_keys:
        return method(request)
    return _authorize_and_call(calls, context, principal, method, request)


async def _authorize_and_call(
    calls: RequestContext,
    context: Context,
    principal: Principal,
    method: Callable[..., Awaitable[object]],
    request: object,
) -> object:
    leases: dict[tuple[str, int], None] = {}
    for count, (action, target) in enumerate(required_access(request), 1):
        if count % CHECKS_AT_ONCE == 0:
            await asyncio.sleep(0)
        if isinstance(target, int):
            leases[action, target] = None
        elif not authorize_call(context, action, target):
            raise errors.RequestRejected(denial_of(principal))
    if leases:
        await calls.read_barrier()  # This member may not have applied the puts that attached keys.
    for count, (action, lease_id) in enumerate(leases, 1):
        if count % CHECKS_AT_ONCE == 0:
            await asyncio.sleep(0)
        authorize_lease(calls, context, action, lease_id)
    if isinstance(request, pb.LeaseRevokeRequest) and _all_members_check_writable_keys(calls):
        return await method(request, _writable_keys(principal))
    return await method(request)


def _all_members_check_writable_keys(calls: RequestContext) -> bool:
    table = calls.machine.members
    members = members_of(table) or calls.identity.members
    if any(member.id not in table for member in members):
        return False
    return all(attributes.is_removed or attributes.checks_writable_keys for attributes in table.values())


def _writable_keys(principal: Principal) -> WritableKeys:
    if (policy := principal.policy) is None:
        raise errors.RequestRejected(errors.INVALID_AUTH_TOKEN)
    allowed, denied = policy.ranges("write")
    return WritableKeys(
        allowed=[WritableKeys.Range(start=start, end=end) for start, end in allowed],
        denied=[WritableKeys.Range(start=start, end=end) for start, end in denied],
    )


def authorize_lease(calls: RequestContext, context: Context, action: str, lease_id: int) -> None:
    """Raises RequestRejected unless the client may perform an action on all keys of a lease."""
    principal = principal_of(context)
    lease = calls.machine.store.leases.get(lease_id)
    if lease is None or principal.allows(action):
        return
    if not all(authorize_call(context, action, key) for key in lease.keys):
        raise errors.RequestRejected(denial_of(principal))
