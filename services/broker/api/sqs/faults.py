"""The faults of the SQS API, and their hints. See docs/faults/aws.md.

A ReceiveMessage is offered to the injector twice, for disjoint sets of rules. On arrival, it can get a network fault or
an error from a rule without `#NTH`. All other rules apply once it has found a message (`receiver.py`).

The errors come from botocore's model and retry rules, and failed batch entries from aws-sdk-java's issue 2562. Short
polls and duplicates are described in the Amazon SQS Developer Guide.

If consumers at different brokers find the same message at the same moment, `#NTH` counts each of them.
"""

from collections.abc import Sequence
from typing import ClassVar

from cluster.aws.protocols import AwsError
from cluster.pipeline import OK, ClientRequest, Operation, outcomes
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.http import HttpFaultSupport
from cluster.pipeline.faults.rule import DELAY, DROP_REQUEST, DUPLICATE, ERROR, ERROR_AFTER, PARTIAL, FaultKind
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.log_entry import Role
from services.broker.api.sqs.errors import sqs_error
from services.broker.api.sqs.request import SqsRequest

_RECEIVE = "ReceiveMessage"
_INTERNAL_ERROR = "InternalError"
_ERRORS = {
    "ServiceUnavailable": ("The request has failed due to a temporary failure of the server.", 503),
    "RequestThrottled": ("Request is throttled.", 403),
    _INTERNAL_ERROR: ("We encountered an internal error. Please try again.", 500),
}
"""The message and the status of each error. The first is the default."""
_MESSAGE_KINDS: frozenset[FaultKind] = frozenset({PARTIAL, DUPLICATE})
"""The faults of a ReceiveMessage that need a message, and a standard queue."""
_REDUNDANT_WITHOUT_EFFECT = (DROP_REQUEST, ERROR_AFTER, DELAY)
"""The faults that are not worth exploring for a receive, or for a request that has failed."""
_SENDS = ("SendMessage", "SendMessageBatch")
_GRANTS = {
    **dict.fromkeys(_SENDS, ("write",)),
    **dict.fromkeys((_RECEIVE, "DeleteMessage", "DeleteMessageBatch"), ("read",)),
    **dict.fromkeys(("ChangeMessageVisibility", "ChangeMessageVisibilityBatch"), ("read",)),
    **dict.fromkeys(("ListQueueTags", "ListDeadLetterSourceQueues", "ListMessageMoveTasks"), ("read",)),
    **dict.fromkeys(("GetQueueUrl", "GetQueueAttributes"), ("read", "write")),
}
"""The actions that permit each operation on its queue. One is sufficient. The other operations need `admin`."""


class SqsFaults(HttpFaultSupport):
    """The faults of SQS, in the JSON and Query protocols."""

    roles: ClassVar = {"DeleteMessage": Role.ACKNOWLEDGE, "DeleteMessageBatch": Role.ACKNOWLEDGE}
    operations_without_resources = frozenset({"CancelMessageMoveTask", "ListQueues"})

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        kinds = super().kinds(operation)
        if operation.name == _RECEIVE:
            return kinds | _MESSAGE_KINDS
        if operation.name.endswith("Batch"):
            return kinds | {PARTIAL}
        return kinds

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        return tuple(_ERRORS) if kind == ERROR else (_INTERNAL_ERROR,)

    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        return sqs_error(fault.code, *_ERRORS[fault.code])

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        if request.operation.name != _RECEIVE:
            return _is_permitted(request)
        if not isinstance(request, SqsRequest) or request.available is None:
            # `available` is None until the receive has found a message.
            return False
        if kind in _MESSAGE_KINDS and _is_fifo(request):
            return False
        if kind == PARTIAL and request.is_long_poll:
            # A long poll returns at least one of the available messages.
            return request.available > 1
        return True

    def applies_unnumbered(self, request: ClientRequest, kind: FaultKind) -> bool:
        if request.operation.name != _RECEIVE or kind in _MESSAGE_KINDS:
            return self.applies(request, kind)
        is_on_arrival = isinstance(request, SqsRequest) and request.available is None
        return is_on_arrival and _is_permitted(request)

    async def prepare(self, request: HttpRequest, fault: Fault) -> None:
        if fault.kind == DELAY and isinstance(request, SqsRequest):
            request.end_turn()

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        name = request.operation.name
        if name == "GetQueueUrl":
            return False
        if name == _RECEIVE:
            # A lost response has the effects of the three redundant faults, and also hides the messages.
            return isinstance(request, SqsRequest) and request.has_messages and kind not in _REDUNDANT_WITHOUT_EFFECT
        if request.outcome not in (OK, outcomes.PARTIAL):
            return kind != PARTIAL and kind not in _REDUNDANT_WITHOUT_EFFECT
        return super().is_worth_exploring(request, kind)

    def is_poll(self, request: ClientRequest) -> bool:
        return request.operation.name == _RECEIVE

    def is_idempotent(self, request: ClientRequest) -> bool:
        return request.operation.name not in _SENDS or _is_fifo(request)

    def expiry_s(self, request: ClientRequest) -> float:
        return request.visibility_s if isinstance(request, SqsRequest) else 0.0


def injected_entry_errors(request: ClientRequest, ids: Sequence[str]) -> dict[str, AwsError]:
    """Returns the errors that `partial` gives to the entries of a batch, which must then be skipped.

    The last entries fail, so that a client that sends them again keeps the order of a FIFO queue.
    """
    if request.fault is None or request.fault.kind != PARTIAL:
        return {}
    second_half = ids[len(ids) // 2 :]
    return dict.fromkeys(second_half, sqs_error(_INTERNAL_ERROR, *_ERRORS[_INTERNAL_ERROR]))


def _is_permitted(request: ClientRequest) -> bool:
    """Returns whether the caller has a grant for the request's queue. The operations check it only when they run."""
    if not request.resources:
        return True
    queue = request.resources[0]
    actions = _GRANTS.get(request.operation.name, ("admin",))
    return any(request.allows(action, queue, "queue") for action in actions)


def _is_fifo(request: ClientRequest) -> bool:
    return any(isinstance(queue, str) and queue.endswith(".fifo") for queue in request.resources)
