"""The mirror reads a bounded number of uncompressed bytes at a time."""

from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaError, KafkaException, Message

from runtime.real import SystemClock
from services.tables.mirror import topics
from services.tables.mirror.topics import POLL_RECORDS, STEP_RECORDS, _consume_step


@pytest.mark.parametrize(
    ("fields", "count_min"),
    [
        ({"value": b"x"}, STEP_RECORDS),
        ({"value": bytes(1 << 20)}, 16),
        ({"key": bytes(1 << 20)}, 16),
        ({"headers": [("h", bytes(1 << 20))]}, 16),
        ({"headers": [("", b"")] * 1000}, 84),
    ],
)
def test_step_ends_at_a_count_or_a_size(fields, count_min):
    message = Message(**fields)
    consumer = SimpleNamespace(consume=lambda count, timeout_s: [message] * count)
    assert count_min <= len(_consume_step(consumer)) < count_min + POLL_RECORDS


def test_a_step_has_few_records_with_the_most_headers():
    message = Message(headers=[("", b"")] * 100_000)
    assert len(_consume_step(SimpleNamespace(consume=lambda count, timeout_s: [message] * count))) <= 16


def test_a_read_ends_before_a_damaged_batch(monkeypatch):
    def consumer(settings):
        assert settings["check.crcs"]
        damaged = Message(partition=0, offset=1, error=KafkaError(KafkaError._BAD_MSG))
        messages = [Message(partition=0, offset=0), damaged, Message(partition=0, offset=2)]
        polls = []
        return SimpleNamespace(
            assign=lambda partitions: (starts.append(partitions[0].offset), polls.append(messages[starts[-1] :])),
            consume=lambda count, timeout_s: polls.pop() if polls else [],
            close=lambda: None,
        )

    monkeypatch.setattr(topics, "Consumer", consumer)
    connection = SimpleNamespace(token="", tls=SimpleNamespace(ca_file=""))
    reader = topics.TopicReader(connection, SystemClock())
    state = topics.TopicState("id", {0: 0}, {0: 3})
    offsets = {0: 0}
    starts = []
    assert [each.offset() for step in reader.read("t", state, offsets) for each in step] == [0]
    with pytest.raises(KafkaException):
        list(reader.read("t", state, offsets))
    assert (offsets, starts) == ({0: 1}, [0, 1])
