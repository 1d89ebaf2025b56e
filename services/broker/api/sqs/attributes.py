"""Queue attributes: their validation, and their mapping to the engine's `QueueDefinition`."""

from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec
from msgspec.structs import replace

from cluster.aws.protocols import AwsError
from cluster.aws.regions import plain_name, qualify
from services.broker.api.sqs.errors import invalid_value, quoted, sqs_error
from services.broker.api.sqs.identifiers import format_arn, name_in_arn, queue_arn
from services.broker.queues.queue import Queue
from services.broker.queues.records import QUEUE_ARN, QueueDefinition, QueuePolicy, QueueSettings
from structures.json_depth import exceeds_depth

MESSAGE_BYTES_MAX = 1 << 20
VISIBILITY_S_MAX = 43_200
DELAY_S_MAX = 900
WAIT_S_MAX = 20
ATTRIBUTE_CHARACTERS_MAX = 8192
RETENTION_DEFAULT_MS = 4 * 86_400_000
_INTEGER_DIGITS_MAX = 10
_RANGES = {
    "DelaySeconds": (0, DELAY_S_MAX),
    "KmsDataKeyReusePeriodSeconds": (60, 86_400),
    "MaximumMessageSize": (1024, MESSAGE_BYTES_MAX),
    "MessageRetentionPeriod": (60, 1_209_600),
    "ReceiveMessageWaitTimeSeconds": (0, WAIT_S_MAX),
    "VisibilityTimeout": (0, VISIBILITY_S_MAX),
}
_BOOLEANS = ("ContentBasedDeduplication", "FifoQueue", "SqsManagedSseEnabled")
_CHOICES = {"DeduplicationScope": ("queue", "messageGroup"), "FifoThroughputLimit": ("perQueue", "perMessageGroupId")}
_DEFAULTS = {
    "DelaySeconds": "0",
    "MaximumMessageSize": str(MESSAGE_BYTES_MAX),
    "ReceiveMessageWaitTimeSeconds": "0",
    "SqsManagedSseEnabled": "true",
}
_FIFO_DEFAULTS = {
    "FifoQueue": "true",
    "ContentBasedDeduplication": "false",
    "DeduplicationScope": "queue",
    "FifoThroughputLimit": "perQueue",
}
_KMS_DEFAULTS = {"KmsDataKeyReusePeriodSeconds": "300", "SqsManagedSseEnabled": "false"}
_OPTIONAL = ("KmsMasterKeyId", "Policy", "RedriveAllowPolicy", "RedrivePolicy")
"""The attributes that an empty value removes."""
_SETTABLE = frozenset((*_RANGES, *_BOOLEANS, *_CHOICES, *_OPTIONAL))
_TARGET_ARN = "DeadLetterTargetArn"
"""The stored attribute with the ARN in RedrivePolicy, if that names another region or account than the default."""


