"""Full-text indexes on tantivy, run on thread pools.

A tantivy schema is fixed, so an index has spare fields (slots) of each kind and assigns them on first use. The file
`state.json` records the assignment before the commit that first uses it, and the watermark after each commit. Its
second line is the checksum of the first.
"""

import asyncio
import logging
import os
import re
import shutil
import threading
import time
import zlib
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from math import inf
from typing import TypeVar
from weakref import WeakValueDictionary

import msgspec
import tantivy

from runtime.memory import release_free_memory
from runtime.real.interrupts import run_interruptibly
from services.search.engine.deadline import timed_out
from services.search.engine.interface import (
    WRITE_THREADS,
    Change,
    Entry,
    IndexBusy,
    QueryFailed,
    RebuildRequired,
    Snapshot,
)
from services.search.engine.real.array_cache import ArrayCache, Segment
from services.search.engine.real.checksums import (
    SEGMENT_EXTENSIONS,
    Metadata,
    Summary,
    has_intact_segments,
    read_metadata,
    verify_index,
    verify_metadata,
)
from services.search.engine.real.merges import has_merge, is_merge_due, merge_bytes_max
from services.search.engine.real.scoring import Scorer, Scorers
from services.search.engine.real.snapshot import TantivySnapshot
from services.search.engine.real.words import separate_words

ResultT = TypeVar("ResultT")

POSITIONS_SUFFIX = ".pos"
FORMAT_VERSION = 4
SLOTS_INITIAL = 16
SPARE_SLOTS_MAX = 2000
WRITER_HEAP_BYTES = 32_000_000
WRITER_BYTES_PER_SLOT = 2500
"""The memory that an empty writer counts for a slot. A writer that starts full writes a segment for each document."""
BUFFERED_DOCUMENTS_MAX = WRITER_HEAP_BYTES // 50
"""An upper bound of the documents that the writer holds before it writes a segment by itself."""
BURST_DOCUMENTS = 50
"""The documents that the writer receives together: few enough for the CPU's cache, and enough to wake it rarely."""
INDEX_BYTES_PER_STORED_BYTE = 2
STORED_BLOCK_BYTES = 2048
"""The size of a compressed block of stored documents. Each hit decompresses one block, by default of 16 KiB."""
SEARCH_THREADS = 2
QUEUED_SEARCHES_MAX = 1000
INLINE_S_MAX = 0.025
"""The time that inline searches may take in one iteration of the event loop."""

_log = logging.getLogger(__name__)


class _State(msgspec.Struct):
    version: int
    capacity: dict[str, int]
    slots: dict[str, str]
    watermark: int
    summary: Summary = Summary()


def _guarded(call: Callable[[], ResultT], error_type: type[Exception]) -> ResultT:
    """Converts tantivy's errors and panics to `error_type`. A panic is a BaseException that cannot be imported.

    Stored data that cannot be decoded is converted too, because it shows that the index is damaged.
    """
    try:
        return call()
    except BaseException as error:
        if isinstance(error, ValueError | msgspec.DecodeError) or type(error).__name__ == "PanicException":
            raise error_type(str(error)) from error
        raise


def _run_search(search: Callable[[], ResultT], limit_s: float) -> ResultT:
    return _guarded(lambda: run_interruptibly(search, limit_s, timed_out), QueryFailed)


