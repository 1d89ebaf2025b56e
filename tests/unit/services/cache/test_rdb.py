"""RDB files and DUMP payloads. The files in `rdb_files/` are `sample_data.fill` as saved by real servers."""

import random
from pathlib import Path

import pytest

from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.rdb.crc64 import crc64
from services.cache.rdb.files import KeyRecord, LibraryRecord, RdbFile
from services.cache.rdb.primitives import MalformedRdb, UnsupportedRdb
from services.cache.rdb.values import decode_dump, decode_value, dump_payload_version, encode_dump, encode_value
from services.cache.values.stream import Stream
from tests.unit.services.cache.client import Client, databases_of
from tests.unit.services.cache.sample_data import LIBRARY, fill

FILES = {path.stem: path.read_bytes() for path in sorted(Path(__file__).with_name("rdb_files").glob("*.rdb"))}
NACKED_STREAM_OF_REDIS_8_8 = bytes.fromhex(
    "1b0110000000000000000100000000000000011d1d0000000a0001010001010181610200010201000100018162020401ff0101010101000001"
    "0101670101010100000000000000010000000000000001000000000000000001010163367306b1a2010000367306b1a2010000000100000000"
    "000000010000000000000001406440640000000e007a8cb27dca430e23"
)
IDEMPOTENT_STREAM_OF_REDIS_8_8 = bytes.fromhex(
    "1b0110000001a2b106733700000000000000001d1d0000000a0001010001010181610200010201000100018162020401ff0181000001a2b106"
    "73370081000001a2b1067337000000010040644064010270310102693181000001a2b10673370001000e00eb5d6ddf9800fba6"
)
STREAM_OF_22BB1ED0 = bytes.fromhex(
    "e0409195c41000000000000000010000000000000001c410000000000000000000000000000000000181c4016794c410000000000000000100"
    "000000000000010181c4016392cf0000018bcfe56800cf0000018bcfe568009194c41000000000000000010000000000000001c40163cf0000"
    "018bcfe56800019192c4100000000000000001000000000000000192c40166c401760900789644ca3d195621"
)


def payload_of(body, version):
    body += version.to_bytes(2, "little")
    return body + crc64(body)


def file_of(body, header=b"REDIS0012"):
    return header + body + b"\xff" + crc64(header + body + b"\xff")


def without_delivery_times(value):
    if isinstance(value, Stream):
        for group in value.groups.values():
            for _, pending in group.pending.items():  # noqa: PERF102
                pending.delivered_ms = 0
    return value


def test_crc64_matches_redis():
    assert crc64(b"6789", crc64(b"12345")) == (0xE9C6D914C4B8D9CA).to_bytes(8, "little")


@pytest.mark.parametrize("name", FILES)
def test_rdb_files_contain_sample_data(client, name):
    expected = Client(Node(client.clock, client.node.random), client.clock)
    fill(expected, field_expiration=name.startswith(("redis-8", "valkey-9")))
    library, *records = RdbFile(FILES[name]).records()
    assert library == LibraryRecord(LIBRARY.encode())
    assert {(each.database, each.key): (without_delivery_times(each.value), each.deadline_ms) for each in records} == {
        (number, key): (without_delivery_times(value), deadline_ms)
        for number, keys in databases_of(expected.node).items()
        for key, (value, deadline_ms) in keys.items()
    }
    for record in records:
        client("RESTORE", record.key, 0, encode_dump(record.value), "REPLACE")
        assert client.session.database.peek(record.key) == record.value


def test_dump_writes_the_oldest_encoding_that_holds_the_value(client):
    fill(client, field_expiration=True)
    payloads = [client("DUMP", key) for key in ("small-hash", "stream", "small-expiring")]
    assert [(payload[0], dump_payload_version(payload)) for payload in payloads] == [(4, 9), (19, 10), (24, 12)]


def test_a_stream_dumped_by_release_0_3_restores(client):
    client("RESTORE", "s", 0, STREAM_OF_22BB1ED0)
    assert client("XRANGE", "s", "-", "+") == [[b"1-1", (b"f", b"v")]]
    assert client("XPENDING", "s", "g") == [1, b"1-1", b"1-1", [[b"c", b"1"]]]


def test_released_entries_of_redis_8_8_can_be_claimed_at_once(client):
    client("RESTORE", "s", 0, NACKED_STREAM_OF_REDIS_8_8)
    assert client("XAUTOCLAIM", "s", "g", "c", 60_000, 0, "JUSTID")[1] == [b"1-1"]
    client("RESTORE", "t", 0, IDEMPOTENT_STREAM_OF_REDIS_8_8)
    assert client("XLEN", "t") == 1


