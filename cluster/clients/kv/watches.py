"""Multiplexes watches on one stream. If the member fails, they resume on another member without losing events.

A hung or partitioned member sends neither events nor an error, so the client requests progress every second. A member
that is building a large revision does not respond either, and would have to start again after a failover. The client
therefore probes a silent member with a second stream, and fails over only if the probe fails.
"""

import asyncio
import contextlib
import itertools
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, TypeAlias

import grpc
import grpc.aio

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from runtime.timers import aligned_delay_s

if TYPE_CHECKING:
    from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import WatchAsyncStub

PROGRESS_S = 1.0
PROBE_TIMEOUT_S = 1.0
"""Seconds in which a silent member must respond to a probe. It doubles while streams fail without making progress."""
PAUSE_S = 0.1
REQUIRE_LEADER = (("hasleader", "true"),)
"""The gRPC metadata that makes a kv member close a watch stream when the member loses its leader."""


class WatchListener(Protocol):
    """Receives the events of a watch."""

    def on_events(self, events: Sequence[Event], revision: int) -> None:
        """Receives watch events in order. After this call, all events up to `revision` have been delivered."""

    def on_gap(self) -> None:
        """Called when the watch has ended because its events were compacted or the member rejected it. The listener
        must read the range again.
        """


OnProgress: TypeAlias = Callable[[int], None]
"""A callback that receives a revision: kv is reachable, and all events up to that revision have been delivered."""


@dataclass(slots=True, eq=False)
class Watch:
    """A subscription to changes in a key range. Cancel it when it is no longer needed."""

    _watches: "WatchMultiplexer"
    id: int
    key: bytes
    range_end: bytes
    next_revision: int
    """The first revision that has not been delivered yet."""
    listener: WatchListener
    on_progress: OnProgress | None
    is_made: bool = False
    """Whether the watch was created on the current stream. Progress notifications apply to it only then."""
    allows_fragments: bool = False
    """Whether kv may split a revision that exceeds the size limit of a response."""
    fragments: list[Event] = field(default_factory=list)
    """The events of a split response, until its last fragment arrives."""

    def cancel(self) -> None:
        """Cancels the watch. Idempotent."""
        self._watches.remove(self)

    def create_request(self) -> pb.WatchRequest:
        """Returns the request that creates the watch on a stream.

        The watch starts one revision early, and duplicate events are dropped. etcd sends no progress notifications
        while any watch on the stream starts at a future revision, so an idle kv would appear unresponsive.
        """
        start = max(self.next_revision - 1, 1) if self.next_revision else 0
        return pb.WatchRequest(
            create_request=pb.WatchCreateRequest(
                key=self.key,
                range_end=self.range_end,
                start_revision=start,
                watch_id=self.id,
                fragment=self.allows_fragments,
            )
        )


