"""The actions of an `_aliases` request."""

from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.api.name_patterns import is_pattern, select_aliases
from services.search.api.rest import Call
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
from services.search.result_size import ITEM_BYTES

_EXPANSION = Expansion(allow_none=False, states=("open",), aliases=False, is_strict=True)


def apply_alias_actions(call: Call, store: CatalogStore, catalog: Catalog, actions: list[Any]) -> dict[str, Index]:
    """Returns the catalog's indexes after the actions. Raises SearchError and AccessDenied.

    It does not change `catalog`, so a budget can repeat it in a thread.
    """
    call.size.used_bytes = 0
    edit = _AliasEdit(call, store, catalog)
    for action in until_deadline(actions):
        edit.apply(action)
    return edit.finish()


class _AliasEdit:
    """The effect of the actions so far. Each selects indexes and aliases in the catalog as it was before the first."""

    def __init__(self, call: Call, store: CatalogStore, catalog: Catalog) -> None:
        self._caller = call.caller
        self._size = call.size
        self._store = store
        self._before = catalog
        self._aliases: dict[str, dict[str, Any]] = {}
        """The current aliases of each index that an `add` or `remove` action has selected."""
        self._removable: dict[str, Index] = {}
        """The earlier entry of an index, with only the aliases that the client may remove."""
        self._mappings: dict[str, Mapping] = {}
        self._removed_indexes: set[str] = set()
        self._aliased_indexes: set[str] = set()
        """The indexes that an `add` action has selected."""
        self._has_effective_action = False
        """False while every action has been a `remove` without `must_exist` that found no alias."""

    def apply(self, action: Any) -> None:
        kind, body = Options("actions", action).only_entry()
        options = Options(kind, body)
        single = options.texts("index")
        listed = options.texts("indices")
        expression = ",".join(single + listed)
        if kind == "remove_index" and expression:
            has_one_form = not single or (len(single) == 1 and not listed)
            if not has_one_form or any("," in name for name in single + listed):
                raise options.error("requires one name in [index], or an array of names in [indices]")
            options.finish()
            self._remove_indexes(expression)
            return
        names = options.texts("alias") + options.texts("aliases")
        if kind not in ("add", "remove") or not expression or not 0 < len(names) <= ALIASES_MAX:
            raise unsupported(f"the alias action [{kind}] with these options")
        if kind == "add":
            self._add_aliases(expression, names, options)
        else:
            self._remove_aliases(expression, names, options)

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

    def _resolve(self, expression: str) -> list[Index]:
        return [target.entry for target in self._before.resolve(expression, self._caller, "admin", _EXPANSION)]

    def _current_aliases(self, index: Index) -> dict[str, Any]:
        if index.name not in self._aliases:
            self._aliases[index.name] = dict(index.aliases)
        return self._aliases[index.name]

    def _remove_indexes(self, expression: str) -> None:
        require_explicit_names(self._before, expression)
        self._removed_indexes.update(index.name for index in self._resolve(expression))
        self._has_effective_action = True

    def _add_aliases(self, expression: str, names: list[str], options: Options) -> None:
        self._has_effective_action = True
        indexes = self._resolve(expression)
        if not indexes:
            return
        for name in names:
            self._caller.require("admin", name)
            validate_name(name, "alias")
        query = options.unread.get("filter", {})
        if query is None:  # It could replace a filter by mistake.
            raise options.error("option [filter] must not be null")
        alias_bytes = ITEM_BYTES + len(msgspec.json.encode(query))  # The catalog stores the filter with each name.
        for index in until_deadline(indexes):
            mapping = self._mapping(index) if query else None
            # Reading consumes the options, so each index gets a copy. All names share the definition.
            definition = alias_definition(names[0], Options(options.name, options.unread), mapping)
            self._size.add(alias_bytes * len(names))
            self._current_aliases(index).update(dict.fromkeys(names, definition))
            self._aliased_indexes.add(index.name)

    def _mapping(self, index: Index) -> Mapping:
        if index.name not in self._mappings:
            self._mappings[index.name] = self._store.cached_mapping(index) or Mapping(index.settings, index.mappings)
        return self._mappings[index.name]

    def _remove_aliases(self, expression: str, names: list[str], options: Options) -> None:
        if "must_exist" in options.unread:
            self._has_effective_action = True
        must_exist = options.flag("must_exist")
        options.finish()
        for name in names:
            if not is_pattern(name) and not name.startswith("-"):
                reject_denied_alias(self._caller, "admin", name)
        for index in until_deadline(self._resolve(expression)):
            if index.name not in self._removable:
                self._removable[index.name] = index.without_denied_aliases(self._caller, "admin")
            selected = select_aliases(names, self._removable[index.name].aliases)
            if selected:
                self._has_effective_action = True
            aliases = self._current_aliases(index)
            present = {alias for alias in selected if alias in aliases}
            if must_exist:
                _require_matches(names, present, index)
            for alias in present:
                del aliases[alias]


def _require_matches(names: list[str], aliases: set[str], index: Index) -> None:
    """Raises SearchError unless each name or pattern matches one of the aliases."""
    for name in names:
        if not select_aliases([name], aliases):
            raise _aliases_not_found(f"aliases [{name}] missing in the index [{index.name}]")


def _aliases_not_found(reason: str) -> SearchError:
    return SearchError("aliases_not_found_exception", reason, 404)
