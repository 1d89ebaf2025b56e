"""Expensive requests yield to the event loop. The tests count the items that are decoded in each turn of the loop."""

import asyncio
from collections import Counter
from itertools import product
from unittest.mock import AsyncMock

import pytest

from cluster.replica import ReadTimeout
from runtime import pacing
from services.documents.api import dynamodb
from services.documents.execution.store import Store
from services.documents.expressions import evaluation
from services.documents.expressions.program import Step, path_step, value_step
from services.documents.model import operations, tables, writes
from services.documents.model.items import decode_item
from services.documents.state.writes import WriteBatch
from tests.unit.services.documents.local_store import store_loop  # noqa: F401
from tests.unit.services.documents.test_document_model import KEY, filled_store, number, read_pages

KEYS = [{**KEY, "s": number(each)} for each in range(25)]
TEXT = {"S": "x" * 30_000}
FILTER = " OR ".join(["contains(v, p)"] * 100)
PROJECTION = ", ".join(["s", *(f"a{each}" for each in range(300))])
PARTITION = {"KeyConditions": {"p": {"ComparisonOperator": "EQ", "AttributeValueList": [KEY["p"]]}}}


def store_with_items():
    store = filled_store()
    for key in KEYS:
        store.call("PutItem", TableName="things", Item={**key, "a": key["s"], "v": TEXT})
    return store


@pytest.mark.parametrize(
    ("action", "request_"),
    [
        ("Scan", {"FilterExpression": FILTER}),
        ("Query", {**PARTITION, "AttributesToGet": PROJECTION.split(", ")}),
        ("ExecuteStatement", {"Statement": f"SELECT * FROM things WHERE {FILTER}"}),
        ("ExecuteStatement", {"Statement": f"SELECT {PROJECTION} FROM things"}),
        ("BatchGetItem", {"RequestItems": {"things": {"Keys": KEYS, "ProjectionExpression": PROJECTION}}}),
        (
            "BatchExecuteStatement",
            {"Statements": [{"Statement": f"SELECT v FROM things WHERE p = 'x' AND s = {n}"} for n in range(25)]},
        ),
        (
            "TransactGetItems",
            {
                "TransactItems": [
                    {"Get": {"TableName": "things", "Key": key, "ProjectionExpression": PROJECTION}} for key in KEYS
                ]
            },
        ),
        (
            "TransactWriteItems",
            {
                "TransactItems": [
                    {"ConditionCheck": {"TableName": "things", "Key": key, "ConditionExpression": FILTER}}
                    for key in KEYS
                ]
            },
        ),
    ],
)
def test_few_items_are_evaluated_between_yields(monkeypatch, action, request_):
    store = store_with_items()
    turn = [0]
    decoded = Counter()

    async def count_turns():
        while True:
            turn[0] += 1
            await asyncio.sleep(0)

    def counting_decode(stored):
        decoded[turn[0]] += 1
        return decode_item(stored)

    store.spawn(count_turns(), name="turns")
    for module in (operations, writes):
        monkeypatch.setattr(module, "decode_item", counting_decode)
    store.call(action, TableName="things", **request_)
    assert decoded.total() == len(KEYS)
    assert max(decoded.values()) <= 2


@pytest.mark.parametrize("index", [None, "local"])
def test_yielding_does_not_change_a_page(monkeypatch, index):
    store = store_with_items()
    requests = [("Scan", {}), ("Query", PARTITION), ("Query", {**PARTITION, "ScanIndexForward": False, "Limit": 20})]

    def pages():
        return [store.call(action, TableName="things", IndexName=index, **request) for action, request in requests]

    expected = pages()
    monkeypatch.setattr(pacing, "SLICE_US", 1)
    assert pages() == expected
    assert [page["Count"] for page in expected] == [25, 25, 20]


def test_a_page_ends_after_too_much_work(monkeypatch):
    store = store_with_items()
    monkeypatch.setattr(operations, "PAGE_WORK_US_MAX", 20_000)
    assert store.call("Scan", TableName="things", FilterExpression=FILTER)["ScannedCount"] < 10
    assert len(read_pages(store, "Scan", FilterExpression=FILTER)) == len(KEYS)


def test_a_set_lookup_equals_the_in_operator():
    values = [{"S": "1"}, number(1), number(2), {"B": "MQ=="}, {"BOOL": True}, {"L": []}, {"SS": ["1"]}]
    operands = [*map(value_step, values), path_step("a"), path_step("absent")]
    for value, steps in product(values, product(operands, repeat=3)):
        condition = (*steps, Step("IN", 3))
        item = {"a": value}
        assert evaluation.matches(evaluation.optimize_filter(condition), item) == evaluation.matches(condition, item)
    condition = (path_step("a"), *(value_step(number(each)) for each in range(100)), Step("IN", 101))
    assert len(evaluation.optimize_filter(condition)) == 3


@pytest.mark.parametrize(
    ("assignment", "batch_sizes"),
    [("c{0} = list_append(l, l)", [1] * 5), ("n{0} = a + a", [5]), ("l{0} = list_append(l{0}, [1])", [5])],
)
def test_updates_that_copy_attributes_do_not_share_a_batch(monkeypatch, assignment, batch_sizes):
    store = filled_store()
    sizes = []
    apply = WriteBatch.apply
    monkeypatch.setattr(
        WriteBatch, "apply", lambda self, state: (sizes.append(len(self.writes)), apply(self, state))[1]
    )
    update = "UPDATE things SET " + ", ".join(map(assignment.format, range(40)))
    statements = [{"Statement": f"{update} WHERE p = 'x' AND s = {each}"} for each in range(5)]
    store.call("BatchExecuteStatement", Statements=statements)
    assert sizes == batch_sizes


def test_many_expressions_are_parsed_in_a_thread():
    body = b" " * 100_000
    assert dynamodb._parses_inline("DynamoDB_20120810.BatchWriteItem", body)
    assert not dynamodb._parses_inline("DynamoDB_20120810.TransactWriteItems", body)


def test_an_index_of_all_attributes_does_not_encode_the_item_again(monkeypatch):
    store = filled_store()
    encoded = []
    encode_item = tables.encode_item
    monkeypatch.setattr(tables, "encode_item", lambda item: (encoded.append(item), encode_item(item))[1])
    item = {**KEY, **dict.fromkeys("abc", number(1)), "v": TEXT}
    store.call("PutItem", TableName="things", Item=item)
    assert store.call("Scan", TableName="things", IndexName="compound")["Items"] == [item]
    assert not any("v" in each for each in encoded)


def test_statements_that_run_in_turn_wait_only_once_for_a_lost_quorum(monkeypatch):
    store = store_with_items()
    read = AsyncMock(side_effect=ReadTimeout("no quorum"))
    monkeypatch.setattr(Store, "query", read)
    statement = {"Statement": "SELECT v FROM things WHERE p = 'x' AND s = 1", "ConsistentRead": True}
    responses = store.call("BatchExecuteStatement", Statements=[statement] * 25)["Responses"]
    assert [each["Error"]["Code"] for each in responses] == ["InternalServerError"] * 25
    assert read.call_count == 1
