"""The replicated catalog of indexes, aliases and templates, and the resolution of index names."""

import zlib
from collections.abc import Callable, Collection, Iterable
from functools import cache
from typing import Annotated, Any, NamedTuple

from msgspec import Meta, Raw, Struct
from msgspec.json import Encoder
from msgspec.msgpack import Decoder, encode
from msgspec.structs import astuple, replace

from cluster.pipeline import Caller
from cluster.replica import Command, CommandRefused, Query, Steps
from runtime.decode_errors import DECODE_ERRORS
from services.search.errors import ILLEGAL_ARGUMENT, REASON_LENGTH_MAX, SearchError
from services.search.options import glob_matches
from services.search.permissions import reject_denied_alias
from services.search.store.records import shard_key

EXPRESSION_PARTS_MAX = 1000
COMPARISONS_MAX = 50_000
"""The maximum comparisons of an expression's patterns with the names that contain their longest literal part."""
DECODED_BYTES_PER_STEP = 256 << 10
LOST_VERSIONS_MAX = 1 << 32
_encode_sorted = Encoder(order="deterministic").encode


class Block(NamedTuple):
    """A setting under `index.blocks`, with the operations that it rejects."""

    id: int
    description: str
    levels: tuple[str, ...]

    def error(self, index: str) -> SearchError:
        status, label = (429, "TOO_MANY_REQUESTS") if self.id == 12 else (403, "FORBIDDEN")
        reason = f"index [{index}] blocked by: [{label}/{self.id}/{self.description}];"
        return SearchError("cluster_block_exception", reason, status)


