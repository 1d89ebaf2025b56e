"""A port for Redis clients: the listener, its connections, and simple `CommandGate` implementations."""

import asyncio
from collections.abc import Callable

from net.http.address import split_address
from runtime import Net
from runtime.timers import aligned_delay_s
from services.cache.node import Node
from services.cache.server.client_limits import evict_clients
from services.cache.server.command_gate import CommandGate
from services.cache.server.connection import Connection
from services.cache.server.topology import ClusterView

CHECK_INTERVAL_S = 1.0
"""Seconds between checks of the clients' time limits and samples of the rates that INFO reports."""


class AlwaysOpenGate:
    """A `CommandGate` that never delays commands or replies, for a node without replicas."""

    is_open = has_capacity = True
    holds = False

    def call_when_capacity_available(self, callback: Callable[[], None]) -> None:
        callback()

    def call_when_committed(self, release: Callable[[], None]) -> None:
        release()


class CompositeGate:
    """A `CommandGate` that delegates to the first open gate in a list, so that a port works in every role."""

    is_open = True

    def __init__(self, *gates: CommandGate) -> None:
        self._gates = gates
        self._open = AlwaysOpenGate()

    @property
    def _active_gate(self) -> CommandGate:
        return next((gate for gate in self._gates if gate.is_open), self._open)

    @property
    def has_capacity(self) -> bool:
        return self._active_gate.has_capacity

    def call_when_capacity_available(self, callback: Callable[[], None]) -> None:
        self._active_gate.call_when_capacity_available(callback)

    @property
    def holds(self) -> bool:
        return self._active_gate.holds

    def call_when_committed(self, release: Callable[[], None]) -> None:
        self._active_gate.call_when_committed(release)


class CachePort:
    """A `cluster.service.Port` that holds a Redis protocol listener and its client connections."""

    def __init__(
        self,
        net: Net,
        address: str,
        node: Node,
        gate: CommandGate | None = None,
        route: "Callable[[CachePort], asyncio.Protocol | None]" = lambda _: None,
        cluster: Callable[[], ClusterView | None] = lambda: None,
    ) -> None:
        """Creates the listener. `route` returns the protocol for a client that another node must serve, or None.
        `cluster` returns a new client's cluster mode state.
        """
        self.node = node
        self.gate: CommandGate = gate or AlwaysOpenGate()
        self.connections: dict[Connection, None] = {}
        """The open client connections, in arrival order so that the simulator closes them deterministically."""
        self.cluster = cluster
        self._route = route
        self._net = net
        self._host, self._port = split_address(address)
        if cluster() is None:
            node.settings.set_initial("port", self._port)
            node.settings.set_initial("bind", self._host.encode())
        self._server: asyncio.Server | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        """Starts listening. Raises OSError if the address is in use."""
        self._server = await self._net.listen(lambda: self._route(self) or Connection(self), self._host, self._port)
        self.node.start()
        self._check_periodically()

    async def stop(self, within_s: float) -> None:
        """Stops listening, and closes each connection when its queued replies are sent."""
        self.node.stop()
        if self._timer is not None:
            self._timer.cancel()
        if self._server is not None:
            self._server.close()
            self._server = None
        for connection in tuple(self.connections):
            connection.close_gracefully()

    def abort_connections(self) -> None:
        """Aborts all connections, because this node no longer serves their keys."""
        for connection in tuple(self.connections):
            connection.fail()

    def enforce_connection_limits(self) -> None:
        """Closes the connections that exceed a limit, and samples the per-second rates that INFO reports."""
        now_s = self.node.clock.monotonic_s()
        self.node.keyspace.statistics.sample(now_s)
        for connection in tuple(self.connections):
            connection.check_timeouts(now_s)
        if self.node.users.shared is not None:
            self.node.users.shared.close_expired()
        if self.connections:
            evict_clients(self.node)

    def _check_periodically(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(aligned_delay_s(CHECK_INTERVAL_S), self._check_periodically)
        self.enforce_connection_limits()
