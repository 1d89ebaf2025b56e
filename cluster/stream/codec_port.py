"""A port whose connections a codec serves. It closes those that are idle or hold too much memory."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from cluster.pipeline import Operation
from cluster.stream.codec import ClientConnection, Codec
from cluster.stream.connection import CodecConnection
from cluster.stream.port import StreamPort
from runtime import Net

REQUEST_S_MAX = 120.0
"""Maximum seconds to receive one request. Kafka's clients time out after 30 s by default."""
IDLE_CHECK_INTERVAL_S = 10.0


class CodecPort(StreamPort[CodecConnection]):
    """A port with the limits that apply across its connections."""

    def __init__(
        self,
        net: Net,
        address: str,
        unknown: Operation,
        new_codec: Callable[[ClientConnection], Codec[Any]],
        *,
        idle_s_max: float,
        connections_max: int,
    ) -> None:
        """Creates a port for the protocol of `unknown`, which is the operation of invalid frames.

        Connections are closed after `idle_s_max` idle seconds, or evicted when `connections_max` is reached.
        """
        super().__init__(net, address, unknown.protocol)
        self.unknown = unknown
        self.new_codec = new_codec
        self.held_bytes = 0
        """Bytes of requests that are being received or handled."""
        self.silent_connections: dict[CodecConnection, None] = {}
        """Connections that have never sent data, oldest first."""
        self._idle_s_max = idle_s_max
        self._connections_max = connections_max
        self._idle_timer: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        await super().start()
        self.close_stale_connections()

    def accept(self) -> asyncio.Protocol:
        """Returns the protocol for a new connection, evicting another connection at the limit."""
        if len(self.connections) >= self._connections_max:
            now_s = asyncio.get_running_loop().time()
            # Evict a connection that has never sent data, or else the one that has been idle longest.
            victim = next(iter(self.silent_connections), None)
            if victim is None:
                victim = max(self.connections, key=lambda connection: connection.idle_s(now_s))
            victim.evict("too many connections")
        # asyncio accepts both protocol types; the interface declares only the common one.
        return cast("asyncio.Protocol", CodecConnection(self))

    def remove_connection(self, connection: CodecConnection) -> None:
        super().remove_connection(connection)
        self.silent_connections.pop(connection, None)

    def close_stale_connections(self) -> None:
        """Closes idle connections and those with a stalled request, and schedules the next check."""
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        for connection in tuple(self.connections):
            partial_bytes, age_s = connection.partial_request_size_and_age(now_s)
            if partial_bytes and age_s > REQUEST_S_MAX:
                connection.evict("timed out receiving a request")
            elif connection.idle_s(now_s) > self._idle_s_max:
                connection.abort()
        self._idle_timer = loop.call_later(IDLE_CHECK_INTERVAL_S, self.close_stale_connections)

    def evict_partial_requests(self, held_bytes_max: int) -> None:
        """Closes connections with partial requests, by descending size times age, down to `held_bytes_max`."""
        now_s = asyncio.get_running_loop().time()
        partial_requests = {
            connection: connection.partial_request_size_and_age(now_s) for connection in self.connections
        }
        byte_seconds = {connection: size * age_s for connection, (size, age_s) in partial_requests.items()}
        for connection in sorted(partial_requests, key=byte_seconds.__getitem__, reverse=True):
            partial_bytes, _ = partial_requests[connection]
            if not partial_bytes or self.held_bytes <= held_bytes_max:
                return
            connection.evict("too many partial requests")

    async def stop(self, within_s: float) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        await super().stop(within_s)
