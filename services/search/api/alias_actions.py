"""The actions of an `_aliases` request, and the selection of aliases by patterns."""

from collections.abc import Collection
from typing import Any

import msgspec
from msgspec.structs import replace

from runtime.pacing import CooperativeYielder
from services.search.api.rest import Call
from services.search.catalog.alias_filters import FilterValidator
from services.search.catalog.cluster_settings import require_explicit_names
from services.search.catalog.edit import EditSteps
from services.search.catalog.model import Catalog, Expansion, Index, index_not_found
from services.search.catalog.store import ALIASES_MAX, CatalogStore, alias_definition, validate_name
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.options import Options, glob_matches
from services.search.permissions import reject_denied_alias

WORK_MAX = 1_000_000
"""The maximum work of one request. Comparing a short pattern with a name is one unit, or about a microsecond."""
_NAME_WORK = 20
"""The work of one name of an action, for one index."""
_PATTERN_CHARACTERS_PER_UNIT = 16
_FILTER_BYTES_PER_UNIT = 2
_EXPANSION = Expansion(allow_none=False, states=("open",), aliases=False, is_strict=True)


def select_aliases(patterns: list[str], aliases: Collection[str]) -> set[str]:
    """Returns the aliases that a list of names, patterns and `-` exclusions selects. The last match decides."""
    selected: set[str] = set()
    for each in patterns:
        if _is_pattern(pattern := each.removeprefix("-")):
            matched = [alias for alias in aliases if pattern == "_all" or glob_matches(pattern, alias)]
        else:
            matched = [pattern] if pattern in aliases else []
        if pattern == each:
            selected.update(matched)
        else:
            selected.difference_update(matched)
    return selected


def _is_pattern(name: str) -> bool:
    return "*" in name or name.removeprefix("-") == "_all"


def _pattern_work(names: list[str]) -> int:
    """Returns the work of comparing all patterns among `names` with one name."""
    return sum(1 + len(each) // _PATTERN_CHARACTERS_PER_UNIT for each in names if _is_pattern(each))


def _aliases_not_found(reason: str) -> SearchError:
    return SearchError("aliases_not_found_exception", reason, 404)


class AliasActions:
    """Applies the actions of a request. They select indexes and aliases in the catalog as it was before the first."""

    def __init__(self, call: Call, store: CatalogStore, catalog: Catalog, steps: EditSteps) -> None:
        self._caller = call.caller
        self._store = store
        self._catalog = catalog
        self._before = replace(catalog, indexes=dict(catalog.indexes))
        self._removable: dict[str, Index] = {}
        """The earlier entry of an index, with only the aliases that the client may remove."""
        self._removed_indexes: set[str] = set()
        self._aliased_indexes: set[str] = set()
        """The indexes that an `add` action selects."""
        self._work = 0
        self._steps = steps
        self._filters = FilterValidator(steps.budget.now_s)
        self._yielder = CooperativeYielder()

    async def apply(self, actions: list[Any]) -> None:
        """Changes the catalog. Raises SearchError and AccessDenied."""
        if not sum([await self._apply_action(at, each) for at, each in enumerate(actions)]):
            raise _aliases_not_found("none of the aliases to remove exists")
        if contradictory := self._removed_indexes & self._aliased_indexes:
            raise index_not_found(min(contradictory))
        for name in self._removed_indexes:
            del self._catalog.indexes[name]

    async def _apply_action(self, position: int, action: Any) -> bool:
        """Returns False if the action finds no alias to remove and has no `must_exist`."""
        kind, body = Options("actions", action).only_entry()
        options = Options(kind, body)
        one = options.texts("index")
        several = options.texts("indices")
        expression = ",".join(one + several)
        if kind == "remove_index" and expression:
            if (one and several) or len(one) > 1 or any("," in each for each in one + several):
                raise options.error("requires one name in [index], or an array of names in [indices]")
            options.finish()
            require_explicit_names(self._before, expression)
            for index in await self._resolve(expression):
                await self._add_work(_NAME_WORK)
                self._removed_indexes.add(index.name)
            return True
        names = options.texts("alias") + options.texts("aliases")
        if kind not in ("add", "remove") or not expression or not 0 < len(names) <= ALIASES_MAX:
            raise unsupported(f"the alias action [{kind}] with these options")
        is_effective = kind == "add" or "must_exist" in options.unread
        must_exist = False
        if kind == "remove":
            must_exist = options.flag("must_exist")
            options.finish()
            for name in names:
                if not (_is_pattern(name) or name.startswith("-")):
                    reject_denied_alias(self._caller, "admin", name)
        pattern_work = _pattern_work(names)
        for index in await self._resolve(expression):
            await self._add_work(_NAME_WORK * len(names) + pattern_work * len(index.aliases))
            aliases = dict(self._catalog.indexes[index.name].aliases)
            if kind == "add":
                self._aliased_indexes.add(index.name)
                aliases |= await self._define_aliases(position, index, names, Options(kind, options.unread))
            else:
                if index.name not in self._removable:
                    self._removable[index.name] = index.without_denied_aliases(self._caller, "admin")
                is_effective |= _remove_aliases(aliases, self._removable[index.name], names, must_exist=must_exist)
            self._catalog.indexes[index.name] = replace(index, aliases=aliases)
        return is_effective

    async def _resolve(self, expression: str) -> list[Index]:
        parts = expression.split(",")
        if pattern_work := _pattern_work(parts):  # Hidden indexes take time, but must not affect the result.
            visible = sum(self._caller.allows("admin", name) for name in self._before.indexes)
            await self._yielder.record_work(_NAME_WORK * len(self._before.indexes))
            await self._add_work(pattern_work * visible)
        indexes = [index for index, _ in self._before.resolve(expression, self._caller, "admin", _EXPANSION)]
        await self._add_work(_NAME_WORK * max(0, len(parts) - len(indexes)))  # Repeated names and exclusions.
        return indexes

    async def _define_aliases(self, position: int, index: Index, names: list[str], options: Options) -> dict[str, Any]:
        """Returns the definition of each name. They share a filter, which is compiled once."""
        for name in names:
            self._caller.require("admin", name)
            validate_name(name, "alias")
        if (query := options.unread.get("filter", {})) is None:  # It could replace a filter by mistake.
            raise options.error("option [filter] must not be null")
        if not query:
            return dict.fromkeys(names, alias_definition(names[0], options, None, self._filters))
        await self._add_work(len(msgspec.json.encode(query)) // _FILTER_BYTES_PER_UNIT)
        mapping = await self._store.mapping(index, self._steps.budget)

        def define() -> dict[str, Any]:
            # Reading consumes the options, and the budget can repeat this step.
            return alias_definition(names[0], Options(options.name, options.unread), mapping, self._filters)

        definition = await self._steps.run((position, index.name), {index.name: index}, define, [index, query])
        return dict.fromkeys(names, definition)

    async def _add_work(self, units: int) -> None:
        self._work += units
        if self._work > WORK_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, "the actions affect too many aliases; split them into several requests")
        await self._yielder.record_work(units)


def _remove_aliases(aliases: dict[str, Any], index: Index, names: list[str], *, must_exist: bool) -> bool:
    """Removes from `aliases` those of `index` that `names` select. Returns whether they select any."""
    selected = select_aliases(names, index.aliases)
    present = {key for key in selected if key in aliases}
    if must_exist:
        for name in names:
            if not select_aliases([name], present):
                raise _aliases_not_found(f"aliases [{name}] missing in the index [{index.name}]")
    for key in present:
        del aliases[key]
    return bool(selected)
