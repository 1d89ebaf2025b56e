"""Merges an update into the JSON definition of a mapping, and rejects the changes that indexed documents forbid."""

from typing import Any

from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError
from services.search.mapping.limits import DEPTH_MAX
from services.search.options import Options, as_list

PATH_BYTES_MAX = 65_000
"""The marks of a document contain its paths, and tantivy omits a term of more than 65,530 bytes."""
_RESET_IF_OMITTED = (
    "search_analyzer", "search_quote_analyzer", "ignore_above", "ignore_malformed", "coerce", "copy_to", "fielddata",
    "meta", "eager_global_ordinals", "path", "boost",
)  # fmt: skip
"""The parameters of a leaf that can change. An update redefines the leaf, so an omitted one returns to its default."""
_UPDATABLE = (*_RESET_IF_OMITTED, "dynamic", "type")
"""The parameters that an update can set on an existing field. `_check_type` has the rules for `type`."""
_DEFAULTS = {"index": True, "enabled": True, "store": False, "doc_values": True}


def merge_definitions(current: dict[str, Any], update: Any, path: str = "", depth: int = 0) -> dict[str, Any]:
    """Returns the definition of the field at `path` after an update. `current` is empty for a new field."""
    check_deadline()
    if depth > DEPTH_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"Limit of mapping depth [{DEPTH_MAX}] has been exceeded by [{path}]")
    if not current and len(path.encode(errors="surrogatepass")) > PATH_BYTES_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"the path of a field has more than {PATH_BYTES_MAX} bytes")
    options = Options(path or "mappings", update, MAPPER_PARSING)
    if current:
        _check_type(path, current, options.unread)
    merged = {key: value for key, value in current.items() if key not in _RESET_IF_OMITTED}
    for section in ("properties", "fields"):
        children = _merge_children(current.get(section, {}), options.object(section), path, depth)
        if children:
            merged[section] = children
    for key, value in options.unread.items():
        if path and current:
            _check_parameter(path, current, key, value)
        merged[key] = _canonical(key, value)
    if path:
        merged.setdefault("type", "object")
        if merged["type"] == "object" and "properties" in merged:  # OpenSearch shows no type for such an object.
            del merged["type"]
    return merged


def _merge_children(current: dict[str, Any], updates: dict[str, Any], path: str, depth: int) -> dict[str, Any]:
    """Returns the properties or the multi-fields of a field, sorted by name. A name with dots becomes objects."""
    children = dict(current)
    for key, definition in updates.items():
        name, dot, rest = key.partition(".")
        if not name.strip():
            raise SearchError(MAPPER_PARSING, f"the field name [{key}] has an empty component")
        update = {"properties": {rest: definition}} if dot else definition
        child_path = f"{path}.{name}" if path else name
        children[name] = merge_definitions(children.get(name, {}), update, child_path, depth + 1)
    return dict(sorted(children.items()))


def _check_type(path: str, current: dict[str, Any], update: dict[str, Any]) -> None:
    old = current.get("type", "object")
    if old == "nested" and "type" not in update:  # An update can add properties without repeating the type.
        return
    new = update.get("type", "object")
    if old != new:
        raise SearchError(ILLEGAL_ARGUMENT, f"mapper [{path}] cannot be changed from type [{old}] to [{new}]")


def _check_parameter(path: str, current: dict[str, Any], key: str, value: Any) -> None:
    if key in _UPDATABLE:
        return
    old = current.get(key, _DEFAULTS.get(key))
    sets_first_dimension = key == "dims" and old is None
    if value != old and not sets_first_dimension:
        raise SearchError(ILLEGAL_ARGUMENT, f"Cannot update parameter [{key}] of [{path}] from [{old}] to [{value}]")


def _canonical(key: str, value: Any) -> Any:
    """Returns the value of a parameter in the form that OpenSearch shows."""
    if key == "dynamic":
        return str(value).lower()
    if key == "copy_to":
        return as_list(value)
    return value
