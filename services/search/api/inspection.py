"""The APIs that examine a query: `_explain` and `_validate/query`."""

import asyncio
from typing import Any

import msgspec

from services.search.api.rest import INVALID, QUOTED_LENGTH_MAX, Call, RestApi
from services.search.api.search_options import QUERY_PARAMETERS, search_body
from services.search.api.search_runner import SEARCH, SearchRunner, open_targets
from services.search.api.source_option import has_source_parameter
from services.search.catalog.model import Catalog, Target, index_not_found
from services.search.catalog.store import CatalogStore
from services.search.coordinator.cursors import SearchScope
from services.search.errors import SearchError
from services.search.options import Options
from services.search.store.documents import DocumentStore

_DOCUMENT_MEMBERS = ("_seq_no", "_primary_term", "_routing", "_source", "fields")
_decode_hit = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class InspectionApi:
    """Implements `_explain` with ordinary searches, and `_validate/query` with the compiler of searches."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, store: DocumentStore, runner: SearchRunner) -> None:
        self._catalog = catalog
        self._store = store
        self._runner = runner
        query = "q df analyze_wildcard analyzer default_operator lenient"
        explain = f"{query} {QUERY_PARAMETERS} stored_fields"
        rest.add_operation("explain", "GET POST", "/{index}/_explain/{name}", self.explain, explain)
        paths = "/_validate/query /{index}/_validate/query"
        rest.add_operation("indices.validate_query", "GET POST", paths, self.validate, f"{query} explain rewrite")

    async def explain(self, call: Call, index: str, name: str) -> Any:
        """Reports whether a document matches, and its score. The index does not expose the parts of a score."""
        Options("explain", call.json()).finish("query")
        returns_document = has_source_parameter(call) or "stored_fields" in call.options.unread
        body = search_body(call)
        if body.get("query") is None:
            raise SearchError(INVALID, "query is missing")
        catalog = await self._catalog.read()
        entry = catalog.single(index, call.caller, "read")
        if entry is None:
            raise index_not_found(index)
        key = self._store.route(entry, name, call.options.text("routing", "") or None)
        shard_number = key[-1]
        by_id = {"ids": {"values": [name]}}

        async def first_hit(request: dict[str, Any]) -> dict[str, msgspec.Raw] | None:
            options = Options("parameters", {"preference": f"_shards:{shard_number}"})
            _, page = await self._runner.start(call, index, request, options)
            hits = page["hits"]["hits"]
            return _decode_hit(hits[0]) if hits else None

        match = await first_hit({"query": body["query"], "post_filter": by_id, "_source": False})
        document = await first_hit({"_source": returns_document, **body, "query": by_id, "seq_no_primary_term": True})
        response: dict[str, Any] = {"_index": entry.name, "_id": name, "matched": False}
        if document is None:
            call.status = 404
            return response
        if match is None:
            response["explanation"] = {"value": 0.0, "description": "no matching clause", "details": []}
        else:
            response["matched"] = True
            response["explanation"] = {"value": match["_score"], "description": "score of the query", "details": []}
        if returns_document:
            members = {member: document[member] for member in _DOCUMENT_MEMBERS if member in document}
            response["get"] = {"found": True, **members}
        return response

    async def validate(self, call: Call, index: str = "") -> Any:
        """Reports whether each index accepts a query. The explanation is the compiled query, as JSON."""
        explains = call.flag("explain") or call.flag("rewrite")
        catalog = await self._catalog.read()
        targets = open_targets(catalog, call.caller, index, call.expansion(SEARCH))
        try:
            Options("request", call.json()).finish("query")
            body = {"query": search_body(call).get("query")}
        except SearchError as error:
            if _is_overload(error):
                raise
            return {"valid": False, "error": error.reason} if explains else {"valid": False}
        results = [await self._validate_index(call, catalog, target, body) for target in targets]
        response = {
            "_shards": {"total": len(targets), "successful": len(targets), "failed": 0},
            "valid": all(result["valid"] for result in results),
        }
        if explains:
            response["explanations"] = results
        return response

    async def _validate_index(self, call: Call, catalog: Catalog, target: Target, body: Any) -> dict[str, Any]:
        try:
            search = await self._runner.prepare(call, catalog, [target], body, SearchScope())
        except SearchError as error:
            if _is_overload(error):
                raise
            return {"index": target.entry.name, "valid": False, "error": error.reason}
        encoded = msgspec.json.encode(search.plan.query)
        explanation = encoded[:QUOTED_LENGTH_MAX].decode(errors="ignore")
        del encoded  # Only the explanation is counted.
        call.size.add(len(explanation))
        await asyncio.sleep(0)
        return {"index": target.entry.name, "valid": True, "explanation": explanation}


def _is_overload(error: SearchError) -> bool:
    """Returns whether an error reports a lack of resources, which does not make a query invalid."""
    return error.status == 429
