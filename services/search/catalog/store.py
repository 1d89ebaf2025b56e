"""Validates changes of the catalog and commits them with compare-and-swap."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, closing
from functools import partial
from math import inf
from typing import Any
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace

from cluster.pipeline import Caller
from cluster.replica import NoLeader, ReplicaError
from cluster.replica.state import ReplicatedState
from cluster.service.features import FeatureGate
from cluster.service.full_disks import FullDiskTracker
from runtime import Runtime
from services.search.catalog.alias_filters import FilterValidator
from services.search.catalog.cluster_settings import require_auto_creation
from services.search.catalog.compatibility import (
    INDEX_FORMAT_2,
    UNIMPLEMENTED_PARTS,
    require_compatible_change,
    require_implemented_parts,
)
from services.search.catalog.edit import Edit, EditSteps, LongEdits, PendingEdit
from services.search.catalog.model import (
    BLOCKS,
    Catalog,
    ChangeCatalog,
    Index,
    ReadCatalog,
    index_not_found,
    is_changed,
)
from services.search.catalog.size import CatalogSize
from services.search.errors import ILLEGAL_ARGUMENT, TIMEOUT, SearchError, unsupported
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import merge_settings
from services.search.options import Options, as_list, glob_matches
from services.search.work_budget import WorkBudget, WorkThreads

SHARDS_TOTAL_MAX = 1000
TEMPLATES_MAX = 1000
ALIASES_MAX = 1000
ENTRY_BYTES_MAX = 1 << 20
CHANGE_BYTES_MAX = 8 << 20
NAME_BYTES_MAX = 255
ATTEMPTS_MAX = 20
BLOCK_DELAY_S = 1.0
"""The age of a catalog up to which a node acknowledges writes. `_block` waits for longer than this."""
_FORBIDDEN = ' "*\\<|,>/?'


def validate_name(name: str, kind: str = "index") -> None:
    """Raises SearchError unless `name` is a valid name of an index or alias."""
    if any(character in name for character in _FORBIDDEN):
        problem = f"must not contain the following characters [{', '.join(_FORBIDDEN)}]"
    elif "#" in name or ":" in name or not name.isprintable():
        problem = "must not contain '#', ':' or control characters"
    elif name in ("", ".", "..") or name[0] in "_-+":
        problem = "must not be empty, '.' or '..', or start with '_', '-', or '+'"
    elif kind == "index" and name != name.lower():
        problem = "must be lowercase"
    elif len(name.encode()) > NAME_BYTES_MAX:
        problem = f"must not be longer than {NAME_BYTES_MAX} bytes"
    else:
        return
    raise SearchError(f"invalid_{kind}_name_exception", f"Invalid {kind} name [{name}], {problem}")


def alias_definition(name: str, options: Options, mapping: Mapping | None, filters: FilterValidator) -> dict[str, Any]:
    """Returns the validated definition of an alias. Only a filter requires `mapping`."""
    validate_name(name, "alias")
    definition: dict[str, Any] = {}
    if query := options.object("filter"):
        assert mapping is not None
        filters.validate(name, mapping, query)
        definition["filter"] = query
    if options.unread.get("is_write_index") is not None:
        definition["is_write_index"] = options.flag("is_write_index")
    if options.flag("is_hidden"):
        raise unsupported("a hidden alias")
    options.finish("is_write_index")
    return definition


def _overlay(old: dict[str, Any], new: dict[str, Any], is_composable: bool = False) -> dict[str, Any]:
    """Combines two valid object mappings by field. Only a composable template also merges its dynamic templates."""
    fields = dict(old.get("properties", {}))
    for name, field in new.get("properties", {}).items():
        are_objects = name in fields and {fields[name].get("type"), field.get("type")} <= {None, "object", "nested"}
        fields[name] = _overlay(fields[name], field) if are_objects else field
    combined = old | new | {"properties": fields}
    if not is_composable and old.get("_source") and "_source" in new:  # Otherwise, `enabled` would drop `excludes`.
        given = {key: value for key, value in (new["_source"] or {}).items() if value is not None}
        combined["_source"] = old["_source"] | given
    if is_composable and all(templates := [as_list(each.get("dynamic_templates")) for each in (old, new)]):
        combined["dynamic_templates"] = [*{min(each): each for own in templates for each in own}.values()]
    return combined


def build_index(
    name: str, layers: list[Any], filters: FilterValidator, is_composable: bool = False, is_first_format: bool = False
) -> Index:
    """Returns an index without an ID. Each layer has settings, mappings and aliases, and overrides the earlier ones."""
    parts = [Options("index", layer) for layer in layers]
    # Only empty settings receive the current format.
    settings: dict[str, Any] = {"number_of_shards": "1"} if is_first_format else {}
    for part in parts:
        settings = merge_settings(settings, part.object("settings"))
    empty = Mapping(settings, {})
    definition = dict[str, Any]()
    aliases = dict[str, Any]()
    for part in parts:
        own = empty.merged(part.object("mappings"), is_layer=True)
        definition = _overlay(definition, own.definition, is_composable)
        aliases |= part.object("aliases")
        part.finish()
    mapping = empty.merged(definition)
    aliases = {alias.replace("{index}", name): body for alias, body in aliases.items()}
    definitions = {
        alias: alias_definition(alias, Options(alias, body), mapping, filters) for alias, body in aliases.items()
    }
    return Index(name, 0, 0, settings, mapping.definition, definitions)


def _matching_templates(catalog: Catalog, name: str) -> dict[str, Any]:
    return {
        key: each
        for key, each in sorted(catalog.templates.items())
        if any(glob_matches(pattern, name) for pattern in each["index_patterns"])
    }


def _build_from_templates(
    templates: dict[str, Any], name: str, body: Any, filters: FilterValidator, is_first_format: bool
) -> Index:
    """Builds an index on the composable template with the highest priority, or else on all legacy templates."""
    matching = [*templates.values()]
    if composable := [each for each in matching if "template" in each]:
        layers = [max(composable, key=lambda each: each["priority"])["template"]]
    else:
        matching.sort(key=lambda each: each["order"])
        layers = [{key: each[key] for key in ("settings", "mappings", "aliases")} for each in matching]
    try:
        return build_index(name, [*layers, body], filters, bool(composable), is_first_format)
    except SearchError:
        if is_first_format or not _are_invalid(name, layers, filters):
            raise
    # A template of release 0.4 can have analyzers that only the first format accepts.
    return build_index(name, [*layers, body], filters, bool(composable), True)


def _are_invalid(name: str, layers: list[Any], filters: FilterValidator) -> bool:
    try:
        build_index(name, [*layers, {}], filters)
    except SearchError as error:
        return error.error_type != TIMEOUT
    return False


def _validate(catalog: Catalog) -> None:
    if sum(int(each.settings["number_of_shards"]) for each in catalog.indexes.values()) > SHARDS_TOTAL_MAX:
        raise SearchError("validation_exception", f"the cluster can have at most {SHARDS_TOTAL_MAX} shards")
    aliases = [pair for index in catalog.indexes.values() for pair in index.aliases.items()]
    if len(catalog.templates) > TEMPLATES_MAX or len(aliases) > ALIASES_MAX:
        raise SearchError("validation_exception", f"the limits are {TEMPLATES_MAX} templates and {ALIASES_MAX} aliases")
    writable: set[str] = set()
    for alias, definition in aliases:
        if alias in catalog.indexes:
            raise SearchError("invalid_alias_name_exception", f"an index and an alias cannot both be named [{alias}]")
        if definition.get("is_write_index"):
            if alias in writable:
                raise SearchError("illegal_state_exception", f"alias [{alias}] has more than one write index")
            writable.add(alias)


def _reject_blocked_change(old: Index, new: Index | None) -> None:
    """Raises SearchError if a read-only index is changed by a request that keeps its blocks."""
    for name in old.blocks:
        is_allowed = name == "read_only_allow_delete" if new is None else new.blocks != old.blocks
        if "metadata_write" in BLOCKS[name].levels and not is_allowed:
            raise BLOCKS[name].error(old.name)


def same_index(catalog: Catalog, index: Index) -> Index:
    """Returns the catalog's version of an index. Raises SearchError if the index has been deleted."""
    if (latest := catalog.indexes.get(index.name)) is None or latest.id != index.id:
        raise index_not_found(index.name)
    return latest


