"""Evaluates `FunctionScore` queries on columns."""

import math
import zlib
from collections.abc import Callable

import numpy as np

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine import score_functions as f
from services.search.engine.columns import Array, Column, Matches, rounded
from services.search.engine.geo import distances_m
from services.search.engine.interface import Snapshot
from services.search.engine.vectors import similarities
from services.search.errors import ILLEGAL_ARGUMENT, SearchError

_MODIFIERS: dict[str, Callable[[Array], Array]] = {
    "none": np.positive,
    "log": np.log10,
    "log1p": lambda values: np.log10(values + 1),
    "log2p": lambda values: np.log10(values + 2),
    "ln": np.log,
    "ln1p": np.log1p,
    "ln2p": lambda values: np.log1p(values + 1),
    "square": np.square,
    "sqrt": np.sqrt,
    "reciprocal": np.reciprocal,
}
OPERATORS: dict[str, Callable[[Array, Array], Array]] = {
    "multiply": np.multiply,
    "sum": np.add,
    "avg": lambda left, right: (left + right) / 2,
    "max": np.maximum,
    "min": np.minimum,
    "first": lambda left, _: left,
    "replace": lambda _, right: right,
}
"""The ways to combine two scores."""
_FEATURE_SHIFT = 15
"""The low bits of a 32-bit float that Lucene drops from a feature."""
_SAFE_INTEGER_DISTANCE = 2**62
"""A smaller difference of two 64-bit integers does not overflow."""
_RANDOM_BITS = 24
"""The bits of a random score, which a 32-bit float holds exactly."""


class InvalidScore(SearchError):
    """A function has no valid result for a document."""


def function_score(snapshot: Snapshot, query: q.FunctionScore) -> Matches:
    """Returns the matches with their new scores. Raises InvalidScore if a score is negative or undefined."""
    rows, query_scores = snapshot.matches(query.query, query.boost_mode != "replace")
    with np.errstate(all="ignore"):
        factors = np.minimum(_combine_functions(snapshot, query, rows), query.max_boost)
        scores = OPERATORS[query.boost_mode](query_scores, factors)
    invalid = scores[np.isnan(scores) | (scores < 0)]
    if len(invalid):
        raise InvalidScore(ILLEGAL_ARGUMENT, f"function score query returned an invalid score: {invalid[0]}")
    return Matches(rows, rounded(scores))


def _combine_functions(snapshot: Snapshot, query: q.FunctionScore, rows: Array) -> Array:
    """Returns the result of `score_mode` for each row. It is 1 if no function applies."""
    factors = np.ones(len(rows))
    weights = np.zeros(len(rows))
    is_scored = np.zeros(len(rows), bool)
    operator = OPERATORS["sum" if query.score_mode == "avg" else query.score_mode]
    for weighted in query.functions:
        applies = ~is_scored if query.score_mode == "first" else np.ones(len(rows), bool)
        if weighted.filter is not None:
            applies &= np.isin(rows, snapshot.matches(weighted.filter).rows, kind="table")
        values = weighted.weight * _evaluate(snapshot, weighted.function, rows[applies])
        combined = operator(factors[applies], values)
        factors[applies] = np.where(is_scored[applies], combined, values)
        weights[applies] += weighted.weight
        is_scored |= applies
    if query.score_mode == "avg":
        return np.where(weights == 0, 1, factors / weights)
    if query.score_mode == "sum":
        return np.where(weights == 0, 1, factors)
    return factors


def _evaluate(snapshot: Snapshot, function: f.Function | None, rows: Array) -> Array:
    match function:
        case None:
            return np.ones(len(rows))
        case f.FieldFactor():
            return _field_factor(function, snapshot.column(function.field, rows))
        case f.Decay():
            return _decay(function, _distances(snapshot, function.origin, rows, function.offset))
        case f.Proximity():
            distances, _ = _distances(snapshot, function.origin, rows, 0).reduce()
            return function.pivot / (function.pivot + distances)
        case f.Feature():
            values, _ = snapshot.column(function.field, rows).reduce()
            return _feature(snapshot, function, values)
        case f.Random():
            return _random(function.seed, snapshot.column(function.field, rows))
    return similarities(snapshot, function, rows)


