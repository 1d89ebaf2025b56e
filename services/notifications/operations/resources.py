"""Creates the SNS topics of a project file, with their subscriptions. See `plugin.resources`."""

import json
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial
from hashlib import sha256
from urllib.parse import urlencode
from xml.etree.ElementTree import Element, fromstring

from cluster.clients.objects import S3Client, S3Failure
from cluster.clients.objects.environment import create_http_client, s3_client
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from plugin.resources import Create, QueueSubscription, Resource, SnsTopic
from runtime.real import EventLoopNet, SystemClock
from services.notifications.sns import settings
from services.notifications.sns.commands import TOPIC_SUBSCRIPTIONS_MAX
from services.notifications.sns.records import Subscription, Topic

_TOPIC_NAME = re.compile(r"[A-Za-z0-9_-]{1,256}|[A-Za-z0-9_-]{1,251}\.fifo")
_ARN = re.compile(rb"Arn>(arn:[^<>]{1,512})<")
_DEFAULTS = settings.TOPIC_DEFAULTS | {
    "ContentBasedDeduplication": "false",
    "FilterPolicyScope": "MessageAttributes",
    "RawMessageDelivery": "false",
}
"""The attributes that an empty value does not remove."""
_ATTRIBUTES_DIFFER = "already exists with different attributes"


def validate(resource: Resource) -> None:
    """Raises ValueError if a topic's name, one of its attributes or a subscription is invalid."""
    assert isinstance(resource, SnsTopic)
    if not _TOPIC_NAME.fullmatch(resource.name):
        raise ValueError("a topic name has 1 to 256 letters, digits, hyphens or underscores, and may end with .fifo")
    topic = Topic(resource.name, region="", id="")
    attributes = _topic_attributes(resource)
    has_fifo_attribute = attributes.get("FifoTopic", "").lower() == "true"
    if topic.is_fifo != has_fifo_attribute:
        raise ValueError("FifoTopic is true if and only if the name ends with .fifo")
    if len(resource.subscriptions) > TOPIC_SUBSCRIPTIONS_MAX:
        raise ValueError(f"a topic has at most {TOPIC_SUBSCRIPTIONS_MAX} subscriptions")
    error_prefix = ""
    try:
        settings.topic_attributes(topic, attributes, is_creation=True)
        for subscription in resource.queue_subscriptions:
            error_prefix = f"the subscription of {subscription.queue}: "
            if subscription.queue.endswith(".fifo") and not topic.is_fifo:
                raise ValueError("a FIFO queue needs a FIFO topic")
            queue_arn = _queue_arn(topic.arn, subscription)
            record = Subscription(id="", topic_arn=topic.arn, protocol="sqs", endpoint=queue_arn, token="", base_url="")
            for name, value in _texts(subscription.attributes).items():
                _require_known_attribute(record, name, value)
            settings.subscription_attributes(record, _texts(subscription.attributes), is_creation=True)
    except ValueError as error:
        raise ValueError(error_prefix + str(error).removeprefix("Invalid parameter: Attributes Reason: ")) from error


def _require_known_attribute(record: Subscription, name: str, value: str) -> None:
    """Raises ValueError with the name of an unknown attribute, which SNS's own message omits."""
    try:
        settings.subscription_attributes(record, {name: value})
    except ValueError as error:
        if str(error).endswith(": AttributeName"):
            raise ValueError(f"Unknown attribute {name[:100]}") from error


@asynccontextmanager
async def connect(directory: ClusterDirectory, variables: Mapping[str, str]) -> AsyncIterator[Create]:
    """Yields the function that creates a topic."""
    with closing(create_http_client(variables, EventLoopNet())) as http:
        sns_variables = {**variables, "AWS_ENDPOINT_URL": variables["AWS_ENDPOINT_URL_SNS"]}
        yield partial(_create, s3_client(sns_variables, http, SystemClock()))


def _texts(table: Mapping[str, object]) -> dict[str, str]:
    """Returns a table's values as attribute values. A value that is not a string is encoded as JSON."""
    return {name: value if isinstance(value, str) else json.dumps(value, default=str) for name, value in table.items()}


def _topic_attributes(topic: SnsTopic) -> dict[str, str]:
    defaults = {"FifoTopic": "true"} if topic.name.endswith(".fifo") else {}
    return defaults | _texts(topic.attributes)


def _queue_arn(topic_arn: str, subscription: QueueSubscription) -> str:
    """Returns the ARN of the subscribed queue, in the topic's region and account."""
    topic_prefix, _, _ = topic_arn.rpartition(":")
    queue_prefix = topic_prefix.replace(":sns:", ":sqs:")
    return f"{queue_prefix}:{subscription.queue}"


async def _create(client: S3Client, topic: Resource) -> None:
    assert isinstance(topic, SnsTopic)
    try:
        arn = await _create_topic(client, topic)
        for subscription in topic.queue_subscriptions:
            await _subscribe(client, arn, subscription)
    except S3Failure as failure:
        raise OperatorError(str(failure)) from failure


async def _create_topic(client: S3Client, topic: SnsTopic) -> str:
    """Returns the topic's ARN. An existing topic keeps its region."""
    attributes = _topic_attributes(topic)
    immutable = {"FifoTopic": attributes.pop("FifoTopic", "false")}
    arn = await _call(client, "CreateTopic", immutable, Name=topic.name)
    for name, value in attributes.items():
        await _call(client, "SetTopicAttributes", {}, TopicArn=arn, AttributeName=name, AttributeValue=value)
    return arn


