"""The request faults of the OpenSearch API. See docs/faults/opensearch.md."""

from collections.abc import Sequence
from typing import Any, cast
from urllib.parse import unquote

from cluster.pipeline.core import ClientRequest, Operation
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.http import Execute, HttpFaultSupport
from cluster.pipeline.faults.rule import ERROR, ERROR_AFTER, PARTIAL, STALE, FaultKind
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.names import format_resource
from net.http import Response
from services.search.api.index_names import has_names
from services.search.errors import NO_SHARD, SearchError
from services.search.faults import REJECTED, CallFaults, rejected_execution
from services.search.store.documents import UNAVAILABLE

_BLOCKED = "cluster_block_exception"
_ALL_SHARDS_FAILED = "search_phase_execution_exception"
_NO_MANAGER = "cluster_manager_not_discovered_exception"

_WRITES = ("index", "create", "update", "delete")
_GETS = ("get", "exists", "get_source", "exists_source")
_SEARCHES = ("search", "count", "msearch")
_CHANGES_BY_QUERY = ("delete_by_query", "update_by_query", "reindex")
_CLOSES = ("delete_pit", "delete_all_pits", "close_point_in_time")
_ERRORS: dict[str, Sequence[str]] = {
    **dict.fromkeys(_WRITES, (REJECTED, UNAVAILABLE)),
    "bulk": (REJECTED, _BLOCKED),
    **dict.fromkeys(_GETS, (REJECTED, NO_SHARD)),
    **dict.fromkeys(("search", "count", *_CHANGES_BY_QUERY), (REJECTED, _ALL_SHARDS_FAILED)),
    **dict.fromkeys(("mget", "msearch", "scroll", "explain", "create_pit", "open_point_in_time"), (REJECTED,)),
    **dict.fromkeys(("field_caps", "indices.validate_query", "tasks.list", "tasks.get", "tasks.cancel"), ()),
    **dict.fromkeys(("cluster.stats", "indices.segments", "get_all_pits", *_CLOSES), ()),
    **dict.fromkeys(("info", "ping", "clear_scroll", "indices.refresh", "indices.stats", "indices.analyze"), ()),
    **dict.fromkeys(("nodes.info", "nodes.stats", "indices.flush", "indices.forcemerge", "indices.clear_cache"), ()),
}
"""The errors of `error`. All other operations need the cluster manager."""
_ROUTINE = ("info", "ping", "cluster.health", "nodes.info", "clear_scroll", *_CLOSES)


class SearchRequest(HttpRequest):
    """A request to the OpenSearch API."""

    faults: CallFaults | None = None


class _AllShardsFailed(SearchError):
    """A search for which no shard has an active copy. It lists no shard failures, and therefore no root cause."""

    def __init__(self) -> None:
        super().__init__(_ALL_SHARDS_FAILED, "all shards failed", 503)

    def body(self) -> dict[str, Any]:
        details = {"phase": "query", "grouped": True, "failed_shards": []}
        return {"error": {"root_cause": [], **self.cause(), **details}, "status": self.status}


class _NoClusterManager(SearchError):
    """The error of an operation that needs the cluster manager. OpenSearch gives it no reason."""

    def __init__(self) -> None:
        super().__init__(_NO_MANAGER, "", 503)

    def cause(self) -> dict[str, Any]:
        return super().cause() | {"reason": None}


class _BulkItemsFailed(SearchError):
    """An applied bulk request whose items report an unknown outcome. OpenSearch never fails the whole request."""

    def __init__(self, response: dict[str, Any]) -> None:
        super().__init__(UNAVAILABLE, "primary shard is not active", 200)
        self._response = response

    def body(self) -> dict[str, Any]:
        items = [{action: self._failed(item) for action, item in each.items()} for each in self._response["items"]]
        return self._response | {"errors": True, "items": items}

    def _failed(self, item: dict[str, Any]) -> dict[str, Any]:
        error = _unavailable_shard(item["_index"]).cause()
        failed = {"_index": item["_index"], "_id": item["_id"], "status": 503, "error": error}
        return item if "error" in item else failed


class OpenSearchFaultSupport(HttpFaultSupport):
    """OpenSearch's errors. The handlers produce `partial` and `stale`."""

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        kinds = super().kinds(operation)
        if operation.name in (*_SEARCHES, "bulk"):
            kinds |= {PARTIAL}
        return kinds | {STALE} if operation.name in (*_SEARCHES, *_CHANGES_BY_QUERY) else kinds

    def has_resources(self, operation: Operation, kind: FaultKind) -> bool:
        return has_names(operation.name, operation.route)

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        if kind == ERROR:
            return _ERRORS.get(operation.name, (_NO_MANAGER,))
        return (UNAVAILABLE,) if operation.name in (*_WRITES, "bulk") else ()

    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        faults = cast(SearchRequest, request).faults
        if fault.kind == ERROR_AFTER and request.operation.name == "bulk" and faults and faults.result:
            return _BulkItemsFailed(faults.result)
        if fault.code == REJECTED:
            read_pool = "get" if request.operation.name in (*_GETS, "mget") else "search"
            return rejected_execution("write" if request.operation.is_write else read_pool)
        index = format_resource(next(iter(request.resources), ""))
        if fault.code == UNAVAILABLE:
            return _unavailable_shard(index)
        if fault.code == NO_SHARD:
            document_id = unquote(request.http.path.rpartition("/")[2])
            return SearchError(NO_SHARD, f"No shard available for [get [{index}][{document_id}]: routing [null]]", 503)
        if fault.code == _BLOCKED:
            return SearchError(_BLOCKED, "blocked by: [SERVICE_UNAVAILABLE/2/no cluster-manager];", 503)
        return _AllShardsFailed() if fault.code == _ALL_SHARDS_FAILED else _NoClusterManager()

    async def execute(self, request: HttpRequest, fault: Fault, execute: Execute) -> Response:
        try:
            return await execute()
        finally:
            if not _has_effect(request, fault.kind):
                fault.withdraw()

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        if kind in (PARTIAL, STALE):
            return _has_effect(request, kind)
        return request.operation.name not in _ROUTINE and super().is_worth_exploring(request, kind)

    def is_idempotent(self, request: ClientRequest) -> bool:
        faults = request.faults if isinstance(request, SearchRequest) else None
        return faults is None or not faults.has_generated_ids


def _unavailable_shard(index: str) -> SearchError:
    shard = f"[{index}][0]"
    reason = f"{shard} primary shard is not active Timeout: [1m], request: [BulkShardRequest [{shard}]]"
    return SearchError(UNAVAILABLE, reason, 503)


def _has_effect(request: ClientRequest, kind: FaultKind) -> bool:
    faults = cast(SearchRequest, request).faults
    return faults is not None and kind in faults.effective_kinds
