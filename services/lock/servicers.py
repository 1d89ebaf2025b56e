"""The gRPC services `orrery.lock.v1.Locks` and `orrery.lock.v1.Elections`."""

import asyncio
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, NoReturn, TypeAlias

from google.protobuf.message import Message
from grpc import StatusCode, aio

from cluster.clients.kv import KvClient, KvError
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from cluster.pipeline.grpc_request import report_stream_error
from net.rpc.servicers import Behavior
from runtime.tasks import wait_for_event
from services.lock import unary
from services.lock.holds import LockServiceContext
from services.lock.inspection import LockAdmin
from services.lock.limits import LockRequestError, to_request_error
from services.lock.records import check_name
from services.lock.session import Session as LockSession
from services.lock.session import open_session
from services.lock.store import read_leader
from services.lock.view import LockQueueCaches

if TYPE_CHECKING:
    from cluster.users.access import Principal

CallContext: TypeAlias = "aio.ServicerContext[Message, Message]"

OPEN_S_MAX = 10.0


def map_errors_to_status(method: Callable[..., Awaitable[object]]) -> Behavior:
    """Wraps a unary method so that LockRequestError and KvError become gRPC statuses.

    A method with the parameter `client` also receives the caller, which is None in a cluster without users.
    """
    takes_client = "client" in inspect.signature(method).parameters

    async def wrapper(request: Message, context: CallContext) -> object:
        try:
            if takes_client:
                return await method(request, client=_client_of(context))
            return await method(request)
        except (LockRequestError, KvError) as error:
            await _abort_call(context, error)

    return wrapper


def _client_of(context: CallContext) -> "Principal | None":
    return getattr(context, "principal", None)


async def _abort_call(context: CallContext, error: LockRequestError | KvError) -> NoReturn:
    refused = to_request_error(error)
    await context.abort(refused.code, refused.message)


class LockServicer:
    """The lock service's gRPC servicer for client sessions and administrative calls."""

    def __init__(self, kv: KvClient, context: LockServiceContext, inspection: LockAdmin, *, sessions_max: int) -> None:
        self._kv = kv
        self._context = context
        self._sessions_max = sessions_max
        self._sessions: dict[LockSession, None] = {}
        self._none_left = asyncio.Event()
        self._none_left.set()
        self._is_draining = False
        self.inspect = inspection.inspect
        self.list = inspection.list_locks
        self.force_release = inspection.force_release
        self.list_forced_releases = inspection.list_forced_releases

    async def session(
        self, request_iterator: AsyncIterator[pb.SessionRequest], context: CallContext
    ) -> AsyncGenerator[pb.SessionResponse, None]:
        try:
            async with aclosing(self._serve_session(request_iterator, _client_of(context), context)) as responses:
                async for response in responses:
                    yield response
        except (LockRequestError, KvError) as error:
            await _abort_call(context, error)

    async def _serve_session(
        self,
        requests: AsyncIterator[pb.SessionRequest],
        client: "Principal | None",
        stream: "CallContext | None" = None,
    ) -> AsyncGenerator[pb.SessionResponse, None]:
        """Serves one session. Raises LockRequestError or KvError if the session cannot be opened.

        `stream` is the client's call, or None for a unary call, which reports errors in its status.
        """
        session = await self._open_session(requests, client)
        if stream is not None:
            session.on_error = partial(report_stream_error, stream, action="write")
        self._sessions[session] = None
        self._none_left.clear()
        reader = asyncio.create_task(session.run(requests), name="session")
        outbox = session.outbox
        try:
            while (response := await outbox.get()) is not None:
                yield response
        finally:
            # Clean up before any await, because the call may be cancelled again.
            del self._sessions[session]
            if not self._sessions:
                self._none_left.set()
            reader.cancel()
            await asyncio.gather(reader, return_exceptions=True)
        error = None if reader.cancelled() else reader.exception()
        if error is not None:
            raise error

    async def acquire(self, request: pb.AcquireRequest, client: "Principal | None") -> pb.AcquireResponse:
        return await unary.acquire(self._kv, partial(self._serve_session, client=client), request)

    async def renew(self, request: pb.SessionReference, client: "Principal | None") -> pb.Opened:
        return await unary.renew(self._kv, request, client)

    async def end(self, request: pb.SessionReference, client: "Principal | None") -> pb.Released:
        return await unary.end_session(self._kv, request, client)

    async def catch_up(self) -> None:
        """Applies an advance of the clock to all sessions."""
        await asyncio.gather(*(session.catch_up() for session in self._sessions))

    async def drain(self, within_s: float) -> None:
        """Asks all clients to move to another process, and closes the streams that remain after `within_s`."""
        self._is_draining = True
        for session in self._sessions:
            session.drain()
        if not await wait_for_event(self._none_left, within_s):
            for session in self._sessions:
                session.outbox.close()

    async def _open_session(
        self, requests: AsyncIterator[pb.SessionRequest], client: "Principal | None"
    ) -> LockSession:
        if self._is_draining:
            raise LockRequestError(StatusCode.UNAVAILABLE, "this process is about to stop")
        if len(self._sessions) >= self._sessions_max:
            raise LockRequestError(
                StatusCode.RESOURCE_EXHAUSTED, f"this process has reached its limit of {self._sessions_max} sessions"
            )
        try:
            async with asyncio.timeout(OPEN_S_MAX):
                first = await anext(requests, None)
        except TimeoutError:
            raise LockRequestError(
                StatusCode.DEADLINE_EXCEEDED, f"no open request was received within {OPEN_S_MAX:.0f} s"
            ) from None
        if first is None or first.WhichOneof("action") != "open":
            raise LockRequestError(StatusCode.INVALID_ARGUMENT, "the first request of a session must be open")
        state = await open_session(self._kv, first.open, client)
        return LockSession(self._kv, self._context, state, client)


