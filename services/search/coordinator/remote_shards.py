"""The coordinator's side of searches of shards on other nodes.

A search with further pages or rounds makes the holder keep its snapshot, and sends them all to that holder. If the
snapshot is gone, the page fails: another snapshot would repeat or omit documents. The coordinator renews the leases of
the snapshots that its scrolls, points in time and operations read. Any other lease expires.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial

import msgspec

from services.search.coordinator.cursors import Cursor, Scroll
from services.search.coordinator.holders import Holders
from services.search.coordinator.outgoing_plans import outgoing_request
from services.search.peers import (
    ExpansionRequest,
    LeaseRequest,
    PeerResponse,
    RoutedRequest,
    SnapshotRequest,
)
from services.search.plan import ShardResult

RELEASE_BATCH_MIN = 100
"""The number of released snapshots at which a new search reports them, instead of the next renewal."""

_decode_terms = msgspec.json.Decoder(list[list[str]]).decode


def _counted(cursor: Cursor, result: ShardResult | None) -> ShardResult | None:
    cursor.size.add(sum(len(each.json) for each in result.hits.hits) if result else 0)
    return result


def accept_response(cursor: Cursor, response: PeerResponse) -> None:
    """Makes another node's response the result of a cursor. Raises SearchError if it is too large."""
    cursor.result = _counted(cursor, response.result)
    cursor.is_terminated = response.is_terminated


class RemoteShards:
    """Searches shards on their holders. Its methods raise SearchError."""

    def __init__(self, holders: Holders) -> None:
        self._holders = holders
        self._peers = holders.peers
        self._reading: list[Scroll] = []
        self._released: list[str] = []

    async def search(self, cursor: Cursor, timeout_s: float, *, is_scroll: bool) -> None:
        """Sets the result of a cursor, and its `remote_id` if the search can continue."""
        collapse = cursor.plan.page.collapse
        keeps = is_scroll or (collapse is not None and bool(collapse.inner_hits))
        if keeps and len(self._released) >= RELEASE_BATCH_MIN:
            await self._send_leases([])
        async with outgoing_request(cursor, timeout_s) as search:
            request = partial(RoutedRequest, search, cursor.terminate_after, cursor.source_bytes_max, keeps)
            response = await self._holders.call(cursor.key, request, timeout_s)
        cursor.opened = None
        cursor.remote_id = response.snapshot_id
        accept_response(cursor, response)

    async def search_snapshot(self, cursor: Cursor, snapshot_id: str, timeout_s: float) -> None:
        """Sets the result of a cursor to that of its plan on a snapshot that an earlier search has kept."""
        async with outgoing_request(cursor, timeout_s) as search:
            request = SnapshotRequest(snapshot_id, 0, search, cursor.terminate_after)
            response = await self._peers.call_owner(snapshot_id, request, timeout_s)
        accept_response(cursor, response)

    async def read_page(self, cursor: Cursor, timeout_s: float) -> ShardResult | None:
        """Returns the page at a cursor's offset. Repeating it returns the same page."""
        request = SnapshotRequest(cursor.remote_id, cursor.offset)
        return _counted(cursor, (await self._peers.call_owner(request.id, request, timeout_s)).result)

    async def expanded_terms(self, cursor: Cursor, timeout_s: float) -> list[list[str]]:
        """Returns the `expanded_terms` of a cursor's query on its snapshot."""
        request = ExpansionRequest(cursor.remote_id)
        return _decode_terms((await self._peers.call_owner(request.id, request, timeout_s)).json)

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
        await self._send_leases([*snapshot_ids, *(each for scroll in self._reading for each in scroll.remote_ids())])

    async def _send_leases(self, renewed: list[str]) -> None:
        requests = defaultdict[int, LeaseRequest](lambda: LeaseRequest([], []))
        for each in renewed:
            requests[self._peers.owners(each)[0]].renewed.append(each)
        for each in self._released:
            requests[self._peers.owners(each)[0]].released.append(each)
        self._released = []
        if requests:
            await asyncio.gather(*(self._holders.call_member(*each, 0) for each in requests.items()))
