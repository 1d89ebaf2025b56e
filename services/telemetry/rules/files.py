"""Parses and validates rule files in Prometheus's format, and the Prometheus Operator's `PrometheusRule` resources."""

import asyncio
import hashlib
import re
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

import msgspec

from runtime.yaml_nodes import LineError, Node, read_document
from services.telemetry.promql import Expression, QueryError, parse, parse_duration
from services.telemetry.promql.literals import quote
from services.telemetry.rules.templates import Template
from services.telemetry.series import NAME_LABEL

GROUPS_MAX = 100
RULES_MAX = 1000
LABELS_MAX = 32
"""Maximum number of labels, and of annotations, of a rule or a group."""
NAME_CHARACTERS_MAX = 256
INTERVAL_MS_MIN = 1000

_METRIC_NAME = re.compile(r"[^\s{}]++")
_GROUP_FIELDS = ("name", "interval", "query_offset", "limit", "labels", "rules")
_RESOURCE_FIELDS = ("apiVersion", "kind", "metadata", "spec", "status")
_RECORDING_FIELDS = ("record", "expr", "labels")
_ALERTING_FIELDS = ("alert", "expr", "for", "keep_firing_for", "labels", "annotations")


class RuleFileError(ValueError):
    """An invalid rule file. The message starts with the file's name and the line."""


@dataclass(frozen=True, slots=True)
class RecordingRule:
    """A rule that stores the result of its query under the metric name `name`."""

    key: str
    """Identifies the rule in its group by its name and labels, so that its state survives other edits."""
    name: str
    query: str
    expression: Expression
    labels: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class AlertingRule:
    """A rule with one alert per element of its query's result. `key` identifies the rule within its group."""

    key: str
    name: str
    query: str
    expression: Expression
    labels: Mapping[str, Template]
    annotations: Mapping[str, Template]
    for_ms: int
    keep_firing_for_ms: int


@dataclass(frozen=True, slots=True)
class RuleGroup:
    """Rules that are evaluated in order, with the same evaluation time."""

    file: str
    name: str
    interval_ms: int
    query_offset_ms: int = 0
    limit: int = 0
    """Maximum number of alerts or series that each rule may produce. 0 means no limit."""
    rules: list[RecordingRule | AlertingRule] = field(default_factory=list)

    @property
    def key(self) -> tuple[str, str]:
        """The key that uniquely identifies the rule group across all rule files."""
        return self.file, self.name


async def parse_rule_file(file: str, text: str, default_interval_ms: int) -> list[RuleGroup]:
    """Returns the groups of a file, yielding to the event loop between rules. Raises RuleFileError."""
    groups: dict[str, RuleGroup] = {}
    rule_count = 0
    try:
        groups_node = _find_groups(read_document(text))
        for node in _require_sequence(groups_node, "groups"):
            fields = _require_mapping(node, "a group", _GROUP_FIELDS)
            group = _parse_group(file, node, fields, default_interval_ms)
            if group.name in groups:
                raise LineError(node.line, f"duplicate group name {quote(group.name)}")
            groups[group.name] = group
            labels = _parse_labels(fields.get("labels"), "labels")
            occurrences: Counter[str] = Counter()
            for rule_node in _require_sequence(fields.get("rules"), "rules"):
                await asyncio.sleep(0)
                rule = _parse_rule(rule_node, labels)
                occurrences[rule.key] += 1
                group.rules.append(replace(rule, key=f"{rule.key}/{occurrences[rule.key]}"))
                rule_count += 1
                if rule_count > RULES_MAX:
                    raise LineError(rule_node.line, f"the file has more than {RULES_MAX} rules")
            if len(groups) > GROUPS_MAX:
                raise LineError(node.line, f"the file has more than {GROUPS_MAX} groups")
    except LineError as error:
        raise RuleFileError(f"{file}:{error.line}: {error}") from None
    return list(groups.values())


def _find_groups(root: Node) -> Node | None:
    if "kind" not in _require_mapping(root, "the file"):
        return _require_mapping(root, "the file", ("groups",)).get("groups")
    fields = _require_mapping(root, "the resource", _RESOURCE_FIELDS)
    if fields["kind"].value != "PrometheusRule":
        raise LineError(fields["kind"].line, "kind must be PrometheusRule")
    if "spec" not in fields:
        raise LineError(root.line, 'the field "spec" is required')
    return _require_mapping(fields["spec"], "spec", ("groups",)).get("groups")


