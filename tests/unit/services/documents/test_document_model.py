import base64
import copy
import operator
import random
from decimal import Decimal

import msgspec
import pytest

from services.documents.expressions.program import Action, Step, path_step, value_step
from services.documents.model.errors import RequestError
from services.documents.model.items import encode_item
from services.documents.model.keys import encode_component, partition_prefix
from services.documents.model.numbers import add_numbers, normalize_number
from services.documents.model.values import ordered
from services.documents.model.writes import Write
from tests.unit.services.documents.local_store import LocalStore, store_loop  # noqa: F401


def number(value):
    return {"N": str(value)}


def numbers(*values):
    return {"L": [number(value) for value in values]}


def schema(partition, sort):
    return [
        {"AttributeName": name, "KeyType": kind}
        for kind, names in (("HASH", partition), ("RANGE", sort))
        for name in names
    ]


KEY = {"p": {"S": "x"}, "s": number(1)}
ITEM = {**KEY, "a": number(5), "l": numbers(0, 1, 2), "m": {"M": {"k": {"S": "text"}}}, "t": {"SS": ["u", "v"]}}
CREATE = {
    "TableName": "things",
    "BillingMode": "PAY_PER_REQUEST",
    "AttributeDefinitions": [{"AttributeName": name, "AttributeType": "S" if name == "p" else "N"} for name in "psabc"],
    "KeySchema": schema("p", "s"),
    "LocalSecondaryIndexes": [
        {"IndexName": "local", "KeySchema": schema("p", "a"), "Projection": {"ProjectionType": "KEYS_ONLY"}}
    ],
    "GlobalSecondaryIndexes": [
        {"IndexName": "compound", "KeySchema": schema("pa", "bc"), "Projection": {"ProjectionType": "ALL"}}
    ],
}
VALUES = {":1": number(1), ":9": number(9), ":u": {"S": "u"}, ":l": numbers(7), ":t": {"SS": ["v", "u"]}}


def filled_store():
    store = LocalStore()
    store.call("CreateTable", **CREATE)
    store.call("PutItem", TableName="things", Item=ITEM)
    return store


@pytest.fixture
def store():
    return filled_store()


def expression(parameter, text):
    values = {name: value for name, value in VALUES.items() if name in text}
    return {"TableName": "things", parameter: text, "ExpressionAttributeValues": values or None}


def test_stored_formats_are_stable():
    assert encode_item({"a": number(12)}) == b'\x01\x00\x00\x00\x03{"a":{"N":"12"}}'
    assert [encode_component(value) for value in (number(-12), number(0), number(1.5), {"S": "a\0"})] == [
        b"\x01|87\xff",
        b"\x02",
        b"\x03\x8215\x00",
        b"a\x00\xff\x00\x01",
    ]
    assert partition_prefix(b"T", b"").hex() == "54e4a6a0577479b2b4"
    write = Write(
        "update",
        b"k",
        b"i",
        (path_step("a", 0), Step("attribute_exists", 1)),
        (Action("ADD", ("n",), (value_step(number(1)),)),),
    )
    recorded = [
        "update",
        b"k",
        b"i",
        [["path", 0, ["a", 0]], ["attribute_exists", 1]],
        [["ADD", ["n"], [["value", 0, [], {"N": "1"}]]]],
    ]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(recorded), type=Write) == write


def test_key_order_is_value_order():
    rng = random.Random(1)
    texts = [f"{rng.randint(-999, 999)}e{rng.choice([-130, -2, -1, 0, 1, 123])}" for _ in range(500)]
    assert all(Decimal(normalize_number(text)) == Decimal(text) for text in texts)
    blobs = [bytes(rng.choices([0, 1, 255], k=rng.randint(1, 4))) for _ in range(200)]
    for values in (
        [number(normalize_number(text)) for text in texts],
        [{"B": base64.b64encode(blob).decode()} for blob in blobs],
    ):
        assert sorted(values, key=lambda value: encode_component(value) + b"\xff") == sorted(values, key=ordered)


def test_arithmetic_is_exact():
    assert add_numbers("0.1", "0.2") == "0.3"
    with pytest.raises(RequestError, match="38 significant"):
        add_numbers(normalize_number("1e125"), normalize_number("1e-130"))


