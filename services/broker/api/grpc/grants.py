"""The checks that gRPC methods make in addition to their declared permissions. Each raises GrpcStatusError."""

from grpc import StatusCode

from services.broker.api.grpc.errors import CallContext, GrpcStatusError


def require_queue_grant(context: CallContext, action: str, queue: str) -> None:
    """Requires a grant on a queue, unless its name is empty or the cluster has no users."""
    principal = getattr(context, "principal", None)
    if queue and principal is not None and not principal.authorize(action, queue, "queue"):
        raise GrpcStatusError(StatusCode.PERMISSION_DENIED, f"a {action} grant on queue {queue!r} is required")


def reject_denied_operation(context: CallContext, operation: str, name: str, kind: str) -> None:
    """Applies a denial of a Kafka operation to the equivalent gRPC method."""
    principal = getattr(context, "principal", None)
    if principal is not None and principal.denies(operation, name, kind):
        principal.audit_denial(f"{operation} {kind} {name!r}", context.peer())
        raise GrpcStatusError(StatusCode.PERMISSION_DENIED, f"{operation} on {kind} {name!r} is denied")
