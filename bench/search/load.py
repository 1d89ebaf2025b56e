"""The workloads of the search benchmark."""

import asyncio
import random
import string
import sys
from contextlib import ExitStack, closing
from itertools import accumulate
from statistics import median
from typing import Any, NamedTuple

import uvloop
from msgspec import json

from bench.search.servers import Server
from bench.sqs.load import exchange

VOCABULARY_WORDS = 20_000
DOCUMENT_WORDS = range(20, 141)
BULK_DOCUMENTS = 1000
CONNECTIONS = 64
PROPERTIES = {"text": {"type": "text"}, "tag": {"type": "keyword"}, "year": {"type": "integer"}}
SCAN_PROPERTIES = {
    "text": {"type": "text"},
    "tag": {"type": "keyword"},
    "date": {"type": "date"},
    "price": {"type": "long"},
    "parts": {"type": "nested", "properties": {"color": {"type": "keyword"}}},
}
SCAN_CONNECTIONS = 2
INDEXING = "documents indexed"

Documents = list[tuple[str, Any]]
Rates = dict[str, float]


class Workload(NamedTuple):
    """A kind of query, and the connections that send it to one node or to the address that all nodes share."""

    kind: str
    connections: int = CONNECTIONS
    uses_all_nodes: bool = False


QUERY_WORKLOADS = {
    "term queries": Workload("term"),
    "phrase queries": Workload("phrase"),
    "terms aggregations": Workload("aggregation"),
    "fuzzy queries": Workload("fuzzy"),
    "term queries, one client": Workload("term", 1),
    "term queries, all nodes": Workload("term", uses_all_nodes=True),
    "phrase queries, all nodes": Workload("phrase", uses_all_nodes=True),
}


SCAN_WORKLOADS = {
    "sorts by score and date": Workload("score_sort", SCAN_CONNECTIONS),
    "sorts with a missing value": Workload("missing_sort", SCAN_CONNECTIONS),
    "three levels of aggregations": Workload("levels", SCAN_CONNECTIONS),
    "aggregations of nested objects": Workload("nested", SCAN_CONNECTIONS),
}
"""Searches that match every document of `generate_scan_documents`."""


def generate_scan_documents(count: int) -> Documents:
    """Returns seeded short documents that start with `item`. Their scores tie often, and a tenth has no price."""
    generator = random.Random(2)

    def document(number: int) -> dict[str, Any]:
        return {
            "text": "item " * generator.randint(1, 3) + "word " * generator.randint(1, 40),
            "tag": f"tag{number % 50}",
            "date": 1_600_000_000_000 + generator.randrange(2 * 365 * 86_400_000),
            "price": generator.randrange(1000) if number % 10 else None,
            "parts": [{"color": f"color{generator.randrange(20)}"} for _ in range(number % 3)],
        }

    return [(str(number), document(number)) for number in range(count)]


def generate_documents(count: int) -> Documents:
    """Returns seeded documents of 600 bytes on average, whose words follow Zipf's law."""
    generator = random.Random(1)
    words = ["".join(generator.choices(string.ascii_lowercase, k=4 + at % 6)) for at in range(VOCABULARY_WORDS)]
    weights = list(accumulate(1 / rank for rank in range(1, VOCABULARY_WORDS + 1)))
    lengths = generator.choices(DOCUMENT_WORDS, k=count)
    texts = (" ".join(generator.choices(words, cum_weights=weights, k=length)) for length in lengths)
    return [(str(at), {"text": text, "tag": f"tag{at % 50}", "year": 1900 + at % 120}) for at, text in enumerate(texts)]


def search_body(kind: str, first: str, second: str) -> dict[str, Any]:
    """Returns a search that matches a document in which the two words are adjacent."""
    term = {"term": {"text": first}}
    months = {"date_histogram": {"field": "date", "calendar_interval": "month"}}
    levels = {"months": months | {"aggs": {"price": {"avg": {"field": "price"}}}}}
    colors = {"tags": {"terms": {"field": "parts.color"}, "aggs": {"roots": {"reverse_nested": {}}}}}
    bodies: dict[str, dict[str, Any]] = {
        "term": {"query": term},
        "phrase": {"query": {"match_phrase": {"text": f"{first} {second}"}}},
        "aggregation": {"query": term, "size": 0, "aggs": {"tags": {"terms": {"field": "tag"}}}},
        "fuzzy": {"query": {"fuzzy": {"text": first[:-1] + "x"}}},
        "score_sort": {"query": term, "sort": ["_score", {"date": "desc"}]},
        "missing_sort": {"query": term, "sort": [{"price": {"missing": 0}}]},
        "levels": {"query": term, "size": 0, "aggs": {"tags": {"terms": {"field": "tag", "size": 50}, "aggs": levels}}},
        "nested": {"query": term, "size": 0, "aggs": {"parts": {"nested": {"path": "parts"}, "aggs": colors}}},
    }
    return bodies[kind]


