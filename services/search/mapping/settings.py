"""Index settings. They are stored as one nested object without the `index` level, with strings as values."""

from typing import Any

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis import FORMAT, FORMAT_SETTING, Analysis
from services.search.options import Options, as_text, glob_matches
from services.search.result_size import ResultSize

SHARDS_MAX = 64
WINDOW_MAX = 10_000
NAMES_BYTES_MAX = 64 << 20
"""The total length of the dotted names, each of which repeats the names of its parents."""
KEY_DEPTH_MAX = 8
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
    "max_ngram_diff": 1,
    "max_refresh_listeners": 1000,
    "max_regex_length": 1000,
    "max_rescore_window": WINDOW_MAX,
    "max_result_window": WINDOW_MAX,
    "max_script_fields": 32,
    "max_shingle_diff": 3,
    "max_slices_per_pit": 1024,
    "max_slices_per_scroll": 1024,
    "max_terms_count": 65_536,
    "query.max_nested_depth": 20,
}
"""The limits that an index can set, with their defaults."""
FLAGS = {"knn": False, "mapping.coerce": True, "mapping.ignore_malformed": False, "query_string.lenient": False}
FLAGS |= dict.fromkeys(("blocks.read_only", "blocks.read_only_allow_delete", "blocks.write"), False)
"""The boolean settings, with their defaults."""
_POSITIVE_LIMITS = ("max_result_window", "mapping.total_fields.limit")
_STATIC = (
    "number_of_shards", "analysis.*", "codec", "codec.*", "knn", "load_fixed_bitset_filters_eagerly", "mapping.coerce",
    "mapping.ignore_malformed", "number_of_routing_shards", "queries.cache.enabled", "query_string.lenient",
    "replication.type", "shard.check_on_startup", "similarity.*", "soft_deletes.*", "sort.field",
    "sort.missing", "sort.mode", "sort.order", "store.*", "knn.space_type",
)  # fmt: skip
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
_DEFAULTS = {"number_of_shards": "1", "number_of_replicas": "1"}


def flatten_settings(settings: Any) -> dict[str, Any]:
    """Returns settings with dotted keys and without the prefix `index.`. A value of None resets a setting."""
    flat: dict[str, Any] = {}
    _flatten(settings, "", flat, ResultSize("names of the settings", NAMES_BYTES_MAX, status=400))
    return flat


def _flatten(settings: Any, prefix: str, flat: dict[str, Any], size: ResultSize) -> None:
    for key, value in Options("settings", settings, ILLEGAL_ARGUMENT).unread.items():
        size.add(len(name := prefix + key))
        if name.count(".") > KEY_DEPTH_MAX:
            raise unsupported(f"the setting [{name}]")
        if isinstance(value, dict):
            _flatten(value, name + ".", flat, size)
        elif isinstance(value, list):
            flat[name.removeprefix("index.")] = [as_text(each) for each in value]
        else:
            flat[name.removeprefix("index.")] = None if value is None else as_text(value)


def _lookup(settings: Any, name: str) -> Any:
    for key in name.split("."):
        settings = settings.get(key) if isinstance(settings, dict) else None
    return settings


def setting_limit(settings: dict[str, Any], name: str) -> int:
    """Returns the value of one of `LIMITS`."""
    return LIMITS[name] if (value := _lookup(settings, name)) is None else int(float(value))


def setting_flag(settings: dict[str, Any], name: str) -> bool:
    """Returns the value of one of `FLAGS`."""
    return FLAGS[name] if (value := _lookup(settings, name)) is None else bool(value.lower() == "true")


def defines_similarity(settings: dict[str, Any], name: str) -> bool:
    """Returns whether the settings define a similarity, which can only be BM25 with its defaults."""
    return bool(_lookup(settings, f"similarity.{name}.type") == _BM25["type"])


def _matches(patterns: tuple[str, ...], name: str) -> bool:
    return any(glob_matches(pattern, name) for pattern in patterns)


