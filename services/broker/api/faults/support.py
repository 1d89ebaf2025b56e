"""The declaration of the Kafka faults."""

from collections.abc import Sequence
from typing import ClassVar

from cluster.pipeline import OK, PARTIAL, ClientRequest
from cluster.pipeline.core import FaultSupport, Operation
from cluster.pipeline.faults import rule
from cluster.pipeline.faults.rule import ERROR, REBALANCE, FaultKind
from cluster.pipeline.log_entry import Role
from services.broker.api.client_requests import KafkaClientRequest, KafkaOperations, resource_fields
from services.broker.api.faults.errors import API_ERRORS
from services.broker.api.faults.profile import MEMBER_REQUESTS, NO_FAULTS, FaultProfile
from services.broker.wire.messages.records import FetchRequest, ProduceRequest


class KafkaFaultSupport(FaultSupport):
    """The faults of each Kafka API. Those of a single request come from its `fault_profile`."""

    roles: ClassVar = {"OffsetCommit": Role.ACKNOWLEDGE}

    def __init__(self, operations: KafkaOperations) -> None:
        self._requests = operations.request_types
        self._kinds = {operation: self._find_kinds(operation) for operation in self._requests}

    def _find_kinds(self, operation: Operation) -> frozenset[FaultKind]:
        kinds = super().kinds(operation)
        if self._requests[operation] in (ProduceRequest, FetchRequest):
            return kinds | {rule.PARTIAL}
        return kinds | {REBALANCE} if self._requests[operation] in MEMBER_REQUESTS else kinds

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        return self._kinds.get(operation, frozenset())

    def has_resources(self, operation: Operation, kind: FaultKind) -> bool:
        return operation in self._requests and bool(resource_fields(self._requests[operation]))

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        if operation not in self._requests or (errors := API_ERRORS.get(self._requests[operation])) is None:
            return ()
        return [code.name for code in (errors.codes if kind == ERROR else errors.codes_after)]

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        return _profile(request).is_numbered and self.applies_unnumbered(request, kind)

    def applies_unnumbered(self, request: ClientRequest, kind: FaultKind) -> bool:
        return not request.denial and kind not in _profile(request).excluded

    def error_applies(self, request: ClientRequest, code: str) -> bool:
        return all(each.name != code for each in _profile(request).excluded_errors)

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        return request.outcome in (OK, PARTIAL) and kind in _profile(request).worthwhile

    def is_poll(self, request: ClientRequest) -> bool:
        return self._requests.get(request.operation) is FetchRequest

    def is_idempotent(self, request: ClientRequest) -> bool:
        return _profile(request).is_idempotent

    def expiry_s(self, request: ClientRequest) -> float:
        return _profile(request).expiry_s if request.outcome == OK else 0.0


def _profile(request: ClientRequest) -> FaultProfile:
    return (isinstance(request, KafkaClientRequest) and request.fault_profile) or NO_FAULTS