class ElectionServicer:
    """Reports election leaders. Candidates campaign through a session instead."""

    def __init__(self, kv: KvClient, views: LockQueueCaches, *, observers_max: int) -> None:
        self._kv = kv
        self._views = views
        self._observers_max = observers_max
        self._slots: dict[_LeaderUpdateSlot, None] = {}

    def stop(self) -> None:
        """Ends all observe streams, so that clients reconnect to another process."""
        for slot in self._slots:
            slot.stop()

    async def observe(self, request: pb.LeaderRequest, context: CallContext) -> AsyncIterator[pb.Leadership]:
        try:
            check_name(request.name)
            if len(self._slots) >= self._observers_max:
                raise LockRequestError(
                    StatusCode.RESOURCE_EXHAUSTED, f"the limit of {self._observers_max} observers is reached"
                )
        except LockRequestError as refused:
            await _abort_call(context, refused)
        slot = _LeaderUpdateSlot()
        view = self._views.get_or_create(request.name)
        self._slots[slot] = None
        view.add_observer(slot)
        try:
            while (leadership := await slot.next_update()) is not None:
                yield leadership
        finally:
            view.remove_observer(slot)
            del self._slots[slot]
        await context.abort(StatusCode.UNAVAILABLE, "this process is about to stop")

    async def leader(self, request: pb.LeaderRequest) -> pb.Leadership:
        check_name(request.name)
        leader = await read_leader(self._kv, request.name)
        if leader is None:
            raise LockRequestError(StatusCode.NOT_FOUND, f"election {request.name!r} has no leader")
        return _leader_to_proto(leader)


def _leader_to_proto(pair: KeyValue) -> pb.Leadership:
    return pb.Leadership(key=pair.key, token=pair.create_revision, value=pair.value, revision=pair.mod_revision)


class _LeaderUpdateSlot:
    """The undelivered leader update for one election observer. A newer update replaces it."""

    def __init__(self) -> None:
        self._update: pb.Leadership | None = None
        self._changed = asyncio.Event()
        self._is_stopped = False

    def on_leader_changed(self, head: KeyValue | None) -> None:
        self._update = _leader_to_proto(head) if head is not None else pb.Leadership()
        self._changed.set()

    def stop(self) -> None:
        self._is_stopped = True
        self._changed.set()

    async def next_update(self) -> pb.Leadership | None:
        """Waits for the next update. Returns None once stopped."""
        while self._update is None:
            if self._is_stopped:
                return None
            self._changed.clear()
            await self._changed.wait()
        update, self._update = self._update, None
        return update
