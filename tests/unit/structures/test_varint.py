"""The protobuf varint encoder."""

import runpy
import tracemalloc

from google.protobuf.wrappers_pb2 import Int64Value, UInt64Value
from hypothesis import example, given
from hypothesis import strategies as st

from structures import varint
from structures.varint import encode_varint


@given(st.integers(-(1 << 63), (1 << 64) - 1))
@example(-1)
@example(0)
@example(0x7F)
@example(0x80)
@example((1 << 64) - 1)
def test_encoding_matches_protobuf(number: int) -> None:
    message = Int64Value(value=number) if number < 0 else UInt64Value(value=number)
    assert encode_varint(number) == (message.SerializeToString()[1:] or b"\0")  # protobuf omits a field that is 0.


def test_import_allocates_no_large_tables() -> None:
    tracemalloc.start()
    try:
        namespace = runpy.run_path(varint.__file__)
        allocated_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert "encode_varint" in namespace
    assert allocated_bytes < 512 << 10
