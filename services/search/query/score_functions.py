"""Compiles the functions of `function_score`."""

import re
import sys
import zlib
from datetime import UTC
from typing import Any

from services.search.engine import field_kinds
from services.search.engine.query import SCORE_MAX
from services.search.engine.score_functions import Decay, FieldFactor, Function, Origin, Random
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.dates import NANOS_PER_MS, parse_date_math
from services.search.mapping.fields import NODE, Field, parse_number
from services.search.mapping.geo import parse_point
from services.search.options import Options, as_text
from services.search.query.geo import parse_distance
from services.search.query.knn import knn_script
from services.search.query.leaves import Leaves, has_column
from services.search.query.limits import LONG_MAX

DATE_TYPES = ("date", "date_nanos")
_DECAY_CURVES = ("gauss", "exp", "linear")
FUNCTIONS = (*_DECAY_CURVES, "field_value_factor", "random_score", "script_score")
_MODIFIERS = ("none", "log", "log1p", "log2p", "ln", "ln1p", "ln2p", "square", "sqrt", "reciprocal")
_DURATION = re.compile(r"\s*([0-9]{1,19})\s*(nanos|micros|ms|s|m|h|d)\s*", re.IGNORECASE)
_UNIT_NS = {
    "nanos": 1,
    "micros": 10**3,
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
    "d": 86_400 * 10**9,
}


def compile_function(leaves: Leaves, options: Options) -> Function:
    """Compiles the function whose name and options are given."""
    function: Function
    if options.name in _DECAY_CURVES:
        function = _decay(leaves, options)
    elif options.name == "field_value_factor":
        function = _field_factor(leaves, options)
    elif options.name == "random_score":
        function = _random(leaves, options)
    elif options.name == "script_score":
        function = knn_script(leaves, options.required("script"))
    else:
        raise unsupported(f"the score function [{options.name}]", PARSING)
    options.finish()
    return function


def parse_origin(field: Field, value: Any, now_ms: int, *, nanos: bool = False, round_up: bool = False) -> Origin:
    """Returns an origin. Dates are measured in nanoseconds with `nanos`, and otherwise in milliseconds."""
    try:
        if field.type == "geo_point":
            return Origin(field.key, parse_point(value))
        if field.type not in DATE_TYPES:
            return Origin(field.key, float(parse_number(value)))
        date = parse_date_math(as_text(value), field.format, UTC, round_up, now_ms, nanos=nanos)
    except ValueError as error:
        raise SearchError(PARSING, f"failed to parse the origin for field [{field.name}]: {error}") from None
    date = max(-LONG_MAX, min(date, LONG_MAX))
    unit = NANOS_PER_MS if field.type == "date_nanos" and not nanos else 1
    return Origin(field.key, date, unit)


def parse_field_distance(field: Field, value: Any, option: str, *, nanos: bool = False) -> float:
    """Returns a distance in the unit of `parse_origin`. Only the option `offset` can be 0."""
    if field.type == "geo_point":
        distance = parse_distance(value)
    elif field.type in DATE_TYPES:
        duration_ns = _parse_duration_ns(value, option)
        distance = duration_ns if nanos else duration_ns // NANOS_PER_MS
    else:
        distance = Options(field.name, {option: value}).number(option, 0, 0, sys.float_info.max)
    if distance < 0 or (distance == 0 and option != "offset"):
        raise SearchError(ILLEGAL_ARGUMENT, f"[{option}] must be greater than 0")
    return float(distance)


def _parse_duration_ns(value: Any, option: str) -> int:
    if value in (0, "0"):  # Only zero needs no unit.
        return 0
    if (match := _DURATION.fullmatch(as_text(value))) is None:
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse [{option}] with value [{value}] as a time value")
    amount, unit = match.groups()
    return int(amount) * _UNIT_NS[unit.lower()]


def _is_numeric(field: Field) -> bool:
    return field_kinds.is_numeric(field.key) and field.type not in ("geo_point", "rank_feature")


def _field_factor(leaves: Leaves, options: Options) -> Function:
    name = options.text("field")
    has_missing = options.has("missing")
    missing = options.number("missing", 0, -sys.float_info.max, sys.float_info.max)
    field = leaves.mapping.field(name)
    if field is None:
        if not has_missing:
            reason = f"Unable to find a field mapper for field [{name}]. No 'missing' value defined."
            raise SearchError(QUERY_SHARD, reason)
        field = Field(name, "double", f"f:{name}")  # No document has a value.
    if not _is_numeric(field):
        raise SearchError(QUERY_SHARD, f"[field_value_factor] requires a numeric field, but [{name}] is [{field.type}]")
    unit = NANOS_PER_MS if field.type == "date_nanos" else 1
    factor = options.number("factor", 1, -SCORE_MAX, SCORE_MAX)
    modifier = options.choice("modifier", _MODIFIERS, "none")
    return FieldFactor(field.key, unit, factor, modifier, missing if has_missing else None)


def _random(leaves: Leaves, options: Options) -> Function:
    seed_text = options.text("seed", "")
    name = options.text("field", "")
    if not seed_text:
        return Random(NODE, leaves.now_ms)
    seed = zlib.crc32(seed_text.encode())
    if name == "_seq_no":
        return Random(NODE, seed)
    field = leaves.mapping.field(name or "_id")
    if field is None or not has_column(field):
        raise SearchError(QUERY_SHARD, f"field [{name}] cannot be used as a source of random numbers")
    return Random(field.key, seed)


def _decay(leaves: Leaves, function_options: Options) -> Function:
    curve: Any = function_options.name
    mode = function_options.choice("multi_value_mode", ("min", "max", "avg", "sum", "median"), "min")
    name, body = function_options.only_entry()
    if (field := leaves.mapping.field(name)) is None:
        raise SearchError(PARSING, f"unknown field [{name}]")
    has_distances = field.type == "geo_point" or (_is_numeric(field) and field.type != "boolean")
    if not has_distances:
        raise SearchError(PARSING, f"field [{name}] is of type [{field.type}], but only numeric types are supported.")
    options = Options(curve, body)
    origin_value = options.get("origin", "now") if field.type in DATE_TYPES else options.required("origin")
    origin = parse_origin(field, origin_value, leaves.now_ms)
    scale = parse_field_distance(field, options.required("scale"), "scale")
    offset = parse_field_distance(field, options.get("offset", 0), "offset")
    decay = options.number("decay", 0.5, 0, 1)
    if decay in (0, 1):
        raise options.error("option [decay] must be greater than 0 and less than 1")
    options.finish()
    return Decay(origin, curve, scale, offset, decay, mode)
