"""The APIs that describe the cluster: its version, nodes, state, settings and shards."""

from functools import partial
from typing import Any

from services.search.api.descriptions import encode_definitions, find_indexes, render_settings, settings_of
from services.search.api.health import HealthApi
from services.search.api.name_patterns import check_pattern_count, split_patterns
from services.search.api.rest import ACKNOWLEDGED, BODY_BYTES_MAX, CLUSTER_NAME, Call, RestApi
from services.search.catalog.cluster_settings import SCOPES, stored_settings, update_settings
from services.search.catalog.model import BLOCKS, Catalog, Index
from services.search.catalog.store import CatalogStore
from services.search.coordinator.nodes import Node, Nodes
from services.search.errors import unsupported
from services.search.options import matches_any

API_VERSION = "3.5.0"
_BUILD = {"build_type": "orrery", "build_hash": "unknown"}
_ROLES = ("cluster_manager", "data")
_ELASTICSEARCH_ROLES = ("master", "data")
_ELASTICSEARCH_NODE = {
    "roles": _ELASTICSEARCH_ROLES,
    "build_flavor": "default",
    "component_versions": {},
    "index_version": 0,
    "transport_version": 0,
}
_NODE_METRICS = frozenset((
    "_all", "_none", "aggregations", "http", "indices", "ingest", "jvm", "os", "plugins", "process", "search_pipelines",
    "settings", "thread_pool", "transport",
))  # fmt: skip
_OTHER_NODE_APIS = ("usage", "hot_threads")
_STATE_METRICS = ("version", "master_node", "cluster_manager_node", "blocks", "nodes", "metadata", "routing_table")


def describe_node(node: Node) -> dict[str, Any]:
    """Returns the fields that identify a node in the APIs for nodes and tasks."""
    member = node.member
    host = node.address.rpartition(":")[0].strip("[]")
    return {
        "name": member.name,
        "transport_address": member.peer_address,
        "host": host,
        "ip": host,
        "roles": _ROLES,
        "attributes": {},
    }


