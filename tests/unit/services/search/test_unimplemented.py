"""An index can use the parts of OpenSearch that are not implemented. Only a search that needs one is rejected."""

import pytest

from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from tests.unit.services.search.local_index import LocalIndex

ANALYSIS = {
    "filter": {
        "parts": {"type": "dictionary_decompounder", "word_list": ["a"]},
        "greek": {"type": "lowercase", "language": "greek"},
        "stems": {"type": "stemmer", "language": "minimal_german"},
    },
    "analyzer": {
        **{f"with_{name}": {"tokenizer": "standard", "filter": [name]} for name in ("parts", "greek", "stems")},
        "thai_words": {"tokenizer": "thai"},
    },
    "normalizer": {"nordic": {"filter": ["scandinavian_folding"]}},
}
RAW = {"fields": {"raw": {"type": "keyword"}}}
FIELDS = [
    *({"type": "text", "analyzer": name} | RAW for name in ("brazilian", "czech", "thai", *ANALYSIS["analyzer"])),
    {"type": "search_as_you_type", "analyzer": "hindi"} | RAW,
    {"type": "keyword", "normalizer": "nordic"} | RAW,
]


@pytest.fixture
def load(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))

    async def load(field, values):
        definition = {"settings": {"analysis": ANALYSIS}, "mappings": {"properties": {"v": field}}}
        return await LocalIndex(indexes, "a", definition).load([{"v": each, "title": "dune"} for each in values])

    yield load
    indexes.close()


async def hits(index, **query):
    return (await index.search({"query": query}))["hits"]["hits"]


@pytest.mark.parametrize("field", FIELDS, ids=str)
async def test_a_missing_component_rejects_only_the_searches_of_its_field(load, field):
    index = await load(field, ["praha", None])
    assert len(await hits(index, query_string={"query": "title:dune"})) == 2
    for query in ({"term": {"v.raw": "praha"}}, {"exists": {"field": "v"}}):
        assert [hit["_source"]["v"] for hit in await hits(index, **query)] == ["praha"]
    for query in (
        {"match": {"v": {"query": "praha", "lenient": True}}},
        {"prefix": {"v": "p"}},
        {"multi_match": {"query": "praha", "type": "cross_fields"}},
        {"query_string": {"query": "praha"}},
        {"simple_query_string": {"query": "pra*"}},
        {"more_like_this": {"like": "praha", "fields": ["v*"]}},
    ):
        with pytest.raises(SearchError, match=r"the field \[v\], which has the .* is not supported"):
            await hits(index, **query)
    for body in ({"sort": ["v"]}, {"aggs": {"a": {"terms": {"field": "v"}}}}):
        with pytest.raises(SearchError, match=r"\[v\]"):
            await index.search(body)


async def test_a_missing_search_analyzer_rejects_the_queries_that_use_it(load):
    index = await load({"type": "text", "analyzer": "standard", "search_analyzer": "czech"}, ["praha"])
    assert len(await hits(index, term={"v": "praha"})) == 1
    for query in ({"match": {"v": "praha"}}, {"query_string": {"query": "v:Pra*"}}):
        with pytest.raises(SearchError, match=r"the analyzer \[czech\] is not supported"):
            await hits(index, **query)


async def test_a_shape_is_stored(load):
    shapes = [{"type": "Point", "coordinates": [1, 2]}, "POINT (1 2)"]
    index = await load({"type": "geo_shape", "orientation": "left"}, [*shapes, None])
    assert len(await hits(index, query_string={"query": "dune"})) == 3
    assert [hit["_source"]["v"] for hit in await hits(index, exists={"field": "v"})] == shapes
    with pytest.raises(SearchError, match=r"\[geo_shape\], is not supported"):
        await hits(index, geo_distance={"v": [1, 2], "distance": "1km"})


async def test_the_boolean_similarity_scores_each_match_equally(load):
    index = await load({"type": "text", "similarity": "boolean"}, ["a b", "a a a c d"])
    for query in ({"match": {"v": "a b"}}, {"multi_match": {"query": "a b", "type": "cross_fields"}}):
        assert [hit["_score"] for hit in await hits(index, **query)] == pytest.approx([2, 1])
    assert [hit["_score"] for hit in await hits(index, match_phrase={"v": "a c"})] == pytest.approx([1])


@pytest.mark.parametrize("field", [{"type": "shape"}, {"type": "text", "analyzer": "check"}])
def test_a_name_that_opensearch_lacks_is_rejected(field):
    with pytest.raises(SearchError, match="is not supported"):
        Mapping({}, {"properties": {"v": field}})
