"""Routing of Kafka requests to their handlers.

A broker API is an object with one method per request type, selected by the annotation of `request`:

    class FetchApi:
        async def fetch(self, request: FetchRequest, call: RequestContext) -> FetchResponse: ...
"""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Protocol, TypeAlias, TypeVar

import msgspec

from cluster.stream.codec import ClientConnection
from services.broker.api.client_requests import KafkaClientRequest
from services.broker.api.frames import FrameReader
from services.broker.api.pacing import RequestPacer
from services.broker.catalog import BrokerRecord
from services.broker.wire.codec import KafkaMessage, KafkaRequest
from services.broker.wire.messages.connection import SaslAuthenticateResponse

RequestT = TypeVar("RequestT", bound=KafkaRequest[Any])

DeferredResponse: TypeAlias = Callable[[], Coroutine[Any, Any, KafkaMessage | None]]
"""A function that produces a response later, while the connection starts its next request."""
HandlerResult: TypeAlias = KafkaMessage | DeferredResponse | None
"""A response, a deferred response, or None if the client expects no response."""
Handler: TypeAlias = Callable[[Any, "RequestContext"], Awaitable[Any]]
"""A function that returns the `HandlerResult` of a decoded request."""
HandlerWrapper: TypeAlias = Callable[[Handler], Handler]
FaultWrapper: TypeAlias = Callable[[Handler, Handler], Handler]
"""Wraps a handler. The second argument is the same handler with its permission checks, for delayed requests."""


class UnackedRequestError(Exception):
    """A request that expects no response failed. The connection is closed to signal the failure."""

    def __init__(self, response: KafkaMessage) -> None:
        self.response = response
        """The response with the error codes, which is not sent."""


class KafkaSession(Protocol):
    """The identity and permissions of a connection in a cluster with users. See `security/session.py`."""

    expects_token: bool

    @property
    def user_name(self) -> str: ...

    def start_request(self, request: KafkaClientRequest, api_key: int) -> None: ...

    def admits(self, api_key: int) -> bool: ...

    async def exchange(self, message: bytes) -> SaslAuthenticateResponse: ...

    def may_fetch(self, topic: str) -> bool: ...

    def may_describe(self, topic: str) -> bool: ...

    def authorize_describe(self, topic: str) -> bool: ...

    def may_auto_create(self, topic: str) -> bool: ...

    def close(self) -> None: ...


SessionFactory: TypeAlias = Callable[[ClientConnection, FrameReader], KafkaSession]


class RequestContext(msgspec.Struct, frozen=True):
    """The listener and client connection on which a Kafka request arrived."""

    version: int
    client_id: str
    client_host: str
    listener: str
    """Name of the listener that received the request. It selects the broker addresses to advertise."""
    connection: int = 0
    """The ID of the request's connection, which is unique among open connections."""
    session: KafkaSession | None = None
    """The client's identity and permissions, or None in a cluster without users."""
    client_request: KafkaClientRequest | None = None
    """The request in the pipeline, or None if the handler is called without a connection."""
    pacer: RequestPacer = msgspec.field(default_factory=RequestPacer)
    own_address: Callable[[], str] | None = None
    """Returns this broker's address for this client, if the address depends on the client."""

    def advertised_address(self, broker: BrokerRecord, own_id: int) -> str | None:
        """Returns the `host:port` at which the client reaches a broker, or None if it has no such listener."""
        if self.own_address is not None and broker.id == own_id:
            return self.own_address()
        return broker.addresses.get(self.listener)


class ApiRoute:
    """A request type and its handler."""

    __slots__ = ("_checks", "_unchecked", "handler", "request")

    def __init__(
        self,
        request: type[RequestT],
        handler: Callable[[RequestT, RequestContext], Awaitable[HandlerResult]],
        checks: Sequence[HandlerWrapper] = (),
    ) -> None:
        """Creates a route. An exception from `handler` closes the connection and is logged, unless it is
        UnackedRequestError. `checks` are the permission checks, outermost first.
        """
        self.request: type[KafkaRequest[Any]] = request
        self._checks = checks
        self._unchecked: Handler = handler
        self.handler = self._with_checks(handler)

    def handler_with(self, wrap: FaultWrapper) -> Handler:
        """Returns the handler with a wrapper that runs after the permission checks."""
        return self._with_checks(wrap(self._unchecked, self.handler))

    def _with_checks(self, handler: Handler) -> Handler:
        for check in reversed(self._checks):
            handler = check(handler)
        return handler


async def final_response(handler: Handler, request: KafkaMessage, call: RequestContext) -> KafkaMessage | None:
    """Calls a handler, and waits for its response if it is deferred."""
    result: HandlerResult = await handler(request, call)
    return await result() if callable(result) else result


def discover_routes(api: object) -> list[ApiRoute]:
    """Returns a route for each public method of `api` that has a `request` parameter."""
    methods = {name: getattr(each, "__annotations__", {}) for name, each in vars(type(api)).items()}
    return [
        ApiRoute(hints["request"], getattr(api, name))
        for name, hints in methods.items()
        if "request" in hints and not name.startswith("_")
    ]
