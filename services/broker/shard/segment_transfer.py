"""Segment transfer for a replica that has fallen behind the start of the Raft log.

A snapshot lists the sender's segments. Equal segments are byte-identical on all replicas, so the receiver copies only
those that it is missing, in chunks.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import TypeAlias

import grpc
import grpc.aio
import msgspec

from cluster.pb.orrery.broker.v1 import segments_pb2 as pb
from cluster.pb.orrery.broker.v1.segments_pb2_grpc import SegmentsServicer, SegmentsStub
from cluster.replica import ReplicaError
from runtime import SyncFailed
from runtime.decode_errors import DECODE_ERRORS
from services.broker.shard.checkpoint import ShardDisk
from storage.log import LogCorrupted, MissingSegment, Segment, SegmentNotLocal

_log = logging.getLogger(__name__)

CallContext: TypeAlias = "grpc.aio.ServicerContext[object, object]"
CHUNK_BYTES = 1 << 20
CHUNK_TIMEOUT_S = 10.0


class CopyRateLimiter:
    """A rate limiter for all segment copying of a broker, which protects client latency."""

    def __init__(self, bytes_per_s: float) -> None:
        self._bytes_per_s = bytes_per_s
        self._next_chunk_at_s = 0.0

    async def throttle(self, size_bytes: int) -> None:
        """Waits for the time that a chunk of this size takes at the rate limit, after all earlier chunks."""
        now_s = asyncio.get_running_loop().time()
        self._next_chunk_at_s = max(self._next_chunk_at_s, now_s) + size_bytes / self._bytes_per_s
        await asyncio.sleep(self._next_chunk_at_s - now_s)


class SegmentServer(SegmentsServicer):
    """Serves segments to other brokers."""

    def __init__(
        self,
        disks: Mapping[int, ShardDisk],
        hold: Callable[[float], Awaitable[None]],
        marker: Callable[[], Awaitable[bytes]],
        kept: Callable[[pb.KeptRequest], Awaitable[pb.KeptAnswer]],
    ) -> None:
        """Creates the servicer. `disks` maps Raft groups to shard storage. `hold` defers transfers between shards for
        the given seconds, `marker` reads the transfer marker, and `kept` reports which logs this broker stores.
        """
        self._disks = disks
        self._hold = hold
        self._read_marker = marker
        self._report_stored_logs = kept

    async def Kept(self, request: pb.KeptRequest, context: CallContext) -> pb.KeptAnswer:  # noqa: N802
        return await self._report_stored_logs(request)

    async def HoldTransactions(  # noqa: N802
        self, request: pb.HoldTransactionsRequest, context: CallContext
    ) -> pb.HoldTransactionsAnswer:
        await self._hold(request.for_ms / 1000)
        return pb.HoldTransactionsAnswer()

    async def ReadTransferMarker(  # noqa: N802
        self, request: pb.ReadTransferMarkerRequest, context: CallContext
    ) -> pb.TransferMarker:
        try:
            return pb.TransferMarker(value=await self._read_marker())
        except ReplicaError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
            raise

    async def Read(  # noqa: N802
        self, request: pb.ReadSegmentRequest, context: CallContext
    ) -> AsyncIterator[pb.SegmentPiece]:
        disk = self._disks.get(request.group)
        if disk is None:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"there is no group {request.group}")
        try:
            segment = msgspec.msgpack.decode(request.segment, type=Segment)
            position = request.position
            # A length of 0 selects the rest of the segment, as a copy or a backup does.
            end = min(segment.size_bytes, position + (request.length or segment.size_bytes))
            while position < end:
                if not request.length:
                    disk.retain_obsolete_segments()
                chunk = await disk.store.read_segment(request.log, segment, position, min(CHUNK_BYTES, end - position))
                if not chunk:
                    raise FileNotFoundError(f"{request.log} ends at {position}")
                yield pb.SegmentPiece(data=chunk)
                position += len(chunk)
            if request.verify:
                await disk.store.verify_segment(request.log, segment)
                yield pb.SegmentPiece(is_verified=True)
        except LogCorrupted as error:
            await context.abort(grpc.StatusCode.DATA_LOSS, str(error))
        except FileNotFoundError as error:
            await context.abort(grpc.StatusCode.NOT_FOUND, str(error))
        except SegmentNotLocal as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
        except (*DECODE_ERRORS, ValueError) as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))


class SegmentFetcher:
    """Fetches the segments of one shard from other brokers."""

    def __init__(
        self,
        channel: Callable[[int], grpc.aio.Channel | None],
        others: Callable[[], Sequence[int]],
        group: int,
        disk: ShardDisk,
        pace: CopyRateLimiter,
    ) -> None:
        """Creates the fetcher. `others` returns the other members of the shard's Raft group, `group`."""
        self._channel = channel
        self.others = others
        self._group = group
        self._disk = disk
        self._rate_limiter = pace

    async def copy(self, lacking: MissingSegment, source: int = 0) -> None:
        """Installs the first intact copy of a segment, trying the member `source` first.

        Raises FileNotFoundError if `source` no longer has the segment or, without a source, if no member has it. Other
        OSErrors and LogCorrupted are retriable. SyncFailed is raised immediately.
        """
        failures: list[OSError | LogCorrupted] = []
        source_first = sorted(self.others(), key=lambda member: member != source)
        for member in source_first:
            try:
                return await self._copy_from_member(member, lacking)
            except SyncFailed:
                raise
            except (OSError, LogCorrupted) as error:
                _log.info("cannot copy a segment from a broker", extra={"member": f"{member:x}", "reason": str(error)})
                failures.append(error)
        if not failures:
            raise FileNotFoundError("there are no other brokers")
        if source:
            raise failures[0]
        # A member that is unreachable now may still have the segment.
        retriable = [failure for failure in failures if not isinstance(failure, FileNotFoundError)]
        raise retriable[0] if retriable else failures[0]

    async def _copy_from_member(self, member: int, missing: MissingSegment) -> None:
        channel = self._channel(member)
        if channel is None:
            raise ConnectionError(f"there is no member {member:x}")
        name, segment, position = missing
        try:
            chunks = self._throttle_chunks(self._read_to_end(channel, missing))
            await self._disk.store.install_segment(name, segment, chunks, position)
        except grpc.aio.AioRpcError as error:
            error_type = FileNotFoundError if error.code() is grpc.StatusCode.NOT_FOUND else ConnectionError
            raise error_type(f"{name} at {segment.first_offset}: {error.details()}") from error

    async def _read_to_end(self, channel: grpc.aio.Channel, missing: MissingSegment) -> AsyncIterator[bytes]:
        """Yields the missing bytes. A call that times out is resumed if it has made progress."""
        name, segment, position = missing
        while True:
            start = position
            call = self._start_read_call(channel, MissingSegment(name, segment, start))
            try:
                async with aclosing(_receive_chunks(call)) as chunks:
                    async for chunk in chunks:
                        position += len(chunk)
                        yield chunk
                return
            except TimeoutError:
                if position == start:
                    raise

    async def read_range(self, log: str, segment: Segment, position: int, length: int) -> bytes:
        """Reads a range of a segment that only other brokers store. Raises OSError."""
        reason = "there are no other brokers"
        for member in self.others():
            channel = self._channel(member)
            if channel is None:
                continue
            data = b""
            try:
                call = self._start_read_call(channel, MissingSegment(log, segment, position), length)
                async with aclosing(_receive_chunks(call)) as chunks:
                    async for chunk in chunks:
                        data += chunk
                return data
            except (grpc.aio.AioRpcError, TimeoutError) as error:
                reason = str(error)
        raise ConnectionError(reason)

    def _start_read_call(
        self, channel: grpc.aio.Channel, missing: MissingSegment, length: int = 0
    ) -> "grpc.aio.UnaryStreamCall[pb.ReadSegmentRequest, pb.SegmentPiece]":
        name, segment, position = missing
        encoded = msgspec.msgpack.encode(segment)
        return SegmentsStub(channel).Read(
            pb.ReadSegmentRequest(group=self._group, log=name, segment=encoded, position=position, length=length)
        )

    async def _throttle_chunks(self, pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        async for chunk in pieces:
            await self._rate_limiter.throttle(len(chunk))
            yield chunk


async def _receive_chunks(
    call: "grpc.aio.UnaryStreamCall[pb.ReadSegmentRequest, pb.SegmentPiece]",
) -> AsyncGenerator[bytes]:
    chunks = aiter(call)
    try:
        while True:
            async with asyncio.timeout(CHUNK_TIMEOUT_S):
                chunk = await anext(chunks, None)
            if chunk is None:
                return
            yield chunk.data
    finally:
        call.cancel()
