"""The faults of the broker's gRPC API, and its hints for `orrery explore`. See docs/faults/other.md."""

from collections.abc import Callable
from typing import cast

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pipeline.core import ClientRequest
from cluster.pipeline.faults.effects import AFTER_EXECUTION
from cluster.pipeline.faults.rule import DELAY_RESPONSE, DROP_RESPONSE, ERROR, FaultKind
from cluster.pipeline.grpc_faults import GrpcFaultSupport
from cluster.pipeline.grpc_request import GrpcRequest

_RECEIVE = "Queues/Receive"


class BrokerFaultSupport(GrpcFaultSupport):
    """The faults of gRPC, with the leases of messages. `#NTH` does not count the responses of empty polls."""

    polls = (_RECEIVE,)

    def __init__(self, now_ms: Callable[[], int]) -> None:
        """`now_ms` reads the clock that sets the deadlines of leases."""
        self._now_ms = now_ms

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        if request.operation.name != _RECEIVE:
            return True
        if kind in AFTER_EXECUTION:
            return _has_messages(request)
        return cast(GrpcRequest, request).response is None

    def applies_unnumbered(self, request: ClientRequest, kind: FaultKind) -> bool:
        return cast(GrpcRequest, request).response is None

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        if request.operation.name == _RECEIVE:
            return _has_messages(request) and kind in (ERROR, DROP_RESPONSE, DELAY_RESPONSE)
        return request.operation.name != "Queues/Renew" and super().is_worth_exploring(request, kind)

    def is_poll(self, request: ClientRequest) -> bool:
        return request.operation.name == _RECEIVE

    def is_idempotent(self, request: ClientRequest) -> bool:
        subject = cast(GrpcRequest, request).subject
        if isinstance(subject, pb.SendRequest):
            if subject.sqs_messages:
                return subject.queue.endswith(".fifo")
            is_fifo = subject.sqs_rules and subject.queue.endswith(".fifo")
            return is_fifo or all(each.deduplication_id for each in subject.messages)
        return request.operation.name != "Topics/Produce"

    def expiry_s(self, request: ClientRequest) -> float:
        call = cast(GrpcRequest, request)
        subject = call.subject
        response = call.response
        if isinstance(subject, pb.RenewRequest) and response is not None:
            return subject.lease_ms / 1000
        if not isinstance(subject, pb.ReceiveRequest) or subject.acknowledge or subject.keep_available:
            return 0.0
        if not isinstance(response, pb.ReceiveResponse) or not response.messages:
            return 0.0
        # Only the deadline shows the duration of a lease that the queue's settings determine.
        remaining_s = (response.messages[0].deadline_ms - self._now_ms()) / 1000
        return subject.lease_ms / 1000 or max(0.0, round(remaining_s, 1))


def _has_messages(request: ClientRequest) -> bool:
    response = cast(GrpcRequest, request).response
    return isinstance(response, pb.ReceiveResponse) and bool(response.messages)
