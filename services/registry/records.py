"""The registry's records and their encoding in kv: keys that are readable with etcdctl, and JSON values.

    /orrery/registry/v1/nodes/<node>
    /orrery/registry/v1/instances/<node>/<instance id>
    /orrery/registry/v1/checks/<node>/<check id>
    /orrery/registry/v1/beats/<node>/<check id>          attached to the lease of a TTL check
    /orrery/registry/v1/processes/<process>              attached to the lease of a process
    /orrery/registry/v1/gone-services/<service>          tombstones
    /orrery/registry/v1/gone-services/route=<number>     markers that serialize new routes
    /orrery/registry/v1/gone-nodes/<node>
    /orrery/registry/v1/gone-floor/                      the watermark of removed tombstones

Names and ids in keys are lower case, except process names, so names that differ only in case share one record. Node and
process names contain no slash; service names and ids may.

An undecodable record is not an error: its key is tracked, and it is hidden from reads.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple, Self, TypeAlias

import msgspec

from runtime.decode_errors import DECODE_ERRORS
from services.registry import limits
from services.registry.domain import CheckDefinition, CheckState, Instance, RegistryNode, fold_case
from services.registry.interface import InvalidRequest
from services.registry.validation import validate_check_definition, validate_instance, validate_node

PREFIX = b"/orrery/registry/v1/"


class KeyKind(StrEnum):
    """The type of a registry record. Its value is the first component of the record's key in kv."""

    NODE = "nodes"
    INSTANCE = "instances"
    CHECK = "checks"
    BEAT = "beats"
    """The heartbeat of a TTL check. It is attached to a lease and is deleted when the TTL expires."""
    PROCESS = "processes"
    """The record of a live registry process. It is attached to a lease."""
    SERVICE_TOMBSTONE = "gone-services"
    """The latest removal of an instance from a service. Its revision counts toward the service's index."""
    NODE_TOMBSTONE = "gone-nodes"
    WATERMARK = "gone-floor"
    """The record of the last tombstone cleanup. Its revision is the lower bound of every catalogue index."""


class _Key(NamedTuple):
    kind: KeyKind
    name: str
    """The name of the node, process or service."""
    id: str


class Key(_Key):
    """The key of a registry record.

    `id` is empty except for instances and checks; `name` is empty for the watermark. Names and IDs are case-folded,
    except process names. The record keeps their original case.
    """

    __slots__ = ()

    def __new__(cls, kind: KeyKind, name: str, id: str = "") -> Self:  # noqa: A002
        if kind is not KeyKind.PROCESS:
            name = fold_case(name)
        return cls._make((kind, name, fold_case(id)))


class CheckRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """A check and its state. They share one record, so that a write to either conflicts with a change to the other."""

    definition: CheckDefinition
    state: CheckState


class HeartbeatRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The kv record of a TTL check's heartbeat, which exists until the heartbeat's lease expires."""

    ttl_s: int
    """The TTL of the lease that the record is attached to."""


class ProcessRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The record that a live registry process stores about itself in kv."""

    address: str = ""
    features: tuple[str, ...] = ()
    """The features that the process supports. Release 0.6 disables what a live process does not list."""


class Tombstone(msgspec.Struct, frozen=True, omit_defaults=True):
    """A record that marks a removal. It has no content; only its kv revision matters."""


@dataclass(frozen=True, slots=True)
class UnreadableRecord:
    """A record in kv that this version cannot decode. It is hidden from reads and may be overwritten."""

    reason: str


Record: TypeAlias = (
    RegistryNode | Instance | CheckRecord | HeartbeatRecord | ProcessRecord | Tombstone | UnreadableRecord
)


class RecordUpdate(NamedTuple):
    """A change of a record at a revision. `value` is None when the record was removed."""

    key: Key
    value: Record | None
    revision: int
    lease: int = 0


class StoredRecord(NamedTuple):
    """A record, and the revision of its latest change."""

    value: Record
    revision: int
    lease: int = 0


_KINDS = {kind.value: kind for kind in KeyKind}
_HAVE_ID = frozenset({KeyKind.INSTANCE, KeyKind.CHECK, KeyKind.BEAT})
_DECODERS: dict[KeyKind, msgspec.json.Decoder[Record]] = {
    KeyKind.NODE: msgspec.json.Decoder(RegistryNode),
    KeyKind.INSTANCE: msgspec.json.Decoder(Instance),
    KeyKind.CHECK: msgspec.json.Decoder(CheckRecord),
    KeyKind.BEAT: msgspec.json.Decoder(HeartbeatRecord),
    KeyKind.PROCESS: msgspec.json.Decoder(ProcessRecord),
    KeyKind.SERVICE_TOMBSTONE: msgspec.json.Decoder(Tombstone),
    KeyKind.NODE_TOMBSTONE: msgspec.json.Decoder(Tombstone),
    KeyKind.WATERMARK: msgspec.json.Decoder(Tombstone),
}
_encoder = msgspec.json.Encoder()


def encode_key(key: Key) -> bytes:
    """Returns the kv key under which a registry record is stored."""
    path = f"{key.kind}/{key.name}/{key.id}" if key.kind in _HAVE_ID else f"{key.kind}/{key.name}"
    return PREFIX + path.encode()


def node_key_prefix(kind: KeyKind, node: str) -> bytes:
    """Returns the key prefix of a node's instances, checks or heartbeats."""
    return PREFIX + f"{kind.value}/{fold_case(node)}/".encode()


def decode_key(raw: bytes) -> Key | None:
    """Decodes a key, or returns None if it is not the registry's. Never raises."""
    try:
        kind_text, _, rest = raw[len(PREFIX) :].decode().partition("/")
    except UnicodeDecodeError:
        return None
    kind = _KINDS.get(kind_text)
    if kind is None or not raw.startswith(PREFIX):
        return None
    if kind is not KeyKind.PROCESS and rest != fold_case(rest):
        return None
    if kind in _HAVE_ID:
        name, _, id_ = rest.partition("/")
        return Key(kind, name, id_) if name and id_ else None
    if kind is KeyKind.WATERMARK:
        return Key(kind, "") if not rest else None
    may_contain_slash = kind is KeyKind.SERVICE_TOMBSTONE
    if "/" in rest and not may_contain_slash:
        return None
    return Key(kind, rest) if rest else None


def encode_value(record: Record) -> bytes:
    """Returns the JSON of a record."""
    assert not isinstance(record, UnreadableRecord)
    return _encoder.encode(record)


def decode_value(key: Key, raw: bytes) -> Record:
    """Decodes a record, or returns `UnreadableRecord` if it is invalid or does not match its key. Never raises."""
    if len(raw) > limits.RECORD_BYTES_MAX:
        return UnreadableRecord(f"longer than {limits.RECORD_BYTES_MAX} bytes")
    try:
        record = _DECODERS[key.kind].decode(raw)
        _validate_record(key, record)
    except (*DECODE_ERRORS, InvalidRequest) as error:
        return UnreadableRecord(str(error))
    return record


def _validate_record(key: Key, record: Record) -> None:
    """Validates a record like client input, because another writer may have stored it. Raises InvalidRequest."""
    if isinstance(record, Instance):
        validate_instance(record)
        matches_key = fold_case(record.node) == key.name and fold_case(record.id) == key.id
    elif isinstance(record, CheckRecord):
        validate_check_definition(record.definition, "check")
        matches_key = fold_case(record.definition.id) == key.id
    elif isinstance(record, RegistryNode):
        validate_node(record)
        matches_key = fold_case(record.name) == key.name
    else:
        return
    if not matches_key:
        raise InvalidRequest("the record's name does not match its key")
