"""The APIs for indexes, and their mappings, settings and aliases."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from runtime.pacing import CooperativeYielder
from services.search.api.alias_actions import AliasActions, select_aliases
from services.search.api.rest import ACKNOWLEDGED, EXPANSION_PARAMETERS, Call, RestApi
from services.search.catalog.cluster_settings import require_explicit_names
from services.search.catalog.model import BLOCKS, Catalog, Expansion, Index, index_not_found, is_changed
from services.search.catalog.store import ALIASES_MAX, BLOCK_DELAY_S, CatalogStore, ChangeSize
from services.search.engine.deadline import run_with_deadline
from services.search.errors import ILLEGAL_ARGUMENT, TIMEOUT, SearchError, unsupported
from services.search.mapping.analyze_api import analyze
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import (
    check_fixed_settings,
    default_settings,
    flatten_settings,
    merge_settings,
    nest_settings,
    public_settings,
)
from services.search.options import Options, as_list, glob_matches
from services.search.result_size import too_large
from services.search.work_budget import WorkBudget

PATTERNS_MAX = 100
DEFINITIONS_BYTES_MAX = 256 << 20
ANALYZE_S_MAX = 30
# OpenSearch's defaults for the index expression of each kind of change.
_DELETE = Expansion(aliases=False, is_strict=True)
_OPEN_OR_CLOSE = Expansion(is_strict=True)
_REDEFINE = Expansion(allow_none=False, is_strict=True)
_SHARDS_ACKNOWLEDGED: dict[str, Any] = {"acknowledged": True, "shards_acknowledged": True}


async def find_indexes(catalog: CatalogStore, call: Call, expression: str) -> list[Index]:
    """Returns the indexes that a request reads, as its client may see them. Raises SearchError and AccessDenied."""
    targets = (await catalog.read()).resolve(expression, call.caller, "read", call.expansion())
    return [each.entry.without_denied_aliases(call.caller, "read") for each in targets]


async def encode_definitions(call: Call, definitions: Iterable[tuple[str, Any]]) -> dict[str, msgspec.Raw]:
    """Encodes the named definitions of a generator, and yields between large ones. Raises SearchError."""
    encoded = {}
    yielder = CooperativeYielder()
    for name, definition in definitions:
        encoded[name] = msgspec.Raw(msgspec.json.encode(definition))
        call.size.add(len(encoded[name]))
        if call.size.used_bytes > DEFINITIONS_BYTES_MAX:
            raise too_large("definitions", DEFINITIONS_BYTES_MAX)
        await yielder.record_work(len(encoded[name]) // 4)
    return encoded


def render_settings(call: Call, flat: dict[str, Any]) -> dict[str, Any]:
    """Returns settings with dotted keys in the form that the parameter `flat_settings` selects."""
    return flat if call.flag("flat_settings") else nest_settings(flat)


def split_patterns(text: str) -> list[str]:
    """Splits a comma-separated list. Raises SearchError if it is too long to compare with every name."""
    if len(patterns := text.split(",")) > PATTERNS_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a request can have at most {PATTERNS_MAX} names or patterns")
    return patterns


def _select_settings(call: Call, settings: dict[str, Any], names: str) -> dict[str, Any]:
    if names == "_all" and not call.flag("flat_settings"):
        return {"index": settings}
    flat = {f"index.{key}": value for key, value in flatten_settings(settings).items()}
    patterns = split_patterns("*" if names == "_all" else names)
    return render_settings(call, {key: flat[key] for key in flat if any(glob_matches(each, key) for each in patterns)})


def settings_of(call: Call, index: Index, names: str = "_all") -> dict[str, Any]:
    """Returns the settings of an index that match a comma-separated list of patterns."""
    derived = {"uuid": index.uuid, "provided_name": index.name, "creation_date": str(index.created_ms)}
    return _select_settings(call, public_settings(index.settings) | derived, names)


def _settings_sections(call: Call, index: Index, names: str = "_all") -> dict[str, Any]:
    sections = {"settings": settings_of(call, index, names)}
    if call.flag("include_defaults"):
        sections["defaults"] = _select_settings(call, default_settings(index.settings), names)
    return sections


def _leaves(definition: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yields the full name and the definition of each field and multi-field that is not an object."""
    for section in ("properties", "fields"):
        for name, field in definition.get(section, {}).items():
            if field.get("type", "object") not in ("object", "nested"):
                yield prefix + name, field
            yield from _leaves(field, f"{prefix}{name}.")


