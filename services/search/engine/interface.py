"""The interface of a full-text index. The real implementation uses tantivy; the simulated one scans a dict."""

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias, TypeVar

import msgspec

from services.search.engine.query import Fuzzy, Query, Value

if TYPE_CHECKING:
    from services.search.engine.columns import Array, Column, Matches, Vectors

ResultT = TypeVar("ResultT")

Address: TypeAlias = Any
"""The opaque position of a document. It is valid only in the snapshot that returned it."""
COUNT_ALL = 2**63 - 1
COUNT_NONE = -1
"""The values of `count_max` that request an exact count, and no count."""
COUNTED_VALUES_MAX = 65_000
"""The number of distinct values up to which `value_counts` is exact. It is tantivy's limit on buckets."""

WORD_PATTERN = (
    r"[\p{Han}\p{Hiragana}]"
    r"|(?:[\p{L}--[\p{Han}\p{Hiragana}]](?:[.:'’]\p{L})*|\p{Nd}(?:[.,;'’\u066b\u066c]\p{Nd})*|[_\p{M}])+"
)
"""An approximation of Unicode word segmentation (UAX 29) in the syntax of Rust's `regex` crate."""


def lowercase(text: str) -> str:
    """Lowercases each character independently, as Lucene does. `str.lower` adds a dot to İ and has a final sigma."""
    if text.isascii():
        return text.lower()
    return text.replace("İ", "i").replace("Σ", "\N{GREEK SMALL LETTER SIGMA}").lower()


class Entry(msgspec.Struct, array_like=True, gc=False):
    """One indexed document. A string in a text field is split with `WORD_PATTERN` and lowercased."""

    fields: dict[str, list[Any]]
    stored: bytes


Change: TypeAlias = tuple[str, Iterable[Entry]]
"""A document ID and the entries that replace all its earlier entries. No entries delete the document.

The entries are iterated once, outside the event loop, so a generator can produce each one just before it is indexed.
"""


class RebuildRequired(Exception):
    """The index discarded its contents and reset its watermark to 0. The caller must write every document again."""


class IndexBusy(Exception):
    """The queue of searches is full. The search did not start."""


class QueryFailed(Exception):
    """The index rejected a query, for example because its automaton is too large."""


class Snapshot(Protocol):
    """An immutable view of one commit. Its methods block, so call them inside `SearchIndexes.run`.

    If a query has more than `count_max` matches, a method may report any number above `count_max` that is not too high.
    """

    watermark: int

    @property
    def row_count(self) -> int:
        """The number of rows, including those of deleted documents. See `columns`."""

    def segments(self) -> list[tuple[str, int, int]]:
        """Returns the name of each segment, and its numbers of live and deleted rows. It does not block."""

    def matches(self, query: Query, scores: bool = False) -> "Matches":
        """Returns all matches of a query."""

    def column(self, field: str, rows: "Array | None" = None) -> "Column":
        """Returns the values of a field in the given rows, or in all rows. Those of deleted rows are arbitrary."""

    def linked_rows(self, link: str) -> "Array":
        """Returns for each row the live row whose `NODE` is its value of the field `link`, or -1 if there is none."""

    def vectors(self, field: str, rows: "Array") -> Iterator["Vectors"]:
        """Yields the vectors of the ascending rows in blocks of a limited size, which can include other rows."""

    def addresses(self, rows: "Array") -> list[Address]:
        """Returns the address of each row."""

    def rows(self, addresses: list[Address]) -> "Array":
        """Returns the row of each address."""

    def cost(self, query: Query) -> float:
        """Quickly estimates the postings that a search reads. Returns infinity if unknown, and 0 only if none match."""

    def count(self, query: Query, count_max: int = COUNT_ALL) -> int:
        """Returns the number of matches."""

    def top(self, query: Query, limit: int, count_max: int) -> tuple[int, list[tuple[float, Address]]]:
        """Returns the number of matches and the best `limit` of them, by descending score."""

    def top_by(
        self, query: Query, field: str, descending: bool, limit: int, count_max: int
    ) -> tuple[int, list[tuple[Any, Address]]]:
        """Returns the number of matches and the first `limit` in the order of `field`, which must not have arrays.

        Matches without a value come last, with None, or are omitted.
        """

    def numbers(self, field: str, addresses: list[Address]) -> list[Any]:
        """Returns the first value of a numeric field for each document, or None if it has no value."""

    def stored(self, addresses: Iterable[Address]) -> Iterator[bytes]:
        """Yields the stored bytes of each document. It reads one at a time, because documents can be large."""

    def terms(self, field: str, prefix: str) -> list[tuple[str, int]]:
        """Returns the terms of a text or keyword field that have a prefix, with their numbers of documents.

        Both can include deleted documents.
        """

    def frequency(self, field: str, value: Value) -> int:
        """Returns the number of documents that contain a term. It can include deleted documents."""

    def field_documents(self, field: str) -> int:
        """Returns the number of documents with a term in a text or keyword field. It can include deleted documents."""

    def matching_terms(self, query: Fuzzy) -> list[str]:
        """Returns the terms that a fuzzy term matches. They can include those of deleted documents."""

    def value_counts(self, query: Query, field: str, limit: int | None) -> tuple[list[tuple[Value, int]], int]:
        """Returns at least the `limit` most frequent values with their counts, and the sum of the remaining counts."""

    def statistics(self, query: Query, field: str) -> tuple[int, float, float, float]:
        """Returns the count, sum, minimum and maximum of a numeric field. All are 0 if it has no values."""


