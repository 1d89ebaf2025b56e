"""An index with a damaged file is either discarded when it is opened, or returns the correct results."""

import json
import random
import shutil

import pytest

from services.search.engine.interface import Entry
from services.search.engine.query import All, Term
from services.search.engine.real import files
from services.search.engine.real.index import TantivyIndexes


@pytest.fixture
async def indexes(tmp_path):
    """Returns indexes in which `intact` has 19 documents, one deletion, and the watermark 21."""
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    try:
        index = await indexes.open("intact")
        await index.write(lambda: [(str(n), [Entry({"t:a": [f"w{n % 3}"], "i:n": [n]}, b"%d" % n)]) for n in range(20)])
        await index.commit(20)
        shutil.copytree(tmp_path / "intact", tmp_path / "previous")
        await index.write(lambda: [("0", [])])
        await index.commit(21)
        await index.close()
        yield indexes
    finally:
        indexes.close()


def contents(snapshot):
    documents = [(n, *snapshot.stored([at])) for n, at in snapshot.top_by(All(), "i:n", False, 100, 0)[1]]
    return snapshot.watermark, snapshot.count(All()), snapshot.count(Term("t:a", "w0")), documents


async def test_a_damaged_index_is_discarded(indexes, tmp_path):
    rng = random.Random(1)
    expected = contents((await indexes.open("intact")).snapshot)
    assert expected[:3] == (21, 19, 6)
    assert await indexes.is_intact("intact")
    for number, file in enumerate(each for each in sorted((tmp_path / "intact").iterdir()) if each.stat().st_size):
        data = file.read_bytes()
        at = rng.randrange(max(1, len(data) - 100))
        variants = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], data[:at], None]
        variants += {
            "state.json": [data.replace(b'"watermark":21', b'"watermark":29')],
            "meta.json": [
                data.replace(b'"max_doc": 20', b'"max_doc": 10'),
                (tmp_path / "previous/meta.json").read_bytes(),
            ],
        }.get(file.name, [])
        for variant, damaged in enumerate(variants):
            assert damaged != data
            copy = shutil.copytree(tmp_path / "intact", tmp_path / f"{number}-{variant}")
            (copy / file.name).unlink()
            if damaged is not None:
                (copy / file.name).write_bytes(damaged)
            assert file.suffix == ".json" or not await indexes.is_intact(copy.name)
            found = contents((await indexes.open(copy.name)).snapshot)
            assert found == (0, 0, 0, []) or (found == expected and file.suffix == ".json"), (file.name, variant)


async def test_a_crash_between_a_commit_and_its_watermark_needs_no_rebuild(indexes, tmp_path):
    shutil.copy(tmp_path / "previous/state.json", tmp_path / "intact")
    assert (await indexes.open("intact")).snapshot.watermark == 20


async def test_a_commit_that_a_crash_interrupted_can_be_repeated(indexes, tmp_path):
    async def delete_in_copy(name):
        index = await indexes.open(name)
        await index.write(lambda: [("1", [])])
        await index.commit(22)
        await index.close()
        return contents(index.snapshot)

    shutil.copytree(tmp_path / "intact", tmp_path / "crashed")
    expected = await delete_in_copy("intact")
    for file in (tmp_path / "intact").glob("*.del"):
        shutil.copy(file, tmp_path / "crashed")
    assert await delete_in_copy("crashed") == expected


@pytest.mark.slow
async def test_a_merge_that_a_crash_interrupted_keeps_the_next_deletion(indexes, tmp_path):
    index = await indexes.open("merging")
    path = tmp_path / "merging"
    for segment in range(7):
        keys = [f"{segment}-{n}" for n in range(20 - segment)]
        await index.write(lambda keys=keys: [(key, [Entry({"i:n": [1]}, b"")]) for key in keys])
        await index.commit(segment + 1)
    state = (path / "state.json").read_bytes()
    await index.write(lambda: [("3-0", [])])
    await index.commit(8)
    await index.close()
    # A copy of the smallest segment is the eighth, with which a merge is due.
    metadata = (path / "meta.json").read_text()
    copy_id = "00000000-0000-4000-8000-000000000000"
    smallest = min(json.loads(metadata)["segments"], key=lambda each: each["max_doc"])
    for file in [*path.glob(smallest["segment_id"].replace("-", "") + ".*")]:
        shutil.copy(file, file.with_stem(copy_id.replace("-", "")))
    added = json.dumps({**smallest, "segment_id": copy_id})
    (path / "meta.json").write_text(metadata.replace('"segments": [', f'"segments": [{added},'))
    (path / "state.json").write_bytes(state)

    index = await indexes.open("merging")
    count = index.snapshot.count(All())
    await index.write(lambda: [("3-1", []), ("3-2", [Entry({"i:n": [2]}, b"")])])
    await index.commit(9)
    await index.close()
    assert index.snapshot.count(All()) == count - 1
    assert len(index.snapshot.segments()) <= 2


@pytest.mark.parametrize("difference", [-1, 1])
async def test_an_index_of_another_format_version_is_discarded(indexes, monkeypatch, difference):
    monkeypatch.setattr(files, "FORMAT_VERSION", files.FORMAT_VERSION + difference)
    assert contents((await indexes.open("intact")).snapshot) == (0, 0, 0, [])
