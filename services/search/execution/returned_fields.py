"""Reads the values of `fields`, `stored_fields` and `docvalue_fields` from a document."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any

import msgspec

from services.search.engine.deadline import until_deadline
from services.search.engine.field_kinds import UNINDEXED, is_text, kind_of
from services.search.mapping.documents import Stored, field_values, values_at
from services.search.mapping.fields import Field, display_value, source_value
from services.search.mapping.mapping import Mapping
from services.search.mapping.number_format import format_number
from services.search.plan import Page
from services.search.result_size import ResultSize


def _formatted(field: Field, value: Any, pattern: str) -> Any:
    """Returns an indexed value in the format `pattern`, or in the field's own format if that is empty."""
    if field.bound is not None:
        lower, upper = value
        return {"gte": _formatted(field.bound, lower, pattern), "lte": _formatted(field.bound, upper, pattern)}
    if pattern and not field.type.startswith("date"):
        return format_number(value, pattern)
    return display_value(field.type, value, pattern or field.format)


def within_limits(formatted: Iterable[Any], size: ResultSize) -> list[Any]:
    """Collects values, which a format can make far longer than the document. Raises SearchError."""
    values = []
    total_bytes = 0
    for value in until_deadline(formatted):
        values.append(value)
        total_bytes += len(msgspec.json.encode(value))
        size.require_room(total_bytes)
    return values


def _doc_values(field: Field, stored: Stored, patterns: list[str]) -> Iterator[Any]:
    for pattern in patterns:
        for value in stored.values.get(field.key, ()):
            yield _formatted(field, value, pattern)


def _metadata_values(name: str, stored: Stored) -> list[Any]:
    if name == "_id":
        return [stored.document.id]
    if name == "_seq_no":
        return [stored.document.seq_no]
    return []


def returned_fields(
    mapping: Mapping, page: Page, stored: Stored, source: Callable[[bool], Any], size: ResultSize
) -> Iterator[tuple[str, list[Any]]]:
    """Yields the requested fields of a hit. Doc values are sorted, and all other values have the source's order."""
    scope = stored.nested[-1][0] if stored.nested else ""
    stored_names = set(page.stored_fields)
    docvalue_names = set(page.docvalue_fields)

    @cache
    def parsed(is_stored: bool) -> dict[str, list[Any]]:
        """Returns the values of all fields. Only a stored field has those that `copy_to` adds."""
        return field_values(mapping, source(is_stored), scope, copies=is_stored)

    for name in until_deadline(page.fields):
        field = mapping.fields.get(mapping.aliases.get(name, name))
        if field is None:
            yield name, _metadata_values(name, stored)
            continue
        is_stored = name in stored_names
        if is_stored and field.scope != scope:
            continue
        has_doc_values = not is_text(field.key) and field.bound is None
        values: Iterable[Any]
        if kind_of(field.key) == UNINDEXED:
            values = values_at(source(is_stored), field.name)
        elif name in docvalue_names and has_doc_values:
            values = _doc_values(field, stored, page.formats.get(name, [""]))
        elif patterns := page.formats.get(name):
            values = (_formatted(field, value, patterns[0]) for value in parsed(is_stored=False).get(field.name, ()))
        else:
            values = (source_value(field, value) for value in parsed(is_stored=is_stored).get(field.name, ()))
        yield name, within_limits(values, size)
