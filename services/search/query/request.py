"""Compiles the body of a search request to a plan."""

from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from msgspec.json import encode
from msgspec.structs import replace

from services.search.aggregations.compiler import AggregationCompiler
from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list
from services.search.plan import Plan
from services.search.query.dsl import QueryCompiler, in_scope
from services.search.query.inner_hits import nested_inner_hits, with_collapse
from services.search.query.knn import compile_top_level_knn
from services.search.query.leaves import BOOST_MAX, boosted
from services.search.query.page import compile_page
from services.search.query.scoring import compile_rescore
from services.search.result_size import decoded_size
from services.search.suggest.compiler import compile_suggesters

_COMMON_OPTIONS = frozenset(("aggregations", "aggs", "timeout"))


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


def _main_query(compiler: QueryCompiler, options: Options, alias_filter: Any) -> q.Query:
    """Compiles `query` and Elasticsearch's `knn`. A request that has only suggesters matches nothing."""
    query = options.get("query")
    knn = options.get("knn")
    if knn:
        if alias_filter is not None:  # Documents outside the alias must not count toward `k`.
            searches = (Options("knn", each).unread for each in as_list(knn))
            knn = [each | {"filter": [*as_list(each.get("filter")), alias_filter]} for each in searches]
        size = Options("search", options.unread).integer("size", 10)
        nearest = compile_top_level_knn(compiler.leaves, knn, compiler.compile, size)
        return nearest if query is None else q.any_of([compiler.compile(query), nearest])
    if query is not None:
        return compiler.compile(query)
    given = options.unread.get
    return q.NOTHING if given("suggest") and not (given("aggs") or given("aggregations")) else q.All()


def _matches_only_roots(mapping: Mapping, query: q.Query) -> bool:
    """Returns whether a query requires a value of a field that no nested document has."""
    is_root = partial(_matches_only_roots, mapping)
    match query:
        case q.Term() | q.Terms() | q.Phrase() | q.Range() | q.Wildcard() | q.Fuzzy():
            field = mapping.fields.get(query.field[2:])
            return field is not None and field.key == query.field and not field.scope and field.name[0] != "_"
        case q.Bool():
            return any(map(is_root, query.must + query.filter)) or (
                query.minimum > 0 and all(map(is_root, query.should))
            )
        case q.DisMax():
            return all(map(is_root, query.queries))
        case q.Boost() | q.BestFuzzy():
            return is_root(query.query)
    return False


def compile_search(
    index: str,
    mapping: Mapping,
    body: Any,
    now_ms: int,
    alias_filter: Any = None,
    *,
    is_strict: bool = False,
    whole_source: bool = False,
    aliases: Collection[str] = (),
    primary_term: int = 1,
    allows_expensive: bool = True,
    boost: float = 1,
    report_size: Callable[[int], None] | None = None,
) -> Plan:
    """Returns the plan for one index. Raises SearchError if the request is invalid or not supported.

    `is_strict` is set if the hits will be deleted. It rejects a query that the search would widen by ignoring a part.
    `whole_source` includes the fields that the mapping excludes from `_source`.
    `aliases` are the further names that a query on `_index` matches. `boost` multiplies the scores.
    `report_size` receives the estimated memory of the plan, without the values that it copies from the request.
    """
    options = Options("search", body)
    compiler = QueryCompiler(mapping, now_ms, is_strict=is_strict)
    compiler.primary_term = primary_term
    compiler.leaves.index = index
    compiler.leaves.aliases = aliases
    compiler.leaves.allows_expensive = allows_expensive
    filters = [in_scope("")] if mapping.has_nested else []
    if alias_filter is not None:
        filters.append(compiler.compile(alias_filter))
        compiler.named = {}
        compiler.inner_hits = []
    compiler.main_query = own = boosted(_main_query(compiler, options, alias_filter), min(boost, BOOST_MAX))
    if (post_filter := options.get("post_filter")) is not None:
        post_filter = compiler.compile(post_filter)
    named = compiler.named
    requests = compiler.inner_hits
    compiler.named = {}
    compiler.inner_hits = []
    page = compile_page(compiler, options, own, 10, mapping.window)
    if whole_source:
        page = replace(page, whole_source=True)
    if named or requests:
        named_scores = options.flag("include_named_queries_score")
        page = replace(page, named=named, named_scores=named_scores, inner_hits=nested_inner_hits(compiler, requests))
        compiler.needs_marker = True
    # Without the exclusion of nested documents, the index can count from its dictionary and skip low scores.
    skips_scope = mapping.has_nested and _matches_only_roots(mapping, own)
    plan = Plan(index, q.filtered(own, *filters[skips_scope:]), page, post_filter, [], _total_max(options))
    if options.unread:
        if not _COMMON_OPTIONS.issuperset(options.unread):
            plan = _with_rare_options(plan, compiler, options)
        aggregations = AggregationCompiler(compiler, q.filtered(q.All(), *filters)).children(options, "", 0)
        options.finish("timeout", "stats", "include_named_queries_score")
        plan = replace(plan, aggregations=aggregations)
    if report_size is not None:
        report_size(
            compiler.leaves.estimated_bytes()
            + compiler.highlight_bytes
            + compiler.option_bytes
            + compiler.wrapped_bytes
        )
    return replace(plan, query=q.Marker(plan.query)) if compiler.needs_marker else plan


def _with_rare_options(plan: Plan, compiler: QueryCompiler, options: Options) -> Plan:
    """Reads the options that most searches lack."""
    query = plan.query
    page = plan.page
    if (collapse := options.get("collapse")) is not None:
        if options.unread.get("rescore"):
            raise SearchError(ILLEGAL_ARGUMENT, "cannot use `collapse` in conjunction with `rescore`")
        page = with_collapse(page, compiler, collapse, compiler.main_query)
    if rescore := options.get("rescore"):
        if page.sort:
            raise SearchError(ILLEGAL_ARGUMENT, "Cannot use [sort] option in conjunction with [rescore].")
        window_max = setting_limit(compiler.mapping.settings, "max_rescore_window")
        page = replace(page, rescore=compile_rescore(rescore, compiler.compile, window_max))
    if options.unread.get("min_score") is not None:
        query = q.MinScore(query, options.number("min_score", 0, -3.4e38, 3.4e38))
    suggesters = compile_suggesters(compiler.mapping, options.object("suggest"))
    compiler.option_bytes += decoded_size(encode(suggesters))
    compiler.needs_marker |= bool(page.collapse or page.rescore or suggesters)
    options.choice("profile", ("false",), "false")
    options.choice("terminate_after", ("0",), "0")
    for key in ("ext", "indices_boost", "min_score", "runtime_mappings"):
        if not options.unread.get(key):
            options.get(key)
    return replace(plan, query=query, page=page, suggesters=suggesters)
