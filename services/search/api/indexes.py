"""The APIs for indexes, mappings, settings, aliases, templates and the state of the cluster."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from services.search.api.rest import ACKNOWLEDGED, Call, RestApi
from services.search.catalog import Catalog, Expansion, Index, index_not_found
from services.search.catalog_store import ALIASES_MAX, CatalogStore, alias_definition, build_index, validate_name
from services.search.documents import DocumentStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.feeder import Feeder
from services.search.mapping.analyze_api import analyze
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import merge_settings
from services.search.options import Options, as_list, glob_matches

API_VERSION = "3.5.0"


def _matches(patterns: str, name: str) -> bool:
    return any(each == "_all" or glob_matches(each, name) for each in patterns.split(","))


def _aliases_not_found(reason: str) -> SearchError:
    return SearchError("aliases_not_found_exception", reason, 404)


def _settings(index: Index) -> Any:
    return {
        "index": index.settings
        | {"uuid": index.uuid, "provided_name": index.name, "creation_date": str(index.created_ms)}
    }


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
        for methods, templates, operation in (
            ("GET", "/", self.info),
            ("GET", "/_cluster/health /_cluster/health/{index}", self.health),
            ("GET", "/_cluster/state/metadata /_cluster/state/metadata/{index}", self.metadata),
            ("PUT", "/{index}", self.create_index),
            ("GET", "/{index}", self.get_index),
            ("DELETE", "/{index}", self.delete_index),
            ("POST", "/{index}/_close", self.close_index),
            ("POST", "/{index}/_open", self.open_index),
            ("GET POST", "/_refresh /{index}/_refresh", self.refresh),
            ("GET POST", "/_analyze /{index}/_analyze", self.analyze),
            ("GET", "/_mapping /{index}/_mapping", self.get_mapping),
            ("PUT POST", "/{index}/_mapping", self.put_mapping),
            ("GET", "/_settings /{index}/_settings", self.get_settings),
            ("PUT", "/_settings /{index}/_settings", self.put_settings),
            ("GET", "/_alias /_aliases /_alias/{name} /{index}/_alias /{index}/_alias/{name}", self.get_alias),
            ("PUT POST", alias, self.put_alias),
            ("DELETE", alias, self.delete_alias),
            ("POST", "/_aliases", self.update_aliases),
        ):
            rest.add(methods, templates, operation)
        rest.add("GET", "/_cat/indices /_cat/indices/{index}", self.cat_indices, "h v")
        for kind in ("_template", "_index_template"):
            _TemplateApi(rest, catalog, kind)

    async def _find(self, call: Call, expression: str) -> list[Index]:
        targets = (await self._catalog.read()).resolve(expression, call.caller, "read", call.expansion())
        return [each.entry for each in targets]

    async def _edit(self, call: Call, expression: str, edit: Callable[[Index], Index]) -> Any:
        def edit_all(catalog: Catalog) -> None:
            for index, _ in catalog.resolve(expression, call.caller, "admin", call.expansion()):
                catalog.indexes[index.name] = edit(index)

        await self._catalog.change(edit_all)
        return ACKNOWLEDGED

    async def info(self, call: Call) -> Any:
        return {"cluster_name": "orrery", "version": {"distribution": "opensearch", "number": API_VERSION}}

    async def health(self, call: Call, index: str = "") -> Any:
        return self._health(await self._find(call, index))

    async def metadata(self, call: Call, index: str = "") -> Any:
        found = await self._find(call, index)
        return {
            "metadata": {"indices": {each.name: {"state": "close" if each.is_closed else "open"} for each in found}}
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
        def edit(catalog: Catalog) -> None:
            for each, _ in catalog.resolve(index, call.caller, "admin", call.expansion()._replace(aliases=False)):
                del catalog.indexes[each.name]

        if call.json():
            raise SearchError(ILLEGAL_ARGUMENT, "deleting an index takes no body; [_delete_by_query] deletes documents")
        await self._catalog.change(edit)
        return ACKNOWLEDGED

    async def close_index(self, call: Call, index: str) -> Any:
        return await self._edit(call, index, lambda each: replace(each, is_closed=True))

    async def open_index(self, call: Call, index: str) -> Any:
        return await self._edit(call, index, lambda each: replace(each, is_closed=False))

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
        return analyze(self._catalog.mapping(found), call.json())

    async def get_mapping(self, call: Call, index: str = "") -> Any:
        return {each.name: {"mappings": each.mappings} for each in await self._find(call, index)}

    async def put_mapping(self, call: Call, index: str) -> Any:
        body = call.json()
        return await self._edit(
            call, index, lambda each: replace(each, mappings=self._catalog.mapping(each).merged(body).definition)
        )

    async def get_settings(self, call: Call, index: str = "") -> Any:
        return {each.name: {"settings": _settings(each)} for each in await self._find(call, index)}

    async def put_settings(self, call: Call, index: str = "") -> Any:
        body = call.json()

        def edit(each: Index) -> Index:
            settings = merge_settings(each.settings, body.get("settings", body), static=each.is_closed)
            if settings["number_of_shards"] != each.settings["number_of_shards"]:
                raise SearchError(ILLEGAL_ARGUMENT, "the setting [index.number_of_shards] cannot be changed")
            return replace(each, settings=Mapping(settings, each.mappings).settings)

        return await self._edit(call, index, edit)

    async def get_alias(self, call: Call, index: str = "", name: str = "") -> Any:
        found = {}
        for each in await self._find(call, index):
            if (aliases := {key: body for key, body in each.aliases.items() if _matches(name or "*", key)}) or not name:
                found[each.name] = {"aliases": aliases}
        if name and not found and "*" not in name:
            call.status = 404
            return {"error": f"alias [{name}] missing", "status": 404}
        return found

    async def put_alias(self, call: Call, index: str, name: str) -> Any:
        return await self._change_aliases(call, [{"add": call.json() | {"index": index, "alias": name}}])

    async def delete_alias(self, call: Call, index: str, name: str) -> Any:
        return await self._change_aliases(call, [{"remove": {"index": index, "aliases": name.split(",")}}])

    async def update_aliases(self, call: Call) -> Any:
        return await self._change_aliases(call, as_list(call.json().get("actions")))

    async def _change_aliases(self, call: Call, actions: list[Any]) -> Any:
        """Applies the actions atomically. They select indexes and aliases in the catalog as it was before the first."""

        def edit(catalog: Catalog) -> None:
            before = replace(catalog, indexes=dict(catalog.indexes))
            if not sum(self._apply_alias_action(call, before, catalog, action) for action in actions):
                raise _aliases_not_found("none of the aliases to remove exists")

        if not 0 < len(actions) <= ALIASES_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a request requires 1 to {ALIASES_MAX} alias actions")
        await self._catalog.change(edit)
        return ACKNOWLEDGED

    def _apply_alias_action(self, call: Call, before: Catalog, catalog: Catalog, action: Any) -> bool:
        """Changes `catalog`. Returns False if the action finds no alias to remove and has no `must_exist`."""
        kind, body = Options("actions", action).only_entry()
        options = Options(kind, body)
        expression = ",".join(options.texts("index") + options.texts("indices"))
        names = options.texts("alias") + options.texts("aliases")
        if kind not in ("add", "remove") or not expression or not 0 < len(names) <= ALIASES_MAX:
            raise unsupported(f"the alias action [{kind}] with these options")
        is_effective, must_exist = kind == "add" or "must_exist" in options.unread, False
        if kind == "remove":
            must_exist = options.flag("must_exist")
            options.finish()
        for index, _ in before.resolve(expression, call.caller, "admin", Expansion(allow_none=False, aliases=False)):
            aliases = dict(catalog.indexes[index.name].aliases)
            for name in names:
                if kind == "add":
                    call.caller.require("admin", name)
                    aliases[name] = alias_definition(name, Options(kind, options.unread), self._catalog.mapping(index))
                    continue
                selected = [key for key in index.aliases if name == "_all" or glob_matches(name, key)]
                if must_exist and aliases.keys().isdisjoint(selected):
                    raise _aliases_not_found(f"aliases [{name}] missing in the index [{index.name}]")
                for key in selected:
                    aliases.pop(key, None)
                    is_effective = True
            catalog.indexes[index.name] = replace(index, aliases=aliases)
        return is_effective


class _TemplateApi:
    """The legacy (`_template`) or composable (`_index_template`) templates."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, kind: str) -> None:
        self._catalog = catalog
        self._prefix = f"{kind}/"
        self._is_legacy = kind == "_template"
        rest.add("GET", f"/{kind} /{kind}/{{name}}", self.get_template)
        rest.add("PUT POST", f"/{kind}/{{name}}", self.put_template, "create")
        rest.add("DELETE", f"/{kind}/{{name}}", self.delete_template)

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
        build_index("template", [layer])

        def edit(catalog: Catalog) -> None:
            if call.flag("create") and self._prefix + name in catalog.templates:
                raise SearchError(ILLEGAL_ARGUMENT, f"index template [{name}] already exists")
            catalog.templates[self._prefix + name] = template | options.unread

        await self._catalog.change(edit)
        return ACKNOWLEDGED

    async def delete_template(self, call: Call, name: str) -> Any:
        def edit(catalog: Catalog) -> None:
            for key in self._find(catalog, name):
                del catalog.templates[self._prefix + key]

        call.caller.require("admin", None)
        await self._catalog.change(edit)
        return ACKNOWLEDGED
