"""The gossip wire format: compact, bounded and forward compatible.

    message  = kind:u8 fields... update*
    update   = length:varint flags:u8 incarnation:varint name:text [details] [origin:text]
    details  = age:varint instance:u64 family:u8(4|6) address:4|16 port:u16 length:u16 metadata
    text     = length:u8 utf-8

Integers are big-endian, and varint is LEB128. `flags` has the status in bits 0-1, and marks details in bit 2 and an
origin in bit 3. `age` is the number of incarnations by which the details lag. Bytes after the known fields of an update
are skipped, so that later versions can add fields. A message that exceeds a limit or is truncated is rejected entirely
as MalformedMessage. Versioning and encryption are in `cluster/membership/envelope.py`.
"""

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address
from typing import Any, NamedTuple

from cluster.membership.core.types import MemberAddress, MemberDetails, Status, Update
from structures.varint import VarintTooLong, decode_varint, encode_varint

NAME_BYTES_MAX = 128
"""Maximum length of a member name in UTF-8. Names are printable, without leading or trailing spaces."""
METADATA_BYTES_MAX = 512
UPDATE_BYTES_MAX = 2 + 1 + 9 + 9 + 2 * (1 + NAME_BYTES_MAX) + 8 + 1 + 16 + 2 + 2 + METADATA_BYTES_MAX
"""The sum of the maximum sizes of an update's fields, including its details and its origin."""
MESSAGE_BYTES_MAX = 1 + 4 + 8 + 8 + 2 * (1 + NAME_BYTES_MAX)
"""An upper bound on the size of a message without its updates: the kind, three integers and two names."""
PACKET_BYTES_MIN = UPDATE_BYTES_MAX + MESSAGE_BYTES_MAX
"""The smallest allowed packet size limit, which fits one message and one membership update."""
PACKET_BYTES_MAX = 65_000
RECORDS_MAX = 10_000
STATE_BYTES_MAX = 8 << 20
INCARNATION_MAX = 1 << 62
"""The maximum valid SWIM incarnation number. Incarnations start at 1."""


class MalformedMessage(ValueError):
    """The bytes are not a valid message. They are dropped without changing any state."""


class MetadataTooLarge(ValueError):
    """The metadata are longer than `SwimConfig.metadata_bytes_max`. Nothing has changed."""


_STATUS = 0b0011
_DETAILS = 0b0100
_ORIGIN = 0b1000
_UPDATES_CACHED = 4_096
_NAMES_CACHED = 4_096


class Ping(NamedTuple):
    """A SWIM probe message that asks whether the target member is alive."""

    sequence: int
    source: str
    target: str
    """The name of the member being probed. It is included because another member may now have its address."""


class Ack(NamedTuple):
    """The response to a ping: the sender is alive. In an indirect probe, the intermediary relays it."""

    sequence: int
    source: str
    instance: int


class PingRequest(NamedTuple):
    """A request for an indirect probe: the receiver pings the target and relays its ack."""

    sequence: int
    source: str
    target: str


class Nack(NamedTuple):
    """A message by which the intermediary of an indirect probe reports no ack yet (Lifeguard, section IV.A)."""

    sequence: int
    source: str


class Gossip(NamedTuple):
    """A message whose only content is its piggybacked membership updates."""

    source: str


class DigestOffer(NamedTuple):
    """A message that starts a state exchange with the digest of the sender's member list."""

    source: str
    digest: int


class DigestsEqual(NamedTuple):
    """The response to a `DigestOffer` when both member lists have the same digest."""

    source: str


class MemberListState(NamedTuple):
    """The sender's member list, including each member's address and metadata."""

    source: str
    reply_wanted: bool


Message = Ping | Ack | PingRequest | Nack | Gossip | DigestOffer | DigestsEqual | MemberListState


_KINDS: tuple[type[Message], ...] = (Ping, Ack, PingRequest, Nack, Gossip, DigestOffer, DigestsEqual, MemberListState)
"""The message types. A type's wire number is its position in this tuple, starting at 1."""
_NUMBERS = {kind: bytes((number,)) for number, kind in enumerate(_KINDS, start=1)}
_INTEGER_BYTES = {"sequence": 4, "instance": 8, "digest": 8, "reply_wanted": 1}
"""The encoded size in bytes of each integer field of a gossip message, by field name."""
_FIELD_BYTES = {kind: tuple(_INTEGER_BYTES.get(name, 0) for name in kind._fields) for kind in _KINDS}
"""The size in bytes of each field of a message type, or 0 for a member name."""


def encode(message: Message, updates: Iterable[bytes] = ()) -> bytes:
    """Encodes a gossip message, followed by the already encoded membership `updates` that it piggybacks."""
    kind = type(message)
    values: tuple[Any, ...] = message
    parts = [_NUMBERS[kind]]
    for index, size in enumerate(_FIELD_BYTES[kind]):
        value = values[index]
        parts.append(value.to_bytes(size) if size else _encode_text(value))
    parts += updates
    return b"".join(parts)


def decode(data: bytes) -> tuple[Message, list[Update]]:
    """Decodes a message and its piggybacked updates. Raises only MalformedMessage, for any input."""
    if not data:
        raise MalformedMessage("nothing")
    message, at = _decode_message(data)
    updates: list[Update] = []
    end = len(data)
    if at == end:
        return message, updates
    reader = _Reader(data, at)
    while reader.at < end:
        if len(updates) >= RECORDS_MAX:
            raise MalformedMessage(f"more than {RECORDS_MAX} updates")
        length = reader.read_varint()
        if length > UPDATE_BYTES_MAX:
            raise MalformedMessage(f"an update of {length} bytes")
        updates.append(_decode_update(reader.read_bytes(length)))
    return message, updates


