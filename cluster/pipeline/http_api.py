"""The life cycle of an HTTP request in the pipeline, which the REST dispatcher and the AWS handler share."""

import asyncio
import logging
from abc import ABC, abstractmethod
from typing import Generic, TypeVar

from cluster.pipeline.caller import AccessDenied, DenialReason
from cluster.pipeline.core import UNKNOWN, ClientRequest, Operation
from cluster.pipeline.outcomes import CANCELLED, OK, outcome_of_http_status
from net.bearer import INTERNAL_CLIENT
from net.http import HttpError, Request, Response, text_error_response
from net.http.body import ConnectionDropped, IncompleteBody
from net.tracing import current_span

_DENIAL_HEADERS = {
    401: (("www-authenticate", 'Basic realm="orrery", charset="UTF-8"'),),
    429: (("retry-after", "2"),),
}

_log = logging.getLogger(__name__)


class HttpRequest(ClientRequest):
    """A request in the pipeline, with its HTTP message."""

    decoded_bytes = 0
    """The memory of the decoded request, if it can be far larger than the body. A delayed request keeps both."""

    def __init__(self, operation: Operation, http: Request) -> None:
        self.operation = operation
        self.http = http
        self.connection = http.peer
        self.started_s = operation.pipeline.now_s()
        if http.headers.may_be_sampled:
            self.span = current_span()

    @property
    def claims_internal(self) -> bool:
        return INTERNAL_CLIENT in self.http.headers.get("user-agent", "")

    def describe_unknown(self) -> None:
        """Records the method and the path as the resource of a request that names no operation."""
        path = self.http.target.partition("?")[0]
        if not path.startswith("/") and "://" in path:  # The authority of an absolute URL can contain a password.
            without_credentials = path.rpartition("@")[2]
            host_and_path = without_credentials.split("://")[-1]
            path = "/" + host_and_path.partition("/")[2]
        self.add_resource(f"{self.http.method} {path}")

    def finish_with(self, response: Response) -> Response:
        """Finishes the request with the outcome that the response's status implies, and returns the response."""
        status = response.status
        self.finish(OK if status < 400 else outcome_of_http_status(status), status)
        return response


class ResponseDropped(Exception):
    """A request was executed, but a fault rule drops its response. The pipeline records the real result."""

    def __init__(self, result: Response | Exception) -> None:
        super().__init__()
        self.result = result


RequestT = TypeVar("RequestT", bound=HttpRequest)


class HttpApi(ABC, Generic[RequestT]):
    """A `net.http` handler whose requests pass the pipeline. Every request is finished exactly once."""

    unknown: Operation
    """The operation of requests that match no other."""

    @abstractmethod
    def begin(self, http: Request) -> RequestT:
        """Returns the description of a new request. It must not raise."""

    def describe_rejected(self, http: Request) -> RequestT:
        """Returns the description of a request that will not be served, with its operation. It must not raise."""
        return self.begin(http)

    @abstractmethod
    async def serve(self, request: RequestT) -> Response:
        """Identifies the operation and the client, admits the request, and executes it."""

    def render_error(self, request: RequestT, error: Exception) -> Response | None:
        """Returns the response for an error of `serve`, and calls `request.set_error`. None means an unexpected error.

        A protocol overrides it for its own errors and formats. The default renders HttpError and AccessDenied as text.
        """
        if isinstance(error, AccessDenied):
            error = HttpError(error.http_status, str(error), _DENIAL_HEADERS.get(error.http_status, ()))
        if not isinstance(error, HttpError):
            return None
        request.set_error("", error.message)
        return text_error_response(error)

    def render_internal_error(self, request: RequestT) -> Response:
        """Returns the response for an unexpected error, after which the request's effect is unknown."""
        return Response(500, b"internal error\n")

    async def __call__(self, http: Request) -> Response:
        request = self.begin(http)
        try:
            response = await self.serve(request)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - it is rendered or raised again
            return self.fail(request, error)
        return request.finish_with(response)

    def fail(self, request: RequestT, error: Exception | asyncio.CancelledError) -> Response:
        """Finishes a request with an error, and returns the response. Raises if the client gets none."""
        if isinstance(error, ResponseDropped):
            if isinstance(error.result, Response):
                request.finish_with(error.result)
            else:
                self.fail(request, error.result)
            raise ConnectionDropped from None
        if request.operation.name == UNKNOWN and request.operation.pipeline.is_active:
            request.describe_unknown()
        if isinstance(error, asyncio.CancelledError | IncompleteBody | ConnectionDropped):
            request.finish(CANCELLED)
            try:
                raise error
            finally:
                del error  # The traceback references this frame, and the cycle would keep the request's body.
        if isinstance(error, AccessDenied) and error.reason is not DenialReason.THROTTLED:
            request.denial = request.denial or str(error)
        response = self.render_error(request, error)
        if response is None:
            _log.error("a request failed", exc_info=error, extra={"operation": request.operation.span_name})
            request.set_error("", "internal error; see the node's log")
            response = self.render_internal_error(request)
        return request.finish_with(response)

    def report_rejection(self, error: HttpError, peer: str, http: Request | None) -> None:
        """Records a request that the HTTP server rejected before it called the handler, such as an oversized one."""
        request = ClientRequest(self.unknown, peer) if http is None else self.describe_rejected(http)
        _finish_rejected(request, error)


def report_unknown_request(unknown: Operation, error: HttpError, peer: str, http: Request | None) -> None:
    """Records a rejected HTTP request that belongs to no `HttpApi`."""
    request = ClientRequest(unknown, peer) if http is None else HttpRequest(unknown, http)
    _finish_rejected(request, error)


def _finish_rejected(request: ClientRequest, error: HttpError) -> None:
    if isinstance(request, HttpRequest) and request.operation.name == UNKNOWN and request.operation.pipeline.is_active:
        request.describe_unknown()
    request.set_error("", error.message)
    request.finish(outcome_of_http_status(error.status), error.status)
