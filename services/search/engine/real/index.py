"""Full-text indexes on tantivy, run on thread pools. `files.py` describes the directory of an index."""

import asyncio
import logging
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from math import inf
from typing import TypeVar
from weakref import WeakValueDictionary

import msgspec
import tantivy

from runtime.memory import release_free_memory
from runtime.real.interrupts import run_interruptibly
from runtime.tasks import run_exclusively
from services.search.engine.deadline import timed_out
from services.search.engine.field_kinds import FLOAT, ID_KEY, INDEXED_KINDS, INTEGER, KEYWORD, TEXT, kind_of
from services.search.engine.interface import Change, Entry, IndexBusy, QueryFailed, RebuildRequired, Snapshot
from services.search.engine.real import files
from services.search.engine.real.array_cache import ArrayCache, Segment
from services.search.engine.real.checksums import (
    Metadata,
    SegmentMetadata,
    has_intact_segments,
    read_metadata,
    verify_index,
    verify_metadata,
)
from services.search.engine.real.files import WRITER_HEAP_BYTES
from services.search.engine.real.merges import has_merge, merge_input_bytes
from services.search.engine.real.scoring import Scorer, Scorers
from services.search.engine.real.snapshot import TantivySnapshot
from services.search.engine.real.words import separate_words

ResultT = TypeVar("ResultT")

POSITIONS_SUFFIX = ".pos"
SLOTS_INITIAL = 16
"""The slots of a new index for each kind of field. When one kind runs out, the index is rebuilt. Every document takes
one or two bytes on disk for each text or keyword slot in use, even if it lacks that field.
"""
SPARE_SLOTS_MAX = 2000
"""A rebuilt index has as many spare slots of each kind as it has used ones, up to this number."""
WRITER_BYTES_PER_SLOT = 2500
"""The memory that an empty writer counts for a slot. A writer that starts full writes a segment for each document."""
BURST_DOCUMENTS = 50
"""The documents that the writer receives together: few enough for the CPU's cache, and enough to wake it rarely."""
WRITE_THREADS = 3
"""The number of indexes that can be opened, written or closed at a time."""
SEARCH_THREADS = 3
SEARCH_THREADS_PER_INDEX = 2
"""Fewer than all, so that the queued searches of one index do not delay those of the others."""
QUEUED_SEARCHES_MAX = 1000
INLINE_S_MAX = 0.025
"""The time that inline searches may take in one iteration of the event loop."""

_log = logging.getLogger(__name__)


def _is_engine_error(error: BaseException) -> bool:
    """Returns whether an exception is an error or a panic of tantivy, or shows that stored data is damaged."""
    is_panic = type(error).__name__ == "PanicException"  # It is a BaseException that cannot be imported.
    return is_panic or isinstance(error, ValueError | msgspec.DecodeError)


def _run_io(call: Callable[[], ResultT]) -> ResultT:
    """Calls a function that opens or writes an index, and converts tantivy's errors to OSError."""
    try:
        return call()
    except BaseException as error:
        if _is_engine_error(error):
            raise OSError(str(error)) from error
        raise


def _run_search(search: Callable[[], ResultT], limit_s: float) -> ResultT:
    """Calls a function that reads snapshots, and converts tantivy's errors to QueryFailed."""
    try:
        return run_interruptibly(search, limit_s, timed_out)
    except BaseException as error:
        if _is_engine_error(error):
            raise QueryFailed(str(error)) from error
        raise


