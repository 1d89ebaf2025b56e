"""Long patterns and large definitions have limits, and do not hold the event loop."""

import asyncio
import random
from fnmatch import fnmatchcase
from functools import reduce

import pytest

from cluster.pipeline import Caller
from net.rpc.response_budget import ResponseBudget
from services.search.aggregations.kinds import may_grow_in_merge
from services.search.api import indexes
from services.search.api.response_filter import ResponseFilter
from services.search.api.rest import PRETTY_BYTES_MAX, Call, _response
from services.search.api.source_option import source_patterns
from services.search.api.templates import _check_priority
from services.search.catalog.cluster_settings import SETTINGS_MAX, stored_settings, update_settings
from services.search.catalog.model import Catalog
from services.search.errors import SearchError
from services.search.mapping.settings import flatten_settings
from services.search.options import PATTERN_LENGTH_MAX, Options, find_text, glob_matches
from services.search.plan import Aggregation
from services.search.result_size import NODE_BYTES_MAX, NodeMemory
from services.search.work_budget import ThreadRequired, WorkBudget


def test_patterns_with_runs_of_stars_match_as_in_fnmatch():
    generator = random.Random(1)
    for _ in range(5000):
        pattern = "".join(generator.choices("ab***", k=generator.randrange(12)))
        name = "".join(generator.choices("ab", k=generator.randrange(5)))
        assert glob_matches(pattern, name) == fnmatchcase(name, pattern)


def test_a_long_text_is_found_as_by_str_find():
    generator = random.Random(1)
    for _ in range(2000):
        text, part = ("".join(generator.choices(" a", (300, 1), k=generator.randrange(250, 400))) for _ in range(2))
        start = generator.randrange(20)
        assert find_text(text, part, start) == text.find(part, start)


def test_the_names_of_settings_are_limited():
    with pytest.raises(SearchError, match="names of the settings"):
        flatten_settings({"a" * 1_000_000: dict.fromkeys(map(str, range(100)), 1)})
    with pytest.raises(SearchError, match="longer than 256"):
        update_settings(Catalog(), {"persistent": {"*" * 5000: None}})


def test_long_patterns_of_other_templates_count_as_work():
    stored = {"other": {"priority": 0, "index_patterns": ["b" + "*" * 100_000]}}
    with pytest.raises(SearchError, match="too many patterns"):
        _check_priority("new", {"priority": 0, "index_patterns": ["a*"] * 10_000}, stored)


def test_only_a_small_response_is_indented():
    def is_indented(value):
        return b"\n" in _response(200, value, {"pretty": ""}, NodeMemory(budget)).body

    budget = ResponseBudget()
    assert is_indented(["x"] * 20_000)
    assert not is_indented(["x" * PRETTY_BYTES_MAX])
    assert not is_indented(reduce(lambda inner, _: [inner], range(90), [0] * 100_000))
    budget.held = NODE_BYTES_MAX
    assert (is_indented(["x"]), is_indented(["x"] * 20_000)) == (True, False)


def test_a_long_pattern_is_rejected():
    assert source_patterns("*" * PATTERN_LENGTH_MAX)[0]
    with pytest.raises(SearchError, match="pattern is longer"):
        source_patterns("*" * (PATTERN_LENGTH_MAX + 1))


def test_a_pattern_resets_the_most_settings():
    catalog = Catalog()
    update_settings(catalog, {"persistent": {f"logger.n{at}": "INFO" for at in range(SETTINGS_MAX)}})
    with pytest.raises(SearchError, match="too many settings"):
        update_settings(catalog, {"persistent": {"logger.other": "INFO"}})
    update_settings(catalog, {"persistent": {"logger.*": None}})
    assert not stored_settings(catalog, "persistent")


async def test_a_long_key_is_filtered_in_steps():
    body = b'{"%b":{"a":1,"b":2},"c":3}' % (key := b"x" * 100_000)
    other = asyncio.create_task(asyncio.sleep(0))
    assert await ResponseFilter("x*.a,*y*,*z*,c").apply(body) == b'{"%b":{"a":1},"c":3}' % key
    assert other.done()


def test_empty_patterns_of_a_template_count_as_work():
    def check(patterns):
        stored = {"other": {"priority": 0, "index_patterns": ["b"] * 4000}}
        _check_priority("new", {"priority": 0, "index_patterns": [""] * patterns}, stored)

    with pytest.raises(SearchError, match="too many patterns"):
        check(2000)
    with pytest.raises(ThreadRequired):
        WorkBudget(asyncio.Lock()).run_inline(lambda: check(100))


async def test_large_definitions_are_encoded_in_steps_up_to_a_limit(monkeypatch):
    monkeypatch.setattr(indexes, "DEFINITIONS_BYTES_MAX", 250_000)
    other = asyncio.create_task(asyncio.sleep(0))
    assert [
        *await indexes.encode_definitions(
            Call(Caller(), Options("", {}), b"", float, 0.0), ((name, "x" * 100_000) for name in "ab")
        )
    ] == ["a", "b"]
    assert other.done()
    with pytest.raises(SearchError, match="definitions exceed"):
        await indexes.encode_definitions(
            Call(Caller(), Options("", {}), b"", float, 0.0), ((name, "x" * 100_000) for name in "abc")
        )


@pytest.mark.parametrize(
    ("outer", "inner", "may_grow"),
    [("range", None, False), ("terms", "avg", False), ("range", "avg", True), ("terms", "filters", True)],
)
def test_nested_ranges_and_filters_are_merged_in_a_thread(outer, inner, may_grow):
    children = [Aggregation("b", inner)] if inner else []
    assert may_grow_in_merge([Aggregation("a", outer, children=children)]) is may_grow
