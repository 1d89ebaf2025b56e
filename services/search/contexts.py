"""Scrolls and points in time.

Both keep snapshots in the memory of the node that opened them, to which other nodes forward requests. Only the user who
opened one can use it, and every use checks the grants again.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cluster.pipeline import AccessDenied, Caller
from services.search.cursors import Scroll
from services.search.engine.interface import Snapshot
from services.search.errors import SearchError
from services.search.mapping.mapping import Mapping
from services.search.peers import ALL, PeerResponse, Peers, PointRequest, ScrollRequest
from services.search.permissions import require_scroll
from services.search.result_size import NODE_CHECK_BYTES, NodeMemory, decoded_size, too_large

SCROLLS_MAX = 500
SCROLLS_BYTES_MAX = POINTS_BYTES_MAX = 512 << 20
FORWARDED_PAGES_MAX = 16
"""The pages that a node requests from one member at a time. Their size is unknown until they arrive."""
POINTS_MAX = 300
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

    def __len__(self) -> int:
        return len(self._leases)

    def expire(self) -> None:
        self._leases = {key: each for key, each in self._leases.items() if each.expires_s > self._now_s()}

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
        for key in own if request.clear else ():
            del self._leases[key]
        return own

    def _use(self, request: ScrollRequest | PointRequest) -> ValueT:
        """Returns one value and extends its lifetime. Raises SearchError."""
        if (lease := self._select(request).get(request.id)) is None:
            raise context_missing(request.id)
        lease.keep_alive_s = request.keep_alive_s or lease.keep_alive_s
        lease.expires_s = self._now_s() + lease.keep_alive_s
        return lease.value


class Scrolls(_Contexts[Scroll]):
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
        super().__init__(peers, now_s, timeout_s)
        self._next_page = next_page
        self._memory, self._outdated_bytes = memory, outdated_bytes
        self._forwarding = defaultdict[int, asyncio.Semaphore](lambda: asyncio.Semaphore(FORWARDED_PAGES_MAX))
        peers.handle(ScrollRequest, self._serve)

    def keep(self, scroll: Scroll, user: str, keep_alive_s: float) -> str:
        """Registers a scroll and returns its ID. Raises SearchError."""
        self.expire()
        scrolls = [scroll, *(each.value for each in self._leases.values())]
        kept_bytes = self._outdated_bytes(cursor.mapping for each in scrolls for cursor in each.cursors)
        if kept_bytes + sum(each.request_bytes for each in scrolls) > SCROLLS_BYTES_MAX:
            raise too_large("requests and outdated mappings of the node's open scrolls", SCROLLS_BYTES_MAX)
        self._limit_rankings(scroll)
        return self._keep(scroll, user, keep_alive_s, SCROLLS_MAX, "scrolls")

    def _limit_rankings(self, scroll: Scroll) -> None:
        """Makes a scroll rank its next page again if the other scrolls keep too many matches."""
        scroll.ranking_bytes = 0
        if sum(each.value.ranking_bytes for each in self._leases.values()) > SCROLLS_BYTES_MAX:
            scroll.release_rankings()
        scroll.ranking_bytes = scroll.measure_rankings()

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
        started_s, scroll = self._now_s(), self._use(request)
        try:
            page = await self._next_page(scroll)
        finally:
            self._limit_rankings(scroll)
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


class Points(_Contexts[tuple[Point, dict[bytes, Snapshot], dict[int, int]]]):
    """The points in time of all nodes, each with its snapshots and the sizes of its alias filters.

    An empty shard has no snapshot. A size is keyed by its filter's identity, because points share an unchanged filter.
    """

    def __init__(self, peers: Peers, now_s: Callable[[], float], timeout_s: float) -> None:
        super().__init__(peers, now_s, timeout_s)
        peers.handle(PointRequest, self._serve)

    def keep(self, point: Point, snapshots: dict[bytes, Snapshot], user: str, keep_alive_s: float) -> str:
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

    def snapshot(self, request: PointRequest, key: bytes) -> Snapshot | None:
        """Returns a snapshot of one of this node's points in time. Raises SearchError."""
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
