"""Bridge from blocking code to the asyncio clients, through one background event-loop thread per process.

`call`, `scope` and `stream` turn asynchronous methods into blocking ones with the same parameters and types.
"""

import asyncio
import atexit
import os
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from functools import wraps
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from cluster.clients.errors import ClientError, Unavailable
from cluster.clients.lock.client import CALLER
from cluster.clients.openable import OpenableClient

P = ParamSpec("P")
T = TypeVar("T")
WrappedT = TypeVar("WrappedT")
WrappedT_co = TypeVar("WrappedT_co", covariant=True)
PartT_co = TypeVar("PartT_co", bound=OpenableClient, covariant=True)


class LoopThread:
    """An event loop in a thread."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, name="orrery-client", daemon=True)
        self.thread.start()


class Portal:
    """Runs the coroutines of one client, and of the objects that it returns, on the background event loop."""

    def __init__(self) -> None:
        self._loop_thread = loop_thread()
        self._pending: set[Future[Any]] = set()
        self._is_closed = False

    @property
    def is_inherited(self) -> bool:
        """Whether the process has forked since the portal was created, so the loop thread does not exist here."""
        return self._loop_thread.process != os.getpid()

    def run(self, work: Coroutine[Any, Any, T], *, ends: bool = False) -> T:
        """Runs a coroutine and returns its result. Cancels it if the wait is interrupted, for example by Ctrl-C.

        Raises RuntimeError if waiting would deadlock. Raises Unavailable if the client is closed, unless `ends` marks
        the coroutine as cleanup.
        """
        reason = ""
        if self.is_inherited:
            reason = "this client was created before the process was forked: create one in each process"
        elif threading.current_thread() is self._loop_thread.thread:
            reason = "a client cannot be used in a function that a client calls"
        if reason:
            work.close()
            raise RuntimeError(reason)
        future = asyncio.run_coroutine_threadsafe(_run_as_caller(work, threading.get_ident()), self._loop_thread.loop)
        self._pending.add(future)
        if self._is_closed and not ends:
            future.cancel()
        try:
            return future.result()
        except ClientError as error:
            # Drop the loop thread's frames from the traceback: they would only obscure the caller's.
            raise error.with_traceback(None) from error.__cause__
        except CancelledError:
            raise Unavailable("the client was closed before the call completed") from None
        finally:
            future.cancel()
            self._pending.discard(future)

    def close(self) -> None:
        """Cancels the pending calls of other threads and rejects new ones."""
        self._is_closed = True
        for future in tuple(self._pending):
            future.cancel()


async def _run_as_caller(work: Coroutine[Any, Any, T], caller: int) -> T:
    CALLER.set(caller)
    return await work


_thread: LoopThread | None = None
_thread_lock = threading.Lock()


def loop_thread() -> LoopThread:
    """Returns this process's event-loop thread, starting it if necessary."""
    global _thread
    with _thread_lock:
        if _thread is None or _thread.process != os.getpid():
            _thread = LoopThread()
        return _thread


class Blocking(Generic[WrappedT_co]):
    """Blocking wrapper around an asyncio object."""

    def __init__(self, wrapped: WrappedT_co, through: Portal) -> None:
        self._wrapped = wrapped
        self._portal = through


