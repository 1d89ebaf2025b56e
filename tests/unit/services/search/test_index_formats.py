"""The behaviors that the third index format applies, and the second keeps. Expected values are OpenSearch 3.5's."""

import pytest

from services.search.catalog.definitions import build_from_templates, build_index
from services.search.catalog.routing import shard_function
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.mapping.documents import Document, decode_stored, index_entries, validate_document
from services.search.mapping.mapping import Mapping
from tests.unit.services.search.local_index import LocalIndex

PROPERTIES = {
    "plain": {"type": "text"},
    "boosted": {"type": "text", "boost": 10},
    "no_norms": {"type": "text", "norms": False},
    "docs": {"type": "text", "index_options": "docs"},
    "freqs": {"type": "text", "index_options": "freqs"},
    "match_only": {"type": "match_only_text"},
    "tag": {"type": "keyword", "boost": 10},
    "no_values": {"type": "keyword", "doc_values": False},
    "only_stored": {"type": "keyword", "doc_values": False, "index": False},
}
TEXTS = ("red fox", "red red fox and many other words here", "blue")
ROUTING_VALUES = ("a", "b", "c", "f", "g", "h", "tenant-1", "é😀")
WIDE_GRAMS = {
    "filter": {"wide": {"type": "ngram", "min_gram": 1, "max_gram": 5}},
    "analyzer": {"wide": {"tokenizer": "standard", "filter": ["wide"]}},
}


def mapping_of(properties, index_format):
    index = build_index("a", [{"mappings": {"properties": properties}}], index_format=index_format)
    return Mapping(index.settings, index.mappings)


@pytest.fixture
def load(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))

    async def load(index_format, texts=TEXTS, properties=PROPERTIES):
        index = LocalIndex(indexes, f"format-{index_format}", {})
        index.mapping = mapping_of(properties, index_format)
        return await index.load([dict.fromkeys(properties, text) for text in texts])

    yield load
    indexes.close()


async def scores(index, query, size=10):
    hits = (await index.search({"query": query, "size": size}))["hits"]["hits"]
    return {hit["_id"]: hit["_score"] for hit in hits}


async def test_mapping_parameters_change_the_scores(load):
    index = await load(3)
    for query, expected in (
        ({"match": {"boosted": "red fox"}}, {"0": 5.249, "1": 3.645}),
        ({"match_phrase": {"boosted": "red fox"}}, {"0": 0.525, "1": 0.288}),
        ({"multi_match": {"query": "red", "fields": ["boosted^2"], "type": "cross_fields"}}, {"0": 5.249, "1": 4.41}),
        ({"term": {"tag": "blue"}}, {"2": 10}),
        ({"term": {"no_norms": "fox"}}, {"0": 0.304, "1": 0.304}),
        ({"match_phrase": {"no_norms": "red fox"}}, {"0": 0.608, "1": 0.608}),
        ({"term": {"match_only": "red"}}, {"0": 1, "1": 1}),
    ):
        assert await scores(index, query) == pytest.approx(expected, abs=0.002), query
    assert list(await scores(index, {"term": {"no_norms": "red"}})) == ["1", "0"]
    assert await scores(index, {"term": {"docs": "red"}}) == await scores(index, {"term": {"plain": "fox"}})


async def test_the_best_hit_without_norms_is_not_skipped(load):
    texts = ["red red"] * 1000 + ["red red red " + "other " * 100] + ["red red"] * 1000
    index = await load(3, texts, {"no_norms": PROPERTIES["no_norms"]})
    assert list(await scores(index, {"match": {"no_norms": "red absent"}}, size=1)) == ["1000"]


async def test_the_second_format_keeps_its_scores(load):
    index = await load(2)
    expected = await scores(index, {"term": {"plain": "red"}})
    for name in ("boosted", "no_norms", "docs", "match_only"):
        assert await scores(index, {"term": {name: "red"}}) == expected


