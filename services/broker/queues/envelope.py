"""The metadata of a queue message other than its headers. It is stored as the key of the message's record."""

from functools import lru_cache

import msgspec

FORMAT = b"\x01"


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The metadata of a message that was sent through SQS or moved from another queue. New fields go at the end."""

    sender: str = ""
    group: str = ""
    """The SQS message group ID. In a standard queue it does not affect the order."""
    dedup: str = ""
    trace_header: str = ""
    data_types: dict[str, str] = {}
    """The SQS data type of each header."""
    source_queue: str = ""
    """The queue that dead-lettered the message."""
    message_id: bytes = b""
    """The ID of the original, in a dead letter or in a copy that the fault `duplicate` has made."""
    deliveries: int = 0
    """The number of deliveries of the original."""
    first_received_ms: int = 0
    source_arn: str = ""
    """The ARN of `source_queue`, or empty if it is in the default region."""


_EMPTY = Envelope()
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Envelope).decode


def encode_envelope(envelope: Envelope) -> bytes:
    """Returns the record key that stores an envelope."""
    return FORMAT + _encode(envelope)


def decode_envelope(key: bytes | None) -> Envelope:
    """Returns the envelope in a record key. A record without a key has an empty envelope."""
    return _decode(key[1:]) if key and key.startswith(FORMAT) else _EMPTY


def message_id(queue_id: bytes, number: int) -> bytes:
    """Returns the 16 bytes of a version 4 UUID that identifies a message among those of all queues."""
    # Without the XOR, the first messages' IDs would end in twelve zeros, which tools mistake for the account ID.
    return (_first_message_id(queue_id) ^ number).to_bytes(16)


@lru_cache(maxsize=1024)
def _first_message_id(queue_id: bytes) -> int:
    """Returns the ID of a queue's message 0: the queue's ID with the version and variant bits of a UUID."""
    version = queue_id[6] & 0x0F | 0x40
    variant = queue_id[8] & 0x3F | 0x80
    return int.from_bytes(b"%b%c%c%c%b" % (queue_id[:6], version, queue_id[7], variant, queue_id[9:]))
