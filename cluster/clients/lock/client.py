"""The application API for locks, semaphores and elections."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeVar

import grpc
import grpc.aio

from cluster.clients.lock.grant import Grant, GrantScope, LockRefused, LockUnavailable, NotGranted
from cluster.clients.lock.session import LockStubs, SessionManager
from cluster.clients.openable import OpenableClient
from cluster.discovery.failover import FailoverList
from cluster.discovery.source import EndpointSource, as_endpoint_source
from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from net.rpc.factories import RpcOptions
from runtime import Clock, Net, Randomness

TTL_S = 10
LOCK_DELAY_S = 2
CALL_S_MAX = 10.0
RETRY_PAUSE_S = 0.1
"""The pause in seconds before a retry, after a call has failed on every lock service process."""
PAUSE_S = 0.2
_OPTIONS = RpcOptions(reconnect_backoff_s_max=0.5)

CALLER: ContextVar[object] = ContextVar("lock_caller")
"""The identity on whose behalf a task acquires locks, such as a thread that waits for the task. Defaults to the task
itself. Locks are reentrant per caller.
"""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Leader:
    """The leader of an election."""

    token: int
    """The leader's fencing token; 0 if there is no leader."""
    value: bytes
    revision: int
    """The kv revision at which the elected leader published its value."""


