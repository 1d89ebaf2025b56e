"""The SNS actions on subscriptions, which their owners and the administrators of their topics can change.

A repeated Subscribe returns the existing subscription, whose owner and filter policy remain, and adds the caller to its
users. A delivery needs the current grants of one of these users. A deleted subscription gains no users, unless its FIFO
queue is subscribed again.
"""

import re
from hmac import compare_digest
from itertools import chain

from msgspec.structs import replace

from cluster.aws.protocols import AwsError
from cluster.aws.regions import arn_region, plain_name, qualify
from cluster.aws.sts import ACCOUNT_ID
from cluster.delivery import HttpTarget
from net.http.url import split_credentials
from net.s3.xml_documents import Content
from services.notifications.api.call import Action, Call, Result, attributes_result
from services.notifications.permissions import TOPIC
from services.notifications.sns import settings
from services.notifications.sns.commands import PutSubscription
from services.notifications.sns.grants import may_read, user_denial
from services.notifications.sns.records import Message, MessageType, Subscriber, Subscription, Topic, new_id
from services.notifications.sns.state import SnsState
from services.notifications.sns.store import invalid

ENDPOINT_CHARACTERS_MAX = 2048
SUBSCRIBERS_MAX = 16
PHONE_NUMBER_CHARACTERS_MAX = 32
_E164_DIGITS = range(2, 16)
_is_address = re.compile(r"[^\s@<>,;\x00-\x1f\x7f]{1,64}@[\w.-]{1,253}").fullmatch
_is_phone_number = re.compile(r"\+?[0-9]+(?:[./-][0-9]+)*").fullmatch
_is_host = re.compile(r"[A-Za-z0-9._:\[\]-]{1,260}").fullmatch
_is_token = re.compile(r"[0-9a-f]{64,1024}").fullmatch
_is_id = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}").fullmatch


def phone_number(text: str) -> str:
    """Returns a phone number in the E.164 format, or an empty string if it is invalid."""
    if len(text) > PHONE_NUMBER_CHARACTERS_MAX or not _is_phone_number(text):
        return ""
    digits = re.sub(r"[+./-]", "", text)
    return f"+{digits}" if len(digits) in _E164_DIGITS else ""


def _checked_endpoint(topic: Topic, protocol: str, endpoint: str) -> str:
    if len(endpoint) > ENDPOINT_CHARACTERS_MAX:
        raise invalid("Endpoint")
    match protocol:
        case "sqs" if not settings.is_queue_arn(endpoint):
            raise invalid("SQS endpoint ARN")
        case "sqs" if endpoint.endswith(".fifo") and not topic.is_fifo:
            reason = "FIFO SQS Queues can not be subscribed to standard SNS topics"
            raise invalid(f"Invalid parameter: Endpoint Reason: {reason}")
        case "sqs":
            pass
        case "http" | "https" | "email" | "email-json" | "sms" if topic.is_fifo:
            raise invalid(f"Invalid protocol type: {protocol}")
        case "http" | "https":
            if not endpoint.startswith(f"{protocol}://"):
                raise invalid("Endpoint must match the specified protocol")
            try:
                HttpTarget(split_credentials(endpoint)[0]).validate()
            except ValueError as error:
                raise invalid(f"Endpoint Reason: {error}") from error
        case "email" | "email-json":
            if not _is_address(endpoint):
                raise invalid("Email address")
        case "sms":
            if not (number := phone_number(endpoint)):
                raise ValueError(f"Invalid SMS endpoint: {endpoint}")
            return number
        case _:
            raise invalid(f"Amazon SNS does not support this protocol string: {protocol[:100]}")
    return endpoint


def _subscriber(call: Call) -> Subscriber | None:
    if (principal := call.request.principal) is None:
        return None
    return Subscriber(principal.name, principal.user_id, principal.generation, principal.role)


