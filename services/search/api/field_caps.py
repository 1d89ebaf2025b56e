"""The `_field_caps` API, which merges the fields of several indexes."""

from collections.abc import Iterator
from functools import cache, partial
from typing import Any, NamedTuple

import msgspec

from services.search.api.rest import Call, RestApi
from services.search.api.search_runner import SEARCH, SearchRunner, open_targets
from services.search.catalog.model import Index
from services.search.catalog.store import CatalogStore
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import Options, as_text, check_patterns, matches_any
from services.search.result_size import ResultSize

_OBJECT_TYPES = ("object", "nested")
_NO_DOC_VALUES = (
    "text", "match_only_text", "search_as_you_type", "binary", "completion", "rank_features", "knn_vector",
)  # fmt: skip


class _Capability(NamedTuple):
    """The capabilities of one field in one index."""

    type: str
    searchable: bool = False
    aggregatable: bool = False
    meta: Any = None


_UNMAPPED = _Capability("unmapped")
_ByIndex = dict[str, _Capability]


class FieldCapsApi:
    """Reads the mappings in the catalog."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, runner: SearchRunner) -> None:
        self._catalog = catalog
        self._runner = runner
        paths = "/_field_caps /{index}/_field_caps"
        rest.add_operation("field_caps", "GET POST", paths, self.field_caps, "fields include_unmapped")

    async def field_caps(self, call: Call, index: str = "") -> Any:
        body = Options("field_caps", call.json())
        names = {*call.names("fields"), *check_patterns(body.texts("fields"))}
        index_filter = body.get("index_filter")
        body.finish()
        if not names:
            raise SearchError(ILLEGAL_ARGUMENT, "specified fields can't be null or empty")
        catalog = await self._catalog.read()
        indexes = [target.entry for target in open_targets(catalog, call.caller, index, call.expansion(SEARCH))]
        if index_filter is not None:
            indexes = [entry for entry in indexes if await self._has_match(call, entry.name, index_filter)]
        merge = partial(_merge, indexes, names, call.size, include_unmapped=call.flag("include_unmapped"))
        fields = await self._catalog.budget().run(merge, indexes)
        return {"indices": [entry.name for entry in indexes], "fields": fields}

    async def _has_match(self, call: Call, index: str, query: Any) -> bool:
        options = Options("parameters", {"allow_partial_search_results": False})
        _, page = await self._runner.start(call, index, {"query": query, "size": 0, "track_total_hits": 1}, options)
        return bool(page["hits"]["total"]["value"])


def _merge(indexes: list[Index], names: set[str], size: ResultSize, *, include_unmapped: bool) -> dict[str, Any]:
    """Returns the encoded description of each selected field, and counts them in `size`."""
    size.used_bytes = 0  # The step can be repeated.
    fields = _selected_fields(indexes, names)
    merged = {}
    for name in until_deadline(sorted(fields)):
        by_index = fields[name]
        if include_unmapped:
            by_index = {index.name: by_index.get(index.name, _UNMAPPED) for index in indexes}
        encoded = msgspec.json.encode(_describe_field(by_index))
        size.add(len(encoded))
        merged[name] = msgspec.Raw(encoded)
    return merged


def _selected_fields(indexes: list[Index], names: set[str]) -> dict[str, _ByIndex]:
    """Returns the fields that the names and patterns select, and their parent objects."""
    patterns = [name for name in names if "*" in name]

    @cache
    def is_selected(name: str) -> bool:
        check_deadline()
        return name in names or matches_any(patterns, name)

    fields: dict[str, _ByIndex] = {}
    for index in until_deadline(indexes):
        capabilities = _capabilities(index)
        for selected in filter(is_selected, capabilities):
            for name in (selected, *_parent_objects(selected, capabilities)):
                fields.setdefault(name, {})[index.name] = capabilities[name]
    return fields


def _parent_objects(name: str, capabilities: dict[str, _Capability]) -> Iterator[str]:
    while "." in name:
        name = name.rpartition(".")[0]
        if name in capabilities and capabilities[name].type in _OBJECT_TYPES:
            yield name


def _capabilities(index: Index) -> dict[str, _Capability]:
    """Returns the capabilities of all fields of an index. A field alias has those of its target."""
    capabilities = {"_id": _Capability("_id", searchable=True, aggregatable=True), "_source": _Capability("_source")}
    definitions = dict(_definitions(index.mappings))
    for name, definition in definitions.items():
        if definition.get("type") == "alias" and definition["path"] in definitions:
            capabilities[name] = _capability(definitions[definition["path"]])
        else:
            capabilities[name] = _capability(definition)
    return capabilities


def _definitions(parent: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the full name and the definition of each field and multi-field below `parent`."""
    children = parent.get("properties", {}) | parent.get("fields", {})
    for name, definition in children.items():
        yield prefix + name, definition
        yield from _definitions(definition, f"{prefix}{name}.")


def _capability(definition: dict[str, Any]) -> _Capability:
    field_type = definition.get("type", "object")
    if field_type in _OBJECT_TYPES:
        return _Capability(field_type)
    searchable = _is_set(definition, "index", default=field_type != "binary")
    if field_type == "text":
        aggregatable = _is_set(definition, "fielddata", default=False)
    else:
        aggregatable = _is_set(definition, "doc_values", default=field_type not in _NO_DOC_VALUES)
    return _Capability(field_type, searchable, aggregatable, definition.get("meta"))


def _is_set(definition: dict[str, Any], key: str, *, default: bool) -> bool:
    return str(definition.get(key, default)).lower() == "true"


def _describe_field(by_index: _ByIndex) -> dict[str, Any]:
    """Returns a description for each type that a field has in some index."""
    by_type: dict[str, _ByIndex] = {}
    for index, capability in by_index.items():
        by_type.setdefault(capability.type, {})[index] = capability
    has_several_types = len(by_type) > 1
    return {name: _describe_type(name, group, lists_indexes=has_several_types) for name, group in by_type.items()}


def _describe_type(field_type: str, by_index: _ByIndex, *, lists_indexes: bool) -> dict[str, Any]:
    """Merges the capabilities of the indexes in which a field has one type."""
    description: dict[str, Any] = {"type": field_type}
    if lists_indexes:
        description["indices"] = list(by_index)
    for key in ("searchable", "aggregatable"):
        lacking = [index for index, capability in by_index.items() if not getattr(capability, key)]
        description[key] = not lacking
        if 0 < len(lacking) < len(by_index):
            description[f"non_{key}_indices"] = lacking
    if meta := _merge_meta(by_index):
        description["meta"] = meta
    return description


def _merge_meta(by_index: _ByIndex) -> dict[str, list[str]]:
    """Returns the distinct values of each key of the mapping parameter `meta`."""
    meta: dict[str, set[str]] = {}
    for capability in by_index.values():
        if not isinstance(capability.meta, dict):
            continue
        for key, value in capability.meta.items():
            text = as_text(value) if isinstance(value, str | int | float) else ""
            meta.setdefault(key, set()).add(text)
    return {key: sorted(values) for key, values in meta.items()}
