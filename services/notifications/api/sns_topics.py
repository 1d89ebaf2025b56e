"""The SNS actions on topics, their tags and their access policies."""

import re
from typing import Any

import msgspec
from msgspec.structs import replace

from cluster.aws.protocols import AwsError
from cluster.aws.regions import UPGRADE_REQUIRED, qualify
from cluster.aws.sts import ACCOUNT_ID
from cluster.spec import AWS_REGION
from services.notifications.api.call import Action, Call, Result, attributes_result
from services.notifications.permissions import TOPIC
from services.notifications.sns import settings
from services.notifications.sns.commands import DeleteTopic, PutTopic
from services.notifications.sns.delivery_policy import effective_topic_policy
from services.notifications.sns.records import Topic, new_id
from services.notifications.sns.store import invalid

TAGS_MAX = 50
TAG_KEY_CHARACTERS_MAX = 128
TAG_VALUE_CHARACTERS_MAX = 256
_is_topic_name = re.compile(r"[A-Za-z0-9_-]{1,256}|[A-Za-z0-9_-]{1,251}\.fifo").fullmatch


def _tags(call: Call, old: dict[str, str]) -> dict[str, str]:
    """Returns the tags after the request's have been added."""
    pairs = [(tag.text("Key"), tag.text("Value")) for tag in call.input.members("Tags")]
    if len(dict(pairs)) < len(pairs):
        raise invalid("Duplicated keys are not allowed.")
    for key, value in pairs:
        if not key or len(key) > TAG_KEY_CHARACTERS_MAX or len(value) > TAG_VALUE_CHARACTERS_MAX:
            raise invalid("Tags Reason: a key has 1 to 128 characters, and a value at most 256")
    tags = old | dict(pairs)
    if len(tags) > TAGS_MAX:
        raise AwsError("TagLimitExceeded", "Could not complete request: tag quota of per resource exceeded")
    return tags


async def _save(call: Call, topic: Topic) -> None:
    call.store.require_free_space()
    await call.store.shard.propose(PutTopic(topic))


async def _create_topic(call: Call) -> Result:
    name = call.input.text("Name")
    changes = call.input.mapping("Attributes")
    call.request.require("admin", name, TOPIC)
    is_fifo = changes.get("FifoTopic", "").lower() == "true"
    has_fifo_suffix = name.endswith(".fifo")
    if not _is_topic_name(name) or has_fifo_suffix != is_fifo:
        raise invalid("Topic Name")
    if policy := call.input.text("DataProtectionPolicy"):
        changes["DataProtectionPolicy"] = policy
    creator = call.request.principal.name if call.request.principal else ""
    tags = _tags(call, {})
    state = await call.store.shard.read()
    stored = call.store.regions.place(qualify(call.region, name), state.region_of)
    new = Topic(stored, call.region or AWS_REGION, new_id(call.store.random), tags=tags, creator=creator)
    topic = state.topics.get(stored, new)
    changed = replace(topic, attributes=settings.topic_attributes(topic, changes, is_creation=True))
    if topic is new:
        if stored != name and not await call.store.regions.are_supported():
            raise invalid(f"Name Reason: {UPGRADE_REQUIRED}")
        await _save(call, changed)
    elif settings.normalized_attributes(changed) != settings.normalized_attributes(topic):
        raise invalid("Attributes Reason: Topic already exists with different attributes")
    elif not new.tags.items() <= topic.tags.items():
        raise invalid("Tags Reason: Topic already exists with different tags")
    return [("TopicArn", topic.arn)]


async def _delete_topic(call: Call) -> Result:
    reference = call.topic_reference("admin")
    state = await call.store.shard.read()
    await call.store.shard.propose(DeleteTopic(call.store.locate(state, reference)))
    return None


async def _list_topics(call: Call) -> Result:
    state = await call.store.read_for_listing()
    names = call.listed_topics(state, "read", "write", "admin")
    return call.page("Topics", names, lambda name: [("TopicArn", state.topics[name].arn)])


