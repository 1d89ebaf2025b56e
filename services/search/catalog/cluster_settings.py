"""The settings of `_cluster/settings`. They are stored in the catalog, with dotted keys and strings as values."""

from collections.abc import Iterable
from typing import Any

from services.search.catalog.model import Catalog
from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.settings import flatten_settings
from services.search.options import Options, as_text, glob_matches, parse_seconds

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
_WITHOUT_EFFECT = (
    "cluster.info.update.interval", "cluster.routing.*", "indices.breaker.*", "indices.id_field_data.enabled",
    "indices.recovery.*", "knn.*", "logger.*", "script.max_compilations_rate", "search.concurrent*",
    "search.max_open_scroll_context",
)  # fmt: skip
"""The patterns of the settings that are stored, but have no effect."""
_KEY = "_cluster/settings"
"""The key of the settings in `Catalog.templates`."""


def stored_settings(catalog: Catalog, scope: str) -> dict[str, Any]:
    """Returns the settings of one of `SCOPES`."""
    return dict(catalog.templates.get(_KEY, {}).get(scope, {}))


def default_cluster_settings(*, requires_index_names: bool) -> dict[str, str]:
    """Returns `DEFAULTS` with the value that the node's configuration selects."""
    return DEFAULTS | {"action.destructive_requires_name": as_text(requires_index_names)}


def cluster_setting(catalog: Catalog, name: str, defaults: dict[str, str] = DEFAULTS) -> str:
    """Returns the validated value of one of `DEFAULTS`. A transient setting overrides a persistent one."""
    if (entry := catalog.templates.get(_KEY)) is None:
        return defaults[name]
    settings = entry["transient"] if name in entry["transient"] else entry["persistent"]
    return str(settings.get(name, defaults[name]))


def _validated(name: str, value: Any) -> Any:
    """Returns the value to store for a setting. Raises SearchError."""
    options = Options("settings", {name: value}, ILLEGAL_ARGUMENT)
    match name:
        case "action.auto_create_index":
            return options.text(name)
        case "action.destructive_requires_name" | "search.allow_expensive_queries":
            return "true" if options.flag(name) else "false"
        case "search.default_keep_alive" | "search.max_keep_alive":
            parse_seconds(options.text(name))
            return value
        case "search.default_search_timeout":
            text = options.text(name)
            is_unlimited = text in ("-1", "0") or parse_seconds(text) <= 0
            return "-1" if is_unlimited else text
        case "search.max_buckets":
            return str(options.integer(name, 0))
    if not _matches_any(_WITHOUT_EFFECT, name):
        raise unsupported(f"the cluster setting [{name}]")
    return value


def _matches_any(patterns: Iterable[str], name: str) -> bool:
    check_deadline()
    return any(glob_matches(pattern, name) for pattern in patterns)


def update_settings(catalog: Catalog, body: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Applies a request, in which null resets the settings that a pattern matches. Returns those that it sets.

    A repeated call has the same result, so a `WorkBudget` can run it.
    """
    options = Options("settings", body, ILLEGAL_ARGUMENT)
    updates = {scope: flatten_settings(options.object(scope)) for scope in SCOPES}
    options.finish()
    if not any(updates.values()):
        raise SearchError("action_request_validation_exception", "no settings to update")

    # Earlier releases take every entry for a template, so it needs a list of patterns.
    entry: dict[str, Any] = {"index_patterns": []}
    assigned = {}
    for scope, update in updates.items():
        assigned[scope] = {name: _validated(name, value) for name, value in update.items() if value is not None}
        resets = [pattern for pattern, value in update.items() if value is None]
        stored = stored_settings(catalog, scope)
        remaining = {name: value for name, value in stored.items() if not _matches_any(resets, name)}
        entry[scope] = remaining | assigned[scope]
    catalog.templates[_KEY] = entry

    default_keep_alive_s = parse_seconds(cluster_setting(catalog, "search.default_keep_alive"))
    if default_keep_alive_s > parse_seconds(cluster_setting(catalog, "search.max_keep_alive")):
        raise SearchError(ILLEGAL_ARGUMENT, "[search.default_keep_alive] must not exceed [search.max_keep_alive]")
    return assigned


def require_auto_creation(catalog: Catalog, name: str) -> None:
    """Raises SearchError unless a write may create the index."""
    setting = cluster_setting(catalog, "action.auto_create_index")
    if not _allows_creation(setting, name):
        reason = f"no such index [{name}] and [action.auto_create_index] is [{setting}]"
        raise SearchError("index_not_found_exception", reason, 404)


def _allows_creation(setting: str, name: str) -> bool:
    """Evaluates `true`, `false` or a list of patterns with optional signs. The first matching pattern decides."""
    if setting in ("true", "false"):
        return setting == "true"
    for item in setting.split(","):
        check_deadline()
        pattern = item.strip()
        if glob_matches(pattern.lstrip("+-"), name):
            return not pattern.startswith("-")
    return False


def require_explicit_names(catalog: Catalog, expression: str, defaults: dict[str, str]) -> None:
    """Raises SearchError if a request that deletes, closes, opens or blocks indexes may not use patterns, but does."""
    has_pattern = "*" in expression or expression == "_all"
    if has_pattern and cluster_setting(catalog, "action.destructive_requires_name", defaults) == "true":
        advice = "name each index, or set the cluster setting [action.destructive_requires_name] to false"
        raise SearchError(ILLEGAL_ARGUMENT, f"Wildcard expressions or all indices are not allowed; {advice}")
