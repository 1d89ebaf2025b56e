"""The index of crawled pages, accessed through OpenSearch's REST API."""

import json
import os
import ssl
import time
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

from examples.web import RequestError

ATTEMPTS_MAX = 20
BULK_ITEMS = 500
PAGE_HITS = 10
RANK_STEPS = (0.25, 0.35, 0.5, 0.7, 1, 1.4, 2, 2.8, 4, 5.6, 8, 16)
"""Each step that a page's rank reaches adds to its score, so the bonus grows with the logarithm of the rank."""
RANK_STEP_SCORE = 0.15
MAPPINGS = {
    "properties": {
        "site": {"type": "keyword"},
        "url": {"type": "keyword"},
        "title": {"type": "text", "analyzer": "english", "fields": {"words": {"type": "text"}}},
        "text": {"type": "text", "analyzer": "english"},
        "rank": {"type": "double"},
    }
}


class PageIndex:
    """Stores and searches pages. Methods raise RequestError."""

    def __init__(self, url: str) -> None:
        self._url = urlsplit(url)

    def create(self) -> None:
        self._request("PUT", "", {"mappings": MAPPINGS}, ignore="resource_already_exists_exception")

    def add(self, digest: str, page: Mapping[str, str]) -> None:
        """Adds a page, unless a page with the same content exists."""
        self._request("PUT", f"/_create/{digest}", page, ignore="version_conflict_engine_exception")

    def delete_site(self, site: str) -> None:
        self._request("POST", "/_refresh")
        self._request("POST", "/_delete_by_query?conflicts=proceed", {"query": {"term": {"site": site}}})
        self._request("POST", "/_refresh")

    def set_ranks(self, ranks: Mapping[str, float]) -> None:
        """Stores the rank of each page, and makes all pages searchable."""
        remaining = list(ranks)
        failures = 0
        while batch := remaining[:BULK_ITEMS]:
            lines = [line for each in batch for line in ({"update": {"_id": each}}, {"doc": {"rank": ranks[each]}})]
            items = [each["update"] for each in self._request("POST", "/_bulk", *lines)["items"]]
            failed = [each for each in items if "error" in each]
            if failed:
                if (failures := failures + 1) == ATTEMPTS_MAX:
                    raise RequestError(503, failed[0]["error"]["reason"])
                time.sleep(1)
            remaining = [each["_id"] for each in failed] + remaining[BULK_ITEMS:]
        self._request("POST", "/_refresh")

    def search(self, q: str, start: int = 0) -> dict[str, Any]:
        """Returns one page of results. A snippet is escaped HTML in which <em> marks the matches."""
        text = {"multi_match": {"query": q, "fields": ["title^2", "text"], "tie_breaker": 0.3}}
        bonus = [
            {"constant_score": {"filter": {"range": {"rank": {"gte": step}}}, "boost": RANK_STEP_SCORE}}
            for step in RANK_STEPS
        ]
        snippet = {"fragment_size": 200, "number_of_fragments": 1, "no_match_size": 200}
        body = {
            "query": {"bool": {"must": text, "should": bonus}},
            "from": start,
            "size": PAGE_HITS,
            "_source": ["url", "title", "rank"],
            "highlight": {"encoder": "html", "fields": {"text": snippet}},
        }
        hits = self._request("POST", "/_search", body)["hits"]
        results = [hit["_source"] | {"snippet": hit.get("highlight", {}).get("text", [""])[0]} for hit in hits["hits"]]
        return {"total": hits["total"]["value"], "results": results}

    def suggest(self, q: str) -> list[str]:
        """Returns the highest-ranked titles that contain the words. The last word can be incomplete."""
        query = {"match_bool_prefix": {"title.words": {"query": q, "operator": "and"}}}
        body = {"query": query, "size": 8, "sort": [{"rank": "desc"}], "_source": ["title"]}
        hits = self._request("POST", "/_search", body)["hits"]["hits"]
        return list(dict.fromkeys(hit["_source"]["title"] for hit in hits))

    def _request(self, method: str, path: str, *lines: object, ignore: str = "") -> Any:
        """Sends an idempotent request and retries temporary failures. `ignore` is an acceptable error type."""
        body = "".join(json.dumps(line) + "\n" for line in lines)
        headers = {"content-type": "application/json"}
        if token := os.environ.get("ORRERY_TOKEN"):
            headers["authorization"] = f"Bearer {token}"
        reason = ""
        for attempt in range(ATTEMPTS_MAX):
            time.sleep(min(0.1 * attempt, 1))
            try:
                with closing(self._connect()) as connection:
                    connection.request(method, f"/crawler{path}", body, headers)
                    response = connection.getresponse()
                    result = json.load(response)
            except (OSError, HTTPException, ValueError) as error:
                reason = str(error)
                continue
            if "error" not in result or result["error"]["type"] == ignore:
                return result
            reason = result["error"]["reason"]
            if response.status not in (429, 503):
                raise RequestError(response.status, reason)
        raise RequestError(503, f"the search service is unavailable: {reason}")

    def _connect(self) -> HTTPConnection:
        if self._url.scheme != "https":
            return HTTPConnection(self._url.netloc, timeout=60)
        context = ssl.create_default_context(cafile=os.environ.get("OPENSEARCH_CA_CERTS"))
        if certificate := os.environ.get("ORRERY_CERTIFICATE_FILE"):
            context.load_cert_chain(certificate, os.environ.get("ORRERY_KEY_FILE"))
        return HTTPSConnection(self._url.netloc, timeout=60, context=context)
