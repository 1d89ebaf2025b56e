"""Compiles the queries that compute their own scores, and the search option `rescore`."""

import re
import zlib
from datetime import UTC
from typing import Any

from services.search.engine import query as q
from services.search.engine import score_functions as f
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.dates import NANOS_PER_MS, parse_date_math
from services.search.mapping.fields import NODE, Field, parse_number
from services.search.mapping.geo import parse_point
from services.search.options import Options, as_list, as_text
from services.search.query.geo import parse_distance
from services.search.query.knn import Compile, compile_knn, compile_top_level_knn, knn_script
from services.search.query.leaves import BOOST_MAX, LONG_MAX, Leaves, boosted

__all__ = ["SCORING_QUERIES", "compile_rescore", "compile_scoring", "compile_top_level_knn"]

SCORING_QUERIES = ("function_score", "boosting", "knn", "rank_feature", "distance_feature", "script_score")
RESCORE_STEPS_MAX = 16
RESCORE_WINDOW_MAX = 10_000
_CURVES = ("gauss", "exp", "linear")
_FUNCTIONS = (*_CURVES, "field_value_factor", "random_score", "script_score")
_MODIFIERS = ("none", "log", "log1p", "log2p", "ln", "ln1p", "ln2p", "square", "sqrt", "reciprocal")
_MODES = ("multiply", "sum", "avg", "max", "min")
_DATES = ("date", "date_nanos")
_DURATION = re.compile(r"\s*([0-9]{1,19})\s*(nanos|micros|ms|s|m|h|d)\s*", re.IGNORECASE)
_UNIT_NS = {"nanos": 1, "micros": 10**3, "ms": 10**6, "s": 10**9, "m": 6 * 10**10, "h": 36 * 10**11, "d": 864 * 10**11}


def compile_scoring(leaves: Leaves, kind: str, options: Options, compile_inner: Compile) -> q.Query:
    """Compiles one of `SCORING_QUERIES`. The caller applies `boost` and rejects the options that remain unread."""
    match kind:
        case "function_score":
            return _with_min_score(options, _function_score(leaves, options, compile_inner))
        case "boosting":
            positive, negative = (compile_inner(options.required(key)) for key in ("positive", "negative"))
            if (weight := options.number("negative_boost", -1, 0, BOOST_MAX)) < 0:
                raise options.error("query requires 'negative_boost' to be set to be a positive value")
            return q.FunctionScore(positive, (q.Weighted(None, weight, negative),))
        case "knn":
            return compile_knn(leaves, options, compile_inner)
        case "script_score":
            function = knn_script(leaves, options.required("script"))
            query = _scored_by(compile_inner(options.required("query")), function)
            return _with_min_score(options, boosted(query, options.number("boost", 1, 0, BOOST_MAX)))
        case "rank_feature":
            return _rank_feature(leaves, options)
    return _distance_feature(leaves, options)


def _scored_by(query: q.Query, function: f.Function) -> q.Query:
    return q.FunctionScore(query, (q.Weighted(function),), boost_mode="replace")


def _with_min_score(options: Options, query: q.Query) -> q.Query:
    if options.unread.get("min_score") is None:
        return query
    return q.MinScore(query, options.number("min_score", 0, -q.SCORE_MAX, q.SCORE_MAX))


def _function_score(leaves: Leaves, options: Options, compile_inner: Compile) -> q.Query:
    # As in OpenSearch, the boost applies to the inner query.
    query = boosted(compile_inner(options.get("query", {"match_all": {}})), options.number("boost", 1, 0, BOOST_MAX))
    single = {key: options.get(key) for key in (*_FUNCTIONS, "weight") if key in options.unread}
    if not isinstance(bodies := options.get("functions", []), list) or len(single) + bool(bodies) > 1:
        raise options.error("requires either one function or an array [functions]")
    functions = tuple(_weighted(leaves, each, compile_inner) for each in ([single] if single else bodies))
    score_mode = options.choice("score_mode", (*_MODES, "first"), "multiply")
    boost_mode = options.choice("boost_mode", (*_MODES, "replace"), "multiply")
    max_boost = options.number("max_boost", q.SCORE_MAX, 0, 1e308)
    if len(functions) == 1 and functions[0].filter is None:
        score_mode = "first"
    return q.FunctionScore(query, functions, score_mode, boost_mode, max_boost, True) if functions else query


