"""The records of an item shard. ROUTING is a 16-byte routing key, and POSITION is a log index (8) and an ordinal (2).

A split divides these records:

    i KEY                   an item or a global index entry (model/items.py)
    l ORDINAL KEY           a local index entry
    x KEY                   a Lock
    t ROUTING               the Decision of the committed transaction with this home key
    t ROUTING TRANSACTION   the Decision of an aborted transaction

It copies these to both halves:

    d ID                    a table definition, or nil for a dropped table or index
    k                       a CatalogSummary, which replaces older nil definitions
    r WRITER                the Receipt of a writer's latest batch
    w GROUP                 the POSITION of the last index change that was applied from a source shard
    h                       the time in milliseconds before which decisions may have been deleted
    p                       the pauses of running backups

These stay in the parent:

    o POSITION              an undelivered change of a global index
    a                       the POSITION up to which index changes have been delivered
    c STREAM POSITION       a Change in a stream
    m STREAM                the POSITION up to which a stream has been trimmed
    n ID [ORDINAL] c|b      counters of entries and bytes. Only their sum over all shards is meaningful.

All values except items and counters are a format version followed by MessagePack.
"""

from bisect import bisect_left
from hashlib import blake2b
from typing import Any, TypeVar

from msgspec import Struct

from services.documents.model.errors import RequestError
from services.documents.model.keys import serial_of
from services.documents.model.tables import Index, Table

ITEM = b"i"
LOCK = b"x"
DECISION = b"t"
DEFINITION = b"d"
RECEIPT = b"r"
WATERMARK = b"w"
HORIZON = b"h"
PAUSES = b"p"
OUTBOX = b"o"
DELIVERED = b"a"
CHANGE = b"c"
TRIMMED = b"m"
COUNTER = b"n"
SUMMARY = b"k"
LOCAL_INDEXES = tuple(b"l" + bytes([ordinal]) for ordinal in range(5))
ORDINAL_BITS = 16
POSITION_BYTES = 10

RecordT = TypeVar("RecordT")


class Transaction(Struct, frozen=True, array_like=True):
    """One attempt to commit a transaction."""

    id: bytes
    home: bytes
    """The routing key of the decision. Attempts with the same idempotency token have the same home key."""
    started_ms: int


class Lock(Struct, frozen=True, array_like=True):
    """A prepared write. `new` is the stored item after the commit, or None if there is no item then."""

    transaction: Transaction
    new: bytes | None


class Decision(Struct, frozen=True, array_like=True):
    """The outcome of a transaction. The record's key says whether it committed."""

    transaction: Transaction
    fingerprint: bytes = b""


class Outcome(Struct, frozen=True, array_like=True, omit_defaults=True):
    """The result of one write. The images are set only if the proposer asked for them."""

    old: bytes | None = None
    new: bytes | None = None
    rejection: tuple[str, str, dict[str, Any]] | None = None
    blocker: Transaction | None = None
    """The transaction whose lock prevented the write."""
    is_table_dropped: bool = False
    is_deferred: bool = False
    """Whether the batch reached its limit before this write, which the writer must propose again."""

    @property
    def error(self) -> RequestError | None:
        return None if self.rejection is None else RequestError(*self.rejection)


class Receipt(Struct, frozen=True, array_like=True):
    """The results of a batch of writes, by their number in the batch. Empty outcomes are omitted."""

    sequence: int
    time_ms: int
    outcomes: dict[int, Outcome]


class IndexChange(Struct, frozen=True, array_like=True):
    """A write to a global index. None as the entry deletes it."""

    position: int
    key: bytes
    entry: bytes | None


class Change(Struct, frozen=True, array_like=True):
    """A stream record. `is_expiry` marks a deletion by TTL."""

    time_ms: int
    old: bytes | None
    new: bytes | None
    is_expiry: bool = False


class CatalogSummary(Struct, frozen=True, array_like=True):
    """The highest serial number that the catalog had assigned at some time, and the IDs that existed then."""

    serial: int = 0
    ids: tuple[bytes, ...] = ()
    """The IDs in ascending order."""

    def is_dropped(self, identifier: bytes) -> bool:
        at = bisect_left(self.ids, identifier)
        return serial_of(identifier) <= self.serial and self.ids[at : at + 1] != (identifier,)


def first_position(log_index: int) -> int:
    """Returns the lowest position that the command at a log index can use."""
    return log_index << ORDINAL_BITS


def position_key(prefix: bytes, position: int) -> bytes:
    """Returns the key of a position in the outbox or in a stream."""
    return prefix + position.to_bytes(POSITION_BYTES)


def stream_id(table: Table) -> bytes:
    """Returns the 8-byte ID of the table's latest stream."""
    return blake2b(table.id + (table.stream_label or "").encode(), digest_size=8).digest()


def counter_prefix(table: Table, index: Index | None) -> bytes:
    """Returns the common prefix of the counters of a table or an index."""
    if index is None:
        return COUNTER + table.id
    return COUNTER + (table.id + index.id if index.is_local else index.id)
