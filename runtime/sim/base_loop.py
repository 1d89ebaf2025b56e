"""The networking and error-handling parts of the simulated event loop.

Any operation that needs file descriptors, real sockets, processes or signals raises NotSimulated.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Any, Literal, NoReturn, Protocol, TypeVar

from runtime.sim.errors import NotSimulated
from runtime.sim.incarnation import Incarnation

P = TypeVar("P", bound=asyncio.BaseProtocol)

AddressInfo = (
    tuple[Literal[socket.AddressFamily.AF_INET], socket.SocketKind, int, str, tuple[str, int]]
    | tuple[
        Literal[socket.AddressFamily.AF_INET6],
        socket.SocketKind,
        int,
        str,
        tuple[str, int, int, int] | tuple[int, bytes],
    ]
)
"""The `getaddrinfo` result type from typeshed. The simulator always returns the IPv4 variant."""


def _unsupported_method(operation: str) -> Any:
    def raise_not_simulated(*arguments: object, **options: object) -> NoReturn:
        raise NotSimulated(operation)

    return raise_not_simulated


class LoopNetwork(Protocol):
    """The network operations of the simulated event loop. Each applies to the calling host."""

    def resolve_address(self, name: str) -> str: ...

    async def create_server(
        self, factory: Callable[[], asyncio.BaseProtocol], name: str | Sequence[str] | None, port: int
    ) -> asyncio.Server: ...

    async def create_connection(
        self, factory: Callable[[], P], name: str, port: int
    ) -> tuple[asyncio.Transport, P]: ...

    async def create_datagram_endpoint(
        self, factory: Callable[[], P], local: tuple[str, int] | None, remote: tuple[str, int] | None
    ) -> tuple[asyncio.DatagramTransport, P]: ...


_AbstractEventLoop: Any = asyncio.AbstractEventLoop
"""asyncio's abstract loop class, typed as Any so that type checkers do not require all its methods."""


class BaseLoop(_AbstractEventLoop):  # type: ignore[misc,no-any-unimported]
    """The base class of SimLoop, which routes asyncio's networking methods to the simulated network."""

    def __init__(self) -> None:
        self.network: LoopNetwork | None = None
        self.failure: BaseException | None = None
        """The first unhandled error of the simulation, or None."""

    # Networking: a SimNet acts on behalf of the calling host

    async def getaddrinfo(
        self, host: bytes | str | None, port: bytes | str | int | None, **_: object
    ) -> "list[AddressInfo]":
        """Returns the single address of a simulated host. Raises socket.gaierror."""
        name = host.decode() if isinstance(host, bytes) else host
        address = self._require_network().resolve_address(name or "")
        number = int(str(port or 0))
        return [(socket.AddressFamily.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (address, number))]

    async def create_server(
        self,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        host: str | Sequence[str] | None = None,
        port: int | None = None,
        *,
        ssl: object = None,
        **_: object,
    ) -> asyncio.Server:
        """Starts a listener. Raises OSError, or NotSimulated for TLS."""
        return await self._require_network(ssl).create_server(protocol_factory, host, port or 0)

    async def create_connection(
        self,
        protocol_factory: Callable[[], P],
        host: str | None = None,
        port: int | None = None,
        *,
        ssl: object = None,
        **_: object,
    ) -> tuple[asyncio.Transport, P]:
        """Opens a connection. Raises OSError, or NotSimulated for TLS."""
        if host is None or port is None:
            raise NotSimulated("create_connection by a socket")
        return await self._require_network(ssl).create_connection(protocol_factory, host, port)

    async def create_datagram_endpoint(
        self,
        protocol_factory: Callable[[], P],
        local_addr: tuple[str, int] | str | None = None,
        remote_addr: tuple[str, int] | str | None = None,
        **_: object,
    ) -> tuple[asyncio.DatagramTransport, P]:
        """Opens a UDP endpoint. Raises OSError."""
        if isinstance(local_addr, str) or isinstance(remote_addr, str):
            raise NotSimulated("datagrams of Unix sockets")
        return await self._require_network().create_datagram_endpoint(protocol_factory, local_addr, remote_addr)

    def _require_network(self, tls: object = None) -> LoopNetwork:
        if self.network is None:
            raise NotSimulated("the network of a loop without a world")
        if tls:
            # OpenSSL uses its own randomness, which would make runs irreproducible.
            raise NotSimulated("TLS")
        return self.network

    # Errors

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fails the run with an unhandled error, unless the process that raised it has already ended."""
        future = context.get("future") or context.get("task")
        owner = context.get("owner") or getattr(future, "owner", None)
        if isinstance(owner, Incarnation) and not owner.alive:
            return
        origin = ", ".join(f"{key}={value!r}" for key, value in context.items() if key in ("task", "future"))
        error = context.get("exception")
        if isinstance(error, BaseException):
            self.fail(error)
            error.add_note(f"unhandled in the event loop: {context.get('message')} ({origin})")
        else:
            self.fail(RuntimeError(f"{context.get('message', '')} ({origin})"))

    def fail(self, error: BaseException) -> None:
        """Stops the simulation with `error`. Only the first error is recorded."""
        if self.failure is None:
            self.failure = error
        self.stop()

    # Returns False, because asyncio's debug mode measures real time. Every new future calls it, so it is a built-in.
    get_debug = staticmethod(False.__bool__)

    def __init_subclass__(cls) -> None:
        """Replaces each unimplemented loop method with one that raises NotSimulated."""
        for name, method in vars(asyncio.AbstractEventLoop).items():
            if not name.startswith("_") and getattr(cls, name) is method:
                setattr(cls, name, _unsupported_method(name))
