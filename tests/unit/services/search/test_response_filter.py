"""The parameter `filter_path`. The expected results are OpenSearch 3.5's."""

import asyncio
import tracemalloc

import pytest

from cluster.pipeline import Caller
from services.search.api.response_filter import ResponseFilter
from services.search.api.rest import Call
from services.search.errors import SearchError
from services.search.options import Options
from services.search.result_size import ITEM_BYTES, ResultSize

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


async def test_decoded_elements_count_toward_the_memory_limit():
    def body(element, count):
        return b'{"a":[%b]}' % b",".join([b"[%b]" % b",".join([element] * count)] * 3)

    call = Call(Caller(), Options("", {}), b"", float, 0.0, input_size=ResultSize("values", 1000 * ITEM_BYTES))
    response_filter, large = ResponseFilter("-a.x", call.count_decoded), body(b'{"b":1}', 1000)
    for accepted in (body(b'{"b":1}', 900), body(b"1", 5000)):
        assert await response_filter.apply(accepted) == accepted
    call.is_repeatable = False  # A page of a scroll would be lost.
    assert await response_filter.apply(large) == large
    assert call.input_size.used_bytes == 0
    call.is_repeatable = True
    with pytest.raises(SearchError, match="exceed"):
        await response_filter.apply(large)


@pytest.mark.parametrize(
    ("array", "kept"), [(b"[ ]", None), (b"[[],1]", b"[1]"), (b'["{", 2]', b'["{",2]'), (b'[1,{"x":1}]', b"[1]")]
)
async def test_empty_values_are_removed_from_arrays(array, kept):
    assert await ResponseFilter("-a.x").apply(b'{"a":%b}' % array) == (b'{"a":%b}' % kept if kept else b"{}")
