"""The parameter `filter_path`. The expected results are OpenSearch 3.5's."""

import asyncio
import json
import tracemalloc

import pytest

from services.search.api import response_filter
from services.search.api.response_filter import FilterSlots, ResponseFilter

BODY = b'{"took":1,"items":[{"a":{"id":1.10,"b":[]}},{"a":{"error":"x"}},2],"a.b":null}'


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ("took,missing", b'{"took":1}'),
        ("items.*.error", b'{"items":[{"a":{"error":"x"}}]}'),
        ("**.i*", b'{"items":[{"a":{"id":1.10}}]}'),
        ("**.took", b"{}"),
        ("a\\.b", b'{"a.b":null}'),
        ("items,-**.error,-items.a.id", b'{"items":[2]}'),
        ("-*", b"{}"),
        ("", BODY),
    ],
)
def test_paths_select_parts_of_a_response(paths, expected):
    assert asyncio.run(ResponseFilter(paths).apply(BODY)) == expected


def test_a_value_is_not_copied_for_each_level():
    body = b'{"a":[' * 40 + b'"%b"' % (b"a" * 500_000) + b"]}" * 40
    tracemalloc.start()
    try:
        assert asyncio.run(ResponseFilter("-**.x").apply(body)) == body
        assert tracemalloc.get_traced_memory()[1] < 10 * len(body)
    finally:
        tracemalloc.stop()


async def test_small_responses_do_not_wait_for_a_large_one(monkeypatch):
    def body(element, count):
        return b'{"a":[%b]}' % b",".join([b"[%b]" % b",".join([element] * count)] * 3)

    monkeypatch.setattr(response_filter, "SMALL_VALUES_MAX", 2900)
    large = body(b'{"b":1}', 1000)
    slots = FilterSlots()
    async with slots.for_body(large, 1):
        waiting = asyncio.create_task(ResponseFilter("-a.x", slots).apply(large))
        for small in [body(b"1", 900), body(b'{"b":1}', 450)] * 5:
            assert await ResponseFilter("-a.x", slots).apply(small) == small
            await asyncio.sleep(0)
        assert not waiting.done()
    assert await waiting == large
    assert not slots.for_body(large, 1).locked()
    assert slots.for_body(body(b"1", 900), 1000) is slots.for_body(large, 1)
    for nested in (b"[" * 50 + b"]" * 50, b'{"b":' * 50 + b"1" + b"}" * 50):
        assert slots.for_body(body(nested, 20), 1) is slots.for_body(large, 1)


async def test_few_small_responses_are_decoded_at_once(monkeypatch):
    body = json.dumps({f"k{number}": 1 for number in range(5000)}, separators=(",", ":")).encode()
    select_members = ResponseFilter._select_members
    running = set()
    counts = []

    async def counted(self, *arguments):
        running.add(self)
        counts.append(len(running))
        result = await select_members(self, *arguments)
        running.remove(self)
        return result

    monkeypatch.setattr(ResponseFilter, "_select_members", counted)
    slots = FilterSlots()
    assert await asyncio.gather(*(ResponseFilter("-**.x", slots).apply(body) for _ in range(20))) == [body] * 20
    assert max(counts) == response_filter.CONCURRENT_SMALL_RESPONSES


@pytest.mark.parametrize(
    ("array", "kept"), [(b"[ ]", None), (b"[[],1]", b"[1]"), (b'["{", 2]', b'["{",2]'), (b'[1,{"x":1}]', b"[1]")]
)
async def test_empty_values_are_removed_from_arrays(array, kept):
    assert await ResponseFilter("-a.x").apply(b'{"a":%b}' % array) == (b'{"a":%b}' % kept if kept else b"{}")
