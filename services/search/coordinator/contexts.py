"""Scrolls and points in time.

Both keep snapshots in the memory of the node that opened them, to which other nodes forward requests. Only the user who
opened one can use it, and every use checks the grants again.

The snapshot of a shard on another node stays on that node, under a lease that `RemoteShards` renews.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cluster.pipeline import AccessDenied, Caller
from services.search.coordinator.cursors import Scroll
from services.search.engine.interface import Snapshot
from services.search.errors import REJECTED_EXECUTION, SearchError
from services.search.peers import ALL, LeaseRequest, PeerResponse, Peers, PointRequest, ScrollRequest
from services.search.permissions import require_scroll
from services.search.result_size import NODE_CHECK_BYTES, NodeMemory

SCROLLS_MAX = 500
"""The default of OpenSearch's `search.max_open_scroll_context`."""
POINTS_MAX = 300
"""The default of OpenSearch's `search.max_open_pit_context`."""
FORWARDED_PAGES_MAX = 16
"""The pages that a node requests from one member at a time. The memory budget cannot count them until they arrive."""
LEASE_MARGIN_S = 90.0
"""The time beyond a search's timeout for which a node keeps a snapshot without a request from its coordinator."""
_NO_USER = ""

ValueT = TypeVar("ValueT")


def context_missing(context_id: str) -> SearchError:
    """Returns the error for a scroll or a point in time that does not exist."""
    return SearchError("search_context_missing_exception", f"No search context found for id [{context_id}]", 404)


class _Lease(Struct, Generic[ValueT]):
    value: ValueT
    user: str
    keep_alive_s: float
    expires_s: float
    request_bytes: int = 0
    """The part of `NodeMemory.scrolls` that belongs to the value."""
    ranking_bytes: int = 0
    """The part of `NodeMemory.ranking_bytes` that belongs to the value."""


class _Contexts(Generic[ValueT]):
    """Values that expire unless their user accesses them."""

    def __init__(self, peers: Peers, now_s: Callable[[], float], timeout_s: float, memory: NodeMemory) -> None:
        self._peers = peers
        self._now_s = now_s
        self._timeout_s = timeout_s
        self._memory = memory
        self._leases: dict[str, _Lease[ValueT]] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def expire(self) -> None:
        """Removes the values whose keep-alive has passed."""
        now_s = self._now_s()
        for context_id, lease in list(self._leases.items()):
            if lease.expires_s <= now_s:
                self._remove(context_id)

    def _require_fewer_than(self, limit: int, plural: str) -> None:
        self.expire()
        if len(self._leases) >= limit:
            raise SearchError(REJECTED_EXECUTION, f"a node keeps at most {limit} {plural}", 429)

    def _add(self, value: ValueT, user: str, keep_alive_s: float, size: int = 0) -> str:
        """Registers a value of `size` bytes and returns its ID. Raises SearchError if the node has no memory for it."""
        self._memory.scrolls.add(size)
        context_id = self._peers.new_id()
        self._leases[context_id] = _Lease(value, user, keep_alive_s, self._now_s() + keep_alive_s, size)
        return context_id

    def _remove(self, context_id: str) -> None:
        lease = self._leases.pop(context_id)
        self._memory.scrolls.remove(lease.request_bytes)
        self._memory.ranking_bytes -= lease.ranking_bytes
        self._on_removed(lease.value)

    def _on_removed(self, value: ValueT) -> None:
        """Releases the resources of a value on other nodes, if it has any."""

    def _select(self, request: ScrollRequest | PointRequest) -> dict[str, _Lease[ValueT]]:
        """Returns the user's values that a request selects, and removes them if it has `clear`."""
        now_s = self._now_s()
        context_ids = list(self._leases) if request.id == ALL else [request.id]
        selected = {}
        for context_id in context_ids:
            lease = self._leases.get(context_id)
            if lease is None or lease.user != request.user or lease.expires_s <= now_s:
                continue
            selected[context_id] = lease
            if request.clear:
                self._remove(context_id)
        return selected

    def _use(self, request: ScrollRequest | PointRequest) -> ValueT:
        """Returns one value and extends its lifetime. Raises SearchError."""
        lease = self._select(request).get(request.id)
        if lease is None:
            raise context_missing(request.id)
        if request.keep_alive_s:
            lease.keep_alive_s = request.keep_alive_s
        lease.expires_s = self._now_s() + lease.keep_alive_s
        return lease.value