BLOCKS = {
    "read_only": Block(5, "index read-only (api)", ("write", "metadata_write")),
    "write": Block(8, "index write (api)", ("write",)),
    "read_only_allow_delete": Block(12, "index read-only / allow delete (api)", ("write", "metadata_write")),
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
        return [shard_key(self.id, number) for number in range(int(self.settings["number_of_shards"]))]

    @property
    def blocks(self) -> list[str]:
        """The keys of `BLOCKS` that are set."""
        own = self.settings.get("blocks", {})
        return [name for name in BLOCKS if own.get(name, "").lower() == "true"] if own else []

    def route(self, routing: str) -> bytes:
        """Returns the key of the shard for a routing value or document ID."""
        return choose_shard(self.shard_keys, routing)

    def without_denied_aliases(self, caller: Caller, action: str) -> "Index":
        """Returns the entry as a client may see it. The result must not be stored."""
        aliases = {name: each for name, each in self.aliases.items() if not caller.denies(action, name)}
        return self if len(aliases) == len(self.aliases) else replace(self, aliases=aliases)


def is_changed(old: object, new: object) -> bool:
    """Returns whether two entries differ. In JSON, unlike in Python, `1` differs from `true`."""
    if old is not new and isinstance(old, Index) and isinstance(new, Index):  # An edit keeps most of the fields.
        return any(map(is_changed, astuple(old), astuple(new)))
    return old is not new and (old != new or _encode_sorted(old) != _encode_sorted(new))


def choose_shard(keys: list[bytes], routing: str) -> bytes:
    """Returns the one of an index's `shard_keys` that holds a routing value or document ID."""
    return keys[zlib.crc32(routing.encode()) % len(keys)]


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
    """Set for a request that changes the indexes. It rejects an exclusion that may not protect what it names."""


def index_not_found(name: str) -> SearchError:
    """Returns the error for a missing index."""
    name = name[:REASON_LENGTH_MAX]
    details = {"index": name, "resource.id": name, "resource.type": "index_or_alias", "index_uuid": "_na_"}
    return SearchError("index_not_found_exception", f"no such index [{name}]", 404, details)


def require_open(index: Index) -> None:
    """Raises SearchError if the index is closed."""
    if index.is_closed:
        raise SearchError("index_closed_exception", f"index [{index.name}] is closed")


class _Comparisons:
    """Limits the work of resolving one expression, which cannot yield."""

    def __init__(self) -> None:
        self._count = 0

    def add(self, count: int) -> None:
        """Counts comparisons, or work that takes as long. Raises SearchError."""
        self._count += count
        if self._count > COMPARISONS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, "the list is compared with too many names; use fewer patterns or names")

    def matches(self, pattern: str, name: str) -> bool:
        """Compares a pattern with a name. A long pattern counts several times. Raises SearchError."""
        self.add(1 + len(pattern) // 32)
        return glob_matches(pattern, name)


def _any_of(filters: Iterable[Any]) -> Any:
    distinct = [*{encode(each): each for each in filters}.values()]
    return distinct[0] if len(distinct) == 1 else {"bool": {"should": distinct}}


def _visible_names(allowed: list[Index], caller: Caller, action: str, expansion: Expansion) -> list[tuple[str, Index]]:
    """Returns the names that a pattern can match. Others must not affect a result, even through a limit."""
    return [
        (name, index)
        for index in allowed
        if ("closed" if index.is_closed else "open") in expansion.states
        for name in (index.name, *(index.aliases if expansion.aliases else ()))
        if not caller.denies(action, name)
    ]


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
        return [
            Target(each, each.aliases[name].get("filter")) for each in self.indexes.values() if name in each.aliases
        ]

    def resolve(self, expression: str, caller: Caller, action: str, expansion: Expansion) -> list[Target]:
        """Returns the indexes of a comma-separated list of names, aliases, patterns and `-` exclusions.

        A pattern matches only indexes on which the caller may perform the action. Raises SearchError and
        AccessDenied.
        """
        if expression in self.indexes:
            caller.require(action, expression)
            return [Target(self.indexes[expression])]
        found: dict[str, dict[int, Any]] = {}  # The filters of each index, by object ID.
        candidates: list[tuple[str, Index]] | None = None
        allowed = cache(lambda: [each for each in self.indexes.values() if caller.allows(action, each.name)])
        if len(parts := (expression or "*").split(",")) > EXPRESSION_PARTS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a request can name at most {EXPRESSION_PARTS_MAX} indexes")
        if expansion.is_strict and len(parts) > 1 and "_all" in parts:
            raise SearchError("invalid_index_name_exception", "[_all] cannot be part of a list of indexes; use [*]")
        if expansion.is_strict and any(part.lstrip("-").startswith("<") for part in parts):
            raise SearchError(ILLEGAL_ARGUMENT, "date math in index names is not supported")
        follows_pattern = False
        comparisons = _Comparisons()
        for at, part in enumerate("*" if each == "_all" else each for each in parts):
            if part.startswith("-") and expansion.is_strict and not follows_pattern:
                raise index_not_found(part)
            if part.startswith("-") and at:
                for name in self._excluded(part[1:], found, allowed, caller, action, expansion, comparisons):
                    del found[name]
                continue
            if "*" in part:
                follows_pattern = True
                if candidates is None:
                    candidates = _visible_names(allowed(), caller, action, expansion)
                literal = max(part.split("*"), key=len)  # A substring test excludes most names much faster.
                targets = [
                    Target(index, index.aliases.get(name, {}).get("filter"))
                    for name, index in candidates
                    if literal in name and comparisons.matches(part, name)
                ]
            else:
                reject_denied_alias(caller, action, part)
                targets = self.named(part)
                for name in [target.entry.name for target in targets] or [part]:
                    caller.require(action, name)
                comparisons.add(len(targets))
                if targets and part not in self.indexes and not expansion.aliases:
                    raise SearchError(ILLEGAL_ARGUMENT, f"[{part}] matches an alias; specify the indexes instead")
            if not targets and not (expansion.allow_none if "*" in part else expansion.ignore_missing):
                raise index_not_found(part)
            for target in targets:
                found.setdefault(target.entry.name, {})[id(target.filter)] = target.filter
        return [
            Target(self.indexes[name], None if id(None) in filters else _any_of(filters.values()))
            for name, filters in sorted(found.items())
        ]

    def _excluded(
        self,
        pattern: str,
        selected: Collection[str],
        allowed: Callable[[], list[Index]],
        caller: Caller,
        action: str,
        expansion: Expansion,
        comparisons: _Comparisons,
    ) -> list[str]:
        """Returns the selected indexes that `-pattern` excludes. Only a pattern with `*` also matches aliases."""
        if "*" in pattern:
            literal = max(pattern.split("*"), key=len)
            comparisons.add(len(selected) // 4)

            def matches(index: Index) -> bool:
                names = (index.name, *(index.aliases if expansion.aliases else ()))
                return any(literal in name and comparisons.matches(pattern, name) for name in names)

            excluded = [name for name in selected if matches(self.indexes[name])]
            if not excluded and expansion.is_strict and not expansion.allow_none:
                comparisons.add(len(allowed()) // 4)
                if not any(map(matches, allowed())):
                    raise index_not_found(pattern)
            return excluded
        if expansion.is_strict and pattern not in self.indexes:
            if any(pattern in self.indexes[name].aliases for name in selected):
                raise SearchError(ILLEGAL_ARGUMENT, f"[-{pattern}] matches an alias; exclude its indexes instead")
            # The error must not reveal which names exist to a client that may not use them.
            if not expansion.ignore_missing and caller.allows(action, pattern) and not self.named(pattern):
                raise index_not_found(pattern)
        return [pattern] if pattern in selected else []

    def single(self, name: str, caller: Caller, action: str) -> Index | None:
        """Returns the open index for a document operation, or None if the name is unknown.

        Raises SearchError and AccessDenied.
        """
        index = self.write_index(name, caller, action) if action == "write" else self._only_index(name, caller, action)
        if index is not None:
            require_open(index)
            if action == "write" and (blocks := index.blocks):
                raise BLOCKS[blocks[0]].error(index.name)
        return index

    def write_index(self, name: str, caller: Caller, action: str) -> Index | None:
        """Returns the index with this name, the write index of an alias, or None. Raises SearchError, AccessDenied."""
        reject_denied_alias(caller, action, name)
        indexes = [target.entry for target in self.named(name)]
        if indexes and name not in self.indexes:
            flags = [(each, each.aliases[name].get("is_write_index", len(indexes) == 1)) for each in indexes]
            if not (indexes := [each for each, is_write_index in flags if is_write_index]):
                caller.require(action, name)
                raise SearchError(
                    ILLEGAL_ARGUMENT,
                    f"no write index is defined for alias [{name}]. The write index may be explicitly disabled using "
                    "is_write_index=false or the alias points to multiple indices without one being designated as a "
                    "write index",
                )
        caller.require(action, indexes[0].name if indexes else name)
        return indexes[0] if indexes else None

    def _only_index(self, name: str, caller: Caller, action: str) -> Index | None:
        reject_denied_alias(caller, action, name)
        indexes = [target.entry for target in self.named(name)]
        caller.require(action, indexes[0].name if indexes else name)
        if len(indexes) > 1:
            raise SearchError(ILLEGAL_ARGUMENT, f"alias [{name}] has more than one index associated with it")
        return indexes[0] if indexes else None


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
        indexes = dict[str, Index | None]()
        size = 0
        for name, encoded in self.indexes.items():
            if size >= DECODED_BYTES_PER_STEP:
                size = 0
                yield
            size += len(encoded)
            try:
                indexes[name] = _decode_entry(encoded)
            except DECODE_ERRORS as error:
                raise CommandRefused("undecodable", str(error)) from None
        state.version += 1
        state.indexes = {name: each for name, each in (state.indexes | indexes).items() if each is not None}
        state.templates = {name: each for name, each in (state.templates | self.templates).items() if each is not None}
        return True


class SkipVersions(Command[Catalog, None], tag="SkipCatalogVersions"):
    """Follows `orrery recover`. Documents can refer to versions that are lost, and would wait for them forever."""

    def apply(self, state: Catalog) -> None:
        raise_primary_term(state, 1)


def raise_primary_term(state: Catalog, count: int) -> None:
    """Raises the primary term of all indexes, including future ones, by `count`."""
    state.version += count * LOST_VERSIONS_MAX
    state.indexes = {name: replace(each, version=state.version) for name, each in state.indexes.items()}


class ReadCatalog(Query[Catalog, Catalog], tag="ReadCatalog"):
    """Returns a snapshot of the catalog."""

    def answer(self, state: Catalog) -> Catalog:
        return Catalog(state.version, state.indexes, state.templates)
