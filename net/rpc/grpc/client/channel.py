"""A gRPC channel, which runs its calls over one connection at a time.

It has gRPC's states: IDLE until first used, CONNECTING, READY, TRANSIENT_FAILURE between failed attempts, and SHUTDOWN.
One task, `_connect`, drives the connection attempts; it ends when the channel is READY, IDLE or SHUTDOWN.
"""

import asyncio
import ssl
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Self, cast

import grpc
import grpc.aio

from net.bearer import INTERNAL_CLIENT, authorization_of, is_internal
from net.http.address import join_address, split_address
from net.rpc.grpc.client.call import ClientCall
from net.rpc.grpc.client.call_types import StreamStreamCall, StreamUnaryCall, UnaryStreamCall, UnaryUnaryCall
from net.rpc.grpc.client.connection import ChannelOptions, GrpcClientConnection
from net.rpc.grpc.client.method import MethodStub
from net.rpc.grpc.client.multicallable import make_stream_multicallable, unary_request_callable
from net.rpc.http2.traffic import Http2Traffic
from runtime import Net, Randomness

Connectivity = grpc.ChannelConnectivity


def _multicallable_factory(start: Callable[..., object], kind: type[ClientCall]) -> Callable[..., Any]:
    """Returns the channel method that creates multicallables for one kind of call."""

    def make(
        self: "Channel",
        method: str,
        request_serializer: Callable[[object], bytes] | None = None,
        response_deserializer: Callable[[bytes], object] | None = None,
        _registered_method: bool | None = False,
    ) -> object:
        stub = MethodStub(self.options, method, request_serializer, response_deserializer, authorization_of(self._net))
        return start(kind, self, stub)

    return make


