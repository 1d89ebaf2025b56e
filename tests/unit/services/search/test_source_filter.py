"""A `_source` filter matches each field path once per request."""

from functools import partial
from itertools import count
from unittest.mock import Mock

import pytest

from services.search.engine.deadline import run_within
from services.search.errors import SearchError
from services.search.execution import source_filter
from services.search.execution.source_filter import SourceFilter
from services.search.options import glob_matches

SOURCE = {"a": {"b": 0, "c": [{"d": 1}, {"e": 2}]}, "a.x": 3, "ab": None}


@pytest.fixture
def matcher(monkeypatch):
    counted = Mock(wraps=glob_matches)
    monkeypatch.setattr(source_filter, "glob_matches", counted)
    return counted


@pytest.mark.parametrize(
    ("includes", "excludes", "expected"),
    [
        (["*"], [], SOURCE),
        (["a"], ["*.c"], {"a": {"b": 0}, "a.x": 3}),
        (["a*b"], [], {"a": {"b": 0}, "ab": None}),
        (["*.d", "z"], [], {"a": {"c": [{"d": 1}]}}),
        ([], ["a"], {"ab": None}),
    ],
)
def test_cached_paths_give_the_same_result(includes, excludes, expected):
    selection = SourceFilter(includes, excludes)
    assert [selection.apply(SOURCE), selection.apply(SOURCE)] == [expected, expected]


def test_patterns_whose_text_is_not_in_the_path_are_skipped(matcher):
    assert SourceFilter([f"*z{number}*" for number in range(1000)], []).apply(SOURCE) == {}
    assert not matcher.called


def test_a_repeated_path_is_matched_once(matcher):
    selection = SourceFilter(["a*b"], [])
    selection.apply(SOURCE)
    matches = matcher.call_count
    selection.apply(SOURCE)
    assert matcher.call_count == matches > 0


def test_a_full_cache_gives_the_same_result(monkeypatch):
    monkeypatch.setattr(source_filter, "CACHE_BYTES_MAX", 0)
    assert SourceFilter(["a"], ["*.c"]).apply(SOURCE) == {"a": {"b": 0}, "a.x": 3}


@pytest.mark.parametrize("patterns", [(["password"], []), ([], ["password"]), (["*x" * 100], [])])
def test_many_keys_below_a_long_key_end_at_the_deadline(patterns):
    source = {"x" * 10_000: dict.fromkeys(map(str, range(200)), 0)} | dict.fromkeys(map(str, range(200)), 0)
    with pytest.raises(SearchError, match="time limit"):
        run_within(count().__next__, 100, partial(SourceFilter(*patterns).apply, source))