async def _get_topic_attributes(call: Call) -> Result:
    topic, state = await call.topic("read")
    states = [subscription.state for subscription in state.by_topic[topic.name].values()]
    defaults = {"DisplayName": ""}
    if topic.is_fifo:
        defaults["ContentBasedDeduplication"] = "false"
    return attributes_result(
        {
            **defaults,
            **topic.attributes,
            "Policy": settings.access_policy(topic),
            "EffectiveDeliveryPolicy": effective_topic_policy(topic.attributes.get("DeliveryPolicy", "")),
            "Owner": ACCOUNT_ID,
            "TopicArn": topic.arn,
            "SubscriptionsConfirmed": states.count("confirmed"),
            "SubscriptionsPending": states.count("pending"),
            "SubscriptionsDeleted": 0,
        }
    )


async def _set_attribute(call: Call, topic: Topic, name: str, value: str) -> Result:
    await _save(call, replace(topic, attributes=settings.topic_attributes(topic, {name: value})))
    return None


async def _set_topic_attributes(call: Call) -> Result:
    topic, _ = await call.topic("admin")
    return await _set_attribute(call, topic, call.input.text("AttributeName"), call.input.text("AttributeValue"))


async def _change_permission(call: Call) -> Result:
    topic, _ = await call.topic("admin")
    label = call.input.text("Label")
    policy = settings.parse_object("Policy", settings.access_policy(topic))
    old = policy.get("Statement", [])
    if not isinstance(old, list):
        old = [old]
    statements = [statement for statement in old if not _has_label(statement, label)]
    if call.request.operation.name == "AddPermission":
        if len(statements) < len(old):
            raise invalid("Statement already exists")
        statements.append(_new_statement(call, topic, label))
    policy["Statement"] = statements
    return await _set_attribute(call, topic, "Policy", msgspec.json.encode(policy).decode())


def _has_label(statement: object, label: str) -> bool:
    return isinstance(statement, dict) and statement.get("Sid") == label


def _new_statement(call: Call, topic: Topic, label: str) -> dict[str, object]:
    actions = call.input.texts("ActionName")
    if not set(actions) <= {*settings.DEFAULT_ACTIONS, "Receive"}:
        raise invalid("Policy statement action out of service scope!")
    accounts = [f"arn:aws:iam::{account}:root" for account in call.input.texts("AWSAccountId")]
    return {
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": _one_or_list(accounts)},
        "Action": _one_or_list([f"SNS:{action}" for action in actions]),
        "Resource": topic.arn,
    }


def _one_or_list(values: list[str]) -> Any:
    return values[0] if len(values) == 1 else values


async def _change_tags(call: Call) -> Result:
    topic, _ = await call.topic("admin", "ResourceArn")
    removed = call.input.texts("TagKeys")
    tags = {key: value for key, value in _tags(call, topic.tags).items() if key not in removed}
    await _save(call, replace(topic, tags=tags))
    return []


async def _list_tags(call: Call) -> Result:
    topic, _ = await call.topic("read", "ResourceArn")
    return [("Tags", [("member", [("Key", key), ("Value", value)]) for key, value in topic.tags.items()])]


async def _get_data_protection_policy(call: Call) -> Result:
    await call.topic("read", "ResourceArn")
    return []


ACTIONS: dict[str, Action] = {
    "CreateTopic": _create_topic,
    "DeleteTopic": _delete_topic,
    "ListTopics": _list_topics,
    "GetTopicAttributes": _get_topic_attributes,
    "SetTopicAttributes": _set_topic_attributes,
    "AddPermission": _change_permission,
    "RemovePermission": _change_permission,
    "TagResource": _change_tags,
    "UntagResource": _change_tags,
    "ListTagsForResource": _list_tags,
    "GetDataProtectionPolicy": _get_data_protection_policy,
}
