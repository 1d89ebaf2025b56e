"""A score function fails only for a document that the whole query matches."""

from contextlib import closing

import pytest

from services.search.engine.real.index import TantivyIndexes
from services.search.engine.real.snapshot import TantivySnapshot
from services.search.errors import SearchError
from tests.unit.services.search.local_index import LocalIndex

DOCUMENTS = [{"n": 10, "o": [{"x": 2}]}, {"n": 100, "o": [{"x": 3}]}, {"o": [{"y": 1}]}]
HAS_VALUE = {"exists": {"field": "n"}}


def factor(field="n", function=None, **options):
    return {"function_score": {"field_value_factor": {"field": field, **(function or {})}, **options}}


def within(query):
    return {"query": {"bool": {"must": query, "filter": HAS_VALUE}}}


async def scores(folder, body, documents=DOCUMENTS):
    with closing(TantivyIndexes(lambda directory: str(folder / directory))) as indexes:
        index = await LocalIndex(indexes, "a", {"mappings": {"properties": {"o": {"type": "nested"}}}}).load(documents)
        return [round(hit["_score"], 3) for hit in (await index.search(body))["hits"]["hits"]]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (within(factor()), [100, 10]),
        (within(factor(function={"missing": 0, "modifier": "log"})), [2, 1]),
        (within(factor(min_score=50)), [100]),
        (within(factor(query=factor(), boost=2)), [20_000, 200]),
        (within({"dis_max": {"queries": [factor(), HAS_VALUE]}}), [100, 10]),
        (within({"nested": {"path": "o", "query": factor("o.x")}}), [3, 2]),
        (within(factor()) | {"min_score": 50}, [100]),
        ({"query": {"bool": {"must": HAS_VALUE, "should": factor()}}}, [101, 11]),
        ({"query": {"bool": {"must": factor(), "must_not": factor(query={"ids": {"values": ["2"]}})}}}, [100, 10]),
        ({"query": factor(), "post_filter": HAS_VALUE}, [100, 10]),
        ({"query": HAS_VALUE, "rescore": {"query": {"rescore_query": factor()}}}, [101, 11]),
    ],
)
async def test_excluded_documents_need_no_value(tmp_path, body, expected):
    assert await scores(tmp_path, body) == expected


async def test_only_root_documents_need_a_value(tmp_path):
    assert await scores(tmp_path / "all", {"query": factor()}, DOCUMENTS[:2]) == [100, 10]
    with pytest.raises(SearchError, match="Missing value"):
        await scores(tmp_path / "some", {"query": factor()})


@pytest.mark.parametrize("copies", [1, 300])
async def test_the_cost_is_linear_in_the_number_of_functions(tmp_path, monkeypatch, copies):
    searches = []
    matches = TantivySnapshot.matches
    monkeypatch.setattr(TantivySnapshot, "matches", lambda *arguments: searches.append(1) or matches(*arguments))
    assert await scores(tmp_path, within([factor()] * 40) | {"size": 1}, DOCUMENTS * copies) == [4000]
    assert len(searches) < 1000