def _is_same(one: Subscriber | None, other: Subscriber | None) -> bool:
    """Returns whether two stored users are equal, apart from a change of password. None stands for the root key."""
    if one is None or other is None:
        return one is other
    return replace(one, generation=0) == replace(other, generation=0)


def _is_caller(call: Call, stored: Subscriber | None) -> bool:
    return _is_same(_subscriber(call), stored)


def _add_caller(call: Call, subscription: Subscription, *, is_dead_letter: bool) -> Subscription:
    """Lets deliveries to the endpoint or the dead-letter queue use the caller's grants, which it must have."""
    if denial := user_denial(call.store.access, _subscriber(call), subscription, is_dead_letter=is_dead_letter):
        call.request.denial = denial  # The check has written the audit entry.
        raise AwsError("AuthorizationError", denial, 403)
    if is_dead_letter:
        return replace(subscription, redrivers=_with_caller(call, subscription, is_dead_letter=True))
    return replace(subscription, subscribers=_with_caller(call, subscription, is_dead_letter=False))


def _with_caller(call: Call, subscription: Subscription, *, is_dead_letter: bool) -> tuple[Subscriber | None, ...]:
    """Returns the caller, followed by the users whose grants the deliveries have used so far.

    Beyond SUBSCRIBERS_MAX, those who were removed or lost their access leave first. The owner and the root key stay.
    """
    access = call.store.access
    users = subscription.redrivers if is_dead_letter else subscription.subscribers
    others = [user for user in users if not _is_caller(call, user)]
    others.sort(key=lambda user: not may_read(access, subscription, user))
    if len(others) >= SUBSCRIBERS_MAX:  # This check writes audit entries, so it runs only if a user must leave.
        others.sort(key=lambda user: bool(user_denial(access, user, subscription, is_dead_letter=is_dead_letter)))
    staying = others[: SUBSCRIBERS_MAX - 1]
    displaced = others[SUBSCRIBERS_MAX - 1 :]
    pinned = [user for user in displaced if user is None or _is_same(user, subscription.owner)]
    return (_subscriber(call), *staying, *pinned)


def _with_changes(call: Call, old: Subscription, changes: dict[str, str], *, is_creation: bool) -> Subscription:
    new = replace(old, attributes=settings.subscription_attributes(old, changes, is_creation=is_creation))
    if new.dead_letter_queue != old.dead_letter_queue:
        new = replace(new, redrivers=())
    if new.dead_letter_queue and "RedrivePolicy" in changes:
        return _add_caller(call, new, is_dead_letter=True)
    return new


async def _save(call: Call, subscription: Subscription, confirmation: Message | None = None) -> None:
    call.store.require_free_space()
    await call.store.shard.propose(PutSubscription(subscription, confirmation))


def _confirmation(call: Call, topic: Topic, kind: MessageType, text: str) -> Message:
    version = topic.attributes.get("SignatureVersion", "1")
    text = f"You have chosen to {text}, visit the SubscribeURL included in this message."
    return call.store.new_message(text, type=kind, signature_version=version)


def _new_subscription(call: Call, topic: Topic, state: SnsState, *, has_regional_queues: bool) -> Subscription:
    """Returns the subscription that a Subscribe request describes, without its attributes."""
    protocol = call.input.text("Protocol").lower()
    endpoint = _checked_endpoint(topic, protocol, call.input.text("Endpoint"))
    host = call.request.http.headers.get("host", "")
    if not _is_host(host):
        host = "localhost"
    subscription_id = new_id(call.store.random)
    token = call.store.random.bytes(32).hex()
    base_url = call.store.scheme + host
    new = Subscription(subscription_id, topic.arn, protocol, endpoint, token, base_url, _subscriber(call))
    qualified_topic = "" if topic.name == plain_name(topic.name) else topic.name
    new = replace(new, qualified_topic=qualified_topic, has_regional_queues=has_regional_queues)
    if protocol in ("sqs", "sms"):
        new = replace(new, state="confirmed", is_authenticated=True)
    if protocol == "sqs" and endpoint.endswith(".fifo"):
        deleted = [other for other in state.subscriptions.values() if other.state == "deleted"]
        of_topic = [other for other in deleted if other.topic == topic.name]
        predecessors = [other.id for other in of_topic if other.has_same_destination(new)]
        new = replace(new, predecessors=tuple(sorted(predecessors)))
    return new