class ClusterApi:
    """Describes the service in the terms of an OpenSearch cluster."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, nodes: Nodes) -> None:
        self._catalog = catalog
        self._nodes = nodes
        self.uuid = f"{nodes.identity.cluster_id:016x}"
        HealthApi(rest, catalog, nodes)
        add = rest.add_operation
        add("info", "GET", "/", self.info)
        path = "/_cluster/state"
        add("cluster.state", "GET", f"{path} {path}/{{name}} {path}/{{name}}/{{index}}", self.metadata, "flat_settings")
        path = "/_cluster/settings"
        add("cluster.get_settings", "GET", path, self.cluster_settings, "flat_settings include_defaults")
        add("cluster.put_settings", "PUT", path, self.put_cluster_settings, "flat_settings")
        add("nodes.info", "GET", "/_nodes /_nodes/{name} /_nodes/{name}/{metrics}", self.nodes, "flat_settings")
        add("search_shards", "GET POST", "/_search_shards /{index}/_search_shards", self.search_shards, "routing")

    async def info(self, call: Call) -> Any:
        if call.elasticsearch_version:
            number = call.elasticsearch_version
            product = {"build_flavor": "default"}
            tagline = "You Know, for Search"
        else:
            number = API_VERSION
            product = {"distribution": "opensearch"}
            tagline = "The OpenSearch Project: https://opensearch.org/"
        return {
            "name": self._nodes.identity.member.name,
            "cluster_name": CLUSTER_NAME,
            "cluster_uuid": self.uuid,
            "version": {
                **product,
                "number": number,
                **_BUILD,
                "build_date": "1970-01-01T00:00:00Z",
                "build_snapshot": False,
                "lucene_version": "0.0.0",
                "minimum_wire_compatibility_version": number,
                "minimum_index_compatibility_version": number,
            },
            "tagline": tagline,
        }

    async def nodes(self, call: Call, name: str = "_all", metrics: str = "") -> Any:
        """Lists the nodes that respond. Of the optional sections, they have `http`, `plugins` and `modules`."""
        if name in _OTHER_NODE_APIS or metrics in _OTHER_NODE_APIS:
            raise unsupported(f"the request [_nodes/{metrics or name}]")
        if not metrics and _NODE_METRICS.issuperset(name.split(",")):  # The path omits the nodes.
            metrics = name
            name = "_all"
        patterns = split_patterns(name)
        sections = set((metrics or "_all").split(","))
        nodes = {}
        for node in await self._nodes.live():
            if any(matches_any(patterns, node_name) for node_name in self._names_of(node)):
                nodes[node.id] = _node_info(call, node, sections)
        counts = {"total": len(nodes), "successful": len(nodes), "failed": 0}
        return {"_nodes": counts, "cluster_name": CLUSTER_NAME, "nodes": nodes}

    def _names_of(self, node: Node) -> list[str]:
        """Returns the names by which a request can select a node."""
        names = ["_all", node.id, node.member.name, "master:true"]
        names += [f"{role}:true" for role in _ROLES]
        if node.member.id == self._nodes.identity.member.id:
            names.append("_local")
        if node.member.id == self._nodes.manager():
            names += ["_master", "_cluster_manager"]
        return names

    async def metadata(self, call: Call, name: str = "_all", index: str = "") -> Any:
        """Returns the sections of the cluster state that `name` lists."""
        metrics = set(_STATE_METRICS if name == "_all" else name.split(","))
        if unknown := metrics.difference(_STATE_METRICS):
            raise unsupported(f"the metric [{min(unknown)}]")
        indexes = await find_indexes(self._catalog, call, index)
        state: dict[str, Any] = {"cluster_name": CLUSTER_NAME, "cluster_uuid": self.uuid}
        if "version" in metrics:
            catalog = await self._catalog.read(fresh=False)
            state["version"] = catalog.version
            state["state_uuid"] = f"{self.uuid}-{catalog.version}"
        for key in ("cluster_manager_node", "master_node"):
            if key in metrics:
                state[key] = f"{self._nodes.manager():016x}"
        if "blocks" in metrics:
            blocked = {entry.name: _describe_blocks(entry) for entry in indexes if entry.blocks}
            state["blocks"] = {"indices": blocked} if blocked else {}
        if "nodes" in metrics:
            state["nodes"] = _describe_nodes(call, await self._nodes.live())
        if "metadata" in metrics:
            definitions = ((entry.name, _index_metadata(call, entry)) for entry in indexes)
            state["metadata"] = {"cluster_uuid": self.uuid, "indices": await encode_definitions(call, definitions)}
        if "routing_table" in metrics:
            live = await self._nodes.live()
            state["routing_table"] = {"indices": {entry.name: self._routing_table(entry, live) for entry in indexes}}
        return state

    def _routing_table(self, index: Index, live: list[Node]) -> dict[str, Any]:
        numbers = range(len(index.shard_keys))
        return {"shards": {str(number): self._describe_copies(index, number, live) for number in numbers}}

    def _describe_copies(self, index: Index, number: int, live: list[Node]) -> list[dict[str, Any]]:
        key = index.shard_keys[number]
        leader = self._nodes.leader(key, live)
        shard = {"state": "STARTED", "relocating_node": None, "shard": number, "index": index.name}
        return [shard | {"primary": node.member.id == leader, "node": node.id} for node in live if node.holds(key)]

    async def search_shards(self, call: Call, index: str = "") -> Any:
        live = await self._nodes.live()
        routing = [value for value in split_patterns(call.options.text("routing", "")) if value]
        names = set(index.split(","))
        patterns = [name for name in names if "*" in name]
        check_pattern_count(len(patterns))
        catalog = await self._catalog.read()
        shards = []
        indexes = {}
        for entry, alias_filter in catalog.resolve(index, call.caller, "read", call.expansion()):
            if entry.is_closed:
                continue
            routed_keys = {entry.route(value) for value in routing}
            for number, key in enumerate(entry.shard_keys):
                if not routing or key in routed_keys:
                    shards.append(self._describe_copies(entry, number, live))
            visible_aliases = sorted(entry.without_denied_aliases(call.caller, "read").aliases)
            aliases = [alias for alias in visible_aliases if alias in names or matches_any(patterns, alias)]
            description = {}
            if aliases:
                description["aliases"] = aliases
            if alias_filter:
                description["filter"] = alias_filter
            indexes[entry.name] = description
        return {"nodes": _describe_nodes(call, live), "indices": indexes, "shards": shards}

    async def cluster_settings(self, call: Call) -> Any:
        call.caller.require("read", None)
        catalog = await self._catalog.read()
        scopes = {scope: stored_settings(catalog, scope) for scope in SCOPES}
        if call.flag("include_defaults"):
            stored = scopes["persistent"] | scopes["transient"]
            defaults = self._catalog.cluster_defaults
            scopes["defaults"] = {name: value for name, value in defaults.items() if name not in stored}
        return await self._catalog.budget().run(partial(_render_scopes, call, scopes), [scopes])

    async def put_cluster_settings(self, call: Call) -> Any:
        call.caller.require("admin", None)
        body = call.json()
        budget = self._catalog.budget()
        changed: dict[str, dict[str, Any]] = {}

        async def edit(catalog: Catalog) -> None:
            # A pattern in a short request is compared with all stored settings.
            changed.update(await budget.run_in_thread(partial(update_settings, catalog, body)))

        await self._catalog.change(edit)
        return ACKNOWLEDGED | await budget.run(partial(_render_scopes, call, changed), [changed])


def _render_scopes(call: Call, scopes: dict[str, dict[str, Any]]) -> dict[str, Any]:
    return {scope: render_settings(call, settings) for scope, settings in scopes.items()}


def _node_info(call: Call, node: Node, sections: set[str]) -> dict[str, Any]:
    info = {**describe_node(node), "version": call.elasticsearch_version or API_VERSION, **_BUILD}
    if call.elasticsearch_version:
        info |= _ELASTICSEARCH_NODE
    if sections & {"_all", "http"}:
        info["http"] = {
            "bound_address": [node.address],
            "publish_address": node.address,
            "max_content_length_in_bytes": BODY_BYTES_MAX,
        }
    if sections & {"_all", "plugins"}:
        info |= {"plugins": [], "modules": []}
    return info


def _describe_nodes(call: Call, live: list[Node]) -> dict[str, Any]:
    """Returns the section `nodes` of the cluster state."""
    nodes = {}
    for node in live:
        description: dict[str, Any] = {
            "name": node.member.name,
            "ephemeral_id": node.id,
            "transport_address": node.member.peer_address,
            "attributes": {},
        }
        if call.elasticsearch_version:
            description |= {
                "external_id": node.member.name,
                "roles": _ELASTICSEARCH_ROLES,
                "version": call.elasticsearch_version,
                "min_index_version": 0,
                "max_index_version": 0,
            }
        nodes[node.id] = description
    return nodes


def _index_metadata(call: Call, index: Index) -> dict[str, Any]:
    return {
        "state": "close" if index.is_closed else "open",
        "settings": settings_of(call, index),
        "mappings": {"_doc": index.mappings} if index.mappings else {},
        "aliases": list(index.aliases),
    }


def _describe_blocks(index: Index) -> dict[str, Any]:
    descriptions = {}
    for name in index.blocks:
        block = BLOCKS[name]
        descriptions[str(block.id)] = {"description": block.description, "retryable": False, "levels": block.levels}
    return descriptions
