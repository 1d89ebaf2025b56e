"""A deletion by query keeps the matches that OpenSearch 3.5 does not have, or might not have."""

import json

from tests.sim.test_search_api import succeed
from tests.sim.test_search_requests import run_client

KEYWORD, TEXT = {"type": "keyword"}, {"type": "text"}
LENIENT = {"ignore_malformed": True}


def negated(**query):
    return {"bool": {"must_not": query}}


CASES = [
    (TEXT, {"match": {"v": "soft"}}, "soft\xadhyphen", "soft 😀"),
    (TEXT, {"match_phrase": {"v": "a b"}}, "a 😀 b", "😀 a b"),
    (TEXT, negated(match={"v": "fox"}), "a" * 255 + "fox", "a" * 300),
    (TEXT | {"analyzer": "whitespace"}, {"match": {"v": "a"}}, "a\xa0b", "a é"),
    (KEYWORD | {"ignore_above": 3}, {"exists": {"field": "v"}}, 1234, 123),
    (KEYWORD | {"ignore_above": 3}, {"exists": {"field": "v"}}, "😀😀", "😀"),
    (KEYWORD | {"copy_to": "copy"}, negated(term={"copy": "none"}), None, "a"),
    ({"type": "long", **LENIENT}, {"term": {"v": 10}}, "1_0", "10"),
    ({"type": "long", "coerce": False, **LENIENT}, {"term": {"v": 1}}, 1.5, 1),
    ({"type": "date", **LENIENT}, negated(exists={"field": "v"}), "2024-01-15T10:30:15Europe/Oslo", "never"),
]
"""A field, a query, a value that only Orrery matches, and one that both match."""


async def load(call, index, definition, values):
    await succeed(call, "PUT", f"/{index}", definition)
    lines = [line for at, each in enumerate(values) for line in ({"index": {"_id": at}}, {"v": each})]
    await succeed(call, "POST", f"/{index}/_bulk?refresh", *lines)


async def remaining(call, index):
    return sorted(hit["_id"] for hit in (await succeed(call, "GET", f"/{index}/_search?size=100"))["hits"]["hits"])


def test_a_document_with_an_approximate_value_is_kept_and_reported():
    async def steps(call):
        found = []
        for at, (field, query, *values) in enumerate(CASES):
            fields = {"v": field, "copy": KEYWORD | {"null_value": "none"}}
            await load(call, at, {"mappings": {"properties": fields}}, values)
            status, text = await call("POST", f"/{at}/_delete_by_query?refresh&scroll_size=1", {"query": query})
            body = json.loads(text)
            found.append(
                (status, body["deleted"], [each["id"] for each in body["failures"]], await remaining(call, at))
            )
        assert found == [(400, 1, ["0"], ["0"])] * len(CASES)
        await succeed(call, "POST", "/0/_delete_by_query?refresh", {"query": {"ids": {"values": ["0"]}}})
        assert await remaining(call, 0) == []

    run_client(steps)


def test_a_term_with_more_expansions_than_opensearch_searches_is_rejected():
    async def steps(call):
        words = [f"a f{first}{second}" for first in "ox" for second in "abcdefghijklmnopqrstuvwxyz"]
        await load(call, "a", {"settings": {"number_of_shards": 2}}, words)
        for query in (
            {"fuzzy": {"v": {"value": "fox", "fuzziness": 2}}},
            *({"match_phrase_prefix": {"v": each}} for each in ("f", "a f")),
        ):
            status, body = await call("POST", "/a/_delete_by_query", {"query": query})
            assert (status, "more than 50 terms" in str(body)) == (400, True)
        body = await succeed(call, "POST", "/a/_delete_by_query", {"query": {"match_phrase_prefix": {"v": "a fo"}}})
        assert body["deleted"] == 26

    run_client(steps)


def test_routing_keeps_the_documents_that_merely_share_the_shard():
    async def steps(call):
        for shards in (1, 2):
            await load(call, shards, {"settings": {"number_of_shards": shards}}, range(10))
            await succeed(call, "PUT", f"/{shards}/_doc/own?routing=a&refresh", {})
            await succeed(call, "POST", f"/{shards}/_delete_by_query?routing=a&refresh&q=*")
        assert (await remaining(call, 1), await remaining(call, 2)) == ([], [*"0123456789"])

    run_client(steps)
