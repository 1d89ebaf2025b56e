"""Costly steps leave the event loop and take limited time, and a search of many indexes shares equal plans."""

import asyncio
import json
import threading
import tracemalloc
from functools import partial
from itertools import count
from types import SimpleNamespace

import msgspec
import pytest

from services.search.catalog.model import Target
from services.search.coordinator.compilation import compile_cursors, is_same_plan
from services.search.coordinator.cursors import SearchScope
from services.search.engine import query as q
from services.search.engine.deadline import check_deadline, run_with_deadline, run_within
from services.search.errors import SearchError
from services.search.mapping.documents import validate_document, values_at
from services.search.mapping.mapping import Mapping
from services.search.peers import encode_message
from services.search.plan import Page, Plan
from services.search.work_budget import ThreadRequired, WorkBudget, WorkThreads


def compile_on(mappings, body, scope=None):
    indexes = [
        SimpleNamespace(name=str(number), aliases={}, shard_keys=[b"0"], primary_term=1)
        for number in range(len(mappings))
    ]
    targets = [Target(index, None) for index in indexes]
    return compile_cursors(targets, mappings, body, scope or SearchScope())


def plans(*types):
    mappings = [Mapping({}, {"properties": {"n": {"type": name}}}) for name in types]
    search = compile_on(mappings, {"query": {"terms": {"n": [1, 2]}}})
    return [cursor.plan for cursor in search.cursors]


def budget_with_clock(step_s):
    """Returns a budget whose clock advances by `step_s` whenever it is read."""
    return WorkBudget(WorkThreads(), count(0, step_s).__next__)


def doubled(value, times):
    """Returns a plan that uses one clause 2 ** `times` times."""
    query = q.Terms("k", [*range(100), value])
    for _ in range(times):
        query = q.Bool(must=(query, query))
    return Plan("a", query, Page())


@pytest.mark.parametrize("times", [0, 12])
def test_small_and_large_plans_are_encoded_completely(times):
    plan = doubled("a", times)
    assert encode_message(plan) == msgspec.msgpack.encode(plan)


def test_encoding_a_plan_takes_memory_in_proportion_to_its_size():
    plan = doubled("a", 10)
    tracemalloc.start()
    try:
        encoded = encode_message(plan)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10 * len(encoded)


def test_encoding_a_shared_clause_takes_limited_memory():
    plan = doubled("a", 20)
    tracemalloc.start()
    try:
        with pytest.raises(SearchError, match="shorten the query"):
            encode_message(plan)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 20 << 20


def test_plans_are_compared_in_limited_time():
    assert is_same_plan(doubled("a", 10), doubled("a", 10))
    assert not is_same_plan(doubled("a", 10), doubled("b", 10))
    assert not is_same_plan(doubled("a", 60), doubled("b", 60))


def test_only_equal_queries_are_shared():
    first, second, third = plans("long", "long", "double")
    assert (first.index, second.index, third.index) == ("0", "1", "2")
    assert first.query is second.query
    assert third.query != first.query


def test_compilation_ends_at_the_time_limit():
    with pytest.raises(SearchError, match="time limit"):
        run_within(count().__next__, 5, lambda: plans(*["long"] * 10))


def compile_on_many_fields(query, *, is_deletion):
    mapping = Mapping({}, {"properties": {f"t{number}": {"type": "keyword"} for number in range(900)}})
    return compile_on([mapping], {"query": query}, SearchScope(is_write=is_deletion, is_exact=is_deletion))


@pytest.mark.parametrize("is_deletion", [False, True])
def test_many_field_patterns_leave_the_event_loop_and_end_at_the_time_limit(is_deletion):
    query = {"multi_match": {"query": "a", "fields": [f"*x{number}" for number in range(30)]}}
    step = partial(compile_on_many_fields, query, is_deletion=is_deletion)
    with pytest.raises(ThreadRequired):
        budget_with_clock(0.01).run_inline(step)
    with pytest.raises(SearchError, match="time limit"):
        run_within(count().__next__, 5, step)


def test_a_deletion_resolves_its_default_fields_once(monkeypatch):
    patterns = []
    matching = Mapping.matching

    def record(mapping, pattern):
        patterns.append(pattern)
        return matching(mapping, pattern)

    monkeypatch.setattr(Mapping, "matching", record)
    compile_on_many_fields({"query_string": {"query": " OR ".join("a" * 100), "fields": ["*t899"]}}, is_deletion=True)
    assert 0 < patterns.count("*t899") <= 3


def test_only_a_slow_step_leaves_the_event_loop():
    mapping = Mapping({}, {"properties": {f"d{number}": {"type": "date"} for number in range(100)}})
    for step in (
        partial(compile_on, [mapping], {"query": {"query_string": {"query": "2020"}}}),
        partial(validate_document, mapping, json.dumps({"d0": [2020] * 100}).encode()),
    ):
        budget_with_clock(0).run_inline(step)
        with pytest.raises(ThreadRequired):
            budget_with_clock(0.001).run_inline(step)


def test_the_steps_of_a_request_share_their_time_on_the_event_loop():
    budget = budget_with_clock(0.01)
    budget.run_inline(check_deadline)
    with pytest.raises(ThreadRequired):
        [budget.run_inline(check_deadline) for _ in range(10)]


async def test_a_cancelled_step_holds_the_lock_until_its_thread_ends():
    lock = asyncio.Semaphore(1)
    may_end = threading.Event()
    request = asyncio.create_task(WorkBudget(lock, count().__next__).run_in_thread(partial(may_end.wait, 60)))
    await asyncio.sleep(0)
    request.cancel()
    await asyncio.wait([request])
    was_locked = lock.locked()
    may_end.set()
    assert (was_locked, await WorkBudget(lock, count().__next__).run_in_thread(may_end.is_set)) == (True, True)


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
