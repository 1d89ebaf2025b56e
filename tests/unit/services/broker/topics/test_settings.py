from services.broker.catalog import Topic
from services.broker.topics.settings import TopicSettings


def test_topic_configs_override_defaults() -> None:
    configs = {"cleanup.policy": " compact", "retention.ms": "-1", "message.timestamp.type": "LogAppendTime"}
    own = TopicSettings.for_topic(Topic(b"", "a", [], configs))
    default = TopicSettings.for_topic(Topic(b"", "b", [], {}))
    assert (own.compacts, own.deletes, own.retention_ms, own.log_append_time) == (True, False, -1, True)
    assert (default.compacts, default.deletes, default.retention_ms, default.log_append_time) == (
        False,
        True,
        604_800_000,
        False,
    )
    assert own.max_message_bytes == default.max_message_bytes == 1_048_588