class Channel(grpc.aio.Channel):
    """A gRPC channel on `runtime.Net`. Generated stubs accept it in place of grpc.aio's."""

    def __init__(
        self,
        target: str,
        net: Net,
        random: Randomness,
        options: ChannelOptions | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        server_hostname: str | None = None,
    ) -> None:
        """Creates a channel that connects on first use. Raises ValueError unless `target` is `host:port`."""
        self.loop = asyncio.get_running_loop()
        self.options = options or ChannelOptions()
        if is_internal(net):
            self.options = replace(self.options, user_agent=INTERNAL_CLIENT)
        self._host, self._port = split_address(target)
        self._net = net
        self._random = random
        self._tls = tls
        self._server_hostname = server_hostname
        self._state = Connectivity.IDLE
        self._state_waiters: list[asyncio.Future[None]] = []
        self._connection: GrpcClientConnection | None = None
        """The connection that accepts new calls, or None if there is none."""
        self._draining: dict[GrpcClientConnection, None] = {}
        """Connections that accept no new calls, but had running calls when they stopped accepting them."""
        self._waiting: deque[tuple[ClientCall, bool]] = deque()
        """The calls that wait for a connection or a free stream, each with its `wait_for_ready` option."""
        self._connecting: asyncio.Task[None] | None = None
        self._last_failure = "the channel has not connected yet"
        self._traffic = Http2Traffic()

    def count_traffic(self, traffic: Http2Traffic) -> None:
        self._traffic = traffic

    # ---- calls

    def submit(self, call: ClientCall, *, wait_for_ready: bool = False) -> None:
        if call.done():
            return
        connection = self._connection
        if connection is not None and not self._waiting and connection.http2.can_open_stream:
            self._attach_call(call, connection)
            return
        if self._state is Connectivity.SHUTDOWN:
            call.fail_unsent(grpc.StatusCode.CANCELLED, "Channel closed!")
            return
        if self._state is Connectivity.TRANSIENT_FAILURE and not wait_for_ready:
            call.fail_unsent(grpc.StatusCode.UNAVAILABLE, self._last_failure)
            return
        if len(self._waiting) >= self.options.calls_waiting_max:
            self._drop_finished_calls()
            if len(self._waiting) >= self.options.calls_waiting_max:
                call.fail_unsent(grpc.StatusCode.RESOURCE_EXHAUSTED, "too many calls wait for a connection")
                return
        self._waiting.append((call, wait_for_ready))
        if connection is not None:
            connection.has_waiting_calls = True
        else:
            self._ensure_connecting()

    def _attach_call(self, call: ClientCall, connection: GrpcClientConnection) -> None:
        try:
            call.attach_to_connection(connection)
        except ValueError as error:
            call.fail_unsent(grpc.StatusCode.INTERNAL, str(error))

    def _drop_finished_calls(self) -> None:
        self._waiting = deque((call, wait_for_ready) for call, wait_for_ready in self._waiting if not call.done())

    def _on_stream_available(self, connection: GrpcClientConnection) -> None:
        if connection is not self._connection:
            return
        waiting = self._waiting
        while waiting and connection.http2.can_open_stream:
            call, _ = waiting.popleft()
            if not call.done():
                self._attach_call(call, connection)
        connection.has_waiting_calls = bool(waiting)
        if connection.http2.stream_ids_exhausted:
            self._on_connection_draining(connection, "the connection's stream IDs are exhausted")
            connection.close_when_idle()

    # ---- connecting

    def _ensure_connecting(self) -> None:
        if self._connecting is None and self._connection is None and self._state is not Connectivity.SHUTDOWN:
            self._connecting = self.loop.create_task(self._connect())

    async def _connect(self) -> None:
        """Retries connecting with backoff, until it succeeds or the channel shuts down."""
        failures = 0
        try:
            while self._state is not Connectivity.SHUTDOWN:
                self._set_state(Connectivity.CONNECTING)
                connection = await self._attempt_connection()
                if connection is not None and (
                    connection.lost or connection.http2.failed or connection.http2.going_away
                ):
                    # It closed just as it became ready, so `_on_connection_draining` ran before it was current and will
                    # not run again.
                    self._last_failure = "the connection ended as soon as it was made"
                    connection.abort()
                    connection = None
                if connection is not None:
                    self._connection = connection
                    self._set_state(Connectivity.READY)
                    self._on_stream_available(connection)
                    return
                self._set_state(Connectivity.TRANSIENT_FAILURE)
                self._fail_calls_without_wait_for_ready()
                await asyncio.sleep(self.options.backoff.delay_s(failures, self._random))
                failures += 1
        finally:
            self._connecting = None

    async def _attempt_connection(self) -> GrpcClientConnection | None:
        address = join_address(self._host, self._port)
        try:
            # Not wait_for: before Python 3.12 it loses a cancellation that coincides with completion.
            async with asyncio.timeout(self.options.connect_s_max):
                return await self._open_connection(self._host, self._port)
        except TimeoutError:
            self._last_failure = f"failed to connect to {address}: timed out"
        except (OSError, ValueError) as error:
            # ValueError, including UnicodeError: an invalid host name such as `kv..1` or one of 300 characters. It must
            # not end the connecting task, or calls would wait until their deadlines.
            self._last_failure = f"failed to connect to {address}: {error}"
        return None

    async def _open_connection(self, host: str, port: int) -> GrpcClientConnection:
        protocols: list[GrpcClientConnection] = []

        def create_protocol() -> GrpcClientConnection:
            protocol = GrpcClientConnection(
                self.loop,
                self.options,
                authority=join_address(self._server_hostname or host, port).encode(),
                scheme=b"https" if self._tls is not None else b"http",
                on_free=self._on_stream_available,
                on_leaving=self._on_connection_draining,
            )
            protocol.http2.traffic = self._traffic
            protocols.append(protocol)
            return protocol

        hostname = (self._server_hostname or host) if self._tls is not None else None
        try:
            _, protocol = await self._net.connect(create_protocol, host, port, tls=self._tls, server_hostname=hostname)
            connection = cast(GrpcClientConnection, protocol)
            await connection.ready
        except BaseException:
            for protocol in protocols:
                protocol.abort()
            raise
        return connection

    def _on_connection_draining(self, connection: GrpcClientConnection, reason: str) -> None:
        """Called when a connection accepts no more calls. Its running calls may finish."""
        if not connection.lost and connection.http2.streams:
            self._draining[connection] = None
        if connection is not self._connection:
            self._draining.pop(connection, None)
            return
        self._connection = None
        self._last_failure = reason
        if self._state is Connectivity.SHUTDOWN:
            return
        self._set_state(Connectivity.IDLE)
        if self._waiting:
            self._ensure_connecting()

    def _fail_calls_without_wait_for_ready(self) -> None:
        """Fails the queued, unsent calls that lack `wait_for_ready`, after a connection attempt has failed."""
        waiting, self._waiting = self._waiting, deque()
        for call, wait_for_ready in waiting:
            if wait_for_ready and not call.done():
                self._waiting.append((call, wait_for_ready))
            else:
                call.fail_unsent(grpc.StatusCode.UNAVAILABLE, self._last_failure)

    # ---- state

    def _set_state(self, state: grpc.ChannelConnectivity) -> None:
        if state is self._state or self._state is Connectivity.SHUTDOWN:
            return
        self._state = state
        waiters, self._state_waiters = self._state_waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        """Returns the channel's state. With `try_to_connect`, an idle channel starts connecting."""
        if try_to_connect and self._state is Connectivity.IDLE:
            self._ensure_connecting()
        return self._state

    async def wait_for_state_change(self, last_observed_state: grpc.ChannelConnectivity) -> None:
        while self._state is last_observed_state:
            waiter = self.loop.create_future()
            self._state_waiters.append(waiter)
            try:
                await waiter
            finally:
                if waiter in self._state_waiters:
                    self._state_waiters.remove(waiter)

    async def channel_ready(self) -> None:
        """Connects, and returns once the channel is READY. Raises UsageError when it is closed."""
        while True:
            state = self.get_state(try_to_connect=True)
            if state is Connectivity.READY:
                return
            if state is Connectivity.SHUTDOWN:
                raise grpc.aio.UsageError("Channel is closed.")
            await self.wait_for_state_change(state)

    async def close(self, grace: float | None = None) -> None:
        """Closes the channel. Running calls are cancelled after `grace` seconds."""
        await self._shut_down(grace, grpc.StatusCode.CANCELLED, "Channel closed!")

    async def close_as_unavailable(self, grace: float | None, details: str) -> None:
        """Closes the channel because its server has been removed, while its callers remain.

        Like `close`, but calls still running after `grace` seconds fail with UNAVAILABLE, as on a lost connection.
        Their callers can then retry on another server instead of receiving CancelledError.
        """
        await self._shut_down(grace, grpc.StatusCode.UNAVAILABLE, details)

    async def _shut_down(self, grace: float | None, code: grpc.StatusCode, details: str) -> None:
        if self._state is Connectivity.SHUTDOWN:
            return
        self._set_state(Connectivity.SHUTDOWN)
        connecting = self._connecting
        if connecting is not None:
            connecting.cancel()
            await asyncio.wait([connecting])
        waiting, self._waiting = self._waiting, deque()
        for call, _ in waiting:
            call.fail_unsent(code, details)
        connections = list(self._draining)
        if self._connection is not None:
            connections.append(self._connection)
        self._connection = None
        calls = [
            cast(ClientCall, stream.owner)
            for connection in connections
            for stream in connection.http2.streams.values()
            if stream.owner is not None
        ]
        try:
            if grace and calls:
                ends = [self.loop.create_task(call.wait_for_end()) for call in calls]
                try:
                    await asyncio.wait(ends, timeout=grace)
                finally:
                    for end in ends:
                        end.cancel()
        finally:
            for call in calls:
                if code is grpc.StatusCode.CANCELLED:
                    call.cancel()
                else:
                    call.fail_locally(code, details)
            for connection in connections:
                connection.flush()
                connection.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    # ---- for stubs

    unary_unary = _multicallable_factory(unary_request_callable, UnaryUnaryCall)
    unary_stream = _multicallable_factory(unary_request_callable, UnaryStreamCall)
    stream_unary = _multicallable_factory(make_stream_multicallable, StreamUnaryCall)
    stream_stream = _multicallable_factory(make_stream_multicallable, StreamStreamCall)
