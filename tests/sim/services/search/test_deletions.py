"""A deletion by query removes what the same search finds, within the limits of its expansions and routing values."""

from cluster.service.features import FeatureGate
from services.search.catalog.store import INDEX_FORMAT_3
from tests.sim.services.search.test_api import succeed
from tests.sim.services.search.test_requests import run_client, run_with_disk
from tests.unit.services.search.generator import Generator


async def load(call, index, definition, values):
    await succeed(call, "PUT", f"/{index}", definition)
    lines = [line for at, each in enumerate(values) for line in ({"index": {"_id": at}}, {"v": each})]
    await succeed(call, "POST", f"/{index}/_bulk?refresh", *lines)


async def remaining(call, index):
    return sorted(hit["_id"] for hit in (await succeed(call, "GET", f"/{index}/_search?size=100"))["hits"]["hits"])


def test_a_deletion_and_an_update_change_exactly_what_the_search_finds():
    generator = Generator(1, nested=True)
    documents = {str(number): generator.document(number) for number in range(30)}
    queries = [generator.query() for _ in range(60)]
    queries += [
        {"match_phrase": {"body": {"query": generator.text(3), "slop": 6}}},
        {"range": {"at": {"lt": 1_705_314_615_000, "time_zone": "+01:00"}}},
        {"function_score": {"query": generator.query()}},
        {"terms": {"_id": {"index": "chosen", "id": "0", "path": "v"}}},
    ]
    sizes = set()

    async def restore(call, ids):
        lines = [line for key in ids for line in ({"index": {"_id": key}}, documents[key])]
        await succeed(call, "POST", "/a/_bulk?refresh", *lines)

    async def steps(call):
        await load(call, "chosen", {}, [["3", "4"]])
        await succeed(call, "PUT", "/a", generator.index())
        await restore(call, documents)
        for query in queries:
            body = {"query": query}
            page = await succeed(call, "POST", "/a/_search?size=100", body)
            found = sorted(hit["_id"] for hit in page["hits"]["hits"])
            sizes.add(len(found))
            assert (await succeed(call, "POST", "/a/_update_by_query?refresh", body))["updated"] == len(found), query
            await succeed(call, "POST", "/a/_delete_by_query?refresh", body)
            assert await remaining(call, "a") == sorted(documents.keys() - found), query
            if found:
                await restore(call, found)

    run_client(steps)
    assert len(sizes) > 10


def test_a_term_with_more_expansions_than_opensearch_searches_is_rejected():
    async def steps(call):
        words = [f"a f{first}{second}" for first in "ox" for second in "abcdefghijklmnopqrstuvwxyz"]
        await load(call, "a", {"settings": {"number_of_shards": 2}}, words)
        for query in ({"match_phrase_prefix": {"v": each}} for each in ("f", "a f")):
            status, body = await call("POST", "/a/_delete_by_query", {"query": query})
            assert (status, "more than 50 terms" in str(body)) == (400, True)
        for text in ("fx", "a fx"):
            for limit, expected in ((25, 400), (26, 200)):
                query = {"match_phrase_prefix": {"v": {"query": text, "max_expansions": limit}}}
                assert (await call("POST", "/a/_delete_by_query?max_docs=0", {"query": query}))[0] == expected
        body = await succeed(call, "POST", "/a/_delete_by_query", {"query": {"match_phrase_prefix": {"v": "a fo"}}})
        assert body["deleted"] == 26
        await succeed(call, "POST", "/a/_refresh")
        fuzzy = {"query": {"fuzzy": {"v": {"value": "fxa", "fuzziness": 1, "max_expansions": 3}}}}
        found = (await succeed(call, "POST", "/a/_count", fuzzy))["count"]
        assert 3 <= (await succeed(call, "POST", "/a/_delete_by_query", fuzzy))["deleted"] == found <= 6

    run_client(steps)


def test_a_deletion_with_routing_removes_the_matches_in_opensearchs_shard():
    async def steps(call):
        await succeed(call, "PUT", "/a", {"settings": {"number_of_shards": 2}})
        for name in "abc":
            await succeed(call, "PUT", f"/a/_doc/{name}?refresh", {})
        await succeed(call, "POST", "/a/_delete_by_query?routing=a&refresh&q=*")
        assert await remaining(call, "a") == ["b"]

    run_client(steps)


