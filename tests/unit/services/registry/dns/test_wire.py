from ipaddress import ip_address

import dns.exception
import dns.message
import dns.name
import dns.rdata
import dns.rdataclass
import dns.rdatatype
import dns.wire
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from services.registry.dns import wire
from services.registry.dns.wire import (
    NAME_BYTES_MAX,
    POINTERS_MAX,
    MalformedMessage,
    encode_name,
    join_name,
    read_name,
    split_name,
)

HEADER = bytes(12)
LABELS = st.lists(st.binary(min_size=1, max_size=63), max_size=8).filter(
    lambda labels: sum(len(label) + 1 for label in labels) < NAME_BYTES_MAX
)


@given(LABELS)
@settings(deadline=None)
def test_names_round_trip(labels: list[bytes]) -> None:
    name = join_name(labels)
    assert split_name(name) == labels
    assert read_name(HEADER + name + b"rest", 12) == (name, 12 + len(name))


def test_reading_resumes_after_compression_pointer() -> None:
    data = HEADER + b"\x03web\x06consul\0" + b"\x03api\xc0\x10" + b"after"
    assert read_name(data, 24) == (b"\x03api\x06consul\0", 30)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (HEADER + b"\xc0\x0c", "backwards"),
        (HEADER + b"\xc0\x0e\xc0\x0c", "backwards"),
        (HEADER + b"\x01a\xc0\x0c", "backwards"),
        (HEADER + b"\xc0\x02", "backwards"),
        (HEADER + b"\xff\xff", "backwards"),
        (HEADER + b"\xc0", "cut off"),
        (HEADER + b"\x05abc", "cut off"),
        (HEADER + b"\x03abc", "cut off"),
        (HEADER, "cut off"),
        (HEADER + b"\x40abc", "obsolete"),
        (HEADER + b"\x80abc", "obsolete"),
        (HEADER + b"\x3f" + bytes(63) + (b"\x3f" + bytes(63)) * 3 + b"\0", "longer"),
    ],
)
def test_invalid_names_are_rejected(data: bytes, reason: str) -> None:
    with pytest.raises(MalformedMessage, match=reason):
        read_name(data, 12)


def test_pointer_chain_length_is_limited() -> None:
    """Each pointer refers to the previous one, so there is no loop, but the chain length is still limited."""
    chain = HEADER + b"\0" + b"".join((0xC000 | (12 if i == 0 else 11 + 2 * i)).to_bytes(2, "big") for i in range(100))
    assert read_name(chain, 11 + 2 * POINTERS_MAX)[0] == b"\0"
    with pytest.raises(MalformedMessage, match="pointers"):
        read_name(chain, 13 + 2 * POINTERS_MAX)


@given(st.binary(max_size=200), st.integers(12, 220))
@settings(deadline=None)
def test_accepted_names_match_dnspython(data: bytes, offset: int) -> None:
    data = HEADER + data
    try:
        name, end = read_name(data, offset)
    except MalformedMessage:
        return
    parser = dns.wire.Parser(data, offset)
    theirs = parser.get_name()
    assert theirs.to_wire() == name
    assert parser.current == end


@given(st.binary(max_size=120))
@settings(deadline=None)
def test_names_rejected_by_dnspython_are_rejected(data: bytes) -> None:
    data = HEADER + data
    try:
        dns.wire.Parser(data, 12).get_name()
    except (dns.exception.DNSException, ValueError):
        with pytest.raises(MalformedMessage):
            read_name(data, 12)


def test_parse_text() -> None:
    assert encode_name("web.Service.consul.") == b"\x03web\x07Service\x06consul\0"
    assert encode_name("") == encode_name(".") == b"\0"
    for text in ("a..b", ".a", "a" * 64, ".".join(["a" * 60] * 5)):
        with pytest.raises(ValueError):
            encode_name(text)


def read(tail: bytes) -> tuple[str, int, str]:
    """Decodes a record without its owner name, and returns its type, TTL and data as text."""
    record_type = dns.rdatatype.RdataType(int.from_bytes(tail[:2], "big"))
    ttl_s = int.from_bytes(tail[4:8], "big")
    size = int.from_bytes(tail[8:10], "big")
    assert len(tail) == 10 + size
    data = dns.rdata.from_wire(dns.rdataclass.IN, record_type, tail, 10, size)
    return dns.rdatatype.to_text(record_type), ttl_s, data.to_text()


def test_each_record_type_is_encoded() -> None:
    name = encode_name("db.example.com")
    assert read(wire.address_record(ip_address("10.1.2.3").packed, 5)) == ("A", 5, "10.1.2.3")
    assert read(wire.address_record(ip_address("2001:db8::1").packed, 6)) == ("AAAA", 6, "2001:db8::1")
    assert read(wire.encode_name_record(wire.TYPE_CNAME, name, 7)) == ("CNAME", 7, "db.example.com.")
    assert read(wire.encode_name_record(wire.TYPE_NS, name, 7)) == ("NS", 7, "db.example.com.")
    assert read(wire.encode_name_record(wire.TYPE_PTR, name, 7)) == ("PTR", 7, "db.example.com.")
    assert read(wire.srv_record(1, 65535, 8080, name, 0)) == ("SRV", 0, "1 65535 8080 db.example.com.")
    assert read(wire.soa_record(name, name, (1, 2, 3, 4, 5), 9)) == (
        "SOA",
        9,
        "db.example.com. db.example.com. 1 2 3 4 5",
    )


def test_target_offsets() -> None:
    name = encode_name("db.example.com")
    assert wire.srv_record(1, 2, 3, name, 4)[wire.SRV_TARGET_OFFSET :] == name
    assert wire.encode_name_record(wire.TYPE_CNAME, name, 4)[wire.TARGET_OFFSET :] == name


@given(st.text(max_size=600))
@settings(deadline=None)
def test_texts_of_any_length(text: str) -> None:
    tail = wire.txt_record(text, 1)
    data = dns.rdata.from_wire(dns.rdataclass.IN, dns.rdatatype.TXT, tail, 10, len(tail) - 10)
    assert b"".join(data.strings) == text.encode("utf-8", "replace")  # type: ignore[attr-defined]


def test_oversized_txt_is_truncated() -> None:
    assert len(wire.txt_record("x" * 100_000, 1)) < wire.TXT_BYTES_MAX + 100


def test_pointer_offset_must_be_in_range() -> None:
    assert wire.compression_pointer(12) == wire.QUESTION_POINTER
    for offset in (0, 11, 0x4000):
        with pytest.raises(AssertionError):
            wire.compression_pointer(offset)
