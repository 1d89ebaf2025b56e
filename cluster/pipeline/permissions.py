"""The permission that a service declares for each operation. `authorization.py` enforces it."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any, TypeAlias

from cluster.aws.regions import plain_name

Resource: TypeAlias = str | bytes | tuple[bytes, bytes] | None
"""A name, a range [start, end) whose empty end means no upper bound, or None for all resources of the service."""
ResourceFinder: TypeAlias = Callable[[Any], Resource | list[Resource]]


@dataclass(frozen=True, slots=True, eq=False)
class Permission:
    """The actions that a client must be granted. Without `resource`, the grants must cover the whole service."""

    actions: tuple[str, ...]
    resource: ResourceFinder | None = None
    """Returns the resource of a request message, or of the parameters of an HTTP route. If the servicer checks the
    resources itself, it serves only the request log, may return a list, and applies to each message of a stream.
    """
    kind: str = ""
    is_partial: bool = False
    """Whether a grant of one of the actions on any resource admits the client. The servicer checks the resources."""
    is_blocking: bool = False
    """Whether the method is unary and can wait indefinitely. Like a stream, it ends when the permission is revoked."""
    may_wait: bool = False
    """Whether a call of the gRPC method can wait for an event, so that the method has no latency metric."""
    is_public: bool = False
    changes_data: bool | None = None
    """Whether the operation is a write, if its actions suggest otherwise."""

    logged_resource: ResourceFinder | None = None
    """Replaces `resource` in the request log. It has no effect on authorization."""
    client_error_codes: tuple[str, ...] = ()
    """The names of the gRPC codes that usually mean a server error, but that the method returns for client errors."""
    is_selective_deletion: bool = False
    """Whether an optional field selects what the method deletes. Its JSON route then rejects unknown input."""

    @property
    def is_write(self) -> bool:
        if self.changes_data is not None:
            return self.changes_data
        return any(action != "read" for action in self.actions)

    def as_read(self) -> "Permission":
        """Returns this permission for an operation that changes nothing, although it needs more than `read`."""
        return replace(self, changes_data=False)

    def as_write(self) -> "Permission":
        """Returns this permission for an operation that changes data, although it declares no such action."""
        return replace(self, changes_data=True)

    def blocking(self) -> "Permission":
        """Returns this permission for a unary method that waits, and that undoes its effect when it is cancelled."""
        return replace(self, is_blocking=True, may_wait=True)

    def long_polling(self) -> "Permission":
        """Returns this permission for a unary method whose request can ask it to wait for a limited time."""
        return replace(self, may_wait=True)

    def logged_as(self, resource: ResourceFinder) -> "Permission":
        """Returns this permission for a method whose resource in the request log is not the one that is checked."""
        return replace(self, logged_resource=resource)

    def rejecting_with(self, *codes: str) -> "Permission":
        """Returns this permission for a gRPC method whose calls count as rejected if its servicer returns `codes`."""
        return replace(self, client_error_codes=codes)

    def deleting_selectively(self) -> "Permission":
        """Returns this permission for a method that would delete other data if a misspelled field were ignored."""
        return replace(self, is_selective_deletion=True)

    def checked_by_servicer(self) -> "Permission":
        """Returns this permission for a method whose servicer checks each resource with `context.principal`."""
        return replace(self, is_partial=True) if self.actions else self  # AUTHENTICATED must not become ANY_CLIENT.

    def on(self, resource: str | ResourceFinder, kind: str = "") -> "Permission":
        """Returns this permission for the resource that a request field names or a function returns.

        An empty field stands for all resources, because it often means that a request has no filter.
        """
        if not isinstance(resource, str):
            return replace(self, resource=resource, kind=kind)
        read_attribute = attrgetter(resource)

        def find_resource(request: Any) -> Resource:
            value = request[resource] if type(request) is dict else read_attribute(request)
            return value or None

        return replace(self, resource=find_resource, kind=kind)

    def on_regional(self, field: str, kind: str = "") -> "Permission":
        """Returns this permission for a field that may be `REGION:NAME`. A grant on a name applies in all regions."""

        def find_resource(request: Any) -> Resource:
            value = request[field] if type(request) is dict else getattr(request, field)
            return plain_name(value) or None

        return replace(self, resource=find_resource, kind=kind)


READ = Permission(("read",))
WRITE = Permission(("write",))
ADMIN = Permission(("admin",))
READ_WRITE = Permission(("read", "write"))
AUTHENTICATED = Permission(())
"""Admits every user. The servicer can check resources itself with `context.principal`."""
ANY_CLIENT = Permission((), is_partial=True)
"""Admits every user, and also anonymous clients if they have any grant. The handler checks the resources."""
PUBLIC = Permission((), is_public=True)
"""Admits every client, without examining its credentials."""
