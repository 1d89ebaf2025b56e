"""Connection pools, in which a connection serves one caller at a time. Times are in seconds of one monotonic clock.

| a caller arrives when | it gets |
|---|---|
| a connection is idle | the most recently used idle connection |
| fewer than `connections_max` are open | permission to open a new one |
| all are busy | a slot in a FIFO queue, for at most `wait_s` |
| and `waiting_max` callers are already queued | a rejection |

| a connection that | is closed |
|---|---|
| was idle for `idle_s`, or was closed by the peer | by the next `sweep` |
| is older than `lifetime_s` | by the next `sweep`, or by `release` if it is busy; never while in use |

Lifetimes vary by up to `LIFETIME_JITTER`, so that connections opened together do not expire together.
"""

from typing import Annotated, Generic, Protocol, TypeVar

import msgspec
from msgspec import Meta

from runtime import Randomness

LIFETIME_JITTER = 0.1


class PoolOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The timeouts and queue limit of a connection pool."""

    idle_s: Annotated[float, Meta(gt=0)] = 4.0
    """Seconds that an idle connection is kept. Keep it below the servers' idle timeout, commonly 5 s, or requests may
    be sent on a closing connection.
    """
    lifetime_s: Annotated[float, Meta(gt=0)] = 3600.0
    """Seconds after which a connection is replaced once it is idle. If one address stands for several machines, this
    gives new machines their share of connections.
    """
    wait_s: Annotated[float, Meta(gt=0)] = 1.0
    """Seconds that a request waits for a connection while all are busy."""
    waiting_max: Annotated[int, Meta(ge=0)] = 1024
    """Maximum requests waiting for a connection. Further requests are rejected."""


class PooledTransport(Protocol):
    """The transport methods that a pool uses."""

    def is_closing(self) -> bool: ...
    def close(self) -> None: ...


class PooledConnection(Protocol):
    """The interface of a pooled connection."""

    touched_s: float

    @property
    def transport(self) -> PooledTransport: ...


ConnectionT = TypeVar("ConnectionT", bound=PooledConnection)
CallerT = TypeVar("CallerT")


class ConnectionPool(Generic[ConnectionT, CallerT]):
    """The connections to one server. All operations except `sweep` are O(1)."""

    def __init__(
        self, options: PoolOptions, connections_max: int, random: Randomness, waiting: dict[CallerT, None] | None = None
    ) -> None:
        """Creates a pool. Pools of equivalent servers may share `waiting`, the queue of waiting callers."""
        self._options = options
        self._connections_max = connections_max
        self._random = random
        self.idle: list[ConnectionT] = []
        """Idle connections, most recently used last."""
        self._expiry_times_s: dict[ConnectionT, float] = {}
        self.expiring: set[ConnectionT] = set()
        """Connections that will be closed after their current use."""
        self.connecting = 0
        self._is_retired = False
        self.waiting = {} if waiting is None else waiting
        """Waiting callers, in FIFO order."""

    def __len__(self) -> int:
        """Returns the number of open and connecting connections."""
        return len(self._expiry_times_s) + self.connecting

    @property
    def has_capacity(self) -> bool:
        """Whether a caller can get a connection without waiting."""
        return bool(self.idle) or len(self) < self._connections_max

    # Acquiring a connection.

    def take_idle(self) -> ConnectionT | None:
        idle = self.idle
        while idle:
            connection = idle.pop()
            if not connection.transport.is_closing():
                return connection
            self.discard(connection)
        return None

    def reserve_slot(self) -> bool:
        """Reserves a slot for a new connection, closing an idle one if necessary. Returns False if the pool is full.

        Report the result with `on_connected` or `on_connect_failed`.
        """
        if not self.has_capacity:
            return False
        if len(self) >= self._connections_max:
            self.discard(self.idle.pop(0))
        self.connecting += 1
        return True

    def enqueue_waiter(self, caller: CallerT) -> float | None:
        """Queues a caller and returns its timeout in seconds, or None if the queue is full."""
        if len(self.waiting) >= self._options.waiting_max:
            return None
        self.waiting[caller] = None
        return self._options.wait_s

    def remove_waiter(self, caller: CallerT) -> None:
        """Removes a caller from the queue. Idempotent."""
        self.waiting.pop(caller, None)

    # Releasing a connection. While callers are `waiting`, call `serve_next_waiter` after each of these.

    def on_connected(self, connection: ConnectionT, now_s: float) -> None:
        self.connecting -= 1
        lifetime_s = self._options.lifetime_s * (1.0 - LIFETIME_JITTER * self._random.random())
        self._expiry_times_s[connection] = now_s + lifetime_s
        if self._is_retired:
            self.expiring.add(connection)

    def on_connect_failed(self) -> None:
        self.connecting -= 1

    def release(self, connection: ConnectionT, *, is_usable: bool = True) -> None:
        """Returns a connection to the pool, or closes it if it is unusable or expired."""
        if is_usable and connection not in self.expiring:
            self.idle.append(connection)
        else:
            self.discard(connection)

    def discard(self, connection: ConnectionT) -> None:
        """Closes a connection and stops tracking it. The connection must not be in the idle list."""
        connection.transport.close()
        self._expiry_times_s.pop(connection, None)
        self.expiring.discard(connection)

    def serve_next_waiter(self) -> tuple[CallerT, ConnectionT | None] | None:
        """Dequeues the oldest waiter and returns it with an idle connection, or with None if it must open one in a
        reserved slot. Returns None if no waiter can be served.
        """
        if not self.waiting:
            return None
        connection = self.take_idle()
        if connection is None and not self.reserve_slot():
            return None
        caller = next(iter(self.waiting))
        del self.waiting[caller]
        return caller, connection

    # Maintenance.

    def sweep(self, now_s: float) -> None:
        """Closes connections that exceed their idle time or lifetime. Call it several times a second."""
        self.expiring.update(connection for connection, ends_s in self._expiry_times_s.items() if ends_s <= now_s)
        idle, self.idle = self.idle, []
        for connection in idle:
            if now_s - connection.touched_s > self._options.idle_s or connection.transport.is_closing():
                self.discard(connection)
            else:
                self.release(connection)

    def retire(self) -> None:
        """Closes the idle connections and stops reusing connections. Callers can still open new ones."""
        self._is_retired = True
        self.expiring.update(self._expiry_times_s)
        while self.idle:
            self.discard(self.idle.pop())
