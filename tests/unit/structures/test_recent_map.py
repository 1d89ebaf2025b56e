"""Tests of the expiring map against a model that records write times."""

from hypothesis import given
from hypothesis import strategies as st

from structures.recent_map import ExpiringMap


@given(st.lists(st.tuples(st.integers(0, 4), st.integers(0, 9)), max_size=100))
def test_values_stay_for_one_to_two_lifetimes(writes: list[tuple[int, int]]) -> None:
    recent: ExpiringMap[int, int] = ExpiringMap(5.0, 100)
    written: dict[int, tuple[int, int]] = {}
    now_s = 0
    for number, (step_s, key) in enumerate(writes):
        now_s += step_s
        recent.put(key, number, now_s)
        written[key] = now_s, number
        for each, (at_s, value) in written.items():
            found = recent.get(each)
            assert found in (value, None)
            assert found == value or now_s - at_s >= 5
            assert found is None or now_s - at_s < 15


def test_overflow_evicts_oldest_entries() -> None:
    recent: ExpiringMap[int, str] = ExpiringMap(5.0, 10)
    for key in range(95):
        recent.put(key, "x", 1.0)
    assert [key for key in range(95) if recent.get(key)] == list(range(80, 95))
