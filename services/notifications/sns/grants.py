"""Checks the current grants of a subscription's users, when they subscribe and before each delivery."""

from functools import partial
from typing import TYPE_CHECKING

from cluster.aws.regions import plain_name
from cluster.delivery import QueueTarget
from cluster.delivery.permissions import may_send
from services.notifications.permissions import INBOX, TOPIC
from services.notifications.sns.records import Subscriber, Subscription

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal


def may_read(access: "AccessControl | None", subscription: Subscription, stored: Subscriber | None) -> bool:
    """Returns whether a stored user still exists and may read the topic. None stands for the root key."""
    if access is None or stored is None:
        return True
    return _principal(access, stored).allows("read", plain_name(subscription.topic), TOPIC)


def delivery_denial(
    access: "AccessControl", subscription: Subscription, *, is_dead_letter: bool, audits: bool = False
) -> str:
    """Returns an empty string if any user who has requested a delivery may still make it, and else the reason."""
    is_reader = partial(may_read, access, subscription)
    if not any(map(is_reader, subscription.subscribers)):  # A dead letter must not bypass a revocation.
        return user_denial(access, subscription.subscribers[0], subscription, is_dead_letter=False, audits=audits)
    users = subscription.redrivers if is_dead_letter else subscription.subscribers
    reason = "no user who has set the dead-letter queue may read the topic"
    for user in filter(is_reader, users):
        reason = user_denial(access, user, subscription, is_dead_letter=is_dead_letter, audits=audits)
        if not reason:
            return ""
    return reason


def _principal(access: "AccessControl", stored: Subscriber) -> "Principal":
    """Returns a stored user as it is now. A changed password does not end a subscription."""
    from cluster.users.access import Principal

    generation = stored.generation
    if stored.user_id:
        user = access.find_user(stored.name)
        if user is not None:
            generation = user.generation
    principal = Principal(access, stored.name, stored.user_id, generation)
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
    queue = ""
    if is_dead_letter:
        queue = subscription.dead_letter_queue
    elif subscription.protocol == "sqs":
        queue = subscription.queue
    allows = principal.authorize if audits else principal.allows
    if not allows("read", plain_name(subscription.topic), TOPIC):
        return f"user {stored.name} may not read topic {plain_name(subscription.topic)}"
    if queue and not may_send(access, principal, QueueTarget(queue), audits=audits):
        return f"user {stored.name} may not write to queue {plain_name(queue)}"
    goes_to_inbox = not queue and not subscription.is_http
    if goes_to_inbox and not allows("write", None, INBOX):
        return f"user {stored.name} may not write to the inbox"
    return ""