class _ScrollContexts(_Contexts[Scroll]):
    """Searches between their pages. Their ranked matches are a cache, which they drop if memory is short."""

    def _add_scroll(self, scroll: Scroll, user: str, keep_alive_s: float) -> str:
        context_id = self._add(scroll, user, keep_alive_s, scroll.request_bytes)
        self.count_rankings(context_id)
        return context_id

    def count_rankings(self, context_id: str) -> None:
        """Counts the matches that a scroll keeps after a page. It drops them if other scrolls fill the budget.

        The size of the scroll's own matches does not matter, because a long scroll would then rank them for each page.
        """
        lease = self._leases.get(context_id)
        if lease is None:  # The scroll was removed during the page.
            return
        scroll = lease.value
        other_bytes = self._memory.ranking_bytes - lease.ranking_bytes
        if not self._memory.has_room(other_bytes):
            scroll.release_rankings()
        lease.ranking_bytes = scroll.measure_rankings()
        self._memory.ranking_bytes = other_bytes + lease.ranking_bytes


class KeptSnapshots(_ScrollContexts):
    """The searches of one shard each that this node keeps for other coordinators, who have checked the grants.

    A snapshot stays readable after its replica has left the node.
    """

    def keep(self, scroll: Scroll) -> str:
        """Registers a search and returns its ID. Raises SearchError."""
        return self._add_scroll(scroll, _NO_USER, self._timeout_s + LEASE_MARGIN_S)

    def use(self, snapshot_id: str) -> Scroll:
        """Returns a search and renews its lease. Raises SearchError."""
        return self._use(ScrollRequest(snapshot_id, _NO_USER))

    async def update_leases(self, request: LeaseRequest) -> PeerResponse:
        """Renews and removes the leases that a coordinator names."""
        for snapshot_id in request.renewed:
            if (lease := self._leases.get(snapshot_id)) is not None:
                lease.expires_s = self._now_s() + lease.keep_alive_s
        for snapshot_id in request.released:
            if snapshot_id in self._leases:
                self._remove(snapshot_id)
        return PeerResponse()


class Scrolls(_ScrollContexts):
    """The scrolls of all nodes. `release` receives the IDs of the remote snapshots of a scroll that has ended."""

    def __init__(
        self,
        peers: Peers,
        now_s: Callable[[], float],
        timeout_s: float,
        memory: NodeMemory,
        *,
        next_page: Callable[[Scroll], Awaitable[dict[str, Any]]],
        release: Callable[[list[str]], None],
    ) -> None:
        super().__init__(peers, now_s, timeout_s, memory)
        self._next_page = next_page
        self._release = release
        self._forwarding = defaultdict[int, asyncio.Semaphore](lambda: asyncio.Semaphore(FORWARDED_PAGES_MAX))
        peers.handle(ScrollRequest, self._serve)

    def keep(self, scroll: Scroll, user: str, keep_alive_s: float) -> str:
        """Registers a scroll and returns its ID. Raises SearchError."""
        self._require_fewer_than(SCROLLS_MAX, "scrolls")
        return self._add_scroll(scroll, user, keep_alive_s)

    def remote_ids(self) -> Iterator[str]:
        """Yields the IDs of the snapshots that other nodes keep for this node's scrolls."""
        for lease in self._leases.values():
            yield from lease.value.remote_ids()

    def _on_removed(self, value: Scroll) -> None:
        self._release(value.remote_ids())

    async def next_page(self, scroll_id: str, caller: Caller, keep_alive_s: float | None) -> bytes:
        """Returns the JSON of the next page. Raises SearchError and AccessDenied."""
        request = ScrollRequest(scroll_id, caller.user, keep_alive_s)
        owner = self._peers.owner(scroll_id)
        if owner == self._peers.identity.member.id:
            response = await self._request_page(request)
        else:
            async with self._forwarding[owner]:
                response = await self._request_page(request)
        try:
            require_scroll(caller, response.indexes, response.aliases)
        except AccessDenied:
            # The scroll has advanced, so a later request would omit this page.
            await self.clear(scroll_id, caller.user)
            raise
        return response.json

    async def _request_page(self, request: ScrollRequest) -> PeerResponse:
        self._memory.require_room(NODE_CHECK_BYTES)  # After the scroll has advanced, a rejection would lose a page.
        return await self._peers.call_owner(request.id, request, self._timeout_s)

    async def clear(self, scroll_id: str, user: str) -> int:
        """Removes one or all scrolls of a user, and returns their number."""
        request = ScrollRequest(scroll_id, user, clear=True)
        counts = await self._peers.call_owners(scroll_id, request, self._timeout_s)
        return sum(map(int, counts))

    async def _serve(self, request: ScrollRequest) -> PeerResponse:
        if request.clear:
            removed = self._select(request)
            return PeerResponse(json=msgspec.json.encode(len(removed)))
        started_s = self._now_s()
        scroll = self._use(request)
        try:
            page = await self._next_page(scroll)
        finally:
            self.count_rankings(request.id)
        took_ms = int((self._now_s() - started_s) * 1000)
        encoded = msgspec.json.encode({"_scroll_id": request.id, "took": took_ms, **page})
        return PeerResponse(json=encoded, indexes=list(scroll.index_ids), aliases=scroll.aliases)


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


