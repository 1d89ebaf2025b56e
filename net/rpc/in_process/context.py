"""The servicer context for in-process calls."""

import asyncio
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import NoReturn, cast

import grpc
import grpc.aio

from net.rpc.grpc.metadata import MetadataLike, Pairs, as_metadata, as_pairs
from net.rpc.grpc.server.context import CallContext
from net.rpc.grpc.server.method import Method
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc.status import OK


class _ObservedRequests:
    """A request stream that passes each message to a callback."""

    def __init__(self, requests: AsyncIterator[object], observe: Callable[[object], None]) -> None:
        self._requests = requests
        self._observe = observe

    def __aiter__(self) -> "_ObservedRequests":
        return self

    async def __anext__(self) -> object:
        request = await anext(self._requests)
        self._observe(request)
        return request


class InProcessContext(CallContext):
    """A `ServicerContext` of grpc.aio without a connection."""

    initial_metadata: Pairs | None = None
    """The initial metadata, or None until the servicer sends it."""
    client_name = ""
    """The common name of the HTTP client's verified certificate, or empty."""
    _metrics: CallMetrics | None = None
    _error: Exception | None = None

    def __init__(
        self,
        method_path: str,
        metadata: Pairs,
        request: object,
        *,
        peer: str,
        deadline_s: float | None = None,
        write: Callable[[object], Awaitable[None]] | None = None,
    ) -> None:
        """Creates a context. `request` is a message or an asynchronous iterator of messages. `deadline_s` is in
        event-loop time. `write` receives the responses of a streaming method.
        """
        self.method_path = method_path
        self._metadata = metadata
        self.request = request
        self._peer = peer
        self._deadline_s = deadline_s
        self._write = write
        self.is_terminated = False

    # ---- for the call's driver

    def start_call(self, method: Method, metrics: CallMetrics | None) -> None:
        self.method = method
        self._metrics = metrics
        if metrics is not None:
            metrics.on_call_started(self)
        if method.on_message is not None and isinstance(self.request, AsyncIterator):
            self.request = _ObservedRequests(self.request, partial(method.on_message, weakref.proxy(self)))

    def finish(self, *, cancelled: bool = False) -> None:
        """Ends the call, records its metrics and runs the done callbacks."""
        if self._finished:
            return
        self._finished = True
        self._cancelled = cancelled
        if self._metrics is not None:
            code = self._code or OK
            self._metrics.on_call_ended(self, grpc.StatusCode.CANCELLED if cancelled else code)
        if self._callbacks:
            self._run_done_callbacks()

    def fail(self, code: grpc.StatusCode, details: str) -> None:
        self._finish(code, details, self._trailing)

    def terminate(self, code: grpc.StatusCode, details: str, task: asyncio.Task[object]) -> None:
        """Ends the call with a status, and cancels its servicer, which runs on `task`."""
        if not self.is_terminated:
            self.is_terminated = True
            self.fail(code, details)
            task.cancel()

    def _finish(self, code: grpc.StatusCode, details: str, trailing: Pairs) -> None:
        self._code = code
        self._details = details
        self._trailing = trailing

    async def abort_with_error(self, error: Exception) -> NoReturn:
        """Ends the call as CANCELLED. Its caller gets `error` instead of an AioRpcError."""
        self._error = error
        await self.abort(grpc.StatusCode.CANCELLED)

    def to_exception(self) -> Exception:
        if self._error is not None:
            return self._error
        code = self._code if self._code is not None and self._code is not OK else grpc.StatusCode.UNKNOWN
        return grpc.aio.AioRpcError(
            code, as_metadata(self.initial_metadata or ()), as_metadata(self._trailing), self._details or ""
        )

    @property
    def has_failed(self) -> bool:
        return self._code is not None and self._code is not OK

    # ---- grpc.aio.ServicerContext

    async def read(self) -> object:
        """Returns the next request, or `grpc.aio.EOF`."""
        if not isinstance(self.request, AsyncIterator):
            return grpc.aio.EOF
        return await anext(self.request, grpc.aio.EOF)

    async def write(self, message: object) -> None:
        """Sends one response, waiting under backpressure."""
        if self._write is None:
            raise grpc.aio.UsageError("this method has one response, which it must return")
        await self._write(message)

    async def send_initial_metadata(self, initial_metadata: MetadataLike) -> None:
        if self.initial_metadata is not None:
            raise grpc.aio.UsageError("Send initial metadata failed: already sent")
        self.initial_metadata = as_pairs(initial_metadata)

    def invocation_metadata(self) -> grpc.aio.Metadata | None:
        return cast("grpc.aio.Metadata", self._metadata)

    def set_compression(self, compression: grpc.Compression) -> None:
        """Does nothing, because in-process calls are not compressed."""

    def disable_next_message_compression(self) -> None:
        """Does nothing, because in-process calls are not compressed."""

    def peer(self) -> str:
        return self._peer

    def peer_identities(self) -> Iterable[bytes] | None:
        return None

    def peer_identity_key(self) -> str | None:
        return None

    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        return {"x509_common_name": [self.client_name.encode()]} if self.client_name else {}
