"""The compression of pages and of appended batches. Both are lossless for every bit pattern.

A page stores the samples of several series as columns of integers:

- Times are deltas of deltas. Series with identical times share one row.
- The values of a series are a constant; or else integer deltas, if scaling by a power of ten is exact; or else the XOR
  with the previous value, as in Gorilla.

Gorilla packs such integers bit by bit, which numpy cannot vectorize. Instead, each column is zigzag-encoded and split
into byte planes, and zstd removes the zeros. Only the store's own output is decoded; the engine checksums it.
"""

from collections.abc import Sequence
from itertools import pairwise

import msgspec
import numpy as np
import zstandard

from services.telemetry.tsdb.runs import TIME_BITS, Column, Run, expand_ranges

VERSION = b"\x01"
_CONSTANT = 0
_XOR = 1
_FIRST_SCALED = 2
_SCALES = np.array([1.0, 1.0, 1.0, 1e2, 1e3, 1e6, 1e9])
"""The decimal factor that scales sample values to integers, indexed by value encoding; 1 if unscaled."""
_INTEGER_MAX = float(1 << 53)

_compressor = zstandard.ZstdCompressor(level=3)
_decompressor = zstandard.ZstdDecompressor()
_decode_planes = msgspec.msgpack.Decoder(list[tuple[int, memoryview]]).decode


def strip_version(data: bytes) -> memoryview:
    """Returns a stored value without its format version. Raises ValueError for an unknown version."""
    if data[:1] != VERSION:
        raise ValueError(f"a time-series record has the unknown format version {data[:1].hex()}")
    return memoryview(data)[1:]


def pack_columns(columns: Sequence[Column]) -> bytes:
    """Compresses columns of integers. Values near zero compress best."""
    packed = []
    for column in columns:
        zigzag = ((column << 1) ^ (column >> 63)).astype("<i8", copy=False)
        largest = int(zigzag.view("<u8").max(initial=0))
        width_bytes = (largest.bit_length() + 7) // 8
        # Plane `i` has byte `i` of every integer. The planes above the width are all zero, and are omitted.
        planes = zigzag.view(np.uint8).reshape(-1, 8)[:, :width_bytes].T
        packed.append((len(column), planes.tobytes()))
    return VERSION + _compressor.compress(msgspec.msgpack.encode(packed))


def unpack_columns(data: bytes) -> list[Column]:
    """Decompresses and decodes the int64 columns that `pack_columns` encoded."""
    columns = []
    for count, planes in _decode_planes(_decompressor.decompress(strip_version(data))):
        matrix = np.zeros((count, 8), np.uint8)
        if planes:
            for number, plane in enumerate(np.frombuffer(planes, np.uint8).reshape(-1, count)):
                matrix[:, number] = plane
        zigzag = matrix.reshape(-1).view("<u8")
        sign_masks = -(zigzag & 1).view(np.int64)
        columns.append((zigzag >> 1).view(np.int64) ^ sign_masks)
    return columns


def delta_encode(column: Column) -> Column:
    """Returns the first element, followed by the differences between neighbors. `np.cumsum` reverses it."""
    result = column.copy()
    result[1:] -= column[:-1]
    return result


def encode_page(run: Run) -> bytes:
    """Compresses sorted samples into a page. Series IDs must ascend, with at least one series and none empty."""
    offsets = run.offsets
    starts = offsets[:-1]
    counts = np.diff(offsets)
    encodings, integers = _choose_encodings(run.bits, starts, counts)
    changes = delta_encode(integers)
    sample_encodings = np.repeat(encodings, counts)
    sample_encodings[starts] = _CONSTANT  # The first value of each series is stored in its own column.
    previous = np.roll(integers, 1)
    xors = (integers ^ previous)[sample_encodings == _XOR]
    scaled_changes = changes[sample_encodings >= _FIRST_SCALED]
    values = [encodings, integers[starts], scaled_changes, xors]
    return pack_columns([delta_encode(run.ids), *_encode_times(run.times_ms, offsets), *values])


