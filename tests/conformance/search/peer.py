"""Sends seeded random documents and searches to OpenSearch and to the engine, and compares the responses.

`OPENSEARCH_PEER_URL` is the address of a disposable OpenSearch server. With `--url`, a running search service is
compared instead of the engine. `--record` starts the server of `make opensearch-peer`, and replaces CI's recording.
"""

import argparse
import asyncio
import json
import lzma
import math
import os
import tempfile
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path
from typing import Any

from bench.search.servers import opensearch
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from tests.unit.services.search.aggregation_generator import AggregationGenerator
from tests.unit.services.search.generator import Generator
from tests.unit.services.search.local_index import LocalIndex

DOCUMENTS = 200
MODES = ("scores", "pages", "totals", "aggregations")
"""What a seed compares: the scores, the sorted pages, the matches and totals after deletions, or aggregation trees."""
RECORDING = Path(__file__).with_name("opensearch-responses.json.xz")
RECORDED_REQUESTS = 200
NON_ASCII = (  # noqa: SIM905
    "ÉCOLE école Straße STRAẞE İstanbul ISPARTA ΟΔΟΣ οδος Москва МОСКВА l’été e\u0301te\u0301 "
    "東京都 ひらがな カタカナ 한국어 العربية ٣٫١٤ हिन्दी naïve,Café É.U. año:NIÑO 1’000 fox—dog «tv» red\xa0blue "
    "ＦＵＬＬ ǅungla"
).split(" ")


def send(method: str, path: str, *lines: Any, server: str = "") -> Any:
    data = "".join(json.dumps(line) + "\n" for line in lines).encode() or None
    url = (server or os.environ["OPENSEARCH_PEER_URL"]) + path
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        return json.load(error)


def difference(ours: Any, theirs: Any, path: str = "", tolerance: float = 1e-5) -> str | None:
    """Returns the first difference between two JSON values. `tolerance` is the relative one of floats."""
    if isinstance(theirs, dict) and theirs.get("meta") == {}:  # OpenSearch adds it when it rewrites a filter.
        theirs = {key: value for key, value in theirs.items() if key != "meta"}
    if isinstance(ours, dict) and isinstance(theirs, dict) and ours.keys() == theirs.keys():
        found = (difference(ours[key], theirs[key], f"{path}.{key}", tolerance) for key in ours)
        return next(filter(None, found), None)
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        found = (difference(each, theirs[at], f"{path}[{at}]", tolerance) for at, each in enumerate(ours))
        return next(filter(None, found), None)
    if (ours, theirs) == (None, "NaN"):  # The sample variance of one value.
        return None
    if ours == theirs or (type(ours) is type(theirs) is float and math.isclose(ours, theirs, rel_tol=tolerance)):
        return None
    return f"{path}: {str(ours)[:200]} here, {str(theirs)[:200]} in OpenSearch"


def comparable(request: Any, response: Any, mode: str) -> Any:
    if "error" in response:
        return response["error"]
    if mode == "totals":  # Deletions change the scores, so only a complete page has the same hits.
        ids = sorted(hit["_id"] for hit in response["hits"]["hits"])
        total = response["hits"].get("total")
        if total and not request["size"]:  # OpenSearch can then report `gte` for exactly `track_total_hits` matches.
            total = total["value"]
        return {"total": total, "hits": ids if request["size"] == DOCUMENTS else len(ids)}
    if (
        mode == "scores"
    ):  # Rounding can reorder hits whose scores are almost equal, so the scores are compared by document.
        hits = response["hits"]["hits"]
        return {"scores": [hit["_score"] for hit in hits], "by_id": {hit["_id"]: hit["_score"] for hit in hits}}
    return {key: response.get(key) for key in ("hits", "aggregations")}


def total_request(generator: Generator) -> dict[str, Any]:
    """Returns a request that is ranked by score, and that often has more matches than `track_total_hits`."""
    r = generator.random
    word = generator.random.choice(NON_ASCII)
    query = r.choice([
        generator.query(),
        {"match": {"body": generator.text(2)}},
        {"term": {"tag": generator.value("tag")}},
        {"fuzzy": {"body": {"value": r.choice(["quick", "quicx", "fxxes", "cafe", "масква"]), "fuzziness": 2}}},
        {r.choice(["match", "match_phrase"]): {"body": word}},
        {"term": {"body": r.choice([word, word.lower(), word[0]])}},
    ])  # fmt: skip
    tracked = r.choice([True, False, 1, 5, 20, 60, 150])
    return {"query": query, "size": r.choice([0, 3, DOCUMENTS]), "track_total_hits": tracked, "_source": False}


