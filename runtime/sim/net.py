"""A world's network: hosts by name and address, the links between them, and fault injection.

net.cut("kv-1", "kv-2", both=False)     # drops traffic from kv-1 to kv-2, but not the reverse
net.partition(["kv-1"], ["kv-2", "kv-3"])
net.clog("kv-1", "kv-2")                # delays traffic until the link is unclogged
net.heal()                              # clears all link faults
net.reset_connections("kv-1", "kv-2")   # resets every connection between the two
net.make_half_open("kv-1", "kv-2")      # the same, but only kv-2 sees the reset
"""

import asyncio
import contextvars
import errno
import random
from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

from runtime.sim.connecting import ConnectAttempt, SimServer
from runtime.sim.datagrams import SimDatagramTransport, UdpNetwork
from runtime.sim.errors import NotSimulated
from runtime.sim.incarnation import Incarnation, NetworkHost
from runtime.sim.loop import SimLoop
from runtime.sim.swarm import SwarmOptions
from runtime.sim.transport import SimTransport
from runtime.sim.wire import LOOPBACK, LOOPBACK_NAMES, NetworkFabric

P = TypeVar("P", bound=asyncio.BaseProtocol)


class SimNet(NetworkFabric):
    """The simulated network, which gives the event loop TCP and UDP sockets and injects link faults."""

    def __init__(self, loop: SimLoop, options: SwarmOptions, source: random.Random) -> None:
        super().__init__(loop, options, source)
        self.datagrams = UdpNetwork(self)

    # Faults

    def cut(self, source: str, target: str, *, both: bool = True) -> None:
        """Drops all traffic from `source` to `target`, and with `both` also in the reverse direction."""
        self._set_link_fault(source, target, both, "cut", True)

    def heal_link(self, source: str, target: str, *, both: bool = True) -> None:
        self._set_link_fault(source, target, both, "cut", False)

    def clog(self, source: str, target: str, *, both: bool = False) -> None:
        """Holds all traffic from `source` to `target` until the link is unclogged."""
        self._set_link_fault(source, target, both, "clogged", True)

    def unclog(self, source: str, target: str, *, both: bool = False) -> None:
        self._set_link_fault(source, target, both, "clogged", False)

    def set_latency_factor(self, source: str, target: str, factor: float) -> None:
        """Multiplies the latency of one direction of a link by a factor; 1 is the normal latency."""
        self.link(source, target).latency_factor = factor
        self._record_event(f"latency of {source} to {target} times {factor}")

    def set_datagram_loss(self, source: str, target: str, probability: float, *, both: bool = True) -> None:
        """Overrides a link's datagram loss probability. TCP connections are not affected."""
        for sender, receiver in _directions(source, target, both=both):
            self.link(sender, receiver).loss_probability = probability
            self._record_event(f"{sender} to {receiver} loses {probability:.0%} of the datagrams")

    def partition(self, *sides: Collection[str]) -> None:
        """Cuts every link between hosts on different sides, in both directions."""
        for number, side in enumerate(sides):
            for other in sides[number + 1 :]:
                for a in side:
                    for b in other:
                        self.cut(a, b)

    def isolate(self, name: str) -> None:
        self.partition([name], [other for other in self._hosts if other != name])

    def heal(self) -> None:
        """Clears every cut, clog, latency factor and loss override."""
        for link in self._links.values():
            link.cut = link.clogged = False
            link.latency_factor = 1.0
            link.loss_probability = self.options.datagram_loss_probability
        self._record_event("network healed")
        self.resume_unblocked_pipes()

    def reset_connections(self, a: str, b: str) -> None:
        self._record_event(f"connections between {a} and {b} reset")
        for end in self._endpoints_between(a, b):
            end.fail_connection(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))

    def make_half_open(self, a: str, b: str) -> None:
        """Resets every connection between two hosts on `b`'s side only, leaving it half-open on `a`."""
        self._record_event(f"connections between {a} and {b} half open: {a} does not know")
        for end in self._endpoints_between(a, b):
            if end.host.name == b:
                end.fail_connection(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))

    def _endpoints_between(self, a: str, b: str) -> list[SimTransport]:
        pairs = ((a, b), (b, a))
        return [end for end in self.ends if (end.host.name, end.pipe.target.host.name) in pairs]

    def _set_link_fault(self, source: str, target: str, both: bool, field: str, value: bool) -> None:
        state = field if value else f"no longer {field}"
        for sender, receiver in _directions(source, target, both=both):
            setattr(self.link(sender, receiver), field, value)
            self._record_event(f"{sender} to {receiver} {state}")
        if not value:
            self.resume_unblocked_pipes()

    def resume_unblocked_pipes(self) -> None:
        for pipe in list(self.stalled_pipes):
            if not pipe.is_blocked:
                del self.stalled_pipes[pipe]
                pipe.resume()
        self.datagrams.release_held_datagrams()

    def _record_event(self, what: str) -> None:
        self.loop.trace.record_event(self.loop.virtual_s, "net", what)

    # Called by the loop

    async def create_server(
        self, factory: Callable[[], asyncio.BaseProtocol], name: str | Sequence[str] | None, port: int
    ) -> SimServer:
        """Listens on the calling host. Raises OSError."""
        owner, host = self._calling_process()
        names = [name or ""] if name is None or isinstance(name, str) else list(name)
        for local_name in names:
            if self.resolve(host, local_name) is not host:
                raise OSError(errno.EADDRNOTAVAIL, f"{local_name} is not an address of {host.name}")
        if port == 0:
            port = host.next_ephemeral_port()
        elif port in host.listeners:
            raise OSError(errno.EADDRINUSE, f"Address already in use: {host.name}:{port}")
        loopback_only = all(local_name in LOOPBACK_NAMES for local_name in names)
        server = SimServer(self, host, owner, factory, port, loopback_only=loopback_only)
        host.listeners[port] = server
        return server

    async def create_connection(self, factory: Callable[[], P], name: str, port: int) -> tuple[SimTransport, P]:
        """Connects from the calling host. Raises OSError."""
        owner, local_host = self._calling_process()
        remote_host = self.resolve(local_host, name)
        is_local = remote_host is local_host
        local = (LOOPBACK if is_local else local_host.address, local_host.next_ephemeral_port())
        remote = (LOOPBACK if is_local else remote_host.address, port)
        client = SimTransport(self, local_host, owner, contextvars.copy_context(), local, remote)
        attempt = ConnectAttempt(self, client, remote_host, port)
        await attempt.wait_established()
        if client.is_dropped:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        protocol = factory()
        made: asyncio.Future[None] = self.loop.create_future()
        client.start(protocol, made)
        try:
            await made
        except BaseException:
            client.close()
            raise
        return client, protocol

    async def create_datagram_endpoint(
        self, factory: Callable[[], P], local: tuple[str, int] | None, remote: tuple[str, int] | None
    ) -> tuple[SimDatagramTransport, P]:
        """Opens a UDP endpoint on the calling host. Raises OSError."""
        owner, local_host = self._calling_process()
        name, port = local if local is not None else ("", 0)
        if self.resolve(local_host, name) is not local_host:
            raise OSError(errno.EADDRNOTAVAIL, f"{name} is not an address of {local_host.name}")
        if remote is not None:
            remote_name, remote_port = remote
            remote_host = self.resolve(local_host, remote_name)
            remote_address = LOOPBACK if remote_host is local_host else remote_host.address
            remote = (remote_address, remote_port)
        address = LOOPBACK if name in LOOPBACK_NAMES else local_host.address
        return await self.datagrams.open(factory, owner, local_host, (address, port), remote, loopback=LOOPBACK)

    def resolve_address(self, name: str) -> str:
        """Resolves a name from the calling host's point of view. Raises socket.gaierror."""
        _, local_host = self._calling_process()
        host = self.resolve(local_host, name)
        return LOOPBACK if host is local_host else host.address

    def _calling_process(self) -> tuple[Incarnation, NetworkHost]:
        owner = self.loop.current
        host = owner.host
        if host is None:
            raise NotSimulated("a connection of the world itself, which is no host,")
        if not owner.alive:
            raise OSError(errno.ENETDOWN, f"{owner.name} has ended")
        return owner, host

    def on_process_exit(self, host: NetworkHost, owner: Incarnation, *, power_lost: bool) -> None:
        """Closes a process's sockets. Peers get a FIN or reset, unless the machine lost power."""
        for server in list(host.listeners.values()):
            if server.owner is owner:
                host.listeners.pop(server.port, None)
        self.datagrams.on_process_exit(owner)
        for end in [end for end in self.ends if end.owner is owner]:
            if power_lost:
                end.drop_silently(keep_in_flight=self.random.random() < 0.5)
            else:
                end.kernel_close(reset=self.random.random() < 0.5)

    lose = set_datagram_loss
    reset = reset_connections
    slow = set_latency_factor


def _directions(source: str, target: str, *, both: bool) -> list[tuple[str, str]]:
    """Returns the direction from `source` to `target`, and with `both` also the reverse one."""
    return [(source, target), (target, source)] if both else [(source, target)]
