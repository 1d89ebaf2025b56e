"""The documents of one Raft group, which are the source of every index. A group holds shards of many indexes.

| key | value |
|---|---|
| `h` SHARD | the `Header` |
| `d` SHARD ID | the `Version` of a document, also of a deleted one |
| `s` SHARD SEQUENCE | the `Change` with that sequence number; only the latest change of each document is kept |
| `t` SHARD SEQUENCE | the ID of the document, if that change is a deletion (a tombstone) |

The `s` records above a watermark bring an index up to date, also after a Raft snapshot, unless a tombstone above the
watermark has been purged.
"""

import struct
from itertools import islice

import msgspec
from msgspec import Struct

from cluster.replica import Command, Query
from cluster.replica.record_state import RecordState

GROUPS = 4
"""The number of Raft groups that hold documents. It is part of the stored format."""
FORMAT = 1
ID_BYTES_MAX = 512
VERSION_MAX = 2**63 - 1
DOCUMENTS_PER_MESSAGE_MAX = 1000
"""The documents of one command or query. It determines the effect of `PurgeTombstones`, so it must never change."""
READ_BYTES_MAX = 1 << 20
"""The size of the sources at which `ReadDocuments` ends its result."""
_END = b"\xff"
"""A suffix that sorts after every sequence number and every UTF-8 text."""


class Header(Struct, array_like=True):
    """The counters of a shard. `refreshed` is the sequence number that every search must cover."""

    format: int = FORMAT
    sequence: int = 0
    refreshed: int = 0
    mapping_version: int = 0
    """The highest version of the index's catalog entry against which a document was validated."""
    documents: int = 0
    size_bytes: int = 0
    purged: int = 0
    """The highest sequence number of a purged tombstone."""


class Version(Struct, array_like=True, gc=False):
    """The current version of a document. `size_bytes` is 0 if it is deleted."""

    format: int
    version: int
    sequence: int
    size_bytes: int


class Change(Struct, array_like=True, gc=False):
    """The latest change of a document. `source` is empty for a deletion."""

    format: int
    id: str
    version: int
    sequence: int
    routing: str | None
    source: bytes


class Write(Struct, array_like=True, gc=False):
    """A write of one document, or its deletion if `source` is empty."""

    id: str
    source: bytes
    routing: str | None = None
    must_create: bool = False
    if_sequence: int | None = None
    external_version: int | None = None
    allows_equal_version: bool = False


Outcome = tuple[str, int, int]
"""The result (`created`, `updated`, `deleted`, `not_found`, `noop` or `conflict`), version and sequence number."""

_encode = msgspec.msgpack.Encoder().encode
_decode_header = msgspec.msgpack.Decoder(Header).decode
_decode_version = msgspec.msgpack.Decoder(Version).decode
_decode_change = msgspec.msgpack.Decoder(Change).decode
_pack_sequence = struct.Struct(">Q").pack
_ABSENT = Version(FORMAT, 0, 0, 0)
"""The version of a document that has no record. Sequence numbers start at 1."""


def shard_key(index_id: int, number: int) -> bytes:
    """Returns the key that identifies a shard in the records."""
    return index_id.to_bytes(8, "big") + bytes([number])


def index_id_of(key: bytes) -> int:
    """Returns the ID of a shard's index."""
    return int.from_bytes(key[:8], "big")


def group_of(key: bytes) -> int:
    """Returns the number of the group that holds a shard. Consecutive shards are in different groups."""
    lowest_id_byte = key[7]
    shard_number = key[8]
    return (lowest_id_byte + shard_number) % GROUPS


class Records(RecordState):
    """The documents of the shards in one Raft group."""

    def header(self, key: bytes) -> Header:
        stored = self.get(b"h" + key)
        return Header() if stored is None else _decode_header(stored)

    def headers(self) -> dict[bytes, Header]:
        return {key[1:]: _decode_header(value) for key, value in self.scan(b"h", b"i")}

    def live_bytes(self) -> int:
        return sum(header.size_bytes for header in self.headers().values())

    def document(self, key: bytes, document_id: str) -> Change | None:
        """Returns a document, or None if it does not exist."""
        stored = self.get(b"d" + key + document_id.encode())
        if stored is None:
            return None
        version = _decode_version(stored)
        if not version.size_bytes:
            return None
        return _decode_change(self.get(b"s" + key + _pack_sequence(version.sequence)) or b"")

    def changes(self, key: bytes, after: int, count_max: int, bytes_max: int) -> list[Change]:
        """Returns the first changes whose sequence numbers are above `after`."""
        changes = []
        size_bytes = 0
        for _, value in self.scan(b"s" + key + _pack_sequence(after + 1), b"s" + key + _END):
            changes.append(_decode_change(value))
            size_bytes += len(value)
            if len(changes) == count_max or size_bytes >= bytes_max:
                break
        return changes

    def tombstones(self, key: bytes, before: int, count_max: int) -> list[tuple[int, bytes]]:
        """Returns the sequence numbers and document IDs of the first tombstones below the sequence number `before`."""
        prefix = b"t" + key
        tombstones = []
        for record_key, document_id in islice(self.scan(prefix, prefix + _pack_sequence(before)), count_max):
            sequence = int.from_bytes(record_key.removeprefix(prefix), "big")
            tombstones.append((sequence, document_id))
        return tombstones


