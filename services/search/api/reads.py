"""The APIs that read documents by ID: `_doc`, `_source` and `_mget`."""

from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from cluster.pipeline import AccessDenied
from services.search.api.documents import long_option
from services.search.api.rest import Call, RestApi
from services.search.api.source_option import INVALID, SOURCE_PARAMETERS, Selection, SourceSelector, source_filter
from services.search.catalog.model import Catalog, Index, index_not_found
from services.search.catalog.store import CatalogStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.execution.hits import HITS_BYTES_MAX
from services.search.execution.returned_fields import within_limits
from services.search.mapping.documents import field_values, values_at
from services.search.mapping.fields import source_value
from services.search.mapping.mapping import Mapping
from services.search.options import Options, as_list
from services.search.query.page import PATTERNS_MAX
from services.search.result_size import ResultSize
from services.search.store.documents import UNAVAILABLE, DocumentStore, to_search_error
from services.search.store.record_reads import DocumentReader
from services.search.store.records import Change
from services.search.store.writes import CONFLICT
from services.search.work_budget import ThreadRequired
from structures.json_values import decode_json_value

MGET_ITEMS_MAX = 10_000
READ_US = 30
"""The estimated time to read a document."""


class _Read(msgspec.Struct):
    """The address of one document, and the options that apply to it."""

    index: str
    id: str
    routing: str
    version: int | None
    stored_fields: list[str]


class _Request:
    """The state that the reads of one request share."""

    def __init__(self, call: Call, catalog: Catalog, reader: DocumentReader) -> None:
        self.reader = reader
        self.caller = call.caller
        self.catalog = catalog
        self.input_size = call.input_size
        self.has_source_option = any(key.startswith("_source") for key in call.options.unread)
        self.default_source = source_filter(call)
        self.selection = Selection()
        self.refresh = call.flag("refresh")
        self.is_realtime = call.options.unread.get("realtime") != "false"
        self.refreshed: set[bytes] = set()
        """The shards that the request has refreshed."""

    def select_source(self, read: _Read, option: Any = None) -> None:
        """Sets the `_source` option of the next read. `stored_fields` omits the source unless it is requested."""
        is_omitted = read.stored_fields and "_source" not in read.stored_fields and not self.has_source_option
        self.selection.option = option if option is not None else False if is_omitted else self.default_source


def _version(options: Options) -> int | None:
    options.choice(
        "version_type", ("internal", "external", "external_gte"), "internal"
    )  # A read compares for equality.
    return long_option(options, "version")


def _stored_fields(mapping: Mapping, names: list[str], encoded: bytes) -> dict[str, list[Any]]:
    """Returns the values of those fields that are mapped with `store: true`, outside nested objects."""
    fields = [
        each for each in map(mapping.fields.get, dict.fromkeys(names)) if each and each.is_stored and not each.scope
    ]
    source = decode_json_value(encoded)
    size = ResultSize("stored fields", HITS_BYTES_MAX)
    parsed = field_values(mapping, source, "", copies=True)
    found = {}
    for field in fields:
        if field.key[0] == "-":
            found[field.name] = values_at(source, field.name)
        else:
            found[field.name] = within_limits(map(partial(source_value, field), parsed.get(field.name, ())), size)
        size.add(len(msgspec.json.encode(found[field.name])))
    return {name: values for name, values in found.items() if values}


