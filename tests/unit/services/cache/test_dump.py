"""Tests that RESTORE accepts the output of DUMP, including Redis 7.0 payloads in each encoding."""

import pytest

from services.cache.protocol.reply import CommandError
from tests.unit.services.cache.client import Client

LISTPACK = (
    "120102c32a40881b8800000007008161020101dffb02c12c02f270110104f400f2052a01201a0309e06478e05a000166ff0a00"
    "ecbd9286d0b4aaa9"
)
INTEGERS = "0b1404000000030000000100000002000000701101000a0085d5c1065b1dd055"
SCORES = "111c1c000000060081610283312e3504816202020181630283696e6604ff0a0089597f26062da8a1"
STREAM = (
    "130110000000000000000100000000000000054053530000001f00030101010201816e028166020001020100010001010181780205010301"
    "0101dffc020201817902050100010101dffd020101856f7468657206817a02060102010201dffb020401c12c020501ff0303000105020104"
    "010167020281ffffffffffffffff0100000000000000020000000000000002114717a7a2010000010105616c696365114717a7a201000001"
    "000000000000000200000000000000020a00b863ea7f03461a8b"
)
ENTRIES = [[b"1-5", (b"n", b"1", b"f", b"x")], [b"2-2", (b"other", b"z")], [b"3-0", (b"n", b"4", b"f", b"300")]]


@pytest.mark.parametrize(
    ("dumped", "question", "reply"),
    [
        ("00c30e412c0361626361e0ff02e115070162630a00d25733cec044e12b", ("GET", "a"), b"abc" * 100),
        ("00c1d2040a00008708a144825ced", ("GET", "a"), b"1234"),
        (LISTPACK, ("LRANGE", "a", 0, -1), [b"a", b"1", b"-5", b"300", b"70000", b"5000000000", b"x" * 100]),
        (INTEGERS, ("SMEMBERS", "a"), [b"1", b"2", b"70000"]),
        ("0202016101620a00fe642125eb033d0d", ("SCARD", "a"), 2),
        ("10121200000004008166028176028167020c01ff0a00de133993f783817e", ("HMGET", "a", "f", "g"), [b"v", b"12"]),
        (STREAM, ("XRANGE", "a", "-", "+"), ENTRIES),
        (STREAM, ("XPENDING", "a", "g"), [1, b"2-2", b"2-2", [[b"alice", b"1"]]]),
        (SCORES, ("ZMSCORE", "a", "a", "b", "c"), [1.5, 2, float("inf")]),
    ],
)
def test_redis_dump_payloads_restore_and_round_trip(
    client: Client, dumped: str, question: tuple[str], reply: object
) -> None:
    client("RESTORE", "a", 5000, bytes.fromhex(dumped))
    assert client(*question) == reply
    again = client("DUMP", "a")
    client("RESTORE", "a", 0, again, "REPLACE")
    assert (client(*question), client("TTL", "a")) == (reply, -1)


def test_restore_rejects_existing_key_and_bad_checksum(client: Client) -> None:
    client("SET", "a", "x")
    dumped = client("DUMP", "a")
    with pytest.raises(CommandError, match="BUSYKEY Target key name already exists"):
        client("RESTORE", "a", 0, dumped)
    with pytest.raises(CommandError, match="ERR DUMP payload version or checksum are wrong"):
        client("RESTORE", "b", 0, dumped[:-1] + b"\0")
