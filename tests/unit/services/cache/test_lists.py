"""Tests multi-block lists and blocking list commands."""

import random

import pytest

from services.cache.protocol.reply import NULL_ARRAY_REPLY
from services.cache.values.list import ListValue
from tests.unit.services.cache.client import Client

ELEMENTS = (b"", b"\xff", b"\xfd\x01", b"\xfe", b"x" * 100, b"x" * 2000, *(b"%d" % number for number in range(50)))


def test_lrem_with_the_lowest_count_removes_all_matches(client: Client) -> None:
    client("RPUSH", "list", "a", "b", "a")
    assert client("LREM", "list", -(2**63), "a") == 2
    assert client("LRANGE", "list", 0, -1) == [b"b"]


def test_linsert_after_the_last_element(client: Client) -> None:
    client("RPUSH", "list", "a")
    client("LINSERT", "list", "AFTER", "a", "b")
    assert client("LRANGE", "list", 0, -1) == [b"a", b"b"]


@pytest.mark.slow
def test_multi_block_list_matches_python_list() -> None:
    rng = random.Random(1)
    value = ListValue()
    plain = list[bytes]()
    for number in range(3000):
        elements = rng.choices(ELEMENTS, k=rng.choice([1, 2, 700]))
        place = rng.randrange(len(plain) + 1)
        match number % 8:
            case 0 | 1:
                value.push(elements, is_first=False)
                plain += elements
            case 2:
                value.push(elements, is_first=True)
                plain[:0] = elements[::-1]
            case 3 | 4:
                value.insert(place, elements[0])
                plain.insert(place, elements[0])
            case 5:
                count = min(len(elements), len(plain))
                assert value.pop(count, is_first=True) == plain[:count]
                del plain[:count]
                half = len(plain) // 2
                assert value.pop(half, is_first=False) == plain[::-1][:half]
                del plain[len(plain) - half :]
            case 6:
                assert value.remove(elements[0], -2) == min(2, plain.count(elements[0]))
                for _ in range(min(2, plain.count(elements[0]))):
                    del plain[len(plain) - 1 - plain[::-1].index(elements[0])]
            case 7:
                assert value.get_range(place, min(place + 900, len(plain))) == plain[place : place + 900]
                found = [index for index, each in enumerate(plain) if each == elements[0]]
                assert list(value.indexes_of(elements[0], from_end=True)) == found[::-1]
                if found:
                    value[found[0]] = plain[found[0]] = elements[-1]
        assert len(value) == len(plain)
    assert list(value) == plain


async def test_blocked_clients_are_served_in_order_after_exec(client: Client) -> None:
    waiting = [client.new_client().call_blocking("BLPOP", "a", "b", 0) for _ in range(3)]
    client("MULTI")
    client("RPUSH", "b", 1, 2)
    client("LPUSH", "b", 0)
    client("RPOP", "b")
    client("EXEC")
    assert [reply.result() for reply in waiting[:2]] == [[b"b", b"0"], [b"b", b"1"]]
    assert not waiting[2].done()
    client("SET", "a", "no list")
    client.node.unblock(newest_client_id(client))
    assert waiting[2].result() is NULL_ARRAY_REPLY
    assert client("EXISTS", "b") == 0


async def test_blmove_wakes_clients_blocked_on_destination(client: Client) -> None:
    last = client.new_client().call_blocking("BRPOP", "c", 0)
    moves = [
        client.new_client().call_blocking("BLMOVE", source, target, "LEFT", "RIGHT", 0)
        for source, target in ("ab", "bc")
    ]
    client("RPUSH", "a", "x")
    assert [reply.result() for reply in (*moves, last)] == [b"x", b"x", [b"c", b"x"]]


def newest_client_id(client: Client) -> int:
    """Returns the ID of the most recently created client."""
    return max(client.node.sessions)