class TantivyIndex:
    """A `SearchIndex` in one directory. The constructor blocks."""

    snapshot: Snapshot

    def __init__(self, path: str, pool: ThreadPoolExecutor, resume_pool: ThreadPoolExecutor) -> None:
        self._path = path
        self._pool = pool
        self._resume_pool = resume_pool
        self._one_call = threading.Lock()
        """A cancelled call continues in its thread, and the next call must wait for it."""
        self._writer: tantivy.IndexWriter | None = None
        self._has_unsaved_slots = False
        """Whether `state.json` lacks an assigned slot. It must have all of them before a commit."""
        self._scorers = Scorers(path)
        self._caches = WeakValueDictionary[str, ArrayCache]()
        """The cache of each segment that a snapshot still has."""
        self._suspended_caches: list[ArrayCache] = []
        """Those caches while the index is suspended. Only the limit of the process evicts their arrays."""
        try:
            _run_io(self._load)
        except OSError as error:
            if os.path.exists(path):
                _log.warning("rebuilding an unusable index", extra={"index": path, "error": str(error)})
            self._create(dict.fromkeys(INDEXED_KINDS, SLOTS_INITIAL), {ID_KEY: "key"})

    @property
    def entry_bytes(self) -> int:
        """One byte for the field norm of each string slot, which the writer's heap limit does not count."""
        return self._state.capacity[TEXT] + self._state.capacity[KEYWORD]

    async def write(self, changes: Callable[[], Iterable[Change]]) -> None:
        await self._run(lambda: self._write(changes()))

    async def commit(self, watermark: int) -> None:
        await self._run(lambda: self._commit(watermark))

    async def size_bytes(self) -> int:
        return await self._run(lambda: files.file_bytes(self._path))

    async def is_merging(self) -> bool:
        return await self._run(lambda: has_merge(self._path))

    async def merge_bytes(self, new_documents: int) -> int:
        return await self._run(lambda: merge_input_bytes(self._path, new_documents))

    async def close(self) -> None:
        await self._run(self._close_writer)

    def suspend(self) -> None:
        assert self._writer is None
        self._suspended_caches = list(self._caches.values())
        # tantivy polls meta.json on a thread until the index and all its searchers are freed.
        del self._index
        del self.snapshot
        self._scorers.release()

    async def resume(self) -> None:
        # A search or the feeder is waiting, so this must not queue behind the writes or searches of other indexes.
        reopening = self._resume_pool.submit(_run_io, self._reopen)
        self._index, self.snapshot = await asyncio.wrap_future(reopening)
        self._suspended_caches = []

    def _reopen(self) -> tuple[tantivy.Index, Snapshot]:
        verify_metadata(self._path, self._state.summary)
        index = files.open_index(self._path)
        return index, self._snapshot(index)

    async def _run(self, call: Callable[[], ResultT]) -> ResultT:
        def run() -> ResultT:
            with self._one_call:
                return _run_io(call)

        return await asyncio.get_running_loop().run_in_executor(self._pool, run)

    def _load(self) -> None:
        self._state = files.read_state(self._path)
        verify_index(self._path, self._state.summary)
        files.remove_unlisted_segments(self._path)
        self._index = files.open_index(self._path)
        self._publish()

    def _create(self, capacity: dict[str, int], slots: dict[str, str]) -> None:
        """Replaces the index with an empty one."""
        self._scorers.release()  # Its index has the previous schema.
        self._index = files.create_index(self._path, capacity)
        self._state = files.State(files.FORMAT_VERSION, capacity, slots, watermark=0)
        self._save_state()
        self._publish()  # A previous snapshot would keep the space of the deleted files.

    def _save_state(self) -> None:
        files.write_state(self._path, self._state)
        self._has_unsaved_slots = False

    def _publish(self) -> None:
        self.snapshot = self._snapshot(self._index)

    def _snapshot(self, index: tantivy.Index) -> Snapshot:
        metadata, scorer = self._reload(index)
        segments = [self._segment(segment) for segment in metadata.segments]
        slots = dict(self._state.slots)
        position_bytes = files.file_bytes(self._path, POSITIONS_SUFFIX)
        return TantivySnapshot(index, scorer, slots, self._state.watermark, segments, position_bytes)

    def _segment(self, segment: SegmentMetadata) -> Segment:
        deletions_path = os.path.join(self._path, segment.deletions_file) if segment.deletes else ""
        cache = self._caches.setdefault(segment.segment_id, ArrayCache())
        return Segment(segment.segment_id, segment.max_doc, segment.deleted, deletions_path, cache)

    def _reload(self, index: tantivy.Index) -> tuple[Metadata, Scorer]:
        """Loads the last commit, and returns its metadata and its scorer."""
        # The binding does not name a searcher's segments. They are those of the metadata, unless a merge intervenes.
        while True:
            metadata = read_metadata(self._path)
            index.reload()
            failure = None
            try:
                scorer = self._scorers.open(index.searcher(), metadata, self._state.slots)
            except (OSError, ValueError) as error:  # A full disk must not prevent searches.
                self._scorers.release()
                failure = str(error)
                scorer = Scorer(index.searcher(), sum(segment.max_doc for segment in metadata.segments))
            if read_metadata(self._path).segments == metadata.segments:
                break
        if failure is not None:
            _log.warning("scores are approximate until the next commit", extra={"index": self._path, "error": failure})
        return metadata, scorer

    def _assign_slots(self, entry: Entry) -> None:
        """Assigns slots to the new fields of an entry. Raises RebuildRequired if the schema has too few."""
        slots = self._state.slots
        capacity = self._state.capacity
        used = Counter(kind_of(key) for key in slots if key != ID_KEY)
        for key in sorted(entry.fields.keys() - slots.keys()):
            kind = kind_of(key)
            slots[key] = f"{kind}{used[kind]}"
            used[kind] += 1
        self._has_unsaved_slots = True
        if all(used[kind] <= count for kind, count in capacity.items()):
            return
        new_capacity = {}
        for kind, count in capacity.items():
            spare = min(used[kind], SPARE_SLOTS_MAX)
            new_capacity[kind] = max(count, used[kind] + spare)
        self._close_writer()
        self._create(new_capacity, slots)
        raise RebuildRequired

    def _open_writer(self) -> tantivy.IndexWriter:
        if self._writer is None:
            slot_bytes = WRITER_BYTES_PER_SLOT * sum(self._state.capacity.values())
            self._writer = self._index.writer(WRITER_HEAP_BYTES + slot_bytes, 1)
            # The first operation repeats the last commit's opstamp. A merge that is already due can lose it.
            self._writer.delete_documents_by_query(tantivy.Query.empty_query())
        return self._writer

    def _write(self, changes: Iterable[Change]) -> None:
        writer = self._open_writer()
        latest = dict(changes)
        if latest:
            replaced = tantivy.Query.term_set_query(self._index.schema, "key", list(latest))
            writer.delete_documents_by_query(replaced)
        documents = self._documents(latest)
        while burst := list(islice(documents, BURST_DOCUMENTS)):
            for document in burst:
                writer.add_document(document)

    def _documents(self, changes: dict[str, Iterable[Entry]]) -> Iterator[tantivy.Document]:
        for document_id, entries in changes.items():
            for entry in entries:
                yield self._document(document_id, entry)

    def _document(self, document_id: str, entry: Entry) -> tantivy.Document:
        document = tantivy.Document()
        slots = self._state.slots
        document.add_text("key", document_id)
        document.add_bytes("stored", entry.stored)
        for key, values in entry.fields.items():
            if key not in slots:
                self._assign_slots(entry)
            slot = slots[key]
            kind = key[0]  # This is `kind_of`, without a call for each field of each document.
            for value in values:
                if kind == KEYWORD:
                    document.add_text(slot, value)
                elif kind == INTEGER:
                    document.add_integer(slot, value)
                elif kind == FLOAT:
                    document.add_float(slot, value)
                elif isinstance(value, str):
                    document.add_text(slot, separate_words(value))
                else:
                    tokens = [tantivy.Token(term, position, 0, 0) for term, position in value]
                    document.add_pre_tokenized_text(slot, tantivy.PreTokenizedString("", tokens))
        return document

    def _commit(self, watermark: int) -> None:
        if self._has_unsaved_slots:
            self._save_state()
        if self._writer is not None:
            self._writer.commit()
        self._state.summary = read_metadata(self._path).summary()
        self._state.watermark = watermark
        self._save_state()
        self._publish()

    def _close_writer(self) -> None:
        writer = self._writer
        if writer is None:
            return
        self._writer = None
        try:
            writer.wait_merging_threads()  # It also writes the buffered documents, as an unlisted segment.
        finally:
            files.remove_unlisted_segments(self._path)
        release_free_memory()
        listed = {segment.segment_id for segment in read_metadata(self._path).segments}
        published = {name for name, _, _ in self.snapshot.segments()}
        if listed != published:
            self._publish()  # The previous snapshot keeps the space of the segments that were merged.


