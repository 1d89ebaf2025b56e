"""The limits that keep writes within a log entry and responses within memory, and the parser of shard iterators."""

import json
import random
from base64 import urlsafe_b64decode, urlsafe_b64encode
from itertools import count, product
from threading import get_ident

import pytest

from runtime.real import SystemClock
from services.documents.api import dynamodb
from services.documents.execution import transactions
from services.documents.execution.streams import Iterator
from services.documents.expressions import evaluation
from services.documents.expressions.program import Step, join, path_step, value_step
from services.documents.model import operations, values
from services.documents.model.errors import RequestError
from services.documents.model.numbers import normalize_number
from services.documents.requests import fields, plain
from services.documents.requests.dispatch import TARGETS
from services.documents.state import writes
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.documents.local_store import store_loop  # noqa: F401
from tests.unit.services.documents.test_document_model import KEY, filled_store, number

LONG_NUMBERS = {"L": [number("1e125")] * 17_000}
"""A value whose size is 51 KB, and whose JSON has 2.3 MB."""


@pytest.mark.slow
def test_an_item_with_an_oversized_stored_form_is_rejected():
    store = filled_store()
    with pytest.raises(RequestError, match="Item size has exceeded"):
        store.call("PutItem", TableName="things", Item={**KEY, "x": LONG_NUMBERS, "y": LONG_NUMBERS})
    store.call("PutItem", TableName="things", Item={**KEY, "x": LONG_NUMBERS})
    with pytest.raises(RequestError, match="Item size to update has exceeded"):
        store.call("UpdateItem", TableName="things", Key=KEY, UpdateExpression="SET y = x")


def test_oversized_conditions_are_rejected():
    store = filled_store()
    with pytest.raises(RequestError, match="when encoded"):
        store.call("DeleteItem", TableName="things", Key=KEY, Expected={"x": {"Value": {"S": "x" * (13 << 20)}}})
    check = {
        "TableName": "things",
        "ConditionExpression": " OR ".join(["attribute_exists(#n)"] * 30),
        "ExpressionAttributeNames": {"#n": "n" * 60_000},
    }
    checks = [{"ConditionCheck": {**check, "Key": {**KEY, "s": number(each)}}} for each in range(8)]
    with pytest.raises(RequestError, match="when encoded"):
        store.call("TransactWriteItems", TransactItems=checks)


def test_the_stored_form_limits_responses(monkeypatch):
    monkeypatch.setattr(operations, "PAGE_STORED_BYTES_MAX", 2000)
    monkeypatch.setattr(operations, "BATCH_RESPONSE_BYTES_MAX", 1000)
    store = filled_store()
    keys = [{**KEY, "s": number(each)} for each in range(4)]
    for key in keys:
        store.call("PutItem", TableName="things", Item={**key, "x": {"L": [number("1e125")] * 10}})
    page = store.call("Scan", TableName="things")
    assert (page["Count"], page["LastEvaluatedKey"]) == (2, keys[1])
    batch = store.call("BatchGetItem", RequestItems={"things": {"Keys": keys}})
    assert batch["UnprocessedKeys"]["things"]["Keys"] == keys[1:]


def test_a_read_transaction_is_limited_to_4_mb():
    store = filled_store()
    keys = [{**KEY, "s": number(each)} for each in range(11)]
    for key in keys:
        store.call("PutItem", TableName="things", Item={**key, "x": {"S": "x" * 400_000}})
    gets = [{"Get": {"TableName": "things", "Key": key}} for key in keys]
    assert len(store.call("TransactGetItems", TransactItems=gets[:10])["Responses"]) == 10
    with pytest.raises(RequestError, match="larger than 4 MB"):
        store.call("TransactGetItems", TransactItems=gets)


def test_a_damaged_shard_iterator_is_rejected_or_valid():
    generator = random.Random(1)
    valid = Iterator("things", "label", 2, 5, 1 << 40, 1 << 41).encode()
    rejected = 0
    for _ in range(3000):
        data = bytearray(urlsafe_b64decode(valid))
        start = generator.randrange(36)
        data[start : start + generator.randrange(3)] = generator.randbytes(generator.randrange(3))
        text = urlsafe_b64encode(data).decode()
        try:
            iterator = Iterator.decode(generator.choice([text, text, text[:start], text + "é"]))
        except RequestError:
            rejected += 1
        else:
            assert Iterator.decode(iterator.encode()) == iterator
            assert min(iterator.position, iterator.start_index) >= 0
    assert 0 < rejected < 3000


