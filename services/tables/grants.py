"""The grants on namespaces and tables. A grant names a namespace, with dots between its levels.

A denial can also name a table or view as `NAMESPACE.NAME`.
"""

from cluster.pipeline import AccessDenied, Caller, DenialReason
from services.tables.names import Identifier, Levels


def require_namespace(caller: Caller, action: str, namespace: Levels | None, purpose: str = "") -> None:
    """Raises AccessDenied unless `action` is granted on a namespace, or on all if `namespace` is None."""
    name = None if namespace is None else ".".join(namespace)
    if not caller.allows(action, name):
        reason = caller.deny(f"{action} resource {name!r}").reason
        subject = "all namespaces" if name is None else f"namespace {name}"
        message = f"User {caller.user} needs the {action} grant on {subject}{purpose}"
        raise AccessDenied(reason, caller.user, action, name, message)


def require_entry(caller: Caller, identifier: Identifier, *actions: str) -> None:
    """Raises AccessDenied unless the actions are granted on a table's namespace, and not denied on the table."""
    if caller.principal is not None:
        for action in actions:
            require_namespace(caller, action, identifier.namespace)
            name = str(identifier)
            if caller.denies(action, name):
                raise forbid(caller, f"{action} resource {name!r}", f"User {caller.user} is denied {action} on {name}")


def forbid(caller: Caller, detail: str, message: str) -> AccessDenied:
    """Records a denial, and returns an error whose status is 403 even for an anonymous client."""
    caller.deny(detail)
    return AccessDenied(DenialReason.MISSING_GRANT, caller.user, message=message)
