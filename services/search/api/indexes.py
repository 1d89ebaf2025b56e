"""The APIs for indexes, mappings, settings, aliases, templates and the state of the cluster."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from services.search.api.alias_actions import AliasActions, select_aliases
from services.search.api.rest import ACKNOWLEDGED, EXPANSION_PARAMETERS, Call, RestApi
from services.search.catalog import Catalog, Expansion, Index, index_not_found
from services.search.catalog_store import ALIASES_MAX, CatalogStore, ChangeSize, build_index, is_changed, validate_name
from services.search.documents import DocumentStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.feeder import Feeder
from services.search.mapping.analyze_api import analyze
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import merge_settings
from services.search.options import Options, as_list, glob_matches

API_VERSION = "3.5.0"
# OpenSearch's defaults for the index expression of each kind of change.
_DELETE = Expansion(aliases=False, is_strict=True)
_OPEN_OR_CLOSE = Expansion(is_strict=True)
_REDEFINE = Expansion(allow_none=False, is_strict=True)


def _settings(index: Index) -> Any:
    return {
        "index": index.settings
        | {"uuid": index.uuid, "provided_name": index.name, "creation_date": str(index.created_ms)}
    }


async def _with_state(index: Index, *, is_closed: bool) -> Index:
    return replace(index, is_closed=is_closed)


class IndexApi:
    """Converts requests to reads and changes of the catalog."""

    def __init__(
        self,
        rest: RestApi,
        catalog: CatalogStore,
        documents: DocumentStore,
        feeder: Feeder,
        health: Callable[[list[Index]], dict[str, Any]],
    ) -> None:
        self._catalog = catalog
        self._documents = documents
        self._feeder = feeder
        self._health = health
        alias = "/{index}/_alias/{name} /{index}/_aliases/{name}"
        aliases = "/_alias /_aliases /_alias/{name} /{index}/_alias /{index}/_alias/{name}"
        for name, methods, templates, handler in (
            ("info", "GET", "/", self.info),
            ("cluster.health", "GET", "/_cluster/health /_cluster/health/{index}", self.health),
            ("cluster.state", "GET", "/_cluster/state/metadata /_cluster/state/metadata/{index}", self.metadata),
            ("indices.stats", "GET", "/_stats /_stats/{name} /{index}/_stats /{index}/_stats/{name}", self.stats),
            ("indices.create", "PUT", "/{index}", self.create_index),
            ("indices.get", "GET", "/{index}", self.get_index),
            ("indices.analyze", "GET POST", "/_analyze /{index}/_analyze", self.analyze),
            ("indices.get_mapping", "GET", "/_mapping /{index}/_mapping", self.get_mapping),
            ("indices.get_settings", "GET", "/_settings /{index}/_settings", self.get_settings),
            ("indices.get_alias", "GET", aliases, self.get_alias),
            ("indices.put_alias", "PUT POST", alias, self.put_alias),
            ("indices.delete_alias", "DELETE", alias, self.delete_alias),
            ("indices.update_aliases", "POST", "/_aliases", self.update_aliases),
        ):
            rest.add_operation(name, methods, templates, handler)
        rest.add_operation("indices.refresh", "GET POST", "/_refresh /{index}/_refresh", self.refresh, is_write=True)
        rest.add_operation("indices.delete", "DELETE", "/{index}", self.delete_index, EXPANSION_PARAMETERS)
        rest.add_operation("indices.close", "POST", "/{index}/_close", self.close_index, EXPANSION_PARAMETERS)
        rest.add_operation("indices.open", "POST", "/{index}/_open", self.open_index, EXPANSION_PARAMETERS)
        rest.add_operation(
            "indices.put_mapping", "PUT POST", "/{index}/_mapping", self.put_mapping, EXPANSION_PARAMETERS
        )
        rest.add_operation(
            "indices.put_settings", "PUT", "/_settings /{index}/_settings", self.put_settings, EXPANSION_PARAMETERS
        )
        rest.add_operation("cat.indices", "GET", "/_cat/indices /_cat/indices/{index}", self.cat_indices, "h v")
        for kind in ("_template", "_index_template"):
            _TemplateApi(rest, catalog, kind)

    async def _find(self, call: Call, expression: str) -> list[Index]:
        targets = (await self._catalog.read()).resolve(expression, call.caller, "read", call.expansion())
        return [each.entry.without_denied_aliases(call.caller, "read") for each in targets]

    async def _edit(
        self, call: Call, expression: str, default: Expansion, edit: Callable[[Index], Awaitable[Index]]
    ) -> Any:
        async def edit_all(catalog: Catalog) -> None:
            size = ChangeSize()  # An oversized change fails before the remaining indexes are processed.
            for index, _ in catalog.resolve(expression, call.caller, "admin", call.expansion(default)):
                if is_changed(index, edited := await edit(index)):
                    size.add(index.name, edited)
                    catalog.indexes[index.name] = edited

        await self._catalog.change(edit_all)
        return ACKNOWLEDGED

    async def _redefine(self, call: Call, expression: str, edit: Callable[[Index, dict[str, Any]], Index]) -> Any:
        """Applies the request's body to each index. `edit` can run in a thread."""
        body, budget = call.json(), self._catalog.budget()
        return await self._edit(
            call, expression, _REDEFINE, lambda index: budget.run(partial(edit, index, body), [index, body])
        )

    async def info(self, call: Call) -> Any:
        return {"cluster_name": "orrery", "version": {"distribution": "opensearch", "number": API_VERSION}}

    async def health(self, call: Call, index: str = "") -> Any:
        return self._health(await self._find(call, index))

    async def metadata(self, call: Call, index: str = "") -> Any:
        indexes = {
            each.name: {
                "state": "close" if each.is_closed else "open",
                "settings": _settings(each),
                "mappings": {"_doc": each.mappings} if each.mappings else {},
                "aliases": [*each.aliases],
            }
            for each in await self._find(call, index)
        }
        return {"metadata": {"indices": indexes}}

    async def stats(self, call: Call, index: str = "", name: str = "_all") -> Any:
        """Returns the number and size of the documents. `total` equals `primaries`, because it counts one replica."""
        metrics = ["docs", "store"] if name == "_all" else sorted(set(name.split(",")))
        if unknown := set(metrics) - {"docs", "store"}:
            raise unsupported(f"the metric [{min(unknown)}]")

        def summary(keys: list[bytes]) -> dict[str, Any]:
            headers = [self._feeder.records(key).header(key) for key in keys]
            values = {
                "docs": {"count": sum(each.documents for each in headers)},
                "store": {"size_in_bytes": sum(each.size_bytes for each in headers)},
            }
            return {copy: {metric: values[metric] for metric in metrics} for copy in ("primaries", "total")}

        found = [each for each in await self._find(call, index) if not each.is_closed]
        keys = [key for each in found for key in each.shard_keys]
        await self._documents.read_barrier(keys)  # Curator deletes the indexes that are reported as empty.
        return {
            "_shards": {"total": len(keys), "successful": len(keys), "failed": 0},
            "_all": summary(keys),
            "indices": {each.name: {"uuid": each.uuid, **summary(each.shard_keys)} for each in found},
        }

    async def cat_indices(self, call: Call, index: str = "") -> Any:
        rows, columns = [], ["health", "status", "index", "uuid", "pri", "docs.count", "store.size"]
        if not set(selected := call.names("h") or columns) <= set(columns):
            raise unsupported(f"a column other than {columns}")
        for each in await self._find(call, index):
            headers = [self._feeder.records(key).header(key) for key in each.shard_keys]
            values = [
                self._health([each])["status"],
                "close" if each.is_closed else "open",
                each.name,
                each.uuid,
                len(headers),
            ]
            values += [sum(own.documents for own in headers), f"{sum(own.size_bytes for own in headers)}b"]
            rows.append({name: str(values[columns.index(name)]) for name in selected})
        if call.options.text("format", "") == "json":
            return rows
        return "".join(
            " ".join(line) + "\n" for line in [selected] * call.flag("v") + [[*row.values()] for row in rows]
        )

    async def create_index(self, call: Call, index: str) -> Any:
        call.caller.require("admin", index)
        await self._catalog.create(index, call.json(), call.caller)
        return {"acknowledged": True, "shards_acknowledged": True, "index": index}

    async def get_index(self, call: Call, index: str) -> Any:
        found = await self._find(call, index)
        return {
            each.name: {"aliases": each.aliases, "mappings": each.mappings, "settings": _settings(each)}
            for each in found
        }

    async def delete_index(self, call: Call, index: str) -> Any:
        async def edit(catalog: Catalog) -> None:
            for each, _ in catalog.resolve(index, call.caller, "admin", call.expansion(_DELETE)):
                del catalog.indexes[each.name]

        if call.json():
            raise SearchError(ILLEGAL_ARGUMENT, "deleting an index takes no body; [_delete_by_query] deletes documents")
        await self._catalog.change(edit)
        return ACKNOWLEDGED

    async def close_index(self, call: Call, index: str) -> Any:
        return await self._edit(call, index, _OPEN_OR_CLOSE, partial(_with_state, is_closed=True))

    async def open_index(self, call: Call, index: str) -> Any:
        return await self._edit(call, index, _OPEN_OR_CLOSE, partial(_with_state, is_closed=False))

    async def refresh(self, call: Call, index: str = "") -> Any:
        targets = (await self._catalog.read()).resolve(index, call.caller, "write", call.expansion())
        keys = [key for each in targets for key in each.entry.shard_keys]
        failed = await self._documents.refresh(keys)
        call.status = 503 if failed else 200
        return {"_shards": {"total": len(keys), "successful": len(keys) - failed, "failed": failed}}

    async def analyze(self, call: Call, index: str = "") -> Any:
        if not index:
            call.caller.require("read", None)
            return analyze(Mapping({}, {}), call.json())
        if (found := (await self._catalog.read()).single(index, call.caller, "read")) is None:
            raise index_not_found(index)
        return analyze(await self._catalog.mapping(found), call.json())

    async def get_mapping(self, call: Call, index: str = "") -> Any:
        return {each.name: {"mappings": each.mappings} for each in await self._find(call, index)}

    async def put_mapping(self, call: Call, index: str) -> Any:
        def edit(each: Index, body: dict[str, Any]) -> Index:
            mapping = self._catalog.cached_mapping(each) or Mapping(each.settings, each.mappings)
            return replace(each, mappings=mapping.merged(body).definition)

        return await self._redefine(call, index, edit)

    async def get_settings(self, call: Call, index: str = "") -> Any:
        return {each.name: {"settings": _settings(each)} for each in await self._find(call, index)}

    async def put_settings(self, call: Call, index: str = "") -> Any:
        def edit(each: Index, body: dict[str, Any]) -> Index:
            settings = merge_settings(each.settings, body.get("settings", body), static=each.is_closed)
            if settings["number_of_shards"] != each.settings["number_of_shards"]:
                raise SearchError(ILLEGAL_ARGUMENT, "the setting [index.number_of_shards] cannot be changed")
            return replace(each, settings=Mapping(settings, each.mappings).settings)

        return await self._redefine(call, index, edit)

    async def get_alias(self, call: Call, index: str = "", name: str = "") -> Any:
        found, patterns = {}, (name or "*").split(",")
        for each in await self._find(call, index):
            if (selected := select_aliases(patterns, each.aliases)) or not name:
                found[each.name] = {"aliases": {key: body for key, body in each.aliases.items() if key in selected}}
        if name and not found and "*" not in name:
            call.status = 404
            return {"error": f"alias [{name}] missing", "status": 404}
        return found

    async def put_alias(self, call: Call, index: str, name: str) -> Any:
        body, target = call.json(), {"index": index, "alias": name}
        for key in ("index", "indices", "alias", "aliases"):
            if body.get(key) not in (None, target.get(key)):
                raise SearchError(ILLEGAL_ARGUMENT, f"[{key}] in the body conflicts with the path")
        return await self._change_aliases(call, [{"add": body | target}])

    async def delete_alias(self, call: Call, index: str, name: str) -> Any:
        return await self._change_aliases(call, [{"remove": {"index": index, "aliases": name.split(",")}}])

    async def update_aliases(self, call: Call) -> Any:
        (body := Options("aliases", call.json())).finish("actions")
        return await self._change_aliases(call, as_list(body.get("actions")))

    async def _change_aliases(self, call: Call, actions: list[Any]) -> Any:
        """Applies the actions atomically."""
        if not 0 < len(actions) <= ALIASES_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a request requires 1 to {ALIASES_MAX} alias actions")
        await self._catalog.change(lambda catalog: AliasActions(call, self._catalog, catalog).apply(actions))
        return ACKNOWLEDGED


