"""Evaluates `FunctionScore` queries on columns."""

import math
import zlib
from collections.abc import Callable

import numpy as np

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


class InvalidScore(SearchError):
    """A function has no valid result for a document."""


def function_score(snapshot: Snapshot, query: q.FunctionScore) -> Matches:
    """Returns the matches with their new scores. Raises InvalidScore if a score is negative or undefined."""
    rows, scores = snapshot.matches(query.query, query.boost_mode != "replace")
    factors = np.ones(len(rows))
    weights = np.zeros(len(rows))
    is_scored = np.zeros(len(rows), bool)
    operator = OPERATORS["sum" if query.score_mode == "avg" else query.score_mode]
    with np.errstate(all="ignore"):
        for each in query.functions:
            applies = ~is_scored if query.score_mode == "first" else np.ones(len(rows), bool)
            if each.filter is not None:
                applies &= np.isin(rows, snapshot.matches(each.filter).rows, kind="table")
            own = each.weight * _evaluate(snapshot, each.function, rows[applies])
            factors[applies] = np.where(is_scored[applies], operator(factors[applies], own), own)
            weights[applies] += each.weight
            is_scored |= applies
        if query.score_mode in ("sum", "avg"):
            factors = np.where(weights == 0, 1, factors / weights if query.score_mode == "avg" else factors)
        scores = OPERATORS[query.boost_mode](scores, np.minimum(factors, query.max_boost))
    if len(invalid := scores[~(scores >= 0)]):
        raise InvalidScore(ILLEGAL_ARGUMENT, f"function score query returned an invalid score: {invalid[0]}")
    return Matches(rows, rounded(scores))


def _evaluate(snapshot: Snapshot, function: f.Function | None, rows: Array) -> Array:
    match function:
        case None:
            return np.ones(len(rows))
        case f.FieldFactor():
            return _field_factor(function, snapshot.column(function.field, rows))
        case f.Decay():
            return _decay(function, _distances(snapshot, function.origin, rows, function.offset))
        case f.Proximity():
            return function.pivot / (function.pivot + _distances(snapshot, function.origin, rows, 0).reduce()[0])
        case f.Feature():
            return _feature(snapshot, function, snapshot.column(function.field, rows).reduce()[0])
        case f.Random():
            return _random(function.seed, snapshot.column(function.field, rows))
    return similarities(snapshot, function, rows)


def _field_factor(function: f.FieldFactor, column: Column) -> Array:
    values, present = column.reduce()
    if function.missing is None and not present.all():
        reason = f"Missing value for field [{function.field[2:]}]; set [missing] in [field_value_factor]"
        raise InvalidScore(ILLEGAL_ARGUMENT, reason)
    values = np.where(present, values if function.unit == 1 else values // function.unit, function.missing or 0.0)
    results = _MODIFIERS[function.modifier](values * function.factor)
    if len(negative := np.flatnonzero(results < 0)):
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
            distances = np.where(distances < 2**62, np.abs(values - origin.value), distances)
    return column.mapped(np.maximum(distances - offset, 0.0))


def _decay(function: f.Decay, distances: Column) -> Array:
    ratios: Array = distances.reduce(function.mode)[0] / function.scale
    if function.curve == "linear":
        return np.asarray(np.maximum(1 - ratios * (1 - function.decay), 0))
    return np.exp(math.log(function.decay) * (ratios**2 if function.curve == "gauss" else ratios))


def _feature(snapshot: Snapshot, function: f.Feature, values: Array) -> Array:
    if function.curve == "linear" or not len(values):
        return values
    if function.curve == "log":
        return np.log(function.parameter + values)
    if not (pivot := function.parameter):
        # The mean of the bits of floats approximates their geometric mean.
        every = snapshot.column(function.field, snapshot.matches(q.Range(function.field)).rows).values
        mean = int((every.astype(np.float32).view(np.int32) >> _FEATURE_SHIFT).mean())
        pivot = float(np.int32(mean << _FEATURE_SHIFT).view(np.float32))
    return np.asarray(1 / (1 + (pivot / values) ** function.exponent))


def _random(seed: int, column: Column) -> Array:
    values, present = column.reduce()
    if column.terms:
        used, positions = np.unique(values, return_inverse=True)
        texts = map(str.encode, map(column.terms.__getitem__, used.tolist()))
        values = np.fromiter(map(zlib.crc32, texts), np.int64, len(used))[positions] * present
    # The finalizer of SplitMix64.
    bits = values.view(np.uint64) + np.uint64((seed + 1) * 0x9E3779B97F4A7C15 % 2**64)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB)):
        bits = (bits ^ (bits >> np.uint64(shift))) * np.uint64(factor)
    return np.asarray((bits >> np.uint64(40)) / 2**24)
