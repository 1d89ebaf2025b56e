"""The handler of every AWS API. It assigns request IDs, serves STS, authenticates, admits, and renders errors.

A subclass sets `envelope`, declares each operation with `add_operation`, and implements:

    decode(request)                  validates the input, and records its resources with `request.add_resource`
    execute(request, decoded)        performs the operation, and returns `request.envelope`'s response
    convert_error(request, error)    returns the AwsError for one of the service's own exceptions

A request passes `route`, `authenticate`, `decode`, `ClientRequest.admit` and `execute` in this order, so only `execute`
may have effects. Both `decode` and `execute` may check grants with `request.require`.
"""

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Coroutine, Mapping
from contextlib import ExitStack
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar, cast

from cluster.aws import sts
from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.forwarded_faults import ForwardedRequest
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope, find_query_action, parse_query_request
from cluster.aws.request import AwsRequest
from cluster.aws.root_access import RootAccess
from cluster.pipeline import AccessDenied, ClientProtocol, Operation
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.faults.http import execute_with_fault
from cluster.pipeline.http_api import HttpApi
from cluster.users.tokens import ROOT
from net.http import Request, Response
from runtime import Randomness

if TYPE_CHECKING:
    from cluster.users.access import Principal


DELAYED_REQUESTS_MAX = 256
RequestT = TypeVar("RequestT", bound=AwsRequest)
DecodedT = TypeVar("DecodedT")


