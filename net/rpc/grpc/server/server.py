"""The gRPC server: listeners, handlers and graceful shutdown."""

import asyncio
import ssl
from collections.abc import Callable, Iterator
from itertools import islice

from net.rpc.grpc.server.connected_client import ConnectedClient, ServerOptions, ServerState
from net.rpc.grpc.server.connection import ServerConnection
from net.rpc.grpc.server.context import NetworkCall
from net.rpc.grpc.server.method import MethodTable
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc.server.protocol_sniffer import SNIFF_BYTES, ProtocolSniffer
from net.rpc.http2.traffic import Http2Traffic
from net.rpc.response_budget import ResponseBudget
from net.tracing import Tracer
from runtime import Net
from runtime.open_files import connection_limit

EVICTION_SCAN_MAX = 64

ProtocolFactory = Callable[[], asyncio.Protocol]


class Server(MethodTable):
    """A gRPC server on `runtime.Net`.

    Synchronous servicer methods run on the event loop, where grpc.aio would use a thread, so they must not block.
    Connections that are not HTTP/2 go to the protocol factory `http1`, or are closed if there is none.
    """

    def __init__(
        self,
        net: Net,
        options: ServerOptions | None = None,
        *,
        metrics: CallMetrics | None = None,
        http1: ProtocolFactory | None = None,
        budget: ResponseBudget | None = None,
        tracer: Tracer | None = None,
    ) -> None:
        super().__init__()
        self._net = net
        self._options = options or ServerOptions()
        self._connections_max = connection_limit(self._options.connections_max)
        self._http1 = http1
        self._listeners: list[asyncio.Server] = []
        self._serving = ServerState(
            find=self.find,
            metrics=metrics,
            options=self._options,
            connections={},
            budget=budget or ResponseBudget(),
            tracer=tracer,
            http1=http1 if self._options.serves_http else None,
        )
        self._extra_protocols: dict[bytes, Callable[[], asyncio.BufferedProtocol]] = {}
        self._undecided: dict[ProtocolSniffer, None] = {}
        """The connections whose protocol is not known yet, oldest first."""
        self._stopping: asyncio.Task[None] | None = None
        self._rejects_connections = False

    def add_protocol(self, first: bytes, protocol: Callable[[], asyncio.BufferedProtocol]) -> None:
        """Routes connections with the given first SNIFF_BYTES bytes to another protocol, which must close them."""
        if len(first) != SNIFF_BYTES:
            raise ValueError(f"a protocol preface must have {SNIFF_BYTES} bytes, not {first!r}")
        self._extra_protocols[first] = protocol

    async def listen(self, host: str, port: int, *, tls: ssl.SSLContext | None = None) -> int:
        """Starts accepting connections and returns the port. Raises OSError if it is in use."""
        listener = await self._net.listen(self._accept, host, port, tls=tls)
        self._listeners.append(listener)
        # A simulated listener has no sockets, and is never given port 0.
        if not listener.sockets:
            return port
        _host, bound_port, *_ = listener.sockets[0].getsockname()
        return int(bound_port)

    def _accept(self) -> asyncio.Protocol:
        is_full = len(self._serving.connections) + len(self._undecided) >= self._connections_max
        if is_full and self._undecided:  # Evict a connection that has sent nothing.
            oldest = next(iter(self._undecided))
            del self._undecided[oldest]
            oldest.close()
            is_full = False
        elif is_full:
            oldest_connections = islice(self._serving.connections, EVICTION_SCAN_MAX)
            idle = next((connection for connection in oldest_connections if connection.is_idle), None)
            if idle is not None:
                idle.shut_down("")  # With GOAWAY, so that a call in transit is safely retried.
                is_full = False
        return ProtocolSniffer(
            asyncio.get_running_loop(),
            http2=self._http2_protocol,
            http1=self._http1,
            others=self._extra_protocols,
            full=is_full or self._rejects_connections,
            handshake_s_max=self._options.handshake_s_max,
            undecided=self._undecided,
        )

    def _http2_protocol(self) -> ServerConnection:
        connection = ServerConnection(asyncio.get_running_loop(), self._serving)
        if self._stopping is not None:
            asyncio.get_running_loop().call_soon(connection.drain)
        return connection

    def calls(self) -> Iterator[tuple[ConnectedClient, NetworkCall]]:
        """Yields the calls in progress, with their connections."""
        for connection in self._serving.connections:
            for stream in connection.http2.streams.values():
                if isinstance(stream.owner, NetworkCall):
                    yield connection, stream.owner

    @property
    def connection_count(self) -> int:
        return len(self._serving.connections)

    @property
    def traffic(self) -> Http2Traffic:
        """Total bytes on all connections, except those that have their own counters."""
        return self._serving.traffic

    # ---- shutdown

    def redirect_clients(self, reason: str) -> None:
        """Closes all connections and rejects new ones, so that clients go elsewhere. An empty reason resumes
        service.
        """
        self._rejects_connections = bool(reason)
        if reason:
            self._shut_down_connections(reason)

    def drain_connections(self, reason: str) -> None:
        """Makes the current clients reconnect; see `ConnectedClient.drain_calls`."""
        for connection in list(self._serving.connections):
            connection.drain_calls(reason)

    async def stop(self, grace: float | None) -> None:
        """Rejects new calls, waits up to `grace` seconds for running calls, and aborts those that remain."""
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop(grace))
        elif grace is None:
            self._shut_down_connections()
        await asyncio.shield(self._stopping)

    async def _stop(self, grace: float | None) -> None:
        for listener in self._listeners:
            listener.close()
        for sniffer in list(self._undecided):
            sniffer.close()
        connections = self._serving.connections
        if grace:
            for connection in list(connections):
                connection.drain()
            deadline_s = asyncio.get_running_loop().time() + grace
            await self._wait_for_connections_closed(deadline_s)
        self._shut_down_connections()
        linger_deadline_s = asyncio.get_running_loop().time() + self._options.linger_s_max
        await self._wait_for_connections_closed(linger_deadline_s)
        for connection in list(connections):
            connection.abort()
        await self._wait_for_connections_closed(linger_deadline_s + 1.0)
        for listener in self._listeners:
            await listener.wait_closed()
        self._serving.workers.close()

    def _shut_down_connections(self, reason: str = "server is shutting down") -> None:
        for connection in list(self._serving.connections):
            connection.shut_down(reason)

    async def _wait_for_connections_closed(self, deadline_s: float) -> None:
        loop = asyncio.get_running_loop()
        while self._serving.connections and loop.time() < deadline_s:
            gone = loop.create_future()
            timer = loop.call_at(deadline_s, _resolve_future, gone)
            self._serving.when_gone = gone
            try:
                await gone
            finally:
                timer.cancel()
                self._serving.when_gone = None


def _resolve_future(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)
