"""The state of a search on its coordinator, and the compilation of a request to one cursor per shard."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf
from typing import Any, cast

from msgspec import Struct, json
from msgspec.structs import replace

from services.search.aggregations.reduction import prefer_mapped
from services.search.catalog.model import Index, Target, choose_shard
from services.search.coordinator.plan_size import PLAN_BYTES_MAX, expanded_size, is_same_plan
from services.search.engine import query as q
from services.search.engine.deadline import run_with_deadline, timed_out, until_deadline
from services.search.engine.interface import COUNT_NONE, Address, Snapshot
from services.search.errors import QUERY_SHARD, SearchError
from services.search.execution.search import ShardSearch
from services.search.mapping.fields import NODE
from services.search.mapping.mapping import Mapping, searched_mapping
from services.search.peers import PointRequest
from services.search.plan import Plan, ShardResult
from services.search.query.request import check_scroll, compile_search
from services.search.result_size import ResultSize, decoded_size, new_shard_results_size, too_large
from services.search.work_budget import charge_inline

SHARD_PAGE_BYTES_MIN = 1 << 20
_COMPARED_PLANS = 8
_FILTER_COST_FACTOR = 4


class TimedSnapshot(Struct):
    """A snapshot that checks a deadline before each call. `run_with_deadline` also checks it within a call."""

    snapshot: Snapshot
    now_s: Callable[[], float]
    deadline_s: float = 0.0

    def check(self) -> None:
        if self.now_s() > self.deadline_s:
            raise timed_out()

    def __getattr__(self, name: str) -> Any:
        if self.now_s() > self.deadline_s:
            raise timed_out()
        return getattr(self.snapshot, name)

    def stored(self, addresses: Iterable[Address]) -> Iterator[bytes]:
        now_s = self.now_s
        deadline_s = self.deadline_s
        for stored in self.snapshot.stored(addresses):
            if now_s() > deadline_s:
                raise timed_out()
            yield stored


class Cursor(Struct, eq=False):
    """A search of one shard. It has no snapshot if the shard is empty, has failed or was searched on another node."""

    key: bytes
    plan: Plan
    mapping: Mapping
    size: ResultSize
    """The size of the current page, which all cursors of a search share."""
    sending: asyncio.Lock
    """The lock of `outgoing_request`, which they also share."""
    terminate_after: int = 0
    error: SearchError | None = None
    point: PointRequest | None = None
    opened: tuple[TimedSnapshot, ShardSearch] | None = None
    remote_id: str = ""
    """The ID of the snapshot that another node keeps for this search."""
    offset: int = 0
    source_bytes_max: float = inf
    result: ShardResult | None = None
    is_terminated: bool = False
    """Whether the shard has more matches than `terminate_after`."""

    def restrict_to_first_matches(self, timed: TimedSnapshot) -> None:
        """Changes the plan so that it sees only the first `terminate_after` matches in indexing order. It blocks."""
        searched_mapping.set(self.mapping)
        plan = self.plan
        snapshot = cast("Snapshot", timed)
        query = plan.query if plan.post_filter is None else q.filtered(plan.query, plan.post_filter)
        if snapshot.count(query, self.terminate_after) > self.terminate_after:
            last = snapshot.top_by(query, NODE, False, self.terminate_after, COUNT_NONE)[1][-1][0]
            self.plan = replace(plan, query=q.filtered(plan.query, q.Range(NODE, None, last)))
            self.is_terminated = True


class Scroll(Struct, eq=False):
    """The state of a search between its pages."""

    plan: Plan
    cursors: list[Cursor]
    lock: asyncio.Lock | None = None
    index_ids: dict[str, int] = {}
    """The IDs of the searched indexes, by name. An index can be deleted, and its name reused, between two pages."""
    filters: dict[str, Any] = {}
    """The alias filter of each searched index, or None."""
    aliases: list[str] = []
    """The aliases that the request named."""
    shard_order: list[bytes] = []
    """The shards of the point in time if the sort ends with `_shard_doc`."""
    request_bytes: int = 0
    """The estimated memory of the request and its plans."""
    ranking_bytes: int = 0
    """The last result of `measure_rankings`."""

    def remote_ids(self) -> list[str]:
        """Returns the IDs of the snapshots that other nodes keep for this search."""
        return [each.remote_id for each in self.cursors if each.remote_id]

    def plans_by_index(self) -> dict[str, Plan]:
        return {each.plan.index: each.plan for each in self.cursors}

    def measure_rankings(self) -> int:
        """Returns the estimated memory of the matches that the shards keep for the next pages."""
        return sum(each.opened[1].ranking_bytes() for each in self.cursors if each.opened)

    def release_rankings(self) -> None:
        """Frees those matches, which the next page ranks again."""
        for each in self.cursors:
            if each.opened:
                each.opened[1].release_ranking()

    def limit_pages(self, source_bytes_max: int) -> None:
        """Shortens pages of large documents. Every match is still returned once, but not in order across shards."""
        for cursor in self.cursors:
            cursor.source_bytes_max = max(SHARD_PAGE_BYTES_MIN, source_bytes_max // len(self.cursors))


class SearchScope(Struct):
    """The options of a search that concern its shards. An empty list selects all shards."""

    routing: list[str] = []
    numbers: list[int] = []
    slice: tuple[int, int] | None = None
    """The number of the slice and the number of slices. A slice consists of whole shards."""
    allowed_keys: set[bytes] | None = None
    boosts: dict[str, float] | None = None
    terminate_after: int = 0
    allows_expensive: bool = True
    is_scroll: bool = False
    is_write: bool = False
    """Set if the hits will be deleted, rewritten or copied. An error in any index then fails the request."""
    is_exact: bool = False
    """Set for a deletion, which rejects a query that the search would widen by ignoring a part."""
    input_size: ResultSize | None = None
    """Counts the memory of the plans."""
    decoded_bytes: int = 0
    """The estimated memory of the decoded request. Each distinct plan can copy its values."""
    now_ms: int = 0
    """The value of `now`, which is equal in each compilation of a search."""

    def keys(self, index: Index) -> list[bytes]:
        keys = index.shard_keys
        if self.routing:
            keys = sorted({choose_shard(keys, each) for each in until_deadline(self.routing)})
        if self.slice is not None:
            keys = [key for key in keys if (index.id + key[-1]) % self.slice[1] == self.slice[0]]
        if self.allowed_keys is not None:
            keys = [key for key in keys if key in self.allowed_keys]
        return [key for key in keys if key[-1] in self.numbers] if self.numbers else keys


def compile_cursors(
    targets: list[Target],
    mappings: list[Mapping],
    body: dict[str, Any],
    scope: SearchScope,
    now_ms: int,
    *,
    now_s: Callable[[], float],
    timeout_s: float,
    is_large: bool = False,
) -> Scroll:
    """Compiles a search. Raises SearchError if it is invalid for all indexes; otherwise only their shards fail."""
    deadline_s = now_s() + timeout_s

    def check() -> None:
        if now_s() > deadline_s:
            raise timed_out()
        charge_inline()

    cursors = list[Cursor]()
    merged = None
    first_error = None
    size = new_shard_results_size()
    sending = asyncio.Lock()
    distinct = list[Plan]()
    for at, (index, alias_filter) in enumerate(targets):
        error = None
        plan_sizes = [scope.decoded_bytes if cursors else 0]
        if alias_filter is not None:
            charge_inline(_FILTER_COST_FACTOR * len(encoded := json.encode(alias_filter)))
            plan_sizes.append(decoded_size(encoded))
        if scope.is_scroll:
            check_scroll(body, mappings[at])
        try:
            step = partial(
                compile_search,
                index.name,
                mappings[at],
                body,
                now_ms,
                alias_filter,
                is_strict=scope.is_exact,
                whole_source=scope.is_write,
                aliases=index.aliases,
                primary_term=index.primary_term,
                allows_expensive=scope.allows_expensive,
                boost=scope.boosts.get(index.name, 1) if scope.boosts else 1,
                report_size=plan_sizes.append,
            )
            plan = run_with_deadline(check, step)
            check()  # The compiler can have taken the deadline's error for that of an invalid value.
        except SearchError as failure:
            check()
            # OpenSearch would search an index that needs a missing feature, so a partial result would mislead.
            if scope.is_write or failure.reason.endswith("is not supported"):
                raise
            error = failure.detached()
            plan = compile_search(index.name, mappings[at], {}, now_ms)
            first_error = first_error or error
        else:
            for earlier in distinct[: -1 - _COMPARED_PLANS : -1]:
                if is_same_plan(plan, shared := replace(earlier, index=index.name)):
                    plan = shared  # Similar indexes keep one copy of a large query.
                    break
                check()
            else:
                if is_large and expanded_size(plan) > PLAN_BYTES_MAX:
                    raise too_large("clauses of the search, counted once for each use,", PLAN_BYTES_MAX, 400)
                distinct.append(plan)
                if scope.input_size is not None:
                    scope.input_size.add(sum(plan_sizes))
            merged = (
                replace(merged, aggregations=prefer_mapped(merged.aggregations, plan.aggregations)) if merged else plan
            )
        keys = run_with_deadline(check, partial(scope.keys, index)) if scope.routing else scope.keys(index)
        for key in keys:  # A comprehension is slower for the usual single shard.
            cursors.append(Cursor(key, plan, mappings[at], size, sending, scope.terminate_after, error))
    if merged is None and first_error is not None:
        raise first_error
    return Scroll(merged or _plan_without_indexes(body, now_ms), cursors)


def _plan_without_indexes(body: dict[str, Any], now_ms: int) -> Plan:
    """Returns an empty plan. Raises SearchError if the aggregations would be invalid for any index."""
    mapping = Mapping({}, {})
    try:
        compile_search("", mapping, {key: body[key] for key in ("aggs", "aggregations") if key in body}, now_ms)
    except SearchError as error:
        if error.error_type != QUERY_SHARD:
            raise
    return compile_search("", mapping, {}, now_ms)
