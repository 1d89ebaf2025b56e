"""A `_source` filter matches each field path once per request."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cluster.pipeline import Caller
from services.search.api.reads import ReadApi
from services.search.api.rest import Call
from services.search.api.source_option import SourceSelector
from services.search.errors import SearchError
from services.search.execution import source_filter
from services.search.execution.source_filter import SourceFilter
from services.search.options import Options, glob_matches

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


async def mget(documents, **parameters):
    async def read_catalog():
        return SimpleNamespace(single=lambda name, *_: SimpleNamespace(name=name, primary_term=1))

    async def read(*_):
        return document

    async def visible_source(_, source):
        return source

    document = SimpleNamespace(version=1, sequence=1, routing=None, source=json.dumps(SOURCE).encode())
    store = SimpleNamespace(route=lambda *_: b"", reader=lambda: SimpleNamespace(read=read, fetches_ahead=False))
    store.visible_source = visible_source
    api = ReadApi(
        SimpleNamespace(add_operation=lambda *_: None), SimpleNamespace(read=read_catalog), store, SourceSelector()
    )
    body = json.dumps({"docs": documents}).encode()
    response = await api.mget(Call(Caller(), Options("parameters", parameters), body, lambda: 0.0, 0.0), "books")
    return [json.loads(bytes(each)).get("_source") for each in response["docs"]]


@pytest.mark.parametrize(("own", "parameters"), [({}, {"_source_includes": "a*b"}), ({"_source": ["a*b"]}, {})])
async def test_mget_matches_each_path_once(matcher, own, parameters):
    await mget([{"_id": "1", **own}], **parameters)
    matches = matcher.call_count
    await mget([{"_id": "1", **own}] * 50, **parameters)
    assert matcher.call_count == 2 * matches > 0


async def test_mget_applies_the_option_of_each_document():
    options = [{}, {"_source": "a.x"}, {"_source": False}, {"_source": True}, {}]
    found = await mget([{"_id": "1", **each} for each in options], _source_includes="ab")
    assert found == [{"ab": None}, {"a.x": 3}, None, SOURCE, {"ab": None}]


@pytest.mark.parametrize("patterns", [(["password"], []), ([], ["password"])])
def test_many_keys_below_a_long_key_are_limited_for_each_document(monkeypatch, patterns):
    monkeypatch.setattr(source_filter, "STEPS_MAX", 1_000_000)
    selection = SourceFilter(*patterns)
    for _ in range(5):
        selection.apply({"x" * 10_000: dict.fromkeys(map(str, range(50)), 0)})
    with pytest.raises(SearchError, match="too many or too long"):
        selection.apply({"x" * 10_000: dict.fromkeys(map(str, range(200)), 0)})


def test_the_stars_of_a_pattern_count_for_each_path_that_is_compared(monkeypatch):
    monkeypatch.setattr(source_filter, "STEPS_MAX", 1_000_000)
    selection = SourceFilter(["*a" * 100], [])
    selection.apply({f"b{at}": 0 for at in range(100)})
    with pytest.raises(SearchError, match="too many or too long"):
        selection.apply({f"a{at}": 0 for at in range(100)})
