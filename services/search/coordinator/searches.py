"""Scatter-gather searches.

A node searches its own replica of a shard. It sends the search to another holder if it has no replica, or while its
index is behind or being rebuilt.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from cluster.pipeline.faults.rule import PARTIAL, STALE
from runtime import Clock, Runtime
from runtime.real.interrupts import run_interruptibly
from services.search.catalog.model import Catalog, Target
from services.search.catalog.store import CatalogStore, same_index
from services.search.coordinator.compilation import compile_cursors, is_same_plan
from services.search.coordinator.contexts import Points, Scrolls
from services.search.coordinator.cursors import Cursor, Scroll, SearchScope
from services.search.coordinator.expansion_limits import check_expansions, limited_leaves
from services.search.coordinator.holders import Holders
from services.search.coordinator.local_searches import LOCAL_WAIT_S, LocalSearches
from services.search.coordinator.merging import has_many_hits, is_costly_to_merge, merge_page
from services.search.coordinator.read_rounds import ReadRound
from services.search.coordinator.remote_shards import RemoteShards
from services.search.coordinator.shard_doc import convert_shard_doc
from services.search.engine.deadline import run_within, timed_out
from services.search.engine.interface import QueryFailed, SearchIndexes
from services.search.errors import REJECTED_EXECUTION, IndexBehind, SearchError, ShardNotLocal
from services.search.execution.groups import groups_to_expand
from services.search.faults import CallFaults, rejected_execution
from services.search.indexing.feeder import Feeder
from services.search.indexing.refresh_points import delays_refresh
from services.search.metrics import SearchMetrics
from services.search.peers import PeerResponse, PointRequest, PointShardRequest
from services.search.plan import Plan
from services.search.result_size import NodeMemory, ResultSize, new_shard_results_size
from services.search.store.documents import FAILURES, DocumentStore, to_search_error
from services.search.tasks import Tasks
from services.search.work_budget import ThreadRequired

ResultT = TypeVar("ResultT")

SEARCHES_MAX = 256
"""The searches whose shards a node searches at a time."""


class Searches:
    """Coordinates the searches that this node receives. Its methods raise the exceptions in `FAILURES`."""

    def __init__(
        self,
        runtime: Runtime,
        indexes: SearchIndexes,
        catalog: CatalogStore,
        documents: DocumentStore,
        feeder: Feeder,
        *,
        local: LocalSearches,
        holders: Holders,
        metrics: SearchMetrics,
        memory: NodeMemory,
        timeout_s: float,
        exact_deletions: bool,
        keep_alive_clock: Clock,
    ) -> None:
        self._clock = runtime.clock
        self._indexes = indexes
        self._catalog = catalog
        self._refresh_points = documents.refresh_points
        self._feeder = feeder
        self._local = local
        self._holders = holders
        self._metrics = metrics
        self._memory = memory
        self._running = 0
        """The number of searches whose shards are being searched."""
        peers = holders.peers
        self._peers = peers
        self._node_name = peers.identity.member.name
        self.timeout_s = timeout_s
        self.exact_deletions = exact_deletions
        self.rounds = local.rounds
        self.remote = RemoteShards(holders)
        now_s = keep_alive_clock.monotonic_s
        self.scrolls = Scrolls(peers, now_s, timeout_s, memory, next_page=self.next_page, release=self.remote.release)
        self.points = Points(peers, now_s, timeout_s, memory, release=self.remote.release)
        self.tasks = Tasks(runtime, peers)
        peers.handle(PointShardRequest, self._serve_point)
        metrics.scrolls.set_function(lambda: len(self.scrolls) + len(self.points))

    async def expire_scrolls(self) -> None:
        """Releases the scrolls and points in time whose keep-alive has passed, and renews the leases of the others."""
        self.scrolls.expire()
        self.points.expire()
        self._local.kept.expire()
        await self.remote.renew([*self.scrolls.remote_ids(), *self.points.remote_ids()])

    def now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)

    # Compilation

    async def prepare(self, targets: list[Target], body: Any, scope: SearchScope, *, is_large: bool) -> Scroll:
        """Compiles a search. A large or costly body is compiled in a thread."""
        budget = self._catalog.budget()
        mappings = []
        for target in targets:
            mapping = self._catalog.cached_mapping(target.entry)
            if mapping is None:
                mapping = await self._catalog.mapping(target.entry, budget)
            mappings.append(mapping)
        step = partial(compile_cursors, targets, mappings, body, scope)
        try:
            if not is_large:
                return budget.run_inline(step)
        except ThreadRequired:
            pass  # The body is too costly for the event loop.
        return await self._run_in_thread(partial(step, is_large=True))

    async def _run_in_thread(self, step: Callable[[], ResultT]) -> ResultT:
        """Calls `step` in a search thread. Raises SearchError after `search.timeout_ms`."""
        return await self._indexes.run(partial(run_within, self._clock.monotonic_s, self.timeout_s, step))

    async def has_same_plans(self, search: Scroll, plans: dict[str, Plan], deadline_s: float) -> bool:
        """Returns whether a search has these plans for their indexes. It returns False after the deadline."""
        new_plans = search.plans_by_index()

        def compare() -> bool:
            for name, plan in plans.items():
                if self._clock.monotonic_s() > deadline_s:
                    return False
                if name not in new_plans or not is_same_plan(new_plans[name], plan):
                    return False
            return True

        return await self._indexes.run(compare)

    async def remapped_targets(
        self, search: Scroll, targets: list[Target], catalog: Catalog, *, is_scroll: bool
    ) -> list[Target]:
        """Returns the targets with their current mappings if any has changed since `catalog`, or an empty list.

        The snapshots of a search that has run can contain documents that only those mappings describe.
        """
        # Another node can have indexed a change of the catalog that this node has not applied yet.
        has_remote_result = any(map(_has_remote_result, search.cursors))
        if not has_remote_result and self._catalog.local_version <= catalog.version:
            return []
        current = await self._catalog.read(fresh=has_remote_result)
        if current.version <= catalog.version:
            return []
        remapped = []
        has_changed = False
        for target in targets:
            entry = target.entry
            latest = same_index(current, entry) if is_scroll else current.indexes.get(entry.name, entry)
            if latest.id == entry.id and latest.version > entry.version:
                entry = replace(latest, aliases=entry.aliases)
                has_changed = True
            remapped.append(Target(entry, target.filter))
        return remapped if has_changed else []

    # Pages

    async def first_page(
        self,
        search: Scroll,
        joined: ReadRound,
        timeout_s: float,
        *,
        is_scroll: bool = False,
        typed_keys: bool = False,
        partial_results: bool = True,
        faults: CallFaults | None = None,
    ) -> dict[str, Any]:
        """Searches all shards and returns the response, which lists the shards that failed."""
        merge = partial(
            merge_page,
            search,
            self._node_name,
            is_first=True,
            is_scroll=is_scroll,
            typed_keys=typed_keys,
            partial_results=partial_results,
        )
        # The searches of a staged round yield to each other between stages. See `read_rounds`.
        is_staged = joined.is_staged
        if is_staged:
            await asyncio.sleep(0)
        needs_snapshots = False  # Only a scroll whose first page succeeds reads its snapshots again.
        try:
            with _page_size(search).counted_in(self._memory):
                await self._search_shards(search, joined, timeout_s, is_scroll, faults)
                if is_staged:
                    await asyncio.sleep(0)
                has_timed_out = False
                if faults is not None and partial_results:
                    has_timed_out = _inject_partial_result(search.cursors, faults)
                if is_costly_to_merge(search):
                    page = await self._run_in_thread(merge)
                elif search.plan.aggregations or search.plan.suggesters:
                    page = run_interruptibly(merge, self.timeout_s, timed_out)
                else:
                    page = merge()
            needs_snapshots = is_scroll
        finally:
            if not needs_snapshots and self._holders.is_sparse:
                self.remote.release(search.remote_ids())
        if has_timed_out:
            page["timed_out"] = True
        return page

    async def next_page(self, scroll: Scroll) -> dict[str, Any]:
        """Returns the next page. If a shard fails, the page fails and can be requested again."""
        if scroll.lock is None:
            scroll.lock = asyncio.Lock()
        async with scroll.lock:
            size = _page_size(scroll)
            size.used_bytes = 0
            try:
                with size.counted_in(self._memory):
                    await self._read_next_results(scroll)
                    return await self._merge_next_page(scroll)
            finally:
                for cursor in scroll.cursors:  # A failed page must not keep the results of its first shards.
                    cursor.result = None

    async def _read_next_results(self, scroll: Scroll) -> None:
        cursors = [cursor for cursor in scroll.cursors if cursor.error is None]
        remote = [cursor for cursor in cursors if cursor.remote_id]
        if remote:
            reads = [self.remote.read_page(cursor, self.timeout_s) for cursor in remote]
            results = await asyncio.gather(*reads)
            for cursor, result in zip(remote, results, strict=True):
                cursor.result = result
        for cursor in cursors:
            if cursor.opened is not None:
                cursor.result = await self._local.execute(cursor, self.timeout_s)

    async def _merge_next_page(self, scroll: Scroll) -> dict[str, Any]:
        if not has_many_hits(scroll):
            return merge_page(scroll, self._node_name)
        # The thread advances a copy, because it continues if the request is cancelled.
        advanced = replace(scroll, cursors=[replace(cursor) for cursor in scroll.cursors])
        page = await self._indexes.run(partial(merge_page, advanced, self._node_name))
        scroll.cursors = advanced.cursors
        return page

    async def check_expansions(self, scroll: Scroll) -> None:
        """Raises SearchError if a scroll matches more terms than in OpenSearch, or if finding out takes too long."""
        by_index = defaultdict[str, list[Cursor]](list)
        for cursor in scroll.cursors:
            if cursor.opened is not None or cursor.remote_id:
                by_index[cursor.plan.index].append(cursor)
        # All indexes share one deadline, which starts here.
        snapshots = {cursor: self._local.timed_snapshot(cursor) for cursor in scroll.cursors if cursor.opened}
        for cursors in by_index.values():
            query = cursors[0].plan.query
            if any(limited_leaves(query)):
                local_snapshots = [snapshots[cursor] for cursor in cursors if cursor.opened]
                remote_cursors = [cursor for cursor in cursors if cursor.remote_id]
                remote_terms = [await self.remote.expanded_terms(cursor, self.timeout_s) for cursor in remote_cursors]
                await self._indexes.run(partial(check_expansions, query, local_snapshots, remote_terms))
            await asyncio.sleep(0)

    # Shards

    async def _search_shards(
        self, search: Scroll, joined: ReadRound, timeout_s: float, is_scroll: bool, faults: CallFaults | None
    ) -> None:
        if self._running >= SEARCHES_MAX:
            raise SearchError(REJECTED_EXECUTION, f"{SEARCHES_MAX} searches are already running", 429)
        self._running += 1
        try:
            if len(search.cursors) == 1:  # A task would cost more than a short search.
                await self._search_shard(search.cursors[0], joined, timeout_s, is_scroll, faults)
            else:
                shards = [self._search_shard(cursor, joined, timeout_s, is_scroll, faults) for cursor in search.cursors]
                await asyncio.gather(*shards)
            if search.shard_order:
                await convert_shard_doc(search)
            if search.plan.page.collapse is not None:
                await self._expand_groups(search, joined, timeout_s)
        finally:
            self._running -= 1

    async def _expand_groups(self, search: Scroll, joined: ReadRound, timeout_s: float) -> None:
        """Asks the shards for the inner hits of the collapsed groups on the page."""
        results = [cursor.result for cursor in search.cursors if cursor.result]
        if has_many_hits(search):
            groups = await self._indexes.run(partial(groups_to_expand, search.plan, results))
        else:
            groups = groups_to_expand(search.plan, results)
        if groups:
            answered = [cursor for cursor in search.cursors if cursor.result]
            await asyncio.gather(*(self._search_groups(cursor, groups, joined, timeout_s) for cursor in answered))

    async def _search_groups(self, cursor: Cursor, groups: list[Any], joined: ReadRound, timeout_s: float) -> None:
        """Adds the inner hits of the groups to a cursor's result, or replaces the result with an error."""
        assert cursor.result is not None
        group_cursor = replace(cursor, plan=replace(cursor.plan, groups=groups), result=None)
        try:
            if cursor.remote_id:
                await self.remote.search_snapshot(group_cursor, cursor.remote_id, timeout_s)
            elif cursor.opened is None:  # Another member has answered without keeping its snapshot.
                await self._search_shard(group_cursor, joined, timeout_s, is_scroll=False, faults=None)
            else:
                await self._local.search(group_cursor, cursor.opened.timed.snapshot, timeout_s)
        except FAILURES as error:
            group_cursor.error = to_search_error(error)
        cursor.error = group_cursor.error
        if group_cursor.result is None:
            cursor.result = None
        else:
            cursor.result = replace(cursor.result, groups=group_cursor.result.groups)

    async def _search_shard(
        self, cursor: Cursor, joined: ReadRound, timeout_s: float, is_scroll: bool, faults: CallFaults | None
    ) -> None:
        """Sets the result or the error of a cursor. An empty shard has neither."""
        if cursor.error is not None:
            return
        try:
            if cursor.point is not None:
                await self._search_point(cursor, cursor.point, timeout_s)
                return
            try:
                await self._search_own_replica(cursor, joined, timeout_s, is_scroll, faults)
            except (ShardNotLocal, IndexBehind, QueryFailed) as error:
                if self._holders.is_sparse:
                    await self.remote.search(cursor, timeout_s, is_scroll=is_scroll)
                    return
                if isinstance(error, QueryFailed):  # The local index may be damaged.
                    is_answered = await self.remote.search_any_member(cursor, timeout_s, is_scroll=is_scroll)
                    if is_answered:
                        return
                raise
        except FAILURES as error:
            self._metrics.shard_failures.inc()
            cursor.error = to_search_error(error)

    async def _search_own_replica(
        self, cursor: Cursor, joined: ReadRound, timeout_s: float, is_scroll: bool, faults: CallFaults | None
    ) -> None:
        """Searches the local replica once its index has the required writes. Raises IndexBehind during a rebuild."""
        sequence = await self._local.required_sequence(cursor.key, joined)
        if sequence is None:
            return
        if self._refresh_points is not None and cursor.key in self._refresh_points:
            served_stale = await self._search_stale(cursor, faults, timeout_s)
            if served_stale:
                return
        if self._feeder.is_building(cursor.key):
            raise IndexBehind
        snapshot = await self._feeder.wait_for(cursor.key, sequence, min(LOCAL_WAIT_S, timeout_s))
        if snapshot is None and not self._holders.is_sparse:
            # The local index is behind. Another member may answer sooner; otherwise the wait continues.
            if await self.remote.search_any_member(cursor, timeout_s, is_scroll=is_scroll):
                return
            snapshot = await self._feeder.wait_for(cursor.key, sequence, timeout_s)
        await self._local.search(cursor, snapshot, timeout_s)

    async def _search_stale(self, cursor: Cursor, faults: CallFaults | None, timeout_s: float) -> bool:
        """Searches an earlier state of a shard, for `refresh_interval` or the fault `stale`. Returns whether it did."""
        assert self._refresh_points is not None
        settings = cursor.mapping.settings
        point = self._refresh_points.find(settings, cursor.key)
        if not point:
            return False
        is_wanted = delays_refresh(settings) or (faults is not None and faults.kind == STALE)
        if is_wanted and not point.is_searchable:
            return False
        if faults is not None:
            faults.offer(STALE)
        if not is_wanted:
            return False
        if point.snapshot is not None:
            await self._local.search(cursor, point.snapshot, timeout_s)
        return True

    async def _search_point(self, cursor: Cursor, point: PointRequest, timeout_s: float) -> None:
        if self._peers.owner(point.id) != self._peers.identity.member.id:
            await self.remote.search_point(cursor, point, timeout_s)
            return
        snapshot = self.points.snapshot(point, cursor.key)
        if isinstance(snapshot, str):  # It is the ID of a snapshot on another node.
            await self.remote.search_snapshot(cursor, snapshot, timeout_s)
        elif snapshot is not None:
            await self._local.search(cursor, snapshot, timeout_s)

    async def _serve_point(self, request: PointShardRequest) -> PeerResponse:
        cursor = await self._local.cursor_for_peer(request.search)
        cursor.terminate_after = request.terminate_after
        with cursor.size.counted_in(self._memory):
            await self._search_point(cursor, request.point, request.search.timeout_s)
        return PeerResponse(cursor.result, is_terminated=cursor.is_terminated)


def _page_size(search: Scroll) -> ResultSize:
    """Returns the counter that the cursors of a search share."""
    return search.cursors[0].size if search.cursors else new_shard_results_size()


def _has_remote_result(cursor: Cursor) -> bool:
    if cursor.opened is not None:
        return False
    return bool(cursor.remote_id) or cursor.result is not None


def _match_count(cursor: Cursor) -> int:
    if cursor.result is None:
        return 0
    return cursor.result.hits.total or len(cursor.result.hits.hits)  # The total is 0 without `track_total_hits`.


def _inject_partial_result(cursors: list[Cursor], faults: CallFaults) -> bool:
    """Produces the fault `partial` in the shard with the most matches. Returns whether the search has timed out.

    OpenSearch fails a search whose only shard fails, so only a timeout can make such a search partial.
    """
    largest = max(cursors, key=_match_count, default=None)
    if largest is None or _match_count(largest) == 0:
        return False
    may_be_partial = len(cursors) > 1 or faults.has_timeout
    if not (may_be_partial and faults.offer(PARTIAL)):
        return False
    largest.result = None
    if len(cursors) == 1:
        return True
    largest.error = rejected_execution("search")
    return False
