"""Compiles the query DSL to the query tree of `services.search.engine.query`."""

from base64 import b64decode
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import MARKS, NESTED_MARK, NODE, PARENT, ROOT, Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list, decode_json, reject_duplicate_keys
from services.search.query import leaves as build
from services.search.query.geo import GEO_QUERIES, compile_geo
from services.search.query.intervals import SPAN_QUERIES, compile_intervals, compile_span
from services.search.query.metadata import replace_metadata
from services.search.query.more_like_this import compile_more_like_this
from services.search.query.query_string import parse_query_string
from services.search.query.ranges import RELATIONS
from services.search.query.regexp import parse_flags
from services.search.query.scoring import SCORING_QUERIES, compile_scoring
from services.search.query.simple_query_string import parse_simple_query_string
from services.search.query.strict import check_options
from services.search.query.wildcards import normalize_wildcard, wildcard_parts
from services.search.result_size import decoded_size

_MATCH_KINDS = {
    "match": "match",
    "match_phrase": "phrase",
    "match_phrase_prefix": "phrase_prefix",
    "match_bool_prefix": "bool_prefix",
}
_TERM_LEVEL = ("term", "prefix", "wildcard", "fuzzy", "range", "regexp")
_MULTI_MATCH_TYPES = ("best_fields", "most_fields", "cross_fields", "phrase", "phrase_prefix", "bool_prefix")


def in_scope(path: str) -> q.Query:
    """Returns the query for the nested documents at `path`, or for the root documents if `path` is empty."""
    return q.Terms(MARKS, [f"path:{path}"]) if path else q.negated(q.Terms(MARKS, [NESTED_MARK]))


def _range_bounds(options: Options) -> dict[str, Any]:
    """Returns the bounds of a `range` query. As in OpenSearch, a later option overrides an earlier one."""
    bounds = {}
    for operator, value_key, flag_key in (("gt", "from", "include_lower"), ("lt", "to", "include_upper")):
        value = None
        is_inclusive = True
        for key in [*options.unread]:
            if key == flag_key:
                is_inclusive = options.flag(key, True)
            elif key == value_key:
                value = options.get(key)
            elif key in (operator, f"{operator}e"):
                value = options.get(key)
                is_inclusive = key != operator
        bounds[f"{operator}e" if is_inclusive else operator] = value
    return bounds


