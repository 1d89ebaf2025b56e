"""Costly steps leave the event loop and take limited time, and a search of many indexes shares equal plans."""

import asyncio
import json
import threading
from functools import partial
from itertools import count
from types import SimpleNamespace

import msgspec
import pytest

from services.search.coordinator.cursors import SearchScope, compile_cursors
from services.search.coordinator.plan_size import expanded_size, is_same_plan
from services.search.engine import query as q
from services.search.engine.deadline import run_with_deadline
from services.search.errors import SearchError
from services.search.mapping.documents import UnmappedFields, validate_document, values_at
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search
from services.search.work_budget import ThreadRequired, WorkBudget, charge_inline


def plans(*types):
    targets = [
        (SimpleNamespace(name=str(at), aliases={}, shard_keys=[b"0"], primary_term=1), None) for at in range(len(types))
    ]
    mappings = [Mapping({}, {"properties": {"n": {"type": each}}}) for each in types]
    body = {"query": {"terms": {"n": [1, 2]}}}
    search = compile_cursors(targets, mappings, body, SearchScope(), 0, now_s=count().__next__, timeout_s=10)
    return [each.plan for each in search.cursors]


def test_a_shared_clause_counts_for_each_use():
    targets = [(SimpleNamespace(name="a", aliases={}, shard_keys=[b"0"], primary_term=1), None)]
    mappings = [Mapping({}, {"properties": {"k": {"type": "keyword"}}})]
    query = {"terms": {"k": [f"{number:01000}" for number in range(1000)]}}
    for number in range(10):
        query = {"bool": {"filter": query, "_name": str(number)}}

    def compile_with(inner_hits):
        body = {"query": query, "collapse": {"field": "k", "inner_hits": [{"name": str(n)} for n in range(inner_hits)]}}
        return compile_cursors(targets, mappings, body, SearchScope(), 0, now_s=int, timeout_s=5, is_large=True).plan

    assert expanded_size(plan := compile_with(1)) == pytest.approx(len(msgspec.msgpack.encode(plan)), rel=0.01)
    with pytest.raises(SearchError, match="counted once for each use"):
        compile_with(32)


def test_a_shared_clause_is_compared_once():
    def doubled(value):
        query = q.Terms("k", [*range(100), value])
        for _ in range(60):
            query = q.Bool(must=(query, query))
        return query

    assert (is_same_plan(doubled("a"), doubled("a")), is_same_plan(doubled("a"), doubled("b"))) == (True, False)


def test_only_equal_queries_are_shared():
    first, second, third = plans("long", "long", "double")
    assert (first.index, second.index, third.index) == ("0", "1", "2")
    assert first.query is second.query
    assert third.query != first.query


def test_compilation_ends_at_the_time_limit():
    with pytest.raises(SearchError, match="time limit"):
        plans(*["long"] * 10)


def compile_on_many_fields(query, *, is_deletion, now_s=lambda: 0):
    targets = [(SimpleNamespace(name="a", aliases={}, shard_keys=[b"0"], primary_term=1), None)]
    mapping = Mapping({}, {"properties": {f"t{number}": {"type": "keyword"} for number in range(900)}})
    scope = SearchScope(is_write=is_deletion, is_exact=is_deletion)
    return compile_cursors(targets, [mapping], {"query": query}, scope, 0, now_s=now_s, timeout_s=5)


@pytest.mark.parametrize("is_deletion", [False, True])
def test_many_field_patterns_leave_the_event_loop_and_end_at_the_time_limit(is_deletion):
    query = {"multi_match": {"query": "a", "fields": [f"*x{number}" for number in range(30)]}}
    with pytest.raises(ThreadRequired):
        WorkBudget(asyncio.Lock()).run_inline(lambda: compile_on_many_fields(query, is_deletion=is_deletion))
    with pytest.raises(SearchError, match="time limit"):
        compile_on_many_fields(query, is_deletion=is_deletion, now_s=count().__next__)


def test_a_long_pattern_leaves_the_event_loop():
    query = {"exists": {"field": "*" * 3000 + "x"}}
    with pytest.raises(ThreadRequired):
        WorkBudget(asyncio.Lock()).run_inline(lambda: compile_on_many_fields(query, is_deletion=True))


def test_a_deletion_resolves_its_default_fields_once(monkeypatch):
    patterns = []
    matching = Mapping.matching
    monkeypatch.setattr(Mapping, "matching", lambda self, pattern: patterns.append(pattern) or matching(self, pattern))
    compile_on_many_fields({"query_string": {"query": " OR ".join("a" * 100), "fields": ["*t899"]}}, is_deletion=True)
    assert 0 < patterns.count("*t899") <= 3


COSTLY_PATTERN = "(a?b?c?d?){290}z"


def test_a_costly_pattern_of_an_analyzer_leaves_the_event_loop():
    analysis = {
        "filter": {"f": {"type": "pattern_capture", "patterns": [COSTLY_PATTERN]}},
        "analyzer": {"x": {"tokenizer": "keyword", "filter": ["f"]}},
    }
    mapping = Mapping({"analysis": analysis}, {"properties": {"t": {"type": "text", "analyzer": "x"}}})

    def compile_inline(text):
        WorkBudget(asyncio.Lock()).run_inline(
            lambda: compile_search("a", mapping, {"query": {"match": {"t": text}}}, 0)
        )

    compile_inline("abcd")
    with pytest.raises(ThreadRequired):
        compile_inline("abcd" * 100)