class ReadApi:
    """Converts requests to linearizable reads of the store."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, store: DocumentStore, selector: SourceSelector) -> None:
        self._catalog = catalog
        self._store = store
        self._selector = selector
        read = f"{SOURCE_PARAMETERS} refresh stored_fields"
        rest.add_operation("get", "GET", "/{index}/_doc/{name}", self.get, f"{read} version version_type")
        rest.add_operation(
            "get_source", "GET", "/{index}/_source/{name}", self.get_source, f"{read} version version_type"
        )
        rest.add_operation("mget", "GET POST", "/_mget /{index}/_mget", self.mget, read)

    async def get(self, call: Call, index: str, name: str) -> Any:
        read = _Read(index, name, call.options.text("routing", ""), _version(call.options), call.names("stored_fields"))
        request = _Request(call, await self._catalog.read(), self._store.reader())
        request.select_source(read)
        found = await self._read(request, read)
        call.status = 200 if found["found"] else 404
        return found

    async def get_source(self, call: Call, index: str, name: str) -> Any:
        call.options.get("stored_fields")
        if call.options.unread.get("_source") == "false":
            raise SearchError(INVALID, "fetching source can not be disabled")
        if not (found := await self.get(call, index, name))["found"]:
            raise SearchError("resource_not_found_exception", f"Document not found [{index}]/[{name}]", 404)
        if "_source" not in found:
            raise SearchError("resource_not_found_exception", f"Source not found [{index}]/[{name}]", 404)
        return found["_source"]

    async def mget(self, call: Call, index: str = "") -> Any:
        body = Options("mget", call.json(floats_as_text=True))
        wanted = as_list(body.get("docs")) + [{"_id": each} for each in as_list(body.get("ids"))]
        body.finish()
        if not 0 < len(wanted) <= MGET_ITEMS_MAX:
            raise SearchError(INVALID, f"_mget requires 1 to {MGET_ITEMS_MAX} documents")
        routing = call.options.text("routing", "")
        stored_fields = call.names("stored_fields")
        request = _Request(call, await self._catalog.read(), self._store.reader())
        documents = []
        if request.reader.fetches_ahead:
            await self._announce_reads(request, wanted, index, routing)
        for each in (Options("docs", each) for each in wanted):
            address = each.text("_index", index), each.text("_id"), each.text("routing", routing)
            read = _Read(*address, _version(each), each.texts("stored_fields") or stored_fields)
            request.select_source(read, each.get("_source"))
            each.finish("_type")
            try:
                found = await self._read(request, read)
            except (SearchError, AccessDenied) as failure:
                error = to_search_error(failure)
                call.failure = call.failure or error.cause()
                found = {"_index": read.index, "_id": read.id, "error": error.body()["error"]}
            documents.append(encoded := msgspec.Raw(msgspec.json.encode(found)))
            call.size.add(len(encoded))
            await self._selector.yielder.record_work(READ_US + len(encoded) // 500)
            if call.size.used_bytes > HITS_BYTES_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"the documents are larger than {HITS_BYTES_MAX} bytes")
        return {"docs": documents}

    async def _announce_reads(self, request: _Request, wanted: list[Any], index: str, routing: str) -> None:
        """Lets the reader request several documents at a time from another node."""
        for each in wanted:
            with suppress(SearchError, AccessDenied):  # The read reports the error.
                item = Options("docs", each)
                if entry := request.catalog.single(item.text("_index", index), request.caller, "read"):
                    name = item.text("_id")
                    request.reader.expect(self._store.route(entry, name, item.text("routing", routing) or None), name)
            await self._selector.yielder.record_work(READ_US)

    async def _read(self, request: _Request, read: _Read) -> dict[str, Any]:
        if (index := request.catalog.single(read.index, request.caller, "read")) is None:
            raise index_not_found(read.index)
        key = self._store.route(index, read.id, read.routing or None)
        document = await request.reader.read(key, read.id)
        if request.refresh and key not in request.refreshed:
            if await self._store.refresh([key]):
                raise SearchError(UNAVAILABLE, f"failed to refresh a shard of [{index.name}]", 503)
            request.refreshed.add(key)
        if (
            document is not None
            and not (request.is_realtime or request.refresh)
            and await self._is_hidden(request, index, key, document)
        ):
            document = None
        found: dict[str, Any] = {"_index": index.name, "_id": read.id, "found": document is not None}
        if document is None:
            return found
        if read.version not in (None, document.version):
            detail = f"current version [{document.version}] is different than the one provided [{read.version}]"
            raise SearchError(CONFLICT, f"[{read.id}]: version conflict, {detail}", 409)
        found.update(_version=document.version, _seq_no=document.sequence - 1, _primary_term=index.primary_term)
        if document.routing:
            found["_routing"] = document.routing
        if request.selection.option is False and not read.stored_fields:
            return found
        request.input_size.add(len(document.source))  # A filter can wait for a thread.
        if request.selection.option is not False and (
            source := await self._store.visible_source(index, document.source)
        ):
            found["_source"] = await self._selector.select(source, request.selection)
        if read.stored_fields and (fields := await self._read_stored_fields(index, read, document.source)):
            found["fields"] = fields
        request.input_size.used_bytes -= len(document.source)
        return found

    async def _is_hidden(self, request: _Request, index: Index, key: bytes, document: Change) -> bool:
        """Returns whether `realtime=false` omits a document: it is new, and only a refresh request publishes it."""
        has_no_schedule = index.settings.get("refresh_interval") == "-1"
        return has_no_schedule and document.version == 1 and not await request.reader.is_refreshed(key, document)

    async def _read_stored_fields(self, index: Index, read: _Read, source: bytes) -> dict[str, list[Any]]:
        if len(read.stored_fields) > PATTERNS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"[stored_fields] can have at most {PATTERNS_MAX} names")
        mapping = await self._catalog.mapping(index)
        budget = self._catalog.budget()
        extract = partial(_stored_fields, mapping, read.stored_fields, source)
        if len(source) <= mapping.inline_bytes_max:
            await self._selector.yielder.record_work(len(source) + len(read.stored_fields))
            with suppress(ThreadRequired):
                return budget.run_inline(extract)
        return await self._selector.run_in_thread(extract)
