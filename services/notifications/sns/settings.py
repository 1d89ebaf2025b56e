"""Validates the attributes of topics and subscriptions. The functions raise ValueError."""

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from cluster.aws.sts import ACCOUNT_ID
from services.notifications.sns.delivery_policy import check_subscription_policy, check_topic_policy
from services.notifications.sns.filter_policy import JSON_DEPTH_MAX, FilterPolicy
from services.notifications.sns.records import MESSAGE_BYTES_MAX, Subscription, Topic, arn_resource
from structures.json_depth import exceeds_depth
from structures.json_values import decode_json_object

ATTRIBUTE_CHARACTERS_MAX = 30_720
ARN_CHARACTERS_MAX = 2048
DISPLAY_NAME_CHARACTERS_MAX = 100
MESSAGE_SIZE_BYTES_MIN = 1024
"""The lowest value of `MaximumMessageSize`."""
_PREFIX = "Invalid parameter: "
_BOOLEAN = ("true", "false")
_TOPIC_CHOICES = {
    "SignatureVersion": ("1", "2"),
    "TracingConfig": ("PassThrough", "Active"),
    "FifoTopic": _BOOLEAN,
    "ContentBasedDeduplication": _BOOLEAN,
    "FifoThroughputScope": ("Topic", "MessageGroup"),
}
TOPIC_DEFAULTS = {
    "DisplayName": "",
    "SignatureVersion": "1",
    "TracingConfig": "PassThrough",
    "FifoThroughputScope": "Topic",
}
_UNSUPPORTED_POLICIES = ("ArchivePolicy", "DataProtectionPolicy")
"""They are accepted only if they are empty."""
_FIFO_ATTRIBUTES = ("ContentBasedDeduplication", "FifoThroughputScope")
_is_topic_text = re.compile(
    r"DisplayName|Policy|DeliveryPolicy|KmsMasterKeyId|MaximumMessageSize"
    r"|(Application|Firehose|HTTP|Lambda|SQS)(SuccessFeedbackRoleArn|SuccessFeedbackSampleRate|FailureFeedbackRoleArn)"
).fullmatch
_is_size = re.compile(r"[0-9]{4,7}").fullmatch
is_queue_arn = re.compile(r"arn:[a-z-]+:sqs:[a-z0-9-]*:[0-9]*:[A-Za-z0-9_-]{1,80}(\.fifo)?").fullmatch
DEFAULT_ACTIONS = (
    "GetTopicAttributes",
    "SetTopicAttributes",
    "AddPermission",
    "RemovePermission",
    "DeleteTopic",
    "Subscribe",
    "ListSubscriptionsByTopic",
    "Publish",
)


def parse_object(name: str, text: str) -> dict[str, Any]:
    """Returns the JSON object in an attribute."""
    if exceeds_depth(text.encode(), JSON_DEPTH_MAX):
        raise ValueError(f"{name}: failed to parse JSON. It is nested more than {JSON_DEPTH_MAX} levels deep.")
    try:
        return decode_json_object(text)
    except msgspec.DecodeError as error:
        raise ValueError(f"{name}: failed to parse JSON.") from error


def access_policy(topic: Topic) -> str:
    """Returns the attribute `Policy`, which is stored but not enforced."""
    statement = {
        "Sid": "__default_statement_ID",
        "Effect": "Allow",
        "Principal": {"AWS": "*"},
        "Action": [f"SNS:{action}" for action in DEFAULT_ACTIONS],
        "Resource": topic.arn,
        "Condition": {"StringEquals": {"AWS:SourceOwner": ACCOUNT_ID}},
    }
    default = {"Version": "2008-10-17", "Id": "__default_policy_ID", "Statement": [statement]}
    return topic.attributes.get("Policy") or msgspec.json.encode(default).decode()


def topic_attributes(topic: Topic, changes: Mapping[str, str], *, is_creation: bool = False) -> dict[str, str]:
    """Returns the topic's attributes after changes. An empty value removes an attribute."""
    attributes = dict(topic.attributes)
    for name, text in changes.items():
        is_boolean = _TOPIC_CHOICES.get(name) is _BOOLEAN
        value = text.lower() if is_boolean else text
        try:
            _check_topic_attribute(topic, name, value, is_creation=is_creation)
            attributes[name] = check_topic_policy(value) if name == "DeliveryPolicy" else value
        except ValueError as error:
            raise _prefixed(error, is_creation=is_creation) from error
    # An empty value and "false" mean that an attribute is not set, except in the free text of DisplayName.
    return {name: value for name, value in attributes.items() if value not in ("", "false") or name == "DisplayName"}


def _characters_max(name: str) -> int:
    if name == "DisplayName":
        return DISPLAY_NAME_CHARACTERS_MAX
    if name.endswith("Arn"):
        return ARN_CHARACTERS_MAX
    return ATTRIBUTE_CHARACTERS_MAX


def _is_settable(name: str, *, is_creation: bool) -> bool:
    if name == "FifoTopic":
        return is_creation
    return name in _TOPIC_CHOICES or _is_topic_text(name) is not None


def _is_message_size(value: str) -> bool:
    return _is_size(value) is not None and MESSAGE_SIZE_BYTES_MIN <= int(value) <= MESSAGE_BYTES_MAX


