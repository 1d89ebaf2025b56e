from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.log.index import SparseIndex
from storage.log.segment import EMPTY_EXTENT, SegmentExtent
from tests.unit.storage.log.batches import small_limits


@pytest.fixture(autouse=True)
def limits() -> Iterator[None]:
    with small_limits():
        yield


def build_index(sizes: list[tuple[int, int, int]]) -> tuple[SparseIndex, list[tuple[int, int, int]]]:
    """Indexes batches given as (bytes, records, timestamp). Also returns each batch's (first offset, position,
    timestamp).
    """
    index = SparseIndex()
    offset = position = 0
    greatest_ms = -1
    every: list[tuple[int, int, int]] = []
    for size_bytes, records, timestamp_ms in sizes:
        if position >= index.next_position:
            index.add(offset, position, greatest_ms)
        every.append((offset, position, timestamp_ms))
        greatest_ms = max(greatest_ms, timestamp_ms)
        offset += records
        position += size_bytes
    return index, every


@given(
    st.lists(st.tuples(st.integers(60, 900), st.integers(1, 5), st.integers(0, 50)), min_size=1, max_size=40),
    st.integers(0, 200),
    st.integers(0, 50),
)
def test_lookup_returns_nearby_entry_at_or_before_target(
    sizes: list[tuple[int, int, int]], offset: int, timestamp_ms: int
) -> None:
    index, every = build_index(sizes)
    holder = [(first, position) for first, position, _ in every if first <= offset][-1]
    found = index.find(offset)
    assert found in [(first, position) for first, position, _ in every]
    assert holder[1] - 400 < found[1] <= holder[1]
    wanted = next((first for first, _, each_ms in every if each_ms >= timestamp_ms), None)
    if wanted is not None:
        assert index.scan_start_for_timestamp(timestamp_ms) <= wanted


@given(st.lists(st.tuples(st.integers(60, 900), st.integers(1, 5), st.integers(0, 50)), min_size=1), st.data())
def test_index_round_trips_and_corruption_gives_empty_index(
    sizes: list[tuple[int, int, int]], data: st.DataObject
) -> None:
    index, _ = build_index(sizes)
    extent = SegmentExtent(sum(size_bytes for size_bytes, _, _ in sizes), 5678, 9)
    content = index.encode(extent)
    assert columns(*SparseIndex.decode(content)) == columns(index, extent)
    shorter, _ = SparseIndex.decode(index.encode(SegmentExtent(500, 1, 2)))
    assert list(shorter.positions) == [position for position in index.positions if position < 500]
    damaged = bytearray(content)
    damaged[data.draw(st.integers(0, len(content) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    for bad in (bytes(damaged), content[: data.draw(st.integers(0, len(content) - 1))]):
        assert columns(*SparseIndex.decode(bad)) == ([], [], [], EMPTY_EXTENT)


def columns(index: SparseIndex, extent: SegmentExtent) -> tuple[list[int], list[int], list[int], SegmentExtent]:
    return list(index.offsets), list(index.positions), list(index.timestamps), extent


@given(st.binary(max_size=200))
def test_arbitrary_bytes_decode_to_empty_index(content: bytes) -> None:
    assert SparseIndex.decode(content)[1] == EMPTY_EXTENT
