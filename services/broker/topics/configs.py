"""Topic configuration, with Kafka's names, types and defaults.

Settings that have no effect here are still accepted, because tools set them. Their documentation says so.
"""

import re
from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

LONG_MAX = (1 << 63) - 1
INT_MAX = (1 << 31) - 1
DAY_MS = 24 * 60 * 60 * 1000
VALUE_LENGTH_MAX = 4000
_INTEGER_PATTERN = r"[+-]?[0-9]+"
_DECIMAL_PATTERN = r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?"


class ConfigType(IntEnum):
    """The configuration types that DescribeConfigs reports."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class ConfigDefinition(NamedTuple):
    """The definition of one topic setting."""

    name: str
    broker_name: str
    """Kafka's name for the broker-level default, or empty if there is none."""
    type: ConfigType
    default: str
    documentation: str
    least: int = -LONG_MAX
    """The minimum value of a number."""
    most: int = LONG_MAX
    """The maximum value of a number."""
    choices: tuple[str, ...] = ()
    """The allowed values of a string, a boolean or a list element."""

    def validation_error(self, value: str) -> str:
        """Returns why the value is invalid, or an empty string if it is valid."""
        if len(value) > VALUE_LENGTH_MAX:
            return f"must not be longer than {VALUE_LENGTH_MAX} characters"
        value = value.strip()
        if self.type is ConfigType.BOOLEAN:
            choices = self.choices or ("true", "false")
            return "" if value.lower() in choices else f"must be {' or '.join(choices)}"
        if self.type is ConfigType.LIST:
            elements = {element.strip() for element in value.split(",")} if value else set()
            if self.choices and not elements.issubset(self.choices):
                return f"must be of {', '.join(self.choices)}"
            return ""
        if self.type is ConfigType.STRING:
            if self.choices and value not in self.choices:
                return f"must be one of {', '.join(self.choices)}"
            return ""
        pattern = _DECIMAL_PATTERN if self.type is ConfigType.DOUBLE else _INTEGER_PATTERN
        if re.fullmatch(pattern, value) is None:
            return f"must be a number of type {self.type.name}"
        maximum = min(self.most, INT_MAX) if self.type is ConfigType.INT else self.most
        number = float(value) if self.type is ConfigType.DOUBLE else int(value)
        return "" if self.least <= number <= maximum else f"must be from {self.least} to {maximum}"


