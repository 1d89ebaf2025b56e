"""Holds transaction decisions and moves between queues on all brokers, and verifies that none happened."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

import grpc
import grpc.aio

from cluster.pb.orrery.broker.v1 import segments_pb2 as pb
from cluster.pb.orrery.broker.v1.segments_pb2_grpc import SegmentsStub
from plugin.backup.source import RPC_TIMEOUT_S, PeerReplicaHost

ResultT = TypeVar("ResultT")

RENEWALS_PER_HOLD = 5
"""The number of renewals within the duration of a hold. They also reach brokers that have restarted."""


class ClusterHold:
    """One hold on all brokers. It ends `duration_ms` after its last renewal, even if this process dies."""

    def __init__(self, members: Sequence[PeerReplicaHost], duration_ms: int) -> None:
        self._members = list(members)
        self._duration_ms = duration_ms
        self._extend = partial(_hold, for_ms=duration_ms)
        self._markers: dict[PeerReplicaHost, bytes] = {}
        """The transfer marker of each broker at the start of the hold. It must be the same at the end."""

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Holds the brokers during the block. Ignores brokers that are down."""
        renewals = [asyncio.create_task(self._renew(member)) for member in self._members]
        try:
            holders = await _call_all(self._members, self._extend)
            self._markers = await _call_all([*holders], _read_marker)
            yield
        finally:
            for renewal in renewals:
                renewal.cancel()
            await asyncio.gather(*renewals, return_exceptions=True)
            await _call_all(self._members, lambda member: _hold(member, for_ms=0))

    async def is_intact(self) -> bool:
        """Returns whether nothing has passed between shards since the start of the block in which it is called."""
        markers = await _call_all([*self._markers], _read_marker)
        return any(marker == self._markers[member] for member, marker in markers.items())

    async def _renew(self, member: PeerReplicaHost) -> None:
        while True:
            await asyncio.sleep(self._duration_ms / 1000 / RENEWALS_PER_HOLD)
            await _call_all([member], self._extend)


async def _hold(member: PeerReplicaHost, for_ms: int) -> None:
    request = pb.HoldTransactionsRequest(for_ms=for_ms)
    await SegmentsStub(member.channel).HoldTransactions(request, timeout=RPC_TIMEOUT_S)


async def _read_marker(member: PeerReplicaHost) -> bytes:
    request = pb.ReadTransferMarkerRequest()
    response: pb.TransferMarker = await SegmentsStub(member.channel).ReadTransferMarker(request, timeout=RPC_TIMEOUT_S)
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