@pytest.mark.parametrize(
    "templates",
    [
        [{"match_pattern": "regex", "match": COSTLY_PATTERN}],
        [{"match": ["x*"] * 200}],
        [{"match_mapping_type": "string"}] * 100,
    ],
    ids=["regular expression", "patterns", "templates"],
)
def test_costly_dynamic_templates_leave_the_event_loop(templates):
    mapping = Mapping({}, {"dynamic_templates": [{"x": each | {"mapping": {}}} for each in templates]})

    def validate_inline(fields):
        source = json.dumps({f"field{number}": 1 for number in range(fields)}).encode()
        WorkBudget(asyncio.Lock()).run_inline(lambda: validate_document(mapping, source, may_extend=False))

    with pytest.raises(UnmappedFields):
        validate_inline(1)
    with pytest.raises(ThreadRequired):
        validate_inline(100)


def test_dynamic_date_formats_and_source_patterns_leave_the_event_loop():
    source = json.dumps({f"field{number}": "x" for number in range(100)}).encode()
    dates = Mapping({}, {"dynamic_date_formats": ["||".join(["yyyy-MM-dd"] * 16)] * 16})
    with pytest.raises(ThreadRequired):
        WorkBudget(asyncio.Lock()).run_inline(lambda: validate_document(dates, source, may_extend=False))
    filtered = Mapping({}, {"_source": {"excludes": ["*" * 2000 + "x"]}})
    with pytest.raises(ThreadRequired):
        WorkBudget(asyncio.Lock()).run_inline(lambda: filtered.visible_source(source))


def test_a_large_alias_filter_leaves_the_event_loop():
    alias_filter = {"bool": {"should": [{"range": {"d": {"gte": "now" + "/d" * 100}}}] * 50}}
    targets = [(SimpleNamespace(name="a", aliases={}, shard_keys=[b"0"], primary_term=1), alias_filter)]
    step = partial(compile_cursors, targets, [Mapping({}, {})], {}, SearchScope(), 0, now_s=int, timeout_s=5)
    with pytest.raises(ThreadRequired):
        WorkBudget(asyncio.Lock()).run_inline(step)


@pytest.mark.parametrize(
    "options",
    [
        {"copy_to": [f"target{number}" for number in range(500)]},
        {"fields": {f"field{number}": {"type": "long"} for number in range(500)}},
        {"fields": {name: {"type": "date", "format": "||".join(["yyyy"] * 30)} for name in "abcdefghijklmnop"}},
    ],
    ids=["copies", "multi-fields", "formats"],
)
def test_only_small_sources_are_parsed_on_the_event_loop_if_a_value_has_many_conversions(options):
    assert Mapping({}, {"properties": {"a": {"type": "long"}}}).inline_bytes_max == 16 << 10
    assert Mapping({}, {"dynamic": False, "properties": {"a": {"type": "long", **options}}}).inline_bytes_max < 500


def test_a_slow_step_leaves_the_event_loop_even_if_it_charges_nothing():
    mapping = Mapping({}, {"properties": {f"d{number}": {"type": "date"} for number in range(100)}})
    targets = [(SimpleNamespace(name="a", aliases={}, shard_keys=[b"0"], primary_term=1), None)]
    body = {"query": {"query_string": {"query": "2020"}}}
    for step in (
        partial(compile_cursors, targets, [mapping], body, SearchScope(), 0, now_s=int, timeout_s=5),
        partial(validate_document, mapping, json.dumps({"d0": [2020] * 100}).encode()),
    ):
        WorkBudget(asyncio.Lock()).run_inline(step)
        with pytest.raises(ThreadRequired):
            WorkBudget(asyncio.Lock(), count(0, 0.001).__next__).run_inline(step)


def test_the_steps_of_a_request_share_their_time_on_the_event_loop():
    budget = WorkBudget(asyncio.Lock(), count(0, 0.01).__next__)
    budget.run_inline(charge_inline)
    with pytest.raises(ThreadRequired):
        [budget.run_inline(charge_inline) for _ in range(10)]


async def test_a_cancelled_step_holds_the_lock_until_its_thread_ends():
    lock = asyncio.Lock()
    may_end = threading.Event()
    request = asyncio.create_task(WorkBudget(lock).run_in_thread(partial(may_end.wait, 60)))
    await asyncio.sleep(0)
    request.cancel()
    await asyncio.wait([request])
    was_locked = lock.locked()
    may_end.set()
    assert (was_locked, await WorkBudget(lock).run_in_thread(may_end.is_set)) == (True, True)


def test_the_values_at_a_path_need_no_copy_of_it():
    class Path(str):
        __slots__ = ()

        def __getitem__(self, part):
            piece = super().__getitem__(part)
            assert len(piece) <= 256
            return piece

    wide = {str(number): number for number in range(300)}
    source = {"o": [{}, wide, {"x" * 1000: [1, {"y": 2}]}], "o." + "x" * 1000: 3, "w": wide}
    assert values_at(source, Path("o." + "x" * 1000)) == [1, 3]
    assert values_at(source, Path("w.7")) == [7]
    with pytest.raises(ZeroDivisionError):
        run_with_deadline(lambda: 1 / 0, partial(values_at, source, "w"))
