"""Resolves the option `fields` of the queries that search several fields."""

from typing import NamedTuple

from msgspec import Struct

from services.search.engine.deadline import check_deadline
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.options import split_list
from services.search.query.combining import parse_boost
from services.search.query.leaves import Leaves, is_unindexed

_SKIPPED_TYPES = ("geo_point", "geo_shape", "xy_point", "xy_shape", "percolator", "completion", "knn_vector")
"""The types that a pattern of field names does not select."""


class WeightedField(NamedTuple):
    """A field with the factor for its scores."""

    field: Field
    boost: float


class FieldSelection(Struct, frozen=True):
    """The fields of a query. Each appears once."""

    fields: list[WeightedField]
    is_all: bool
    """Whether the pattern `*` selected them. A query is then lenient by default."""


def select_fields(leaves: Leaves, entries: list[str]) -> FieldSelection:
    """Resolves entries such as `title^2` and `user.*`. Without entries, the index's default fields apply."""
    if not entries:
        entries = _default_fields(leaves.mapping)
    boosts_by_pattern = {}
    for entry in entries:
        pattern, _, boost_text = entry.partition("^")
        boosts_by_pattern[pattern] = boost_text
    selected: dict[str, WeightedField] = {}
    for pattern, boost_text in boosts_by_pattern.items():
        check_deadline()
        fields = leaves.matching_fields(pattern)
        if "*" in pattern:
            fields = [field for field in fields if _is_selected_by_patterns(field)]
        for field in fields:
            boost = parse_boost(boost_text) if boost_text else 1.0
            if field.name in selected:  # The boosts of all patterns that select a field are multiplied.
                boost *= selected[field.name].boost
            selected[field.name] = WeightedField(field, boost)
    return FieldSelection(list(selected.values()), is_all="*" in entries)


def _default_fields(mapping: Mapping) -> list[str]:
    setting: str | list[str] = mapping.settings.get("query", {}).get("default_field", "*")
    if isinstance(setting, str):
        return split_list(setting) or ["*"]
    return setting


def _is_selected_by_patterns(field: Field) -> bool:
    """Returns whether a pattern of field names selects a field. One that is not implemented must fail the query."""
    if is_unindexed(field) and not field.missing:
        return False
    return field.searchable and field.type not in _SKIPPED_TYPES