def _unwrap(encoded: str) -> tuple[Any, int]:
    """Returns the query in the Base64 text of a `wrapper` query, and its estimated memory."""
    try:
        data = b64decode("".join(encoded.split()), validate=True)
    except ValueError:
        raise SearchError(PARSING, "[wrapper] option [query] must be Base64 text") from None
    reject_duplicate_keys(data, body := decode_json(data))
    return body, decoded_size(data)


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
        self.leaves = build.Leaves(mapping, now_ms, is_strict=is_strict)
        self.highlight_bytes = 0
        """The encoded size of the clauses of all highlighted fields so far."""
        self.wrapped_bytes = 0
        """The estimated memory of the decoded `wrapper` queries so far."""
        self.option_bytes = 0
        """The estimated memory of the highlighted and returned fields, and of the suggesters, so far."""
        self.named: dict[str, q.Query] = {}
        """The queries with a `_name` so far."""
        self.inner_hits: list[InnerHitsRequest] = []
        """The outermost requests for inner hits so far."""
        self.needs_marker = False
        """Whether the plan has an option that nodes of earlier releases would ignore."""
        self.main_query: q.Query = q.NOTHING
        """The request's query, which `top_hits` highlights."""
        self.primary_term = 1
        self._nested_depth = 0

    def compile(self, body: Any, scope: str = "", depth: int = 0) -> q.Query:
        if depth > build.DEPTH_MAX:
            raise SearchError(PARSING, f"the query is nested more than {build.DEPTH_MAX} levels deep")
        kind, arguments = Options("query", body).only_entry()
        options = Options(kind, arguments)
        name = None
        if kind in _MATCH_KINDS or kind in _TERM_LEVEL or kind == "intervals":
            name, value = options.only_entry()
            key = "query" if kind in _MATCH_KINDS else "value"
            options = Options(kind, value if isinstance(value, dict) or kind == "range" else {key: value})
        label = options.text("_name", "")
        if self.leaves.is_strict:
            check_options(kind, options.unread)
        if name is None:
            self.leaves.count_clauses(kind != "bool" or not arguments)
            query = self._compound(kind, options, scope, depth + 1)
        elif kind == "intervals":
            query = compile_intervals(self.leaves, name, options)
        elif (field := self.leaves.field(name)) is not None:
            query = self._on_field(kind, field, options)
        else:
            self.leaves.count_clauses()
            return q.NOTHING
        if self.leaves.uses_metadata:
            query = replace_metadata(query, (self.leaves.index, *self.leaves.aliases))
            self.leaves.uses_metadata = False
        query = build.boosted(query, options.number("boost", 1, 0, build.BOOST_MAX))
        options.finish("rewrite")
        if label:
            self.named[label] = query
        return query

    def _on_field(self, kind: str, field: Field, options: Options) -> q.Query:
        leaves = self.leaves
        if kind in _MATCH_KINDS:
            match = leaves.match_options(options)
            query = leaves.match(field, options.text("query"), match, _MATCH_KINDS[kind])
            return query if query is not None else q.All() if match.empty_matches_all else q.NOTHING
        if kind == "range":
            leaves.count_clauses()
            date_format = options.text("format", "")
            zone = options.text("time_zone", "")
            relation = options.choice("relation", RELATIONS, "intersects")
            return leaves.range(field, _range_bounds(options), date_format, zone, relation)
        if kind == "fuzzy":
            options.unread.setdefault("fuzziness", "AUTO")
            match = replace(leaves.match_options(options), transpositions=options.flag("transpositions", True))
            return leaves.fuzzy(field, options.text("value"), match)
        ignore_case = options.flag("case_insensitive")
        if kind == "regexp":
            flags = options.integer("flags_value", parse_flags(options.text("flags", "")))
            options.integer("max_determinized_states", 0)
            text = options.text("value")
            text = leaves.normalized(field, text) if field.type == "keyword" else text
            return leaves.regexp(field, text, flags, ignore_case=ignore_case)
        if kind == "term" and not ignore_case:
            return leaves.term(field, options.required("value"))
        text = options.text("wildcard" if "wildcard" in options.unread else "value")
        if field.type == "keyword" and kind == "wildcard" and field.analyzer is not None:
            text = normalize_wildcard(text, lambda each: str(field.convert(each)))
        elif field.type == "keyword":
            text = str(field.convert(text))
        literal: list[list[str | None]] = [list(text), []] if kind == "prefix" else [list(text)]
        parts = wildcard_parts(text) if kind == "wildcard" else literal
        return leaves.wildcard(field, parts, ignore_case, spans_words=kind == "prefix")

    def _compound(self, kind: str, options: Options, scope: str, depth: int) -> q.Query:
        def clauses(*keys: str) -> tuple[q.Query, ...]:
            return tuple(self.compile(each, scope, depth) for key in keys for each in as_list(options.get(key)))

        match kind:
            case "match_all":
                return q.All()
            case "match_none":
                return q.NOTHING
            case "bool":
                must = clauses("must")
                filters = clauses("filter")
                should = clauses("should")
                requests = len(self.inner_hits)
                with self.leaves.negation():
                    must_not = clauses("must_not", "mustNot")
                del self.inner_hits[requests:]
                minimum = build.minimum_should_match(options.text("minimum_should_match", "0"), len(should))
                adjusts_negation = options.flag("adjust_pure_negative", True)
                if not (must or filters or should or must_not):
                    self.leaves.count_clauses()
                    return q.All()
                if not (must or filters or should):
                    return q.Bool(must_not=must_not) if adjusts_negation else q.NOTHING
                return q.Bool(must, filters, should, must_not, max(minimum, int(bool(should and not must + filters))))
            case "dis_max":
                return build.best_of(list(clauses("queries")), options.number("tie_breaker", 0, 0, 1))
            case "constant_score":
                return q.Boost(self.compile(options.required("filter"), scope, depth), 1, True)
            case "ids":
                return self.leaves.terms(self.mapping.matching("_id")[0], options.texts("values"))
            case "exists":
                return self.leaves.exists(options.text("field"))
            case "terms":
                name = next((key for key in options.unread if key != "boost"), "field")
                if not isinstance(values := options.required(name), list):
                    raise unsupported("a [terms] query whose values are not an array", PARSING)
                field = self.leaves.field(name)
                if field and None in values:  # As the bound of a date, it would match every value.
                    raise SearchError(PARSING, "No value specified for terms query")
                if field and (
                    field.type.startswith("date") or field.bound or (field.type == "ip" and "/" in str(values))
                ):
                    # Each value is a range.
                    return q.Boost(q.any_of([self.leaves.term(field, each) for each in values]), 1, True)
                return self.leaves.terms(field, values) if field else q.NOTHING
            case "multi_match":
                return self._multi_match(options)
            case "query_string":
                return parse_query_string(self.leaves, options)
            case "simple_query_string":
                return parse_simple_query_string(self.leaves, options)
            case "more_like_this":
                return compile_more_like_this(self.leaves, options)
            case "nested":
                return self._nested(options, scope, depth)
            case "wrapper":
                wrapped, size = _unwrap(options.text("query"))
                self.wrapped_bytes += size
                return self.compile(wrapped, scope, depth)
            case "script":
                raise SearchError(PARSING, "cannot execute a [script] query: Painless scripts are not supported")
        if kind in SPAN_QUERIES:
            return compile_span(self.leaves, options)
        if kind in GEO_QUERIES:
            return compile_geo(self.mapping, kind, options)
        if kind in SCORING_QUERIES:
            return compile_scoring(self.leaves, kind, options, partial(self.compile, scope=scope, depth=depth))
        raise unsupported(f"the query [{kind}]", PARSING)

    def _multi_match(self, options: Options) -> q.Query:
        leaves = self.leaves
        text = options.text("query")
        kind = options.choice("type", _MULTI_MATCH_TYPES, "best_fields")
        tie_breaker = options.number("tie_breaker", int(kind in ("most_fields", "bool_prefix")), 0, 1)
        if kind == "bool_prefix" and options.unread.get("cutoff_frequency") is not None:
            raise SearchError(PARSING, "[cutoff_frequency] not allowed for type [bool_prefix]")
        fields, all_fields = leaves.weighted_fields(options.texts("fields"))
        match = leaves.match_options(options)
        match = replace(match, lenient=match.lenient or all_fields)
        queries: list[q.Query] = []
        if match.empty_matches_all and any(leaves.has_no_terms(field, text, match) for field, _ in fields):
            queries.append(q.All())
        if kind == "cross_fields":
            # Positions are comparable only among the fields that share an analyzer.
            groups: dict[tuple[int, int], dict[int, list[q.Query]]] = {}
            for field, boost in fields:
                if field.type == "text":
                    for path, positions in enumerate(leaves.paths(field, text, match)):
                        for at, terms in positions.items():
                            group = groups.setdefault((id(match.analyzer or field.search_analyzer), path), {})
                            group.setdefault(at, []).extend(build.boosted(leaves.term(field, t), boost) for t in terms)
            for group in groups.values():
                clauses: list[q.Query] = [q.DisMax(tuple(own), tie_breaker, blends=True) for own in group.values()]
                queries.append(build.combine(clauses, match))
            fields = [pair for pair in fields if pair[0].type != "text"]
        for field, boost in fields:
            if (query := leaves.match(field, text, match, "match" if kind.endswith("fields") else kind)) is not None:
                queries.append(build.boosted(query, boost))
        return build.best_of(queries, tie_breaker)

    def _nested(self, options: Options, scope: str, depth: int) -> q.Query:
        path = options.text("path")
        body = options.required("query")
        ignore_unmapped = options.flag("ignore_unmapped")
        mode: Any = options.choice("score_mode", ("avg", "sum", "min", "max", "none"), "avg")
        inner_hits = options.get("inner_hits")
        if path not in self.mapping.objects or not self.mapping.objects[path].is_nested:
            if ignore_unmapped:
                return q.NOTHING
            raise SearchError(QUERY_SHARD, f"[nested] failed to find nested object under path [{path}]")
        self.leaves.check_expensive("[joining] queries")
        if self._nested_depth >= (limit := setting_limit(self.mapping.settings, "query.max_nested_depth")):
            raise SearchError(QUERY_SHARD, f"[nested] queries are nested more than [{limit}] levels deep")
        self._nested_depth += 1
        outer_named = self.named
        outer_requests = self.inner_hits
        self.named = {}
        self.inner_hits = []
        try:
            children = q.filtered(self.compile(body, path, depth), in_scope(path))
            link = self.link(path, scope)
            if inner_hits is not None:
                own = Options("inner_hits", inner_hits).unread
                outer_requests.append(InnerHitsRequest(path, children, link, own, self.named, self.inner_hits))
        finally:
            self._nested_depth -= 1
            self.named = outer_named | self.named
            self.inner_hits = outer_requests
        return q.Join(children, link, NODE, mode)

    def link(self, path: str, scope: str) -> str:
        """Returns the field of the nested documents at `path` that identifies their ancestor in `scope`."""
        if scope and self.mapping.objects[path.rpartition(".")[0]].scope != scope:
            raise unsupported(f"the nested path [{path}], which is not a direct child of [{scope}],")
        return PARENT if scope else ROOT
