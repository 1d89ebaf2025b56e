"""The work of an expression does not grow with the product of its length and the item's size."""

import tracemalloc

import pytest

from services.documents.expressions import evaluation
from services.documents.expressions.binding import Bindings
from services.documents.model import values
from services.documents.model.errors import RequestError
from services.documents.model.values import ITEM_BYTES_MAX, Normalizer

NULL = {"NULL": True}
LENGTH = 10_000
LARGE = {"L": [NULL] * LENGTH}
ITEM = {"l": LARGE, "nest": {"L": [LARGE]}, "e": {"L": []}, "t": {"S": "x" * LENGTH}, "ss": {"SS": ["x"]}}


def update(text, item=ITEM):
    return evaluation.apply_update(Bindings(None, None, Normalizer()).update(text), item)


def matches(text, item=ITEM):
    return evaluation.matches(Bindings(None, None, Normalizer()).condition("ConditionExpression", text), item)


@pytest.mark.parametrize(
    "assignments",
    [
        ",".join(f"a{each}=list_append(l,l)" for each in range(140)),
        ",".join(f"a{each}=l" for each in range(140)),
        "a=" + "list_append(" * 100 + "nest" + ",nest)" * 100,
    ],
    ids=["appends", "copies", "nested appends"],
)
def test_a_repeated_list_is_measured_once(monkeypatch, assignments):
    calls = []
    value_size = values.value_size
    monkeypatch.setattr(values, "value_size", lambda value: (calls.append(None), value_size(value))[1])
    with pytest.raises(RequestError, match=evaluation.UPDATE_TOO_LARGE):
        update(f"SET {assignments}")
    assert len(calls) <= LENGTH + 1


def test_an_intermediate_list_is_not_copied():
    tracemalloc.start()
    try:
        updated = update("SET a = if_not_exists(e, " + "list_append(" * 20 + "l" + ",l)" * 20 + ")")
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert updated["a"] == ITEM["e"]
    assert peak_bytes < 8 * LENGTH


def test_the_limits_of_a_concatenation_are_exact():
    def item(text_bytes):
        return {"l": {"L": [NULL]}, "t": {"L": [{"S": "x" * text_bytes}]}}

    text = "SET a = list_append(l, list_append(t, l))"
    room = ITEM_BYTES_MAX - 8
    assert update(text, item(room))["a"] == {"L": [NULL, {"S": "x" * room}, NULL]}
    with pytest.raises(RequestError, match=evaluation.UPDATE_TOO_LARGE):
        update(text, item(room + 1))
    with pytest.raises(RequestError, match=evaluation.UPDATE_TOO_LARGE):
        update("SET a = if_not_exists(l, list_append(l, l))", {"l": {"L": [NULL] * (ITEM_BYTES_MAX // 2 + 1)}})


@pytest.mark.parametrize("test", ["contains(e, l)", "contains(e, t)", "contains(ss, t)"])
def test_the_operand_of_contains_is_encoded_once(monkeypatch, test):
    sizes = []
    encode = evaluation._encode
    monkeypatch.setattr(evaluation, "_encode", lambda data: (sizes.append(len(encode(data))), encode(data))[1])
    assert not matches(" OR ".join([test] * 100))
    assert sum(size > LENGTH for size in sizes) == 1


def test_contains_distinguishes_temporary_sizes():
    item = {**ITEM, "n": {"L": [{"N": "1"}]}}
    assert matches(" OR ".join(["contains(n, size(e))"] * 20 + ["contains(n, size(nest))"]), item)
