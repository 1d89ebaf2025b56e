"""The records of Consul's key-value store and their encoding in kv.

    /orrery/registry/consul/keys/<key>        an entry: one marker byte, then a MessagePack array
    /orrery/registry/consul/sessions/<id>     a session, as JSON; it exists until all of its locks are released
    /orrery/registry/consul/live/<id>         empty; it exists while the session is valid, and has the session's lease
    /orrery/registry/consul/delays/<key>      the lock delay of a key, in decimal nanoseconds
    /orrery/registry/consul/index             empty; written only to obtain a new revision

The prefix is outside that of the catalogue, so the catalogue's watch does not receive these records.
"""

from enum import StrEnum

import msgspec

from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue

PREFIX = b"/orrery/registry/consul/"
KEYS = PREFIX + b"keys/"
SESSIONS = PREFIX + b"sessions/"
LIVE = PREFIX + b"live/"
DELAYS = PREFIX + b"delays/"
INDEX = PREFIX + b"index"

REPLACEABLE = b"\x00"
"""The marker of an entry from which a plain write keeps no field. kv can test the marker with a value comparison."""
NOT_REPLACEABLE = b"\x01"
UNCOMMITTED = -1
"""The index that stands for the revision of the transaction that writes an entry."""


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A key with its value and its lock."""

    key: str
    value: bytes = b""
    flags: int = 0
    lock_index: int = 0
    session: str = ""
    """The ID of the session that holds the lock, or an empty string."""
    create_index: int = UNCOMMITTED
    modify_index: int = UNCOMMITTED
    is_recreated: bool = False
    """Whether one transaction deleted and created the key. kv sees an update, so the record stores `create_index`."""

    @property
    def is_replaceable(self) -> bool:
        return not self.session and not self.is_recreated


class _StoredEntry(msgspec.Struct, array_like=True, gc=False):
    value: bytes
    flags: int
    lock_index: int
    session: str
    create_index: int
    """0 stands for the record's create revision in kv, and UNCOMMITTED for its modification revision."""


class Behavior(StrEnum):
    """The effect of a session's end on the keys that it has locked."""

    RELEASE = "release"
    DELETE = "delete"


class Session(msgspec.Struct, frozen=True):
    """The definition of a session. It never changes. A list of checks is None if the client sent null or nothing."""

    id: str
    name: str
    node: str
    lock_delay_ns: int
    behavior: Behavior
    ttl: str
    """The TTL as the client wrote it, or an empty string."""
    checks: tuple[str, ...] | None = None
    node_checks: tuple[str, ...] | None = None
    service_checks: tuple[str, ...] | None = None

    @property
    def check_ids(self) -> tuple[str, ...]:
        """The IDs of all checks whose failure ends the session."""
        return (*(self.checks or ()), *(self.node_checks or ()), *(self.service_checks or ()))


_entry_encoder = msgspec.msgpack.Encoder()
_entry_decoder = msgspec.msgpack.Decoder(_StoredEntry)


def encode_entry(entry: Entry) -> bytes:
    """Returns the value in kv of an entry."""
    marker = REPLACEABLE if entry.is_replaceable else NOT_REPLACEABLE
    create_index = entry.create_index if entry.is_recreated else 0
    stored = _StoredEntry(entry.value, entry.flags, entry.lock_index, entry.session, create_index)
    return marker + _entry_encoder.encode(stored)


def decode_entry(key: str, pair: KeyValue) -> Entry:
    """Decodes the record of the entry `key`. Raises one of DECODE_ERRORS."""
    stored = _entry_decoder.decode(pair.value[1:])
    modify_index = pair.mod_revision
    create_index = stored.create_index or pair.create_revision
    if create_index == UNCOMMITTED:
        create_index = modify_index
    is_recreated = stored.create_index != 0
    return Entry(
        key, stored.value, stored.flags, stored.lock_index, stored.session, create_index, modify_index, is_recreated
    )
