"""The description of one client request, from its arrival to its response."""

import logging
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from cluster.pipeline.caller import Caller
from cluster.pipeline.operation import Operation
from cluster.pipeline.outcomes import DENIED, OK, PARTIAL, REJECTED, Outcome
from cluster.pipeline.permissions import Resource, ResourceFinder

if TYPE_CHECKING:
    from net.tracing import Span

RESOURCES_MAX = 16
"""The maximum number of resources that a request remembers."""

_log = logging.getLogger(__name__)


class ClientRequest(Caller):
    """A request in the pipeline. Attributes that most requests never set have class-level defaults."""

    resources: tuple[Resource, ...] = ()
    """The names that the request uses. They are collected only while the pipeline is active."""
    has_more_resources = False
    is_write: bool | None = None
    """Overrides the operation's `is_write`, for an operation that reads or writes depending on its input."""
    is_long_poll = False
    """Whether the request waits for an event, so that its duration says nothing about the server's latency."""
    span: "Span | None" = None
    denial = ""
    """The missing grant or the reason of the first denial, or empty."""
    code = ""
    """The protocol's name for the error. It becomes a metric label, so clients must not be able to choose it."""
    message = ""
    """The error message. It may quote the request's values, but never credentials."""
    outcome: Outcome = OK
    status = 0
    duration_s = 0.0

    def __init__(self, operation: Operation, connection: str) -> None:
        """Starts a request. A protocol may replace `operation` until it calls `admit`."""
        self.operation = operation
        self.connection = connection
        self.started_s = operation.pipeline.now_s()

    @property
    def claims_internal(self) -> bool:
        """Whether the client calls itself one of Orrery's own processes (`net.bearer.INTERNAL_CLIENT`)."""
        return False

    def add_resource(self, resource: Resource) -> None:
        """Records a name or range that the request uses. It must never be a value or a secret."""
        if not resource or not self.operation.pipeline.is_active or resource in self.resources:
            return
        if len(self.resources) < RESOURCES_MAX:
            self.resources += (resource,)
        else:
            self.has_more_resources = True

    def describe(self, subject: object) -> None:
        """Records the resources that the operation's permission finds in a request message or in path parameters."""
        permission = self.operation.permission
        if permission is not None and permission.resource is not None and self.operation.pipeline.is_active:
            self.find_resources(_listed_resources, permission.resource, subject)

    def find_resources(self, find: Callable[..., Iterable[Resource]], *arguments: object) -> None:
        """Records the resources that `find` yields, until there are too many or it fails."""
        try:
            for resource in find(*arguments):
                self.add_resource(resource)
                if self.has_more_resources:
                    return
        except Exception:  # noqa: BLE001 - the result must not depend on the request log
            # The usual cause is invalid input, which the handler rejects.
            _log.debug("cannot find the resources of %s", self.operation.span_name, exc_info=True)

    def admit(self, subject: object = None) -> None:
        """Passes the request to the interceptors before it is executed. Raises AccessDenied.

        `subject` is the request message or the path parameters, in which the permission finds the resource.
        """
        pipeline = self.operation.pipeline
        if pipeline.is_active and subject is not None:
            self.describe(subject)
        for hook in pipeline.admission_hooks:
            hook(self, subject)

    def require(self, action: str, resource: Resource = None, kind: str = "") -> None:
        """Records a resource, and raises AccessDenied unless the client may perform an action on it."""
        if self.operation.pipeline.is_active:
            self.add_resource(resource)
        if self.principal is not None:
            super().require(action, resource, kind)

    def _record_denial(self, detail: str) -> None:
        self.denial = self.denial or detail
        for hook in self.operation.pipeline.denial_hooks:
            hook(self, detail)

    def set_error(self, code: str, message: str = "") -> None:
        """Records the request's error. In a successful request, it marks a failed item, and the outcome is PARTIAL."""
        self.code = code
        self.message = message

    def finish(self, outcome: Outcome, status: int = 0) -> None:
        """Passes the finished request to the interceptors. A protocol calls it once. `status` is the HTTP status."""
        pipeline = self.operation.pipeline
        if self.code and outcome == OK:
            outcome = PARTIAL
        elif self.denial and outcome == REJECTED:
            outcome = DENIED
        self.outcome = outcome
        self.status = status
        self.duration_s = pipeline.now_s() - self.started_s
        for hook in pipeline.finish_hooks:
            hook(self)


def _listed_resources(find: ResourceFinder, subject: object) -> Iterable[Resource]:
    found = find(subject)
    return found if isinstance(found, list) else (found,)
