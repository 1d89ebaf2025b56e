"""Tests size-dependent, random and blocking behavior of hashes, sets and sorted sets.

`test_against_redis.py` compares the replies with Redis. The fixture replays each test's effects on a replica.
"""

import pytest

from services.cache.protocol.reply import NULL_ARRAY_REPLY, CommandError
from services.cache.values.sorted_set import ENTRIES_PACKED_MAX
from tests.unit.services.cache.client import Client


def test_random_and_float_commands_replicate_deterministically(client: Client) -> None:
    client("SADD", "set", *range(300))
    drawn = {client("SPOP", "set"), *client("SPOP", "set", 20), *client("SPOP", "set", 200)}
    assert len(drawn) == 221
    assert client("SCARD", "set") == 79
    client("SADD", "gone", 1)
    client("SPOP", "gone", 5)
    for _ in range(3):
        client("HINCRBYFLOAT", "hash", "field", "0.1")
    assert client("HGET", "hash", "field") == b"0.3"


@pytest.mark.parametrize("size", [10, 1000])
def test_random_members_are_distinct_unless_count_is_negative(client: Client, size: int) -> None:
    client("SADD", "set", *range(size))
    client("HSET", "hash", *(word for number in range(size) for word in (number, -number)))
    client("ZADD", "sorted", *(word for number in range(size) for word in (number, number)))
    for count in (1, size // 10, size // 2, size, 2 * size):
        for drawn in client("SRANDMEMBER", "set", count), client("ZRANDMEMBER", "sorted", count):
            assert len(set(drawn)) == len(drawn) == min(count, size)
        assert len(client("SRANDMEMBER", "set", -count)) == count
    assert all(int(value) == -int(field) for field, value in client("HRANDFIELD", "hash", -5, "WITHVALUES"))
    assert all(score == float(member) for member, score in client("ZRANDMEMBER", "sorted", -5, "WITHSCORES"))
    with pytest.raises(CommandError, match="out of range"):
        client("SRANDMEMBER", "set", -(10**12))


def test_a_large_value_is_scanned_in_steps(client: Client) -> None:
    client("HSET", "hash", *(word for number in range(2000) for word in (number, "v")))
    cursor = b"0"
    steps = 0
    fields = set[bytes]()
    while steps == 0 or cursor != b"0":
        cursor, found = client("HSCAN", "hash", cursor, "COUNT", 50, "NOVALUES")
        fields.update(found)
        steps += 1
    assert len(fields) == 2000
    assert steps > 10


def test_a_sorted_set_stays_in_order_when_it_grows_and_shrinks(client: Client) -> None:
    size = 3 * ENTRIES_PACKED_MAX
    for number in range(size):
        client("ZADD", "sorted", (number * 7919) % size - 100, f"member:{number}")
    for number in range(0, size, 2):
        client("ZINCRBY", "sorted", 0.5, f"member:{number}")
    pairs = client("ZRANGE", "sorted", 0, -1, "WITHSCORES")
    assert pairs == sorted(pairs, key=lambda pair: pair[::-1])
    assert [client("ZRANK", "sorted", member) for member, _ in pairs] == list(range(size))
    assert client("ZREMRANGEBYSCORE", "sorted", "-inf", "(0") == 100
    assert client("ZCARD", "sorted") == size - 100
    assert client("ZRANGE", "sorted", 0, -1, "WITHSCORES") == pairs[100:]


async def test_blocked_sorted_set_pops_are_served_in_order(client: Client) -> None:
    first = client.new_client().call_blocking("BZPOPMIN", "a", "b", 0)
    second = client.new_client().call_blocking("BZMPOP", 0, 1, "b", "MAX", "COUNT", 2)
    third = client.new_client().call_blocking("BZPOPMAX", "b", 0)
    client("SADD", "b", "no sorted set")
    client("DEL", "b")
    client("ZADD", "b", 1, "low", 2, "middle", 3, "high")
    assert await first == [b"b", b"low", 1.0]
    assert await second == (b"b", [(b"high", 3.0), (b"middle", 2.0)])
    assert not third.done()
    client("MULTI")
    client("BZPOPMIN", "b", 0)
    assert client("EXEC") == [NULL_ARRAY_REPLY]


@pytest.mark.parametrize("options", ["NX CH CH", "XX CH CH", "CH CH CH"])
def test_geoadd_without_locations_is_a_syntax_error(client: Client, options: str) -> None:
    with pytest.raises(CommandError, match="ERR syntax error"):
        client("GEOADD", "places", *options.split())
    assert client("EXISTS", "places") == 0


def test_object_encoding_matches_redis(client: Client) -> None:
    for add, name, small, large in (
        ("SADD", "intset", range(512), range(513)),
        ("SADD", "listpack", [*range(127), "a"], [*range(128), "a"]),
        ("SADD", "listpack", ["a" * 64], ["a" * 65]),
    ):
        for members, encoding in (small, name), (large, "hashtable"):
            client("DEL", "key")
            client(add, "key", *members)
            assert client("OBJECT", "ENCODING", "key") == encoding.encode()
    client("HSET", "hash", "field", "v" * 64)
    client("ZADD", "sorted", 1, "m" * 64)
    assert client("OBJECT", "ENCODING", "hash") == client("OBJECT", "ENCODING", "sorted") == b"listpack"
    client("HSET", "hash", "field", "v" * 65)
    client("ZADD", "sorted", 1, "m" * 65)
    assert client("OBJECT", "ENCODING", "hash") == b"hashtable"
    assert client("OBJECT", "ENCODING", "sorted") == b"skiplist"