def _validate_setting(name: str, value: Any) -> None:
    """Raises SearchError unless a setting is supported. A value of None resets it."""
    options = Options("settings", {name: value}, ILLEGAL_ARGUMENT)
    default = _BM25.get(name.rpartition(".")[2], "") if name.startswith("similarity.") else _ONLY_DEFAULTS.get(name)
    if default is not None:
        if value not in (None, default):
            raise unsupported(f"the setting [index.{name}] with the value [{value}]")
    elif not _matches(_STATIC + _DYNAMIC, name):
        raise unsupported(f"the setting [index.{name}]")
    elif name in LIMITS:
        options.integer(name, 0, int(name in _POSITIVE_LIMITS), max(LIMITS[name], 2**31 - 1))
    elif name in FLAGS:
        options.flag(name)


def nest_settings(flat: dict[str, Any]) -> dict[str, Any]:
    """Returns settings as nested objects. As in OpenSearch, a key keeps its dot if its parent has a value."""
    nested: dict[str, Any] = {}
    for name, value in sorted(flat.items()):
        node = nested
        key, *children = name.split(".")
        for child in children:
            if isinstance(node.setdefault(key, {}), dict):
                node = node[key]
                key = child
            elif name.startswith("analysis."):
                raise SearchError(ILLEGAL_ARGUMENT, f"the setting [index.{name}] conflicts with [{key}]")
            else:
                key += f".{child}"
        node[key] = value
    return nested


def public_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns the settings without the internal one, which a request cannot set."""
    return {name: value for name, value in settings.items() if name != FORMAT_SETTING}


def default_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns the default values of the settings that an index does not set."""
    defaults = {name: as_text(value) for name, value in (LIMITS | FLAGS).items()} | _ONLY_DEFAULTS
    defaults["refresh_interval"] = "1s"
    return nest_settings({name: value for name, value in defaults.items() if _lookup(settings, name) is None})


def merge_settings(current: dict[str, Any], update: Any, *, static: bool = True) -> dict[str, Any]:
    """Returns validated settings with `update` applied. Without `static`, only dynamic settings may change."""
    before = _DEFAULTS | flatten_settings(current)
    changes = flatten_settings(update)
    if not current:  # A new index.
        before[FORMAT_SETTING] = FORMAT
    for name, value in changes.items():
        _validate_setting(name, value)
        if not static and _matches(_STATIC, name) and value != before.get(name):
            raise SearchError(ILLEGAL_ARGUMENT, f"Can't update non dynamic settings [[index.{name}]] for open indices")
    flat = _DEFAULTS | {name: value for name, value in (before | changes).items() if value is not None}
    options = Options("settings", flat, ILLEGAL_ARGUMENT)
    flat["number_of_shards"] = str(shards := options.integer("number_of_shards", 1, 1, SHARDS_MAX))
    options.integer("number_of_routing_shards", shards, shards)
    options.integer("number_of_replicas", 1)
    nested = nest_settings(flat)
    is_new = any(name.startswith("analysis.") and value != before.get(name) for name, value in changes.items())
    Analysis(nested.get("analysis", {}), nested, is_new=is_new)
    return nested


def check_fixed_settings(old: dict[str, Any], new: dict[str, Any]) -> None:
    """Raises SearchError if a node that rebuilds the index with `new` would differ from the other nodes."""
    fixed = {"number_of_shards": "1", "mapping.coerce": "true", "knn.space_type": "l2"}
    if setting_flag(old, "mapping.ignore_malformed"):  # Enabling it affects no stored document.
        fixed["mapping.ignore_malformed"] = "false"
    before = flatten_settings(old)
    after = flatten_settings(new)
    for name, default in fixed.items():
        if str(before.get(name, default)).lower() != str(after.get(name, default)).lower():
            reason = f"the setting [index.{name}] cannot be changed; create a new index instead"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