_IGNORED = "Accepted but ignored: "
_LOCAL = "all records are stored on the brokers."
_AS_SENT = "brokers store batches as the producer compressed them."
_SYNCED = "a quorum of brokers syncs every acknowledged write."
_UNTHROTTLED = "replication is not throttled."
_BOOLEAN, _STRING, _INT, _LONG, _DOUBLE, _LIST = ConfigType
_DEFINITIONS = (
    ConfigDefinition("cleanup.policy", "log.cleanup.policy", _LIST, "delete",
        "`delete`: remove old records by time and size. `compact`: keep the latest record per key. Or both, or none.",
        choices=("compact", "delete")),
    ConfigDefinition("compression.gzip.level", "compression.gzip.level", _INT, "-1", _IGNORED + _AS_SENT, -1, 9),
    ConfigDefinition("compression.lz4.level", "compression.lz4.level", _INT, "9", _IGNORED + _AS_SENT, 1, 17),
    ConfigDefinition("compression.type", "compression.type", _STRING, "producer",
        "Batches are stored as the producer compressed them: every value acts as `producer`.",
        choices=("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")),
    ConfigDefinition("compression.zstd.level", "compression.zstd.level", _INT, "3", _IGNORED + _AS_SENT, -131072, 22),
    ConfigDefinition("delete.retention.ms", "log.cleaner.delete.retention.ms", _LONG, str(DAY_MS),
        "Milliseconds that compaction retains a tombstone. A full read of the log must finish within this time.",
        0),
    ConfigDefinition("file.delete.delay.ms", "log.segment.delete.delay.ms", _LONG, "60000",
        _IGNORED + "files are deleted at the next checkpoint.", 0),
    ConfigDefinition("flush.messages", "log.flush.interval.messages", _LONG, str(LONG_MAX), _IGNORED + _SYNCED, 1),
    ConfigDefinition("flush.ms", "log.flush.interval.ms", _LONG, str(LONG_MAX), _IGNORED + _SYNCED, 0),
    ConfigDefinition("follower.replication.throttled.replicas", "", _LIST, "", _IGNORED + _UNTHROTTLED),
    ConfigDefinition("index.interval.bytes", "log.index.interval.bytes", _INT, "4096",
        _IGNORED + "the index uses its own interval.", 0),
    ConfigDefinition("leader.replication.throttled.replicas", "", _LIST, "", _IGNORED + _UNTHROTTLED),
    ConfigDefinition("local.retention.bytes", "log.local.retention.bytes", _LONG, "-2", _IGNORED + _LOCAL, -2),
    ConfigDefinition("local.retention.ms", "log.local.retention.ms", _LONG, "-2", _IGNORED + _LOCAL, -2),
    ConfigDefinition("max.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms", _LONG, str(LONG_MAX),
        "Maximum milliseconds before a record is considered for compaction.", 1),
    ConfigDefinition("max.message.bytes", "message.max.bytes", _INT, "1048588",
        "Maximum size of a record batch in bytes, after compression. Larger batches are rejected.", 0),
    ConfigDefinition("message.downconversion.enable", "log.message.downconversion.enable", _BOOLEAN, "true",
        _IGNORED + "records are returned in the format in which they were produced."),
    ConfigDefinition("message.format.version", "log.message.format.version", _STRING, "3.0-IV1",
        _IGNORED + "only one record format is supported."),
    ConfigDefinition("message.timestamp.after.max.ms", "log.message.timestamp.after.max.ms", _LONG, str(LONG_MAX),
        "Maximum milliseconds that a producer's timestamp may be ahead of the broker's clock.", 0),
    ConfigDefinition("message.timestamp.before.max.ms", "log.message.timestamp.before.max.ms", _LONG, str(LONG_MAX),
        "Maximum milliseconds that a producer's timestamp may be behind the broker's clock.", 0),
    ConfigDefinition("message.timestamp.difference.max.ms", "log.message.timestamp.difference.max.ms", _LONG,
        str(LONG_MAX),
        "Default for `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms`.", 0),
    ConfigDefinition("message.timestamp.type", "log.message.timestamp.type", _STRING, "CreateTime",
        "Whether a record's timestamp is set by its producer or by the broker on arrival.",
        choices=("CreateTime", "LogAppendTime")),
    ConfigDefinition("min.cleanable.dirty.ratio", "log.cleaner.min.cleanable.ratio", _DOUBLE, "0.5",
        "Fraction of a log that must be dirty before it is compacted. Lower saves space; higher saves work.", 0, 1),
    ConfigDefinition("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", _LONG, "0",
        "Minimum milliseconds before a record can be compacted.", 0),
    ConfigDefinition("min.insync.replicas", "min.insync.replicas", _INT, "1",
        "A quorum of brokers always syncs a write before it is acknowledged. The value cannot exceed the quorum.",
        1),
    ConfigDefinition("preallocate", "log.preallocate", _BOOLEAN, "false", _IGNORED + "files grow as they are written."),
    ConfigDefinition("remote.log.copy.disable", "", _BOOLEAN, "false", _IGNORED + _LOCAL),
    ConfigDefinition("remote.log.delete.on.disable", "", _BOOLEAN, "false", _IGNORED + _LOCAL),
    ConfigDefinition("remote.storage.enable", "", _BOOLEAN, "false",
        "Brokers have no remote storage.", choices=("false",)),
    ConfigDefinition("retention.bytes", "log.retention.bytes", _LONG, "-1",
        "Maximum bytes retained per partition if `cleanup.policy` includes `delete`. -1: no limit."),
    ConfigDefinition("retention.ms", "log.retention.ms", _LONG, str(7 * DAY_MS),
        "Milliseconds that records are retained if `cleanup.policy` includes `delete`. -1: no limit.", -1),
    ConfigDefinition("segment.bytes", "log.segment.bytes", _INT, str(1 << 30),
        "Size of a log segment in bytes. Retention deletes entire segments.", 14),
    ConfigDefinition("segment.index.bytes", "log.index.size.max.bytes", _INT, "10485760",
        _IGNORED + "indexes grow as needed.", 4),
    ConfigDefinition("segment.jitter.ms", "log.roll.jitter.ms", _LONG, "0",
        _IGNORED + "segments of different partitions do not roll in step.", 0),
    ConfigDefinition("segment.ms", "log.roll.ms", _LONG, str(7 * DAY_MS),
        "Milliseconds after which a new segment is started, so that the old one can be deleted or compacted.", 1),
    ConfigDefinition("unclean.leader.election.enable", "unclean.leader.election.enable", _BOOLEAN, "false",
        _IGNORED + "only a broker that has every acknowledged record can lead."),
)  # fmt: skip
DEFINITIONS: Mapping[str, ConfigDefinition] = {definition.name: definition for definition in _DEFINITIONS}
"""Definitions by name, in alphabetical order."""


def config_validation_error(configs: Mapping[str, str]) -> str:
    """Returns why a topic configuration is invalid, or an empty string if it is valid."""
    for name, value in configs.items():
        definition = DEFINITIONS.get(name)
        if definition is None:
            return f"unknown topic configuration {name}"
        if reason := definition.validation_error(value):
            return f"{name} {reason}, but is {value[:80]!r}"
    return ""


class ResourceType(IntEnum):
    """The types of resources that have a configuration."""

    TOPIC = 2
    BROKER = 4


class ConfigOperation(IntEnum):
    """The operations of IncrementalAlterConfigs. APPEND and SUBTRACT apply to lists."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class ConfigSource(IntEnum):
    """The source of a configuration value."""

    TOPIC = 1
    BROKER_FILE = 4
    DEFAULT = 5


def config_source(name: str, configs: Mapping[str, str]) -> ConfigSource:
    """Returns the source of a setting: TOPIC if it is in the topic's `configs`, otherwise DEFAULT."""
    return ConfigSource.TOPIC if name in configs else ConfigSource.DEFAULT
