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
from net.rpc.response_budget import SMALL_RESPONSE_BYTES
from runtime import Randomness
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.plan import Plan, ShardResult
from services.search.store.documents import FAILURES, to_search_error

SERVICE = "orrery.search.v1.Peer"
PEER_MARGIN_S = 12.0
"""The time that a call waits beyond the timeout of its request, during which the member can wait for a quorum."""
ALL = "_all"
"""The ID that selects all scrolls, points in time or tasks of a user."""
_MEMBER_ID_DIGITS = 16
_BUFFER_GROWTH_FACTOR = 4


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
    """The type, the reason and the status of a SearchError."""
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
_encoder = msgspec.msgpack.Encoder()


def _encode_within(message: Request | Plan, bytes_max: int) -> bytes | None:
    """Encodes a message, or returns None as soon as it exceeds `bytes_max`. Raises SearchError.

    The parts of a plan share clauses, which the encoding repeats. A small plan could therefore fill any buffer that can
    grow, in a native call that cannot be interrupted.
    """
    buffer = bytearray(bytes_max)
    try:
        with memoryview(buffer):  # A bytearray cannot grow while it has a view.
            _encoder.encode_into(message, buffer)
    except BufferError:
        return None
    except OverflowError:
        raise SearchError(ILLEGAL_ARGUMENT, "an integer in the search exceeds 64 bits") from None
    return bytes(buffer)


def encode_small_message(message: Request | Plan) -> bytes | None:
    """Encodes a message, or returns None if it exceeds `SMALL_RESPONSE_BYTES`. Raises SearchError."""
    return _encode_within(message, SMALL_RESPONSE_BYTES)


def encode_message(message: Request | Plan) -> bytes:
    """Encodes a message. Raises SearchError if it cannot be sent to another node."""
    bytes_max = DEFAULT_OPTIONS.message_bytes_max
    buffer_bytes = SMALL_RESPONSE_BYTES  # Allocating the largest buffer takes milliseconds.
    while True:
        encoded = _encode_within(message, buffer_bytes)
        if encoded is not None:
            return encoded
        if buffer_bytes >= bytes_max:
            reason = f"a search of a shard on another node must not exceed {bytes_max} bytes; shorten the query"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        buffer_bytes = min(bytes_max, _BUFFER_GROWTH_FACTOR * buffer_bytes)


def member_prefix(member: int) -> str:
    """Returns the ID of a member as text, with which the IDs of its scrolls, points in time and tasks start."""
    return f"{member:0{_MEMBER_ID_DIGITS}x}"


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
        """Registers the handler of one type of request."""
        self._handlers[kind] = handler

    def register_rpc(self, server: grpc.aio.Server) -> None:
        decode = msgspec.msgpack.Decoder(Request).decode
        handler = grpc.unary_unary_rpc_method_handler(self._serve, decode, msgspec.msgpack.encode)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {"Call": handler}),))

    def new_id(self) -> str:
        """Returns a random ID that starts with the ID of this member."""
        return member_prefix(self.identity.member.id) + self._random.bytes(16).hex()

    def owner(self, context_id: str) -> int:
        """Returns the member that created an ID. This member answers for unknown IDs."""
        prefix = context_id[:_MEMBER_ID_DIGITS]
        for member in self.identity.others:
            if member_prefix(member.id) == prefix:
                return member.id
        return self.identity.member.id

    def owners(self, context_id: str) -> list[int]:
        """Returns the owner of an ID, or all members for `ALL`."""
        if context_id != ALL:
            return [self.owner(context_id)]
        others = [member.id for member in self.identity.others]
        return [self.identity.member.id, *others]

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
            return await call(encode_message(request), timeout=timeout_s + PEER_MARGIN_S)
        except grpc.aio.AioRpcError:
            return None

    async def call_owner(self, context_id: str, request: Request, timeout_s: float) -> PeerResponse:
        """Returns the response of the member that created an ID. Raises SearchError."""
        response = await self.call(self.owner(context_id), request, timeout_s)
        if response is None:
            raise SearchError("node_not_connected_exception", f"the node that has [{context_id}] did not respond", 503)
        if response.error is not None:
            raise SearchError(*response.error)
        return response

    async def call_owners(self, context_id: str, request: Request, timeout_s: float) -> list[bytes]:
        """Returns the JSON of each member that can have an ID, and has responded without an error."""
        calls = [self.call(member, request, timeout_s) for member in self.owners(context_id)]
        responses = await asyncio.gather(*calls)
        return [response.json for response in responses if response is not None and response.error is None]

    async def _serve(self, request: Request, context: object) -> PeerResponse:
        try:
            return await self._handlers[type(request)](request)
        except FAILURES as failure:
            error = to_search_error(failure)
            return PeerResponse(error=(error.error_type, error.reason, error.status))
