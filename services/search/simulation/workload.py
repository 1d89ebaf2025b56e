"""A client that writes documents and checks every response against the writes that were acknowledged.

Each document has one writer, which numbers its writes with external versions, so a delayed write cannot overwrite a
later one. Each version of a document uses another field, so that writes keep extending the mapping.
"""

import asyncio
import json
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import GuaranteeViolation, poll_until
from net.http import parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime import Runtime

FIELDS = 12
REQUEST_S_MAX = 20.0
PAGE_INTERVAL_S_MAX = 1.0
RETRYABLE = (0, 429, 503, 504)
"""The statuses of requests that can fail because of a fault. 0 means that there was no response."""
_ANY_FIELD = [{"range": {f"field{number}": {"gt": 0}}} for number in range(FIELDS)]
_SEARCH: dict[str, Any] = {"query": {"bool": {"should": _ANY_FIELD}}, "version": True}


@dataclass
class Versions:
    """The highest versions of a document that were sent, acknowledged and refreshed. Version 0 is its absence."""

    sent: int = 0
    acknowledged: int = 0
    refreshed: int = 0
    deletions: set[int] = field(default_factory=lambda: {0})


class SearchClient:
    """The client of one index. Its methods raise GuaranteeViolation."""

    def __init__(self, cluster: SimCluster, runtime: Runtime, index: str) -> None:
        self.index = index
        self.documents: dict[str, Versions] = defaultdict(Versions)
        self._cluster = cluster
        self._runtime = runtime

    async def call(self, method: str, path: str, body: Any = None, node: str = "") -> tuple[int, Any]:
        """Sends a request to a node, by default a random one. Returns the status and the decoded body."""
        return await self._send(method, f"/{self.index}{path}", body, node)

    async def _send(self, method: str, path: str, body: Any = None, node: str = "") -> tuple[int, Any]:
        address = self._cluster.address(node or self._cluster.world.random.choice([*self._cluster.nodes]))
        data = b"" if body is None else json.dumps(body).encode()
        request = prepare_request(parse_url(f"http://{address}{path}"), method, body=data)
        try:
            response = await fetch(self._runtime.net, request, within_s=REQUEST_S_MAX, limits=FetchLimits())
        except FetchFailed:
            return 0, None
        if response.status == 500:
            raise GuaranteeViolation(f"{method} {path} failed with an internal error")
        return response.status, json.loads(response.body)

    async def call_until_answered(self, method: str, path: str, body: Any = None, node: str = "") -> tuple[int, Any]:
        async def attempt() -> tuple[int, Any] | None:
            response = await self.call(method, path, body, node)
            return None if response[0] in RETRYABLE else response

        return await poll_until(attempt)

    async def create(self, shards: int) -> None:
        await self.call_until_answered("PUT", "", {"settings": {"number_of_shards": shards}})

    async def write(self, name: str, *, deletes: bool = False, refresh: bool = True, node: str = "") -> bool:
        """Writes or deletes a document once. Returns whether the write was acknowledged."""
        versions = self.documents[name]
        versions.sent = version = versions.sent + 1
        if deletes:
            versions.deletions.add(version)
        path = f"/_doc/{name}?version_type=external&version={version}&refresh={str(refresh).lower()}"
        source = None if deletes else {f"field{version % FIELDS}": version}
        status, body = await self.call("DELETE" if deletes else "PUT", path, source, node)
        if status in RETRYABLE:
            return False
        if "result" not in body:
            raise GuaranteeViolation(f"version {version} of {name} was rejected: {body}")
        versions.acknowledged = version
        if refresh:
            versions.refreshed = version
        return True

    async def write_all(self, names: str, *, deletes: bool = False, refresh: bool = True, node: str = "") -> None:
        """Writes one document for each character of `names`, and retries until each write is acknowledged."""
        for name in names:
            await poll_until(partial(self.write, name, deletes=deletes, refresh=refresh, node=node))

    async def check_version_conflict(self, name: str) -> None:
        """Checks that a write with an outdated version is rejected."""
        path = f"/_doc/{name}?version_type=external&version={self.documents[name].acknowledged}"
        if (status := (await self.call_until_answered("PUT", path, {}))[0]) != 409:
            raise GuaranteeViolation(f"an outdated write of {name} has the status {status}")

    async def read(self, name: str, node: str = "") -> bool:
        """Checks that a read by ID includes the last acknowledged write. Returns whether the node responded."""
        lowest = self.documents[name].acknowledged
        status, body = await self.call("GET", f"/_doc/{name}", node=node)
        if status not in RETRYABLE:
            self._check(f"a read on {node or 'a node'}", name, body.get("_version"), lowest)
        return status not in RETRYABLE

    async def search(self, node: str = "") -> dict[str, Any] | None:
        """Checks that a search includes all refreshed writes or reports a failed shard. Returns its `_shards`."""
        lowest = {name: versions.refreshed for name, versions in self.documents.items()}
        status, body = await self.call("POST", "/_search", _SEARCH | {"size": 1000, "timeout": "1s"}, node)
        if status in RETRYABLE:
            return None
        if status != 200:
            raise GuaranteeViolation(f"a search was rejected: {body}")
        shards: dict[str, Any] = body["_shards"]
        self._check_hits(f"a search on {node or 'a node'}", body["hits"]["hits"], lowest, bool(shards["failed"]))
        return shards

    async def scroll(self) -> None:
        """Checks that a scroll returns each refreshed document once, unless a page fails."""
        lowest = {name: versions.refreshed for name, versions in self.documents.items()}
        path = "/_search?scroll=1m&allow_partial_search_results=false"
        hits = []
        status, body = await self.call("POST", path, _SEARCH | {"size": 2, "timeout": "1s"})
        while status == 200 and body["hits"]["hits"]:
            hits += body["hits"]["hits"]
            await asyncio.sleep(self._cluster.world.random.uniform(0, PAGE_INTERVAL_S_MAX))
            status, body = await self._send("POST", "/_search/scroll", {"scroll_id": body["_scroll_id"]})
        if status not in (200, 404, *RETRYABLE):
            raise GuaranteeViolation(f"a scroll was rejected: {body}")
        self._check_hits("a scroll", hits, lowest, status != 200)

    def _check_hits(self, operation: str, hits: list[Any], lowest: dict[str, int], is_partial: bool) -> None:
        found = {hit["_id"]: hit["_version"] for hit in hits}
        if len(found) != len(hits):
            raise GuaranteeViolation(f"{operation} returned a document twice")
        for name, version in lowest.items():
            if name in found or not is_partial:
                self._check(operation, name, found.get(name), version)

    async def search_completely(self, node: str) -> None:
        """Repeats a search until no shard fails."""

        async def is_complete() -> bool:
            shards = await self.search(node)
            return shards is not None and not shards["failed"]

        await poll_until(is_complete)

    async def audit(self) -> None:
        """Refreshes the index, and checks that every node returns every acknowledged write."""
        await self.call_until_answered("POST", "/_refresh")
        for versions in self.documents.values():
            versions.refreshed = versions.acknowledged
        for node in self._cluster.nodes:
            await self.search_completely(node)
            for name in self.documents:
                await poll_until(partial(self.read, name, node))

    def _check(self, operation: str, name: str, version: int | None, lowest: int) -> None:
        versions = self.documents[name]
        allowed = {None if each in versions.deletions else each for each in range(lowest, versions.sent + 1)}
        if version not in allowed:
            raise GuaranteeViolation(
                f"{operation} returned version {version} of {self.index}/{name}, but version {lowest} is required"
            )
