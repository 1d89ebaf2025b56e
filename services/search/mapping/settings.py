"""Index settings. They are stored as one nested object without the `index` level, with strings as values."""

from math import inf
from typing import Any

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis import FORMAT, FORMAT_SETTING, Analysis, is_third_format
from services.search.mapping.components import SIZE_DIFFERENCES
from services.search.mapping.limits import CHARACTER_BYTES_MAX, DEPTH_MAX, new_expanded_size
from services.search.options import Options, as_text, matches_any, parse_seconds
from services.search.result_size import ResultSize

SHARDS_MAX = 64
LIMITS = {
    "analyze.max_token_count": 10_000,
    "highlight.max_analyzed_offset": 1_000_000,
    "mapping.depth.limit": 20,
    "mapping.field_name_length.limit": 2**63 - 1,
    "mapping.nested_fields.limit": 50,
    "mapping.nested_objects.limit": 10_000,
    "mapping.total_fields.limit": 1000,
    "max_adjacency_matrix_filters": 100,
    "max_docvalue_fields_search": 100,
    "max_inner_result_window": 100,
    "max_refresh_listeners": 1000,
    "max_regex_length": 1000,
    "max_rescore_window": 10_000,
    "max_result_window": 10_000,
    "max_script_fields": 32,
    "max_slices_per_pit": 1024,
    "max_slices_per_scroll": 1024,
    "max_terms_count": 65_536,
    "query.max_nested_depth": 20,
    **SIZE_DIFFERENCES,
}
"""The limits that an index can set, with their defaults."""
FLAGS = {
    "blocks.read_only": False,
    "blocks.read_only_allow_delete": False,
    "blocks.write": False,
    "knn": False,
    "mapping.coerce": True,
    "mapping.ignore_malformed": False,
    "query_string.lenient": False,
}
"""The boolean settings, with their defaults."""
_POSITIVE_LIMITS = ("max_result_window", "mapping.total_fields.limit")
_STATIC = (
    "number_of_shards", "analysis.*", "codec", "codec.*", "knn", "load_fixed_bitset_filters_eagerly", "mapping.coerce",
    "mapping.ignore_malformed", "number_of_routing_shards", "queries.cache.enabled", "query_string.lenient",
    "replication.type", "shard.check_on_startup", "similarity.*", "soft_deletes.*", "sort.field",
    "sort.missing", "sort.mode", "sort.order", "store.*", "knn.space_type",
)  # fmt: skip
"""The patterns of the settings that cannot change while an index is open."""
_DYNAMIC = (
    *LIMITS, "allocation.max_retries", "auto_expand_replicas", "blocks.read_only", "blocks.read_only_allow_delete",
    "blocks.write", "compound_format", "gc_deletes", "indexing.slowlog.*",
    "knn.*", "merge.*", "merge_on_flush.*", "number_of_replicas", "priority", "query.default_field", "refresh_interval",
    "requests.cache.enable", "routing.allocation.*", "routing.rebalance.enable", "search.concurrent*",
    "search.idle.after", "search.slowlog.*", "translog.*", "unassigned.node_left.delayed_timeout", "warmer.enabled",
    "write.wait_for_active_shards",
)  # fmt: skip
_ONLY_DEFAULTS = {
    "blocks.metadata": "false",
    "blocks.read": "false",
    "default_pipeline": "_none",
    "final_pipeline": "_none",
    "hidden": "false",
    "query.parse.allow_unmapped_fields": "true",
    "routing_partition_size": "1",
    "search.default_pipeline": "_none",
}
"""The settings of which only the default value is supported."""
_BM25 = {"type": "BM25", "k1": "1.2", "b": "0.75", "discount_overlaps": "true"}
"""The only supported parameters of a similarity."""
_DEFAULTS = {"number_of_shards": "1", "number_of_replicas": "1"}
_JAVA_INTEGER_END = 2**31


def flatten_settings(settings: Any) -> dict[str, Any]:
    """Returns settings with dotted keys and without the prefix `index.`. A value of None resets a setting."""
    flat: dict[str, Any] = {}
    _flatten(settings, "", flat, new_expanded_size("names of the settings"))
    return flat


def _flatten(settings: Any, prefix: str, flat: dict[str, Any], size: ResultSize) -> None:
    """Adds the settings below `prefix` to `flat`. `size` counts the names, each of which repeats its prefix."""
    for key, value in Options("settings", settings, ILLEGAL_ARGUMENT).unread.items():
        path = prefix + key
        size.add(len(path) * CHARACTER_BYTES_MAX)
        if path.count(".") > DEPTH_MAX:
            raise unsupported(f"the setting [{path}]")
        name = path.removeprefix("index.")
        if isinstance(value, dict):
            _flatten(value, f"{path}.", flat, size)
        elif isinstance(value, list):
            flat[name] = [as_text(element) for element in value]
        elif value is None:
            flat[name] = None
        else:
            flat[name] = as_text(value)


def _lookup(settings: dict[str, Any], name: str) -> Any:
    """Returns the value with a dotted name in nested settings, or None."""
    value: Any = settings
    for key in name.split("."):
        if not isinstance(value, dict):
            return None
        value = value.get(key)
    return value


def setting_limit(settings: dict[str, Any], name: str) -> int:
    """Returns the value of one of `LIMITS`."""
    value = _lookup(settings, name)
    if value is None:
        return LIMITS[name]
    return int(float(value))