class ChangeSize:
    """Limits the size of a change, which contains each changed index or template whole."""

    def __init__(self) -> None:
        self._bytes = 0

    def add(self, name: str, entry: object) -> msgspec.Raw:
        """Counts an entry and returns its encoding. Raises SearchError if the entry or the change is too large."""
        try:
            size = len(encoded := msgspec.msgpack.encode(entry))
        except OverflowError:
            raise SearchError(ILLEGAL_ARGUMENT, "an integer in the definition exceeds 64 bits") from None
        if size > ENTRY_BYTES_MAX:
            raise SearchError(
                ILLEGAL_ARGUMENT,
                f"the definition of [{name}] exceeds {ENTRY_BYTES_MAX} bytes; reduce its mappings, settings or aliases",
            )
        self._bytes += size
        if self._bytes > CHANGE_BYTES_MAX:
            raise SearchError(
                ILLEGAL_ARGUMENT,
                f"the definitions of the changed indexes, including their mappings, exceed {CHANGE_BYTES_MAX} bytes "
                "together; nothing was changed, so split the request into several with fewer indexes each",
            )
        return msgspec.Raw(encoded)


class CatalogStore:
    """Reads and changes the catalog. Its methods raise SearchError or ReplicaError."""

    def __init__(
        self, state: ReplicatedState[Catalog], runtime: Runtime, full_disks: FullDiskTracker, gate: FeatureGate
    ) -> None:
        self._state = state
        self._runtime = runtime
        self._full_disks = full_disks
        self._gate = gate
        self._lock = asyncio.Lock()
        self._long_edits = LongEdits()
        self._creations = WeakValueDictionary[str, asyncio.Lock]()
        """Serializes the creations of each name. Otherwise all first writes to a costly index would build it."""
        self.threads = WorkThreads()
        self._edit_threads = WorkThreads()
        self._check_thread = asyncio.Lock()
        """Edits must not delay documents, and nothing may delay the checks that run under the catalog's lock."""
        self._size = CatalogSize()
        self._failures = 0
        self._failure_reason = ""
        self._mappings: dict[int, tuple[int, Mapping]] = {}
        self._read_version = 0
        self._last_fresh = -inf, Catalog(0, {}, {})
        """The start and the result of the latest fresh read."""

    async def read(self, *, fresh: bool = True) -> Catalog:
        started_s = self._runtime.clock.monotonic_s()
        catalog = await self._state.query(ReadCatalog(), fresh=fresh)
        if fresh and started_s >= self._last_fresh[0]:
            self._last_fresh = started_s, catalog
        if catalog.version != self._read_version:
            self._read_version = catalog.version
            for deleted in self._mappings.keys() - {each.id for each in catalog.indexes.values()}:
                del self._mappings[deleted]
        return catalog

    async def require_writable(self, index: Index, age_s_max: float, writable_s: float = -inf) -> float:
        """Raises SearchError if an index was blocked or deleted over `age_s_max` seconds ago, and perhaps if later.

        Returns a time at which the index was writable, which a later call can pass as `writable_s`.
        """
        now_s = self._runtime.clock.monotonic_s()
        read_s, catalog = self._last_fresh
        if now_s - writable_s <= age_s_max:
            return writable_s
        if now_s - read_s > age_s_max:
            read_s = now_s
            catalog = await self.read()
        # An entry that is newer than the read was committed after `read_s`.
        if blocks := (index if index.version > catalog.version else same_index(catalog, index)).blocks:
            raise BLOCKS[blocks[0]].error(index.name)
        return read_s

    async def has_older_member(self) -> bool:
        """Returns whether a member runs release 0.4. The members are queried until none does."""
        return not await self._gate.is_supported(INDEX_FORMAT_2)

    def budget(self) -> WorkBudget:
        """Returns the budget for a new request."""
        return WorkBudget(self.threads, self._runtime.clock.monotonic_s)

    def steps(self) -> EditSteps:
        """Returns the steps for a new request that calls `change`."""
        return EditSteps(WorkBudget(self._edit_threads, self._runtime.clock.monotonic_s))

    def cached_mapping(self, index: Index) -> Mapping | None:
        version, mapping = self._mappings.get(index.id, (0, None))
        return mapping if version == index.version else None

    def outdated_bytes(self, mappings: Iterable[Mapping]) -> int:
        """Returns the memory of those mappings whose indexes have been changed or deleted."""
        return sum(each.estimated_bytes for each in {*mappings}.difference(each for _, each in self._mappings.values()))

    async def mapping(self, index: Index, budget: WorkBudget | None = None) -> Mapping:
        """Returns the mapping of an index. A request that uses several indexes must pass its budget."""
        if (mapping := self.cached_mapping(index)) is None:
            # Another request can build the mapping while this one waits for the thread.
            mapping = await (budget or self.budget()).run(
                lambda: self.cached_mapping(index) or Mapping(index.settings, index.mappings),
                [index],
                self.threads.lane(("mapping", index.id)),
                limit_s=inf,  # The index would be unusable without its mapping.
            )
            self._mappings[index.id] = index.version, mapping
        return mapping

    def require_free_space(self, *, is_deletion: bool = False) -> None:
        if reason := self._full_disks.deletion_reject_reason() if is_deletion else self._full_disks.reject_reason:
            raise SearchError("cluster_block_exception", f"blocked by: [TOO_MANY_REQUESTS/12/{reason}]", 429)

    @asynccontextmanager
    async def _exclusive_change(self) -> AsyncIterator[None]:
        """Serializes changes. If replication fails, the queued changes also fail, because each would wait again."""
        earlier = self._failures
        async with self._lock:
            self._require_no_new_failure(earlier)
            try:
                yield
            except ReplicaError as error:
                self._failures += 1
                self._failure_reason = str(error)
                raise

    def _require_no_new_failure(self, earlier_failures: int) -> None:
        if self._failures != earlier_failures:
            raise NoLeader(f"an earlier change of the catalog failed: {self._failure_reason}")

    async def change(self, edit: Edit, steps: EditSteps | None = None) -> Catalog:
        """Calls `edit` on a copy of the catalog, and commits and returns the copy.

        `edit` is repeated after a conflict, so it must run its costly work through `steps`.
        """
        with closing(PendingEdit(edit, steps or self.steps(), self._long_edits)) as pending:
            for attempt in range(ATTEMPTS_MAX):
                async with self._exclusive_change():
                    if (committed := await self._try_change(pending, attempt)) is not None:
                        return committed
                await pending.wait()
        raise SearchError("rejected_execution_exception", "too many concurrent changes of the catalog", 429)

    async def _try_change(self, pending: PendingEdit, attempt: int) -> Catalog | None:
        """Returns the catalog after the change, or None if the change needs another attempt."""
        old = await self.read()
        if (new := await pending.attempt(old)) is None:
            return None
        indexes = _difference(old.indexes, new.indexes)
        templates = _difference(old.templates, new.templates)
        if not indexes and not templates:
            return old
        if pending.must_wait([*indexes, *templates]):
            return None
        _validate(new)
        size = ChangeSize()
        for name, index in indexes.items():
            if name in old.indexes:
                _reject_blocked_change(old.indexes[name], index)
            if index is not None:
                indexes[name] = new.indexes[name] = replace(index, version=new.version)
        encoded = {name: size.add(name, index) for name, index in indexes.items()}
        for name, template in templates.items():
            size.add(name, template)
        budget = WorkBudget(self._check_thread, self._runtime.clock.monotonic_s)
        if not await self._gate.is_supported(UNIMPLEMENTED_PARTS):
            if await self.has_older_member():
                check = partial(require_compatible_change, old, indexes, templates)
                await budget.run(check, [*indexes.values(), *templates.values()])
            await budget.run(partial(require_implemented_parts, old, indexes), [*indexes.values()])
        await budget.run(partial(self._size.check, old, new), self._size.unmeasured(old, new), limit_s=inf)
        if await self._state.propose(ChangeCatalog(old.version, encoded, templates)):
            return new
        await asyncio.sleep(0.01 * attempt * self._runtime.random.random())
        return None

    async def build(self, catalog: Catalog, name: str, body: Any, caller: Caller, steps: EditSteps) -> Index:
        """Builds an index from the matching templates and `body`. The caller needs `admin` for aliases in `body`."""
        self._check_creation(name, body, caller)
        if catalog.named(name):
            raise SearchError("resource_already_exists_exception", f"index [{name}] already exists")
        filters = FilterValidator(steps.budget.now_s)
        is_first_format = await self.has_older_member()
        patterns = (each["index_patterns"] for each in catalog.templates.values())
        templates = await steps.budget.run(partial(_matching_templates, catalog, name), patterns)
        build = partial(_build_from_templates, templates, name, body, filters, is_first_format)
        return replace(
            await steps.run((name, is_first_format), templates, build, [body, *templates.values()]),
            id=int.from_bytes(self._runtime.random.bytes(8), "big") >> 1,
            created_ms=int(self._runtime.clock.wall_s() * 1000),
        )

    def _check_creation(self, name: str, body: Any, caller: Caller) -> None:
        validate_name(name)
        self.require_free_space()
        for alias in Options("index", body).object("aliases"):
            caller.require("admin", alias.replace("{index}", name))

    async def create(self, name: str, body: Any, caller: Caller, *, if_missing: bool = False) -> Catalog:
        """Adds a new index to the catalog. `if_missing` is set for the first write to an unknown name."""

        async def edit(catalog: Catalog) -> None:
            if if_missing:
                if catalog.named(name):
                    return
                require_auto_creation(catalog, name)
            catalog.indexes[name] = await self.build(catalog, name, body, caller, steps)

        self._check_creation(name, body, caller)  # An invalid request does not wait for other changes.
        steps = self.steps()
        earlier_failures = self._failures
        async with self._creations.setdefault(name, asyncio.Lock()):
            self._require_no_new_failure(earlier_failures)
            return await self.change(edit, steps)


def _difference(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    return {name: new.get(name) for name in old | new if is_changed(old.get(name), new.get(name))}
