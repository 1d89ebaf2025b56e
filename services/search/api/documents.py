"""The APIs that write documents: single writes and `_bulk`."""

import asyncio
from contextlib import suppress
from io import BytesIO
from typing import Annotated, Any

import msgspec

from cluster.pipeline.faults.rule import PARTIAL
from runtime.pacing import CooperativeYielder
from services.search.api.rest import INVALID, JSON_BYTES_MAX, Call, RestApi, decode_object
from services.search.api.source_option import SOURCE_PARAMETERS, SourceSelector, has_source_parameter, source_filter
from services.search.api.write_options import parse_operation
from services.search.catalog.definitions import NAME_BYTES_MAX
from services.search.catalog.store import CatalogStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.faults import rejected_execution
from services.search.options import Options
from services.search.result_size import decoded_size
from services.search.store.documents import DocumentStore
from services.search.store.writes import Operation

BULK_ITEMS_MAX = 200_000
BULK_SLICE_ITEMS = 1000
BULK_SLICE_BYTES = 1 << 20
"""A bulk request yields to the event loop after this many items or bytes."""
OPERATION_BYTES = 1000
"""The estimated memory of a bulk item and its result, without the document."""
_BULK_ACTIONS = ("index", "create", "update", "delete")
_BULK_OPTIONS = (
    "_id", "_index", "if_primary_term", "if_seq_no", "op_type", "pipeline", "require_alias", "routing", "version",
    "version_type",
)  # fmt: skip
_SHARDS = {"total": 1, "successful": 1, "failed": 0}
_STATUSES = {"created": 201, "not_found": 404}
_NO_OPTIONS = Options("index", {})


class _Target(msgspec.Struct, forbid_unknown_fields=True, gc=False, rename={"index": "_index", "id": "_id"}):
    index: str | None = None
    id: Annotated[str, msgspec.Meta(min_length=1)] = ""


