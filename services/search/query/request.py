"""Compiles the body of a search request to a plan."""

from typing import Any

from msgspec.structs import replace

from services.search.aggregations.compiler import AggregationCompiler
from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.mapping import Mapping
from services.search.options import Options
from services.search.plan import Plan
from services.search.query.dsl import QueryCompiler, in_scope
from services.search.query.inner_hits import nested_inner_hits, with_collapse
from services.search.query.page import compile_page
from services.search.suggest.compiler import compile_suggesters


def check_scroll(body: Any, mapping: Mapping) -> None:
    """Raises SearchError if a scroll cannot page through the hits of a search."""
    options = Options("search", body)
    for key in ("collapse", "rescore"):
        if options.get(key):
            raise SearchError(ILLEGAL_ARGUMENT, f"cannot use `{key}` in a scroll context")
    if (size := options.integer("size", 0)) > mapping.window:
        reason = f"Batch size is too large, size must be less than or equal to: [{mapping.window}] but was [{size}]. "
        reason += "Scroll batch sizes cost as much memory as result windows so they are controlled by the "
        raise SearchError(ILLEGAL_ARGUMENT, reason + "[index.max_result_window] index level setting.")


def _total_max(options: Options) -> int | None:
    if isinstance(options.unread.get("track_total_hits"), bool):
        return 2**63 - 1 if options.flag("track_total_hits") else None
    if (limit := options.integer("track_total_hits", 10_000, -(2**31))) < -1:
        reason = f"[track_total_hits] parameter must be positive or equals to -1, got {limit}"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    return None if limit < 0 else limit


def compile_search(
    index: str, mapping: Mapping, body: Any, now_ms: int, alias_filter: Any = None, *, is_strict: bool = False
) -> Plan:
    """Returns the plan for one index. Raises SearchError if the request is invalid or not supported.

    `is_strict` is set if the hits will be deleted or rewritten. It rejects the options that a search ignores.
    """
    options, compiler = Options("search", body), QueryCompiler(mapping, now_ms, is_strict=is_strict)
    compiler.leaves.index = index
    filters = [in_scope("")] if mapping.has_nested else []
    if alias_filter is not None:
        filters.append(compiler.compile(alias_filter))
        compiler.named, compiler.inner_hits = {}, []
    only_suggests = body.get("suggest") and not any(map(body.get, ("query", "aggs", "aggregations")))
    compiler.main_query = own = compiler.compile(
        options.get("query", {"match_none" if only_suggests else "match_all": {}})
    )
    if (post_filter := options.get("post_filter")) is not None:
        post_filter = compiler.compile(post_filter)
    named, requests = compiler.named, compiler.inner_hits
    compiler.named, compiler.inner_hits = {}, []
    page = compile_page(compiler, options, own, 10, mapping.window)
    if named or requests:
        named_scores = options.flag("include_named_queries_score")
        page = replace(page, named=named, named_scores=named_scores, inner_hits=nested_inner_hits(compiler, requests))
        compiler.needs_marker = True
    plan = Plan(index, q.filtered(own, *filters), page, post_filter, [], _total_max(options))
    if options.unread:
        plan = _with_rare_options(plan, compiler, options, filters)
    return replace(plan, query=q.Marker(plan.query)) if compiler.needs_marker else plan


def _with_rare_options(plan: Plan, compiler: QueryCompiler, options: Options, filters: list[q.Query]) -> Plan:
    """Reads the aggregations and the options that most searches lack, and rejects all others."""
    query, page = plan.query, plan.page
    if (collapse := options.get("collapse")) is not None:
        if options.unread.get("rescore"):
            raise SearchError(ILLEGAL_ARGUMENT, "cannot use `collapse` in conjunction with `rescore`")
        page = with_collapse(page, compiler, collapse, compiler.main_query)
    if "min_score" in options.unread:
        query = q.MinScore(query, options.number("min_score", 0, -3.4e38, 3.4e38))
    suggesters = compile_suggesters(compiler.mapping, options.object("suggest"))
    compiler.needs_marker |= bool(page.collapse or suggesters)
    aggregations = AggregationCompiler(compiler, q.filtered(q.All(), *filters)).children(options, "", 0)
    options.choice("profile", ("false",), "false")
    options.choice("terminate_after", ("0",), "0")
    for key in ("ext", "indices_boost", "rescore", "runtime_mappings"):
        if not options.unread.get(key):
            options.get(key)
    options.finish("timeout", "stats", "include_named_queries_score")
    return replace(plan, query=query, page=page, aggregations=aggregations, suggesters=suggesters)
