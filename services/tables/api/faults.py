"""The request faults of the Iceberg REST API. See docs/faults/other.md.

- An injected error is not stored for an `Idempotency-Key`. A retry with the same key gets the real outcome.
- Namespaces are authorized after the fault is chosen, so a user without a grant on one can get a fault instead of 403.
"""

from collections.abc import Sequence
from typing import cast
from urllib.parse import parse_qs

import msgspec

from cluster.pipeline.core import ClientRequest, Operation
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.http import Execute, HttpFaultSupport
from cluster.pipeline.faults.rule import ERROR, PARTIAL, FaultKind
from cluster.pipeline.http_api import HttpRequest
from net.http import Response, json_response
from services.tables import errors
from services.tables.api.operations import page_token

_COMMITS = ("updateTable", "replaceView", "commitTransaction")
_LISTINGS = ("listNamespaces", "listTables", "listViews")
_MESSAGES = {
    errors.COMMIT_FAILED: "Requirement failed: the metadata was changed concurrently",
    errors.UNAVAILABLE: "Slow down",
    errors.STATE_UNKNOWN: "Internal Server Error",
    errors.SERVICE_FAILURE: "Internal Server Error",
}


class IcebergFaultSupport(HttpFaultSupport):
    """The errors of the REST catalog's specification, and short pages."""

    operations_without_resources = frozenset({"getConfig"})

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        kinds = super().kinds(operation)
        return kinds | {PARTIAL} if operation.name in _LISTINGS else kinds

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        if operation.name in _COMMITS:
            return (errors.COMMIT_FAILED, errors.UNAVAILABLE) if kind == ERROR else (errors.STATE_UNKNOWN,)
        if kind == ERROR:
            return (errors.UNAVAILABLE,)
        return (errors.SERVICE_FAILURE,) if operation.is_write else ()

    def error(self, request: HttpRequest, fault: Fault) -> Exception:
        return errors.CatalogError(fault.code, _MESSAGES[fault.code])

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        # The specification requires the whole listing in one response unless the request has a token.
        return kind != PARTIAL or "pageToken" in parse_qs(cast(HttpRequest, request).http.query, keep_blank_values=True)

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        is_routine = request.operation.name in ("getConfig", "reportMetrics")
        return not is_routine and super().is_worth_exploring(request, kind)

    async def execute(self, request: HttpRequest, fault: Fault, execute: Execute) -> Response:
        """Returns the first half of a page. It is never empty, so a client that follows the tokens reaches the end."""
        response = await super().execute(request, fault, execute)
        page = msgspec.json.decode(cast(bytes, response.body))
        field = "namespaces" if "namespaces" in page else "identifiers"
        half = len(page[field]) // 2
        if not half:
            fault.withdraw()
            return response
        following = page[field][half]
        next_name = following[-1] if field == "namespaces" else following["name"]
        return json_response({field: page[field][:half], "next-page-token": page_token(next_name)})
