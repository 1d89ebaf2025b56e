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
from services.search.indexing.registry import COMMIT_INTERVAL_S

FIELDS = 12
REQUEST_S_MAX = 20.0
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
        if not node:
            node = self._cluster.world.random.choice(list(self._cluster.nodes))
        address = self._cluster.address(node)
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
            status, response = await self.call(method, path, body, node)
            return None if status in RETRYABLE else (status, response)

        return await poll_until(attempt)

    async def create(self, shards: int) -> None:
        await self.call_until_answered("PUT", "", {"settings": {"number_of_shards": shards}})

    async def write(self, name: str, *, deletes: bool = False, refresh: bool = True, node: str = "") -> bool:
        """Writes or deletes a document once. Returns whether the write was acknowledged."""
        versions = self.documents[name]
        versions.sent += 1
        version = versions.sent
        path = f"/_doc/{name}?version_type=external&version={version}&refresh={str(refresh).lower()}"
        if deletes:
            versions.deletions.add(version)
            status, body = await self.call("DELETE", path, node=node)
        else:
            status, body = await self.call("PUT", path, {f"field{version % FIELDS}": version}, node)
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
        status, _ = await self.call_until_answered("PUT", path, {})
        if status != 409:
            raise GuaranteeViolation(f"an outdated write of {name} has the status {status}")

    async def read(self, name: str, node: str = "") -> bool:
        """Checks that a read by ID includes the last acknowledged write. Returns whether the node responded."""
        lowest = self.documents[name].acknowledged
        status, body = await self.call("GET", f"/_doc/{name}", node=node)
        if status in RETRYABLE:
            return False
        self._check(f"a read on {node or 'a node'}", name, body.get("_version"), lowest)
        return True

    async def search(self, node: str = "") -> dict[str, Any] | None:
        """Checks that a search includes all refreshed writes or reports a failed shard. Returns its `_shards`."""
        lowest = {name: versions.refreshed for name, versions in self.documents.items()}
        status, body = await self.call("POST", "/_search", _SEARCH | {"size": 1000, "timeout": "1s"}, node)
        if status in RETRYABLE:
            return None
        if status != 200:
            raise GuaranteeViolation(f"a search was rejected: {body}")
        shards: dict[str, Any] = body["_shards"]
        operation = f"a search on {node or 'a node'}"
        self._check_hits(operation, body["hits"]["hits"], lowest, is_partial=shards["failed"] > 0)
        return shards

    async def scroll(self) -> None:
        """Checks that a scroll returns each refreshed document once, unless a page fails."""
        lowest = {name: versions.refreshed for name, versions in self.documents.items()}
        path = "/_search?scroll=1m&allow_partial_search_results=false"
        hits = []
        status, body = await self.call("POST", path, _SEARCH | {"size": 2, "timeout": "1s"})
        while status == 200 and body["hits"]["hits"]:
            hits += body["hits"]["hits"]
            # Commits must happen between some of the pages.
            await asyncio.sleep(self._cluster.world.random.uniform(0, COMMIT_INTERVAL_S))
            status, body = await self._send("POST", "/_search/scroll", {"scroll_id": body["_scroll_id"]})
        if status not in (200, 404, *RETRYABLE):
            raise GuaranteeViolation(f"a scroll was rejected: {body}")
        self._check_hits("a scroll", hits, lowest, is_partial=status != 200)

    def _check_hits(self, operation: str, hits: list[Any], lowest: dict[str, int], *, is_partial: bool) -> None:
        returned = {hit["_id"]: hit["_version"] for hit in hits}
        if len(returned) != len(hits):
            raise GuaranteeViolation(f"{operation} returned a document twice")
        for name, version in lowest.items():
            if name in returned or not is_partial:
                self._check(operation, name, returned.get(name), version)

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
        """Checks that a result reflects a write from version `lowest` on. None stands for a missing document."""
        versions = self.documents[name]
        candidates = set(range(lowest, versions.sent + 1))
        if version is None:
            is_allowed = not candidates.isdisjoint(versions.deletions)
        else:
            is_allowed = version in candidates - versions.deletions
        if not is_allowed:
            raise GuaranteeViolation(
                f"{operation} returned version {version} of {self.index}/{name}, but version {lowest} is required"
            )
