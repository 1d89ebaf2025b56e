"""Lock grants, handling of lost locks, and the errors of the lock client."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

import grpc

from cluster.clients.errors import ClientError, Refused, Unavailable
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import Compare


class LockError(ClientError):
    """The base of all errors of the lock client."""


class NotGranted(LockError):
    """The lock was not granted in time. The client neither holds it nor waits for it."""

    definite = True


class LockLost(LockError):
    """The lock was lost before it was released. Writes since then were unprotected unless they were fenced."""

    def __init__(self, name: str, token: int, reason: str) -> None:
        super().__init__(f"the grant {token} of {name!r} was lost: {reason}")
        self.name = name
        self.token = token
        self.reason = reason


class LockRefused(LockError, Refused):
    """The service rejected the request. A retry would fail in the same way."""

    definite = True

    def __init__(self, code: grpc.StatusCode, message: str) -> None:
        super().__init__(f"{code.name}: {message}")
        self.code = code
        self.message = message


class LockUnavailable(LockError, Unavailable):
    """No process of the service responded in time."""


@dataclass(eq=False)
class Grant:
    """A granted lock. It may be lost at any time, so fence writes with `guard` or `token`."""

    name: str
    token: int
    """The fencing token. It strictly increases from grant to grant of a lock."""
    oldest_token: int
    """The lowest fencing token that is still valid for the lock. For an exclusive lock it equals `token`."""
    key: bytes
    """The holder's key in the kv service. Its create revision is the fencing token."""
    hold_id: int
    _is_live: Callable[[], bool]
    reason: str = ""
    """The reason that the lock was lost; empty while it is held."""

    def __post_init__(self) -> None:
        self._lost = asyncio.Event()
        self._on_lost: list[Callable[[], None]] = []

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, as far as this client can know."""
        return not self._lost.is_set() and self._is_live()

    def guard(self) -> Compare:
        """Returns a comparison for a kv or etcd transaction that fails if the lock was lost."""
        return Compare(key=self.key, target=Compare.CREATE, result=Compare.EQUAL, create_revision=self.token)

    async def wait_lost(self) -> str:
        await self._lost.wait()
        return self.reason

    def on_lost(self, call: Callable[[], None]) -> None:
        """Registers the callback `call` to run when the lock is lost. Runs it at once if the lock is already lost."""
        if self._lost.is_set():
            call()
        else:
            self._on_lost.append(call)

    def clear_callbacks(self) -> None:
        self._on_lost.clear()

    def mark_lost(self, reason: str) -> None:
        """Marks the lock as lost and runs the loss callbacks. Applications must not call this method."""
        if self._lost.is_set():
            return
        self.reason = reason
        self._lost.set()
        calls, self._on_lost = self._on_lost, []
        for call in calls:
            call()


class GrantScope:
    """`async with GrantScope(grant):` cancels the block when the lock is lost, and raises LockLost from it.

    It works like asyncio.timeout. If `cancels` is false, the block runs to its end and LockLost is raised then.
    """

    def __init__(self, grant: Grant, *, cancels: bool) -> None:
        self._grant = grant
        self._cancels = cancels
        self._task: asyncio.Task[object] | None = None
        self._cancelling = 0
        """The number of cancellation requests that the task had when it entered the block."""
        self._has_cancelled = False
        """Whether this scope has cancelled the task because the lock was lost."""

    async def __aenter__(self) -> Self:
        self._task = asyncio.current_task()
        assert self._task is not None
        self._cancelling = self._task.cancelling()
        self._grant.on_lost(self._cancel_owner_task)
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._grant.clear_callbacks()
        task = self._task
        assert task is not None
        if self._has_cancelled:
            if not isinstance(error, asyncio.CancelledError):
                # The block ended before the cancellation was delivered. Absorb it, or it would hit later code.
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)
            if task.uncancel() > self._cancelling:
                # The task was also cancelled externally, which takes precedence.
                raise asyncio.CancelledError from error
        elif isinstance(error, asyncio.CancelledError):
            return  # An external cancellation propagates.
        if error is not None and not isinstance(error, asyncio.CancelledError):
            return  # The block's own exception takes precedence over LockLost.
        if self._grant.reason:
            raise LockLost(self._grant.name, self._grant.token, self._grant.reason) from error

    def _cancel_owner_task(self) -> None:
        if self._cancels and self._task is not None:
            self._has_cancelled = True
            self._task.cancel()
