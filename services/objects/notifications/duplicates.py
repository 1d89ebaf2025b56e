"""Marks the requests whose bucket events are delivered twice, for the fault `duplicate`.

The member that serves a request need not lead the bucket's shard, so it marks the request on all members before it
proposes the write. Marks live only in memory, as fault rules do.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable

import grpc
import grpc.aio

MARKS_MAX = 10_000
"""The number of requests that a member remembers. Request IDs are unique, so a mark needs no expiry."""
RESPONSE_S_MAX = 1.0
_SERVICE = "orrery.objects.v1.DuplicateEvents"
_METHOD = "Mark"

_log = logging.getLogger(__name__)


class DuplicateEvents:
    """The marked requests of one member."""

    def __init__(self, peers: Callable[[], Iterable[grpc.aio.Channel | None]] = lambda: ()) -> None:
        self._peers = peers
        self._request_ids: dict[str, None] = {}

    def register_rpc(self, server: grpc.aio.Server) -> None:
        """Registers the RPC with which other members mark their requests."""

        async def respond(request: bytes, context: "grpc.aio.ServicerContext[bytes, bytes]") -> bytes:
            self._remember(request.decode())
            return b""

        handler = grpc.unary_unary_rpc_method_handler(respond, bytes, bytes)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(_SERVICE, {_METHOD: handler}),))

    def is_marked(self, request_id: str) -> bool:
        return request_id in self._request_ids

    async def mark(self, request_id: str) -> None:
        """Marks a request on this member, and on the others that respond in time."""
        self._remember(request_id)
        await asyncio.gather(*(_mark_on(peer, request_id) for peer in self._peers() if peer is not None))

    def _remember(self, request_id: str) -> None:
        self._request_ids[request_id] = None
        if len(self._request_ids) > MARKS_MAX:
            del self._request_ids[next(iter(self._request_ids))]


async def _mark_on(peer: grpc.aio.Channel, request_id: str) -> None:
    try:
        await peer.unary_unary(f"/{_SERVICE}/{_METHOD}", bytes, bytes)(request_id.encode(), timeout=RESPONSE_S_MAX)
    except grpc.aio.AioRpcError as error:
        _log.debug("cannot mark a request for duplicate events", extra={"error": error.code().name})