class TantivyIndexes:
    """The real `SearchIndexes`. `resolve` converts a path on the process's disk to an absolute path."""

    def __init__(self, resolve: Callable[[str], str], timeout_s: float = inf) -> None:
        self._resolve = resolve
        self._timeout_s = timeout_s
        self._writes = ThreadPoolExecutor(WRITE_THREADS, "index-write")
        self._searches = ThreadPoolExecutor(SEARCH_THREADS, "index-search")
        self._resumes = ThreadPoolExecutor(1, "index-resume")
        self._queued = 0
        """The searches that are running in a thread or waiting for one."""
        self._shares = WeakValueDictionary[str, asyncio.Semaphore]()
        """The threads that each index with such searches may still take."""
        self._inline_since_s: float | None = None
        """The start of the first inline search in this iteration of the event loop."""

    async def open(self, directory: str) -> TantivyIndex:
        path = self._resolve(directory)
        opening = self._writes.submit(_run_io, lambda: TantivyIndex(path, self._writes, self._resumes))
        return await asyncio.wrap_future(opening)

    async def is_intact(self, directory: str) -> bool:
        return await asyncio.wrap_future(self._searches.submit(has_intact_segments, self._resolve(directory)))

    async def remove(self, directory: str) -> None:
        await asyncio.wrap_future(self._writes.submit(files.remove_index, self._resolve(directory)))

    async def run(self, search: Callable[[], ResultT], index: str = "") -> ResultT:
        if self._queued >= QUEUED_SEARCHES_MAX:
            raise IndexBusy(f"{QUEUED_SEARCHES_MAX} searches are already queued")
        self._queued += 1
        # The executor keeps a cancelled call, and all that it refers to, until a thread is free. Emptying this list
        # releases the search at once.
        pending = [search]
        share = self._shares.setdefault(index, asyncio.Semaphore(SEARCH_THREADS_PER_INDEX))
        try:
            return await run_exclusively(share, lambda: _run_search(pending.pop(), self._timeout_s), self._searches)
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

    def _end_iteration(self) -> None:
        self._inline_since_s = None

    async def release_memory(self) -> None:
        await asyncio.wrap_future(self._writes.submit(release_free_memory))

    def close(self) -> None:
        self._searches.shutdown(cancel_futures=True)
        self._resumes.shutdown(cancel_futures=True)
        self._writes.shutdown()
