"""Assigns a routing value or document ID to a shard."""

import struct
import zlib
from collections.abc import Callable
from functools import partial
from typing import Any

from services.search.mapping.analysis import is_third_format

_ROUTING_SHARD_BITS = 10
"""By default, OpenSearch allows an index to be split into up to 2**10 shards."""
_WORD = 0xFFFFFFFF


def shard_function(settings: dict[str, Any]) -> Callable[[str], int]:
    """Returns the function that maps a routing value to the number of its shard in an index."""
    shards = int(settings["number_of_shards"])
    if shards == 1 or not is_third_format(settings):
        return partial(_shard_by_checksum, shards)
    splits = max(1, _ROUTING_SHARD_BITS - (shards - 1).bit_length())
    routing_shards = int(float(settings.get("number_of_routing_shards", shards << splits)))
    return partial(_shard_as_in_opensearch, routing_shards, routing_shards // shards)


def _shard_by_checksum(shards: int, routing: str) -> int:
    return zlib.crc32(routing.encode()) % shards


def _shard_as_in_opensearch(routing_shards: int, factor: int, routing: str) -> int:
    routing_shard = _murmur3(routing.encode("utf-16-le")) % routing_shards
    return routing_shard // factor


def _murmur3(data: bytes) -> int:
    """Returns the signed 32-bit MurmurHash3 with the seed 0."""
    whole_words, tail_bytes = divmod(len(data), 4)
    padded = data + bytes(-tail_bytes % 4)
    state = 0
    for number, (word,) in enumerate(struct.iter_unpack("<I", padded)):
        scrambled = word * 0xCC9E2D51 & _WORD
        scrambled = scrambled << 15 | scrambled >> 17
        state ^= scrambled * 0x1B873593 & _WORD
        if number < whole_words:
            state = state << 13 | state >> 19
            state = (state * 5 + 0xE6546B64) & _WORD
    state ^= len(data)
    state = (state ^ state >> 16) * 0x85EBCA6B & _WORD
    state = (state ^ state >> 13) * 0xC2B2AE35 & _WORD
    state ^= state >> 16
    return state - (1 << 32) if state >> 31 else state
