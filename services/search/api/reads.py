"""The APIs that read documents by ID: `_doc`, `_source` and `_mget`."""

from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from cluster.pipeline import AccessDenied
from runtime.pacing import CooperativeYielder
from services.search.api.rest import INVALID, Call, RestApi
from services.search.api.source_option import SOURCE_PARAMETERS, SourceSelector, has_source_parameter, source_filter
from services.search.api.write_options import VERSION_TYPES, long_option
from services.search.catalog.model import Catalog, Index, index_not_found
from services.search.catalog.store import CatalogStore
from services.search.engine.field_kinds import UNINDEXED, kind_of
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
from structures.json_values import decode_json_value

MGET_ITEMS_MAX = 10_000
READ_US = 30
COPIED_BYTES_PER_US = 500
"""The approximate time to read a document and to copy its source, by which `_mget` yields to the event loop."""


class _Read(msgspec.Struct):
    """The address of one document, and the options that apply to it."""

    index: str
    id: str
    routing: str
    version: int | None
    stored_fields: list[str]
    source_option: Any = None
    """The `_source` option of an `_mget` item, or None if the URL parameters apply."""


class _Request:
    """The state that the reads of one request share."""

    def __init__(self, call: Call, catalog: Catalog, reader: DocumentReader, store: CatalogStore) -> None:
        self.reader = reader
        self.caller = call.caller
        self.catalog = catalog
        self.input_size = call.input_size
        self.yielder = CooperativeYielder()
        self.selector = SourceSelector(store.budget, self.yielder)
        self._has_source_parameter = has_source_parameter(call)
        self._default_source = source_filter(call)
        self.refresh = call.flag("refresh")
        self.is_realtime = call.options.unread.get("realtime") != "false"
        self.refreshed: set[bytes] = set()
        """The shards that the request has refreshed."""

    def source_option(self, read: _Read) -> Any:
        """Returns the `_source` option of a read. `stored_fields` omits the source unless it is requested."""
        if read.source_option is not None:
            return read.source_option
        if read.stored_fields and "_source" not in read.stored_fields and not self._has_source_parameter:
            return False
        return self._default_source


