"""Compiles the body of a search request to a plan."""

from typing import Any

from services.search.aggregations.compiler import AggregationCompiler
from services.search.engine import query as q
from services.search.mapping.mapping import Mapping
from services.search.options import Options
from services.search.plan import Plan
from services.search.query.dsl import QueryCompiler, in_scope
from services.search.query.page import compile_page


def compile_search(
    index: str, mapping: Mapping, body: Any, now_ms: int, alias_filter: Any = None, *, is_strict: bool = False
) -> Plan:
    """Returns the plan for one index. Raises SearchError if the request is invalid or not supported.

    `is_strict` is set if the hits will be deleted or rewritten. It rejects the options that a search ignores.
    """
    options, compiler = Options("search", body), QueryCompiler(mapping, now_ms, is_strict=is_strict)
    filters = [in_scope("")] if mapping.has_nested else []
    if alias_filter is not None:
        filters.append(compiler.compile(alias_filter))
    own = compiler.compile(options.get("query", {"match_all": {}}))
    post_filter = options.get("post_filter")
    total_max: int | None
    if isinstance(options.unread.get("track_total_hits"), bool):
        total_max = 2**63 - 1 if options.flag("track_total_hits") else None
    else:
        total_max = options.integer("track_total_hits", 10_000, -1)
        total_max = None if total_max < 0 else total_max
    plan = Plan(
        index,
        q.filtered(own, *filters),
        compile_page(compiler, options, own, 10, mapping.window),
        None if post_filter is None else compiler.compile(post_filter),
        AggregationCompiler(compiler, q.filtered(q.All(), *filters)).children(options, "", 0) if options.unread else [],
        total_max,
    )
    if options.unread:
        options.choice("profile", ("false",), "false")
        options.choice("terminate_after", ("0",), "0")
        for key in ("ext", "indices_boost", "rescore", "runtime_mappings", "suggest"):
            if not options.unread.get(key):
                options.get(key)
        options.finish("timeout", "stats")
    return plan
