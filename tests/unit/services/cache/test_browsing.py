"""The limits of the time and the memory that the console's reads take."""

import asyncio
import random
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from net.http import HttpError
from services.cache.algorithms import glob
from services.cache.operations.browsing.connection import REPLY_BYTES_MAX, Connection
from services.cache.operations.browsing.search import search
from services.cache.operations.browsing.sources import Collection, Element, Keys


class LargeElements:
    """An endless list in which two elements exceed the limit of a reply."""

    is_ordered = True
    count_max = Collection.count_max

    def __init__(self):
        self.connection = SimpleNamespace(reply_bytes=0)

    async def read(self, cursor, count):
        self.connection.reply_bytes = count * (REPLY_BYTES_MAX // 2 + 1)
        assert self.connection.reply_bytes <= REPLY_BYTES_MAX
        end = int(cursor) + count
        return str(end), [Element(b"%d" % index) for index in range(int(cursor), end)]


async def test_large_elements_are_read_one_at_a_time():
    page = await search(LargeElements(), "", 50, lambda each: each.name == b"2", within_s=60)
    assert (page.rows, page.next) == ([Element(b"2")], "3")


async def test_small_elements_do_not_make_a_batch_of_large_ones_unbounded():
    sizes = [1] * 1400 + [1 << 20] * 1000
    batches = []

    async def run_all(commands):
        batch = sizes[commands[0][2] : commands[0][3] + 1]
        batches.append(sum(batch))
        connection.reply_bytes = sum(batch)
        return [b""] * len(batch), len(sizes)

    connection = SimpleNamespace(run=None, run_all=run_all)
    page = await search(Collection(connection, b"key", "list"), "", 50, lambda _: False, within_s=60)
    assert (page.next, sum(batches)) == ("", sum(sizes))
    assert max(batches) <= 32 << 20


def test_long_names_and_linear_patterns_match_as_the_regular_expression_does(monkeypatch):
    monkeypatch.setattr(glob, "_SHORT_TEXT_BYTES_MAX", -1)
    chance = random.Random(1)
    for _ in range(3000):
        pattern = bytes(chance.choices(b"aaab****??[]^-\\", k=chance.randrange(9)))
        expected = glob._compile(pattern, False)
        superset = glob.matcher(glob.linear_superset(pattern))
        for _ in range(20):
            name = bytes(chance.choices(b"aaaabb*[\\", k=chance.randrange(7)))
            assert bool(glob.matcher(pattern)(name)) == bool(expected(name)), (pattern, name)
            assert superset(name) or not expected(name), (pattern, name)


@pytest.mark.parametrize("element", [b"a", b"?", b"[a-c]"])
@pytest.mark.parametrize("end", [b"b", b"b*"])
def test_the_pattern_that_a_node_gets_takes_linear_time(element, end):
    matches = glob.matcher(glob.linear_superset(b"*" + element * (250 // len(element)) + end))
    start_s = time.process_time()
    assert not matches(b"a" * (32 << 20))
    assert time.process_time() - start_s < 2


async def test_names_above_the_limit_of_work_are_reported_as_approximate():
    names = [b"xaxb", b"abx", b"a" * (32 << 20) + b"b"]

    async def run(*_):
        return b"0", names

    keys = Keys(SimpleNamespace(run=run), b"*a?b*")
    assert [each.name for each in (await keys.read("0", 1))[1]] == names[::2]
    assert keys.is_approximate


async def test_a_reply_beyond_the_limit_ends_the_connection(monkeypatch):
    monkeypatch.setattr("services.cache.operations.browsing.connection.REPLY_BYTES_MAX", 11)
    connection = Connection()
    transport = Mock(asyncio.Transport)
    transport.close.side_effect = transport.abort.side_effect = lambda: connection.connection_lost(None)
    connection.connection_made(transport)
    asyncio.get_running_loop().call_soon(connection.data_received, b"$5\r\nabcde\r\n")
    assert await connection.run("GET", "a") == b"abcde"
    asyncio.get_running_loop().call_soon(connection.data_received, b"$6\r\nabcdef\r\n")
    with pytest.raises(HttpError, match="exceeds the console's limit"):
        await connection.run("GET", "b")
