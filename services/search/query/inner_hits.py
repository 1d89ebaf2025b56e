"""Compiles `collapse`, and the `inner_hits` of collapsed groups and of `nested` queries."""

from typing import Any

from msgspec.structs import replace

from services.search.engine.query import Query
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.fields import INTEGER_BITS
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list
from services.search.plan import Collapse, InnerHits, Page
from services.search.query.dsl import InnerHitsRequest, QueryCompiler
from services.search.query.limits import LONG_MAX
from services.search.query.page import compile_page

INNER_HITS_MAX = 32
"""The limit on the requests for inner hits of one hit. Each is a search for each hit."""
_DEFAULT_SIZE = 3
_COLLAPSIBLE_TYPES = ("keyword", *INTEGER_BITS, "double", "float", "half_float", "scaled_float")


def nested_inner_hits(compiler: QueryCompiler, requests: list[InnerHitsRequest]) -> list[InnerHits]:
    """Compiles the requests for inner hits of the `nested` queries at one level."""
    _check_count(len(requests))
    compiled = []
    window_max = setting_limit(compiler.mapping.settings, "max_inner_result_window")
    for request in requests:
        options = Options("inner_hits", request.body)
        name = options.text("name", request.path)
        # The window is checked below, because it has another error than that of the outer hits.
        page = compile_page(compiler, options, request.query, _DEFAULT_SIZE, LONG_MAX, request.path)
        options.flag("ignore_unmapped")
        options.finish()
        window = page.start + page.size
        if window > window_max:
            reason = (
                f"Inner result window is too large, the inner hit definition's [{name}]'s from + size must be "
                f"less than or equal to: [{window_max}] but was [{window}]. This limit can be set by "
                "changing the [index.max_inner_result_window] index setting."
            )
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        page = replace(page, named=request.named, inner_hits=nested_inner_hits(compiler, request.children))
        compiled.append(InnerHits(name, page, request.query, request.link))
    _check_names(compiled)
    return compiled


def with_collapse(page: Page, compiler: QueryCompiler, body: Any, query: Query, *, is_inner: bool = False) -> Page:
    """Returns `page` with the collapsing that `body` describes. The hits also return the field's value.

    The inner hits of a group can be collapsed again, with `is_inner`. They have no further inner hits.
    """
    options = Options("collapse", body, "x_content_parse_exception")
    name = options.text("field")
    if (field := compiler.mapping.field(name)) is None:
        raise SearchError(ILLEGAL_ARGUMENT, f"no mapping found for `{name}` in order to collapse on")
    if field.type not in _COLLAPSIBLE_TYPES or name == "_id":
        reason = f"unknown type for collapse field `{name}`, only keywords and numbers are accepted"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if page.after is not None and [key.key for key in page.sort] != [field.key]:
        reason = "cannot use `collapse` in conjunction with `search_after` unless only the collapse field is sorted"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    requests = []
    if not is_inner:
        bodies = as_list(options.get("inner_hits"))
        _check_count(len(bodies))
        requests = [_group_hits(compiler, request, query, page.named) for request in bodies]
    options.finish("max_concurrent_group_searches")
    _check_names(requests)
    if name not in page.fields:
        page = replace(page, fields=[*page.fields, name], docvalue_fields=[*page.docvalue_fields, name])
    return replace(page, collapse=Collapse(field.key, requests))


def _group_hits(compiler: QueryCompiler, body: Any, query: Query, named: dict[str, Query]) -> InnerHits:
    """Compiles one request for the inner hits of a collapsed group."""
    options = Options("inner_hits", body)
    page = compile_page(compiler, options, query, _DEFAULT_SIZE, compiler.mapping.window)
    page = replace(page, named=named)
    if (collapse := options.get("collapse")) is not None:
        page = with_collapse(page, compiler, collapse, query, is_inner=True)
    name = options.text("name")
    options.flag("ignore_unmapped")
    options.finish()
    return InnerHits(name, page)


def _check_count(count: int) -> None:
    if count > INNER_HITS_MAX:
        raise unsupported(f"a search with more than {INNER_HITS_MAX} requests for [inner_hits]")


def _check_names(requests: list[InnerHits]) -> None:
    names = [request.name for request in requests]
    for name in names:
        if names.count(name) > 1:
            raise SearchError(ILLEGAL_ARGUMENT, f"[inner_hits] already contains an entry for key [{name}]")
