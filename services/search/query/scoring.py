"""Compiles the queries that compute their own scores, and the search option `rescore`."""

import sys
from typing import Any

from services.search.engine import query as q
from services.search.engine.score_functions import Feature, Function, Proximity
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.limits import BOOST_MAX
from services.search.options import Options, as_list
from services.search.query.combining import boosted, read_boost
from services.search.query.knn import Compile, compile_knn, knn_script
from services.search.query.leaves import Leaves
from services.search.query.score_functions import (
    DATE_TYPES,
    FUNCTIONS,
    compile_function,
    parse_field_distance,
    parse_origin,
)

SCORING_QUERIES = ("function_score", "boosting", "knn", "rank_feature", "distance_feature", "script_score")
_COMBINING_MODES = ("multiply", "sum", "avg", "max", "min")
_MATCH_ALL: dict[str, Any] = {"match_all": {}}


def compile_scoring(leaves: Leaves, kind: str, options: Options, compile_inner: Compile) -> q.Query:
    """Compiles one of `SCORING_QUERIES`. The caller applies `boost` and rejects the options that remain unread."""
    match kind:
        case "function_score":
            return _with_min_score(options, _function_score(leaves, options, compile_inner))
        case "script_score":
            return _with_min_score(options, _script_score(leaves, options, compile_inner))
        case "boosting":
            return _boosting(options, compile_inner)
        case "knn":
            return compile_knn(leaves, options, compile_inner)
        case "rank_feature":
            return _rank_feature(leaves, options)
    assert kind == "distance_feature"
    return _distance_feature(leaves, options)


def compile_rescore(body: Any, compile_query: Compile, window_max: int) -> list[q.Rescore]:
    """Compiles the search option `rescore`."""
    return [_rescore_step(Options("rescore", step), compile_query, window_max) for step in as_list(body)]


def _rescore_step(step: Options, compile_query: Compile, window_max: int) -> q.Rescore:
    window = step.integer("window_size", 10)
    if window > window_max:
        reason = f"Rescore window [{window}] is too large. It must be less than [{window_max}]."
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    options = Options("query", step.required("query"))
    query = compile_query(options.required("rescore_query"))
    query_weight = options.number("query_weight", 1, -BOOST_MAX, BOOST_MAX)
    rescore_weight = options.number("rescore_query_weight", 1, -BOOST_MAX, BOOST_MAX)
    mode = options.choice("score_mode", ("total", "multiply", "avg", "max", "min"), "total")
    if mode == "total":
        mode = "sum"
    options.finish()
    step.finish()
    return q.Rescore(query, window, query_weight, rescore_weight, mode)


def _scored_by(query: q.Query, function: Function) -> q.Query:
    return q.FunctionScore(query, (q.Weighted(function),), boost_mode="replace")


def _with_min_score(options: Options, query: q.Query) -> q.Query:
    if not options.has("min_score"):
        return query
    return q.MinScore(query, options.number("min_score", 0, -q.SCORE_MAX, q.SCORE_MAX))


def _script_score(leaves: Leaves, options: Options, compile_inner: Compile) -> q.Query:
    similarity = knn_script(leaves, options.required("script"))
    query = _scored_by(compile_inner(options.required("query")), similarity)
    return boosted(query, read_boost(options))  # `min_score` applies to the boosted score.


def _boosting(options: Options, compile_inner: Compile) -> q.Query:
    positive = compile_inner(options.required("positive"))
    negative = compile_inner(options.required("negative"))
    if not options.has("negative_boost"):
        raise options.error("query requires 'negative_boost' to be set to be a positive value")
    weight = options.number("negative_boost", 0, 0, BOOST_MAX)
    return q.FunctionScore(positive, (q.Weighted(None, weight, filter=negative),))


def _function_score(leaves: Leaves, options: Options, compile_inner: Compile) -> q.Query:
    query = compile_inner(options.get("query", _MATCH_ALL))
    query = boosted(query, read_boost(options))  # As in OpenSearch, the boost applies to the inner query.
    functions = tuple(_weighted(leaves, body, compile_inner) for body in _function_bodies(options))
    score_mode = options.choice("score_mode", (*_COMBINING_MODES, "first"), "multiply")
    boost_mode = options.choice("boost_mode", (*_COMBINING_MODES, "replace"), "multiply")
    max_boost = options.number("max_boost", q.SCORE_MAX, 0, sys.float_info.max)
    if not functions:
        return query
    if len(functions) == 1 and functions[0].filter is None:
        score_mode = "first"
    return q.FunctionScore(query, functions, score_mode, boost_mode, max_boost, passes_boost=True)


