"""Holds transaction decisions and moves between queues on all brokers, and verifies that none happened."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import TypeVar

import grpc
import grpc.aio

from cluster.pb.orrery.broker.v1 import segments_pb2 as pb
from cluster.pb.orrery.broker.v1.segments_pb2_grpc import SegmentsStub
from plugin.backup.source import RPC_TIMEOUT_S, PeerReplicaHost
from runtime import Clock
from runtime.terminal import print_error

ResultT = TypeVar("ResultT")

RENEWALS_PER_HOLD = 5
"""The number of renewals within the duration of a hold. They also reach brokers that have restarted."""


class ClusterHold:
    """One hold on all brokers. It ends `duration_ms` after its last renewal, even if this process dies."""

    def __init__(self, members: Sequence[PeerReplicaHost], clock: Clock, duration_ms: int) -> None:
        self._members = list(members)
        self._clock = clock
        self._duration_ms = duration_ms
        self._held_until_s: dict[str, float] = {}
        """The time until which each broker is certainly held, by node name."""
        self._has_expired = False
        """Whether a broker's hold may have ended before its renewal arrived."""
        self._markers: dict[PeerReplicaHost, bytes] = {}
        """The transfer marker of each broker at the start of the hold. It must be the same at the end."""
        self._lacks_markers = False
        """Whether no broker returned a marker because those that responded run release 0.4 or an earlier one."""

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Holds the brokers during the block. Ignores brokers that are down."""
        renewals = [asyncio.create_task(self._renew(member)) for member in self._members]
        try:
            holders = await _call_all(self._members, self._extend)
            responses = await _call_all([*holders], _read_marker)
            self._markers = {member: marker for member, marker in responses.items() if marker}
            have_all_responded = bool(holders) and len(responses) == len(holders)
            self._lacks_markers = have_all_responded and not self._markers
            yield
        finally:
            for renewal in renewals:
                renewal.cancel()
            await asyncio.gather(*renewals, return_exceptions=True)
            await _call_all(self._members, lambda member: _hold(member, for_ms=0))

    async def is_intact(self) -> bool:
        """Returns whether nothing has passed between shards since the start of the block in which it is called."""
        if self._lacks_markers:
            print_error("warning: upgrade the brokers; this backup may lack messages that were moving between queues")
            return not self._has_expired and self._clock.monotonic_s() < min(self._held_until_s.values())
        markers = await _call_all([*self._markers], _read_marker)
        return any(marker == self._markers[member] for member, marker in markers.items())

    async def _renew(self, member: PeerReplicaHost) -> None:
        while True:
            await asyncio.sleep(self._duration_ms / 1000 / RENEWALS_PER_HOLD)
            await _call_all([member], self._extend)

    async def _extend(self, member: PeerReplicaHost) -> None:
        began_s = self._clock.monotonic_s()
        await _hold(member, self._duration_ms)
        if self._clock.monotonic_s() >= self._held_until_s.get(member.node, float("inf")):
            self._has_expired = True
        self._held_until_s[member.node] = began_s + self._duration_ms / 1000


async def _hold(member: PeerReplicaHost, for_ms: int) -> None:
    request = pb.HoldTransactionsRequest(for_ms=for_ms)
    await SegmentsStub(member.channel).HoldTransactions(request, timeout=RPC_TIMEOUT_S)


async def _read_marker(member: PeerReplicaHost) -> bytes:
    """Returns a broker's transfer marker, or no bytes if its release has none."""
    try:
        request = pb.ReadTransferMarkerRequest()
        response: pb.TransferMarker = await SegmentsStub(member.channel).ReadTransferMarker(
            request, timeout=RPC_TIMEOUT_S
        )
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            return b""
        raise
    return response.value


async def _call_all(
    members: Sequence[PeerReplicaHost], call: Callable[[PeerReplicaHost], Awaitable[ResultT]]
) -> dict[PeerReplicaHost, ResultT]:
    """Calls the members concurrently, and returns the results of those that respond."""
    results: dict[PeerReplicaHost, ResultT] = {}
    outcomes = await asyncio.gather(*map(call, members), return_exceptions=True)
    for member, result in zip(members, outcomes, strict=True):
        if not isinstance(result, BaseException):
            results[member] = result
        elif not isinstance(result, grpc.aio.AioRpcError):
            raise result
    return results