class ReadApi:
    """Converts requests to linearizable reads of the store."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, store: DocumentStore) -> None:
        self._catalog = catalog
        self._store = store
        mget = f"{SOURCE_PARAMETERS} refresh stored_fields"
        get = f"{mget} version version_type"
        rest.add_operation("get", "GET", "/{index}/_doc/{name}", self.get, get)
        rest.add_operation("get_source", "GET", "/{index}/_source/{name}", self.get_source, get)
        rest.add_operation("mget", "GET POST", "/_mget /{index}/_mget", self.mget, mget)

    async def get(self, call: Call, index: str, name: str) -> Any:
        routing = call.options.text("routing", "")
        read = _Read(index, name, routing, _required_version(call.options), call.names("stored_fields"))
        request = await self._start_request(call)
        result = await self._read(request, read)
        call.status = 200 if result["found"] else 404
        return result

    async def get_source(self, call: Call, index: str, name: str) -> Any:
        call.options.unread.pop("stored_fields", None)  # It would omit the source.
        if call.options.unread.get("_source") == "false":
            raise SearchError(INVALID, "fetching source can not be disabled")
        result = await self.get(call, index, name)
        if not result["found"]:
            raise SearchError("resource_not_found_exception", f"Document not found [{index}]/[{name}]", 404)
        if "_source" not in result:
            raise SearchError("resource_not_found_exception", f"Source not found [{index}]/[{name}]", 404)
        return result["_source"]

    async def mget(self, call: Call, index: str = "") -> Any:
        items = _mget_items(call)
        routing = call.options.text("routing", "")
        stored_fields = call.names("stored_fields")
        request = await self._start_request(call)
        if request.reader.fetches_ahead:
            await self._announce_reads(request, items, index, routing)
        documents = []
        for item in items:
            read = _parse_item(item, index, routing, stored_fields)
            try:
                result = await self._read(request, read)
            except (SearchError, AccessDenied) as failure:
                error = to_search_error(failure)
                call.failure = call.failure or error.cause()
                result = {"_index": read.index, "_id": read.id, "error": error.body()["error"]}
            encoded = msgspec.json.encode(result)
            documents.append(msgspec.Raw(encoded))
            call.size.add(len(encoded))
            await request.yielder.record_work(READ_US + len(encoded) // COPIED_BYTES_PER_US)
            if call.size.used_bytes > HITS_BYTES_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"the documents are larger than {HITS_BYTES_MAX} bytes")
        return {"docs": documents}

    async def _start_request(self, call: Call) -> _Request:
        catalog = await self._catalog.read()
        return _Request(call, catalog, self._store.reader(), self._catalog)

    async def _announce_reads(
        self, request: _Request, items: list[Any], default_index: str, default_routing: str
    ) -> None:
        """Lets the reader request several documents at a time from another node."""
        for item in items:
            with suppress(SearchError, AccessDenied):  # The read reports the error.
                options = Options("docs", item)
                index = request.catalog.single(options.text("_index", default_index), request.caller, "read")
                if index is not None:
                    document_id = options.text("_id")
                    routing = options.text("routing", default_routing)
                    key = self._store.route(index, document_id, routing or None)
                    request.reader.expect(key, document_id)
            await request.yielder.record_work(READ_US)

    async def _read(self, request: _Request, read: _Read) -> dict[str, Any]:
        """Returns the response for one document. Raises SearchError and AccessDenied."""
        index = request.catalog.single(read.index, request.caller, "read")
        if index is None:
            raise index_not_found(read.index)
        key = self._store.route(index, read.id, read.routing or None)
        document = await request.reader.read(key, read.id)
        if request.refresh and key not in request.refreshed:
            failed_shards = await self._store.refresh([key])
            if failed_shards:
                raise SearchError(UNAVAILABLE, f"failed to refresh a shard of [{index.name}]", 503)
            request.refreshed.add(key)
        sees_all_writes = request.is_realtime or request.refresh
        if document is not None and not sees_all_writes:
            is_hidden = await _awaits_refresh(request, index, key, document)
            if is_hidden:
                document = None
        if document is None:
            return {"_index": index.name, "_id": read.id, "found": False}
        if read.version not in (None, document.version):
            detail = f"current version [{document.version}] is different than the one provided [{read.version}]"
            raise SearchError(CONFLICT, f"[{read.id}]: version conflict, {detail}", 409)
        result = {
            "_index": index.name,
            "_id": read.id,
            "found": True,
            "_version": document.version,
            "_seq_no": document.sequence - 1,
            "_primary_term": index.primary_term,
        }
        if document.routing:
            result["_routing"] = document.routing
        await self._add_content(result, request, read, index, document.source)
        return result

    async def _add_content(
        self, result: dict[str, Any], request: _Request, read: _Read, index: Index, source: bytes
    ) -> None:
        """Adds `_source` and `fields` to a result, as far as the read requests them."""
        option = request.source_option(read)
        if option is False and not read.stored_fields:
            return
        request.input_size.add(len(source))  # The source stays in memory while a step waits for a thread.
        if option is not False:
            visible_source = await self._store.visible_source(index, source)
            if visible_source:
                result["_source"] = await request.selector.select(visible_source, option)
        if read.stored_fields:
            await request.yielder.record_work(len(source) + len(read.stored_fields))
            if fields := await self._read_stored_fields(index, read.stored_fields, source):
                result["fields"] = fields
        request.input_size.used_bytes -= len(source)

    async def _read_stored_fields(self, index: Index, names: list[str], source: bytes) -> dict[str, list[Any]]:
        if len(names) > PATTERNS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"[stored_fields] can have at most {PATTERNS_MAX} names")
        mapping = await self._catalog.mapping(index)
        extract = partial(_stored_fields, mapping, names, source)
        return await self._catalog.budget().run(extract, [msgspec.Raw(source)])


def _mget_items(call: Call) -> list[Any]:
    body = Options("mget", call.json(floats_as_text=True))
    documents = as_list(body.get("docs"))
    ids = as_list(body.get("ids"))
    body.finish()
    if not 0 < len(documents) + len(ids) <= MGET_ITEMS_MAX:
        raise SearchError(INVALID, f"_mget requires 1 to {MGET_ITEMS_MAX} documents")
    return documents + [{"_id": document_id} for document_id in ids]


def _parse_item(item: Any, default_index: str, default_routing: str, default_fields: list[str]) -> _Read:
    options = Options("docs", item)
    read = _Read(
        index=options.text("_index", default_index),
        id=options.text("_id"),
        routing=options.text("routing", default_routing),
        version=_required_version(options),
        stored_fields=options.texts("stored_fields") or default_fields,
        source_option=options.get("_source"),
    )
    options.finish("_type")
    return read


def _required_version(options: Options) -> int | None:
    options.choice("version_type", VERSION_TYPES, "internal")  # A read compares for equality with every type.
    return long_option(options, "version")


async def _awaits_refresh(request: _Request, index: Index, key: bytes, document: Change) -> bool:
    """Returns whether `realtime=false` omits a document: it is new, and only a refresh request publishes it."""
    refreshes_periodically = index.settings.get("refresh_interval") != "-1"
    if refreshes_periodically or document.version != 1:
        return False
    return not await request.reader.is_refreshed(key, document)


def _stored_fields(mapping: Mapping, names: list[str], encoded: bytes) -> dict[str, list[Any]]:
    """Returns the values of those fields that are mapped with `store: true`, outside nested objects."""
    source = decode_json_value(encoded)
    size = ResultSize("stored fields", HITS_BYTES_MAX)
    parsed = field_values(mapping, source, "", copies=True)
    stored = {}
    for name in dict.fromkeys(names):
        field = mapping.fields.get(name)
        if field is None or not field.is_stored or field.scope:
            continue
        if kind_of(field.key) == UNINDEXED:
            values = values_at(source, field.name)
        else:
            rendered = (source_value(field, value) for value in parsed.get(field.name, ()))
            values = within_limits(rendered, size)
        size.add(len(msgspec.json.encode(values)))
        if values:
            stored[field.name] = values
    return stored
