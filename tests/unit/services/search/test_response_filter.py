"""The parameter `filter_path`. The expected results are OpenSearch 3.5's."""

import asyncio
import tracemalloc

import pytest

from services.search.api.response_filter import ResponseFilter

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
