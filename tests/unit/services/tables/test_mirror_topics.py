"""The mirror reads a bounded number of uncompressed bytes at a time."""

from types import SimpleNamespace

import pytest

from services.tables.mirror.topics import POLL_RECORDS, STEP_RECORDS, _consume_step


@pytest.mark.parametrize(("size_bytes", "count_min"), [(1, STEP_RECORDS), (1 << 20, 1)])
def test_step_ends_at_a_count_or_a_size(size_bytes, count_min):
    message = bytes(size_bytes)
    consumer = SimpleNamespace(consume=lambda count, timeout_s: [message] * count)
    assert count_min <= len(_consume_step(consumer)) < count_min + POLL_RECORDS
