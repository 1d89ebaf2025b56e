"""The requests that search nodes send to each other. The name of each class is its tag on the wire."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Literal, TypeAlias, TypeVar

import grpc
import grpc.aio
import msgspec
from msgspec import Struct

from cluster.service.members import ClusterIdentity
from net.rpc.factories import DEFAULT_OPTIONS
from runtime import Randomness
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.plan import Plan, ShardResult
from services.search.store.documents import FAILURES, to_search_error

SERVICE = "orrery.search.v1.Peer"
PEER_MARGIN_S = 12.0
REQUEST_BYTES_MAX = DEFAULT_OPTIONS.message_bytes_max
ALL = "_all"
"""The ID that selects all scrolls, points in time or tasks of a user."""


class ShardRequest(Struct, frozen=True, tag=True):
    """A search of one shard on another member."""

    key: bytes
    plan: Plan
    timeout_s: float


class RoutedRequest(Struct, frozen=True, tag=True):
    """A search of one shard on a holder of its replica. It is sent only after all members support placement."""

    search: ShardRequest
    terminate_after: int
    source_bytes_max: float
    keeps_snapshot: bool
    """Whether the holder keeps its snapshot for later requests."""
    waits_for_build: bool = False
    """Whether the holder waits for an index that it is building after a move."""


class SnapshotRequest(Struct, frozen=True, tag=True):
    """A request for another page of the search with which a snapshot was kept, or for another search of it."""

    id: str
    offset: int = 0
    search: ShardRequest | None = None
    terminate_after: int = 0


class ExpansionRequest(Struct, frozen=True, tag=True):
    """A request for the `expanded_terms` of the search with which a snapshot was kept."""

    id: str


class LeaseRequest(Struct, frozen=True, tag=True):
    """The IDs of the snapshots that a coordinator still needs, and of those that it has released."""

    renewed: list[str]
    released: list[str]


class BacklogRequest(Struct, frozen=True, tag=True):
    """A request for whether a holder's index of a shard is so far behind that writers must pause."""

    key: bytes


class SegmentsRequest(Struct, frozen=True, tag=True):
    """A request for the segments of a holder's index of a shard."""

    key: bytes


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
    snapshot_id: str = ""
    """The ID of the snapshot that a holder has kept. An empty shard has none."""


Request: TypeAlias = (
    ShardRequest
    | ScrollRequest
    | PointRequest
    | PointShardRequest
    | TaskRequest
    | RoutedRequest
    | SnapshotRequest
    | ExpansionRequest
    | LeaseRequest
    | BacklogRequest
    | SegmentsRequest
)
RequestT = TypeVar("RequestT", bound=Request)
_decode_response = msgspec.msgpack.Decoder(PeerResponse).decode


def _encode_request(request: Request) -> bytes:
    try:
        data = msgspec.msgpack.encode(request)
    except OverflowError:
        raise SearchError(ILLEGAL_ARGUMENT, "an integer in the search exceeds 64 bits") from None
    if len(data) > REQUEST_BYTES_MAX:
        reason = f"a search of a shard on another node must not exceed {REQUEST_BYTES_MAX} bytes; shorten the query"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    return data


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
        """Returns a member's response, or None if it is unreachable or too old for the request.

        Raises SearchError if the request cannot be sent to any member.
        """
        if member == self.identity.member.id:
            return await self._serve(request, None)
        if (channel := self._channel(member)) is None:
            return None
        call = channel.unary_unary(f"/{SERVICE}/Call", bytes, _decode_response)
        try:
            return await call(_encode_request(request), timeout=timeout_s + PEER_MARGIN_S)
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
