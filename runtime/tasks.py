"""Structured concurrency: a failing background task cancels its scope and propagates its error."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from typing import Any, Self, TypeVar

T = TypeVar("T")


def report_task_failure(task: "asyncio.Task[None]") -> None:
    """Reports a task's exception to the loop's handler. Use it as the done callback of a task outside any scope."""
    if not task.cancelled() and (error := task.exception()) is not None:
        context = {"message": f"{task.get_name()} failed", "exception": error, "task": task}
        task.get_loop().call_exception_handler(context)


async def wait_for_event(event: asyncio.Event, within_s: float | None) -> bool:
    """Waits for an event. Returns False on timeout."""
    try:
        async with asyncio.timeout(within_s):
            return await event.wait()
    except TimeoutError:
        return False


async def run_exclusively(
    lock: asyncio.Lock | asyncio.Semaphore, step: Callable[[], T], pool: Executor | None = None
) -> T:
    """Calls `step` in a thread. It holds `lock` until the step ends, so cancelled requests cannot fill the pool."""

    def release(done: asyncio.Future[T]) -> None:
        lock.release()
        if not done.cancelled():
            done.exception()  # Nobody else retrieves the error of a cancelled request.

    await lock.acquire()
    try:
        future = asyncio.get_running_loop().run_in_executor(pool, step)
    except RuntimeError:  # The executor has stopped, or cannot start a thread.
        lock.release()
        raise
    future.add_done_callback(release)
    return await asyncio.shield(future)


class TaskScope:
    """`async with TaskScope("kv") as scope:` owns the tasks that are spawned into it.

    If one task raises, its siblings are cancelled and the `async with` raises an ExceptionGroup, so no failure goes
    unnoticed. Leaving the block waits for all tasks; call `cancel()` to stop those that run forever. Outside
    cancellation is forwarded to the tasks and then re-raised.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self._group = asyncio.TaskGroup()
        self._tasks: set[asyncio.Task[Any]] = set()

    async def __aenter__(self) -> Self:
        await self._group.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._group.__aexit__(*error)  # type: ignore[arg-type]  # the arguments have the expected types

    def spawn(self, work: Coroutine[Any, Any, T], *, name: str) -> asyncio.Task[T]:
        """Starts a task named `scope/name`. Raises RuntimeError when the scope has ended or is failing."""
        task = self._group.create_task(work, name=f"{self.name}/{name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def cancel(self) -> None:
        """Cancels every task in the scope. The block then exits without raising their cancellation."""
        for task in tuple(self._tasks):
            task.cancel()

    def task_names(self) -> list[str]:
        return sorted(task.get_name() for task in self._tasks)
