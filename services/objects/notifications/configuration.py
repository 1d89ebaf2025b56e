"""The notification configuration of a bucket: its XML document, validation and stored form."""

import re
from collections.abc import Callable, Sequence
from itertools import combinations
from urllib.parse import unquote_plus

from msgspec import Struct, msgpack

from cluster.aws.regions import arn_region, qualify
from cluster.delivery.targets import HttpTarget, QueueTarget, Target, TopicTarget
from services.objects.errors import ErrorCode, S3Error
from services.objects.xml_documents import Content, Element, cache_by_document, malformed_xml_error, parse

SETTING = "notification"
ROOT = "NotificationConfiguration"
FORMAT = b"\x01"
RULES_MAX = 100
FIELD_CHARACTERS_MAX = 1024

_EVENT_TYPES = {
    "ObjectCreated": ("Put", "Post", "Copy", "CompleteMultipartUpload"),
    "ObjectRemoved": ("Delete", "DeleteMarkerCreated"),
    "LifecycleExpiration": ("Delete", "DeleteMarkerCreated"),
    "ObjectTagging": ("Put", "Delete"),
    # The remaining types are valid in S3, but never occur here.
    "ObjectRestore": ("Post", "Completed", "Delete"),
    "Replication": (
        "OperationFailedReplication", "OperationNotTracked", "OperationMissedThreshold",
        "OperationReplicatedAfterThreshold",
    ),
}  # fmt: skip
_EVENTS = {
    *(f"s3:{group}:{name}" for group, names in _EVENT_TYPES.items() for name in ("*", *names)),
    "s3:ObjectAcl:Put", "s3:ReducedRedundancyLostObject", "s3:LifecycleTransition", "s3:IntelligentTiering",
}  # fmt: skip
_ARN = re.compile(r"arn:[a-z-]{1,20}:(?P<service>sqs|sns):[a-z0-9-]{0,40}:[0-9]{0,12}:(?P<name>[^:]{1,249})")
_DESTINATION_ELEMENTS = {"QueueConfiguration": "Queue", "TopicConfiguration": "Topic"}


class Rule(Struct, frozen=True, omit_defaults=True):
    """One queue or topic configuration. It is stored, so its field names must not change."""

    id: str
    element: str
    """The name of the XML element, such as `QueueConfiguration`."""
    destination: str
    """The ARN or URL as the client sent it."""
    target: Target
    events: tuple[str, ...]
    filters: tuple[tuple[str, str], ...] = ()
    """The `Prefix` and `Suffix` filter rules as the client sent them."""
    prefix: str = ""
    suffix: str = ""

    def matches(self, event: str, key: str) -> bool:
        """Returns whether the rule selects an event, such as `ObjectCreated:Put`, of the object `key`."""
        return key.startswith(self.prefix) and key.endswith(self.suffix) and self._selects(f"s3:{event}")

    def overlaps(self, other: "Rule") -> bool:
        """Returns whether one event can match both rules."""
        prefixes_overlap = self.prefix.startswith(other.prefix) or other.prefix.startswith(self.prefix)
        suffixes_overlap = self.suffix.endswith(other.suffix) or other.suffix.endswith(self.suffix)
        if not prefixes_overlap or not suffixes_overlap:
            return False
        return any(map(self._selects, other.events)) or any(map(other._selects, self.events))

    def _selects(self, event: str) -> bool:
        return event in self.events or f"{event.rpartition(':')[0]}:*" in self.events


def parse_configuration(document: bytes, new_id: Callable[[], str]) -> tuple[Rule, ...]:
    """Returns the rules of a document, of which at most one matches any event. Raises S3Error.

    Every SNS ARN yields a topic of the broker. The caller replaces those that name an SNS topic.
    """
    elements = parse(document, ROOT).children
    if len(elements) > RULES_MAX:
        raise _invalid(f"A bucket can have at most {RULES_MAX} notification configurations.")
    rules = tuple(_parse_rule(element, new_id) for element in elements)
    if len({rule.id for rule in rules}) < len(rules):
        raise _invalid("Same ID used for multiple configurations. IDs must be unique.")
    if any(first.overlaps(second) for first, second in combinations(rules, 2)):
        raise _invalid(
            "Configuration is ambiguously defined. Cannot have overlapping suffixes in two rules if the prefixes are"
            " overlapping for the same event type."
        )
    return rules