class TantivyIndex:
    """A `SearchIndex` in one directory. The constructor blocks."""

    snapshot: Snapshot

    def __init__(self, path: str, pool: ThreadPoolExecutor, resume_pool: ThreadPoolExecutor) -> None:
        self.commit_bytes = self.merge_bytes = 0
        self._path = path
        self._pool = pool
        self._resume_pool = resume_pool
        self._one_call = threading.Lock()
        """A cancelled call continues in its thread, and the next call must wait for it."""
        self._uncommitted_documents = self._uncommitted_bytes = 0
        self._writer: tantivy.IndexWriter | None = None
        self._slots_changed = False
        self._scorers = Scorers(path)
        self._caches = WeakValueDictionary[str, ArrayCache]()
        try:
            _guarded(self._load, OSError)
        except OSError as error:
            if os.path.exists(path):
                _log.warning("rebuilding an unusable index", extra={"index": path, "error": str(error)})
            self._create(dict.fromkeys("tkif", SLOTS_INITIAL), {"k:_id": "key"})
            self._publish()

    @property
    def entry_bytes(self) -> int:
        """One byte for the field norm of each string slot, which the writer's heap limit does not count."""
        return self._state.capacity["t"] + self._state.capacity["k"]

    async def write(self, changes: Callable[[], Iterable[Change]]) -> None:
        await self._run(lambda: self._write(changes()))

    async def commit(self, watermark: int) -> None:
        await self._run(lambda: self._commit(watermark))

    async def update_estimate(self) -> None:
        await self._run(self._estimate_commit)

    async def size_bytes(self) -> int:
        return await self._run(lambda: _file_bytes(self._path))

    async def is_merging(self) -> bool:
        return await self._run(lambda: has_merge(self._path))

    async def close(self) -> None:
        await self._run(self._close_writer)

    def suspend(self) -> None:
        assert self._writer is None
        # tantivy polls meta.json on a thread until the index and all its searchers are freed.
        del self._index, self.snapshot
        self._scorers.release()

    async def resume(self) -> None:
        # A search or the feeder is waiting, so this must not queue behind the writes or searches of other indexes.
        opened = await asyncio.wrap_future(self._resume_pool.submit(_guarded, self._reopen, OSError))
        self._index, self.snapshot = opened

    def _reopen(self) -> tuple[tantivy.Index, Snapshot]:
        verify_metadata(self._path, self._state.summary)
        index = _configured(tantivy.Index.open(self._path))
        return index, self._snapshot(index)

    async def _run(self, call: Callable[[], ResultT]) -> ResultT:
        def run() -> ResultT:
            with self._one_call:
                return _guarded(call, OSError)

        return await asyncio.get_running_loop().run_in_executor(self._pool, run)

    def _load(self) -> None:
        with open(os.path.join(self._path, "state.json"), "rb") as file:
            encoded, _, checksum = file.read().partition(b"\n")
        if checksum != b"%d" % zlib.crc32(encoded):
            raise OSError("the checksum of state.json does not match")
        self._state = msgspec.json.decode(encoded, type=_State)
        if self._state.version != FORMAT_VERSION:
            raise OSError(f"the index has the unknown format version {self._state.version}")
        if not self._state.watermark:  # A crash can leave committed documents that the watermark does not cover.
            raise OSError("the index has no complete commit")
        verify_index(self._path, self._state.summary)
        _remove_unlisted_segments(self._path)
        self._index = _configured(tantivy.Index.open(self._path))
        self._publish()

    def _create(self, capacity: dict[str, int], slots: dict[str, str]) -> None:
        self._scorers.release()  # Its index has the previous schema.
        _remove(self._path)
        os.makedirs(self._path)
        schema = tantivy.SchemaBuilder()
        schema.add_text_field("key", fast=True, tokenizer_name="raw", index_option="basic")
        schema.add_bytes_field("stored", stored=True)
        for number in range(capacity["t"]):
            schema.add_text_field(f"t{number}", tokenizer_name="standard")
        for number in range(capacity["k"]):
            schema.add_text_field(f"k{number}", fast=True, tokenizer_name="raw", index_option="basic")
        for number in range(capacity["i"]):
            schema.add_integer_field(f"i{number}", indexed=True, fast=True)
        for number in range(capacity["f"]):
            schema.add_float_field(f"f{number}", indexed=True, fast=True)
        tantivy.Index(schema.build(), self._path)
        _configure_document_store(self._path)
        self._index = _configured(tantivy.Index.open(self._path))
        self._state = _State(FORMAT_VERSION, capacity, slots, 0)
        self._save_state()

    def _publish(self) -> None:
        self.snapshot = self._snapshot(self._index)
        self._estimate_commit()

    def _snapshot(self, index: tantivy.Index) -> Snapshot:
        metadata, scorer = self._reload(index)
        segments = [
            Segment(
                each.segment_id,
                each.max_doc,
                each.max_doc - each.documents,
                os.path.join(self._path, each.deletions_file) if each.deletes else "",
                self._caches.setdefault(each.segment_id, ArrayCache()),
            )
            for each in metadata.segments
        ]
        slots = dict(self._state.slots)
        position_bytes = _file_bytes(self._path, POSITIONS_SUFFIX)
        return TantivySnapshot(index, scorer, slots, self._state.watermark, segments, position_bytes)

    def _reload(self, index: tantivy.Index) -> tuple[Metadata, Scorer]:
        """Loads the last commit, and returns its metadata and its scorer."""
        # The binding does not name a searcher's segments. They are those of the metadata, unless a merge intervenes.
        while True:
            metadata = read_metadata(self._path)
            index.reload()
            failure = None
            try:
                scorer = self._scorers.open(index.searcher(), metadata)
            except (OSError, ValueError) as error:  # A full disk must not prevent searches.
                self._scorers.release()
                failure = str(error)
                scorer = Scorer(index.searcher(), sum(each.max_doc for each in metadata.segments))
            if read_metadata(self._path).segments == metadata.segments:
                break
        if failure is not None:
            _log.warning("scores are approximate until the next commit", extra={"index": self._path, "error": failure})
        return metadata, scorer

    def _estimate_commit(self) -> None:
        # The commit writes the buffered documents, and a merge can copy them.
        buffered = min(INDEX_BYTES_PER_STORED_BYTE * self._uncommitted_bytes, WRITER_HEAP_BYTES)
        buffered += self.entry_bytes * min(self._uncommitted_documents, BUFFERED_DOCUMENTS_MAX)
        merged = merge_bytes_max(self._path, self._uncommitted_documents)
        self.commit_bytes = 2 * buffered + merged
        self.merge_bytes = merged if merged and is_merge_due(self._path) else 0

    def _save_state(self) -> None:
        path = os.path.join(self._path, "state.json")
        with open(path + ".new", "wb") as file:
            encoded = msgspec.json.encode(self._state)
            file.write(b"%b\n%d" % (encoded, zlib.crc32(encoded)))
            file.flush()
            os.fsync(file.fileno())
        os.replace(path + ".new", path)
        directory = os.open(self._path, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
        self._slots_changed = False

    def _assign_slots(self, entry: Entry) -> None:
        slots = self._state.slots
        capacity = self._state.capacity
        names = entry.fields.keys() - slots.keys()
        used = Counter(name[0] for name in slots if name != "k:_id")
        for name in sorted(names):
            slots[name] = f"{name[0]}{used[name[0]]}"
            used[name[0]] += 1
        self._slots_changed = True
        if any(used[kind] > count for kind, count in capacity.items()):
            self._close_writer()
            wanted = {kind: used[kind] + min(used[kind], SPARE_SLOTS_MAX) for kind in capacity}
            self._create({kind: max(count, wanted[kind]) for kind, count in capacity.items()}, slots)
            self._publish()  # The previous snapshot would keep the space of the deleted files.
            raise RebuildRequired

    def _write(self, changes: Iterable[Change]) -> None:
        if self._writer is None:
            slot_bytes = WRITER_BYTES_PER_SLOT * sum(self._state.capacity.values())
            self._writer = self._index.writer(WRITER_HEAP_BYTES + slot_bytes, 1)
            # The first operation repeats the last commit's opstamp. A merge that is already due can lose it.
            self._writer.delete_documents_by_query(tantivy.Query.empty_query())
        latest = dict(changes)
        if latest:
            self._writer.delete_documents_by_query(tantivy.Query.term_set_query(self._index.schema, "key", [*latest]))
        documents = (self._document(key, entry) for key, entries in latest.items() for entry in entries)
        while burst := list(islice(documents, BURST_DOCUMENTS)):
            self._uncommitted_documents += len(burst)
            for document in burst:
                self._writer.add_document(document)
        self._estimate_commit()

    def _document(self, document_id: str, entry: Entry) -> tantivy.Document:
        document = tantivy.Document()
        slots = self._state.slots
        document.add_text("key", document_id)
        document.add_bytes("stored", entry.stored)
        self._uncommitted_bytes += len(entry.stored)
        for name, values in entry.fields.items():
            if name not in slots:
                self._assign_slots(entry)
            slot = slots[name]
            kind = name[0]
            for value in values:
                if kind == "k":
                    document.add_text(slot, value)
                elif kind == "i":
                    document.add_integer(slot, value)
                elif kind == "f":
                    document.add_float(slot, value)
                elif isinstance(value, str):
                    document.add_text(slot, separate_words(value))
                else:
                    tokens = [tantivy.Token(term, position, 0, 0) for term, position in value]
                    document.add_pre_tokenized_text(slot, tantivy.PreTokenizedString("", tokens))
        return document

    def _commit(self, watermark: int) -> None:
        if self._slots_changed:
            self._save_state()
        if self._writer is not None:
            self._writer.commit()
        self._uncommitted_documents = self._uncommitted_bytes = 0
        self._state.summary = read_metadata(self._path).summary()
        self._state.watermark = watermark
        self._save_state()
        self._publish()

    def _close_writer(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            self._uncommitted_documents = self._uncommitted_bytes = 0
            try:
                writer.wait_merging_threads()  # It also writes the buffered documents, as an unlisted segment.
            finally:
                _remove_unlisted_segments(self._path)
            release_free_memory()
            listed = {each.segment_id for each in read_metadata(self._path).segments}
            if listed != {name for name, _, _ in self.snapshot.segments()}:
                self._publish()  # The previous snapshot keeps the space of the segments that were merged.
            self._estimate_commit()


def _remove_unlisted_segments(path: str) -> None:
    """Removes the files of discarded changes and of a failed commit or merge. tantivy does so only in a later commit,
    and cannot repeat a commit whose file of deletions, `SEGMENT.OPSTAMP.del`, exists.
    """
    metadata = read_metadata(path)
    listed = {each.segment_id.replace("-", "") for each in metadata.segments}
    for name in os.listdir(path):
        segment, _, extension = name.partition(".")
        opstamp = extension.removesuffix(".del")
        is_uncommitted = opstamp.isdecimal() and int(opstamp) > metadata.opstamp
        if is_uncommitted or (extension in SEGMENT_EXTENSIONS and segment not in listed):
            with suppress(FileNotFoundError):
                os.unlink(os.path.join(path, name))


def _file_bytes(path: str, suffix: str = "") -> int:
    """Returns the size of an index's files that end with `suffix`, including the output of a running merge."""
    total = 0
    for name in os.listdir(path):
        if name.endswith(suffix):
            with suppress(FileNotFoundError):  # A merge has just finished.
                total += os.path.getsize(os.path.join(path, name))
    return total


def _configure_document_store(path: str) -> None:
    """Changes the settings in the metadata of an empty index, because the binding has no parameters for them.

    The indexing thread compresses the blocks, because waking another thread costs as much as compressing a small block.
    """
    settings = b'%d, "docstore_compress_dedicated_thread": false' % STORED_BLOCK_BYTES
    with open(os.path.join(path, "meta.json"), "r+b") as file:
        changed = re.sub(rb'(?<="docstore_blocksize": )[0-9]+', settings, file.read())
        file.seek(0)
        file.write(changed)
        file.truncate()


def _configured(index: tantivy.Index) -> tantivy.Index:
    index.register_tokenizer("standard", tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.whitespace()).build())
    index.config_reader("manual")
    return index


def _remove(path: str) -> None:
    if os.path.exists(path):
        shutil.rmtree(path)


class TantivyIndexes:
    """The real `SearchIndexes`. `resolve` converts a path on the process's disk to an absolute path."""

    def __init__(self, resolve: Callable[[str], str], timeout_s: float = inf) -> None:
        self._resolve = resolve
        self._timeout_s = timeout_s
        self._writes = ThreadPoolExecutor(WRITE_THREADS, "index-write")
        self._searches = ThreadPoolExecutor(SEARCH_THREADS, "index-search")
        self._resumes = ThreadPoolExecutor(1, "index-resume")
        self._queued = 0
        self._inline_since_s: float | None = None

    async def open(self, directory: str) -> TantivyIndex:
        path = self._resolve(directory)
        return await asyncio.wrap_future(
            self._writes.submit(_guarded, lambda: TantivyIndex(path, self._writes, self._resumes), OSError)
        )

    async def is_intact(self, directory: str) -> bool:
        return await asyncio.wrap_future(self._searches.submit(has_intact_segments, self._resolve(directory)))

    async def remove(self, directory: str) -> None:
        await asyncio.wrap_future(self._writes.submit(_remove, self._resolve(directory)))

    async def run(self, search: Callable[[], ResultT]) -> ResultT:
        if self._queued >= QUEUED_SEARCHES_MAX:
            raise IndexBusy(f"{QUEUED_SEARCHES_MAX} searches are already queued")
        self._queued += 1
        pending = [search]  # The executor keeps a cancelled call, and all that it refers to, until a thread is free.
        try:
            return await asyncio.wrap_future(self._searches.submit(lambda: _run_search(pending.pop(), self._timeout_s)))
        finally:
            pending.clear()
            self._queued -= 1

    def run_inline(self, search: Callable[[], ResultT]) -> ResultT | None:
        if self._inline_since_s is None:
            self._inline_since_s = time.monotonic()
            asyncio.get_running_loop().call_soon(self._end_iteration)
        elif time.monotonic() - self._inline_since_s > INLINE_S_MAX:
            return None
        return _run_search(search, 0)

    async def release_memory(self) -> None:
        await asyncio.wrap_future(self._writes.submit(release_free_memory))

    def _end_iteration(self) -> None:
        self._inline_since_s = None

    def close(self) -> None:
        self._searches.shutdown(cancel_futures=True)
        self._resumes.shutdown(cancel_futures=True)
        self._writes.shutdown()
