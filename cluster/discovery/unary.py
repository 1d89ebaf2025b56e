"""Balanced unary calls. A call that was definitely not executed is retried on another endpoint.

Normally the request is sent immediately and the awaiting caller drives the call, without a task or callback. A task is
needed only if no endpoint is ready, or if the status is requested before the response arrives.
"""

import asyncio
from collections.abc import Callable, Generator
from contextvars import ContextVar
from typing import Any, cast

import grpc
import grpc.aio

from cluster.discovery.pool import ChannelPool, Starter, SubChannel
from net.rpc.grpc.client.call import LOCALLY_CANCELLED
from net.rpc.grpc.metadata import MetadataLike, as_metadata, as_pairs
from net.rpc.grpc.status import CallFailed

HASH_KEY: ContextVar[bytes | None] = ContextVar("orrery_hash_key", default=None)
"""The affinity key of the current context. Balancers with affinity send equal keys to the same endpoint."""
HASH_KEY_METADATA = "orrery-hash-key"
"""The metadata field with one call's affinity key, which overrides `HASH_KEY`. It is sent to the endpoint."""
PREVIOUS_ATTEMPTS = "grpc-previous-rpc-attempts"
"""The metadata field that reports the number of earlier attempts to the server (gRPC proposal A6)."""
OK = grpc.StatusCode.OK
_RETRY_CODES = frozenset({grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED})
"""Status codes for which an unexecuted call is retried on another endpoint. CANCELLED results from a closed connection.
An oversized message or an expired deadline would fail on every endpoint.
"""
_NONE_TRIED: tuple[SubChannel, ...] = ()


def hash_key_of(metadata: MetadataLike | None) -> bytes | None:
    """Returns the hash key of a call, from its metadata or its context."""
    if metadata is not None:
        for name, value in metadata:
            if name == HASH_KEY_METADATA:
                return value.encode() if isinstance(value, str) else value
    return HASH_KEY.get()


class BalancedUnaryUnary(grpc.aio.UnaryUnaryMultiCallable):  # type: ignore[type-arg]
    """The load-balanced multicallable that starts unary-unary calls of one gRPC method."""

    def __init__(
        self,
        pool: ChannelPool,
        method: str,
        serialize: Callable[[object], bytes] | None,
        deserialize: Callable[[bytes], object] | None,
    ) -> None:
        self.pool = pool
        self._method_arguments = (method, serialize, deserialize)

    def __call__(
        self,
        request: object,
        *,
        timeout: float | None = None,
        metadata: MetadataLike | None = None,
        credentials: grpc.CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: grpc.Compression | None = None,
    ) -> "BalancedUnaryCall":
        """Starts a call. If an endpoint is ready, the request is sent immediately."""
        pool = self.pool
        pool.budget.record_call()
        call = BalancedUnaryCall(self, request, timeout, metadata, wait_for_ready, compression)
        target = pool.pick(call.key)
        if target is None:
            call.run_in_background()
        else:
            call.send(target, timeout, metadata)
        return call

    def multicallable_for_endpoint(self, target: SubChannel) -> Starter:
        starter = target.starters.get(self)
        if starter is None:
            starter = target.starters[self] = target.channel.unary_unary(*self._method_arguments)
        return starter