def _parse_rule(element: Element, new_id: Callable[[], str]) -> Rule:
    if element.name in ("CloudFunctionConfiguration", "EventBridgeConfiguration"):
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, "Notifications can be sent to queues, topics and webhooks only.")
    if element.name not in _DESTINATION_ELEMENTS:
        raise malformed_xml_error()
    field = _DESTINATION_ELEMENTS[element.name]
    destination = element.child_text(field)
    events = tuple(dict.fromkeys(child.text.strip() for child in element.find_all("Event")))
    if not destination or not events:
        raise malformed_xml_error()
    for event in events:
        if event not in _EVENTS:
            raise _invalid("The event is not supported for notifications", ArgumentName="Event", ArgumentValue=event)
    rule_id = element.child_text("Id") or new_id()
    filters = _parse_filters(element)
    if max(map(len, (rule_id, destination, *filters.values()))) > FIELD_CHARACTERS_MAX:
        raise _invalid(f"An ID, a destination or a filter value has more than {FIELD_CHARACTERS_MAX} characters.")
    # Filter values are URL-encoded like the keys in event messages.
    prefix, suffix = (unquote_plus(filters.get(name, "")) for name in ("Prefix", "Suffix"))
    target = _parse_target(field, destination)
    return Rule(rule_id, element.name, destination, target, events, tuple(filters.items()), prefix, suffix)


def _parse_filters(element: Element) -> dict[str, str]:
    filters: dict[str, str] = {}
    rules: list[Element] = []
    for filter_element in element.find_all("Filter"):
        for key_filter in filter_element.find_all("S3Key"):
            rules.extend(key_filter.find_all("FilterRule"))
    for rule in rules:
        raw_name = rule.child_text("Name")
        value = rule.find("Value")
        if raw_name is None or value is None:
            raise malformed_xml_error()
        name = raw_name.capitalize()
        if name not in ("Prefix", "Suffix"):
            message = "filter rule name must be either prefix or suffix"
            raise _invalid(message, ArgumentName="FilterRule.Name", ArgumentValue=raw_name)
        if name in filters:
            raise _invalid(f"Cannot specify more than one {name.lower()} rule in a filter.")
        filters[name] = value.text
    return filters


def _parse_target(field: str, destination: str) -> Target:
    arn = _ARN.fullmatch(destination)
    target: Target
    if destination.startswith(("http://", "https://")):
        target = HttpTarget(destination, headers=(("Content-Type", "application/json"),))
    elif arn is None or (field, arn["service"]) not in (("Queue", "sqs"), ("Topic", "sns")):
        raise _invalid("The ARN could not be parsed", ArgumentName=field, ArgumentValue=destination)
    elif field == "Topic":
        target = TopicTarget(arn["name"])
    elif arn["name"].endswith(".fifo"):
        raise _invalid("FIFO SQS queues are not supported.", ArgumentName=field, ArgumentValue=destination)
    else:
        target = QueueTarget(qualify(arn_region(destination), arn["name"]))
    try:
        target.validate()
    except ValueError as error:
        raise _invalid(f"The destination is invalid: {error}", ArgumentName=field) from error
    return target


def _invalid(message: str, **details: str) -> S3Error:
    return S3Error(ErrorCode.INVALID_ARGUMENT, message, **details)


def configuration_elements(rules: Sequence[Rule]) -> Content:
    """Returns the content of the XML document for `rules`."""
    elements: list[tuple[str, Content]] = []
    for rule in rules:
        fields: list[tuple[str, Content]] = [("Id", rule.id), (_DESTINATION_ELEMENTS[rule.element], rule.destination)]
        fields += [("Event", event) for event in rule.events]
        if rule.filters:
            filters: Content = [("FilterRule", [("Name", name), ("Value", value)]) for name, value in rule.filters]
            fields.append(("Filter", [("S3Key", filters)]))
        elements.append((rule.element, fields))
    return elements


def encode_rules(rules: Sequence[Rule]) -> bytes | None:
    """Returns the value of the bucket setting, or None if there are no rules."""
    return FORMAT + msgpack.encode(rules) if rules else None


def decode_rules(setting: bytes | None) -> tuple[Rule, ...]:
    """Returns the rules in the value of the bucket setting."""
    return _decode_rules(setting) if setting else ()


@cache_by_document
def _decode_rules(setting: bytes) -> tuple[Rule, ...]:
    return msgpack.decode(setting[len(FORMAT) :], type=tuple[Rule, ...])