async def _subscribe(call: Call) -> Result:
    has_regional_queues = not call.store.regions.is_shared and await call.store.regions.are_supported()
    topic, state = await call.topic("read")
    requested = _new_subscription(call, topic, state, has_regional_queues=has_regional_queues)
    others = state.by_topic[topic.name].values()
    existing = next((other for other in others if other.has_same_destination(requested)), None)
    subscription = _with_changes(call, existing or requested, call.input.mapping("Attributes"), is_creation=True)
    if existing is not None:
        if settings.normalized_attributes(subscription) != settings.normalized_attributes(existing):
            raise invalid("Attributes Reason: Subscription already exists with different attributes")
        subscription = replace(subscription, attributes=existing.attributes)
    subscription = _add_caller(call, subscription, is_dead_letter=False)
    if _is_caller(call, subscription.owner):
        subscription = replace(subscription, base_url=requested.base_url)
    if subscription.state != "pending":
        await _save(call, subscription)
        return [("SubscriptionArn", subscription.arn)]
    text = f"subscribe to the topic {topic.arn}.\nTo confirm the subscription"
    await _save(call, subscription, _confirmation(call, topic, "SubscriptionConfirmation", text))
    if call.input.text("ReturnSubscriptionArn").lower() == "true":
        return [("SubscriptionArn", subscription.arn)]
    return [("SubscriptionArn", "pending confirmation")]


def _has_token(call: Call, subscription: Subscription) -> bool:
    return compare_digest(call.input.text("Token").encode(), subscription.token.encode())


async def _confirm_subscription(call: Call) -> Result:
    reference = call.reference("TopicArn")
    state = await call.store.shard.read()
    name = call.store.locate(state, reference)
    if not _is_token(call.input.text("Token")):
        if call.request.is_link or name not in state.topics:
            raise invalid("Token")
        raise ValueError("Invalid token")
    if name not in state.topics:
        raise invalid("Topic" if call.request.is_link else "Token")
    candidates = state.by_topic[name].values()
    subscription = next((candidate for candidate in candidates if _has_token(call, candidate)), None)
    if subscription is None:
        raise invalid("Token")
    if subscription.state == "pending":
        is_authenticated = not call.request.is_link and call.input.text("AuthenticateOnUnsubscribe").lower() == "true"
        confirmed = replace(subscription, state="confirmed", is_authenticated=is_authenticated)
        await call.store.shard.propose(PutSubscription(confirmed))
    return [("SubscriptionArn", subscription.arn)]


async def _find(call: Call, *, is_change: bool) -> tuple[Topic, Subscription] | None:
    """Returns the requested subscription if the caller has access to it, or None if it does not exist."""
    name, *rest = call.input.arn("SubscriptionArn")
    if len(rest) != 1 or not _is_id(rest[0]):
        raise invalid("SubscriptionId")
    state = await call.store.shard.read()
    region = arn_region(call.input.text("SubscriptionArn"))
    stored = call.store.locate(state, qualify(region, name))
    subscription = state.by_topic.get(stored, {}).get(rest[0])
    action = "read"
    if is_change and subscription is not None:
        acts_as_owner = _is_caller(call, subscription.owner) and call.request.allows("read", name, TOPIC)
        if not acts_as_owner:
            action = "admin"
    call.request.require(action, name, TOPIC)
    if subscription is None:
        return None
    return state.topics[stored], subscription


