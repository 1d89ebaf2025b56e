"""The writes of a request before they become commands: partial updates, conditions and batches."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec.structs import replace

from cluster.replica.batching import split_batches
from services.search.errors import SearchError
from services.search.store.records import DOCUMENTS_PER_MESSAGE_MAX, Change, Outcome, Write
from structures.json_values import decode_json_value

CONFLICT = "version_conflict_engine_exception"


@dataclass(frozen=True, slots=True)
class Update:
    """A partial update. `upsert` is the document to create if none exists."""

    fields: dict[str, Any]
    upsert: dict[str, Any] | None
    detect_noop: bool
    retries: int
    returned: Any = False
    """The `_source` option, which selects the part of the updated document that the response contains."""
    can_read: bool = True
    """Whether the client may see the stored document."""


class Operation(msgspec.Struct):
    """One write of a request and its result. `index` becomes the name of the index that an alias resolves to."""

    action: str
    index: str
    write: Write
    update: Update | None = None
    outcome: Outcome | None = None
    error: SearchError | None = None
    """A finished operation has either an outcome or an error."""
    key: bytes = b""
    """The key of the shard, once the index is known."""
    source: bytes = b""
    """The source that is written, which for an update is the merged document. It is kept only if it is returned."""
    stored_routing: str | None = None
    """The routing value of the document that an update read, which it keeps unless it has its own."""
    read_sequence: int | None = None
    """The sequence number of the document that an update read, or 0 if there was none."""
    index_id: int | None = None
    """The ID of the index, once it is known. Another index that takes the name must not receive the write."""
    requires_alias: bool = False
    if_primary_term: int | None = None
    primary_term: int = 1
    """The primary term of the index, which the response reports."""

    @property
    def creates_index(self) -> bool:
        """Whether a missing index is created. A deletion with an external version must leave a tombstone there."""
        if self.index_id is not None:
            return False
        return self.action != "delete" or self.write.external_version is not None


def _merged(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {key: _merged(old.get(key), value) for key, value in new.items()}
    return new


def independent_runs(operations: list[Operation]) -> Iterator[list[Operation]]:
    """Splits the operations so that an update is the only operation on its ID within a run."""
    if not any(operation.update for operation in operations):
        yield operations
        return
    run: list[Operation] = []
    used_ids: set[str] = set()
    updated_ids: set[str] = set()
    for operation in operations:
        document_id = operation.write.id
        is_update = operation.update is not None
        if document_id in updated_ids or (is_update and document_id in used_ids):
            yield run
            run = []
            used_ids.clear()
            updated_ids.clear()
        run.append(operation)
        used_ids.add(document_id)
        if is_update:
            updated_ids.add(document_id)
    yield run


def command_batches(operations: list[Operation]) -> Iterator[list[Operation]]:
    """Splits the operations on one shard into the batches of its commands."""
    return split_batches(operations, items_max=DOCUMENTS_PER_MESSAGE_MAX, size=lambda operation: len(operation.source))


def conditional_write(operation: Operation) -> Write:
    """Returns the write of an operation. That of an update requires the version that it has read."""
    if operation.update is None:
        return operation.write
    write = operation.write
    routing = write.routing or operation.stored_routing
    if operation.read_sequence:
        return replace(
            write, source=operation.source, routing=routing, must_create=False, if_sequence=operation.read_sequence
        )
    return replace(write, source=operation.source, routing=routing, must_create=True, if_sequence=None)


def conflict_error(operation: Operation, version: int, sequence: int) -> SearchError:
    """Returns the error of an operation whose condition the current version and sequence number violate."""
    write = conditional_write(operation)
    # OpenSearch's sequence numbers start at 0, and those of the records at 1.
    if write.must_create:
        detail = f"document already exists (current version [{version}])"
    elif operation.if_primary_term is not None and not sequence:
        detail = f"required primary term [{operation.if_primary_term}], but no document was found"
    elif operation.if_primary_term not in (None, operation.primary_term):
        detail = f"required primary term [{operation.if_primary_term}], "
        detail += f"but the current document has seqNo [{sequence - 1}] and primary term [{operation.primary_term}]"
    elif write.if_sequence is not None:
        detail = f"required seqNo [{write.if_sequence - 1}], but the current document has seqNo [{sequence - 1}]"
    else:
        detail = f"current version [{version}] is higher or equal to the one provided [{write.external_version}]"
    return SearchError(CONFLICT, f"[{write.id}]: version conflict, {detail}", 409)


def prepare_update(operation: Operation, current: Change | None) -> None:
    """Sets the source that an update writes, or its error or the outcome `noop`."""
    update = operation.update
    write = operation.write
    assert update is not None
    current_sequence = current.sequence if current else 0
    operation.read_sequence = current_sequence
    operation.stored_routing = current.routing if current else None
    if current is None and update.upsert is None:
        operation.error = SearchError("document_missing_exception", f"[{write.id}]: document missing", 404)
    elif write.if_sequence not in (None, current_sequence):
        operation.read_sequence = write.if_sequence  # The error names it as the required sequence number.
        operation.error = conflict_error(operation, 0, current_sequence)
    elif current is None:
        operation.source = msgspec.json.encode(update.upsert)
    else:
        old = decode_json_value(current.source)
        operation.source = msgspec.json.encode(_merged(old, update.fields))
        if update.detect_noop and operation.source == msgspec.json.encode(old):
            operation.outcome = ("noop", current.version, current.sequence)