class _OpenPoint(Struct, frozen=True):
    description: Point
    snapshots: dict[bytes, Snapshot | str]
    """An empty shard has no snapshot, and a shard on another node has the ID of one."""

    def remote_ids(self) -> list[str]:
        return [snapshot for snapshot in self.snapshots.values() if isinstance(snapshot, str)]


class Points(_Contexts[_OpenPoint]):
    """The points in time of all nodes. `release` receives the IDs of the remote snapshots of one that has ended."""

    def __init__(
        self,
        peers: Peers,
        now_s: Callable[[], float],
        timeout_s: float,
        memory: NodeMemory,
        *,
        release: Callable[[list[str]], None],
    ) -> None:
        super().__init__(peers, now_s, timeout_s, memory)
        self._release = release
        peers.handle(PointRequest, self._serve)

    def keep(self, point: Point, snapshots: dict[bytes, Snapshot | str], user: str, keep_alive_s: float) -> str:
        """Registers a point in time and returns its ID. Raises SearchError."""
        self._require_fewer_than(POINTS_MAX, "points in time")
        return self._add(_OpenPoint(point, snapshots), user, keep_alive_s)

    def remote_ids(self) -> Iterator[str]:
        """Yields the IDs of the snapshots that other nodes keep for this node's points in time."""
        for lease in self._leases.values():
            yield from lease.value.remote_ids()

    def _on_removed(self, value: _OpenPoint) -> None:
        self._release(value.remote_ids())

    def snapshot(self, request: PointRequest, key: bytes) -> Snapshot | str | None:
        """Returns a snapshot of one of this node's points in time, or its ID on another node. Raises SearchError."""
        return self._use(request).snapshots.get(key)

    async def describe(self, request: PointRequest, caller: Caller) -> Point:
        """Returns a point in time and extends its lifetime. Raises SearchError and AccessDenied."""
        response = await self._peers.call_owner(request.id, request, self._timeout_s)
        points = _decode_points(response.json)
        if request.id not in points:
            raise context_missing(request.id)
        point, _ = points[request.id]
        require_scroll(caller, point.index_ids, point.aliases)
        return point

    async def select(self, request: PointRequest) -> dict[str, tuple[Point, float]]:
        """Lists or removes points in time on the reachable nodes. Returns them with their keep-alive in seconds."""
        points: dict[str, tuple[Point, float]] = {}
        for response in await self._peers.call_owners(request.id, request, self._timeout_s):
            points |= _decode_points(response)
        return points

    async def _serve(self, request: PointRequest) -> PeerResponse:
        is_search = request.id != ALL and not request.clear
        if is_search:
            self._use(request)
        points = {}
        for point_id, lease in self._select(request).items():
            description = lease.value.description
            if not is_search:  # Only a search needs the filters, which can be large.
                description = replace(description, filters={})
            points[point_id] = (description, lease.keep_alive_s)
        return PeerResponse(json=msgspec.json.encode(points))
