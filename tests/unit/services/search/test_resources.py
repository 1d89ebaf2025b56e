"""The threads, mapped files and disk space of tantivy indexes."""

import asyncio
import json
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from services.search.engine.interface import Entry, RebuildRequired
from services.search.engine.query import Term
from services.search.engine.real.column_reader import ColumnReader
from services.search.engine.real.index import SEARCH_THREADS, TantivyIndexes
from services.search.engine.real.merges import has_merge, merge_input_bytes
from tests.waiting import until


@pytest.fixture
def indexes(tmp_path):
    indexes = TantivyIndexes(lambda directory: str(tmp_path / directory))
    yield indexes
    indexes.close()


async def committed(indexes, name):
    index = await indexes.open(name)
    await index.write(lambda: [("a", [Entry({"t:text": ["red"]}, b"")])])
    await index.commit(1)
    await index.close()
    return index


async def test_a_running_write_delays_only_its_own_index_even_if_it_is_cancelled(indexes):
    index = await indexes.open("costly")
    started = threading.Event()
    may_end = threading.Event()

    def changes():
        started.set()
        may_end.wait(60)
        return []

    write = asyncio.create_task(index.write(changes))
    await until(started.is_set)
    write.cancel()
    close = asyncio.create_task(index.close())
    await committed(indexes, "other")
    was_closed = close.done()
    may_end.set()
    await close
    assert not was_closed


def watcher_threads():
    found = set()
    for task in Path("/proc/self/task").iterdir():
        with suppress(OSError):
            if (task / "comm").read_text().startswith("thread-tantivy-"):
                found.add(task.name)
    return found


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="requires Linux")
async def test_a_suspended_index_has_no_thread_and_no_mapped_file(indexes, tmp_path):
    before = watcher_threads()
    opened = [await committed(indexes, name) for name in "abc"]
    for _ in range(2):
        await until(lambda: len(watcher_threads() - before) == 3)
        assert [index.snapshot.count(Term("t:text", "red")) for index in opened] == [1, 1, 1]
        for index in opened:
            index.suspend()
        await until(lambda: watcher_threads() <= before)
        await until(lambda: str(tmp_path) not in Path("/proc/self/maps").read_text())
        for index in opened:
            await index.resume()


async def test_a_resumed_index_accepts_writes_and_older_snapshots_remain_readable(indexes):
    index = await committed(indexes, "x")
    old = index.snapshot
    index.suspend()
    await index.resume()
    await index.write(lambda: [("b", [Entry({"t:text": ["Red fox"]}, b"")])])
    await index.commit(2)
    await index.close()
    assert [(each.watermark, each.count(Term("t:text", "red"))) for each in (old, index.snapshot)] == [(1, 1), (2, 2)]


async def test_an_index_resumes_while_all_search_threads_are_busy(indexes):
    index = await committed(indexes, "x")
    finish = threading.Event()
    index.suspend()
    searches = asyncio.gather(*(indexes.run(finish.wait, str(number)) for number in range(SEARCH_THREADS)))
    resuming = asyncio.create_task(index.resume())
    try:
        await until(resuming.done)
    finally:
        finish.set()
        await asyncio.gather(searches, resuming)


async def test_the_searches_of_one_index_leave_a_thread_even_if_they_are_cancelled(indexes):
    finish = threading.Event()
    abandoned = [asyncio.create_task(indexes.run(finish.wait, "large")) for _ in range(SEARCH_THREADS)]
    await asyncio.sleep(0)
    for task in abandoned:
        task.cancel()
    queued = asyncio.gather(*(indexes.run(finish.wait, "large") for _ in range(12)))
    other = asyncio.create_task(indexes.run(int, "small"))
    try:
        await until(other.done)
    finally:
        finish.set()
        await queued


async def test_a_suspended_index_keeps_its_columns(indexes, monkeypatch):
    index = await committed(indexes, "x")
    assert index.snapshot.column("t:text").terms == ["red"]
    index.suspend()
    await index.resume()
    monkeypatch.delattr(ColumnReader, "_invert_segments")
    assert index.snapshot.column("t:text").terms == ["red"]


