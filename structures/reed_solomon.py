"""Reed-Solomon codes: k data fragments (shards) are encoded as n, any k of which reconstruct the rest.

Fragments are vectors over GF(2^8), whose elements are bytes: addition is XOR, and multiplication is polynomial
multiplication modulo POLYNOMIAL. Fragment i is row i of a generator matrix times the data. The first k rows are the
identity, so the code is systematic. The other rows come from a Cauchy matrix (Blömer et al., "An XOR-Based
Erasure-Resilient Coding Scheme", 1995), whose square submatrices are all invertible. Each is scaled to start with 1, so
with a single data fragment all fragments are copies.

The matrix is part of the storage format and must never change.
"""

from collections.abc import Sequence
from functools import lru_cache, reduce

POLYNOMIAL = 0x11D

_NONZERO_ELEMENTS = 255


def _powers_of_two() -> list[int]:
    """Returns 2^0 to 2^254 in GF(2^8), which are all of its nonzero elements."""
    powers = []
    power = 1
    for _ in range(_NONZERO_ELEMENTS):
        powers.append(power)
        power <<= 1
        if power > 0xFF:
            power ^= POLYNOMIAL
    return powers


_EXP = _powers_of_two() * 2
"""The powers of 2 by exponent. The table is repeated so that a sum of two logarithms needs no modulo."""
_LOG = {power: exponent for exponent, power in enumerate(_EXP[:_NONZERO_ELEMENTS])}


def gf_multiply(a: int, b: int) -> int:
    """Returns the product of two elements of GF(2^8)."""
    return _EXP[_LOG[a] + _LOG[b]] if a and b else 0


def gf_inverse(a: int) -> int:
    """Returns the multiplicative inverse of `a`, which must not be 0."""
    return _EXP[_NONZERO_ELEMENTS - _LOG[a]]


def generator_row(data_shards: int, index: int) -> list[int]:
    """Returns row `index` of the generator matrix: one coefficient per data fragment."""
    if index < data_shards:
        return [int(column == index) for column in range(data_shards)]
    return [gf_multiply(index, gf_inverse(index ^ column)) for column in range(data_shards)]


@lru_cache(maxsize=4096)
def reconstruction_coefficients(have: tuple[int, ...], wanted: tuple[int, ...]) -> tuple[bytes, ...]:
    """Returns the coefficients that reconstruct each `wanted` fragment from the k fragments in `have`. O(k^3), and
    cached.
    """
    size = len(have)
    inverse = _invert_generator_rows(have)
    coefficients = []
    for index in wanted:
        # Multiply the fragment's generator row by the inverse.
        product = bytearray(size)
        for factor, inverse_row in zip(generator_row(size, index), inverse, strict=True):
            for column, value in enumerate(inverse_row):
                product[column] ^= gf_multiply(factor, value)
        coefficients.append(bytes(product))
    return tuple(coefficients)


def _invert_generator_rows(indexes: tuple[int, ...]) -> list[list[int]]:
    """Returns the inverse of the matrix of the given generator rows, by Gauss-Jordan elimination."""
    size = len(indexes)
    # Each row is extended with a row of the identity matrix, which the first `size` generator rows form.
    rows = [generator_row(size, index) + generator_row(size, position) for position, index in enumerate(indexes)]
    for column in range(size):
        pivot = next(row for row in range(column, size) if rows[row][column])
        rows[column], rows[pivot] = rows[pivot], rows[column]
        factor = gf_inverse(rows[column][column])
        rows[column] = [gf_multiply(factor, value) for value in rows[column]]
        for row in range(size):
            factor = rows[row][column]
            if row != column and factor:
                rows[row] = [a ^ gf_multiply(factor, b) for a, b in zip(rows[row], rows[column], strict=True)]
    return [row[size:] for row in rows]


@lru_cache(maxsize=256)
def _multiplication_table(factor: int) -> bytes:
    return bytes(gf_multiply(factor, value) for value in range(256))


def linear_combination(factors: bytes, shards: Sequence[bytes]) -> bytes:
    """Returns the linear combination of equal-length fragments with coefficients `factors`. About 50 MB/s."""
    products = [shard.translate(_multiplication_table(factor)) for factor, shard in zip(factors, shards, strict=True)]
    terms = (int.from_bytes(product, "little") for product in products)
    return reduce(int.__xor__, terms).to_bytes(len(shards[0]), "little")