def _field_mappings(index: Index, patterns: list[str]) -> dict[str, Any]:
    return {
        name: {"full_name": name, "mapping": {name.rpartition(".")[2]: field}}
        for name, field in _leaves(index.mappings)
        if any(glob_matches(pattern, name) for pattern in patterns)
    }


def _with_state(index: Index, *, is_closed: bool) -> Index:
    return replace(index, is_closed=is_closed)


class IndexApi:
    """Converts requests to reads and changes of the catalog."""

    def __init__(self, rest: RestApi, catalog: CatalogStore) -> None:
        self._catalog = catalog
        self._analyzer_thread = asyncio.Lock()
        """Separate from the catalog's lock, so that writes do not wait for `_analyze`."""
        alias = "/{index}/_alias/{name} /{index}/_aliases/{name}"
        aliases = "/_alias /_aliases /_alias/{name} /{index}/_alias /{index}/_alias/{name}"
        mappings = "/_mapping /_mappings /{index}/_mapping /{index}/_mappings /{index}/_mapping/_all"
        fields = "/_mapping/field/{name} /{index}/_mapping/field/{name}"
        for name, methods, templates, handler in (
            ("indices.create", "PUT", "/{index}", self.create_index),
            ("indices.analyze", "GET POST", "/_analyze /{index}/_analyze", self.analyze),
            ("indices.get_mapping", "GET", mappings, self.get_mapping),
            ("indices.get_field_mapping", "GET", fields, self.get_field_mapping),
            ("indices.get_alias", "GET", aliases, self.get_alias),
            ("indices.put_alias", "PUT POST", alias, self.put_alias),
            ("indices.delete_alias", "DELETE", alias, self.delete_alias),
            ("indices.update_aliases", "POST", "/_aliases", self.update_aliases),
        ):
            rest.add_operation(name, methods, templates, handler)
        settings = "/_settings /_settings/{name} /{index}/_settings /{index}/_settings/{name}"
        rest.add_operation("indices.get", "GET", "/{index}", self.get_index, "flat_settings include_defaults")
        rest.add_operation("indices.get_settings", "GET", settings, self.get_settings, "flat_settings include_defaults")
        rest.add_operation("indices.resolve_index", "GET", "/_resolve/index/{index}", self.resolve_index)
        rest.add_operation("indices.get_data_stream", "GET", "/_data_stream /_data_stream/{name}", self.get_data_stream)
        rest.add_operation("indices.add_block", "PUT", "/{index}/_block/{name}", self.add_block, EXPANSION_PARAMETERS)
        rest.add_operation("indices.delete", "DELETE", "/{index}", self.delete_index, EXPANSION_PARAMETERS)
        rest.add_operation("indices.close", "POST", "/{index}/_close", self.close_index, EXPANSION_PARAMETERS)
        rest.add_operation("indices.open", "POST", "/{index}/_open", self.open_index, EXPANSION_PARAMETERS)
        parameters = f"{EXPANSION_PARAMETERS} include_type_name"
        paths = "/{index}/_mapping /{index}/_mappings"
        rest.add_operation("indices.put_mapping", "PUT POST", paths, self.put_mapping, parameters)
        rest.add_operation(
            "indices.put_settings", "PUT", "/_settings /{index}/_settings", self.put_settings, EXPANSION_PARAMETERS
        )

    async def _find(self, call: Call, expression: str) -> list[Index]:
        return await find_indexes(self._catalog, call, expression)

    async def _edit(
        self, call: Call, expression: str, default: Expansion, edit: Callable[[Index], Index], body: object = None
    ) -> list[str]:
        """Changes the selected indexes, and returns their names. `edit` can run in a thread, and can read `body`."""

        def edit_one(index: Index) -> Index | None:
            return edited if is_changed(index, edited := edit(index)) else None

        async def edit_all(catalog: Catalog) -> None:
            if default is _OPEN_OR_CLOSE:
                require_explicit_names(catalog, expression)
            size = ChangeSize()  # An oversized change fails before the remaining indexes are processed.
            names.clear()
            for index, _ in catalog.resolve(expression, call.caller, "admin", call.expansion(default)):
                names.append(index.name)
                edited = await steps.run(index.name, {index.name: index}, partial(edit_one, index), [index, body])
                if edited is not None:
                    size.add(index.name, edited)
                    catalog.indexes[index.name] = edited
                await asyncio.sleep(0)

        names: list[str] = []
        steps = self._catalog.steps()
        await self._catalog.change(edit_all, steps)
        return names

    async def _redefine(self, call: Call, expression: str, edit: Callable[[Index, dict[str, Any]], Index]) -> Any:
        """Applies the request's body to each index. `edit` can run in a thread."""
        body = call.json()
        await self._edit(call, expression, _REDEFINE, lambda index: edit(index, body), body)
        return ACKNOWLEDGED

    async def create_index(self, call: Call, index: str) -> Any:
        call.caller.require("admin", index)
        await self._catalog.create(index, call.json(), call.caller)
        return _SHARDS_ACKNOWLEDGED | {"index": index}

    async def get_data_stream(self, call: Call, name: str = "*") -> Any:
        """No data stream can be created, but clients check whether the target of a copy is one."""
        if missing := next((each for each in name.split(",") if "*" not in each and each != "_all"), None):
            raise index_not_found(missing)
        return {"data_streams": []}

    async def resolve_index(self, call: Call, index: str) -> Any:
        """Lists the indexes and the aliases whose own names match. A missing name is ignored."""
        patterns = split_patterns(index)
        expansion = call.expansion(Expansion(ignore_missing=True, states=("open",)))
        indexes = []
        aliases = dict[str, list[str]]()
        yielder = CooperativeYielder()
        # An alias lists all its indexes, whatever their states and the exclusions are.
        included = ",".join(each for at, each in enumerate(patterns) if not (at and each.startswith("-")))
        in_any_state = expansion._replace(states=("open", "closed") if expansion.states else ())
        for target in (await self._catalog.read()).resolve(included, call.caller, "read", in_any_state):
            each = target.entry.without_denied_aliases(call.caller, "read")
            await yielder.record_work(len(patterns) * (1 + len(each.aliases)))
            selected = select_aliases(patterns, {each.name, *each.aliases})
            state = "closed" if each.is_closed else "open"
            if each.name in selected and (state in expansion.states or each.name in patterns):
                listed = {"aliases": sorted(each.aliases)} if each.aliases else {}
                indexes.append({"name": each.name, **listed, "attributes": [state]})
            for alias in selected - {each.name}:
                aliases.setdefault(alias, []).append(each.name)
        named = [{"name": name, "indices": own} for name, own in sorted(aliases.items())]
        return {"indices": indexes, "aliases": named, "data_streams": []}

    async def get_index(self, call: Call, index: str) -> Any:
        found = await self._find(call, index)
        return await encode_definitions(
            call,
            (
                (each.name, {"aliases": each.aliases, "mappings": each.mappings, **_settings_sections(call, each)})
                for each in found
            ),
        )

    async def delete_index(self, call: Call, index: str) -> Any:
        async def edit(catalog: Catalog) -> None:
            require_explicit_names(catalog, index)
            for each, _ in catalog.resolve(index, call.caller, "admin", call.expansion(_DELETE)):
                del catalog.indexes[each.name]

        if call.json():
            raise SearchError(ILLEGAL_ARGUMENT, "deleting an index takes no body; [_delete_by_query] deletes documents")
        await self._catalog.change(edit)
        return ACKNOWLEDGED

    async def close_index(self, call: Call, index: str) -> Any:
        names = await self._edit(call, index, _OPEN_OR_CLOSE, partial(_with_state, is_closed=True))
        return _SHARDS_ACKNOWLEDGED | {"indices": {name: {"closed": True} for name in names}}

    async def open_index(self, call: Call, index: str) -> Any:
        await self._edit(call, index, _OPEN_OR_CLOSE, partial(_with_state, is_closed=False))
        return _SHARDS_ACKNOWLEDGED

    async def add_block(self, call: Call, index: str, name: str) -> Any:
        def edit(each: Index) -> Index:
            return replace(each, settings=merge_settings(each.settings, {f"blocks.{name}": True}))

        if name not in BLOCKS:
            raise unsupported(f"the block [{name}]")
        names = await self._edit(call, index, _OPEN_OR_CLOSE, edit)
        await asyncio.sleep(BLOCK_DELAY_S * 1.1)  # The margin is for clocks that run at different rates.
        return _SHARDS_ACKNOWLEDGED | {"indices": [{"name": each, "blocked": True} for each in names]}

    async def analyze(self, call: Call, index: str = "") -> Any:
        if not index:
            call.caller.require("read", None)
            mapping = Mapping({}, {})
        elif (found := (await self._catalog.read()).single(index, call.caller, "read")) is None:
            raise index_not_found(index)
        else:
            mapping = await self._catalog.mapping(found)

        def check() -> None:
            if call.now_s() > call.started_s + ANALYZE_S_MAX:
                raise SearchError(TIMEOUT, f"_analyze exceeded its time limit of {ANALYZE_S_MAX} seconds", 504)

        step = partial(run_with_deadline, check, partial(analyze, mapping, call.json()))
        return await WorkBudget(self._analyzer_thread).run_in_thread(step, limit_s=ANALYZE_S_MAX)

    async def get_mapping(self, call: Call, index: str = "") -> Any:
        found = await self._find(call, index)
        return await encode_definitions(call, ((each.name, {"mappings": each.mappings}) for each in found))

    async def get_field_mapping(self, call: Call, name: str, index: str = "") -> Any:
        patterns = split_patterns(name)
        budget = self._catalog.budget()
        found = dict[str, msgspec.Raw]()
        for each in await self._find(call, index):
            fields = await budget.run(partial(_field_mappings, each, patterns), [each] * len(patterns))
            found |= await encode_definitions(call, [(each.name, {"mappings": fields})])
        return found

    async def put_mapping(self, call: Call, index: str) -> Any:
        def edit(each: Index, body: dict[str, Any]) -> Index:
            mapping = self._catalog.cached_mapping(each) or Mapping(each.settings, each.mappings)
            definition = Options("_doc", body["_doc"]).unread if is_typed and body.keys() == {"_doc"} else body
            return replace(each, mappings=mapping.merged(definition).definition)

        is_typed = call.flag("include_type_name")
        if is_typed and not call.elasticsearch_version:
            raise unsupported("the parameter [include_type_name]")
        return await self._redefine(call, index, edit)

    async def get_settings(self, call: Call, index: str = "", name: str = "_all") -> Any:
        found = dict[str, msgspec.Raw]()
        budget = self._catalog.budget()
        for each in await self._find(call, index):
            sections = await budget.run(partial(_settings_sections, call, each, name), [each.settings])
            if any(sections.values()):
                found |= await encode_definitions(call, [(each.name, sections)])
        return found

    async def put_settings(self, call: Call, index: str = "") -> Any:
        def edit(each: Index, body: dict[str, Any]) -> Index:
            settings = merge_settings(each.settings, body.get("settings", body), static=each.is_closed)
            check_fixed_settings(each.settings, settings)
            return replace(each, settings=Mapping(settings, each.mappings).settings)

        return await self._redefine(call, index, edit)

    async def get_alias(self, call: Call, index: str = "", name: str = "") -> Any:
        found = {}
        patterns = (name or "*").split(",")
        if sum("*" in each or each.removeprefix("-") == "_all" for each in patterns) > PATTERNS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a request can have at most {PATTERNS_MAX} patterns")
        yielder = CooperativeYielder()
        for each in await self._find(call, index):
            await yielder.record_work(len(patterns) * (1 + len(each.aliases)))
            if (selected := select_aliases(patterns, each.aliases)) or not name:
                found[each.name] = {"aliases": {key: body for key, body in each.aliases.items() if key in selected}}
        encoded = await encode_definitions(call, found.items())
        existing = {alias for each in found.values() for alias in each["aliases"]}
        names = {each for each in patterns[:1] + [own for own in patterns[1:] if own[:1] != "-"] if "*" not in each}
        missing = names - existing - {"_all"}
        for pattern in patterns[1:]:  # An excluded name is not missing.
            if pattern.startswith("-") and missing:
                missing -= select_aliases([pattern[1:]], missing)
                await yielder.record_work(len(missing) if "*" in pattern else 1)
        if missing:
            call.status = 404
            error = f"alias{'es' if len(missing) > 1 else ''} [{','.join(sorted(missing))}] missing"
            return {**encoded, "error": error, "status": 404}
        return encoded

    async def put_alias(self, call: Call, index: str, name: str) -> Any:
        body = call.json()
        target = {"index": index, "alias": name}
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
        steps = self._catalog.steps()
        await self._catalog.change(
            lambda catalog: AliasActions(call, self._catalog, catalog, steps).apply(actions), steps
        )
        return ACKNOWLEDGED
