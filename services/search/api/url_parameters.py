"""The URL parameters that several operations share, and the parsing of query strings."""

from functools import lru_cache
from typing import Any
from urllib.parse import parse_qsl

from cluster.pipeline.rest import CACHED_PATH_CHARACTERS_MAX, CACHED_PATHS_MAX
from net.http import Request
from services.search.catalog.model import Expansion
from services.search.errors import ILLEGAL_ARGUMENT, unsupported
from services.search.options import Options

EXPANSION_OPTIONS = ("allow_no_indices", "expand_wildcards", "ignore_unavailable")
EXPANSION_PARAMETERS = " ".join((*EXPANSION_OPTIONS, "ignore_throttled"))
COMMON_PARAMETERS = frozenset((
    "cluster_manager_timeout", "error_trace", "filter_path", "format", "human", "master_timeout", "pretty", "source",
    "source_content_type", "timeout", "wait_for_active_shards",
))  # fmt: skip
"""The URL parameters of every operation. None of them restricts what a request changes."""
HINTS = frozenset((
    "batched_reduce_size", "bytes", "cancel_after_time_interval", "ccs_minimize_roundtrips",
    "cluster_manager_timeout", "error_trace", "filter_path", "human", "ignore_throttled", "level", "local",
    "master_timeout", "max_concurrent_searches", "max_concurrent_shard_requests", "pre_filter_shard_size", "preference",
    "realtime", "request_cache", "requests_per_second", "scroll_size", "search_timeout", "search_type", "slices",
    "source_content_type", "stats", "wait_for_active_shards", "wait_for_events", "wait_for_no_initializing_shards",
    "wait_for_no_relocating_shards", "wait_for_nodes", "wait_for_status",
))  # fmt: skip
"""The URL parameters of every read, and of deletions and updates by query. Most have no effect."""
DEFAULT_VALUES = {
    "flat_settings": "false",
    "include_defaults": "false",
    "include_type_name": "false",
    "lenient": "false",
    "pipeline": "_none",
    "require_alias": "false",
    "rest_total_hits_as_int": "false",
    "s": "index",
}
"""An operation that does not declare one of these parameters still accepts it with this value."""


def _parse_query(text: str) -> dict[str, str]:
    return dict(parse_qsl(text, keep_blank_values=True))


_parse_cached_query = lru_cache(CACHED_PATHS_MAX)(_parse_query)


def query_of(http: Request) -> dict[str, str]:
    """Returns a request's URL parameters. Requests share the result, so it must not be changed."""
    text = http.target.partition("?")[2]
    if len(text) > CACHED_PATH_CHARACTERS_MAX:
        return _parse_query(text)
    return _parse_cached_query(text)


def parse_expansion(parameters: dict[str, Any], default: Expansion) -> Expansion:
    """Returns `default` with the `EXPANSION_OPTIONS` among `parameters` applied. Raises SearchError."""
    options = Options("parameters", parameters, ILLEGAL_ARGUMENT)
    states = set(default.states)
    if wildcards := options.texts("expand_wildcards"):
        states = _parse_states(",".join(wildcards))
    options.unread = {key: value for key, value in options.unread.items() if value not in ("", None)}
    return default._replace(
        ignore_missing=options.flag("ignore_unavailable", default.ignore_missing),
        allow_none=options.flag("allow_no_indices", default.allow_none),
        states=states,
    )


def _parse_states(expand_wildcards: str) -> set[str]:
    """Returns the index states in a comma-separated list, in which `none` and `all` override earlier entries."""
    states: set[str] = set()
    for state in expand_wildcards.split(","):
        if state == "none":
            states = set()
        elif state == "all":
            states = {"open", "closed"}
        elif state in ("open", "closed", "hidden"):
            states.add(state)
        elif state:
            raise unsupported(f"[expand_wildcards] with the value [{state}]")
    return states