class ReadHeaders(Query[Records, list[Header]], tag="ReadHeaders"):
    """Returns the headers of shards that are all in one group."""

    keys: list[bytes]

    def shard(self, shards: int) -> int:
        return group_of(self.keys[0])

    def answer(self, state: Records) -> list[Header]:
        return [state.header(key) for key in self.keys]


class ReadDocuments(Query[Records, list[Change | None]], tag="ReadDocuments"):
    """Returns the first documents of a list, and at least one. Each has a shard key in one group, and an ID."""

    addresses: list[tuple[bytes, str]]

    def shard(self, shards: int) -> int:
        key, _ = self.addresses[0]
        return group_of(key)

    def answer(self, state: Records) -> list[Change | None]:
        documents = []
        size_bytes = 0
        for key, document_id in self.addresses:
            document = state.document(key, document_id)
            documents.append(document)
            if document is not None:
                size_bytes += len(document.source)
            if size_bytes >= READ_BYTES_MAX:
                break
        return documents


def has_conflict(write: Write, current: Version) -> bool:
    """Returns whether the current version of a document violates a condition of the write."""
    exists = current.size_bytes != 0
    if write.must_create and exists:
        return True
    if write.if_sequence is not None:
        return not exists or current.sequence != write.if_sequence
    has_record = current.sequence != 0  # A deleted document keeps its version until its tombstone is purged.
    if write.external_version is None or not has_record:
        return False
    if write.allows_equal_version:
        return write.external_version < current.version
    return write.external_version <= current.version


class WriteDocuments(Command[Records, list[Outcome]], tag="WriteDocuments"):
    """Applies writes to one shard in order. With `refresh`, later searches must include them and all earlier writes."""

    key: bytes
    mapping_version: int
    writes: list[Write]
    refresh: bool = False

    def shard(self, shards: int) -> int:
        return group_of(self.key)

    def apply(self, state: Records) -> list[Outcome]:
        header = state.header(self.key)
        version_prefix = b"d" + self.key
        change_prefix = b"s" + self.key
        tombstone_prefix = b"t" + self.key
        written: dict[str, Version] = {}
        outcomes: list[Outcome] = []
        sequence = header.sequence
        # The loop runs for each document on every replica, so it avoids calls and attribute lookups.
        get = state.get
        put = state.put
        for write in self.writes:
            version_key = version_prefix + write.id.encode()
            old = written.get(write.id)
            if old is None:
                stored = get(version_key)
                old = _ABSENT if stored is None else _decode_version(stored)
            if has_conflict(write, old):
                outcomes.append(("conflict", old.version, old.sequence))
                continue

            sequence += 1
            version = write.external_version
            if version is None:
                version = old.version + 1 if old.version < VERSION_MAX else VERSION_MAX
            size = len(write.source)
            new = Version(FORMAT, version, sequence, size)
            written[write.id] = new

            if old.sequence:  # The document has an earlier change, which this one replaces.
                state.delete(change_prefix + _pack_sequence(old.sequence))
                if old.size_bytes:
                    header.documents -= 1
                else:
                    state.delete(tombstone_prefix + _pack_sequence(old.sequence))
            if size:
                header.documents += 1
                result = "updated" if old.size_bytes else "created"
            else:
                put(tombstone_prefix + _pack_sequence(sequence), write.id.encode())
                result = "deleted" if old.size_bytes else "not_found"
            put(version_key, _encode(new))
            change = Change(FORMAT, write.id, version, sequence, write.routing, write.source)
            put(change_prefix + _pack_sequence(sequence), _encode(change))
            header.size_bytes += size - old.size_bytes
            outcomes.append((result, version, sequence))

        header.sequence = sequence
        if self.writes:
            header.mapping_version = max(header.mapping_version, self.mapping_version)
        if self.refresh:
            header.refreshed = header.sequence
        if header.sequence:  # A shard that was never written has no header.
            state.put(b"h" + self.key, _encode(header))
        return outcomes


class PurgeTombstones(Command[Records, None], tag="PurgeTombstones"):
    """Deletes one batch of the tombstones below the sequence number `before`. It keeps a shard's last change."""

    key: bytes
    before: int

    def shard(self, shards: int) -> int:
        return group_of(self.key)

    def apply(self, state: Records) -> None:
        header = state.header(self.key)
        before = min(self.before, header.sequence)
        for sequence, document_id in state.tombstones(self.key, before, DOCUMENTS_PER_MESSAGE_MAX):
            state.delete(b"d" + self.key + document_id)
            for prefix in (b"s", b"t"):
                state.delete(prefix + self.key + _pack_sequence(sequence))
            header.purged = sequence
            state.put(b"h" + self.key, _encode(header))


class DropShard(Command[Records, None], tag="DropShard"):
    """Deletes the records of a shard whose index is no longer in the catalog."""

    key: bytes

    def shard(self, shards: int) -> int:
        return group_of(self.key)

    def apply(self, state: Records) -> None:
        state.delete(b"h" + self.key)
        for prefix in (b"d", b"s", b"t"):
            state.delete_range(prefix + self.key, prefix + self.key + _END)
