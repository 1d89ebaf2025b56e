"""Reads the values of `fields`, `stored_fields` and `docvalue_fields` from a document."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any

import msgspec

from services.search.engine.deadline import until_deadline
from services.search.mapping.documents import Stored, field_values, values_at
from services.search.mapping.fields import Field, display_value, source_value
from services.search.mapping.mapping import Mapping
from services.search.mapping.number_format import format_number
from services.search.plan import Page
from services.search.result_size import ResultSize


def _formatted(field: Field, value: Any, pattern: str) -> Any:
    if field.bound is not None:
        return {key: _formatted(field.bound, each, pattern) for key, each in zip(("gte", "lte"), value, strict=True)}
    if pattern and not field.type.startswith("date"):
        return format_number(value, pattern)
    return display_value(field.type, value, pattern or field.format)


def within_limits(formatted: Iterable[Any], size: ResultSize) -> list[Any]:
    """Collects values, which a format can make far longer than the document. Raises SearchError."""
    values = []
    total = 0
    for each in until_deadline(formatted):
        values.append(each)
        size.require_room(total := total + len(msgspec.json.encode(each)))
    return values


def returned_fields(
    mapping: Mapping, page: Page, stored: Stored, source: Callable[[bool], Any], size: ResultSize
) -> Iterator[tuple[str, list[Any]]]:
    """Yields the requested fields of a hit. Doc values are sorted, and all other values have the source's order."""
    scope = stored.nested[-1][0] if stored.nested else ""
    parsed = cache(lambda copies: field_values(mapping, source(copies), scope, copies=copies))
    stored_names = set(page.stored_fields)
    docvalue_names = set(page.docvalue_fields)
    for name in until_deadline(page.fields):
        if (field := mapping.fields.get(mapping.aliases.get(name, name))) is None:
            metadata: dict[str, list[Any]] = {"_id": [stored.document.id], "_seq_no": [stored.document.seq_no]}
            yield name, metadata.get(name, [])
            continue
        is_stored = name in stored_names
        if is_stored and field.scope != scope:
            continue
        values: Iterable[Any]
        if field.key[0] == "-":
            values = values_at(source(is_stored), field.name)
        elif name in docvalue_names and field.key[0] not in "tr":
            own = stored.values.get(field.key, ())
            values = (_formatted(field, value, each) for each in page.formats.get(name, [""]) for value in own)
        elif formats := page.formats.get(name):
            values = (_formatted(field, value, formats[0]) for value in parsed(copies=False).get(field.name, ()))
        else:
            values = (source_value(field, value) for value in parsed(copies=is_stored).get(field.name, ()))
        yield name, within_limits(values, size)