@pytest.mark.parametrize("version", [11, 12, 14, 80])
def test_replicas_receive_a_version_that_earlier_releases_read(client, version):
    effects = []
    journal = client.node.journal
    client.node.journal = lambda batch: (effects.extend(batch), journal(batch))
    client("RESTORE", "a", 0, payload_of(b"\x00\x05hello", version))
    [(_, argv)] = effects
    assert (dump_payload_version(argv[3]) <= 11, decode_dump(argv[3])) == (True, b"hello")


@pytest.mark.parametrize(
    ("body", "version", "error"),
    [
        (b"\x00\x01a", 15, "version or checksum are wrong"),
        (b"\x00\xc3\x02\x80\x7f\xff\xff\xff\x00a", 9, "Bad data format"),  # Two bytes of LZF announce 2 GB.
        (b"\x01\x81" + b"\xff" * 8 + b"\x01a", 9, "Bad data format"),  # A list announces 2**64 - 1 elements.
        (b"\x04\x02\x01a\x01b\x01a\x01c", 9, "Bad data format"),  # A duplicate field.
        (b"\x18" + b"\xff" * 7 + b"\x7f\x01\x01\x01a\x01b", 12, "Bad data format"),  # A deadline out of range.
        (b"\x18" + b"\x01" + bytes(7) + b"\x01\x01\x01a\x01b", 80, "Bad data format"),  # Not a type of Valkey.
    ],
)
def test_invalid_payloads_are_rejected(client, body, version, error):
    with pytest.raises(CommandError, match=error):
        client("RESTORE", "a", 0, payload_of(body, version))


@pytest.mark.parametrize(
    ("data", "kind", "message"),
    [
        (b"", MalformedRdb, "not an RDB file"),
        (FILES["redis-7.0"][:-20], MalformedRdb, "truncated|checksum"),
        (FILES["redis-7.0"].replace(b"hello", b"hallo"), MalformedRdb, "checksum"),
        (file_of(b"", b"REDIS0015"), UnsupportedRdb, "version 15"),
        (file_of(b"\x07\x03doc\x01\x00"), UnsupportedRdb, "key 'doc' in database 0: .* module type"),
        (file_of(b"\xf3", b"VALKEY080"), UnsupportedRdb, "slot migration"),
    ],
    ids=["empty", "truncated", "damaged", "newer", "module", "slot import"],
)
def test_an_unreadable_file_gets_a_specific_error(data, kind, message):
    with pytest.raises(kind, match=message):
        list(RdbFile(data).records())


def test_hints_and_module_state_are_skipped():
    module_state = b"\xf7\x81" + bytes(8) + b"\x02\x02" + b"\x05\x02ab\x04" + bytes(8) + b"\x00"
    body = module_state + b"\xf4\x01\x01\x00\xfd\x01\x00\x00\x00\xf8\x05\xf9\x07\x00\x01k\x01v"
    assert list(RdbFile(b"REDIS0012" + body + b"\xff" + bytes(8)).records()) == [KeyRecord(0, b"k", 1000, b"v")]


def mutated(data, generator):
    data = bytearray(data)
    for _ in range(generator.randint(1, 3)):
        start = generator.randrange(len(data) + 1)
        replacement = generator.choice([b"", b"\xff" * 9, b"\x81", b"\x00", generator.randbytes(1)])
        data[start : start + generator.randint(0, 2)] = replacement
    return bytes(data)


def check_usable(value):
    """A value that was accepted must survive a snapshot and a DUMP, or it would take down every replica."""
    assert decode_value(encode_value(value)) == value
    decode_dump(encode_dump(value))


@pytest.mark.slow
def test_fuzzed_files_and_payloads_are_rejected_or_usable():
    generator = random.Random(33)
    outcomes = set()
    values = [each.value for each in RdbFile(FILES["redis-8.8"]).records() if isinstance(each, KeyRecord)]
    payloads = [payload for payload in map(encode_dump, values) if len(payload) < 1000]
    payloads += NACKED_STREAM_OF_REDIS_8_8, IDEMPOTENT_STREAM_OF_REDIS_8_8, STREAM_OF_22BB1ED0
    for number in range(8000):
        try:
            if number % 20:
                payload = generator.choice(payloads)
                accepted = [decode_dump(mutated(payload[:-10], generator) + payload[-10:])]
            else:
                data = mutated(generator.choice(list(FILES.values()))[:-8], generator) + bytes(8)
                accepted = [each.value for each in RdbFile(data).records() if isinstance(each, KeyRecord)]
        except MalformedRdb:
            outcomes.add((bool(number % 20), "rejected"))
            continue
        outcomes.add((bool(number % 20), "accepted"))
        for value in accepted:
            check_usable(value)
    assert len(outcomes) == 4
