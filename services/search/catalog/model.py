"""The replicated catalog of indexes, aliases and templates, and the resolution of index names."""

from collections.abc import Collection
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, NamedTuple

from msgspec import Meta, Raw, Struct
from msgspec.json import Encoder
from msgspec.msgpack import Decoder, encode
from msgspec.structs import astuple, replace

from cluster.pipeline import Caller
from cluster.replica import Command, CommandRefused, Query, Steps
from runtime.decode_errors import DECODE_ERRORS
from runtime.real.interrupts import run_interruptibly
from services.search.catalog.routing import shard_function
from services.search.engine.deadline import timed_out
from services.search.errors import ILLEGAL_ARGUMENT, REASON_LENGTH_MAX, SearchError
from services.search.options import glob_matches
from services.search.permissions import reject_denied_alias
from services.search.store.records import shard_key

DECODED_BYTES_PER_STEP = 256 << 10
"""The size of the entries that a replica decodes before it yields to the event loop."""
LOST_VERSIONS_MAX = 1 << 32
"""An upper bound of the catalog versions that a recovery can lose. A recovery skips that many."""
_encode_sorted = Encoder(order="deterministic").encode


class Block(NamedTuple):
    """A setting under `index.blocks`, with the operations that it rejects."""

    id: int
    description: str
    levels: tuple[str, ...]
    status: HTTPStatus = HTTPStatus.FORBIDDEN

    def error(self, index: str) -> SearchError:
        reason = f"index [{index}] blocked by: [{self.status.name}/{self.id}/{self.description}];"
        return SearchError("cluster_block_exception", reason, self.status.value)


BLOCKS = {
    "read_only": Block(5, "index read-only (api)", ("write", "metadata_write")),
    "write": Block(8, "index write (api)", ("write",)),
    "read_only_allow_delete": Block(
        12, "index read-only / allow delete (api)", ("write", "metadata_write"), HTTPStatus.TOO_MANY_REQUESTS
    ),
}


class Index(Struct, frozen=True):
    """An index. `id` is random and never reused. `version` rises with every change of the entry."""

    name: str
    id: int
    created_ms: int
    settings: dict[str, Any]
    mappings: dict[str, Any]
    aliases: dict[str, dict[str, Any]] = {}
    is_closed: bool = False
    version: int = 0

    @property
    def uuid(self) -> str:
        return f"{self.id:016x}"

    @property
    def primary_term(self) -> int:
        """A number that each recovery and each restore raises, because they can reuse sequence numbers."""
        return 1 + self.version // LOST_VERSIONS_MAX

    @property
    def shard_keys(self) -> list[bytes]:
        shard_count = int(self.settings["number_of_shards"])
        return [shard_key(self.id, number) for number in range(shard_count)]

    @property
    def blocks(self) -> list[str]:
        """The keys of `BLOCKS` that are set."""
        settings = self.settings.get("blocks")
        if not settings:
            return []
        return [name for name in BLOCKS if settings.get(name, "").lower() == "true"]

    def route(self, routing: str) -> bytes:
        """Returns the key of the shard for a routing value or document ID."""
        choose_shard = shard_function(self.settings)
        return shard_key(self.id, choose_shard(routing))

    def without_denied_aliases(self, caller: Caller, action: str) -> "Index":
        """Returns the entry as a client may see it. The result must not be stored."""
        visible = {alias: definition for alias, definition in self.aliases.items() if not caller.denies(action, alias)}
        if len(visible) == len(self.aliases):
            return self
        return replace(self, aliases=visible)


def is_changed(old: object, new: object) -> bool:
    """Returns whether two entries differ. In JSON, unlike in Python, `1` differs from `true`."""
    if old is new:
        return False
    if isinstance(old, Index) and isinstance(new, Index):
        # An edit keeps most fields, which then need no comparison.
        return any(map(is_changed, astuple(old), astuple(new)))
    return old != new or _encode_sorted(old) != _encode_sorted(new)