def huge_numbers(length):
    return {"L": [number("1e125")] * length}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("action", "request_", "numbers_max"),
    [
        ("PutItem", {"Item": {**KEY, "x": huge_numbers(125_000)}}, 34_000),
        ("PutItem", {"Item": {**KEY, "x": {"NS": [f"{n}e100" for n in range(125_000)]}}}, 41_000),
        ("PutItem", {"Item": {**KEY, "x": {"L": [number("1" * 38)] * 125_000}}}, 16_000),
        ("PutItem", {"Item": {**KEY, "x": huge_numbers(260_000)}}, 0),
        (
            "Scan",
            {
                "FilterExpression": "a = :0",
                "ExpressionAttributeValues": {f":{n}": huge_numbers(20_000) for n in range(10)},
            },
            67_000,
        ),
        (
            "TransactWriteItems",
            {"TransactItems": [{"Put": {"TableName": "things", "Item": {**KEY, "x": huge_numbers(2000)}}}] * 100},
            67_000,
        ),
    ],
)
def test_validation_stops_early_in_an_oversized_request(monkeypatch, action, request_, numbers_max):
    store = filled_store()
    calls = count()
    monkeypatch.setattr(values, "normalize_number", lambda text: (next(calls), normalize_number(text))[1])
    with pytest.raises(RequestError, match="exceed") as caught:
        store.call(action, TableName="things", **request_)
    assert caught.value.code == "ValidationException"
    assert next(calls) <= numbers_max


def test_a_transaction_is_rejected_before_all_of_its_placeholders_are_expanded():
    check = {
        "TableName": "things",
        "Key": KEY,
        "ConditionExpression": f"a IN ({', '.join([':v'] * 100)})",
        "ExpressionAttributeValues": {":v": {"S": "x" * 20_000}},
    }
    with pytest.raises(RequestError, match="larger than 4 MB"):
        filled_store().call("TransactWriteItems", TransactItems=[{"ConditionCheck": check}] * 3 + [{"Put": {}}])


def test_only_values_outside_strings_count_toward_the_limit(monkeypatch):
    generator = random.Random(1)
    for length in range(1, 200):
        body = json.dumps(["".join(generator.choices('\\",[{a', k=generator.randrange(6))) for _ in range(length)])
        for limit in (length - 1, length):
            monkeypatch.setattr(fields, "JSON_VALUES_MAX", limit)
            assert fields.has_too_many_values(body.encode()) == (length > limit)


@pytest.mark.parametrize(("action", "member"), [("GetItem", "Key"), ("PutItem", "Item")])
def test_the_typed_decoders_agree_with_the_general_validator(action, member):
    tables = filled_store().tables
    target = f"DynamoDB_20120810.{action}"
    generator = random.Random(1)
    choices = [{"S": "x"}, {"S": "\0é"}, {"S": ""}, {"S": "x" * 1500}, {"S": "x" * 2049}, {"S": 1}, {}, None]
    choices += map(number, ["0", "00", "10", "1.50", "-0.5", "-0", "1e2", "x"])
    accepted = 0
    for _ in range(2000):
        item = KEY | {name: generator.choice(choices) for name in generator.sample("psaz", generator.randrange(3))}
        body = json.dumps({"TableName": "things", member: item}).encode()
        operation = plain.DECODERS[target](body, tables.get)
        try:
            expected = TARGETS[target](fields.Fields(json.loads(body)), tables.get)
        except RequestError:
            expected = None
        else:
            accepted += 1
        assert operation == expected
    assert 200 < accepted < 1800


