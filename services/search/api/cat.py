"""The `_cat` APIs, which return tables as text or JSON."""

from datetime import UTC, datetime
from typing import Any

from services.search.api.cat_table import ByteSize, Row, render_table
from services.search.api.cluster import API_VERSION
from services.search.api.descriptions import find_indexes, shard_keys_of
from services.search.api.health import active_percent
from services.search.api.name_patterns import select_aliases, split_patterns
from services.search.api.rest import CLUSTER_NAME, Call, RestApi
from services.search.api.stats import shard_totals
from services.search.api.templates import COMPOSABLE, LEGACY, stored_templates
from services.search.catalog.store import CatalogStore
from services.search.coordinator.nodes import STATUSES, Node, Nodes
from services.search.errors import unsupported
from services.search.store.record_reads import RecordReads
from services.search.store.records import Header

_SHORT_ID_LENGTH = 4


class CatApi:
    """Lists indexes, shards, aliases, templates and nodes."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, reads: RecordReads, nodes: Nodes) -> None:
        self._catalog = catalog
        self._reads = reads
        self._nodes = nodes
        self._paths: list[str] = []
        rest.add_operation("cat.help", "GET", "/_cat", self.cat_help, "")
        for name, path_parameter, handler, url_parameters in (
            ("aliases", "{name}", self.cat_aliases, ""),
            ("cluster_manager", "", self.cat_manager, ""),
            ("count", "{index}", self.cat_count, ""),
            ("health", "", self.cat_health, ""),
            ("indices", "{index}", self.cat_indices, "health"),
            ("master", "", self.cat_manager, ""),
            ("nodes", "", self.cat_nodes, "full_id"),
            ("plugins", "", self.cat_plugins, ""),
            ("shards", "{index}", self.cat_shards, ""),
            ("templates", "{name}", self.cat_templates, ""),
        ):
            paths = [f"/_cat/{name}"]
            if path_parameter:
                paths.append(f"/_cat/{name}/{path_parameter}")
            methods = "GET POST" if name == "count" else "GET"
            rest.add_operation(f"cat.{name}", methods, " ".join(paths), handler, f"h help s v {url_parameters}")
            self._paths += paths

    async def cat_help(self, call: Call) -> str:
        return "".join(f"{line}\n" for line in ("=^.^=", *self._paths))

    async def cat_indices(self, call: Call, index: str = "") -> Any:
        indexes = await find_indexes(self._catalog, call, index)
        live = await self._nodes.live()
        requested_health = call.options.choice("health", ("", *STATUSES), "")
        replicas = self._nodes.copies() - 1
        headers = await self._reads.available_headers(shard_keys_of(indexes))
        rows = []
        for entry in indexes:
            health = self._nodes.health([entry], live).status
            if requested_health and health != requested_health:
                continue
            count, size = _totals_if_available(entry.shard_keys, headers)
            created = datetime.fromtimestamp(entry.created_ms / 1000, UTC).isoformat(timespec="milliseconds")
            row = {
                "health": health,
                "status": "close" if entry.is_closed else "open",
                "index": entry.name,
                "uuid": entry.uuid,
                "pri": len(entry.shard_keys),
                "rep": replicas,
                "docs.count": count,
                "docs.deleted": 0,
                "store.size": size,
                "pri.store.size": size,
                "creation.date": entry.created_ms,
                "creation.date.string": created.replace("+00:00", "Z"),
            }
            rows.append(row)
        columns = "health status index uuid pri rep docs.count docs.deleted store.size pri.store.size"
        return render_table(call, columns, rows, "creation.date creation.date.string")

    async def cat_shards(self, call: Call, index: str = "") -> Any:
        """Lists the copies of each shard on the live members, all with the sizes of one copy."""
        indexes = await find_indexes(self._catalog, call, index)
        live = await self._nodes.live()
        headers = await self._reads.available_headers(shard_keys_of(indexes))
        rows = []
        for entry in indexes:
            for number, key in enumerate(entry.shard_keys):
                count, size = _totals_if_available([key], headers)
                shard = {"index": entry.name, "shard": number, "docs": count, "store": size}
                rows += [shard | copy for copy in self._shard_copies(key, live)]
        return render_table(call, "index shard prirep state docs store ip node", rows, "id unassigned.reason")

    def _shard_copies(self, key: bytes, live: list[Node]) -> list[Row]:
        """Returns the columns that differ among the copies of a shard. The primary is first."""
        leader = self._nodes.leader(key, live)
        holders = [node for node in live if node.holds(key)]
        holders.sort(key=lambda node: node.member.id != leader)
        return [
            {
                "prirep": "p" if node.member.id == leader else "r",
                "state": "STARTED",
                "ip": _host(node),
                "node": node.member.name,
                "id": node.id,
                "unassigned.reason": None,
            }
            for node in holders
        ]

    async def cat_count(self, call: Call, index: str = "") -> Any:
        catalog = await self._catalog.read()
        targets = catalog.resolve(index, call.caller, "read", call.expansion())
        if any(target.filter for target in targets):
            raise unsupported("[_cat/count] of a filtered alias, which [_count] can count,")
        open_indexes = [target.entry for target in targets if not target.entry.is_closed]
        headers = await self._reads.headers(shard_keys_of(open_indexes))
        row = _time_columns(call) | {"count": shard_totals(headers.values()).documents}
        return render_table(call, "epoch timestamp count", [row])

    async def cat_aliases(self, call: Call, name: str = "*") -> Any:
        patterns = split_patterns(name)
        rows = []
        for index in await find_indexes(self._catalog, call, ""):
            for alias in select_aliases(patterns, index.aliases):
                definition = index.aliases[alias]
                row = {
                    "alias": alias,
                    "index": index.name,
                    "filter": "*" if "filter" in definition else "-",
                    "routing.index": "-",
                    "routing.search": "-",
                    "is_write_index": str(definition.get("is_write_index", "-")).lower(),
                }
                rows.append(row)
        rows.sort(key=lambda row: (row["alias"], row["index"]))
        return render_table(call, "alias index filter routing.index routing.search is_write_index", rows)

    async def cat_health(self, call: Call) -> Any:
        live = await self._nodes.live()
        indexes = await find_indexes(self._catalog, call, "")
        health = self._nodes.health(indexes, live)
        row = _time_columns(call) | {
            "cluster": CLUSTER_NAME,
            "status": health.status,
            "node.total": len(live),
            "node.data": len(live),
            "discovered_cluster_manager": True,
            "shards": health.active,
            "pri": health.primaries,
            "relo": health.relocating,
            "init": 0,
            "unassign": health.unassigned,
            "pending_tasks": 0,
            "max_task_wait_time": "-",
            "active_shards_percent": f"{active_percent(health):.1f}%",
        }
        return render_table(call, " ".join(row), [row])

    async def cat_nodes(self, call: Call) -> Any:
        rows = []
        for node in await self._nodes.live():
            host, _, port = node.member.peer_address.rpartition(":")
            manager_mark = "*" if node.member.id == self._nodes.manager() else "-"
            row = {
                "ip": host,
                "node.role": "dm",
                "cluster_manager": manager_mark,
                "name": node.member.name,
                "id": node.id if call.flag("full_id") else node.id[:_SHORT_ID_LENGTH],
                "port": int(port),
                "http_address": node.address,
                "version": call.elasticsearch_version or API_VERSION,
                "master": manager_mark,
            }
            rows.append(row)
        return render_table(call, "ip node.role cluster_manager name", rows, "id port http_address version master")

    async def cat_manager(self, call: Call) -> Any:
        row = {"id": "-", "host": "-", "ip": "-", "node": "-"}
        for node in await self._nodes.live():
            if node.member.id == self._nodes.manager():
                row = {"id": node.id, "host": _host(node), "ip": _host(node), "node": node.member.name}
        return render_table(call, "id host ip node", [row])

    async def cat_plugins(self, call: Call) -> Any:
        return render_table(call, "name component version", [])

    async def cat_templates(self, call: Call, name: str = "*") -> Any:
        call.caller.require("read", None)
        catalog = await self._catalog.read()
        rows = []
        for kind in (LEGACY, COMPOSABLE):
            for template_name, template in stored_templates(catalog, kind, name).items():
                row = {
                    "name": template_name,
                    "index_patterns": _bracketed(template["index_patterns"]),
                    "order": template["order"] if kind == LEGACY else template["priority"],
                    "version": str(template.get("version", "")),
                    "composed_of": "" if kind == LEGACY else _bracketed(template.get("composed_of", [])),
                }
                rows.append(row)
        return render_table(call, "name index_patterns order version composed_of", rows)


def _host(node: Node) -> str:
    return node.member.peer_address.rpartition(":")[0]


def _bracketed(names: list[str]) -> str:
    return f"[{', '.join(names)}]"


def _time_columns(call: Call) -> Row:
    epoch_s = call.wall_ms() // 1000
    return {"epoch": epoch_s, "timestamp": f"{datetime.fromtimestamp(epoch_s, UTC):%H:%M:%S}"}


def _totals_if_available(keys: list[bytes], headers: dict[bytes, Header]) -> tuple[int | None, ByteSize | None]:
    """Returns the number and the size of the documents in some shards, or None for both if one is unavailable."""
    if any(key not in headers for key in keys):
        return None, None
    totals = shard_totals(headers[key] for key in keys)
    return totals.documents, ByteSize(totals.size_bytes)
