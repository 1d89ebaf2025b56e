"""Reads the catalog, and commits its changes with compare-and-swap.

A node runs one change at a time, under one lock. The change edits a copy of the latest catalog, and is repeated if
another node commits first. An edit runs its costly steps through a `WorkBudget`, so a long edit delays the node's other
changes of the catalog, but not its event loop.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from math import inf
from typing import Any, NamedTuple, TypeAlias

from msgspec.structs import replace

from cluster.pipeline import Caller
from cluster.replica import NoLeader, ReplicaError
from cluster.replica.state import LocalReplicatedState
from cluster.service.features import FeatureGate
from cluster.service.full_disks import FullDiskTracker
from net.rpc.response_budget import SMALL_RESPONSE_BYTES
from runtime import Runtime
from services.search.catalog.cluster_settings import require_auto_creation
from services.search.catalog.definitions import build_from_templates, matching_templates, validate_name
from services.search.catalog.model import (
    Catalog,
    ChangeCatalog,
    Index,
    ReadCatalog,
    index_not_found,
    is_changed,
    require_unblocked,
)
from services.search.catalog.validation import ChangeSize, encoded_bytes, reject_blocked_change, validate_catalog
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from services.search.options import Options
from services.search.result_size import NodeMemory
from services.search.work_budget import WorkBudget, WorkThreads

INDEX_FORMAT_3 = "index-format-3"
ATTEMPTS_MAX = 20
"""The attempts of a change that conflicts with other changes."""
BACKOFF_S = 0.01
"""The amount by which the longest pause after a conflict grows with each attempt."""
BLOCK_DELAY_S = 1.0
"""The maximum age of the catalog with which a node acknowledges writes. The `_block` API waits longer than this."""

Edit: TypeAlias = Callable[[Catalog], Awaitable[None]]
"""A function that adds, replaces or deletes entries in a copy of the catalog. It must not modify an entry."""


class _FreshRead(NamedTuple):
    """A linearizable read. `catalog` includes every change that was committed before `started_s`."""

    started_s: float
    catalog: Catalog


class _CachedMapping(NamedTuple):
    """The mapping of one version of an index."""

    version: int
    mapping: Mapping


def same_index(catalog: Catalog, index: Index) -> Index:
    """Returns the catalog's version of an index. Raises SearchError if the index has been deleted."""
    latest = catalog.indexes.get(index.name)
    if latest is None or latest.id != index.id:
        raise index_not_found(index.name)
    return latest


