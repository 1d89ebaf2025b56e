"""The sender of a request, and the check of its grants. Resources are namespaces, with dots between their levels."""

from typing import TYPE_CHECKING, NamedTuple

from services.tables.errors import FORBIDDEN, NOT_AUTHORIZED, CatalogError
from services.tables.names import Identifier, Levels

if TYPE_CHECKING:
    from cluster.users.access import Principal


class Caller(NamedTuple):
    """The authenticated sender of a request, and the request's idempotency key."""

    principal: "Principal | None" = None
    """The user, or None if the caller may do everything."""
    is_anonymous: bool = False
    request_key: bytes = b""
    """The digest of the idempotency key, or empty."""

    def may_read(self, namespace: Levels) -> bool:
        return self.principal is None or self.principal.allows("read", ".".join(namespace))

    def denies(self, action: str, identifier: Identifier) -> bool:
        """Returns whether a denial names a table or view as `NAMESPACE.NAME`."""
        return self.principal is not None and self.principal.denies(action, str(identifier))

    def require_entry(self, identifier: Identifier, *actions: str) -> None:
        """Raises CatalogError unless the actions are granted on a table's namespace, and not denied on the table."""
        for action in actions:
            self.require(action, identifier.namespace)
            if self.principal is not None and self.denies(action, identifier):
                self.principal.audit_denial(f"{action} resource {str(identifier)!r}")
                raise CatalogError(FORBIDDEN, f"User {self.principal.name} is denied {action} on {identifier}")

    def require(self, action: str, namespace: Levels | None, purpose: str = "") -> None:
        """Raises CatalogError unless `action` is granted on a namespace, or on all if `namespace` is None."""
        name = None if namespace is None else ".".join(namespace)
        if self.principal is None or self.principal.authorize(action, name):
            return
        if self.is_anonymous:
            raise CatalogError(NOT_AUTHORIZED, "Credentials are required")
        subject = "all namespaces" if name is None else f"namespace {name}"
        raise CatalogError(FORBIDDEN, f"User {self.principal.name} needs the {action} grant on {subject}{purpose}")
