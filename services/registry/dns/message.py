"""Parses DNS queries and builds responses.

Parsing is strict: one question, no answer or authority records, and no trailing bytes. The work is linear in the
message length: each byte is read once, and names in additional records are bounded.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass

from services.registry.dns import wire
from services.registry.dns.answer_plan import AnswerRecord

QUERY_BYTES_MAX = 4096
"""The maximum size of a DNS query: up to 271 bytes of header and question, plus options and signatures."""
ADDITIONAL_RECORDS_MAX = 8
OPTIONS_MAX = 64

_HEADER = struct.Struct(">HHHHHH")
_QUESTION = struct.Struct(">HH")
_RECORD = struct.Struct(">HHIH")
_OPTION = struct.Struct(">HH")
_OPT = struct.Struct(">BHHIH")
_EXTENDED_ERROR = struct.Struct(">HHH")
_POINTER = struct.Struct(">H")
_POINTER_BYTES = _POINTER.size
_POINTER_TAG = 0xC000
"""The two high bits that distinguish a compression pointer from a label (RFC 1035, section 4.1.4)."""
_ECHOED_FLAGS = wire.FLAG_RECURSION_DESIRED | wire.FLAG_CHECKING_DISABLED


@dataclass(slots=True)
class Edns:
    """The client's EDNS parameters from the OPT record (RFC 6891). Not frozen, for faster construction."""

    payload_bytes: int
    """The largest UDP response that the client accepts; at least 512."""
    version: int
    dnssec_ok: bool


@dataclass(slots=True)
class DnsQuery:
    """A parsed DNS query. It is not frozen, because a frozen dataclass takes three times as long to construct."""

    id: int
    flags: int
    question: bytes
    """The question's original bytes, which the response echoes because clients may randomize their case."""
    name: bytes
    """The queried domain name, in lower case."""
    type: int
    record_class: int
    edns: Edns | None


def parse_query(data: bytes) -> DnsQuery:
    """Parses a DNS query. Raises MessageToDrop and MalformedMessage."""
    size = len(data)
    if size < wire.HEADER_BYTES:
        raise wire.MessageToDrop
    query_id, flags, questions, answers, authorities, additional = _HEADER.unpack_from(data)
    if flags & wire.FLAG_RESPONSE:
        raise wire.MessageToDrop
    if flags & wire.OPCODE_MASK != wire.OPCODE_QUERY:
        raise wire.MalformedMessage("only queries are answered", wire.RCODE_NOTIMP)
    if size > QUERY_BYTES_MAX:
        raise wire.MalformedMessage(f"a query has at most {QUERY_BYTES_MAX} bytes")
    if questions != 1 or answers or authorities or additional > ADDITIONAL_RECORDS_MAX:
        raise wire.MalformedMessage("a query has one question, and no answers")
    # No earlier name exists for a compression pointer to refer to, so a pointer is an error here.
    offset = wire.HEADER_BYTES
    while True:
        if offset >= size:
            raise wire.MalformedMessage("the question is cut off")
        length = data[offset]
        if not length:
            break
        if length > wire.LABEL_BYTES_MAX:
            raise wire.MalformedMessage("the question's name has a pointer, or a label that is too long")
        offset += length + 1
    name_end = offset + 1
    if name_end - wire.HEADER_BYTES > wire.NAME_BYTES_MAX:
        raise wire.MalformedMessage(f"a name is longer than {wire.NAME_BYTES_MAX} bytes")
    question_end = name_end + _QUESTION.size
    if question_end > size:
        raise wire.MalformedMessage("the question is cut off")
    record_type, record_class = _QUESTION.unpack_from(data, name_end)
    if record_type == wire.TYPE_OPT:
        raise wire.MalformedMessage("OPT cannot be asked for")
    edns = None
    message_end = question_end
    if additional:
        edns, message_end = _parse_additional_records(data, question_end, additional)
    if message_end != size:
        raise wire.MalformedMessage("something follows the message")
    question = data[wire.HEADER_BYTES : question_end]
    name = data[wire.HEADER_BYTES : name_end].lower()
    return DnsQuery(query_id, flags, question, name, record_type, record_class, edns)


def _parse_additional_records(data: bytes, offset: int, count: int) -> tuple[Edns | None, int]:
    """Returns the EDNS parameters, if any, and the end offset of the additional records. Skips records
    other than OPT.
    """
    edns = None
    for _ in range(count):
        if data[offset : offset + 1] == wire.ROOT:
            # Fast path for OPT: the general name parser would take longer than the rest of the query.
            name = wire.ROOT
            offset = offset + 1
        else:
            name, offset = wire.read_name(data, offset)
        start = offset + _RECORD.size
        if start > len(data):
            raise wire.MalformedMessage("a record is cut off")
        record_type, record_class, ttl, length = _RECORD.unpack_from(data, offset)
        offset = start + length
        if offset > len(data):
            raise wire.MalformedMessage("a record is cut off")
        if record_type != wire.TYPE_OPT:
            continue
        if edns is not None:
            raise wire.MalformedMessage("a second OPT")
        if name != wire.ROOT:
            raise wire.MalformedMessage("an OPT with a name")
        # In OPT, the class field is the UDP payload size, and the TTL field contains the version and the flags.
        version = (ttl >> 16) & 0xFF
        if version == 0 and length:
            _check_options(data, start, offset)
        payload_bytes = max(record_class, wire.PLAIN_UDP_BYTES_MAX)
        dnssec_ok = bool(ttl & wire.EDNS_DNSSEC_OK)
        edns = Edns(payload_bytes, version, dnssec_ok)
    return edns, offset