def _encode(server: Server, path: str, *lines: object) -> bytes:
    body = json.Encoder().encode_lines(lines)
    head = f"POST {path} HTTP/1.1\r\nhost: {server.address}\r\ncontent-type: application/json\r\n"
    return f"{head}content-length: {len(body)}\r\n\r\n".encode() + body


async def _send(address: str, requests: list[bytes], connection_count: int) -> list[bytes]:
    with ExitStack() as stack:
        connections = []
        for _ in range(connection_count):
            connections.append(await asyncio.open_connection(*address.split(":")))
            stack.enter_context(closing(connections[-1][1]))
        return await exchange(connections, requests)


def index_documents(server: Server, name: str, properties: dict[str, Any], documents: Documents) -> float:
    """Creates an index, and returns the documents per CPU second of the busiest process.

    The measurement ends when the documents are searchable and all processes have finished their background work.
    """
    settings = {"number_of_shards": 1, "number_of_replicas": 0}
    server.request("PUT", f"/{name}", {"settings": settings, "mappings": {"properties": properties}})
    lines = [line for key, source in documents for line in ({"index": {"_id": key}}, source)]
    starts = range(0, len(lines), 2 * BULK_DOCUMENTS)
    requests = [_encode(server, f"/{name}/_bulk", *lines[at : at + 2 * BULK_DOCUMENTS]) for at in starts]
    before = server.cpu_s()
    uvloop.run(_send(server.address, requests, 1))
    server.request("POST", f"/{name}/_refresh")
    if (count := server.request("GET", f"/{name}/_count")["count"]) != len(documents):
        raise SystemExit(f"{server.address} indexed {count} of {len(documents)} documents")
    server.wait_until_idle()
    return len(documents) / max(server.cpu_s_since(before))


def run_queries(server: Server, name: str, bodies: list[dict[str, Any]], workload: Workload) -> float:
    """Returns the searches per CPU second of all processes together."""
    requests = [_encode(server, f"/{name}/_search?request_cache=false", body) for body in bodies]
    address = server.shared_address if workload.uses_all_nodes else server.address
    before = server.cpu_s()
    responses = uvloop.run(_send(address, requests, workload.connections))
    used_s = sum(server.cpu_s_since(before))
    for response in map(json.decode, responses):
        aggregations = response.get("aggregations", {})
        results = (
            aggregations.get("parts", aggregations)["tags"]["buckets"] if aggregations else response["hits"]["hits"]
        )
        if response["_shards"]["failed"] or not results:
            raise SystemExit(f"{server.address} returned an incomplete result: {response}")
    return len(bodies) / used_s


def measure_queries(
    servers: list[Server],
    name: str,
    documents: Documents,
    queries: int,
    rounds: int,
    workloads: dict[str, Workload] = QUERY_WORKLOADS,
) -> list[Rates]:
    """Returns each server's median rate of each workload on the index `name`, which also seeds the queries.

    The servers take turns with the same queries, so that a change of the machine's speed affects all of them.
    """
    generator = random.Random(name)
    measured: dict[str, list[list[float]]] = {title: [] for title in workloads}
    for number in range(1, rounds + 1):
        for title, workload in workloads.items():
            texts = (document["text"] for _, document in generator.choices(documents, k=queries))
            bodies = [search_body(workload.kind, *text.split()[:2]) for text in texts]
            measured[title].append([run_queries(server, name, bodies, workload) for server in servers])
        latest = (f"{title} {'/'.join(f'{rate:.0f}' for rate in own[-1])}" for title, own in measured.items())
        print(f"{name}, round {number}:", "; ".join(latest), file=sys.stderr)
    return [
        {title: median(rates[at] for rates in own) for title, own in measured.items()} for at in range(len(servers))
    ]
