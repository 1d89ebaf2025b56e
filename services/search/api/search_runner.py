"""Starts a search for any API: it resolves the indexes, applies the coordinator's options and reads the first page."""

from collections.abc import Awaitable
from typing import Any

from cluster.pipeline import Caller
from services.search.api.integer_totals import AS_INTEGER, track_all, use_integer_totals
from services.search.api.lookups import Lookups, may_have_lookups
from services.search.api.rest import INVALID, Call
from services.search.api.search_options import (
    SCOPE_OPTIONS,
    apply_scope_options,
    index_boosts,
    keep_alive_s,
    search_scope,
)
from services.search.catalog.cluster_settings import DEFAULTS, cluster_setting
from services.search.catalog.model import Catalog, Expansion, Target, index_not_found, require_open
from services.search.catalog.store import CatalogStore
from services.search.coordinator.contexts import context_missing
from services.search.coordinator.cursors import Scroll, SearchScope
from services.search.coordinator.searches import Searches
from services.search.coordinator.shard_doc import replace_shard_doc, use_shard_doc
from services.search.errors import SearchError
from services.search.options import Options, as_text, parse_seconds
from services.search.peers import PointRequest
from services.search.plan import Plan
from services.search.work_budget import INLINE_BYTES_MAX

ATTEMPTS_MAX = 5
"""The number of times that a search runs if new fields change its plan while it waits for the indexes."""
SEARCH = Expansion(states=("open",))
_BUCKETS_SETTING = "search.max_buckets"


def open_targets(catalog: Catalog, caller: Caller, index: str, expansion: Expansion) -> list[Target]:
    """Returns the open indexes that a search reads. Raises SearchError and AccessDenied."""
    resolved = catalog.resolve(index, caller, "read", expansion)
    targets = []
    for target in resolved:
        if not target.entry.is_closed:
            targets.append(target)
        elif not expansion.ignore_missing:
            require_open(target.entry)
    if resolved and not targets and not expansion.allow_none:
        raise index_not_found(index)
    return targets


