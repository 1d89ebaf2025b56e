"""The statistics of indexes and nodes. A metric that the service does not measure is omitted."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec

from services.search.api.cluster import ClusterApi
from services.search.api.indexes import find_indexes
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


def _select(text: str, known: frozenset[str]) -> frozenset[str]:
    names = known if text == "_all" else frozenset(map(str.strip, text.split(",")))
    if unknown := names - known:
        raise unsupported(f"the metric [{min(unknown)}]")
    return names


def shard_totals(headers: Iterable[Header]) -> tuple[int, int]:
    """Returns the number and the size of the documents in some shards."""
    own = list(headers)
    return sum(each.documents for each in own), sum(each.size_bytes for each in own)


def _sections(call: Call, headers: Iterable[Header], metrics: frozenset[str]) -> dict[str, Any]:
    count, size = shard_totals(headers)
    values = {"docs": {"count": count, "deleted": 0}, "store": {"size_in_bytes": size, "reserved_in_bytes": 0}}
    if call.elasticsearch_version:
        values["docs"]["total_size_in_bytes"] = size
    return {name: section for name, section in values.items() if name in metrics}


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
        suffixes = ("", "/{metrics}", "/{metrics}/{index_metrics}")
        paths = " ".join(f"/_nodes{node}/stats{suffix}" for node in ("", "/{name}") for suffix in suffixes)
        rest.add_operation("nodes.stats", "GET", paths, self.node_stats)
        rest.add_operation("cluster.stats", "GET", "/_cluster/stats /_cluster/stats/nodes/{name}", self.cluster_stats)

    async def _open_indexes(self, call: Call, expression: str) -> tuple[list[Index], dict[bytes, Header]]:
        """Returns the open indexes and the headers of their shards."""
        found = [each for each in await find_indexes(self._catalog, call, expression) if not each.is_closed]
        # The headers must be current, because Curator deletes the indexes that are reported as empty.
        return found, await self._reads.headers(key for each in found for key in each.shard_keys)

    async def stats(self, call: Call, index: str = "", name: str = "_all") -> Any:
        """Returns the number and size of the documents. `total` equals `primaries`, because it counts one replica."""

        def summary(indexes: list[Index]) -> dict[str, Any]:
            sections = _sections(call, (headers[key] for each in indexes for key in each.shard_keys), metrics)
            if "merge" in metrics:
                current = sum(key in merging for each in indexes for key in each.shard_keys)
                sections["merges"] = {"current": current, **_MERGE_CONSTANTS}
            return dict.fromkeys(("primaries", "total"), sections)

        metrics = _select(name, _INDEX_METRICS)
        found, headers = await self._open_indexes(call, index)
        merging = {key for key, shard in self._feeder.shards.items() if shard.is_merging}
        shards = sum(len(each.shard_keys) for each in found)
        return {
            "_shards": {"total": shards, "successful": shards, "failed": 0},
            "_all": summary(found),
            "indices": {each.name: {"uuid": each.uuid, **summary([each])} for each in found},
        }

    async def segments(self, call: Call, index: str = "") -> Any:
        """Lists the segments of one copy of each shard, preferably this node's. One that is behind counts as failed."""
        found, _ = await self._open_indexes(call, index)
        keys = [key for each in found for key in each.shard_keys]
        copies = dict(zip(keys, await asyncio.gather(*map(self._segments, keys)), strict=True))
        failed = sum(each is None for each in copies.values())
        indexes = {
            each.name: {"shards": {str(at): [copies[key]] for at, key in enumerate(each.shard_keys) if copies[key]}}
            for each in found
        }
        return {"_shards": {"total": len(keys), "successful": len(keys) - failed, "failed": failed}, "indices": indexes}

    async def _segments(self, key: bytes) -> Any:
        with suppress(ShardNotLocal):
            return await self._local_segments(key)
        with suppress(SearchError):
            return msgspec.Raw((await self._holders.call(key, lambda _: SegmentsRequest(key), LOCAL_WAIT_S)).json)
        return None

    async def _serve_segments(self, request: SegmentsRequest) -> PeerResponse:
        if await self._reads.read_barrier(request.key) is None:
            raise ShardNotLocal
        if (copy := await self._local_segments(request.key)) is None:
            raise IndexBehind
        return PeerResponse(json=msgspec.json.encode(copy))

    async def _local_segments(self, key: bytes) -> dict[str, Any] | None:
        segments = {}
        if (sequence := self._feeder.required_sequence(key)) is not None:
            if (snapshot := await self._feeder.wait_for(key, sequence, LOCAL_WAIT_S)) is None:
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
        found, headers = await self._open_indexes(call, "")
        listing = await self._cluster.nodes(call, name, "_none")
        nodes = listing.pop("nodes").values()
        health = self._nodes.health(found, await self._nodes.live())
        roles = Counter(role for node in nodes for role in node["roles"])
        return listing | {
            "cluster_uuid": self._cluster.uuid,
            "timestamp": call.wall_ms(),
            "status": health.status,
            "indices": {
                "count": len(found),
                "shards": {"total": health.active, "primaries": health.primaries},
                **_sections(call, headers.values(), _INDEX_METRICS),
            },
            "nodes": {"count": {"total": len(nodes), **roles}, "versions": sorted({each["version"] for each in nodes})},
        }

    async def node_stats(
        self, call: Call, name: str = "_all", metrics: str = "_all", index_metrics: str = "_all"
    ) -> Any:
        """Lists the nodes that respond, with the sections `indices`, `fs` and `jvm`."""
        call.caller.require("read", None)
        selected = _select(metrics, _NODE_METRICS)
        sections = _select(index_metrics, _INDEX_METRICS)
        shared: dict[str, Any] = {"timestamp": call.wall_ms()}
        if "jvm" in selected:
            shared["jvm"] = {"timestamp": shared["timestamp"], **_NO_JVM}
        headers = (await self._open_indexes(call, ""))[1] if "indices" in selected else {}
        live = {node.id: node for node in await self._nodes.live()}
        listing = await self._cluster.nodes(call, name, "_none")
        nodes = {node_id: shared | {key: each[key] for key in _NODE_KEYS} for node_id, each in listing["nodes"].items()}
        if "indices" in selected:
            for node_id, node in nodes.items():
                own = (each for key, each in headers.items() if node_id in live and live[node_id].holds(key))
                node["indices"] = _sections(call, own, sections)
        if "fs" in selected:
            disks = await asyncio.gather(*(self._nodes.disk_space(int(node_id, 16)) for node_id in nodes))
            for node, disk in zip(nodes.values(), disks, strict=True):
                if disk is not None:
                    space = {"total_in_bytes": disk.total_bytes}
                    space["free_in_bytes"] = space["available_in_bytes"] = disk.free_bytes
                    node["fs"] = {"timestamp": shared["timestamp"], "total": space, "data": [space]}
        return listing | {"nodes": nodes}
