"""The static description of a protocol and its operations."""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from cluster.pipeline.outcomes import Outcome
from cluster.pipeline.permissions import PUBLIC, Permission

if TYPE_CHECKING:
    from cluster.pipeline.chain import Pipeline
    from cluster.telemetry.series import Distribution

UNKNOWN = "unknown"
"""The name for requests that match no operation. Clients therefore cannot create metric series."""
HEALTH = "health"
"""The protocol of health checks, which are not counted as load, and are logged only if they fail."""


class Result(NamedTuple):
    """The properties by which the requests of one operation are counted."""

    outcome: Outcome
    status: int = 0
    """The HTTP status, or 0 without one."""
    code: str = ""
    """The protocol's name for the error, or empty."""
    is_long_poll: bool = False


class Operation:
    """One kind of request. `ClientProtocol.operation` creates it."""

    def __init__(
        self,
        protocol: "ClientProtocol",
        name: str,
        permission: Permission | None,
        *,
        is_write: bool,
        span_name: str,
        route: str,
    ) -> None:
        self.protocol = protocol
        self.pipeline = protocol.pipeline
        self.name = name
        self.permission = permission
        """The permission that `ClientRequest.admit` checks. None admits only the cluster key."""
        self.is_public = permission is not None and permission.is_public
        self.is_write = is_write
        self.span_name = span_name
        self.route = route
        """The path template of a REST operation, or empty."""
        self.has_own_counts = False
        """Whether `ClientProtocol.own_counts` reports this operation, so that the pipeline does not count it again."""
        self.durations: dict[tuple[Outcome, int, str, bool], Distribution] = {}
        """The durations of the finished requests, by the fields of `Result`."""


class OperationCounts(NamedTuple):
    """The totals of one operation, as a protocol with its own counters reports them at scrape time."""

    operation: str
    results: Iterable[tuple[Outcome, str, int]]
    """The number of requests for each outcome and error code."""
    bounds_s: Sequence[float] = ()
    bucket_counts: Sequence[int] = ()
    """The number of durations up to each bound and above the last, not cumulative. Empty for long polls and streams."""
    sum_s: float = 0.0


class ClientProtocol:
    """A protocol that this process serves to clients. `Pipeline.protocol` creates it."""

    def __init__(self, pipeline: "Pipeline", name: str, span_prefix: str) -> None:
        self.pipeline = pipeline
        self.name = name
        self._span_prefix = span_prefix or name
        self.operations: list[Operation] = []
        self.own_counts: Callable[[], Iterable[OperationCounts]] = tuple
        """The counters of a fast path, which count all requests of the operations that have `has_own_counts`."""

    def operation(
        self,
        name: str,
        permission: Permission | None = PUBLIC,
        *,
        is_write: bool | None = None,
        span_name: str = "",
        route: str = "",
        has_own_counts: bool = False,
    ) -> Operation:
        """Declares an operation, with its name in the protocol's specification. Several may share a name.

        By default, it is a write if its permission says so, and its spans are named `PREFIX.NAME`.
        """
        if is_write is None:
            is_write = permission is None or permission.is_write
        span_name = span_name or f"{self._span_prefix}.{name}"
        operation = Operation(self, name, permission, is_write=is_write, span_name=span_name, route=route)
        operation.has_own_counts = has_own_counts
        self.operations.append(operation)
        return operation
