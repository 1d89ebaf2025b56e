"""Validates the aggregations of a request."""

from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from services.search.aggregations import kinds
from services.search.aggregations.common_options import KEYS_MAX, illegal, is_descending, terms_options
from services.search.aggregations.field_compiler import FIELD_KINDS, FieldCompiler
from services.search.aggregations.grids import tile_code
from services.search.aggregations.intervals import BUCKETS_MAX, too_many_buckets
from services.search.aggregations.paths import check_order
from services.search.aggregations.pipeline_compiler import check_pipelines, compile_pipeline
from services.search.engine import query as q
from services.search.errors import PARSING, SearchError, unsupported
from services.search.mapping.fields import NODE, ROOT
from services.search.mapping.number_format import check_number_format
from services.search.options import Options, as_list
from services.search.plan import Aggregation
from services.search.query.dsl import QueryCompiler, in_scope
from services.search.query.page import compile_page

DEPTH_MAX = 8
TOP_HITS_MAX = 100
TOP_HITS_DEFAULT = 3
ADJACENCY_FILTERS_MAX = 100
_COMPOSITE_SOURCES = ("terms", "histogram", "date_histogram", "geotile_grid")


class AggregationCompiler:
    """Compiles the aggregations of one request. `everything` is the query of a `global` aggregation.

    A `scope` is the path of the nested documents that an aggregation reads, or empty for root documents.
    """

    def __init__(self, queries: QueryCompiler, everything: q.Query) -> None:
        self._queries = queries
        self._everything = everything

    def children(self, parent: Options, scope: str, depth: int) -> list[Aggregation]:
        return self._compile_all(_child_bodies(parent), None, scope, depth)

    def _compile_all(
        self, bodies: dict[str, Any], parent: Aggregation | None, scope: str, depth: int
    ) -> list[Aggregation]:
        if bodies and depth >= DEPTH_MAX:
            raise unsupported(f"nesting aggregations more than {DEPTH_MAX} levels deep")
        siblings = [self._compile(name, Options(name, body), scope, depth) for name, body in bodies.items()]
        check_pipelines(parent, siblings)
        return siblings

    def _compile(self, name: str, definition: Options, scope: str, depth: int) -> Aggregation:
        self._queries.leaves.count_clauses()
        meta = definition.object("meta") if "meta" in definition.unread else None
        child_bodies = _child_bodies(definition)
        kind, body = definition.only_entry()
        child_scope = scope
        if kind == "filter":  # Its body is a query, not an object of options.
            aggregation = _single_bucket(name, kind, self._queries.compile(body, scope))
        else:
            options = Options(kind, body)
            if kind == "global" and depth:
                raise illegal(f"Aggregation [{name}] is global, and can only be defined as a top level aggregation")
            if kind == "nested":
                aggregation, child_scope = self._nested(name, options, scope)
            elif kind == "reverse_nested":
                aggregation, child_scope = _reverse_nested(name, options)
            else:
                aggregation = self._compile_kind(name, kind, options, scope)
            options.finish()

        if child_bodies and (kind in kinds.METRICS or kind in kinds.PIPELINES):
            raise SearchError(PARSING, f"Aggregator [{name}] of type [{kind}] cannot accept sub-aggregations")
        if meta is not None or child_bodies:
            children = self._compile_all(child_bodies, aggregation, child_scope, depth + 1)
            aggregation = replace(aggregation, meta=meta, children=children)
        for path, _ in aggregation.options.get("order", ()):
            if path not in ("_key", "_count"):
                check_order(aggregation.children, path)
        return aggregation

    def _compile_kind(self, name: str, kind: str, options: Options, scope: str) -> Aggregation:
        match kind:
            case "filters":
                return self._filters(name, options, scope)
            case "adjacency_matrix":
                return self._adjacency_matrix(name, options, scope)
            case "missing":
                return self._missing(name, options, scope)
            case "global":
                return _single_bucket(name, kind, self._everything)
            case "sampler":
                return Aggregation(name, kind, options={"shard_size": options.integer("shard_size", 100, lowest=1)})
            case "top_hits":
                page = compile_page(self._queries, options, q.NOTHING, TOP_HITS_DEFAULT, TOP_HITS_MAX)
                return Aggregation(name, kind, page=page)
            case "composite":
                return self._composite(name, options)
            case "multi_terms":
                return self._multi_terms(name, options)
            case "weighted_avg":
                return self._weighted_avg(name, options)
            case "significant_terms" | "significant_text":
                return self._significant(name, kind, options, scope)
            case "bucket_script" | "bucket_selector" | "scripted_metric":
                raise unsupported(f"the aggregation [{kind}], which requires a Painless script,", PARSING)
        if kind in kinds.PIPELINES:
            return compile_pipeline(name, kind, options)
        if kind not in FIELD_KINDS:
            raise unsupported(f"the aggregation [{kind}]", PARSING)
        return FieldCompiler(self._queries, name, kind, options).compile()

    def _missing(self, name: str, options: Options, scope: str) -> Aggregation:
        exists = self._queries.compile({"exists": {"field": options.text("field")}}, scope)
        has_substitute = options.get("missing") is not None
        return _single_bucket(name, "missing", q.NOTHING if has_substitute else q.negated(exists))

    def _significant(self, name: str, kind: str, options: Options, scope: str) -> Aggregation:
        """Returns an aggregation whose only filter selects its background among the documents of the scope."""
        aggregation = FieldCompiler(self._queries, name, kind, options).compile()
        background = self._everything
        if scope:
            background = q.filtered(q.Join(self._everything, NODE, ROOT), in_scope(scope))
        background_filters = [query for _, query in aggregation.filters]
        return replace(aggregation, filters=[("", q.filtered(background, *background_filters))])

    def _multi_terms(self, name: str, options: Options) -> Aggregation:
        bodies = as_list(options.get("terms"))
        if not 2 <= len(bodies) <= KEYS_MAX:
            raise illegal(f"[multi_terms] requires between 2 and {KEYS_MAX} [terms]")
        compiled = terms_options(options)
        sources = [self._source(name, "terms", body) for body in bodies]
        return Aggregation(name, "multi_terms", options=compiled, sources=sources)

    def _weighted_avg(self, name: str, options: Options) -> Aggregation:
        value = self._source(name, "weighted_avg", options.required("value"))
        weight = self._source(name, "weighted_avg", options.required("weight"))
        compiled = {}
        if pattern := options.text("format", ""):
            compiled["number_format"] = check_number_format(pattern)
        return Aggregation(name, "weighted_avg", options=compiled, sources=[value, weight])

    def _source(self, name: str, kind: str, body: Any) -> Aggregation:
        options = Options(kind, body)
        source = FieldCompiler(self._queries, name, kind, options).source()
        options.finish()
        return source

    def _named_filters(self, given: Any, scope: str) -> list[tuple[str, q.Query]]:
        """Compiles an object or a list of filters. The name of a filter in a list is its position."""
        pairs = given.items() if isinstance(given, dict) else enumerate(as_list(given))
        return [(str(key), self._queries.compile(body, scope)) for key, body in pairs]

    def _filters(self, name: str, options: Options, scope: str) -> Aggregation:
        if (given := options.get("filters")) is None:
            raise illegal("[filters] cannot be empty")
        filters = self._named_filters(given, scope)
        other_key = options.text("other_bucket_key", "")
        if options.flag("other_bucket", default=bool(other_key)):
            others = q.Bool(must_not=tuple(query for _, query in filters))
            filters.append((other_key or "_other_", others))
        return Aggregation(name, "filters", options={"keyed": isinstance(given, dict)}, filters=filters)

    def _adjacency_matrix(self, name: str, options: Options, scope: str) -> Aggregation:
        if not (given := options.get("filters")):
            raise illegal("[filters] cannot be empty")
        filters = self._named_filters(given, scope)
        if not isinstance(given, dict) or len(filters) > ADJACENCY_FILTERS_MAX:
            raise illegal(f"[adjacency_matrix] requires an object of at most {ADJACENCY_FILTERS_MAX} filters")
        filters.sort(key=lambda pair: pair[0])
        compiled = {"separator": options.text("separator", "&")}
        return Aggregation(name, "adjacency_matrix", options=compiled, filters=filters)

    def _nested(self, name: str, options: Options, scope: str) -> tuple[Aggregation, str]:
        """Returns the aggregation, and the scope of its sub-aggregations. A path that is not nested matches nothing."""
        path = options.text("path")
        objects = self._queries.mapping.objects
        if path not in objects or not objects[path].is_nested:
            return _single_bucket(name, "nested", q.NOTHING, link=[NODE, ROOT]), scope
        link = [NODE, self._queries.link(path, scope)]
        return _single_bucket(name, "nested", in_scope(path), link=link), path

    def _composite(self, name: str, options: Options) -> Aggregation:
        if (given := options.get("sources")) is None:
            raise illegal("Required [sources]")
        entries = [Options("sources", body).only_entry() for body in as_list(given)]
        if not 1 <= len(entries) <= KEYS_MAX:
            raise illegal(f"Composite [sources] cannot be null or empty, or have more than {KEYS_MAX} entries")
        after = options.object("after")
        if after and after.keys() != dict(entries).keys():
            raise options.error("requires one value in [after] for each source")
        size = options.integer("size", 10, lowest=1)
        if size > BUCKETS_MAX:
            raise too_many_buckets()
        sources = [self._composite_source(source_name, body, after.get(source_name)) for source_name, body in entries]
        return Aggregation(name, "composite", options={"size": size, "has_after": bool(after)}, sources=sources)

    def _composite_source(self, name: str, body: Any, after: Any) -> Aggregation:
        kind, arguments = Options(name, body).only_entry()
        if kind not in _COMPOSITE_SOURCES:
            raise unsupported(f"the composite source [{kind}]", PARSING)
        options = Options(kind, arguments)
        compiled: dict[str, Any] = {
            "descending": is_descending(options, "order"),
            "missing_bucket": options.flag("missing_bucket"),
            "formatted": "format" in options.unread,
        }
        missing_order = options.choice("missing_order", ("first", "last", "default"), "default")
        if missing_order != "default":
            compiled["missing_order"] = missing_order
        # Lists of terms, sizes and extended bounds are accepted without effect, because existing programs send them.
        for key in ("include", "exclude", "hard_bounds"):
            if not isinstance(options.unread.get(key), list | None):
                raise unsupported(f"the option [{key}] of a composite source", PARSING)
        compiler = FieldCompiler(self._queries, name, kind, options)
        source = compiler.compile()
        options.finish()
        if after is not None:
            compiled["after"] = _after_key(compiler, kind, after, compiled["formatted"])
        source.options.update(compiled)
        return source


def _child_bodies(parent: Options) -> dict[str, Any]:
    return parent.object("aggs") | parent.object("aggregations")


def _single_bucket(name: str, kind: str, documents: q.Query, **options: Any) -> Aggregation:
    return Aggregation(name, kind, options=options, filters=[("", documents)])


def _reverse_nested(name: str, options: Options) -> tuple[Aggregation, str]:
    """Returns the aggregation, and the scope of its sub-aggregations."""
    path = options.text("path", "")
    if not path:
        return _single_bucket(name, "reverse_nested", q.All(), link=[ROOT, NODE]), ""
    return _single_bucket(name, "reverse_nested", in_scope(path), link=[ROOT, NODE], ancestor=path), path


def _after_key(compiler: FieldCompiler, kind: str, value: Any, has_format: bool) -> Any:
    """Converts the key of one source in `after`. A date that does not have the source's format is in milliseconds."""
    if kind == "terms":
        return compiler.term(value)
    if kind == "geotile_grid":
        return tile_code(value)
    if has_format:
        with suppress(SearchError):
            return compiler.bound(value, formats_numbers=True)
    return compiler.bound(value)
