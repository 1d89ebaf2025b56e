"""The kinds of expiry in DynamoDB."""

from typing import Any

from tests.conformance.clock.apis import TIMEOUT_S, Apis
from tests.conformance.clock.timeline import (
    AFTER_AN_HOUR,
    BEFORE_AN_HOUR,
    DAY,
    HOUR,
    INTERRUPTION,
    MARGIN,
    MINUTE,
    Ages,
)
from tests.conformance.clusters import wait_for

KEY = {"id": {"S": "a"}}


def _create_table(dynamodb: Any, name: str, **options: object) -> Any:
    """Creates a table, and returns its description."""

    def is_active() -> bool:
        return bool(dynamodb.describe_table(TableName=name)["Table"]["TableStatus"] == "ACTIVE")

    created = dynamodb.create_table(
        TableName=name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
        **options,
    )
    wait_for("the table is active", is_active, TIMEOUT_S)
    return created["TableDescription"]


def item_ttl(apis: Apis, name: str) -> Ages:
    dynamodb = apis.aws("dynamodb")
    _create_table(dynamodb, name)
    dynamodb.update_time_to_live(TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "at"})
    dynamodb.put_item(TableName=name, Item={**KEY, "at": {"N": str(int(apis.now_s()) + HOUR)}})
    yield BEFORE_AN_HOUR
    assert dynamodb.scan(TableName=name, ConsistentRead=True)["Count"] == 1
    yield AFTER_AN_HOUR
    assert dynamodb.scan(TableName=name, ConsistentRead=True)["Count"] == 0


def stream_retention(apis: Apis, name: str) -> Ages:
    def record_count() -> int:
        count = 0
        for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
            start = streams.get_shard_iterator(
                StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
            )
            count += len(streams.get_records(ShardIterator=start["ShardIterator"])["Records"])
        return count

    dynamodb = apis.aws("dynamodb")
    streams = apis.aws("dynamodbstreams")
    table = _create_table(dynamodb, name, StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"})
    arn = table["LatestStreamArn"]
    dynamodb.put_item(TableName=name, Item=KEY)
    yield DAY - HOUR
    assert record_count() == 1
    yield DAY + MARGIN
    assert record_count() == 0


def idempotency_token(apis: Apis, name: str) -> Ages:
    def increment() -> str:
        dynamodb.transact_write_items(TransactItems=[{"Update": update}], ClientRequestToken=name[:36])
        return str(dynamodb.get_item(**item, ConsistentRead=True)["Item"]["hits"]["N"])

    dynamodb = apis.aws("dynamodb")
    _create_table(dynamodb, name)
    item = {"TableName": name, "Key": KEY}
    update = {**item, "UpdateExpression": "ADD hits :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
    assert increment() == "1"
    yield INTERRUPTION
    assert increment() == "1"
    yield 12 * MINUTE + MARGIN  # Orrery keeps a token for two minutes longer than the ten that AWS promises.
    assert increment() == "2"