class Target(NamedTuple):
    """An index that a request names, with the filter of the aliases through which it was named."""

    entry: Index
    filter: Any = None


class Expansion(NamedTuple):
    """The rules by which an expression selects indexes. `states` and `aliases` restrict what a pattern matches."""

    ignore_missing: bool = False
    allow_none: bool = True
    states: Collection[str] = ("open", "closed")
    aliases: bool = True
    is_strict: bool = False
    """Set for a request that changes the indexes. An exclusion that might have no effect is then an error."""


def index_not_found(name: str) -> SearchError:
    """Returns the error for a missing index."""
    name = name[:REASON_LENGTH_MAX]
    details = {"index": name, "resource.id": name, "resource.type": "index_or_alias", "index_uuid": "_na_"}
    return SearchError("index_not_found_exception", f"no such index [{name}]", 404, details)


def require_open(index: Index) -> None:
    """Raises SearchError if the index is closed."""
    if index.is_closed:
        raise SearchError("index_closed_exception", f"index [{index.name}] is closed")


def require_unblocked(index: Index) -> None:
    """Raises SearchError if the index has a block. Every block rejects writes of documents."""
    if blocks := index.blocks:
        raise BLOCKS[blocks[0]].error(index.name)


class Catalog(Struct):
    """The catalog. A change replaces the dicts and never modifies them, so a shallow copy is a snapshot."""

    version: int = 0
    indexes: dict[str, Index] = {}
    templates: dict[str, dict[str, Any]] = {}
    """The templates by `KIND/NAME`, such as `_template/logs`, and the settings of the cluster."""

    def named(self, name: str) -> list[Target]:
        """Returns the index with this name, or the indexes of the alias with this name."""
        if name in self.indexes:
            return [Target(self.indexes[name])]
        members = [index for index in self.indexes.values() if name in index.aliases]
        return [Target(index, index.aliases[name].get("filter")) for index in members]

    def resolve(self, expression: str, caller: Caller, action: str, expansion: Expansion) -> list[Target]:
        """Returns the indexes of a comma-separated list of names, aliases, patterns and `-` exclusions.

        A pattern matches only indexes on which the caller may perform the action. Raises SearchError and
        AccessDenied.
        """
        if expression in self.indexes:
            caller.require(action, expression)
            return [Target(self.indexes[expression])]
        resolver = _Resolver(self, caller, action, expansion)
        # The resolution runs on the event loop, so it gets the shortest time limit.
        return run_interruptibly(partial(resolver.resolve, expression), 0, partial(timed_out, "the list of indexes"))

    def single(self, name: str, caller: Caller, action: str) -> Index | None:
        """Returns the open index for a document operation, or None if the name is unknown.

        Raises SearchError and AccessDenied.
        """
        is_write = action == "write"
        index = self.write_index(name, caller, action) if is_write else self._only_index(name, caller, action)
        if index is None:
            return None
        require_open(index)
        if is_write:
            require_unblocked(index)
        return index

    def write_index(self, name: str, caller: Caller, action: str) -> Index | None:
        """Returns the index with this name, the write index of an alias, or None. Raises SearchError, AccessDenied."""
        reject_denied_alias(caller, action, name)
        if name in self.indexes:
            caller.require(action, name)
            return self.indexes[name]
        members = [target.entry for target in self.named(name)]
        is_only_member = len(members) == 1
        for index in members:
            if index.aliases[name].get("is_write_index", is_only_member):
                caller.require(action, index.name)
                return index
        caller.require(action, name)
        if members:
            raise SearchError(
                ILLEGAL_ARGUMENT,
                f"no write index is defined for alias [{name}]. The write index may be explicitly disabled using "
                "is_write_index=false or the alias points to multiple indices without one being designated as a "
                "write index",
            )
        return None

    def _only_index(self, name: str, caller: Caller, action: str) -> Index | None:
        reject_denied_alias(caller, action, name)
        targets = self.named(name)
        if not targets:
            caller.require(action, name)
            return None
        index = targets[0].entry
        caller.require(action, index.name)
        if len(targets) > 1:
            raise SearchError(ILLEGAL_ARGUMENT, f"alias [{name}] has more than one index associated with it")
        return index


