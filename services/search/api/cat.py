"""The `_cat` APIs, which return tables as text or JSON."""

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any

from services.search.api.alias_actions import select_aliases
from services.search.api.cluster import API_VERSION, CLUSTER_NAME, active_percent
from services.search.api.indexes import find_indexes, split_patterns
from services.search.api.rest import Call, RestApi
from services.search.api.templates import stored_templates
from services.search.catalog.store import CatalogStore
from services.search.coordinator.nodes import STATUSES, Nodes
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.options import glob_matches
from services.search.store.record_reads import RecordReads
from services.search.store.records import Header

COLUMNS_MAX = 100
PADDED_WIDTH_MAX = 512
_UNITS = ("b", "kb", "mb", "gb", "tb", "pb")
_SHORT_NAMES = {
    "alias": "a", "creation.date": "cd", "creation.date.string": "cds", "docs": "d dc", "docs.count": "dc",
    "health": "h", "index": "i idx", "name": "n", "node": "n", "pri": "p", "prirep": "p pr", "rep": "r",
    "shard": "s sh", "state": "st", "status": "s st", "store": "sto", "store.size": "ss", "unassigned.reason": "ur",
}  # fmt: skip


class _Bytes(int):
    """A size, which is shown in the unit of the parameter `bytes`."""


