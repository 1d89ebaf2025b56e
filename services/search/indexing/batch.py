"""Converts a shard's changes to index entries, and ends the batch early if the entries are large."""

from collections.abc import Iterable, Iterator

from services.search.engine.interface import Entry
from services.search.mapping.documents import Document, index_entries, may_expand
from services.search.mapping.mapping import Mapping
from services.search.store.records import Change

ORDINARY_DOCUMENT_BYTES_MAX = 8 << 10
"""Smaller documents do not count toward a buffer, because the writer's queue already limits their number."""


class ChangeBatch:
    """The changes for one `SearchIndex.write`. It includes at least the first change."""

    def __init__(self, mapping: Mapping, changes: list[Change], bytes_max: int, entry_bytes: int) -> None:
        """Creates a batch that ends once its size reaches `bytes_max`. `entry_bytes` is that of the `SearchIndex`."""
        self.count = 0
        """The number of changes that the index has received."""
        self.size_bytes = 0
        """The memory that their entries take outside the writer's own limits."""
        self._mapping = mapping
        self._changes = changes
        self._bytes_max = bytes_max
        self._entry_bytes = entry_bytes

    def convert(self) -> Iterator[tuple[str, Iterable[Entry]]]:
        """Yields each document's ID and entries."""
        # The index deletes all IDs before it reads any entries, so only a batch that is converted first can end early.
        # Other batches are converted on demand, because their entries would overflow the CPU's cache.
        converts_first = may_expand(self._mapping)
        for change in self._changes:
            self.count += 1
            entries = self._entries(change)
            yield change.id, list(entries) if converts_first else entries
            if self.size_bytes >= self._bytes_max:
                return

    def _entries(self, change: Change) -> Iterator[Entry]:
        """Yields the entries of a document, and none for a deletion."""
        if not change.source:
            return
        document = Document(change.id, change.source, change.sequence - 1, change.version, change.routing)
        entries = index_entries(self._mapping, document, self._count_document)
        self.size_bytes += self._entry_bytes * len(entries)
        yield from entries

    def _count_document(self, size_bytes: int) -> None:
        if size_bytes > ORDINARY_DOCUMENT_BYTES_MAX:
            self.size_bytes += size_bytes
