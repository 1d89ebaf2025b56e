"""Starts a search for any API: it resolves the indexes, applies the coordinator's options and reads the first page."""

from typing import Any

from cluster.pipeline import Caller
from services.search.api.integer_totals import AS_INTEGER, track_all, use_integer_totals
from services.search.api.lookups import Lookups, may_have_lookups
from services.search.api.rest import Call
from services.search.api.search_options import SCOPE_OPTIONS, index_boosts, keep_alive_s, read_slice, search_scope
from services.search.api.source_option import INVALID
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

INLINE_BODY_BYTES_MAX = 4096
_MAX_BUCKETS = "search.max_buckets"
SEARCH = Expansion(states=("open",))


def open_targets(catalog: Catalog, caller: Caller, index: str, expansion: Expansion) -> list[Target]:
    """Returns the open indexes that a search reads. Raises SearchError and AccessDenied."""
    targets = catalog.resolve(index, caller, "read", expansion)
    if closed := [each.entry for each in targets if each.entry.is_closed]:
        if not expansion.ignore_missing:
            require_open(closed[0])
        if not (targets := [each for each in targets if not each.entry.is_closed]) and not expansion.allow_none:
            raise index_not_found(index)
    return targets


def _apply_scope_options(
    body: dict[str, Any], scope: SearchScope, targets: list[Target], slices_setting: str | None
) -> dict[str, Any]:
    """Moves `slice` and `terminate_after` to the scope, and returns the body that shards receive."""
    options = Options("search", body)
    scope.terminate_after = options.integer("terminate_after", 0)
    if (value := options.get("slice")) is not None:
        scope.slice = read_slice(value, targets, slices_setting)
    return {key: value for key, value in body.items() if key not in SCOPE_OPTIONS}


ATTEMPTS_MAX = 5
"""How often a search runs if new fields change its plan while it waits for the indexes."""


