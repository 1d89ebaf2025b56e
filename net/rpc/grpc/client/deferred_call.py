"""A call that a task starts, because its destination must be resolved first.

The task returns the actual call, a bare response or an iterator of responses. The deferred call delegates to that
result.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Generator
from typing import Any, TypeAlias, cast

import grpc
import grpc.aio

from net.rpc.grpc.client.call import LOCALLY_CANCELLED
from net.rpc.grpc.metadata import as_metadata
from net.rpc.grpc.status import OK, CallFailed

# Message types are defined by the stubs; this module passes messages through.
AnyMessage: TypeAlias = Any

_END = object()


class RequestWriter:
    """Adapts a call's `write` and `done_writing` methods to a request iterator. It buffers one request."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[object] = asyncio.Queue(maxsize=1)

    async def put(self, request: object) -> None:
        """Queues a request, waiting while the buffer is full."""
        await self._queue.put(request)

    async def end(self) -> None:
        await self._queue.put(_END)

    async def __aiter__(self) -> AsyncIterator[object]:
        while (request := await self._queue.get()) is not _END:
            yield request


class DeferredCall:
    """A gRPC call that a background task starts after resolving its destination."""

    def __init__(
        self,
        task: "asyncio.Task[AnyMessage]",
        timeout: float | None,
        loop: asyncio.AbstractEventLoop,
        writer: RequestWriter | None,
    ) -> None:
        self._task = task
        self._writer = writer
        self._loop = loop
        self._deadline_s = None if timeout is None else loop.time() + timeout
        self._responses: AsyncIterator[object] | None = None

    def _result_if_ready(self) -> AnyMessage:
        """Returns the task's result, or None if it failed, was cancelled or is still running."""
        if not self._task.done() or self._task.cancelled() or self._task.exception() is not None:
            return None
        return self._task.result()

    async def _wait_for_call(self) -> AnyMessage:
        try:
            return await asyncio.shield(self._task)
        except asyncio.CancelledError:
            if not self._task.done():
                self.cancel()
            raise

    def __await__(self) -> Generator[AnyMessage, None, AnyMessage]:
        """Returns the response of a unary-response call. Raises the call's or the task's exception."""
        return self._wait_for_response().__await__()

    async def _wait_for_response(self) -> AnyMessage:
        inner = await self._wait_for_call()
        return await inner if hasattr(inner, "__await__") else inner

    async def __aiter__(self) -> AsyncIterator[object]:
        async for response in await self._wait_for_call():
            yield response

    async def read(self) -> object:
        """Returns the next response, or `grpc.aio.EOF`."""
        inner = await self._wait_for_call()
        if hasattr(inner, "read"):
            return await inner.read()
        if self._responses is None:
            self._responses = aiter(cast(AsyncIterable[object], inner))
        return await anext(self._responses, grpc.aio.EOF)

    async def write(self, request: object) -> None:
        """Sends one request. Raises UsageError if the call was given an iterator."""
        await self._require_writer().put(request)

    async def done_writing(self) -> None:
        await self._require_writer().end()

    def _require_writer(self) -> RequestWriter:
        if self._writer is None:
            raise grpc.aio.UsageError("The iterator and read/write APIs may not be mixed on a single RPC.")
        return self._writer

    def cancel(self) -> bool:
        inner = self._result_if_ready()
        if inner is not None:
            return bool(inner.cancel()) if hasattr(inner, "cancel") else False
        return self._task.cancel()

    def cancelled(self) -> bool:
        inner = self._result_if_ready()
        if self._task.cancelled():
            return True
        return hasattr(inner, "cancelled") and bool(inner.cancelled())

    def done(self) -> bool:
        if not self._task.done():
            return False
        inner = self._result_if_ready()
        return bool(inner.done()) if hasattr(inner, "done") else True

    def time_remaining(self) -> float | None:
        return None if self._deadline_s is None else max(0.0, self._deadline_s - self._loop.time())

    def add_done_callback(self, callback: "Callable[[DeferredCall], None]") -> None:

        def on_task_done(task: "asyncio.Task[AnyMessage]") -> None:
            inner = self._result_if_ready()
            if hasattr(inner, "add_done_callback"):
                inner.add_done_callback(lambda _: callback(self))
            else:
                callback(self)

        self._task.add_done_callback(on_task_done)

    async def _status_field(self, name: str, default: AnyMessage) -> AnyMessage:
        """Returns a status field of the underlying call or, if there is none, of the task's outcome."""
        try:
            inner = await self._wait_for_call()
        except grpc.aio.AioRpcError as error:
            return getattr(error, name)()
        except asyncio.CancelledError:
            if not self._task.cancelled():
                raise
            failed = CallFailed(
                grpc.StatusCode.CANCELLED, as_metadata(()), as_metadata(()), LOCALLY_CANCELLED, definite=False
            )
            return getattr(failed, name)()
        return await getattr(inner, name)() if hasattr(inner, name) else default

    async def initial_metadata(self) -> grpc.aio.Metadata:
        return cast(grpc.aio.Metadata, await self._status_field("initial_metadata", as_metadata(())))

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        return cast(grpc.aio.Metadata, await self._status_field("trailing_metadata", as_metadata(())))

    async def code(self) -> grpc.StatusCode:
        return cast(grpc.StatusCode, await self._status_field("code", OK))

    async def details(self) -> str:
        return cast(str, await self._status_field("details", ""))

    async def wait_for_connection(self) -> None:
        inner = await self._wait_for_call()
        if hasattr(inner, "wait_for_connection"):
            await inner.wait_for_connection()
