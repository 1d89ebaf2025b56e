"""Compiling a search of many indexes takes limited time, and shares equal plans."""

from itertools import count
from types import SimpleNamespace

import pytest

from services.search.cursors import SearchScope, compile_cursors
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping


def plans(*types):
    targets = [(SimpleNamespace(name=str(at), aliases={}, shard_keys=[b"0"]), None) for at in range(len(types))]
    mappings = [Mapping({}, {"properties": {"n": {"type": each}}}) for each in types]
    body = {"query": {"terms": {"n": [1, 2]}}}
    search = compile_cursors(targets, mappings, body, SearchScope(), 0, now_s=count().__next__, timeout_s=5)
    return [each.plan for each in search.cursors]


def test_only_equal_queries_are_shared():
    first, second, third = plans("long", "long", "double")
    assert (first.index, second.index, third.index) == ("0", "1", "2")
    assert first.query is second.query
    assert third.query != first.query


def test_compilation_ends_at_the_time_limit():
    with pytest.raises(SearchError, match="time limit"):
        plans(*["long"] * 10)
