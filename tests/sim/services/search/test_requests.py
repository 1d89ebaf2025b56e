"""The REST API of one simulated search node: malformed requests, and documents that a later mapping does not fit."""

import asyncio
import json
import random
from functools import partial

from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import poll_until
from net.http import parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime.sim import SwarmOptions, run

QUERY = {"query": {"term": {"tag": "a"}}}
INDEX = {
    "settings": {"number_of_shards": 2},
    "mappings": {"properties": {"tag": {"type": "keyword"}}},
    "aliases": {"other": {"filter": QUERY["query"], "is_write_index": True}},
}
DESTINATION = {"index": "copy", "routing": "=r", "op_type": "index", "version_type": "external_gte"}
LOOKUP = {"index": "books", "id": "2", "path": "tag", "routing": "r"}
REQUESTS = [
    ("PUT", "/books", INDEX),
    ("PUT", "/books/_doc/1", {"tag": "a", "size": {"pages": 1}}),
    ("POST", "/books/_update/1", {"doc": {"tag": "b"}, "upsert": {"tag": "c"}, "detect_noop": True}),
    ("GET", "/books/_doc/1"),
    ("DELETE", "/books/_doc/1"),
    ("POST", "/_bulk", {"index": {"_index": "books", "_id": "2", "routing": "r"}}, {"tag": "a"}),
    ("POST", "/books/_bulk", {"update": {"_id": "2", "retry_on_conflict": 1}}, {"doc": {}}, {"delete": {"_id": 3}}),
    ("POST", "/books/_mget", {"docs": [{"_id": "1", "_source": {"includes": ["tag"]}}], "ids": ["2"]}),
    ("POST", "/books/_search", QUERY | {"size": 1, "timeout": "1s", "sort": ["tag"]}),
    ("POST", "/_msearch", {"index": ["books"], "routing": "r"}, QUERY),
    ("POST", "/other/_count", QUERY),
    ("POST", "/_search/scroll", {"scroll_id": "0", "scroll": "1m"}),
    ("DELETE", "/_search/scroll", {"scroll_id": ["0"]}),
    ("POST", "/books/_delete_by_query", QUERY | {"max_docs": 1}),
    ("POST", "/books/_update_by_query", QUERY | {"conflicts": "proceed"}),
    ("POST", "/_reindex", {"source": QUERY | {"index": ["books"], "size": 1, "sort": "tag"}, "dest": DESTINATION}),
    ("POST", "/books/_search?scroll=1m", {"slice": {"id": 0, "max": 2}, "indices_boost": [{"b*": 2}]}),
    ("POST", "/books/_search", {"query": {"terms": {"tag": LOOKUP}}, "terminate_after": 1}),
    ("POST", "/_search", {"pit": {"id": "0", "keep_alive": "1m"}}),
    ("DELETE", "/_search/point_in_time", {"pit_id": ["0"]}),
    ("POST", "/books/_field_caps", {"fields": ["*"], "index_filter": QUERY["query"]}),
    ("POST", "/books/_explain/2", QUERY),
    ("POST", "/books/_validate/query?explain", QUERY),
    ("GET", "/_tasks/0:1"),
    ("PUT", "/books/_mapping", {"properties": {"year": {"type": "long"}}, "_meta": {"a": 1}}),
    ("PUT", "/books/_settings", {"settings": {"index": {"refresh_interval": "1s"}}}),
    ("POST", "/_aliases", {"actions": [{"add": {"index": "books", "alias": "a", "filter": QUERY["query"]}}]}),
    ("PUT", "/_template/t", INDEX | {"index_patterns": ["t*"], "order": 1, "version": 1}),
    ("PUT", "/_index_template/t", {"template": INDEX, "index_patterns": ["t*"], "priority": 1}),
    ("POST", "/books/_analyze", {"text": "a b", "analyzer": "standard"}),
    ("GET", "/_cat/indices/books"),
    ("GET", "/books/_stats/docs"),
    ("POST", "/b*,-a*/_update_by_query?preference=_shards:0", {"query": {"fuzzy": {"tag": {"value": "a"}}}}),
]
VALUES = [
    None,
    True,
    -1,
    0,
    1.5,
    2**70,
    1e300,
    "",
    "*",
    "\0",
    "é" * 300,
    "9" * 400 + "d",
    [],
    [[]],
    [None],
    {},
    {"": {}},
]
PARAMETERS = "size from sort q scroll timeout version version_type if_seq_no routing _source h max_docs refresh".split()  # noqa: SIM905
TEXTS = ["", "1", "-1", "1m", "nan", "external", "true", ":", ",", "*", "%00", "%ff", "%C2%B2", "9" * 400 + "d", "_all"]


