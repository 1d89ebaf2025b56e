"""Scrolls and points in time.

Both keep snapshots in the memory of the node that opened them, to which other nodes forward requests. Only the user who
opened one can use it, and every use checks the grants again.

The snapshot of a shard on another node stays on that node, under a lease that `RemoteShards` renews.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import nullcontext
from typing import Any, Generic, TypeAlias, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cluster.pipeline import AccessDenied, Caller
from services.search.coordinator.cursors import Scroll
from services.search.engine.interface import Snapshot
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from services.search.peers import ALL, LeaseRequest, PeerResponse, Peers, PointRequest, ScrollRequest
from services.search.permissions import require_scroll
from services.search.result_size import NODE_CHECK_BYTES, NodeMemory, decoded_size, too_large

SCROLLS_MAX = 500
SCROLLS_BYTES_MAX = POINTS_BYTES_MAX = 512 << 20
FORWARDED_PAGES_MAX = 16
"""The pages that a node requests from one member at a time. Their size is unknown until they arrive."""
POINTS_MAX = 300
KEPT_SNAPSHOTS_MAX = 10_000
LEASE_MARGIN_S = 90.0
"""The time beyond a search's timeout for which a node keeps a snapshot without a request from its coordinator."""
ValueT = TypeVar("ValueT")


def context_missing(context_id: str) -> SearchError:
    """Returns the error for a scroll or a point in time that does not exist."""
    return SearchError("search_context_missing_exception", f"No search context found for id [{context_id}]", 404)


class _Lease(Struct, Generic[ValueT]):
    value: ValueT
    user: str
    keep_alive_s: float
    expires_s: float


class _Contexts(Generic[ValueT]):
    """Values that expire unless their user accesses them."""

    def __init__(self, peers: Peers, now_s: Callable[[], float], timeout_s: float) -> None:
        self._peers = peers
        self._now_s = now_s
        self._timeout_s = timeout_s
        self._leases: dict[str, _Lease[ValueT]] = {}
        self.release: Callable[[list[str]], None] = lambda _: None
        """The function that receives the IDs of the remote snapshots of a value that has ended."""

    def __len__(self) -> int:
        return len(self._leases)

    def expire(self) -> None:
        now_s = self._now_s()
        for key in [key for key, each in self._leases.items() if each.expires_s <= now_s]:
            self._remove(key)

    def remote_ids(self) -> Iterator[str]:
        """Yields the IDs of the snapshots that other nodes keep for the values."""
        for lease in self._leases.values():
            yield from self._remote_ids(lease.value)

    def _remote_ids(self, value: ValueT) -> list[str]:
        return []

    def _remove(self, key: str) -> None:
        self.release(self._remote_ids(self._leases.pop(key).value))

    def _keep(self, value: ValueT, user: str, keep_alive_s: float, limit: int, plural: str) -> str:
        self.expire()
        if len(self._leases) >= limit:
            raise SearchError("rejected_execution_exception", f"a node keeps at most {limit} {plural}", 429)
        context_id = self._peers.new_id()
        self._leases[context_id] = _Lease(value, user, keep_alive_s, self._now_s() + keep_alive_s)
        return context_id

    def _select(self, request: ScrollRequest | PointRequest) -> dict[str, _Lease[ValueT]]:
        """Returns the user's values that a request selects, and removes them if it has `clear`."""
        now_s = self._now_s()
        keys = [*self._leases] if request.id == ALL else self._leases.keys() & {request.id}
        own = {key: each for key in keys if (each := self._leases[key]).user == request.user and each.expires_s > now_s}
        if request.clear:
            for key in own:
                self._remove(key)
        return own

    def _use(self, request: ScrollRequest | PointRequest) -> ValueT:
        """Returns one value and extends its lifetime. Raises SearchError."""
        if (lease := self._select(request).get(request.id)) is None:
            raise context_missing(request.id)
        lease.keep_alive_s = request.keep_alive_s or lease.keep_alive_s
        lease.expires_s = self._now_s() + lease.keep_alive_s
        return lease.value


