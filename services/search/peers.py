"""The requests that search nodes send to each other. The name of each class is its tag on the wire."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Literal, TypeAlias, TypeVar

import grpc
import grpc.aio
import msgspec
from msgspec import Struct

from cluster.service.members import ClusterIdentity
from runtime import Randomness
from services.search.documents import FAILURES, to_search_error
from services.search.errors import SearchError
from services.search.plan import Plan, ShardResult

SERVICE = "orrery.search.v1.Peer"
PEER_MARGIN_S = 12.0
ALL = "_all"
"""The ID that selects all scrolls, points in time or tasks of a user."""


class ShardRequest(Struct, frozen=True, tag=True):
    """A search of one shard on another member."""

    key: bytes
    plan: Plan
    timeout_s: float


class ScrollRequest(Struct, frozen=True, tag=True):
    """A request for the next page of a user's scroll, or for its removal."""

    id: str
    user: str
    keep_alive_s: float | None = None
    clear: bool = False


class PointRequest(Struct, frozen=True, tag=True):
    """A request for the descriptions of a user's points in time. It can also extend or remove them."""

    id: str
    user: str
    keep_alive_s: float | None = None
    clear: bool = False


class PointShardRequest(Struct, frozen=True, tag=True):
    """A search of one shard at a point in time."""

    point: PointRequest
    search: ShardRequest
    terminate_after: int


class TaskRequest(Struct, frozen=True, tag=True):
    """A request for the state of a user's tasks."""

    id: str
    user: str
    action: Literal["get", "wait", "cancel"] = "get"
    timeout_s: float = 0.0


class PeerResponse(Struct, frozen=True):
    """The response to any request."""

    result: ShardResult | None = None
    json: bytes = b""
    error: tuple[str, str, int] | None = None
    indexes: list[str] = []
    """The indexes that a scroll reads."""
    aliases: list[str] = []
    is_terminated: bool = False


Request: TypeAlias = ShardRequest | ScrollRequest | PointRequest | PointShardRequest | TaskRequest
RequestT = TypeVar("RequestT", bound=Request)
_decode_response = msgspec.msgpack.Decoder(PeerResponse).decode


class Peers:
    """Sends requests to the handlers of any member, including this one."""

    def __init__(
        self, identity: ClusterIdentity, channel: Callable[[int], grpc.aio.Channel | None], random: Randomness
    ) -> None:
        self.identity = identity
        self._channel = channel
        self._random = random
        self._handlers: dict[type, Callable[[Any], Awaitable[PeerResponse]]] = {}

    def handle(self, kind: type[RequestT], handler: Callable[[RequestT], Awaitable[PeerResponse]]) -> None:
        self._handlers[kind] = handler

    def register_rpc(self, server: grpc.aio.Server) -> None:
        decode = msgspec.msgpack.Decoder(Request).decode
        handler = grpc.unary_unary_rpc_method_handler(self._serve, decode, msgspec.msgpack.encode)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {"Call": handler}),))

    def new_id(self) -> str:
        """Returns a random ID that starts with the ID of this member."""
        return f"{self.identity.member.id:016x}{self._random.bytes(16).hex()}"

    def owners(self, context_id: str) -> list[int]:
        """Returns the member that created an ID, or all members for `ALL`. This member answers for unknown IDs."""
        others = [each.id for each in self.identity.others if context_id[:16] in (f"{each.id:016x}", ALL)]
        return others if others and context_id != ALL else [self.identity.member.id, *others]

    async def call(self, member: int, request: Request, timeout_s: float) -> PeerResponse | None:
        """Returns a member's response, or None if it is unreachable or too old for the request."""
        if member == self.identity.member.id:
            return await self._serve(request, None)
        if (channel := self._channel(member)) is None:
            return None
        call = channel.unary_unary(f"/{SERVICE}/Call", msgspec.msgpack.encode, _decode_response)
        try:
            return await call(request, timeout=timeout_s + PEER_MARGIN_S)
        except grpc.aio.AioRpcError:
            return None

    async def call_owner(self, context_id: str, request: Request, timeout_s: float) -> PeerResponse:
        """Returns the response of the member that created an ID. Raises SearchError."""
        if (response := await self.call(self.owners(context_id)[0], request, timeout_s)) is None:
            raise SearchError("node_not_connected_exception", f"the node that has [{context_id}] did not respond", 503)
        if response.error is not None:
            raise SearchError(*response.error)
        return response

    async def call_owners(self, context_id: str, request: Request, timeout_s: float) -> list[bytes]:
        """Returns the JSON of each member that can have an ID, and has responded without an error."""
        responses = await asyncio.gather(*(self.call(each, request, timeout_s) for each in self.owners(context_id)))
        return [each.json for each in responses if each and each.error is None]

    async def _serve(self, request: Request, context: object) -> PeerResponse:
        try:
            return await self._handlers[type(request)](request)
        except FAILURES as failure:
            error = to_search_error(failure)
            return PeerResponse(error=(error.error_type, error.reason, error.status))
