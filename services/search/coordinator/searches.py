"""Scatter-gather searches.

A node searches its own replica of a shard. It sends the search to another holder if it has no replica, or while its
index is behind or being rebuilt.
"""

import asyncio
from functools import partial
from itertools import starmap
from typing import Any

from msgspec.structs import replace

from cluster.pipeline.faults.rule import PARTIAL, STALE
from runtime import Runtime
from runtime.real.interrupts import run_interruptibly
from services.search.aggregations.kinds import may_grow_in_merge
from services.search.catalog.model import Catalog, Target
from services.search.catalog.store import CatalogStore, same_index
from services.search.coordinator.contexts import Points, Scrolls
from services.search.coordinator.cursors import Cursor, Scroll, SearchScope, compile_cursors
from services.search.coordinator.expansion_limits import check_expansions, limited_leaves
from services.search.coordinator.holders import Holders
from services.search.coordinator.local_searches import LOCAL_WAIT_S, LocalSearches
from services.search.coordinator.outgoing_plans import outgoing_request
from services.search.coordinator.plan_size import is_same_plan
from services.search.coordinator.read_rounds import ReadRound
from services.search.coordinator.remote_shards import RemoteShards, accept_response
from services.search.coordinator.shard_doc import with_shard_doc
from services.search.engine.deadline import run_within, timed_out
from services.search.engine.interface import QueryFailed, SearchIndexes
from services.search.errors import ILLEGAL_ARGUMENT, TIMEOUT, IndexBehind, SearchError, ShardNotLocal
from services.search.execution.groups import groups_to_expand
from services.search.execution.search import advance_scroll, merge_results
from services.search.faults import CallFaults, rejected_execution
from services.search.indexing.feeder import Feeder
from services.search.metrics import SearchMetrics
from services.search.peers import PeerResponse, PointRequest, PointShardRequest
from services.search.plan import Plan, ShardResult
from services.search.result_size import NodeMemory, ResultSize, is_node_full, new_shard_results_size
from services.search.store.documents import FAILURES, DocumentStore, to_search_error
from services.search.tasks import Tasks
from services.search.work_budget import ThreadRequired

SEARCHES_MAX = 256
INLINE_MERGE_BYTES_MAX = 300_000
"""The size of the shards' results up to which aggregations, suggestions and groups are merged on the event loop."""
INLINE_MERGE_HITS_MAX = 20_000
INLINE_MERGE_S_MAX = 5.0
"""The CPU time after which a merge on the event loop fails. It should take milliseconds, and cannot be repeated."""
INLINE_FIELDS_MAX = 1000
"""The most fields of all indexes for which a search is compiled on the event loop. A pattern can select them all."""


def _drop_shard_result(cursors: list[Cursor], faults: CallFaults, partial_results: bool) -> bool:
    """Produces the fault `partial` in the shard with the most matches. Returns whether the search has timed out.

    OpenSearch fails a search whose only shard fails, so only a timeout can make such a search partial.
    """
    matching = [(each.result.hits.total or len(each.result.hits.hits), each) for each in cursors if each.result]
    count, cursor = max(matching, key=lambda each: each[0], default=(0, None))
    may_be_partial = len(cursors) > 1 or faults.has_timeout
    if cursor is None or not (count and partial_results and may_be_partial and faults.offer(PARTIAL)):
        return False
    cursor.result = None
    if len(cursors) > 1:
        cursor.error = rejected_execution("search")
    return cursor.error is None


def _has_many_hits(search: Scroll) -> bool:
    cursors = search.cursors
    return (
        len(cursors) > 1 and sum(len(each.result.hits.hits) for each in cursors if each.result) > INLINE_MERGE_HITS_MAX
    )


def _is_costly_to_merge(search: Scroll) -> bool:
    plan = search.plan
    # The size of another member's result is unknown.
    is_large = (plan.aggregations or plan.suggesters or plan.page.collapse) and any(
        each.result and (each.opened is None or each.size.used_bytes > INLINE_MERGE_BYTES_MAX)
        for each in search.cursors
    )
    return bool(is_large or (plan.aggregations and may_grow_in_merge(plan.aggregations)) or _has_many_hits(search))