class AwsHandler(HttpApi[RequestT], Generic[RequestT, DecodedT]):
    """An AWS API. `RequestT` is its `request_type`, and `DecodedT` is the result of `decode`."""

    envelope: ClassVar[Envelope]
    """The format of responses, unless `route` selects another for a request."""
    sts_envelope: ClassVar[Envelope] = Envelope(AwsProtocol.QUERY, sts.NAMESPACE)
    request_type: type[RequestT] = cast(Any, AwsRequest)
    request_id_format: ClassVar[str] = "####################%012x"
    """Each `#` becomes a hexadecimal digit that is chosen at startup. The conversion formats the request's number."""

    def __init__(self, protocol: ClientProtocol, authenticator: AwsAuthenticator | None, random: Randomness) -> None:
        """Creates an API without operations.

        An API without an `authenticator` overrides `authenticate`, and passes STS requests to `execute_sts` itself.
        """
        pipeline = protocol.pipeline
        self.protocol = protocol
        self.unknown = protocol.operation(UNKNOWN, is_write=False)
        self.operations: dict[str, Operation] = {}
        """The operations, by the keys that `route` returns."""
        self.access = None if pipeline.authenticator is None else pipeline.authenticator.access
        """The users, or None in a cluster without users."""
        self.sts_protocol = pipeline.protocol("sts", "STS")
        self.sts_operations = {name: self.sts_protocol.operation(name) for name in (*sorted(sts.ACTIONS), UNKNOWN)}
        self._authenticator = authenticator
        self.root_access: RootAccess | None = None if authenticator is None else authenticator.root_access
        self._request_id_format = _with_random_digits(self.request_id_format, random)
        self._request_numbers = count()

    def add_operation(self, key: str, name: str, *, is_write: bool) -> Operation:
        """Declares the operation for which `route` returns `key`. Admission checks no grant for it."""
        operation = self.operations[key] = self.protocol.operation(name, is_write=is_write)
        return operation

    # ---- the methods that a service supplies

    def route(self, request: RequestT) -> str:
        """Returns the key of the operation: by default, the `X-Amz-Target` header or else the `Action` parameter.

        It runs before authentication, so it must be cheap. It must not raise: `decode` rejects an unknown operation.
        """
        return request.http.headers.get("x-amz-target") or find_query_action(request.http)

    async def has_operation(self, http: Request) -> bool:
        """Returns whether a request belongs to this API, whatever its signature says. It is not counted or logged."""
        return self.begin(http).operation is not self.unknown

    async def authenticate(self, request: RequestT) -> None:
        """Identifies the sender by its signature. Raises AwsError."""
        assert self._authenticator is not None
        self._authenticator.authenticate(request)

    @abstractmethod
    async def decode(self, request: RequestT) -> DecodedT:
        """Returns the validated input, and records the resources that it names. The operation may be `unknown`."""

    @abstractmethod
    async def execute(self, request: RequestT, decoded: DecodedT) -> Response:
        """Performs the operation of an admitted request."""

    def convert_error(self, request: RequestT, error: Exception) -> AwsError | None:
        """Returns the error to send for an exception, or None if it is unexpected. An override calls it for others."""
        if isinstance(error, AccessDenied):
            message = f"User {error.user} is not authorized to {error.action} this resource."
            return AwsError("AccessDeniedException", message, 403, query_code="AccessDenied")
        return error if isinstance(error, AwsError) else None

    # ---- the life cycle of a request

    def begin(self, http: Request) -> RequestT:
        request = self.request_type(self.unknown, http)
        request.request_id = self._request_id_format % next(self._request_numbers)
        if type(http) is ForwardedRequest:
            http.served_as.append(request)
        if self._authenticator is not None and sts.is_sts_request(http):
            request.envelope = self.sts_envelope
            request.operation = self.sts_operations.get(find_query_action(http), self.sts_operations[UNKNOWN])
        else:
            request.envelope = self.envelope
            request.operation = self.operations.get(self.route(request), self.unknown)
        return request

    def serve(self, request: RequestT) -> Coroutine[Any, Any, Response]:
        return self._serve(request, None)

    async def serve_in_slot(
        self, request: RequestT, slots: asyncio.Semaphore, delayed: set[RequestT] | None = None
    ) -> Response:
        """Serves a request while it holds a slot. One that a fault rule delays moves to `delayed`, if that has room."""

        def before_delay() -> None:
            if delayed is not None and len(delayed) < DELAYED_REQUESTS_MAX:
                slot.close()
                delayed.add(request)
                slot.callback(delayed.discard, request)

        await slots.acquire()
        with ExitStack() as slot:
            slot.callback(slots.release)
            return await self._serve(request, before_delay)

    async def _serve(self, request: RequestT, before_delay: Callable[[], None] | None) -> Response:
        if not request.user:  # A fast path may have authenticated it.
            await self.authenticate(request)
        if request.envelope is self.sts_envelope:
            _, parameters = parse_query_request(request.http)
            self.describe_sts(request, parameters)
            request.admit()
            root = None if self.access is None else self.access.root
            return self.execute_sts(request, parameters, request.user, request.principal or root)
        decoded = await self.decode(request)
        request.admit()
        injector = self.protocol.pipeline.fault_injector
        if injector is not None:
            execute = partial(self.execute, request, decoded)
            return await execute_with_fault(injector, request, execute, None, before_delay)
        return await self.execute(request, decoded)

    async def complete(self, request: RequestT) -> Response:
        """Serves and finishes a request that `begin` has returned, and that may already be authenticated."""
        try:
            response = await self.serve(request)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - it is rendered or raised again
            return self.fail(request, error)
        return request.finish_with(response)

    def render_error(self, request: RequestT, error: Exception) -> Response | None:
        converted: AwsError | None
        if isinstance(error, AwsError) and request.envelope is self.sts_envelope:
            converted = error  # A service's conventions do not apply to STS.
        else:
            converted = self.convert_error(request, error)
        if converted is None:
            return None
        request.set_error(converted.code, converted.message)
        return request.envelope.error_response(converted, request.request_id)

    def describe_sts(self, request: RequestT, parameters: Mapping[str, str]) -> None:
        """Records the operation and the role of an STS request."""
        request.operation = self.sts_operations.get(parameters["Action"], self.sts_operations[UNKNOWN])
        request.add_resource(sts.role_name(parameters))

    def execute_sts(
        self, request: RequestT, parameters: Mapping[str, str], user: str, principal: "Principal | None"
    ) -> Response:
        """Performs an admitted STS request. `principal` is None for a user outside the user store. Raises AwsError."""
        try:
            if self.root_access is not None and user == ROOT:
                result = sts.root_sts_result(parameters, self.root_access, request.root_session)
            else:
                result = sts.sts_result(parameters, user, self.access, principal)
        except AwsError as error:
            if error.code == "AccessDenied":
                request.deny(f"{request.operation.name} {sts.role_name(parameters)!r}")
            raise
        return self.sts_envelope.query_response(parameters["Action"], result, request.request_id)


def _with_random_digits(pattern: str, random: Randomness) -> str:
    """Replaces each `#` by a random hexadecimal digit, which is upper case if the pattern ends with `X`."""
    digits = random.bytes(16).hex()
    if pattern.endswith("X"):
        digits = digits.upper()
    return pattern.replace("#", "{}").format(*digits)