class _Resolver:
    """Resolves one index expression. Each part adds indexes to the selection, or removes some from it."""

    def __init__(self, catalog: Catalog, caller: Caller, action: str, expansion: Expansion) -> None:
        self._catalog = catalog
        self._caller = caller
        self._action = action
        self._expansion = expansion
        self._selected: dict[str, dict[int, Any]] = {}
        """The filters through which each index is selected, by object ID. The filter None selects all documents."""
        self._allowed: list[Index] | None = None
        """The result of `_allowed_indexes`, once a pattern has needed it."""
        self._candidates: list[tuple[str, Index]] | None = None
        """The result of `_visible_names`, once a pattern has needed it."""

    def resolve(self, expression: str) -> list[Target]:
        """Returns the selected indexes, sorted by name."""
        parts = (expression or "*").split(",")
        is_strict = self._expansion.is_strict
        if is_strict and len(parts) > 1 and "_all" in parts:
            raise SearchError("invalid_index_name_exception", "[_all] cannot be part of a list of indexes; use [*]")
        if is_strict and any(part.lstrip("-").startswith("<") for part in parts):
            raise SearchError(ILLEGAL_ARGUMENT, "date math in index names is not supported")

        follows_pattern = False
        for position, part in enumerate(parts):
            is_exclusion = part.startswith("-")
            if is_exclusion and is_strict and not follows_pattern:
                raise index_not_found(part)
            if is_exclusion and position > 0:
                self._exclude(part.removeprefix("-"))
            elif part == "_all" or "*" in part:
                follows_pattern = True
                self._add_pattern("*" if part == "_all" else part)
            else:
                self._add_name(part)

        targets = []
        for name, filters in sorted(self._selected.items()):
            targets.append(Target(self._catalog.indexes[name], _any_of(filters.values())))
        return targets

    def _select(self, index: Index, query: Any) -> None:
        filters = self._selected.setdefault(index.name, {})
        filters[id(query)] = query

    def _add_name(self, name: str) -> None:
        reject_denied_alias(self._caller, self._action, name)
        targets = self._catalog.named(name)
        if not targets:
            self._caller.require(self._action, name)
            if not self._expansion.ignore_missing:
                raise index_not_found(name)
            return
        for target in targets:
            self._caller.require(self._action, target.entry.name)
            self._select(target.entry, target.filter)
        if name not in self._catalog.indexes and not self._expansion.aliases:
            raise SearchError(ILLEGAL_ARGUMENT, f"[{name}] matches an alias; specify the indexes instead")

    def _add_pattern(self, pattern: str) -> None:
        if self._candidates is None:
            self._candidates = self._visible_names()
        literal = max(pattern.split("*"), key=len)  # A substring test excludes most names much faster.
        has_match = False
        for name, index in self._candidates:
            if literal in name and glob_matches(pattern, name):
                has_match = True
                alias = index.aliases.get(name, {})  # It is empty if `name` is the index itself.
                self._select(index, alias.get("filter"))
        if not has_match and not self._expansion.allow_none:
            raise index_not_found(pattern)

    def _exclude(self, name: str) -> None:
        if "*" in name:
            self._exclude_pattern(name)
            return
        indexes = self._catalog.indexes
        if self._expansion.is_strict and name not in indexes:
            if any(name in indexes[selected].aliases for selected in self._selected):
                raise SearchError(ILLEGAL_ARGUMENT, f"[-{name}] matches an alias; exclude its indexes instead")
            # The error must not reveal which names exist to a client that may not use them.
            must_exist = not self._expansion.ignore_missing and self._caller.allows(self._action, name)
            if must_exist and not self._catalog.named(name):
                raise index_not_found(name)
        self._selected.pop(name, None)

    def _exclude_pattern(self, pattern: str) -> None:
        """Removes the indexes whose names or aliases match. A denied alias counts, so that no deletion is widened."""

        def matches(index: Index) -> bool:
            return any(glob_matches(pattern, name) for name in self._names_of(index))

        excluded = [name for name in self._selected if matches(self._catalog.indexes[name])]
        for name in excluded:
            del self._selected[name]
        must_match = self._expansion.is_strict and not self._expansion.allow_none
        if must_match and not excluded and not any(map(matches, self._allowed_indexes())):
            raise index_not_found(pattern)

    def _names_of(self, index: Index) -> list[str]:
        """Returns the names through which a pattern can match an index."""
        if self._expansion.aliases:
            return [index.name, *index.aliases]
        return [index.name]

    def _allowed_indexes(self) -> list[Index]:
        if self._allowed is None:
            indexes = self._catalog.indexes.values()
            self._allowed = [index for index in indexes if self._caller.allows(self._action, index.name)]
        return self._allowed

    def _visible_names(self) -> list[tuple[str, Index]]:
        """Returns the names that a pattern can select, each with its index."""
        names: list[tuple[str, Index]] = []
        for index in self._allowed_indexes():
            state = "closed" if index.is_closed else "open"
            if state not in self._expansion.states:
                continue
            index_names = self._names_of(index)
            names += [(name, index) for name in index_names if not self._caller.denies(self._action, name)]
        return names


