"""Compiles the body of a search request to a plan."""

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from services.search.aggregations.compiler import AggregationCompiler
from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.limits import BOOST_MAX
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list
from services.search.plan import Plan
from services.search.query.combining import boosted
from services.search.query.dsl import QueryCompiler, in_scope
from services.search.query.inner_hits import nested_inner_hits, with_collapse
from services.search.query.knn import compile_top_level_knn
from services.search.query.limits import LONG_MAX
from services.search.query.page import compile_page
from services.search.query.scoring import compile_rescore
from services.search.suggest.compiler import compile_suggesters

_DEFAULT_SIZE = 10
_DEFAULT_TRACKED_HITS = 10_000
_COMMON_OPTIONS = frozenset(("aggregations", "aggs", "timeout"))
_IGNORED_IF_EMPTY = ("ext", "indices_boost", "min_score", "runtime_mappings")


def check_scroll(body: Any, mapping: Mapping) -> None:
    """Raises SearchError if a scroll cannot page through the hits of a search."""
    options = Options("search", body)
    for key in ("collapse", "rescore"):
        if options.get(key):
            raise SearchError(ILLEGAL_ARGUMENT, f"cannot use `{key}` in a scroll context")
    size = options.integer("size", 0)
    if size > mapping.window:
        reason = (
            f"Batch size is too large, size must be less than or equal to: [{mapping.window}] but was [{size}]. "
            "Scroll batch sizes cost as much memory as result windows so they are controlled by the "
            "[index.max_result_window] index level setting."
        )
        raise SearchError(ILLEGAL_ARGUMENT, reason)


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
) -> Plan:
    """Returns the plan for one index. Raises SearchError if the request is invalid or not supported.

    `is_strict` is set if the hits will be deleted. It rejects a query that the search would widen by ignoring a part.
    `whole_source` includes the fields that the mapping excludes from `_source`.
    `aliases` are the further names that a query on `_index` matches. `boost` multiplies the scores.
    """
    options = Options("search", body)
    compiler = QueryCompiler(mapping, now_ms, is_strict=is_strict)
    compiler.primary_term = primary_term
    compiler.leaves.index = index
    compiler.leaves.aliases = aliases
    compiler.leaves.allows_expensive = allows_expensive

    alias_filters = []
    if alias_filter is not None:
        alias_filters.append(compiler.compile(alias_filter))
        compiler.named.clear()
        compiler.inner_hits.clear()
    query = _main_query(compiler, options, alias_filter)
    if boost != 1:
        query = boosted(query, min(boost, BOOST_MAX))
    compiler.main_query = query
    post_filter = None
    if (post_filter_body := options.get("post_filter")) is not None:
        post_filter = compiler.compile(post_filter_body)

    # Hits report only the names and the inner hits of these two queries, not those in sorts or highlights.
    named = compiler.named
    inner_hits = compiler.inner_hits
    compiler.named = {}
    compiler.inner_hits = []
    page = compile_page(compiler, options, query, _DEFAULT_SIZE, mapping.window)
    if whole_source:
        page = replace(page, whole_source=True)
    if named or inner_hits:
        named_scores = options.flag("include_named_queries_score")
        page = replace(page, named=named, named_scores=named_scores, inner_hits=nested_inner_hits(compiler, inner_hits))

    root_filters = [in_scope("")] if mapping.has_nested else []
    if root_filters and _matches_only_roots(mapping, query):
        # Without the exclusion of nested documents, the index can count from its dictionary and skip low scores.
        query = q.filtered(query, *alias_filters)
    else:
        query = q.filtered(query, *root_filters, *alias_filters)
    plan = Plan(index, query, page, post_filter, total_max=_tracked_hits(options))
    if options.unread:
        visible_documents = q.filtered(q.All(), *root_filters, *alias_filters)
        plan = _with_remaining_options(plan, compiler, options, visible_documents)
    return plan


def _main_query(compiler: QueryCompiler, options: Options, alias_filter: Any) -> q.Query:
    """Compiles `query` and Elasticsearch's `knn`. A request that has only suggesters matches nothing."""
    body = options.get("query")
    if knn := options.get("knn"):
        nearest = _top_level_knn(compiler, options, knn, alias_filter)
        if body is None:
            return nearest
        return q.any_of([compiler.compile(body), nearest])
    if body is not None:
        return compiler.compile(body)
    has_aggregations = options.unread.get("aggs") or options.unread.get("aggregations")
    if options.unread.get("suggest") and not has_aggregations:
        return q.NOTHING
    return q.All()


