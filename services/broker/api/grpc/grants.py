"""The checks of gRPC methods in addition to their declared permissions. The functions raise GrpcStatusError."""

from collections.abc import Iterable

from grpc import StatusCode

from cluster.aws.regions import plain_name
from cluster.pipeline import AccessDenied, Caller
from cluster.pipeline.grpc_request import caller_of_call
from cluster.users.policy import Policy
from services.broker.api.grpc.errors import CallContext, GrpcStatusError
from services.broker.security.operations import TOPIC, compile_operations


class Visibility:
    """The topics, groups and topic configurations that Kafka's API would show to the client of a call."""

    def __init__(self, context: CallContext) -> None:
        self._operations: Policy | None = None
        if (principal := getattr(context, "principal", None)) is not None:
            self._operations = compile_operations(principal.policy or Policy(()))

    def may_describe(self, kind: str, name: str) -> bool:
        return self._operations is None or self._operations.allows("describe", name, kind)

    def hides_configs(self, topic: str) -> bool:
        """Returns whether `describe_configs` is denied. gRPC does not require an allowance of it."""
        return self._operations is not None and self._operations.denies("describe_configs", topic, TOPIC)


def require_grant(caller: Caller, action: str, name: str, kind: str, message: str) -> None:
    """Requires a grant on a resource. `message` is the error message for the client."""
    try:
        caller.require(action, name, kind)
    except AccessDenied:
        raise GrpcStatusError(StatusCode.PERMISSION_DENIED, message) from None


def require_queue_grant(context: CallContext, action: str, queue: str) -> None:
    """Requires a grant on a queue, unless its name is empty."""
    if queue:
        require_grant(
            caller_of_call(context),
            action,
            plain_name(queue),
            "queue",
            f"a {action} grant on queue {queue!r} is required",
        )


def require_source_grants(context: CallContext, sources: Iterable[str]) -> None:
    """Requires `write` on the source queues of a dead-letter queue. The error names none, as they may be hidden."""
    caller = caller_of_call(context)
    for source in sources:
        require_grant(caller, "write", plain_name(source), "queue", "a write grant on every source queue is required")


def reject_denied_operation(context: CallContext, operation: str, name: str, kind: str) -> None:
    """Applies a denial of a Kafka operation to the equivalent gRPC method."""
    caller = caller_of_call(context)
    if caller.denies(operation, name, kind):
        caller.deny(f"{operation} {kind} {name!r}")
        raise GrpcStatusError(StatusCode.PERMISSION_DENIED, f"{operation} on {kind} {name!r} is denied")
