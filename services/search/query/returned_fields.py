"""Compiles `_source`, `fields`, `stored_fields` and `docvalue_fields`."""

from msgspec.structs import replace

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.dates import check_format
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.number_format import check_number_format
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list, check_patterns
from services.search.plan import Page

PATTERNS_MAX = 1024
FORMATS_MAX = 16
METADATA_DOC_VALUES = ("_id", "_seq_no")


def limit_exceeded(option: str, setting: str, limit: int, count: int) -> SearchError:
    """Returns the error for an option with more fields than an index setting allows."""
    reason = f"Trying to retrieve too many {option}. Must be less than or equal to: [{limit}] but was [{count}]. "
    reason += f"This limit can be set by changing the [index.{setting}] index level setting."
    return SearchError(ILLEGAL_ARGUMENT, reason)


def _selected(mapping: Mapping, pattern: str) -> dict[str, Field]:
    """Returns the mapped fields that a pattern selects, by their names in a hit. Metadata fields are not among them."""
    if "*" in pattern:
        return {field.name: field for field in mapping.matching(pattern)}
    is_mapped = pattern in mapping.fields or pattern in mapping.aliases
    return {pattern: mapping.matching(pattern)[0]} if is_mapped else {}


def _field_patterns(options: Options, key: str) -> list[tuple[str, str]]:
    """Returns each requested pattern with its format, which is empty by default."""
    patterns = []
    for each in as_list(options.get(key)):
        own = Options(key, each if isinstance(each, dict) else {"field": each})
        patterns.append((own.text("field"), own.text("format", "").replace("use_field_mapping", "")))
        own.finish()
    return patterns


def _formats(mapping: Mapping, patterns: list[tuple[str, str]], *, is_doc_value: bool) -> dict[str, list[str]]:
    """Returns the formats of the selected fields. Doc values are returned once for each format."""
    found: dict[str, list[str]] = {}
    for pattern, own in dict.fromkeys(patterns):
        for name, field in _selected(mapping, pattern).items():
            if own and field.type.startswith("date"):
                check_format(own)
            elif own and is_doc_value and field.key[0] in "if" and field.type != "boolean":
                check_number_format(own)
            elif own:
                raise SearchError(ILLEGAL_ARGUMENT, f"Field [{name}] of type [{field.type}] doesn't support formats.")
            found[name] = [*found.get(name, ()), own] if is_doc_value else [own]
            if len(found[name]) > FORMATS_MAX:
                raise unsupported(f"more than {FORMATS_MAX} formats for the field [{name}]")
    return found


def with_returned_fields(page: Page, index: str, mapping: Mapping, options: Options) -> Page:
    """Returns `page` with the parts of the source and the fields that the options select."""
    source = options.get("_source", "stored_fields" not in options.unread)
    filters = Options(
        "_source", source if isinstance(source, dict) else {} if isinstance(source, bool) else {"includes": source}
    )
    includes, excludes = (filters.texts(key) + filters.texts(key + "s") for key in ("include", "exclude"))
    filters.finish()
    stored_patterns = options.texts("stored_fields")
    patterns = _field_patterns(options, "fields")
    docvalue_patterns = _field_patterns(options, "docvalue_fields")
    if len(check_patterns(includes + excludes + stored_patterns)) + len(patterns + docvalue_patterns) > PATTERNS_MAX:
        raise unsupported(f"a request with more than {PATTERNS_MAX} field patterns")
    if "max_docvalue_fields_search" in mapping.settings:
        limit = setting_limit(mapping.settings, "max_docvalue_fields_search")
        if len(docvalue_patterns) > limit:
            raise limit_exceeded("docvalue_fields", "max_docvalue_fields_search", limit, len(docvalue_patterns))
    if patterns and not mapping.has_source:
        reason = (
            f"Unable to retrieve the requested [fields] since _source is disabled in the mappings for index [{index}]"
        )
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    fields = _formats(mapping, patterns, is_doc_value=False)
    doc_values = _formats(mapping, docvalue_patterns, is_doc_value=True)
    doc_values |= {name: [] for name, _ in docvalue_patterns if name in METADATA_DOC_VALUES}
    stored = {name for each in stored_patterns for name, field in _selected(mapping, each).items() if field.is_stored}
    return replace(
        page,
        source=source is not False or "_source" in stored_patterns,
        includes=includes,
        excludes=excludes,
        fields=sorted({*fields, *stored, *doc_values}),
        stored_fields=sorted(stored.difference(fields, doc_values)),
        docvalue_fields=sorted(doc_values.keys() - fields),
        formats={name: formats for name, formats in (doc_values | fields).items() if any(formats)},
        ids="_none_" not in stored_patterns,
    )
