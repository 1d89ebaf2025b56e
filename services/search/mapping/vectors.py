"""The types `knn_vector` and `dense_vector`.

A vector is packed as little-endian float32 and kept in `Stored.values` under its field's key. Searches are exact, so
the parameters of approximate indexes have no effect.
"""

import math
import struct
from dataclasses import dataclass
from typing import Any

from services.search.errors import MAPPER_PARSING
from services.search.options import Options

DIMENSION_MAX = 16_000
_SPACES = ("l2", "l1", "linf", "cosinesimil", "innerproduct")
_SIMILARITIES = {
    "l2_norm": "l2",
    "cosine": "cosinesimil",
    "dot_product": "dot_product",
    "max_inner_product": "innerproduct",
}


@dataclass(frozen=True, slots=True)
class VectorSpace:
    """The parameters of a vector field. `space` is a `space_type` of OpenSearch, or Elasticsearch's `dot_product`."""

    dimension: int
    """0 for a `dense_vector` without `dims`, until its first vector sets them."""
    space: str
    engine: str = "faiss"
    is_bytes: bool = False

    def pack(self, value: Any) -> bytes:
        """Returns a JSON array as packed float32. Raises ValueError if it is not a valid vector of this space."""
        if not isinstance(value, list):
            raise ValueError("expected an array of numbers")
        if not value and self.dimension == 0:
            raise ValueError("expected an array of numbers")
        if len(value) != self.dimension:
            raise ValueError(f"Vector dimension mismatch. Expected: {self.dimension}, Given: {len(value)}")
        try:
            numbers = list(map(float, value))
            packed = struct.pack(f"<{self.dimension}f", *numbers)
        except (TypeError, OverflowError):
            raise ValueError("expected an array of 32-bit floats") from None
        has_boolean = bool in map(type, value)
        if has_boolean or not math.isfinite(sum(numbers)):
            raise ValueError("expected an array of finite numbers")
        if self.is_bytes and not all(number.is_integer() and -128 <= number <= 127 for number in numbers):
            raise ValueError("the values of a byte vector must be integers between -128 and 127")
        if self.space == "cosinesimil" and not any(unpack_vector(packed)):
            raise ValueError("zero vector is not supported when space type is [cosinesimil]")
        return packed


def unpack_vector(packed: bytes) -> tuple[float, ...]:
    """Returns the numbers of a packed vector."""
    dimension = len(packed) // struct.calcsize("<f")
    return struct.unpack(f"<{dimension}f", packed)


def dense_vector_space(options: Options) -> VectorSpace:
    """Reads the parameters of Elasticsearch's type `dense_vector`."""
    dimension = options.integer("dims", 0, lowest=1, highest=DIMENSION_MAX)
    element_type = options.choice("element_type", ("float", "byte"), "float")
    similarity = options.choice("similarity", _SIMILARITIES, "cosine")
    return VectorSpace(dimension, _SIMILARITIES[similarity], "lucene", is_bytes=element_type == "byte")


def knn_vector_space(options: Options, default_space: str) -> VectorSpace:
    """Reads the parameters of the type `knn_vector`. `default_space` is the setting `knn.space_type`."""
    dimension = options.integer("dimension", 0, lowest=1, highest=DIMENSION_MAX)
    if dimension == 0:
        raise options.error("requires [dimension]")
    data_type = options.choice("data_type", ("float", "byte"), "float")
    method = Options("method", options.object("method"), MAPPER_PARSING)
    has_field_space = "space_type" in options.unread
    field_space = options.choice("space_type", _SPACES, default_space)
    space = method.choice("space_type", _SPACES, field_space)
    if has_field_space and space != field_space:
        raise options.error("has different values for [space_type] and [method.space_type]")
    method.choice("name", ("hnsw", "ivf", "flat"), "hnsw")
    engine = method.choice("engine", ("faiss", "lucene", "nmslib"), "faiss")
    method.object("parameters")
    method.finish()
    options.choice("mode", ("in_memory", "on_disk"), "in_memory")
    options.get("compression_level")
    return VectorSpace(dimension, space, engine, is_bytes=data_type == "byte")
