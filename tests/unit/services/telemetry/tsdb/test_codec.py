"""The page codec is lossless for every bit pattern."""

import struct

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from services.telemetry.series import STALE_BITS
from services.telemetry.tsdb.codec import decode_page, encode_page, pack_columns, unpack_columns
from services.telemetry.tsdb.runs import TIME_MS_MAX, sort_samples


def bits_of(value: float) -> int:
    return int(struct.unpack("<q", struct.pack("<d", value))[0])


INT64 = st.integers(-(2**63), 2**63 - 1)
VALUES = [
    INT64,
    st.floats().map(bits_of),
    st.sampled_from([STALE_BITS, 0, bits_of(-0.0), bits_of(1.0)]),
    st.integers(-(2**54), 2**54).map(float).map(bits_of),
    *(st.integers(-(10**12), 10**12).map(lambda n, scale=scale: bits_of(n / scale)) for scale in (1e2, 1e3, 1e6, 1e9)),
]
TIMES = st.integers(0, 3) | st.integers(0, TIME_MS_MAX)
SERIES = st.one_of([st.dictionaries(TIMES, values, min_size=1, max_size=6) for values in VALUES])


@settings(max_examples=150, deadline=None)
@given(st.dictionaries(st.integers(1, 2**62), SERIES, min_size=1, max_size=6))
def test_page_round_trip_is_bit_exact(page: dict[int, dict[int, int]]) -> None:
    samples = sorted((number, *sample) for number, row in page.items() for sample in row.items())
    decoded = decode_page(encode_page(sort_samples(*np.array(samples).T)))
    assert list(zip(*(column.tolist() for column in decoded.columns()), strict=True)) == samples


@settings(max_examples=50, deadline=None)
@given(st.lists(st.lists(INT64 | st.just(0), max_size=8), max_size=4))
def test_columns_round_trip(columns: list[list[int]]) -> None:
    packed = pack_columns([np.array(column, np.int64) for column in columns])
    assert [column.tolist() for column in unpack_columns(packed)] == columns


def test_decimal_counters_take_about_a_byte_per_sample() -> None:
    values = np.cumsum(np.random.default_rng(1).integers(0, 100, (128, 120)), axis=1) / 100
    ids = np.repeat(np.arange(1, 129), 120)
    times_ms = np.tile(np.arange(120) * 15_000 + 10**12, 128)
    assert len(encode_page(sort_samples(ids, times_ms, values.ravel().view(np.int64)))) < values.size


def test_unknown_version_is_rejected() -> None:
    with pytest.raises(ValueError, match="version 02"):
        unpack_columns(b"\x02" + pack_columns([])[1:])
