"""The APIs that write documents: single writes and `_bulk`."""

import asyncio
from contextlib import suppress
from difflib import get_close_matches
from io import BytesIO
from typing import Annotated, Any

import msgspec

from cluster.pipeline.faults.rule import PARTIAL
from services.search.api.rest import JSON_BYTES_MAX, Call, RestApi, decode_object
from services.search.api.source_option import (
    INVALID,
    SOURCE_PARAMETERS,
    Selection,
    SourceSelector,
    source_filter,
    source_patterns,
)
from services.search.catalog.store import NAME_BYTES_MAX
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.faults import rejected_execution
from services.search.mapping.documents import repair_surrogates
from services.search.options import Options
from services.search.result_size import decoded_size
from services.search.store.documents import DocumentStore
from services.search.store.records import ID_BYTES_MAX, VERSION_MAX, Write
from services.search.store.writes import Operation, Update

BULK_SLICE_BYTES = 1 << 20
OPERATION_BYTES = 1000
"""The estimated memory of a bulk item and its result, without the document."""
BULK_ITEMS_MAX = 200_000
RESULT_US = 2
"""The estimated time to build the result of a write."""
RESULTS_AT_ONCE = 100
CREATE_WITH_VERSION = "Validation Failed: 1: create operations only support internal versioning. use index instead;"
_UPDATE_OPTIONS = ("_source", "detect_noop", "doc", "doc_as_upsert", "scripted_upsert", "upsert")
_BULK_ACTIONS = ("index", "create", "update", "delete")
_BULK_OPTIONS = (
    "_id", "_index", "if_primary_term", "if_seq_no", "op_type", "pipeline", "require_alias", "routing", "version",
    "version_type",
)  # fmt: skip
_SHARDS = {"total": 1, "successful": 1, "failed": 0}
_STATUSES = {"created": 201, "not_found": 404}


class _Target(msgspec.Struct, forbid_unknown_fields=True, gc=False, rename={"index": "_index", "id": "_id"}):
    index: str | None = None
    id: Annotated[str, msgspec.Meta(min_length=1)] = ""


