"""Snowflake IDs whose worker ID is leased from kv. `worker_lease.py` explains why they are unique."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress

from cluster.clients.openable import OpenableClient
from orrery_client.errors import ClientError, Conflict
from orrery_client.fork_marker import fork_marker
from orrery_client.kv import RENEWALS_PER_TTL, AsyncKv
from orrery_client.portal import Blocking, Client, entered
from orrery_client.worker_lease import NoFreeWorker, WorkerLease, WorkerPool
from runtime import Clock
from runtime.real import SystemClock, SystemRandomness
from structures.ids import IdsExhausted
from structures.ids.snowflake import EPOCH_MS, TIMESTAMPS, WORKERS

ALL_WORKERS = range(WORKERS)
END_MS = EPOCH_MS + TIMESTAMPS


class AsyncSnowflakes:
    """A generator of strictly increasing Snowflake IDs. It replaces its worker ID if the lease is lost."""

    def __init__(self, kv: AsyncKv, pool: WorkerPool, ttl_s: int, clock: Clock) -> None:
        self._kv = kv
        self._pool = pool
        self._ttl_s = ttl_s
        self._wall_s = clock.wall_s
        self._monotonic_s = clock.monotonic_s
        self._pid = os.getpid()
        self._fork_marker = fork_marker()
        self._current: WorkerLease | None = None
        """The leased worker ID. None while a new one must be claimed, and after closing."""
        self._lease_scope = AsyncExitStack()
        self._start_ms = 0
        """The first timestamp after those used with earlier worker IDs."""
        self._is_closed = False
        self._generating = threading.Lock()
        """Guards the generator, which the threads of a blocking client call directly."""
        self._renewing = asyncio.Lock()
        self._failure: ClientError | None = None
        """The error of the last renewal, if it failed."""
        self._renewals_started = 0

    async def next(self) -> int:
        """Returns a new ID. Waits for kv only if the lease or the reserved timestamps have run out.

        Raises Unavailable if they cannot be renewed, and RuntimeError after a fork or after the block has ended.
        """
        while (value := self.next_nowait()) is None:
            failure_before = self._failure
            renewals_before = self._renewals_started
            async with self._renewing:
                value = self.next_nowait()
                if value is not None:
                    break
                failed_while_waiting = self._failure is not failure_before
                # A holder may have exited between the start of an earlier renewal and this call.
                is_outdated = isinstance(self._failure, NoFreeWorker) and self._renewals_started == renewals_before
                if self._failure is not None and failed_while_waiting and not is_outdated:
                    raise self._failure  # Waiting callers share one failed renewal instead of each timing out in turn.
                await self._renew()
        return value

    def next_nowait(self) -> int | None:
        """Returns a new ID, or None if that requires a request to kv. Raises RuntimeError after a fork."""
        if not self._fork_marker[0] and os.getpid() != self._pid:
            raise RuntimeError("this generator was created before the process was forked: create one in each process")
        with self._generating:
            current = self._current
            if current is None or self._monotonic_s() >= current.lease.expires_s:
                return None
            try:
                return current.generator.next()
            except IdsExhausted:
                # No reservation can help at the end of the epoch, which an earlier holder's clock may have reached.
                next_ms = max(self._wall_s() * 1000, current.generator.timestamp_ms + 1)
                if next_ms >= END_MS:
                    raise
                return None

    @asynccontextmanager
    async def _running(self) -> AsyncIterator[None]:
        """Holds a worker ID and renews its reservation in the background while the block runs."""
        try:
            await self._renew()
            task = asyncio.create_task(self._renew_periodically(), name="snowflakes")
            try:
                yield
            finally:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        finally:
            self._is_closed = True
            async with self._renewing, self._lease_scope:
                if (last := self._detach()) is not None:
                    with suppress(ClientError):  # The range then stays reserved, which is safe.
                        await last.return_unused()

    async def _renew_periodically(self) -> None:
        while True:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            async with self._renewing:
                with suppress(ClientError):  # `next` reports the error if the reservation runs out.
                    await self._renew()

    async def _renew(self) -> None:
        """Extends the reservation, or claims a new worker ID if the current one may have been lost."""
        if self._is_closed:
            raise RuntimeError("this generator is closed: use it only inside its `with` block")
        self._renewals_started += 1
        try:
            await self._extend_or_claim()
        except ClientError as error:
            self._failure = error
            raise
        self._failure = None

    async def _extend_or_claim(self) -> None:
        current = self._current
        range_ms = self._ttl_s * 1000
        if current is not None and self._monotonic_s() < current.lease.expires_s:
            with suppress(Conflict):
                next_ms = max(int(self._wall_s() * 1000), current.generator.timestamp_ms + 1)
                await current.reserve(next_ms + range_ms)
                return
        self._detach()
        await self._lease_scope.aclose()
        lease = await self._lease_scope.enter_async_context(self._kv.lease(self._ttl_s))
        self._current = await self._pool.claim(lease, self._start_ms, range_ms)

    def _detach(self) -> WorkerLease | None:
        """Stops generating IDs with the current worker ID, and returns its lease."""
        with self._generating:
            last, self._current = self._current, None
        if last is not None:
            self._start_ms = last.generator.timestamp_ms + 1
        return last


class AsyncIds(OpenableClient):
    """Leases Snowflake worker IDs from kv, for `async with AsyncIds() as ids:`."""

    def __init__(self, address: str | None = None, *, clock: Clock | None = None) -> None:
        """`address` is as for `AsyncKv`. `clock` replaces the system clock in tests."""
        self._clock = clock or SystemClock()
        self._kv = AsyncKv(address, clock=self._clock)

    def open(self) -> None:
        """Starts the client, as `async with` does."""
        self._kv.open()

    async def close(self) -> None:
        await self._kv.close()

    @asynccontextmanager
    async def snowflakes(
        self, name: str = "default", *, ttl_s: int = 10, workers: range = ALL_WORKERS
    ) -> AsyncIterator[AsyncSnowflakes]:
        """Leases one of `workers` while the block runs. IDs are unique among all generators with the same `name`.

        The worker ID of a dead process becomes free after `ttl_s`. Raises Unavailable if kv is unavailable or all
        worker IDs are in use, and ValueError for invalid arguments.
        """
        if not workers or workers[0] not in ALL_WORKERS or workers[-1] not in ALL_WORKERS:
            raise ValueError(f"workers must be a non-empty range within {ALL_WORKERS}, not {workers}")
        if not name or "/" in name:
            raise ValueError(f"the name must be non-empty and contain no slash, not {name!r}")
        if ttl_s < 1:
            raise ValueError(f"ttl_s must be at least 1, not {ttl_s}")
        pool = WorkerPool(self._kv, name, workers, self._clock, SystemRandomness())
        generator = AsyncSnowflakes(self._kv, pool, ttl_s, self._clock)
        async with generator._running():
            yield generator


class Snowflakes(Blocking[AsyncSnowflakes]):
    """A thread-safe generator of strictly increasing Snowflake IDs. It replaces its worker ID if the lease is lost."""

    def next(self) -> int:
        """Returns a new ID. Waits for kv only if the lease or the reserved timestamps have run out.

        Raises Unavailable if they cannot be renewed, and RuntimeError after a fork or after the block has ended.
        """
        value = self._wrapped.next_nowait()
        return self._portal.run(self._wrapped.next()) if value is None else value


class Ids(Client[AsyncIds]):
    """Leases Snowflake worker IDs from kv."""

    def __init__(self, address: str | None = None, *, clock: Clock | None = None) -> None:
        """`address` is as for `Kv`. `clock` replaces the system clock in tests."""
        super().__init__(AsyncIds(address, clock=clock))

    @contextmanager
    def snowflakes(
        self, name: str = "default", *, ttl_s: int = 10, workers: range = ALL_WORKERS
    ) -> Iterator[Snowflakes]:
        """Leases one of `workers` while the block runs. IDs are unique among all generators with the same `name`.

        The worker ID of a dead process becomes free after `ttl_s`. Raises Unavailable if kv is unavailable or all
        worker IDs are in use, and ValueError for invalid arguments.
        """
        with entered(self._portal, self._wrapped.snowflakes(name, ttl_s=ttl_s, workers=workers)) as generator:
            yield Snowflakes(generator, self._portal)
