"""Mapping of broker errors to gRPC status codes and messages."""

import logging
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, TypeAlias, TypeVar

from google.protobuf.message import Message
from grpc import StatusCode, aio

from cluster.replica import ReplicaError
from cluster.replica.commands import CommandRefused
from storage.log import LogCorrupted

_log = logging.getLogger(__name__)

CallContext: TypeAlias = "aio.ServicerContext[Message, Message]"
ServicerT = TypeVar("ServicerT")
RequestT = TypeVar("RequestT", bound=Message)
ResponseT = TypeVar("ResponseT", bound=Message)
Method: TypeAlias = Callable[[ServicerT, RequestT, CallContext], Coroutine[Any, Any, ResponseT]]


class GrpcStatusError(Exception):
    """A rejected request, with its gRPC status code and message."""

    def __init__(self, code: StatusCode, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


def invalid_argument(message: str) -> GrpcStatusError:
    """Returns an INVALID_ARGUMENT error."""
    return GrpcStatusError(StatusCode.INVALID_ARGUMENT, message)


def report_corruption(damage: LogCorrupted) -> tuple[StatusCode, str]:
    """Logs corrupt records and returns the status code and message for the client."""
    _log.error("records are damaged", extra={"log": damage.log, "reason": str(damage)})
    return StatusCode.UNAVAILABLE, "records are damaged on this broker and are being restored from another replica"


_QUEUE_ERRORS = {
    "NOT_FOUND": (StatusCode.NOT_FOUND, "there is no queue {!r}"),
    "EXISTS": (StatusCode.ALREADY_EXISTS, "queue {!r} already exists with other settings"),
    "FULL": (StatusCode.RESOURCE_EXHAUSTED, "the queue {!r} is full"),
    "DISK_FULL": (StatusCode.RESOURCE_EXHAUSTED, "the disk under the queue {!r} is full"),
    "UPGRADING": (StatusCode.FAILED_PRECONDITION, "this feature is available once all brokers are upgraded"),
    "MOVE_RUNNING": (StatusCode.FAILED_PRECONDITION, "queue {!r} already has a running move task"),
    "NO_MOVE": (StatusCode.NOT_FOUND, "queue {!r} has no running move task"),
}


def map_errors_to_status(method: Method[ServicerT, RequestT, ResponseT]) -> Method[ServicerT, RequestT, ResponseT]:
    """Decorates a servicer method to convert its exceptions to gRPC statuses."""

    @wraps(method)
    async def wrapper(servicer: ServicerT, request: RequestT, context: CallContext) -> ResponseT:
        try:
            return await method(servicer, request, context)
        except GrpcStatusError as refusal:
            code = refusal.code
            message = refusal.message
        except CommandRefused as refused:
            code, text = _QUEUE_ERRORS[refused.code]
            message = text.format(refused.message)
        except LogCorrupted as damage:
            code, message = report_corruption(damage)
        except ReplicaError as error:
            # UNAVAILABLE: the operation definitely did not happen and is safe to retry.
            code = StatusCode.UNAVAILABLE if error.definite else StatusCode.DEADLINE_EXCEEDED
            message = str(error)
        await context.abort(code, message)
        raise AssertionError("abort raises")

    return wrapper
