"""Renews many leases on one stream, and fails over to another member if the stream fails.

Renewals are idempotent, so those without a response are resent on the next stream.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING

import grpc
import grpc.aio

from cluster.clients.kv.errors import KvUnavailable
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse

if TYPE_CHECKING:
    from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import LeaseAsyncStub

WAITING_MAX = 65_536
RESPONSE_TIMEOUT_S = 2.0
IDLE_S = 30.0
PAUSE_S = 0.1


class LeaseRenewer:
    """Renews all kv leases of a process. Its `run` method must be running."""

    def __init__(self, stub: Callable[[], "LeaseAsyncStub | None"], leave: Callable[[], None]) -> None:
        """Creates the renewer. `stub` returns the current kv member's stub or None; `leave` switches members."""
        self._stub = stub
        self._fail_over = leave
        self._waiting: dict[int, dict[asyncio.Future[int], None]] = {}
        """The waiting futures, by lease. Each caller has its own, so that cancelling one does not affect the others."""
        self._unsent: dict[int, None] = {}
        """The leases whose renewal has not been written to the current stream, in order."""
        self._changed = asyncio.Event()
        self._response_timeout: asyncio.Timeout | None = None
        """The timeout of the current read from the stream, or None while there is no stream."""
        self._is_idle = False
        """Whether `_response_timeout` currently times an idle stream rather than a pending renewal."""

    def __len__(self) -> int:
        return len(self._waiting)

    def renew(self, lease: int, within_s: float) -> "asyncio.Future[int]":
        """Returns a future of the lease's TTL in seconds, 0 if it does not exist. It raises KvUnavailable
        on timeout.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[int] = loop.create_future()
        waiting = self._waiting.get(lease)
        if waiting is None:
            if len(self._waiting) >= WAITING_MAX:
                message = "too many lease renewals are pending"
                future.set_exception(KvUnavailable(grpc.StatusCode.RESOURCE_EXHAUSTED, message, definite=True))
                return future
            timeout = self._response_timeout
            if not self._waiting and timeout is not None and not timeout.expired():
                # The stream was idle. It must now respond within the shorter timeout.
                timeout.reschedule(loop.time() + RESPONSE_TIMEOUT_S)
                self._is_idle = False
            waiting = self._waiting[lease] = {}
            self._unsent[lease] = None
            self._changed.set()
        waiting[future] = None
        timer = loop.call_later(within_s, _time_out_renewal, lease, future)
        future.add_done_callback(lambda _: self._remove_waiter(lease, future, timer))
        return future

    def _remove_waiter(self, lease: int, future: "asyncio.Future[int]", timer: asyncio.TimerHandle) -> None:
        timer.cancel()
        waiting = self._waiting.get(lease)
        if waiting is None or future not in waiting:
            return
        del waiting[future]
        if not waiting:
            del self._waiting[lease]
            self._unsent.pop(lease, None)

    async def run(self) -> None:
        while True:
            while not self._waiting:
                self._changed.clear()
                await self._changed.wait()
            stub = self._stub()
            if stub is None:
                await asyncio.sleep(PAUSE_S)
                continue
            self._unsent = dict.fromkeys(self._waiting)
            with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError):
                if await self._run_stream(stub):
                    continue
            if self._stub() is stub:
                self._fail_over()
                await asyncio.sleep(PAUSE_S)

    async def _run_stream(self, stub: "LeaseAsyncStub") -> bool:
        """Serves one stream until it ends. Returns True if it ended because it was idle or the member changed.

        Raises AioRpcError, or TimeoutError if the member does not respond in time.
        """
        call = stub.LeaseKeepAlive()
        writer = asyncio.create_task(self._write_requests(call), name="lease-writer")
        try:
            while True:
                self._is_idle = not self._waiting
                timeout_s = IDLE_S if self._is_idle else RESPONSE_TIMEOUT_S
                try:
                    async with asyncio.timeout(timeout_s) as self._response_timeout:
                        response = await call.read()
                except TimeoutError:
                    # A renewal that arrives just as the idle timeout expires does not indicate a failed member.
                    if self._waiting and not self._is_idle:
                        raise
                    return True
                if not isinstance(response, LeaseKeepAliveResponse):
                    return False
                for future in self._waiting.pop(response.ID, ()):
                    if not future.done():
                        future.set_result(response.TTL)
                if not self._waiting and self._stub() is not stub:
                    return True
        finally:
            self._response_timeout = None
            call.cancel()
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)

    async def _write_requests(
        self, call: "grpc.aio.StreamStreamCall[LeaseKeepAliveRequest, LeaseKeepAliveResponse]"
    ) -> None:
        while True:
            while self._unsent:
                lease = next(iter(self._unsent))
                del self._unsent[lease]
                await call.write(LeaseKeepAliveRequest(ID=lease))
            self._changed.clear()
            await self._changed.wait()


def _time_out_renewal(lease: int, future: "asyncio.Future[int]") -> None:
    if not future.done():
        message = f"kv did not renew the lease {lease:x} in time"
        future.set_exception(KvUnavailable(grpc.StatusCode.DEADLINE_EXCEEDED, message, definite=False))
