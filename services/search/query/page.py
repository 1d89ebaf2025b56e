"""Compiles the options that select and shape hits: sorting, paging, source filtering and highlighting."""

from functools import cache
from typing import Any

from services.search.engine.query import NOTHING, Query
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.dates import check_format
from services.search.mapping.fields import NODE, Field
from services.search.mapping.mapping import Mapping
from services.search.number_format import check_number_format
from services.search.options import Options, as_list, as_text
from services.search.plan import SCORE, Highlight, Page, SortKey
from services.search.query.dsl import QueryCompiler
from services.search.query.highlights import ANY_FIELD, clauses_by_field
from services.search.query.leaves import LONG_MAX

SORT_KEYS_MAX = 16
PATTERNS_MAX = 1024
FORMATS_MAX = 16
HIGHLIGHT_BYTES_MAX = 16 << 20
"""The limit on the encoded clauses of all highlighted fields."""
_HIGHLIGHT_HINTS = ("boundary_chars", "boundary_max_scan", "boundary_scanner_locale", "force_source", "phrase_limit")
_HIT_OPTIONS = frozenset((
    "_source", "docvalue_fields", "fields", "highlight", "search_after", "seq_no_primary_term", "sort", "stored_fields",
    "track_scores", "version",
))  # fmt: skip


def missing_sort_value(key: SortKey) -> Any:
    """Returns the sort value that a response shows for a document without a value."""
    highest = key.descending == key.missing_first
    if key.key[0] == "f":
        return "Infinity" if highest else "-Infinity"
    limit = LONG_MAX if key.type in ("long", "date") else 2**31 - 1
    return None if key.key[0] != "i" else limit if highest else -limit - 1


def field_value(field: Field, value: Any) -> Any:
    """Converts a value in a request to the indexed form. A number is accepted for every date format."""
    if field.key[0] == "i" and type(value) is int and abs(value) <= LONG_MAX:
        return value
    try:
        return field.convert(value)
    except ValueError as error:
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse a value of field [{field.name}]: {error}") from None


def check_doc_values(field: Field) -> None:
    """Raises SearchError if a field cannot be used for sorting and aggregations."""
    if field.key[0] in "t-":
        reason = (
            "Text fields are not optimised for operations that require per-document field data like aggregations and "
            f"sorting. Please use a keyword field instead of [{field.name}] of type [{field.type}]."
        )
        raise SearchError(ILLEGAL_ARGUMENT, reason)


def _sort_key(mapping: Mapping, name: str, body: Any) -> SortKey:
    options = Options("sort", body if isinstance(body, dict) else {"order": body})
    descending = options.choice("order", ("asc", "desc"), "desc" if name == SCORE else "asc") == "desc"
    mode = options.choice("mode", ("min", "max", "sum", "avg"), "max" if descending else "min")
    missing, unmapped_type = options.get("missing", "_last"), options.text("unmapped_type", "")
    options.finish()
    if name in (SCORE, "_doc"):
        return SortKey(SCORE if name == SCORE else NODE, "long", descending)
    if (field := mapping.field(name)) is None:
        if not unmapped_type:
            raise SearchError(QUERY_SHARD, f"No mapping found for [{name}] in order to sort on")
        field = Mapping({}, {"properties": {name: {"type": unmapped_type}}}).field(name) or Field(name, "text", "t:")
    check_doc_values(field)
    if field.key[0] == "k" and mode in ("sum", "avg"):
        raise unsupported(f"the sort mode [{mode}] on the field [{name}]")
    substitute = None if missing in ("_first", "_last") else field_value(field, missing)
    return SortKey(field.key, field.type, descending, mode, missing == "_first", substitute)


def _after(mapping: Mapping, sort: list[SortKey], values: list[Any]) -> list[Any]:
    if len(values) != len(sort) or not sort:
        raise SearchError(ILLEGAL_ARGUMENT, f"search_after has {len(values)} value(s) but sort has {len(sort)}.")
    after = []
    for key, value in zip(sort, values, strict=True):
        if key.key in (SCORE, NODE):
            after.append(field_value(Field("", "double", "f:") if key.key == SCORE else Field("", "long", NODE), value))
        else:
            field = mapping.field(key.key[2:]) or Field(key.key[2:], key.type, key.key)
            after.append(None if value in (None, missing_sort_value(key)) else field_value(field, value))
    return after


