"""Converts a write and its options to an operation of the store, for single writes and for `_bulk` items."""

from difflib import get_close_matches

from services.search.api.rest import INVALID, decode_object
from services.search.api.source_option import source_patterns
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.documents import repair_surrogates
from services.search.options import Options
from services.search.store.records import ID_BYTES_MAX, VERSION_MAX, Write
from services.search.store.writes import Operation, Update

CREATE_WITH_VERSION = "Validation Failed: 1: create operations only support internal versioning. use index instead;"
VERSION_TYPES = ("internal", "external", "external_gte")
_UPDATE_OPTIONS = ("_source", "detect_noop", "doc", "doc_as_upsert", "scripted_upsert", "upsert")
_VERSION_DIGITS = len(str(VERSION_MAX))


def long_option(options: Options, key: str) -> int | None:
    """Returns a version or a sequence number, or None if the key is absent. Raises SearchError."""
    if key not in options.unread:
        return None
    text = options.text(key)
    if not text.isdecimal() or len(text) > _VERSION_DIGITS or int(text) >= VERSION_MAX:
        raise options.error(f"option [{key}] must be a non-negative integer")
    return int(text)


def parse_operation(action: str, index: str, document_id: str, source: bytes, options: Options) -> Operation:
    """Returns the operation for one write. Raises SearchError for the errors that fail a whole bulk request.

    As in OpenSearch, some errors fail only their own item. They are set as the `error` of the operation.
    """
    lacks_required_id = not document_id and action in ("update", "delete")
    if not index or lacks_required_id or len(document_id.encode()) > ID_BYTES_MAX:
        raise SearchError(INVALID, f"an [_index] and an [_id] of 1 to {ID_BYTES_MAX} bytes are required")
    if not source and action != "delete":
        raise SearchError(INVALID, "the document is missing")
    source = repair_surrogates(source)
    write = Write(document_id, source, must_create=action == "create")
    operation = Operation(action, index, write)
    if not document_id:
        operation.error = SearchError(ILLEGAL_ARGUMENT, "if _id is specified it must not be empty")
    if options.unread:
        _apply_options(operation, options)
    if action == "update":
        operation.update = _parse_update(source, options)
    return operation


def _apply_options(operation: Operation, options: Options) -> None:
    write = operation.write
    has_sequence = "if_seq_no" in options.unread
    has_primary_term = "if_primary_term" in options.unread
    if has_sequence != has_primary_term:
        raise SearchError(INVALID, "[if_seq_no] and [if_primary_term] must be used together")
    pipeline = options.text("pipeline", "_none")
    if pipeline != "_none":  # No pipeline can be created.
        operation.error = SearchError(ILLEGAL_ARGUMENT, f"pipeline with id [{pipeline}] does not exist")
    operation.requires_alias = options.flag("require_alias") and operation.action != "delete"
    write.routing = options.text("routing", "") or None
    if write.routing and len(write.routing.encode()) > ID_BYTES_MAX:
        raise SearchError(INVALID, f"[routing] must not be longer than {ID_BYTES_MAX} bytes")
    if (sequence := long_option(options, "if_seq_no")) is not None:
        write.if_sequence = min(sequence + 1, VERSION_MAX)  # The API counts from 0, and the store from 1.
        operation.if_primary_term = long_option(options, "if_primary_term") or 0
    _apply_version(operation, options)


def _apply_version(operation: Operation, options: Options) -> None:
    write = operation.write
    version_type = options.choice("version_type", VERSION_TYPES, "internal")
    write.external_version = long_option(options, "version")
    write.allows_equal_version = version_type == "external_gte"
    is_external = version_type != "internal"
    has_version = write.external_version is not None
    if not is_external and not has_version:
        return
    if is_external != has_version or operation.action == "update":
        raise SearchError(INVALID, "[version] requires an external [version_type]; otherwise use [if_seq_no]")
    if operation.action == "create":
        raise SearchError(INVALID, CREATE_WITH_VERSION)
    if operation.if_primary_term is not None:
        raise SearchError(INVALID, "[version] and [if_seq_no] cannot be used together")


def _parse_update(source: bytes, options: Options) -> Update:
    body = Options("update", decode_object(source), ILLEGAL_ARGUMENT)
    if "script" in body.unread:
        raise unsupported("[script]")
    if unknown := next((key for key in body.unread if key not in _UPDATE_OPTIONS), None):
        raise _unknown_update_field(unknown)
    fields = Options("doc", body.required("doc")).unread
    upsert = None
    if body.unread.get("upsert") is not None:
        upsert = body.object("upsert")
    if body.flag("doc_as_upsert"):
        upsert = fields
    retries = options.integer("retry_on_conflict", 0)
    returned = body.get("_source", options.get("_source", False))
    source_patterns(returned)  # An invalid option must fail before the write.
    return Update(fields, upsert, body.flag("detect_noop", True), retries, returned)


def _unknown_update_field(name: str) -> SearchError:
    reason = f"[UpdateRequest] unknown field [{name}]"
    # The comparison is slow for a long name, and no option has 32 characters.
    if similar := get_close_matches(name[:32], _UPDATE_OPTIONS, 1):
        reason += f" did you mean [{similar[0]}]?"
    return SearchError("x_content_parse_exception", reason)