class _ScrollContexts(_Contexts[Scroll]):
    """Searches between their pages, with a limit on their memory."""

    def __init__(
        self,
        peers: Peers,
        now_s: Callable[[], float],
        timeout_s: float,
        outdated_bytes: Callable[[Iterable[Mapping]], int],
    ) -> None:
        super().__init__(peers, now_s, timeout_s)
        self._outdated_bytes = outdated_bytes

    def _require_room(self, scroll: Scroll) -> None:
        self.expire()
        scrolls = [scroll, *(each.value for each in self._leases.values())]
        kept_bytes = self._outdated_bytes(cursor.mapping for each in scrolls for cursor in each.cursors)
        if kept_bytes + sum(each.request_bytes for each in scrolls) > SCROLLS_BYTES_MAX:
            raise too_large("requests and outdated mappings of the node's open scrolls", SCROLLS_BYTES_MAX)
        self.limit_rankings(scroll)

    def limit_rankings(self, scroll: Scroll) -> None:
        """Makes a scroll rank its next page again if the other scrolls keep too many matches."""
        scroll.ranking_bytes = 0
        if sum(each.value.ranking_bytes for each in self._leases.values()) > SCROLLS_BYTES_MAX:
            scroll.release_rankings()
        scroll.ranking_bytes = scroll.measure_rankings()


class KeptSnapshots(_ScrollContexts):
    """The searches of one shard each that this node keeps for other coordinators, who have checked the grants.

    A snapshot stays readable after its replica has left the node.
    """

    def keep(self, scroll: Scroll) -> str:
        """Registers a search and returns its ID. Raises SearchError."""
        self._require_room(scroll)
        return self._keep(scroll, "", self._timeout_s + LEASE_MARGIN_S, KEPT_SNAPSHOTS_MAX, "snapshots for other nodes")

    def use(self, snapshot_id: str) -> Scroll:
        """Returns a search and renews its lease. Raises SearchError."""
        return self._use(ScrollRequest(snapshot_id, ""))

    async def update_leases(self, request: LeaseRequest) -> PeerResponse:
        for lease in filter(None, map(self._leases.get, request.renewed)):
            lease.expires_s = self._now_s() + lease.keep_alive_s
        for snapshot_id in request.released:
            self._leases.pop(snapshot_id, None)
        return PeerResponse()


class Scrolls(_ScrollContexts):
    """The scrolls of all nodes."""

    def __init__(
        self,
        peers: Peers,
        now_s: Callable[[], float],
        timeout_s: float,
        next_page: Callable[[Scroll], Awaitable[dict[str, Any]]],
        memory: NodeMemory,
        outdated_bytes: Callable[[Iterable[Mapping]], int],
    ) -> None:
        super().__init__(peers, now_s, timeout_s, outdated_bytes)
        self._next_page = next_page
        self._memory = memory
        self._forwarding = defaultdict[int, asyncio.Semaphore](lambda: asyncio.Semaphore(FORWARDED_PAGES_MAX))
        peers.handle(ScrollRequest, self._serve)

    def keep(self, scroll: Scroll, user: str, keep_alive_s: float) -> str:
        """Registers a scroll and returns its ID. Raises SearchError."""
        self._require_room(scroll)
        return self._keep(scroll, user, keep_alive_s, SCROLLS_MAX, "scrolls")

    def _remote_ids(self, value: Scroll) -> list[str]:
        return value.remote_ids()

    async def next_page(self, scroll_id: str, caller: Caller, keep_alive_s: float | None) -> bytes:
        """Returns the JSON of the next page. Raises SearchError and AccessDenied."""
        request = ScrollRequest(scroll_id, caller.user, keep_alive_s)
        owner = self._peers.owners(scroll_id)[0]
        async with nullcontext() if owner == self._peers.identity.member.id else self._forwarding[owner]:
            self._memory.require_room(NODE_CHECK_BYTES)  # After the scroll has advanced, a rejection would lose a page.
            response = await self._peers.call_owner(scroll_id, request, self._timeout_s)
        try:
            require_scroll(caller, response.indexes, response.aliases)
        except AccessDenied:
            await self.clear(
                scroll_id, caller.user
            )  # The scroll has advanced, so a later request would omit this page.
            raise
        return response.json

    async def clear(self, scroll_id: str, user: str) -> int:
        """Removes one or all scrolls of a user, and returns their number."""
        request = ScrollRequest(scroll_id, user, clear=True)
        return sum(map(int, await self._peers.call_owners(scroll_id, request, self._timeout_s)))

    async def _serve(self, request: ScrollRequest) -> PeerResponse:
        if request.clear:
            return PeerResponse(json=b"%d" % len(self._select(request)))
        started_s = self._now_s()
        scroll = self._use(request)
        try:
            page = await self._next_page(scroll)
        finally:
            self.limit_rankings(scroll)
        page = {"_scroll_id": request.id, "took": int((self._now_s() - started_s) * 1000), **page}
        return PeerResponse(json=msgspec.json.encode(page), indexes=[*scroll.index_ids], aliases=scroll.aliases)


