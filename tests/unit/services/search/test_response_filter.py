"""The parameter `filter_path`. The expected results are OpenSearch 3.5's."""

import tracemalloc
from itertools import count

import pytest

from services.search.api.response_filter import ResponseFilter
from services.search.engine.deadline import run_within
from services.search.errors import SearchError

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
    assert ResponseFilter(paths).apply(BODY) == expected


def test_a_value_is_not_copied_for_each_level():
    body = b'{"a":[' * 40 + b'"%b"' % (b"a" * 500_000) + b"]}" * 40
    tracemalloc.start()
    try:
        assert ResponseFilter("-**.x").apply(body) == body
        assert tracemalloc.get_traced_memory()[1] < 10 * len(body)
    finally:
        tracemalloc.stop()


def test_a_long_key_is_matched():
    key = b"x" * 100_000
    body = b'{"%b":{"a":1,"b":2},"c":3}' % key
    assert ResponseFilter("x*.a,*y*,*z*,c").apply(body) == b'{"%b":{"a":1},"c":3}' % key


@pytest.mark.parametrize("body", [b"[%b{}]" % (b"{}," * 100), b'{"a":1,"b":2,"c":3,"d":4,"e":5,"f":6}'])
def test_filtering_ends_at_the_deadline(body):
    ticks = count()
    with pytest.raises(SearchError, match="time limit"):
        run_within(lambda: next(ticks), 10, lambda: ResponseFilter("x,y,z").apply(body))


@pytest.mark.parametrize(
    ("array", "kept"), [(b"[ ]", None), (b"[[],1]", b"[1]"), (b'["{", 2]', b'["{",2]'), (b'[1,{"x":1}]', b"[1]")]
)
def test_empty_values_are_removed_from_arrays(array, kept):
    assert ResponseFilter("-a.x").apply(b'{"a":%b}' % array) == (b'{"a":%b}' % kept if kept else b"{}")