class SearchIndex(Protocol):
    """One shard's index. Only one task may write to it. After an OSError, close the index and open it again."""

    snapshot: Snapshot
    """The view of the last commit. It remains readable during a rebuild and after the index is closed."""

    @property
    def entry_bytes(self) -> int:
        """The memory and disk space that a commit takes for each entry, even for an empty one."""

    async def write(self, changes: Callable[[], Iterable[Change]]) -> None:
        """Iterates `changes()` outside the event loop and buffers them. Raises RebuildRequired if fields run out."""

    async def commit(self, watermark: int) -> None:
        """Makes the buffered changes durable, stores `watermark` and replaces `snapshot`."""

    async def size_bytes(self) -> int:
        """Returns the size of the files, which includes deleted documents. It also works during suspension."""

    async def is_merging(self) -> bool:
        """Returns whether a merge is due or running. Uncommitted changes or a failed merge can look the same."""

    async def merge_bytes(self, new_documents: int) -> int:
        """Returns the size of the segments that can be merged after a commit that adds `new_documents`."""

    async def close(self) -> None:
        """Discards uncommitted changes, waits for merges and releases the writer.

        A later write reopens the writer, even if this call has raised OSError because a merge failed.
        """

    def suspend(self) -> None:
        """Releases `snapshot`, and with it the mapped files and the polling thread. The index must be closed."""

    async def resume(self) -> None:
        """Reopens a suspended index without verifying its segments. Raises OSError."""


class SearchIndexes(Protocol):
    """The full-text indexes of one process."""

    async def open(self, directory: str) -> SearchIndex:
        """Verifies and opens an index. A missing or damaged index is replaced by an empty one with the watermark 0."""

    async def is_intact(self, directory: str) -> bool:
        """Verifies an open index without delaying its writes. A concurrent merge can also make the result False."""

    async def remove(self, directory: str) -> None:
        """Deletes a closed index, if it exists."""

    async def run(self, search: Callable[[], ResultT], index: str = "") -> ResultT:
        """Calls a function that reads snapshots, outside the event loop. Raises IndexBusy, QueryFailed or a timeout.

        The calls with the same `index` cannot occupy all threads. A cancelled call continues if it has started.
        """

    def run_inline(self, search: Callable[[], ResultT]) -> ResultT | None:
        """Calls a short function that reads snapshots, on the event loop. Raises QueryFailed or a timeout.

        Returns None without calling it if such functions have used up their time in this iteration of the loop.
        """

    async def release_memory(self) -> None:
        """Returns the free memory of the process to the operating system."""

    def close(self) -> None:
        """Stops the threads after the calls in progress have finished."""