async def test_a_search_needs_the_data_that_the_mapping_indexes(load):
    old = await load(2)
    new = await load(3)
    for body, reason in (
        ({"query": {"match_phrase": {"docs": "red fox"}}}, "without position data"),
        ({"query": {"match_phrase_prefix": {"freqs": "red f"}}}, "without position data"),
        ({"query": {"intervals": {"freqs": {"match": {"query": "red"}}}}}, "no positions"),
        ({"query": {"term": {"only_stored": "blue"}}}, "not indexed"),
        ({"sort": ["no_values"]}, "doc values"),
        ({"aggs": {"a": {"terms": {"field": "no_values"}}}}, "doc values"),
        ({"docvalue_fields": ["no_values"]}, "doc values"),
    ):
        assert (await old.search(body))["hits"]["hits"]
        with pytest.raises(SearchError, match=reason):
            await new.search(body)
    assert len(await scores(new, {"query_string": {"query": '"red fox"'}})) == 2


async def test_a_negated_star_is_a_word_as_in_lucene(load):
    index = await load(3)
    for name, count in (("plain", 0), ("tag", 3)):
        assert len(await scores(index, {"simple_query_string": {"query": "-*", "fields": [name]}})) == count


@pytest.mark.parametrize(("index_format", "expected"), [(2, ["1.1", "1000.0", "2"]), (3, ["1.10", "1e3", "2"])])
def test_a_number_in_a_keyword_keeps_its_digits(index_format, expected):
    fields = {"version": {"type": "keyword"}, "price": {"type": "double", "coerce": False}}
    mapping = mapping_of({"parts": {"type": "nested", "properties": fields}}, index_format)
    source = b'{"parts": {"version": [1.10, 1e3, 2], "price": 1.10}}'
    values = {}
    for entry in index_entries(mapping, Document("1", source, 0)):
        values |= decode_stored(entry.stored).values
    assert (sorted(values["k:parts.version"]), values["f:parts.price"]) == (sorted(expected), [1.1])


def test_an_integer_without_coercion_rejects_a_fraction():
    properties = {"n": {"type": "integer", "coerce": False}}
    validate_document(mapping_of(properties, 2), b'{"n": 1.5}')
    validate_document(mapping_of(properties, 3), b'{"n": 1.0}')
    with pytest.raises(SearchError, match="decimal part"):
        validate_document(mapping_of(properties, 3), b'{"n": 1.5}')


@pytest.mark.parametrize(
    ("index_format", "settings", "expected"),
    [
        (3, {"number_of_shards": 2}, [0, 1, 0, 1, 0, 1, 1, 0]),
        (3, {"number_of_shards": 5}, [1, 0, 3, 1, 4, 1, 1, 3]),
        (3, {"number_of_shards": 64}, [17, 40, 16, 37, 6, 32, 38, 22]),
        (3, {"number_of_shards": 3, "number_of_routing_shards": 6}, [1, 2, 1, 2, 2, 0, 1, 1]),
        (2, {"number_of_shards": 5}, [2, 1, 0, 1, 3, 4, 4, 1]),
    ],
)
def test_routing_values_select_opensearchs_shards(index_format, settings, expected):
    index = build_index("a", [{"settings": settings}], index_format=index_format)
    assert list(map(shard_function(index.settings), ROUTING_VALUES)) == expected


@pytest.mark.parametrize(
    "layer",
    [
        {"settings": {"analysis": WIDE_GRAMS}},
        {"settings": {"refresh_interval": "soon"}},
        {"settings": {"number_of_shards": 3, "number_of_routing_shards": 4}},
        {"mappings": {"properties": {"a": {"type": "text", "index_options": "all"}}}},
    ],
)
def test_only_a_stored_template_can_have_what_opensearch_rejects(layer):
    with pytest.raises(SearchError):
        build_from_templates([], "a", layer, index_format=3)
    template = {"index_patterns": ["a"], "priority": 0, "template": layer}
    assert build_from_templates([template], "a", {}, index_format=3).settings["format_version"] == "2"
