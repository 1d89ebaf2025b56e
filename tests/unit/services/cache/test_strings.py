"""Tests string commands, including ranges, counters and bitmaps."""

import pytest

from services.cache.algorithms.lcs import lcs_length, lcs_matches
from services.cache.protocol.reply import CommandError
from tests.unit.services.cache.client import Client


def test_set_obeys_its_options(client: Client) -> None:
    assert client("SET", "a", 1, "XX") is None
    assert client("SET", "a", 1, "NX", "PX", 5000) == "OK"
    assert client("SET", "a", 2, "NX", "GET") == b"1"
    assert client("SET", "a", 2, "KEEPTTL", "GET") == b"1"
    assert (client("GET", "a"), client("PTTL", "a")) == (b"2", 5000)
    assert client("SET", "a", 3, "EXAT", 1) == "OK"
    assert client("EXISTS", "a") == 0
    for options in (("NX", "XX"), ("EX", 1, "PX", 1), ("KEEPTTL", "EX", 1), ("EX",), ("PERSIST",)):
        with pytest.raises(CommandError, match="ERR syntax error"):
            client("SET", "a", 1, *options)
    with pytest.raises(CommandError, match="ERR invalid expire time in 'set' command"):
        client("SET", "a", 1, "EX", 0)


def test_getex_changes_the_expiry(client: Client) -> None:
    client("SETEX", "a", 10, "x")
    assert client("GETEX", "a", "PERSIST") == b"x"
    assert client("TTL", "a") == -1
    client("GETEX", "a", "EX", 20)
    assert client("TTL", "a") == 20


@pytest.mark.parametrize(
    ("value", "increment", "sum_"),
    [
        ("3.0e3", "200", b"3200"),
        ("0.1", "0.2", b"0.3"),
        ("1.5", "-1.5", b"0"),
        ("-1e-16", "0", b"-0.0000000000000001"),
        ("1", "1e17", b"100000000000000001"),
        ("17179869184", "1.5", b"17179869185.5"),
    ],
)
def test_incrbyfloat_matches_redis(client: Client, value: str, increment: str, sum_: bytes) -> None:
    client("SET", "a", value)
    assert client("INCRBYFLOAT", "a", increment) == sum_


@pytest.mark.parametrize("increment", ["x", "1 ", "nan", "inf", "1e99999"])
def test_incrbyfloat_rejects_invalid_increments(client: Client, increment: str) -> None:
    with pytest.raises(CommandError, match=r"ERR (value is not a valid float|increment would produce NaN or Infinity)"):
        client("INCRBYFLOAT", "a", increment)


def test_reply_is_unaffected_by_later_mutation(client: Client) -> None:
    client("SET", "a", "Hello")
    client("APPEND", "a", "World")
    client("MULTI")
    client("GET", "a")
    client("SETRANGE", "a", 12, "!")
    client("GETRANGE", "a", -3, -1)
    assert client("EXEC") == [b"HelloWorld", 13, b"\0\0!"]


def test_lcs_matches_occur_in_both_strings() -> None:
    assert lcs_matches(b"ohmytext", b"mynewtext") == [(4, 5, 4), (2, 0, 2)]
    one = b"acgtagcatgcatgcatgactgactagcatgcta" * 9
    other = b"gcatgcaacgtcatgactacgatgcat" * 11
    parts = lcs_matches(one, other)
    assert all(one[i : i + size] == other[j : j + size] for i, j, size in parts)
    assert sum(size for _, _, size in parts) == lcs_length(one, other) == 242


def test_bitfield_honors_overflow_modes(client: Client) -> None:
    assert client("BITFIELD", "a", "SET", "u8", 0, 255, "GET", "i8", 0, "GET", "u4", "#1") == [0, -1, 15]
    assert client("BITFIELD", "a", "INCRBY", "u8", 0, 10, "OVERFLOW", "SAT", "INCRBY", "i5", 100, -99) == [9, -16]
    assert client("BITFIELD", "a", "OVERFLOW", "FAIL", "INCRBY", "u2", 0, 9) == [None]
    assert client("GET", "a") == b"\x09" + bytes(11) + b"\x08\0"


def test_bits_are_counted_and_found_within_a_range(client: Client) -> None:
    client("SET", "a", b"\xff\xf0\x00")
    assert [client("BITCOUNT", "a", *argv) for argv in ((), (1, 1), (5, -13, "BIT"), (3, 4))] == [12, 4, 7, 0]
    assert [client("BITPOS", "a", 0, *argv) for argv in ((), (2,), (0, 0), (9, 13, "BIT"))] == [12, 16, -1, 12]
    client("SET", "b", b"\xff")
    assert (client("BITPOS", "b", 0), client("BITOP", "XOR", "c", "a", "b")) == (8, 3)
    assert client("GET", "c") == b"\x00\xf0\x00"
