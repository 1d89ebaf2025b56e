"""A registry of servicers that can be called from within the same process.

    calls = InProcessServer()
    add_KVServicer_to_server(servicer, calls)
    response, context = await calls.call_unary("/etcdserverpb.KV/Range", request)

A method with a request stream takes an asynchronous iterator, such as `RequestIterator`. Messages are passed by
reference, neither serialized nor copied. Deadlines, cancellation and errors work as over a connection: a failed call
raises `grpc.aio.AioRpcError`.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import cast

import grpc
import grpc.aio

from net.rpc.grpc.metadata import Pairs
from net.rpc.grpc.server.method import Method, MethodTable
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc.status import FailureCause
from net.rpc.in_process.context import InProcessContext

log = logging.getLogger(__name__)

READ_AHEAD_MAX = 16
"""Maximum responses that a servicer may produce ahead of the stream's reader."""


class RequestIterator:
    """Adapts an eager or lazy iterable of requests to the asynchronous stream that servicers read."""

    def __init__(self, requests: Iterable[object], *, are_large: bool = False) -> None:
        """Creates a request stream. If `are_large` is true, a worker thread iterates over `requests`."""
        self._requests = iter(requests)
        self._are_large = are_large

    def __aiter__(self) -> RequestIterator:
        return self

    async def __anext__(self) -> object:
        if self._are_large:
            request = await asyncio.get_running_loop().run_in_executor(None, next, self._requests, None)
        else:
            request = next(self._requests, None)
        if request is None:
            raise StopAsyncIteration
        return request


class InProcessServer(MethodTable):
    """A server without ports, which accepts servicers from `add_XServicer_to_server`."""

    def __init__(self, metrics: CallMetrics | None = None, server: MethodTable | None = None) -> None:
        """Creates a server. If `server` is given, calls are dispatched to the servicers registered with it."""
        super().__init__()
        self._metrics = metrics
        self._find = (server or self).find

    async def call_unary(
        self,
        path: str,
        request: object,
        *,
        metadata: Pairs = (),
        timeout_s: float | None = None,
        peer: str = "in-process",
        client_name: str = "",
        warning: str = "",
    ) -> tuple[object, InProcessContext]:
        """Calls a method with a single response, and returns the response and the call's context.

        Raises AioRpcError if the call fails.
        """
        deadline_s = None if timeout_s is None else asyncio.get_running_loop().time() + timeout_s
        context = InProcessContext(path, metadata, request, peer=peer, deadline_s=deadline_s)
        context.client_name = client_name
        context.warning = warning
        deadline = None if deadline_s is None else asyncio.timeout_at(deadline_s)
        response: object = None
        try:
            if deadline is None:
                response = await self._invoke_servicer(path, metadata, context)
            else:
                async with deadline:
                    response = await self._invoke_servicer(path, metadata, context)
        except TimeoutError as error:
            if deadline is not None and deadline.expired():
                context.failure_cause = FailureCause.DEADLINE
                context.fail(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
            else:
                log.exception("%s failed", path)
                _fail_with_unknown_status(context, error)
        except asyncio.CancelledError:
            # The servicer runs on the caller's task, which must outlive a terminated call.
            task = asyncio.current_task()
            is_only_terminated = context.is_terminated and task is not None and task.uncancel() == 0
            if not is_only_terminated:
                context.finish(cancelled=True)
                raise
        except grpc.aio.AbortError:
            pass  # `abort` has set the status.
        except Exception as error:
            log.exception("%s failed", path)
            _fail_with_unknown_status(context, error)
        else:
            if not context.has_failed:
                context.finish()
                return response, context
        context.finish()
        raise context.to_exception()

    def call_streaming(
        self,
        path: str,
        request: object,
        *,
        metadata: Pairs = (),
        timeout_s: float | None = None,
        peer: str = "in-process",
    ) -> ResponseStream:
        return ResponseStream(self._resolve_method, self._metrics, path, request, metadata, timeout_s, peer)

    def report_rejection(self, path: str, code: grpc.StatusCode, details: str, *, peer: str) -> None:
        """Records a call that its caller has rejected, because the request could not be decoded."""
        if (method := self._find(path, ())) is not None:
            context = InProcessContext(path, (), None, peer=peer)
            context.start_call(method, self._metrics)
            context.failure_cause = FailureCause.INVALID_REQUEST
            context.fail(code, details)
            context.finish()

    async def _invoke_servicer(self, path: str, metadata: Pairs, context: InProcessContext) -> object:
        method = await self._resolve_method(path, metadata, context)
        context.start_call(method, self._metrics)
        response = method.behavior(context.request, context)
        return await response if hasattr(response, "__await__") else response

    async def _resolve_method(self, path: str, metadata: Pairs, context: InProcessContext) -> Method:
        method = self._find(path, metadata)
        if method is None:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, f"Method not found: {path}")
        return method


