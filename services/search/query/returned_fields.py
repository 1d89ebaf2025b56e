"""Compiles `_source`, `fields`, `stored_fields` and `docvalue_fields`."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine import field_kinds
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.dates import check_format
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.number_format import check_number_format
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list, check_patterns
from services.search.plan import Page
from services.search.query.dsl import QueryCompiler
from services.search.query.sort import check_doc_values

PATTERNS_MAX = 1024
"""The names and patterns of fields in the options of one kind of hits."""
FIELD_BYTES = 150
"""The memory of one returned or highlighted field in a plan."""
METADATA_DOC_VALUES = ("_id", "_seq_no")


class _FieldRequest(Struct, frozen=True):
    """An entry of `fields` or `docvalue_fields`. An empty format is that of the field."""

    pattern: str
    format: str


def limit_exceeded(option: str, setting: str, limit: int, count: int) -> SearchError:
    """Returns the error for an option with more fields than an index setting allows."""
    reason = (
        f"Trying to retrieve too many {option}. Must be less than or equal to: [{limit}] but was [{count}]. "
        f"This limit can be set by changing the [index.{setting}] index level setting."
    )
    return SearchError(ILLEGAL_ARGUMENT, reason)


def with_returned_fields(page: Page, compiler: QueryCompiler, options: Options) -> Page:
    """Returns `page` with the parts of the source and the fields that the options select."""
    source = options.get("_source", default="stored_fields" not in options.unread)
    includes, excludes = parse_source_patterns(source)
    stored_patterns = options.texts("stored_fields")
    field_requests = _read_requests(options, "fields")
    docvalue_requests = _read_requests(options, "docvalue_fields")
    plain_patterns = check_patterns(includes + excludes + stored_patterns)
    if len(plain_patterns) + len(field_requests) + len(docvalue_requests) > PATTERNS_MAX:
        raise unsupported(f"a request with more than {PATTERNS_MAX} field patterns")
    _check_docvalue_count(compiler.mapping, len(docvalue_requests))
    if field_requests and not compiler.mapping.has_source:
        reason = (
            "Unable to retrieve the requested [fields] since _source is disabled in the mappings for index "
            f"[{compiler.leaves.index}]"
        )
        raise SearchError(ILLEGAL_ARGUMENT, reason)

    fields = _formats_by_name(compiler, field_requests, is_doc_value=False)
    doc_values = _formats_by_name(compiler, docvalue_requests, is_doc_value=True)
    for request in docvalue_requests:
        if request.pattern in METADATA_DOC_VALUES:
            doc_values[request.pattern] = []
    stored = _stored_names(compiler.mapping, stored_patterns)
    names = sorted({*fields, *stored, *doc_values})
    compiler.count_field_bytes(FIELD_BYTES * len(names))
    return replace(
        page,
        source=source is not False or "_source" in stored_patterns,
        includes=includes,
        excludes=excludes,
        fields=names,
        stored_fields=sorted(stored.difference(fields, doc_values)),
        docvalue_fields=sorted(doc_values.keys() - fields),
        formats={name: formats for name, formats in (doc_values | fields).items() if any(formats)},
        ids="_none_" not in stored_patterns,
    )


def parse_source_patterns(source: Any) -> tuple[list[str], list[str]]:
    """Returns the included and the excluded patterns of the option `_source`."""
    if isinstance(source, bool):
        return [], []
    if not isinstance(source, dict):
        source = {"includes": source}
    options = Options("_source", source)
    includes = options.texts("include") + options.texts("includes")
    excludes = options.texts("exclude") + options.texts("excludes")
    options.finish()
    return includes, excludes


def _read_requests(options: Options, key: str) -> list[_FieldRequest]:
    requests = []
    for entry in as_list(options.get(key)):
        entry_options = Options(key, entry if isinstance(entry, dict) else {"field": entry})
        pattern = entry_options.text("field")
        value_format = entry_options.text("format", "").replace("use_field_mapping", "")
        entry_options.finish()
        requests.append(_FieldRequest(pattern, value_format))
    return requests


def _check_docvalue_count(mapping: Mapping, count: int) -> None:
    """Enforces `max_docvalue_fields_search`, but only if the index sets it."""
    if "max_docvalue_fields_search" not in mapping.settings:
        return
    limit = setting_limit(mapping.settings, "max_docvalue_fields_search")
    if count > limit:
        raise limit_exceeded("docvalue_fields", "max_docvalue_fields_search", limit, count)


def _selected_fields(mapping: Mapping, pattern: str) -> dict[str, Field]:
    """Returns the mapped fields that a pattern selects, by their names in a hit. Metadata fields are not among them."""
    if "*" in pattern:
        return {field.name: field for field in mapping.matching(pattern)}
    if pattern in mapping.fields or pattern in mapping.aliases:
        return {pattern: mapping.matching(pattern)[0]}
    return {}


def _stored_names(mapping: Mapping, patterns: list[str]) -> set[str]:
    names: set[str] = set()
    for pattern in patterns:
        names.update(name for name, field in _selected_fields(mapping, pattern).items() if field.is_stored)
    return names


def _formats_by_name(
    compiler: QueryCompiler, requests: list[_FieldRequest], *, is_doc_value: bool
) -> dict[str, list[str]]:
    """Returns the formats of the selected fields. Doc values are returned in each format, and others in the last."""
    formats: dict[str, list[str]] = {}
    for request in dict.fromkeys(requests):
        fields = _selected_fields(compiler.mapping, request.pattern)
        for name, field in fields.items():
            if is_doc_value and not field.has_doc_values:
                check_doc_values(field)
            if request.format:
                _check_field_format(name, field, request.format, is_doc_value=is_doc_value)
            if is_doc_value and name in formats:
                formats[name].append(request.format)
                compiler.count_field_bytes(FIELD_BYTES)
            else:
                formats[name] = [request.format]
    return formats


def _check_field_format(name: str, field: Field, value_format: str, *, is_doc_value: bool) -> None:
    if field.type.startswith("date"):
        check_format(value_format)
    elif is_doc_value and field_kinds.is_numeric(field.key) and field.type != "boolean":
        check_number_format(value_format)
    else:
        raise SearchError(ILLEGAL_ARGUMENT, f"Field [{name}] of type [{field.type}] doesn't support formats.")
