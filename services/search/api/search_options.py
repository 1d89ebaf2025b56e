"""Reads the URL parameters of a search, and the options in its body that select and weigh its shards."""

from typing import Any

from cluster.pipeline import Caller
from services.search.api.rest import HINTS, Call
from services.search.api.source_option import INVALID, SOURCE_PARAMETERS, source_filter
from services.search.catalog.cluster_settings import cluster_setting
from services.search.catalog.model import Catalog, Expansion, Target
from services.search.coordinator.cursors import SearchScope
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.settings import SHARDS_MAX, setting_limit
from services.search.options import Options, as_list, parse_seconds

QUERY_PARAMETERS = f"{SOURCE_PARAMETERS} q df analyze_wildcard default_operator allow_partial_search_results"
SCOPE_OPTIONS = frozenset(("indices_boost", "pit", "slice", "terminate_after"))
"""The keys of a search body that the coordinator applies."""
BOOSTS_MAX = 100
_TEXT_PARAMETERS = ("size", "from", "timeout", "terminate_after", "min_score")
_FLAG_PARAMETERS = ("version", "seq_no_primary_term", "explain", "track_scores", "include_named_queries_score")
_NODE_PREFERENCES = (
    "_local", "_only_local", "_prefer_nodes", "_primary", "_primary_first", "_replica", "_replica_first",
)  # fmt: skip


def search_body(call: Call) -> dict[str, Any]:
    """Returns the search body with the URL parameters merged into it."""
    body = call.json()
    options = call.options
    if HINTS.issuperset(options.unread):
        return body
    body |= {key: options.text(key) for key in _TEXT_PARAMETERS if key in options.unread}
    body |= {key: call.flag(key) for key in _FLAG_PARAMETERS if key in options.unread}
    body |= {key: call.names(key) for key in ("stored_fields", "docvalue_fields") if key in options.unread}
    if total := options.text("track_total_hits", ""):
        body["track_total_hits"] = {"true": True, "false": False}.get(total, total)
    if sort := [each.partition(":") for each in call.names("sort")]:
        body["sort"] = [{name: order} if order else name for name, _, order in sort]
    overrides_body = "_source" in options.unread and ("_source" in body or "stored_fields" in body)
    if (selection := source_filter(call)) is not True or overrides_body:
        body["_source"] = selection
    if field := options.text("suggest_field", ""):
        term = {"field": field, "size": options.get("suggest_size"), "suggest_mode": options.get("suggest_mode")}
        body["suggest"] = {field: {"text": options.get("suggest_text"), "term": term}}
    if "q" in options.unread:
        query = {key: options.get(key) for key in ("default_operator", "analyze_wildcard", "lenient", "analyzer")}
        query |= {"query": options.get("q"), "default_field": options.get("df") or None}
        body["query"] = {"query_string": {key: value for key, value in query.items() if value is not None}}
    return body


def search_scope(options: Options, *, is_write: bool, is_deletion: bool) -> SearchScope:
    """Reads `routing` and `preference`. A preference for nodes has no effect, because every node has every shard."""
    has_routing = "routing" in options.unread
    preference = options.text("preference", "")
    routing = [*filter(None, options.text("routing", "").split(","))]
    if is_deletion and has_routing and not routing:  # A search would use all shards instead.
        raise SearchError(ILLEGAL_ARGUMENT, "the parameter [routing] must not be empty")
    numbers = []
    if preference.startswith("_shards:"):
        listed, _, preference = preference.removeprefix("_shards:").partition("|")
        for each in listed.split(",", SHARDS_MAX):
            if not (each.isdecimal() and len(each) < 10):
                raise options.error(f"option [preference] requires 1 to {SHARDS_MAX} shard numbers after [_shards:]")
            numbers.append(int(each))
    if is_deletion and preference.startswith("_") and preference.partition(":")[0] not in _NODE_PREFERENCES:
        raise unsupported(f"the preference [{preference}]")
    return SearchScope(routing, numbers, is_write=is_write)


def keep_alive_s(text: str, catalog: Catalog) -> float:
    """Returns the lifetime of a scroll or a point in time. Raises SearchError."""
    if (seconds := parse_seconds(text)) > parse_seconds(limit := cluster_setting(catalog, "search.max_keep_alive")):
        reason = f"Keep alive for request ({text}) is too large. [search.max_keep_alive] is ({limit})."
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if not seconds > 0:
        raise SearchError(ILLEGAL_ARGUMENT, f"Keep alive for request ({text}) must be positive.")
    return seconds


def read_slice(value: Any, targets: list[Target], setting: str | None) -> tuple[int, int]:
    """Returns the number of a slice and the number of slices, which the index setting `setting` limits."""
    if setting is None:
        raise SearchError(INVALID, "[slice] cannot be used outside of a scroll context or PIT context")
    options = Options("slice", value)
    options.unread |= {key: options.required(key) for key in ("id", "max")}
    count = options.integer("max", 0, 2)
    number = options.integer("id", 0, 0, count - 1)
    options.finish("field")
    for each in targets:
        if count > (limit := setting_limit(each.entry.settings, setting)):
            reason = f"The number of slices [{count}] is too large. [index.{setting}] is [{limit}]."
            raise SearchError(ILLEGAL_ARGUMENT, reason)
    return number, count


def index_boosts(value: Any, catalog: Catalog, caller: Caller, expansion: Expansion) -> dict[str, float]:
    """Returns the boost of each index that `indices_boost` names. The first entry that matches an index applies."""
    entries = [item for each in as_list(value) for item in Options("indices_boost", each).unread.items()]
    if len(entries) > BOOSTS_MAX:
        raise unsupported(f"[indices_boost] with more than {BOOSTS_MAX} entries")
    boosts: dict[str, float] = {}
    catalog.resolve(",".join(name for name, _ in entries), caller, "read", expansion)  # Limits the total work.
    for name, factor in entries:
        boost = Options("indices_boost", {name: factor}).number(name, 1.0)
        for target in catalog.resolve(name, caller, "read", expansion):
            boosts.setdefault(target.entry.name, boost)
    return boosts
