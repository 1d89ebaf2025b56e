"""Validates documents against a mapping, and commits their new fields to the catalog."""

import asyncio
from functools import partial
from typing import NamedTuple
from weakref import WeakValueDictionary

from msgspec.structs import replace

from services.search.catalog.model import Catalog, Index, require_unblocked
from services.search.catalog.store import ATTEMPTS_MAX, CatalogStore, same_index
from services.search.engine.deadline import check_deadline
from services.search.errors import SearchError
from services.search.mapping.documents import UnmappedFields, validate_document
from services.search.mapping.mapping import Mapping
from services.search.store.writes import Operation
from services.search.work_budget import INLINE_BYTES_MAX, ThreadRequired, WorkBudget


class Validation(NamedTuple):
    """The mapping that some documents need, and the documents that are invalid."""

    mapping: Mapping
    rejected: list[tuple[Operation, SearchError]]


def validate_documents(mapping: Mapping, operations: list[Operation], *, may_extend: bool = True) -> Validation:
    """Validates documents in order, each with the new fields of the earlier ones. It changes no operation.

    Without `may_extend`, a new field raises UnmappedFields.
    """
    rejected = []
    for operation in operations:
        try:
            extended = validate_document(mapping, operation.source, may_extend=may_extend)
        except SearchError as error:
            check_deadline()  # A timeout ends the whole step. It does not show that the document is invalid.
            rejected.append((operation, error.detached()))
            continue
        if extended is not mapping:
            check_deadline()  # Building a mapping takes much longer than checking a document.
            mapping = extended
    return Validation(mapping, rejected)


class DocumentValidator:
    """The validation and dynamic mapping of one node."""

    def __init__(self, catalog: CatalogStore) -> None:
        self._catalog = catalog
        self._retry_locks: WeakValueDictionary[int, asyncio.Lock] = WeakValueDictionary()
        """Serializes an index's requests whose new fields met a conflict. Otherwise only one succeeds per attempt."""

    async def map_fields(self, index: Index, operations: list[Operation], budget: WorkBudget) -> Index:
        """Sets the errors of invalid documents. Returns the index once the catalog has the fields of the others.

        Raises SearchError and ReplicaError.
        """
        if (mapped := await self._try_map_fields(index, operations, budget)) is not None:
            return mapped
        async with self._retry_locks.setdefault(index.id, asyncio.Lock()):
            for _ in range(ATTEMPTS_MAX):
                latest = same_index(await self._catalog.read(fresh=False), index)
                require_unblocked(latest)
                if (mapped := await self._try_map_fields(latest, operations, budget)) is not None:
                    return mapped
        raise SearchError("rejected_execution_exception", "too many concurrent changes of the mapping", 429)

    async def _try_map_fields(self, index: Index, operations: list[Operation], budget: WorkBudget) -> Index | None:
        """Returns None if another request has changed the mapping first."""
        old = await self._catalog.mapping(index, budget)
        new, rejected = await self._validate(index, old, operations, budget)
        if new is not old:
            extended = replace(index, mappings=new.definition)
            del new  # Many requests can wait for the catalog, each with its own mapping.
            catalog = await self._catalog.change(partial(_replace_if_unchanged, index, extended))
            index = same_index(catalog, index)
            if index.mappings != extended.mappings:
                return None
        for operation, error in rejected:
            operation.error = _visible_error(operation, error)
        return index

    async def _validate(
        self, index: Index, mapping: Mapping, operations: list[Operation], budget: WorkBudget
    ) -> Validation:
        validate = partial(validate_documents, mapping, operations)
        if sum(len(operation.source) for operation in operations) > INLINE_BYTES_MAX:
            return await budget.run_in_thread(validate)
        try:
            # Without new fields, the work does not depend on the size of the index's definition.
            return budget.run_inline(partial(validate, may_extend=False))
        except UnmappedFields:
            return await budget.run(validate, [index])
        except ThreadRequired:
            return await budget.run_in_thread(validate)


async def _replace_if_unchanged(old: Index, new: Index, catalog: Catalog) -> None:
    if catalog.indexes.get(old.name) == old:
        catalog.indexes[old.name] = new


def _visible_error(operation: Operation, error: SearchError) -> SearchError:
    """Returns a validation error, without its reason if that can quote a document that the client may not read."""
    if operation.update is None or operation.update.can_read or not operation.read_sequence:
        return error
    reason = "the mapping rejects the updated document; the reason requires the permission [read]"
    return SearchError(error.error_type, reason, error.status)
