"""The order-preserving key encoding. Every component is prefix-free, so components can be concatenated."""

from binascii import a2b_base64
from hashlib import blake2b

from services.documents.model.numbers import encode_number
from services.documents.model.values import Value

ID_BYTES = 8
SERIAL_BYTES = 5
"""The length of the serial number that ends the ID of a table or global index. The other bytes are random."""
HASH_BYTES = 8
ROUTING_BYTES = ID_BYTES + HASH_BYTES
"""The length of the key prefix that selects a shard: the table or index ID, and the hash of the partition key."""


def serial_of(identifier: bytes) -> int:
    """Returns the serial number in the ID of a table or global index."""
    return int.from_bytes(identifier[-SERIAL_BYTES:])


def with_serial(identifier: bytes, serial: int) -> bytes:
    """Returns an ID with its serial number replaced."""
    return identifier[:-SERIAL_BYTES] + serial.to_bytes(SERIAL_BYTES)


def encode_prefix(value: Value) -> bytes:
    """Returns the common prefix of the encodings of all strings or binaries that begin with `value`."""
    data: bytes = value["S"].encode() if "S" in value else a2b_base64(value["B"])
    return data.replace(b"\x00", b"\x00\xff")


def encode_component(value: Value) -> bytes:
    """Returns the encoding of one key attribute."""
    if "S" in value:
        text: str = value["S"]
        return text.encode().replace(b"\x00", b"\x00\xff") + b"\x00\x01"
    return encode_number(value["N"]) if "N" in value else encode_prefix(value) + b"\x00\x01"


def partition_prefix(identifier: bytes, partition: bytes) -> bytes:
    """Returns the common prefix of all keys in a partition, given the encoded partition key."""
    return identifier + blake2b(partition, digest_size=HASH_BYTES).digest() + partition


def prefix_end(prefix: bytes) -> bytes:
    """Returns the smallest key that is greater than every key with the prefix, which must not be all 0xff."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,))


def segment_range(identifier: bytes, segment: int, total: int) -> tuple[bytes, bytes]:
    """Returns the half-open key range of one segment of a parallel scan."""

    def boundary(number: int) -> bytes:
        if number == total:
            return prefix_end(identifier)
        return identifier + ((number << 8 * HASH_BYTES) // total).to_bytes(HASH_BYTES)

    return boundary(segment), boundary(segment + 1)
