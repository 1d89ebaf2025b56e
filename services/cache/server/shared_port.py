"""The client port of every node. Replicas proxy its connections to the primary."""

from cluster.service import Process
from services.cache.isolation.isolation import NetworkPartitionMode
from services.cache.node import Node
from services.cache.replication.journal import Journal
from services.cache.replication.primary import PrimaryRole
from services.cache.replication.relay import PrimaryRelays, RejectingProtocol
from services.cache.server.port import CachePort


class SharedPort:
    """The client port, which accepts direct client connections and those proxied by other nodes."""

    def __init__(
        self,
        process: Process,
        node: Node,
        primary: PrimaryRole,
        journal: Journal,
        isolation: NetworkPartitionMode,
        addresses: tuple[str, str],
    ) -> None:
        """Creates the listeners. `addresses` are the listen addresses for clients and for relaying nodes."""
        self._journal = journal
        self._isolation = isolation
        self._relays = PrimaryRelays(process.inner_net, lambda: isolation.serving_address)
        self._proxied = CachePort(
            process.inner_net, addresses[1], node, journal, lambda _: None if primary.is_local else RejectingProtocol()
        )
        self._clients = CachePort(process.net, addresses[0], node, journal, self._relays.route_client)
        process.ports.append(self)
        process.internal_ports.append(self._proxied)

    async def start(self) -> None:
        """Starts listening. Raises OSError if the address is in use."""
        await self._clients.start()

    async def stop(self, within_s: float) -> None:
        """Stops listening and closes all connections. Every acknowledged command has completed."""
        await self._clients.stop(within_s)
        await self._relays.stop(within_s)

    def drain_connections(self, reason: str) -> None:
        """Rejects the clients that wait for a primary. The others were disconnected when the leader was lost."""
        self._relays.reject_waiting_clients()

    def abort_connections(self) -> None:
        """Aborts all connections because another node now serves their clients."""
        self._clients.gate = self._isolation if self._isolation.is_open else self._journal
        for each in (self._clients, self._proxied, self._relays):
            each.abort_connections()
