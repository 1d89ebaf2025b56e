"""Validates the aggregations of a request."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from services.search.aggregations import kinds
from services.search.aggregations.field_compiler import (
    FIELD_KINDS,
    FieldCompiler,
    illegal,
    order_option,
    size_options,
)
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
SOURCES_MAX = 8
TOP_HITS_MAX = 100
ADJACENCY_FILTERS_MAX = 100
_COMPOSITE_SOURCES = ("terms", "histogram", "date_histogram", "geotile_grid")


class AggregationCompiler:
    """Compiles the aggregations of one request. `everything` is the query of a `global` aggregation."""

    def __init__(self, queries: QueryCompiler, everything: q.Query) -> None:
        self._queries = queries
        self._everything = everything

    def children(self, parent: Options, scope: str, depth: int) -> list[Aggregation]:
        return self._compile_all(parent.object("aggs") | parent.object("aggregations"), None, scope, depth)

    def _compile_all(
        self, bodies: dict[str, Any], parent: Aggregation | None, scope: str, depth: int
    ) -> list[Aggregation]:
        if bodies and depth >= DEPTH_MAX:
            raise unsupported(f"nesting aggregations more than {DEPTH_MAX} levels deep")
        found = [self._compile(name, Options(name, body), scope, depth) for name, body in bodies.items()]
        check_pipelines(parent, found)
        return found

    def _compile(self, name: str, outer: Options, scope: str, depth: int) -> Aggregation:
        self._queries.leaves.count_clauses()
        meta = outer.object("meta") if "meta" in outer.unread else None
        nested = outer.object("aggs") | outer.object("aggregations")
        kind, body = outer.only_entry()
        options = Options(kind, {} if kind == "filter" else body)
        if kind == "filter":
            result = Aggregation(name, kind, filters=[("", self._queries.compile(body, scope))])
        elif kind in ("nested", "reverse_nested"):
            result, scope = self._join(name, kind, options, scope)
        elif kind == "global" and depth:
            raise illegal(f"Aggregation [{name}] is global, and can only be defined as a top level aggregation")
        else:
            result = self._compile_kind(name, kind, options, scope)
        options.finish()
        if nested and (kind in kinds.METRICS or kind in kinds.PIPELINES):
            raise SearchError(PARSING, f"Aggregator [{name}] of type [{kind}] cannot accept sub-aggregations")
        if meta is not None or nested:
            result = replace(result, meta=meta, children=self._compile_all(nested, result, scope, depth + 1))
        for path, _ in result.options.get("order", ()):
            if path not in ("_key", "_count"):
                check_order(result.children, path)
        if kinds.needs_marker(result):
            self._queries.needs_marker = True
        return result

    def _compile_kind(self, name: str, kind: str, options: Options, scope: str) -> Aggregation:
        queries = self._queries
        match kind:
            case "filters" | "adjacency_matrix":
                return self._filters(name, kind, options, scope)
            case "missing":
                absent = q.negated(queries.compile({"exists": {"field": options.text("field")}}, scope))
                return Aggregation(name, kind, filters=[("", absent if options.get("missing") is None else q.NOTHING)])
            case "global":
                return Aggregation(name, kind, filters=[("", self._everything)])
            case "sampler":
                return Aggregation(name, kind, options={"shard_size": options.integer("shard_size", 100, 1)})
            case "top_hits":
                return Aggregation(name, kind, page=compile_page(queries, options, q.NOTHING, 3, TOP_HITS_MAX))
            case "composite":
                return self._composite(name, options)
            case "multi_terms":
                if not 2 <= len(bodies := as_list(options.get("terms"))) <= SOURCES_MAX:
                    raise illegal(f"[multi_terms] requires between 2 and {SOURCES_MAX} [terms]")
                own = size_options(options) | {"order": order_option(options, ("_count", True))}
                return Aggregation(name, kind, options=own, sources=[self._source(name, "terms", b) for b in bodies])
            case "weighted_avg":
                sources = [self._source(name, kind, options.required(key)) for key in ("value", "weight")]
                own = {"number_format": check_number_format(text)} if (text := options.text("format", "")) else {}
                return Aggregation(name, kind, options=own, sources=sources)
            case "bucket_script" | "bucket_selector" | "scripted_metric":
                raise unsupported(f"the aggregation [{kind}], which requires a Painless script,", PARSING)
        if kind in kinds.PIPELINES:
            return compile_pipeline(name, kind, options)
        if kind not in FIELD_KINDS:
            raise unsupported(f"the aggregation [{kind}]", PARSING)
        result = FieldCompiler(queries, name, kind, options).compile()
        if kind in kinds.SIGNIFICANT:
            own_scope = q.filtered(q.Join(self._everything, NODE, ROOT), in_scope(scope)) if scope else self._everything
            return replace(result, filters=[("", q.filtered(own_scope, *(each for _, each in result.filters)))])
        return result

    def _source(self, name: str, kind: str, body: Any) -> Aggregation:
        options = Options(kind, body)
        source = FieldCompiler(self._queries, name, kind, options).source()
        options.finish()
        return source

    def _filters(self, name: str, kind: str, options: Options, scope: str) -> Aggregation:
        if (given := options.get("filters")) is None or (not given and kind == "adjacency_matrix"):
            raise illegal("[filters] cannot be empty")
        pairs = given.items() if isinstance(given, dict) else enumerate(as_list(given))
        filters = [(str(key), self._queries.compile(each, scope)) for key, each in pairs]
        if kind == "adjacency_matrix":
            if not isinstance(given, dict) or len(filters) > ADJACENCY_FILTERS_MAX:
                raise illegal(f"[adjacency_matrix] requires an object of at most {ADJACENCY_FILTERS_MAX} filters")
            filters.sort(key=lambda pair: pair[0])
            return Aggregation(name, kind, options={"separator": options.text("separator", "&")}, filters=filters)
        other = options.text("other_bucket_key", "")
        if options.flag("other_bucket", bool(other)):
            filters.append((other or "_other_", q.Bool(must_not=tuple(each for _, each in filters))))
        return Aggregation(name, kind, options={"keyed": isinstance(given, dict)}, filters=filters)

    def _join(self, name: str, kind: str, options: Options, scope: str) -> tuple[Aggregation, str]:
        """Returns a `nested` or `reverse_nested` aggregation, and the scope of its sub-aggregations."""
        objects = self._queries.mapping.objects
        path = options.text("path", None if kind == "nested" else "")
        is_nested = path in objects and objects[path].is_nested
        if kind == "nested":
            own: dict[str, Any] = {"link": [NODE, self._queries.link(path, scope) if is_nested else ROOT]}
            documents, scope = (in_scope(path), path) if is_nested else (q.NOTHING, scope)
            return Aggregation(name, kind, options=own, filters=[("", documents)]), scope
        own = {"link": [ROOT, NODE]} | ({"ancestor": path} if path else {})
        return Aggregation(name, kind, options=own, filters=[("", in_scope(path) if path else q.All())]), path

    def _composite(self, name: str, options: Options) -> Aggregation:
        if (given := options.get("sources")) is None:
            raise illegal("Required [sources]")
        if not 0 < len(entries := [Options("sources", each).only_entry() for each in as_list(given)]) <= SOURCES_MAX:
            raise illegal(f"Composite [sources] cannot be null or empty, or have more than {SOURCES_MAX} entries")
        if (after := options.object("after")) and after.keys() != dict(entries).keys():
            raise options.error("requires one value in [after] for each source")
        if (size := options.integer("size", 10, 1)) > BUCKETS_MAX:
            raise too_many_buckets()
        sources = [self._composite_source(own, body, after.get(own)) for own, body in entries]
        return Aggregation(name, "composite", options={"size": size, "has_after": bool(after)}, sources=sources)

    def _composite_source(self, name: str, body: Any, after: Any) -> Aggregation:
        kind, arguments = Options(name, body).only_entry()
        if kind not in _COMPOSITE_SOURCES:
            raise unsupported(f"the composite source [{kind}]", PARSING)
        options = Options(kind, arguments)
        own: dict[str, Any] = {"descending": options.choice("order", ("asc", "desc"), "asc") == "desc"}
        own |= {"missing_bucket": options.flag("missing_bucket"), "formatted": "format" in options.unread}
        if (position := options.choice("missing_order", ("first", "last", "default"), "default")) != "default":
            own["missing_order"] = position
        # Lists of terms, sizes and extended bounds are accepted without effect, because existing programs send them.
        for key in ("include", "exclude", "hard_bounds"):
            if (value := options.unread.get(key)) is not None and not isinstance(value, list):
                raise unsupported(f"the option [{key}] of a composite source", PARSING)
        compiler = FieldCompiler(self._queries, name, kind, options)
        source = compiler.compile()
        options.finish()
        if after is not None:
            bound = partial(_date_key, compiler) if own["formatted"] else compiler.bound
            convert = {"terms": compiler.term, "geotile_grid": tile_code}.get(kind, bound)
            own["after"] = convert(after)
        source.options.update(own)
        return source


def _date_key(compiler: FieldCompiler, value: Any) -> Any:
    """Converts a key in `after`. A number that does not have the source's format is in milliseconds."""
    try:
        return compiler.bound(value, formats_numbers=True)
    except SearchError:
        return compiler.bound(value)