class WatchMultiplexer:
    """Multiplexes the kv watches of a process onto one stream. `run` must be running."""

    def __init__(self, stub: Callable[[], "WatchAsyncStub | None"], leave: Callable[[], None]) -> None:
        """Creates the multiplexer. `stub` returns the current kv member's stub or None; `leave` fails over."""
        self._stub = stub
        self._fail_over = leave
        self._watch_ids = itertools.count(1)
        self._watches: dict[int, Watch] = {}
        self._outgoing: deque[pb.WatchRequest] = deque()
        self._changed = asyncio.Event()
        self.is_streaming = False
        """Whether a Watch stream is open, so that added and cancelled watches must be sent on it."""
        self._is_silent = False
        """Whether the stream has had no response since the last periodic progress request."""
        self._probe_timeout_s = PROBE_TIMEOUT_S

    def add(
        self,
        key: bytes,
        range_end: bytes,
        revision: int,
        listener: WatchListener,
        on_progress: OnProgress | None = None,
        *,
        allows_fragments: bool = False,
    ) -> Watch:
        watch = Watch(self, next(self._watch_ids), key, range_end, revision, listener, on_progress)
        watch.allows_fragments = allows_fragments
        self._watches[watch.id] = watch
        self._send(watch.create_request())
        return watch

    def remove(self, watch: Watch) -> None:
        if self._watches.pop(watch.id, None) is not None:
            self._send(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=watch.id)))

    def request_progress(self) -> None:
        """Requests a progress notification, unless such a request is already queued."""
        if not self._watches:
            return
        is_queued = self._outgoing and self._outgoing[-1].HasField("progress_request")
        if not is_queued:
            self._send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))

    def _send(self, request: pb.WatchRequest) -> None:
        if self.is_streaming:
            self._outgoing.append(request)
        self._changed.set()

    async def run(self) -> None:
        while True:
            while not self._watches:
                self._changed.clear()
                await self._changed.wait()
            stub = self._stub()
            if stub is None:
                await asyncio.sleep(PAUSE_S)
                continue
            with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError):
                await self._run_stream(stub)
            if not self._watches or self._stub() is not stub:
                continue
            self._fail_over()
            await asyncio.sleep(PAUSE_S)

    async def _run_stream(self, stub: "WatchAsyncStub") -> None:
        """Serves one stream until it fails or ends, or the current member changes.

        Raises AioRpcError, or TimeoutError if the member does not respond in time.
        """
        call = stub.Watch(metadata=REQUIRE_LEADER)
        self._outgoing.clear()
        for watch in self._watches.values():
            watch.is_made = False
            watch.fragments.clear()
        self._outgoing.extend(watch.create_request() for watch in self._watches.values())
        self.is_streaming = True
        self._is_silent = False
        timeout = asyncio.timeout(None)
        self._changed.set()
        tasks = [
            asyncio.create_task(self._write_requests(call), name="watch-writer"),
            asyncio.create_task(self._monitor_stream(stub, timeout), name="watch-progress"),
        ]
        try:
            async with timeout:
                while True:
                    response = await call.read()
                    self._is_silent = False
                    if not isinstance(response, pb.WatchResponse) or not self._handle_response(response):
                        return
                    # A change of member would discard the fragments of a revision.
                    if self._stub() is not stub and not response.fragment:
                        return
        finally:
            self.is_streaming = False
            call.cancel()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _write_requests(self, call: "grpc.aio.StreamStreamCall[pb.WatchRequest, pb.WatchResponse]") -> None:
        while True:
            while self._outgoing:
                await call.write(self._outgoing.popleft())
            self._changed.clear()
            await self._changed.wait()

    async def _monitor_stream(self, stub: "WatchAsyncStub", timeout: asyncio.Timeout) -> None:
        """Requests progress periodically, and expires `timeout` if the stream is silent and a probe fails."""
        while True:
            await asyncio.sleep(aligned_delay_s(PROGRESS_S))
            if self._is_silent:
                is_usable = await self._probe(stub)
                if not is_usable and self._is_silent:
                    break
            self._is_silent = True
            self.request_progress()
        if any(watch.is_made for watch in self._watches.values()):
            self._probe_timeout_s *= 2
        timeout.reschedule(asyncio.get_running_loop().time())

    async def _probe(self, stub: "WatchAsyncStub") -> bool:
        """Returns whether the member responds, has a leader, and has the revisions that the watches have received."""
        watches = tuple(self._watches.values())
        if not watches:
            return False
        delivered_revision = max(watch.next_revision for watch in watches) - 1
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=watches[0].key))
        call = stub.Watch(iter((request,)), metadata=REQUIRE_LEADER, timeout=self._probe_timeout_s)
        try:
            response = await call.read()
        except grpc.aio.AioRpcError:
            return False
        finally:
            call.cancel()
        return isinstance(response, pb.WatchResponse) and response.header.revision >= delivered_revision

    def _handle_response(self, response: pb.WatchResponse) -> bool:
        """Dispatches a watch response. Returns False if the stream can no longer be used."""
        if response.watch_id < 0:  # The response concerns the whole stream.
            if response.canceled:
                return False
            self._handle_progress(response.header.revision)
            return True
        watch = self._watches.get(response.watch_id)
        if watch is None:
            return True
        if response.created:
            watch.is_made = True
            return True
        if response.canceled:
            del self._watches[watch.id]
            watch.listener.on_gap()
        elif response.fragment:
            watch.fragments.extend(response.events)
        elif response.events:
            events: Sequence[Event] = response.events
            if watch.fragments:
                events = [*watch.fragments, *events]
                watch.fragments.clear()
            if events[0].kv.mod_revision < watch.next_revision:
                events = [event for event in events if event.kv.mod_revision >= watch.next_revision]
            if events:
                last = events[-1].kv.mod_revision
                watch.next_revision = last + 1
                watch.listener.on_events(events, last)
        return True

    def _handle_progress(self, revision: int) -> None:
        """Records that all events up to `revision` were delivered, so that watches resume after it."""
        self._probe_timeout_s = PROBE_TIMEOUT_S
        for watch in tuple(self._watches.values()):
            if watch.is_made and revision >= watch.next_revision - 1:
                watch.next_revision = revision + 1
                if watch.on_progress is not None:
                    watch.on_progress(revision)
