"""The protobuf varint encoder."""

import runpy
import tracemalloc

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, UInt64Value
from hypothesis import example, given
from hypothesis import strategies as st

from structures import varint
from structures.varint import VarintTooLong, decode_varint, encode_varint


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


@pytest.mark.parametrize("number", [0, 127, 128, 16_383, 16_384, 2**63, 2**64 - 1])
def test_decoding_returns_the_number_and_the_next_position(number: int) -> None:
    encoded = encode_varint(number)
    assert decode_varint(b"\xff" + encoded + b"\xff", 1) == (number, 1 + len(encoded))
    with pytest.raises(IndexError):
        decode_varint(encoded[:-1], 0)


def test_a_varint_beyond_the_limit_is_rejected() -> None:
    assert decode_varint(b"\x80\x01", 0, bytes_max=2) == (128, 2)
    with pytest.raises(VarintTooLong):
        decode_varint(b"\x80\x80\x01", 0, bytes_max=2)
