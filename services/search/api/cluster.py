"""The APIs that describe the cluster: its version, health, nodes, state, settings and shards."""

import asyncio
import re
from collections.abc import Callable
from operator import eq, ge, gt, le, lt
from typing import Any

from services.search.api.indexes import encode_definitions, find_indexes, render_settings, settings_of, split_patterns
from services.search.api.rest import ACKNOWLEDGED, BODY_BYTES_MAX, Call, RestApi
from services.search.catalog.cluster_settings import DEFAULTS, SCOPES, stored_settings, update_settings
from services.search.catalog.model import BLOCKS, Catalog, Index, choose_shard
from services.search.catalog.store import CatalogStore
from services.search.coordinator.nodes import STATUSES, Health, Node, Nodes
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.options import glob_matches, parse_seconds

API_VERSION = "3.5.0"
CLUSTER_NAME = "orrery"
WAIT_S_MAX = 600.0
POLL_INTERVAL_S = 0.25
_BUILD = {"build_type": "orrery", "build_hash": "unknown"}
_ROLES = ("cluster_manager", "data")
_ELASTICSEARCH_NODE = {
    "roles": ("master", "data"),
    "build_flavor": "default",
    "component_versions": {},
    "index_version": 0,
    "transport_version": 0,
}
_NODE_METRICS = frozenset((
    "_all", "_none", "aggregations", "http", "indices", "ingest", "jvm", "os", "plugins", "process", "search_pipelines",
    "settings", "thread_pool", "transport",
))  # fmt: skip
_STATE_METRICS = ("version", "master_node", "cluster_manager_node", "blocks", "nodes", "metadata", "routing_table")
_NODE_COUNT = re.compile(r"(>=|<=|>|<|ge\(|le\(|gt\(|lt\(|)([0-9]{1,9})\)?")
_COMPARISONS = {"": eq, ">=": ge, "<=": le, ">": gt, "<": lt, "ge(": ge, "le(": le, "gt(": gt, "lt(": lt}


def _wait_condition(call: Call) -> Callable[[Health, int], bool]:
    """Returns the test of the `wait_for_*` parameters, which takes the health and the number of nodes."""
    status = STATUSES.index(call.options.choice("wait_for_status", STATUSES, "red"))
    if not (nodes := _NODE_COUNT.fullmatch(call.options.text("wait_for_nodes", ">0"))):
        raise SearchError(ILLEGAL_ARGUMENT, "[wait_for_nodes] must be a number or a comparison such as [>=3]")
    needs_all = call.options.unread.get("wait_for_active_shards") == "all"
    shards = 0 if needs_all else call.options.integer("wait_for_active_shards", 0)
    allows_moves = call.options.unread.get("wait_for_no_relocating_shards") != "true"
    return lambda health, count: (
        STATUSES.index(health.status) <= status
        and (allows_moves or not health.relocating)
        and _COMPARISONS[nodes[1]](count, int(nodes[2]))
        and health.active >= shards + needs_all * (health.active + health.unassigned)
    )


def _shard_counts(call: Call, health: Health) -> dict[str, Any]:
    return {
        "status": health.status,
        "active_shards": health.active,
        "relocating_shards": health.relocating,
        "initializing_shards": 0,
        "unassigned_shards": health.unassigned,
        **({"unassigned_primary_shards": health.unassigned_primaries} if call.elasticsearch_version else {}),
    }


def active_percent(health: Health) -> float:
    """Returns the share of the shards' copies that are active."""
    return 100 * health.active / (health.active + health.unassigned) if health.unassigned else 100.0


def describe_node(node: Node) -> dict[str, Any]:
    """Returns the fields that identify a node in the APIs for nodes and tasks."""
    member = node.member
    host = (node.address or member.peer_address).rpartition(":")[0].strip("[]")
    addresses = {"transport_address": member.peer_address, "host": host, "ip": host}
    return {"name": member.name, **addresses, "roles": _ROLES, "attributes": {}}


def _elasticsearch_fields(call: Call, node: Node) -> dict[str, Any]:
    versions = {"version": call.elasticsearch_version, "min_index_version": 0, "max_index_version": 0}
    return {"external_id": node.member.name, "roles": _ELASTICSEARCH_NODE["roles"], **versions}


def _describe_nodes(call: Call, live: list[Node]) -> dict[str, Any]:
    return {
        node.id: {
            "name": node.member.name,
            "ephemeral_id": node.id,
            "transport_address": node.member.peer_address,
            "attributes": {},
            **(_elasticsearch_fields(call, node) if call.elasticsearch_version else {}),
        }
        for node in live
    }


def _index_metadata(call: Call, index: Index) -> dict[str, Any]:
    return {
        "state": "close" if index.is_closed else "open",
        "settings": settings_of(call, index),
        "mappings": {"_doc": index.mappings} if index.mappings else {},
        "aliases": [*index.aliases],
    }


