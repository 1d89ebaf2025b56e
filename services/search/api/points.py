"""The APIs that open, list and close points in time, in the forms of OpenSearch and of Elasticsearch."""

import asyncio
from typing import Any, NamedTuple

from services.search.api.rest import INVALID, Call, RestApi
from services.search.api.search_runner import SearchRunner
from services.search.api.url_parameters import EXPANSION_PARAMETERS
from services.search.coordinator.contexts import POINTS_MAX, Point
from services.search.errors import SearchError
from services.search.options import Options
from services.search.peers import ALL, PointRequest

_NO_HITS = {"query": {"match_none": {}}, "size": 1, "track_total_hits": False}


class _OpenedPoint(NamedTuple):
    id: str
    created_ms: int
    shards: dict[str, Any]
    """The `_shards` section of the response."""


class PointApi:
    """Converts requests to calls of `Points`."""

    def __init__(self, rest: RestApi, runner: SearchRunner) -> None:
        self._runner = runner
        self._memory = rest.memory
        self._points = runner.searches.points
        opening = f"{EXPANSION_PARAMETERS} keep_alive preference routing"
        path = "/_search/point_in_time"
        for name, method, template, handler, parameters in (
            ("create_pit", "POST", "/{index}" + path, self.create_pit, f"{opening} allow_partial_pit_creation"),
            ("delete_pit", "DELETE", path, self.delete_pit, ""),
            ("delete_all_pits", "DELETE", f"{path}/_all", self.delete_all_pits, ""),
            ("get_all_pits", "GET", f"{path}/_all", self.get_all_pits, ""),
            ("open_point_in_time", "POST", "/{index}/_pit", self.open_pit, f"{opening} allow_partial_search_results"),
            ("close_point_in_time", "DELETE", "/_pit", self.close_pit, ""),
        ):
            rest.add_operation(name, method, template, handler, parameters, is_write=False)

    async def create_pit(self, call: Call, index: str) -> Any:
        point = await self._open(call, index, adds_tiebreaker=False)
        return {"pit_id": point.id, "_shards": point.shards, "creation_time": point.created_ms}

    async def open_pit(self, call: Call, index: str) -> Any:
        point = await self._open(call, index, adds_tiebreaker=True)
        return {"id": point.id, "_shards": point.shards}

    async def _open(self, call: Call, index: str, *, adds_tiebreaker: bool) -> _OpenedPoint:
        """Takes the snapshots with a search that matches nothing. It fails unless all shards are available."""
        Options("request", call.json()).finish()
        self._memory.require_room_for_context(len(self._points))
        lifetime_s = await self._runner.keep_alive_s(call.options.text("keep_alive"))
        call.options.unread["allow_partial_search_results"] = False
        search, page = await self._runner.start(call, index, _NO_HITS, call.options, is_scroll=True)
        keys = [cursor.key for cursor in search.cursors]
        created_ms = self._runner.searches.now_ms()
        point = Point(search.index_ids, search.filters, search.aliases, keys, created_ms, adds_tiebreaker)
        point_id = self._points.keep(point, search.snapshots(), call.caller.user, lifetime_s)
        return _OpenedPoint(point_id, created_ms, page["_shards"])

    async def get_all_pits(self, call: Call) -> Any:
        points = await self._points.select(PointRequest(ALL, call.caller.user))
        pits = []
        for point_id, (point, lifetime_s) in points.items():
            pits.append({"pit_id": point_id, "creation_time": point.created_ms, "keep_alive": round(lifetime_s * 1000)})
        return {"pits": pits}

    async def delete_pit(self, call: Call) -> Any:
        ids = _requested_ids(call, "pit_id")
        await self._close(call, ids)  # As in OpenSearch, closing a missing one succeeds.
        return _deletion_response(ids)

    async def delete_all_pits(self, call: Call) -> Any:
        return _deletion_response(await self._close(call, [ALL]))

    async def close_pit(self, call: Call) -> Any:
        closed = await self._close(call, _requested_ids(call, "id"))
        call.status = 200 if closed else 404
        return {"succeeded": True, "num_freed": len(closed)}

    async def _close(self, call: Call, ids: list[str]) -> list[str]:
        """Closes points in time, and returns the IDs of those that existed."""
        requests = [PointRequest(point_id, call.caller.user, clear=True) for point_id in ids]
        closed: list[str] = []
        for points in await asyncio.gather(*map(self._points.select, requests)):
            closed.extend(points)
        return closed


def _deletion_response(ids: list[str]) -> dict[str, Any]:
    return {"pits": [{"successful": True, "pit_id": point_id} for point_id in ids]}


def _requested_ids(call: Call, key: str) -> list[str]:
    """Returns the distinct IDs in the body. Raises SearchError."""
    options = Options("request", call.json())
    ids = list(dict.fromkeys(options.texts(key)))
    if not 0 < len(ids) <= POINTS_MAX:
        raise SearchError(INVALID, f"[{key}] requires 1 to {POINTS_MAX} IDs")
    options.finish()
    return ids
