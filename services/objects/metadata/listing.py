"""Paginated listings in key order, with keys that share a prefix up to the delimiter grouped into one entry.

A page is collected in steps so that other work can run. Records are read in batches, which may be empty after many
deletions. Commands may be applied between steps, so a page is not a snapshot, but it reflects all writes that completed
before the query.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

import msgspec

from cluster.replica.commands import Steps
from services.objects.metadata import keys
from services.objects.metadata.interface import ShardState
from services.objects.records import UPLOAD_ID_BYTES, Bucket


class _VersionHeader(msgspec.Struct, array_like=True):
    """The part of a Version that is needed to order it."""

    id: int
    sequence: int


_decode_version_header = msgspec.msgpack.Decoder(_VersionHeader).decode

LIMIT_MAX = 1000
STEP_ROWS = 500
"""The number of rows that a listing examines before it yields to other tasks."""
READ_ROWS = 100
"""The work charged for reading one batch from the engine, as an equivalent number of examined rows."""

SourceRow: TypeAlias = tuple[bytes, bytes, bytes]
"""An object key, the record's position among those of that key (empty if unique), and the record."""


class ListingRow(NamedTuple):
    """One version or upload of an object key in a listing."""

    key: bytes
    place: bytes
    data: bytes
    is_latest: bool


class ListingCursor:
    """A listing cursor over one kind of metadata record, ordered by object key and then by position in the key."""

    def __init__(
        self,
        state: ShardState,
        locate: Callable[[bytes], bytes],
        parse: Callable[[list[tuple[bytes, bytes]]], list[SourceRow]],
    ) -> None:
        """Creates a cursor. `locate` maps an object key to its first engine key; `parse` decodes engine rows."""
        self._state = state
        self._locate = locate
        self._parse = parse
        self._high = b""
        self.rows: list[SourceRow] = []
        """The current batch of rows. The rows from index `at` onward have not been consumed."""
        self.at = 0
        self.rest: bytes | None = None
        """The storage engine key at which the next batch of rows starts, or None if no rows remain."""

    def seek(self, low: bytes, place: bytes, high: bytes) -> None:
        """Seeks to the first row at or after key suffix `place` of object key `low`. Stops before key `high`."""
        self.rest = self._locate(low) + place
        self._high = self._locate(high)

    def read_batch(self) -> None:
        assert self.rest is not None, "the source is exhausted"
        batch, self.rest = self._state.engine.scan_page(self.rest, self._high)
        self.rows = self._parse(batch)
        self.at = 0

    def skip_to(self, low: bytes) -> None:
        """Seeks to the first row whose key is at least `low`."""
        self.at = bisect_left(self.rows, (low,), self.at)
        if self.at == len(self.rows) and self.rest is not None:
            self.rest = max(self.rest, self._locate(low))


@dataclass(slots=True)
class Page:
    """One page of results of an S3 listing request."""

    rows: list[ListingRow] = field(default_factory=list)
    prefixes: list[str] = field(default_factory=list)
    next_key: str = ""
    next_place: bytes | None = None
    """The position among a key's versions or uploads after which the next page resumes, or None if none."""


def collect_page(
    sources: Sequence[ListingCursor], prefix: str, delimiter: str, after: str, after_place: bytes | None, limit: int
) -> Steps[Page]:
    """Collects up to `limit` rows and common prefixes after key `after`, or its row at position `after_place`."""
    page = Page()
    limit = min(limit, LIMIT_MAX)
    if limit <= 0:
        return page
    key_prefix = prefix.encode()
    key_delimiter = delimiter.encode()
    start_key, start_place = _start_position(key_prefix, key_delimiter, after.encode(), after_place)
    for source in sources:
        source.seek(start_key, start_place or b"", key_prefix + keys.ABOVE_UTF8_BYTE)
    start_position = (start_key, start_place or b"")
    previous_key = None if start_place is None else start_key
    # The last entry on the page, after which the next page starts. A common prefix has no place.
    last_entry_key = b""
    last_entry_place: bytes | None = b""
    entries = 0
    effort = 0
    while True:
        for source in sources:
            while source.at == len(source.rows) and source.rest is not None:
                source.read_batch()
                effort += READ_ROWS
                if effort >= STEP_ROWS:
                    effort = 0
                    yield
        ready = [source for source in sources if source.at < len(source.rows)]
        if not ready:
            return page
        source = ready[0] if len(ready) == 1 else min(ready, key=_next_row)  # Saves a call with a single source.
        key, place, data = source.rows[source.at]
        source.at += 1
        effort += 1
        is_latest = key != previous_key
        previous_key = key
        # A version that became current since the last page may lie before the start position.
        if place and (key, place) <= start_position:
            continue
        if entries == limit:
            page.next_key = last_entry_key.decode()
            page.next_place = last_entry_place
            return page
        entries += 1
        common_prefix = _common_prefix(key, key_prefix, key_delimiter) if key_delimiter else b""
        if common_prefix:
            page.prefixes.append(common_prefix.decode())
            last_entry_key = common_prefix
            last_entry_place = None
            for source in sources:
                source.skip_to(common_prefix + keys.ABOVE_UTF8_BYTE)
        else:
            page.rows.append(ListingRow(key, place, data, is_latest))
            last_entry_key = key
            last_entry_place = place


