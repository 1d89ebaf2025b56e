"""The checks of a write that depend on the name through which it reaches its index."""

import dataclasses
from collections.abc import Iterable

from cluster.pipeline import AccessDenied, Caller
from services.search.catalog.model import Catalog, Index, index_not_found
from services.search.errors import SearchError
from services.search.permissions import reject_denied_alias, to_security_exception
from services.search.store.writes import Operation


def require_aliases(operations: list[Operation], catalog: Catalog, caller: Caller) -> list[Operation]:
    """Fails the operations with `require_alias` that name no alias, and returns the others."""
    aliases: set[str] = set()
    for index in catalog.indexes.values():
        aliases.update(index.aliases)
    for operation in operations:
        name = operation.index
        is_retry = operation.index_id is not None  # It already has the name of the alias's index.
        if not operation.requires_alias or is_retry or name in aliases:
            continue
        try:
            caller.require("write", name)
        except AccessDenied as denial:
            operation.error = to_security_exception(denial)
        else:
            reason = f"no such index [{name}] and [require_alias] request flag is [true] and [{name}] is not an alias"
            operation.error = SearchError("index_not_found_exception", reason, 404)
    return [operation for operation in operations if operation.error is None]


def bind_to_index(operations: Iterable[Operation], name: str, index: Index, caller: Caller) -> list[Operation]:
    """Directs operations to the index that `name` resolves to, and returns them.

    An operation fails instead if it was bound to another index, which has since lost the name.
    """
    bound = []
    for operation in operations:
        if operation.index_id not in (None, index.id):
            operation.error = index_not_found(name)
            continue
        operation.index = index.name
        operation.index_id = index.id
        if operation.update is not None and not _may_read(caller, name, index):
            _restrict_to_writing(operation, caller, name)
        bound.append(operation)
    return bound


def _may_read(caller: Caller, name: str, index: Index) -> bool:
    return not caller.denies("read", name) and caller.allows("read", index.name)


def _restrict_to_writing(operation: Operation, caller: Caller, name: str) -> None:
    """Keeps an update from revealing the document to a client that may not read its index or the alias `name`."""
    assert operation.update is not None
    # The result `noop` would confirm a guessed value.
    operation.update = dataclasses.replace(operation.update, detect_noop=False, can_read=False)
    if operation.update.returned is False:
        return
    try:
        reject_denied_alias(caller, "read", name)
        caller.require("read", operation.index)
    except AccessDenied as denial:
        operation.error = to_security_exception(denial)
