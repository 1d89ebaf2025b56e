"""Lifecycle configurations: the rules for expiring versions and aborting uploads.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/intro-lifecycle-rules.html
"""

import logging
from collections.abc import Iterator
from hashlib import sha256
from urllib.parse import quote

import msgspec

from net.http.writer import http_date
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket, Upload, Version
from services.objects.rules.tagging import read_tags
from services.objects.times import TIMESTAMP_MS_MAX, parse_iso_time
from services.objects.xml_documents import (
    Content,
    Element,
    cache_by_document,
    content_of,
    malformed_xml_error,
    parse,
    render,
)
from services.objects.xml_schemas import LIFECYCLE_RULE, check_elements, find_violation

SETTING = "lifecycle"
RULES_MAX = 1000
ID_CHARACTERS_MAX = 255
NEWER_VERSIONS_MAX = 100
MINIMUM_SIZE_HEADER = "x-amz-transition-default-minimum-object-size"
MINIMUM_SIZE_SETTING = "lifecycle-minimum-size"
MINIMUM_SIZES = ("all_storage_classes_128K", "varies_by_storage_class")
"""The values of the header, with the default first. Like transitions, the value is only stored."""
_TRANSITION_CLASSES = ("STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE")
DAY_MS = 24 * 60 * 60 * 1000
_NO_SIZE_LIMIT = 1 << 63

_log = logging.getLogger(__name__)


class LifecycleRule(msgspec.Struct, frozen=True, kw_only=True):
    """A lifecycle rule. A day count or date of zero disables that action."""

    id: str
    is_enabled: bool
    prefix: str = ""
    tags: dict[str, str] = {}
    size_above: int = -1
    size_below: int = _NO_SIZE_LIMIT
    """The size in bytes that an object must be smaller than to match the rule."""
    days: int = 0
    """The number of days after its creation at which an object's current version expires."""
    date_ms: int = 0
    """The time in Unix milliseconds at which all current object versions that match the rule expire."""
    expires_markers: bool = False
    """Whether to remove a delete marker that is its key's only version."""
    noncurrent_days: int = 0
    newer_noncurrent: int = 0
    """Number of newest noncurrent versions that are kept regardless of age."""
    abort_days: int = 0
    has_transitions: bool = False
    """Whether the rule has transitions between storage classes, which are not performed."""

    def matches(self, key: str, version: Version) -> bool:
        if not key.startswith(self.prefix):
            return False
        if version.is_delete_marker:
            has_size_filter = self.size_above >= 0 or self.size_below != _NO_SIZE_LIMIT
            return not self.tags and not has_size_filter
        return self.size_above < version.size < self.size_below and self.tags.items() <= version.tags.items()

    def current_version_expiry_ms(self, modified_ms: int, day_ms: int = DAY_MS) -> int | None:
        """Returns the expiration time of a current version written at `modified_ms`, or None if it never expires."""
        if self.date_ms:
            return self.date_ms
        return expiry_time_ms(modified_ms, self.days, day_ms) if self.days else None


def expiry_time_ms(since_ms: int, days: int, day_ms: int) -> int:
    """Returns the time `days` later, rounded up to midnight UTC as in S3, unless days are shortened for testing."""
    end_ms = since_ms + days * day_ms
    if day_ms != DAY_MS:
        return end_ms
    ms_until_midnight = -end_ms % DAY_MS
    return end_ms + ms_until_midnight


def expiration_header(bucket: Bucket, key: str, version: Version) -> dict[str, str]:
    """Returns the `x-amz-expiration` header: the version's expiration time and the rule that causes it."""
    document = bucket.settings.get(SETTING)
    if document is None:
        return {}
    due = []
    for rule in parse_lifecycle(document):
        if rule.is_enabled and rule.matches(key, version):
            expires_ms = rule.current_version_expiry_ms(version.modified_ms)
            if expires_ms is not None and expires_ms <= TIMESTAMP_MS_MAX:
                due.append((expires_ms, rule.id))
    if not due:
        return {}
    expires_ms, rule_id = min(due)
    return {"x-amz-expiration": f'expiry-date="{http_date(expires_ms // 1000)}", rule-id="{quote(rule_id)}"'}


