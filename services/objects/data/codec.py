"""Erasure codecs, which compute parity fragments and reconstruct lost ones."""

import ctypes
from collections.abc import Callable, Mapping
from functools import lru_cache
from importlib.util import find_spec
from typing import TypeAlias

from structures.reed_solomon import linear_combination, reconstruction_coefficients

Fragment: TypeAlias = bytes | memoryview

_TABLE_BYTES_PER_COEFFICIENT = 32


ErasureCodec: TypeAlias = Callable[[Mapping[int, Fragment], Mapping[int, memoryview]], None]
"""A function that computes fragments (second argument) from exactly `data_shards` others (first argument). Both map
fragment indexes to buffers of the same nonzero length. All codecs produce the same bytes as `structures.reed_solomon`.
"""


def lookup_table_codec(have: Mapping[int, Fragment], wanted: Mapping[int, memoryview]) -> None:
    """Reconstructs `wanted` fragments from `have` in pure Python, as ISA-L's fallback and test reference."""
    shards = [bytes(shard) for shard in have.values()]
    coefficients = reconstruction_coefficients(tuple(have), tuple(wanted))
    for factors, target in zip(coefficients, wanted.values(), strict=True):
        target[:] = linear_combination(factors, shards)


class IsaLCodec:
    """A codec that calls Intel's ISA-L, bundled with pyeclib. At about 5 GB/s for 4+2, it can run on the event loop.

    pyeclib's own API copies all data twice and prepends 80 bytes to each fragment; it encodes 0.14 to 0.5 GB/s.
    """

    def __init__(self) -> None:
        """Loads the ISA-L codec. Raises OSError if pyeclib, which has wheels only for Linux, is not installed."""
        package = find_spec("pyeclib")
        if package is None or not package.submodule_search_locations:
            raise FileNotFoundError("pyeclib is not installed")
        self._library = ctypes.CDLL(f"{package.submodule_search_locations[0]}.libs/libisal-pyeclib.so.2")
        self._tables = lru_cache(maxsize=4096)(self._make_tables)

    def __call__(self, have: Mapping[int, Fragment], wanted: Mapping[int, memoryview]) -> None:
        sources = [*map(_pin_buffer, have.values())]
        targets = [*map(_pin_buffer, wanted.values())]
        fragment_bytes = len(next(iter(wanted.values())))
        tables = self._tables(tuple(have), tuple(wanted))
        source_array_type = ctypes.c_void_p * len(sources)
        target_array_type = ctypes.c_void_p * len(targets)
        source_pointers = source_array_type(*map(ctypes.addressof, sources))
        target_pointers = target_array_type(*map(ctypes.addressof, targets))
        self._library.ec_encode_data(
            fragment_bytes, len(sources), len(targets), tables, source_pointers, target_pointers
        )

    def _make_tables(self, have: tuple[int, ...], wanted: tuple[int, ...]) -> "ctypes.Array[ctypes.c_char]":
        tables = ctypes.create_string_buffer(_TABLE_BYTES_PER_COEFFICIENT * len(have) * len(wanted))
        coefficients = b"".join(reconstruction_coefficients(have, wanted))
        self._library.ec_init_tables(len(have), len(wanted), coefficients, tables)
        return tables


def _pin_buffer(shard: Fragment) -> ctypes.c_char:
    """Returns a fragment's first byte as a ctypes object that pins the buffer. Read-only buffers are copied."""
    writable = isinstance(shard, memoryview) and not shard.readonly
    return ctypes.c_char.from_buffer(shard if writable else bytearray(shard))


@lru_cache(maxsize=1)
def best_codec() -> ErasureCodec:
    """Returns the fastest erasure codec available on this machine."""
    try:
        return IsaLCodec()
    except OSError:
        return lookup_table_codec
