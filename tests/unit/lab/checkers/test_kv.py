from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import combinations, permutations
from random import Random
from typing import cast

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from lab.checkers.check import check_history
from lab.checkers.history import Event, EventType, History, Json, Key, Operation, pair_events
from lab.checkers.kv import kv_subhistories
from lab.checkers.model_interface import ModelMismatch
from tests.correct_objects import VersionedStore, make_history

Made = Callable[[Sequence[tuple[int, str, str, Json, Key]]], History]


def completed_rows(
    process: int, f: str, asked: Json, told: Json, key: Key = "k"
) -> list[tuple[int, str, str, Json, Key]]:
    return [(process, "invoke", f, asked, key), (process, "ok", f, told, key)]


# Brute-force oracle for values and versions


def store_allows(order: Iterable[Operation]) -> bool:
    value: Json = None
    version = 0
    for operation in order:
        told = cast("dict[str, Json]", operation.output or {})
        if operation.f == "get":
            if operation.output is None:
                if value is not None:
                    return False
            elif (told["value"], told["version"]) != (value, version):
                return False
        elif operation.f == "put":
            value = operation.input
            version = version + 1
        elif operation.f == "delete":
            if operation.outcome == "ok" and told["deleted"] != int(value is not None):
                return False
            value = None
            version = 0
        else:
            old, new = cast("list[Json]", operation.input)
            if operation.outcome == "ok" and told["succeeded"] != (value == old):
                return False
            if value == old:
                value = new
                version = version + 1
    return True


def has_linearization(operations: Sequence[Operation]) -> bool:
    answered = [each for each in operations if each.outcome == "ok"]
    pending = [each for each in operations if each.outcome == "info" and each.f != "get"]
    for size in range(len(pending) + 1):
        for chosen in combinations(pending, size):
            for order in permutations([*answered, *chosen]):
                late = any(b.completed < a.invoked for i, a in enumerate(order) for b in order[i + 1 :])
                if not late and store_allows(order):
                    return True
    return False


@st.composite
def small_histories(draw: st.DrawFn) -> History:
    events: list[Event] = []
    busy: dict[int, tuple[str, Json]] = {}
    value = st.integers(1, 2)
    begun = 0
    while True:
        process = draw(st.integers(0, 2))
        line = len(events) + 1
        if process not in busy:
            if begun == 5 or (begun and draw(st.integers(0, 9)) == 0):
                break
            begun += 1
            f = draw(st.sampled_from(["get", "get", "put", "delete", "cas"]))
            asked: Json = None
            if f == "put":
                asked = draw(value)
            elif f == "cas":
                asked = [draw(st.none() | value), draw(value)]
            busy[process] = (f, asked)
            events.append(Event(line, process, "invoke", f, "k", asked, line))
        else:
            f, asked = busy.pop(process)
            kind: EventType = draw(st.sampled_from(["ok", "ok", "ok", "info", "fail"]))
            told: Json = {}
            if f == "get":
                seen: Json = {"value": draw(value), "version": draw(st.integers(1, 2))}
                told = draw(st.sampled_from([None, seen]))
            elif f == "delete":
                told = {"deleted": draw(st.integers(0, 1))}
            elif f == "cas":
                told = {"succeeded": draw(st.booleans())}
            events.append(Event(line, process, kind, f, "k", told if kind == "ok" else None, line))
    return pair_events(events)


@settings(max_examples=250, deadline=None)
@given(small_histories())
def test_checker_agrees_with_brute_force(history: History) -> None:
    answered = any(each.outcome == "ok" for each in history.operations)
    expected = ("yes" if has_linearization(history.operations) else "no") if answered else "unknown"
    assert check_history("kv", history).answer == expected


def test_no_op_put_may_linearize_later(made: Made) -> None:
    """The second put is a no-op at its earliest position, but it must be ordered between the two cas operations."""
    history = made(
        [
            *completed_rows(0, "put", 2, {}),
            (0, "invoke", "put", 2, "k"),
            *completed_rows(1, "cas", [2, 1], {"succeeded": True}),
            (0, "ok", "put", {}, "k"),
            *completed_rows(1, "cas", [2, 1], {"succeeded": True}),
        ]
    )
    assert check_history("kv", history).answer == "yes"


# Histories of a correct store, and with one altered response