def _changed_entries(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    """Returns the entries of `new` that differ from `old`, and None for each deleted entry."""
    return {name: new.get(name) for name in old | new if is_changed(old.get(name), new.get(name))}


class CatalogStore:
    """Reads and changes the catalog. Its methods raise SearchError or ReplicaError."""

    def __init__(
        self,
        state: LocalReplicatedState[Catalog],
        runtime: Runtime,
        full_disks: FullDiskTracker,
        gate: FeatureGate,
        memory: NodeMemory,
        *,
        cluster_defaults: dict[str, str],
    ) -> None:
        self.cluster_defaults = cluster_defaults
        """The defaults of the cluster settings on this node."""
        self.threads = WorkThreads()
        """The threads of all budgets on this node."""
        self._state = state
        self._runtime = runtime
        self._full_disks = full_disks
        self._gate = gate
        self._memory = memory
        self._change_lock = asyncio.Lock()
        self._failure_count = 0
        """The number of changes whose replication has failed."""
        self._failure_reason = ""
        self._mappings: dict[int, _CachedMapping] = {}
        """The last mapping that was built for each index, by index ID."""
        self._read_version = 0
        """The version of the catalog at which the mappings of deleted indexes were last dropped."""
        self._last_fresh_read = _FreshRead(-inf, Catalog(0, {}, {}))

    @property
    def local_version(self) -> int:
        """The version that `read(fresh=False)` would return."""
        return self._state.shards[0].state.version

    async def read(self, *, fresh: bool = True) -> Catalog:
        """Returns a snapshot of the catalog. A fresh one includes every acknowledged change."""
        started_s = self._runtime.clock.monotonic_s()
        catalog = await self._state.query(ReadCatalog(), fresh=fresh)
        if fresh and started_s >= self._last_fresh_read.started_s:
            self._last_fresh_read = _FreshRead(started_s, catalog)
        if catalog.version != self._read_version:
            self._read_version = catalog.version
            index_ids = {index.id for index in catalog.indexes.values()}
            for deleted_id in self._mappings.keys() - index_ids:
                del self._mappings[deleted_id]
        return catalog

    async def require_writable(self, index: Index, age_s_max: float, writable_s: float = -inf) -> float:
        """Raises SearchError if an index is blocked or deleted. It can miss a change of the last `age_s_max` seconds.

        Returns a time at which the index was writable, which a later call can pass as `writable_s`.
        """
        now_s = self._runtime.clock.monotonic_s()
        if now_s - writable_s <= age_s_max:
            return writable_s
        read = self._last_fresh_read
        if now_s - read.started_s > age_s_max:
            read = _FreshRead(now_s, await self.read())
        if index.version > read.catalog.version:
            require_unblocked(index)  # The entry was committed after the read started.
        else:
            require_unblocked(same_index(read.catalog, index))
        return read.started_s

    def require_free_space(self, *, is_deletion: bool = False) -> None:
        """Raises SearchError if the disks are too full for a write, or for the deletion of a document."""
        reason = self._full_disks.deletion_reject_reason() if is_deletion else self._full_disks.reject_reason
        if reason:
            raise SearchError("cluster_block_exception", f"blocked by: [TOO_MANY_REQUESTS/12/{reason}]", 429)

    async def _common_format(self) -> int:
        """Returns the latest index format that all members support."""
        return 3 if await self._gate.is_supported(INDEX_FORMAT_3) else 2

    def budget(self) -> WorkBudget:
        """Returns the budget for a new request."""
        return WorkBudget(self.threads, self._runtime.clock.monotonic_s)

    def cached_mapping(self, index: Index) -> Mapping | None:
        """Returns the mapping of this version of an index, if it has been built."""
        cached = self._mappings.get(index.id)
        if cached is None or cached.version != index.version:
            return None
        return cached.mapping

    async def mapping(self, index: Index, budget: WorkBudget | None = None) -> Mapping:
        """Returns the mapping of an index. A request that uses several indexes must pass its budget."""
        if (mapping := self.cached_mapping(index)) is not None:
            return mapping

        def build() -> Mapping:
            # Another request can have built the mapping while this one waited for a thread.
            return self.cached_mapping(index) or Mapping(index.settings, index.mappings)

        if budget is None:
            budget = self.budget()
        mapping = await budget.run(build, [index])
        self._mappings[index.id] = _CachedMapping(index.version, mapping)
        return mapping

    async def create(self, name: str, body: Any, caller: Caller, *, if_missing: bool = False) -> Catalog:
        """Adds a new index to the catalog. `if_missing` is set for the first write to an unknown name."""
        self._check_creation(name, body, caller)  # An invalid request does not wait for other changes.
        budget = self.budget()

        async def add_index(catalog: Catalog) -> None:
            if if_missing:
                if catalog.named(name):
                    return
                await budget.run(partial(require_auto_creation, catalog, name), [name])
            catalog.indexes[name] = await self.build(catalog, name, body, caller, budget)

        return await self.change(add_index)

    async def build(self, catalog: Catalog, name: str, body: Any, caller: Caller, budget: WorkBudget) -> Index:
        """Builds an index from the matching templates and `body`. The caller needs `admin` for aliases in `body`."""
        self._check_creation(name, body, caller)
        if catalog.named(name):
            raise SearchError("resource_already_exists_exception", f"index [{name}] already exists")
        index_format = await self._common_format()
        patterns = (template["index_patterns"] for template in catalog.templates.values())
        templates = await budget.run(partial(matching_templates, catalog, name), patterns)
        build = partial(build_from_templates, templates, name, body, index_format=index_format)
        index = await budget.run(build, [body, *templates])
        index_id = int.from_bytes(self._runtime.random.bytes(8), "big") >> 1  # It fits in a signed 64-bit integer.
        return replace(index, id=index_id, created_ms=int(self._runtime.clock.wall_s() * 1000))

    def _check_creation(self, name: str, body: Any, caller: Caller) -> None:
        validate_name(name)
        self.require_free_space()
        for alias in Options("index", body).object("aliases"):
            caller.require("admin", alias.replace("{index}", name))

    async def change(self, edit: Edit) -> Catalog:
        """Calls `edit` on a copy of the catalog, and commits and returns the copy. A conflict repeats `edit`."""
        for attempt in range(ATTEMPTS_MAX):
            async with self._exclusive_change():
                committed = await self._try_change(edit)
                if committed is not None:
                    return committed
                await asyncio.sleep(BACKOFF_S * attempt * self._runtime.random.random())
        raise SearchError("rejected_execution_exception", "too many concurrent changes of the catalog", 429)

    @asynccontextmanager
    async def _exclusive_change(self) -> AsyncIterator[None]:
        """Serializes changes. If replication fails, the queued changes also fail, because each would wait again."""
        earlier_failures = self._failure_count
        async with self._change_lock:
            if self._failure_count != earlier_failures:
                raise NoLeader(f"an earlier change of the catalog failed: {self._failure_reason}")
            try:
                yield
            except ReplicaError as error:
                self._failure_count += 1
                self._failure_reason = str(error)
                raise

    async def _try_change(self, edit: Edit) -> Catalog | None:
        """Returns the catalog after the change, or None if another node has committed a change first."""
        old = await self.read()
        new = Catalog(old.version + 1, dict(old.indexes), dict(old.templates))
        await edit(new)
        indexes = _changed_entries(old.indexes, new.indexes)
        templates = _changed_entries(old.templates, new.templates)
        if not indexes and not templates:
            return old

        validate_catalog(new)
        for name, index in indexes.items():
            if name in old.indexes:
                reject_blocked_change(old.indexes[name], index)
            if index is not None:
                new.indexes[name] = replace(index, version=new.version)
                indexes[name] = new.indexes[name]
        size = ChangeSize()
        encoded_indexes = {name: size.add(name, index) for name, index in indexes.items()}
        for name, template in templates.items():
            size.add(name, template)
        replaced = [*map(old.indexes.get, indexes), *map(old.templates.get, templates)]
        self._require_memory(size.total_bytes, replaced)

        is_committed = await self._state.propose(ChangeCatalog(old.version, encoded_indexes, templates))
        return new if is_committed else None

    def _require_memory(self, new_bytes: int, replaced: Iterable[object]) -> None:
        """Rejects a large growth of the catalog while memory is exhausted. Every node keeps the catalog decoded."""
        if new_bytes <= SMALL_RESPONSE_BYTES or not self._memory.is_exhausted():
            return
        if new_bytes - encoded_bytes(replaced) > SMALL_RESPONSE_BYTES:
            reason = "the node exceeds [search.memory_bytes_max]; delete indexes or templates, or try again later"
            raise SearchError("circuit_breaking_exception", reason, 429)
