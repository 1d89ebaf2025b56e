"""Native histograms, which OTLP calls exponential histograms, and their arithmetic.

At the schema `s`, the bucket with the index `i` covers the magnitudes in `(2^((i-1) / 2^s), 2^(i / 2^s)]`. Lowering the
schema by one merges pairs of buckets, so any two histograms can be added.

In an array of sample values, a histogram is a *reference*: a NaN whose payload is a number. The store and each query
number their histograms separately. Copying a value preserves a reference, and arithmetic on one has no meaning.
"""

import math
import sys
from collections.abc import Sequence
from decimal import Decimal

import msgspec
import numpy as np
from numpy.typing import NDArray

SCHEMA_MIN = -4
SCHEMA_MAX = 8
BUCKETS_MAX = 1024
"""Maximum number of non-empty buckets of a stored histogram. One with more gets a lower schema."""

_KEY_OFFSET = 1 << 20
_EXPONENT_MAX = 1100
"""A bound on the binary exponents of bucket boundaries. Those of float64 are between -1074 and 1024."""
_NUMBER_BITS = 48
_REFERENCE_PREFIX = 0x7FFA
"""The upper 16 bits of a reference. They make the value a NaN, and the lower _NUMBER_BITS hold the number."""
_BOUNDS = np.array([float(2 ** (Decimal(index) / 2**SCHEMA_MAX)) for index in range(2**SCHEMA_MAX)])
"""The bucket bounds in [1, 2) at SCHEMA_MAX. Replicas must agree on them, and `np.exp2` depends on the processor."""

_Floats = NDArray[np.float64]
_Integers = NDArray[np.int64]


