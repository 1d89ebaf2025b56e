"""The HTTP handler of the Iceberg REST API: routing, authentication, idempotency keys and error responses."""

import logging
from hashlib import sha256
from typing import TYPE_CHECKING

import msgspec

from net.http import PathTemplates, Request, Response
from runtime import Clock
from services.tables import errors
from services.tables.api.operations import Call, Operation, Operations, json_response
from services.tables.caller import Caller
from services.tables.catalog import Catalog
from services.tables.errors import CatalogError, require
from services.tables.metadata.documents import REQUEST_BYTES_MAX
from services.tables.metrics import CatalogMetrics
from services.tables.names import SEPARATOR
from services.tables.state import Failure, RecordFailure

if TYPE_CHECKING:
    from cluster.users.process_users import ProcessUsers

IDEMPOTENCY_KEY_CHARACTERS = 36
MESSAGE_CHARACTERS_MAX = 2000
STORED_MESSAGE_CHARACTERS_MAX = 200
_FINAL_STATUSES = (400, 404, 409, 422)
"""The error statuses that are stored for an idempotency key."""

_log = logging.getLogger(__name__)


class RestApi:
    """Serves the Iceberg REST API."""

    def __init__(
        self,
        catalog: Catalog,
        operations: Operations,
        metrics: CatalogMetrics,
        clock: Clock,
        users: "ProcessUsers | None" = None,
    ) -> None:
        self._catalog, self._metrics, self._clock, self._users = catalog, metrics, clock, users
        self._routes: PathTemplates[tuple[str, Operation]] = PathTemplates()
        for route, operation in operations.routes.items():
            method, _, path = route.partition(" ")
            self._routes.add(method, f"/v1{path}", operation)

    async def handle(self, request: Request) -> Response:
        name, started_s = "unknown", self._clock.monotonic_s()
        try:
            caller = await self._authenticate(request)
            # Java clients encode a space in a path as a plus sign, and all clients escape a plus sign.
            path = request.target.partition("?")[0].replace("+", "%20")
            methods, parameters = self._routes.match(path) or ({}, {})
            require(request.method in methods, f"{request.method} {path} is not supported", errors.UNSUPPORTED)
            name, operation = methods[request.method]
            require(len(request.body) <= REQUEST_BYTES_MAX, f"A request may have at most {REQUEST_BYTES_MAX} bytes")
            namespace = tuple(parameters.pop("namespace", "").split(SEPARATOR))
            call = Call(request, caller, namespace, next(iter(parameters.values()), ""))
            if request.method in ("POST", "DELETE") and (key := request.headers.get("idempotency-key")):
                response = await self._run_once(operation, call, key)
            else:
                response = await operation(call)
        except CatalogError as error:
            response = _error_response(error)
        except Exception:  # noqa: BLE001 - the client must learn that the outcome is unknown
            _log.exception("an Iceberg REST request failed", extra={"operation": name})
            response = _error_response(CatalogError(errors.SERVICE_FAILURE, "Internal error; see the catalog's log"))
        self._metrics.requests.labels(name, response.status).inc()
        self._metrics.duration.labels(name).observe(self._clock.monotonic_s() - started_s)
        return response

    async def _authenticate(self, request: Request) -> Caller:
        if self._users is None:
            return Caller()
        from cluster.users.access import LoginFailed  # Imported lazily: most clusters have no users.
        from cluster.users.logins import LoginThrottled

        try:
            principal = await self._users.authenticator.authenticate(
                request.headers.get("authorization", ""), request.client_name, request.peer
            )
        except LoginThrottled as error:
            raise CatalogError(errors.THROTTLED, str(error)) from None
        except LoginFailed:
            raise CatalogError(errors.NOT_AUTHORIZED, "Authentication failed") from None
        is_anonymous, policy = principal is self._users.access.anonymous, principal.policy
        is_admitted = policy is not None and (policy.granted_actions or not is_anonymous)
        if not is_admitted:
            principal.audit_denial(f"{request.method} {request.path}", request.peer)
        require(is_admitted, "Credentials are required", errors.NOT_AUTHORIZED)
        return Caller(principal, is_anonymous)

    async def _run_once(self, operation: Operation, call: Call, key: str) -> Response:
        """Runs an operation that has an idempotency key. All requests with that key receive the first outcome."""
        require(len(key) == IDEMPOTENCY_KEY_CHARACTERS, "Idempotency-Key must be a UUID")
        request, principal = call.request, call.caller.principal
        scope = (principal.name if principal else "", request.method, request.target, key.lower())
        request_key = sha256(msgspec.msgpack.encode(scope)).digest()[:16]
        call = call._replace(caller=call.caller._replace(request_key=request_key))
        try:
            return await operation(call)
        except CatalogError as error:
            if error.status not in _FINAL_STATUSES or not _may_change_state(call.caller):
                raise
            # An earlier attempt may have succeeded or may still be in flight. The log decides which outcome is first.
            failure = Failure(error.code, error.message[:STORED_MESSAGE_CHARACTERS_MAX])
            if stored := await self._catalog.propose(RecordFailure(request_key, failure)):
                raise error if stored == failure else CatalogError(stored.code, stored.message) from None
        try:
            return await operation(call._replace(is_replay=True))
        except CatalogError as error:
            message = f"The request succeeded earlier, but its response is unavailable: {error.message}"
            raise CatalogError(errors.STATE_UNKNOWN, message) from error


def _may_change_state(caller: Caller) -> bool:
    """Returns whether the caller has any grant other than `read`. Readers must not evict the keys of writers."""
    policy = caller.principal.policy if caller.principal else None
    return policy is None or bool(policy.granted_actions - {"read"})


def _error_response(error: CatalogError) -> Response:
    document = {"message": error.message[:MESSAGE_CHARACTERS_MAX], "type": error.code, "code": error.status}
    return json_response({"error": document}, error.status)
