"""Tests of bbolt files: round trips and corrupt input. `tests/conformance/etcdctl` verifies that bbolt itself accepts
the files.
"""

import io
import random

import pytest
from hypothesis import given

from storage.bolt import BadBoltFile, BoltFile, Records, bolt_file_size, write_file
from tests.unit.mutations import mutations_of


def bucket(count: int) -> Records:
    """Returns records of varied sizes, some larger than a page, that can span several branch pages."""
    source = random.Random(count)
    records = [(f"{n:08}".encode(), source.randbytes(source.choice((0, 20, 300, 9000)))) for n in range(count)]
    return lambda: records


def read(data: bytes) -> dict[bytes, list[tuple[bytes, bytes]]]:
    file = BoltFile(io.BytesIO(data))
    return {name: list(file.records(name)) for name in file.buckets()}


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 1, 2, 300, 20_000])
def test_file_round_trip(count: int) -> None:
    buckets = {b"few": bucket(3), b"key": bucket(count)}
    chunks = [chunk for chunk in write_file(buckets) if chunk]
    data = b"".join(chunks)
    assert bolt_file_size(chunks[0]) == len(data)
    assert read(data) == {name: records() for name, records in buckets.items()}


SMALL = b"".join(write_file({b"key": bucket(30)}))


@given(mutations_of(SMALL))
def test_damaged_files_are_read_or_refused(data: bytes) -> None:
    try:
        read(data)
    except BadBoltFile:
        pass


def test_repeated_page_references_are_rejected() -> None:
    """Otherwise, branch pages that form a cycle could make reading a small file loop forever."""
    data = bytearray(b"".join(write_file({b"key": bucket(300)})))
    branch = 3 * 4096
    while data[branch + 8] != 1:
        branch += 4096 * (1 + data[branch + 12])
    for child in branch, branch - 4096:
        changed = bytearray(data)
        for element in range(branch + 16, branch + 16 + 16 * data[branch + 10], 16):
            changed[element + 8 : element + 16] = (child // 4096).to_bytes(8, "little")
        with pytest.raises(BadBoltFile):
            read(bytes(changed))