class Histogram(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A native histogram. This is also its format in commands and records."""

    schema: int
    count: float
    sum: float
    zero_threshold: float
    zero_count: float
    packed_keys: bytes
    """The ascending keys of the non-empty buckets, as `<i4`: `2^20 + index`, negated for a bucket below zero."""
    packed_counts: bytes
    """The count of each bucket, as `<f8`."""

    @property
    def keys(self) -> NDArray[np.int32]:
        return np.frombuffer(self.packed_keys, "<i4")

    @property
    def counts(self) -> _Floats:
        return np.frombuffer(self.packed_counts, "<f8")

    @property
    def size_bytes(self) -> int:
        """The approximate size in memory."""
        return 256 + len(self.packed_keys) + len(self.packed_counts)

    def buckets(self) -> tuple[_Floats, _Floats, _Floats]:
        """Returns the lower bound, upper bound and count of each non-empty bucket, including the zero bucket."""
        keys = self.keys
        counts = self.counts
        threshold = self.zero_threshold
        inner, outer = _magnitudes(keys, self.schema)
        inner = np.where(outer > threshold, np.maximum(inner, threshold), inner)
        lower = np.where(keys < 0, -outer, inner)
        upper = np.where(keys < 0, -inner, outer)
        if not self.zero_count:
            return lower, upper, counts
        zero_index = keys.searchsorted(0)
        return (
            np.insert(lower, zero_index, -threshold),
            np.insert(upper, zero_index, threshold),
            np.insert(counts, zero_index, self.zero_count),
        )


def make_histogram(
    schema: int,
    count: float,
    total: float,
    zero: tuple[float, float],
    negative: tuple[_Integers, _Floats],
    positive: tuple[_Integers, _Floats],
) -> Histogram:
    """Returns a histogram within SCHEMA_MAX and BUCKETS_MAX. Raises ValueError.

    `zero` has the zero bucket's threshold and count. `negative` and `positive` have bucket indexes and counts.
    """
    if not SCHEMA_MIN <= schema <= 52:
        raise ValueError(f"a histogram has the scale or schema {schema}, which is not between {SCHEMA_MIN} and 52")
    negative_indexes, negative_counts = negative
    positive_indexes, positive_counts = positive
    counts = np.concatenate([negative_counts, positive_counts])
    are_scalars_valid = all(0 <= number < math.inf for number in (count, *zero))
    are_buckets_valid = ((counts >= 0) & (counts < math.inf)).all()
    if not are_scalars_valid or not are_buckets_valid:
        raise ValueError("a count or the zero threshold of a histogram is negative or not finite")
    stored_schema = min(schema, SCHEMA_MAX)
    indexes = _merge_indexes(np.concatenate([negative_indexes, positive_indexes]), schema - stored_schema)
    index_max = _EXPONENT_MAX * 2.0**stored_schema + 1
    if (np.abs(indexes[counts > 0]) > index_max).any():
        raise ValueError("a bucket of a histogram is outside the range of floating-point numbers")
    keys = indexes + _KEY_OFFSET
    keys[: len(negative_indexes)] *= -1
    buckets = _pack(*_add_equal_keys(keys, counts))
    return limit_buckets(Histogram(stored_schema, count, total, *zero, *buckets))


def limit_buckets(histogram: Histogram) -> Histogram:
    """Lowers the schema of a histogram until it has at most BUCKETS_MAX buckets."""
    while len(histogram.counts) > BUCKETS_MAX:
        schema = histogram.schema - 1
        keys, counts = _add_equal_keys(_keys_at(histogram, schema), histogram.counts)
        packed_keys, packed_counts = _pack(keys, counts)
        histogram = msgspec.structs.replace(
            histogram, schema=schema, packed_keys=packed_keys, packed_counts=packed_counts
        )
    return histogram


def add(histograms: Sequence[Histogram], subtracted: Histogram | None = None) -> Histogram:
    """Returns the sum of histograms, less `subtracted`, with their lowest schema and their widest zero bucket."""
    terms = [*histograms] if subtracted is None else [*histograms, _negate(subtracted)]
    first = terms[0]
    schema = min([term.schema for term in terms])
    threshold = first.zero_threshold
    if any(term.zero_threshold != threshold for term in terms):
        threshold = _common_threshold(terms)
        terms = [_widen_zero_bucket(term, threshold) for term in terms]
        first = terms[0]
    counts = np.frombuffer(b"".join([term.packed_counts for term in terms]), "<f8")
    have_same_buckets = all(term.packed_keys == first.packed_keys and term.schema == schema for term in terms)
    if have_same_buckets:
        buckets = _pack(first.keys, counts.reshape(len(terms), -1).sum(axis=0))
    else:
        keys = np.concatenate([_keys_at(term, schema) for term in terms])
        buckets = _pack(*_add_equal_keys(keys, counts))
    count = sum([term.count for term in terms])
    total = _exact_sum([term.sum for term in terms])
    zero_count = sum([term.zero_count for term in terms])
    return Histogram(schema, count, total, threshold, zero_count, *buckets)


def multiply(histogram: Histogram, factor: float) -> Histogram:
    """Multiplies all counts and the sum of a histogram."""
    count = histogram.count * factor
    total = histogram.sum * factor
    zero_count = histogram.zero_count * factor
    buckets = _pack(histogram.keys, histogram.counts * factor)
    return Histogram(histogram.schema, count, total, histogram.zero_threshold, zero_count, *buckets)


def divide(histogram: Histogram, divisor: float) -> Histogram:
    """Divides all counts and the sum of a histogram. As in Prometheus, a division by zero removes the buckets."""
    count, total, zero_count = np.divide((histogram.count, histogram.sum, histogram.zero_count), divisor).tolist()
    buckets = _pack(histogram.keys, histogram.counts / divisor) if divisor else (b"", b"")
    return Histogram(histogram.schema, count, total, histogram.zero_threshold, zero_count, *buckets)


def is_reset(previous: Histogram, current: Histogram) -> bool:
    """Returns whether a counter was reset between two samples: a count has decreased, or the resolution increased."""
    if current.count < previous.count or current.schema > previous.schema:
        return True
    have_same_buckets = (
        previous.packed_keys == current.packed_keys
        and previous.schema == current.schema
        and previous.zero_threshold == current.zero_threshold
    )
    if have_same_buckets:
        return current.zero_count < previous.zero_count or bool((current.counts < previous.counts).any())
    change = add([current], subtracted=previous)
    if change.zero_threshold != current.zero_threshold:
        return True
    return change.zero_count < 0 or bool((change.counts < 0).any())


def is_reference(values: _Floats) -> NDArray[np.bool_]:
    """Returns a mask of the values that refer to histograms."""
    mask: NDArray[np.bool_] = (values.view(np.int64) >> _NUMBER_BITS) == _REFERENCE_PREFIX
    return mask


def to_references(numbers: Sequence[int] | _Integers) -> _Floats:
    """Returns the sample values that refer to the histograms with the given numbers."""
    bits = np.asarray(numbers, np.int64) | (_REFERENCE_PREFIX << _NUMBER_BITS)
    return bits.view(np.float64)


def to_numbers(references: _Floats) -> _Integers:
    """Returns the numbers of the histograms to which sample values refer."""
    return references.view(np.int64) & ((1 << _NUMBER_BITS) - 1)


def _exact_sum(values: list[float]) -> float:
    try:
        return math.fsum(values)
    except (OverflowError, ValueError):  # The result is not finite.
        return sum(values)


def _negate(histogram: Histogram) -> Histogram:
    schema = histogram.schema
    threshold = histogram.zero_threshold
    counts = (-histogram.counts).astype("<f8").tobytes()
    return Histogram(
        schema, -histogram.count, -histogram.sum, threshold, -histogram.zero_count, histogram.packed_keys, counts
    )


def _pack(keys: NDArray[np.integer], counts: _Floats) -> tuple[bytes, bytes]:
    """Returns the `packed_keys` and `packed_counts` of the non-empty buckets."""
    is_used = counts != 0
    return keys[is_used].astype("<i4", copy=False).tobytes(), counts[is_used].astype("<f8", copy=False).tobytes()


def _add_equal_keys(keys: NDArray[np.integer], counts: _Floats) -> tuple[NDArray[np.integer], _Floats]:
    """Returns the distinct keys in ascending order, and the total count of each."""
    if not len(keys):
        return keys, counts
    order = keys.argsort(kind="stable")
    keys = keys[order]
    (starts,) = np.concatenate(([True], keys[1:] != keys[:-1])).nonzero()
    return keys[starts], np.add.reduceat(counts[order], starts)


def _merge_indexes(indexes: NDArray[np.integer], schema_decrease: int) -> NDArray[np.integer]:
    """Returns the index that each bucket has at a schema that is lower by `schema_decrease`."""
    return ((indexes - 1) >> schema_decrease) + 1


def _keys_at(histogram: Histogram, schema: int) -> NDArray[np.integer]:
    """Returns the key that each bucket has at an equal or lower schema."""
    keys = histogram.keys
    if schema == histogram.schema:
        return keys
    indexes = np.abs(keys) - _KEY_OFFSET
    merged: NDArray[np.integer] = _merge_indexes(indexes, histogram.schema - schema) + _KEY_OFFSET
    return np.where(keys < 0, -merged, merged)


def _magnitudes(keys: NDArray[np.integer], schema: int) -> tuple[_Floats, _Floats]:
    """Returns the absolute values of each bucket's two bounds, the smaller one first."""
    # Bucket `i` lies between the bounds `i - 1` and `i`, which become the two rows.
    bound_indexes = np.abs(keys) - _KEY_OFFSET - np.array([[1], [0]], np.int64)
    indexes = bound_indexes << (SCHEMA_MAX - schema)
    mantissas = _BOUNDS[indexes % len(_BOUNDS)]
    exponents = (indexes >> SCHEMA_MAX).astype(np.int32)
    with np.errstate(over="ignore", under="ignore"):
        bounds = np.ldexp(mantissas, exponents)
    # The bound 2^1024 overflows, so the largest finite number replaces it.
    is_last_finite = indexes == (sys.float_info.max_exp << SCHEMA_MAX)
    inner, outer = np.where(is_last_finite, sys.float_info.max, bounds)
    return inner, outer


def _common_threshold(histograms: Sequence[Histogram]) -> float:
    """Returns the lowest zero threshold to which all histograms can be widened without splitting a bucket."""
    threshold = max([histogram.zero_threshold for histogram in histograms])
    # A bound at one schema is a bound at all higher schemas, so one pass from the highest schema suffices.
    for source in sorted(histograms, key=lambda histogram: -histogram.schema):
        if source.zero_threshold < threshold:
            inner, outer = _magnitudes(source.keys, source.schema)
            threshold = float(outer[inner < threshold].max(initial=threshold))
    return threshold


def _widen_zero_bucket(histogram: Histogram, threshold: float) -> Histogram:
    if histogram.zero_threshold == threshold:
        return histogram
    _, outer = _magnitudes(histogram.keys, histogram.schema)
    is_inside = outer <= threshold
    zero_count = histogram.zero_count + float(histogram.counts[is_inside].sum())
    buckets = _pack(histogram.keys[~is_inside], histogram.counts[~is_inside])
    return Histogram(histogram.schema, histogram.count, histogram.sum, threshold, zero_count, *buckets)
