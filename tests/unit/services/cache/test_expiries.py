"""Compares the key expiration index with a dict model."""

import random

import pytest

from services.cache.keyspace.buckets import KEYS_MAX
from services.cache.keyspace.expiries import _HEAP_SIZE_MAX, ExpiryIndex


def test_due_keys_are_popped_exactly_once() -> None:
    rng = random.Random(1)
    expiries = ExpiryIndex()
    plain = dict[bytes, int]()
    for now_ms in range(0, 60_000, 10):
        key = b"{%d}%d" % (rng.randrange(3), rng.randrange(KEYS_MAX))
        if rng.random() < 0.2:
            expiries.remove(key)
            plain.pop(key, None)
        else:
            plain[key] = now_ms + rng.randrange(1, 9000)
            expiries.set(key, plain[key])
        assert expiries.get(key) == plain.get(key)
        if plain:
            assert plain[expiries.earliest_key() or b""] == min(plain.values())
        past = sorted(time_ms for time_ms in plain.values() if time_ms <= now_ms)
        due = expiries.pop_expired(now_ms, 3)
        assert len(due) == min(len(past), 3)
        assert all(plain.pop(each) <= now_ms for each in due)
        assert len(expiries) == len(plain)
    assert {key: expiries.get(key) for key in plain} == plain


@pytest.mark.slow
def test_repeated_renewal_uses_bounded_memory() -> None:
    expiries = ExpiryIndex()
    for time_ms in range(3 * _HEAP_SIZE_MAX, 0, -1):
        expiries.set(b"key", time_ms)
        if time_ms % 3 == 0:
            expiries.remove(b"key")
    assert len(expiries._heap) <= _HEAP_SIZE_MAX
    assert sum(len(bucket.times) for bucket in expiries.buckets[:1]) < KEYS_MAX