def _shared_size(search: Scroll) -> ResultSize:
    return search.cursors[0].size if search.cursors else new_shard_results_size()


async def _convert_shard_doc(search: Scroll) -> None:
    at = len(search.plan.page.sort) - 1
    shards = search.shard_order
    for cursor in search.cursors:
        if cursor.result is not None:
            cursor.result = with_shard_doc(cursor.result, at, shards.index(cursor.key), len(shards))
            await asyncio.sleep(0)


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
    ) -> None:
        self.timeout_s = timeout_s
        self.exact_deletions = exact_deletions
        self.rounds = local.rounds
        self.remote = RemoteShards(holders)
        self._local = local
        self._holders = holders
        self._runtime = runtime
        self._now_s = runtime.clock.monotonic_s
        self._indexes = indexes
        self._catalog = catalog
        self._feeder = feeder
        self._refresh_points = documents.refresh_points
        self._identity = holders.peers.identity
        self._metrics = metrics
        self._memory = memory
        self._running = 0
        self._peers = peers = holders.peers
        peers.handle(PointShardRequest, self._serve_point)
        self.scrolls = Scrolls(peers, self._now_s, timeout_s, self.next_page, memory, catalog.outdated_bytes)
        self.points = Points(peers, self._now_s, timeout_s)
        self.scrolls.release = self.points.release = self.remote.release
        self.tasks = Tasks(runtime, peers)
        metrics.scrolls.set_function(lambda: len(self.scrolls) + len(self.points))

    async def expire_scrolls(self) -> None:
        """Releases the scrolls and points in time whose keep-alive has passed, and renews the leases of the others."""
        self.scrolls.expire()
        self.points.expire()
        self._local.kept.expire()
        await self.remote.renew([*self.scrolls.remote_ids(), *self.points.remote_ids()])

    def now_ms(self) -> int:
        return int(self._runtime.clock.wall_s() * 1000)

    async def prepare(self, targets: list[Target], body: Any, scope: SearchScope, *, is_large: bool) -> Scroll:
        """Compiles a search. A large or costly body, or a search of many fields, is compiled outside the event loop."""
        budget = self._catalog.budget()
        mappings = [await self._catalog.mapping(target.entry, budget) for target in targets]
        is_large = is_large or (len(mappings) > 1 and sum(len(each.fields) for each in mappings) > INLINE_FIELDS_MAX)
        step = partial(
            compile_cursors, targets, mappings, body, scope, scope.now_ms, now_s=self._now_s, timeout_s=self.timeout_s
        )
        try:
            if not is_large:
                return budget.run_inline(step)
        except ThreadRequired:
            pass
        return await self._indexes.run(partial(step, is_large=True))

    async def has_same_plans(self, search: Scroll, plans: dict[str, Plan], deadline_s: float) -> bool:
        """Returns whether a search has these plans for their indexes. It returns False after the deadline."""
        own = search.plans_by_index()
        return await self._indexes.run(
            lambda: all(self._now_s() <= deadline_s and is_same_plan(own.get(name), plans[name]) for name in plans)
        )

    async def remapped_targets(
        self, search: Scroll, targets: list[Target], catalog: Catalog, *, is_scroll: bool
    ) -> list[Target]:
        """Returns the targets with their current mappings if any has changed since `catalog`, or an empty list.

        The snapshots of a search that has run can contain documents that only those mappings describe.
        """
        has_remote_result = any(each.remote_id or (each.opened is None and each.result) for each in search.cursors)
        current = await self._catalog.read(fresh=has_remote_result)
        if current.version <= catalog.version:
            return []
        remapped = []
        has_changed = False
        for entry, alias_filter in targets:
            latest = same_index(current, entry) if is_scroll else current.indexes.get(entry.name, entry)
            if latest.id == entry.id and latest.version > entry.version:
                remapped.append(Target(replace(latest, aliases=entry.aliases), alias_filter))
                has_changed = True
            else:
                remapped.append(Target(entry, alias_filter))
        return remapped if has_changed else []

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
            self._merge,
            search,
            is_first=True,
            typed_keys=typed_keys,
            partial_results=partial_results,
            advance=is_scroll,
        )
        if is_staged := joined.is_staged:
            await asyncio.sleep(0)
        continues = False
        try:
            with _shared_size(search).counted_in(self._memory):
                await self._search_shards(search, joined, timeout_s, is_scroll, faults)
                if is_staged:
                    await asyncio.sleep(0)
                has_timed_out = faults is not None and _drop_shard_result(search.cursors, faults, partial_results)
                if _is_costly_to_merge(search):
                    page = await self._indexes.run(partial(run_within, self._now_s, self.timeout_s, merge))
                else:
                    page = run_interruptibly(merge, INLINE_MERGE_S_MAX, timed_out)
            continues = is_scroll
        finally:
            if not continues and self._holders.is_sparse:
                self.remote.release(search.remote_ids())
        return page | {"timed_out": True} if has_timed_out else page

    async def _search_shards(
        self, search: Scroll, joined: ReadRound, timeout_s: float, is_scroll: bool, faults: CallFaults | None
    ) -> None:
        if self._running >= SEARCHES_MAX:
            raise SearchError("rejected_execution_exception", f"{SEARCHES_MAX} searches are already running", 429)
        self._running += 1
        try:
            if len(search.cursors) == 1:
                await self._search_shard(search.cursors[0], joined, timeout_s, is_scroll, faults)
            else:
                await asyncio.gather(
                    *(self._search_shard(each, joined, timeout_s, is_scroll, faults) for each in search.cursors)
                )
            if search.shard_order:
                await _convert_shard_doc(search)
            if search.plan.page.collapse is not None:
                await self._expand_groups(search, joined, timeout_s)
        finally:
            self._running -= 1

    async def _expand_groups(self, search: Scroll, joined: ReadRound, timeout_s: float) -> None:
        """Asks the shards for the inner hits of the collapsed groups on the page."""

        async def expand(cursor: Cursor, first: ShardResult) -> None:
            second = replace(cursor, plan=replace(cursor.plan, groups=groups), result=None)
            try:
                if cursor.remote_id:
                    await self.remote.search_snapshot(second, cursor.remote_id, timeout_s)
                elif cursor.opened is None:  # Another member has answered without keeping its snapshot.
                    await self._search_shard(second, joined, timeout_s, False, None)
                else:
                    await self._local.search(second, cursor.opened[0].snapshot, timeout_s)
            except FAILURES as error:
                second.error = to_search_error(error)
            cursor.error, cursor.result = second.error, second.result and replace(first, groups=second.result.groups)

        answered = [(each, each.result) for each in search.cursors if each.result]
        select = partial(groups_to_expand, search.plan, [result for _, result in answered])
        if groups := await self._indexes.run(select) if _has_many_hits(search) else select():
            await asyncio.gather(*starmap(expand, answered))

    async def check_expansions(self, scroll: Scroll) -> None:
        """Raises SearchError if a scroll matches more terms than in OpenSearch, or if finding out takes too long."""
        by_index: dict[str, list[Cursor]] = {}
        for cursor in scroll.cursors:
            if cursor.opened is not None or cursor.remote_id:
                by_index.setdefault(cursor.plan.index, []).append(cursor)
        snapshots = {each: self._local.timed_snapshot(each) for each in scroll.cursors if each.opened}
        for cursors in by_index.values():
            if any(limited_leaves(query := cursors[0].plan.query)):
                remote = [await self.remote.expanded_terms(each, self.timeout_s) for each in cursors if each.remote_id]
                local = [snapshots[each] for each in cursors if each.opened]
                await self._indexes.run(partial(check_expansions, query, local, remote))
            await asyncio.sleep(0)

    async def next_page(self, scroll: Scroll) -> dict[str, Any]:
        """Returns the next page. If a shard fails, the page fails and can be requested again."""
        scroll.lock = scroll.lock or asyncio.Lock()
        async with scroll.lock:
            (size := _shared_size(scroll)).used_bytes = 0
            try:
                with size.counted_in(self._memory):
                    return await self._advance(scroll)
            finally:
                for cursor in scroll.cursors:  # A failed page must not keep the results of its first shards.
                    cursor.result = None

    async def _advance(self, scroll: Scroll) -> dict[str, Any]:
        if remote := [each for each in scroll.cursors if each.remote_id and each.error is None]:
            pages = await asyncio.gather(*(self.remote.read_page(each, self.timeout_s) for each in remote))
            for cursor, result in zip(remote, pages, strict=True):
                cursor.result = result
        for cursor in scroll.cursors:
            if cursor.opened is not None and cursor.error is None:
                cursor.result = await self._local.execute(cursor, self.timeout_s)
        merge = partial(self._merge, is_first=False, typed_keys=False, partial_results=True, advance=True)
        if not _has_many_hits(scroll):
            return merge(scroll)
        # The thread advances a copy, because it continues if the request is cancelled.
        advanced = replace(scroll, cursors=[*map(replace, scroll.cursors)])
        page = await self._indexes.run(partial(merge, advanced))
        scroll.cursors = advanced.cursors
        return page

    def _merge(
        self, search: Scroll, *, is_first: bool, typed_keys: bool, partial_results: bool, advance: bool
    ) -> dict[str, Any]:
        failed = []
        answered = []
        results = []
        for each in search.cursors:
            if each.error is not None:
                if is_node_full(each.error):  # Other clients' requests must not make a result partial.
                    raise each.error
                failed.append((each, each.error))
            if each.result is not None:
                answered.append(each)
                results.append(each.result)
        total = len(search.cursors)
        if failed and (len(failed) == total or not partial_results):
            raise ShardsFailed(failed[0][1], self._failures(failed), is_total=len(failed) == total)
        shards: dict[str, Any] = {
            "total": total,
            "successful": total - len(failed),
            "skipped": 0,
            "failed": len(failed),
        }
        has_timed_out = False
        if failed:
            shards["failures"] = self._failures(failed)
            has_timed_out = any(error.error_type == TIMEOUT for _, error in failed)
        try:
            merged = merge_results(search.plan, results, aggregations=is_first, typed_keys=typed_keys)
        except TypeError:
            if len({each.plan.index for each in answered}) < 2:
                raise
            raise SearchError(
                ILLEGAL_ARGUMENT, "a sorted or aggregated field has different types in the indexes"
            ) from None
        if advance:
            offsets = advance_scroll(search.plan, results, [each.offset for each in answered])
            for cursor, offset in zip(answered, offsets, strict=True):
                cursor.offset = offset
                cursor.result = None
        if search.cursors and search.cursors[0].terminate_after:
            merged["terminated_early"] = any(each.is_terminated for each in search.cursors)
        return {"timed_out": has_timed_out, "_shards": shards, **merged}

    def _failures(self, failed: list[tuple[Cursor, SearchError]]) -> list[dict[str, Any]]:
        node = self._identity.member.name
        return [
            {"shard": each.key[-1], "index": each.plan.index, "node": node, "reason": error.cause()}
            for each, error in failed
        ]

    async def _search_shard(
        self, cursor: Cursor, joined: ReadRound, timeout_s: float, is_scroll: bool, faults: CallFaults | None
    ) -> None:
        if cursor.error is not None:
            return
        try:
            if cursor.point is not None:
                await self._search_point(cursor, cursor.point, timeout_s)
                return
            try:
                await self._search_own_replica(cursor, joined, timeout_s, is_scroll, faults)
            except (ShardNotLocal, IndexBehind, QueryFailed) as error:  # After QueryFailed, the index can be damaged.
                if self._holders.is_sparse:
                    await self.remote.search(cursor, timeout_s, is_scroll=is_scroll)
                elif not (isinstance(error, QueryFailed) and await self._search_peers(cursor, timeout_s, is_scroll)):
                    raise
        except FAILURES as error:
            self._metrics.shard_failures.inc()
            cursor.error = to_search_error(error)

    async def _search_own_replica(
        self, cursor: Cursor, joined: ReadRound, timeout_s: float, is_scroll: bool, faults: CallFaults | None
    ) -> None:
        if (sequence := await self._local.required_sequence(cursor.key, joined)) is None:
            return
        if faults is not None and await self._search_stale(cursor, faults, timeout_s):
            return
        if self._feeder.is_building(cursor.key):
            raise IndexBehind
        snapshot = await self._feeder.wait_for(cursor.key, sequence, min(LOCAL_WAIT_S, timeout_s))
        if snapshot is None and not self._holders.is_sparse:
            if await self._search_peers(cursor, timeout_s, is_scroll):
                return
            snapshot = await self._feeder.wait_for(cursor.key, sequence, timeout_s)
        await self._local.search(cursor, snapshot, timeout_s)

    async def _search_stale(self, cursor: Cursor, faults: CallFaults, timeout_s: float) -> bool:
        """Searches an earlier state of a shard if the request has the fault `stale`. Returns whether it did."""
        points = self._refresh_points
        point = points and points.find(faults.indexes[cursor.plan.index], cursor.key)
        if not point or (faults.kind == STALE and not point.is_searchable) or not faults.offer(STALE):
            return False
        if point.snapshot is not None:
            await self._local.search(cursor, point.snapshot, timeout_s)
        return True

    async def _search_peers(self, cursor: Cursor, timeout_s: float, is_scroll: bool) -> bool:
        """Tries the other members while all have every shard. Returns whether one has answered.

        They can run release 0.4, which keeps no snapshots for other nodes, and would ignore `terminate_after`.
        """
        if not (is_scroll or cursor.terminate_after):
            for member in list(self._identity.others):
                try:
                    async with outgoing_request(cursor, timeout_s) as request:
                        response = await self._peers.call(member.id, request, timeout_s)
                except SearchError:
                    return False  # The local index can still answer a search that cannot be sent.
                if response is not None and response.error is None:
                    accept_response(cursor, response)
                    return True
        return False

    async def _search_point(self, cursor: Cursor, point: PointRequest, timeout_s: float) -> None:
        if self._peers.owners(point.id) != [self._identity.member.id]:
            async with outgoing_request(cursor, timeout_s) as search:
                request = PointShardRequest(point, search, cursor.terminate_after)
                response = await self._peers.call_owner(point.id, request, timeout_s)
            accept_response(cursor, response)
        elif isinstance(snapshot := self.points.snapshot(point, cursor.key), str):
            await self.remote.search_snapshot(cursor, snapshot, timeout_s)
        elif snapshot is not None:
            await self._local.search(cursor, snapshot, timeout_s)

    async def _serve_point(self, request: PointShardRequest) -> PeerResponse:
        cursor = await self._local.cursor_for_peer(request.search)
        cursor.terminate_after = request.terminate_after
        with cursor.size.counted_in(self._memory):
            await self._search_point(cursor, request.point, request.search.timeout_s)
        return PeerResponse(cursor.result, is_terminated=cursor.is_terminated)


class ShardsFailed(SearchError):
    """A search failed on all shards, or on some shards if the client does not accept partial results."""

    def __init__(self, first: SearchError, failures: list[dict[str, Any]], *, is_total: bool) -> None:
        reason = "all shards failed" if is_total else "Partial shards failure"
        super().__init__("search_phase_execution_exception", reason, first.status)
        self._details = {"root_cause": [first.cause()], "phase": "query", "failed_shards": failures}

    def body(self) -> dict[str, Any]:
        return {"error": self.cause() | self._details, "status": self.status}
