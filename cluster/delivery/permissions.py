"""Checks a user's permission on a target. Services deliver with their own credentials, so they check it in advance."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from cluster.aws.regions import plain_name
from cluster.delivery.targets import NOTIFICATIONS, HttpTarget, QueueTarget, SnsTarget, Target

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal

BROKER = "broker"


class TargetDenied(Exception):
    """A client may not write to a target that it configures."""


def may_send(access: "AccessControl", principal: "Principal | None", target: Target, *, audits: bool = True) -> bool:
    """Returns whether a client may write to a queue, topic or SNS topic. Webhooks need no grant.

    A `principal` of None stands for a client outside the user store, which has the grants of the anonymous role.
    """
    if isinstance(target, HttpTarget) or (principal is access.anonymous and not access.is_required):
        return True
    principal = principal or access.anonymous
    name = plain_name(target.name)
    if isinstance(target, SnsTarget):
        return access.allows_in_service(NOTIFICATIONS, principal, "write", name, "sns", audits=audits)
    kind = "queue" if isinstance(target, QueueTarget) else "topic"
    return access.allows_in_service(BROKER, principal, "write", name, kind, audits=audits)


def require_send(access: "AccessControl | None", principal: "Principal | None", targets: Iterable[Target]) -> None:
    """Raises TargetDenied unless a client may write to all `targets`. None stands for no users, or for the root key."""
    for target in targets:
        if access is not None and principal is not None and not may_send(access, principal, target):
            raise TargetDenied(f"user {principal.name} may not write to {target!r}")