@pytest.mark.parametrize(
    "value",
    [
        b'{"N":"1e' + b"9" * 9000 + b'"}',
        b'{"N":"1e-131"}',
        b'{"N":"NaN"}',
        b'{"S":"\\ud800"}',
        b'{"S":"\\udc00a"}',
        b'{"S":"\\ud800 and more"}',
        b'{"L":[' * 40 + b"]}" * 40,
        b'{"L":[' * 50000 + b"]}" * 50000,
        b'{"S":"' + b"x" * 409600 + b'"}',
        b'{"NS":["1","1.0"]}',
    ],
    ids=lambda value: value[:20].decode(),
)
def test_invalid_values_change_nothing(store, value):
    before = dict(store.entries)
    with pytest.raises(RequestError) as caught:
        store.send(
            "DynamoDB_20120810.PutItem", b'{"TableName":"things","Item":{"p":{"S":"x"},"s":{"N":"1"},"v":%s}}' % value
        )
    assert (caught.value.code, store.entries) == ("ValidationException", before)


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("a BETWEEN :1 AND :9 AND NOT a IN (:1, :9)", 1),
        ("a > :1 OR a > :9 AND a > :9", 1),
        ("(a > :1 OR a > :9) AND a > :9", 0),
        ("absent <> :1", 1),
        ("absent < :1", 0),
        ("a < :u", 0),
        ("contains(t, :u) and (contains(l, :1))", 1),
        ("t = :t", 1),
        ("size(m.k) BETWEEN size(l) AND :9", 1),
        ("l[1] = :1 AND attribute_not_exists(l[3])", 1),
        ("NOT " * 298 + "a > :1", 1),
    ],
    ids=lambda value: str(value)[:30],
)
def test_conditions(store, text, count):
    assert store.call("Scan", **expression("FilterExpression", text))["Count"] == count


@pytest.mark.parametrize(
    ("text", "changed"),
    [
        ("SET a = a - :1, b = a", {"a": number(4), "b": number(5)}),
        ("REMOVE l[0], l[2], l[3] SET l[8] = :9", {"l": numbers(1, 9)}),
        ("SET l = list_append(if_not_exists(z, :l), l)", {"l": numbers(7, 0, 1, 2)}),
        ("ADD a :1 DELETE t :t", {"a": number(6), "t": None}),
        ("SET z = m, m.k = :1", {"z": ITEM["m"], "m": {"M": {"k": number(1)}}}),
    ],
)
def test_updates(store, text, changed):
    response = store.call("UpdateItem", Key=KEY, ReturnValues="ALL_NEW", **expression("UpdateExpression", text))
    assert response["Attributes"] == {name: value for name, value in (ITEM | changed).items() if value}


@pytest.mark.parametrize(
    ("parameter", "text", "message"),
    [
        ("ConditionExpression", "(" * 2000 + "a = :1" + ")" * 2000, "redundant parentheses"),
        ("ConditionExpression", "name = :1", "reserved keyword: name"),
        ("ConditionExpression", "a BETWEEN :9 AND :1", "upper bound"),
        ("ConditionExpression", "a = :1", "conditional request failed"),
        ("UpdateExpression", "INVALID SYNTAX HERE", 'Syntax error; token: "INVALID", near: "INVALID SYNTAX"'),
        ("UpdateExpression", "SET m.k = :1 REMOVE m", "overlap"),
        ("UpdateExpression", "REMOVE m.k, m[0]", "conflict"),
        ("UpdateExpression", "SET z.k = :1", "invalid for update"),
        ("UpdateExpression", "SET a = :u", "Type mismatch for Index Key a"),
        ("UpdateExpression", "SET s = :1", "part of the key"),
    ],
    ids=lambda value: value[:20],
)
def test_rejected_expressions(store, parameter, text, message):
    with pytest.raises(RequestError, match=message):
        store.call("UpdateItem", Key=KEY, **expression(parameter, text))


def read_pages(store, action, **request):
    items = []
    while True:
        page = store.call(action, TableName="things", Limit=2, **request)
        items += page["Items"]
        if "LastEvaluatedKey" not in page:
            return items
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


