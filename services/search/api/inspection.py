"""The APIs that examine a query: `_explain` and `_validate/query`."""

import asyncio
from typing import Any

import msgspec

from services.search.api.rest import Call, RestApi
from services.search.api.search_options import QUERY_PARAMETERS, search_body
from services.search.api.search_runner import SEARCH, SearchRunner, open_targets
from services.search.api.source_option import INVALID
from services.search.catalog.model import Catalog, Target, index_not_found
from services.search.catalog.store import CatalogStore
from services.search.coordinator.cursors import SearchScope
from services.search.errors import SearchError
from services.search.options import Options
from services.search.store.documents import DocumentStore

EXPLANATION_BYTES_MAX = 10_000


class InspectionApi:
    """Answers with ordinary searches, and with the compiler of searches."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, store: DocumentStore, runner: SearchRunner) -> None:
        self._catalog = catalog
        self._store = store
        self._runner = runner
        query = "q df analyze_wildcard analyzer default_operator lenient"
        rest.add_operation(
            "explain", "GET POST", "/{index}/_explain/{name}", self.explain, f"{query} {QUERY_PARAMETERS} stored_fields"
        )
        paths = "/_validate/query /{index}/_validate/query"
        rest.add_operation("indices.validate_query", "GET POST", paths, self.validate, f"{query} explain rewrite")

    async def explain(self, call: Call, index: str, name: str) -> Any:
        """Reports whether a document matches, and its score. The index does not expose the parts of a score."""
        Options("explain", call.json()).finish("query")
        returns_document = any(key.startswith(("_source", "stored_fields")) for key in call.options.unread)
        if (body := search_body(call)).get("query") is None:
            raise SearchError(INVALID, "query is missing")
        if (entry := (await self._catalog.read()).single(index, call.caller, "read")) is None:
            raise index_not_found(index)
        key = self._store.route(entry, name, call.options.text("routing", "") or None)
        by_id = {"ids": {"values": [name]}}

        async def find(request: dict[str, Any]) -> list[dict[str, msgspec.Raw]]:
            shard = Options("parameters", {"preference": f"_shards:{key[-1]}"})
            _, page = await self._runner.start(call, index, request, shard)
            return [msgspec.json.decode(each, type=dict[str, msgspec.Raw]) for each in page["hits"]["hits"]]

        matches = await find({"query": body["query"], "post_filter": by_id, "_source": False})
        documents = await find({"_source": returns_document} | body | {"query": by_id, "seq_no_primary_term": True})
        response: dict[str, Any] = {"_index": entry.name, "_id": name, "matched": bool(matches and documents)}
        if not documents:
            call.status = 404
            return response
        value, description = (matches[0]["_score"], "score of the query") if matches else (0.0, "no matching clause")
        response["explanation"] = {"value": value, "description": description, "details": []}
        if returns_document:
            members = ("_seq_no", "_primary_term", "_routing", "_source", "fields")
            response["get"] = {"found": True} | {key: documents[0][key] for key in members if key in documents[0]}
        return response

    async def validate(self, call: Call, index: str = "") -> Any:
        """Reports whether each index accepts a query. The explanation is the compiled query, as JSON."""
        explains = call.flag("explain") | call.flag("rewrite")
        catalog = await self._catalog.read()
        targets = open_targets(catalog, call.caller, index, call.expansion(SEARCH))
        try:
            Options("request", call.json()).finish("query")
            body = {"query": search_body(call).get("query")}
        except SearchError as error:
            if error.status == 429:
                raise
            return {"valid": False} | ({"error": error.reason} if explains else {})
        results = [await self._validate_index(call, catalog, each, body) for each in targets]
        shards = {"total": len(targets), "successful": len(targets), "failed": 0}
        response = {"_shards": shards, "valid": all(each["valid"] for each in results)}
        return response | {"explanations": results} if explains else response

    async def _validate_index(self, call: Call, catalog: Catalog, target: Target, body: Any) -> dict[str, Any]:
        try:
            search = await self._runner.prepare(call, catalog, [target], body, SearchScope())
        except SearchError as error:
            if error.status == 429:
                raise
            return {"index": target.entry.name, "valid": False, "error": error.reason}
        explanation = msgspec.json.encode(search.plan.query)[:EXPLANATION_BYTES_MAX].decode(errors="ignore")
        call.size.add(len(explanation))
        await asyncio.sleep(0)
        return {"index": target.entry.name, "valid": True, "explanation": explanation}
