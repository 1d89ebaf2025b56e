"""The request faults of SNS, and duplicate deliveries. docs/faults/aws.md lists them."""

from collections.abc import Awaitable, Callable

from cluster.aws.delivery_faults import DeliveryFaultSupport
from cluster.pipeline.core import ClientRequest, Operation
from cluster.pipeline.faults.rule import FaultKind
from cluster.pipeline.outcomes import OK
from cluster.pipeline.permissions import Resource
from services.notifications.api import sns_mobile
from services.notifications.permissions import INBOX, TOPIC

_ERRORS = {"Throttling": ("Rate exceeded", 400), "InternalError": ("An internal error occurred.", 500)}


def _sufficient_actions(operation: Operation) -> tuple[str, ...]:
    """Returns the actions on a topic of which an operation needs one."""
    if operation.name.startswith("Publish"):
        return ("write",)
    if operation.name == "Unsubscribe":
        return ("read", "admin")
    is_about_subscription = "subscri" in operation.name.lower()
    if is_about_subscription or not operation.is_write:
        return ("read",)
    return ("admin",)


class SnsFaultSupport(DeliveryFaultSupport):
    """The faults of the protocol `sns`."""

    delivery_name = "Deliver"
    divisible_operations = ("PublishBatch", "ListTopics", "ListSubscriptions", "ListSubscriptionsByTopic")
    errors = _ERRORS
    operations_without_resources = frozenset(
        {"ListTopics", "ListSubscriptions", "GetSigningCertificate", *sns_mobile.ACTIONS}
    )

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        """Excludes the requests that will be denied, because the actions check their grants only as they execute."""
        if request.operation.name in sns_mobile.ACTIONS:
            action = "write" if request.operation.is_write else "read"
            return request.allows(action, None, INBOX)
        actions = _sufficient_actions(request.operation)

        def is_allowed(topic: Resource) -> bool:
            return any(request.allows(action, topic, TOPIC) for action in actions)

        return all(map(is_allowed, request.resources))

    def is_idempotent(self, request: ClientRequest) -> bool:
        is_fifo = any(isinstance(topic, str) and topic.endswith(".fifo") for topic in request.resources)
        return is_fifo or not request.operation.name.startswith("Publish")

    async def repeat_delivery(self, topic: str, deliver_again: Callable[[], Awaitable[object]]) -> None:
        """Calls `deliver_again` if a rule duplicates the message that an endpoint has just accepted."""
        if (injector := self.delivery.pipeline.fault_injector) is None:
            return
        request = ClientRequest(self.delivery, "")
        request.add_resource(topic)
        try:
            if await injector.choose(request) is not None:
                await deliver_again()
        finally:
            request.finish(OK)