def _any_of(filters: Collection[Any]) -> Any:
    """Returns the filter for the documents that pass any of `filters`. None stands for all documents."""
    if None in filters:
        return None
    by_encoding = {encode(query): query for query in filters}
    distinct = list(by_encoding.values())
    if len(distinct) == 1:
        return distinct[0]
    return {"bool": {"should": distinct}}


def _without_deleted(entries: dict[str, Any]) -> dict[str, Any]:
    return {name: entry for name, entry in entries.items() if entry is not None}


_decode_entry = Decoder(Index | None).decode


class ChangeCatalog(Command[Catalog, bool], tag="ChangeCatalog"):
    """Replaces or deletes (None) entries if the catalog still has `version`. Returns whether it did.

    The proposer validates the change, so that the result never depends on the release of a replica.
    """

    version: int
    indexes: dict[str, Annotated[Raw, Meta(extra={"encodes": Index | None})]]
    """The encoded entries. They are decoded in steps, and then take effect together."""
    templates: dict[str, dict[str, Any] | None]

    def apply(self, state: Catalog) -> Steps[bool]:
        if state.version != self.version:
            return False
        indexes: dict[str, Index | None] = {}
        step_bytes = 0
        for name, encoded in self.indexes.items():
            if step_bytes >= DECODED_BYTES_PER_STEP:
                step_bytes = 0
                yield
            step_bytes += len(encoded)
            try:
                indexes[name] = _decode_entry(encoded)
            except DECODE_ERRORS as error:
                raise CommandRefused("undecodable", str(error)) from None
        state.version += 1
        state.indexes = _without_deleted(state.indexes | indexes)
        state.templates = _without_deleted(state.templates | self.templates)
        return True


class SkipVersions(Command[Catalog, None], tag="SkipCatalogVersions"):
    """Follows `orrery recover`. Documents can refer to versions that are lost, and would wait for them forever."""

    def apply(self, state: Catalog) -> None:
        raise_primary_term(state, 1)


def raise_primary_term(state: Catalog, count: int) -> None:
    """Raises the primary term of all indexes, including future ones, by `count`."""
    state.version += count * LOST_VERSIONS_MAX
    state.indexes = {name: replace(index, version=state.version) for name, index in state.indexes.items()}


class ReadCatalog(Query[Catalog, Catalog], tag="ReadCatalog"):
    """Returns a snapshot of the catalog."""

    def answer(self, state: Catalog) -> Catalog:
        return Catalog(state.version, state.indexes, state.templates)
