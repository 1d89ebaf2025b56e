"""Read barriers that concurrent searches share.

A search needs a barrier on the catalog and on the Raft group of each shard, and a barrier costs more CPU time than a
short search. A round runs these barriers concurrently, so that their messages travel together. The searches that arrive
meanwhile share the next round. A search never joins a round that has started, because that round could miss a write
that was acknowledged before the search began.

The searches of a round also advance together: all are compiled, then executed, then answered. The code of one
stage fits in the processor's caches, whereas that of a whole search does not.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Generic, TypeAlias, TypeVar

from cluster.replica.shards import Shard
from runtime.tasks import TaskScope
from services.search.catalog.model import Catalog
from services.search.store.records import Records, group_of

ResultT = TypeVar("ResultT")
_Replica: TypeAlias = Shard[Records] | None

ROUND_INTERVAL_S_MAX = 0.05
"""The longest time for which a round or a backlog delays the next round."""
BACKLOG_SEARCHES = 4
"""The number of searches that run on threads or wait for one, from which a new search would have to wait too."""
_STAGE_BOUNDARIES = 2
"""The iterations of the event loop that the stages add to a round."""
_ARRIVAL_ITERATIONS = 2
"""The iterations that the loop takes after a round to read the requests that have arrived and start their handlers."""


class _SharedRead(Generic[ResultT]):
    """A read with any number of waiters. A cancelled waiter does not affect the others."""

    _result: ResultT
    """Invariant: it is set if `done` is set and `_error` is None."""

    def __init__(self, read: Callable[[], Awaitable[ResultT]]) -> None:
        self.done = asyncio.Event()
        self._read = read
        self._error: Exception | None = None

    async def run(self) -> None:
        try:
            self._result = await self._read()
        except Exception as error:  # noqa: BLE001 - every waiter receives it
            self._error = error
        self.done.set()

    async def result(self) -> ResultT:
        if not self.done.is_set():
            await self.done.wait()
        if self._error is not None:
            raise self._error.with_traceback(None)
        return self._result


class ReadRound:
    """The linearizable read of the catalog and the barriers of one round. Each can fail separately."""

    def __init__(self, read_catalog: Callable[[], Awaitable[Catalog]]) -> None:
        self.catalog = _SharedRead(read_catalog)
        self.barriers: dict[int, _SharedRead[_Replica]] = {}
        """The barrier of each document group that the searches of this round are expected to read."""
        self.sequences: dict[bytes, int | None] = {}
        """The sequence number that the searches of this round must cover, by shard, once one of them has read it."""
        self.searches = 0
        """The number of searches that have joined. It is final once the round has started."""

    @property
    def is_staged(self) -> bool:
        """Whether each search yields to the others before and after it searches the shards."""
        return self.searches > 1


class ReadRounds:
    """Starts one round at a time. `read_barrier` takes a shard key, and returns the local replica, if any."""

    def __init__(
        self, read_catalog: Callable[[], Awaitable[Catalog]], read_barrier: Callable[[bytes], Awaitable[_Replica]]
    ) -> None:
        self._read_catalog = read_catalog
        self._read_barrier = read_barrier
        self._next = ReadRound(read_catalog)
        self._names: set[str] = set()
        """The indexes and aliases whose groups the next round includes."""
        self._is_wanted = asyncio.Event()
        self._last_catalog = Catalog()
        self._on_threads = 0
        self._has_no_backlog = asyncio.Event()
        """Invariant: it is set exactly while `_on_threads < BACKLOG_SEARCHES`."""
        self._has_no_backlog.set()

    async def join(self, name: str) -> tuple[Catalog, ReadRound]:
        """Returns the current catalog and the round that read it. Raises the error of a failed read.

        The round includes the groups that an earlier catalog lists for the index or alias `name`.
        """
        joined = self._next
        joined.searches += 1
        if name not in self._names:
            self._names.add(name)
            self._is_wanted.set()
            self._add_barriers(joined, name)
        catalog = await joined.catalog.result()
        self._last_catalog = catalog
        return catalog, joined

    def _add_barriers(self, joined: ReadRound, name: str) -> None:
        for target in self._last_catalog.named(name):
            for key in target.entry.shard_keys:
                group = group_of(key)
                if group not in joined.barriers:
                    joined.barriers[group] = _SharedRead(partial(self._read_barrier, key))

    def barrier(self, key: bytes, joined: ReadRound | None) -> Awaitable[_Replica]:
        """Waits for the round's barrier on a shard, or for a new barrier if it has none. Raises ReplicaError."""
        if joined is not None:
            shared = joined.barriers.get(group_of(key))
            if shared is not None:
                return shared.result()
        return self._read_barrier(key)

    @contextmanager
    def on_thread(self) -> Iterator[None]:
        """Counts a search that needs a thread. A backlog of such searches delays the next round.

        They finish one by one, so their clients would otherwise cause one round per search when the node is busiest.
        """
        self._on_threads += 1
        if self._on_threads >= BACKLOG_SEARCHES:
            self._has_no_backlog.clear()
        try:
            yield
        finally:
            self._on_threads -= 1
            if self._on_threads < BACKLOG_SEARCHES:
                self._has_no_backlog.set()

    async def run(self) -> None:
        """Runs the rounds until it is cancelled."""
        async with TaskScope("read rounds") as scope:
            while True:
                await self._is_wanted.wait()
                self._is_wanted.clear()
                started = self._next
                self._next = ReadRound(self._read_catalog)
                self._names = set()
                for barrier in started.barriers.values():
                    scope.spawn(barrier.run(), name="barrier")
                scope.spawn(started.catalog.run(), name="catalog")
                await self._wait_for_next_round(started)

    async def _wait_for_next_round(self, started: ReadRound) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(ROUND_INTERVAL_S_MAX):
                await started.catalog.done.wait()
                for barrier in started.barriers.values():
                    await barrier.done.wait()
                iterations = _ARRIVAL_ITERATIONS
                if started.is_staged:
                    iterations += _STAGE_BOUNDARIES
                for _ in range(iterations):
                    await asyncio.sleep(0)
                await self._has_no_backlog.wait()
