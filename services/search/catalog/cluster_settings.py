"""The settings of `_cluster/settings`. They are stored in the catalog, with dotted keys and strings as values."""

from typing import Any

from services.search.catalog.model import Catalog
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.settings import flatten_settings
from services.search.options import Options, glob_matches, parse_seconds

SCOPES = ("persistent", "transient")
DEFAULTS = {
    "action.auto_create_index": "true",
    "action.destructive_requires_name": "false",
    "search.allow_expensive_queries": "true",
    "search.default_keep_alive": "5m",
    "search.default_search_timeout": "-1",
    "search.max_buckets": "65535",
    "search.max_keep_alive": "24h",
}
SETTINGS_MAX = 1000
NAME_LENGTH_MAX = 256
PATTERNS_LENGTH_MAX = 4096
_WITHOUT_EFFECT = (
    "cluster.info.update.interval", "cluster.routing.*", "indices.breaker.*", "indices.id_field_data.enabled",
    "indices.recovery.*", "knn.*", "logger.*", "script.max_compilations_rate", "search.concurrent*",
    "search.max_open_scroll_context",
)  # fmt: skip
_KEY = "_cluster/settings"


def stored_settings(catalog: Catalog, scope: str) -> dict[str, Any]:
    """Returns the settings of one of `SCOPES`."""
    return dict(catalog.templates.get(_KEY, {}).get(scope, {}))


def cluster_setting(catalog: Catalog, name: str) -> str:
    """Returns the validated value of one of `DEFAULTS`. A transient setting overrides a persistent one."""
    if (entry := catalog.templates.get(_KEY)) is None:
        return DEFAULTS[name]
    return str(entry["transient"].get(name, entry["persistent"].get(name, DEFAULTS[name])))


def _validated(name: str, value: Any) -> Any:
    options = Options("settings", {name: value}, ILLEGAL_ARGUMENT)
    if name not in DEFAULTS:
        if not any(glob_matches(pattern, name) for pattern in _WITHOUT_EFFECT):
            raise unsupported(f"the cluster setting [{name}]")
        return value
    if name == "search.max_buckets":
        return str(options.integer(name, 0))
    if name.endswith("timeout"):
        return "-1" if (text := options.text(name)) in ("-1", "0") or parse_seconds(text) <= 0 else text
    if name.endswith("keep_alive"):
        parse_seconds(options.text(name))
        return value
    if name != "action.auto_create_index":
        return str(options.flag(name)).lower()
    if len(patterns := options.text(name)) > PATTERNS_LENGTH_MAX:
        raise options.error(f"option [{name}] is longer than {PATTERNS_LENGTH_MAX} characters")
    return patterns


def update_settings(catalog: Catalog, body: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Applies a request, in which null resets the settings that a pattern matches. Returns those that it sets."""
    options = Options("settings", body, ILLEGAL_ARGUMENT)
    entry = {}
    changed = {}
    updates = {scope: flatten_settings(options.object(scope)) for scope in SCOPES}
    options.finish()
    if not any(updates.values()):
        raise SearchError("action_request_validation_exception", "no settings to update")
    for scope, update in updates.items():
        resets = [name for name, value in update.items() if value is None]
        stored = stored_settings(catalog, scope)
        if len(update) > SETTINGS_MAX or len(resets) > SETTINGS_MAX // 20:
            raise SearchError(ILLEGAL_ARGUMENT, "the request has too many settings")
        if max(map(len, update), default=0) > NAME_LENGTH_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a setting's name is longer than {NAME_LENGTH_MAX} characters")
        changed[scope] = {name: _validated(name, value) for name, value in update.items() if value is not None}
        kept = {name: value for name, value in stored.items() if not any(glob_matches(each, name) for each in resets)}
        entry[scope] = kept | changed[scope]
        if len(entry[scope]) > SETTINGS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, "the request has too many settings")
    # Earlier releases take every entry for a template, so it needs a list of patterns.
    catalog.templates[_KEY] = {"index_patterns": [], **entry}
    default, highest = (cluster_setting(catalog, f"search.{each}_keep_alive") for each in ("default", "max"))
    if parse_seconds(default) > parse_seconds(highest):
        raise SearchError(ILLEGAL_ARGUMENT, "[search.default_keep_alive] must not exceed [search.max_keep_alive]")
    return changed


def require_auto_creation(catalog: Catalog, name: str) -> None:
    """Raises SearchError unless a write may create the index. The first matching pattern decides."""
    if (setting := cluster_setting(catalog, "action.auto_create_index")) != "true":
        patterns = [] if setting == "false" else [each.strip() for each in setting.split(",")]
        if next((each for each in patterns if glob_matches(each.lstrip("+-"), name)), "-").startswith("-"):
            reason = f"no such index [{name}] and [action.auto_create_index] is [{setting}]"
            raise SearchError("index_not_found_exception", reason, 404)


def require_explicit_names(catalog: Catalog, expression: str) -> None:
    """Raises SearchError if a request that deletes, closes, opens or blocks indexes may not use patterns, but does."""
    has_pattern = "*" in expression or expression == "_all"
    if has_pattern and cluster_setting(catalog, "action.destructive_requires_name") == "true":
        raise SearchError(ILLEGAL_ARGUMENT, "Wildcard expressions or all indices are not allowed")