def _weighted(leaves: Leaves, body: Any, compile_inner: Compile) -> q.Weighted:
    leaves.count_clauses()
    options = Options("function_score", body)
    has_weight = options.unread.get("weight") is not None
    weight = options.number("weight", 1, 0, q.SCORE_MAX)
    own = compile_inner(options.get("filter", {"match_all": {}}))
    function = None
    if options.unread or not has_weight:
        kind, arguments = options.only_entry()
        function = _function(leaves, kind, Options(kind, arguments))
        options.finish()
    return q.Weighted(function, weight, None if own == q.All() else own)


def _function(leaves: Leaves, kind: str, options: Options) -> f.Function:
    function: f.Function
    if kind in _CURVES:
        function = _decay(leaves, kind, options)
    elif kind == "field_value_factor":
        function = _field_factor(leaves, options)
    elif kind == "random_score":
        function = _random(leaves, options)
    elif kind == "script_score":
        function = knn_script(leaves, options.required("script"))
    else:
        raise unsupported(f"the score function [{kind}]", PARSING)
    options.finish()
    return function


def _is_numeric(field: Field) -> bool:
    return field.key[0] in "if" and field.type not in ("geo_point", "rank_feature")


def _field_factor(leaves: Leaves, options: Options) -> f.Function:
    name = options.text("field")
    has_missing = options.unread.get("missing") is not None
    missing = options.number("missing", 0, -1e308, 1e308)
    if (field := leaves.mapping.field(name)) is None and not has_missing:
        reason = f"Unable to find a field mapper for field [{name}]. No 'missing' value defined."
        raise SearchError(QUERY_SHARD, reason)
    if field is not None and not _is_numeric(field):
        raise SearchError(QUERY_SHARD, f"[field_value_factor] requires a numeric field, but [{name}] is [{field.type}]")
    return f.FieldFactor(
        field.key if field else f"f:{name}",
        NANOS_PER_MS if field and field.type == "date_nanos" else 1,
        options.number("factor", 1, -q.SCORE_MAX, q.SCORE_MAX),
        options.choice("modifier", _MODIFIERS, "none"),
        missing if has_missing else None,
    )


def _random(leaves: Leaves, options: Options) -> f.Function:
    seed = options.text("seed", "")
    name = options.text("field", "")
    if not seed:
        return f.Random(NODE, leaves.now_ms)
    key = NODE
    if name != "_seq_no":
        field = leaves.mapping.field(name or "_id")
        if field is None or field.key[0] not in "kif":
            raise SearchError(QUERY_SHARD, f"field [{name}] cannot be used as a source of random numbers")
        key = field.key
    return f.Random(key, zlib.crc32(seed.encode()))


def _origin(leaves: Leaves, field: Field, value: Any, *, nanos: bool = False, round_up: bool = False) -> f.Origin:
    """Returns an origin. Dates are measured in nanoseconds with `nanos`, and otherwise in milliseconds."""
    try:
        if field.type == "geo_point":
            return f.Origin(field.key, parse_point(value))
        if field.type not in _DATES:
            return f.Origin(field.key, float(parse_number(value)))
        date = parse_date_math(as_text(value), field.format, UTC, round_up, leaves.now_ms, nanos=nanos)
    except ValueError as error:
        raise SearchError(PARSING, f"failed to parse the origin for field [{field.name}]: {error}") from None
    unit = NANOS_PER_MS if field.type == "date_nanos" and not nanos else 1
    return f.Origin(field.key, max(-LONG_MAX, min(date, LONG_MAX)), unit)


def _distance(field: Field, value: Any, name: str, *, nanos: bool = False) -> float:
    """Returns a distance in the unit of `_origin`. Only an `offset` can be 0."""
    if field.type == "geo_point":
        distance = parse_distance(value)
    elif field.type not in _DATES:
        distance = Options(field.name, {name: value}).number(name, 0, 0, 1e308)
    elif found := _DURATION.fullmatch("0s" if value in (0, "0") else as_text(value)):
        distance = int(found[1]) * _UNIT_NS[found[2].lower()] // (1 if nanos else NANOS_PER_MS)
    else:
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse [{name}] with value [{value}] as a time value")
    if distance < 0 or (distance == 0 and name != "offset"):
        raise SearchError(ILLEGAL_ARGUMENT, f"[{name}] must be greater than 0")
    return float(distance)