class _IndexAction(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    index: _Target


_decode_index_action = msgspec.json.Decoder(_IndexAction).decode


class DocumentApi:
    """Converts document requests to operations of the store."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, store: DocumentStore) -> None:
        self._catalog = catalog
        self._store = store
        deletion = "routing refresh if_seq_no if_primary_term version version_type"
        write = f"{deletion} require_alias op_type"
        update = f"{deletion} require_alias retry_on_conflict {SOURCE_PARAMETERS}"
        bulk = f"refresh require_alias {SOURCE_PARAMETERS}"
        rest.add_operation("index", "POST", "/{index}/_doc", self.index, write)
        rest.add_operation("index", "PUT POST", "/{index}/_doc/{name}", self.index, write)
        rest.add_operation("create", "PUT POST", "/{index}/_create/{name}", self.create, write)
        rest.add_operation("update", "POST", "/{index}/_update/{name}", self.update, update)
        rest.add_operation("delete", "DELETE", "/{index}/_doc/{name}", self.delete, deletion)
        rest.add_operation("bulk", "PUT POST", "/_bulk /{index}/_bulk", self.bulk, bulk)

    async def index(self, call: Call, index: str, name: str = "") -> Any:
        action = call.options.choice("op_type", ("index", "create"), "index")
        return await self._write(call, action, index, name or self._new_id(call))

    async def create(self, call: Call, index: str, name: str) -> Any:
        call.options.choice("op_type", ("create",), "create")
        return await self._write(call, "create", index, name)

    async def update(self, call: Call, index: str, name: str) -> Any:
        if has_source_parameter(call):
            call.options.unread["_source"] = source_filter(call)
        if len(call.body) <= JSON_BYTES_MAX:  # A larger body is rejected before it is decoded.
            call.input_size.add(decoded_size(call.body))
        return await self._write(call, "update", index, name)

    async def delete(self, call: Call, index: str, name: str) -> Any:
        return await self._write(call, "delete", index, name)

    def _new_id(self, call: Call) -> str:
        if call.faults is not None:
            call.faults.has_generated_ids = True
        return self._store.new_id()

    async def _write(self, call: Call, action: str, index: str, document_id: str) -> Any:
        source = b"" if action == "delete" else call.body.strip()
        operation = parse_operation(action, index, document_id, source, call.options)
        refresh = call.flag("refresh")
        reports_refresh = _reports_forced_refresh(call)
        await self._store.execute([operation], call.caller, refresh=refresh)
        if operation.error is not None:
            raise operation.error
        result = _result(operation, reports_refresh)
        if operation.update is not None:
            selector = SourceSelector(self._catalog.budget, CooperativeYielder())
            await _add_updated_document(result, operation, selector)
        call.status = result.pop("status")
        return result

    async def bulk(self, call: Call, index: str = "") -> Any:
        index = index[: NAME_BYTES_MAX + 1]  # A longer name stays invalid, and each item of the response repeats it.
        refresh = call.flag("refresh")
        reports_refresh = _reports_forced_refresh(call)
        operations = await self._parse_bulk(call, index)
        if not operations:
            raise SearchError(INVALID, "no requests added")
        if call.faults is not None and call.faults.offer(PARTIAL):
            _reject_later_documents(operations)
        await self._store.execute(operations, call.caller, refresh=refresh)
        call.size.used_bytes = sum(len(operation.source) for operation in operations if operation.update)
        items = await self._bulk_items(operations, reports_refresh)
        call.failure = next((operation.error.cause() for operation in operations if operation.error), None)
        result = {"took": call.elapsed_ms(), "errors": call.failure is not None, "items": items}
        if call.faults is not None:
            call.faults.result = result
        return result

    async def _parse_bulk(self, call: Call, default_index: str) -> list[Operation]:
        defaults = _bulk_defaults(call)
        operations: list[Operation] = []
        lines = BytesIO(call.body)
        slice_end = BULK_SLICE_BYTES
        counted_operations = 0
        for count, line in enumerate(lines, 1):  # The loop's body consumes the lines with documents.
            if count > BULK_ITEMS_MAX:
                raise SearchError(INVALID, f"a bulk request can have at most {BULK_ITEMS_MAX} items", 413)
            is_slice_complete = count % BULK_SLICE_ITEMS == 0 or lines.tell() > slice_end
            if is_slice_complete:
                call.input_size.add(OPERATION_BYTES * (len(operations) - counted_operations))
                counted_operations = len(operations)
                slice_end = lines.tell() + BULK_SLICE_BYTES
                await asyncio.sleep(0)
            if line.isspace():
                continue
            target = None if defaults else _plain_index_target(line)
            if target is None:
                operations.append(self._parse_item(call, line, lines, default_index, defaults))
                continue
            # This is the fast path for an `index` action without options.
            index = default_index if target.index is None else target.index
            document_id = target.id or self._new_id(call)
            source = next(lines, b"").strip()
            operations.append(parse_operation("index", index, document_id, source, _NO_OPTIONS))
        return operations

    def _parse_item(
        self, call: Call, line: bytes, lines: BytesIO, default_index: str, defaults: dict[str, Any]
    ) -> Operation:
        """Parses the action in `line`, and reads its document from `lines` if it has one."""
        entry = decode_object(line, floats_as_text=True)
        if not entry:
            line_end = lines.tell() - 1
            line_number = call.body.count(b"\n", 0, line_end) + 1
            reason = f"Malformed action/metadata line [{line_number}], expected FIELD_NAME but found [END_OBJECT]"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        action, metadata = _bulk_action(entry)
        if action not in _BULK_ACTIONS:
            raise unsupported(f"the bulk action [{action}]")
        options = Options(action, metadata, ILLEGAL_ARGUMENT)
        options.unread = defaults | {key: value for key, value in options.unread.items() if value is not None}
        if action == "index":
            action = options.choice("op_type", ("index", "create"), action)
        needs_id = action in ("index", "create") and "_id" not in options.unread
        document_id = self._new_id(call) if needs_id else options.text("_id", "")
        source = b"" if action == "delete" else next(lines, b"").strip()
        if action == "update":
            call.input_size.add(decoded_size(source))
        operation = parse_operation(action, options.text("_index", default_index), document_id, source, options)
        if options.text("_type", "_doc") != "_doc":  # Documents of two types with one ID would replace each other.
            raise SearchError(ILLEGAL_ARGUMENT, "Action/metadata line contains an unknown parameter [_type]")
        options.finish("_source", "retry_on_conflict")
        return operation

    async def _bulk_items(self, operations: list[Operation], reports_refresh: bool) -> list[dict[str, Any]]:
        selector = SourceSelector(self._catalog.budget, CooperativeYielder())
        items = []
        for start in range(0, len(operations), BULK_SLICE_ITEMS):
            if start:
                await asyncio.sleep(0)
            for operation in operations[start : start + BULK_SLICE_ITEMS]:
                result = _result(operation, reports_refresh)
                if operation.update is not None and operation.error is None:
                    await _add_updated_document(result, operation, selector)
                items.append({operation.action: result})
        return items


def _bulk_defaults(call: Call) -> dict[str, Any]:
    """Returns the options that the URL parameters set for every item."""
    defaults: dict[str, Any] = {}
    if has_source_parameter(call):
        defaults["_source"] = source_filter(call)
    if routing := call.options.text("routing", ""):
        defaults["routing"] = routing
    if call.flag("require_alias"):
        defaults["require_alias"] = True
    return defaults


def _plain_index_target(line: bytes) -> _Target | None:
    """Decodes the most common bulk action, `index` with only `_index` and `_id`. Returns None for any other line."""
    try:
        target = _decode_index_action(line).index
    except (ValueError, msgspec.DecodeError):
        return None
    # The decoder accepts duplicate keys. A line without any has two quotes for each expected string.
    string_count = 1  # The key `index`.
    if target.index is not None:
        string_count += 2  # The key `_index` and its value.
    if target.id:
        string_count += 2  # The key `_id` and its value.
    return target if line.count(b'"') == 2 * string_count else None


def _bulk_action(entry: dict[str, Any]) -> tuple[str, Any]:
    """Returns the action of a line and its metadata. Later keys are ignored, unless they are misplaced options."""
    first_key = next(iter(entry))
    known_keys = (first_key, *_BULK_ACTIONS, *_BULK_OPTIONS)
    known = {key: value for key, value in entry.items() if key in known_keys}
    return Options("action", known, ILLEGAL_ARGUMENT).only_entry()


def _reject_later_documents(operations: list[Operation]) -> None:
    """Fails the operations on the second half of the IDs. As in OpenSearch, those on one document fail together."""
    ids = list(dict.fromkeys(operation.write.id for operation in operations))
    rejected_ids = set(ids[len(ids) // 2 :])
    error = rejected_execution("write")
    for operation in operations:
        if operation.write.id in rejected_ids and operation.error is None:
            operation.error = error


def _reports_forced_refresh(call: Call) -> bool:
    """Returns whether the results report `forced_refresh`. `wait_for` also refreshes, but is not reported."""
    return call.options.text("refresh", "false").lower() not in ("false", "wait_for")


def _result(operation: Operation, reports_refresh: bool) -> dict[str, Any]:
    if (error := operation.error) is not None:
        return {"_index": operation.index, "_id": operation.write.id, "status": error.status, "error": error.cause()}
    assert operation.outcome is not None
    outcome, version, sequence = operation.outcome
    result = {
        "_index": operation.index,
        "_id": operation.write.id,
        "_version": version,
        "result": outcome,
        "_shards": _SHARDS,
        "_seq_no": sequence - 1,
        "_primary_term": operation.primary_term,
        "status": _STATUSES.get(outcome, 200),
    }
    if reports_refresh and outcome != "noop":
        result["forced_refresh"] = True
    return result


async def _add_updated_document(result: dict[str, Any], operation: Operation, selector: SourceSelector) -> None:
    """Adds `get` to the result of a successful update, if its `_source` option requests the document."""
    assert operation.update is not None
    option = operation.update.returned
    if option is False:
        return
    result["get"] = {"_seq_no": result["_seq_no"], "_primary_term": operation.primary_term, "found": True}
    if operation.source:
        with suppress(SearchError):  # The client must learn that the write has succeeded.
            result["get"]["_source"] = await selector.select(operation.source, option)
