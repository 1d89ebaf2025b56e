"""The statistics of indexes and nodes. A metric that the service does not measure is omitted."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from services.search.api.cluster import ClusterApi
from services.search.api.descriptions import find_indexes, shard_keys_of
from services.search.api.rest import Call, RestApi
from services.search.catalog.model import Index
from services.search.catalog.store import CatalogStore
from services.search.coordinator.holders import Holders
from services.search.coordinator.local_searches import LOCAL_WAIT_S
from services.search.coordinator.nodes import Nodes
from services.search.errors import IndexBehind, SearchError, ShardNotLocal, unsupported
from services.search.indexing.feeder import Feeder
from services.search.peers import PeerResponse, SegmentsRequest
from services.search.store.record_reads import RecordReads
from services.search.store.records import Header

_INDEX_METRICS = frozenset((
    "completion", "docs", "fielddata", "flush", "get", "indexing", "merge", "query_cache", "recovery", "refresh",
    "request_cache", "search", "segments", "store", "suggest", "translog", "warmer",
))  # fmt: skip
_NODE_METRICS = frozenset((
    "adaptive_selection", "breaker", "discovery", "fs", "http", "indexing_pressure", "indices", "ingest", "jvm", "os",
    "process", "script", "script_cache", "thread_pool", "transport",
))  # fmt: skip
_SEGMENT_CONSTANTS: dict[str, Any] = {
    "committed": True, "search": True, "compound": False, "generation": 0, "size_in_bytes": 0, "memory_in_bytes": 0,
    "version": "0.0.0", "attributes": {},
}  # fmt: skip
"""The API specification requires these fields, including those that the service does not measure."""
_MERGE_CONSTANTS = dict.fromkeys((
    "current_docs", "current_size_in_bytes", "total", "total_docs", "total_size_in_bytes", "total_time_in_millis",
    "total_stopped_time_in_millis", "total_throttled_time_in_millis", "total_auto_throttle_in_bytes",
), 0)  # fmt: skip
"""The Java clients require these fields, which the service does not measure."""
_NO_COLLECTIONS = {"collection_count": 0, "collection_time_in_millis": 0}
_NO_JVM = {"mem": {"pools": {}}, "gc": {"collectors": {"young": _NO_COLLECTIONS, "old": _NO_COLLECTIONS}}}
"""A node has no JVM, but OpenSearch Benchmark requires these fields."""
_NODE_KEYS = ("name", "transport_address", "host", "ip", "roles", "attributes")


class ShardTotals(NamedTuple):
    """The number and the size of the documents in some shards."""

    documents: int
    size_bytes: int


def shard_totals(headers: Iterable[Header]) -> ShardTotals:
    """Returns the sums of the shards' headers."""
    documents = 0
    size_bytes = 0
    for header in headers:
        documents += header.documents
        size_bytes += header.size_bytes
    return ShardTotals(documents, size_bytes)


def _parse_metrics(text: str, known: frozenset[str]) -> frozenset[str]:
    """Returns the metrics in a comma-separated list. Raises SearchError for an unknown one."""
    if text == "_all":
        return known
    names = frozenset(name.strip() for name in text.split(","))
    if unknown := names - known:
        raise unsupported(f"the metric [{min(unknown)}]")
    return names


def _document_sections(call: Call, headers: Iterable[Header], metrics: frozenset[str]) -> dict[str, Any]:
    """Returns the sections `docs` and `store` for some shards, as far as `metrics` selects them."""
    totals = shard_totals(headers)
    sections = {}
    if "docs" in metrics:
        sections["docs"] = {"count": totals.documents, "deleted": 0}
        if call.elasticsearch_version:
            sections["docs"]["total_size_in_bytes"] = totals.size_bytes
    if "store" in metrics:
        sections["store"] = {"size_in_bytes": totals.size_bytes, "reserved_in_bytes": 0}
    return sections


