"""Blocking clients for applications without asyncio. All of them are thread-safe."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Self, TypeVar

from cluster.clients.queue import Message as AsyncMessage
from cluster.clients.queue import Queue as AsyncQueue
from orrery_client.graph import ITEMS_MAX, Graph
from orrery_client.kv import AsyncKv
from orrery_client.locks import AsyncLocks
from orrery_client.portal import Blocking, Client, Portal, call, entered, iterate, scope, stream
from orrery_client.queues import AsyncQueues
from orrery_client.reach import GATEWAY, reach
from orrery_client.records import Lease
from orrery_client.services import AsyncServices
from orrery_client.snowflakes import Ids
from orrery_client.transaction import AsyncTransaction

T = TypeVar("T")


class Transaction(Blocking[AsyncTransaction]):
    """A transaction. Reads see one revision plus the transaction's own writes. Writes commit atomically."""

    get = call(AsyncTransaction.get)

    def put(self, key: str, value: str | bytes, *, lease: Lease | None = None) -> None:
        """Writes a key."""
        self._wrapped.put(key, value, lease=lease)

    def delete(self, key: str) -> None:
        """Deletes a key."""
        self._wrapped.delete(key)


class Kv(Client[AsyncKv]):
    """Client of the key-value store.

    Requests are retried for up to 7 seconds. A write is retried only if the retry cannot overwrite a concurrent write,
    or if the caller passes `repeat=True`; otherwise Unavailable is raised with `definite=False`.
    """

    def __init__(self, address: str | None = None) -> None:
        """`address` is a comma-separated list of `host:port` of gateways or kv members. It defaults to the value that
        `orrery env` exports. Raises ValueError if there is no address.
        """
        super().__init__(AsyncKv(address))

    get = call(AsyncKv.get)
    scan = call(AsyncKv.scan)
    put = call(AsyncKv.put)
    delete = call(AsyncKv.delete)
    transact = call(AsyncKv.transact)
    watch = stream(AsyncKv.watch)
    lease = scope(AsyncKv.lease)

    def change(self, function: Callable[[Transaction], T]) -> T:
        """Runs `function` in a serializable transaction and returns its result.

        `function` reads and writes through the transaction passed to it. It is called again if a key that it read was
        modified concurrently, so it should have no other side effects. It runs in another thread.
        """
        return self._portal.run(self._wrapped.change(self._wrap_in_thread(function)))

    def once(self, key: str, function: Callable[[Transaction], str | bytes]) -> bytes:
        """Runs a transaction at most once per `key`. The result of `function` is stored in `key` and returned by later
        calls, so the call is safe to retry after any error.
        """
        return self._portal.run(self._wrapped.once(key, self._wrap_in_thread(function)))

    def graph(self, name: str, *, items_max: int = ITEMS_MAX) -> Graph:
        """Returns a property graph without sending a request. `items_max` limits the size of each query."""
        return Graph(self._wrapped.graph(name, items_max=items_max), self._portal)

    def _wrap_in_thread(self, function: Callable[[Transaction], T]) -> Callable[[AsyncTransaction], Awaitable[T]]:
        return lambda transaction: asyncio.to_thread(function, Transaction(transaction, self._portal))


class Locks(Client[AsyncLocks]):
    """Locks, semaphores and elections. All locks of one client belong to one session.

    An exclusive lock is reentrant for the thread that holds it. If the lock is lost, the block keeps running and
    LockLost is raised when it exits: check `grant.is_held` periodically, and write with `when=held(grant)`.
    """

    def __init__(self, address: str | None = None, *, ttl_s: int = 10, lock_delay_s: int = 2, owner: str = "") -> None:
        """`address` is a comma-separated list of `host:port` of gateways or lock servers. It defaults to the value that
        `orrery env` exports. Raises ValueError if there is no address.

        If this process stops sending keep-alives, its locks are released after `ttl_s` plus `lock_delay_s`.
        """
        super().__init__(AsyncLocks(address, ttl_s=ttl_s, lock_delay_s=lock_delay_s, owner=owner))

    hold = scope(AsyncLocks.hold)
    permit = scope(AsyncLocks.permit)
    lead = scope(AsyncLocks.lead)
    proclaim = call(AsyncLocks.proclaim)
    leader = call(AsyncLocks.leader)
    observe = stream(AsyncLocks.observe)


