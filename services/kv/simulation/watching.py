"""Clients that watch a prefix of the registers, disconnect, and resume on another member."""

import asyncio
import contextlib
import random
from dataclasses import dataclass, field
from typing import TypeAlias

import grpc
import grpc.aio

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from lab.checkers.history import HistoryRecorder, Json
from services.kv.simulation import etcd
from services.kv.simulation.member_channels import MemberChannels

WatchCall: TypeAlias = "grpc.aio.StreamStreamCall[pb.WatchRequest, pb.WatchResponse]"
PROGRESS_S = 1.0
"""Seconds that a watch client waits for the response to its final progress request."""


@dataclass(slots=True)
class WatchResult:
    """The data received on one watch stream."""

    events: list[Json] = field(default_factory=list)
    until: int = 0
    """The revision up to which all events were received."""
    compacted: int = 0
    """The compact revision with which the server cancelled the watch, or 0."""
    since: int = 0
    """The revision at which the watch was created, if it started at the current revision."""

    def add_response(self, response: pb.WatchResponse) -> None:
        if response.canceled:
            self.compacted = response.compact_revision
            return
        for event in response.events:
            is_put = event.type == Event.PUT
            self.events.append(
                {
                    "type": "put" if is_put else "delete",
                    "key": event.kv.key.decode(),
                    "value": event.kv.value.decode() if is_put else None,
                    "revision": event.kv.mod_revision,
                }
            )
            self.until = max(self.until, event.kv.mod_revision)

    def as_json(self) -> dict[str, Json]:
        numbers = {"revision": self.until, "since": self.since, "compacted": self.compacted}
        return {"events": self.events, **{name: number for name, number in numbers.items() if number}}


class WatchClient:
    """One watch that is resumed repeatedly. `start` is its first revision; 0 starts at the current one."""

    def __init__(self, name: str, recorder: HistoryRecorder, access: MemberChannels, prefix: str, start: int) -> None:
        self._name = name
        self._recorder = recorder
        self._access = access
        self._prefix = prefix
        self.next = start
        """The revision at which this client's next watch stream starts."""

    async def run(self, life_s: float, source: random.Random, stopping: asyncio.Event) -> None:
        """Watches until `stopping` is set, with a mean stream lifetime of `life_s`."""
        while not stopping.is_set():
            await self.watch(source.expovariate(1 / life_s), asks_progress=source.random() < 0.5)
            await asyncio.sleep(source.uniform(0, 0.3))

    async def watch(self, life_s: float, *, asks_progress: bool, until: int | None = None) -> WatchResult:
        """Runs one watch stream for `life_s` seconds, or until it has delivered revision `until`."""
        arguments: dict[str, Json] = {"prefix": self._prefix, "id": 0}
        if self.next:
            arguments["from"] = self.next
        invocation = self._recorder.invoke(self._name, "watch", None, arguments)
        result = WatchResult()
        error: Json = None
        # Rely on the call's deadline: cancelling a read would end the stream before the final progress request.
        call = self._access.watch.Watch(timeout=life_s + PROGRESS_S)
        progress_after_s = life_s if asks_progress else None
        progress_task = asyncio.create_task(self._request_progress(call, progress_after_s))
        try:
            await call.write(self._create_request())
            await self._read_responses(call, result, until)
        except grpc.aio.AioRpcError as failure:
            error = failure.code().name
        except asyncio.InvalidStateError as failure:
            error = str(failure)
        finally:
            progress_task.cancel()
            call.cancel()
        self._recorder.info(invocation, result.as_json(), error)
        if result.compacted or result.until:
            self.next = max(self.next, result.compacted + 1, result.until + 1)
        return result

    def _create_request(self) -> pb.WatchRequest:
        keys = etcd.prefix_range_request(self._prefix)
        creation = pb.WatchCreateRequest(key=keys.key, range_end=keys.range_end, start_revision=self.next)
        return pb.WatchRequest(create_request=creation)

    async def _read_responses(self, call: WatchCall, result: WatchResult, until: int | None) -> None:
        """Reads watch responses until the stream ends, is compacted, or reaches the revision `until`."""
        while not result.compacted and (until is None or result.until < until):
            response = await call.read()
            if not isinstance(response, pb.WatchResponse):
                return
            result.add_response(response)
            if response.created:
                if not self.next:
                    # The watch delivers all events after this revision.
                    result.since = result.until = response.header.revision
                if until is not None:
                    await call.write(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
            elif not response.events and not response.canceled:  # A progress notification.
                result.until = max(result.until, response.header.revision)
                if until is None:
                    return

    async def _request_progress(self, call: WatchCall, after_s: float | None) -> None:
        if after_s is None:
            return
        await asyncio.sleep(after_s)
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await call.write(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