def _blocks(index: Index) -> dict[str, Any]:
    return {
        str(block.id): {"description": block.description, "retryable": False, "levels": block.levels}
        for block in map(BLOCKS.__getitem__, index.blocks)
    }


class ClusterApi:
    """Describes the service in the terms of an OpenSearch cluster."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, nodes: Nodes) -> None:
        self._catalog = catalog
        self._nodes = nodes
        self.uuid = f"{nodes.identity.cluster_id:016x}"
        state = "/_cluster/state /_cluster/state/{name} /_cluster/state/{name}/{index}"
        add = rest.add_operation
        add("info", "GET", "/", self.info)
        add("cluster.health", "GET", "/_cluster/health /_cluster/health/{index}", self.health)
        add("cluster.state", "GET", state, self.metadata, "flat_settings")
        add(
            "cluster.get_settings", "GET", "/_cluster/settings", self.cluster_settings, "flat_settings include_defaults"
        )
        add("cluster.put_settings", "PUT", "/_cluster/settings", self.put_cluster_settings, "flat_settings")
        add("nodes.info", "GET", "/_nodes /_nodes/{name} /_nodes/{name}/{metrics}", self.nodes, "flat_settings")
        add("search_shards", "GET POST", "/_search_shards /{index}/_search_shards", self.search_shards, "routing")

    async def info(self, call: Call) -> Any:
        if number := call.elasticsearch_version:
            product = {"build_flavor": "default"}
            tagline = "You Know, for Search"
        else:
            product = {"distribution": "opensearch"}
            tagline = "The OpenSearch Project: https://opensearch.org/"
        version = {
            **product,
            "number": number or API_VERSION,
            **_BUILD,
            "build_date": "1970-01-01T00:00:00Z",
            "build_snapshot": False,
            "lucene_version": "0.0.0",
            "minimum_wire_compatibility_version": number or API_VERSION,
            "minimum_index_compatibility_version": number or API_VERSION,
        }
        names = {"name": self._nodes.identity.member.name, "cluster_name": CLUSTER_NAME, "cluster_uuid": self.uuid}
        return names | {"version": version, "tagline": tagline}

    async def health(self, call: Call, index: str = "") -> Any:
        """Waits until the indexes exist and the conditions hold. After the timeout, it responds with status 408."""
        call.options.unread = {key: value for key, value in call.options.unread.items() if value}
        is_reached = _wait_condition(call)
        level = call.options.choice("level", ("cluster", "indices", "shards", "awareness_attributes"), "cluster")
        timeout = call.options.text("timeout", "30s")
        while True:
            live = await self._nodes.live()
            try:
                found = await find_indexes(self._catalog, call, index)
                health = self._nodes.health(found, live)
                is_done = is_reached(health, len(live))
            except SearchError as error:
                if error.status != 404:
                    raise
                health = Health("red", 0, 0, 0, 0)
                found = []
                is_done = False
            # Only a request that must wait needs a valid timeout, because earlier releases accept any.
            if is_done or call.now_s() - call.started_s >= min(parse_seconds(timeout), WAIT_S_MAX):
                break
            await asyncio.sleep(POLL_INTERVAL_S)
            call.caller.require_valid_credentials()
        call.status = 200 if is_done else 408
        response = {
            "cluster_name": CLUSTER_NAME,
            **_shard_counts(call, health),
            "timed_out": not is_done,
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
            response["indices"] = {each.name: self._index_health(call, each, live, level) for each in found}
        return response

    def _index_health(self, call: Call, index: Index, live: list[Node], level: str) -> dict[str, Any]:
        health = self._nodes.health([index], live)
        result = _shard_counts(call, health)
        result["number_of_shards"] = len(index.shard_keys)
        result["number_of_replicas"] = self._nodes.copies() - 1
        result["active_primary_shards"] = health.primaries
        if level == "shards":
            shards = (self._nodes.shard_health([key], live) for key in index.shard_keys)
            result["shards"] = {
                str(number): _shard_counts(call, each) | {"primary_active": bool(each.primaries)}
                for number, each in enumerate(shards)
            }
        return result

    async def nodes(self, call: Call, name: str = "_all", metrics: str = "") -> Any:
        """Lists the nodes that respond. Of the optional sections, they have `http`, `plugins` and `modules`."""
        if name in ("usage", "hot_threads") or metrics in ("usage", "hot_threads"):
            raise unsupported(f"the request [_nodes/{metrics or name}]")
        if not metrics and _NODE_METRICS.issuperset(name.split(",")):
            name, metrics = "_all", name
        filters = split_patterns(name)
        sections = set((metrics or "_all").split(","))
        found = {}
        for node in await self._nodes.live():
            if not any(glob_matches(pattern, each) for pattern in filters for each in self._names(node)):
                continue
            found[node.id] = description = {
                **describe_node(node),
                "version": call.elasticsearch_version or API_VERSION,
                **_BUILD,
                **(_ELASTICSEARCH_NODE if call.elasticsearch_version else {}),
            }
            if node.address and sections & {"_all", "http"}:
                description["http"] = {
                    "bound_address": [node.address],
                    "publish_address": node.address,
                    "max_content_length_in_bytes": BODY_BYTES_MAX,
                }
            if sections & {"_all", "plugins"}:
                description |= {"plugins": [], "modules": []}
        counts = {"total": len(found), "successful": len(found), "failed": 0}
        return {"_nodes": counts, "cluster_name": CLUSTER_NAME, "nodes": found}

    def _names(self, node: Node) -> list[str]:
        """Returns the filters that select a node."""
        names = ["_all", node.id, node.member.name, "master:true", *(f"{role}:true" for role in _ROLES)]
        names += ["_local"] * (node.member.id == self._nodes.identity.member.id)
        return names + ["_master", "_cluster_manager"] * (node.member.id == self._nodes.manager())

    def _copies(self, index: Index, number: int, live: list[Node]) -> list[dict[str, Any]]:
        leader = self._nodes.leader(key := index.shard_keys[number], live)
        shard = {"state": "STARTED", "relocating_node": None, "shard": number, "index": index.name}
        return [shard | {"primary": node.member.id == leader, "node": node.id} for node in live if node.holds(key)]

    async def metadata(self, call: Call, name: str = "_all", index: str = "") -> Any:
        metrics = set(_STATE_METRICS if name == "_all" else name.split(","))
        if unknown := metrics.difference(_STATE_METRICS):
            raise unsupported(f"the metric [{min(unknown)}]")
        found = await find_indexes(self._catalog, call, index)
        state: dict[str, Any] = {"cluster_name": CLUSTER_NAME, "cluster_uuid": self.uuid}
        if "version" in metrics:
            version = (await self._catalog.read(fresh=False)).version
            state |= {"version": version, "state_uuid": f"{self.uuid}-{version}"}
        for key in sorted(metrics & {"master_node", "cluster_manager_node"}):
            state[key] = f"{self._nodes.manager():016x}"
        if "blocks" in metrics:
            blocked = {each.name: _blocks(each) for each in found if each.blocks}
            state["blocks"] = {"indices": blocked} if blocked else {}
        if "nodes" in metrics:
            state["nodes"] = _describe_nodes(call, await self._nodes.live())
        if "metadata" in metrics:
            indexes = await encode_definitions(call, ((each.name, _index_metadata(call, each)) for each in found))
            state["metadata"] = {"cluster_uuid": self.uuid, "indices": indexes}
        if "routing_table" in metrics:
            live = await self._nodes.live()
            routes = {
                each.name: {"shards": {str(at): self._copies(each, at, live) for at in range(len(each.shard_keys))}}
                for each in found
            }
            state["routing_table"] = {"indices": routes}
        return state

    async def search_shards(self, call: Call, index: str = "") -> Any:
        live = await self._nodes.live()
        routing = [*filter(None, split_patterns(call.options.text("routing", "")))]
        patterns = split_patterns(",".join(each for each in index.split(",") if "*" in each))
        shards = []
        indexes = {}
        names = set(index.split(","))
        for entry, query in (await self._catalog.read()).resolve(index, call.caller, "read", call.expansion()):
            if entry.is_closed:
                continue
            keys = entry.shard_keys
            routed = {choose_shard(keys, each) for each in routing} or set(keys)
            shards += [self._copies(entry, at, live) for at, key in enumerate(keys) if key in routed]
            aliases = [
                alias
                for alias in sorted(entry.without_denied_aliases(call.caller, "read").aliases)
                if alias in names or any(glob_matches(pattern, alias) for pattern in patterns)
            ]
            indexes[entry.name] = ({"aliases": aliases} if aliases else {}) | ({"filter": query} if query else {})
        return {"nodes": _describe_nodes(call, live), "indices": indexes, "shards": shards}

    async def cluster_settings(self, call: Call) -> Any:
        call.caller.require("read", None)
        catalog = await self._catalog.read()
        scopes = {scope: stored_settings(catalog, scope) for scope in SCOPES}
        if call.flag("include_defaults"):
            own = scopes["persistent"] | scopes["transient"]
            scopes["defaults"] = {name: value for name, value in DEFAULTS.items() if name not in own}
        return {scope: render_settings(call, values) for scope, values in scopes.items()}

    async def put_cluster_settings(self, call: Call) -> Any:
        async def edit(catalog: Catalog) -> None:
            changed.update(update_settings(catalog, body))

        call.caller.require("admin", None)
        body = call.json()
        changed = dict[str, dict[str, Any]]()
        await self._catalog.change(edit)
        return ACKNOWLEDGED | {scope: render_settings(call, values) for scope, values in changed.items()}