def mutated(value, rng):
    """Returns a JSON value in which one randomly chosen part is replaced."""
    if not isinstance(value, dict | list) or not value or rng.random() < 0.15:
        return rng.choice(VALUES)
    copy = value.copy()
    key = rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
    copy[key] = mutated(value[key], rng)
    return copy


def run_client(steps):
    run_with_disk(lambda call, disk: steps(call))


def run_with_disk(steps, settings=None):
    async def main(world):
        cluster = SimCluster(world, {"search": 1}, ("client",), settings)
        cluster.boot_all()

        async def call(runtime, method, path, *lines, cut=None):
            encoded = (line if isinstance(line, bytes) else json.dumps(line).encode() for line in lines)
            body = b"".join(line + b"\n" for line in encoded)[:cut]
            request = prepare_request(parse_url(f"http://{cluster.address('search-1')}{path}"), method, body=body)
            response = await fetch(runtime.net, request, within_s=120, limits=FetchLimits())
            return response.status, response.body

        async def is_ready(runtime):
            try:
                return (await call(runtime, "GET", "/_alias"))[0] == 200
            except FetchFailed:
                return False

        async def client(runtime):
            await poll_until(partial(is_ready, runtime))
            await steps(partial(call, runtime), cluster.members[0].disk)

        await world.host("client").boot(client)
        assert not cluster.broken

    run(1, main, options=SwarmOptions())


def test_malformed_requests_cause_no_internal_error():
    async def steps(call):
        rng = random.Random(1)
        failures = []
        for method, path, *lines in REQUESTS:
            assert (await call(method, path, *lines))[0] in (200, 201, 404), path
        for method, original, *lines in REQUESTS * 30:
            path = original
            cut = None
            kind = rng.randrange(8)
            if kind < 4 and lines:
                lines[at] = mutated(lines[at := rng.randrange(len(lines))], rng)
            elif kind == 4:
                cut = rng.randrange(40)
            elif kind == 5:
                path = path.replace(rng.choice(path.split("/")[1:]), rng.choice(TEXTS), 1)
            else:
                path += "?" + "&".join(f"{name}={rng.choice(TEXTS)}" for name in rng.sample(PARAMETERS, 2))
            if (await call(method, path, *lines, cut=cut))[0] == 500:
                failures.append((method, path, lines))
        assert not failures
        assert (await call("PUT", "/last/_doc/1?refresh", {}))[0] == 201
        assert json.loads((await call("GET", "/last/_count"))[1])["count"] == 1

    run_client(steps)


def test_an_index_is_rebuilt_after_a_mapping_that_does_not_fit_its_documents():
    async def steps(call):
        await call("PUT", "/books", {"mappings": {"dynamic": False, "properties": {"tag": {"type": "keyword"}}}})
        document = {"tag": "a", "year": "unknown", "author": "ann", "title": {"en": "x"}, "parts": 1}
        assert (await call("PUT", "/books/_doc/1?refresh", document))[0] == 201
        fields = {
            "tag": {"type": "keyword", "fields": {"number": {"type": "long"}}},
            "year": {"type": "long"},
            "author": {"properties": {"name": {"type": "text"}}},
            "title": {"type": "text"},
            "parts": {"type": "nested"},
        }
        assert (await call("PUT", "/books/_mapping", {"dynamic": "strict", "properties": fields}))[0] == 200
        assert (await call("POST", "/v1/search/indexes/books/rebuild", {}))[0] == 200
        assert (await call("PUT", "/books/_doc/2?refresh", {}))[0] == 201
        assert json.loads((await call("GET", "/books/_count"))[1])["count"] == 2
        assert json.loads((await call("GET", "/books/_count", QUERY))[1])["count"] == 1

    run_client(steps)


def test_a_large_source_is_filtered_in_a_thread(monkeypatch):
    offloaded = []

    async def steps(call):
        loop = asyncio.get_running_loop()
        run_in_executor = loop.run_in_executor
        monkeypatch.setattr(loop, "run_in_executor", lambda *each: (offloaded.append(each), run_in_executor(*each))[1])
        await call("PUT", "/books", {"mappings": {"dynamic": False}})
        patterns = ["key7", *(f"absent{number}*" for number in range(100))]
        for keys, threads in ((200, 0), (2000, 1)):
            await call("PUT", "/books/_doc/1?refresh", {f"key{number}": number for number in range(keys)})
            await call("GET", "/books/_count")  # Waits for the indexing, which also uses threads.
            offloaded.clear()
            _, body = await call("POST", "/books/_mget", {"docs": [{"_id": "1", "_source": patterns}]})
            assert json.loads(body)["docs"][0]["_source"] == {"key7": 7}
            assert len(offloaded) == threads
        _, body = await call("POST", "/books/_mget", {"docs": [{"_id": "1", "_source": patterns * 20}]})
        assert "at most 1024" in json.loads(body)["docs"][0]["error"]["reason"]

    run_client(steps)
