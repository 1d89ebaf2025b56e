"""Time slicing for Kafka requests, whose arrays can have hundreds of thousands of entries."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Any, Generic, TypeVar

from runtime.pacing import CooperativeYielder
from services.broker.wire.messages.topics import ByTopic, PartitionError, TopicErrors

ENTRY_US = 5
"""The estimated time to process one entry of a request or a response, such as a name or a partition."""

T = TypeVar("T")
ResultT = TypeVar("ResultT")


class RequestPacer:
    """Counts the entries that one request processes, and yields to the event loop after each time slice.

    A small request never yields. In a large one, replicated state can change at each entry, so a handler iterates only
    over the request and over copies, and does not use the pacer between a check and the change that depends on it.
    """

    __slots__ = ("_yielder", "entries")

    def __init__(self) -> None:
        self._yielder = CooperativeYielder()
        self.entries = 0
        """The number of entries processed so far. An entry counts once in each loop over it."""

    def should_yield(self, entries: int = 1) -> bool:
        """Counts entries, and returns True after each time slice."""
        self.entries += entries
        return self._yielder.should_yield(entries * ENTRY_US)

    async def count(self, entries: int = 1) -> None:
        """Counts entries, and yields after each time slice."""
        if self.should_yield(entries):
            await asyncio.sleep(0)

    def each(self, entries: Iterable[T]) -> AsyncIterator[T]:
        """Returns an iterator that counts each entry."""
        return _PacedIterator(self, iter(entries))

    async def map_partitions(
        self, topics: Iterable[ByTopic[Any]], result_of: Callable[[str, int], ResultT]
    ) -> list[ByTopic[ResultT]]:
        """Returns `result_of(topic, partition)` for each partition of a request, by topic."""
        return [
            ByTopic(
                topic.name,
                [
                    result_of(topic.name, getattr(each, "partition_index", each))
                    async for each in self.each(topic.partitions)
                ],
            )
            async for topic in self.each(topics)
        ]

    async def partition_errors(
        self, topics: Iterable[ByTopic[Any]], error_of: Callable[[str, int], int]
    ) -> list[TopicErrors]:
        """Returns the error code that `error_of(topic, partition)` gives for each partition of a request."""
        return await self.map_partitions(topics, lambda name, number: PartitionError(number, error_of(name, number)))


class _PacedIterator(Generic[T]):
    """Not an asynchronous generator, because the event loop would start a task to close one that a loop leaves."""

    __slots__ = ("_entries", "_pacer")

    def __init__(self, pacer: RequestPacer, entries: Iterator[T]) -> None:
        self._pacer = pacer
        self._entries = entries

    def __aiter__(self) -> "_PacedIterator[T]":
        return self

    async def __anext__(self) -> T:
        for entry in self._entries:
            if self._pacer.should_yield():
                await asyncio.sleep(0)
            return entry
        raise StopAsyncIteration
