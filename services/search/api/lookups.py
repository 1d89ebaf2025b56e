"""Fetches the documents that a query refers to, before it is compiled: `terms` lookups and `more_like_this` items."""

from functools import partial
from typing import Any

import msgspec

from services.search.api.rest import Call
from services.search.catalog.model import Catalog, index_not_found
from services.search.catalog.store import CatalogStore
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.documents import values_at
from services.search.options import Options, as_list
from services.search.result_size import decoded_size
from services.search.store.documents import DocumentStore
from structures.json_values import decode_json_value

LOOKUPS_MAX = 1024
FETCHED_BYTES_MAX = 16 << 20


class _Lookup(msgspec.Struct, frozen=True):
    """A document to fetch. Its source, or the values at `path`, become `parent[key]`."""

    parent: dict[str, Any]
    key: str
    index: str
    id: str
    routing: str
    path: str | None = None


def may_have_lookups(request: bytes) -> bool:
    """Quickly tests an encoded request. The compiler rejects a lookup that this misses because of escapes."""
    return b'"path"' in request or b'"more_like_this"' in request


def _own_lookups(node: dict[str, Any], default_index: str) -> list[_Lookup]:
    found = []
    terms: dict[str, Any] = node["terms"] if isinstance(node.get("terms"), dict) else {}
    for field, value in terms.items():
        if isinstance(value, dict) and "path" in value and "id" in value:
            options = Options("terms", value)
            address = options.text("index"), options.text("id"), options.text("routing", "")
            if not address[1]:  # It would be a missing document, whose negation selects everything.
                raise options.error("lookup requires a non-empty [id]")
            found.append(_Lookup(terms, field, *address, options.text("path")))
            options.choice("store", ("false",), "false")
            options.finish()
    if isinstance(similar := node.get("more_like_this"), dict):
        for item in as_list(similar.get("like")) + as_list(similar.get("unlike")):
            if isinstance(item, dict) and "_id" in item and "doc" not in item:
                options = Options("more_like_this", item)
                index = options.text("_index", default_index or None)
                found.append(_Lookup(item, "doc", index, options.text("_id"), options.text("routing", "")))
    return found


def _find_lookups(body: dict[str, Any], default_index: str) -> list[_Lookup]:
    found = []
    pending = list[Any]([body])
    while pending:
        if isinstance(node := pending.pop(), dict):
            found += _own_lookups(node, default_index)
            pending += node.values()
        elif isinstance(node, list):
            pending += node
    if len(found) > LOOKUPS_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a search can refer to at most {LOOKUPS_MAX} documents")
    return found


def _substitute(lookup: _Lookup, encoded: bytes | None) -> None:
    source = decode_json_value(encoded or b"{}")
    if lookup.path is None:
        lookup.parent[lookup.key] = source
    else:
        lookup.parent[lookup.key] = [each for each in values_at(source, lookup.path) if each is not None]


class Lookups:
    """Reads referenced documents as the get API does, which requires the grant `read` on their indexes."""

    def __init__(self, catalog: CatalogStore, store: DocumentStore) -> None:
        self._catalog = catalog
        self._store = store

    async def fetch(self, catalog: Catalog, call: Call, body: dict[str, Any], default_index: str) -> int:
        """Replaces the references in `body`, and returns the size of the documents. A missing document is empty."""
        budget = self._catalog.budget()
        reader = self._store.reader()
        size = 0
        for lookup in await budget.run(partial(_find_lookups, body, default_index), [body]):
            if (index := catalog.single(lookup.index, call.caller, "read")) is None:
                raise index_not_found(lookup.index)
            document = await reader.read(self._store.route(index, lookup.id, lookup.routing or None), lookup.id)
            if (size := size + len(document.source if document else b"")) > FETCHED_BYTES_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"the referenced documents exceed {FETCHED_BYTES_MAX} bytes")
            source = await self._store.visible_source(index, document.source) if document else None
            call.input_size.add(decoded_bytes := decoded_size(source or b""))
            call.decoded_bytes += decoded_bytes
            await budget.run(partial(_substitute, lookup, source), [msgspec.Raw(source or b"{}")])
        return size
