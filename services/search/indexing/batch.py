"""Converts a shard's changes to index entries, and ends the batch early if its documents are costly to index."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial

from services.search.engine.deadline import run_with_deadline
from services.search.engine.interface import Entry
from services.search.mapping.documents import NODE_BITS, Document, index_entries, may_expand
from services.search.mapping.mapping import Mapping
from services.search.store.records import Change

ORDINARY_COST_MAX = 8 << 10
"""The cost per document that is not counted, because batches and the writer's queue limit the number of documents."""
ROUGH_ENTRIES_MAX = 32
REFINED_BYTES_MAX = 256 << 10
"""The braces and commas inside strings count if the estimate is at most the first, or the size exceeds the second."""


class _Overdue(Exception):
    """The time for a `ShortBatch` has passed."""


def _without_strings(source: bytes) -> bytes:
    return b"".join(source.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])


def count_entries(mapping: Mapping, changes: list[Change]) -> list[int]:
    """Estimates the entries of each change without parsing it. A nested document is an object or a copied value."""

    def count(source: bytes) -> int:
        return source.count(b"{") + (copies and copies * (source.count(b",") + 1))

    if not mapping.has_nested:
        return [1 if each.source else 0 for each in changes]
    copies = mapping.copied_nested_max
    counts = []
    for each in changes:
        entries = count(each.source) if each.source else 0
        if entries > ROUGH_ENTRIES_MAX and len(each.source) <= REFINED_BYTES_MAX:
            entries = count(_without_strings(each.source))
        counts.append(min(entries, 1 << NODE_BITS))
    return counts


class ChangeBatch:
    """The changes for one `SearchIndex.write`. It includes at least the first change."""

    def __init__(self, mapping: Mapping, changes: list[Change], cost_max: int) -> None:
        self.count = 0
        """The number of changes that the index has received."""
        self.cost = 0
        """The excess cost of those changes: the sum of each document's cost above `ORDINARY_COST_MAX`."""
        self._mapping = mapping
        self._changes = changes
        self._cost_max = cost_max

    def convert(self) -> Iterator[tuple[str, Iterable[Entry]]]:
        """Yields each document's ID and entries."""
        # The index deletes all IDs before it reads any entries, so only a batch that is converted first can end early.
        # Other batches are converted on demand, because their entries would overflow the CPU's cache.
        is_eager = may_expand(self._mapping)
        for change in self._changes:
            self.count += 1
            yield change.id, list(self._entries(change)) if is_eager else self._entries(change)
            if self.cost >= self._cost_max:
                return

    def _entries(self, change: Change) -> Iterator[Entry]:
        if change.source:
            document = Document(change.id, change.source, change.sequence - 1, change.version, change.routing)
            yield from index_entries(self._mapping, document, self._add_cost)

    def _add_cost(self, cost: int) -> None:
        if cost > ORDINARY_COST_MAX:
            self.cost += cost - ORDINARY_COST_MAX


class ShortBatch(ChangeBatch):
    """A batch that ends before the document that exceeds its time or its cost. It can therefore be empty."""

    def __init__(self, mapping: Mapping, changes: list[Change], cost_max: int, is_overdue: Callable[[], bool]) -> None:
        super().__init__(mapping, changes, cost_max)
        self._is_overdue = is_overdue

    def convert(self) -> Iterator[tuple[str, Iterable[Entry]]]:
        with suppress(_Overdue):
            for change in self._changes:
                self._check_time()
                earlier_cost = self.cost
                entries: list[Entry] = run_with_deadline(self._check_time, partial(list, self._entries(change)))
                if self.cost > self._cost_max:
                    self.cost = earlier_cost
                    return
                self.count += 1
                yield change.id, entries

    def _check_time(self) -> None:
        if self._is_overdue():
            raise _Overdue