def decode_page(data: bytes) -> Run:
    """Decodes a page of samples that `encode_page` encoded."""
    id_deltas, time_rows, row_counts, first_times, steps, encodings, firsts, changes, xors = unpack_columns(data)

    # A row is a distinct sequence of times, and `time_rows` has the row of each series.
    row_starts = np.cumsum(row_counts) - row_counts
    intervals_ms = _cumsum_per_row(steps, row_starts, row_counts)
    elapsed_ms = _cumsum_per_row(intervals_ms, row_starts, row_counts)
    counts = row_counts[time_rows]
    # A sample's key is the position of its series, followed by TIME_BITS bits of time.
    first_times_ms = np.cumsum(first_times)[time_rows]
    first_keys = (np.arange(len(id_deltas)) << TIME_BITS) | first_times_ms
    keys = elapsed_ms[expand_ranges(row_starts[time_rows], counts)]
    keys += np.repeat(first_keys, counts)

    # Each sample starts as the first value of its series, which is already correct for a constant series.
    starts = np.cumsum(counts) - counts
    bits = np.repeat(firsts, counts)
    is_scaled = encodings >= _FIRST_SCALED
    if is_scaled.any():
        lengths = counts[is_scaled] - 1
        change_starts = np.cumsum(lengths) - lengths
        integers = _cumsum_per_row(changes, change_starts, lengths) + np.repeat(firsts[is_scaled], lengths)
        scales = _SCALES[encodings[is_scaled]]
        later_samples = expand_ranges(starts[is_scaled] + 1, lengths)
        bits[starts[is_scaled]] = (firsts[is_scaled] / scales).view(np.int64)
        bits[later_samples] = (integers / np.repeat(scales, lengths)).view(np.int64)
    is_xored = encodings == _XOR
    if is_xored.any():
        lengths = counts[is_xored] - 1
        xor_starts = np.cumsum(lengths) - lengths
        # The running XOR spans all series, so the part from earlier series is removed from each.
        totals = np.bitwise_xor.accumulate(xors)
        earlier_totals = totals[xor_starts] ^ xors[xor_starts]
        later_samples = expand_ranges(starts[is_xored] + 1, lengths)
        bits[later_samples] ^= totals ^ np.repeat(earlier_totals, lengths)
    return Run(np.cumsum(id_deltas), keys, bits)


def _encode_times(times_ms: Column, offsets: Column) -> list[Column]:
    """Deduplicates the series' timestamp sequences. Returns four columns: each series' sequence index, and the length,
    delta-encoded first time and delta-of-deltas of each distinct sequence.
    """
    rows: dict[bytes, int] = {}
    bounds = offsets.tolist()
    time_rows = [rows.setdefault(times_ms[start:end].tobytes(), len(rows)) for start, end in pairwise(bounds)]
    distinct = np.frombuffer(b"".join(rows), np.int64)
    counts = np.array([len(row) // 8 for row in rows])
    starts = np.cumsum(counts) - counts
    intervals = delta_encode(distinct)
    intervals[starts] = 0
    steps = delta_encode(intervals)
    steps[starts] = 0
    return [np.array(time_rows), counts, delta_encode(distinct[starts]), steps]


def _choose_encodings(bits: Column, starts: Column, counts: Column) -> tuple[Column, Column]:
    """Returns the encoding of each series, and the integer that represents each sample in that encoding."""
    is_constant = np.minimum.reduceat(bits, starts) == np.maximum.reduceat(bits, starts)
    encodings = np.where(is_constant, _CONSTANT, _XOR)
    integers = bits
    for encoding in range(_FIRST_SCALED, len(_SCALES)):
        undecided = encodings == _XOR
        if not undecided.any():
            break
        with np.errstate(all="ignore"):
            rounded = np.rint(bits.view(np.float64) * _SCALES[encoding])
            scaled = np.where(np.abs(rounded) <= _INTEGER_MAX, rounded, 0).astype(np.int64)
        round_trips = (scaled / _SCALES[encoding]).view(np.int64) == bits
        is_exact = np.logical_and.reduceat(round_trips, starts) & undecided
        encodings[is_exact] = encoding
        integers = np.where(np.repeat(is_exact, counts), scaled, integers)
    return encodings, integers


def _cumsum_per_row(column: Column, starts: Column, counts: Column) -> Column:
    """Returns the cumulative sums within each row. No row may be empty."""
    totals = np.cumsum(column)
    earlier_totals = totals[starts] - column[starts]
    totals -= np.repeat(earlier_totals, counts)
    return totals
