"""Compiles the query DSL to the query tree of `services.search.engine.query`."""

from base64 import b64decode
from functools import partial
from typing import Any

from msgspec import Struct

from services.search.engine import query as q
from services.search.errors import PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import MARKS, NESTED_MARK, NODE, PARENT, ROOT
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list, decode_json, reject_duplicate_keys
from services.search.query.combining import best_of, boosted, constant_score, minimum_should_match, read_boost
from services.search.query.field_queries import FIELD_QUERIES, compile_terms, field_options
from services.search.query.geo import GEO_QUERIES, compile_geo
from services.search.query.intervals import SPAN_QUERIES, compile_intervals, compile_span
from services.search.query.leaves import Leaves
from services.search.query.limits import check_depth
from services.search.query.metadata import replace_metadata
from services.search.query.more_like_this import compile_more_like_this
from services.search.query.multi_match import compile_multi_match
from services.search.query.query_string import parse_query_string
from services.search.query.scoring import SCORING_QUERIES, compile_scoring
from services.search.query.simple_query_string import parse_simple_query_string
from services.search.query.strict import check_options
from services.search.result_size import REQUEST_BYTES_MAX, too_large


def in_scope(path: str) -> q.Query:
    """Returns the query for the nested documents at `path`, or for the root documents if `path` is empty."""
    if path:
        return q.Terms(MARKS, [f"path:{path}"])
    return q.negated(q.Terms(MARKS, [NESTED_MARK]))


def is_nested_path(mapping: Mapping, path: str) -> bool:
    """Returns whether a path is that of an object with the type `nested`."""
    return path in mapping.objects and mapping.objects[path].is_nested


def unknown_nested_path(path: str) -> SearchError:
    """Returns the error for a path that has no nested documents."""
    return SearchError(QUERY_SHARD, f"[nested] failed to find nested object under path [{path}]")


def _unwrap(encoded: str) -> Any:
    """Returns the query in the Base64 text of a `wrapper` query."""
    try:
        data = b64decode("".join(encoded.split()), validate=True)
    except ValueError:
        raise SearchError(PARSING, "[wrapper] option [query] must be Base64 text") from None
    body = decode_json(data)
    reject_duplicate_keys(data, body)
    return body


class InnerHitsRequest(Struct, frozen=True):
    """The option `inner_hits` of a `nested` query."""

    path: str
    query: q.Query
    """Selects and scores the nested documents at `path`."""
    link: str
    """The field of those documents that holds the `NODE` of the enclosing hit."""
    body: dict[str, Any]
    """The options, which have not been validated."""
    named: dict[str, q.Query]
    """The named queries within `query`."""
    children: "list[InnerHitsRequest]"


