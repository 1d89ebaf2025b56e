"""Checks the current grants of a subscription's users, when they subscribe and before each delivery."""

from functools import partial
from typing import TYPE_CHECKING

from cluster.delivery import QueueTarget
from cluster.delivery.permissions import may_send
from services.notifications.permissions import INBOX, TOPIC
from services.notifications.sns.records import Subscriber, Subscription, arn_resource

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal


def may_read(access: "AccessControl | None", subscription: Subscription, stored: Subscriber | None) -> bool:
    """Returns whether a stored user still exists and may read the topic. None stands for the root key."""
    return access is None or stored is None or _principal(access, stored).allows("read", subscription.topic, TOPIC)


def delivery_denial(
    access: "AccessControl", subscription: Subscription, *, is_dead_letter: bool, audits: bool = False
) -> str:
    """Returns an empty string if any user who has requested a delivery may still make it, and else the reason."""
    is_reader = partial(may_read, access, subscription)
    if not any(map(is_reader, subscription.subscribers)):  # A dead letter must not bypass a revocation.
        return user_denial(access, subscription.subscribers[0], subscription, is_dead_letter=False, audits=audits)
    reason = "no user who has set the dead-letter queue may read the topic"
    for each in filter(is_reader, subscription.redrivers if is_dead_letter else subscription.subscribers):
        if not (reason := user_denial(access, each, subscription, is_dead_letter=is_dead_letter, audits=audits)):
            break
    return reason


def _principal(access: "AccessControl", stored: Subscriber) -> "Principal":
    """Returns a stored user as it is now. A changed password does not end a subscription."""
    from cluster.users.access import Principal

    user = access.find_user(stored.name) if stored.user_id else None
    principal = Principal(access, stored.name, stored.user_id, user.generation if user else stored.generation)
    principal.role = stored.role
    return principal


def user_denial(
    access: "AccessControl | None",
    stored: Subscriber | None,
    subscription: Subscription,
    *,
    is_dead_letter: bool,
    audits: bool = True,
) -> str:
    """Returns why a user may not send the topic's messages to the endpoint or the dead-letter queue, or an empty
    string if it may. None stands for the root key.
    """
    if access is None or stored is None:
        return ""
    principal = _principal(access, stored)
    queue = arn_resource(subscription.endpoint) if subscription.protocol == "sqs" else ""
    queue = subscription.dead_letter_queue if is_dead_letter else queue
    allows = principal.authorize if audits else principal.allows
    if not allows("read", subscription.topic, TOPIC):
        return f"user {stored.name} may not read topic {subscription.topic}"
    if queue and not may_send(access, principal, QueueTarget(queue), audits=audits):
        return f"user {stored.name} may not write to queue {queue}"
    if not (queue or subscription.is_http or allows("write", None, INBOX)):
        return f"user {stored.name} may not write to the inbox"
    return ""
