"""Adds up the members' counts of dropped data."""

import asyncio
from collections.abc import Callable, Mapping

import grpc
import grpc.aio

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from services.telemetry.drops import DropCounters

RESPONSE_S_MAX = 2.0
SERVICE = "orrery.telemetry.v1.Member"
METHOD = "ListDropped"


class DroppedDataReport:
    """Lists the data that any member has dropped. The counts are not replicated, so that they need no quorum."""

    def __init__(self, counters: DropCounters, members: Callable[[], Mapping[str, grpc.aio.Channel | None]]) -> None:
        """Creates the report. `members` returns the channels to the other members' internal ports, by name."""
        self._counters = counters
        self._members = members

    def register_internal_rpc(self, server: grpc.aio.Server) -> None:
        async def respond(request: bytes, context: "grpc.aio.ServicerContext[bytes, bytes]") -> bytes:
            return self._local().SerializeToString()

        handler = grpc.unary_unary_rpc_method_handler(respond, bytes, bytes)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler}),))

    async def collect(self) -> pb.ListDroppedResponse:
        """Returns the totals of all members, with a warning for each that does not respond."""
        queries = [_query(name, channel) for name, channel in self._members().items() if channel is not None]
        reports = [*await asyncio.gather(*queries), self._local()]
        entries: list[pb.DroppedData] = []
        warnings: list[str] = []
        for report in reports:
            entries += report.dropped
            warnings += report.warnings
        # The newest entry for each kind and reason remains, with the sum of the counts.
        totals: dict[tuple[str, str], pb.DroppedData] = {}
        for entry in sorted(entries, key=lambda entry: entry.last_time_ns):
            key = (entry.kind, entry.reason)
            if key in totals:
                entry.count += totals[key].count
            totals[key] = entry
        return pb.ListDroppedResponse(dropped=[totals[key] for key in sorted(totals)], warnings=warnings)

    def _local(self) -> pb.ListDroppedResponse:
        return pb.ListDroppedResponse(dropped=self._counters.entries.values())


async def _query(name: str, channel: grpc.aio.Channel) -> pb.ListDroppedResponse:
    call = channel.unary_unary(f"/{SERVICE}/{METHOD}", bytes, bytes)
    try:
        return pb.ListDroppedResponse.FromString(await call(b"", timeout=RESPONSE_S_MAX))
    except grpc.aio.AioRpcError:
        return pb.ListDroppedResponse(warnings=[f"{name} is unreachable, so its counts are missing"])
