"""The grants that a mirror needs. The worker uses the cluster's credentials, so the service checks them instead."""

from typing import TYPE_CHECKING

from cluster.pipeline import AccessDenied, Caller, DenialReason
from services.tables.grants import forbid
from services.tables.mirror.definition import Mirror, Owner

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal


def require_mirror_grants(access: "AccessControl", caller: Caller, mirror: Mirror) -> None:
    """Raises AccessDenied unless a client has the grants to run a mirror."""
    assert caller.principal is not None
    if not caller.allows("write", mirror.namespace):
        message = f"user {caller.user} needs the write grant on namespace {mirror.namespace}"
        raise forbid(caller, f"write resource {mirror.namespace!r}", message)
    reject_denied_table(caller, mirror.table)
    if not access.allows_in_service("broker", caller.principal, "read", mirror.topic, "topic"):  # It audits a denial.
        message = f"user {caller.user} needs the broker's read grant on topic {mirror.topic}"
        raise AccessDenied(DenialReason.MISSING_GRANT, caller.user, "read", mirror.topic, message)


def reject_denied_table(caller: Caller, table: str) -> None:
    """Raises AccessDenied if `write` is denied on a mirror's table."""
    if caller.denies("write", table):
        raise forbid(caller, f"write resource {table!r}", f"user {caller.user} is denied write on {table}")


def owner_of(principal: "Principal") -> Owner | None:
    """Returns the identity to store with a mirror, or None for the operator."""
    return None if principal.holds_cluster_key else Owner(principal.name, principal.user_id, principal.role)


def check_owner(access: "AccessControl", mirror: Mirror) -> str:
    """Returns the reason why a mirror's owner may no longer run it, or an empty string."""
    if (owner := mirror.owner) is None:
        return ""
    principal: Principal | None = access.anonymous
    if owner.user_id:
        user = access.find_user(owner.name)
        principal = access.principal(user) if user is not None and user.id == owner.user_id else None
    if principal is not None and owner.role:
        principal = access.assume_role(principal if owner.user_id else access.root, owner.role)
    if principal is None:
        return f"user {owner.name}, who started the mirror, was removed or has lost the role"
    try:
        require_mirror_grants(access, Caller(principal), mirror)
    except AccessDenied as error:
        return str(error)
    return ""
