"""The dispatcher of the Iceberg REST API: routes, resource names, idempotency keys and error responses."""

from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import NoReturn, cast
from urllib.parse import parse_qs

import msgspec

from cluster.pipeline import AccessDenied, Caller, DenialReason, Pipeline
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import ANY_CLIENT
from cluster.pipeline.rest import Parameters, RestDispatcher, Route, RouteHandler
from net.http import Request, Response, json_response
from services.tables import errors
from services.tables.api.faults import IcebergFaultSupport
from services.tables.api.operations import TRANSACTION_TABLES_MAX, Call, Operation, Operations
from services.tables.catalog import Catalog
from services.tables.errors import CatalogError, require
from services.tables.metadata.documents import REQUEST_BYTES_MAX, REQUEST_VALUES_MAX, Document, count_values
from services.tables.names import SEPARATOR, Identifier, Levels
from services.tables.state import Failure, RecordFailure

IDEMPOTENCY_KEY_CHARACTERS = 36
MESSAGE_CHARACTERS_MAX = 2000
STORED_MESSAGE_CHARACTERS_MAX = 200
_FINAL_STATUSES = (400, 404, 409, 422)
"""The error statuses that are stored for an idempotency key."""


class _TableChange(Document):
    identifier: Identifier | None = None


class _Names(Document):
    """The fields of all request bodies that name a namespace, a table or a view."""

    namespace: Levels = ()
    name: str = ""
    source: Identifier | None = None
    destination: Identifier | None = None
    table_changes: tuple[_TableChange, ...] = ()


def _find_names(http: Request, parameters: Parameters) -> Iterator[str]:
    """Yields the namespaces, and the tables and views as `NAMESPACE.NAME`, that a request is about."""
    namespace = parameters.get("namespace", "").replace(SEPARATOR, ".")
    name = parameters.get("table") or parameters.get("view")
    if name:
        yield f"{namespace}.{name}"
        return
    has_acceptable_body = (
        http.method == "POST" and len(http.body) <= REQUEST_BYTES_MAX and count_values(http.body) <= REQUEST_VALUES_MAX
    )
    if not has_acceptable_body:
        if not namespace:
            parents = parse_qs(http.query).get("parent", [""])
            namespace = parents[0].replace(SEPARATOR, ".")
        yield namespace
        return
    try:
        body = msgspec.json.decode(http.body, type=_Names)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        body = _Names()
    if namespace:
        yield f"{namespace}.{body.name}" if body.name else namespace
        return
    yield ".".join(body.namespace)
    changed = (change.identifier for change in body.table_changes[:TRANSACTION_TABLES_MAX])
    for identifier in (body.source, body.destination, *changed):
        if identifier is not None:
            yield str(identifier)


class RestApi(RestDispatcher):
    """Serves the Iceberg REST API."""

    serves_head_as_get = False

    def __init__(self, pipeline: Pipeline, catalog: Catalog, operations: Operations) -> None:
        super().__init__(pipeline.protocol("iceberg"), ANY_CLIENT)
        self.protocol.fault_support = IcebergFaultSupport()
        self._catalog = catalog
        for route, (name, operation) in operations.routes.items():
            is_write = False if name == "reportMetrics" else None  # The report is discarded.
            self.add(route.replace(" ", " /v1"), name, operation, ANY_CLIENT, is_write=is_write, find_names=_find_names)

    def path_of(self, http: Request) -> str:
        # Java clients encode a space in a path as a plus sign, and all clients escape a plus sign.
        return http.target.partition("?")[0].replace("+", "%20")

    async def invoke(self, request: HttpRequest, handler: RouteHandler, parameters: Parameters) -> Response:
        http = request.http
        operation = cast(Operation, handler)
        if len(http.body) > REQUEST_BYTES_MAX:
            raise CatalogError(errors.BAD_REQUEST, f"A request may have at most {REQUEST_BYTES_MAX} bytes")
        namespace = tuple(parameters.get("namespace", "").split(SEPARATOR))
        name = parameters.get("table") or parameters.get("view", "")
        call = Call(http, request, namespace, name)
        if http.method in ("POST", "DELETE"):
            key = http.headers.get("idempotency-key")
            if key:
                return await self._run_once(operation, call, key)
        return await operation(call)

    async def serve_unknown(self, request: HttpRequest, routes: Mapping[str, Route]) -> NoReturn:
        raise CatalogError(errors.UNSUPPORTED, f"{request.http.method} {self.path_of(request.http)} is not supported")

    def render_error(self, request: HttpRequest, error: Exception) -> Response | None:
        if not isinstance(error, CatalogError | AccessDenied):
            return None
        return _error_response(request, _to_catalog_error(error))

    def render_internal_error(self, request: HttpRequest) -> Response:
        return _error_response(request, CatalogError(errors.SERVICE_FAILURE, "Internal error; see the catalog's log"))

    async def _run_once(self, operation: Operation, call: Call, key: str) -> Response:
        """Runs an operation that has an idempotency key. All requests with that key receive the first outcome."""
        require(len(key) == IDEMPOTENCY_KEY_CHARACTERS, "Idempotency-Key must be a UUID")
        scope = (call.caller.user, call.request.method, call.request.target, key.lower())
        request_key = sha256(msgspec.msgpack.encode(scope)).digest()[:16]
        call = call._replace(request_key=request_key)
        try:
            return await operation(call)
        except CatalogError as error:
            if error.status not in _FINAL_STATUSES or not _may_change_state(call.caller):
                raise
            # An earlier attempt may have succeeded or may still be in flight. The log decides which outcome is first.
            failure = Failure(error.code, error.message[:STORED_MESSAGE_CHARACTERS_MAX])
            first_failure = await self._catalog.propose(RecordFailure(request_key, failure))
            if first_failure == failure:
                raise error from None
            if first_failure:
                raise CatalogError(first_failure.code, first_failure.message) from None
        # No failure is stored, so an earlier attempt succeeded.
        try:
            return await operation(call._replace(is_replay=True))
        except (CatalogError, AccessDenied) as error:
            message = (
                f"The request succeeded earlier, but its response is unavailable: {_to_catalog_error(error).message}"
            )
            raise CatalogError(errors.STATE_UNKNOWN, message) from error


def _may_change_state(caller: Caller) -> bool:
    """Returns whether the caller has any grant other than `read`. Readers must not evict the keys of writers."""
    policy = caller.principal.policy if caller.principal else None
    return policy is None or bool(policy.granted_actions - {"read"})


def _to_catalog_error(error: CatalogError | AccessDenied) -> CatalogError:
    if isinstance(error, CatalogError):
        return error
    if error.reason is DenialReason.MISSING_CREDENTIALS:
        return CatalogError(errors.NOT_AUTHORIZED, "Credentials are required")
    if error.reason is DenialReason.INVALID_CREDENTIALS and not error.action:
        return CatalogError(errors.NOT_AUTHORIZED, "Authentication failed")
    return CatalogError(errors.THROTTLED if error.reason is DenialReason.THROTTLED else errors.FORBIDDEN, str(error))


def _error_response(request: HttpRequest, error: CatalogError) -> Response:
    request.set_error(error.code, error.message)
    document = {"message": error.message[:MESSAGE_CHARACTERS_MAX], "type": error.code, "code": error.status}
    return json_response({"error": document}, error.status)