@pytest.mark.parametrize("name", ["eq", "lt", "le", "gt", "ge"])
@pytest.mark.parametrize("forward", [True, False])
def test_compound_index_queries_page_in_order(store, name, forward):
    items = [
        {**KEY, "s": number(n + 10), "a": number(1), "b": number(n % 2), "c": number(n // 4 - 2)} for n in range(20)
    ]
    store.call("BatchWriteItem", RequestItems={"things": [{"PutRequest": {"Item": item}} for item in items]})
    operands = {"p": KEY["p"], "a": number(1), "b": number(0), "c": number(-1)}
    conditions = {
        key: {"ComparisonOperator": name.upper() if key == "c" else "EQ", "AttributeValueList": [value]}
        for key, value in operands.items()
    }
    expected = [item for item in items[::2] if getattr(operator, name)(int(item["c"]["N"]), -1)]
    found = read_pages(store, "Query", IndexName="compound", KeyConditions=conditions, ScanIndexForward=forward)
    assert found == (expected if forward else expected[::-1])


def test_scan_segments_partition_the_table(store):
    for n in range(20):
        store.call("PutItem", TableName="things", Item={**KEY, "p": {"S": str(n)}})
    found = [item["p"]["S"] for n in range(3) for item in read_pages(store, "Scan", Segment=n, TotalSegments=3)]
    assert sorted(found) == sorted(["x", *map(str, range(20))])


def test_local_index_reads_attributes_that_it_does_not_project(store):
    assert read_pages(store, "Scan", IndexName="local") == [{**KEY, "a": number(5)}]
    assert read_pages(store, "Scan", IndexName="local", ProjectionExpression="l[2], l[0], m.z") == [
        {"l": numbers(0, 2)}
    ]


def test_partiql_statements(store):
    store.call(
        "ExecuteStatement",
        Statement="""INSERT INTO "things" VALUE {'p': 'it''s', 's': -2, 'v': [?]}""",
        Parameters=[number(3)],
    )
    store.call("ExecuteStatement", Statement="UPDATE things SET data = v[0] + 1 REMOVE v WHERE p = 'it''s' AND s = -2")
    selected = store.call(
        "ExecuteStatement", Statement="SELECT p, data FROM things WHERE v IS MISSING AND s IN [-2, 7]"
    )
    assert selected == {"Items": [{"p": {"S": "it's"}, "data": number(4)}]}
    nested = store.call("ExecuteStatement", Statement="SELECT m.k, l[2] FROM things WHERE p = 'x'")
    assert nested == {"Items": [{"k": {"S": "text"}, "l[2]": number(2)}]}
    with pytest.raises(RequestError, match="Duplicate primary key"):
        store.call("ExecuteStatement", Statement="INSERT INTO things VALUE {'p': 'x', 's': 1}")


@pytest.mark.slow
def test_random_expressions_raise_only_request_errors(store):
    rng = random.Random(2)
    words = [
        *VALUES,
        *"al(),=<+",
        "m.k",
        "l[1]",
        "AND",
        "OR",
        "NOT",
        "BETWEEN",
        "IN (",
        "size(",
        "contains(",
        "list_append(",
        "if_not_exists(",
        "a = :1",
        "REMOVE",
    ]
    accepted = 0
    for _ in range(3000):
        text = " ".join(rng.choices(words, k=rng.randint(1, 6)))
        for action, request in (
            ("Scan", expression("FilterExpression", text)),
            ("Query", expression("KeyConditionExpression", "p = :u AND " + text)),
            ("UpdateItem", {"Key": KEY, **expression("UpdateExpression", "SET z = " + text)}),
            ("ExecuteStatement", {"Statement": "SELECT * FROM things WHERE " + text.replace(":", "")}),
        ):
            try:
                store.call(action, **request)
                accepted += 1
            except RequestError:
                pass
    assert accepted > 100


REQUESTS = {
    "CreateTable": {
        **CREATE,
        "TableName": "other",
        "Tags": [{"Key": "k", "Value": "v"}],
        "StreamSpecification": {"StreamEnabled": False},
    },
    "UpdateTable": {
        **CREATE,
        "GlobalSecondaryIndexUpdates": [{"Create": {**CREATE["LocalSecondaryIndexes"][0], "IndexName": "added"}}],
        "SSESpecification": {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "key"},
        "OnDemandThroughput": {"MaxReadRequestUnits": 1},
        "WarmThroughput": {"WriteUnitsPerSecond": 1},
    },
    "UpdateContinuousBackups": {
        "TableName": "things",
        "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True, "RecoveryPeriodInDays": 1},
    },
    "PutResourcePolicy": {
        "ResourceArn": "arn:aws:dynamodb:us-east-1:000000000000:table/things",
        "Policy": '{"Statement": []}',
        "ExpectedRevisionId": "NO_POLICY",
    },
    "UpdateItem": {
        "TableName": "things",
        "Key": KEY,
        "AttributeUpdates": {"l": {"Action": "ADD", "Value": numbers(1)}},
        "Expected": {"a": {"Value": number(5)}},
        "ReturnConsumedCapacity": "INDEXES",
    },
    "Query": {
        **expression("KeyConditionExpression", "p = :u"),
        "Limit": 1,
        "ExclusiveStartKey": {**KEY, "p": {"S": "u"}},
    },
    "BatchGetItem": {"RequestItems": {"things": {"Keys": [KEY], "AttributesToGet": ["a"]}}},
    "BatchWriteItem": {"RequestItems": {"things": [{"PutRequest": {"Item": ITEM}}]}},
    "TransactGetItems": {"TransactItems": [{"Get": {"TableName": "things", "Key": KEY}}]},
    "TransactWriteItems": {
        "TransactItems": [{"Update": {"Key": KEY, **expression("UpdateExpression", "ADD a :1")}}],
        "ClientRequestToken": "t",
    },
    "BatchExecuteStatement": {
        "Statements": [{"Statement": "DELETE FROM things WHERE p = ? AND s = 1", "Parameters": [KEY["p"]]}]
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("action", REQUESTS)
def test_mutated_requests_raise_only_request_errors(action):
    rng = random.Random(3)
    filled_store().call(action, **REQUESTS[action])
    store = filled_store()
    rejected = 0
    for _ in range(200):
        request = parent = copy.deepcopy(REQUESTS[action])
        while True:
            key = rng.choice(list(parent) if isinstance(parent, dict) else range(len(parent)))
            if not isinstance(parent[key], dict | list) or rng.random() < 0.25:
                break
            parent = parent[key]
        parent[key] = rng.choice([None, "", "x", 0, -1, 1.5, True, [], {}, [None], [{}], {"S": "x"}])
        try:
            store.call(action, **request)
        except RequestError:
            rejected += 1
        else:
            store = filled_store()  # An accepted request may have changed the table or the item.
    assert rejected > 20


def test_attribute_definitions_must_be_unique_and_may_be_unused_only_with_indexes():
    def create(extra, **changes):
        definitions = [*CREATE["AttributeDefinitions"], {"AttributeName": extra, "AttributeType": "S"}]
        LocalStore().call("CreateTable", **CREATE | {"AttributeDefinitions": definitions} | changes)

    create("unused")
    with pytest.raises(RequestError, match="two attributes with the same name"):
        create("a")
    with pytest.raises(RequestError, match="does not exactly match"):
        create("unused", LocalSecondaryIndexes=None, GlobalSecondaryIndexes=None)


def test_key_conditions_combine_with_filter_and_projection_expressions(store):
    for n in range(3):
        store.call("PutItem", TableName="things", Item={**KEY, "s": number(n), "price": number(n)})
    request = {
        "KeyConditions": {"p": {"ComparisonOperator": "EQ", "AttributeValueList": [KEY["p"]]}},
        "FilterExpression": "price > :p",
        "ProjectionExpression": "price",
        "ExpressionAttributeValues": {":p": number(0)},
    }
    assert read_pages(store, "Query", **request) == [{"price": number(1)}, {"price": number(2)}]
    with pytest.raises(RequestError, match="Can not use both"):
        store.call("Query", TableName="things", KeyConditionExpression="p = :p", **request)