def _highlights(compiler: QueryCompiler, body: dict[str, Any], query: Query) -> list[Highlight]:
    found, sizes = {}, {}
    main_clauses = cache(lambda any_field: clauses_by_field(query, any_field=any_field))
    entries = [item for each in as_list(body.pop("fields", None)) for item in Options("fields", each).unread.items()]
    for pattern, own in entries[:PATTERNS_MAX]:
        options = Options("highlight", body | Options("highlight", own).unread)
        own_query = options.get("highlight_query")
        any_field = not options.flag("require_field_match", True)
        if own_query is None:
            clauses = main_clauses(any_field)
        else:
            clauses = clauses_by_field(compiler.compile(own_query), any_field=any_field)
        settings = (
            any_field,
            [*options.texts("pre_tags"), "<em>"][0][:256],
            [*options.texts("post_tags"), "</em>"][0][:256],
            options.integer("fragment_size", 100),
            options.integer("number_of_fragments", 5),
            options.integer("no_match_size", 0),
            options.choice("encoder", ("default", "html"), "default") == "html",
        )
        options.finish("type", "order", "boundary_scanner", "fragmenter", "max_analyzer_offset", *_HIGHLIGHT_HINTS)
        for field in compiler.mapping.matching(pattern):
            if field.type in ("text", "keyword"):
                own_clauses, sizes[field.name] = clauses.get(ANY_FIELD if any_field else field.key, (NOTHING, 0))
                found[field.name] = Highlight(field.name, own_clauses, *settings)
    compiler.highlight_bytes += sum(sizes.values())
    if compiler.highlight_bytes > HIGHLIGHT_BYTES_MAX:
        raise unsupported(
            f"highlighting with more than {HIGHLIGHT_BYTES_MAX >> 20} MiB of terms for all fields together"
        )
    return list(found.values())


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
        for name in _field_names(mapping, [pattern]):
            field = mapping.fields[name]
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


def _field_names(mapping: Mapping, patterns: list[str]) -> set[str]:
    """Returns the names of the mapped fields that the patterns select. Metadata fields are not among them."""
    own = {pattern for pattern in patterns if "*" in pattern or pattern in mapping.fields}
    return {field.name for pattern in own for field in mapping.matching(pattern)}


def compile_page(compiler: QueryCompiler, options: Options, query: Query, size: int, window: int) -> Page:
    """Reads the options of a search request or a `top_hits` aggregation that concern its hits."""
    mapping = compiler.mapping
    options.choice("explain", ("false",), "false")
    if options.get("script_fields"):
        raise unsupported("[script_fields], which requires Painless scripts,")
    start, size = options.integer("from", 0), options.integer("size", size)
    if start + size > window:
        reason = f"Result window is too large, from + size must be at most [{window}] but was [{start + size}]"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if _HIT_OPTIONS.isdisjoint(options.unread):
        return Page(start, size)
    criteria = (each if isinstance(each, dict) else {as_text(each): None} for each in as_list(options.get("sort")))
    entries = [item for each in criteria for item in each.items()]
    if len(entries) > SORT_KEYS_MAX:
        raise unsupported(f"a sort with more than {SORT_KEYS_MAX} keys")
    sort = [_sort_key(mapping, name, body) for name, body in entries]
    after = options.get("search_after")
    if after is not None and start:
        raise SearchError(ILLEGAL_ARGUMENT, "`from` parameter must be set to 0 when `search_after` is used.")
    if after is None and sort == [SortKey(SCORE, "long", True)]:
        sort = []
    source = options.get("_source", "stored_fields" not in options.unread)
    filters = Options(
        "_source", source if isinstance(source, dict) else {} if isinstance(source, bool) else {"includes": source}
    )
    includes, excludes = (filters.texts(key) + filters.texts(key + "s") for key in ("include", "exclude"))
    filters.finish()
    stored_patterns = options.texts("stored_fields")
    patterns, docvalue_patterns = _field_patterns(options, "fields"), _field_patterns(options, "docvalue_fields")
    if sum(map(len, (includes, excludes, stored_patterns, patterns, docvalue_patterns))) > PATTERNS_MAX:
        raise unsupported(f"a request with more than {PATTERNS_MAX} field patterns")
    fields = _formats(mapping, patterns, is_doc_value=False)
    docvalue_fields = _formats(mapping, docvalue_patterns, is_doc_value=True)
    stored_fields = {name for name in _field_names(mapping, stored_patterns) if mapping.fields[name].is_stored}
    return Page(
        start,
        size,
        sort,
        None if after is None else _after(mapping, sort, as_list(after)),
        source is not False or "_source" in stored_patterns,
        includes,
        excludes,
        sorted({*fields, *stored_fields, *docvalue_fields}),
        _highlights(compiler, options.object("highlight"), query),
        options.flag("version"),
        options.flag("seq_no_primary_term"),
        options.flag("track_scores") or not sort or any(key.key == SCORE for key in sort),
        sorted(stored_fields.difference(fields, docvalue_fields)),
        sorted(docvalue_fields.keys() - fields),
        {name: formats for name, formats in (docvalue_fields | fields).items() if any(formats)},
    )
