"""Checks the subscriber's current grants, when it subscribes and before each delivery."""

from typing import TYPE_CHECKING

from cluster.delivery import QueueTarget
from cluster.delivery.permissions import may_send
from services.notifications.permissions import INBOX, TOPIC
from services.notifications.sns.records import Subscription, arn_resource

if TYPE_CHECKING:
    from cluster.users.access import AccessControl


def subscriber_denial(access: "AccessControl | None", subscription: Subscription, queue: str = "") -> str:
    """Returns why the subscriber may not send the topic's messages to `queue`, by default to the subscription's
    endpoint, or an empty string if it may. A changed password does not end a subscription.
    """
    if access is None or (stored := subscription.subscriber) is None:
        return ""
    from cluster.users.access import Principal

    user = access.find_user(stored.name) if stored.user_id else None
    principal = Principal(access, stored.name, stored.user_id, user.generation if user else stored.generation)
    principal.role = stored.role
    queue = queue or (arn_resource(subscription.endpoint) if subscription.protocol == "sqs" else "")
    if not principal.authorize("read", subscription.topic, TOPIC):
        return f"user {stored.name} may not read topic {subscription.topic}"
    if queue and not may_send(access, principal, QueueTarget(queue)):
        return f"user {stored.name} may not write to queue {queue}"
    if not (queue or subscription.is_http or principal.authorize("write", None, INBOX)):
        return f"user {stored.name} may not write to the inbox"
    return ""
