"""Change indexes for parts of the catalogue (topics), and the queries that block until they advance."""

import asyncio
import heapq
import itertools

from services.registry.interface import WatchTopic

FIRST_INDEX = 1
"""The lowest blocking-query index. It is 1 because Consul's clients treat 0 as "no index"."""


class TopicIndexes:
    """The revision of the latest change to each part of the catalogue (topic). Indexes never decrease."""

    def __init__(self) -> None:
        self._indexes: dict[WatchTopic, int] = {}
        self._watermark = FIRST_INDEX
        self._waiting: dict[WatchTopic, dict[asyncio.Future[None], int]] = {}

    @property
    def waiter_count(self) -> int:
        return sum(map(len, self._waiting.values()))

    def index(self, topic: WatchTopic) -> int:
        return max(self._indexes.get(topic, 0), self._watermark)

    def advance_index(self, topic: WatchTopic, revision: int) -> None:
        if revision > self._indexes.get(topic, 0):
            self._indexes[topic] = revision

    def advance_watermark(self, revision: int) -> None:
        """Raises the change index of every watchable topic to at least `revision`."""
        self._watermark = max(self._watermark, revision)

    def clear_indexes(self) -> None:
        """Clears each watch topic's change index before the catalogue is reloaded. Waiters keep waiting."""
        self._indexes.clear()

    def wake(self, topics: set[WatchTopic] | None = None) -> None:
        """Wakes each waiter of `topics` (all if None) once its topic's index exceeds the index that it waits on."""
        awaited_topics = tuple(self._waiting) if topics is None else topics & self._waiting.keys()
        for topic in awaited_topics:
            index = self.index(topic)
            for waiter, above in self._waiting[topic].items():
                if index > above and not waiter.done():
                    waiter.set_result(None)

    async def wait(self, topic: WatchTopic, above: int, within_s: float) -> bool:
        """Waits until the change index of `topic` exceeds `above`. Returns False after `within_s` seconds."""
        if self.index(topic) > above:
            return True
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiting = self._waiting.setdefault(topic, {})
        waiting[waiter] = above
        try:
            async with asyncio.timeout(within_s):
                await waiter
        except TimeoutError:
            return self.index(topic) > above
        finally:
            del waiting[waiter]
            if not waiting and self._waiting.get(topic) is waiting:
                del self._waiting[topic]
        return True


class RevisionProgress:
    """Tracks the kv revision of the local catalogue, and the tasks that await later ones. O(log n) per wait."""

    def __init__(self) -> None:
        self.revision = 0
        self._order = itertools.count()
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []

    def advance(self, revision: int) -> None:
        if revision <= self.revision:
            return
        self.revision = revision
        while self._waiting and self._waiting[0][0] <= revision:
            waiter = heapq.heappop(self._waiting)[2]
            if not waiter.done():
                waiter.set_result(None)

    async def wait_for_revision(self, revision: int, within_s: float) -> bool:
        """Waits until the replica has all changes up to `revision`. Returns False on timeout."""
        if self.revision >= revision:
            return True
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (revision, next(self._order), waiter))
        try:
            async with asyncio.timeout(within_s):
                await waiter
        except TimeoutError:
            return self.revision >= revision
        return True
