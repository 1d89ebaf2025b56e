"""The sender of a request, and the checks of its grants that all protocols share."""

from enum import Enum
from typing import TYPE_CHECKING

from cluster.pipeline.names import describe_resource
from cluster.pipeline.permissions import Resource

if TYPE_CHECKING:
    from cluster.users.access import Principal


class DenialReason(Enum):
    """The reason for a denial. The value is the default error message."""

    MISSING_CREDENTIALS = "credentials are required"
    INVALID_CREDENTIALS = "authentication failed"
    THROTTLED = "too many logins"
    MISSING_GRANT = "permission denied"


_HTTP_STATUSES = {DenialReason.THROTTLED: 429, DenialReason.MISSING_GRANT: 403}


class AccessDenied(Exception):
    """A request failed authentication or authorization. Each protocol renders it in its own format."""

    def __init__(
        self, reason: DenialReason, user: str = "", action: str = "", resource: Resource = None, message: str = ""
    ) -> None:
        """Creates the error. `action` and `resource` name the missing grant, if it is known."""
        super().__init__(message or reason.value)
        self.reason = reason
        self.user = user
        self.action = action
        self.resource = resource

    @property
    def http_status(self) -> int:
        return _HTTP_STATUSES.get(self.reason, 401)


class Caller:
    """A client and its grants. `ClientRequest` extends it; a plain instance serves work outside a request."""

    principal: "Principal | None" = None
    """The stored user. None has all permissions, as in a cluster without users."""
    user: str = ""
    """The name of the client, or empty if it has not been identified."""
    connection: str = ""
    """The client's `host:port`."""
    denial = ""
    """The missing grant or the reason of the first denial, or empty."""

    def __init__(self, principal: "Principal | None" = None, connection: str = "") -> None:
        self.connection = connection
        if principal is not None:
            self.identify(principal)

    def identify(self, principal: "Principal") -> None:
        self.principal = principal
        self.user = principal.name

    def allows(self, action: str, resource: Resource = None, kind: str = "") -> bool:
        """Returns whether the client may perform an action. Listings filter with it, so it records nothing."""
        return self.principal is None or self.principal.allows(action, resource, kind)

    def denies(self, action: str, resource: str | tuple[bytes, bytes], kind: str = "") -> bool:
        """Returns whether an explicit denial applies to any part of a resource."""
        return self.principal is not None and self.principal.denies(action, resource, kind)

    def permitted_ranges(self, action: str) -> list[tuple[bytes, bytes]]:
        """Returns the ranges of names on which the client may perform an action. An empty end means no upper bound."""
        if self.principal is None:
            return [(b"", b"")]
        policy = self.principal.policy
        return [] if policy is None else policy.permitted_ranges(action)

    def require(self, action: str, resource: Resource = None, kind: str = "") -> None:
        """Raises AccessDenied unless the client may perform an action on a name, a range, or (None) all resources."""
        if self.principal is not None and not self.principal.allows(action, resource, kind):
            raise self.deny(f"{action} {describe_resource(resource, kind)}", action, resource)

    def require_valid_credentials(self) -> None:
        """Raises AccessDenied if the credentials were revoked or have expired since the client was identified."""
        if self.principal is not None and self.principal.policy is None:
            raise self.deny("the credentials were revoked or expired during the request", "access")

    def deny(self, detail: str, action: str = "", resource: Resource = None) -> AccessDenied:
        """Records a denial in the audit log, and returns the error to raise. `detail` must contain no secret."""
        self._record_denial(detail)
        principal = self.principal
        if principal is not None and principal is principal.access.anonymous:
            reason = DenialReason.MISSING_CREDENTIALS
        elif principal is not None and principal.policy is None:
            reason = DenialReason.INVALID_CREDENTIALS
        else:
            reason = DenialReason.MISSING_GRANT
        return AccessDenied(reason, self.user, action, resource)

    def _record_denial(self, detail: str) -> None:
        if self.principal is not None:
            self.principal.audit_denial(detail, self.connection)
