"""A channel for generated stubs that balances calls over the endpoints of a service.

`unary.py` or `BalancedStream` picks an endpoint from the `ChannelPool` and starts the call on its channel. A streaming
call never fails over, because sent messages cannot be replayed.
"""

import asyncio
from collections.abc import AsyncIterable, Callable, Iterable
from typing import Any, Self, cast

import grpc
import grpc.aio

from cluster.discovery.pool import BalancedOptions, ChannelPool, SubChannel
from cluster.discovery.source import EndpointSource
from cluster.discovery.unary import BalancedUnaryUnary, hash_key_of, unsent_call_error
from net.resilience import Balancer
from net.rpc.grpc.client.deferred_call import DeferredCall, RequestWriter
from net.rpc.grpc.metadata import MetadataLike
from runtime import Clock, Net, Randomness


class BalancedStream:
    """Starts the streaming calls of one method, with the call signature of grpc.aio."""

    def __init__(
        self,
        pool: ChannelPool,
        kind: str,
        method: str,
        serialize: Callable[[object], bytes] | None,
        deserialize: Callable[[bytes], object] | None,
    ) -> None:
        """Creates a streaming method. `kind` is `unary_stream`, `stream_unary` or `stream_stream`."""
        self._pool = pool
        self._kind = kind
        self._method_arguments = (method, serialize, deserialize)

    def __call__(
        self,
        request: object | AsyncIterable[object] | Iterable[object] | None = None,
        timeout: float | None = None,
        metadata: MetadataLike | None = None,
        credentials: grpc.CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: grpc.Compression | None = None,
        request_iterator: AsyncIterable[object] | Iterable[object] | None = None,
    ) -> Any:
        """Starts a call. If no endpoint is ready, a task waits for one."""
        pool = self._pool
        if request is None:
            request = request_iterator
        key = hash_key_of(metadata) if pool.keeps_keys else None
        target = pool.pick(key)
        if target is not None:
            return self._start_call(target, request, timeout, metadata, compression)
        writer = RequestWriter() if request is None else None
        task = pool.loop.create_task(
            self._start_call_when_ready(
                writer or request, key, timeout, metadata, compression, wait_for_ready=bool(wait_for_ready)
            ),
            name="balanced-stream",
        )
        # Mark the exception as retrieved. Readers of the call still get it; an unread call logs nothing.
        task.add_done_callback(_retrieve_exception)
        return DeferredCall(task, timeout, pool.loop, writer)

    def _start_call(
        self,
        target: SubChannel,
        request: object,
        timeout: float | None,
        metadata: MetadataLike | None,
        compression: grpc.Compression | None,
    ) -> Any:
        pool = self._pool
        starter = target.starters.get(self)
        if starter is None:
            starter = target.starters[self] = getattr(target.channel, self._kind)(*self._method_arguments)
        pool.record_call_start(target)
        call = starter(request, timeout=timeout, metadata=metadata, compression=compression)
        call.add_done_callback(lambda ended: pool.record_call_end(target, _status_code(ended)))
        return call

    async def _start_call_when_ready(
        self,
        request: object,
        key: bytes | None,
        timeout: float | None,
        metadata: MetadataLike | None,
        compression: grpc.Compression | None,
        *,
        wait_for_ready: bool,
    ) -> Any:
        pool = self._pool
        deadline_s = None if timeout is None else pool.clock.monotonic_s() + timeout
        target = await pool.acquire(key, wait_for_ready=wait_for_ready, deadline_s=deadline_s)
        if not isinstance(target, SubChannel):
            raise unsent_call_error(target, pool.unavailable_reason())
        left_s = None if deadline_s is None else max(0.0, deadline_s - pool.clock.monotonic_s())
        return self._start_call(target, request, left_s, metadata, compression)


def _retrieve_exception(task: "asyncio.Task[Any]") -> None:
    if not task.cancelled():
        task.exception()


def _status_code(call: "grpc.aio.Call") -> grpc.StatusCode | None:
    """Returns the status of a finished call, or None if it was cancelled locally."""
    if call.cancelled():
        return None
    coroutine = call.code()
    try:
        # The call has finished, so the coroutine does not suspend. Neither engine has a synchronous accessor.
        coroutine.send(None)
    except StopIteration as result:
        return cast(grpc.StatusCode, result.value)
    coroutine.close()
    return None


Serializer = Callable[[object], bytes]
Deserializer = Callable[[bytes], object]


def _stream_method_factory(kind: str) -> Callable[..., BalancedStream]:
    """Returns the channel method that creates callables for streaming methods of one kind."""

    def create_multicallable(
        self: "BalancedChannel",
        method: str,
        request_serializer: Serializer | None = None,
        response_deserializer: Deserializer | None = None,
        _registered_method: bool | None = False,
    ) -> BalancedStream:
        return BalancedStream(self.pool, kind, method, request_serializer, response_deserializer)

    return create_multicallable


class BalancedChannel(grpc.aio.Channel):
    """A grpc.aio channel over all endpoints of a source. Must be closed."""

    def __init__(self, pool: ChannelPool) -> None:
        self.pool = pool
        """The pool of channels to the endpoints, which also holds each endpoint's counters."""

    def unary_unary(  # type: ignore[override]  # message types are the stubs' business
        self,
        method: str,
        request_serializer: Serializer | None = None,
        response_deserializer: Deserializer | None = None,
        _registered_method: bool | None = False,
    ) -> BalancedUnaryUnary:
        return BalancedUnaryUnary(self.pool, method, request_serializer, response_deserializer)

    unary_stream = _stream_method_factory("unary_stream")  # type: ignore[assignment]  # as above
    stream_unary = _stream_method_factory("stream_unary")  # type: ignore[assignment]
    stream_stream = _stream_method_factory("stream_stream")  # type: ignore[assignment]

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        """Returns READY if any endpoint is ready. The channel always connects, regardless of `try_to_connect`."""
        return self.pool.connectivity_state()

    async def wait_for_state_change(self, last_observed_state: grpc.ChannelConnectivity) -> None:
        while self.pool.connectivity_state() is last_observed_state:
            await self.pool.wait_for_state_change()

    async def channel_ready(self) -> None:
        """Returns when an endpoint is ready. Raises UsageError when the channel is closed."""
        while (state := self.pool.connectivity_state()) is not grpc.ChannelConnectivity.READY:
            if state is grpc.ChannelConnectivity.SHUTDOWN:
                raise grpc.aio.UsageError("Channel is closed.")
            await self.wait_for_state_change(state)

    async def close(self, grace: float | None = None) -> None:
        """Closes the channel. Calls in progress get `grace` seconds to finish."""
        await self.pool.close(grace)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def balanced_channel(
    source: EndpointSource,
    balancer: Balancer[SubChannel],
    options: BalancedOptions | None = None,
    *,
    net: Net,
    random: Randomness,
    clock: Clock,
) -> BalancedChannel:
    """Returns a channel to the endpoints of `source`. Requires a running event loop and an unshared balancer.

    The channel connects to all endpoints immediately and reconnects after failures. Calls wait for the first
    connection. If no endpoint is reachable, they fail with UNAVAILABLE unless they set `wait_for_ready`.
    """
    asyncio.get_running_loop()  # Raises RuntimeError if there is none.
    return BalancedChannel(
        ChannelPool(source, balancer, options or BalancedOptions(), net=net, random=random, clock=clock)
    )
