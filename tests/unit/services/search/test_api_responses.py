"""The selection, encoding and indentation of responses."""

import asyncio
import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cluster.pipeline import Caller
from net.rpc.response_budget import ResponseBudget
from services.search.api import source_option
from services.search.api.descriptions import encode_definitions
from services.search.api.reads import ReadApi
from services.search.api.rest import PRETTY_BYTES_MAX, Call, indent_if_small
from services.search.errors import SearchError
from services.search.options import PATTERN_LENGTH_MAX, Options
from services.search.result_size import NODE_BYTES_MAX, NodeMemory, ResultSize
from services.search.work_budget import WorkBudget, WorkThreads

SOURCE = {"a": {"b": 0, "c": [{"d": 1}, {"e": 2}]}, "a.x": 3, "ab": None}


def stopped_clock():
    return 0.0


def new_call(body=b"", **parameters):
    return Call(Caller(), Options("parameters", parameters), body, stopped_clock, 0.0, stopped_clock)


async def mget(items, source=SOURCE, **parameters):
    """Returns the selected sources from an index in which every document is `source`."""

    async def read_catalog():
        return SimpleNamespace(single=lambda name, *_: SimpleNamespace(name=name, primary_term=1))

    async def read(*_):
        return SimpleNamespace(version=1, sequence=1, routing=None, source=json.dumps(source).encode())

    async def visible_source(_, stored):
        return stored

    threads = WorkThreads()
    catalog = SimpleNamespace(read=read_catalog, budget=lambda: WorkBudget(threads, stopped_clock))
    reader = SimpleNamespace(read=read, fetches_ahead=False)
    store = SimpleNamespace(route=lambda *_: b"", reader=lambda: reader, visible_source=visible_source)
    api = ReadApi(SimpleNamespace(add_operation=lambda *_: None), catalog, store)
    response = await api.mget(new_call(json.dumps({"docs": items}).encode(), **parameters), "books")
    return [json.loads(bytes(document)).get("_source") for document in response["docs"]]


@pytest.mark.parametrize(("option", "parameters"), [({}, {"_source_includes": "a*b"}), ({"_source": ["a*b"]}, {})])
async def test_the_documents_of_mget_share_a_filter(monkeypatch, option, parameters):
    new_filter = Mock(wraps=source_option.SourceFilter)
    monkeypatch.setattr(source_option, "SourceFilter", new_filter)
    assert await mget([{"_id": "1", **option}] * 50, **parameters) == [{"a": {"b": 0}, "ab": None}] * 50
    assert new_filter.call_count == 1


async def test_mget_applies_the_option_of_each_document():
    options = [{}, {"_source": "a.x"}, {"_source": False}, {"_source": True}, {}]
    sources = await mget([{"_id": "1", **option} for option in options], _source_includes="ab")
    assert sources == [{"ab": None}, {"a.x": 3}, None, SOURCE, {"ab": None}]


async def test_a_large_source_is_filtered():
    assert await mget([{"_id": "1", "_source": "a"}], {"a": 1, "b": "x" * 1_000_000}) == [{"a": 1}]


def test_a_long_pattern_is_rejected():
    assert source_option.source_patterns("*" * PATTERN_LENGTH_MAX)[0]
    with pytest.raises(SearchError, match="pattern is longer"):
        source_option.source_patterns("*" * (PATTERN_LENGTH_MAX + 1))


def test_only_a_small_response_is_indented():
    def is_indented(value):
        return b"\n" in indent_if_small(json.dumps(value).encode(), NodeMemory(budget))

    budget = ResponseBudget()
    assert is_indented(["x"] * 20_000)
    assert not is_indented(["x" * PRETTY_BYTES_MAX])
    budget.held = NODE_BYTES_MAX
    assert is_indented(["x"])
    assert not is_indented(["x"] * 20_000)


async def test_large_definitions_are_encoded_in_steps_within_the_memory_budget():
    async def encode(names):
        call = new_call()
        call.size = ResultSize("results", 250_000)
        return await encode_definitions(call, ((name, "x" * 100_000) for name in names))

    other = asyncio.create_task(asyncio.sleep(0))
    assert list(await encode("ab")) == ["a", "b"]
    assert other.done()
    with pytest.raises(SearchError, match="results exceed"):
        await encode("abc")