def _cell(value: Any, unit: str) -> str | None:
    if value is None:
        return None
    if not isinstance(value, _Bytes):
        return str(value).lower() if isinstance(value, bool) else str(value)
    if unit:
        return str(value >> 10 * "bkmgtp".index(unit[0]))
    power = min(max(value.bit_length() - 1, 0) // 10, len(_UNITS) - 1)
    return f"{(value * 10 >> 10 * power) / 10:g}{_UNITS[power]}"


def _sort_key(at: int, row: Sequence[Any]) -> tuple[bool, Any]:
    return row[at] is not None, row[at]


def _table(call: Call, columns: str, rows: Sequence[Sequence[Any]]) -> Any:
    """Renders rows. The columns after a `|` are shown only if the parameter `h` selects them."""
    names = columns.replace("|", "").split()

    def position(name: str) -> int:
        if (full := next((each for each in names if name in (each, *_SHORT_NAMES.get(each, "").split())), "")) == "":
            raise unsupported(f"the column [{name}], which is not one of [{', '.join(names)}],")
        return names.index(full)

    if call.flag("help"):
        return "".join(f"{name}\n" for name in names)
    wanted = call.names("h") or columns.partition("|")[0].split()
    keys = call.names("s")
    if len(wanted) + len(keys) > COLUMNS_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a request can name at most {COLUMNS_MAX} columns")
    header = [name for each in wanted for name in ([n for n in names if glob_matches(each, n)] or [each])]
    positions = {name: position(name) for name in header}
    for key in reversed(keys):
        at = position(key.removesuffix(":desc").removesuffix(":asc"))
        rows = sorted(rows, key=partial(_sort_key, at), reverse=key.endswith(":desc"))
    unit = call.options.choice("bytes", ("", *_UNITS, *"kmgtp"), "")
    cells = [[_cell(row[at], unit) for at in positions.values()] for row in rows]
    if call.options.choice("format", ("json", "yaml", "text", "txt"), "text") in ("json", "yaml"):  # JSON is YAML.
        return [dict(zip(positions, row, strict=True)) for row in cells]
    lines = [[*positions]] * call.flag("v") + [[each or "" for each in row] for row in cells]
    widths = [min(max(map(len, column)), PADDED_WIDTH_MAX) for column in zip(*lines, strict=True)]
    return "".join(" ".join(map(str.ljust, row, widths)).rstrip() + "\n" for row in lines)


def _time(call: Call) -> tuple[int, str]:
    return call.wall_ms() // 1000, f"{datetime.fromtimestamp(call.wall_ms() // 1000, UTC):%H:%M:%S}"


def _size(keys: list[bytes], headers: dict[bytes, Header]) -> tuple[int | None, _Bytes | None]:
    """Returns the number and the size of the documents in some shards, or None if a shard is unavailable."""
    if any(key not in headers for key in keys):
        return None, None
    return sum(headers[key].documents for key in keys), _Bytes(sum(headers[key].size_bytes for key in keys))


class CatApi:
    """Lists indexes, shards, aliases, templates and nodes."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, reads: RecordReads, nodes: Nodes) -> None:
        self._catalog = catalog
        self._reads = reads
        self._nodes = nodes
        self._paths: list[str] = []
        rest.add_operation("cat.help", "GET", "/_cat", self.cat_help, "")
        for name, parameter, handler, own in (
            ("aliases", "name", self.cat_aliases, ""),
            ("cluster_manager", "", self.cat_manager, ""),
            ("count", "index", self.cat_count, ""),
            ("health", "", self.cat_health, ""),
            ("indices", "index", self.cat_indices, "health"),
            ("master", "", self.cat_manager, ""),
            ("nodes", "", self.cat_nodes, "full_id"),
            ("plugins", "", self.cat_plugins, ""),
            ("shards", "index", self.cat_shards, ""),
            ("templates", "name", self.cat_templates, ""),
        ):
            paths = f"/_cat/{name} /_cat/{name}/{{{parameter}}}" if parameter else f"/_cat/{name}"
            methods = "GET POST" if name == "count" else "GET"
            rest.add_operation(f"cat.{name}", methods, paths, handler, f"h help s v {own}")
            self._paths += paths.split()

    async def cat_help(self, call: Call) -> str:
        return "".join(f"{line}\n" for line in ("=^.^=", *self._paths))

    async def cat_indices(self, call: Call, index: str = "") -> Any:
        found = await find_indexes(self._catalog, call, index)
        live = await self._nodes.live()
        rows = []
        wanted = call.options.choice("health", ("", *STATUSES), "")
        replicas = self._nodes.copies() - 1
        headers = await self._reads.available_headers(key for each in found for key in each.shard_keys)
        for each in found:
            if wanted in ("", health := self._nodes.health([each], live).status):
                count, size = _size(each.shard_keys, headers)
                created = datetime.fromtimestamp(each.created_ms / 1000, UTC).isoformat(timespec="milliseconds")
                names = health, "close" if each.is_closed else "open", each.name, each.uuid
                times = each.created_ms, created.replace("+00:00", "Z")
                rows.append((*names, len(each.shard_keys), replicas, count, 0, size, size, *times))
        columns = "health status index uuid pri rep docs.count docs.deleted store.size pri.store.size"
        return _table(call, f"{columns} | creation.date creation.date.string", rows)

    async def cat_shards(self, call: Call, index: str = "") -> Any:
        """Lists the copies of each shard on the live members, all with the sizes of one copy."""
        found = await find_indexes(self._catalog, call, index)
        live = await self._nodes.live()
        rows = []
        headers = await self._reads.available_headers(key for each in found for key in each.shard_keys)
        for each in found:
            for number, key in enumerate(each.shard_keys):
                holders = [node for node in live if node.holds(key)]
                leader = self._nodes.leader(key, live)
                for node in sorted(holders, key=lambda node: node.member.id != leader):
                    copy = each.name, number, "p" if node.member.id == leader else "r", "STARTED"
                    host = node.member.peer_address.rpartition(":")[0]
                    rows.append((*copy, *_size([key], headers), host, node.member.name, node.id, None))
        return _table(call, "index shard prirep state docs store ip node | id unassigned.reason", rows)

    async def cat_count(self, call: Call, index: str = "") -> Any:
        targets = (await self._catalog.read()).resolve(index, call.caller, "read", call.expansion())
        if any(each.filter for each in targets):
            raise unsupported("[_cat/count] of a filtered alias, which [_count] can count,")
        found = [each.entry for each in targets if not each.entry.is_closed]
        headers = await self._reads.headers(key for each in found for key in each.shard_keys)
        return _table(call, "epoch timestamp count", [(*_time(call), sum(each.documents for each in headers.values()))])

    async def cat_aliases(self, call: Call, name: str = "*") -> Any:
        rows = []
        patterns = split_patterns(name)
        for each in await find_indexes(self._catalog, call, ""):
            for alias in select_aliases(patterns, each.aliases):
                definition = each.aliases[alias]
                is_write_index = _cell(definition.get("is_write_index", "-"), "")
                rows.append((alias, each.name, "*" if "filter" in definition else "-", "-", "-", is_write_index))
        return _table(call, "alias index filter routing.index routing.search is_write_index", sorted(rows))

    async def cat_health(self, call: Call) -> Any:
        live = await self._nodes.live()
        health = self._nodes.health(await find_indexes(self._catalog, call, ""), live)
        row = (*_time(call), CLUSTER_NAME, health.status, len(live), len(live), True, health.active, health.primaries)
        columns = "epoch timestamp cluster status node.total node.data discovered_cluster_manager shards pri relo init"
        columns += " unassign pending_tasks max_task_wait_time active_shards_percent"
        return _table(
            call, columns, [(*row, health.relocating, 0, health.unassigned, 0, "-", f"{active_percent(health):.1f}%")]
        )

    async def cat_nodes(self, call: Call) -> Any:
        rows = []
        version = call.elasticsearch_version or API_VERSION
        for node in await self._nodes.live():
            host, _, port = node.member.peer_address.rpartition(":")
            mark = "*" if node.member.id == self._nodes.manager() else "-"
            node_id = node.id if call.flag("full_id") else node.id[:4]
            rows.append((host, "dm", mark, node.member.name, node_id, int(port), node.address, version, mark))
        return _table(call, "ip node.role cluster_manager name | id port http_address version master", rows)

    async def cat_manager(self, call: Call) -> Any:
        rows = [("-", "-", "-", "-")]
        for node in await self._nodes.live():
            if node.member.id == self._nodes.manager():
                host = node.member.peer_address.rpartition(":")[0]
                rows = [(node.id, host, host, node.member.name)]
        return _table(call, "id host ip node", rows)

    async def cat_plugins(self, call: Call) -> Any:
        return _table(call, "name component version", [])

    async def cat_templates(self, call: Call, name: str = "*") -> Any:
        call.caller.require("read", None)
        catalog = await self._catalog.read()
        rows = [
            (
                key,
                f"[{', '.join(each['index_patterns'])}]",
                each.get("order", each.get("priority")),
                str(each.get("version", "")),
                "" if kind == "_template" else f"[{', '.join(each.get('composed_of', ()))}]",
            )
            for kind in ("_template", "_index_template")
            for key, each in stored_templates(catalog, kind, name).items()
        ]
        return _table(call, "name index_patterns order version composed_of", rows)
