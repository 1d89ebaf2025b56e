"""Compiles the options that select and shape hits: sorting, paging, and the contents of a hit."""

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
from services.search.query.highlights import compile_highlights
from services.search.query.returned_fields import limit_exceeded, with_returned_fields
from services.search.mapping.settings import setting_limit
from services.search.query.leaves import LONG_MAX

SORT_KEYS_MAX = 16
_HIT_OPTIONS = frozenset((
    "_source", "docvalue_fields", "explain", "fields", "highlight", "script_fields", "search_after",
    "seq_no_primary_term", "sort", "stored_fields", "track_scores", "version",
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
    if name == "_script":
        raise unsupported("a [_script] sort, which requires a Painless script,")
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


def _reject_script_fields(mapping: Mapping, scripts: dict[str, Any]) -> None:
    if len(scripts) > (limit := setting_limit(mapping.settings, "max_script_fields")):
        raise limit_exceeded("script_fields", "max_script_fields", limit, len(scripts))
    if scripts:
        raise unsupported("[script_fields], which requires Painless scripts,")


def compile_page(compiler: QueryCompiler, options: Options, query: Query, size: int, window: int) -> Page:
    """Reads the options of a search, of `top_hits` or of `inner_hits` that concern its hits.

    `query` is highlighted. If it is `NOTHING`, the request's query is.
    """
    mapping = compiler.mapping
    if (start := options.integer("from", 0, -(2**31))) < 0:
        raise SearchError(ILLEGAL_ARGUMENT, f"[from] parameter cannot be negative, found [{start}]")
    if start + (size := options.integer("size", size)) > window:
        reason = f"Result window is too large, from + size must be less than or equal to: [{window}] but was "
        reason += f"[{start + size}]. See the scroll api for a more efficient way to request large data sets."
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if _HIT_OPTIONS.isdisjoint(options.unread):
        return Page(start, size)
    _reject_script_fields(mapping, options.object("script_fields"))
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
    explain = options.flag("explain")
    page = Page(
        start,
        size,
        sort,
        None if after is None else _after(mapping, sort, as_list(after)),
        highlights=compile_highlights(
            compiler, options.object("highlight"), compiler.main_query if query is NOTHING else query
        ),
        version=options.flag("version"),
        seq_no=options.flag("seq_no_primary_term"),
        scores=options.flag("track_scores") or explain or not sort or any(key.key == SCORE for key in sort),
        explain=explain,
        whole_source=compiler.leaves.is_strict,
    )
    page = with_returned_fields(page, compiler.leaves.index, mapping, options)
    compiler.needs_marker |= bool(explain or page.formats or not page.ids)
    return page
