"""The clock, randomness and network interfaces, and `Runtime`, which bundles them with the disk (`disk.py`).

Each has a real implementation in `real/` and a simulated one in `sim/`.
"""

import asyncio
import ssl
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Protocol, TypeAlias, TypedDict, TypeVar, Unpack

from runtime.disk import Disk

JobT = TypeVar("JobT")
ResultT = TypeVar("ResultT")


class Clock(Protocol):
    """A source of wall-clock and monotonic time. To wait, use `asyncio.sleep` or timers, which use the loop's clock.

    The two readings are unrelated. Measure durations only as differences of `monotonic_s`.
    """

    def wall_s(self) -> float:
        """Returns seconds since the Unix epoch. May jump in either direction when the host's clock is stepped."""

    def monotonic_s(self) -> float:
        """Returns seconds since an arbitrary origin. Never decreases during the life of the process."""


class Randomness(Protocol):
    """A random number source: unpredictable in production, and determined by the seed in the simulator."""

    def random(self) -> float:
        """Returns a random float in [0, 1)."""

    def integer(self, low: int, high: int) -> int:
        """Returns an integer in [low, high). Raises ValueError if the range is empty."""

    def bytes(self, length: int) -> bytes:
        """Returns `length` random bytes. In production they are suitable for keys and credentials."""


StreamFactory: TypeAlias = Callable[[], asyncio.Protocol]
Stream: TypeAlias = tuple[asyncio.Transport, asyncio.Protocol]
DatagramFactory: TypeAlias = Callable[[], asyncio.DatagramProtocol]
Datagrams: TypeAlias = tuple[asyncio.DatagramTransport, asyncio.DatagramProtocol]


class ClientTlsOptions(TypedDict, total=False):
    """TLS options for an outgoing connection."""

    tls: ssl.SSLContext | None
    server_hostname: str | None
    """The host name that the server's certificate must match."""


class ListenOptions(TypedDict, total=False):
    """Options for a listener."""

    tls: ssl.SSLContext | None
    shares_port: bool
    """Whether to set SO_REUSEPORT, so that processes share a port and the kernel distributes connections."""


class Net(Protocol):
    """The network interface: uvloop's TCP and UDP in production, and links between named hosts in the simulator."""

    async def listen(
        self, protocol_factory: StreamFactory, host: str, port: int, **options: Unpack[ListenOptions]
    ) -> asyncio.Server:
        """Accepts connections on `host:port`. Port 0 picks a free port. Raises OSError if the port is in use."""

    async def connect(
        self, protocol_factory: StreamFactory, host: str, port: int, **tls: Unpack[ClientTlsOptions]
    ) -> Stream:
        """Opens a connection, resolving the host name on every call. Raises OSError."""

    async def datagram(
        self, protocol_factory: DatagramFactory, host: str, port: int, *, remote: tuple[str, int] | None = None
    ) -> Datagrams:
        """Opens a UDP endpoint on `host:port`. Port 0 picks a free port.

        With `remote`, the endpoint is connected: it exchanges datagrams only with that address, and `error_received` is
        called if the port is unreachable. `sendto` accepts only numeric addresses, because name resolution blocks.
        Raises OSError if the port is in use.
        """


class Worker(Protocol):
    """Runs long jobs that need only the disk outside the event loop."""

    async def run(self, work: Callable[[Disk, JobT], Coroutine[None, None, ResultT]], job: JobT) -> ResultT:
        """Returns the result of `work(disk, job)` on this process's disk. `work`, `job` and the result are pickled.

        Propagates the job's exceptions, and raises OSError if the worker dies. Cancellation kills the job.
        """


@dataclass(frozen=True, slots=True)
class Runtime:
    """All of a process's access to its environment. Production code takes this or the one interface that it needs."""

    clock: Clock
    random: Randomness
    disk: Disk
    net: Net
    worker: Worker | None = None
    """The worker that runs jobs outside the event loop. None in the simulator, where jobs run on the loop."""
    pulse: Callable[[Callable[[], None]], AbstractContextManager[object]] = nullcontext
    """A context manager that calls a function several times per second while the process is busy. The call interrupts
    any code except native code that holds the GIL. In the simulator, work takes no time and no calls are made.
    """
