"""Compiles the options that select and shape hits: sorting, paging, and the contents of a hit."""

from typing import Any

from services.search.engine.query import NOTHING, Query
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list
from services.search.plan import SCORE, Page, SortKey
from services.search.query.dsl import QueryCompiler
from services.search.query.highlights import compile_highlights
from services.search.query.returned_fields import PATTERNS_MAX, limit_exceeded, with_returned_fields
from services.search.query.sort import check_doc_values, compile_after, compile_sort, field_value

__all__ = ["PATTERNS_MAX", "check_doc_values", "compile_page", "field_value"]

_HIT_OPTIONS = frozenset((
    "_source", "docvalue_fields", "explain", "fields", "highlight", "script_fields", "search_after",
    "seq_no_primary_term", "sort", "stored_fields", "track_scores", "version",
))  # fmt: skip
_DEFAULT_SORT = [SortKey(SCORE, "long", descending=True)]


def compile_page(
    compiler: QueryCompiler, options: Options, query: Query, size: int, window: int, scope: str = ""
) -> Page:
    """Reads the options of a search, of `top_hits` or of `inner_hits` that concern its hits.

    `query` is highlighted. If it is `NOTHING`, the request's query is. `size` is the default number of hits, and
    `window` the limit on `from + size`. `scope` is the nested path of the hits.
    """
    start = options.integer("from", 0, -(2**31))
    if start < 0:
        raise SearchError(ILLEGAL_ARGUMENT, f"[from] parameter cannot be negative, found [{start}]")
    size = options.integer("size", size)
    if start + size > window:
        reason = (
            f"Result window is too large, from + size must be less than or equal to: [{window}] but was "
            f"[{start + size}]. See the scroll api for a more efficient way to request large data sets."
        )
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if _HIT_OPTIONS.isdisjoint(options.unread):
        return Page(start, size)

    _reject_script_fields(compiler.mapping, options.object("script_fields"))
    sort = compile_sort(compiler, options.get("sort"), scope)
    after = None
    if (after_values := options.get("search_after")) is not None:
        if start:
            raise SearchError(ILLEGAL_ARGUMENT, "`from` parameter must be set to 0 when `search_after` is used.")
        after = compile_after(compiler.mapping, sort, as_list(after_values))
    elif sort == _DEFAULT_SORT:
        sort = []
    explain = options.flag("explain")
    highlighted_query = compiler.main_query if query is NOTHING else query
    highlights = compile_highlights(compiler, options.object("highlight"), highlighted_query)
    version = options.flag("version")
    seq_no = options.flag("seq_no_primary_term")
    is_sorted_by_score = not sort or any(key.key == SCORE for key in sort)
    page = Page(
        start,
        size,
        sort,
        after,
        highlights=highlights,
        version=version,
        seq_no=seq_no,
        primary_term=compiler.primary_term if seq_no else 1,
        scores=options.flag("track_scores") or explain or is_sorted_by_score,
        explain=explain,
    )
    return with_returned_fields(page, compiler, options)


def _reject_script_fields(mapping: Mapping, scripts: dict[str, Any]) -> None:
    if not scripts:
        return
    limit = setting_limit(mapping.settings, "max_script_fields")
    if len(scripts) > limit:
        raise limit_exceeded("script_fields", "max_script_fields", limit, len(scripts))
    raise unsupported("[script_fields], which requires Painless scripts,")