class StatsApi:
    """Reports the documents of one replica of each shard, and each member's disk space."""

    def __init__(
        self,
        rest: RestApi,
        catalog: CatalogStore,
        reads: RecordReads,
        feeder: Feeder,
        *,
        nodes: Nodes,
        cluster: ClusterApi,
        holders: Holders,
    ) -> None:
        self._catalog = catalog
        self._reads = reads
        self._holders = holders
        holders.peers.handle(SegmentsRequest, self._serve_segments)
        self._feeder = feeder
        self._nodes = nodes
        self._cluster = cluster
        paths = "/_stats /_stats/{name} /{index}/_stats /{index}/_stats/{name}"
        rest.add_operation("indices.stats", "GET", paths, self.stats)
        rest.add_operation("indices.segments", "GET", "/_segments /{index}/_segments", self.segments, "verbose")
        paths = (
            "/_nodes/stats /_nodes/stats/{metrics} /_nodes/stats/{metrics}/{index_metrics} /_nodes/{name}/stats "
            "/_nodes/{name}/stats/{metrics} /_nodes/{name}/stats/{metrics}/{index_metrics}"
        )
        rest.add_operation("nodes.stats", "GET", paths, self.node_stats)
        rest.add_operation("cluster.stats", "GET", "/_cluster/stats /_cluster/stats/nodes/{name}", self.cluster_stats)

    async def _open_indexes(self, call: Call, expression: str) -> tuple[list[Index], dict[bytes, Header]]:
        """Returns the open indexes and the headers of their shards."""
        selected = await find_indexes(self._catalog, call, expression)
        indexes = [index for index in selected if not index.is_closed]
        # The headers must be current, because Curator deletes the indexes that are reported as empty.
        headers = await self._reads.headers(shard_keys_of(indexes))
        return indexes, headers

    async def stats(self, call: Call, index: str = "", name: str = "_all") -> Any:
        """Returns the number and size of the documents. `total` equals `primaries`, because it counts one replica."""
        metrics = _parse_metrics(name, _INDEX_METRICS)
        indexes, headers = await self._open_indexes(call, index)
        merging = {key for key, shard in self._feeder.shards.items() if shard.is_merging}

        def summarize(keys: list[bytes]) -> dict[str, Any]:
            sections = _document_sections(call, (headers[key] for key in keys), metrics)
            if "merge" in metrics:
                sections["merges"] = {"current": len(merging.intersection(keys)), **_MERGE_CONSTANTS}
            return {"primaries": sections, "total": sections}

        all_keys = shard_keys_of(indexes)
        return {
            "_shards": {"total": len(all_keys), "successful": len(all_keys), "failed": 0},
            "_all": summarize(all_keys),
            "indices": {entry.name: {"uuid": entry.uuid, **summarize(entry.shard_keys)} for entry in indexes},
        }

    async def segments(self, call: Call, index: str = "") -> Any:
        """Lists the segments of one copy of each shard, preferably this node's. One that is behind counts as failed."""
        indexes, _ = await self._open_indexes(call, index)
        keys = shard_keys_of(indexes)
        results = await asyncio.gather(*map(self._segments, keys))
        copies = {key: copy for key, copy in zip(keys, results, strict=True) if copy is not None}
        by_index = {}
        for entry in indexes:
            shards = {str(number): [copies[key]] for number, key in enumerate(entry.shard_keys) if key in copies}
            by_index[entry.name] = {"shards": shards}
        counts = {"total": len(keys), "successful": len(copies), "failed": len(keys) - len(copies)}
        return {"_shards": counts, "indices": by_index}

    async def _segments(self, key: bytes) -> Any:
        """Returns the description of one copy of a shard, or None if no copy is current."""
        with suppress(ShardNotLocal):
            return await self._local_segments(key)
        with suppress(SearchError):
            response = await self._holders.call(key, lambda _: SegmentsRequest(key), LOCAL_WAIT_S)
            return msgspec.Raw(response.json)
        return None

    async def _serve_segments(self, request: SegmentsRequest) -> PeerResponse:
        if await self._reads.read_barrier(request.key) is None:
            raise ShardNotLocal
        if (copy := await self._local_segments(request.key)) is None:
            raise IndexBehind
        return PeerResponse(json=msgspec.json.encode(copy))

    async def _local_segments(self, key: bytes) -> dict[str, Any] | None:
        segments = {}
        sequence = self._feeder.required_sequence(key)
        if sequence is not None:
            snapshot = await self._feeder.wait_for(key, sequence, LOCAL_WAIT_S)
            if snapshot is None:
                return None
            for name, live, deleted in snapshot.segments():
                segments[name] = {"num_docs": live, "deleted_docs": deleted, **_SEGMENT_CONSTANTS}
        member_id = self._nodes.identity.member.id
        group = self._reads.local(key)
        return {
            "routing": {
                "state": "STARTED",
                "primary": group is not None and group.replica.leadership.is_self,
                "node": f"{member_id:016x}",
            },
            "num_committed_segments": len(segments),
            "num_search_segments": len(segments),
            "segments": segments,
        }

    async def cluster_stats(self, call: Call, name: str = "_all") -> Any:
        """Returns the numbers of nodes, open indexes, shards and documents."""
        call.caller.require("read", None)
        indexes, headers = await self._open_indexes(call, "")
        listing = await self._cluster.nodes(call, name, "_none")
        nodes = listing.pop("nodes").values()
        health = self._nodes.health(indexes, await self._nodes.live())
        roles = Counter(role for node in nodes for role in node["roles"])
        versions = sorted({node["version"] for node in nodes})
        return listing | {
            "cluster_uuid": self._cluster.uuid,
            "timestamp": call.wall_ms(),
            "status": health.status,
            "indices": {
                "count": len(indexes),
                "shards": {"total": health.active, "primaries": health.primaries},
                **_document_sections(call, headers.values(), _INDEX_METRICS),
            },
            "nodes": {"count": {"total": len(nodes), **roles}, "versions": versions},
        }

    async def node_stats(
        self, call: Call, name: str = "_all", metrics: str = "_all", index_metrics: str = "_all"
    ) -> Any:
        """Lists the nodes that respond, with the sections `indices`, `fs` and `jvm`."""
        call.caller.require("read", None)
        node_sections = _parse_metrics(metrics, _NODE_METRICS)
        index_sections = _parse_metrics(index_metrics, _INDEX_METRICS)
        timestamp = call.wall_ms()
        headers: dict[bytes, Header] = {}
        if "indices" in node_sections:
            _, headers = await self._open_indexes(call, "")
        live = {node.id: node for node in await self._nodes.live()}
        listing = await self._cluster.nodes(call, name, "_none")
        nodes = {}
        for node_id, info in listing["nodes"].items():
            stats: dict[str, Any] = {"timestamp": timestamp}
            if "jvm" in node_sections:
                stats["jvm"] = {"timestamp": timestamp, **_NO_JVM}
            stats |= {key: info[key] for key in _NODE_KEYS}
            if "indices" in node_sections:
                local_headers = []
                if node_id in live:
                    local_headers = [header for key, header in headers.items() if live[node_id].holds(key)]
                stats["indices"] = _document_sections(call, local_headers, index_sections)
            nodes[node_id] = stats
        if "fs" in node_sections:
            await self._add_disk_space(nodes, timestamp)
        return listing | {"nodes": nodes}

    async def _add_disk_space(self, nodes: dict[str, dict[str, Any]], timestamp: int) -> None:
        """Adds the section `fs` to the statistics of each node that reports its disk."""
        disks = await asyncio.gather(*(self._nodes.disk_space(int(node_id, 16)) for node_id in nodes))
        for stats, disk in zip(nodes.values(), disks, strict=True):
            if disk is None:
                continue
            space = {
                "total_in_bytes": disk.total_bytes,
                "free_in_bytes": disk.free_bytes,
                "available_in_bytes": disk.free_bytes,
            }
            stats["fs"] = {"timestamp": timestamp, "total": space, "data": [space]}
