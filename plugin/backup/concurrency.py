"""Runs a stream of transfers with bounded concurrency."""

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Coroutine, Iterable
from typing import TypeVar

CONCURRENT_TRANSFERS = 8

ItemT = TypeVar("ItemT")


async def run_concurrently(work: Iterable[Coroutine[object, object, None]]) -> None:
    """Runs the coroutines, CONCURRENT_TRANSFERS at a time. The first error cancels the others and is raised."""
    pending = iter(work)

    async def worker() -> None:
        for coroutine in pending:
            await coroutine

    await _run_workers(worker)


async def for_each_concurrently(items: AsyncIterable[ItemT], handle: Callable[[ItemT], Awaitable[None]]) -> None:
    """Calls `handle` for each item, CONCURRENT_TRANSFERS at a time. The first error cancels the rest and is raised."""
    pending = aiter(items)
    reading = asyncio.Lock()

    async def worker() -> None:
        while True:
            async with reading:
                try:
                    item = await anext(pending)
                except StopAsyncIteration:
                    return
            await handle(item)

    await _run_workers(worker)


async def _run_workers(run: Callable[[], Coroutine[object, object, None]]) -> None:
    tasks = [asyncio.create_task(run()) for _ in range(CONCURRENT_TRANSFERS)]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
