"""The sender of a request, and the check of its grants. Resources are namespaces, with dots between their levels."""

from typing import TYPE_CHECKING, NamedTuple

from services.tables.errors import FORBIDDEN, NOT_AUTHORIZED, CatalogError
from services.tables.names import Levels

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

    def require(self, action: str, namespace: Levels | None, purpose: str = "") -> None:
        """Raises CatalogError unless `action` is granted on a namespace, or on all if `namespace` is None."""
        name = None if namespace is None else ".".join(namespace)
        if self.principal is None or self.principal.authorize(action, name):
            return
        if self.is_anonymous:
            raise CatalogError(NOT_AUTHORIZED, "Credentials are required")
        subject = "all namespaces" if name is None else f"namespace {name}"
        raise CatalogError(FORBIDDEN, f"User {self.principal.name} needs the {action} grant on {subject}{purpose}")