def test_routing_in_the_second_format_keeps_the_documents_that_merely_share_the_shard(monkeypatch):
    async def check(_, feature):
        return feature != INDEX_FORMAT_3

    monkeypatch.setattr(FeatureGate, "check", check)

    async def steps(call):
        for shards in (1, 2):
            await load(call, shards, {"settings": {"number_of_shards": shards}}, range(10))
            await succeed(call, "PUT", f"/{shards}/_doc/own?routing=a&refresh", {})
            await succeed(call, "POST", f"/{shards}/_delete_by_query?routing=a&refresh&q=*")
        assert (await remaining(call, 1), await remaining(call, 2)) == ([], [*"0123456789"])

    run_client(steps)


def test_an_update_and_a_copy_accept_what_a_search_accepts():
    async def steps(call):
        await load(call, "a", {}, ["quick brown fox", "dog"])
        for query in (
            {"match_phrase": {"v": {"query": "quick brown fox", "slop": 1}}},
            {"span_term": {"v": "fox"}},
            {"match": {"v": "fox 😀"}},
        ):
            assert (await succeed(call, "POST", "/a/_update_by_query?refresh", {"query": query}))["updated"] == 1
            copy = {"source": {"index": "a", "query": query}, "dest": {"index": "b"}}
            assert (await succeed(call, "POST", "/_reindex", copy))["total"] == 1
        assert (await succeed(call, "POST", "/a/_update_by_query?df=&routing=", {"query": None}))["updated"] == 2

    run_client(steps)


def test_without_exact_deletions_a_deletion_accepts_what_a_search_accepts():
    async def steps(call, _):
        await load(call, "a", {}, ["quick brown fox", "dog", "cat cow", "cat", "owl"])
        for query, count in (
            ({"match_phrase": {"v": {"query": "quick brown", "slop": 1}}}, 1),
            ({"prefix": {"v": {"value": "d", "rewrite": "top_terms_10"}}}, 1),
            ({"match_phrase_prefix": {"v": {"query": "c", "max_expansions": 1}}}, 2),
        ):
            assert (await succeed(call, "POST", "/a/_delete_by_query?refresh", {"query": query}))["deleted"] == count
        assert (await call("POST", "/a/_delete_by_query?routing=&q=*"))[0] == 400
        assert await remaining(call, "a") == ["4"]

    run_with_disk(steps, {"search": {"search.exact_deletions": False}})


def test_the_requests_of_a_clients_copy_helper():
    async def steps(call):
        await load(call, "a", {}, range(5))
        assert (await call("GET", "/_data_stream/b?expand_wildcards=all"))[0] == 404
        for path in ("/_data_stream", "/_data_stream/a*"):
            assert await succeed(call, "GET", path) == {"data_streams": []}
        copy = {"source": {"index": "a"}, "dest": {"index": "b"}, "size": 2}
        assert (await call("POST", "/_reindex", copy | {"max_docs": 3}))[0] == 400
        assert (await succeed(call, "POST", "/_reindex", copy))["created"] == 2

    run_client(steps)


def test_the_url_parameters_of_a_deletion():
    async def steps(call):
        await load(call, "a", {"mappings": {"properties": {"n": {"type": "long"}}}}, ["fox", "dog"])
        for parameters in ("q=n:x", "q=*&lenient=x", "q=*&analyzer=x", "q=*&wait_for_completion=x", "df=v"):
            assert (await call("POST", f"/a/_delete_by_query?{parameters}", {"query": {"match_all": {}}}))[0] == 400
        for parameters, count in (
            ("q=n:x&lenient=true", 0),
            ("q=v:cat&preference=_replica&realtime=true&max_concurrent_searches=2", 0),
            ("q=v:FOX&analyzer=whitespace", 0),
            ("q=v:FOX&analyzer=simple&refresh=wait_for", 1),  # Release 0.4 accepted every value of `refresh`.
        ):
            assert (await succeed(call, "POST", f"/a/_delete_by_query?{parameters}"))["deleted"] == count
        assert await remaining(call, "a") == ["1"]

    run_client(steps)


def test_size_in_the_url_limits_a_deletion():
    async def steps(call):
        await load(call, "a", {}, range(5))
        body = {"query": {"match_all": {}}}
        assert (await call("POST", "/a/_delete_by_query?size=2&max_docs=3", body))[0] == 400
        assert (await succeed(call, "POST", "/a/_delete_by_query?size=2&refresh", body))["deleted"] == 2
        assert (await succeed(call, "POST", "/a/_delete_by_query?size=1000", body))["deleted"] == 3

    run_client(steps)