class Point(Struct, frozen=True):
    """The description of a point in time, with which any node can compile a search of it."""

    index_ids: dict[str, int]
    filters: dict[str, Any]
    """The filter of the aliases through which each index was named."""
    aliases: list[str]
    keys: list[bytes]
    """The shards, in the order that the values of `_shard_doc` use."""
    created_ms: int
    adds_tiebreaker: bool
    """Whether a sort ends with `_shard_doc` by default, as in Elasticsearch."""


_decode_points = msgspec.json.Decoder(dict[str, tuple[Point, float]]).decode


_OpenPoint: TypeAlias = tuple[Point, dict[bytes, Snapshot | str], dict[int, int]]


class Points(_Contexts[_OpenPoint]):
    """The points in time of all nodes, each with its snapshots and the sizes of its alias filters.

    An empty shard has no snapshot, and a shard on another node has the ID of one. A size is keyed by its filter's
    identity, because points share an unchanged filter.
    """

    def __init__(self, peers: Peers, now_s: Callable[[], float], timeout_s: float) -> None:
        super().__init__(peers, now_s, timeout_s)
        peers.handle(PointRequest, self._serve)

    def keep(self, point: Point, snapshots: dict[bytes, Snapshot | str], user: str, keep_alive_s: float) -> str:
        """Registers a point in time and returns its ID. Raises SearchError."""
        self.expire()
        sizes = {key: size for each in self._leases.values() for key, size in each.value[2].items()}
        own = {
            key: sizes.get(key) or decoded_size(msgspec.json.encode(each))
            for key, each in {id(each): each for each in point.filters.values() if each is not None}.items()
        }
        if sum((sizes | own).values()) > POINTS_BYTES_MAX:
            raise too_large("alias filters of the node's points in time", POINTS_BYTES_MAX)
        return self._keep((point, snapshots, own), user, keep_alive_s, POINTS_MAX, "points in time")

    def _remote_ids(self, value: _OpenPoint) -> list[str]:
        return [each for each in value[1].values() if isinstance(each, str)]

    def snapshot(self, request: PointRequest, key: bytes) -> Snapshot | str | None:
        """Returns a snapshot of one of this node's points in time, or its ID on another node. Raises SearchError."""
        return self._use(request)[1].get(key)

    async def describe(self, request: PointRequest, caller: Caller) -> Point:
        """Returns a point in time and extends its lifetime. Raises SearchError and AccessDenied."""
        found = _decode_points((await self._peers.call_owner(request.id, request, self._timeout_s)).json)
        if request.id not in found:
            raise context_missing(request.id)
        point = found[request.id][0]
        require_scroll(caller, point.index_ids, point.aliases)
        return point

    async def select(self, request: PointRequest) -> dict[str, tuple[Point, float]]:
        """Lists or removes points in time on the reachable nodes. Returns them with their keep-alive in seconds."""
        responses = await self._peers.call_owners(request.id, request, self._timeout_s)
        return {key: value for each in responses for key, value in _decode_points(each).items()}

    async def _serve(self, request: PointRequest) -> PeerResponse:
        if is_search := request.id != ALL and not request.clear:
            self._use(request)
        found = {
            key: (each.value[0] if is_search else replace(each.value[0], filters={}), each.keep_alive_s)
            for key, each in self._select(request).items()
        }
        return PeerResponse(json=msgspec.json.encode(found))