def _field_factor(function: f.FieldFactor, column: Column) -> Array:
    values, present = column.reduce()
    if function.missing is None and not present.all():
        name = field_kinds.name_of(function.field)
        raise InvalidScore(ILLEGAL_ARGUMENT, f"Missing value for field [{name}]; set [missing] in [field_value_factor]")
    if function.unit != 1:
        values = values // function.unit
    values = np.where(present, values, function.missing or 0.0)
    results = _MODIFIERS[function.modifier](values * function.factor)
    negative = np.flatnonzero(results < 0)
    if len(negative):
        reason = (
            f"field value function must not produce negative scores, but got: [{results[negative[0]]}] "
            f"for field value: [{values[negative[0]]}]"
        )
        raise InvalidScore(ILLEGAL_ARGUMENT, reason)
    return results


def _distances(snapshot: Snapshot, origin: f.Origin, rows: Array, offset: float) -> Column:
    """Returns the distance of each value from an origin, beyond `offset`."""
    column = snapshot.column(origin.field, rows)
    if isinstance(origin.value, tuple):
        distances = distances_m(column.values, *origin.value)
    else:
        values = column.values if origin.unit == 1 else column.values // origin.unit
        distances = np.abs(values - float(origin.value))
        if type(origin.value) is int:  # A float cannot hold nanoseconds since the epoch.
            distances = np.where(distances < _SAFE_INTEGER_DISTANCE, np.abs(values - origin.value), distances)
    return column.mapped(np.maximum(distances - offset, 0.0))


def _decay(function: f.Decay, column: Column) -> Array:
    distances, _ = column.reduce(function.mode)
    ratios = distances / function.scale
    if function.curve == "linear":
        return np.asarray(np.maximum(1 - ratios * (1 - function.decay), 0))
    exponents = ratios**2 if function.curve == "gauss" else ratios
    return np.asarray(np.exp(math.log(function.decay) * exponents))


def _feature(snapshot: Snapshot, function: f.Feature, values: Array) -> Array:
    if function.curve == "linear" or not len(values):
        return values
    if function.curve == "log":
        return np.log(function.parameter + values)
    pivot = function.parameter or _geometric_mean(snapshot, function.field)
    return np.asarray(1 / (1 + (pivot / values) ** function.exponent))


def _geometric_mean(snapshot: Snapshot, field: str) -> float:
    """Approximates the geometric mean of a feature by the mean of the bits of its values, as Lucene does."""
    rows = snapshot.matches(q.Range(field)).rows
    values = snapshot.column(field, rows).values
    bits = values.astype(np.float32).view(np.int32) >> _FEATURE_SHIFT
    mean_bits = int(bits.mean()) << _FEATURE_SHIFT
    return float(np.int32(mean_bits).view(np.float32))


def _random(seed: int, column: Column) -> Array:
    values, present = column.reduce()
    if column.terms:
        # The position of a term differs between snapshots, and its hash does not.
        ordinals, positions = np.unique(values, return_inverse=True)
        texts = map(column.terms.__getitem__, ordinals.tolist())
        hashes = np.fromiter(map(zlib.crc32, map(str.encode, texts)), np.int64, len(ordinals))
        values = np.where(present, hashes[positions], 0)
    # The increment and the finalizer of SplitMix64.
    bits = values.view(np.uint64) + np.uint64((seed + 1) * 0x9E3779B97F4A7C15 % 2**64)
    bits = (bits ^ (bits >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    bits = (bits ^ (bits >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return np.asarray((bits >> np.uint64(64 - _RANDOM_BITS)) / 2**_RANDOM_BITS)