class _TemplateApi:
    """The legacy (`_template`) or composable (`_index_template`) templates."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, kind: str) -> None:
        self._catalog = catalog
        self._prefix = f"{kind}/"
        self._is_legacy = kind == "_template"
        rest.add_operation(f"indices.get{kind}", "GET", f"/{kind} /{kind}/{{name}}", self.get_template)
        rest.add_operation(f"indices.put{kind}", "PUT POST", f"/{kind}/{{name}}", self.put_template, "create")
        rest.add_operation(f"indices.delete{kind}", "DELETE", f"/{kind}/{{name}}", self.delete_template)

    def _find(self, catalog: Catalog, name: str) -> dict[str, Any]:
        found = {
            key.removeprefix(self._prefix): each
            for key, each in catalog.templates.items()
            if glob_matches(self._prefix + name, key)
        }
        if not found and "*" not in name:
            raise SearchError("index_template_missing_exception", f"index_template [{name}] missing", 404)
        return found

    async def get_template(self, call: Call, name: str = "*") -> Any:
        call.caller.require("read", None)
        found = self._find(await self._catalog.read(), name)
        return (
            found
            if self._is_legacy
            else {"index_templates": [{"name": key, "index_template": each} for key, each in found.items()]}
        )

    async def put_template(self, call: Call, name: str) -> Any:
        call.caller.require("admin", None)
        validate_name(name, "template")
        options = Options("template", call.json())
        template: dict[str, Any] = {"index_patterns": options.texts("index_patterns")}
        if not template["index_patterns"]:
            raise options.error("requires [index_patterns]")
        if self._is_legacy:
            layer = {key: options.object(key) for key in ("settings", "mappings", "aliases")}
            template |= {"order": options.integer("order", 0, -(2**31)), **layer}
        else:
            layer = options.object("template")
            template |= {"priority": options.integer("priority", 0), "template": layer}
        options.finish("version", "_meta")
        await self._catalog.budget().run(partial(build_index, "template", [layer]), [layer])

        async def edit(catalog: Catalog) -> None:
            if call.flag("create") and self._prefix + name in catalog.templates:
                raise SearchError(ILLEGAL_ARGUMENT, f"index template [{name}] already exists")
            catalog.templates[self._prefix + name] = template | options.unread

        await self._catalog.change(edit)
        return ACKNOWLEDGED

    async def delete_template(self, call: Call, name: str) -> Any:
        async def edit(catalog: Catalog) -> None:
            for key in self._find(catalog, name):
                del catalog.templates[self._prefix + key]

        call.caller.require("admin", None)
        await self._catalog.change(edit)
        return ACKNOWLEDGED
