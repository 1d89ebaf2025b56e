"""A table's region, and the settings that are only stored."""

import msgspec
import pytest

from services.documents.model.errors import RequestError
from services.documents.model.tables import Table
from tests.unit.services.documents.local_store import LocalStore, store_loop  # noqa: F401
from tests.unit.services.documents.test_document_model import CREATE, filled_store

NAME = {"TableName": "things"}
KEYS = {"KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}]}
INDEX = {"IndexName": "by_id", "Projection": {"ProjectionType": "ALL"}, **KEYS}
TABLE = {"AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}], **NAME, **KEYS}
ON_DEMAND = TABLE | {"BillingMode": "PAY_PER_REQUEST"}
RECOVERY = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
POLICY = '{"Statement": [{"Effect": "Allow"}]}'
RESOURCE = {"ResourceArn": "arn:aws:dynamodb:us-east-1:000000000000:table/things"}


def describe(store):
    return store.call("DescribeTable", **NAME)["Table"]


def call_streams(store, action, **request):
    return store.send(f"DynamoDBStreams_20120810.{action}", msgspec.json.encode(request))


@pytest.mark.parametrize("is_name_taken", [False, True])
def test_a_table_and_its_stream_have_the_region_of_its_creation(is_name_taken):
    store = LocalStore()
    if is_name_taken:
        store.call(
            "CreateTable", **ON_DEMAND, StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
        )
    arn = "arn:aws:dynamodb:eu-west-1:000000000000:table/things"
    store.region = "eu-west-1"
    store.call("CreateTable", **ON_DEMAND, GlobalSecondaryIndexes=[INDEX])
    store.call("UpdateTable", **NAME, StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"})
    store.call("PutItem", TableName=arn, Item={"id": {"S": "a"}})
    table = describe(store)
    assert (table["TableArn"], table["GlobalSecondaryIndexes"][0]["IndexArn"]) == (arn, f"{arn}/index/by_id")
    assert table["LatestStreamArn"].startswith(f"{arn}/stream/")
    named = {"StreamArn": table["LatestStreamArn"]}
    stream = call_streams(store, "DescribeStream", **named)["StreamDescription"]
    assert stream["StreamArn"] == table["LatestStreamArn"]
    start = {"ShardId": stream["Shards"][0]["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
    iterator = call_streams(store, "GetShardIterator", **named, **start)
    assert [each["awsRegion"] for each in call_streams(store, "GetRecords", **iterator)["Records"]] == ["eu-west-1"]
    (listed,) = call_streams(store, "ListStreams", **NAME)["Streams"]
    assert (listed["StreamArn"], listed["TableName"]) == (table["LatestStreamArn"], "things")


def test_regions_have_their_own_tables():
    store = LocalStore()
    key = {"id": {"S": "a"}}
    regions = ("us-east-1", "eu-west-1")
    for region in regions:
        store.region = region
        assert store.call("ListTables")["TableNames"] == []
        assert store.call("CreateTable", **ON_DEMAND)["TableDescription"]["TableName"] == "things"
        with pytest.raises(RequestError, match="already exists: things"):
            store.call("CreateTable", **ON_DEMAND)
        store.call("PutItem", **NAME, Item=key | {"from": {"S": "nowhere"}})
        put = {"Put": NAME | {"Item": key | {"from": {"S": store.region}}}}
        store.call("TransactWriteItems", TransactItems=[put], ClientRequestToken="in both regions")
    for region in regions:
        store.region = region
        found = store.call("BatchGetItem", RequestItems={"things": {"Keys": [key]}})["Responses"]
        assert found == {"things": [key | {"from": {"S": store.region}}]}
    with pytest.raises(RequestError, match="it is in us-east-1, but the request is signed for eu-west-1"):
        store.call("DeleteTable", TableName=RESOURCE["ResourceArn"])
    store.region = "us-east-1"
    store.call("DeleteTable", TableName=RESOURCE["ResourceArn"])
    with pytest.raises(RequestError, match="exists in eu-west-1, not in us-east-1"):
        store.call("DeleteTable", **NAME)


def test_a_second_region_needs_upgraded_members():
    store = LocalStore()
    store.call("CreateTable", **ON_DEMAND)
    store.is_upgraded = False
    store.region = "eu-west-1"
    with pytest.raises(RequestError, match="have been upgraded"):
        store.call("CreateTable", **ON_DEMAND)


@pytest.mark.parametrize(
    ("key", "resource"),
    [(None, "alias/aws/dynamodb"), ("1234", "key/1234"), ("arn:aws:kms:us-east-1:000000000000:key/a", "key/a")],
)
def test_encryption_is_reported_until_it_is_disabled(key, resource):
    store = LocalStore()
    store.call("CreateTable", **ON_DEMAND, SSESpecification={"Enabled": True, "KMSMasterKeyId": key})
    store.call("UpdateContinuousBackups", **NAME, **RECOVERY)
    assert describe(store)["SSEDescription"]["KMSMasterKeyArn"] == f"arn:aws:kms:us-east-1:000000000000:{resource}"
    store.call("UpdateTable", **NAME, SSESpecification={"Enabled": False})
    assert "SSEDescription" not in describe(store)


def test_throughput_settings_change_one_at_a_time():
    store = LocalStore()
    limits = {"OnDemandThroughput": {"MaxReadRequestUnits": 5, "MaxWriteRequestUnits": 6}}
    store.call("CreateTable", **ON_DEMAND, **limits, GlobalSecondaryIndexes=[INDEX | limits])
    change = {"OnDemandThroughput": {"MaxReadRequestUnits": -1}, "WarmThroughput": {"WriteUnitsPerSecond": 5000}}
    store.call(
        "UpdateTable", **NAME, **change, GlobalSecondaryIndexUpdates=[{"Update": {"IndexName": "by_id"} | change}]
    )
    for each in (table := describe(store)), table["GlobalSecondaryIndexes"][0]:
        assert each["OnDemandThroughput"] == {"MaxReadRequestUnits": -1, "MaxWriteRequestUnits": 6}
        assert each["WarmThroughput"] == {"ReadUnitsPerSecond": 12000, "WriteUnitsPerSecond": 5000, "Status": "ACTIVE"}
    with pytest.raises(RequestError, match="Index: absent not found"):
        store.call("UpdateTable", **NAME, GlobalSecondaryIndexUpdates=[{"Update": {"IndexName": "absent"} | change}])


def test_point_in_time_recovery_is_reported_and_a_restore_is_rejected():
    store = LocalStore()
    with pytest.raises(RequestError, match="Table not found"):
        store.call("UpdateContinuousBackups", **NAME, **RECOVERY)
    store.call("CreateTable", **ON_DEMAND)
    for is_enabled, expected in (
        (True, {"PointInTimeRecoveryStatus": "ENABLED", "RecoveryPeriodInDays": 35}),
        (False, {"PointInTimeRecoveryStatus": "DISABLED"}),
    ):
        recovery = {"PointInTimeRecoveryEnabled": is_enabled}
        response = store.call("UpdateContinuousBackups", **NAME, PointInTimeRecoverySpecification=recovery)
        assert response == store.call("DescribeContinuousBackups", **NAME)
        assert response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"] == expected
    with pytest.raises(RequestError, match="less than or equal to 35"):
        store.call(
            "UpdateContinuousBackups", **NAME, PointInTimeRecoverySpecification=recovery | {"RecoveryPeriodInDays": 36}
        )
    with pytest.raises(RequestError, match="only a stored setting"):
        store.call("RestoreTableToPointInTime", SourceTableName="things", TargetTableName="copy")


def test_a_resource_policy_is_returned_as_it_was_set_and_deleted_with_its_table():
    store = LocalStore()
    other = POLICY.replace(" ", "")
    store.call("CreateTable", **ON_DEMAND, ResourcePolicy=POLICY)
    first = store.call("GetResourcePolicy", **RESOURCE)
    assert first["Policy"] == POLICY
    condition = {"ExpectedRevisionId": first["RevisionId"]}
    second = store.call("PutResourcePolicy", **RESOURCE, **condition, Policy=other)
    with pytest.raises(RequestError, match="another revision"):
        store.call("DeleteResourcePolicy", **RESOURCE, **condition)
    with pytest.raises(RequestError, match="Use a grant"):
        store.call("PutResourcePolicy", **RESOURCE, Policy=POLICY.replace("Allow", "Deny"))
    assert [store.call("DeleteResourcePolicy", **RESOURCE) for _ in range(2)] == [second, {}]
    store.call("PutResourcePolicy", **RESOURCE, Policy=POLICY, ExpectedRevisionId="NO_POLICY")
    store.call("DeleteTable", **NAME)
    store.call("CreateTable", **ON_DEMAND)
    with pytest.raises(RequestError, match="no resource policy"):
        store.call("GetResourcePolicy", **RESOURCE)


def test_a_table_of_release_0_4_keeps_its_arn():
    stored = bytes.fromhex(
        "85a46e616d65a36f6c64a26964c4086969696969696969a9706172746974696f6e9192a26964a153a4736f727490a7696e6465786573"
        "9185a46e616d65a3696478a26964c4086a6a6a6a6a6a6a6aa869735f6c6f63616cc2a9706172746974696f6e9192a161a153a4736f727490"
    )
    store = LocalStore()
    store.tables["old"] = msgspec.msgpack.decode(stored, type=Table)
    table = store.call("DescribeTable", TableName="old")["Table"]
    assert table["TableArn"] == "arn:aws:dynamodb:us-east-1:000000000000:table/old"


def test_an_index_cannot_be_created_and_deleted_in_one_request():
    store = filled_store()
    create = {"Create": CREATE["LocalSecondaryIndexes"][0]}
    delete = {"Delete": {"IndexName": "compound"}}
    for updates, code in (([create | delete], "ValidationException"), ([create, delete], "LimitExceededException")):
        with pytest.raises(RequestError) as caught:
            store.call("UpdateTable", TableName="things", GlobalSecondaryIndexUpdates=updates)
        assert caught.value.code == code


def test_a_table_that_was_on_demand_keeps_its_billing_mode_summary():
    store = LocalStore()
    units = {"ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}}
    summary = store.call("CreateTable", **ON_DEMAND)["TableDescription"]["BillingModeSummary"]
    store.call("UpdateTable", **NAME, BillingMode="PROVISIONED", **units)
    assert describe(store)["BillingModeSummary"] == summary | {"BillingMode": "PROVISIONED"}
    created = store.call("CreateTable", **TABLE | {"TableName": "other"}, **units)
    assert "BillingModeSummary" not in created["TableDescription"]