class SearchRunner:
    """Converts a search request to calls of the coordinator. Its methods raise the exceptions in `FAILURES`."""

    def __init__(self, catalog: CatalogStore, searches: Searches, lookups: Lookups) -> None:
        self.searches = searches
        self._catalog = catalog
        self._lookups = lookups

    async def keep_alive_s(self, text: str) -> float:
        """Parses a keep-alive. It uses the local catalog, because a scroll continues without a quorum."""
        return keep_alive_s(text, await self._catalog.read(fresh=False))

    async def start(
        self,
        call: Call,
        index: str,
        body: dict[str, Any],
        options: Options,
        default: Expansion = SEARCH,
        *,
        is_scroll: bool = False,
        is_count: bool = False,
        is_deletion: bool = False,
        page_bytes_max: int = 0,
        reader: Caller | None = None,
    ) -> tuple[Scroll, dict[str, Any]]:
        """Returns the state of a search and its first response.

        `options` has the routing and the preference. `reader` replaces the caller for the searched indexes.
        """
        searches = self.searches
        has_integer_totals = call.flag(AS_INTEGER)
        if has_integer_totals:
            body = track_all(body)
        catalog, read_round = await searches.rounds.join(index)
        is_url_options = options is call.options  # Otherwise, they override the URL, as an `_msearch` header does.
        header = None if is_url_options else options.unread
        expansion = call.expansion(default, header)
        scope = search_scope(options, is_write=expansion.is_strict, is_deletion=is_deletion)
        scope.is_exact = is_deletion and searches.exact_deletions
        scope.is_scroll = is_scroll

        if body.get("indices_boost"):
            scope.boosts = index_boosts(body["indices_boost"], catalog, call.caller, expansion)
        point_id = None
        if body.get("pit") is not None:
            if index or is_scroll or scope.routing or scope.numbers:
                raise SearchError(INVALID, "[pit] cannot be used with indexes, [scroll], [routing] or [preference]")
            search, targets, point_id = await self._prepare_point(call, catalog, body, scope)
        else:
            targets = open_targets(catalog, reader or call.caller, index, expansion)
            if not SCOPE_OPTIONS.isdisjoint(body):
                slices_setting = "max_slices_per_scroll" if is_scroll else None
                body = apply_scope_options(body, scope, targets, slices_setting)
            search = await self.prepare(call, catalog, targets, body, scope)
        if is_scroll:
            _prepare_scroll(search, targets, index)

        requested_s = _requested_timeout_s(body, catalog, is_scroll)
        timeout_s = searches.timeout_s if requested_s is None else min(searches.timeout_s, requested_s)
        if call.faults is not None:
            call.faults.has_timeout = requested_s is not None and not is_scroll and not is_count
        partial_results = options.flag("allow_partial_search_results", True)
        deadline_s = call.now_s() + timeout_s

        # A concurrent write can add a field that changes the meaning of the search, which is then repeated.
        attempt = 1
        while True:
            if page_bytes_max:
                search.limit_pages(page_bytes_max)
            plans = search.plans_by_index()
            page = await searches.first_page(
                search,
                read_round,
                timeout_s,
                is_scroll=is_scroll,
                typed_keys=call.flag("typed_keys"),
                partial_results=partial_results,
                faults=call.faults,
            )
            if point_id is not None:  # The snapshots of a point in time are older than the mappings.
                break
            remapped = await searches.remapped_targets(search, targets, catalog, is_scroll=is_scroll)
            if not remapped:
                break
            old_plans = _plans_of_changed_indexes(plans, targets, remapped)
            targets = remapped
            scope.input_size = None  # The first plans are already counted.
            recompiled = await self._compile(call, targets, body, scope)
            comparison_deadline_s = call.now_s() + searches.timeout_s
            if await searches.has_same_plans(recompiled, old_plans, comparison_deadline_s):
                break
            if attempt == ATTEMPTS_MAX or call.now_s() > deadline_s:
                # Operations by query use scrolls, so a scroll must not continue with an outdated plan.
                # In other searches, such a plan affects only the documents that were written concurrently.
                if is_scroll:
                    raise SearchError("rejected_execution_exception", "the mapping has changed; try again", 429)
                break
            if is_scroll:
                searches.remote.release(search.remote_ids())
                _prepare_scroll(recompiled, targets, index)
            search = recompiled
            attempt += 1

        if failures := page["_shards"].get("failures"):
            call.failure = call.failure or failures[0]["reason"]
        if "aggregations" in page:
            _check_buckets(page["aggregations"], catalog)
        if has_integer_totals:
            use_integer_totals(page, call.body)
        response = {"took": call.elapsed_ms(), **page}
        if point_id is not None:
            response = {"pit_id": point_id, **response}
        return search, response

    async def prepare(
        self, call: Call, catalog: Catalog, targets: list[Target], body: dict[str, Any], scope: SearchScope
    ) -> Scroll:
        """Fetches the documents that the body refers to, and compiles a search of the indexes."""
        scope.allows_expensive = cluster_setting(catalog, "search.allow_expensive_queries") == "true"
        if may_have_lookups(call.body):
            default_index = targets[0].entry.name if len(targets) == 1 else ""
            call.fetched_bytes += await self._lookups.fetch(catalog, call, body, default_index)
        scope.input_size = call.input_size
        scope.now_ms = self.searches.now_ms()
        return await self._compile(call, targets, body, scope)

    def _compile(
        self, call: Call, targets: list[Target], body: dict[str, Any], scope: SearchScope
    ) -> Awaitable[Scroll]:
        # A query on `_index` must not reveal a denied alias. In a write, such an alias still protects its indexes.
        if not scope.is_write:
            targets = _without_denied_aliases(targets, call.caller)
        body_bytes = len(call.body) + call.fetched_bytes
        plan_count = len(targets) or 1
        is_large = body_bytes * plan_count > INLINE_BYTES_MAX
        return self.searches.prepare(targets, body, scope, is_large=is_large)

    async def _prepare_point(
        self, call: Call, catalog: Catalog, body: dict[str, Any], scope: SearchScope
    ) -> tuple[Scroll, list[Target], str]:
        """Compiles a search of a point in time. Returns it with its indexes and the point's ID."""
        options = Options("pit", body["pit"])
        keep_alive = options.text("keep_alive", "")
        lifetime_s = keep_alive_s(keep_alive, catalog) if keep_alive else None
        request = PointRequest(options.text("id"), call.caller.user, lifetime_s)
        options.finish()
        point = await self.searches.points.describe(request, call.caller)
        targets = []
        for name, index_id in point.index_ids.items():
            entry = catalog.indexes.get(name)
            if entry is None or entry.id != index_id or entry.is_closed:
                raise context_missing(request.id)
            targets.append(Target(entry, point.filters[name]))
        scope.allowed_keys = set(point.keys)
        body = apply_scope_options(body, scope, targets, "max_slices_per_pit")
        body_with_tiebreaker = replace_shard_doc(body, by_default=point.adds_tiebreaker)
        search = await self.prepare(call, catalog, targets, body_with_tiebreaker or body, scope)
        if body_with_tiebreaker:
            use_shard_doc(search, point.keys)
        for cursor in search.cursors:
            cursor.point = request
        return search, targets, request.id