class Message:
    """A delivered message."""

    def __init__(self, message: AsyncMessage, through: Portal) -> None:
        self.id = message.id
        self.token = message.token
        """Fencing token. It increases with each delivery, so a downstream resource can reject lower tokens."""
        self.body = message.body
        self.headers = message.headers
        self.deliveries = message.deliveries
        """Number of deliveries, including this one."""
        self._message = message
        self._portal = through

    @property
    def is_lost(self) -> bool:
        """Whether the lease has expired, so another consumer may be processing the message too."""
        return self._message.is_lost

    def release(self, delay_s: float = 0.0) -> None:
        """Returns the message to the queue for redelivery after `delay_s`."""
        self._portal.run(self._message.release(delay_s))

    def reject(self, reason: str) -> None:
        """Moves the message to the dead letters."""
        self._portal.run(self._message.reject(reason))


class Queue(Blocking[AsyncQueue]):
    """A client of one queue."""

    create = call(AsyncQueue.create)
    send = call(AsyncQueue.send)
    peek = call(AsyncQueue.peek)
    state = call(AsyncQueue.state)
    dead_letters = stream(AsyncQueue.dead_letters)
    redrive = call(AsyncQueue.redrive)
    start_move = call(AsyncQueue.start_move)
    cancel_move = call(AsyncQueue.cancel_move)
    move_tasks = call(AsyncQueue.move_tasks)
    tags = call(AsyncQueue.tags)
    tag = call(AsyncQueue.tag)
    purge = call(AsyncQueue.purge)
    delete = call(AsyncQueue.delete)

    @contextmanager
    def receive(
        self, *, batch: int = 10, lease_s: float = 30.0, wait_s: float | None = None
    ) -> Iterator[Iterator[Message]]:
        """Yields messages until none arrives for `wait_s`, or indefinitely if it is None. Up to `batch` messages are
        leased at a time and buffered locally.

        A message is acknowledged when the next one is requested or the block exits. An exception releases it. Leases
        are renewed while the block runs; if renewals stop, the messages are redelivered after `lease_s`.
        """
        with entered(self._portal, self._wrapped.receive(batch=batch, lease_s=lease_s, wait_s=wait_s)) as messages:
            yield (Message(message, self._portal) for message in iterate(self._portal, messages))


class Queues(Client[AsyncQueues]):
    """A client of all queues."""

    def __init__(self, address: str | None = None) -> None:
        """`address` is a comma-separated list of `host:port` of gateways or brokers' gRPC ports. It defaults to the
        value that `orrery env` exports. Raises ValueError if there is no address.
        """
        super().__init__(AsyncQueues(address))

    def queue(self, name: str) -> Queue:
        """Returns a client for one queue without sending a request."""
        return Queue(self._wrapped.queue(name), self._portal)


class Services(Client[AsyncServices]):
    """Client of the service registry.

    A service is watched after its first lookup. While the registry is unavailable, lookups return cached results.
    """

    def __init__(self, address: str | None = None) -> None:
        """`address` is a comma-separated list of `host:port` of gateways or registry servers. It defaults to the value
        that `orrery env` exports. Raises ValueError if there is no address.
        """
        super().__init__(AsyncServices(address))

    register = scope(AsyncServices.register)
    find = call(AsyncServices.find)
    watch = stream(AsyncServices.watch)
    pick = scope(AsyncServices.pick)


class Orrery:
    """Client of a cluster, for `with Orrery() as orrery:`. Each service's client connects on first use."""

    def __init__(self, address: str | None = None) -> None:
        """`address` is a comma-separated list of `host:port` of gateways. By default, each service's client uses the
        addresses that `orrery env` exports for it. Raises ValueError for an invalid address.
        """
        if address:
            reach(address, GATEWAY)
        self._address = address

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Releases all locks and closes all connections."""
        for part in vars(self).values():
            if isinstance(part, Client):
                part.close()

    @cached_property
    def ids(self) -> Ids:
        """Snowflake IDs with leased worker IDs."""
        return Ids(self._address)

    @cached_property
    def kv(self) -> Kv:
        """The key-value store client."""
        return Kv(self._address)

    @cached_property
    def locks(self) -> Locks:
        """Locks, semaphores and elections."""
        return Locks(self._address)

    @cached_property
    def queues(self) -> Queues:
        """The client of all queues."""
        return Queues(self._address)

    @cached_property
    def services(self) -> Services:
        """The service registry client."""
        return Services(self._address)

    def queue(self, name: str) -> Queue:
        """Returns a client for one queue without sending a request."""
        return self.queues.queue(name)