class Locks(OpenableClient):
    """A session with the lock service, for `async with Locks(...) as locks:`. The session is opened on first use.

    All locks of a client belong to one session. An exclusive lock is reentrant for the task that holds it. Other tasks
    of the same client wait for it locally, in FIFO order.
    """

    def __init__(
        self,
        endpoints: Sequence[str] | EndpointSource,
        *,
        clock: Clock,
        random: Randomness,
        net: Net,
        ttl_s: int = TTL_S,
        lock_delay_s: int = LOCK_DELAY_S,
        owner: str = "",
    ) -> None:
        """Creates a client. `endpoints` are the `host:port` addresses of the lock service, or a source of them.

        Raises ValueError if there are none. If this process stops renewing its session, its locks are released after
        `ttl_s` plus `lock_delay_s` seconds.
        """
        if isinstance(endpoints, Sequence) and not endpoints:
            raise ValueError("the lock service has no endpoints")
        self._source = as_endpoint_source(endpoints)
        self._clock = clock
        self._random = random
        self._net = net
        self._open_request = pb.Open(ttl_s=ttl_s, lock_delay_s=lock_delay_s, owner=owner)
        self._local_mutexes: dict[str, _LocalMutex] = {}

    def open(self) -> None:
        """Starts the client, as `async with` does."""
        self._roster: FailoverList[LockStubs] = FailoverList(
            self._source, LockStubs.from_channel, _OPTIONS, net=self._net, random=self._random
        )
        self._session = SessionManager(self._roster, self._open_request, clock=self._clock, random=self._random)
        self._running = asyncio.create_task(self._session.run(), name="lock-session")
        self._running.add_done_callback(self._session.on_run_done)

    async def close(self) -> None:
        """Closes the session, which releases its locks."""
        try:
            await self._session.close()
        finally:
            self._running.cancel()
            await asyncio.gather(self._running, return_exceptions=True)
            await self._roster.close()

    @property
    def session_id(self) -> int:
        """The id of the session; 0 when there is none."""
        return self._session.session_id

    # ---- acquiring and releasing

    @asynccontextmanager
    async def hold(
        self,
        name: str,
        *,
        wait_s: float | None = None,
        shared: bool = False,
        hold_s_max: float = 0.0,
        cancels: bool = True,
    ) -> AsyncIterator[Grant]:
        """Holds a lock while the block runs.

        `wait_s`: maximum wait; 0 does not wait. `shared`: acquire in shared mode. `hold_s_max`: time after which the
        lock is revoked. `cancels`: whether the block is cancelled when the grant is lost.

        Raises NotGranted, LockRefused, LockUnavailable, or LockLost if the grant was lost before the block ended.
        """
        request = pb.Acquire(name=name, hold_ms_max=int(hold_s_max * 1000))
        if shared:
            request.shared.CopyFrom(pb.Shared())
            async with self._acquire_scoped(request, wait_s, cancels=cancels) as grant:
                yield grant
            return
        request.exclusive.CopyFrom(pb.Exclusive())
        started_s = self._clock.monotonic_s()
        async with self._hold_local_mutex(name, wait_s):
            left_s = None
            if wait_s is not None:
                waited_s = self._clock.monotonic_s() - started_s
                left_s = max(0.0, wait_s - waited_s)
            async with self._acquire_scoped(request, left_s, cancels=cancels) as grant:
                yield grant

    @asynccontextmanager
    async def permit(
        self,
        name: str,
        limit: int,
        *,
        permits: int = 1,
        wait_s: float | None = None,
        hold_s_max: float = 0.0,
        cancels: bool = True,
    ) -> AsyncIterator[Grant]:
        """Holds `permits` of a semaphore's `limit` permits for an `async with` block. It is not reentrant."""
        request = pb.Acquire(name=name, hold_ms_max=int(hold_s_max * 1000))
        request.semaphore.CopyFrom(pb.Semaphore(limit=limit, permits=permits))
        async with self._acquire_scoped(request, wait_s, cancels=cancels) as grant:
            yield grant

    @asynccontextmanager
    async def lead(
        self, name: str, value: bytes = b"", *, wait_s: float | None = None, cancels: bool = True
    ) -> AsyncIterator[Grant]:
        """Campaigns in an election, and leads while the block runs, like `hold` for a lock. Observers see `value`."""
        request = pb.Acquire(name=name, campaign=pb.Campaign(value=value))
        async with self._acquire_scoped(request, wait_s, cancels=cancels) as grant:
            yield grant

    async def proclaim(self, grant: Grant, value: bytes) -> None:
        """Publishes a new value as the leader of an election. Raises LockRefused, LockUnavailable."""
        await self._session.proclaim(grant, value)

    async def acquire(
        self, name: str, *, wait_s: float | None = None, shared: bool = False, hold_s_max: float = 0.0
    ) -> Grant:
        """Acquires a lock outside an `async with` block, so tasks can share it. The caller must call `release`."""
        request = pb.Acquire(name=name, hold_ms_max=int(hold_s_max * 1000))
        if shared:
            request.shared.CopyFrom(pb.Shared())
        else:
            request.exclusive.CopyFrom(pb.Exclusive())
        return await self._session.acquire(request, wait_s)

    async def release(self, grant: Grant) -> None:
        """Releases a lock. Releasing a lost lock is not an error."""
        await self._session.release(grant)

    # ---- queries

    async def leader(self, name: str) -> Leader | None:
        """Returns the leader of an election, or None. Raises LockRefused, LockUnavailable."""
        try:
            response = await self._call_with_failover(lambda stubs: stubs.elections.Leader(pb.LeaderRequest(name=name)))
            return Leader(response.token, response.value, response.revision)
        except LockRefused as refused:
            if refused.code is grpc.StatusCode.NOT_FOUND:
                return None
            raise

    async def observe(self, name: str) -> AsyncIterator[Leader]:
        """Yields an election's leader (token 0 if none) and each change, with failover. Raises LockRefused."""
        last: Leader | None = None
        index = 0
        while True:
            await self._roster.wait_for_member()
            members = self._roster.members
            member = members[index % len(members)]
            call = member.stubs.elections.Observe(pb.LeaderRequest(name=name))
            try:
                async for response in call:
                    leader = Leader(response.token, response.value, response.revision)
                    if leader != last:
                        last = leader
                        yield leader
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.INVALID_ARGUMENT:
                    raise LockRefused(error.code(), error.details() or "") from error
            finally:
                call.cancel()
            index += 1
            await asyncio.sleep(PAUSE_S)

    async def inspect(self, name: str) -> list[pb.Place]:
        """Returns the queue of a lock, oldest entry first. Raises LockRefused, LockUnavailable."""
        response = await self._call_with_failover(lambda stubs: stubs.locks.Inspect(pb.InspectRequest(name=name)))
        return list(response.queue)

    async def force_release(self, name: str, *, who: str, why: str, token: int = 0) -> list[pb.ForcedRelease]:
        """Revokes a lock from its holders. Raises LockRefused, LockUnavailable."""
        request = pb.ForceReleaseRequest(name=name, token=token, who=who, why=why)
        response = await self._call_with_failover(lambda stubs: stubs.locks.ForceRelease(request))
        return list(response.released)

    # ---- internals

    @asynccontextmanager
    async def _acquire_scoped(
        self, request: pb.Acquire, wait_s: float | None, *, cancels: bool
    ) -> AsyncIterator[Grant]:
        if wait_s is not None:
            request.wait_ms_max = max(0, int(wait_s * 1000))
        grant = await self._session.acquire(request, wait_s)
        try:
            async with GrantScope(grant, cancels=cancels):
                yield grant
        finally:
            await self._session.release(grant)

    @asynccontextmanager
    async def _hold_local_mutex(self, name: str, wait_s: float | None) -> AsyncIterator[None]:
        """Serializes this client's tasks on an exclusive lock, because the service cannot distinguish them."""
        caller = CALLER.get(None) or asyncio.current_task()
        mutex = self._local_mutexes.setdefault(name, _LocalMutex())
        if mutex.owner == caller:
            yield
            return
        mutex.users += 1
        timeout_s = None if wait_s is None else max(wait_s, 0.001)
        try:
            try:
                async with asyncio.timeout(timeout_s):
                    await mutex.lock.acquire()
            except TimeoutError:
                raise NotGranted(f"{name!r} was not free within {wait_s} s: this client holds it") from None
            mutex.owner = caller
            try:
                yield
            finally:
                mutex.owner = None
                mutex.lock.release()
        finally:
            mutex.users -= 1
            if mutex.users == 0:
                self._local_mutexes.pop(name, None)

    async def _call_with_failover(self, call: Callable[[LockStubs], Awaitable[T]]) -> T:
        """Tries each process in turn, repeatedly, so that a process that has just started is also found.

        Raises LockRefused, or LockUnavailable after CALL_S_MAX.
        """
        message = "timed out"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CALL_S_MAX):
                while True:
                    members = tuple(self._roster.members)
                    for member in members:
                        try:
                            async with asyncio.timeout(CALL_S_MAX / len(members)):
                                return await call(member.stubs)
                        except TimeoutError:
                            continue
                        except grpc.aio.AioRpcError as error:
                            message = error.details() or error.code().name
                            if error.code() is not grpc.StatusCode.UNAVAILABLE:
                                raise LockRefused(error.code(), message) from error
                    await asyncio.sleep(RETRY_PAUSE_S)
        raise LockUnavailable(f"no process of the lock service responded: {message}", definite=False)


class _LocalMutex:
    """A local, reentrant mutex for the tasks of one client."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.owner: object = None
        """The caller that holds the mutex, or None."""
        self.users = 0
        """The number of callers that hold the mutex or wait for it. It is discarded at 0."""
