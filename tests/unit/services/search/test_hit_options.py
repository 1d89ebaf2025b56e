"""Collapsing, inner hits, named queries, highlighting, formats and sort options, on two shards."""

import pytest

from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.mapping.number_format import format_number
from tests.unit.services.search.local_index import LocalIndex

PROPERTIES = {
    "g": {"type": "keyword"},
    "h": {"type": "keyword"},
    "t": {"type": "text", "copy_to": "all"},
    "all": {"type": "text", "store": True},
    "d": {"type": "date"},
    "p": {"type": "geo_point"},
    "n": {"type": "nested", "properties": {"o": {"type": "nested"}}},
}
SOURCES = [
    {"g": "a", "h": "x", "v": 9, "t": "\n red fox", "n": [{"w": "one", "o": [{"u": 1}, {"u": 2}]}, {"w": "two"}]},
    {"g": "b", "v": 8, "d": "2020-01-02T03:04:05Z", "p": [0, 1]},
    {"g": "a", "h": "x", "v": 7, "p": [0, 2]},
    {"g": "c", "v": 6},
    {"v": 5},
    {"g": "a", "h": "y", "v": 1},
]


@pytest.fixture
async def index(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    yield await LocalIndex(indexes, "a", {"mappings": {"properties": PROPERTIES}}).load(SOURCES, 2)
    indexes.close()


async def hits(index, **body):
    return (await index.search(body))["hits"]["hits"]


def ids(found):
    return "".join(hit["_id"] for hit in found)


async def test_collapse(index):
    order = [{"v": "desc"}]
    found = await hits(index, collapse={"field": "g"}, sort=order)
    assert (ids(found), found[0]["fields"]) == ("0134", {"g": ["a"]})
    # The group `a` is not the first group of the second shard.
    requests = [{"name": "all", "sort": ["v"]}, {"name": "by_h", "sort": order, "collapse": {"field": "h"}}]
    (hit,) = await hits(index, collapse={"field": "g", "inner_hits": requests}, sort=order, size=1)
    inner = {
        name: (each["hits"]["total"]["value"], ids(each["hits"]["hits"])) for name, each in hit["inner_hits"].items()
    }
    assert inner == {"all": (3, "520"), "by_h": (3, "05")}
    assert ids(await hits(index, collapse={"field": "g"}, sort=["g"], search_after=["a"])) == "134"


async def test_nested_inner_hits_and_named_queries(index):
    deepest = {"nested": {"path": "n.o", "query": {"term": {"n.o.u": {"value": 2, "_name": "two"}}}, "inner_hits": {}}}
    query = {"bool": {"must": [deepest, {"match": {"n.w": "one"}}]}}
    inner_hits = {"name": "x", "_source": ["n.w"], "highlight": {"fields": {"n.w": {}}}}
    (hit,) = await hits(index, query={"nested": {"path": "n", "query": query, "inner_hits": inner_hits, "_name": "n"}})
    (child,) = hit["inner_hits"]["x"]["hits"]["hits"]
    (grandchild,) = child["inner_hits"]["n.o"]["hits"]["hits"]
    assert (hit["matched_queries"], grandchild["matched_queries"]) == (["n"], ["two"])
    assert (child["_source"], child["highlight"]) == ({"w": "one"}, {"n.w": ["<em>one</em>"]})
    assert grandchild["_nested"] == {"field": "n", "offset": 0, "_nested": {"field": "o", "offset": 1}}


async def test_highlights(index):
    async def marked(field, **options):
        (hit,) = await hits(index, query={"match": {field: "fox"}}, highlight={"fields": {field: options}})
        return hit["highlight"][field]

    assert await marked("t") == await marked("all") == ["red <em>fox</em>"]
    assert await marked("t", type="fvh", number_of_fragments=0) == ["\n red <em>fox</em>"]


async def test_formats(index):
    doc_values = [{"field": "v", "format": "#.0"}, {"field": "v", "format": "0%"}]
    (hit,) = await hits(
        index, query={"term": {"v": 8}}, fields=[{"field": "d", "format": "yyyy"}], docvalue_fields=doc_values
    )
    assert hit["fields"] == {"d": ["2020"], "v": ["8.0", "800%"]}
    assert [format_number(-1234.125, each) for each in ("$#,##0.00", "#", "0.####")] == [
        "-$1,234.12",
        "-1234",
        "-1234.125",
    ]


async def test_sort_options(index):
    sort = [{"d": {"numeric_type": "date_nanos", "format": "yyyy-MM-dd"}}, {"v": {"numeric_type": "double"}}]
    assert (await hits(index, sort=sort))[0]["sort"] == ["2020-01-02", 8.0]
    nearest = [{"_geo_distance": {"p": [0, 3], "unit": "km"}}]
    found = await hits(index, sort=nearest, size=3)
    assert [hit["sort"][0] for hit in found] == [pytest.approx(111.195, 1e-4), pytest.approx(222.39, 1e-4), "Infinity"]
    assert ids(await hits(index, sort=nearest, search_after=found[0]["sort"], size=1)) == "1"


async def test_min_score_and_rescore(index):
    query = {"bool": {"must": {"match_all": {}}, "should": {"constant_score": {"filter": {"term": {"g": "a"}}}}}}
    assert sorted(ids(await hits(index, query=query, min_score=1.5))) == ["0", "2", "5"]
    rescore = {
        "query": {"rescore_query": {"constant_score": {"filter": {"term": {"g": "c"}}}}, "rescore_query_weight": 5}
    }
    (hit,) = await hits(index, query=query, rescore=rescore, size=1, explain=True)
    assert (hit["_id"], hit["_score"], hit["_explanation"]["value"]) == ("3", 6, 6)


async def test_unsupported_options(index):
    for body, reason in (
        ({"script_fields": {"a": {"script": "1"}}}, "Painless"),
        ({"sort": {"_script": {}}}, "Painless"),
        ({"collapse": {"field": "t"}}, "only keywords and numbers"),
        ({"query": {"nested": {"path": "n", "query": {"match_all": {}}, "inner_hits": {"size": 101}}}}, "too large"),
    ):
        with pytest.raises(SearchError, match=reason):
            await index.search(body)
