"""The mirror reads a bounded number of uncompressed bytes at a time."""

from types import SimpleNamespace

import pytest
from confluent_kafka import Message

from services.tables.mirror.topics import POLL_RECORDS, STEP_RECORDS, _consume_step


@pytest.mark.parametrize(
    ("fields", "count_min"),
    [
        ({"value": b"x"}, STEP_RECORDS),
        ({"value": bytes(1 << 20)}, 1),
        ({"key": bytes(1 << 20)}, 1),
        ({"headers": [("h", bytes(1 << 20))]}, 1),
        ({"headers": [("", b"")] * 1000}, 1),
    ],
)
def test_step_ends_at_a_count_or_a_size(fields, count_min):
    message = Message(**fields)
    consumer = SimpleNamespace(consume=lambda count, timeout_s: [message] * count)
    assert count_min <= len(_consume_step(consumer)) < count_min + POLL_RECORDS
