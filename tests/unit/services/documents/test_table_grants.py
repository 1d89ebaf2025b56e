"""A table is authorized by its name, however a request names it, and return values need a `read` grant."""

import json

import pytest

from cluster.users.records import Grant
from runtime.real import SystemClock
from services.documents.execution.streams import Iterator
from services.documents.model.errors import RequestError
from services.documents.requests.dispatch import TARGETS
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.documents.local_store import LocalStore, store_loop  # noqa: F401

ARN = "arn:aws:dynamodb:us-east-1:000000000000:table/things"
KEY = {"id": {"S": "a"}}
REQUESTS_BY_ARN = {
    "PutItem": {"TableName": ARN, "Item": KEY},
    "GetItem": {"TableName": ARN, "Key": KEY},
    "UpdateItem": {"TableName": ARN, "Key": KEY},
    "Scan": {"TableName": ARN},
    "DescribeTable": {"TableName": ARN},
    "ListTagsOfResource": {"ResourceArn": ARN},
    "BatchGetItem": {"RequestItems": {ARN: {"Keys": [KEY]}}},
    "BatchWriteItem": {"RequestItems": {ARN: [{"PutRequest": {"Item": KEY}}]}},
    "TransactGetItems": {"TransactItems": [{"Get": {"TableName": ARN, "Key": KEY}}]},
    "TransactWriteItems": {"TransactItems": [{"Put": {"TableName": ARN, "Item": KEY}}]},
}
SELECT = {"Statement": "SELECT * FROM things WHERE id = 'a'"}
STREAM = {"StreamArn": f"{ARN}/stream/2026"}
REQUESTS = REQUESTS_BY_ARN | {
    **{action: {"TableName": ARN} for action in ("DeleteTable", "DescribeTimeToLive", "DescribeContinuousBackups")},
    "DeleteItem": {"TableName": ARN, "Key": KEY},
    "Query": {"TableName": ARN, "KeyConditionExpression": "id = :a", "ExpressionAttributeValues": {":a": KEY["id"]}},
    "ExecuteStatement": SELECT,
    "BatchExecuteStatement": {"Statements": [SELECT]},
    "ExecuteTransaction": {"TransactStatements": [SELECT]},
    "CreateTable": {
        "TableName": "things",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "BillingMode": "PAY_PER_REQUEST",
    },
    "UpdateTable": {"TableName": ARN, "DeletionProtectionEnabled": True},
    "UpdateTimeToLive": {"TableName": ARN, "TimeToLiveSpecification": {"Enabled": True, "AttributeName": "t"}},
    "UpdateContinuousBackups": {
        "TableName": ARN,
        "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True},
    },
    "PutResourcePolicy": {"ResourceArn": ARN, "Policy": '{"Statement": []}'},
    "GetResourcePolicy": {"ResourceArn": ARN},
    "DeleteResourcePolicy": {"ResourceArn": ARN},
    "TagResource": {"ResourceArn": ARN, "Tags": [{"Key": "a", "Value": "b"}]},
    "UntagResource": {"ResourceArn": ARN, "TagKeys": ["a"]},
    "ListStreams": {"TableName": "things"},
    "DescribeStream": STREAM,
    "GetShardIterator": STREAM | {"ShardId": "s" * 28, "ShardIteratorType": "LATEST"},
    "GetRecords": {"ShardIterator": Iterator("things", "2026", 1, 0, 0, 0).encode()},
}
"""A request of each operation that names a table."""


def store_with(*grants: Grant) -> LocalStore:
    store = LocalStore()
    users = LocalUsers("documents", SystemClock())
    store.call("CreateTable", **REQUESTS["CreateTable"])
    users.set_user("ann", *grants)
    store.caller.principal = users.access.principal(users.directory.users["ann"])
    return store


@pytest.mark.parametrize("action", REQUESTS_BY_ARN)
def test_an_arn_is_authorized_as_its_table(action: str) -> None:
    everything = Grant("documents", ("*",))
    request = REQUESTS_BY_ARN[action]
    assert isinstance(store_with(everything.for_name(b"things")).call(action, **request), dict)
    with pytest.raises(RequestError, match="not authorized"):
        store_with(everything, Grant("documents", ("*",), deny=True).for_name(b"things")).call(action, **request)


def test_every_operation_applies_a_denial() -> None:
    store = store_with(Grant("documents", ("*",)), Grant("documents", ("*",), deny=True).for_name(b"things"))
    for target in TARGETS:
        if (action := target.partition(".")[2]) in ("ListTables", "DescribeLimits", "DescribeEndpoints"):
            assert "things" not in str(store.send(target, b"{}"))
            continue
        with pytest.raises(RequestError, match="not authorized"):
            store.send(target, json.dumps(REQUESTS[action]).encode())


@pytest.mark.parametrize("action", ["UpdateContinuousBackups", "PutResourcePolicy", "DeleteResourcePolicy"])
def test_changing_a_stored_setting_needs_admin(action: str) -> None:
    assert isinstance(store_with(Grant("documents", ("admin",))).call(action, **REQUESTS[action]), dict)
    with pytest.raises(RequestError, match="not authorized"):
        store_with(Grant("documents", ("read", "write"))).call(action, **REQUESTS[action])


def test_a_write_returns_no_item_without_a_read_grant() -> None:
    store = store_with(Grant("documents", ("write",)))
    put = {"TableName": "things", "Item": KEY}
    on_failure = {"ReturnValuesOnConditionCheckFailure": "ALL_OLD"}
    statement = {"Statement": "DELETE FROM things WHERE id = 'a' AND x = 1", **on_failure}
    store.call("PutItem", **put)
    for action, request in (
        ("PutItem", put | {"ReturnValues": "ALL_OLD"}),
        ("PutItem", put | on_failure),
        ("TransactWriteItems", {"TransactItems": [{"Put": put | on_failure}]}),
        ("ExecuteStatement", statement),
        ("BatchExecuteStatement", {"Statements": [statement]}),
        ("ExecuteTransaction", {"TransactStatements": [statement]}),
    ):
        with pytest.raises(RequestError, match="not authorized to read"):
            store.call(action, **request)


def test_returning_needs_read() -> None:
    store = store_with(Grant("documents", ("write",)))
    delete = "DELETE FROM things WHERE id = 'a'"
    assert store.call("ExecuteStatement", Statement=delete) == {"Items": []}
    statement = {"Statement": f"{delete} RETURNING ALL OLD *"}
    for action, request in (("ExecuteStatement", statement), ("BatchExecuteStatement", {"Statements": [statement]})):
        with pytest.raises(RequestError, match="not authorized to read"):
            store.call(action, **request)
