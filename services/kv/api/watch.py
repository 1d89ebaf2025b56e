"""etcdserverpb.Watch: streams of change events."""

import asyncio
from collections.abc import AsyncIterator, Callable

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import WatchRequest, WatchResponse
from cluster.pipeline.grpc_faults import choose_for_message
from cluster.pipeline.grpc_request import authorize_call, report_stream_error
from runtime import Randomness
from services.kv.api.request_context import Context, RequestContext, abort_with_error, principal_of
from services.kv.errors import NO_LEADER, STOPPED, EtcdError, RequestRejected
from services.kv.watch.hub import WatchHub
from services.kv.watch.stream import PendingResponse, WatchStream

PROGRESS_JITTER = 0.1
"""Jitter of progress notifications as a fraction of the interval, to desynchronize streams opened together."""
FRAGMENT_OVERHEAD_BYTES = 512 * 1024
"""The bytes added to the maximum request size to get the size at which etcd fragments watch responses."""


class WatchServicer:
    """Serves the Watch service of etcd."""

    def __init__(self, calls: RequestContext, hub: WatchHub, random: Randomness, *, progress_interval_s: float) -> None:
        self._calls = calls
        self._hub = hub
        self._random = random
        self._progress_interval_s = progress_interval_s
        self._streams: dict[WatchStream, None] = {}

    def stop(self) -> None:
        """Closes all streams, so that clients resume their watches on another member."""
        for stream in self._streams:
            stream.end(STOPPED)

    def cancel_all_as_compacted(self) -> None:
        for stream in self._streams:
            stream.cancel_all_as_compacted()

    async def watch(
        self, request_iterator: AsyncIterator[WatchRequest], context: Context
    ) -> AsyncIterator[WatchResponse | bytes]:
        try:
            required = self._calls.check_leader(context)
        except RequestRejected as refused:
            await abort_with_error(context, refused.refusal)
        stream = WatchStream(
            self._hub, self._calls.header, fragment_bytes=self._calls.limits.request_bytes_max + FRAGMENT_OVERHEAD_BYTES
        )
        stream.on_watcher_error = lambda error, low, high: report_stream_error(
            context, error.code, error.message, (low, high or b""), "read"
        )
        unsubscribe = self._enforce_permissions(stream, context)
        self._streams[stream] = None
        reader = asyncio.create_task(_read_requests(request_iterator, stream, context))
        ticker = asyncio.create_task(self._progress_loop(stream))
        forget = self._calls.gate.on_leader_loss(lambda: stream.end(NO_LEADER)) if required else None
        end: EtcdError | None = None
        try:
            while end is None:
                await stream.wait()
                for work in stream.poll():
                    for due in await self._calls.scheduler.run(work):
                        yield await self._serialize_with_events(due)
                end = stream.ended
                # More events may be ready immediately, so yield to other tasks, such as reads and applies.
                await asyncio.sleep(0)
        except RequestRejected as refused:
            end = refused.refusal
        finally:
            if forget is not None:
                forget()
            if unsubscribe is not None:
                unsubscribe()
            del self._streams[stream]
            stream.close()
            reader.cancel()
            ticker.cancel()
            await asyncio.gather(reader, ticker, return_exceptions=True)
        await abort_with_error(context, end)

    def _enforce_permissions(self, stream: WatchStream, context: Context) -> Callable[[], None] | None:
        """Checks each watcher when it is created and when users change. Returns the function that unsubscribes."""
        access = self._calls.key_access
        principal = principal_of(context)
        if access is None or principal is None:
            return None

        def denial_reason(low: bytes, high: bytes | None) -> str:
            if authorize_call(context, "read", (low, high or b"")):
                return ""
            error = access.denial_of(principal)
            # etcd's clients compare the reason with the text of a Go status error.
            return f"rpc error: code = {error.code.name.title().replace('_', '')} desc = {error.message}"

        stream.denial_reason = denial_reason
        return access.subscribe(stream.cancel_denied_watchers)

    async def _serialize_with_events(self, due: PendingResponse) -> WatchResponse | bytes:
        if not len(due.events):
            return due.response
        return await self._calls.join_response_parts([due.response.SerializeToString(), due.events])

    async def _progress_loop(self, stream: WatchStream) -> None:
        while True:
            await asyncio.sleep(self._progress_interval_s * (1 + PROGRESS_JITTER * self._random.random()))
            stream.send_progress_notifications()


async def _read_requests(requests: AsyncIterator[WatchRequest], stream: WatchStream, context: Context) -> None:
    """Feeds the client's requests to the stream. Watchers continue after the client half-closes."""
    async for request in requests:
        fault = await choose_for_message(context, request)
        await stream.wait_for_capacity()
        stream.handle_request(request, simulates_compaction=fault is not None)