class _RedrivePolicy(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    dead_letter_target_arn: str
    max_receive_count: Annotated[int, msgspec.Meta(ge=1, le=1000)]


class _RedriveAllowPolicy(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    redrive_permission: Literal["allowAll", "denyAll", "byQueue"]
    source_queue_arns: Annotated[list[str], msgspec.Meta(max_length=10)] = []


JSON_DEPTH_MAX = 400
_JSON_TYPES: dict[str, Any] = {
    "Policy": dict[str, Any],
    "RedriveAllowPolicy": _RedriveAllowPolicy,
    "RedrivePolicy": _RedrivePolicy,
}


def is_fifo(attributes: Mapping[str, str]) -> bool:
    """Returns whether the stored attributes are those of a FIFO queue."""
    return "FifoQueue" in attributes


def new_definition(name: str, region: str, *, fifo: bool) -> QueueDefinition:
    """Returns the definition of a queue with SQS's default attributes."""
    stored = dict(_FIFO_DEFAULTS) if fifo else {}
    arn = format_arn(qualify(region, name))
    if arn != format_arn(name):  # The ARN of the default region is not stored.
        stored[QUEUE_ARN] = arn
    settings = QueueSettings(deliveries_max=0, ttl_ms=RETENTION_DEFAULT_MS)
    return QueueDefinition(settings, QueuePolicy(fifo, drop_expired=True), stored)


def normalize(attributes: Mapping[str, str], *, fifo: bool) -> dict[str, str]:
    """Returns the attributes of a request in the form in which they are reported. Raises AwsError."""
    return {name: _normalize(name, value, fifo) for name, value in attributes.items()}


def _normalize(name: str, value: str, fifo: bool) -> str:
    if name in _CHOICES and not fifo:
        raise sqs_error("InvalidAttributeName", f"You can specify the {name} only when FifoQueue is set to true.")
    if name not in _SETTABLE or (name in _FIFO_DEFAULTS and not fifo):
        raise _unknown_attribute(name)
    if len(value) > ATTRIBUTE_CHARACTERS_MAX:
        raise _invalid_attribute(name, f"It is longer than {ATTRIBUTE_CHARACTERS_MAX} characters.")
    if name in _RANGES:
        low, high = _RANGES[name]
        is_integer = value.isdecimal() and len(value) <= _INTEGER_DIGITS_MAX
        if not is_integer or not low <= int(value) <= high:
            raise _invalid_attribute(name, f"Must be between {low} and {high}.")
        return str(int(value))
    if name in _BOOLEANS:
        value = value.lower()
    choices = ("true", "false") if name in _BOOLEANS else _CHOICES.get(name)
    if choices is not None and value not in choices:
        raise _invalid_attribute(name, f"Must be {' or '.join(choices)}.")
    if name == "FifoQueue" and value != "true":
        raise _invalid_attribute(name, "Modifying queue type is not supported.")
    return _normalize_json(name, value) if value and name in _JSON_TYPES else value


def _normalize_json(name: str, value: str) -> str:
    if exceeds_depth(value.encode(), JSON_DEPTH_MAX):
        raise _invalid_attribute(name, f"It is nested more than {JSON_DEPTH_MAX} levels deep.")
    try:
        parsed = msgspec.json.decode(value, type=_JSON_TYPES[name], strict=False)
    except msgspec.DecodeError as error:
        reason = f"{quoted(error)}."
        if name == "RedrivePolicy":
            raise invalid_value(name, value, reason) from error
        raise _invalid_attribute(name, reason) from error
    if not isinstance(parsed, _RedrivePolicy):
        return value
    if not name_in_arn(parsed.dead_letter_target_arn):
        raise invalid_value(name, value, "Invalid value for deadLetterTargetArn.")
    return msgspec.json.encode(parsed).decode()


def first_difference(definition: QueueDefinition, normalized: Mapping[str, str]) -> str:
    """Returns the name of an attribute that has another value in a definition, or an empty string.

    Redrive policies are equal if their ARNs name the same queue.
    """
    actual = settable_attributes(definition)
    for name, value in normalized.items():
        if name == "RedrivePolicy" and value:
            changed = with_attributes(definition, {name: value})
            has_same_target = changed.policy.dead_letter_queue == plain_name(definition.policy.dead_letter_queue)
            if changed.settings != definition.settings or not has_same_target:
                return name
        elif actual.get(name, "") != value:
            return name
    return ""


def redrive_target_arn(normalized: Mapping[str, str]) -> str:
    """Returns the ARN in the attribute RedrivePolicy, or an empty string."""
    policy = normalized.get("RedrivePolicy")
    return msgspec.json.decode(policy, type=_RedrivePolicy).dead_letter_target_arn if policy else ""


def _unknown_attribute(name: str) -> AwsError:
    return sqs_error("InvalidAttributeName", f"Unknown Attribute {quoted(name)}.")


def _invalid_attribute(name: str, reason: str) -> AwsError:
    return sqs_error("InvalidAttributeValue", f"Invalid value for the parameter {name}. Reason: {reason}")


def with_attributes(definition: QueueDefinition, normalized: Mapping[str, str]) -> QueueDefinition:
    """Returns a definition with the given attributes changed."""
    settings = definition.settings
    policy = definition.policy
    stored = dict(definition.attributes)
    for name, value in normalized.items():
        if name == "VisibilityTimeout":
            settings = replace(settings, lease_ms=int(value) * 1000)
        elif name == "MessageRetentionPeriod":
            settings = replace(settings, ttl_ms=int(value) * 1000)
        elif name == "RedrivePolicy":
            redrive = msgspec.json.decode(value, type=_RedrivePolicy) if value else _RedrivePolicy("", 0)
            settings = replace(settings, deliveries_max=redrive.max_receive_count)
            policy = replace(policy, dead_letter_queue=name_in_arn(redrive.dead_letter_target_arn))
            stored.pop(_TARGET_ARN, None)
            if value and redrive.dead_letter_target_arn != format_arn(policy.dead_letter_queue):
                stored[_TARGET_ARN] = redrive.dead_letter_target_arn
        elif value:
            stored[name] = value
        else:
            stored.pop(name, None)
    removes_kms_key = "KmsMasterKeyId" in normalized and "KmsMasterKeyId" not in stored
    if removes_kms_key:
        stored.pop("KmsDataKeyReusePeriodSeconds", None)
    return QueueDefinition(settings, policy, stored, definition.tags)


def settable_attributes(definition: QueueDefinition) -> dict[str, str]:
    """Returns the attributes that correspond to a definition."""
    settings = definition.settings
    target = definition.policy.dead_letter_queue
    defaults = _DEFAULTS
    if "KmsMasterKeyId" in definition.attributes:
        defaults = _DEFAULTS | _KMS_DEFAULTS
    attributes = defaults | definition.attributes | {"VisibilityTimeout": str(settings.lease_ms // 1000)}
    if settings.ttl_ms:
        attributes["MessageRetentionPeriod"] = str(settings.ttl_ms // 1000)
    stored_arn = attributes.pop(_TARGET_ARN, "")
    if target:
        # The gRPC API and release 0.4 change the target without the stored ARN.
        arn = stored_arn if name_in_arn(stored_arn) == plain_name(target) else format_arn(target)
        attributes["RedrivePolicy"] = msgspec.json.encode(_RedrivePolicy(arn, settings.deliveries_max)).decode()
    return attributes


def select_attributes(name: str, queue: Queue, wanted: list[str], now_ms: int) -> dict[str, str]:
    """Returns the requested attributes of a queue, including its message counts. Raises AwsError."""
    record = queue.record
    counts = queue.statistics(now_ms)
    attributes = {
        QUEUE_ARN: queue_arn(name, record.attributes),
        "ApproximateNumberOfMessages": str(counts.ready + counts.behind),
        "ApproximateNumberOfMessagesNotVisible": str(counts.leased),
        "ApproximateNumberOfMessagesDelayed": str(counts.delayed),
        "CreatedTimestamp": str(record.created_ms // 1000),
        "LastModifiedTimestamp": str((record.modified_ms or record.created_ms) // 1000),
        **settable_attributes(record.definition),
    }
    for attribute in wanted:
        is_known = attribute == "All" or attribute in attributes or attribute in _SETTABLE
        if not is_known:
            raise _unknown_attribute(attribute)
    if "All" in wanted:
        return attributes
    return {attribute: attributes[attribute] for attribute in wanted if attribute in attributes}


def allows_redrive_from(target: QueueDefinition, source: str) -> bool:
    """Returns whether a queue's RedriveAllowPolicy lets `source` use it as its dead-letter queue."""
    if not (text := target.attributes.get("RedriveAllowPolicy")):
        return True
    policy = msgspec.json.decode(text, type=_RedriveAllowPolicy)
    if policy.redrive_permission == "byQueue":
        return plain_name(source) in map(name_in_arn, policy.source_queue_arns)
    return policy.redrive_permission == "allowAll"
