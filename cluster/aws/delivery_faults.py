"""The faults that the AWS APIs of the services that deliver messages share."""

from collections.abc import Collection, Mapping, Sequence
from typing import cast

from cluster.aws.protocols import AwsError
from cluster.aws.request import AwsRequest
from cluster.pipeline.core import ClientProtocol, ClientRequest, Operation
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.http import HttpFaultSupport
from cluster.pipeline.faults.rule import DROP_REQUEST, DUPLICATE, ERROR, ERROR_AFTER, PARTIAL, FaultKind
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.outcomes import OK


class DeliveryFaultSupport(HttpFaultSupport):
    """Adds `duplicate` for the operation that stands for a delivery, and `partial`, which the operations produce."""

    delivery_name: str
    divisible_operations: Collection[str]
    errors: Mapping[str, tuple[str, int]]
    """The message and the status of each error code. The last is the internal error, which `error-after` returns."""

    def __init__(self, protocol: ClientProtocol) -> None:
        # A delivery is not a client request, so the request metrics must not count it.
        self.delivery = protocol.operation(self.delivery_name, is_write=True, has_own_counts=True)

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        if operation is self.delivery:
            return frozenset({DUPLICATE})
        kinds = super().kinds(operation)
        return kinds | {PARTIAL} if operation.name in self.divisible_operations else kinds

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        if operation is self.delivery:
            return ()
        codes = tuple(self.errors)
        return codes if kind == ERROR else codes[-1:]

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        if kind == PARTIAL:
            return cast("AwsRequest", request).has_divisible_page
        if request.outcome != OK and kind in (DROP_REQUEST, ERROR_AFTER):
            return False  # The request had no effect.
        return super().is_worth_exploring(request, kind)

    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        return AwsError(fault.code, *self.errors[fault.code])