class QueryCompiler:
    """Compiles the queries of one request. `scope` is the nested path whose documents a query selects."""

    def __init__(self, mapping: Mapping, now_ms: int, *, is_strict: bool = False) -> None:
        self.mapping = mapping
        self.leaves = Leaves(mapping, now_ms, is_strict=is_strict)
        self.named: dict[str, q.Query] = {}
        """The queries with a `_name` so far."""
        self.inner_hits: list[InnerHitsRequest] = []
        """The outermost requests for inner hits so far."""
        self.main_query: q.Query = q.NOTHING
        """The request's query, which `top_hits` highlights."""
        self.primary_term = 1
        self._nested_depth = 0
        self._field_bytes = 0

    def compile(self, body: Any, scope: str = "", depth: int = 0) -> q.Query:
        """Compiles one query. Raises SearchError if it is invalid or not supported."""
        check_depth(depth)
        leaves = self.leaves
        kind, arguments = Options("query", body).only_entry()
        options = Options(kind, arguments)
        field_name = None
        if kind in FIELD_QUERIES or kind == "intervals":
            field_name, field_body = options.only_entry()
            options = field_options(kind, field_body)
        query_name = options.text("_name", "")
        if leaves.is_strict:
            check_options(kind, options.unread)

        if field_name is None:
            if kind != "bool":  # Only its clauses count.
                leaves.count_clauses()
            query = self._compile_by_kind(options, scope, depth + 1)
        elif kind == "intervals":
            query = compile_intervals(leaves, field_name, options)
        elif (field := leaves.field(field_name)) is not None:
            query = FIELD_QUERIES[kind](leaves, field, options)
        else:
            leaves.count_clauses()
            return q.NOTHING

        if leaves.uses_metadata:
            query = replace_metadata(query, (leaves.index, *leaves.aliases))
            leaves.uses_metadata = False
        if options.unread:
            query = boosted(query, read_boost(options))
            options.finish("rewrite")
        if query_name:
            self.named[query_name] = query
        return query

    def link(self, path: str, scope: str) -> str:
        """Returns the field of the nested documents at `path` that identifies their ancestor in `scope`."""
        if not scope:
            return ROOT
        parent_path = path.rpartition(".")[0]
        if self.mapping.objects[parent_path].scope != scope:
            raise unsupported(f"the nested path [{path}], which is not a direct child of [{scope}],")
        return PARENT

    def count_field_bytes(self, size: int) -> None:
        """Counts highlighted or returned fields toward the request's memory. A short pattern can select very many."""
        self._field_bytes += size
        if self._field_bytes > REQUEST_BYTES_MAX:
            raise too_large("highlighted and returned fields", REQUEST_BYTES_MAX, 400)

    def _compile_by_kind(self, options: Options, scope: str, depth: int) -> q.Query:
        """Compiles a query whose options are not enclosed in the name of a field."""
        leaves = self.leaves
        kind = options.name
        match kind:
            case "bool":
                return self._bool(options, scope, depth)
            case "match_all":
                return q.All()
            case "match_none":
                return q.NOTHING
            case "dis_max":
                queries = self._clauses(options.get("queries"), scope, depth)
                return best_of(list(queries), options.number("tie_breaker", 0, 0, 1))
            case "constant_score":
                return constant_score(self.compile(options.required("filter"), scope, depth))
            case "ids":
                [id_field] = self.mapping.matching("_id")
                return leaves.terms(id_field, options.texts("values"))
            case "exists":
                return leaves.exists(options.text("field"))
            case "terms":
                return compile_terms(leaves, options)
            case "multi_match":
                return compile_multi_match(leaves, options)
            case "query_string":
                return parse_query_string(leaves, options)
            case "simple_query_string":
                return parse_simple_query_string(leaves, options)
            case "more_like_this":
                return compile_more_like_this(leaves, options)
            case "nested":
                return self._nested(options, scope, depth)
            case "wrapper":
                return self.compile(_unwrap(options.text("query")), scope, depth)
            case "script":
                raise SearchError(PARSING, "cannot execute a [script] query: Painless scripts are not supported")
        if kind in SPAN_QUERIES:
            return compile_span(leaves, options)
        if kind in GEO_QUERIES:
            return compile_geo(self.mapping, kind, options)
        if kind in SCORING_QUERIES:
            return compile_scoring(leaves, kind, options, partial(self.compile, scope=scope, depth=depth))
        raise unsupported(f"the query [{kind}]", PARSING)

    def _clauses(self, bodies: Any, scope: str, depth: int) -> tuple[q.Query, ...]:
        """Compiles an option that is absent, one query or a list of queries."""
        if bodies is None:
            return ()
        return tuple(self.compile(body, scope, depth) for body in as_list(bodies))

    def _bool(self, options: Options, scope: str, depth: int) -> q.Query:
        must = self._clauses(options.get("must"), scope, depth)
        filters = self._clauses(options.get("filter"), scope, depth)
        should = self._clauses(options.get("should"), scope, depth)
        request_count = len(self.inner_hits)
        with self.leaves.negation():
            must_not = self._clauses(options.get("must_not"), scope, depth)
            must_not += self._clauses(options.get("mustNot"), scope, depth)
        del self.inner_hits[request_count:]  # A negated clause has no inner hits.
        minimum = minimum_should_match(options.text("minimum_should_match", "0"), len(should))
        adjusts_negation = options.flag("adjust_pure_negative", True)

        if must or filters:
            return q.Bool(must, filters, should, must_not, minimum)
        if should:
            return q.Bool(should=should, must_not=must_not, minimum=max(minimum, 1))
        if must_not:
            return q.Bool(must_not=must_not) if adjusts_negation else q.NOTHING
        self.leaves.count_clauses()
        return q.All()

    def _nested(self, options: Options, scope: str, depth: int) -> q.Query:
        path = options.text("path")
        body = options.required("query")
        ignore_unmapped = options.flag("ignore_unmapped")
        score_mode: Any = options.choice("score_mode", ("avg", "sum", "min", "max", "none"), "avg")
        inner_hits = options.get("inner_hits")
        if not is_nested_path(self.mapping, path):
            if ignore_unmapped:
                return q.NOTHING
            raise unknown_nested_path(path)
        self.leaves.check_expensive("[joining] queries")
        depth_max = setting_limit(self.mapping.settings, "query.max_nested_depth")
        if self._nested_depth >= depth_max:
            raise SearchError(QUERY_SHARD, f"[nested] queries are nested more than [{depth_max}] levels deep")

        # The names and the inner hits of the inner query are collected separately, because its own hits report them.
        outer_named = self.named
        outer_requests = self.inner_hits
        self.named = {}
        self.inner_hits = []
        self._nested_depth += 1
        try:
            children = q.filtered(self.compile(body, path, depth), in_scope(path))
            link = self.link(path, scope)
            if inner_hits is not None:
                hit_options = Options("inner_hits", inner_hits).unread
                outer_requests.append(InnerHitsRequest(path, children, link, hit_options, self.named, self.inner_hits))
        finally:
            self._nested_depth -= 1
            self.named = outer_named | self.named
            self.inner_hits = outer_requests
        return q.Join(children, link, NODE, score_mode)