def test_a_transaction_stops_evaluating_at_the_limit_on_values(monkeypatch):
    store = filled_store()
    keys = [{**KEY, "s": number(each)} for each in range(20)]
    calls = count()
    for key in keys:
        store.call("PutItem", TableName="things", Item={**key, "x": {"L": [number(1)] * 100}, "t": {"S": '{"' * 900}})
    updates = [{"Update": {"TableName": "things", "Key": key, "UpdateExpression": "SET y = x"}} for key in keys]
    before = store.entries
    evaluate = writes.evaluate
    monkeypatch.setattr(writes, "TRANSACTION_VALUES_MAX", 1000)
    monkeypatch.setattr(writes, "evaluate", lambda *arguments: (next(calls), evaluate(*arguments))[1])
    with pytest.raises(RequestError, match="None, None, None, ValidationError, None") as caught:
        store.call("TransactWriteItems", TransactItems=updates)
    assert (caught.value.code, next(calls), store.entries) == ("TransactionCanceledException", 4, before)
    store.call("TransactWriteItems", TransactItems=updates[:3])


def test_long_conditions_compare_like_short_ones(monkeypatch):
    scalars = [{"S": "1"}, {"S": ""}, number(1), {"B": "MQ=="}, {"BOOL": True}, {"NULL": True}]
    maps = [{"M": {"a": number(1), "b": number(2)}}, {"M": {"b": number(2), "a": number(1)}}, {"M": {}}]
    sets = [{"SS": ["1", "2"]}, {"NS": ["1", "2"]}, {"BS": ["MQ=="]}]
    item = dict(
        zip("abcdefghijklmn", [*scalars, *maps, *sets, {"L": []}, {"L": [*scalars[::2], maps[0]]}], strict=True)
    )
    conditions = [
        (path_step(left), path_step(right), Step(op, 2))
        for left, right, op in product([*item, "z"], [*item, "z"], ("=", "<>", "IN", "contains"))
    ]
    expected = [evaluation.matches(condition, item) for condition in conditions]
    monkeypatch.setattr(evaluation, "SHORT_CONDITION_STEPS_MAX", 0)
    assert [evaluation.matches(condition, item) for condition in conditions] == expected


def test_a_long_condition_traverses_a_list_once():
    traversals = count()

    class CountingList(list):
        def __iter__(self):
            next(traversals)
            return super().__iter__()

        def __contains__(self, value):
            return value in list(self)

    condition = join("OR", [(path_step("x"), value_step(number(each)), Step("contains", 2)) for each in range(50)])
    assert evaluation.matches(condition, {"x": {"L": CountingList([number(49)])}})
    assert next(traversals) == 1


def test_a_large_request_is_validated_in_a_thread_and_authorized(monkeypatch):
    store = filled_store()
    threads = []
    parse = dynamodb.parse_request
    monkeypatch.setattr(dynamodb, "INLINE_PARSE_BYTES_MAX", 0)
    monkeypatch.setattr(dynamodb, "parse_request", lambda *each: (threads.append(get_ident()), parse(*each))[1])
    store.call("PutItem", TableName="things", Item=KEY)
    assert store.call("GetItem", TableName="things", Key=KEY) == {"Item": KEY}
    with pytest.raises(RequestError, match="not found"):
        store.call("GetItem", TableName="absent", Key=KEY)
    users = LocalUsers("documents", SystemClock())
    users.set_user("ann")
    store.caller.principal = users.access.principal(users.directory.users["ann"])
    for action, name in product(("DescribeTable", "PutItem"), ("things", "absent")):
        with pytest.raises(RequestError, match="not authorized"):
            store.call(action, TableName=name, Item=KEY)
    assert threads
    assert get_ident() not in threads


def test_a_transaction_is_aborted_if_its_index_entries_are_too_large(monkeypatch):
    store = filled_store()
    keys = [{**KEY, "s": number(each)} for each in range(20)]
    for key in keys:
        store.call("PutItem", TableName="things", Item={**key, "t": {"S": "x" * 1000}})
    change = {"UpdateExpression": "SET a = :n, b = :n, c = :n", "ExpressionAttributeValues": {":n": number(1)}}
    updates = [{"Update": {"TableName": "things", "Key": key, **change}} for key in keys]
    monkeypatch.setattr(transactions, "INDEX_BYTES_MAX", 10_000)
    with pytest.raises(RequestError, match="counted once per index") as caught:
        store.call("TransactWriteItems", TransactItems=updates)
    assert caught.value.code == "ValidationException"
    assert "a" not in store.call("GetItem", TableName="things", Key=keys[0], ConsistentRead=True)["Item"]
    store.call("TransactWriteItems", TransactItems=updates[:5])