def _top_level_knn(compiler: QueryCompiler, options: Options, body: Any, alias_filter: Any) -> q.Query:
    searches = as_list(body)
    if alias_filter is not None:  # Documents outside the alias must not count toward `k`.
        searches = [_with_filter(search, alias_filter) for search in searches]
    size = Options("search", options.unread).integer("size", _DEFAULT_SIZE)  # The copy leaves `size` unread.
    return compile_top_level_knn(compiler.leaves, searches, compiler.compile, size)


def _with_filter(knn_search: Any, condition: Any) -> dict[str, Any]:
    options = Options("knn", knn_search)
    filters = [*as_list(options.get("filter")), condition]
    return options.unread | {"filter": filters}


def _tracked_hits(options: Options) -> int | None:
    """Returns the highest total that the response reports exactly, or None if it has no total."""
    if "track_total_hits" not in options.unread:
        return _DEFAULT_TRACKED_HITS
    if isinstance(options.unread["track_total_hits"], bool):
        return LONG_MAX if options.flag("track_total_hits") else None
    limit = options.integer("track_total_hits", _DEFAULT_TRACKED_HITS, -(2**31))
    if limit < -1:
        reason = f"[track_total_hits] parameter must be positive or equals to -1, got {limit}"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    return None if limit == -1 else limit


def _matches_only_roots(mapping: Mapping, query: q.Query) -> bool:
    """Returns whether a query requires a value of a field that no nested document has."""
    match query:
        case q.Term() | q.Terms() | q.Phrase() | q.Range() | q.Wildcard() | q.Fuzzy():
            field = mapping.fields.get(field_kinds.name_of(query.field))
            if field is None or field.key != query.field:
                return False
            return not field.scope and not field.name.startswith("_")
        case q.Bool():
            if any(_matches_only_roots(mapping, clause) for clause in query.must + query.filter):
                return True
            return query.minimum > 0 and all(_matches_only_roots(mapping, clause) for clause in query.should)
        case q.DisMax():
            return all(_matches_only_roots(mapping, clause) for clause in query.queries)
        case q.Boost() | q.BestFuzzy():
            return _matches_only_roots(mapping, query.query)
    return False


def _with_remaining_options(plan: Plan, compiler: QueryCompiler, options: Options, visible_documents: q.Query) -> Plan:
    """Reads the aggregations and all other options. Raises SearchError for an unknown one."""
    if not _COMMON_OPTIONS.issuperset(options.unread):
        plan = _with_rare_options(plan, compiler, options)
    aggregations = AggregationCompiler(compiler, visible_documents).children(options, "", 0)
    options.finish("timeout", "stats", "include_named_queries_score")
    return replace(plan, aggregations=aggregations)


def _with_rare_options(plan: Plan, compiler: QueryCompiler, options: Options) -> Plan:
    """Reads the options that most searches lack."""
    query = plan.query
    page = plan.page
    rescore = options.get("rescore")
    if (collapse := options.get("collapse")) is not None:
        if rescore:
            raise SearchError(ILLEGAL_ARGUMENT, "cannot use `collapse` in conjunction with `rescore`")
        page = with_collapse(page, compiler, collapse, compiler.main_query)
    if rescore:
        if page.sort:
            raise SearchError(ILLEGAL_ARGUMENT, "Cannot use [sort] option in conjunction with [rescore].")
        window_max = setting_limit(compiler.mapping.settings, "max_rescore_window")
        page = replace(page, rescore=compile_rescore(rescore, compiler.compile, window_max))
    if options.has("min_score"):
        query = q.MinScore(query, options.number("min_score", 0, -q.SCORE_MAX, q.SCORE_MAX))
    suggesters = compile_suggesters(compiler.mapping, options.object("suggest"))
    options.choice("profile", ("false",), "false")
    options.choice("terminate_after", ("0",), "0")
    # Reading an empty option accepts it. One that has a value stays unread, so the caller rejects it.
    for key in _IGNORED_IF_EMPTY:
        if not options.unread.get(key):
            options.get(key)
    return replace(plan, query=query, page=page, suggesters=suggesters)
