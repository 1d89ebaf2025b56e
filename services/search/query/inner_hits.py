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
from services.search.query.page import compile_page

INNER_HITS_MAX = 32
"""The limit on the requests for inner hits of one hit. Each is a search for each hit."""
_COLLAPSIBLE = ("keyword", *INTEGER_BITS, "double", "float", "half_float", "scaled_float")


def _check_names(requests: list[InnerHits]) -> list[InnerHits]:
    names = [each.name for each in requests]
    if len(names) > INNER_HITS_MAX:
        raise unsupported(f"a search with more than {INNER_HITS_MAX} requests for [inner_hits]")
    if repeated := [name for name in names if names.count(name) > 1]:
        raise SearchError(ILLEGAL_ARGUMENT, f"[inner_hits] already contains an entry for key [{repeated[0]}]")
    return requests


def nested_inner_hits(compiler: QueryCompiler, requests: list[InnerHitsRequest], scope: str = "") -> list[InnerHits]:
    """Returns the inner hits of the documents at the nested path `scope`."""
    compiled = []
    limit = setting_limit(compiler.mapping.settings, "max_inner_result_window")
    for request in requests:
        options = Options("inner_hits", request.body)
        name = options.text("name", request.path)
        page = compile_page(compiler, options, request.query, 3, 2**32, request.path)
        options.flag("ignore_unmapped")
        options.finish()
        if page.start + page.size > limit:
            reason = f"Inner result window is too large, the inner hit definition's [{name}]'s from + size must be "
            reason += f"less than or equal to: [{limit}] but was [{page.start + page.size}]. This limit can be set by "
            raise SearchError(ILLEGAL_ARGUMENT, reason + "changing the [index.max_inner_result_window] index setting.")
        children = nested_inner_hits(compiler, request.children, request.path)
        page = replace(page, named=request.named, inner_hits=children)
        compiled.append(InnerHits(name, page, request.query, request.link))
    return _check_names(compiled)


def with_collapse(page: Page, compiler: QueryCompiler, body: Any, query: Query, *, is_inner: bool = False) -> Page:
    """Returns `page` with the collapsing that `body` describes. The hits also return the field's value."""
    options = Options("collapse", body, "x_content_parse_exception")
    if (field := compiler.mapping.field(name := options.text("field"))) is None:
        raise SearchError(ILLEGAL_ARGUMENT, f"no mapping found for `{name}` in order to collapse on")
    if field.type not in _COLLAPSIBLE or name == "_id":
        reason = f"unknown type for collapse field `{name}`, only keywords and numbers are accepted"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if page.after is not None and [key.key for key in page.sort] != [field.key]:
        reason = "cannot use `collapse` in conjunction with `search_after` unless only the collapse field is sorted"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    requests = []
    if not is_inner:
        for each in as_list(options.get("inner_hits"))[: INNER_HITS_MAX + 1]:
            own = Options("inner_hits", each)
            inner = replace(compile_page(compiler, own, query, 3, compiler.mapping.window), named=page.named)
            if (second := own.get("collapse")) is not None:
                inner = with_collapse(inner, compiler, second, query, is_inner=True)
            requests.append(InnerHits(own.text("name"), inner))
            own.flag("ignore_unmapped")
            own.finish()
    options.finish("max_concurrent_group_searches")
    if name not in page.fields:
        page = replace(page, fields=[*page.fields, name], docvalue_fields=[*page.docvalue_fields, name])
    return replace(page, collapse=Collapse(field.key, _check_names(requests)))