def _start_position(
    prefix: bytes, delimiter: bytes, after: bytes, after_place: bytes | None
) -> tuple[bytes, bytes | None]:
    """Returns the first key of a page, and the place within it after which the page starts, or None for all rows."""
    key = after
    place = after_place
    if after:
        common_prefix = _common_prefix(after, prefix, delimiter)
        if common_prefix:  # All keys under it have been listed as one entry.
            key = common_prefix + keys.ABOVE_UTF8_BYTE
            place = None
        elif place is None:
            key = after + b"\0"
    if key < prefix:
        return prefix, None
    return key, place


def _next_row(source: ListingCursor) -> SourceRow:
    return source.rows[source.at]


def _common_prefix(key: bytes, prefix: bytes, delimiter: bytes) -> bytes:
    """Returns the key's common prefix up to the first delimiter after `prefix`, or empty bytes if there is none."""
    if not delimiter or not key.startswith(prefix):
        return b""
    position = key.find(delimiter, len(prefix))
    if position < 0:
        return b""
    return key[: position + len(delimiter)]


def current_version_cursors(state: ShardState, bucket: Bucket) -> list[ListingCursor]:
    """Returns the listing cursor over a bucket's current object versions."""

    def parse(batch: list[tuple[bytes, bytes]]) -> list[SourceRow]:
        return [(key[keys.KEY_OFFSET :], b"", data) for key, data in batch]

    return [ListingCursor(state, lambda key: keys.current_version_key(bucket.number, key), parse)]


def all_version_cursors(state: ShardState, bucket: Bucket) -> list[ListingCursor]:
    """Returns the listing cursors over all versions and delete markers, newest first within each key."""

    def parse_current(batch: list[tuple[bytes, bytes]]) -> list[SourceRow]:
        return [
            (key[keys.KEY_OFFSET :], keys.invert_sequence(_decode_version_header(data).sequence), data)
            for key, data in batch
        ]

    def parse_noncurrent(batch: list[tuple[bytes, bytes]]) -> list[SourceRow]:
        return [(*keys.split_noncurrent_key(key), data) for key, data in batch]

    return [
        _CurrentVersionCursor(state, lambda key: keys.current_version_key(bucket.number, key), parse_current),
        ListingCursor(state, lambda key: keys.noncurrent_version_key(bucket.number, key), parse_noncurrent),
    ]


class _CurrentVersionCursor(ListingCursor):
    """A cursor over current versions, whose engine keys do not include the sequence number."""

    def seek(self, low: bytes, place: bytes, high: bytes) -> None:
        super().seek(low, b"", high)


def upload_cursors(state: ShardState, bucket: Bucket) -> list[ListingCursor]:
    """Returns the listing cursor over incomplete uploads, ordered by object key and then by upload ID."""

    def parse(batch: list[tuple[bytes, bytes]]) -> list[SourceRow]:
        return [
            (keys.decode_terminated_key(key[keys.KEY_OFFSET : -UPLOAD_ID_BYTES]), key[-UPLOAD_ID_BYTES:], data)
            for key, data in batch
        ]

    return [ListingCursor(state, lambda key: keys.incomplete_upload_key(bucket.number, key), parse)]
