"""The APIs that list, resolve and change aliases."""

from functools import partial
from typing import Any

from services.search.api.alias_actions import apply_actions, authorize_actions
from services.search.api.descriptions import encode_definitions, find_indexes
from services.search.api.name_patterns import select_aliases, split_patterns
from services.search.api.rest import ACKNOWLEDGED, Call, RestApi
from services.search.catalog.model import Catalog, Expansion, Index
from services.search.catalog.store import CatalogStore
from services.search.catalog.validation import ALIASES_MAX
from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import Options, as_list

_RESOLVE = Expansion(ignore_missing=True, states=("open",))


class AliasApi:
    """Converts requests to reads and changes of the aliases in the catalog."""

    def __init__(self, rest: RestApi, catalog: CatalogStore) -> None:
        self._catalog = catalog
        alias_paths = "/{index}/_alias/{name} /{index}/_aliases/{name}"
        list_paths = "/_alias /_aliases /_alias/{name} /{index}/_alias /{index}/_alias/{name}"
        rest.add_operation("indices.get_alias", "GET", list_paths, self.get_alias)
        rest.add_operation("indices.put_alias", "PUT POST", alias_paths, self.put_alias)
        rest.add_operation("indices.delete_alias", "DELETE", alias_paths, self.delete_alias)
        rest.add_operation("indices.update_aliases", "POST", "/_aliases", self.update_aliases)
        rest.add_operation("indices.resolve_index", "GET", "/_resolve/index/{index}", self.resolve_index)

    async def get_alias(self, call: Call, index: str = "", name: str = "") -> Any:
        indexes = await find_indexes(self._catalog, call, index)
        if not name:
            return await encode_definitions(call, ((entry.name, {"aliases": entry.aliases}) for entry in indexes))
        entries = name.split(",")
        budget = self._catalog.budget()
        selected = await budget.run(partial(_selected_aliases, entries, indexes), [entries])
        response = await encode_definitions(call, ((key, {"aliases": aliases}) for key, aliases in selected.items()))
        missing = await budget.run(partial(_missing_aliases, entries, selected), [entries])
        if not missing:
            return response
        call.status = 404
        noun = "alias" if len(missing) == 1 else "aliases"
        return {**response, "error": f"{noun} [{','.join(sorted(missing))}] missing", "status": 404}

    async def resolve_index(self, call: Call, index: str) -> Any:
        """Lists the indexes and the aliases whose own names match. A missing name is ignored."""
        entries = split_patterns(index)
        expansion = call.expansion(_RESOLVE)
        # An alias lists all its indexes, whatever their states and the exclusions are.
        inclusions = entries[:1]  # The first entry is never an exclusion.
        inclusions += [entry for entry in entries[1:] if not entry.startswith("-")]
        states = ("open", "closed") if expansion.states else ()
        in_any_state = expansion._replace(states=states)
        catalog = await self._catalog.read()
        targets = catalog.resolve(",".join(inclusions), call.caller, "read", in_any_state)
        indexes = [target.entry.without_denied_aliases(call.caller, "read") for target in targets]
        return await self._catalog.budget().run(partial(_describe_matches, entries, indexes, expansion), [entries])

    async def put_alias(self, call: Call, index: str, name: str) -> Any:
        body = call.json()
        target = {"index": index, "alias": name}
        for key in ("index", "indices", "alias", "aliases"):
            if body.get(key) not in (None, target.get(key)):
                raise SearchError(ILLEGAL_ARGUMENT, f"[{key}] in the body conflicts with the path")
        return await self._change(call, [{"add": body | target}])

    async def delete_alias(self, call: Call, index: str, name: str) -> Any:
        return await self._change(call, [{"remove": {"index": index, "aliases": name.split(",")}}])

    async def update_aliases(self, call: Call) -> Any:
        body = Options("aliases", call.json())
        actions = as_list(body.get("actions"))
        body.finish()
        return await self._change(call, actions)

    async def _change(self, call: Call, actions: list[Any]) -> Any:
        """Applies the actions atomically."""
        if not 0 < len(actions) <= ALIASES_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a request requires 1 to {ALIASES_MAX} alias actions")
        budget = self._catalog.budget()

        async def edit(catalog: Catalog) -> None:
            authorized = await authorize_actions(call.caller, catalog, actions, self._catalog.cluster_defaults)
            apply = partial(apply_actions, self._catalog, catalog, authorized, call.size)
            catalog.indexes = await budget.run(apply, [actions])

        await self._catalog.change(edit)
        return ACKNOWLEDGED


def _selected_aliases(entries: list[str], indexes: list[Index]) -> dict[str, dict[str, Any]]:
    """Returns the definitions of the selected aliases, for each index that has any."""
    by_index = {}
    for index in until_deadline(indexes):
        if selected := select_aliases(entries, index.aliases):
            by_index[index.name] = {alias: body for alias, body in index.aliases.items() if alias in selected}
    return by_index


def _missing_aliases(entries: list[str], selected: dict[str, dict[str, Any]]) -> set[str]:
    """Returns the literal names in a list that no index has, and that the list does not exclude."""
    names = entries[:1]  # The first entry is never an exclusion.
    exclusions = []
    for entry in entries[1:]:
        if entry.startswith("-"):
            exclusions.append(entry[1:])
        else:
            names.append(entry)
    missing = {name for name in names if "*" not in name and name != "_all"}
    for aliases in selected.values():
        missing.difference_update(aliases)
    for pattern in exclusions:
        missing -= select_aliases([pattern], missing)
    return missing


def _describe_matches(entries: list[str], indexes: list[Index], expansion: Expansion) -> dict[str, Any]:
    """Returns the response of `_resolve/index`."""
    listed_indexes = []
    indexes_by_alias: dict[str, list[str]] = {}
    for index in until_deadline(indexes):
        selected = select_aliases(entries, {index.name, *index.aliases})
        state = "closed" if index.is_closed else "open"
        is_eligible = state in expansion.states or index.name in entries  # A literal name matches in any state.
        if index.name in selected and is_eligible:
            description: dict[str, Any] = {"name": index.name}
            if index.aliases:
                description["aliases"] = sorted(index.aliases)
            description["attributes"] = [state]
            listed_indexes.append(description)
        for alias in selected - {index.name}:
            indexes_by_alias.setdefault(alias, []).append(index.name)
    listed_aliases = [{"name": alias, "indices": names} for alias, names in sorted(indexes_by_alias.items())]
    return {"indices": listed_indexes, "aliases": listed_aliases, "data_streams": []}