def _check_topic_attribute(topic: Topic, name: str, value: str, *, is_creation: bool) -> None:
    if name in _UNSUPPORTED_POLICIES:
        if value and parse_object(name, value):
            raise ValueError(f"{name} is not supported")
    elif not _is_settable(name, is_creation=is_creation):
        raise ValueError(f"Unknown attribute {name[:100]}" if is_creation else "AttributeName")
    if len(value) > _characters_max(name):
        raise ValueError(f"{name}: the value is too long")
    if name in _TOPIC_CHOICES and value not in _TOPIC_CHOICES[name]:
        raise ValueError(f"{name}: Invalid value [{value[:100]}]. Must be {' or '.join(_TOPIC_CHOICES[name])}.")
    if name in _FIFO_ATTRIBUTES and value != "false" and not topic.is_fifo:
        raise ValueError(f"{name} is only valid for FIFO topics")
    if name == "MaximumMessageSize" and value and not _is_message_size(value):
        raise ValueError(f"{name} must be from {MESSAGE_SIZE_BYTES_MIN} to {MESSAGE_BYTES_MAX}")
    if name == "Policy" and value:
        parse_object(name, value)


def subscription_attributes(
    subscription: Subscription, changes: Mapping[str, str], *, is_creation: bool = False
) -> dict[str, str]:
    """Returns the subscription's attributes after changes. An empty value removes an attribute."""
    attributes = {**subscription.attributes, **changes}
    try:
        for name, value in changes.items():
            differs_from_default = _check_subscription_attribute(subscription, name, value)
            if not differs_from_default:
                del attributes[name]
            elif name == "RawMessageDelivery":
                attributes[name] = "true"
            elif name == "DeliveryPolicy":
                attributes[name] = check_subscription_policy(value)
        if policy := attributes.get("FilterPolicy"):
            scope = attributes.get("FilterPolicyScope", "MessageAttributes")
            FilterPolicy(policy, scope)  # Compiling the policy validates it.
    except ValueError as error:
        raise _prefixed(error, is_creation=is_creation) from error
    return attributes


def normalized_attributes(owner: Topic | Subscription) -> dict[str, str | bytes]:
    """Returns the attributes in a form that does not depend on defaults, or on a policy's white space and key order."""
    attributes = owner.attributes
    if isinstance(owner, Topic):
        attributes = TOPIC_DEFAULTS | {"Policy": access_policy(owner)} | attributes
    normalized: dict[str, str | bytes] = {}
    for name, value in attributes.items():
        if name in _UNSUPPORTED_POLICIES:
            continue
        if name.endswith("Policy"):
            normalized[name] = msgspec.json.encode(parse_object(name, value), order="sorted")
        else:
            normalized[name] = value
    return normalized


def _check_subscription_attribute(subscription: Subscription, name: str, value: str) -> bool:
    """Returns whether a valid value differs from the default."""
    if len(value) > _characters_max(name):
        raise ValueError(f"{name[:100]}: the value is too long")
    match name:
        case "RawMessageDelivery":
            if value.lower() not in _BOOLEAN:
                raise ValueError(f"RawMessageDelivery: Invalid value [{value[:100]}]. Must be true or false.")
            is_raw = value.lower() == "true"
            supports_raw = subscription.is_http or subscription.protocol == "sqs"
            if is_raw and not supports_raw:
                raise ValueError(f"Delivery protocol [{subscription.protocol}] does not support raw message delivery.")
            return is_raw
        case "FilterPolicyScope":
            if value not in ("MessageAttributes", "MessageBody"):
                choices = "Please use either MessageBody or MessageAttributes"
                raise ValueError(f"FilterPolicyScope: Invalid value [{value[:100]}]. {choices}")
            return value == "MessageBody"
        case "FilterPolicy":
            return "".join(value.split()) not in ("", "{}")
        case "RedrivePolicy":
            policy = parse_object(name, value) if value else {}
            if policy:
                _check_redrive_policy(subscription, policy)
            return bool(policy)
        case "DeliveryPolicy" | "SubscriptionRoleArn":
            return bool(value)
        case "ReplayPolicy" if not value:
            return False
    raise ValueError("AttributeName")


def _check_redrive_policy(subscription: Subscription, policy: dict[str, Any]) -> None:
    arn = str(policy.get("deadLetterTargetArn"))
    if not is_queue_arn(arn):
        raise ValueError("RedrivePolicy: deadLetterTargetArn is an invalid arn")
    is_fifo = arn_resource(arn).endswith(".fifo")
    needs_fifo = subscription.protocol == "sqs" and subscription.endpoint.endswith(".fifo")
    if is_fifo and not needs_fifo:
        raise ValueError("RedrivePolicy: must use a standard queue as DLQ for a standard subscription.")
    if needs_fifo and not is_fifo:
        raise ValueError("RedrivePolicy: must use a FIFO queue as DLQ for a FIFO Subscription to a FIFO Topic.")


def _prefixed(error: ValueError, *, is_creation: bool) -> ValueError:
    reason = str(error).removeprefix(_PREFIX)
    if is_creation:
        reason = f"Attributes Reason: {reason}"
    return ValueError(_PREFIX + reason)