@settings(max_examples=60, deadline=None)
@given(st.integers(0, 2**32), st.integers(1, 6), st.booleans())
def test_a_correct_store_passes(seed: int, processes: int, with_txn: bool) -> None:
    history = make_history(VersionedStore(with_txn=with_txn), Random(seed), operations=50, processes=processes)
    assert check_history("kv", history).answer == "yes"


def operations_with_output(history: History, f: str, field: str) -> list[Operation]:
    answered = [each for each in history.operations if each.f == f and each.outcome == "ok"]
    return [each for each in answered if isinstance(each.output, dict) and each.output.get(field) is not None]


def with_altered_output(history: History, operation: Operation, **fields: Json) -> History:
    changed = replace(operation, output=cast("dict[str, Json]", operation.output) | fields)
    return History(tuple(changed if each is operation else each for each in history.operations))


@settings(max_examples=40, deadline=None)
@given(
    st.integers(0, 2**32),
    st.sampled_from([("value", 10**6), ("version", 10**6), ("mod_revision", 10**6), ("create_revision", 10**6)]),
)
def test_get_with_fabricated_field_fails(seed: int, wrong: tuple[str, int]) -> None:
    history = make_history(VersionedStore(), Random(seed), operations=50)
    gets = operations_with_output(history, "get", "value")
    assume(gets)
    verdict = check_history("kv", with_altered_output(history, Random(seed).choice(gets), **{wrong[0]: wrong[1]}))
    assert verdict.answer == "no"


@settings(max_examples=40, deadline=None)
@given(st.integers(0, 2**32))
def test_duplicate_revision_fails(seed: int) -> None:
    history = make_history(VersionedStore(), Random(seed), operations=50)
    puts = operations_with_output(history, "put", "revision")
    assume(len(puts) >= 2)
    one, other = Random(seed).sample(puts, 2)
    verdict = check_history(
        "kv", with_altered_output(history, one, revision=cast("dict[str, Json]", other.output)["revision"])
    )
    assert verdict.answer == "no"
    assert any(anomaly.name == "revision-given-twice" for anomaly in verdict.anomalies)


@settings(max_examples=40, deadline=None)
@given(st.integers(0, 2**32))
def test_lost_acknowledged_put_fails(seed: int) -> None:
    """A get that directly follows a put is altered to report the key as missing."""
    history = make_history(
        VersionedStore(keys=1, with_txn=False), Random(seed), operations=50, processes=1, lost=0, failed=0
    )
    pairs = [
        (put, get)
        for put, get in zip(history.operations, history.operations[1:], strict=False)
        if (put.f, get.f) == ("put", "get")
    ]
    assume(pairs)
    _, get = Random(seed).choice(pairs)
    gone = replace(get, output=None)
    verdict = check_history("kv", History(tuple(gone if each is get else each for each in history.operations)))
    assert verdict.answer == "no"
    assert len(verdict.anomalies[0].operations) <= len(history) - 1


# Explicit histories


def test_transaction_keys_share_one_sub_history(made: Made) -> None:
    txn: Json = {"compare": [["a", "value", "=", 1]], "then": [["put", "b", 2]], "else": []}
    rows = [
        *completed_rows(0, "put", 1, {}, "a"),
        *completed_rows(0, "put", 1, {}, "c"),
        *completed_rows(0, "txn", txn, {"succeeded": True}, None),
    ]
    assert sorted(problem.name for problem in kv_subhistories(made(rows))) == ['key "c"', 'keys "a", "b"']


def test_a_torn_transaction_is_found(made: Made) -> None:
    txn: Json = {"then": [["put", "a", 1], ["put", "b", 1]]}
    both: Json = {"then": [["get", "a"], ["get", "b"]]}
    torn: Json = {"succeeded": True, "results": [{"value": 1}, None]}
    rows: list[tuple[int, str, str, Json, Key]] = [
        (0, "invoke", "txn", txn, None),
        *completed_rows(1, "txn", both, torn, None),
        (0, "ok", "txn", {"succeeded": True}, None),
    ]
    verdict = check_history("kv", made(rows))
    assert verdict.answer == "no"
    assert 'get "b" absent' in verdict.anomalies[0].text