class BalancedUnaryCall(grpc.aio.UnaryUnaryCall):  # type: ignore[type-arg]
    """A load-balanced unary RPC and its retries. Rarely set attributes have class-level defaults."""

    key: bytes | None = None
    _inner: "grpc.aio.UnaryUnaryCall[Any, Any] | None" = None
    """The underlying gRPC call of the latest attempt, or None before the first attempt."""
    _target: SubChannel | None = None
    """The endpoint of the attempt in progress, or None between attempts."""
    _tried: tuple[SubChannel, ...] = _NONE_TRIED
    _deadline_s: float | None = None
    _is_driven = False
    """Whether `_run_attempts` was started by a caller or by `_task`, or must never start after a cancellation."""
    _is_cancelled = False
    _response: object = None
    _error: grpc.aio.AioRpcError | None = None
    _task: "asyncio.Task[object] | None" = None
    """The task that drives the call, or None if the awaiting caller does."""

    def __init__(
        self,
        method: BalancedUnaryUnary,
        request: object,
        timeout: float | None,
        metadata: MetadataLike | None,
        wait_for_ready: bool | None,
        compression: grpc.Compression | None,
    ) -> None:
        self._method = method
        self._pool = pool = method.pool
        self._request = request
        self._metadata = metadata
        self._wait_for_ready = bool(wait_for_ready)
        self._compression = compression
        self._ended: asyncio.Future[None] = pool.loop.create_future()
        if timeout is not None:
            self._deadline_s = pool.clock.monotonic_s() + timeout
        if pool.keeps_keys:
            self.key = hash_key_of(metadata)

    def send(self, target: SubChannel, timeout_s: float | None, metadata: MetadataLike | None) -> None:
        self._target = target
        self._pool.record_call_start(target)
        starter = target.starters.get(self._method) or self._method.multicallable_for_endpoint(target)
        self._inner = starter(self._request, timeout=timeout_s, metadata=metadata, compression=self._compression)

    def run_in_background(self) -> None:
        """Drives the call in a task, so that it proceeds even if it is not awaited."""
        if not self._is_driven:
            self._is_driven = True
            self._task = self._pool.loop.create_task(self._run_attempts(), name="balanced-call")
            self._task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: "asyncio.Task[object]") -> None:
        # Mark the exception as retrieved. Callers that await the call still get it; otherwise nothing is logged.
        if task.cancelled() or task.exception() is not None:
            self._end_call()  # A task that was cancelled before it started has not cleaned up.

    def __del__(self) -> None:
        if self._target is not None:
            # The call was dropped without being awaited; count it as finished.
            self._end_attempt(None)

    # ---- driving

    def __await__(self) -> Generator[Any, None, Any]:
        """Awaits the response. Raises AioRpcError, or CancelledError if the call was cancelled locally."""
        if self._is_driven:
            return self._wait_for_response().__await__()
        self._is_driven = True
        return self._run_attempts().__await__()

    async def _run_attempts(self) -> object:
        """Runs all attempts and returns the response. Raises the call's error."""
        try:
            if self._inner is None:
                await self._send_when_ready()
            while self._inner is not None:
                try:
                    self._response = await self._inner
                    self._end_attempt(OK)
                    break
                except grpc.aio.AioRpcError as error:
                    await self._retry(error)
            return self._response
        except grpc.aio.AioRpcError as error:
            self._error = error
            raise
        except BaseException:
            self._is_cancelled = True
            raise
        finally:
            self._end_call()

    async def _retry(self, error: grpc.aio.AioRpcError) -> None:
        """Retries a failed attempt. Raises `error` if the call cannot be retried."""
        pool = self._pool
        target = self._target
        self._end_attempt(error.code())
        if target is None or not self._is_retriable(error):
            raise error
        self._tried = (*self._tried, target)
        if pool.retry_policy.retry_delay_s(len(self._tried), self._remaining_s()) is None:
            raise error
        next_target = pool.pick(self.key, self._tried)
        if next_target is None:
            # Wait for an endpoint that is still connecting. Endpoints that were already tried are eligible again if the
            # call set `wait_for_ready` or all endpoints have been tried.
            retry_all = self._wait_for_ready or len(self._tried) >= len(pool.targets)
            acquired = await self._acquire_endpoint(_NONE_TRIED if retry_all else self._tried)
            if self._is_cancelled:
                raise asyncio.CancelledError
            if not isinstance(acquired, SubChannel):
                raise error
            next_target = acquired
        pool.retries += 1
        metadata = (*as_pairs(self._metadata), (PREVIOUS_ATTEMPTS, str(len(self._tried))))
        self.send(next_target, self._remaining_s(), metadata)

    async def _send_when_ready(self) -> None:
        """Waits for an endpoint and sends the request. Raises AioRpcError if none is available."""
        acquired = await self._acquire_endpoint(_NONE_TRIED)
        if not isinstance(acquired, SubChannel):
            raise unsent_call_error(acquired, self._pool.unavailable_reason())
        self.send(acquired, self._remaining_s(), self._metadata)

    async def _acquire_endpoint(self, tried: tuple[SubChannel, ...]) -> SubChannel | grpc.StatusCode:
        return await self._pool.acquire(
            self.key, wait_for_ready=self._wait_for_ready, deadline_s=self._deadline_s, tried=tried
        )

    def _is_retriable(self, error: grpc.aio.AioRpcError) -> bool:
        if self._is_cancelled or self._pool.is_closed:
            return False
        return getattr(error, "definite", False) and error.code() in _RETRY_CODES

    def _remaining_s(self) -> float | None:
        return None if self._deadline_s is None else max(0.0, self._deadline_s - self._pool.clock.monotonic_s())

    def _end_attempt(self, code: grpc.StatusCode | None) -> None:
        target = self._target
        if target is not None:
            self._target = None
            self._pool.record_call_end(target, code)

    def _end_call(self) -> None:
        self._end_attempt(None)
        if not self._ended.done():
            self._ended.set_result(None)

    async def _wait_until_ended(self) -> None:
        self.run_in_background()
        # Shielded, so that cancelling one waiter does not cancel the shared future.
        await asyncio.shield(self._ended)

    async def _wait_for_response(self) -> object:
        """Returns the response of a call that another task drives. Raises the call's error."""
        try:
            await self._wait_until_ended()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if self._error is not None:
            raise self._error
        if self._is_cancelled:
            raise asyncio.CancelledError
        return self._response

    # ---- grpc.aio.Call

    def cancel(self) -> bool:
        if self._ended.done() or self._is_cancelled:
            return False
        self._is_cancelled = True
        if self._inner is not None:
            self._inner.cancel()
        if self._task is not None:
            self._task.cancel()
        if not self._is_driven:
            self._is_driven = True
            self._end_call()
        return True

    def cancelled(self) -> bool:
        return self._is_cancelled or (self._error is not None and self._error.code() is grpc.StatusCode.CANCELLED)

    def done(self) -> bool:
        return self._ended.done()

    def time_remaining(self) -> float | None:
        return self._remaining_s()

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        if self._ended.done():
            callback(self)
        else:
            self.run_in_background()
            self._ended.add_done_callback(lambda _: callback(self))

    async def _final_status_field(self, name: str, unsent: Any) -> Any:
        """Waits for the call to finish, and returns the result of the last attempt's method `name`."""
        await self._wait_until_ended()
        if self._error is not None:
            return getattr(self._error, name)()
        if self._inner is None or self._is_cancelled:
            return unsent
        return await getattr(self._inner, name)()

    async def initial_metadata(self) -> grpc.aio.Metadata:
        """Returns the initial metadata, but only once the call has finished, because an attempt may still
        be retried.
        """
        return cast(grpc.aio.Metadata, await self._final_status_field("initial_metadata", as_metadata(())))

    async def trailing_metadata(self) -> grpc.aio.Metadata:
        return cast(grpc.aio.Metadata, await self._final_status_field("trailing_metadata", as_metadata(())))

    async def code(self) -> grpc.StatusCode:
        return cast(grpc.StatusCode, await self._final_status_field("code", grpc.StatusCode.CANCELLED))

    async def details(self) -> str:
        return cast(str, await self._final_status_field("details", LOCALLY_CANCELLED))

    async def debug_error_string(self) -> str:
        code = await self.code()
        details = await self.details()
        return f"{code.name}: {details}"

    async def wait_for_connection(self) -> None:
        """Waits until an endpoint is connected. Raises AioRpcError if the call fails first."""
        if self._inner is None:
            await self._wait_until_ended()
        elif not self._ended.done():
            await self._inner.wait_for_connection()
        if self._error is not None:
            raise self._error


def unsent_call_error(code: grpc.StatusCode, details: str) -> CallFailed:
    """Returns the error for a call that was never sent."""
    return CallFailed(code, as_metadata(()), as_metadata(()), details, definite=True)
