"""Tests multi-block streams, consumer groups and blocking reads."""

import random

import pytest

from services.cache.protocol.reply import NULL_ARRAY_REPLY, CommandError
from services.cache.values.stream import StreamIdMap
from tests.unit.services.cache.client import Client


@pytest.mark.parametrize("packs", [False, True])
def test_id_index_matches_sorted_dict(packs: bool) -> None:
    rng = random.Random(1)
    values = StreamIdMap[tuple[bytes, ...]](packs=packs)
    plain = dict[int, tuple[bytes, ...]]()
    for step in range(5000):
        number = step if step < 4000 or step % 2 else 3 * step << 64
        entry_id = rng.choice([number, rng.randrange(1, 4000)])
        match rng.randrange(8):
            case 0 | 1 | 2 | 3 | 4:
                values.put(entry_id, (b"step", b"%d" % step), block_max=10)
                plain[entry_id] = (b"step", b"%d" % step)
            case 5 | 6:
                assert values.remove(entry_id) == plain.pop(entry_id, None)
            case 7:
                ordered = sorted(plain.items())
                high = entry_id + 200
                expected = [pair for pair in ordered if entry_id <= pair[0] <= high]
                assert list(values.items(entry_id, high)) == expected
                assert list(values.items(entry_id, high, from_end=True)) == expected[::-1]
                assert values.count_before(entry_id) == sum(each < entry_id for each in plain)
                if step % 5 == 0:
                    assert values.drop_first(min(20, len(ordered))) == min(20, len(ordered))
                    plain = dict(ordered[20:])
        assert (len(values), values.get(entry_id)) == (len(plain), plain.get(entry_id))
    assert values.copy() == values


def test_full_blocks_are_compressed() -> None:
    values = StreamIdMap[tuple[bytes, ...]](packs=True)
    for number in range(1, 1001):
        values.put(number, (b"temperature", b"%d" % number))
    assert 0 < values.packed_bytes < 1000 * len(b"temperature")


def test_xadd_assigns_ids_and_trims_old_entries(client: Client) -> None:
    first = client("XADD", "a", "*", "n", 0)
    assert first == b"1700000000000-0"
    for number in range(1, 350):
        client("XADD", "a", "MAXLEN", "~", 200, "*", "n", number)
    assert client("XLEN", "a") == 250
    assert client("XADD", "a", "1700000000000-*", "n", 350) == b"1700000000000-350"
    assert client("XREVRANGE", "a", "+", "-", "COUNT", 1) == [[b"1700000000000-350", (b"n", b"350")]]
    assert (client("XTRIM", "a", "MINID", "1700000000000-349"), client("XDEL", "a", "1700000000000-350")) == (249, 1)
    with pytest.raises(CommandError, match="ERR The ID specified in XADD is equal or smaller"):
        client("XADD", "a", "1700000000000-350", "n", 0)
    client("RESTORE", "b", 0, client("DUMP", "a"))
    client("COPY", "a", "c")
    assert client("XINFO", "STREAM", "b") == client("XINFO", "STREAM", "a") == client("XINFO", "STREAM", "c")


async def test_a_group_gives_each_entry_to_one_consumer(client: Client) -> None:
    client("XGROUP", "CREATE", "jobs", "workers", "$", "MKSTREAM")
    one = client.new_client()
    other = client.new_client()
    waiting = [
        each.call_blocking("XREADGROUP", "GROUP", "workers", name, "COUNT", 1, "BLOCK", 0, "STREAMS", "jobs", ">")
        for each, name in ((one, "x"), (other, "y"))
    ]
    for number in (1, 2, 3):
        client("XADD", "jobs", f"{number}-0", "n", number)
    assert [reply.result() for reply in waiting] == [
        [(b"jobs", [[b"1-0", (b"n", b"1")]])],
        [(b"jobs", [[b"2-0", (b"n", b"2")]])],
    ]
    assert client("XACK", "jobs", "workers", "1-0", "3-0") == 1
    client.clock.now_s += 60
    assert client("XPENDING", "jobs", "workers", "-", "+", 10) == [[b"2-0", b"y", 60000, 1]]
    assert client("XREADGROUP", "GROUP", "workers", "y", "STREAMS", "jobs", 0) == [(b"jobs", [[b"2-0", (b"n", b"2")]])]
    client.clock.now_s += 60
    claimed = client("XAUTOCLAIM", "jobs", "workers", "x", 60000, 0)
    assert claimed == [b"0-0", [[b"2-0", (b"n", b"2")]], []]
    assert client("XPENDING", "jobs", "workers") == [1, b"2-0", b"2-0", [[b"x", b"1"]]]
    client("XDEL", "jobs", "2-0")
    assert client("XCLAIM", "jobs", "workers", "z", 0, "2-0") == []
    [group] = client("XINFO", "GROUPS", "jobs")
    assert (group[b"consumers"], group[b"pending"], group[b"entries-read"]) == (3, 0, 2)
    client("RESTORE", "copy", 0, client("DUMP", "jobs"))
    # The encoding of Redis 7.0 has no field for a consumer's active time, which is restored as its seen time.
    expected = client("XINFO", "STREAM", "jobs", "FULL")
    for consumer in expected[b"groups"][0][b"consumers"]:
        consumer[b"active-time"] = consumer[b"seen-time"]
    assert client("XINFO", "STREAM", "copy", "FULL") == expected


async def test_blocked_xread_receives_new_entries(client: Client) -> None:
    client("XADD", "a", "1-1", "f", "v")
    waiting = client.new_client().call_blocking("XREAD", "BLOCK", 0, "STREAMS", "a", "b", "$", "0-0")
    client("XADD", "a", "1-2", "f", "w")
    assert waiting.result() == [(b"a", [[b"1-2", (b"f", b"w")]])]
    assert client("XREAD", "STREAMS", "a", "1-2") is NULL_ARRAY_REPLY
    client("XGROUP", "CREATE", "a", "g", "$")
    waiting = client.new_client().call_blocking("XREADGROUP", "GROUP", "g", "x", "BLOCK", 0, "STREAMS", "a", ">")
    client("DEL", "a")
    with pytest.raises(CommandError, match="NOGROUP"):
        waiting.result()
