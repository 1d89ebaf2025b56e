"""The search option `knn`, hidden source fields, the work of suggesters, and the marker of new plan options."""

from contextlib import closing
from itertools import chain, combinations, count, product

import pytest

from services.search.catalog.definitions import build_index
from services.search.coordinator.cursors import TimedSnapshot
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.execution.search import ShardSearch
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search
from tests.unit.services.search.local_index import LocalIndex

PROPERTIES = {
    "g": {"type": "keyword"},
    "u": {"type": "long"},
    "v": {"type": "dense_vector", "dims": 1, "similarity": "l2_norm"},
    "c": {"type": "completion", "analyzer": "keyword"},
    "n": {"type": "nested"},
}
SOURCES = [
    {"g": "a", "v": [0], "u": 1, "t": "hello", "c": "ab", "n": [{"shown": 1, "hidden": "x"}]},
    {"g": "a", "v": [1], "u": 2},
    {"g": "b", "v": [2]},
    {"g": "b", "v": [3]},
]
KNN = {"field": "v", "query_vector": [0], "k": 2}


@pytest.fixture
async def index(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    mappings = {"_source": {"excludes": ["n.hidden"]}, "properties": PROPERTIES}
    yield await LocalIndex(indexes, "a", {"mappings": mappings}).load(SOURCES)
    indexes.close()


async def scores(index, alias_filter=None, **body):
    return {hit["_id"]: hit["_score"] for hit in (await index.search(body, alias_filter))["hits"]["hits"]}


async def test_knn_option(index):
    is_b = {"constant_score": {"filter": {"term": {"g": "b"}}}}
    assert await scores(index, knn=KNN) == {"0": 1, "1": 0.5}
    expected = {"0": 2, "1": 1, "2": 1.4, "3": 1}
    assert await scores(index, knn=KNN | {"k": 3, "boost": 2}, query=is_b) == pytest.approx(expected)
    assert await scores(index, knn=KNN | {"filter": is_b}) == pytest.approx({"2": 0.2, "3": 0.1})
    assert await scores(index, is_b, knn=KNN) == pytest.approx({"2": 0.2, "3": 0.1})


async def test_inner_hits_omit_hidden_fields_and_negated_queries(index):
    inner_hits = {"fields": ["*"], "highlight": {"fields": {"*": {}}}}
    found = {"nested": {"path": "n", "query": {"match": {"n.hidden": "x"}}, "inner_hits": inner_hits}}
    negated = {"nested": {"path": "n", "query": {"term": {"n.shown": 2}}, "inner_hits": {"name": "negated"}}}
    (hit,) = (await index.search({"query": {"bool": {"must": found, "must_not": negated}}}))["hits"]["hits"]
    assert [*hit["inner_hits"]] == ["n"]
    (child,) = hit["inner_hits"]["n"]["hits"]["hits"]
    assert (child["_source"], child["fields"], child.get("highlight")) == ({"shown": 1}, {"n.shown": [1]}, None)


@pytest.mark.parametrize("order", ["asc", "desc"])
async def test_a_nested_sort_returns_the_value_of_each_document_for_any_subset(tmp_path, order):
    values = {"0": 10, "1": 20, "2": 30, "3": 5}
    sort = [{"n.value": {"order": order, "nested": {"path": "n"}}}]
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = LocalIndex(indexes, "a", {"mappings": {"properties": PROPERTIES}})
        await index.load([{"n": [{"value": value}]} for value in values.values()])
        for ids in chain.from_iterable(combinations(values, size) for size in range(1, 5)):
            hits = (await index.search({"query": {"ids": {"values": [*ids]}}, "sort": sort}))["hits"]["hits"]
            expected = sorted((([values[each]], each) for each in ids), reverse=order == "desc")
            assert [(hit["sort"], hit["_id"]) for hit in hits] == expected


@pytest.mark.parametrize(
    ("name", "options", "lenient", "shown"),
    [
        ("absent.x", {}, {"unmapped_type": "long"}, 2**63 - 1),
        ("_geo_distance", {"absent.x": [0, 0]}, {"ignore_unmapped": True}, "Infinity"),
    ],
)
async def test_an_unmapped_sort_needs_no_nested_path(index, name, options, lenient, shown):
    options = options | {"nested": {"path": "absent"}}
    hits = (await index.search({"sort": [{name: options | lenient}]}))["hits"]["hits"]
    assert hits
    assert all(hit["sort"] == [shown] for hit in hits)
    with pytest.raises(SearchError, match="failed to find nested object"):
        await index.search({"sort": [{name: options}]})
    mapped = {"_geo_distance": {"u": [0, 0]} | lenient} if name == "_geo_distance" else {"u": lenient}
    with pytest.raises(SearchError, match="failed to find nested object"):
        await index.search({"sort": [{key: value | {"nested": {"path": "absent"}} for key, value in mapped.items()}]})


@pytest.mark.parametrize(("order", "missing"), [("asc", 2**63 - 1), ("desc", -(2**63))])
async def test_search_after_accepts_the_missing_date_as_a_string(tmp_path, order, missing):
    mappings = {"properties": {"day": {"type": "date"}, "id": {"type": "long"}}}
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        index = LocalIndex(indexes, "a", {"mappings": mappings})
        await index.load([{"day": "2024-01-01", "id": 0}, {"id": 1}, {"id": 2}])
        response = await index.search({"sort": [{"day": order}, "id"], "search_after": [str(missing), 1]})
    assert [hit["_id"] for hit in response["hits"]["hits"]] == ["2"]


async def test_the_boost_of_an_index_does_not_add_matches(index):
    for body, expected in (({"knn": KNN}, [2, 1]), ({"suggest": {"s": {"text": "a", "term": {"field": "t"}}}}, [])):
        plan = compile_search("a", index.mapping, body, 0, boost=2)
        result = ShardSearch(index.shards[0].snapshot, index.mapping, plan).execute()
        assert [hit.values[0] for hit in result.hits.hits] == expected


async def test_repeated_words_do_not_outlast_the_deadline(index):
    plan = compile_search("a", index.mapping, {"suggest": {"s": {"text": "hellp " * 100, "term": {"field": "t"}}}}, 0)
    snapshot = TimedSnapshot(index.shards[0].snapshot, count().__next__, 50)
    with pytest.raises(SearchError, match="time limit"):
        ShardSearch(snapshot, index.mapping, plan).execute()


async def test_unusual_completion_prefixes(index):
    ((keyword, _),) = index.shards[0].snapshot.terms(index.mapping.fields["c"].key, "")
    suggester = {"prefix": keyword + "cde", "completion": {"field": "c", "fuzzy": {"prefix_length": 3}}}
    assert (await index.search({"suggest": {"s": suggester}}))["suggest"]["s"][0]["options"] == []
    with pytest.raises(SearchError):
        await index.search({"suggest": {"s": {"regex": "a)(b", "completion": {"field": "c"}}}})


async def test_nested_documents_are_never_hits(index):
    root = {"term": {"g": "a"}}
    child = {"term": {"n.shown": 1}}
    for query, expected in (
        (root, {"0", "1"}),
        (child, set()),
        ({"bool": {"should": [root, child]}}, {"0", "1"}),
        ({"dis_max": {"queries": [root, child]}}, {"0", "1"}),
        ({"bool": {"must_not": root}}, {"2", "3"}),
        ({"bool": {"should": root, "must": {"match_all": {}}}}, {"0", "1", "2", "3"}),
        ({"range": {"_seq_no": {"lte": 0}}}, {"0"}),
    ):
        hits = (await index.search({"query": query}))["hits"]
        assert ({hit["_id"] for hit in hits["hits"]}, hits["total"]["value"]) == (expected, len(expected)), query


async def test_a_mapping_update_cannot_reveal_hidden_fields(index):
    for source in ({"enabled": True}, {"excludes": ["g"]}, {}, None):
        with pytest.raises(SearchError, match="Cannot update parameter"):
            index.mapping.merged({"_source": source})
    for update in ({}, {"_source": {"enabled": True, "excludes": ["n.hidden"]}}):
        assert index.mapping.merged(update).filters_source


async def test_a_text_field_with_fielddata_sorts_by_its_terms(index):
    mappings = {"properties": {"t": {"type": "text", "fielddata": True}}}
    sources = [{"t": "Pear apple"}, {"t": "fig"}, {}, {"t": ["kiwi", "Zest"]}]
    own = await LocalIndex(index.indexes, "b", {"mappings": mappings}).load(sources, 2)
    for body, expected in (
        ({"sort": "t"}, ["apple", "fig", "kiwi", None]),
        ({"sort": {"t": "desc"}}, ["zest", "pear", "fig", None]),
        ({"sort": {"t": {"missing": "g"}}, "search_after": ["apple"]}, ["fig", "g", "kiwi"]),
    ):
        assert [hit["sort"][0] for hit in (await own.search(body))["hits"]["hits"]] == expected


def test_a_mapping_update_cannot_change_the_root():
    mapping = Mapping({}, {}).merged({"properties": PROPERTIES})
    assert not mapping.merged({"_source": {"enabled": True}}).filters_source
    for update in ({"_source": {"enabled": False}}, {"enabled": False}, {"_routing": {"required": True}}):
        with pytest.raises(SearchError, match="Cannot update parameter"):
            mapping.merged(update)


@pytest.mark.parametrize("source", [{"enabled": True}, {"includes": ["*"]}, {"excludes": None}, {}, None])
def test_a_creation_request_keeps_the_excludes_of_a_legacy_template(source):
    built = build_index("a", [{"mappings": {"_source": each}} for each in ({"excludes": ["a"]}, source)])
    assert Mapping(built.settings, built.mappings).visible_source(b'{"a":1,"b":2}') == b'{"b":2}'


async def test_a_phrase_with_slop_keeps_its_scores_in_a_sort(index):
    sources = [{"t": " ".join(words), "u": at} for at, words in enumerate(product("abc", repeat=5))]
    own = await LocalIndex(index.indexes, "b", {}).load(sources)
    body = {"query": {"bool": {"must": {"match_phrase": {"t": {"query": "a b c", "slop": 1}}}}}, "size": 300}
    expected = await scores(own, **body)
    for options in ({"sort": ["u"], "track_scores": True}, {"sort": ["u", "_score"]}):
        found = await scores(own, **body, **options)
        assert ([*found], found) == (sorted(expected, key=int), pytest.approx(expected))


async def test_a_named_query_can_have_many_distinct_scores(index, monkeypatch):
    monkeypatch.setattr("services.search.engine.memory.QUERY_BYTES_MAX", 1 << 20)
    own = await LocalIndex(index.indexes, "b", {}).load([{"u": at} for at in range(600)])
    query = {"function_score": {"field_value_factor": {"field": "u"}, "_name": "a"}}
    hits = (await own.search({"query": query, "size": 2, "include_named_queries_score": True}))["hits"]["hits"]
    assert [hit["matched_queries"] for hit in hits] == [{"a": 599}, {"a": 598}]
