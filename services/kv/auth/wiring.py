"""Connects the user group's servicers to the user store. It is imported only in a cluster with users."""

from functools import partial

from cluster.pipeline import DenialReason
from cluster.users.process_users import ProcessUsers
from runtime import Randomness
from services.kv import errors
from services.kv.auth.keys import authorize_lease, call_authorized, denial_of
from services.kv.auth.servicer import UserStoreAuthServicer
from services.kv.auth.snapshot_buckets import write_auth_buckets
from services.kv.node import UserKeysRaftGroup
from services.kv.permissions import KeyAccess

DENIAL_STATUSES = {
    reason: (error.code, error.message)
    for reason, error in (
        (DenialReason.MISSING_CREDENTIALS, errors.USER_EMPTY),
        (DenialReason.INVALID_CREDENTIALS, errors.INVALID_AUTH_TOKEN),
        (DenialReason.MISSING_GRANT, errors.PERMISSION_DENIED),
    )
}
"""etcd's errors for denied requests."""


def enforce_permissions(node: UserKeysRaftGroup, users: ProcessUsers, random: Randomness) -> None:
    """Makes `node` check its clients' keys and serve the Auth API. Call it before the servicers are registered."""
    access = users.access

    def auth_buckets() -> dict[bytes, list[tuple[bytes, bytes]]]:
        if access.directory is None:
            raise errors.RequestRejected(errors.NO_LEADER)
        return write_auth_buckets(access.directory, is_required=access.is_required)

    calls = node.calls
    calls.key_access = KeyAccess(
        partial(call_authorized, calls), partial(authorize_lease, calls), denial_of, access.subscribe, auth_buckets
    )
    servicer = UserStoreAuthServicer(calls, users, random)
    node.auth_servicer = servicer, servicer.adapt
