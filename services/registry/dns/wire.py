"""The DNS wire format: constants (IANA's DNS parameters registry), names and resource records.

A name is `bytes` (RFC 1035, section 3.1): length-prefixed labels followed by a zero byte. Names compare as
case-insensitive ASCII (RFC 4343). Calling `lower` on a whole name is safe, because length bytes are at most 63 and "A"
is 65.

A record (RFC 1035, section 4.1.3) is an owner name followed by a "tail": type, class, TTL and length-prefixed data. The
functions at the end of this file build tails.
"""

import struct
from collections.abc import Sequence

TYPE_A = 1
TYPE_NS = 2
TYPE_CNAME = 5
TYPE_SOA = 6
TYPE_PTR = 12
TYPE_TXT = 16
TYPE_AAAA = 28
TYPE_SRV = 33
TYPE_OPT = 41
TYPE_IXFR = 251
TYPE_AXFR = 252
TYPE_MAILB = 253
TYPE_MAILA = 254
TYPE_ANY = 255

TYPE_NAMES = {
    TYPE_A: "A",
    TYPE_NS: "NS",
    TYPE_CNAME: "CNAME",
    TYPE_SOA: "SOA",
    TYPE_PTR: "PTR",
    TYPE_TXT: "TXT",
    TYPE_AAAA: "AAAA",
    TYPE_SRV: "SRV",
    TYPE_ANY: "ANY",
}
"""The names of the DNS record types that have their own query counters, by type code."""

ADDRESS_TYPES = frozenset({TYPE_A, TYPE_AAAA})
TRANSFER_TYPES = frozenset({TYPE_IXFR, TYPE_AXFR, TYPE_MAILB, TYPE_MAILA})
"""The query types for zone transfers (AXFR, IXFR) and the obsolete mail queries (MAILA, MAILB)."""

CLASS_IN = 1

OPCODE_QUERY = 0

RCODE_NOERROR = 0
RCODE_FORMERR = 1
RCODE_SERVFAIL = 2
RCODE_NXDOMAIN = 3
RCODE_NOTIMP = 4
RCODE_REFUSED = 5
RCODE_BADVERS = 16
"""The extended response code for an unsupported EDNS version (RFC 6891, section 6.1.3)."""

RCODE_NAMES = {
    RCODE_NOERROR: "NOERROR",
    RCODE_FORMERR: "FORMERR",
    RCODE_SERVFAIL: "SERVFAIL",
    RCODE_NXDOMAIN: "NXDOMAIN",
    RCODE_NOTIMP: "NOTIMP",
    RCODE_REFUSED: "REFUSED",
    RCODE_BADVERS: "BADVERS",
}

FLAG_RESPONSE = 0x8000
FLAG_AUTHORITATIVE = 0x0400
FLAG_TRUNCATED = 0x0200
FLAG_RECURSION_DESIRED = 0x0100
FLAG_CHECKING_DISABLED = 0x0010
OPCODE_MASK = 0x7800

EDNS_DNSSEC_OK = 0x8000
"""The DNSSEC OK (DO) flag, in the lower 16 bits of an OPT record's TTL field (RFC 3225)."""
OPTION_EXTENDED_ERROR = 15
"""The EDNS option code for Extended DNS Errors (RFC 8914)."""
ERROR_STALE_ANSWER = 3
ERROR_NOT_READY = 14
ERROR_STALE_NXDOMAIN = 19

HEADER_BYTES = 12
PLAIN_UDP_BYTES_MAX = 512
"""The largest UDP response to a client without EDNS (RFC 1035, section 4.2.1)."""
MESSAGE_BYTES_MAX = 65_535
LABEL_BYTES_MAX = 63
NAME_BYTES_MAX = 255
"""Maximum size of a DNS name in wire format, including its length bytes."""
POINTER_OFFSET_MAX = 0x3FFF
POINTERS_MAX = 32
"""The maximum number of compression pointers in one name, which bounds the work of parsing it."""
ROOT = b"\0"
_POINTER = 0xC0
STRING_BYTES_MAX = 255
TXT_BYTES_MAX = 4096
"""Maximum text length of a TXT record. Longer text is truncated."""
TTL_S_MAX = 0x7FFF_FFFF
"""The largest DNS TTL in seconds (RFC 2181, section 8)."""
_FIXED = struct.Struct(">HHIH")
_SRV = struct.Struct(">HHH")
_SOA = struct.Struct(">IIIII")
SRV_TARGET_OFFSET = _FIXED.size + _SRV.size
"""The offset of the target name in an SRV record, counted from the end of the owner name."""
TARGET_OFFSET = _FIXED.size
"""The offset of the target name in a CNAME, NS or PTR record, counted from the end of the owner name."""
QUESTION_POINTER = b"\xc0\x0c"
"""A DNS compression pointer to the name in the question section, which directly follows the header."""


class MalformedMessage(Exception):
    """A DNS message cannot be parsed. `rcode` is the response code to return."""

    def __init__(self, reason: str, rcode: int = RCODE_FORMERR) -> None:
        super().__init__(reason)
        self.rcode = rcode


class MessageToDrop(Exception):
    """A message that must be dropped: it is a response, or shorter than a header.

    Replying to a response could create an endless loop between two servers.
    """


