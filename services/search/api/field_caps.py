"""The `_field_caps` API, which merges the fields of several indexes."""

from collections.abc import Iterator
from functools import cache, partial
from itertools import accumulate
from typing import Any, NamedTuple

from services.search.api.rest import Call, RestApi
from services.search.api.search_runner import SEARCH, SearchRunner, open_targets
from services.search.catalog.model import Index
from services.search.catalog.store import CatalogStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import Options, as_text, check_patterns, glob_matches

PATTERNS_MAX = 100
"""The limit on the patterns with `*`, each of which is compared with every distinct field name."""
UNMAPPED_MAX = 2_000_000
"""The limit on the pairs of a field and an index without it, all of which `include_unmapped` lists."""
_NO_DOC_VALUES = (
    "text",
    "match_only_text",
    "search_as_you_type",
    "binary",
    "completion",
    "rank_features",
    "knn_vector",
)


class _Capability(NamedTuple):
    type: str
    searchable: bool = False
    aggregatable: bool = False
    meta: Any = None


_Fields = dict[str, dict[str, _Capability]]
"""The capabilities by field and index."""


def _is_set(definition: dict[str, Any], key: str, default: bool) -> bool:
    return str(definition.get(key, default)).lower() == "true"


def _definitions(parent: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    for name, definition in (parent.get("properties", {}) | parent.get("fields", {})).items():
        yield prefix + name, definition
        yield from _definitions(definition, f"{prefix}{name}.")


def _capabilities(index: Index) -> Iterator[tuple[str, _Capability]]:
    yield "_id", _Capability("_id", True, True)
    yield "_source", _Capability("_source")
    definitions = dict(_definitions(index.mappings))
    for name, own in definitions.items():
        definition = definitions.get(own["path"], own) if own.get("type") == "alias" else own
        if (kind := definition.get("type", "object")) in ("object", "nested"):
            yield name, _Capability(kind)
            continue
        aggregatable = _is_set(definition, "doc_values", kind not in _NO_DOC_VALUES)
        aggregatable = _is_set(definition, "fielddata", False) if kind == "text" else aggregatable
        yield (
            name,
            _Capability(kind, _is_set(definition, "index", kind != "binary"), aggregatable, definition.get("meta")),
        )


def _describe(kind: str, by_index: dict[str, _Capability], lists_indexes: bool) -> dict[str, Any]:
    """Merges the capabilities of the indexes in which a field has one type."""
    description: dict[str, Any] = {"type": kind} | ({"indices": [*by_index]} if lists_indexes else {})
    for key in ("searchable", "aggregatable"):
        lacking = [index for index, each in by_index.items() if not getattr(each, key)]
        description[key] = not lacking
        if 0 < len(lacking) < len(by_index):
            description[f"non_{key}_indices"] = lacking
    meta: dict[str, set[str]] = {}
    for each in by_index.values():
        if isinstance(each.meta, dict):
            for key, value in each.meta.items():
                meta.setdefault(key, set()).add(as_text(value) if isinstance(value, str | int | float) else "")
    return description | ({"meta": {key: sorted(values) for key, values in meta.items()}} if meta else {})


def _merge(indexes: list[Index], names: set[str], patterns: list[str], include_unmapped: bool) -> dict[str, Any]:
    is_selected = cache(lambda name: name in names or any(glob_matches(each, name) for each in patterns))
    fields: _Fields = {}
    for index in indexes:
        capabilities = dict(_capabilities(index))
        for selected in filter(is_selected, capabilities):
            for name in accumulate(selected.split("."), "{}.{}".format):  # Its parent objects are listed too.
                if name == selected or (name in capabilities and capabilities[name].type in ("object", "nested")):
                    fields.setdefault(name, {})[index.name] = capabilities[name]
    if include_unmapped and sum(len(indexes) - len(each) for each in fields.values()) > UNMAPPED_MAX:
        reason = f"[include_unmapped] would list more than {UNMAPPED_MAX} entries; select fewer fields or indexes"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    merged = {}
    for name, by_index in sorted(fields.items()):
        by_type: dict[str, dict[str, _Capability]] = {}
        for index_name in [each.name for each in indexes] if include_unmapped else by_index:
            capability = by_index.get(index_name, _Capability("unmapped"))
            by_type.setdefault(capability.type, {})[index_name] = capability
        merged[name] = {kind: _describe(kind, own, len(by_type) > 1) for kind, own in by_type.items()}
    return merged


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
        query = body.get("index_filter")
        body.finish()
        if not names:
            raise SearchError(ILLEGAL_ARGUMENT, "specified fields can't be null or empty")
        if len(patterns := [each for each in names if "*" in each]) > PATTERNS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"[fields] can have at most {PATTERNS_MAX} patterns")
        indexes = [
            each.entry for each in open_targets(await self._catalog.read(), call.caller, index, call.expansion(SEARCH))
        ]
        if query is not None:
            indexes = [each for each in indexes if await self._has_match(call, each.name, query)]
        merge = partial(_merge, indexes, names, patterns, call.flag("include_unmapped"))
        fields = await self._catalog.budget().run(merge, [*indexes, *patterns] * max(1, len(patterns) // 4))
        return {"indices": [each.name for each in indexes], "fields": fields}

    async def _has_match(self, call: Call, index: str, query: Any) -> bool:
        options = Options("parameters", {"allow_partial_search_results": False})
        _, page = await self._runner.start(call, index, {"query": query, "size": 0, "track_total_hits": 1}, options)
        return bool(page["hits"]["total"]["value"])
