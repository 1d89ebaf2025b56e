"""Typed, cached topic settings for use on the request path."""

from dataclasses import dataclass, replace

from services.broker.catalog import Topic
from services.broker.topics.configs import DEFINITIONS, LONG_MAX
from structures.memoize import memoize

DIFFERENCE_MAX = "message.timestamp.difference.max.ms"


@dataclass(frozen=True, slots=True)
class TopicSettings:
    """The effective settings of a topic. -1 means no limit."""

    max_message_bytes: int
    log_append_time: bool
    """Whether the broker sets record timestamps on arrival."""
    timestamp_before_max_ms: int
    timestamp_after_max_ms: int
    deletes: bool
    """Whether old records are deleted by time and size."""
    compacts: bool
    """Whether only the latest record of each key is kept."""
    retention_ms: int
    retention_bytes: int
    segment_bytes: int
    segment_ms: int
    min_compaction_lag_ms: int
    max_compaction_lag_ms: int
    delete_retention_ms: int
    min_cleanable_dirty_ratio: float

    @property
    def validates_timestamps(self) -> bool:
        """Whether the topic rejects records whose producer timestamp is too far from the broker's time."""
        return not self.log_append_time and min(self.timestamp_before_max_ms, self.timestamp_after_max_ms) < LONG_MAX

    def with_clock_offset(self, offset_ms: int) -> "TopicSettings":
        """Returns settings that also accept the timestamps of a producer whose clock has not been advanced."""
        if not offset_ms:
            return self
        return replace(self, timestamp_before_max_ms=self.timestamp_before_max_ms + offset_ms)

    @staticmethod
    def for_topic(topic: Topic) -> "TopicSettings":
        """Returns a topic's settings. Each distinct configuration is parsed once and cached."""
        return _parse_settings(tuple(topic.configs.items()))


@memoize(1024)
def _parse_settings(configs: tuple[tuple[str, str], ...]) -> TopicSettings:
    defaults = {name: definition.default for name, definition in DEFINITIONS.items()}
    if DIFFERENCE_MAX in (given := dict(configs)):
        # The legacy setting is the default for both newer limits.
        defaults |= dict.fromkeys(
            ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms"), given[DIFFERENCE_MAX]
        )
    values = defaults | given
    policies = [policy.strip() for policy in values["cleanup.policy"].split(",")]
    return TopicSettings(
        max_message_bytes=int(values["max.message.bytes"]),
        log_append_time=values["message.timestamp.type"].strip() == "LogAppendTime",
        timestamp_before_max_ms=int(values["message.timestamp.before.max.ms"]),
        timestamp_after_max_ms=int(values["message.timestamp.after.max.ms"]),
        deletes="delete" in policies,
        compacts="compact" in policies,
        retention_ms=int(values["retention.ms"]),
        retention_bytes=int(values["retention.bytes"]),
        segment_bytes=int(values["segment.bytes"]),
        segment_ms=int(values["segment.ms"]),
        min_compaction_lag_ms=int(values["min.compaction.lag.ms"]),
        max_compaction_lag_ms=int(values["max.compaction.lag.ms"]),
        delete_retention_ms=int(values["delete.retention.ms"]),
        min_cleanable_dirty_ratio=float(values["min.cleanable.dirty.ratio"]),
    )