def _parse_group(file: str, node: Node, fields: Mapping[str, Node], default_interval_ms: int) -> RuleGroup:
    interval_ms = _parse_duration_ms(fields, "interval") or default_interval_ms
    if interval_ms < INTERVAL_MS_MIN:
        raise LineError(fields["interval"].line, "interval must be at least 1s")
    limit = _require_text(fields.get("limit"), "limit") or "0"
    if not (limit.isascii() and limit.isdigit() and len(limit) < 10):
        raise LineError(fields["limit"].line, "limit must be a non-negative integer of at most 9 digits")
    name = _parse_name(node, fields, "name")
    query_offset_ms = _parse_duration_ms(fields, "query_offset")
    return RuleGroup(file, name, interval_ms, query_offset_ms, int(limit))


def _parse_rule(node: Node, group_labels: Mapping[str, Node]) -> RecordingRule | AlertingRule:
    fields = _require_mapping(node, "a rule")
    is_recording = "record" in fields
    is_alerting = "alert" in fields
    if is_recording == is_alerting:
        raise LineError(node.line, 'a rule must have exactly one of the fields "alert" and "record"')
    if is_recording:
        _require_mapping(node, "a recording rule", _RECORDING_FIELDS)
    else:
        _require_mapping(node, "an alert", _ALERTING_FIELDS)
    name = _parse_name(node, fields, "record" if is_recording else "alert")
    query = _require_text(fields.get("expr"), "expr").strip()
    if not query:
        raise LineError(node.line, 'the field "expr" is required')
    try:
        expression = parse(query)
    except QueryError as error:
        raise LineError(fields["expr"].line, f"expr: {error.message}") from None
    if expression.type not in ("vector", "scalar"):
        raise LineError(fields["expr"].line, "expr must return an instant vector or a scalar")
    labels = {**group_labels, **_parse_labels(fields.get("labels"), "labels")}
    texts = {label: _require_text(value, label) for label, value in labels.items()}
    identity = msgspec.json.encode([is_recording, name, texts], order="sorted")
    key = hashlib.blake2b(identity, digest_size=8).hexdigest()
    if is_recording:
        if not _METRIC_NAME.fullmatch(name):
            raise LineError(fields["record"].line, f"{quote(name)} is not a valid metric name")
        return RecordingRule(key, name, query, expression, texts)
    annotations = _parse_templates(_parse_labels(fields.get("annotations"), "annotations"))
    for_ms = _parse_duration_ms(fields, "for")
    keep_firing_for_ms = _parse_duration_ms(fields, "keep_firing_for")
    return AlertingRule(key, name, query, expression, _parse_templates(labels), annotations, for_ms, keep_firing_for_ms)


def _require_mapping(node: Node | None, subject: str, allowed: Collection[str] = ()) -> dict[str, Node]:
    if node is None or node.value is None:
        return {}
    if not isinstance(node.value, dict):
        raise LineError(node.line, f"{subject} must be a mapping")
    for name, value in node.value.items():
        if allowed and name not in allowed:
            raise LineError(value.line, f"unknown field {quote(name[:64])} in {subject}; expected {', '.join(allowed)}")
    return node.value


def _require_sequence(node: Node | None, subject: str) -> list[Node]:
    if node is None or node.value is None:
        return []
    if not isinstance(node.value, list):
        raise LineError(node.line, f"{subject} must be a list")
    return node.value


def _require_text(node: Node | None, subject: str) -> str:
    if node is None or node.value is None:
        return ""
    if not isinstance(node.value, str):
        raise LineError(node.line, f"{subject} must be a string")
    return node.value


def _parse_name(parent: Node, fields: Mapping[str, Node], name: str) -> str:
    text = _require_text(fields.get(name), name)
    if not 0 < len(text) <= NAME_CHARACTERS_MAX:
        raise LineError(fields.get(name, parent).line, f"{name} must have 1 to {NAME_CHARACTERS_MAX} characters")
    return text


def _parse_duration_ms(fields: Mapping[str, Node], name: str) -> int:
    try:
        return parse_duration(_require_text(fields.get(name), name) or "0")
    except QueryError as error:
        raise LineError(fields[name].line, f"{name}: {error.message}") from None


def _parse_labels(node: Node | None, subject: str) -> dict[str, Node]:
    labels = _require_mapping(node, subject)
    for count, (name, value) in enumerate(labels.items()):
        if count >= LABELS_MAX:
            raise LineError(value.line, f"there are more than {LABELS_MAX} {subject}")
        if not 0 < len(name) <= NAME_CHARACTERS_MAX or name == NAME_LABEL:
            raise LineError(value.line, f"invalid name {quote(name[:64])} in {subject}")
    return labels


def _parse_templates(nodes: Mapping[str, Node]) -> dict[str, Template]:
    templates = {}
    for name, node in nodes.items():
        source = _require_text(node, name)
        try:
            templates[name] = Template(source)
        except ValueError as error:
            raise LineError(node.line, f"{name}: {error}") from None
    return templates
