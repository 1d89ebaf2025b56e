"""The request faults of SNS, and duplicate deliveries. docs/faults/sns.md lists them."""

from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from cluster.aws.protocols import AwsError
from cluster.aws.request import AwsRequest
from cluster.pipeline.core import ClientProtocol, ClientRequest, Operation
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.http import HttpFaultSupport
from cluster.pipeline.faults.rule import DROP_REQUEST, DUPLICATE, ERROR, ERROR_AFTER, PARTIAL, FaultKind
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.outcomes import OK
from services.notifications.api import sns_mobile
from services.notifications.permissions import INBOX, TOPIC

_ERRORS = {"Throttling": ("Rate exceeded", 400), "InternalError": ("An internal error occurred.", 500)}
_DIVISIBLE = ("PublishBatch", "ListTopics", "ListSubscriptions", "ListSubscriptionsByTopic")


class SnsFaultSupport(HttpFaultSupport):
    """The faults of the protocol `sns`. The actions produce `partial` themselves."""

    operations_without_resources = frozenset(
        {"ListTopics", "ListSubscriptions", "GetSigningCertificate", *sns_mobile.ACTIONS}
    )

    def __init__(self, protocol: ClientProtocol) -> None:
        # A delivery is not a client request, so the request metrics must not count it.
        self._deliver = protocol.operation("Deliver", is_write=True, has_own_counts=True)

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        if operation is self._deliver:
            return frozenset({DUPLICATE})
        return super().kinds(operation) | ({PARTIAL} if operation.name in _DIVISIBLE else set())

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        return () if operation is self._deliver else tuple(_ERRORS) if kind == ERROR else ("InternalError",)

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        """Excludes the requests that will be denied, because the actions check their grants only as they execute."""
        name = request.operation.name
        if name in sns_mobile.ACTIONS:
            return request.allows("write" if request.operation.is_write else "read", None, INBOX)
        is_read = not request.operation.is_write or "ubscri" in name
        action = "write" if name.startswith("Publish") else "read" if is_read else "admin"
        actions = (action, "admin") if name == "Unsubscribe" else (action,)
        return all(any(request.allows(own, each, TOPIC) for own in actions) for each in request.resources)

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        if kind == PARTIAL:
            return cast("AwsRequest", request).has_divisible_page
        if request.outcome != OK and kind in (DROP_REQUEST, ERROR_AFTER):
            return False  # The request had no effect.
        return super().is_worth_exploring(request, kind)

    def is_idempotent(self, request: ClientRequest) -> bool:
        is_fifo = any(isinstance(each, str) and each.endswith(".fifo") for each in request.resources)
        return is_fifo or not request.operation.name.startswith("Publish")

    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        return AwsError(fault.code, *_ERRORS[fault.code])

    async def repeat_delivery(self, topic: str, deliver_again: Callable[[], Awaitable[object]]) -> None:
        """Calls `deliver_again` if a rule duplicates the message that an endpoint has just accepted."""
        if (injector := self._deliver.pipeline.fault_injector) is None:
            return
        request = ClientRequest(self._deliver, "")
        request.add_resource(topic)
        try:
            if await injector.choose(request) is not None:
                await deliver_again()
        finally:
            request.finish(OK)
