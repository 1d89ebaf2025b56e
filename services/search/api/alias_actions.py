"""The actions of an `_aliases` request.

Each action selects indexes and aliases in the catalog as it was before the first. `authorize_actions` makes these
selections on the event loop, because the checks of grants are not thread-safe. `apply_actions` can run in a thread.
"""

import asyncio
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from cluster.pipeline import Caller
from services.search.api.name_patterns import is_pattern, select_aliases
from services.search.catalog.cluster_settings import require_explicit_names
from services.search.catalog.definitions import alias_definition, validate_name
from services.search.catalog.model import Catalog, Expansion, Index, index_not_found, is_changed
from services.search.catalog.store import CatalogStore
from services.search.catalog.validation import ALIASES_MAX, ChangeSize
from services.search.engine.deadline import until_deadline
from services.search.errors import SearchError, unsupported
from services.search.mapping.mapping import Mapping
from services.search.options import Options
from services.search.permissions import reject_denied_alias
from services.search.result_size import ITEM_BYTES, ResultSize

_EXPANSION = Expansion(allow_none=False, states=("open",), aliases=False, is_strict=True)


class _AddAliases(NamedTuple):
    indexes: list[Index]
    names: list[str]
    options: dict[str, Any]
    """The options that define the aliases, such as `filter`."""


class _RemoveAliases(NamedTuple):
    indexes: list[Index]
    """Each entry has only the aliases that the client may remove."""
    names: list[str]
    must_exist: bool | None
    """None if the action does not have the option."""


class _RemoveIndexes(NamedTuple):
    indexes: list[Index]


Action = _AddAliases | _RemoveAliases | _RemoveIndexes


async def authorize_actions(
    caller: Caller, catalog: Catalog, entries: list[Any], cluster_defaults: dict[str, str]
) -> list[Action]:
    """Parses the actions of a request, and selects their indexes. Raises SearchError and AccessDenied."""
    parser = _ActionParser(caller, catalog, cluster_defaults)
    actions = []
    for entry in entries:
        actions.append(parser.parse(entry))
        await asyncio.sleep(0)
    return actions


def apply_actions(store: CatalogStore, catalog: Catalog, actions: list[Action], size: ResultSize) -> dict[str, Index]:
    """Returns the catalog's indexes after the actions, and counts the new aliases in `size`. Raises SearchError."""
    size.used_bytes = 0  # The step can be repeated.
    edit = _AliasEdit(store, catalog, size)
    for action in until_deadline(actions):
        if isinstance(action, _AddAliases):
            edit.add_aliases(action)
        elif isinstance(action, _RemoveAliases):
            edit.remove_aliases(action)
        else:
            edit.remove_indexes(action)
    return edit.finish()


class _ActionParser:
    """Parses actions, and requires the grant `admin` for their indexes and aliases."""

    def __init__(self, caller: Caller, catalog: Catalog, cluster_defaults: dict[str, str]) -> None:
        self._caller = caller
        self._catalog = catalog
        self._cluster_defaults = cluster_defaults
        self._removable: dict[str, Index] = {}
        """The entry of an index, with only the aliases that the client may remove."""

    def parse(self, entry: Any) -> Action:
        kind, body = Options("actions", entry).only_entry()
        options = Options(kind, body)
        single = options.texts("index")
        listed = options.texts("indices")
        expression = ",".join(single + listed)
        if kind == "remove_index" and expression:
            has_one_form = not single or (len(single) == 1 and not listed)
            if not has_one_form or any("," in name for name in single + listed):
                raise options.error("requires one name in [index], or an array of names in [indices]")
            options.finish()
            require_explicit_names(self._catalog, expression, self._cluster_defaults)
            return _RemoveIndexes(self._resolve(expression))
        names = options.texts("alias") + options.texts("aliases")
        if kind not in ("add", "remove") or not expression or not 0 < len(names) <= ALIASES_MAX:
            raise unsupported(f"the alias action [{kind}] with these options")
        if kind == "add":
            return self._parse_addition(expression, names, options)
        return self._parse_removal(expression, names, options)

    def _resolve(self, expression: str) -> list[Index]:
        return [target.entry for target in self._catalog.resolve(expression, self._caller, "admin", _EXPANSION)]

    def _parse_addition(self, expression: str, names: list[str], options: Options) -> _AddAliases:
        indexes = self._resolve(expression)
        if indexes:
            for name in names:
                self._caller.require("admin", name)
                validate_name(name, "alias")
            if options.unread.get("filter", {}) is None:  # It could replace a filter by mistake.
                raise options.error("option [filter] must not be null")
        return _AddAliases(indexes, names, options.unread)

    def _parse_removal(self, expression: str, names: list[str], options: Options) -> _RemoveAliases:
        must_exist = options.flag("must_exist") if "must_exist" in options.unread else None
        options.finish()
        for name in names:
            if not is_pattern(name) and not name.startswith("-"):
                reject_denied_alias(self._caller, "admin", name)
        indexes = []
        for index in self._resolve(expression):
            if index.name not in self._removable:
                self._removable[index.name] = index.without_denied_aliases(self._caller, "admin")
            indexes.append(self._removable[index.name])
        return _RemoveAliases(indexes, names, must_exist)