async def _subscribe(client: S3Client, topic_arn: str, subscription: QueueSubscription) -> None:
    attributes = _texts(subscription.attributes)
    identity = {"TopicArn": topic_arn, "Protocol": "sqs", "Endpoint": _queue_arn(topic_arn, subscription)}
    try:
        # One request, so that a new subscription never receives a message without its filter.
        await _call(client, "Subscribe", attributes, **identity)
    except S3Failure as failure:
        if _ATTRIBUTES_DIFFER not in str(failure):
            raise
        arn = await _call(client, "Subscribe", {}, **identity)
        # A nested policy is valid only while the scope is the message body.
        filters_body = attributes.get("FilterPolicyScope") == "MessageBody"
        set_first = "FilterPolicyScope" if filters_body else "FilterPolicy"
        for name in sorted(attributes, key=lambda key: key != set_first):
            change = _change(name, attributes[name])
            await _call(client, "SetSubscriptionAttributes", {}, SubscriptionArn=arn, **change)


async def _call(client: S3Client, action: str, attributes: Mapping[str, str], /, **parameters: str) -> str:
    """Sends an idempotent request, and returns the ARN in the response or an empty string. Raises S3Failure."""
    match = _ARN.search(await _send(client, action, attributes, parameters))
    return match[1].decode() if match else ""


async def _send(client: S3Client, action: str, attributes: Mapping[str, str], parameters: dict[str, str]) -> bytes:
    for number, (name, value) in enumerate(attributes.items(), 1):
        parameters |= {f"Attributes.entry.{number}.key": name, f"Attributes.entry.{number}.value": value}
    body = urlencode({"Action": action, "Version": "2010-03-31", **parameters}).encode()
    headers = {"content-type": "application/x-www-form-urlencoded", "x-amz-content-sha256": sha256(body).hexdigest()}
    response = await client("POST", headers=headers, body=body, service="sns")
    return bytes(response.body)


async def revert(
    directory: ClusterDirectory, variables: Mapping[str, str], old: Resource, new: SnsTopic | None
) -> None:
    """Ends a topic's attributes, its subscriptions and their attributes."""
    assert isinstance(old, SnsTopic)
    with closing(create_http_client(variables, EventLoopNet())) as http:
        sns_variables = {**variables, "AWS_ENDPOINT_URL": variables["AWS_ENDPOINT_URL_SNS"]}
        client = s3_client(sns_variables, http, SystemClock())
        try:
            for topic in await _list(client, "ListTopics"):
                arn = topic.findtext("{*}TopicArn", "")
                if arn.endswith(f":{old.name}"):
                    await _revert_topic(client, arn, old, new or SnsTopic(old.name))
        except S3Failure as failure:
            raise OperatorError(str(failure)) from failure


async def _revert_topic(client: S3Client, arn: str, old: SnsTopic, new: SnsTopic) -> None:
    await _revert_attributes(client, "Topic", arn, old.attributes, new.attributes)
    declared = {_queue_arn(arn, each): each for each in old.queue_subscriptions}
    kept = {each.queue: each for each in new.queue_subscriptions}
    for entry in await _list(client, "ListSubscriptionsByTopic", TopicArn=arn):
        subscription = declared.get(entry.findtext("{*}Endpoint", ""))
        subscription_arn = entry.findtext("{*}SubscriptionArn", "")
        if subscription is None:
            continue
        if subscription.queue in kept:
            attributes = kept[subscription.queue].attributes
            await _revert_attributes(client, "Subscription", subscription_arn, subscription.attributes, attributes)
        else:
            await _call(client, "Unsubscribe", {}, SubscriptionArn=subscription_arn)


async def _revert_attributes(
    client: S3Client, kind: str, arn: str, old: Mapping[str, object], new: Mapping[str, object]
) -> None:
    """Reverts the attributes of a `Topic` or a `Subscription`."""
    identity = {f"{kind}Arn": arn}
    response = await _query(client, f"Get{kind}Attributes", identity)
    current = {each.findtext("{*}key"): each.findtext("{*}value", "") for each in response.iterfind(".//{*}entry")}
    # In sorted order, a nested FilterPolicy is removed before the FilterPolicyScope that it needs.
    for name, value in sorted(_texts(old).items()):
        if name in new or name == "FifoTopic" or name not in current:
            continue
        # SNS completes a delivery policy with its defaults, so that policy cannot be compared.
        if name != "DeliveryPolicy" and current[name].lower() != value.lower():
            continue
        if name == "FilterPolicyScope" and "FilterPolicy" in new:  # The old policy may need the old scope.
            policy = _texts(new)["FilterPolicy"]
            await _call(client, "SetSubscriptionAttributes", {}, **identity, **_change("FilterPolicy", policy))
        await _call(client, f"Set{kind}Attributes", {}, **identity, **_change(name, _DEFAULTS.get(name, "")))


def _change(name: str, value: str) -> dict[str, str]:
    return {"AttributeName": name, "AttributeValue": value}


async def _list(client: S3Client, action: str, **parameters: str) -> list[Element]:
    """Returns the members of all pages of a list."""
    members: list[Element] = []
    while True:
        response = await _query(client, action, parameters)
        members += response.iterfind(".//{*}member")
        token = response.findtext(".//{*}NextToken")
        if not token:
            return members
        parameters["NextToken"] = token


async def _query(client: S3Client, action: str, parameters: dict[str, str]) -> Element:
    return fromstring(await _send(client, action, {}, parameters))  # noqa: S314 - the cluster's own response