def _without_denied_aliases(targets: list[Target], caller: Caller) -> list[Target]:
    visible = []
    for target in targets:
        if target.entry.aliases:
            visible.append(Target(target.entry.without_denied_aliases(caller, "read"), target.filter))
        else:
            visible.append(target)
    return visible


def _requested_timeout_s(body: dict[str, Any], catalog: Catalog, is_scroll: bool) -> float | None:
    """Returns the timeout that the body or the cluster setting requests, or None. A scroll ignores the setting."""
    timeout = body.get("timeout")
    if timeout is None:
        if is_scroll:
            return None
        timeout = cluster_setting(catalog, "search.default_search_timeout")
    if timeout in ("-1", -1):
        return None
    return parse_seconds(as_text(timeout))


def _plans_of_changed_indexes(plans: dict[str, Plan], before: list[Target], after: list[Target]) -> dict[str, Plan]:
    changed = [new.entry.name for old, new in zip(before, after, strict=True) if old.entry is not new.entry]
    return {name: plans[name] for name in changed if name in plans}


def _prepare_scroll(search: Scroll, targets: list[Target], expression: str) -> None:
    """Validates the page of a scroll, and records the indexes and aliases that its later pages require."""
    if search.plan.page.start:
        raise SearchError(INVALID, "using [from] is not allowed in a scroll context")
    if not search.plan.page.size:
        raise SearchError(INVALID, "[size] cannot be [0] in a scroll context")
    search.index_ids = {target.entry.name: target.entry.id for target in targets}
    search.filters = {target.entry.name: target.filter for target in targets}
    aliases = {alias for target in targets for alias in target.entry.aliases}
    search.aliases = sorted(aliases.intersection(expression.split(",")))


def _check_buckets(aggregations: dict[str, Any], catalog: Catalog) -> None:
    """Raises SearchError if a response has more buckets than the cluster setting allows."""
    limit = cluster_setting(catalog, _BUCKETS_SETTING)
    if limit == DEFAULTS[_BUCKETS_SETTING]:  # The aggregations enforce the default themselves.
        return
    count = _count_buckets(aggregations)
    if count > int(limit):
        reason = (
            f"Trying to create too many buckets. Must be less than or equal to: [{int(limit)}] but was [{count}]. "
            f"This limit can be set by changing the [{_BUCKETS_SETTING}] cluster level setting."
        )
        raise SearchError("too_many_buckets_exception", reason, 503)


def _count_buckets(parent: dict[str, Any]) -> int:
    """Returns the number of buckets in the aggregations of a response or of a bucket, at all levels."""
    count = 0
    for aggregation in parent.values():
        if not isinstance(aggregation, dict):
            continue
        buckets = aggregation.get("buckets")
        if isinstance(buckets, dict):
            buckets = list(buckets.values())
        if isinstance(buckets, list):
            count += len(buckets)
            count += sum(_count_buckets(bucket) for bucket in buckets if isinstance(bucket, dict))
        elif "doc_count" in aggregation:
            count += _count_buckets(aggregation)
    return count
