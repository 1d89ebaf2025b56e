"""Tests of meta pages: recovery finds the latest complete commit, and distinguishes corruption from a torn write."""

import random
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.btree.meta import (
    COPY_OFFSETS,
    META_BYTES,
    META_REGION_BYTES,
    SLOT_BYTES,
    Meta,
    MetaInvalid,
    decode_meta_slots,
    slot_offset,
)

META = Meta(4096, 7, 3, 1 << 40, 5, 6, 2, 100, 1000, "append")


def region(*commits: int) -> bytearray:
    data = bytearray(META_REGION_BYTES)
    for commit in commits:
        data[slot_offset(commit) : slot_offset(commit) + SLOT_BYTES] = replace(META, commit=commit).encode_slot()
    return data


def test_meta_round_trip() -> None:
    assert len(META.encode()) == META_BYTES
    assert Meta.decode(META.encode()) == META


def test_newer_slot_wins() -> None:
    for older in (6, 7):
        metas = decode_meta_slots(bytes(region(older, older + 1)))
        assert metas.newest.commit == older + 1
        assert metas.previous is not None
        assert metas.previous.commit == older
        assert metas.faults == ()


def test_torn_meta_write_yields_complete_commit() -> None:
    """Each of the two copies is either old or new, and every combination yields a complete commit."""
    old = region(6, 7)
    new = region(7, 8)
    for taken in range(4):
        torn = bytearray(old)
        for number, copy in enumerate(COPY_OFFSETS):
            if taken >> number & 1:
                at = slot_offset(8) + copy
                torn[at : at + META_BYTES] = new[at : at + META_BYTES]
        metas = decode_meta_slots(bytes(torn))
        assert metas.newest.commit == (8 if taken else 7)
        assert metas.faults == ()


def test_corrupt_copy_is_reported_and_other_copy_used() -> None:
    source = random.Random(1)
    for copy in COPY_OFFSETS:
        data = region(6, 7)
        at = slot_offset(7) + copy
        data[at + source.randrange(META_BYTES)] ^= 1
        metas = decode_meta_slots(bytes(data))
        assert metas.newest.commit == 7
        assert [offset for offset, _why in metas.faults] == [at]


def test_two_corrupt_copies_raise_instead_of_rolling_back() -> None:
    """The older slot is valid, but using it could lose the last acknowledged commit."""
    data = region(6, 7)
    for copy in COPY_OFFSETS:
        data[slot_offset(7) + copy] ^= 1
    with pytest.raises(MetaInvalid, match=f"at offset {slot_offset(7)}"):
        decode_meta_slots(bytes(data))


@given(st.binary(max_size=META_REGION_BYTES))
def test_arbitrary_bytes_raise_meta_invalid(data: bytes) -> None:
    with pytest.raises(MetaInvalid):
        decode_meta_slots(data)


@given(st.integers(0, META_BYTES - 1), st.integers(1, 255))
def test_every_flipped_byte_is_detected(position: int, flip: int) -> None:
    data = bytearray(META.encode())
    data[position] ^= flip
    with pytest.raises(MetaInvalid):
        Meta.decode(bytes(data))
