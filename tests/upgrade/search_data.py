"""Indexes and templates that an old release writes, and searches whose results an upgrade must not change."""

import json
import urllib.error
import urllib.request
from typing import Any

from tests.conformance.clusters import OrreryCluster

TIMEOUT_S = 60
ANALYSIS = {
    "tokenizer": {"grams": {"type": "ngram", "min_gram": 2, "max_gram": 4}},
    "filter": {"same": {"type": "synonym", "synonyms": ["tv, television set"]}},
    "analyzer": {
        "czech": {"type": "standard", "stopwords": ["_czech_", "_serbian_"]},
        "grams": {"tokenizer": "grams"},
        "html": {"tokenizer": "standard", "char_filter": ["html_strip"], "filter": ["lowercase", "same"]},
        "path": {"tokenizer": "path_hierarchy"},
    },
}
TEMPLATE = {
    # Only the first index format accepts `_serbian_`, and n-grams that exceed `max_ngram_diff`.
    "settings": {"number_of_shards": 2, "max_ngram_diff": 1, "analysis": ANALYSIS},
    "mappings": {
        "dynamic_templates": [{"places": {"match": "place", "mapping": {"type": "geo_point"}}}],
        "properties": {
            "text": {
                "type": "text",
                "fields": {name: {"type": "text", "analyzer": name} for name in ("english", *ANALYSIS["analyzer"])},
            },
            "tags": {"type": "keyword", "normalizer": "lowercase"},
            "day": {"type": "date", "ignore_malformed": True},
            "parts": {"type": "nested", "properties": {"name": {"type": "keyword"}, "size": {"type": "integer"}}},
        },
    },
}
SECOND_FORMAT_ANALYZERS = ANALYSIS["analyzer"] | {"czech": {"type": "standard", "stopwords": ["_english_"]}}
SECOND_FORMAT_TEMPLATE = TEMPLATE | {
    "settings": {
        "number_of_shards": 2,
        "max_ngram_diff": 2,
        "analysis": ANALYSIS | {"analyzer": SECOND_FORMAT_ANALYZERS},
    }
}
TEXTS = ("generously dying skies", "a <b>TV</b> ale sky", "/usr/local/bin", ["general", "television set"])
DAYS = ("2024-01-31T23:00:00-02:00", 1_700_000_000_000, "2024-03-01T00:00:00UTC", ["2023-12-01", "2024-02-29"])
DOCUMENTS = [
    {
        "number": n,
        "text": TEXTS[n % 4],
        "tags": ["Red", "green", "BLUE"][n % 3 :],
        "day": DAYS[n // 3],
        "prices": [n * 1.5, 20.25 - n][: n % 3],
        "parts": [{"name": "ab"[(n + at) % 2], "size": n * at} for at in range(n % 4)],
    }
    for n in range(12)
]
LARGE_PART = {"bool": {"filter": [{"term": {"parts.name": "a"}}, {"range": {"parts.size": {"gt": 4}}}]}}
QUERIES = (
    {"match": {"text.english": "generous"}},
    {"term": {"text.english": "sky"}},
    {"match": {"text.czech": "ale"}},
    {"match": {"text.grams": "oca"}},
    {"match_phrase": {"text.html": "television set"}},
    {"term": {"text.path": "/usr/local"}},
    {"term": {"tags": "RED"}},
    {"exists": {"field": "day"}},
    {"range": {"day": {"gte": "2024-02-01"}}},
    {"nested": {"path": "parts", "query": LARGE_PART}},
)
SORTS = ({"prices": "asc"}, {"prices": "desc"}, {"tags": "desc"}, {"day": {"order": "asc", "missing": "_first"}})
AGGREGATIONS = {
    "tags": {"terms": {"field": "tags"}, "aggs": {"prices": {"stats": {"field": "prices"}}}},
    "months": {"date_histogram": {"field": "day", "calendar_interval": "month"}},
    "prices": {"histogram": {"field": "prices", "interval": 5}},
    "parts": {"nested": {"path": "parts"}, "aggs": {"size": {"sum": {"field": "parts.size"}}}},
}
ENGLISH = {"mappings": {"properties": {"text": {"type": "text", "analyzer": "english"}}}}


class SearchNode:
    """A client of one node."""

    def __init__(self, url: str, token: str) -> None:
        self._url = url
        self._headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})

    def request(self, method: str, path: str, *lines: object, status: int = 200) -> Any:
        """Sends one line of JSON for each of `lines`, and returns the response, which must have `status`."""
        body = "".join(f"{json.dumps(each)}\n" for each in lines).encode()
        request = urllib.request.Request(self._url + path, body or None, self._headers, method=method)
        try:
            response = urllib.request.urlopen(request, timeout=TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            result = json.load(response)
        assert response.status == status, (path, result)
        return result

    def create_templates(self, template: dict[str, Any]) -> None:
        """Creates a template of each kind, for the indexes `legacy-*` and `composable-*`."""
        self.request("PUT", "/_template/legacy", {"index_patterns": ["legacy-*"], **template})
        self.request("PUT", "/_index_template/composable", {"index_patterns": ["composable-*"], "template": template})

    def load(self, index: str, documents: list[Any]) -> list[int]:
        """Indexes documents with their positions as IDs, and returns the status of each."""
        lines = [line for at, each in enumerate(documents) for line in ({"index": {"_id": str(at)}}, each)]
        return [each["index"]["status"] for each in self.request("POST", f"/{index}/_bulk?refresh", *lines)["items"]]

    def results(self, index: str) -> list[Any]:
        """Returns the hits of each query and sort, and the aggregations."""
        bodies = [{"query": each, "sort": ["number"]} for each in QUERIES] + [{"sort": [s, "number"]} for s in SORTS]
        found: list[Any] = []
        for body in bodies:
            hits = self.request("POST", f"/{index}/_search", body | {"size": 20})["hits"]["hits"]
            assert hits, body
            found.append([(hit["_id"], hit["sort"], hit["_source"]) for hit in hits])
        return [*found, self.request("POST", f"/{index}/_search", {"aggs": AGGREGATIONS})["aggregations"]]

    def count_stem(self, index: str, stem: str) -> int:
        return int(self.request("POST", f"/{index}/_count", {"query": {"term": {"text": stem}}})["count"])


class SearchData:
    """The data of a cluster whose three search nodes are upgraded in order."""

    def __init__(self, cluster: OrreryCluster, token: str) -> None:
        """Writes two templates and an index with the old release, and records its results."""
        rows = sorted((row for row in cluster.status() if row["service"] == "search"), key=lambda row: row["node"])
        self._nodes = [SearchNode(row["endpoints"]["opensearch"], token) for row in rows]
        node = self._nodes[0]
        node.create_templates(SECOND_FORMAT_TEMPLATE)
        assert set(node.load("legacy-old", DOCUMENTS)) == {201}
        self._expected = node.results("legacy-old")

    def use_mixed_releases(self) -> None:
        """Writes through the first node, which is the only upgraded one, and checks all nodes."""
        node = self._nodes[0]
        node.request("PUT", "/stems", ENGLISH)
        assert node.load("stems", [{"text": "generously"}]) == [201]
        assert set(node.load("composable-mixed", DOCUMENTS)) == {201}
        self._assert_unchanged("legacy-old", "composable-mixed")

    def assert_upgraded(self) -> None:
        """Checks the results after the upgrade of all nodes."""
        assert set(self._nodes[0].load("legacy-new", DOCUMENTS)) == {201}
        self._assert_unchanged("legacy-old", "composable-mixed", "legacy-new")

    def _assert_unchanged(self, *indexes: str) -> None:
        for node in self._nodes:
            assert node.count_stem("stems", "gener") == 1
            for index in indexes:
                assert node.results(index) == self._expected, index
