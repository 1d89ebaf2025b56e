"""The coordinator's side of searches of shards on other nodes.

A search with further pages or rounds makes the holder keep its snapshot, and sends them all to that holder. If the
snapshot is gone, the page fails: another snapshot would repeat or omit documents. The coordinator renews the leases of
the snapshots that its scrolls, points in time and operations read. Any other lease expires.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial

import msgspec

from services.search.coordinator.cursors import Cursor, Scroll
from services.search.coordinator.holders import Holders
from services.search.engine.deadline import timed_out
from services.search.errors import SearchError
from services.search.peers import (
    PEER_MARGIN_S,
    ExpansionRequest,
    LeaseRequest,
    PeerResponse,
    PointRequest,
    PointShardRequest,
    RoutedRequest,
    ShardRequest,
    SnapshotRequest,
    encode_message,
    encode_small_message,
)
from services.search.plan import ShardResult

RELEASE_BATCH_MIN = 100
"""The released snapshots that a new search reports before the next renewal. Each uses the memory of its holder."""

_decode_terms = msgspec.json.Decoder(list[list[str]]).decode


@asynccontextmanager
async def _outgoing_request(cursor: Cursor, timeout_s: float) -> AsyncIterator[ShardRequest]:
    """Yields the search of a cursor, and counts its memory while the caller sends it. Raises SearchError.

    Each shard needs its own encoded copy of the plan, so a search sends a large plan to one shard at a time.
    """
    request = ShardRequest(cursor.key, cursor.plan.for_peer(), timeout_s)
    async with AsyncExitStack() as stack:
        encoded = encode_small_message(request)
        if encoded is None:
            try:
                async with asyncio.timeout(timeout_s + PEER_MARGIN_S):
                    await stack.enter_async_context(cursor.sending)
            except TimeoutError:
                raise timed_out() from None
            await asyncio.sleep(0)  # If the plan is too large, nothing else yields between the shards.
            encoded = encode_message(request)
        cursor.size.add(len(encoded))
        stack.callback(cursor.size.remove, len(encoded))
        del encoded
        yield request


def _count_hits(cursor: Cursor, result: ShardResult | None) -> None:
    if result is not None:
        cursor.size.add(sum(len(hit.json) for hit in result.hits.hits))


def _accept_response(cursor: Cursor, response: PeerResponse) -> None:
    """Makes another node's response the result of a cursor. Raises SearchError if it is too large."""
    _count_hits(cursor, response.result)
    cursor.result = response.result
    cursor.is_terminated = response.is_terminated


class RemoteShards:
    """Searches shards on their holders. Its methods raise SearchError."""

    def __init__(self, holders: Holders) -> None:
        self._holders = holders
        self._peers = holders.peers
        self._reading: list[Scroll] = []
        """The searches within `reading`."""
        self._released: list[str] = []
        """The IDs of the snapshots whose release has not been reported."""

    async def search(self, cursor: Cursor, timeout_s: float, *, is_scroll: bool) -> None:
        """Sets the result of a cursor, and its `remote_id` if the search can continue."""
        collapse = cursor.plan.page.collapse
        has_second_round = collapse is not None and bool(collapse.inner_hits)
        keeps_snapshot = is_scroll or has_second_round
        if keeps_snapshot and len(self._released) >= RELEASE_BATCH_MIN:
            await self._send_leases(renewed=[])
        async with _outgoing_request(cursor, timeout_s) as search:
            request = partial(RoutedRequest, search, cursor.terminate_after, cursor.source_bytes_max, keeps_snapshot)
            response = await self._holders.call(cursor.key, request, timeout_s)
        cursor.opened = None
        cursor.remote_id = response.snapshot_id
        _accept_response(cursor, response)

    async def search_any_member(self, cursor: Cursor, timeout_s: float, *, is_scroll: bool) -> bool:
        """Tries the other members while all have every shard. Returns whether one has set the cursor's result."""
        if is_scroll or cursor.terminate_after:
            return False
        for member in list(self._peers.identity.others):
            try:
                async with _outgoing_request(cursor, timeout_s) as request:
                    response = await self._peers.call(member.id, request, timeout_s)
            except SearchError:
                return False  # The local index can still answer a search that cannot be sent.
            if response is not None and response.error is None:
                _accept_response(cursor, response)
                return True
        return False

    async def search_point(self, cursor: Cursor, point: PointRequest, timeout_s: float) -> None:
        """Sets the result of a cursor to that of its plan on another node's point in time."""
        async with _outgoing_request(cursor, timeout_s) as search:
            request = PointShardRequest(point, search, cursor.terminate_after)
            response = await self._peers.call_owner(point.id, request, timeout_s)
        _accept_response(cursor, response)

    async def search_snapshot(self, cursor: Cursor, snapshot_id: str, timeout_s: float) -> None:
        """Sets the result of a cursor to that of its plan on a snapshot that an earlier search has kept."""
        async with _outgoing_request(cursor, timeout_s) as search:
            request = SnapshotRequest(snapshot_id, search=search, terminate_after=cursor.terminate_after)
            response = await self._peers.call_owner(snapshot_id, request, timeout_s)
        _accept_response(cursor, response)

    async def read_page(self, cursor: Cursor, timeout_s: float) -> ShardResult | None:
        """Returns the page at a cursor's offset. Repeating it returns the same page."""
        request = SnapshotRequest(cursor.remote_id, cursor.offset)
        response = await self._peers.call_owner(request.id, request, timeout_s)
        _count_hits(cursor, response.result)
        return response.result

    async def expanded_terms(self, cursor: Cursor, timeout_s: float) -> list[list[str]]:
        """Returns the `expanded_terms` of a cursor's query on its snapshot."""
        request = ExpansionRequest(cursor.remote_id)
        response = await self._peers.call_owner(request.id, request, timeout_s)
        return _decode_terms(response.json)

    @contextmanager
    def reading(self, scroll: Scroll) -> Iterator[None]:
        """Keeps the remote snapshots of a search that is not a registered scroll, and releases them at the end."""
        self._reading.append(scroll)
        try:
            yield
        finally:
            self._reading.remove(scroll)
            self.release(scroll.remote_ids())

    def release(self, snapshot_ids: list[str]) -> None:
        """Ends the leases of snapshots with the next request about leases."""
        self._released += snapshot_ids

    async def renew(self, snapshot_ids: Iterable[str]) -> None:
        """Renews the leases of these snapshots and of those in `reading`, and reports the released ones."""
        renewed = list(snapshot_ids)
        for scroll in self._reading:
            renewed += scroll.remote_ids()
        await self._send_leases(renewed)

    async def _send_leases(self, renewed: list[str]) -> None:
        requests = defaultdict[int, LeaseRequest](lambda: LeaseRequest(renewed=[], released=[]))
        for snapshot_id in renewed:
            requests[self._peers.owner(snapshot_id)].renewed.append(snapshot_id)
        for snapshot_id in self._released:
            requests[self._peers.owner(snapshot_id)].released.append(snapshot_id)
        self._released = []
        calls = [self._holders.call_member(member, request, timeout_s=0) for member, request in requests.items()]
        await asyncio.gather(*calls)
