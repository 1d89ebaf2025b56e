"""One Watch stream: its watchers, and its pending responses in the order in which they must be sent.

It does no I/O: the connection's owner feeds in requests, awaits `wait`, and writes what `poll` returns. A watcher's
`created` response precedes its events, because responses to requests are always sent first.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from grpc import StatusCode

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from services.kv.errors import COMPACTED, TOO_MANY_WATCHERS, EtcdError
from services.kv.mvcc.ranges import key_range
from services.kv.mvcc.responses import UNLIMITED, Part, Steps
from services.kv.mvcc.wire import WATCH_RESPONSE_EVENTS, encode_repeated
from services.kv.watch.events import EventBatch, LargeEvents, split_events
from services.kv.watch.hub import HistoryCompacted, WatchHub
from services.kv.watch.watcher import Watcher, WatcherSyncState, WatchOptions

NO_WATCH_ID = -1
"""The watch ID of responses that do not belong to one watcher."""
WATCHERS_PER_STREAM_MAX = 100_000
"""Maximum watchers per stream, so that a looping client cannot exhaust memory. etcd has no such limit."""
PENDING_RESPONSES_MAX = 128
"""Number of unsent responses above which no further requests should be read."""
EMPTY_RANGE = EtcdError(StatusCode.INVALID_ARGUMENT, "mvcc: watcher range is empty")
DUPLICATE_ID = EtcdError(StatusCode.ALREADY_EXISTS, "mvcc: duplicate watch ID provided on the WatchStream")


class PendingResponse(NamedTuple):
    """A watch response that is ready to be written to the client."""

    response: pb.WatchResponse
    events: Part
    """The serialized `events` field of the WatchResponse."""


class WatchStream:
    """The watchers of one gRPC Watch stream."""

    def __init__(self, hub: WatchHub, header: Callable[[int], pb.ResponseHeader], *, fragment_bytes: int) -> None:
        """Creates a stream. `header(revision)` builds headers; responses over `fragment_bytes` may be split."""
        self._hub = hub
        self._header = header
        self._fragment_bytes = fragment_bytes
        self._watchers: dict[int, Watcher] = {}
        self._next_id = 0
        self._control_responses: deque[pb.WatchResponse] = deque()
        self._ready: dict[Watcher, None] = {}
        """The watchers that may have events to send."""
        self._progress_requested = False
        """Whether a progress request awaits its response, which is sent once all watchers have caught up."""
        self.ended: EtcdError | None = None
        """The error with which the server closes the stream, once the pending responses are written."""
        self.denial_reason: Callable[[bytes, bytes | None], str] = lambda _low, _high: ""
        """Returns the reason why the client may not watch a key range, or an empty string if it may."""
        self.on_watcher_error: Callable[[EtcdError, bytes, bytes | None], None] = lambda _error, _low, _high: None
        """The callback that gets the error and the key range of each watcher that the server rejects or cancels."""
        self._has_work = asyncio.Event()
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()

    # ---- input

    def handle_request(self, request: pb.WatchRequest, *, simulates_compaction: bool = False) -> None:
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create_watcher(request.create_request, simulates_compaction)
        elif kind == "cancel_request":
            self._cancel_watcher(request.cancel_request.watch_id)
        elif kind == "progress_request" and self._watchers:
            self._progress_requested = True
            self._hub.on_revision[self._has_work.set] = None
            self._has_work.set()

    def wake(self, watcher: Watcher) -> None:
        self._ready[watcher] = None
        self._has_work.set()

    def send_progress_notifications(self) -> None:
        """Sends progress notifications to the watchers that requested them and have had no events since
        the last tick.
        """
        for watcher in self._watchers.values():
            if not watcher.interest.wants_progress:
                continue
            if watcher.is_quiet and self._is_caught_up(watcher):
                self._queue_response(self._new_response(watcher.id, self._hub.revision))
            watcher.is_quiet = True

    def cancel_denied_watchers(self) -> None:
        """Cancels the watchers whose key ranges the client may no longer read."""
        for watcher in list(self._watchers.values()):
            low = watcher.interest.low
            high = watcher.interest.high
            if reason := self.denial_reason(low, high):
                self.on_watcher_error(EtcdError(StatusCode.PERMISSION_DENIED, reason), low, high)
                self._cancel_watcher(watcher.id, reason)

    def cancel_all_as_compacted(self) -> None:
        """Cancels all watchers with the error after which clients read the keys again, instead of resuming."""
        for watcher in list(self._watchers.values()):
            self._queue_response(self._cancel_compacted(watcher, self._hub.revision))

    def end(self, reason: EtcdError) -> None:
        """Requests that the stream be closed with an error."""
        self.ended = reason
        self._has_work.set()

    def close(self) -> None:
        for watcher in self._watchers.values():
            self._hub.remove(watcher)
        self._watchers.clear()
        self._ready.clear()
        self._control_responses.clear()
        self._hub.on_revision.pop(self._has_work.set, None)

    async def wait_for_capacity(self) -> None:
        await self._has_capacity.wait()

    # ---- output

    async def wait(self) -> None:
        """Waits until `poll` may have responses."""
        await self._has_work.wait()

    def poll(self) -> Iterator[Steps[list[PendingResponse]]]:
        """Yields step generators that build the pending responses: control responses, then at most one event batch per
        watcher. To bound memory, the caller must write each item's responses before it takes the next item or polls
        again.
        """
        yield self._take_control_responses()
        ready, self._ready = self._ready, {}
        for watcher in ready:
            yield self._take_event_responses(watcher)
        may_report_progress = self._progress_requested and not self._ready
        if may_report_progress and all(map(self._is_caught_up, self._watchers.values())):
            self._progress_requested = False
            self._hub.on_revision.pop(self._has_work.set, None)
            if self._watchers:
                self._queue_response(self._new_response(NO_WATCH_ID, self._hub.revision))
                yield self._take_control_responses()
        if not self._ready and not self._control_responses:
            self._has_work.clear()

    # ---- internals

    def _take_control_responses(self) -> Steps[list[PendingResponse]]:
        responses = [PendingResponse(response, b"") for response in self._control_responses]
        self._control_responses.clear()
        self._has_capacity.set()
        yield from ()  # Makes this a step generator, like the other items of `poll`.
        return responses

    def _take_event_responses(self, watcher: Watcher) -> Steps[list[PendingResponse]]:
        if watcher.sync is WatcherSyncState.CLOSED:
            return []
        try:
            batch = yield from self._hub.next_batch(watcher)
        except HistoryCompacted:
            return [PendingResponse(self._cancel_compacted(watcher, self._hub.compact_revision), b"")]
        if batch.events and watcher.interest.simulates_compaction:
            # The client may have cancelled the watcher while the batch was being read.
            is_still_registered = self._watchers.get(watcher.id) is watcher
            if is_still_registered:
                return [PendingResponse(self._cancel_compacted(watcher, self._hub.revision), b"")]
        if watcher.sync is WatcherSyncState.BEHIND:
            self._ready[watcher] = None
        if not batch.events:
            return []
        watcher.is_quiet = False
        return (yield from self._event_responses(watcher, batch))

    def _is_caught_up(self, watcher: Watcher) -> bool:
        """Returns whether the watcher has taken all its events up to the current revision."""
        return (
            watcher.sync is WatcherSyncState.LIVE
            and not watcher.pending
            and not self._hub.is_mid_revision
            and self._hub.revision >= watcher.interest.start_revision
        )

    def _queue_response(self, response: pb.WatchResponse) -> None:
        self._control_responses.append(response)
        if len(self._control_responses) > PENDING_RESPONSES_MAX:
            self._has_capacity.clear()
        self._has_work.set()

    def _new_response(self, watch_id: int, revision: int) -> pb.WatchResponse:
        return pb.WatchResponse(header=self._header(revision), watch_id=watch_id)

    def _reject_create(self, error: EtcdError, low: bytes, high: bytes | None) -> None:
        self.on_watcher_error(error, low, high)
        response = self._new_response(NO_WATCH_ID, self._hub.revision)
        response.created = response.canceled = True
        response.cancel_reason = error.message
        self._queue_response(response)

    def _create_watcher(self, request: pb.WatchCreateRequest, simulates_compaction: bool) -> None:
        low, high = key_range(request.key or b"\0", request.range_end)
        if request.start_revision < 0:
            self._reject_create(COMPACTED, low, high)
            return
        if high is not None and low >= high:
            self._reject_create(EMPTY_RANGE, low, high)
            return
        if reason := self.denial_reason(low, high):
            self._reject_create(EtcdError(StatusCode.PERMISSION_DENIED, reason), low, high)
            return
        if len(self._watchers) >= WATCHERS_PER_STREAM_MAX:
            self._reject_create(TOO_MANY_WATCHERS, low, high)
            return
        watch_id = request.watch_id
        if watch_id == 0:
            while self._next_id in self._watchers:
                self._next_id += 1
            watch_id = self._next_id
            self._next_id += 1
        elif watch_id in self._watchers:
            self._reject_create(DUPLICATE_ID, low, high)
            return
        interest = WatchOptions(
            low,
            high,
            request.start_revision,
            wants_puts=pb.WatchCreateRequest.NOPUT not in request.filters,
            wants_deletes=pb.WatchCreateRequest.NODELETE not in request.filters,
            wants_previous=request.prev_kv,
            may_fragment=request.fragment,
            wants_progress=request.progress_notify,
            simulates_compaction=simulates_compaction,
        )
        watcher = self._watchers[watch_id] = Watcher(watch_id, interest, self.wake)
        self._hub.add(watcher)
        response = self._new_response(watch_id, self._hub.revision)
        response.created = True
        self._queue_response(response)
        if watcher.sync is WatcherSyncState.BEHIND:
            self.wake(watcher)

    def _cancel_watcher(self, watch_id: int, reason: str = "") -> None:
        watcher = self._watchers.pop(watch_id, None)
        if watcher is None:
            return
        self._hub.remove(watcher)
        self._ready.pop(watcher, None)
        response = self._new_response(watch_id, self._hub.revision)
        response.canceled = True
        response.cancel_reason = reason
        self._queue_response(response)

    def _cancel_compacted(self, watcher: Watcher, compact_revision: int) -> pb.WatchResponse:
        self.on_watcher_error(COMPACTED, watcher.interest.low, watcher.interest.high)
        del self._watchers[watcher.id]
        self._hub.remove(watcher)
        response = self._new_response(watcher.id, 0)  # revision 0, as in etcd
        response.canceled = True
        response.compact_revision = compact_revision
        return response

    def _event_responses(self, watcher: Watcher, batch: EventBatch) -> Steps[list[PendingResponse]]:
        """Converts a batch to one response, or to several fragments if it is large and the client allows that."""
        size_max = self._fragment_bytes if watcher.interest.may_fragment else UNLIMITED
        parts: list[Part]
        if isinstance(batch.events, LargeEvents):
            fragments = yield from batch.events.split(size_max)
            parts = list(fragments)
        elif sum(map(len, batch.events)) < size_max:
            parts = [encode_repeated(WATCH_RESPONSE_EVENTS, batch.events)]
        else:
            runs = yield from split_events(batch.events, map(len, batch.events), size_max)
            parts = [encode_repeated(WATCH_RESPONSE_EVENTS, run) for run, _ in runs]
        responses = []
        for number, events in enumerate(parts, 1):
            response = self._new_response(watcher.id, batch.revision)
            response.fragment = number < len(parts)
            responses.append(PendingResponse(response, events))
        return responses
