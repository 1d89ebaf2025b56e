"""The kinds of expiry in Kafka."""

from contextlib import closing
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.conformance.clock.apis import TIMEOUT_S, Apis
from tests.conformance.clock.timeline import (
    AFTER_AN_HOUR,
    BEFORE_AN_HOUR,
    DAY,
    HOUR,
    INTERRUPTION,
    MARGIN,
    MINUTE,
    Ages,
)
from tests.conformance.clusters import wait_for

OPEN = (0, 0)
ABORTED = (0, 2)
"""The watermarks after a transaction's one record and the marker of its abort."""


def _settings(apis: Apis) -> dict[str, Any]:
    return {"bootstrap.servers": apis.env["ORRERY_KAFKA_BOOTSTRAP"], "log_level": 0, "reconnect.backoff.max.ms": 200}


def _create_topic(apis: Apis, name: str, config: dict[str, str] | None = None) -> None:
    admin = AdminClient(_settings(apis))
    admin.create_topics([NewTopic(name, 1, config=config or {})])[name].result(TIMEOUT_S)


def _produce(producer: Producer, topic: str) -> None:
    producer.produce(topic, b"a")
    assert producer.flush(TIMEOUT_S) == 0


def _consumer(apis: Apis, group: str, settings: dict[str, Any] | None = None) -> closing[Consumer]:
    return closing(Consumer({**_settings(apis), "group.id": group, "enable.auto.commit": False, **(settings or {})}))


def _watermarks(apis: Apis, topic: str) -> tuple[int, int]:
    """Returns the first offset, and the offset at which a reader of committed records stops."""
    with _consumer(apis, "reader") as consumer:
        return consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S)


def retention(apis: Apis, name: str) -> Ages:
    _create_topic(apis, name, {"retention.ms": str(HOUR * 1000), "message.timestamp.type": "LogAppendTime"})
    _produce(Producer(_settings(apis)), name)
    yield BEFORE_AN_HOUR
    assert _watermarks(apis, name) == (0, 1)
    yield AFTER_AN_HOUR
    assert _watermarks(apis, name) == (1, 1)


def retention_with_producer_time(apis: Apis, name: str) -> Ages:
    """The record is written after an advance, by a producer whose clock shows the real time."""
    _create_topic(apis, name, {"retention.ms": str(HOUR * 1000)})
    yield DAY
    _produce(Producer(_settings(apis)), name)
    yield DAY + BEFORE_AN_HOUR
    assert _watermarks(apis, name) == (0, 1)
    yield DAY + AFTER_AN_HOUR
    assert _watermarks(apis, name) == (1, 1)


def consumer_session(apis: Apis, name: str) -> Ages:
    def member_count() -> int:
        admin = AdminClient(_settings(apis))
        return len(admin.describe_consumer_groups([name])[name].result(TIMEOUT_S).members)

    _create_topic(apis, name)
    # A static member does not leave its group when it closes.
    static = {"group.instance.id": "a", "session.timeout.ms": 1_800_000, "max.poll.interval.ms": 1_800_000}
    with _consumer(apis, name, static) as consumer:
        consumer.subscribe([name])
        wait_for("the consumer has joined", lambda: bool(consumer.poll(0.01) or consumer.assignment()), TIMEOUT_S)
    yield 20 * MINUTE
    assert member_count() == 1
    yield INTERRUPTION + 30 * MINUTE + MARGIN  # A restart gives the session its full timeout again.
    assert member_count() == 0


def transaction_timeout(apis: Apis, name: str) -> Ages:
    _create_topic(apis, name, {"message.timestamp.type": "LogAppendTime"})
    producer = Producer({**_settings(apis), "transactional.id": name, "transaction.timeout.ms": 15 * MINUTE * 1000})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    _produce(producer, name)
    yield 5 * MINUTE + MARGIN
    is_aborted = name.startswith("restore")  # A restore aborts every open transaction.
    assert _watermarks(apis, name) == (ABORTED if is_aborted else OPEN)
    yield INTERRUPTION + 15 * MINUTE + MARGIN  # A restart gives the transaction its full timeout again.
    assert _watermarks(apis, name) == ABORTED
    with pytest.raises(KafkaException, match=r"(?i)fenced|epoch"):
        producer.commit_transaction(TIMEOUT_S)


def committed_offset(apis: Apis, name: str) -> Ages:
    def committed() -> int:
        with _consumer(apis, name) as reader:
            return reader.committed([TopicPartition(name, 0)], TIMEOUT_S)[0].offset

    _create_topic(apis, name)
    _produce(Producer(_settings(apis)), name)  # A restore limits each offset to the end of its partition.
    with _consumer(apis, name) as consumer:
        consumer.commit(offsets=[TopicPartition(name, 0, 1)], asynchronous=False)
    yield 7 * DAY - HOUR
    assert committed() == 1
    yield 7 * DAY + MARGIN
    assert committed() < 0