@pytest.mark.parametrize("pattern", ["meta.json", "*.term"])
async def test_an_index_that_lost_a_file_does_not_resume(indexes, tmp_path, pattern):
    index = await committed(indexes, "x")
    index.suspend()
    next((tmp_path / "x").glob(pattern)).unlink()
    with pytest.raises(OSError, match=r"(?i)file"):
        await index.resume()


async def test_the_size_of_an_entry_covers_the_norms_of_a_wide_index(indexes, tmp_path):
    index = await indexes.open("x")
    wide = [("a", [Entry({f"k:{number}": ["v"] for number in range(500)}, b"")])]
    with pytest.raises(RebuildRequired):
        await index.write(wide.copy)
    await index.write([(str(number), [Entry({}, b"")]) for number in range(5000)].copy)
    await index.commit(1)
    await index.close()
    assert await index.size_bytes() == pytest.approx(5000 * index.entry_bytes, rel=0.2)


@pytest.mark.parametrize("reopens", [False, True])
async def test_the_files_of_a_failed_commit_are_deleted_without_another_commit(indexes, tmp_path, reopens):
    index = await committed(indexes, "x")
    (left := tmp_path / "x" / f"{1:032x}.fieldnorm").write_bytes(bytes(1000))
    if not reopens:
        await index.write(list)
        await index.close()
        assert not left.exists()
    assert ((await indexes.open("x")).snapshot.watermark, left.exists()) == (1, False)


async def test_closing_a_writer_that_fails_leaves_none_of_its_files(indexes, tmp_path):
    index = await committed(indexes, "x")
    before = {*(tmp_path / "x").glob("*.store")}
    await index.write([("b", [Entry({}, b"")])].copy)
    writer = index._writer

    def fail():
        writer.wait_merging_threads()
        raise ValueError("No space left on device")

    index._writer = SimpleNamespace(wait_merging_threads=fail)
    with pytest.raises(OSError, match="No space"):
        await index.close()
    assert {*(tmp_path / "x").glob("*.store")} == before


async def test_a_merge_is_detected_by_its_output(indexes, tmp_path):
    index = await indexes.open("x")
    for number in range(8):
        await index.write([(str(number), [Entry({}, b"")])].copy)
        await index.commit(number + 1)
    await until(lambda: len([*(tmp_path / "x").glob("*.store")]) == 1)
    assert not await index.is_merging()
    (tmp_path / "x" / f"{0:032x}.store").touch()
    assert await index.is_merging()
    await index.close()


@pytest.mark.parametrize(
    ("sizes", "new_documents", "merged_segments"),
    [
        ([1] * 6, 1, 0),
        ([1] * 7, 0, 0),
        ([1] * 7, 1, 7),
        ([1] * 8, 0, 8),
        ([100_000] * 7, 1, 0),
        ([100_000] * 7, 90_000, 7),
        ([100_000] * 7 + [1] * 7, 1, 7),
        ([100_000] * 7 + [9000] * 7, 1, 14),
    ],
)
def test_only_the_segments_that_a_commit_can_merge_need_space(tmp_path, sizes, new_documents, merged_segments):
    segments = []
    for number, size in enumerate(sizes):
        segments.append({"segment_id": str(number), "max_doc": size, "deletes": None})
        (tmp_path / f"{number}.store").write_bytes(b"x")
    metadata = {"index_settings": {}, "schema": [], "segments": segments, "opstamp": 1}
    (tmp_path / "meta.json").write_text(json.dumps(metadata))
    assert merge_input_bytes(str(tmp_path), new_documents) == merged_segments


def test_a_merge_is_detected_before_it_creates_a_file(tmp_path):
    for sizes, is_due in (([1] * 7, False), ([1] * 7 + [16_000], True), ([1] * 7 + [17_000], False)):
        segments = [{"segment_id": "a", "max_doc": size, "deletes": None} for size in sizes]
        metadata = {"index_settings": {}, "schema": [], "segments": segments, "opstamp": 1}
        (tmp_path / "meta.json").write_text(json.dumps(metadata))
        assert has_merge(str(tmp_path)) == is_due