def test_a_transaction_sees_its_own_put_at_its_own_revision(made: Made) -> None:
    txn: Json = {"then": [["put", "a", 1], ["get", "a"]]}
    told: Json = {
        "succeeded": True,
        "revision": 7,
        "results": [None, {"value": 1, "mod_revision": 7, "create_revision": 7}],
    }
    assert check_history("kv", made(completed_rows(0, "txn", txn, told, None))).answer == "yes"
    wrong: Json = {"succeeded": True, "revision": 7, "results": [None, {"value": 1, "mod_revision": 6}]}
    assert check_history("kv", made(completed_rows(0, "txn", txn, wrong, None))).answer == "no"


@pytest.mark.parametrize(("seen", "answer"), [(5, "yes"), (2, "no"), (3, "no")])
def test_unobserved_revision_has_lower_bound(made: Made, seen: int, answer: str) -> None:
    """An indeterminate put follows revision 3, and a later get reports its revision."""
    rows = [
        *completed_rows(0, "put", 1, {"revision": 3}),
        (0, "invoke", "put", 2, "k"),
        (0, "info", "put", None, "k"),
        *completed_rows(1, "get", None, {"value": 2, "mod_revision": seen}),
    ]
    assert check_history("kv", made(rows)).answer == answer


@pytest.mark.parametrize("taken", [1, 2])
def test_indeterminate_transaction_may_take_either_branch(made: Made, taken: int) -> None:
    """The comparison depends on an unobserved revision, so either branch is possible."""
    txn: Json = {"compare": [["k", "mod_revision", "=", 9]], "then": [["put", "k", 1]], "else": [["put", "k", 2]]}
    rows: list[tuple[int, str, str, Json, Key]] = [
        (0, "invoke", "put", 0, "k"),
        (0, "info", "put", None, "k"),
        (0, "invoke", "txn", txn, None),
        (0, "info", "txn", None, None),
        *completed_rows(1, "get", None, {"value": taken}),
    ]
    assert check_history("kv", made(rows)).answer == "yes"


def test_comparing_the_value_of_an_absent_key_is_false_as_in_etcd(made: Made) -> None:
    txn: Json = {"compare": [["k", "value", "!=", 1]], "then": [["put", "k", 2]], "else": []}
    assert check_history("kv", made(completed_rows(0, "txn", txn, {"succeeded": False}, None))).answer == "yes"
    assert check_history("kv", made(completed_rows(0, "txn", txn, {"succeeded": True}, None))).answer == "no"


def test_minimal_stale_read_counterexample_ignores_versions(made: Made) -> None:
    """Eleven puts increment the version, but the stale value alone proves the violation."""
    rows = [row for n in range(1, 12) for row in completed_rows(0, "put", n, {"revision": n})]
    stale: Json = {"value": 3, "version": 3, "mod_revision": 3, "create_revision": 1, "revision": 3}
    verdict = check_history("kv", made([*rows, *completed_rows(1, "get", None, stale)]))
    assert verdict.answer == "no"
    assert {anomaly.name for anomaly in verdict.anomalies} == {"not-linearizable", "revision-went-back"}
    part = next(anomaly for anomaly in verdict.anomalies if anomaly.name == "not-linearizable")
    assert [operation.f for operation in part.operations] == ["put", "put", "get"]


@pytest.mark.parametrize(
    ("f", "asked", "told"),
    [
        ("put", None, {}),
        ("put", 1, {"revision": "x"}),
        ("cas", [1], {"succeeded": True}),
        ("cas", [1, 2], {}),
        ("get", None, 7),
        ("increment", 1, {}),
        ("txn", {"compare": [["k", "value", "<", 1]]}, {"succeeded": True}),
        ("txn", {"compare": [["k", "lease", "=", 1]]}, {"succeeded": True}),
        ("txn", {"compare": [["k", "version", "="]]}, {"succeeded": True}),
        ("txn", {"compare": [["k", "version", "=", "x"]]}, {"succeeded": True}),
        ("txn", {"then": [["pop", "k"]]}, {"succeeded": True}),
        ("txn", {"then": [["get", [1]]]}, {"succeeded": True}),
        ("txn", {"then": [["get", "k"]]}, {"succeeded": True, "results": [None, None]}),
        ("txn", {"then": [["get", "k"]] * 129}, {"succeeded": True}),
        ("txn", {"then": 1}, {"succeeded": True}),
        ("txn", [], {"succeeded": True}),
    ],
)
def test_malformed_operation_error_names_lines(made: Made, f: str, asked: Json, told: Json) -> None:
    with pytest.raises(ModelMismatch, match=r"^lines 1-2: "):
        check_history("kv", made(completed_rows(0, f, asked, told)))
