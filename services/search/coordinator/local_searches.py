"""Searches this node's indexes, for its own coordinator and for those of other nodes."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar, cast

import msgspec
from msgspec.structs import replace

from services.search.catalog.model import Catalog, index_not_found
from services.search.catalog.store import CatalogStore
from services.search.coordinator.compilation import PLAN_BYTES_FACTOR
from services.search.coordinator.contexts import KeptSnapshots
from services.search.coordinator.cursors import Cursor, OpenShard, Scroll, TimedSnapshot
from services.search.coordinator.expansion_limits import expanded_terms
from services.search.coordinator.read_rounds import ReadRound, ReadRounds
from services.search.engine.deadline import run_with_deadline, timed_out
from services.search.engine.interface import QueryFailed, SearchIndexes, Snapshot
from services.search.errors import TIMEOUT, IndexBehind, SearchError, ShardNotLocal
from services.search.execution.search import ShardSearch
from services.search.indexing.feeder import Feeder
from services.search.peers import (
    ExpansionRequest,
    LeaseRequest,
    PeerResponse,
    Peers,
    RoutedRequest,
    ShardRequest,
    SnapshotRequest,
)
from services.search.plan import ShardResult
from services.search.result_size import NodeMemory, ResultSize, new_shard_results_size
from services.search.store.record_reads import RecordReads

ResultT = TypeVar("ResultT")

LOCAL_WAIT_S = 2.0
"""Seconds that a search waits for an index before it tries the other replicas."""
INLINE_COST_MAX = 500_000
"""The most postings that a search on the event loop may read, which takes up to about 10 ms."""
INLINE_TIMEOUT_S = 0.02
"""The time after which a search on the event loop is repeated in a thread."""


class _TooCostly(Exception):
    """A search reads too many postings for the event loop."""


def _execute_if_cheap(search: ShardSearch, size: ResultSize) -> ShardResult:
    if search.cost() > INLINE_COST_MAX:
        raise _TooCostly
    return search.execute(size=size)


class LocalSearches:
    """Executes plans on local snapshots. Its methods raise the exceptions in `FAILURES`."""

    def __init__(
        self,
        now_s: Callable[[], float],
        indexes: SearchIndexes,
        catalog: CatalogStore,
        reads: RecordReads,
        feeder: Feeder,
        *,
        peers: Peers,
        memory: NodeMemory,
        timeout_s: float,
    ) -> None:
        self.rounds = ReadRounds(catalog.read, reads.read_barrier)
        self.kept = KeptSnapshots(peers, now_s, timeout_s, memory)
        self._now_s = now_s
        self._indexes = indexes
        self._catalog = catalog
        self._reads = reads
        self._feeder = feeder
        self._memory = memory
        self._timeout_s = timeout_s
        peers.handle(ShardRequest, self._serve_shard)
        peers.handle(RoutedRequest, self._serve_routed)
        peers.handle(SnapshotRequest, self._serve_snapshot)
        peers.handle(ExpansionRequest, self._serve_expansions)
        peers.handle(LeaseRequest, self.kept.update_leases)

    async def required_sequence(self, key: bytes, joined: ReadRound | None = None) -> int | None:
        """Returns the sequence number that a search must cover, or None if the shard has never had a document."""
        sequences = joined.sequences if joined else {}
        if key in sequences:
            return sequences[key]
        replica = await self.rounds.barrier(key, joined)
        if replica is None or replica is not self._reads.local(key):
            raise ShardNotLocal
        if key not in sequences:  # Another search of the round can have read it meanwhile.
            sequences[key] = self._feeder.required_sequence(key)
        return sequences[key]

    async def search(self, cursor: Cursor, snapshot: Snapshot | None, timeout_s: float) -> None:
        """Opens a cursor on a snapshot, and sets its result. Raises IndexBehind if there is no snapshot."""
        if snapshot is None:
            raise IndexBehind
        timed = TimedSnapshot(snapshot, self._now_s)
        if cursor.terminate_after:
            restrict = partial(cursor.restrict_to_first_matches, timed)
            await self._run_in_thread(restrict, cursor.plan.index, timed, timeout_s)
        search = ShardSearch(cast("Snapshot", timed), cursor.mapping, cursor.plan)
        cursor.opened = OpenShard(timed, search)
        cursor.result = await self.execute(cursor, timeout_s)

    async def execute(self, cursor: Cursor, timeout_s: float) -> ShardResult:
        """Returns the page at the offset of an open cursor."""
        assert cursor.opened is not None
        timed, search = cursor.opened
        try:
            if cursor.offset == 0:
                result = await self._execute_inline(cursor.opened, cursor.size, timeout_s)
                if result is not None:
                    return result
            with self.rounds.on_thread():
                execute = partial(search.execute, cursor.offset, cursor.source_bytes_max, cursor.size)
                return await self._run_in_thread(execute, cursor.plan.index, timed, timeout_s)
        except QueryFailed:
            self._feeder.verify(cursor.key)
            raise

    async def _run_in_thread(
        self, step: Callable[[], ResultT], index: str, timed: TimedSnapshot, timeout_s: float
    ) -> ResultT:
        """Raises SearchError at the deadline. A column that is being built is still finished, for the next search."""
        timed.deadline_s = self._now_s() + timeout_s
        try:
            async with asyncio.timeout(timeout_s):
                return await self._indexes.run(partial(run_with_deadline, timed.check, step), index)
        except TimeoutError:
            raise timed_out() from None

    async def _execute_inline(self, shard: OpenShard, size: ResultSize, timeout_s: float) -> ShardResult | None:
        """Runs a short search on the event loop, which avoids thread switches. Returns None if it needs a thread."""
        execute = partial(_execute_if_cheap, shard.search, size)
        while True:
            shard.timed.deadline_s = self._now_s() + min(timeout_s, INLINE_TIMEOUT_S)
            try:
                result = self._indexes.run_inline(execute)
            except _TooCostly:
                return None
            except SearchError as error:
                if error.error_type == TIMEOUT:
                    return None
                raise
            if result is not None:
                return result
            await asyncio.sleep(0)  # Other searches have used up this iteration of the loop.

    def timed_snapshot(self, cursor: Cursor) -> Snapshot:
        """Returns the snapshot of an open cursor, with a new deadline."""
        assert cursor.opened is not None
        deadline_s = self._now_s() + self._timeout_s
        return cast("Snapshot", TimedSnapshot(cursor.opened.timed.snapshot, self._now_s, deadline_s))

    async def cursor_for_peer(self, request: ShardRequest, catalog: Catalog | None = None) -> Cursor:
        """Returns the cursor for another node's request. `catalog` must have been read after the request arrived."""
        if catalog is None:
            catalog = await self._catalog.read()
        index = catalog.indexes.get(request.plan.index)
        if index is None or request.key not in index.shard_keys:
            raise index_not_found(request.plan.index)
        mapping = await self._catalog.mapping(index)
        return Cursor(request.key, request.plan, mapping, new_shard_results_size(), asyncio.Lock())

    async def _serve_shard(self, request: ShardRequest) -> PeerResponse:
        cursor = await self.cursor_for_peer(request)
        await self._search_for_peer(cursor, None, request.timeout_s, waits_for_build=True)
        return PeerResponse(cursor.result)

    async def _serve_routed(self, request: RoutedRequest) -> PeerResponse:
        search = request.search
        if not self._feeder.is_local(search.key):
            raise ShardNotLocal
        catalog, joined = await self.rounds.join(search.plan.index)
        cursor = await self.cursor_for_peer(search, catalog)
        cursor.terminate_after = request.terminate_after
        cursor.source_bytes_max = request.source_bytes_max
        await self._search_for_peer(cursor, joined, search.timeout_s, waits_for_build=request.waits_for_build)
        result = cursor.result
        cursor.result = None  # A kept cursor must not keep its page.
        snapshot_id = ""
        if request.keeps_snapshot and cursor.opened is not None:
            plan_bytes = PLAN_BYTES_FACTOR * len(msgspec.msgpack.encode(search.plan))
            snapshot_id = self.kept.keep(Scroll(cursor.plan, [cursor], request_bytes=plan_bytes))
        return PeerResponse(result, is_terminated=cursor.is_terminated, snapshot_id=snapshot_id)

    async def _search_for_peer(
        self, cursor: Cursor, joined: ReadRound | None, timeout_s: float, *, waits_for_build: bool
    ) -> None:
        sequence = await self.required_sequence(cursor.key, joined)
        if sequence is None:
            return
        if not waits_for_build and self._feeder.is_building(cursor.key):
            raise IndexBehind
        snapshot = await self._feeder.wait_for(cursor.key, sequence, LOCAL_WAIT_S)
        with cursor.size.counted_in(self._memory):
            await self.search(cursor, snapshot, timeout_s)

    async def _serve_snapshot(self, request: SnapshotRequest) -> PeerResponse:
        (kept_cursor,) = self.kept.use(request.id).cursors
        if request.search is None:  # The request is for the next page of the kept search.
            cursor = replace(kept_cursor, offset=request.offset, size=new_shard_results_size())
            try:
                with cursor.size.counted_in(self._memory):
                    return PeerResponse(await self.execute(cursor, self._timeout_s))
            finally:
                self.kept.count_rankings(request.id)
        # The request is a new search of the kept snapshot.
        assert kept_cursor.opened is not None
        cursor = await self.cursor_for_peer(request.search)
        cursor.terminate_after = request.terminate_after
        with cursor.size.counted_in(self._memory):
            await self.search(cursor, kept_cursor.opened.timed.snapshot, request.search.timeout_s)
        return PeerResponse(cursor.result, is_terminated=cursor.is_terminated)

    async def _serve_expansions(self, request: ExpansionRequest) -> PeerResponse:
        (cursor,) = self.kept.use(request.id).cursors
        terms = await self._indexes.run(partial(expanded_terms, cursor.plan.query, self.timed_snapshot(cursor)))
        return PeerResponse(json=msgspec.json.encode(terms))
