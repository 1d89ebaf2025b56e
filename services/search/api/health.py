"""The `_cluster/health` API."""

import asyncio
import re
from operator import eq, ge, gt, le, lt
from typing import Any

from services.search.api.descriptions import find_indexes
from services.search.api.rest import CLUSTER_NAME, WAIT_S_MAX, Call, RestApi
from services.search.catalog.model import Index
from services.search.catalog.store import CatalogStore
from services.search.coordinator.nodes import STATUSES, Health, Node, Nodes
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import Options, parse_seconds

POLL_INTERVAL_S = 0.25
_NODE_COUNT = re.compile(r"(?P<operator>>=|<=|>|<|ge\(|le\(|gt\(|lt\(|)(?P<count>[0-9]{1,9})\)?")
_COMPARISONS = {"": eq, ">=": ge, "<=": le, ">": gt, "<": lt, "ge(": ge, "le(": le, "gt(": gt, "lt(": lt}
_MISSING_INDEX = Health("red", primaries=0, active=0, unassigned=0, unassigned_primaries=0)


def active_percent(health: Health) -> float:
    """Returns the share of the shards' copies that are active."""
    if not health.unassigned:
        return 100.0
    return 100 * health.active / (health.active + health.unassigned)


class _WaitCondition:
    """The `wait_for_*` parameters of a request."""

    def __init__(self, options: Options) -> None:
        worst_status = options.choice("wait_for_status", STATUSES, "red")
        self._statuses = STATUSES[: STATUSES.index(worst_status) + 1]
        nodes = _NODE_COUNT.fullmatch(options.text("wait_for_nodes", ">0"))
        if nodes is None:
            raise SearchError(ILLEGAL_ARGUMENT, "[wait_for_nodes] must be a number or a comparison such as [>=3]")
        self._compare_nodes = _COMPARISONS[nodes["operator"]]
        self._node_count = int(nodes["count"])
        self._requires_all_shards = options.unread.get("wait_for_active_shards") == "all"
        self._active_shards = 0 if self._requires_all_shards else options.integer("wait_for_active_shards", 0)
        self._allows_moves = options.unread.get("wait_for_no_relocating_shards") != "true"

    def is_met(self, health: Health, node_count: int) -> bool:
        if health.status not in self._statuses or health.active < self._active_shards:
            return False
        if self._requires_all_shards and health.unassigned:
            return False
        if health.relocating and not self._allows_moves:
            return False
        return bool(self._compare_nodes(node_count, self._node_count))


class HealthApi:
    """Reports the state of the shards' copies, and waits for conditions on it."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, nodes: Nodes) -> None:
        self._catalog = catalog
        self._nodes = nodes
        rest.add_operation("cluster.health", "GET", "/_cluster/health /_cluster/health/{index}", self.health)

    async def health(self, call: Call, index: str = "") -> Any:
        """Waits until the indexes exist and the conditions hold. After the timeout, it responds with status 408."""
        call.options.unread = {key: value for key, value in call.options.unread.items() if value}
        condition = _WaitCondition(call.options)
        level = call.options.choice("level", ("cluster", "indices", "shards", "awareness_attributes"), "cluster")
        timeout = call.options.text("timeout", "30s")
        timeout_s = 0.0 if timeout == "-1" else min(parse_seconds(timeout), WAIT_S_MAX)
        while True:
            live = await self._nodes.live()
            indexes = await self._find_if_present(call, index)
            health = _MISSING_INDEX if indexes is None else self._nodes.health(indexes, live)
            is_met = indexes is not None and condition.is_met(health, len(live))
            if is_met:
                break
            elapsed_s = call.now_s() - call.started_s
            if elapsed_s >= timeout_s:
                break
            await asyncio.sleep(POLL_INTERVAL_S)
            call.caller.require_valid_credentials()
        call.status = 200 if is_met else 408
        response = {
            "cluster_name": CLUSTER_NAME,
            **_shard_counts(call, health),
            "timed_out": not is_met,
            "number_of_nodes": len(live),
            "number_of_data_nodes": len(live),
            "discovered_master": True,
            "discovered_cluster_manager": True,
            "active_primary_shards": health.primaries,
            "delayed_unassigned_shards": 0,
            "number_of_pending_tasks": 0,
            "number_of_in_flight_fetch": 0,
            "task_max_waiting_in_queue_millis": 0,
            "active_shards_percent_as_number": active_percent(health),
        }
        if level in ("indices", "shards"):
            response["indices"] = {entry.name: self._index_health(call, entry, live, level) for entry in indexes or []}
        return response

    async def _find_if_present(self, call: Call, expression: str) -> list[Index] | None:
        """Returns the selected indexes, or None if one is missing."""
        try:
            return await find_indexes(self._catalog, call, expression)
        except SearchError as error:
            if error.status != 404:
                raise
            return None

    def _index_health(self, call: Call, index: Index, live: list[Node], level: str) -> dict[str, Any]:
        health = self._nodes.health([index], live)
        result = _shard_counts(call, health)
        result["number_of_shards"] = len(index.shard_keys)
        result["number_of_replicas"] = self._nodes.copies() - 1
        result["active_primary_shards"] = health.primaries
        if level == "shards":
            result["shards"] = {}
            for number, key in enumerate(index.shard_keys):
                shard = self._nodes.shard_health([key], live)
                result["shards"][str(number)] = _shard_counts(call, shard) | {"primary_active": shard.primaries > 0}
        return result


def _shard_counts(call: Call, health: Health) -> dict[str, Any]:
    counts = {
        "status": health.status,
        "active_shards": health.active,
        "relocating_shards": health.relocating,
        "initializing_shards": 0,
        "unassigned_shards": health.unassigned,
    }
    if call.elasticsearch_version:
        counts["unassigned_primary_shards"] = health.unassigned_primaries
    return counts
