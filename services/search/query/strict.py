"""Rejects a deletion by a query that a search widens by ignoring a part of it.

Every other deletion removes the documents that the same search finds. `services.search.coordinator.expansion_limits`
has the check that depends on the terms of an index.
"""

from typing import Any

from services.search.errors import unsafe_deletion
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping

_RESTRICTIONS = ("field", "fields", "default_field", "operator", "default_operator")
"""The options for which a search treats an empty value like the widest one."""
_BOUND_KEYS = (("gt", "gte", "from"), ("lt", "lte", "to"))
"""The options that set the lower and the upper bound of a range."""
_WITH_FIELD_KEY = ("terms", "geo_bounding_box", "geo_distance", "geo_polygon", "knn")
"""The types in which a key is the name of a field, and not that of an option."""


def _cancels_a_bound(options: dict[str, Any]) -> bool:
    """Returns whether a null, `from` or `to` replaces an earlier bound of a range."""
    for side_keys in _BOUND_KEYS:
        given_keys = [key for key in options if key in side_keys]
        if not given_keys:
            continue
        *earlier_keys, last_key = given_keys
        has_earlier_bound = any(options[key] is not None for key in earlier_keys)
        if has_earlier_bound and (options[last_key] is None or last_key in ("from", "to")):
            return True
    return False


def _ignored_restriction(kind: str, options: dict[str, Any]) -> str:
    """Describes the restriction of a query that a search ignores, if there is one."""
    for key in _RESTRICTIONS:
        if key in options and options[key] in (None, ""):
            return f"an empty [{key}]"
    for key in ("rewrite", "fuzzy_rewrite"):
        if str(options.get(key)).startswith("top_terms"):
            return "a [top_terms] rewrite"
    if options.get("max_expansions") == 0:
        return "[max_expansions] of 0"
    if options.get("default_field") and options.get("fields"):
        return "both [default_field] and [fields]"
    if kind == "range" and _cancels_a_bound(options):
        return "a bound that a later option replaces"
    return ""


def check_options(kind: str, options: dict[str, Any]) -> None:
    """Raises SearchError if a search ignores an option that restricts a query."""
    if kind in _WITH_FIELD_KEY:
        return
    if restriction := _ignored_restriction(kind, options):
        raise unsafe_deletion(f"a [{kind}] query with {restriction}")


def check_negated_field(mapping: Mapping, name: str) -> None:
    """Raises SearchError if the index lacks the values of a field. A negation would then match every document."""
    field = mapping.field(name)
    if field is not None and field.type == "text" and not field.searchable:
        raise unsafe_deletion(f"a negation on the field [{name}], which is not indexed,")
    join = mapping.field(name.partition("#")[0])
    if field is None and join is not None and join.type == "join":
        raise unsafe_deletion(f"a negation on the parent ID [{name}], which is not indexed,")


def check_negated_existence(name: str, fields: list[Field]) -> None:
    """Raises SearchError if `exists` ignores all fields that a name selects, so that its negation is always true."""
    if fields and not any(field.searchable for field in fields):
        raise unsafe_deletion(f"a negation on the field [{name}], which is not indexed,")
