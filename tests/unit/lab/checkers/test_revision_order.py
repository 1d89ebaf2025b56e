"""Tests that the witness check is sound: it accepts the histories of a correct store and never an invalid one."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from time import monotonic

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lab.checkers.check import check_history
from lab.checkers.history import History, Json, Key
from lab.checkers.kv import kv_subhistories
from lab.checkers.linearizability import SearchBudget, linearize
from lab.checkers.revision_order import is_linearizable_by_revision, observed_revisions
from lab.checkers.verdict import CheckLimits
from tests.correct_objects import VersionedStore, make_history

Row = tuple[int, str, str, Json, Key]
Made = Callable[[Sequence[Row]], History]


def completed_rows(process: int, f: str, asked: Json, told: Json, key: Key = "a") -> list[Row]:
    return [(process, "invoke", f, asked, key), (process, "ok", f, told, key)]


def indeterminate_rows(process: int, f: str, asked: Json, key: Key = "a") -> list[Row]:
    return [(process, "invoke", f, asked, key), (process, "info", f, None, key)]


def put(value: int, revision: int, key: Key = "a") -> list[Row]:
    return completed_rows(0, "put", value, {"revision": revision}, key)


def get(value: Json, mod: int, revision: int, key: Key = "a") -> list[Row]:
    told: dict[str, Json] = {"value": value, "revision": revision}
    if mod:
        told["mod_revision"] = mod
    return completed_rows(1, "get", None, told, key)


def watch(*events: Json) -> list[Row]:
    return [(9, "invoke", "watch", {"from": 1}, None), (9, "info", "watch", {"events": [*events]}, None)]


def event(value: Json, revision: int, key: str = "a") -> Json:
    return {"type": "delete" if value is None else "put", "key": key, "value": value, "revision": revision}


def has_witness(history: History) -> bool:
    seen = observed_revisions(history)
    return all(is_linearizable_by_revision(problem, seen) for problem in kv_subhistories(history))


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        pytest.param([*put(1, 2), *get(1, 2, 2)], True, id="sequential"),
        pytest.param([*put(1, 2), *put(2, 4, "b"), *get(1, 2, 4)], True, id="others write, too"),
        pytest.param([*put(1, 2), *put(2, 3), *get(1, 2, 2)], False, id="stale"),
        pytest.param([*indeterminate_rows(5, "put", 7), *get(7, 4, 4)], True, id="a lost put that was read"),
        pytest.param([*get(7, 4, 4), *indeterminate_rows(5, "put", 7)], False, id="read before it was asked for"),
        pytest.param(
            [*put(1, 2), *indeterminate_rows(5, "put", 7), *get(1, 2, 2)], True, id="an unobserved indeterminate put"
        ),
        pytest.param(
            [*put(1, 2), *indeterminate_rows(5, "delete", None), *get(None, 0, 3)], False, id="a lost delete unseen"
        ),
        pytest.param(
            [*put(1, 2), *indeterminate_rows(5, "delete", None), *get(None, 0, 3), *watch(event(None, 3))],
            True,
            id="a lost delete that was watched",
        ),
        pytest.param([*completed_rows(0, "get", None, None)], False, id="no revision is reported"),
        pytest.param(
            [*put(1, 2), *completed_rows(1, "delete", None, {"deleted": 0, "revision": 3})], False, id="not there"
        ),
    ],
)
def test_revision_order_is_tried_as_witness(made: Made, rows: list[Row], expected: bool) -> None:
    assert has_witness(made(rows)) is expected


def test_each_indeterminate_delete_matches_one_revision(made: Made) -> None:
    rows = [*indeterminate_rows(5, "delete", None), *indeterminate_rows(6, "delete", None)]
    rows = [*put(1, 2), *rows, *put(2, 4), *watch(event(None, 3), event(None, 5))]
    assert sorted(observed_revisions(made(rows)).values()) == [3, 5]
    rows = [*put(1, 2), *indeterminate_rows(5, "delete", None), *watch(event(None, 3), event(None, 5))]
    assert sorted(observed_revisions(made(rows)).values()) == [3]


@settings(max_examples=150, deadline=None)
@given(st.integers(0, 2**32), st.sampled_from([0.0, 0.1, 0.3]))
def test_search_accepts_every_witnessed_history(seed: int, lost_part: float) -> None:
    """The search never rejects a history that the witness check accepts."""
    history = make_history(VersionedStore(), Random(seed), operations=24, lost=lost_part)
    source = Random(seed)
    operations = list(history.operations)
    if source.random() < 0.5:
        # Swap the responses of two gets.
        gets = [place for place, each in enumerate(operations) if each.f == "get" and each.outcome == "ok"]
        if len(gets) > 1:
            one, other = source.sample(gets, 2)
            first = operations[one]
            second = operations[other]
            operations[one] = replace(first, output=second.output)
            operations[other] = replace(second, output=first.output)
    history = History(tuple(operations))
    seen = observed_revisions(history)
    for problem in kv_subhistories(history):
        if is_linearizable_by_revision(problem, seen):
            assert linearize(problem, SearchBudget(CheckLimits(seconds_max=5), monotonic)).answer != "no"


def test_one_history_is_checked_as_kv_and_watch(made: Made) -> None:
    history = made([*put(1, 2), *get(1, 2, 2), *watch(event(1, 2))])
    assert check_history("kv", history).answer == "yes"
    assert check_history("kv", history).steps == 0
    assert check_history("watch", history).answer == "yes"
