"""The grants that a mirror needs. The worker uses the cluster's credentials, so the service checks them instead."""

from typing import TYPE_CHECKING

from services.tables.mirror.definition import Mirror, Owner

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal


def find_missing_grant(access: "AccessControl", principal: "Principal", mirror: Mirror) -> str:
    """Returns a description of a grant that a client lacks to run a mirror, or an empty string."""
    if not principal.authorize("write", mirror.namespace):
        return f"user {principal.name} needs the write grant on namespace {mirror.namespace}"
    if denial := find_table_denial(principal, mirror.table):
        return denial
    if not access.allows_in_service("broker", principal, "read", mirror.topic, "topic"):
        return f"user {principal.name} needs the broker's read grant on topic {mirror.topic}"
    return ""


def find_table_denial(principal: "Principal", table: str) -> str:
    """Returns a description of a denial of `write` on a mirror's table, or an empty string."""
    if not principal.denies("write", table):
        return ""
    principal.audit_denial(f"write resource {table!r}")
    return f"user {principal.name} is denied write on {table}"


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
    return find_missing_grant(access, principal, mirror)