def setting_flag(settings: dict[str, Any], name: str) -> bool:
    """Returns the value of one of `FLAGS`."""
    value: str | None = _lookup(settings, name)
    if value is None:
        return FLAGS[name]
    return value.lower() == "true"


def refresh_interval_s(settings: dict[str, Any]) -> float:
    """Returns the setting `refresh_interval`, or infinity if periodic refreshes are off. Raises SearchError."""
    interval = as_text(settings.get("refresh_interval", "1s"), ILLEGAL_ARGUMENT)
    if interval.startswith("-1"):
        return inf
    return 0.0 if interval == "0" else parse_seconds(interval)


def defines_similarity(settings: dict[str, Any], name: str) -> bool:
    """Returns whether the settings define a similarity, which can only be BM25 with its defaults."""
    return bool(_lookup(settings, f"similarity.{name}.type") == _BM25["type"])


def _only_supported_value(name: str) -> str | None:
    """Returns the one value that a setting can have, or None if it is not such a setting."""
    if name.startswith("similarity."):
        parameter = name.rpartition(".")[2]
        return _BM25.get(parameter, "")
    return _ONLY_DEFAULTS.get(name)


def _validate_setting(name: str, value: Any) -> None:
    """Raises SearchError unless a setting is supported. A value of None resets it."""
    only_value = _only_supported_value(name)
    if only_value is not None:
        if value not in (None, only_value):
            raise unsupported(f"the setting [index.{name}] with the value [{value}]")
        return
    if not matches_any(_STATIC + _DYNAMIC, name):
        raise unsupported(f"the setting [index.{name}]")
    options = Options("settings", {name: value}, ILLEGAL_ARGUMENT)
    if name in LIMITS:
        lowest = 1 if name in _POSITIVE_LIMITS else 0
        highest = max(LIMITS[name], _JAVA_INTEGER_END - 1)
        options.integer(name, 0, lowest, highest)
    elif name in FLAGS:
        options.flag(name)


def nest_settings(flat: dict[str, Any]) -> dict[str, Any]:
    """Returns settings as nested objects. As in OpenSearch, a key keeps its dot if its parent has a value."""
    nested: dict[str, Any] = {}
    for name, value in sorted(flat.items()):
        parent = nested
        key, *following_keys = name.split(".")
        for following in following_keys:
            child = parent.setdefault(key, {})
            if isinstance(child, dict):
                parent = child
                key = following
            elif name.startswith("analysis."):
                raise SearchError(ILLEGAL_ARGUMENT, f"the setting [index.{name}] conflicts with [{key}]")
            else:
                key = f"{key}.{following}"
        parent[key] = value
    return nested


def public_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns the settings without the internal one, which a request cannot set."""
    return {name: value for name, value in settings.items() if name != FORMAT_SETTING}


def default_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns the default values of the settings that an index does not set."""
    defaults = {name: as_text(value) for name, value in (LIMITS | FLAGS).items()}
    defaults |= _ONLY_DEFAULTS
    defaults["refresh_interval"] = "1s"
    unset = {name: value for name, value in defaults.items() if _lookup(settings, name) is None}
    return nest_settings(unset)


def merge_settings(current: dict[str, Any], update: Any, *, static: bool = True) -> dict[str, Any]:
    """Returns validated settings with `update` applied. Without `static`, only dynamic settings may change."""
    before = _DEFAULTS | flatten_settings(current)
    changes = flatten_settings(update)
    if not current:  # A new index.
        before[FORMAT_SETTING] = str(FORMAT)
    changes_analysis = False
    for name, value in changes.items():
        _validate_setting(name, value)
        if value == before.get(name):
            continue
        if not static and matches_any(_STATIC, name):
            raise SearchError(ILLEGAL_ARGUMENT, f"Can't update non dynamic settings [[index.{name}]] for open indices")
        if name.startswith("analysis."):
            changes_analysis = True
    merged = before | changes
    flat = _DEFAULTS | {name: value for name, value in merged.items() if value is not None}
    options = Options("settings", flat, ILLEGAL_ARGUMENT)
    shards = options.integer("number_of_shards", 1, lowest=1, highest=SHARDS_MAX)
    routing_shards = options.integer("number_of_routing_shards", shards, lowest=shards)
    options.integer("number_of_replicas", 1)
    flat["number_of_shards"] = str(shards)
    nested = nest_settings(flat)
    if is_third_format(nested):
        if routing_shards % shards:
            reason = f"the number of source shards [{shards}] must be a factor of [{routing_shards}]"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        refresh_interval_s(nested)  # It validates the setting.
    Analysis(nested.get("analysis", {}), nested, is_new=changes_analysis)  # The constructor validates the analyzers.
    return nested


def check_fixed_settings(old: dict[str, Any], new: dict[str, Any]) -> None:
    """Raises SearchError if a node that rebuilds the index with `new` would differ from the other nodes."""
    fixed = {"number_of_shards": "1", "mapping.coerce": "true", "knn.space_type": "l2"}
    if setting_flag(old, "mapping.ignore_malformed"):  # Enabling it affects no stored document.
        fixed["mapping.ignore_malformed"] = "false"
    if is_third_format(old):
        fixed["number_of_routing_shards"] = ""
    before = flatten_settings(old)
    after = flatten_settings(new)
    for name, default in fixed.items():
        old_value = str(before.get(name, default))
        new_value = str(after.get(name, default))
        if old_value.lower() != new_value.lower():
            reason = f"the setting [index.{name}] cannot be changed; create a new index instead"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
