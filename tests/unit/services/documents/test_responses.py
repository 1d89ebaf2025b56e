"""Details of responses and validation in which the service follows DynamoDB."""

import pytest

from services.documents.model import operations
from services.documents.model.errors import RequestError
from tests.unit.services.documents.local_store import store_loop  # noqa: F401
from tests.unit.services.documents.test_document_model import (
    CREATE,
    ITEM,
    KEY,
    expression,
    filled_store,
    number,
    numbers,
)

ARN = "arn:aws:dynamodb:us-east-1:000000000000:table/things"
OTHER_KEY = KEY | {"s": number(2)}
LONG_NAME = "n" * 65536
REPORTS = {"ReturnConsumedCapacity": "TOTAL", "ReturnItemCollectionMetrics": "SIZE"}


def test_a_batch_is_answered_under_the_names_that_it_used(monkeypatch):
    store = filled_store()
    written = store.call("BatchWriteItem", RequestItems={ARN: [{"PutRequest": {"Item": OTHER_KEY}}]}, **REPORTS)
    assert list(written["ItemCollectionMetrics"]) == [written["ConsumedCapacity"][0]["TableName"]] == [ARN]
    requests = {"things": {"Keys": [KEY]}, ARN: {"Keys": [OTHER_KEY], "ConsistentRead": True}}
    read = store.call("BatchGetItem", RequestItems=requests, **REPORTS)
    assert read["Responses"] == {"things": [ITEM], ARN: [OTHER_KEY]}
    assert [each["TableName"] for each in read["ConsumedCapacity"]] == ["things", ARN]
    monkeypatch.setattr(operations, "BATCH_RESPONSE_BYTES_MAX", 0)
    assert store.call("BatchGetItem", RequestItems=requests)["UnprocessedKeys"] == requests


@pytest.mark.parametrize(
    ("action", "request_"),
    [
        ("GetItem", {"TableName": ARN, "Key": KEY}),
        ("DeleteItem", {"TableName": ARN, "Key": KEY}),
        ("Scan", {"TableName": ARN}),
        ("TransactGetItems", {"TransactItems": [{"Get": {"TableName": ARN, "Key": KEY}}]}),
        ("TransactWriteItems", {"TransactItems": [{"Delete": {"TableName": ARN, "Key": KEY}}]}),
    ],
)
def test_consumed_capacity_repeats_an_arn(action, request_):
    report = filled_store().call(action, **request_, **REPORTS)["ConsumedCapacity"]
    assert (report[0] if "Transact" in action else report)["TableName"] == ARN


def test_a_scan_pays_for_each_partition_that_it_visits():
    store = filled_store()
    throughput = {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}
    provisioned = {"TableName": "provisioned", "BillingMode": "PROVISIONED", "ProvisionedThroughput": throughput}
    store.call("CreateTable", **CREATE | provisioned)

    def scan(table="things", **options):
        page = store.call("Scan", TableName=table, **options, **REPORTS)
        return page["ConsumedCapacity"]["CapacityUnits"]

    assert [scan(), scan(ConsistentRead=True), scan(IndexName="compound"), scan("provisioned")] == [2, 4, 2, 0.5]
    assert [scan(Segment=each, TotalSegments=4) for each in range(4)] == [0.5] * 4
    assert scan(Limit=1) + scan(ExclusiveStartKey=KEY) == 2.5
    store.call("PutItem", TableName="things", Item=KEY | {"text": {"S": "x" * 40_000}})
    assert scan(ConsistentRead=True) == 10


def test_a_batch_read_pays_for_whole_items():
    store = filled_store()
    store.call("PutItem", TableName="things", Item=KEY | {"text": {"S": "x" * 40_000}})
    get = {"ProjectionExpression": "p", "ConsistentRead": True}
    batch = store.call("BatchGetItem", RequestItems={"things": {"Keys": [KEY], **get}}, **REPORTS)
    transaction = store.call(
        "TransactGetItems", TransactItems=[{"Get": {"TableName": "things", "Key": KEY, **get}}], **REPORTS
    )
    assert [each["ConsumedCapacity"][0]["CapacityUnits"] for each in (batch, transaction)] == [10, 20]