class _AliasEdit:
    """The effect of the actions so far. It does not modify the catalog or the actions."""

    def __init__(self, store: CatalogStore, catalog: Catalog, size: ResultSize) -> None:
        self._store = store
        self._before = catalog
        self._size = size
        self._aliases: dict[str, dict[str, Any]] = {}
        """The current aliases of each index that an `add` or `remove` action has selected."""
        self._mappings: dict[str, Mapping] = {}
        self._removed_indexes: set[str] = set()
        self._aliased_indexes: set[str] = set()
        """The indexes that an `add` action has selected."""
        self._has_effective_action = False
        """False while every action has been a `remove` without `must_exist` that found no alias."""

    def add_aliases(self, action: _AddAliases) -> None:
        self._has_effective_action = True
        query = action.options.get("filter", {})
        alias_bytes = ITEM_BYTES + len(msgspec.json.encode(query))  # The catalog stores the filter with each name.
        for index in until_deadline(action.indexes):
            mapping = self._mapping(index) if query else None
            # All names share the definition.
            definition = alias_definition(action.names[0], Options("add", action.options), mapping)
            self._size.add(alias_bytes * len(action.names))
            self._current_aliases(index.name).update(dict.fromkeys(action.names, definition))
            self._aliased_indexes.add(index.name)

    def remove_aliases(self, action: _RemoveAliases) -> None:
        if action.must_exist is not None:
            self._has_effective_action = True
        for index in until_deadline(action.indexes):
            selected = select_aliases(action.names, index.aliases)
            if selected:
                self._has_effective_action = True
            aliases = self._current_aliases(index.name)
            present = {alias for alias in selected if alias in aliases}
            if action.must_exist:
                _require_matches(action.names, present, index)
            for alias in present:
                del aliases[alias]

    def remove_indexes(self, action: _RemoveIndexes) -> None:
        self._has_effective_action = True
        self._removed_indexes.update(index.name for index in action.indexes)

    def finish(self) -> dict[str, Index]:
        """Returns all indexes of the changed catalog."""
        if not self._has_effective_action:
            raise _aliases_not_found("none of the aliases to remove exists")
        if contradictory := self._removed_indexes & self._aliased_indexes:
            raise index_not_found(min(contradictory))
        indexes = dict(self._before.indexes)
        size = ChangeSize()  # An oversized change fails here, and not on the event loop.
        for name, aliases in until_deadline(self._aliases.items()):
            if name not in self._removed_indexes:
                edited = replace(indexes[name], aliases=aliases)
                if is_changed(indexes[name], edited):
                    size.add(name, edited)
                    indexes[name] = edited
        for name in self._removed_indexes:
            del indexes[name]
        return indexes

    def _current_aliases(self, name: str) -> dict[str, Any]:
        """Returns the aliases of an index, including those that the client may not remove."""
        if name not in self._aliases:
            self._aliases[name] = dict(self._before.indexes[name].aliases)
        return self._aliases[name]

    def _mapping(self, index: Index) -> Mapping:
        if index.name not in self._mappings:
            self._mappings[index.name] = self._store.cached_mapping(index) or Mapping(index.settings, index.mappings)
        return self._mappings[index.name]


def _require_matches(names: list[str], aliases: set[str], index: Index) -> None:
    """Raises SearchError unless each name or pattern matches one of the aliases."""
    for name in names:
        if not select_aliases([name], aliases):
            raise _aliases_not_found(f"aliases [{name}] missing in the index [{index.name}]")


def _aliases_not_found(reason: str) -> SearchError:
    return SearchError("aliases_not_found_exception", reason, 404)