class Client(Blocking[PartT_co]):
    """Blocking client of one service. Use it in `with` or call `close`. It is also closed at process exit."""

    def __init__(self, part: PartT_co) -> None:
        async def begin() -> None:
            part.open()

        super().__init__(part, Portal())
        self._portal.run(begin())
        self._is_closed = False
        atexit.register(self.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the client and releases its resources. Blocked threads get Unavailable. Idempotent."""
        atexit.unregister(self.close)
        if not self._is_closed and not self._portal.is_inherited:
            self._is_closed = True
            self._portal.run(self._wrapped.close())
            self._portal.close()


def call(
    method: Callable[Concatenate[WrappedT, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Blocking[WrappedT], P], T]:
    """Wraps a coroutine method as a blocking method."""

    @wraps(method)
    def blocking(self: Blocking[WrappedT], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._portal.run(method(self._wrapped, *args, **kwargs))

    return blocking


def scope(
    method: Callable[Concatenate[WrappedT, P], AbstractAsyncContextManager[T]],
) -> Callable[Concatenate[Blocking[WrappedT], P], AbstractContextManager[T]]:
    """Wraps a method for `async with` as a method for `with`."""

    @wraps(method)
    def blocking(self: Blocking[WrappedT], /, *args: P.args, **kwargs: P.kwargs) -> AbstractContextManager[T]:
        return entered(self._portal, method(self._wrapped, *args, **kwargs))

    return blocking


def stream(
    method: Callable[Concatenate[WrappedT, P], AsyncIterator[T]],
) -> Callable[Concatenate[Blocking[WrappedT], P], Generator[T, None, None]]:
    """Wraps a method for `async for` as a method for `for`."""

    @wraps(method)
    def blocking(self: Blocking[WrappedT], /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return iterate(self._portal, method(self._wrapped, *args, **kwargs))

    return blocking


def iterate(through: Portal, values: AsyncIterator[T]) -> Generator[T, None, None]:
    """Yields the values of an asynchronous iterator."""

    # An interrupted step may still be running when the iterator is closed.
    step = asyncio.Lock()

    async def next_value() -> tuple[T, ...]:
        """Returns a tuple with the next value, or an empty tuple at the end."""
        async with step:
            try:
                return (await anext(values),)
            except StopAsyncIteration:
                return ()

    async def close(generator: AsyncGenerator[T, None]) -> None:
        async with step:
            await generator.aclose()

    try:
        while result := through.run(next_value()):
            yield result[0]
    finally:
        if isinstance(values, AsyncGenerator):
            through.run(close(values), ends=True)


@contextmanager
def entered(through: Portal, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
    """Enters an asynchronous context manager for the duration of the block.

    The same task enters and exits it, because scopes such as a lock's belong to a task. An exception from the block
    takes precedence over errors during exit.
    """
    holder = _ContextHolder(manager)
    value = through.run(holder.enter())
    try:
        yield value
    except BaseException as error:
        traceback = error.__traceback__
        # This thread's interrupts must not reach the loop thread, and a future does not accept StopIteration.
        is_plain = isinstance(error, Exception) and not isinstance(error, StopIteration)
        forwarded_error = error if is_plain else asyncio.CancelledError()
        through.run(holder.leave(forwarded_error), ends=True)
        error.__traceback__ = traceback
        raise
    through.run(holder.leave(None), ends=True)


class _ContextHolder(Generic[T]):
    """An asynchronous context held open by a dedicated task."""

    def __init__(self, manager: AbstractAsyncContextManager[T]) -> None:
        self._manager = manager

    async def enter(self) -> T:
        loop = asyncio.get_running_loop()
        self._value: asyncio.Future[T] = loop.create_future()
        self._block_ended: asyncio.Future[None] = loop.create_future()
        self._task = asyncio.create_task(self._hold_open(), name="orrery-client-scope")
        # Mark the exception as retrieved: the block raises it, and the process may exit before `leave` runs.
        self._task.add_done_callback(lambda task: task.cancelled() or task.exception())
        try:
            await asyncio.wait((self._task, self._value), return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self._task.cancel()
            raise
        if not self._value.done():
            self._task.result()  # Raises the error that prevented entering the context.
        return self._value.result()

    async def leave(self, error: BaseException | None) -> None:
        if not self._block_ended.done():
            if error is None:
                self._block_ended.set_result(None)
            else:
                self._block_ended.set_exception(error)
        await asyncio.wait((self._task,))
        if error is None:
            self._task.result()

    async def _hold_open(self) -> None:
        async with self._manager as value:
            self._value.set_result(value)
            await self._block_ended