async def _require(call: Call, *, is_change: bool) -> tuple[Topic, Subscription]:
    if (found := await _find(call, is_change=is_change)) is None:
        raise AwsError("NotFound", "Subscription does not exist", 404)
    return found


def _may_unsubscribe_by_link(call: Call, subscription: Subscription) -> bool:
    access = call.store.access
    if access is not None:  # The link acts as the owner.
        if not _has_token(call, subscription):
            return False
        if user_denial(access, subscription.owner, subscription, is_dead_letter=False):
            return False
    return not subscription.is_authenticated or subscription.protocol in ("sqs", "sms")


async def _unsubscribe(call: Call) -> Result:
    if (found := await _find(call, is_change=True)) is None:
        return None
    topic, subscription = found
    confirmation = None
    if call.request.is_link:
        if not _may_unsubscribe_by_link(call, subscription):
            call.request.deny("Unsubscribe needs a signature")
            raise AwsError("AuthorizationError", "Only a signed request can delete this subscription.", 403)
        if subscription.is_http:
            text = f"deactivate subscription {subscription.arn}.\nTo cancel this operation and restore the subscription"
            confirmation = _confirmation(call, topic, "UnsubscribeConfirmation", text)
    await call.store.shard.propose(PutSubscription(replace(subscription, state="deleted"), confirmation))
    return None


def _summary(subscription: Subscription) -> dict[str, str]:
    return {
        "SubscriptionArn": subscription.arn,
        "Owner": ACCOUNT_ID,
        "Protocol": subscription.protocol,
        "Endpoint": subscription.shown_endpoint,
        "TopicArn": subscription.topic_arn,
    }


async def _get_subscription_attributes(call: Call) -> Result:
    _, subscription = await _require(call, is_change=False)
    user = subscription.owner.name if subscription.owner else "root"
    attributes: dict[str, str | int] = {
        **_summary(subscription),
        "SubscriptionPrincipal": f"arn:aws:iam::{ACCOUNT_ID}:user/{user}",
        "PendingConfirmation": subscription.state == "pending",
        "ConfirmationWasAuthenticated": subscription.is_authenticated,
        "RawMessageDelivery": False,
        "FilterPolicyScope": "MessageAttributes",
        **subscription.attributes,
    }
    if "FilterPolicy" not in attributes:
        del attributes["FilterPolicyScope"]
    if subscription.is_http:
        attributes["EffectiveDeliveryPolicy"] = call.store.shard.state.delivery_policy(subscription).to_json()
    return attributes_result(attributes)


async def _set_subscription_attributes(call: Call) -> Result:
    _, subscription = await _require(call, is_change=True)
    changes = {call.input.text("AttributeName"): call.input.text("AttributeValue")}
    await _save(call, _with_changes(call, subscription, changes, is_creation=False))
    return None


async def _list_subscriptions(call: Call) -> Result:
    if call.request.operation.name == "ListSubscriptionsByTopic":
        topic, state = await call.topic("read")
        names = [topic.name]
    else:
        state = await call.store.read_for_listing()
        names = call.listed_topics(state, "read")

    def render(subscription_id: str) -> Content:
        subscription = state.subscriptions[subscription_id]
        summary = _summary(subscription)
        if subscription.state == "pending":
            summary["SubscriptionArn"] = "PendingConfirmation"
        return list(summary.items())

    subscription_ids = chain.from_iterable(state.by_topic[name] for name in names)
    return call.page("Subscriptions", subscription_ids, render)


ACTIONS: dict[str, Action] = {
    "Subscribe": _subscribe,
    "ConfirmSubscription": _confirm_subscription,
    "Unsubscribe": _unsubscribe,
    "GetSubscriptionAttributes": _get_subscription_attributes,
    "SetSubscriptionAttributes": _set_subscription_attributes,
    "ListSubscriptions": _list_subscriptions,
    "ListSubscriptionsByTopic": _list_subscriptions,
}