def search_server(
    name: str, definition: Any, documents: list[Any], deleted: list[str], requests: list[Any], server: str = ""
) -> list[Any]:
    """Loads a temporary index of a server, deletes some IDs, and returns the responses to the requests."""
    assert send("PUT", f"/{name}", definition, server=server).get("acknowledged"), f"cannot create the index {name}"
    try:
        lines = [line for at, each in enumerate(documents) for line in ({"index": {"_id": str(at)}}, each)]
        assert not send("POST", f"/{name}/_bulk?refresh=true", *lines, server=server)["errors"]
        if lines := [{"delete": {"_id": each}} for each in deleted]:
            assert not send("POST", f"/{name}/_bulk?refresh=true", *lines, server=server)["errors"]
        return [send("POST", f"/{name}/_search", request, server=server) for request in requests]
    finally:
        send("DELETE", f"/{name}", server=server)


async def search_engine(index: LocalIndex, request: Any) -> Any:
    try:
        return await index.search(request)
    except SearchError as error:
        return error.body()


async def compare(indexes: TantivyIndexes, seed: int, count: int, recording: dict[str, Any], url: str) -> int:
    """Returns the number of differing responses."""
    mode = MODES[seed % len(MODES)]
    name = f"orrery-peer-{seed}"
    generator = Generator(seed, nested=mode == "pages" or (mode == "totals" and seed % 2 == 1))
    if mode == "aggregations":
        generator = AggregationGenerator(seed)
    documents = [generator.document(number) for number in range(DOCUMENTS)]
    deleted = [] if mode == "scores" else [str(each) for each in generator.random.sample(range(DOCUMENTS), 15)]
    if mode == "scores":
        requests = [{"query": generator.scored_query(), "size": DOCUMENTS, "_source": False} for _ in range(count // 4)]
    elif mode != "totals":
        requests = [generator.request() for _ in range(count)]
    else:
        for document in documents:
            document["body"] += " " + " ".join(generator.random.sample(NON_ASCII, 3))
        requests = [total_request(generator) for _ in range(count)]
    if (key := f"{mode}/{seed}/{count}") not in recording:
        recording[key] = search_server(name, generator.index(), documents, deleted, requests)
    if url:
        responses = search_server(name, generator.index(), documents, deleted, requests, url)
    else:
        index = await LocalIndex(indexes, name, generator.index()).load(documents)
        await index.delete(deleted)
        responses = [await search_engine(index, request) for request in requests]
    tolerance = 1e-4 if mode == "scores" else 1e-5  # The engine rounds the average length of a field.
    failures = 0
    for request, ours, theirs in zip(requests, responses, recording[key], strict=True):
        if "array_index_out_of_bounds_exception" in str(theirs.get("error")):  # A bug of its empty `geo_bounds`.
            print(f"OpenSearch failed, so the response is not compared\n    {json.dumps(request)}")
        elif found := difference(comparable(request, ours, mode), comparable(request, theirs, mode), "", tolerance):
            failures += 1
            print(f"{found}\n    {json.dumps(request)}")
    print(f"seed {seed}: {failures} of {len(requests)} responses differ")
    return failures


def load_recording() -> dict[str, Any]:
    return dict(json.loads(lzma.decompress(RECORDING.read_bytes())))


def compare_seeds(seeds: int, count: int, recording: dict[str, Any], url: str) -> int:
    """Returns the number of differing responses, and adds OpenSearch's responses to `recording`."""
    with (
        tempfile.TemporaryDirectory() as root,
        closing(TantivyIndexes(lambda directory: f"{root}/{directory}")) as indexes,
    ):
        return sum(asyncio.run(compare(indexes, seed, count, recording, url)) for seed in range(seeds))


def record() -> int:
    """Replaces the recording, and returns the number of differing responses."""
    recording: dict[str, Any] = {}
    with opensearch() as server:
        os.environ["OPENSEARCH_PEER_URL"] = f"http://{server.address}"
        failures = compare_seeds(len(MODES), RECORDED_REQUESTS, recording, url="")
    RECORDING.write_bytes(lzma.compress(json.dumps(recording).encode()))
    return failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=len(MODES))
    parser.add_argument("--requests", type=int, default=500)
    parser.add_argument("--record", action="store_true")
    parser.add_argument("--url", default="", help="the address of a search service")
    arguments = parser.parse_args()
    if arguments.record:
        return int(record() > 0)
    if "OPENSEARCH_PEER_URL" not in os.environ:
        parser.error("set OPENSEARCH_PEER_URL to the address of a disposable OpenSearch server")
    return int(compare_seeds(arguments.seeds, arguments.requests, {}, arguments.url) > 0)


if __name__ == "__main__":
    raise SystemExit(main())