def abort_headers(bucket: Bucket, upload: Upload) -> dict[str, str]:
    """Returns the headers with the time at which an incomplete upload is aborted, and the rule that causes it."""
    document = bucket.settings.get(SETTING)
    if document is None:
        return {}
    due = []
    for rule in parse_lifecycle(document):
        if rule.is_enabled and rule.abort_days and upload.key.startswith(rule.prefix):
            abort_ms = expiry_time_ms(upload.started_ms, rule.abort_days, DAY_MS)
            if abort_ms <= TIMESTAMP_MS_MAX:
                due.append((abort_ms, rule.id))
    if not due:
        return {}
    abort_ms, rule_id = min(due)
    return {"x-amz-abort-date": http_date(abort_ms // 1000), "x-amz-abort-rule-id": quote(rule_id)}


def add_missing_rule_ids(document: bytes) -> bytes:
    """Returns the configuration with missing rule IDs generated. Raises S3Error, as `parse_lifecycle` does."""
    configuration = check_elements(parse(document, _ROOT))
    if any(map(_has_conflicting_prefixes, configuration.find_all("Rule"))):
        raise malformed_xml_error("The prefixes in Filter and And exclude each other.")
    parse_lifecycle(document)
    rules: list[tuple[str, Content]] = []
    for position, element in enumerate(configuration.find_all("Rule")):
        children = [child for child in element.children if child.name != "ID" or child.text.strip()]
        fields = [(child.name, content_of(child)) for child in children]
        if not element.child_text("ID"):
            generated_id = sha256(b"%d%b" % (position, document)).hexdigest()[:32]
            fields.insert(0, ("ID", generated_id))
        rules.append(("Rule", fields))
    return render(_ROOT, rules)


def with_effective_statuses(document: bytes) -> bytes:
    """Returns a stored configuration in which the rules that do not run are disabled.

    An SDK drops the invalid part of a rule that it reads, so writing it back enabled could expire every object.
    """
    if all(rule.is_enabled for rule in parse_lifecycle(document)):
        return document
    rules: list[tuple[str, Content]] = []
    for rule, element in zip(parse_lifecycle(document), parse(document, _ROOT).find_all("Rule"), strict=True):
        status = "Enabled" if rule.is_enabled else "Disabled"
        fields = [(child.name, status if child.name == "Status" else content_of(child)) for child in element.children]
        rules.append(("Rule", fields))
    return render(_ROOT, rules)


_ROOT = "LifecycleConfiguration"


@cache_by_document
def parse_lifecycle(document: bytes) -> tuple[LifecycleRule, ...]:
    """Parses a LifecycleConfiguration document into its rules. Raises S3Error: MalformedXML, InvalidArgument."""
    rules = tuple(_parse_rule(element) for element in parse(document, _ROOT).find_all("Rule"))
    if not 1 <= len(rules) <= RULES_MAX:
        raise malformed_xml_error()
    ids = [rule.id for rule in rules if rule.id]
    if len(set(ids)) < len(ids):
        raise _invalid_argument_error("Rule ID must be unique. Found same ID for more than one rule")
    return rules


def _parse_rule(element: Element) -> LifecycleRule:
    rule_id = element.child_text("ID") or ""
    status = element.child_text("Status")
    if len(rule_id) > ID_CHARACTERS_MAX:
        raise _invalid_argument_error(f"ID length should not exceed allowed limit of {ID_CHARACTERS_MAX}")
    if status not in ("Enabled", "Disabled"):
        raise malformed_xml_error()
    prefix = element.find("Prefix")
    condition = element.find("Filter")
    if (prefix is None) == (condition is None):
        raise malformed_xml_error()
    # Earlier releases stored rules with parts that they ignored, so such a rule would select too many objects.
    is_complete = not find_violation(element, LIFECYCLE_RULE) and not _has_conflicting_prefixes(element)
    if not is_complete:
        _log.warning("a stored lifecycle rule is invalid, and does not run", extra={"rule": rule_id})
    values: dict[str, object] = {"id": rule_id, "is_enabled": status == "Enabled" and is_complete}
    if prefix is not None:
        values["prefix"] = prefix.text
    if condition is not None:
        values |= _parse_filter(condition)
    actions = dict(_parse_actions(element))
    if not actions:
        raise _invalid_argument_error("At least one action needs to be specified in a rule")
    if values.get("tags") and (actions.get("expires_markers") or actions.get("abort_days")):
        raise _invalid_argument_error("Neither delete markers nor uploads have tags that a filter could match")
    return msgspec.convert(values | actions, LifecycleRule)


def _filter_elements(condition: Element) -> list[Element]:
    conjunction = condition.find("And")
    if conjunction is None:
        return list(condition.children)
    return [*condition.children, *conjunction.children]


def _has_conflicting_prefixes(rule: Element) -> bool:
    """Returns whether no key can match all prefixes in a rule's filter."""
    elements = (element for condition in rule.find_all("Filter") for element in _filter_elements(condition))
    prefixes = sorted((element.text for element in elements if element.name == "Prefix"), key=len)
    return not all(prefixes[-1].startswith(prefix) for prefix in prefixes)


def _parse_filter(condition: Element) -> dict[str, object]:
    """Parses a rule's filter, including its `And` element. All conditions must hold."""
    elements = _filter_elements(condition)
    fields: dict[str, object] = {"tags": read_tags(element for element in elements if element.name == "Tag")}
    if prefixes := [element.text for element in elements if element.name == "Prefix"]:
        fields["prefix"] = max(prefixes, key=len)
    if sizes := [_parse_int(element, least=0) for element in elements if element.name == "ObjectSizeGreaterThan"]:
        fields["size_above"] = max(sizes)
    if sizes := [_parse_int(element) for element in elements if element.name == "ObjectSizeLessThan"]:
        fields["size_below"] = min(sizes)
    return fields


def _parse_actions(rule: Element) -> Iterator[tuple[str, object]]:
    expiration = rule.find("Expiration")
    if expiration is not None:
        if len(expiration.children) != 1:
            raise malformed_xml_error()
        (action,) = expiration.children
        if action.name == "Days":
            yield "days", _parse_int(action)
        elif action.name == "Date":
            yield "date_ms", _parse_midnight_date(action)
        elif action.name == "ExpiredObjectDeleteMarker" and action.text.strip().lower() in ("true", "false"):
            yield "expires_markers", action.text.strip().lower() == "true"
        else:
            raise malformed_xml_error()
    noncurrent = rule.find("NoncurrentVersionExpiration")
    if noncurrent is not None:
        days = noncurrent.find("NoncurrentDays")
        newer = noncurrent.find("NewerNoncurrentVersions")
        if days is None:
            raise malformed_xml_error()
        yield "noncurrent_days", _parse_int(days)
        if newer is not None:
            yield "newer_noncurrent", _parse_int(newer, most=NEWER_VERSIONS_MAX)
    abort = rule.find("AbortIncompleteMultipartUpload")
    if abort is not None:
        days = abort.find("DaysAfterInitiation")
        if days is None:
            raise malformed_xml_error()
        yield "abort_days", _parse_int(days)
    for transition in (*rule.find_all("Transition"), *rule.find_all("NoncurrentVersionTransition")):
        _check_transition(transition)
        yield "has_transitions", True


def _check_transition(transition: Element) -> None:
    times = [element for element in transition.children if element.name in ("Date", "Days", "NoncurrentDays")]
    for element in times:
        if element.name == "Date":
            _parse_midnight_date(element)
        else:
            _parse_int(element, least=0, most=(1 << 31) - 1)
    if (newer := transition.find("NewerNoncurrentVersions")) is not None:
        _parse_int(newer, most=NEWER_VERSIONS_MAX)
    if len(times) != 1 or transition.child_text("StorageClass") not in _TRANSITION_CLASSES:
        raise malformed_xml_error("A transition needs either a number of days or a date, and a valid StorageClass.")


def _parse_int(element: Element, *, least: int = 1, most: int = (1 << 63) - 1) -> int:
    text = element.text.strip()
    try:
        value = int(text)
    except ValueError as error:
        raise malformed_xml_error() from error
    if not least <= value <= most:
        raise _invalid_argument_error(f"'{element.name}' must be a positive integer")
    return value


def _parse_midnight_date(element: Element) -> int:
    try:
        at_ms = parse_iso_time(element.text.strip())
    except ValueError as error:
        raise malformed_xml_error() from error
    if at_ms % DAY_MS:
        raise _invalid_argument_error("'Date' must be at midnight GMT")
    return at_ms


def _invalid_argument_error(message: str) -> S3Error:
    return S3Error(ErrorCode.INVALID_ARGUMENT, message)
