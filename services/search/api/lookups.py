"""Fetches the documents that a query refers to, before it is compiled: `terms` lookups and `more_like_this` items."""

from collections.abc import Iterator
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
    # The operator `in` is slower, because it first tries to convert its operand to an integer.
    return request.find(b'"path"') >= 0 or request.find(b'"more_like_this"') >= 0


class Lookups:
    """Reads referenced documents as the get API does, which requires the grant `read` on their indexes."""

    def __init__(self, catalog: CatalogStore, store: DocumentStore) -> None:
        self._catalog = catalog
        self._store = store

    async def fetch(self, catalog: Catalog, call: Call, body: dict[str, Any], default_index: str) -> int:
        """Replaces the references in `body`, and returns the size of the documents. A missing document is empty."""
        budget = self._catalog.budget()
        reader = self._store.reader()
        lookups = await budget.run(partial(_find_lookups, body, default_index), [body])
        fetched_bytes = 0
        for lookup in lookups:
            index = catalog.single(lookup.index, call.caller, "read")
            if index is None:
                raise index_not_found(lookup.index)
            key = self._store.route(index, lookup.id, lookup.routing or None)
            document = await reader.read(key, lookup.id)
            source = b"{}"
            if document is not None:
                fetched_bytes += len(document.source)
                source = await self._store.visible_source(index, document.source) or b"{}"
            call.input_size.add(decoded_size(source))
            await budget.run(partial(_substitute, lookup, source), [msgspec.Raw(source)])
        return fetched_bytes


def _find_lookups(body: dict[str, Any], default_index: str) -> list[_Lookup]:
    lookups: list[_Lookup] = []
    pending: list[Any] = [body]
    while pending:
        node = pending.pop()
        if isinstance(node, list):
            pending += node
        elif isinstance(node, dict):
            if isinstance(node.get("terms"), dict):
                lookups += _terms_lookups(node["terms"])
            if isinstance(node.get("more_like_this"), dict):
                lookups += _example_lookups(node["more_like_this"], default_index)
            pending += node.values()
    if len(lookups) > LOOKUPS_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a search can refer to at most {LOOKUPS_MAX} documents")
    return lookups


def _terms_lookups(terms: dict[str, Any]) -> Iterator[_Lookup]:
    for field, value in terms.items():
        is_lookup = isinstance(value, dict) and "path" in value and "id" in value
        if not is_lookup:
            continue
        options = Options("terms", value)
        index = options.text("index")
        document_id = options.text("id")
        routing = options.text("routing", "")
        if not document_id:  # It would be a missing document, whose negation selects everything.
            raise options.error("lookup requires a non-empty [id]")
        path = options.text("path")
        options.choice("store", ("false",), "false")
        options.finish()
        yield _Lookup(terms, field, index, document_id, routing, path)


def _example_lookups(more_like_this: dict[str, Any], default_index: str) -> Iterator[_Lookup]:
    for item in as_list(more_like_this.get("like")) + as_list(more_like_this.get("unlike")):
        if isinstance(item, dict) and "_id" in item and "doc" not in item:
            options = Options("more_like_this", item)
            index = options.text("_index", default_index or None)
            yield _Lookup(item, "doc", index, options.text("_id"), options.text("routing", ""))


def _substitute(lookup: _Lookup, encoded: bytes) -> None:
    source = decode_json_value(encoded)
    if lookup.path is None:
        lookup.parent[lookup.key] = source
    else:
        lookup.parent[lookup.key] = [value for value in values_at(source, lookup.path) if value is not None]
