"""The APIs for indexes, and their mappings and settings."""

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.api.descriptions import encode_definitions, find_indexes, select_settings, settings_of
from services.search.api.name_patterns import split_patterns
from services.search.api.rest import ACKNOWLEDGED, Call, RestApi
from services.search.api.url_parameters import EXPANSION_PARAMETERS
from services.search.catalog.cluster_settings import require_explicit_names
from services.search.catalog.model import BLOCKS, Catalog, Expansion, Index, index_not_found, is_changed
from services.search.catalog.store import BLOCK_DELAY_S, CatalogStore
from services.search.catalog.validation import ChangeSize
from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analyze_api import analyze
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import check_fixed_settings, default_settings, merge_settings
from services.search.options import Options, matches_any

# OpenSearch's defaults for the index expression of each kind of change.
_DELETE = Expansion(aliases=False, is_strict=True)
_OPEN_OR_CLOSE = Expansion(is_strict=True)
_REDEFINE = Expansion(allow_none=False, is_strict=True)
_SHARDS_ACKNOWLEDGED: dict[str, Any] = {"acknowledged": True, "shards_acknowledged": True}
_CLOCK_RATE_MARGIN = 1.1
"""The factor by which a wait is extended, because the clocks of other nodes can run more slowly."""


class IndexApi:
    """Converts requests to reads and changes of the catalog."""

    def __init__(self, rest: RestApi, catalog: CatalogStore) -> None:
        self._catalog = catalog
        add = rest.add_operation
        rendering = "flat_settings include_defaults"
        add("indices.create", "PUT", "/{index}", self.create_index)
        add("indices.get", "GET", "/{index}", self.get_index, rendering)
        add("indices.delete", "DELETE", "/{index}", self.delete_index, EXPANSION_PARAMETERS)
        add("indices.close", "POST", "/{index}/_close", self.close_index, EXPANSION_PARAMETERS)
        add("indices.open", "POST", "/{index}/_open", self.open_index, EXPANSION_PARAMETERS)
        add("indices.add_block", "PUT", "/{index}/_block/{name}", self.add_block, EXPANSION_PARAMETERS)
        add("indices.analyze", "GET POST", "/_analyze /{index}/_analyze", self.analyze)
        add("indices.get_data_stream", "GET", "/_data_stream /_data_stream/{name}", self.get_data_stream)

        paths = "/{index}/_mapping /{index}/_mappings"
        add("indices.put_mapping", "PUT POST", paths, self.put_mapping, f"{EXPANSION_PARAMETERS} include_type_name")
        paths = "/_mapping /_mappings /{index}/_mapping /{index}/_mappings /{index}/_mapping/_all"
        add("indices.get_mapping", "GET", paths, self.get_mapping)
        paths = "/_mapping/field/{name} /{index}/_mapping/field/{name}"
        add("indices.get_field_mapping", "GET", paths, self.get_field_mapping)

        add("indices.put_settings", "PUT", "/_settings /{index}/_settings", self.put_settings, EXPANSION_PARAMETERS)
        paths = "/_settings /_settings/{name} /{index}/_settings /{index}/_settings/{name}"
        add("indices.get_settings", "GET", paths, self.get_settings, rendering)

    async def create_index(self, call: Call, index: str) -> Any:
        call.caller.require("admin", index)
        await self._catalog.create(index, call.json(), call.caller)
        return _SHARDS_ACKNOWLEDGED | {"index": index}

    async def get_index(self, call: Call, index: str) -> Any:
        indexes = await find_indexes(self._catalog, call, index)
        return await encode_definitions(call, ((entry.name, _describe_index(call, entry)) for entry in indexes))

    async def delete_index(self, call: Call, index: str) -> Any:
        if call.json():
            raise SearchError(ILLEGAL_ARGUMENT, "deleting an index takes no body; [_delete_by_query] deletes documents")

        async def edit(catalog: Catalog) -> None:
            require_explicit_names(catalog, index, self._catalog.cluster_defaults)
            for target in catalog.resolve(index, call.caller, "admin", call.expansion(_DELETE)):
                del catalog.indexes[target.entry.name]

        await self._catalog.change(edit)
        return ACKNOWLEDGED

    async def close_index(self, call: Call, index: str) -> Any:
        names = await self._edit_indexes(call, index, _OPEN_OR_CLOSE, lambda entry: replace(entry, is_closed=True))
        return _SHARDS_ACKNOWLEDGED | {"indices": {name: {"closed": True} for name in names}}

    async def open_index(self, call: Call, index: str) -> Any:
        await self._edit_indexes(call, index, _OPEN_OR_CLOSE, lambda entry: replace(entry, is_closed=False))
        return _SHARDS_ACKNOWLEDGED

    async def add_block(self, call: Call, index: str, name: str) -> Any:
        if name not in BLOCKS:
            raise unsupported(f"the block [{name}]")

        def block(entry: Index) -> Index:
            return replace(entry, settings=merge_settings(entry.settings, {f"blocks.{name}": True}))

        blocked = await self._edit_indexes(call, index, _OPEN_OR_CLOSE, block)
        await asyncio.sleep(BLOCK_DELAY_S * _CLOCK_RATE_MARGIN)
        return _SHARDS_ACKNOWLEDGED | {"indices": [{"name": index_name, "blocked": True} for index_name in blocked]}

    async def analyze(self, call: Call, index: str = "") -> Any:
        budget = self._catalog.budget()
        if index:
            catalog = await self._catalog.read()
            entry = catalog.single(index, call.caller, "read")
            if entry is None:
                raise index_not_found(index)
            mapping = await self._catalog.mapping(entry, budget)
        else:
            call.caller.require("read", None)
            mapping = Mapping({}, {})
        # A short request can define a costly analyzer.
        return await budget.run_in_thread(partial(analyze, mapping, call.json()))

    async def get_data_stream(self, call: Call, name: str = "*") -> Any:
        """No data stream can be created, but clients check whether the target of a copy is one."""
        literals = [entry for entry in name.split(",") if "*" not in entry and entry != "_all"]
        if literals and literals[0]:
            raise index_not_found(literals[0])
        return {"data_streams": []}

    async def get_mapping(self, call: Call, index: str = "") -> Any:
        indexes = await find_indexes(self._catalog, call, index)
        return await encode_definitions(call, ((entry.name, {"mappings": entry.mappings}) for entry in indexes))

    async def get_field_mapping(self, call: Call, name: str, index: str = "") -> Any:
        patterns = split_patterns(name)
        budget = self._catalog.budget()
        response: dict[str, msgspec.Raw] = {}
        for entry in await find_indexes(self._catalog, call, index):
            fields = await budget.run(partial(_field_mappings, entry, patterns), [entry])
            response |= await encode_definitions(call, [(entry.name, {"mappings": fields})])
        return response

    async def put_mapping(self, call: Call, index: str) -> Any:
        is_typed = call.flag("include_type_name")
        if is_typed and not call.elasticsearch_version:
            raise unsupported("the parameter [include_type_name]")
        body = call.json()

        def merge(entry: Index) -> Index:
            mapping = self._catalog.cached_mapping(entry) or Mapping(entry.settings, entry.mappings)
            definition = body
            if is_typed and body.keys() == {"_doc"}:
                definition = Options("_doc", body["_doc"]).unread
            return replace(entry, mappings=mapping.merged(definition).definition)

        await self._edit_indexes(call, index, _REDEFINE, merge, body)
        return ACKNOWLEDGED

    async def get_settings(self, call: Call, index: str = "", name: str = "_all") -> Any:
        budget = self._catalog.budget()
        response: dict[str, msgspec.Raw] = {}
        for entry in await find_indexes(self._catalog, call, index):
            sections = await budget.run(partial(_settings_sections, call, entry, name), [entry.settings])
            if any(sections.values()):
                response |= await encode_definitions(call, [(entry.name, sections)])
        return response

    async def put_settings(self, call: Call, index: str = "") -> Any:
        body = call.json()

        def merge(entry: Index) -> Index:
            settings = merge_settings(entry.settings, body.get("settings", body), static=entry.is_closed)
            check_fixed_settings(entry.settings, settings)
            return replace(entry, settings=Mapping(settings, entry.mappings).settings)

        await self._edit_indexes(call, index, _REDEFINE, merge, body)
        return ACKNOWLEDGED

    async def _edit_indexes(
        self, call: Call, expression: str, default: Expansion, edit: Callable[[Index], Index], body: object = None
    ) -> list[str]:
        """Changes the selected indexes atomically, and returns their names.

        `edit` can run in a thread. `body` is the part of the request that it reads.
        """
        budget = self._catalog.budget()
        names: list[str] = []

        def edit_if_changed(index: Index) -> Index | None:
            edited = edit(index)
            return edited if is_changed(index, edited) else None

        async def edit_catalog(catalog: Catalog) -> None:
            if default is _OPEN_OR_CLOSE:
                require_explicit_names(catalog, expression, self._catalog.cluster_defaults)
            size = ChangeSize()  # An oversized change fails before the remaining indexes are processed.
            names.clear()  # A conflict repeats this function.
            for index, _ in catalog.resolve(expression, call.caller, "admin", call.expansion(default)):
                names.append(index.name)
                edited = await budget.run(partial(edit_if_changed, index), [index, body])
                if edited is not None:
                    size.add(index.name, edited)
                    catalog.indexes[index.name] = edited
                await asyncio.sleep(0)

        await self._catalog.change(edit_catalog)
        return names


def _describe_index(call: Call, index: Index) -> dict[str, Any]:
    return {"aliases": index.aliases, "mappings": index.mappings, **_settings_sections(call, index, "_all")}


def _settings_sections(call: Call, index: Index, names: str) -> dict[str, Any]:
    sections = {"settings": settings_of(call, index, names)}
    if call.flag("include_defaults"):
        sections["defaults"] = select_settings(call, default_settings(index.settings), names)
    return sections


def _field_mappings(index: Index, patterns: list[str]) -> dict[str, Any]:
    mappings = {}
    for name, field in until_deadline(_leaves(index.mappings)):
        if matches_any(patterns, name):
            short_name = name.rpartition(".")[2]
            mappings[name] = {"full_name": name, "mapping": {short_name: field}}
    return mappings


def _leaves(definition: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yields the full name and the definition of each field and multi-field that is not an object."""
    for section in ("properties", "fields"):
        for name, field in definition.get(section, {}).items():
            if field.get("type", "object") not in ("object", "nested"):
                yield prefix + name, field
            yield from _leaves(field, f"{prefix}{name}.")