def _function_bodies(options: Options) -> list[Any]:
    """Returns the array `functions`, or else the one function that stands among the options of the query."""
    inline = {key: options.get(key) for key in (*FUNCTIONS, "weight") if key in options.unread}
    bodies = options.get("functions", [])
    if not isinstance(bodies, list) or len(inline) > 1 or (inline and bodies):
        raise options.error("requires either one function or an array [functions]")
    return [inline] if inline else bodies


def _weighted(leaves: Leaves, body: Any, compile_inner: Compile) -> q.Weighted:
    """Compiles an entry of `functions`, which has a function, a weight or both."""
    leaves.count_clauses()
    options = Options("function_score", body)
    has_weight = options.has("weight")
    weight = options.number("weight", 1, 0, q.SCORE_MAX)
    condition = compile_inner(options.get("filter", _MATCH_ALL))
    function = None
    if options.unread or not has_weight:
        kind, arguments = options.only_entry()
        function = compile_function(leaves, Options(kind, arguments))
    if condition == q.All():
        return q.Weighted(function, weight)
    return q.Weighted(function, weight, filter=condition)


def _distance_feature(leaves: Leaves, options: Options) -> q.Query:
    name = options.text("field")
    origin_value = options.required("origin")
    pivot_value = options.required("pivot")
    if (field := leaves.mapping.field(name)) is None:
        return q.NOTHING
    if field.type not in (*DATE_TYPES, "geo_point"):
        reason = f"Illegal data type of [{field.type}]! [distance_feature] requires a date, date_nanos or geo_point"
        raise SearchError(QUERY_SHARD, reason)
    nanos = field.type == "date_nanos"
    origin = parse_origin(field, origin_value, leaves.now_ms, nanos=nanos, round_up=True)
    pivot = parse_field_distance(field, pivot_value, "pivot", nanos=nanos)
    return _scored_by(q.Range(field.key), Proximity(origin, pivot))


def _rank_feature(leaves: Leaves, options: Options) -> q.Query:
    name = options.text("field")
    field = leaves.mapping.field(name)
    curve: Any = next((key for key in ("log", "sigmoid", "linear") if key in options.unread), "saturation")
    parameter, exponent = _read_curve(Options(curve, options.object(curve)))
    if field is None:
        parent = leaves.mapping.field(name.rpartition(".")[0])
        if parent is not None and parent.type == "rank_features":
            raise unsupported(f"a [rank_feature] query on the field [{parent.name}] of type [rank_features]")
        return q.NOTHING
    if field.type != "rank_feature":
        raise SearchError(QUERY_SHARD, f"[rank_feature] query only works on [rank_feature] fields, not [{field.type}]")
    if curve == "log" and not field.positive_score_impact:
        raise SearchError(QUERY_SHARD, "Cannot use the [log] function with a field that has a negative score impact")
    return _scored_by(q.Range(field.key), Feature(field.key, curve, parameter, exponent))


def _read_curve(options: Options) -> tuple[float, float]:
    """Returns the pivot or the scaling factor of a `rank_feature` curve, or 0 if it has none, and the exponent."""
    parameter = 0.0
    exponent = 1.0
    match options.name:
        case "saturation":
            parameter = options.number("pivot", 0, 0.0, q.SCORE_MAX)
        case "log":
            parameter = options.number("scaling_factor", 0, 1.0, q.SCORE_MAX)
            if parameter == 0:
                raise options.error("requires [scaling_factor]")
        case "sigmoid":
            parameter = options.number("pivot", 0, 0.0, q.SCORE_MAX)
            exponent = options.number("exponent", 0, 0, q.SCORE_MAX)
            if parameter == 0 or exponent == 0:
                raise options.error("requires a positive [pivot] and [exponent]")
    options.finish()
    return parameter, exponent
