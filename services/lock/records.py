"""The keys and values of the lock service in kv.

    <name>/<lease>              an entry in a lock's queue, or an election candidate, as in etcd's recipes
    <name>/<lease>-<hold>       an entry in a semaphore's queue
    orrery/lock/sessions/<lease>
    orrery/lock/audit/<wall time>-<random>

`<lease>` is the session's lease id, in hexadecimal without leading zeros, as Go prints it.

Values are JSON, so that an operator can read them with etcdctl. etcd's mutex leaves its values empty, and its election
stores the candidate's value. This service's values therefore start with VALUE_PREFIX. Any other entry belongs to
another client, and is treated as exclusive.
"""

import unicodedata
from typing import Annotated, Literal, TypeVar

import msgspec

from cluster.clients.kv.recipes import entry_key, lock_name_of_entry
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from runtime.decode_errors import DECODE_ERRORS
from services.lock import limits
from services.lock.queue import PERMITS_MAX, QueueEntry

OWN_PREFIX = "orrery/lock/"
SESSIONS = b"orrery/lock/sessions/"
AUDIT = b"orrery/lock/audit/"
VALUE_PREFIX = b"orrery.lock/1 "
HoldId = Annotated[int, msgspec.Meta(ge=1, le=(1 << 63) - 1)]
Permits = Annotated[int, msgspec.Meta(ge=1, le=PERMITS_MAX)]


def check_name(name: str) -> None:
    """Validates a lock name. Raises LockRequestError with the reason."""
    if not name:
        raise limits.invalid_argument("the name is empty")
    if len(name.encode("utf-8", "surrogatepass")) > limits.NAME_BYTES_MAX:
        raise limits.invalid_argument(f"the name is longer than {limits.NAME_BYTES_MAX} bytes")
    if not name.isprintable():
        for character in name:
            # Reject control, format, surrogate, private-use and unassigned characters, which allow lookalike names.
            if unicodedata.category(character)[0] == "C":
                raise limits.invalid_argument(f"the name contains U+{ord(character):04X}, which is not printable")
    if f"{name}/".startswith(OWN_PREFIX):
        raise limits.invalid_argument(f"names below {OWN_PREFIX} belong to the service")


def session_entry_key(name: str, lease: int, hold_id: int = 0) -> bytes:
    """Returns the key of a session's queue entry. A semaphore has a separate key for each `hold_id`."""
    return entry_key(name.encode(), lease, hold_id)


def lock_name_of(key: bytes, lease: int) -> str | None:
    """Returns the name of the lock whose queue contains `key`, or None if the key is not a queue entry."""
    name = lock_name_of_entry(key, lease)
    if not name:
        return None
    try:
        return name.decode()
    except UnicodeDecodeError:
        return None


def session_key(lease: int) -> bytes:
    """Returns the key of a session's record."""
    return SESSIONS + b"%x" % lease


class EntryRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value that kv stores for one entry in a lock's queue."""

    mode: Literal["exclusive", "shared", "semaphore"]
    holds: Annotated[tuple[HoldId, ...], msgspec.Meta(min_length=1, max_length=limits.HOLDS_PER_KEY_MAX)]
    owner: Annotated[str, msgspec.Meta(max_length=limits.OWNER_BYTES_MAX)] = ""
    permits: Permits = 1
    limit: Permits = 1
    until_ms: Annotated[int, msgspec.Meta(ge=0)] = 0


class SessionRecord(msgspec.Struct, frozen=True):
    """The value stored in kv under a lock session's key."""

    ttl_s: Annotated[int, msgspec.Meta(ge=1, le=2 * limits.TTL_S_MAX)]
    lock_delay_s: Annotated[int, msgspec.Meta(ge=0, le=limits.LOCK_DELAY_S_MAX)]
    owner: Annotated[str, msgspec.Meta(max_length=limits.OWNER_BYTES_MAX)] = ""
    user_id: str | msgspec.UnsetType = msgspec.UNSET
    """The ID of the user that opened the session, or the name of a holder of the cluster key, or else omitted."""


class AuditRecord(msgspec.Struct, frozen=True):
    """The value of an audit key: one forced release."""

    name: str
    token: int
    session_id: int
    owner: str
    who: str
    why: str
    wall_ms: int


_entry_decoder = msgspec.json.Decoder(EntryRecord)
RecordT = TypeVar("RecordT", SessionRecord, AuditRecord)


def encode_entry(record: EntryRecord) -> bytes:
    """Encodes a lock queue entry as the value of its key in kv."""
    return VALUE_PREFIX + msgspec.json.encode(record)


def decode_entry(value: bytes) -> EntryRecord | None:
    """Decodes the value of a lock's key, or returns None if another client wrote it. Never raises."""
    if not value.startswith(VALUE_PREFIX) or len(value) > limits.RECORD_BYTES_MAX:
        return None
    try:
        record = _entry_decoder.decode(value[len(VALUE_PREFIX) :])
    except DECODE_ERRORS:
        return None
    return record if record.permits <= record.limit else None


def to_queue_entry(pair: KeyValue) -> QueueEntry:
    """Converts a key-value pair to a queue entry, including one that another client wrote."""
    record = decode_entry(pair.value)
    if record is None:
        return QueueEntry(pair.key, pair.create_revision, pair.mod_revision, pair.lease, "exclusive", foreign=True)
    return QueueEntry(
        pair.key,
        pair.create_revision,
        pair.mod_revision,
        pair.lease,
        record.mode,
        record.permits,
        record.limit,
        record.owner,
        record.holds,
        record.until_ms,
    )


def decode_record(value: bytes, kind: type[RecordT]) -> RecordT | None:
    """Decodes a session or audit record, or returns None if it is invalid."""
    try:
        return msgspec.json.decode(value[: 4 * limits.RECORD_BYTES_MAX], type=kind)
    except DECODE_ERRORS:
        return None