class SearchRunner:
    """Converts a search request to calls of the coordinator. Its methods raise the exceptions in `FAILURES`."""

    def __init__(self, catalog: CatalogStore, searches: Searches, lookups: Lookups) -> None:
        self._lookups = lookups
        self.searches = searches
        self._catalog = catalog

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
        if as_integer := call.flag(AS_INTEGER):
            body = track_all(body)
        catalog, joined = await self.searches.rounds.join(index)
        expansion = call.expansion(default, None if options is call.options else options.unread)
        scope = search_scope(options, is_write=expansion.is_strict, is_deletion=is_deletion)
        extra = {}
        scope.is_exact = is_deletion and self.searches.exact_deletions
        if (has_scope_options := not SCOPE_OPTIONS.isdisjoint(body)) and body.get("indices_boost"):
            scope.boosts = index_boosts(body["indices_boost"], catalog, call.caller, expansion)
        if has_scope_options and body.get("pit") is not None:
            if index or is_scroll or scope.routing or scope.numbers:
                raise SearchError(INVALID, "[pit] cannot be used with indexes, [scroll], [routing] or [preference]")
            search, targets, extra["pit_id"] = await self._prepare_point(call, catalog, body, scope)
        else:
            targets = open_targets(catalog, reader or call.caller, index, expansion)
            scope.is_scroll = is_scroll
            if has_scope_options:
                body = _apply_scope_options(body, scope, targets, "max_slices_per_scroll" if is_scroll else None)
            search = await self.prepare(call, catalog, targets, body, scope)
        if is_scroll:
            _prepare_scroll(search, targets, index)
        timeout_s = self.searches.timeout_s
        if (timeout := body.get("timeout")) is None:
            timeout = -1 if is_scroll else cluster_setting(catalog, "search.default_search_timeout")
        if has_timeout := timeout not in (-1, "-1"):
            timeout_s = min(timeout_s, parse_seconds(as_text(timeout)))
        if call.faults is not None:
            call.faults.indexes = {each.entry.name: each.entry for each in targets}
            call.faults.has_timeout = has_timeout and not is_scroll and not is_count
        partial_results = options.flag("allow_partial_search_results", True)
        attempts = 0
        deadline_s = call.now_s() + timeout_s
        while True:
            if page_bytes_max:
                search.limit_pages(page_bytes_max)
            plans = search.plans_by_index()
            page = await self.searches.first_page(
                search,
                joined,
                timeout_s,
                is_scroll=is_scroll,
                typed_keys=call.flag("typed_keys"),
                partial_results=partial_results,
                faults=call.faults,
            )
            if extra:  # The snapshots of a point in time are older than the mappings.
                break
            if not (remapped := await self.searches.remapped_targets(search, targets, catalog, is_scroll=is_scroll)):
                break
            changed = [new.entry.name for old, new in zip(targets, remapped, strict=True) if old.entry is not new.entry]
            plans = {name: plans[name] for name in changed if name in plans}
            targets = remapped
            scope.input_size = None  # The first plans are counted.
            again = await self._compile(call, targets, body, scope)
            if await self.searches.has_same_plans(again, plans, call.now_s() + self.searches.timeout_s):
                break
            if (attempts := attempts + 1) == ATTEMPTS_MAX or call.now_s() > deadline_s:
                if is_scroll:  # Operations by query scroll. Other searches only misjudge the concurrent writes.
                    raise SearchError("rejected_execution_exception", "the mapping has changed; try again", 429)
                break
            if is_scroll:
                self.searches.remote.release(search.remote_ids())
                _prepare_scroll(again, targets, index)
            search = again
        if failures := page["_shards"].get("failures"):
            call.failure = call.failure or failures[0]["reason"]
        if "aggregations" in page and (limit := cluster_setting(catalog, _MAX_BUCKETS)) != DEFAULTS[_MAX_BUCKETS]:
            _check_buckets(page["aggregations"], int(limit))
        if as_integer:
            use_integer_totals(page, call.body)
        return search, {**extra, "took": call.elapsed_ms(), **page}

    async def prepare(
        self, call: Call, catalog: Catalog, targets: list[Target], body: dict[str, Any], scope: SearchScope
    ) -> Scroll:
        """Fetches the documents that the body refers to, and compiles a search of the indexes."""
        scope.allows_expensive = cluster_setting(catalog, "search.allow_expensive_queries") == "true"
        if may_have_lookups(call.body):
            default_index = targets[0].entry.name if len(targets) == 1 else ""
            call.fetched_bytes += await self._lookups.fetch(catalog, call, body, default_index)
        scope.input_size = call.input_size
        scope.decoded_bytes = call.decoded_bytes
        scope.now_ms = self.searches.now_ms()
        return await self._compile(call, targets, body, scope)

    async def _compile(self, call: Call, targets: list[Target], body: dict[str, Any], scope: SearchScope) -> Scroll:
        if not scope.is_write and any(each.entry.aliases for each in targets):
            # A query on `_index` must not reveal a denied alias. In a write, such an alias still protects its indexes.
            targets = [Target(entry.without_denied_aliases(call.caller, "read"), own) for entry, own in targets]
        is_large = (len(call.body) + call.fetched_bytes) * max(1, len(targets)) > INLINE_BODY_BYTES_MAX
        return await self.searches.prepare(targets, body, scope, is_large=is_large)

    async def _prepare_point(
        self, call: Call, catalog: Catalog, body: dict[str, Any], scope: SearchScope
    ) -> tuple[Scroll, list[Target], str]:
        """Compiles a search of a point in time. Returns it with its indexes and the point's ID."""
        options = Options("pit", body["pit"])
        seconds = keep_alive_s(text, catalog) if (text := options.text("keep_alive", "")) else None
        request = PointRequest(options.text("id"), call.caller.user, seconds)
        options.finish()
        point = await self.searches.points.describe(request, call.caller)
        targets = []
        for name, index_id in point.index_ids.items():
            if (entry := catalog.indexes.get(name)) is None or entry.id != index_id or entry.is_closed:
                raise context_missing(request.id)
            targets.append(Target(entry, point.filters[name]))
        scope.allowed_keys = set(point.keys)
        body = _apply_scope_options(body, scope, targets, "max_slices_per_pit")
        replaced = replace_shard_doc(body, by_default=point.adds_tiebreaker)
        search = await self.prepare(call, catalog, targets, replaced or body, scope)
        if replaced:
            use_shard_doc(search, point.keys)
        for cursor in search.cursors:
            cursor.point = request
        return search, targets, request.id


def _check_buckets(aggregations: Any, limit: int) -> None:
    """Raises SearchError if a response has more buckets than the cluster setting allows."""
    count = 0
    pending = [aggregations]
    while pending:
        for aggregation in pending.pop().values():
            if not isinstance(aggregation, dict):
                continue
            if isinstance(buckets := aggregation.get("buckets"), dict | list):
                count += len(buckets)
                own = buckets.values() if isinstance(buckets, dict) else buckets
                pending += [each for each in own if isinstance(each, dict)]
            elif "doc_count" in aggregation:
                pending.append(aggregation)
    if count > limit:
        reason = (
            f"Trying to create too many buckets. Must be less than or equal to: [{limit}] but was [{count}]. "
            f"This limit can be set by changing the [{_MAX_BUCKETS}] cluster level setting."
        )
        raise SearchError("too_many_buckets_exception", reason, 503)


def _prepare_scroll(search: Scroll, targets: list[Target], expression: str) -> None:
    if search.plan.page.start:
        raise SearchError(INVALID, "using [from] is not allowed in a scroll context")
    if not search.plan.page.size:
        raise SearchError(INVALID, "[size] cannot be [0] in a scroll context")
    search.index_ids = {each.entry.name: each.entry.id for each in targets}
    search.filters = {each.entry.name: each.filter for each in targets}
    aliases = {alias for each in targets for alias in each.entry.aliases}
    search.aliases = sorted(aliases.intersection(expression.split(",")))
