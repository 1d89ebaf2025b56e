"""Keeps a lock session alive across streams, and tracks the locks that it holds.

When a stream breaks, the client connects to another process and resends its state: held locks (by token), pending
acquisitions and pending releases. All these requests are idempotent.

The client considers the session expired if it was not renewed within its TTL, measured from when the last successful
renewal was sent. The service waits longer than that.
"""

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

import grpc
import grpc.aio

from cluster.clients.lock.grant import Grant, LockRefused, LockUnavailable, NotGranted
from cluster.discovery.failover import FailoverList
from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from cluster.pb.orrery.lock.v1.lock_pb2_grpc import ElectionsStub, LocksStub
from net.resilience import Backoff
from net.rpc.grpc.status import CODES
from runtime import Clock, Randomness
from runtime.tasks import wait_for_event

if TYPE_CHECKING:
    from cluster.pb.orrery.lock.v1.lock_pb2_grpc import ElectionsAsyncStub, LocksAsyncStub

RENEWALS_PER_TTL = 3
RESPONSE_TIMEOUT_S = 5.0
"""The timeout in seconds for opening or renewing a lock session."""
BACKOFF = Backoff(base_delay_s=0.05, delay_s_max=1.0)
RETRY_PAUSE_S = 0.3
"""The pause in seconds before retrying a request that failed because the server could not reach kv."""
TIME_STEP_S = 0.01
"""The resolution of the session expiry timer in seconds."""
CLOSE_S_MAX = 2.0
_RETRY_CODES = frozenset({grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.ABORTED})
_FATAL = frozenset({grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.PERMISSION_DENIED})
"""The status codes that fail a session open without failover, because every process would return them."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LockStubs:
    """The gRPC stubs for one process of the lock service."""

    locks: "LocksAsyncStub"
    elections: "ElectionsAsyncStub"

    @staticmethod
    def from_channel(channel: grpc.aio.Channel) -> "LockStubs":
        return LockStubs(LocksStub(channel), ElectionsStub(channel))


@dataclass(eq=False, slots=True)
class Acquisition:
    """A requested lock: pending until `grant` is set, and held from then on."""

    request: pb.Acquire
    deadline_s: float | None
    done: "asyncio.Future[Grant]"
    grant: Grant | None = None


@dataclass(eq=False, slots=True)
class PendingRelease:
    """A release that is waiting for its response."""

    request: pb.Release
    done: "asyncio.Future[None]"


class SessionManager:
    """Maintains a session, and opens a new one when it expires. Requires `run` to be running."""

    def __init__(self, roster: FailoverList[LockStubs], terms: pb.Open, *, clock: Clock, random: Randomness) -> None:
        self._roster = roster
        self._open_request = terms
        self._clock = clock
        self._random = random
        self._request_ids = itertools.count(1)
        self._hold_ids = itertools.count(1)
        self._acquisitions: dict[int, Acquisition] = {}
        self._releases: dict[int, PendingRelease] = {}
        self._handlers: dict[int, Callable[[pb.SessionResponse], None]] = {}
        """Response handlers for the current stream, by request ID."""
        self._outgoing: deque[pb.SessionRequest] = deque()
        self._changed = asyncio.Event()
        self._is_streaming = False
        """Whether a stream has opened the session. Until then, requests stay pending and are not sent."""
        self._is_closed = False
        self._fatal: BaseException | None = None
        """The error with which all requests fail after the client was closed or has failed permanently."""
        self.session_id = 0
        """The ID of the current lock session; 0 if there is none."""
        self._ttl_s = float(terms.ttl_s)
        self._valid_until_s = 0.0

    @property
    def is_live(self) -> bool:
        """Whether the session was renewed in time, according to the client's clock."""
        return self.session_id != 0 and self._clock.monotonic_s() < self._valid_until_s

    # ---- public operations

    async def acquire(self, request: pb.Acquire, wait_s: float | None) -> Grant:
        """Returns when the lock is granted. Raises NotGranted, LockRefused, LockUnavailable."""
        deadline_s = None if wait_s is None else self._clock.monotonic_s() + wait_s
        if self._releases:
            timeout_s = None if wait_s is None else wait_s + RESPONSE_TIMEOUT_S
            await self._wait_for_releases(request.name, timeout_s)
        while True:
            request.hold_id = next(self._hold_ids)
            acquisition = Acquisition(request, deadline_s, asyncio.get_running_loop().create_future())
            self._acquisitions[request.hold_id] = acquisition
            self._send_acquire(acquisition)
            try:
                return await self._wait_for_grant(acquisition)
            except LockUnavailable:
                # The service could not reach kv. Retry with a new hold ID: the old hold may be removed at any time.
                is_late = deadline_s is not None and self._clock.monotonic_s() + RETRY_PAUSE_S >= deadline_s
                if is_late or self._fatal is not None:
                    raise
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _wait_for_releases(self, name: str, timeout_s: float | None) -> None:
        """Waits for releases of the same lock. Otherwise a new hold would join the grant that is being released.

        Raises LockUnavailable. Found by `orrery sim run --scenario lock --seed 14`.
        """
        try:
            async with asyncio.timeout(timeout_s):
                for pending in tuple(self._releases.values()):
                    if pending.request.name == name and not pending.request.semaphore:
                        await asyncio.shield(pending.done)
        except TimeoutError:
            raise LockUnavailable(f"timed out waiting for the previous release of {name!r}", definite=True) from None

    async def _wait_for_grant(self, acquisition: Acquisition) -> Grant:
        try:
            if acquisition.deadline_s is None:
                return await acquisition.done
            # The service enforces the deadline; this timeout covers an unreachable service.
            left_s = acquisition.deadline_s - self._clock.monotonic_s() + RESPONSE_TIMEOUT_S
            async with asyncio.timeout(left_s):
                return await acquisition.done
        except TimeoutError:
            self._start_release(acquisition)
            raise LockUnavailable(
                f"timed out waiting for a response for the lock {acquisition.request.name!r}", definite=False
            ) from None
        except asyncio.CancelledError:
            self._start_release(acquisition)
            raise
        finally:
            if acquisition.grant is None:
                self._acquisitions.pop(acquisition.request.hold_id, None)

    async def release(self, grant: Grant) -> None:
        """Releases a lock. Returns when it is released or the session has ended, so within the TTL."""
        acquisition = self._acquisitions.get(grant.hold_id)
        if acquisition is not None:
            # Shielded, so that the release completes even if the caller is cancelled.
            await asyncio.shield(self._start_release(acquisition).done)

    async def proclaim(self, grant: Grant, value: bytes) -> None:
        """Publishes a new value as the leader of an election. Raises LockRefused, LockUnavailable."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def on_response(response: pb.SessionResponse) -> None:
            if done.done():
                return
            if response.HasField("refused"):
                done.set_exception(_error_from_rejection(response.refused))
            else:
                done.set_result(None)

        if not self._is_streaming:
            raise LockUnavailable("not connected to the lock service", definite=True)
        self._send(
            pb.SessionRequest(proclaim=pb.Proclaim(name=grant.name, token=grant.token, value=value)), on_response
        )
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                await done
        except TimeoutError:
            raise LockUnavailable("the lock service did not respond in time", definite=False) from None

    async def close(self) -> None:
        """Closes the session, which releases its locks."""
        self._is_closed = True
        if self._is_streaming:
            done = asyncio.Event()
            self._send(pb.SessionRequest(close=pb.Close()), lambda response: done.set())
            await wait_for_event(done, CLOSE_S_MAX)
        reason = "the client was closed"
        self._fail_permanently(LockUnavailable(reason, definite=False), reason)

    # ---- streams

    async def run(self) -> None:
        """Keeps a stream to the lock service open while a session or request needs it, until the client closes."""
        failures = 0
        async with asyncio.TaskGroup() as group:
            group.create_task(self._expiry_loop(), name="lock-session-time")
            while not self._is_closed:
                while not self._acquisitions and not self._releases and not self.session_id:
                    self._changed.clear()
                    await self._changed.wait()
                member = await self._roster.wait_for_member()
                try:
                    await self._run_stream(member.stubs.locks)
                    failures = 0
                except TimeoutError:
                    _log.debug("a process of the lock service did not respond")
                except grpc.aio.AioRpcError as error:
                    if error.code() is grpc.StatusCode.NOT_FOUND:
                        self._on_session_ended(error.details() or "the service no longer has the session")
                        continue
                    if error.code() in _FATAL:
                        refused = LockRefused(error.code(), error.details() or "")
                        self._fail_permanently(refused, str(refused))
                        continue
                self._roster.fail_over(member)
                await asyncio.sleep(BACKOFF.delay_s(failures, self._random))
                failures += 1

    def on_run_done(self, task: "asyncio.Task[None]") -> None:
        """Handles the end of `run`. If it failed, passes the error to all waiters, which would otherwise hang."""
        if task.cancelled():
            return
        error = task.exception()
        if error is not None:
            self._fail_permanently(error, f"the client failed: {error!r}")

    async def _run_stream(self, stub: "LocksAsyncStub") -> None:
        """Serves one stream until it ends. Raises AioRpcError, or TimeoutError if nothing is received in time."""
        call = stub.Session()
        tasks: list[asyncio.Task[None]] = []
        resumed_id = self.session_id
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                sent_s = self._clock.monotonic_s()
                open_request = pb.Open(session_id=resumed_id) if resumed_id else self._open_request
                await call.write(pb.SessionRequest(open=open_request))
                first = await call.read()
            if not isinstance(first, pb.SessionResponse) or not first.HasField("opened"):
                return
            if self.session_id != resumed_id:
                # The session expired locally while it was being resumed. Its locks were reported lost and stay lost.
                # Found by `orrery sim run --scenario lock --seed 49`.
                return
            self.session_id = first.opened.session_id
            self._ttl_s = float(first.opened.ttl_s)
            self._valid_until_s = sent_s + self._ttl_s
            self._resend_pending()
            tasks.append(asyncio.create_task(self._write_requests(call), name="lock-session-writer"))
            tasks.append(asyncio.create_task(self._keep_alive_loop(), name="lock-session-renewer"))
            renewal_interval_s = self._ttl_s / RENEWALS_PER_TTL
            response_timeout_s = min(RESPONSE_TIMEOUT_S, self._ttl_s / 3)
            silence_s = response_timeout_s + renewal_interval_s
            loop = asyncio.get_running_loop()
            async with asyncio.timeout(None) as timeout:
                while self.session_id:
                    timeout.reschedule(loop.time() + silence_s)
                    response = await call.read()
                    if not isinstance(response, pb.SessionResponse) or response.HasField("draining"):
                        return
                    self._handle_response(response)
        finally:
            self._is_streaming = False
            self._handlers.clear()
            call.cancel()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _resend_pending(self) -> None:
        self._outgoing.clear()
        self._handlers.clear()
        self._is_streaming = True
        for pending in tuple(self._releases.values()):
            self._send_release(pending)
        for acquisition in tuple(self._acquisitions.values()):
            self._send_acquire(acquisition)

    async def _write_requests(self, call: "grpc.aio.StreamStreamCall[pb.SessionRequest, pb.SessionResponse]") -> None:
        while True:
            while self._outgoing:
                await call.write(self._outgoing.popleft())
            self._changed.clear()
            await self._changed.wait()

    async def _keep_alive_loop(self) -> None:
        while True:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            sent_s = self._clock.monotonic_s()

            def on_response(response: pb.SessionResponse, sent_s: float = sent_s) -> None:
                if response.HasField("kept_alive"):
                    self._valid_until_s = max(self._valid_until_s, sent_s + self._ttl_s)

            self._send(pb.SessionRequest(keep_alive=pb.KeepAlive()), on_response)

    async def _expiry_loop(self) -> None:
        """Expires the session locally if it was not renewed in time."""
        while True:
            left_s = self._valid_until_s - self._clock.monotonic_s()
            if self.session_id and left_s <= 0:
                self._on_session_ended("it was not renewed in time")
            if self.session_id:
                # Sleep for a minimum time: a nanosecond left on this clock may be zero on the event loop's clock.
                await asyncio.sleep(max(left_s, TIME_STEP_S))
            else:
                await asyncio.sleep(self._ttl_s / 10)

    # ---- requests and responses

    def _send(self, request: pb.SessionRequest, handler: Callable[[pb.SessionResponse], None]) -> None:
        request.id = next(self._request_ids)
        self._handlers[request.id] = handler
        self._outgoing.append(request)
        self._changed.set()

    def _send_acquire(self, acquisition: Acquisition) -> None:
        if self._fatal is not None:
            _fail_future(acquisition.done, self._fatal)
            return
        if self._acquisitions.get(acquisition.request.hold_id) is not acquisition:
            return  # Abandoned since it was last sent.
        if not self._is_streaming:
            self._changed.set()
            return
        request = acquisition.request
        if acquisition.grant is not None:
            request.held_token = acquisition.grant.token
        elif acquisition.deadline_s is not None:
            left_s = acquisition.deadline_s - self._clock.monotonic_s()
            request.wait_ms_max = max(0, int(left_s * 1000))
        self._send(
            pb.SessionRequest(acquire=request), lambda response: self._on_acquire_response(acquisition, response)
        )

    def _on_acquire_response(self, acquisition: Acquisition, response: pb.SessionResponse) -> None:
        if self._acquisitions.get(acquisition.request.hold_id) is not acquisition:
            return  # Abandoned; a release is in flight.
        if response.HasField("granted"):
            if acquisition.grant is None:
                self._on_granted(acquisition, response.granted)
        elif acquisition.grant is None:
            _fail_future(acquisition.done, _error_from_rejection(response.refused))
        elif CODES.get(response.refused.code) is grpc.StatusCode.UNAVAILABLE:
            # The lock is presumably still held, but no process is watching it.
            asyncio.get_running_loop().call_later(RETRY_PAUSE_S, self._send_acquire, acquisition)
        else:
            self._on_lock_lost(acquisition, response.refused.message)

    def _on_granted(self, acquisition: Acquisition, granted: pb.Granted) -> None:
        name = acquisition.request.name
        hold_id = acquisition.request.hold_id
        grant = Grant(name, granted.token, granted.oldest_token, granted.key, hold_id, lambda: self.is_live)
        acquisition.grant = grant
        if acquisition.done.done():  # The caller no longer waits for the grant.
            self._start_release(acquisition)
        else:
            acquisition.done.set_result(grant)

    def _start_release(self, acquisition: Acquisition) -> PendingRelease:
        """Releases a lock, or stops waiting for it."""
        request = acquisition.request
        self._acquisitions.pop(request.hold_id, None)
        release = pb.Release(name=request.name, hold_id=request.hold_id, semaphore=request.HasField("semaphore"))
        pending = PendingRelease(release, asyncio.get_running_loop().create_future())
        if not self.session_id:
            # The request was never sent, or the session has ended and released everything.
            pending.done.set_result(None)
            return pending
        self._releases[request.hold_id] = pending
        self._send_release(pending)
        return pending

    def _send_release(self, pending: PendingRelease) -> None:
        if self._is_streaming and self._releases.get(pending.request.hold_id) is pending:
            request = pb.SessionRequest(release=pending.request)
            self._send(request, lambda response: self._on_release_response(pending, response))

    def _on_release_response(self, pending: PendingRelease, response: pb.SessionResponse) -> None:
        if response.HasField("refused") and CODES.get(response.refused.code) in _RETRY_CODES:
            asyncio.get_running_loop().call_later(RETRY_PAUSE_S, self._send_release, pending)
        else:
            # Any other rejection means that the lock was no longer held.
            self._complete_release(pending)

    def _complete_release(self, pending: PendingRelease) -> None:
        self._releases.pop(pending.request.hold_id, None)
        if not pending.done.done():
            pending.done.set_result(None)

    def _handle_response(self, response: pb.SessionResponse) -> None:
        handler = self._handlers.pop(response.id, None)
        if handler is not None:
            handler(response)
        elif response.HasField("lost"):
            lost = response.lost
            acquisition = self._acquisitions.get(lost.hold_id)
            if acquisition is not None and acquisition.grant is not None and acquisition.grant.token == lost.token:
                self._on_lock_lost(acquisition, lost.detail)
        elif response.HasField("session_lost"):
            self._on_session_ended(response.session_lost.detail)

    def _on_lock_lost(self, acquisition: Acquisition, reason: str) -> None:
        """Marks a lock as lost, and still releases it, because its queue entry may remain in kv."""
        self._start_release(acquisition)
        if acquisition.grant is not None:
            acquisition.grant.mark_lost(reason)

    def _on_session_ended(self, reason: str) -> None:
        """Marks all held locks as lost. Pending acquisitions are resent in the next session."""
        self.session_id = 0
        self._is_streaming = False
        for pending in tuple(self._releases.values()):
            self._complete_release(pending)
        for hold_id, acquisition in tuple(self._acquisitions.items()):
            if acquisition.grant is not None:
                del self._acquisitions[hold_id]
                acquisition.grant.mark_lost(f"the session is over: {reason}")

    def _fail_permanently(self, error: BaseException, reason: str) -> None:
        """Shuts the client down: all locks are lost, and all pending and future requests fail with `error`."""
        self._fatal = error
        self._on_session_ended(reason)
        for acquisition in self._acquisitions.values():
            _fail_future(acquisition.done, error)
        self._acquisitions.clear()


def _fail_future(done: "asyncio.Future[Grant]", error: BaseException) -> None:
    if not done.done():
        done.set_exception(error)
        # Mark the exception as retrieved, because there may be no waiter left.
        done.exception()


def _error_from_rejection(refused: pb.Refused) -> Exception:
    code = CODES.get(refused.code, grpc.StatusCode.UNKNOWN)
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return NotGranted(refused.message)
    if code in _RETRY_CODES:
        return LockUnavailable(refused.message, definite=refused.definite)
    return LockRefused(code, refused.message)
