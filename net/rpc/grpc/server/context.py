"""The servicer context, shared by network calls and in-process calls."""

import asyncio
import logging
from abc import abstractmethod
from collections.abc import Callable
from typing import Any, NoReturn, cast

import grpc
import grpc.aio

from net.rpc.grpc.metadata import MetadataLike, Pairs, as_metadata, as_pairs
from net.rpc.grpc.server.method import Method, RequestHead
from net.rpc.grpc.status import OK, FailureCause

log = logging.getLogger(__name__)


class CallContext(grpc.aio.ServicerContext):  # type: ignore[type-arg]  # the runtime class of older grpcio is not generic
    """A call's `ServicerContext`. Attributes that most calls never set have class-level defaults."""

    method: Method
    head: RequestHead | None = None
    """The parsed request headers, or None for an in-process call."""
    principal: Any = None
    """The client as the authorization check has identified it, or None if the server has no such check."""
    client_request: Any = None
    """An interceptor's description of this call, or None."""
    failure_cause: FailureCause | None = None
    warning = ""
    """A description of doubtful input that was accepted, for the request log."""
    request_bytes = 0
    """The size of a unary request as it was received, after decompression, or 0 for an in-process call."""
    observed_s = 0.0
    """The monotonic time in seconds at which the call started, for latency metrics."""
    _code: grpc.StatusCode | None = None
    _details: str | None = None
    _trailing: Pairs = ()
    _deadline_s: float | None = None
    _finished = False
    _cancelled = False
    _callbacks: tuple[Callable[[Any], None], ...] = ()

    @abstractmethod
    def _finish(self, code: grpc.StatusCode, details: str, trailing: Pairs) -> None:
        """Sets the final status of the call."""

    def _run_done_callbacks(self) -> None:
        callbacks, self._callbacks = self._callbacks, ()  # A callback that references the call would form a cycle.
        for callback in callbacks:
            try:
                callback(self)
            except Exception:
                log.exception("%s: a done callback failed", self.method.path)

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing_metadata: MetadataLike = ()) -> NoReturn:
        """Ends the call with `code` and raises AbortError in the servicer."""
        if code is OK:
            # As in grpc.aio: aborting with OK is a servicer bug, which the peer must not mistake for success.
            self._finish(grpc.StatusCode.UNKNOWN, "Cannot abort with StatusCode.OK", ())
            raise grpc.aio.AbortError("Abort with StatusCode.OK is not allowed")
        self._finish(code, details or self._details or "", as_pairs(trailing_metadata) or self._trailing)
        raise grpc.aio.AbortError("Locally aborted.")

    async def abort_with_status(self, status: grpc.Status) -> NoReturn:
        await self.abort(status.code, status.details or "", cast(MetadataLike, status.trailing_metadata or ()))

    def set_trailing_metadata(self, trailing_metadata: MetadataLike) -> None:
        self._trailing = as_pairs(trailing_metadata)

    def set_code(self, code: grpc.StatusCode) -> None:
        if not self._finished:
            self._code = code

    def set_details(self, details: str) -> None:
        self._details = details

    def time_remaining(self) -> float:
        if self._deadline_s is None:
            return cast(float, None)  # As grpc.aio does.
        return max(0.0, self._deadline_s - asyncio.get_running_loop().time())

    def trailing_metadata(self) -> grpc.aio.Metadata:
        return as_metadata(self._trailing)

    def code(self) -> grpc.StatusCode:
        return cast(grpc.StatusCode, self._code)

    def details(self) -> str:
        return cast(str, self._details)

    def cancelled(self) -> bool:
        return self._cancelled

    def done(self) -> bool:
        return self._finished

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        if self._finished:
            callback(self)
        else:
            self._callbacks = (*self._callbacks, callback)


class NetworkCall(CallContext):
    """The interface through which a server connection controls a gRPC call received over the network."""

    @property
    @abstractmethod
    def is_flow_blocked(self) -> bool:
        """Whether flow control is blocking the client until the servicer reads more requests."""

    @property
    @abstractmethod
    def partial_message_bytes(self) -> int:
        """Bytes buffered for an incomplete message."""

    @abstractmethod
    def terminate(self, code: grpc.StatusCode, details: str) -> None:
        """Ends the call with a status and cancels its servicer."""

    @abstractmethod
    async def drop_connection(self) -> NoReturn:
        """Closes the call's connection without a status. Raises CancelledError, as any lost connection does."""

    @abstractmethod
    async def run(self, task: "asyncio.Task[None]") -> None:
        """Runs a unary call on `task`, which belongs to a worker of the server's pool."""

    @abstractmethod
    def on_drained(self) -> None:
        """Called when the stream becomes writable again."""