class ResponseStream:
    """The response stream of a call. A caller that does not read it to the end must `aclose` it."""

    def __init__(
        self,
        find: Callable[[str, Pairs, InProcessContext], Awaitable[Method]],
        metrics: CallMetrics | None,
        path: str,
        request: object,
        metadata: Pairs,
        timeout_s: float | None,
        peer: str,
    ) -> None:
        loop = asyncio.get_running_loop()
        self._find = find
        self._metrics = metrics
        self._metadata = metadata
        self._ready: deque[object] = deque()
        self._ended = False
        self._changed = asyncio.Event()
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()
        deadline_s = None if timeout_s is None else loop.time() + timeout_s
        self.context = InProcessContext(
            path, metadata, request, peer=peer, deadline_s=deadline_s, write=self._enqueue_response
        )
        self._task = loop.create_task(self._run_servicer(), name=f"in-process {path}")
        self._timer = None if deadline_s is None else loop.call_at(deadline_s, self._on_deadline)

    def __aiter__(self) -> ResponseStream:
        return self

    async def __anext__(self) -> object:
        """Returns the next response. Raises AioRpcError if the call has failed."""
        while not self._ready:
            if self._ended:
                if self.context.has_failed:
                    raise self.context.to_exception()
                raise StopAsyncIteration
            self._changed.clear()
            await self._changed.wait()
        response = self._ready.popleft()
        if len(self._ready) < READ_AHEAD_MAX:
            self._has_capacity.set()
        return response

    async def aclose(self) -> None:
        """Cancels the call if it is still running, and waits for its servicer to finish."""
        if not self._task.done():
            self._task.cancel()
            await asyncio.wait((self._task,))
        self._finish(cancelled=True)

    async def _enqueue_response(self, response: object) -> None:
        while not self._has_capacity.is_set():
            await self._has_capacity.wait()
        if self._ended:
            raise asyncio.CancelledError
        self._ready.append(response)
        if len(self._ready) >= READ_AHEAD_MAX:
            self._has_capacity.clear()
        self._changed.set()

    def _on_deadline(self) -> None:
        self._timer = None
        self.context.failure_cause = FailureCause.DEADLINE
        self.context.fail(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        self._finish()
        self._task.cancel()

    def _finish(self, *, cancelled: bool = False) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._ended = True
        self._changed.set()
        self.context.finish(cancelled=cancelled)

    async def _run_servicer(self) -> None:
        context = self.context
        cancelled = False
        try:
            method = await self._find(context.method_path, self._metadata, context)
            context.start_call(method, self._metrics)
            result = method.behavior(context.request, context)
            if hasattr(result, "__anext__"):
                responses = cast(AsyncIterator[object], result)
                try:
                    async for response in responses:
                        await self._enqueue_response(response)
                finally:
                    close = getattr(responses, "aclose", None)
                    if close is not None:
                        await close()
            elif hasattr(result, "__await__"):
                await cast(Awaitable[None], result)  # The servicer uses `context.write`.
            else:
                for response in cast(Iterable[object], result):
                    await self._enqueue_response(response)
        except asyncio.CancelledError:
            # Cancelled by `aclose`, the deadline or the servicer. The reader must not mistake it for success.
            cancelled = True
            if not self._ended and not context.has_failed:
                context.fail(grpc.StatusCode.CANCELLED, "the servicer was cancelled")
        except grpc.aio.AbortError:
            pass  # `abort` has set the status.
        except Exception as error:
            log.exception("%s failed", context.method_path)
            _fail_with_unknown_status(context, error)
        finally:
            self._finish(cancelled=cancelled)


def _fail_with_unknown_status(context: InProcessContext, error: BaseException) -> None:
    if not context.has_failed:
        context.fail(grpc.StatusCode.UNKNOWN, f"Unexpected {type(error)}: {error}")
