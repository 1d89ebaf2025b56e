"""The building blocks of the Kafka APIs' permissions. A check wraps a request handler."""

from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from services.broker.api.pacing import RequestPacer
from services.broker.api.rejections import Rejection, top_level_error
from services.broker.api.route import Handler, HandlerWrapper, RequestContext, UnackedRequestError
from services.broker.security.operations import CLUSTER, DENIAL_CODES, Operation
from services.broker.security.session import ClientSession, session_of

Check: TypeAlias = HandlerWrapper
Resource: TypeAlias = tuple[str, str | None]
"""A resource type and a name. None stands for all resources of the type."""
ResourceOf: TypeAlias = Callable[[Any], Resource]
ResponseEdit: TypeAlias = Callable[[Any, Any, ClientSession, RequestPacer], Awaitable[None]]

UNPACED_ENTRIES_MAX = 100
"""The number of entries up to which a request is checked without a coroutine, which matters for Produce."""


def named(kind: str, field: str = "") -> ResourceOf:
    """Returns a function that finds a resource's name in a field, or without `field` takes its argument as the name."""
    if field:
        return lambda entry: (kind, getattr(entry, field))
    return lambda name: (kind, name)


def cluster(_: object) -> Resource:
    """Returns the cluster resource."""
    return CLUSTER, None


def any_client(handler: Handler) -> Handler:
    """Admits every client that the connection admits."""
    return handler


def require(operation: Operation, resource_of: ResourceOf, reject: Rejection = top_level_error) -> Check:
    """Returns a check that rejects the whole request unless the client may perform the operation."""

    def check(handler: Handler) -> Handler:
        async def checked(request: Any, call: RequestContext) -> Any:
            kind, name = resource_of(request)
            if session_of(call).authorize(operation, kind, name):
                return await handler(request, call)
            return await reject(request, DENIAL_CODES[kind], call.pacer)

        return checked

    return check


def require_each(operation: Operation, resource_of: ResourceOf, entries: str, results: str, reject: Rejection) -> Check:
    """Returns a check that removes denied entries from the request's list `entries`, and adds their errors to the
    response's list `results`.
    """

    def check(handler: Handler) -> Handler:
        def checked(request: Any, call: RequestContext) -> Awaitable[Any]:
            session = session_of(call)
            requested = getattr(request, entries)
            if len(requested) > UNPACED_ENTRIES_MAX:
                return handle_allowed(request, call)
            for entry in requested:
                if not session.allows(operation, *resource_of(entry)):
                    return handle_allowed(request, call)
            return handler(request, call)

        async def handle_allowed(request: Any, call: RequestContext) -> Any:
            allowed = []
            errors = []
            async for entry in call.pacer.each(getattr(request, entries)):
                kind, name = resource_of(entry)
                if session_of(call).authorize(operation, kind, name):
                    allowed.append(entry)
                else:
                    errors.append(await reject(entry, DENIAL_CODES[kind], call.pacer))
            if not errors:
                return await handler(request, call)
            setattr(request, entries, allowed)
            client_request = session_of(call).request

            def add_errors(response: Any) -> Any:
                if response is None:  # The client expects no response, as in a Produce request with `acks=0`.
                    client_request.omits_successes = bool(allowed)
                    raise UnackedRequestError(request.response(**{results: errors}))
                getattr(response, results).extend(errors)
                return response

            async def complete_deferred() -> Any:
                return add_errors(await result())

            result = await handler(request, call)
            is_deferred = callable(result)
            return complete_deferred if is_deferred else add_errors(result)

        return checked

    return check


def edit_response(edit: ResponseEdit) -> Check:
    """Returns a check that calls `edit(request, response, session, pacer)` before the response is sent."""

    def check(handler: Handler) -> Handler:
        async def checked(request: Any, call: RequestContext) -> Any:
            response = await handler(request, call)
            await edit(request, response, session_of(call), call.pacer)
            return response

        return checked

    return check


def list_describable(resource_of: ResourceOf, results: str) -> Check:
    """Returns a check that omits the resources that the client may not describe from the response's list `results`."""

    async def omit(_: object, response: Any, session: ClientSession, pacer: RequestPacer) -> None:
        listed = getattr(response, results)
        listed[:] = [
            entry async for entry in pacer.each(listed) if session.allows(Operation.DESCRIBE, *resource_of(entry))
        ]

    return edit_response(omit)