def _decay(leaves: Leaves, curve: Any, options: Options) -> f.Function:
    mode = options.choice("multi_value_mode", ("min", "max", "avg", "sum", "median"), "min")
    name, body = options.only_entry()
    if (field := leaves.mapping.field(name)) is None:
        raise SearchError(PARSING, f"unknown field [{name}]")
    if field.type == "boolean" or not (_is_numeric(field) or field.type == "geo_point"):
        raise SearchError(PARSING, f"field [{name}] is of type [{field.type}], but only numeric types are supported.")
    own = Options(curve, body)
    origin = _origin(leaves, field, own.get("origin", "now") if field.type in _DATES else own.required("origin"))
    scale = _distance(field, own.required("scale"), "scale")
    offset = _distance(field, own.get("offset", 0), "offset")
    if (decay := own.number("decay", 0.5, 0, 1)) in (0, 1):
        raise own.error("option [decay] must be greater than 0 and less than 1")
    own.finish()
    return f.Decay(origin, curve, scale, offset, decay, mode)


def _distance_feature(leaves: Leaves, options: Options) -> q.Query:
    name = options.text("field")
    origin = options.required("origin")
    pivot = options.required("pivot")
    if (field := leaves.mapping.field(name)) is None:
        return q.NOTHING
    if field.type not in (*_DATES, "geo_point"):
        reason = f"Illegal data type of [{field.type}]! [distance_feature] requires a date, date_nanos or geo_point"
        raise SearchError(QUERY_SHARD, reason)
    nanos = field.type == "date_nanos"
    function = f.Proximity(
        _origin(leaves, field, origin, nanos=nanos, round_up=True), _distance(field, pivot, "pivot", nanos=nanos)
    )
    return _scored_by(q.Range(field.key), function)


def _rank_feature(leaves: Leaves, options: Options) -> q.Query:
    field = leaves.mapping.field(name := options.text("field"))
    curve: Any = next((key for key in ("log", "sigmoid", "linear") if key in options.unread), "saturation")
    own = Options(curve, options.object(curve))
    parameter = 0.0
    exponent = 1.0
    if curve != "linear":
        parameter = own.number("scaling_factor" if curve == "log" else "pivot", 0, float(curve == "log"), q.SCORE_MAX)
    if curve == "sigmoid":
        exponent = own.number("exponent", 0, 0, q.SCORE_MAX)
    if curve in ("log", "sigmoid") and not (parameter and exponent):
        raise own.error("requires [scaling_factor]" if curve == "log" else "requires a positive [pivot] and [exponent]")
    own.finish()
    if field is None:
        if (parent := leaves.mapping.field(name.rpartition(".")[0])) and parent.type == "rank_features":
            raise unsupported(f"a [rank_feature] query on the field [{parent.name}] of type [rank_features]")
        return q.NOTHING
    if field.type != "rank_feature":
        raise SearchError(QUERY_SHARD, f"[rank_feature] query only works on [rank_feature] fields, not [{field.type}]")
    if curve == "log" and not field.positive_score_impact:
        raise SearchError(QUERY_SHARD, "Cannot use the [log] function with a field that has a negative score impact")
    return _scored_by(q.Range(field.key), f.Feature(field.key, curve, parameter, exponent))


def compile_rescore(body: Any, compile_query: Compile, window_max: int = RESCORE_WINDOW_MAX) -> list[q.Rescore]:
    """Compiles the search option `rescore`."""
    if len(as_list(body)) > RESCORE_STEPS_MAX:
        raise unsupported(f"[rescore] with more than {RESCORE_STEPS_MAX} queries")
    steps = []
    for options in (Options("rescore", each) for each in as_list(body)):
        if (window := options.integer("window_size", 10)) > window_max:
            reason = f"Rescore window [{window}] is too large. It must be less than [{window_max}]."
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        own = Options("query", options.required("query"))
        query = compile_query(own.required("rescore_query"))
        weights = [own.number(key, 1, -BOOST_MAX, BOOST_MAX) for key in ("query_weight", "rescore_query_weight")]
        mode = own.choice("score_mode", ("total", "multiply", "avg", "max", "min"), "total")
        steps.append(q.Rescore(query, window, weights[0], weights[1], "sum" if mode == "total" else mode))
        own.finish()
        options.finish()
    return steps
