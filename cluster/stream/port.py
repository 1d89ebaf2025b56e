"""The listener that all stream protocols share."""

import asyncio
from abc import ABC, abstractmethod
from typing import Generic, Protocol, TypeVar

from cluster.pipeline.core import ClientProtocol, OpenConnection
from net.http.address import split_address
from runtime import Net


class PortConnection(Protocol):
    """The part of a connection that its port uses."""

    @property
    def is_internal(self) -> bool:
        """Whether the client is one of Orrery's own processes, which an outage does not disconnect."""

    def drain(self) -> None:
        """Makes the client reconnect, without losing a response. See `net.draining`."""

    def shut_down(self) -> asyncio.Future[None]:
        """Closes the connection after its work in progress. Returns a future for the end of that work."""

    def abort(self) -> None:
        """Closes the connection immediately."""


ConnectionT = TypeVar("ConnectionT", bound=PortConnection)


class StreamPort(ABC, Generic[ConnectionT]):
    """A listener and its client connections. Implements `cluster.service.Port` and `net.draining.Drainable`."""

    def __init__(self, net: Net, address: str, protocol: ClientProtocol) -> None:
        self.protocol = protocol
        self.connections: dict[ConnectionT, None] = {}
        """The open connections, in arrival order so that the simulator closes them deterministically."""
        self._net = net
        self._address = split_address(address)
        self._server: asyncio.Server | None = None
        protocol.pipeline.connection_listers.append(self._list_connections)

    @abstractmethod
    def accept(self) -> asyncio.Protocol:
        """Returns the asyncio protocol of a new connection, which must be in `connections` while it is open."""

    def remove_connection(self, connection: ConnectionT) -> None:
        self.connections.pop(connection, None)

    def _list_connections(self) -> list[OpenConnection]:
        return [OpenConnection(self.protocol.name, each.abort) for each in self.connections if not each.is_internal]

    async def start(self) -> None:
        self._server = await self._net.listen(self.accept, *self._address)

    def drain_connections(self, reason: str) -> None:
        for connection in tuple(self.connections):
            connection.drain()

    async def stop(self, within_s: float) -> None:
        if self._server is None:
            return
        self._server.close()
        self._server = None
        closing = [connection.shut_down() for connection in tuple(self.connections)]
        if closing:
            await asyncio.wait(closing, timeout=within_s)
        for connection in tuple(self.connections):
            connection.abort()
