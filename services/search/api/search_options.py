"""Reads the URL parameters of a search, and the options in its body that select and weigh its shards."""

from typing import Any

from cluster.pipeline import Caller
from services.search.api.name_patterns import PATTERNS_MAX
from services.search.api.rest import INVALID, Call
from services.search.api.source_option import SOURCE_PARAMETERS, source_filter
from services.search.api.url_parameters import HINTS
from services.search.catalog.cluster_settings import cluster_setting
from services.search.catalog.model import Catalog, Expansion, Target
from services.search.coordinator.cursors import SearchScope
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.settings import SHARDS_MAX, setting_limit
from services.search.options import Options, as_list, parse_seconds

QUERY_PARAMETERS = f"{SOURCE_PARAMETERS} q df analyze_wildcard default_operator allow_partial_search_results"
SCOPE_OPTIONS = frozenset(("indices_boost", "pit", "slice", "terminate_after"))
"""The keys of a search body that the coordinator applies."""
_TEXT_PARAMETERS = ("size", "from", "timeout", "terminate_after", "min_score")
_FLAG_PARAMETERS = ("version", "seq_no_primary_term", "explain", "track_scores", "include_named_queries_score")
_LIST_PARAMETERS = ("stored_fields", "docvalue_fields")
_BOOLEANS = {"true": True, "false": False}
_NODE_PREFERENCES = (
    "_local", "_only_local", "_prefer_nodes", "_primary", "_primary_first", "_replica", "_replica_first",
)  # fmt: skip
_INT32_DIGITS = 9


def search_body(call: Call) -> dict[str, Any]:
    """Returns the search body with the URL parameters merged into it."""
    body = call.json()
    options = call.options
    if HINTS.issuperset(options.unread):
        return body
    body |= {key: options.text(key) for key in _TEXT_PARAMETERS if key in options.unread}
    body |= {key: call.flag(key) for key in _FLAG_PARAMETERS if key in options.unread}
    body |= {key: call.names(key) for key in _LIST_PARAMETERS if key in options.unread}
    if total := options.text("track_total_hits", ""):
        body["track_total_hits"] = _BOOLEANS.get(total, total)
    if sort := call.names("sort"):
        body["sort"] = [_sort_key(text) for text in sort]
    overrides_body = "_source" in options.unread and ("_source" in body or "stored_fields" in body)
    source = source_filter(call)
    if source is not True or overrides_body:
        body["_source"] = source
    if field := options.text("suggest_field", ""):
        term = {"field": field, "size": options.get("suggest_size"), "suggest_mode": options.get("suggest_mode")}
        body["suggest"] = {field: {"text": options.get("suggest_text"), "term": term}}
    if "q" in options.unread:
        body["query"] = {"query_string": _query_string(options)}
    return body


def _sort_key(text: str) -> str | dict[str, str]:
    """Converts `FIELD` or `FIELD:ORDER` to an entry of `sort`."""
    field, _, order = text.partition(":")
    return {field: order} if order else field


def _query_string(options: Options) -> dict[str, Any]:
    query = {key: options.get(key) for key in ("default_operator", "analyze_wildcard", "lenient", "analyzer")}
    query["query"] = options.get("q")
    query["default_field"] = options.get("df") or None
    return {key: value for key, value in query.items() if value is not None}


def search_scope(options: Options, *, is_write: bool, is_deletion: bool) -> SearchScope:
    """Reads `routing` and `preference`. A preference for nodes has no effect."""
    scope = SearchScope(is_write=is_write)
    if not options.unread:
        return scope
    has_routing = "routing" in options.unread
    preference = options.text("preference", "")
    scope.routing = [value for value in options.text("routing", "").split(",") if value]
    if is_deletion and has_routing and not scope.routing:  # A search would use all shards instead.
        raise SearchError(ILLEGAL_ARGUMENT, "the parameter [routing] must not be empty")
    if preference.startswith("_shards:"):
        numbers, _, preference = preference.removeprefix("_shards:").partition("|")
        scope.numbers = _shard_numbers(numbers, options)
    is_unknown = preference.startswith("_") and preference.partition(":")[0] not in _NODE_PREFERENCES
    if is_deletion and is_unknown:
        raise unsupported(f"the preference [{preference}]")
    return scope


def _shard_numbers(text: str, options: Options) -> list[int]:
    numbers = []
    for number in text.split(",", SHARDS_MAX):
        if not number.isdecimal() or len(number) > _INT32_DIGITS:
            raise options.error(f"option [preference] requires 1 to {SHARDS_MAX} shard numbers after [_shards:]")
        numbers.append(int(number))
    return numbers


def keep_alive_s(text: str, catalog: Catalog) -> float:
    """Returns the lifetime of a scroll or a point in time. Raises SearchError."""
    seconds = parse_seconds(text)
    limit = cluster_setting(catalog, "search.max_keep_alive")
    if seconds > parse_seconds(limit):
        reason = f"Keep alive for request ({text}) is too large. [search.max_keep_alive] is ({limit})."
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if seconds <= 0:
        raise SearchError(ILLEGAL_ARGUMENT, f"Keep alive for request ({text}) must be positive.")
    return seconds


def apply_scope_options(
    body: dict[str, Any], scope: SearchScope, targets: list[Target], slices_setting: str | None
) -> dict[str, Any]:
    """Moves `slice` and `terminate_after` to the scope, and returns the body that shards receive.

    `slices_setting` names the index setting that limits the slices. It is None if the search cannot have any.
    """
    options = Options("search", body)
    scope.terminate_after = options.integer("terminate_after", 0)
    if (slice_option := options.get("slice")) is not None:
        if slices_setting is None:
            raise SearchError(INVALID, "[slice] cannot be used outside of a scroll context or PIT context")
        scope.slice = _parse_slice(slice_option, targets, slices_setting)
    return {key: value for key, value in body.items() if key not in SCOPE_OPTIONS}


def _parse_slice(value: Any, targets: list[Target], setting: str) -> tuple[int, int]:
    """Returns the number of a slice and the number of slices."""
    options = Options("slice", value)
    for key in ("id", "max"):
        if options.unread.get(key) is None:
            raise options.error(f"requires [{key}]")
    count = options.integer("max", 0, lowest=2)
    number = options.integer("id", 0, lowest=0, highest=count - 1)
    options.finish("field")
    for target in targets:
        limit = setting_limit(target.entry.settings, setting)
        if count > limit:
            reason = f"The number of slices [{count}] is too large. [index.{setting}] is [{limit}]."
            raise SearchError(ILLEGAL_ARGUMENT, reason)
    return number, count


def index_boosts(value: Any, catalog: Catalog, caller: Caller, expansion: Expansion) -> dict[str, float]:
    """Returns the boost of each index that `indices_boost` names. The first entry that matches an index applies."""
    entries: list[tuple[str, Any]] = []
    for element in as_list(value):
        entries += Options("indices_boost", element).unread.items()
    if len(entries) > PATTERNS_MAX:
        raise unsupported(f"[indices_boost] with more than {PATTERNS_MAX} entries")
    # This call applies the time limit of one list of indexes to all entries together.
    catalog.resolve(",".join(name for name, _ in entries), caller, "read", expansion)
    boosts: dict[str, float] = {}
    for name, factor in entries:
        boost = Options("indices_boost", {name: factor}).number(name, 1.0)
        for target in catalog.resolve(name, caller, "read", expansion):
            boosts.setdefault(target.entry.name, boost)
    return boosts