def test_delete_table_omits_the_schema():
    description = filled_store().call("DeleteTable", TableName="things")["TableDescription"]
    assert description["TableStatus"] == "DELETING"
    assert not [name for name in description if name.endswith(("Schema", "Definitions", "Indexes", "DateTime"))]


def test_removals_in_nested_attributes():
    store = filled_store()
    update = {"TableName": "things", "UpdateExpression": "REMOVE l[1], m.k", "ReturnValues": "UPDATED_NEW"}
    assert store.call("UpdateItem", Key=KEY, **update) == {"Attributes": {"l": numbers(2)}}
    assert store.call("UpdateItem", Key=OTHER_KEY, **update) == {}
    assert store.call("GetItem", TableName="things", Key=OTHER_KEY) == {}


def test_not_contains_needs_the_attribute():
    store = filled_store()
    condition = {"ComparisonOperator": "NOT_CONTAINS", "AttributeValueList": [number(9)]}
    counts = [store.call("Scan", TableName="things", ScanFilter={name: condition})["Count"] for name in ("l", "none")]
    assert counts == [1, 0]


def test_attribute_type_accepts_a_value():
    values = {":value": number(1), ":type": {"S": "N"}}
    request = {"FilterExpression": "attribute_type(:value, :type)", "ExpressionAttributeValues": values}
    assert filled_store().call("Scan", TableName="things", **request)["Count"] == 1


@pytest.mark.parametrize(
    ("action", "request_", "message"),
    [
        ("Scan", {"TableName": "ab"}, "greater than or equal to 3"),
        ("Query", expression("KeyConditionExpression", "p = :u") | {"IndexName": "compound"}, "every HASH attribute"),
        ("ListTagsOfResource", {"ResourceArn": f"{ARN}/index/local"}, "Invalid ResourceArn"),
    ],
)
def test_meaningless_requests_are_rejected(action, request_, message):
    with pytest.raises(RequestError, match=message) as caught:
        filled_store().call(action, **request_)
    assert caught.value.code == "ValidationException"


@pytest.mark.parametrize(
    ("request_", "count"),
    [
        (expression("FilterExpression", "size(size(l)) > :1"), 0),
        (expression("FilterExpression", "contains(p, p)"), 1),
        ({"TableName": "things", "AttributesToGet": ["", LONG_NAME]}, 1),
        ({"TableName": ARN.replace("eu", "e" * 1000)}, 1),
    ],
)
def test_scans_that_release_0_4_accepts_stay_valid(request_, count):
    assert filled_store().call("Scan", **request_)["Count"] == count


def test_an_attribute_with_an_oversized_name_can_be_read_and_removed():
    store = filled_store()
    item = {"TableName": "things", "Key": KEY}
    store.call("UpdateItem", **item, AttributeUpdates={LONG_NAME: {"Value": number(1)}})
    item["ExpressionAttributeNames"] = {"#a": LONG_NAME}
    assert store.call("GetItem", **item, ProjectionExpression="#a") == {"Item": {LONG_NAME: number(1)}}
    store.call("UpdateItem", **item, UpdateExpression="REMOVE #a")
    assert store.call("GetItem", TableName="things", Key=KEY) == {"Item": ITEM}


def test_an_empty_part_of_a_compound_partition_key_matches_nothing():
    statement = "SELECT * FROM things.compound WHERE p = ''"
    assert filled_store().call("ExecuteStatement", Statement=statement) == {"Items": []}


def test_one_index_update_may_have_two_actions():
    name = {"IndexName": "compound"}
    updates = [{"Update": name, "Delete": name}]
    table = filled_store().call("UpdateTable", TableName="things", GlobalSecondaryIndexUpdates=updates)
    statuses = {each["IndexName"]: each["IndexStatus"] for each in table["TableDescription"]["GlobalSecondaryIndexes"]}
    assert statuses["compound"] == "DELETING"


def test_a_transaction_reports_only_its_first_invalid_action():
    with pytest.raises(RequestError, match=r"\[ValidationError, None\]"):
        filled_store().call("TransactWriteItems", TransactItems=[{"Put": {"TableName": "things", "Item": {}}}] * 2)
