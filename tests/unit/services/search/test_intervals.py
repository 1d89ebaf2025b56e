"""Rules on the positions of terms in one text."""

import pytest

from services.search.engine import memory
from services.search.engine import query as q
from services.search.engine.deadline import run_with_deadline, timed_out
from services.search.engine.interface import QueryFailed
from services.search.engine.intervals import IntervalFinder
from services.search.errors import SearchError

WORD = q.Occurrence(q.Terms("t:text", ["a"]))
POSITIONS = {"a": list(range(100))}


def words(count):
    return q.Sequence([WORD] * count, is_ordered=True, gaps_max=-1)


EXPONENTIAL = q.Sequence([q.Choice([words(2), words(3)])] * 40, is_ordered=True, gaps_max=-1)


@pytest.mark.slow
def test_the_intervals_of_a_text_have_a_memory_limit(monkeypatch):
    monkeypatch.setattr(memory, "QUERY_BYTES_MAX", 2 << 20)
    assert len(IntervalFinder(POSITIONS, minimizes=True).find(words(2))) == 99
    with pytest.raises(QueryFailed, match="too many intervals"):
        IntervalFinder(POSITIONS, minimizes=True).find(EXPONENTIAL)


def test_the_combinations_of_choices_end_at_the_deadline():
    remaining_checks = iter(range(1000))

    def check():
        if next(remaining_checks, None) is None:
            raise timed_out()

    with pytest.raises(SearchError, match="time limit"):
        run_with_deadline(check, lambda: IntervalFinder(POSITIONS, minimizes=True).find(EXPONENTIAL))
