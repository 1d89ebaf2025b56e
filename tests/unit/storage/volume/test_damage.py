"""Tests that a flipped bit in a volume never yields wrong data and affects no other needle.

A store with a few needles, one of them deleted, is reopened with a different bit flipped each time, with and without
index files. A second batch follows the first, so that corruption in the first cannot be mistaken for a torn write.
"""

import random

import pytest

from runtime.sim import SimDisk
from storage.volume import NeedleCorrupted
from storage.volume.needle import HEADER_BYTES, VOLUME_HEADER_BYTES, decode_record, decode_volume_header, record_bytes
from storage.volume.volume_index import decode_volume_index
from tests.unit.storage.volume.stores import key, open_store

pytestmark = pytest.mark.slow

LENGTHS = (0, 10, 300, 70)
DELETED = 2


def contents(number: int) -> bytes:
    return bytes([number]) * LENGTHS[number]


async def write_test_files() -> dict[str, bytes]:
    disk = SimDisk(random.Random(1))
    store = await open_store(disk)
    for number in range(len(LENGTHS)):
        await store.put(key(number), number, [contents(number)])
    await store.delete([key(DELETED)])
    await store.put(key(99), 0, [b"last"])
    await store.close()
    return {path: disk.content(path) for path in disk.paths()}


@pytest.mark.parametrize("with_index", [True, False])
async def test_flipped_volume_bit_affects_at_most_one_needle(with_index: bool) -> None:
    files = await write_test_files()
    volume = next(path for path in files if path.endswith(".volume"))
    last = len(files[volume]) - record_bytes(4)
    found_damage = 0
    for position in range(len(files[volume])):
        disk = SimDisk(random.Random(1))
        for path, content in files.items():
            if with_index or path == volume:
                disk.put_file(path, content)
        disk.flip_bit(volume, 8 * position + position % 8)
        store = await open_store(disk)
        lost = 0
        for number in (0, 1, 3, 99):
            try:
                assert await store.get(key(number)) == (b"last" if number == 99 else contents(number))
            except (KeyError, NeedleCorrupted) as error:
                lost += 1
                found_damage += 1
                is_reported = isinstance(error, NeedleCorrupted) or store.damaged
                assert is_reported or position >= last, "it is never silent, unless it looks like a torn end"
        if position >= VOLUME_HEADER_BYTES:
            assert lost <= 1, position
        if store.stat(key(DELETED)) is not None:
            assert store.damaged, "the tombstone was damaged"
        # The store accepts a new write, which survives a restart.
        await store.put(key(100), 0, [b"new"])
        await store.close()
        store = await open_store(disk)
        assert bytes(await store.get(key(100))) == b"new"
        await store.close()
    assert found_damage > 300


async def test_corrupt_index_file_loses_no_data() -> None:
    files = await write_test_files()
    index = next(path for path in files if path.endswith(".index"))
    for position in range(len(files[index])):
        disk = SimDisk(random.Random(1))
        for path, content in files.items():
            disk.put_file(path, content)
        disk.flip_bit(index, 8 * position + position % 8)
        store = await open_store(disk)
        assert [each.key for each in store.list_needles_after(b"", 9)] == [key(number) for number in (0, 1, 3, 99)]
        assert store.damaged == []
        volume_id = next(iter(store._volumes.values())).volume_id
        assert decode_volume_index(disk.content(index), volume_id, 1 << 20) is None


async def test_embedded_volume_image_is_not_parsed_as_records() -> None:
    files = await write_test_files()
    volume, image = next((path, content) for path, content in files.items() if path.endswith(".volume"))
    disk = SimDisk(random.Random(1))
    disk.put_file(volume, image)
    store = await open_store(disk)
    await store.put(key(50), 0, [image])
    await store.put(key(51), 0, [b"behind"])
    header = decode_volume_header(image[:VOLUME_HEADER_BYTES])
    assert header is not None
    offset = disk.content(volume).rindex(image) - HEADER_BYTES - 4
    assert decode_record(disk.content(volume), offset, header.volume_id, offset) is not None
    disk.flip_bit(volume, 8 * offset)
    disk.simulate_process_exit()
    store = await open_store(disk)
    assert [each.key for each in store.list_needles_after(b"", 9)] == [key(number) for number in (0, 1, 3, 51, 99)]
    assert [start for _, start, _ in store.damaged] == [offset]