def _check_options(data: bytes, offset: int, end: int) -> None:
    """Checks the framing of the EDNS options and ignores their contents. Raises MalformedMessage."""
    for _ in range(OPTIONS_MAX):
        if offset == end:
            return
        if offset + _OPTION.size > end:
            break
        _, length = _OPTION.unpack_from(data, offset)
        offset += _OPTION.size + length
        if offset > end:
            break
    raise wire.MalformedMessage("the options of OPT are cut off, or too many")


def response_bytes_max(query: DnsQuery, is_udp: bool, udp_bytes_max: int) -> int:
    """Returns the maximum size in bytes of a DNS response, given the transport and the query's EDNS limit."""
    if not is_udp:
        return wire.MESSAGE_BYTES_MAX
    return wire.PLAIN_UDP_BYTES_MAX if query.edns is None else min(query.edns.payload_bytes, udp_bytes_max)


def header_only_error(data: bytes, rcode: int) -> bytes:
    """Builds an error response, without a question, to a message of which only the header is readable."""
    query_id, flags = struct.unpack_from(">HH", data)
    echoed = flags & (wire.OPCODE_MASK | wire.FLAG_RECURSION_DESIRED)
    return _HEADER.pack(query_id, wire.FLAG_RESPONSE | echoed | (rcode or wire.RCODE_FORMERR), 0, 0, 0, 0)


def build_response(
    query: DnsQuery,
    rcode: int,
    choices: Sequence[AnswerRecord] = (),
    *,
    room: int,
    payload_bytes: int,
    is_authoritative: bool,
    authority: bytes = b"",
    extended_error: int | None = None,
    says_truncated: bool = True,
) -> tuple[bytes, bool]:
    """Returns the response, and whether the answer section was truncated.

    `room` is the maximum response size in bytes. Additional records that do not fit are omitted without TC (RFC 2181,
    section 9). `payload_bytes` is this server's maximum datagram size, for OPT. `extended_error` is sent only to EDNS
    clients. `says_truncated` determines whether a truncated answer section sets TC.
    """
    opt = b""
    if query.edns is not None:
        option = b""
        if extended_error is not None:
            option = _EXTENDED_ERROR.pack(wire.OPTION_EXTENDED_ERROR, 2, extended_error)  # 2 bytes of option data
        # The header has the low 4 bits of the response code. The rest go in the top byte of OPT's TTL field.
        ttl = (rcode >> 4) << 24
        if query.edns.dnssec_ok:
            ttl |= wire.EDNS_DNSSEC_OK
        opt = _OPT.pack(0, wire.TYPE_OPT, payload_bytes, ttl, len(option)) + option
    offset = wire.HEADER_BYTES + len(query.question)
    room -= len(opt)
    parts = [b"", query.question]  # The header is filled in last, when the record counts are known.
    answers = additional = 0
    # The answers that have additional records, each with the message offset of its target name.
    owners: list[tuple[int, AnswerRecord]] = []
    is_truncated = False
    for choice in choices:
        record = choice.record
        if offset + len(record) > room:
            is_truncated = True
            break
        parts.append(record)
        answers += 1
        target = offset + choice.target_at
        offset += len(record)
        if choice.following and target <= wire.POINTER_OFFSET_MAX:
            pointer = _POINTER.pack(_POINTER_TAG | target)
            for tail in choice.following:
                if offset + _POINTER_BYTES + len(tail) > room:
                    is_truncated = True
                    break
                parts += (pointer, tail)
                answers += 1
                offset += _POINTER_BYTES + len(tail)
        elif choice.additional:
            owners.append((target, choice))
    authorities = 0
    if authority and offset + len(authority) <= room:
        parts.append(authority)
        authorities = 1
        offset += len(authority)
    if owners and not is_truncated:
        additional_parts, additional = _fit_additional_records(owners, offset, room)
        parts += additional_parts
    flags = wire.FLAG_RESPONSE | (query.flags & _ECHOED_FLAGS) | (rcode & 0xF)
    if is_authoritative:
        flags |= wire.FLAG_AUTHORITATIVE
    if is_truncated and says_truncated:
        flags |= wire.FLAG_TRUNCATED
    if opt:
        parts.append(opt)
        additional += 1
    parts[0] = _HEADER.pack(query.id, flags, 1, answers, authorities, additional)
    return b"".join(parts), is_truncated


def _fit_additional_records(owners: list[tuple[int, AnswerRecord]], offset: int, room: int) -> tuple[list[bytes], int]:
    """Returns the additional records that fit in a message of `room` bytes, one per target, and their count."""
    parts: list[bytes] = []
    count = 0
    seen_names: set[bytes] = set()
    for target, choice in owners:
        name = choice.record[choice.target_at :]
        if name in seen_names or target > wire.POINTER_OFFSET_MAX:
            continue
        seen_names.add(name)
        pointer = _POINTER.pack(_POINTER_TAG | target)
        for tail in choice.additional:
            if offset + _POINTER_BYTES + len(tail) > room:
                return parts, count
            parts += (pointer, tail)
            count += 1
            offset += _POINTER_BYTES + len(tail)
    return parts, count