class _IndexAction(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    index: _Target


_decode_index_action = msgspec.json.Decoder(_IndexAction).decode
_NO_OPTIONS = Options("index", {})


def _plain_index_target(line: bytes) -> _Target | None:
    """Decodes the most common bulk action, `index` with only `_index` and `_id`. Returns None for any other line."""
    try:
        target = _decode_index_action(line).index
    except (ValueError, msgspec.DecodeError):
        return None
    # Additional quotes can be those of a duplicate key.
    return target if line.count(b'"') == 2 + 4 * ((target.index is not None) + bool(target.id)) else None


def long_option(options: Options, key: str) -> int | None:
    """Returns a version or a sequence number, or None if the key is absent. Raises SearchError."""
    if key not in options.unread:
        return None
    if not ((text := options.text(key)).isdecimal() and len(text) < 20 and int(text) < VERSION_MAX):
        raise options.error(f"option [{key}] must be a non-negative integer")
    return int(text)


def _bulk_action(entry: dict[str, Any]) -> tuple[str, Any]:
    """Returns the action of a line and its metadata. Later keys are ignored, unless they are misplaced options."""
    first = next(iter(entry))
    known = {key: value for key, value in entry.items() if key in (first, *_BULK_ACTIONS, *_BULK_OPTIONS)}
    return Options("action", known, ILLEGAL_ARGUMENT).only_entry()


def _operation(action: str, index: str, document_id: str, source: bytes, options: Options) -> Operation:
    if not index or len(document_id.encode()) > ID_BYTES_MAX or (not document_id and action in ("update", "delete")):
        raise SearchError(INVALID, f"an [_index] and an [_id] of 1 to {ID_BYTES_MAX} bytes are required")
    if action != "delete" and not source:
        raise SearchError(INVALID, "the document is missing")
    source = repair_surrogates(source)
    operation = Operation(action, index, write := Write(document_id, source, must_create=action == "create"))
    if not document_id:  # As in OpenSearch, the other items of a bulk request proceed.
        operation.error = SearchError(ILLEGAL_ARGUMENT, "if _id is specified it must not be empty")
    if options.unread:
        if ("if_seq_no" in options.unread) != ("if_primary_term" in options.unread):
            raise SearchError(INVALID, "[if_seq_no] and [if_primary_term] must be used together")
        if (pipeline := options.text("pipeline", "_none")) != "_none":  # No pipeline can be created.
            operation.error = SearchError(ILLEGAL_ARGUMENT, f"pipeline with id [{pipeline}] does not exist")
        operation.requires_alias = options.flag("require_alias") and action != "delete"
        write.routing = options.text("routing", "") or None
        if write.routing and len(write.routing.encode()) > ID_BYTES_MAX:
            raise SearchError(INVALID, f"[routing] must not be longer than {ID_BYTES_MAX} bytes")
        if (sequence := long_option(options, "if_seq_no")) is not None:
            write.if_sequence = min(sequence + 1, VERSION_MAX)
            operation.if_primary_term = long_option(options, "if_primary_term") or 0
        kind = options.choice("version_type", ("internal", "external", "external_gte"), "internal")
        write.external_version = long_option(options, "version")
        write.allows_equal_version = kind == "external_gte"
        if (kind == "internal") != (write.external_version is None) or (kind != "internal" and action == "update"):
            raise SearchError(INVALID, "[version] requires an external [version_type]; otherwise use [if_seq_no]")
        if kind != "internal" and action == "create":
            raise SearchError(INVALID, CREATE_WITH_VERSION)
        if kind != "internal" and sequence is not None:
            raise SearchError(INVALID, "[version] and [if_seq_no] cannot be used together")
    if action == "update":
        body = Options("update", decode_object(source), ILLEGAL_ARGUMENT)
        if "script" in body.unread:
            raise unsupported("[script]")
        if unknown := next((key for key in body.unread if key not in _UPDATE_OPTIONS), None):
            similar = "".join(
                f" did you mean [{each}]?" for each in get_close_matches(unknown[:32], _UPDATE_OPTIONS, 1)
            )
            raise SearchError("x_content_parse_exception", f"[UpdateRequest] unknown field [{unknown}]{similar}")
        fields = Options("doc", body.required("doc")).unread
        upsert = body.object("upsert") if body.unread.get("upsert") is not None else None
        upsert = fields if body.flag("doc_as_upsert") else upsert
        retries = options.integer("retry_on_conflict", 0)
        returned = body.get("_source", options.get("_source", False))
        source_patterns(returned)  # An invalid option must fail before the write.
        operation.update = Update(fields, upsert, body.flag("detect_noop", True), retries, returned)
    return operation


def _result(operation: Operation) -> dict[str, Any]:
    if (error := operation.error) is not None:
        return {"_index": operation.index, "_id": operation.write.id, "status": error.status, "error": error.cause()}
    assert operation.outcome is not None
    result, version, sequence = operation.outcome
    return {
        "_index": operation.index,
        "_id": operation.write.id,
        "_version": version,
        "result": result,
        "_shards": _SHARDS,
        "_seq_no": sequence - 1,
        "_primary_term": operation.primary_term,
        "status": _STATUSES.get(result, 200),
    }


def _reject_later_documents(operations: list[Operation]) -> None:
    """Fails the operations on the second half of the IDs. As in OpenSearch, those on one document fail together."""
    ids = [*dict.fromkeys(each.write.id for each in operations)]
    rejected = set(ids[len(ids) // 2 :])
    error = rejected_execution("write")
    for each in operations:
        if each.write.id in rejected:
            each.error = each.error or error


def _returned_source(call: Call) -> dict[str, Any]:
    """Returns the `_source` option of updates, if a URL parameter sets it."""
    return {"_source": source_filter(call)} if any(key.startswith("_source") for key in call.options.unread) else {}


def _forces_refresh(call: Call) -> bool:
    """Returns whether the results report `forced_refresh`. `wait_for` also refreshes, but is not reported."""
    return call.options.text("refresh", "false").lower() not in ("false", "wait_for")


class DocumentApi:
    """Converts document requests to operations of the store."""

    def __init__(self, rest: RestApi, store: DocumentStore, selector: SourceSelector) -> None:
        self._store = store
        self._selector = selector
        write = "routing refresh if_seq_no if_primary_term version version_type"
        deletion, write = write, f"{write} require_alias"
        rest.add_operation("index", "POST", "/{index}/_doc", self.index, f"{write} op_type")
        rest.add_operation("index", "PUT POST", "/{index}/_doc/{name}", self.index, f"{write} op_type")
        rest.add_operation("create", "PUT POST", "/{index}/_create/{name}", self.create, f"{write} op_type")
        rest.add_operation(
            "update", "POST", "/{index}/_update/{name}", self.update, f"{write} {SOURCE_PARAMETERS} retry_on_conflict"
        )
        rest.add_operation("delete", "DELETE", "/{index}/_doc/{name}", self.delete, deletion)
        rest.add_operation(
            "bulk", "PUT POST", "/_bulk /{index}/_bulk", self.bulk, f"{SOURCE_PARAMETERS} refresh require_alias"
        )

    async def index(self, call: Call, index: str, name: str = "") -> Any:
        action = call.options.choice("op_type", ("index", "create"), "index")
        return await self._write(call, action, index, name or self._new_id(call))

    def _new_id(self, call: Call) -> str:
        if call.faults is not None:
            call.faults.has_generated_ids = True
        return self._store.new_id()

    async def create(self, call: Call, index: str, name: str) -> Any:
        return await self._write(call, call.options.choice("op_type", ("create",), "create"), index, name)

    async def update(self, call: Call, index: str, name: str) -> Any:
        call.options.unread |= _returned_source(call)
        return await self._write(call, "update", index, name)

    async def delete(self, call: Call, index: str, name: str) -> Any:
        return await self._write(call, "delete", index, name)

    async def _write(self, call: Call, action: str, index: str, name: str) -> Any:
        if action == "update" and len(call.body) <= JSON_BYTES_MAX:
            call.input_size.add(decoded_size(call.body))
        operation = _operation(action, index, name, b"" if action == "delete" else call.body.strip(), call.options)
        refresh = call.flag("refresh")
        is_forced = _forces_refresh(call)
        await self._store.execute([operation], call.caller, refresh=refresh)
        if operation.error is not None:
            raise operation.error
        result = await self._result_with_source(operation, Selection(), is_forced)
        call.status = result.pop("status")
        return result

    async def bulk(self, call: Call, index: str = "") -> Any:
        index = index[: NAME_BYTES_MAX + 1]  # It stays invalid, and each item of the response repeats it.
        refresh = call.flag("refresh")
        is_forced = _forces_refresh(call)
        defaults = _returned_source(call)
        if routing := call.options.text("routing", ""):
            defaults["routing"] = routing
        if call.flag("require_alias"):
            defaults["require_alias"] = True
        operations: list[Operation] = []
        yielded_at = counted = 0
        for count, line in enumerate(lines := BytesIO(call.body), 1):
            if count > BULK_ITEMS_MAX:
                raise SearchError(INVALID, f"a bulk request can have at most {BULK_ITEMS_MAX} items", 413)
            if not count % 1000 or lines.tell() > yielded_at + BULK_SLICE_BYTES:
                call.input_size.add(OPERATION_BYTES * (len(operations) - counted))
                yielded_at = lines.tell()
                counted = len(operations)
                await asyncio.sleep(0)
            if line.isspace():
                continue
            if not defaults and (plain := _plain_index_target(line)) is not None:
                name = plain.id or self._new_id(call)
                source = next(lines, b"").strip()
                operations.append(
                    _operation("index", index if plain.index is None else plain.index, name, source, _NO_OPTIONS)
                )
                continue
            if not (entry := decode_object(line, floats_as_text=True)):
                number = call.body.count(b"\n", 0, lines.tell() - 1) + 1
                reason = f"Malformed action/metadata line [{number}], expected FIELD_NAME but found [END_OBJECT]"
                raise SearchError(ILLEGAL_ARGUMENT, reason)
            action, metadata = _bulk_action(entry)
            if action not in _BULK_ACTIONS:
                raise unsupported(f"the bulk action [{action}]")
            options = Options(action, metadata, ILLEGAL_ARGUMENT)
            options.unread = defaults | {key: value for key, value in options.unread.items() if value is not None}
            if action == "index":
                action = options.choice("op_type", ("index", "create"), action)
            needs_id = action in ("index", "create") and "_id" not in options.unread
            name = options.text("_id", self._new_id(call) if needs_id else "")
            source = b"" if action == "delete" else next(lines, b"").strip()
            if action == "update":
                call.input_size.add(decoded_size(source))
            operations.append(_operation(action, options.text("_index", index), name, source, options))
            options.finish("_type", "_source", "retry_on_conflict")
        if not operations:
            raise SearchError(INVALID, "no requests added")
        if call.faults is not None and call.faults.offer(PARTIAL):
            _reject_later_documents(operations)
        await self._store.execute(operations, call.caller, refresh=refresh)
        call.size.used_bytes = sum(len(each.source) for each in operations if each.update)
        selection = Selection()
        items = []
        for at in range(0, len(operations), RESULTS_AT_ONCE):
            items += [
                {
                    each.action: await self._result_with_source(each, selection, is_forced)
                    if is_forced or each.update
                    else _result(each)
                }
                for each in operations[at : at + RESULTS_AT_ONCE]
            ]
            if self._selector.yielder.should_yield(RESULT_US * min(len(operations) - at, RESULTS_AT_ONCE)):
                await asyncio.sleep(0)
        call.failure = next((each.error.cause() for each in operations if each.error), None)
        result = {"took": call.elapsed_ms(), "errors": call.failure is not None, "items": items}
        if call.faults is not None:
            call.faults.result = result
        return result

    async def _result_with_source(self, operation: Operation, selection: Selection, is_forced: bool) -> dict[str, Any]:
        item = _result(operation)
        if is_forced and item.get("result", "noop") != "noop":
            item["forced_refresh"] = True
        if operation.error is None and operation.update and operation.update.returned is not False:
            selection.option = operation.update.returned
            item["get"] = {"_seq_no": item["_seq_no"], "_primary_term": operation.primary_term, "found": True}
            if operation.source:
                with suppress(SearchError):  # The client must learn that the write has succeeded.
                    item["get"]["_source"] = await self._selector.select(operation.source, selection)
        return item
