"""Queries for present values, their negations, and returned fields. The expected results are OpenSearch 3.5's."""

from contextlib import closing

import pytest

from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from tests.unit.services.search.local_index import LocalIndex

KEYWORD = {"type": "keyword"}
PROPERTIES = {
    "parts": {"type": "nested"},
    "title": {"type": "text", "copy_to": "all"},
    "all": {"type": "text", "store": True},
    "english": {"type": "text", "analyzer": "english"},
    "route": KEYWORD | {"ignore_above": 3, "store": True},
    "count": {"type": "long", "ignore_malformed": True},
    "price": {"type": "float"},
    "column": KEYWORD | {"index": False},
    "hidden": KEYWORD | {"index": False, "doc_values": False},
    "note": {"type": "text", "index": False},
    "image": {"type": "binary", "store": True},
}
DOCUMENTS = [
    {"user": {"name": "Ann"}, "flag": False},
    {"user": {"address": {"city": "Oslo"}}},
    {"user": {}, "title": ""},
    {"parts": [{"size": {"mm": 3}}]},
    {"route": "too long", "count": "many"},
    {"title": "fox", "route": ["OSL", "AMS", "OSL"], "price": 19.99, "count": 5},
    {"column": "zed"},
    {"hidden": "zed", "note": "zed"},
]
ALL = "01234567"
FOX = {"term": {"title": "fox"}}


def parsed(text, **options):
    return {"query_string": {"query": text, **options}}


CASES = [
    (parsed("user:*"), "01"),
    (parsed("NOT user:*"), "234567"),
    (parsed("user:(bob OR *)"), "01"),
    (parsed("user.address:*"), "1"),
    (parsed("*", default_field="user"), "01"),
    (parsed("*", fields=["user", "price"]), "5"),
    (parsed("user:ann"), ""),
    (parsed("parts:*"), ""),
    ({"nested": {"path": "parts", "query": parsed("parts.size:*")}}, "3"),
    (parsed(r"\*:*"), ALL),
    (parsed("*:(*)"), ALL),
    (parsed("title:*"), "25"),
    (parsed("title:[* TO *]"), "5"),
    (parsed("route:* OR count:*"), "5"),
    (parsed("column:* OR hidden:* OR note:*"), "6"),
    (parsed("zed"), "6"),
    (parsed("hidden:z*"), ""),
    ({"bool": {"must_not": FOX, "minimum_should_match": 1}}, "0123467"),
    ({"bool": {"must_not": FOX, "adjust_pure_negative": False}}, ""),
    ({"multi_match": {"query": "x", "fields": ["unmapped"], "zero_terms_query": "all"}}, ""),
    ({"multi_match": {"query": "the", "fields": ["english", "title"], "zero_terms_query": "all"}}, ALL),
    ({"range": {"count": {"gt": 5, "include_lower": True}}}, "5"),
    ({"range": {"count": {"gte": 5, "include_lower": False}}}, ""),
    ({"range": {"count": {"gt": 5, "from": 1}}}, "5"),
]
DIFFERENCES = [
    (parsed("_id:1*"), "1"),
    (parsed("_exists_:ti*"), "25"),
    (parsed("*", fields=["*", "price"]), ALL),
]
"""OpenSearch matches fewer documents or none, so a deletion by the negation would remove more."""


@pytest.fixture
async def index(tmp_path):
    with closing(TantivyIndexes(lambda directory: str(tmp_path / directory))) as indexes:
        yield await LocalIndex(indexes, "a", {"mappings": {"properties": PROPERTIES}}).load(DOCUMENTS)


async def hits(index, **body):
    return (await index.search(body))["hits"]["hits"]


async def test_a_query_and_its_negation_divide_the_documents(index):
    for query, expected in CASES + DIFFERENCES:
        for own, ids in ((query, set(expected)), ({"bool": {"must_not": query}}, set(ALL) - set(expected))):
            assert {hit["_id"] for hit in await hits(index, query=own)} == ids, own


async def test_a_query_that_the_index_cannot_evaluate_is_rejected(index):
    for query in (parsed("NOT _exists_:_field_names"), {"term": {"flag": ""}}):
        with pytest.raises(SearchError):
            await hits(index, query=query)


async def test_returned_fields(index):
    route = ["OSL", "AMS", "OSL"]
    for number, options, expected in (
        (5, {"stored_fields": ["*"]}, {"all": ["fox"], "route": route}),
        (5, {"fields": ["*"]}, {"title": ["fox"], "route": route, "price": [19.99], "count": [5]}),
        (5, {"docvalue_fields": ["route", "price"]}, {"route": ["AMS", "OSL"], "price": [19.989999771118164]}),
        (4, {"fields": ["*"], "stored_fields": ["*"], "docvalue_fields": ["count"]}, None),
        (3, {"fields": ["parts.*"]}, {"parts.size.mm": [3]}),
        (0, {"stored_fields": ["*", "_routing"]}, None),
    ):
        (hit,) = await hits(index, query={"ids": {"values": [number]}}, **options)
        assert hit.get("fields") == expected, options
    assert (await hits(index, query=FOX, stored_fields=["_source"]))[0]["_source"] == DOCUMENTS[5]


def test_a_stored_mapping_with_invalid_storage_hints_opens():
    assert not Mapping({}, {"properties": {"a": KEYWORD | {"store": "no", "doc_values": 1}}}).fields["a"].is_stored
