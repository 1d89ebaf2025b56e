"""The APIs that open, list and close points in time, in the forms of OpenSearch and of Elasticsearch."""

import asyncio
from typing import Any

from services.search.api.rest import EXPANSION_PARAMETERS, Call, RestApi
from services.search.api.search_runner import SearchRunner
from services.search.api.source_option import INVALID
from services.search.coordinator.contexts import POINTS_MAX, Point
from services.search.errors import SearchError
from services.search.options import Options
from services.search.peers import ALL, PointRequest

_NO_HITS = {"query": {"match_none": {}}, "size": 1, "track_total_hits": False}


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
        point_id, point, shards = await self._open(call, index, adds_tiebreaker=False)
        return {"pit_id": point_id, "_shards": shards, "creation_time": point.created_ms}

    async def open_pit(self, call: Call, index: str) -> Any:
        point_id, _, shards = await self._open(call, index, adds_tiebreaker=True)
        return {"id": point_id, "_shards": shards}

    async def _open(self, call: Call, index: str, *, adds_tiebreaker: bool) -> tuple[str, Point, Any]:
        """Takes the snapshots with a search that matches nothing. It fails unless all shards are available."""
        Options("request", call.json()).finish()
        self._memory.require_room_for_context(len(self._runner.searches.points))
        seconds = await self._runner.keep_alive_s(call.options.text("keep_alive"))
        call.options.unread["allow_partial_search_results"] = False
        search, page = await self._runner.start(call, index, _NO_HITS, call.options, is_scroll=True)
        keys = [each.key for each in search.cursors]
        now_ms = self._runner.searches.now_ms()
        point = Point(search.index_ids, search.filters, search.aliases, keys, now_ms, adds_tiebreaker)
        snapshots = {
            each.key: each.opened[0].snapshot if each.opened else each.remote_id
            for each in search.cursors
            if each.opened or each.remote_id
        }
        return self._points.keep(point, snapshots, call.caller.user, seconds), point, page["_shards"]

    async def get_all_pits(self, call: Call) -> Any:
        found = await self._points.select(PointRequest(ALL, call.caller.user))
        return {
            "pits": [
                {"pit_id": key, "creation_time": point.created_ms, "keep_alive": round(seconds * 1000)}
                for key, (point, seconds) in found.items()
            ]
        }

    async def delete_pit(self, call: Call) -> Any:
        ids = _ids(call, "pit_id")
        await self._close(call, ids)  # As in OpenSearch, closing a missing one succeeds.
        return {"pits": [{"successful": True, "pit_id": each} for each in ids]}

    async def delete_all_pits(self, call: Call) -> Any:
        return {"pits": [{"successful": True, "pit_id": each} for each in await self._close(call, [ALL])]}

    async def close_pit(self, call: Call) -> Any:
        closed = await self._close(call, _ids(call, "id"))
        call.status = 200 if closed else 404
        return {"succeeded": True, "num_freed": len(closed)}

    async def _close(self, call: Call, ids: list[str]) -> list[str]:
        requests = [PointRequest(each, call.caller.user, clear=True) for each in ids]
        return [key for each in await asyncio.gather(*map(self._points.select, requests)) for key in each]


def _ids(call: Call, key: str) -> list[str]:
    options = Options("request", call.json())
    if not 0 < len(ids := [*dict.fromkeys(options.texts(key))]) <= POINTS_MAX:
        raise SearchError(INVALID, f"[{key}] requires 1 to {POINTS_MAX} IDs")
    options.finish()
    return ids