def read_name(data: bytes, offset: int) -> tuple[bytes, int]:
    """Returns the decompressed name at `offset`, and the offset after it. Raises MalformedMessage.

    Reads at most NAME_BYTES_MAX bytes and POINTERS_MAX pointers.
    """
    size = len(data)
    parts: list[bytes] = []
    name_bytes = len(ROOT)
    end = None  # The offset after the name in the message. The first pointer, or else the root label, determines it.
    pointers = 0
    # A pointer must point before the run of labels that it ends, so offsets strictly decrease.
    limit = offset
    while True:
        if offset >= size:
            raise MalformedMessage("a name is cut off")
        length = data[offset]
        if length <= LABEL_BYTES_MAX:
            if length == 0:
                parts.append(ROOT)
                if end is None:
                    end = offset + 1
                return b"".join(parts), end
            name_bytes += length + 1
            if name_bytes > NAME_BYTES_MAX:
                raise MalformedMessage(f"a name is longer than {NAME_BYTES_MAX} bytes")
            label_end = offset + 1 + length
            if label_end > size:
                raise MalformedMessage("a label is cut off")
            parts.append(data[offset:label_end])
            offset = label_end
        elif length >= _POINTER:
            if offset + 2 > size:
                raise MalformedMessage("a pointer is cut off")
            target = ((length << 8) | data[offset + 1]) & POINTER_OFFSET_MAX
            if end is None:
                end = offset + 2
            pointers += 1
            if target >= limit or target < HEADER_BYTES:
                raise MalformedMessage("a pointer does not point backwards into the message")
            if pointers > POINTERS_MAX:
                raise MalformedMessage(f"a name goes through more than {POINTERS_MAX} pointers")
            offset = limit = target
        else:
            raise MalformedMessage("an obsolete (RFC 6891) or unknown label type")


def split_name(name: bytes) -> list[bytes]:
    """Returns the labels of an uncompressed name, without the root."""
    labels: list[bytes] = []
    offset = 0
    while length := name[offset]:
        labels.append(name[offset + 1 : offset + 1 + length])
        offset += 1 + length
    return labels


def join_name(labels: list[bytes]) -> bytes:
    """Builds a name from its labels. Raises ValueError if a label is empty or too long, or the name is too long."""
    parts: list[bytes] = []
    for label in labels:
        if not 0 < len(label) <= LABEL_BYTES_MAX:
            raise ValueError(f"a label has 1 to {LABEL_BYTES_MAX} bytes, not {len(label)}: {label[:80]!r}")
        parts.append(bytes((len(label),)) + label)
    name = b"".join(parts) + ROOT
    if len(name) > NAME_BYTES_MAX:
        raise ValueError(f"a name has at most {NAME_BYTES_MAX} bytes, not {len(name)}")
    return name


def encode_name(text: str) -> bytes:
    """Encodes `a.b.c`, with or without a trailing dot. Escapes are not supported. Raises ValueError."""
    stripped = text.removesuffix(".")
    labels = [label.encode() for label in stripped.split(".")] if stripped else []
    return join_name(labels)


def compression_pointer(offset: int) -> bytes:
    """Returns a compression pointer to `offset`, which must not exceed POINTER_OFFSET_MAX."""
    assert HEADER_BYTES <= offset <= POINTER_OFFSET_MAX, offset
    return (0xC000 | offset).to_bytes(2, "big")


def _record_without_owner(record_type: int, ttl_s: int, data: bytes) -> bytes:
    return _FIXED.pack(record_type, CLASS_IN, ttl_s, len(data)) + data


def address_record(packed: bytes, ttl_s: int) -> bytes:
    """Encodes an A record (4-byte address) or AAAA record (16 bytes, RFC 3596), without the owner name."""
    return _record_without_owner(TYPE_A if len(packed) == 4 else TYPE_AAAA, ttl_s, packed)


def encode_name_record(record_type: int, target: bytes, ttl_s: int) -> bytes:
    """Encodes a CNAME, NS or PTR record without the owner name."""
    return _record_without_owner(record_type, ttl_s, target)


def srv_record(priority: int, weight: int, port: int, target: bytes, ttl_s: int) -> bytes:
    """Encodes an SRV record without the owner name. The target must not be compressed (RFC 2782)."""
    return _record_without_owner(TYPE_SRV, ttl_s, _SRV.pack(priority, weight, port) + target)


def txt_record(text: str, ttl_s: int) -> bytes:
    """Encodes a TXT record without the owner name: `text` in 255-byte strings, truncated to TXT_BYTES_MAX."""
    data = text.encode("utf-8", "replace")[:TXT_BYTES_MAX]
    strings = [data[start : start + STRING_BYTES_MAX] for start in range(0, len(data), STRING_BYTES_MAX)]
    if not strings:
        strings = [b""]  # A TXT record has at least one string.
    prefixed = b"".join(bytes((len(string),)) + string for string in strings)
    return _record_without_owner(TYPE_TXT, ttl_s, prefixed)


def soa_record(server: bytes, mailbox: bytes, timers: Sequence[int], ttl_s: int) -> bytes:
    """Encodes an SOA record without the owner name. `timers` are serial, refresh, retry, expire and minimum."""
    return _record_without_owner(TYPE_SOA, ttl_s, server + mailbox + _SOA.pack(*timers))
