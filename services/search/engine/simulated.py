"""A simulated full-text index: a dict in one file of the simulated disk. Searches scan it, and every score is 1."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextvars import copy_context
from typing import Any, TypeVar

import msgspec
import numpy as np

from runtime.disk import Disk
from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.columns import Array, Column, Matches, Vectors, follow_links
from services.search.engine.computed import find
from services.search.engine.interface import COUNT_ALL, Address, Change, Entry, Snapshot
from services.search.mapping.documents import decode_stored
from services.search.mapping.fields import NODE

ResultT = TypeVar("ResultT")
_Documents = dict[str, list[Entry]]
"""The entries of each document ID."""


def _values(entry: Entry, field: str) -> list[Any]:
    """Returns the values of a field, or the terms of a text field."""
    values = entry.fields.get(field, [])
    if not field_kinds.is_text(field):
        return values
    terms = []
    for value in values:
        if isinstance(value, str):
            terms += re.findall(r"\w+", value.lower())
        else:
            terms += [term for term, _ in value]
    return terms


def _has_phrase(phrase: q.Phrase, terms: list[str]) -> bool:
    wanted = " " + " ".join(term for _, term in phrase.terms)
    if not phrase.prefix:
        wanted += " "
    return wanted in f" {' '.join(terms)} "


def _stored_bytes(entries: list[Entry]) -> int:
    return sum(len(entry.stored) for entry in entries)


class SimulatedSnapshot:
    """A `Snapshot` whose addresses are the entries themselves. Phrases ignore slop and position gaps."""

    def __init__(self, watermark: int, documents: _Documents) -> None:
        self.watermark = watermark
        self._entries: list[Entry] = []
        for document_id, entries in documents.items():
            for entry in entries:
                fields = entry.fields | {field_kinds.ID_KEY: [document_id]}
                self._entries.append(Entry(fields, entry.stored))
        self.row_count = len(self._entries)

    def segments(self) -> list[tuple[str, int, int]]:
        return [("0", self.row_count, 0)] if self.row_count else []

    def matches(self, query: q.Query, scores: bool = False) -> Matches:
        def search(query: q.Query, scores: bool) -> Matches:
            rows = np.flatnonzero([self._matches(query, row) for row in range(self.row_count)])
            return Matches(rows, np.ones(len(rows)))

        return find(self, query, scores, search)

    def column(self, field: str, rows: Array | None = None) -> Column:
        entries = self._entries if rows is None else self.addresses(rows)
        if field_kinds.is_numeric(field):
            return Column.of(field, [sorted(_values(entry, field)) for entry in entries])
        return Column.of(field, [sorted(set(_values(entry, field))) for entry in entries])

    def linked_rows(self, link: str) -> Array:
        return follow_links(self.column(link), self.column(NODE).values, np.arange(self.row_count))

    def vectors(self, field: str, rows: Array) -> Iterator[Vectors]:
        entries = [decode_stored(stored) for stored in self.stored(self.addresses(rows))]
        yield Vectors.of(rows, [entry.values.get(field, []) for entry in entries])

    def addresses(self, rows: Array) -> list[Address]:
        return [self._entries[row] for row in rows]

    def rows(self, addresses: list[Address]) -> Array:
        rows = {id(entry): row for row, entry in enumerate(self._entries)}
        return np.array([rows[id(entry)] for entry in addresses], np.int64)

    def cost(self, query: q.Query) -> float:
        return len(self._entries)

    def count(self, query: q.Query, count_max: int = COUNT_ALL) -> int:
        return len(self._find(query))

    def top(self, query: q.Query, limit: int, count_max: int) -> tuple[int, list[tuple[float, Address]]]:
        entries = self._find(query)
        return len(entries), [(1.0, entry) for entry in entries[:limit]]

    def top_by(
        self, query: q.Query, field: str, descending: bool, limit: int, count_max: int
    ) -> tuple[int, list[tuple[q.Value, Address]]]:
        entries = self._find(query)
        hits = [(entry.fields[field][0], entry) for entry in entries if entry.fields.get(field)]
        hits.sort(key=lambda hit: hit[0], reverse=descending)
        return len(entries), hits[:limit]

    def numbers(self, field: str, addresses: list[Address]) -> list[Any]:
        return [entry.fields.get(field, [None])[0] for entry in addresses]

    def stored(self, addresses: Iterable[Address]) -> Iterator[bytes]:
        return (bytes(entry.stored) for entry in addresses)

    def terms(self, field: str, prefix: str) -> list[tuple[str, int]]:
        counts, _ = self.value_counts(q.All(), field, None)
        return [(str(term), count) for term, count in counts if str(term).startswith(prefix)]

    def frequency(self, field: str, value: q.Value) -> int:
        return sum(1 for entry in self._entries if value in _values(entry, field))

    def field_documents(self, field: str) -> int:
        return sum(1 for entry in self._entries if _values(entry, field))

    def matching_terms(self, query: q.Fuzzy) -> list[str]:
        return [term for term, _ in self.terms(query.field, "") if query.matches(term)]

    def value_counts(self, query: q.Query, field: str, limit: int | None) -> tuple[list[tuple[q.Value, int]], int]:
        counts = Counter[q.Value]()
        for entry in self._find(query):
            counts.update(sorted(set(_values(entry, field))))
        return counts.most_common(), 0

    def statistics(self, query: q.Query, field: str) -> tuple[int, float, float, float]:
        values: list[float] = []
        for entry in self._find(query):
            values += map(float, _values(entry, field))
        return len(values), sum(values, 0.0), min(values, default=0.0), max(values, default=0.0)

    def _find(self, query: q.Query) -> list[Entry]:
        return self.addresses(self.matches(query).rows)

    def _matches(self, query: q.Query, row: int) -> bool:
        match query:
            case q.All():
                return True
            case q.Bool():
                return self._matches_bool(query, row)
            case q.DisMax():
                return any(self._matches(clause, row) for clause in query.queries)
            case q.Boost():
                return self._matches(query.query, row)
            case q.Computed():
                return row in self.matches(query).rows
        values = _values(self._entries[row], query.field)
        match query:
            case q.Term():
                return query.value in values
            case q.Terms():
                return any(value in query.values for value in values)
            case q.Range():
                return any(map(query.contains, values))
            case q.Phrase():
                return _has_phrase(query, values)
        return any(map(query.matches, values))

    def _matches_bool(self, query: q.Bool, row: int) -> bool:
        if not all(self._matches(clause, row) for clause in query.must + query.filter):
            return False
        if any(self._matches(clause, row) for clause in query.must_not):
            return False
        optional_matches = sum(1 for clause in query.should if self._matches(clause, row))
        return optional_matches >= query.minimum


class SimulatedIndex:
    """A `SearchIndex` that replaces its file on each commit."""

    entry_bytes = 1

    def __init__(self, disk: Disk, directory: str, watermark: int, documents: _Documents) -> None:
        self._disk = disk
        self._directory = directory
        self._watermark = watermark
        self._documents = documents
        self._pending: list[tuple[str, list[Entry]]] = []
        """The changes since the last commit, in order."""
        self.snapshot: Snapshot = SimulatedSnapshot(watermark, documents)

    async def write(self, changes: Callable[[], Iterable[Change]]) -> None:
        self._pending += [(key, list(entries)) for key, entries in changes()]

    async def commit(self, watermark: int) -> None:
        merged = self._documents | dict(self._pending)
        documents = {key: entries for key, entries in merged.items() if entries}
        file = await self._disk.open(f"{self._directory}/index.new", create=True)
        try:
            await file.truncate(0)
            await file.pwrite([msgspec.msgpack.encode((watermark, documents))], 0, sync=True)
        finally:
            await file.close()
        await self._disk.rename(f"{self._directory}/index.new", f"{self._directory}/index")
        await self._disk.sync_directory(self._directory)
        self._documents = documents
        self._pending = []
        self._watermark = watermark
        self.snapshot = SimulatedSnapshot(watermark, documents)

    async def size_bytes(self) -> int:
        return sum(map(_stored_bytes, self._documents.values()))

    async def is_merging(self) -> bool:
        return False

    async def merge_bytes(self, new_documents: int) -> int:
        return 0

    async def close(self) -> None:
        self._pending = []

    def suspend(self) -> None:
        del self.snapshot

    async def resume(self) -> None:
        if not await self._disk.exists(f"{self._directory}/index"):
            raise FileNotFoundError(self._directory)
        self.snapshot = SimulatedSnapshot(self._watermark, self._documents)


class SimulatedIndexes:
    """The simulated `SearchIndexes`. Searches run on the event loop."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def open(self, directory: str) -> SimulatedIndex:
        await self._disk.make_directory(directory)
        try:
            encoded = await self._disk.read(f"{directory}/index")
            watermark, documents = msgspec.msgpack.decode(encoded, type=tuple[int, _Documents])
        except (FileNotFoundError, UnicodeDecodeError, msgspec.DecodeError):
            return SimulatedIndex(self._disk, directory, 0, {})
        return SimulatedIndex(self._disk, directory, watermark, documents)

    async def is_intact(self, directory: str) -> bool:
        return await self._disk.exists(f"{directory}/index")

    async def remove(self, directory: str) -> None:
        if await self._disk.exists(directory):
            for name in await self._disk.list(directory):
                await self._disk.remove(f"{directory}/{name}")
            await self._disk.sync_directory(directory)

    async def run(self, search: Callable[[], ResultT], index: str = "") -> ResultT:
        return copy_context().run(search)  # As in a real index, the search's variables end with it.

    def run_inline(self, search: Callable[[], ResultT]) -> ResultT | None:
        return copy_context().run(search)

    async def release_memory(self) -> None:
        """Does nothing, because all simulated nodes share one process."""

    def close(self) -> None:
        """Does nothing, because the simulated indexes have no threads."""