def encode_update(update: Update) -> bytes:
    """Encodes an update with a length prefix."""
    flags = int(update.status)
    parts = [encode_varint(update.incarnation), _encode_text(update.name)]
    if update.details is not None:
        flags |= _DETAILS
        instance, address, metadata, incarnation = update.details
        packed = _pack_host(address.host)
        parts += (
            encode_varint(update.incarnation - incarnation),
            instance.to_bytes(8, "big"),
            b"\x04" if len(packed) == 4 else b"\x06",
            packed,
            address.port.to_bytes(2, "big"),
            len(metadata).to_bytes(2, "big"),
            metadata,
        )
    if update.origin:
        flags |= _ORIGIN
        parts.append(_encode_text(update.origin))
    body = b"".join((bytes((flags,)), *parts))
    return encode_varint(len(body)) + body


def validate_member_name(name: str) -> None:
    """Raises ValueError if `name` is not a valid member name."""
    if not name or not name.isprintable() or name != name.strip():
        raise ValueError(f"a name must be printable, not empty, and without spaces around it: {name!r}")
    if len(name.encode("utf-8", "surrogatepass")) > NAME_BYTES_MAX:
        raise ValueError(f"a name must have at most {NAME_BYTES_MAX} bytes, not {name!r}")


def _decode_message(data: bytes) -> tuple[Message, int]:
    """Returns the message at the start of `data`, and the offset of its updates."""
    if not 0 < data[0] <= len(_KINDS):
        raise MalformedMessage(f"a message of the unknown kind {data[0]}")
    kind = _KINDS[data[0] - 1]
    fields: list[Any] = []
    at = 1
    end = len(data)
    for size in _FIELD_BYTES[kind]:
        start = at
        if size:
            at += size
        else:  # A name starts with its length.
            name_bytes = data[start] if start < end else 0
            at += 1 + name_bytes
        if at > end:
            raise MalformedMessage("truncated message")
        value = int.from_bytes(data[start:at]) if size else _decode_name(data[start + 1 : at])
        fields.append(value)
    if kind is MemberListState:
        _source, reply_wanted = fields
        if reply_wanted not in (0, 1):
            raise MalformedMessage(f"a flag of {reply_wanted}")
    return kind(*fields), at


@lru_cache(maxsize=_UPDATES_CACHED)
def _decode_update(body: bytes) -> Update:
    # Cached because the same update arrives repeatedly from several members. Errors are not cached.
    reader = _Reader(body, 0)
    flags = reader.read_integer(1)
    status = Status(flags & _STATUS)
    incarnation = reader.read_varint()
    if not 0 < incarnation <= INCARNATION_MAX:
        raise MalformedMessage(f"incarnation {incarnation}")
    name = reader.read_name()
    details = reader.read_member_details(incarnation) if flags & _DETAILS else None
    if status is Status.ALIVE and (details is None or details.incarnation != incarnation):
        raise MalformedMessage("an ALIVE update without current details")
    origin = reader.read_name() if flags & _ORIGIN else ""
    return Update(name, status, incarnation, details, origin)


class _Reader:
    """A sequential reader. Its methods raise MalformedMessage if the input is truncated."""

    def __init__(self, data: bytes, at: int) -> None:
        self.data = data
        self.at = at

    def read_bytes(self, length: int) -> bytes:
        start = self.at
        end = start + length
        self.at = end
        if end > len(self.data):
            raise MalformedMessage("truncated message")
        return self.data[start:end]

    def read_integer(self, length: int) -> int:
        return int.from_bytes(self.read_bytes(length), "big")

    def read_varint(self) -> int:
        try:
            value, self.at = decode_varint(self.data, self.at, bytes_max=9)  # 63 bits
        except IndexError:
            raise MalformedMessage("truncated message") from None
        except VarintTooLong:
            raise MalformedMessage("a varint is too long") from None
        return value

    def read_name(self) -> str:
        return _decode_name(self.read_bytes(self.read_integer(1)))

    def read_member_details(self, incarnation: int) -> MemberDetails:
        announced = incarnation - self.read_varint()
        if announced < 1:
            raise MalformedMessage("details from before the first incarnation")
        instance = self.read_integer(8)
        family = self.read_integer(1)
        if family not in (4, 6):
            raise MalformedMessage(f"address family {family}")
        host = _unpack_host(self.read_bytes(4 if family == 4 else 16))
        port = self.read_integer(2)
        if not port:
            raise MalformedMessage("port 0")
        length = self.read_integer(2)
        if length > METADATA_BYTES_MAX:
            raise MalformedMessage(f"metadata of {length} bytes")
        return MemberDetails(instance, MemberAddress(host, port), self.read_bytes(length), announced)


@lru_cache(maxsize=_NAMES_CACHED)
def _decode_name(raw: bytes) -> str:
    try:
        name = raw.decode()
        validate_member_name(name)
    except ValueError as error:
        raise MalformedMessage(str(error)) from error
    return name


@lru_cache(maxsize=_NAMES_CACHED)
def _encode_text(text: str) -> bytes:
    raw = text.encode()
    return bytes((len(raw),)) + raw


@lru_cache(maxsize=_NAMES_CACHED)
def _pack_host(host: str) -> bytes:
    return ip_address(host).packed


@lru_cache(maxsize=_NAMES_CACHED)
def _unpack_host(packed: bytes) -> str:
    return str(ip_address(packed))
