"""The internal RPC with which the allocator's member polls all members."""

from collections.abc import Awaitable, Callable

import grpc
import grpc.aio
from msgspec import Struct
from msgspec.msgpack import Decoder

from cluster.replica.commands import encode
from cluster.replica.member_table import Placement

SERVICE = "orrery.cluster.v1.Placement"
METHOD = "Report"
RESPONSE_TIMEOUT_S = 2.0


class Poll(Struct, frozen=True):
    """A request for a member's report."""

    spread_bytes_max: int = 0
    """The size above which a range shard should split, or 0 if there is no such size."""


class LeaderReport(Struct, frozen=True):
    """The state of a shard, according to its leader."""

    term: int
    size_bytes: int
    lagging: tuple[int, ...]
    """The voters that do not respond, are behind or are recovering."""
    will_split: bool
    completed_epoch: int = 0
    """The epoch of a move that the Raft configuration has completed, confirmed by a quorum."""


class NodeReport(Struct, frozen=True):
    """The state of one member."""

    zone: str
    is_full: bool
    keeps_all_replicas: bool
    """Whether its data directory was created before replicas could move."""
    draining: list[int]
    """The members that an operator is removing through this member."""
    groups: list[int]
    """The shards of which it has a replica."""
    led: dict[int, LeaderReport]
    unplaced: dict[int, Placement]
    """The shards that its table lacks, each with its first placement. No voters means all members."""
    warming_up: list[int] = []
    """The shards whose replicas still lack derived data."""


_decode_report = Decoder(NodeReport).decode


def serve_reports(server: grpc.aio.Server, report: Callable[[Poll], Awaitable[NodeReport]]) -> None:
    """Registers the RPC."""

    async def respond(poll: Poll, _: object) -> NodeReport:
        return await report(poll)

    handler = grpc.unary_unary_rpc_method_handler(respond, Decoder(Poll).decode, encode)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler}),))


async def request_report(channel: grpc.aio.Channel | None, poll: Poll) -> NodeReport | None:
    """Returns a member's report, or None if it does not respond."""
    if channel is None:
        return None
    call = channel.unary_unary(f"/{SERVICE}/{METHOD}", encode, _decode_report)
    try:
        report: NodeReport = await call(poll, timeout=RESPONSE_TIMEOUT_S)
    except grpc.aio.AioRpcError:
        return None
    return report
